//! `handler test` and `handler run` with statements: answers in the case, or a database that is rolled back.

use std::fs;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::{DatabaseKind, PASSWORD, on_each_database};

on_each_database!(a_real_database_is_rolled_back);

const MODULE: &str = "handlers/sql_steps.wasm";

fn project(grants: &str) -> Hourhand {
    let here = Hourhand::new("sqlite://store.db", &["sql_steps"]);
    here.manifest(
        "sql_steps",
        &format!("[allow]\nenqueue = [\"after\"]\nsql = {{ {grants} }}\n"),
    );
    fs::create_dir(here.handlers().join("fixtures")).unwrap();
    here
}

fn sql(text: &str, params: Value) -> Value {
    json!({"do": "sql", "text": text, "params": params})
}

fn swallowed(text: &str) -> Value {
    json!({"do": "sql", "text": text, "swallow": true})
}

fn case(here: &Hourhand, name: &str, steps: &[Value], rest: &str) {
    let text = format!("payload_text = '''{}'''\n{rest}", json!({ "steps": steps }));
    fs::write(here.handlers().join(format!("fixtures/{name}.toml")), text).unwrap();
}

/// The run of each case, by its name.
fn runs(here: &Hourhand, flags: &[&str]) -> Value {
    let out = here.run(&[&["--json", "handler", "test", MODULE], flags].concat());
    let answer: Value = serde_json::from_slice(&out.stdout).unwrap_or_else(|_| panic!("{out:?}"));
    let cases = answer["cases"].as_array().unwrap().iter();
    cases
        .map(|case| (case["name"].as_str().unwrap(), case["run"].clone()))
        .collect()
}

fn answers(run: &Value) -> Value {
    let result = run["result"].as_str().unwrap_or_else(|| panic!("{run}"));
    serde_json::from_str::<Value>(result).unwrap()["steps"].take()
}

#[track_caller]
fn assert_fails(run: &Value, part: &str) {
    let is_such =
        run["outcome"] == "retry" && run["error"]["message"].as_str().unwrap().contains(part);
    assert!(
        is_such && run["enqueued"] == json!([]),
        "expected {part}: {run}"
    );
}

const ANSWERS: &str = r#"
[[sql]]
statement = """
    select *
    from orders where id = $1"""
parameters = [7, { "$null" = true }, ["a"], { a = 1 }]
columns = ["a", "b", "c", "d", "e", "f", "g", "h", "i"]
rows = [[1, 1.5, true, "x", { "$null" = true }, { "$base64" = "/w==" }, { a = [1] }, { "$array" = ["a", { "$null" = true }] }, 2026-01-02T03:04:05Z]]

[[sql]]
database = "shop"
statement = "update *"
changed = 2
last_id = 9
times = 1

[[sql]]
statement = "insert *"
error = { sqlstate = "23505", message = "duplicate", constraint = "orders_pkey" }

[[sql]]
statement = "rollback to s"
changed = 0
"#;

#[test]
fn cases_answer_statements_by_the_rules_of_an_attempt() {
    let here = project("shop = \"write\", logs = \"autocommit\"");
    let select = |id| {
        sql(
            "select * from orders  where id = $1",
            json!([id, null, {"texts": ["a"]}, {"json": "{\"a\":1.0}"}]),
        )
    };
    let (update, enqueue) = (
        sql("update orders\nset a = 1", json!([])),
        json!({"do": "enqueue", "kind": "after"}),
    );
    let of_logs = |text| json!({"do": "sql", "db": "logs", "text": text, "swallow": true});
    for (name, steps) in [
        ("good", vec![select(7), update.clone()]),
        ("other_parameter", vec![select(804_173_926)]),
        ("used_up", vec![update.clone(), update.clone()]),
        (
            "other_database",
            vec![of_logs("update a"), of_logs("insert a"), update.clone()],
        ),
        ("swallowed", vec![enqueue, swallowed("insert a")]),
        ("spoiled", vec![swallowed("insert a"), update.clone()]),
        (
            "savepoint",
            vec![
                swallowed("insert a"),
                sql("rollback to s", json!([])),
                update,
            ],
        ),
        ("commit", vec![sql("/* now */ commit", json!([]))]),
    ] {
        case(&here, name, &steps, ANSWERS);
    }
    let runs = runs(&here, &[]);
    let good = answers(&runs["good"]);
    let row = json!([
        1, 1.5, true, "x", null, {"bytes": [255]}, {"json": "{\"a\":[1]}"}, {"texts": ["a", null]}, "2026-01-02T03:04:05Z"
    ]);
    assert_eq!(
        (
            &good[0]["rows"][0],
            &good[1]["changed"],
            &good[1]["last_id"]
        ),
        (&row, &json!(2), &json!(9))
    );
    assert_eq!(
        runs["good"]["statements"],
        json!([
            "select * from orders where id = $1",
            "update orders set a = 1"
        ])
    );
    assert_fails(
        &runs["other_parameter"],
        "parameter 1 differs from that of answer 1",
    );
    assert!(
        !runs["other_parameter"].to_string().contains("804173926"),
        "{}",
        runs["other_parameter"]
    );
    assert_fails(&runs["used_up"], "answer 2 is used up");
    assert_eq!(
        answers(&runs["other_database"])[1]["error"]["constraint"],
        "orders_pkey"
    );
    let log = "WARN nothing answers the statement \"update a\": add an answer [[sql]], or --database logs=URL\n";
    assert_eq!(runs["other_database"]["log"], log);
    assert_fails(
        &runs["swallowed"],
        "a statement failed and the handler went on: duplicate (SQLSTATE 23505)",
    );
    assert_fails(&runs["spoiled"], "an earlier statement has failed");
    assert_eq!(answers(&runs["savepoint"])[2]["changed"], 2);
    assert_fails(&runs["commit"], "got COMMIT");

    here.ok(&["handler", "test", MODULE, "--bless"]);
    here.ok(&["handler", "test", MODULE]);
    let file = here.handlers().join("fixtures/good.toml");
    let (blessed, line) = (
        fs::read_to_string(&file).unwrap(),
        "    \"update orders set a = 1\",\n",
    );
    assert!(
        blessed.contains(ANSWERS) && blessed.contains(line),
        "{blessed}"
    );
    for (expected, code) in [("'update  orders *',", 0), ("'update orders',", 1), ("", 1)] {
        fs::write(&file, blessed.replace(line, expected)).unwrap();
        let (got, text) = here.code_and_output(&["handler", "test", MODULE, "--only", "good"]);
        assert!(
            got == Some(code) && text.contains("statements expected") == (code == 1),
            "{expected}: {text}"
        );
    }

    let payload = json!({"steps": [sql("select 1", json!([]))]}).to_string();
    let url = |start: &str| {
        format!("{start}postgres://shop:{PASSWORD}@127.0.0.1:99999/shop?sslmode=disable")
    };
    for (flags, code, part) in [
        (
            &[][..],
            1,
            "nothing answers the statement \"select 1\": add --database shop=URL",
        ),
        (
            &["--database", "shop"],
            2,
            "expected shop=URL, or [databases.shop] in hourhand.toml",
        ),
        (&["--database", &url("")], 2, "expected NAME or NAME=URL"),
        (&["--database", &url("shop=")], 2, "--database: shop: "),
        (&["--database", "shop", &url("")], 2, "unexpected argument"),
        (
            &[
                "--database",
                "shop=sqlite:a.db",
                "--database",
                "shop=sqlite:b.db",
            ],
            2,
            "got shop twice",
        ),
        (
            &["--database", "bank=sqlite:a.db"],
            2,
            "allow.sql grants, got bank",
        ),
        (
            &["--database", "shop=sqlite:none.db"],
            1,
            "database shop is unavailable",
        ),
    ] {
        let (got, text) = here
            .code_and_output(&[&["handler", "run", MODULE, "--payload", &payload], flags].concat());
        assert!(
            got == Some(code) && text.contains(part) && !text.contains(PASSWORD),
            "{flags:?}: {got:?} {text}"
        );
    }
    let (code, text) = here.code_and_output(&["handler", "test", "--database", "shop", &url("")]);
    assert!(
        code == Some(2) && text.contains("a space before the URL") && !text.contains(PASSWORD),
        "{text}"
    );
}

fn a_real_database_is_rolled_back(kind: DatabaseKind) {
    let db = kind.start();
    db.sql("drop table hourhand_receipts; create table orders (id integer primary key); insert into orders values (1)");
    let flag = format!("shop={}", db.url());
    let (insert, count) = (
        sql("insert into orders values (2)", json!([])),
        sql("select count(*) from orders", json!([])),
    );
    let duplicate = swallowed("insert into orders values (1)");

    let here = project("shop = \"write\"");
    for name in ["first", "second"] {
        case(&here, name, &[insert.clone(), count.clone()], ANSWERS);
    }
    case(
        &here,
        "commit",
        &[insert.clone(), sql("commit", json!([]))],
        "",
    );
    case(&here, "swallowed", &[insert.clone(), duplicate.clone()], "");
    // It runs before others, which would wait for its lock.
    case(
        &here,
        "hangs",
        &[insert.clone(), json!({"do": "sleep", "ms": 600_000})],
        "timeout = '300ms'",
    );
    let all = runs(&here, &["--database", &flag]);
    for name in ["first", "second"] {
        assert_eq!(answers(&all[name])[1]["rows"], json!([[2]]), "{name}");
    }
    assert_fails(&all["commit"], "got COMMIT");
    assert_fails(
        &all["swallowed"],
        "a statement failed and the handler went on",
    );
    assert_fails(&all["hangs"], "timeout");

    // The operator's database, which only the flag lets a trial use.
    fs::write(here.dir.path().join("hourhand.toml"), db.settings()).unwrap();
    here.manifest("sql_steps", "[allow]\nsql = { shop = \"autocommit\" }\n");
    let payload = json!({"steps": [insert, duplicate, count]}).to_string();
    let run = ["handler", "run", MODULE, "--payload", &payload];
    assert!(
        here.code_and_output(&run)
            .1
            .contains("nothing answers the statement")
    );
    for flag in ["shop", &flag] {
        let (code, text) = here.code_and_output(&[&run[..], &["--database", flag]].concat());
        let has_all = [
            "statement insert into orders values (2)\n",
            "\"rows\":[[2]]",
            "and rolling back",
        ]
        .iter();
        assert!(
            code == Some(0) && has_all.clone().all(|part| text.contains(part)),
            "{text}"
        );
        assert!(!text.contains(PASSWORD), "{text}");
    }
    assert_eq!(db.sql("select id from orders"), "1");
}
