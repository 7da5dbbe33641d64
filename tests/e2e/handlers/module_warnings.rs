//! A module that may not work as its author meant serves with a warning. A new version that would lose work is refused.

use std::fs;

use serde_json::json;

use hourhand_handlers::release::{self, HandlerSetUpload};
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

fn with_wasm_bindgen() -> Vec<u8> {
    echo_with("the handler of the kind", "__wbindgen_describe_abc")
}

const WASM_BINDGEN_WARNING: &str = "replace reqwest with ctx.http()";

#[test]
fn a_module_with_wasm_bindgen_serves_with_a_warning() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let check = ["handler", "check", "handlers/echo.wasm"];
    assert_eq!(here.json(&check)["warnings"], json!([]));

    fs::write(here.handlers().join("echo.wasm"), with_wasm_bindgen()).unwrap();
    let report = here.ok(&check);
    assert!(report.contains(WASM_BINDGEN_WARNING), "{report}");

    let runner = here.runner(&[]);
    runner.logs(WASM_BINDGEN_WARNING);
    let id = here.ok(&["enqueue", "echo", "1"]);
    here.job_in(id.trim(), "completed");
}

#[test]
fn a_stripped_module_and_a_webhook_without_require_outcome_are_refused_unless_released() {
    let stripped = echo_with("hourhand.handlers", "something.removed");
    let webhook = b"[webhook]\nurl = 'https://shop.example'\nsecret = 'key'".to_vec();

    for (file, contents, refusal) in [
        ("echo.wasm", stripped, "hourhand.handlers was stripped"),
        ("echo.toml", webhook, "expected require_outcome, got none"),
    ] {
        let store = StoreKind::Sqlite.start();
        let here = Hourhand::patient(&store.url(), &[]);
        fs::write(here.handlers().join(file), contents).unwrap();

        for command in [
            ["handler", "check", &format!("handlers/{file}")],
            ["deploy", "handlers", "--yes"],
        ] {
            check(&here.run(&command), 2, refusal);
        }
        here.spawn_logged(here.command(&["run"]), |_| ())
            .logs(refusal);

        let mut release = HandlerSetUpload::read(&here.handlers()).unwrap().contents();
        release.modules[0].is_new = false;
        assert_eq!(release::check_contents(&release), Vec::<String>::new());
    }
}

#[test]
fn a_strict_deploy_prints_the_warning_and_succeeds() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &[]);
    fs::write(here.handlers().join("echo.wasm"), with_wasm_bindgen()).unwrap();
    let _runner = here.spawn_logged(here.command(&["run", "--handlers-from", "store"]), |_| ());
    eventually("the runner has a heartbeat", || {
        here.json(&["runner", "list"])["items"].get(0).map(drop)
    });

    // The last two find the module serving.
    for flag in ["--dry-run", "--yes", "--yes", "--dry-run"] {
        let output = here.run(&["deploy", "handlers", "--strict", flag]);
        check(&output, 0, WASM_BINDGEN_WARNING);
    }
}
