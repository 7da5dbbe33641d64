//! The spool and the settings of the first release.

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
