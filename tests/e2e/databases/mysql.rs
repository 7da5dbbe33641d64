//! What is special to MySQL and MariaDB.

use std::fs;

use serde_json::{Value, json};

use super::shop::{Shop, failure, job, result, sql, swallowed, with};
use super::sqlite::{bound, wait_for_log};
use crate::handlers::http::openssl;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::{DatabaseKind, PASSWORD};
use hourhand_harness::test_store::StoreKind;

#[test]
fn statements_troubles_and_logins_of_mariadb() {
    let mut db = DatabaseKind::MariaDb.prepare();
    let make = |name: &str, more: &str| {
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        let files = format!("-keyout {name}.key -out {name}.pem -subj /CN={name}{more}");
        openssl(&db.dir(), &format!("req -x509 {key} -days 2 {files}"));
    };
    let signed = " -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
    make("ca", "");
    make("other", "");
    make("client", signed);
    make(
        "server",
        &format!("{signed} -addext subjectAltName=DNS:localhost"),
    );
    for (setting, name) in [
        ("ssl-ca", "ca.pem"),
        ("ssl-cert", "server.pem"),
        ("ssl-key", "server.key"),
    ] {
        let file = db.file(
            &format!("own-{name}"),
            fs::read(db.dir().join(name)).unwrap(),
        );
        db.set(&format!("{setting}={}", file.display()));
    }
    db.set("max-allowed-packet=1M");
    db.set("default-time-zone=+05:00");
    db.set("completion-type=CHAIN");
    db.start();
    db.create_receipts();
    let shop = Shop::new(StoreKind::Sqlite, db);
    shop.configure("time_zone = 'UTC'");
    let runner = shop.runner();
    values_and_counts(&shop);
    a_time_is_converted_or_refused(&shop);
    statements_are_refused_with_a_reason(&shop);
    troubles_use_no_attempt(&shop, &runner);
    drop(runner);
    a_missing_right_at_the_commit_uses_no_attempt(&shop);
    tls_has_the_meanings_of_libpq(&shop);
}

fn values_and_counts(shop: &Shop) {
    shop.db.sql(
        "create table typed (id int auto_increment primary key, ts timestamp(6) null, dt datetime, note text, t time(1),
            u bigint unsigned, b bit(9), flag boolean, f float, j json, plain longtext collate utf8mb4_bin)",
    );
    let (time, note) = ("2026-01-01T03:04:05.12+08:00", "2026-01-01T03:04:05+08:00");
    let big = u64::MAX.to_string();
    let row = json!([time, "1969-12-31T23:00:00Z", note, "-100:01:02.5", big, 257, true, 0.1, {"texts": ["a"]}, "1"]);
    let steps = [
        bound(
            "insert into typed values (null, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            row,
        ),
        sql("update typed set flag = flag"),
        bound("select * from typed where ts = ?", json!([time])),
        sql("select @@tx_isolation, @@wait_timeout"),
    ];
    let steps =
        result(&shop.run_in_order(vec![job("write", "typed", &steps)])["typed"])["steps"].take();
    let counts: Vec<_> = (0..3)
        .map(|step| json!([steps[step]["changed"], steps[step]["last_id"]]))
        .collect();
    assert_eq!(
        json!(counts),
        json!([[1, 1], [1, null], [0, null]]),
        "{steps:#}"
    );
    let (ts, dt) = ("2025-12-31T19:04:05.12Z", "1969-12-31 23:00:00");
    let row = json!([1, ts, dt, note, "-100:01:02.5", big, 257, 1, 0.1, {"json": "[\"a\"]"}, "1"]);
    assert_eq!(steps[2]["rows"], json!([row]));
    assert_eq!(steps[3]["rows"], json!([["REPEATABLE-READ", 600]]));
    assert_eq!(
        shop.db.sql("select ts from typed"),
        "2026-01-01 00:04:05.120000"
    );
}

fn a_time_is_converted_or_refused(shop: &Shop) {
    shop.db.sql(
        "create table events (id int auto_increment primary key, at datetime, until datetime, raw text, j json);
        create table plain (n int, at datetime) engine = MyISAM; insert into plain values (0, '2020-01-01')",
    );
    let (time, utc) = ("2026-01-01T03:04:05+08:00", "2025-12-31 19:04:05");
    let timed = |text: &str| bound(text, json!(vec![time; text.matches('?').count()]));
    let steps = [
        timed("insert into events (raw, at, until) values (?, ?, ?)"),
        timed("insert into events (raw) select ? from dual where row_count() = 1"),
        sql("select sql_calc_found_rows at, until, raw, j from events order by id limit 1"),
        sql("select found_rows()"),
    ];
    let hidden = format!(
        "insert ignore into events (id, at) values {}(2000, ?)",
        "(1000, null), ".repeat(99)
    );
    let bulk = format!("insert into events (at) values (?){}", ", (?)".repeat(499));
    let unsure = "do not say of which parameter";
    let refused = [
        (
            vec![timed("insert ignore into events (at) values (?)")],
            unsure,
        ),
        (
            vec![sql("set sql_mode = ''"), timed("update events set at = ?")],
            unsure,
        ),
        (vec![timed(&hidden)], unsure),
        (
            vec![timed("update events set at = raw where raw = ?")],
            unsure,
        ),
        (vec![timed(&bulk)], "more than 10"),
        (
            vec![timed(
                "insert into events (at) select ? from dual where row_count() = 0",
            )],
            "row_count()",
        ),
        (
            vec![
                timed("insert ignore into counters (id, n) values (1, length(?))"),
                sql("select row_count()"),
            ],
            "not known",
        ),
        (
            vec![timed("update ignore plain set n = n + 1 where at < ?")],
            "without transactions",
        ),
    ];
    let mut jobs = vec![job("write", "times", &steps)];
    jobs.extend(
        refused
            .iter()
            .enumerate()
            .map(|(n, (steps, _))| job("write", &format!("time-{n}"), steps)),
    );
    jobs.push(job("autocommit", "time-alone", &refused[0].0));
    let jobs = shop.run_in_order(jobs);
    let steps = result(&jobs["times"])["steps"].take();
    assert_eq!(
        [&steps[2]["rows"], &steps[3]["rows"]],
        [&json!([[utc, utc, time, null]]), &json!([[2]])]
    );
    for (number, (_, expected)) in refused.iter().enumerate() {
        let job = &jobs[&format!("time-{number}")];
        assert!(
            job.to_string().contains(expected),
            "expected {expected}, got {job:#}"
        );
    }
    assert!(
        jobs["time-alone"]
            .to_string()
            .contains("2026-01-02 03:04:05"),
        "{:#}",
        jobs["time-alone"]
    );
    assert_eq!(
        shop.db.sql("select group_concat(at), count(*) from events"),
        format!("{utc}\t2")
    );
    assert_eq!(shop.db.number("select n from plain"), 1);
}

fn statements_are_refused_with_a_reason(shop: &Shop) {
    shop.db.sql(
        "delimiter //
        create procedure selects(n int) begin select 7; if n > 1 then select 8; end if; end//
        create procedure writes_anyway() begin commit; insert into writes values ('anyway', 1); commit; end//",
    );
    let file = shop.db.file("lines.txt", "local\t1\n");
    let cases = [
        (
            swallowed(&format!(
                "load data local infile '{}' into table writes",
                file.display()
            )),
            "\"error\"",
        ),
        (
            bound("select length(?)", json!([{"long": 2 << 20}])),
            "max_allowed_packet",
        ),
        (bound("select :name", json!([1])), "the placeholder ?"),
        (swallowed("select 5-'1', 'urn:abc'"), "inside quotes"),
        (
            bound(
                "insert into counters values (?, 0, 0)",
                json!(["pass😀word"]),
            ),
            "'(parameter 1)'",
        ),
        (bound("select ?", json!([{"real": "NaN"}])), "finite"),
        (
            swallowed("insert into counters values (1, 0, 0)"),
            "\"constraint\":\"PRIMARY\"",
        ),
        (swallowed("call selects(1)"), "[[7]]"),
        (swallowed("call selects(2)"), "one select"),
        (swallowed("execute immediate 'use information_schema'"), "{"),
        (swallowed("select database()"), "[[\"shop\"]]"),
    ];
    let steps: Vec<Value> = cases.iter().map(|(step, _)| step.clone()).collect();
    let large = bound("select repeat(?, 100000)", json!(["é"]));
    let wide_row = format!("select {}", ["repeat('x', 900000)"; 21].join(", "));
    let jobs = shop.run_in_order(vec![
        job("autocommit", "refused", &steps),
        job("read", "wide-row", &[sql(&wide_row)]),
        job("read", "anyway", &[sql("call writes_anyway()")]),
        job("write", "large-receipt", &[shop.write(), large]),
    ]);
    for ((_, expected), answer) in cases.iter().zip(
        shop.answers_past_a_limit(&jobs["refused"])
            .as_array()
            .unwrap(),
    ) {
        assert!(
            answer.to_string().contains(expected),
            "expected {expected}, got {answer}"
        );
    }
    assert!(
        failure(&jobs["anyway"]).contains("25006"),
        "{:#}",
        jobs["anyway"]
    );
    // The driver recognises this error by the library's wording.
    assert!(
        failure(&jobs["wide-row"]).contains("a row may have at most"),
        "{:#}",
        jobs["wide-row"]
    );
    assert_eq!(result(&jobs["large-receipt"])["attempt"], 1);
    assert_eq!(
        [
            shop.writes("local"),
            shop.writes("anyway"),
            shop.writes("large-receipt")
        ],
        [0, 0, 1]
    );
}

fn troubles_use_no_attempt(shop: &Shop, runner: &Runner) {
    shop.db.sql(
        "set max_heap_table_size = 16384; create table tiny (a int) engine = memory; create table disk (a int);
        create trigger is_full before insert on disk for each row signal sqlstate 'HY000' set mysql_errno = 1021, message_text = 'Disk is full'",
    );
    let jobs = shop.run_in_order(vec![job(
        "write",
        "tiny",
        &[sql("insert into tiny select seq from seq_1_to_5000")],
    )]);
    assert!(
        failure(&jobs["tiny"]).contains("is full"),
        "no wait makes room in such a table"
    );
    for (id, step, begin, logged, end) in [
        (
            "standby",
            sql("select 1"),
            "set global read_only = 1",
            "read-only",
            "set global read_only = 0",
        ),
        (
            "full",
            sql("insert into disk values (1)"),
            "",
            "Disk is full",
            "drop trigger is_full",
        ),
    ] {
        shop.db.admin(begin);
        shop.enqueue(&[job("write", id, &[shop.write(), step])]);
        wait_for_log(runner, &[logged]);
        shop.enqueue(&[job("read", &format!("{id}-read"), &[sql("select 1")])]);
        shop.here.job_in(&format!("{id}-read"), "completed");
        shop.db.admin(end);
        assert_eq!(
            (result(&shop.ended()[id])["attempt"].take(), shop.writes(id)),
            (json!(1), 1)
        );
    }
}

fn a_missing_right_at_the_commit_uses_no_attempt(shop: &Shop) {
    // Unlike those on a database, rights on a table change at once for open sessions.
    shop.db.admin(&format!(
        "create user narrow identified by '{PASSWORD}'; grant insert on shop.writes to narrow;
        grant all on shop.hourhand_receipts to narrow"
    ));
    let start = |path: &str| {
        let url = format!(
            "mysql://narrow:{PASSWORD}@127.0.0.1:{}{path}",
            shop.db.port()
        );
        let settings = shop.db.settings_with("shop", &url)
            + "time_zone = 'UTC'\n[ceiling]\nprivate = ['127.0.0.0/8']";
        fs::write(shop.here.dir.path().join("hourhand.toml"), settings).unwrap();
        shop.runner()
    };
    wait_for_log(&start(""), &["add it to the URL"]);
    let runner = start("/shop");
    shop.enqueue(&[job(
        "write",
        "denied",
        &[shop.gates.step("denied"), shop.write()],
    )]);
    shop.gates.wait_for("denied", 1);
    shop.db
        .admin("revoke update on shop.hourhand_receipts from narrow");
    shop.gates.open("denied");
    wait_for_log(
        &runner,
        &["cannot use the table hourhand_receipts", "UPDATE"],
    );
    shop.db
        .admin("grant update on shop.hourhand_receipts to narrow");
    assert_eq!(
        (
            result(&shop.ended()["denied"])["attempt"].take(),
            shop.writes("denied")
        ),
        (json!(1), 1)
    );
}

/// Each URL is a database of one runner. It has a kind of the same name.
fn tls_has_the_meanings_of_libpq(shop: &Shop) {
    shop.db.admin(&format!(
        "create user secure identified by '{PASSWORD}' require ssl;
        create user known identified by '{PASSWORD}' require x509;
        grant all on shop.* to secure, known;
        alter table hourhand_receipts engine = MyISAM"
    ));
    let file = |name: &str| shop.db.dir().join(name).display().to_string();
    let [ca, other] = ["ca.pem", "other.pem"].map(|name| format!("&sslrootcert={}", file(name)));
    let identity = format!(
        "&sslcert={}&sslkey={}",
        file("client.pem"),
        file("client.key")
    );
    // Whether the connection has TLS, or a part of the trouble.
    let cases: [(&str, &str, String, Result<bool, &str>); 12] = [
        ("shop", "127.0.0.1", "disable".into(), Ok(false)),
        ("shop", "127.0.0.1", "allow".into(), Ok(false)),
        ("secure", "127.0.0.1", "allow".into(), Ok(true)),
        ("shop", "127.0.0.1", "prefer".into(), Ok(true)),
        ("known", "127.0.0.1", format!("require{identity}"), Ok(true)),
        ("shop", "127.0.0.1", format!("verify-ca{ca}"), Ok(true)),
        ("shop", "localhost", "verify-full".into(), Ok(true)),
        (
            "shop",
            "127.0.0.1",
            format!("verify-ca{other}"),
            Err("UnknownIssuer"),
        ),
        (
            "shop",
            "localhost",
            format!("verify-full{other}"),
            Err("UnknownIssuer"),
        ),
        (
            "shop",
            "127.0.0.1",
            format!("verify-full{ca}"),
            Err("not valid for name"),
        ),
        ("known", "127.0.0.1", "require".into(), Err("Access denied")),
        (
            "secure",
            "127.0.0.1",
            "disable".into(),
            Err("Access denied"),
        ),
    ];
    let name = |number: usize| format!("url_{number:02}");
    let mut settings = shop.db.settings() + "time_zone = 'UTC'\n";
    for (number, (user, host, mode, _)) in cases.iter().enumerate() {
        let url = format!(
            "mysql://{user}:{PASSWORD}@{host}:{}/shop?sslmode={mode}",
            shop.db.port()
        );
        settings += &shop.db.settings_with(&name(number), &url);
        settings += "time_zone = 'UTC'\n";
    }
    fs::write(
        shop.here.dir.path().join("hourhand.toml"),
        settings + "[ceiling]\nprivate = ['127.0.0.0/8']",
    )
    .unwrap();
    // One kind has the URLs that work, and another has the rest.
    let grants = |works: bool| {
        let numbers = (0..cases.len()).filter(|number| cases[*number].3.is_ok() == works);
        let lines: String = numbers
            .map(|number| format!("sql.{} = 'read'\n", name(number)))
            .collect();
        format!("retention = {{ results = true }}\n[allow]\n{lines}")
    };
    shop.here.manifest("read", &grants(true));
    shop.here.manifest("autocommit", &grants(false));
    let runner = shop
        .here
        .runner_with(&[], &[("SSL_CERT_FILE", &file("ca.pem"))]);
    let cipher = sql(
        "select variable_value <> '' from information_schema.session_status where variable_name = 'ssl_cipher'",
    );
    let (mut steps, mut expected) = (Vec::new(), Vec::new());
    for (number, (.., outcome)) in cases.iter().enumerate() {
        match outcome {
            Ok(has_tls) => {
                steps.push(with(cipher.clone(), "db", name(number)));
                expected.push(json!([[u8::from(*has_tls)]]));
            }
            Err(why) => wait_for_log(&runner, &[&name(number), why]),
        }
    }
    shop.enqueue(&[job("read", "tls", &steps)]);
    let answers = result(&shop.here.job_in("tls", "completed"))["steps"].take();
    assert_eq!(
        answers
            .as_array()
            .unwrap()
            .iter()
            .map(|answer| answer["rows"].clone())
            .collect::<Vec<_>>(),
        expected
    );
    wait_for_log(&runner, &["hourhand_receipts", "InnoDB"]);
    assert!(!runner.log().contains(PASSWORD), "{}", runner.log());
}
