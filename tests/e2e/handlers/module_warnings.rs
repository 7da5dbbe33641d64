//! A module that may not work as its author meant still serves, with a warning from `handler check` and at its load.

use std::fs;

use serde_json::json;

use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

/// The example `echo`, in which a section or an export has another name of the same length.
fn echo_with(old: &str, new: &str) -> Vec<u8> {
    let mut module = fs::read(guest("echo")).unwrap();
    let start = module
        .windows(old.len())
        .position(|bytes| bytes == old.as_bytes())
        .unwrap();

    module[start..start + old.len()].copy_from_slice(new.as_bytes());
    module
}

#[test]
fn a_stripped_module_and_one_with_wasm_bindgen_serve_with_a_warning() {
    for (module, warning) in [
        (
            echo_with("hourhand.handlers", "something.removed"),
            "hourhand.handlers was stripped",
        ),
        (
            echo_with("the handler of the kind", "__wbindgen_describe_abc"),
            "replace reqwest with ctx.http()",
        ),
    ] {
        let store = StoreKind::Sqlite.start();
        let here = Hourhand::patient(&store.url(), &["echo"]);
        let check = ["handler", "check", "handlers/echo.wasm"];
        assert_eq!(here.json(&check)["warnings"], json!([]));

        fs::write(here.handlers().join("echo.wasm"), module).unwrap();
        let report = here.ok(&check);
        assert!(report.contains(warning), "{report}");

        let runner = here.runner(&[]);
        runner.logs(warning);
        let id = here.ok(&["enqueue", "echo", "1"]);
        here.job_in(id.trim(), "completed");
    }
}

#[test]
fn a_strict_deploy_prints_the_warning_and_succeeds() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let stripped = echo_with("hourhand.handlers", "something.removed");
    fs::write(here.handlers().join("echo.wasm"), stripped).unwrap();
    let _runner = here.spawn_logged(here.command(&["run", "--handlers-from", "store"]), |_| ());
    eventually("the runner has a heartbeat", || {
        here.json(&["runner", "list"])["items"].get(0).map(drop)
    });

    // The last two find the module serving.
    for flag in ["--dry-run", "--yes", "--yes", "--dry-run"] {
        let output = here.run(&["deploy", "handlers", "--strict", flag]);
        check(&output, 0, "hourhand.handlers was stripped");
    }
}
