//! Drizzle, Kysely, jose, zod, PyJWT and `hashlib` give the results that they give outside of a job.
//!
//! `packages/queries.json` was recorded in Node.js, in UTC, with pg 8, mysql2 3 and libsql.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::database::DatabaseKind;

/// A project with the files of `packages`, new keys, and the module of `source`.
fn project(source: &str) -> Hourhand {
    let here = Hourhand::new("sqlite://unused.db", &[]);
    // The adapters find their packages only from a copy of the library inside the project.
    let script =
        r#"cp "$0"/* . && mkdir vendor && cp -RL "$1" vendor/hourhand && node keys.mjs >keys.json"#;
    let sources = ["packages", "../../../sdk/js"].map(super::source);
    succeeds(&here, Command::new("sh").args(["-c", script]).args(sources));
    let packages = here.dir.path().join("node_modules");
    fs::create_dir(&packages).expect("a directory");

    // This function gives the parser as much work as several large packages.
    let padding = format!(
        "globalThis.pad = (a) => {{ {} }};",
        "a=a+a;".repeat(200_000)
    );
    let library = include_str!("packages/library.js");
    fs::write(packages.join("library.js"), format!("{library}{padding}")).expect("a file");

    build(&here.dir.path().join(source)).unwrap_or_else(|error| panic!("{error}"));
    here
}

fn succeeds(here: &Hourhand, command: &mut Command) {
    let output = command
        .current_dir(here.dir.path())
        .output()
        .expect("run the command");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn run(here: &Hourhand, module: &str, kind: &str, payload: &str, more: &[&str]) -> Value {
    let output = here.run(
        &[
            &[
                "handler",
                "run",
                module,
                "--json",
                "--kind",
                kind,
                "--payload",
                payload,
            ],
            more,
        ]
        .concat(),
    );
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn result(run: &Value) -> Value {
    run["result"]
        .as_str()
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_else(|| panic!("{run:#}"))
}

#[test]
fn drizzle_kysely_and_jose_work_as_in_node() {
    let here = project("handler.ts");
    let module = fs::metadata(here.dir.path().join("handler.wasm")).expect("the module");
    assert!(
        module.len() < 40_000_000,
        "{} bytes: the parser's freed memory stays in the module, unless the build clears it",
        module.len()
    );

    let signed = run(&here, "handler.wasm", "signatures", "@keys.json", &[]);
    assert_eq!(result(&signed), true);
    assert_eq!(
        signed.to_string().matches("RSA is slow").count(),
        1,
        "only for the short key: {signed}"
    );
    let lazy = run(&here, "handler.wasm", "lazy", "", &[]).to_string();
    assert!(lazy.contains("a job can't load the module"), "{lazy}");

    let swallowed = run(&here, "handler.wasm", "swallowed", "", &[]).to_string();
    for reason in [
        "a job can't load the module",
        "the sandbox lacks maximize",
        "@noble/curves",
    ] {
        assert_eq!(swallowed.matches(reason).count(), 1, "{swallowed}");
    }
    let downloads = run(&here, "handler.wasm", "downloads", "", &[]);
    assert_eq!(result(&downloads), true);

    assert_eq!(
        result(&run(&here, "handler.wasm", "schema_calls", "", &[])),
        json!([])
    );
    let checked = |items: Value| {
        let order = json!({"items": items, "own": {"refined": 1}, "late": {"lazy": null}, "next": {"got": null}});
        run(&here, "handler.wasm", "schema", &order.to_string(), &[])
    };
    let valid = checked(json!([{"sku": "a", "more": 1}, {"sku": "b", "count": 2}]));
    assert_eq!(
        result(&valid),
        json!([{"sku": "a"}, {"sku": "b", "count": 2}])
    );
    let invalid = checked(json!([{"sku": "a", "count": 0}])).to_string();
    assert!(invalid.contains("items.0.count: Too small"), "{invalid}");

    let read = |name: &str| fs::read_to_string(here.dir.path().join(name)).expect("a file");
    let expected: Value = serde_json::from_str(&read("queries.json")).expect("JSON");
    fs::write(
        here.dir.path().join("handler.toml"),
        "allow.sql.shop = 'write'",
    )
    .expect("a file");
    for (name, kind) in [
        ("postgres", DatabaseKind::Postgres),
        ("mysql", DatabaseKind::MariaDb),
        ("sqlite", DatabaseKind::Sqlite),
    ] {
        let db = kind.start();
        db.sql(&read(&format!("{name}.sql")));
        let (payload, url) = (json!(name).to_string(), format!("shop={}", db.url()));
        let run = |kind| run(&here, "handler.wasm", kind, &payload, &["--database", &url]);
        assert_eq!(result(&run("queries")), expected[name], "{name}");
        if name == "sqlite" {
            for kind in ["opened_late", "waits_for_itself"] {
                assert!(
                    run(kind)
                        .to_string()
                        .contains("while a transaction was open"),
                    "{kind}"
                );
            }
        }
    }
    succeeds(
        &here,
        Command::new("node").args(["--import", "hourhand/register", "fake_host.ts"]),
    );
}

#[test]
fn pyjwt_and_pbkdf2_work_without_openssl_and_stop_at_the_timeout() {
    let here = project("signing.py");
    assert_eq!(
        result(&run(&here, "signing.wasm", "signatures", "@keys.json", &[])),
        true
    );
    let endless = run(&here, "signing.wasm", "endless", "", &[]).to_string();
    assert!(endless.contains(r#""reason":"timeout""#), "{endless}");
}
