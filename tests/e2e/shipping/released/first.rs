//! The data, settings and programs of the first release.

use serde_json::{Value, json};

use super::fixtures::{FIRST, SOON, name_of, run};
use hourhand_harness::backing::{SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;

#[path = "../../../released/2dd5fd4/client.rs"]
mod client;

on_both_stores! {
    what_was_stored_is_shown_as_it_was_and_goes_on
    a_program_that_was_written_for_the_library_works
}

fn what_was_stored_is_shown_as_it_was_and_goes_on(on: StoreKind) {
    let stored = FIRST.store(on);
    let here = FIRST.deployment(&stored.store.url());
    FIRST.assert_answers(&here, name_of(on));
    assert!(here.ok(&["doctor"]).contains("nothing is wrong"));

    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["dead", "retry", "dead"]);
    here.ok(&["job", "reschedule", "later", "--delay", "0"]);
    let _runner = here.runner(&["--dead-age", "none"]);
    for (id, state) in [
        ("waits", "completed"),
        ("dead", "dead"),
        ("later", "completed"),
    ] {
        here.job_in(id, state, SOON);
    }
}

fn a_program_that_was_written_for_the_library_works(on: StoreKind) {
    let store = on.start();
    let folder = tempfile::tempdir().expect("a folder");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let store = client::open(&store.url()).expect("opened");
        let id = client::enqueue(store.clone(), folder.path())
            .await
            .expect("taken");
        let view = client::take_back(&*store, &id).await.expect("taken back");
        assert_eq!(view.job.payload, &b"{\"id\":7}"[..]);
    });
}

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
    let job = here.job_in("p", "completed", SOON);
    let result: Value =
        serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(
        result,
        json!({"runs": 1, "seen": null, "status": null, "child": "after p"})
    );
    assert_eq!(here.job("after p")["queue"], "children");
}
