//! The spool, the settings and the SDK of the first release.

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::released::{FIRST, run};
use hourhand_harness::test_store::SqliteFile;

#[test]
fn jobs_in_a_released_spool_are_handed_over() {
    let store = SqliteFile::new();
    let here = FIRST.deployment(&store.url());
    let listed = here.json(&["spool", "list", "--spool-dir", "spool"]);
    assert_eq!(listed["items"][0]["id"], "spooled", "{listed:#}");
    here.ok(&["spool", "drain", "--all", "--spool-dir", "spool"]);
    assert_eq!(here.job("spooled")["payload"], r#"{"n":4}"#);
}

#[test]
fn settings_and_manifests_are_read() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &[]);
    FIRST.copy("handlers", &here.handlers(), &[]);
    FIRST.copy("files", here.dir.path(), &[]);
    let ok = |args: &[&str]| {
        let output = run(&here, args);
        assert!(
            output.status.success(),
            "{args:?}: {}",
            text(&output.stderr)
        );
    };
    ok(&["enqueue", "echo", "--queue", "orders", "--id", "one"]);
    ok(&["handler", "check", "handlers/echo.wasm"]);
    ok(&["run", "--until-idle"]);
    ok(&["job", "show", "one"]);
    assert_eq!(here.job("one")["state"], "completed");
}

#[test]
fn a_handler_that_was_written_for_the_sdk_works() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["promised"]);
    here.manifest(
        "promised",
        "[allow]\nstate = true\nenqueue = [\"promised.child\"]\n",
    );
    here.ok(&["enqueue", "promised", r#"{"id":7}"#, "--id", "p"]);
    let _runner = here.runner(&[]);
    let job = here.job_in("p", "completed");
    let result: Value =
        serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(
        result,
        json!({"runs": 1, "seen": null, "status": null, "child": "after p"})
    );
    assert_eq!(here.job("after p")["queue"], "children");
}
