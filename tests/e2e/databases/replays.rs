//! Replays and shadows answer statements from the journal, and never connect.

use std::fs;

use serde_json::{Value, json};

use crate::handlers::canaries::with_candidates;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const CARD: &str = "4111 1111 1111 1111";

fn shop() -> Database {
    let db = DatabaseKind::Sqlite.start();
    db.sql(&format!(
        "create table orders (id integer primary key, card text, closed integer); insert into orders values (804173926, '{CARD}', 0)"
    ));
    db
}

fn manifest(rest: &str) -> String {
    format!("{rest}\n[retry]\nattempts = 1\n[allow]\nsql = {{ shop = \"write\" }}\n")
}

#[test]
fn a_replay_needs_no_database_and_reaches_none() {
    let (db, store) = (shop(), StoreKind::Sqlite.start());
    let here = Hourhand::patient(&store.url(), &["sql_steps"]);
    let settings = here.dir.path().join("hourhand.toml");
    fs::write(&settings, db.settings()).unwrap();
    for name in ["sql_steps", "close", "copies"] {
        here.manifest(
            name,
            &manifest("record = \"all\"\nrecord_without = [\"/card\"]"),
        );
    }
    let close = "update orders set closed = closed + 1 where id = :id;";
    fs::write(here.handlers().join("close.sql"), close).unwrap();
    let copies = "select card, card as copy, 7 as CARD, 'x' as card, json_object('z', 1, 'card', 'ab') as doc \
                  from (select hex(id) as card from orders)";
    fs::write(here.handlers().join("copies.sql"), copies).unwrap();
    let mut runner = here.runner(&[]);
    let sql = |text: &str| json!({"do": "sql", "text": text, "swallow": true, "count": true});
    let (read, write) = (
        sql("select * from orders"),
        sql("update orders set closed = closed + 1"),
    );
    let jobs = [
        (
            "good",
            "sql_steps",
            json!({"steps": [read, write]}),
            "completed",
            2,
        ),
        (
            "fails",
            "sql_steps",
            json!({"steps": [write, {"do": "sql", "text": "select no"}]}),
            "dead",
            2,
        ),
        (
            "swallows",
            "sql_steps",
            json!({"steps": [write, sql("select no")]}),
            "dead",
            2,
        ),
        (
            "script",
            "close",
            json!({"id": 804_173_926}),
            "completed",
            1,
        ),
    ];
    for (id, kind, payload, state, _) in &jobs {
        here.ok(&["enqueue", kind, &payload.to_string(), "--id", id]);
        here.job_in(id, state);
    }
    let large = json!({"steps": [sql("select zeroblob(2000000)")]});
    here.ok(&["enqueue", "sql_steps", &large.to_string(), "--id", "large"]);
    here.job_in("large", "completed");
    let module =
        json!({"steps": [{"do": "sql", "text": "select hex(id) as card from orders"}]}).to_string();
    for (kind, payload) in [("copies", "{}"), ("sql_steps", &module)] {
        here.ok(&["enqueue", kind, payload, "--id", kind]);
        here.job_in(kind, "completed");
        let answer = here.json(&["job", "replay", kind]);
        assert_eq!(answer["same"], true, "{answer}");
    }
    assert!(runner.stop().success());
    assert!(
        here.ok(&["job", "logs", "large"])
            .contains("no journal of this attempt is kept")
    );

    // With the database, with one whose URL is missing, and without one.
    for text in [
        db.settings(),
        "[databases.shop]\nurl = { env = \"NONE\" }\n".to_owned(),
        String::new(),
    ] {
        fs::write(&settings, text).unwrap();
        for (id, .., statements) in &jobs {
            let answer = here.json(&["job", "replay", id]);
            assert!(
                answer["same"] == true && answer["replayed"]["statements"] == *statements,
                "{answer}"
            );
            assert_eq!(
                answer["left_out"] == json!(["/card of a row"]),
                *id == "good",
                "{answer}"
            );
        }
    }
    fs::write(&settings, db.settings()).unwrap();
    fs::write(
        here.dir.path().join("close.sql"),
        "delete from orders where id = :id;",
    )
    .unwrap();
    fs::write(here.dir.path().join("close.toml"), manifest("")).unwrap();
    let out = here.run(&[
        "--json",
        "job",
        "replay",
        "script",
        "--handler",
        "close.sql",
    ]);
    let answer: Value = serde_json::from_slice(&out.stdout).unwrap();
    let delete = "shop: delete from orders where id = :id";
    assert_eq!(
        answer["difference"],
        format!(
            "statement 1: shop: {}, then {delete}",
            close.trim_end_matches(';')
        )
    );
    assert_eq!(
        answer["missing"],
        json!([format!(
            "the recorded attempt got no answer to the statement {delete}"
        )])
    );
    assert!(
        out.status.code() == Some(1) && !answer.to_string().contains("804173926"),
        "{answer}"
    );

    assert_eq!(db.number("select closed from orders"), 2);
    let path = store.url().replace("sqlite://", "");
    let stored = ["", "-wal"]
        .map(|end| fs::read(format!("{path}{end}")).unwrap_or_default())
        .concat();
    let has = |text: &str| {
        stored
            .windows(text.len())
            .any(|part| part == text.as_bytes())
    };
    assert!(has("/card of a row") && !has(CARD));
}

#[test]
fn a_shadow_compares_statements_and_writes_nothing() {
    let (db, store) = (shop(), StoreKind::Sqlite.start());
    let here = Hourhand::patient(&store.url(), &["sql_steps"]);
    fs::write(here.dir.path().join("hourhand.toml"), db.settings()).unwrap();
    let add = "update orders set closed = closed + 1 where id = ?";
    let file = |name: &str, bytes: &[u8]| fs::write(here.handlers().join(name), bytes).unwrap();
    file("sql_steps.next.wasm", &marked("sql_steps", "next", 0));
    file("close.sql", add.replace('?', ":id;").as_bytes());
    file("close.next.sql", b"delete from orders where id = :id;");
    for name in ["sql_steps", "close"] {
        here.manifest(name, &manifest(""));
    }
    let _runner = with_candidates(&here, here.runner(&[]));
    let mut jobs = 0;
    let mut shadow = |kind: &str, payload: Value| {
        here.ok(&["handler", "canary", kind, "--shadow"]);
        eventually("a shadow is compared", || {
            jobs += 1;
            here.ok(&[
                "enqueue",
                kind,
                &payload.to_string(),
                "--id",
                &format!("j{jobs}"),
            ]);
            here.job_in(&format!("j{jobs}"), "completed");
            let shadow = here.json(&["handler", "canary", kind])["shadow"].take();
            (shadow["compared"].as_u64() > Some(0)).then_some(shadow)
        })
    };
    let steps = json!([{"do": "sql", "text": add, "params": [804_173_926]}, {"do": "sql", "text": "select * from orders"}]);
    let same = shadow("sql_steps", json!({ "steps": steps }));
    assert_eq!(same["different"], 0, "{same}");
    let other = shadow("close", json!({"id": 804_173_926}));
    let difference = format!(
        "statement 1: shop: {}, then shop: delete from orders where id = :id",
        add.replace('?', ":id")
    );
    assert_eq!(other["examples"][0]["difference"], difference, "{other}");
    assert_eq!(db.number("select closed from orders"), jobs);
}
