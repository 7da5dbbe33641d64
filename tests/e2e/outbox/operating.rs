//! What the operator sees of the outbox table: commands, doctor, metrics, alerts and dashboard.

use serde_json::{Value, json};

use super::{OUTBOX, REFUSED, SENT, WAITING, enqueue, order};
use crate::databases::shop::{Shop, on_pairs};
use crate::databases::waiting::shows;
use crate::web::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};
use hourhand_harness::servers::database::PASSWORD;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

impl Shop {
    /// The exit code of a command, and all that it prints.
    fn prints(&self, command: &str) -> (i32, String) {
        let output = self.here.run(&command.split(' ').collect::<Vec<_>>());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!text.contains(PASSWORD), "{text}");
        (output.status.code().unwrap(), text)
    }

    #[track_caller]
    fn answers(&self, command: &str, code: i32, parts: &[&str]) -> String {
        let (got, text) = self.prints(command);
        assert!(
            got == code && parts.iter().all(|part| text.contains(part)),
            "{command}: {got}: {text}"
        );
        text
    }

    fn json_of(&self, command: &str) -> Value {
        self.here.json(&command.split(' ').collect::<Vec<_>>())
    }

    /// The numbers of the rows in a list, and its cursor.
    fn page(&self, command: &str) -> Value {
        let list = self.json_of(command);
        json!([
            Value::from_iter(
                list["items"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|row| row["seq"].clone())
            ),
            list["cursor"]
        ])
    }
}

#[test]
fn commands_and_doctor_need_no_runner() {
    on_pairs(&[Postgres, MariaDb, Sqlite], |kind, store| {
        let mut shop = Shop::new(store, kind.start());
        shop.answers("outbox list", 2, &["the settings have none"]);
        assert!(
            !shop
                .answers("database schema shop", 0, &[])
                .contains("outbox")
        );
        shop.configure(OUTBOX);
        shop.store.initialize();
        let missing = [
            "cannot use the table hourhand_outbox",
            "hourhand database schema shop",
        ];
        shop.answers("outbox list", 1, &missing);
        shop.answers("doctor", 1, &missing);
        shop.db.sql("drop table hourhand_receipts");
        shop.db.sql(&shop.answers("database schema shop", 0, &[]));
        shop.db
            .sql("drop table hourhand_receipts; drop table hourhand_outbox");
        shop.db
            .sql(&shop.answers("database schema shop --table outbox", 0, &[]));
        // Only handlers that write need receipts.
        shop.answers("doctor", 1, &["cannot use the table hourhand_receipts"]);
        std::fs::remove_dir_all(shop.here.handlers()).unwrap();
        assert!(!shop.answers("doctor", 0, &[]).contains("hourhand_"));
        shop.answers("outbox list", 0, &["no refused rows"]);

        let mut rows = vec![
            enqueue("\u{1b}[2J\nsecond line"),
            enqueue("界".repeat(9_000)),
        ];
        rows.extend((3..=1_005).map(enqueue));
        shop.insert(&rows);
        shop.db.sql(
            "update hourhand_outbox set state = 2, error = 'not JSON', created_at = '2020-01-02 03:04:05';
            update hourhand_outbox set state = 1, error = null where seq = 3;
            update hourhand_outbox set state = 0, error = null where seq = 4;",
        );
        let found = [
            "outbox-wait: shop: its oldest row has waited for",
            "outbox-refused: shop: 1003 refused rows",
        ];
        shop.answers("doctor", 0, &found);

        // No command below has a store.
        shop.store.begin_outage();
        let text = shop.answers(
            "outbox list shop --limit 2",
            0,
            &[r"not JSON  \u{1b}[2J\nsecond line", "界..", "--cursor 2"],
        );
        assert_eq!(text.lines().count(), 4, "{text}");
        let items = &shop.json_of("outbox list")["items"];
        assert_eq!(
            (&items[0]["job"], &items[0]["error"]),
            (&json!(rows[0].1), &json!("not JSON"))
        );
        assert_eq!([&items[0]["is_cut"], &items[1]["is_cut"]], [false, true]);
        assert!(
            items[0]["created_at"]
                .as_str()
                .unwrap()
                .starts_with("2020-01-0"),
            "{}",
            items[0]
        );
        assert_eq!(
            shop.page("outbox list --limit 2 --cursor 2"),
            json!([[5, 6], "6"])
        );
        assert_eq!(
            shop.page("outbox list --limit 2 --cursor 1003"),
            json!([[1_004, 1_005], null])
        );
        assert_eq!(shop.page("outbox list --state waiting"), json!([[4], null]));

        for (command, code, part) in [
            ("outbox delete", 2, "nothing selects"),
            ("outbox delete shop 1 --all", 2, "got both"),
            (
                "outbox delete blog --all",
                2,
                "with an outbox (shop), got blog",
            ),
            (
                &format!("outbox list mysql://shop:{PASSWORD}@db"),
                2,
                "got another text",
            ),
            ("outbox delete 1 x", 2, "expected numbers of rows"),
            (
                "outbox delete 1 4",
                3,
                "no refused row 4, so nothing was deleted",
            ),
            (
                "outbox retry 1 3",
                3,
                "no refused row 3, so nothing was retried",
            ),
        ] {
            shop.answers(command, code, &[part]);
        }
        assert_eq!(
            shop.json_of("outbox retry shop 5 1 5"),
            json!({"database": "shop", "retried": 2, "skipped": 0})
        );
        assert_eq!(
            shop.page("outbox list --state waiting"),
            json!([[1, 4, 5], null])
        );
        shop.answers("outbox delete --all", 0, &["1001 deleted"]);
        assert_eq!(
            [WAITING, SENT, REFUSED].map(|state| shop.rows_in(state)),
            [3, 1, 0]
        );

        shop.configure(&format!(
            "{OUTBOX}\n[databases.blog]\nurl = 'sqlite:blog.db'\n{OUTBOX}"
        ));
        shop.answers("outbox retry --all", 2, &["(blog, shop), got no name"]);
        if kind != Sqlite {
            shop.db.stop();
            shop.answers("outbox list shop", 5, &["database shop: cannot connect"]);
        }
    });
}

#[test]
fn every_place_names_a_stuck_outbox_and_refused_rows() {
    let mut shop = Shop::with_outbox(StoreKind::Redis, Postgres.start());
    let (mut drainer, api) = runner_with_api(
        &shop.here,
        &["--name", "drainer", "--alert-after", "1s", "--lease", "1h"],
    );
    let (api, browser) = (
        api.with_token(&shop.here, "prometheus", &["--role", "read"]),
        Browser::sign_in(&api),
    );
    let metric = |name: &str, labels: &str| -> Option<f64> {
        let series = format!("hourhand_outbox_{name}{{database=\"shop\"{labels}}} ");
        api.get("/metrics")
            .text
            .lines()
            .find_map(|line| line.strip_prefix(&series)?.parse().ok())
    };
    let becomes = |name: &str, labels: &str, value: f64| {
        eventually(&format!("{name} is {value}"), || {
            (metric(name, labels) == Some(value)).then_some(())
        });
    };
    let age = || metric("oldest_row_age_seconds", "");

    shop.send(&[
        enqueue(order("a")),
        enqueue(json!({"kind": "not-listed-s3cret"})),
    ]);
    becomes("rows_total", ",result=\"sent\"", 1.0);
    becomes("rows_total", ",result=\"refused\"", 1.0);
    becomes("refused_rows", "", 1.0);
    becomes("oldest_row_age_seconds", "", 0.0);
    shows(
        &["alert: the outbox of database shop has 1 refused row"],
        || drainer.log(),
    );
    shows(&["The outbox of <b>shop</b> has 1 refused row"], || {
        browser.get("/").text
    });
    assert!(!browser.get("/").text.contains("All on time"));
    // The database is not a tenant's business.
    let tenant = api.with_token(
        &shop.here,
        "tenant",
        &["--role", "read", "--queues", "order_close"],
    );
    assert!(!Browser::sign_in(&tenant).get("/").text.contains("outbox"));
    assert_eq!(shop.json_of("runner list")["items"][0]["broken"], json!([]));

    // Without the store, the runner alerts by what it sees itself.
    shop.store.begin_outage();
    shop.insert(&[enqueue(order("b"))]);
    let first = eventually("a row waits", || age().filter(|age| *age > 0.0));
    eventually("it grows older", || age().filter(|age| *age > first + 0.5));
    shows(
        &[
            "alert=\"outbox\" cause=\"unavailable_store\"",
            "the store takes no jobs",
        ],
        || drainer.log(),
    );
    shop.store.end_outage();
    shows(
        &["alert over: the outbox of database shop is on time again"],
        || drainer.log(),
    );

    // This runner reports for both, because it has a webhook. It has no database.
    let web = MockHttpServer::start(|_| MockReply::status(200));
    std::fs::write(shop.here.dir.path().join("none.toml"), "").unwrap();
    let flags = [
        "--config",
        "none.toml",
        "--alert-after",
        "1s",
        "--alert-webhook",
        &web.url("/"),
    ];
    let _reporter = shop.here.runner(&flags);
    let read = std::cell::Cell::new(0);
    // Waits for the next message about this, as far as it says.
    let message = |about: Value| {
        eventually(&format!("a message about {about}"), || {
            web.requests().iter().skip(read.get()).find_map(|seen| {
                read.set(read.get() + 1);
                let body = String::from_utf8_lossy(&seen.body);
                assert!(
                    !body.contains(PASSWORD) && !body.contains("s3cret"),
                    "{body}"
                );
                let message: Value = serde_json::from_str(&body).unwrap();
                about
                    .as_object()
                    .unwrap()
                    .iter()
                    .all(|(key, value)| message[key] == *value)
                    .then_some(message)
            })
        })
    };
    let refused = message(json!({"alert": "outbox_refused", "database": "shop", "refused": 1}));
    shop.answers("outbox delete --all", 0, &["1 deleted"]);
    message(json!({"key": refused["key"], "status": "resolved"}));

    shop.db.sql("revoke update on hourhand_outbox from shop");
    shop.insert(&[enqueue(order("c"))]);
    let stuck =
        message(json!({"alert": "outbox", "status": "firing", "cause": "unavailable_database"}));
    assert!(
        stuck["text"]
            .as_str()
            .unwrap()
            .contains("permission denied"),
        "{stuck}"
    );
    shop.answers(
        "doctor",
        1,
        &["outbox: shop: cannot use the table hourhand_outbox: permission denied"],
    );
    shows(
        &["The outbox of <b>shop</b> is stuck", "permission denied"],
        || browser.get("/").text,
    );
    shows(
        &["late: the outbox of shop is stuck", "permission denied"],
        || shop.prints("doctor --config none.toml").1,
    );
    shop.db
        .sql("grant update (state, sent_at, error) on hourhand_outbox to shop");
    shop.answers("doctor", 1, &["grant update (result) on hourhand_outbox"]);
    shop.db
        .sql("grant update (result) on hourhand_outbox to shop");
    message(json!({"key": stuck["key"], "status": "resolved"}));
    eventually("the overview is done with it", || {
        (!browser.get("/").text.contains("The outbox of")).then_some(())
    });

    // A table that cannot be read does not look empty.
    shop.db.stop();
    becomes("up", "", 0.0);
    assert_eq!([age(), metric("refused_rows", "")], [None, None]);
    let blind = message(json!({"key": stuck["key"], "status": "firing"}));
    assert!(
        blind["text"]
            .as_str()
            .unwrap()
            .contains("its table has not been read for"),
        "{blind}"
    );
    drainer.kill();
    shop.store.delete_sessions();
    let end = message(json!({"key": stuck["key"], "status": "resolved"}));
    assert!(
        end["text"]
            .as_str()
            .unwrap()
            .contains("no live runner is set to drain"),
        "{end}"
    );
}
