//! What `hourhand-build` adds to the engine of JavaScript: web APIs, stacks, and checks of top-level code.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::backing::StoreKind;
use crate::harness::hourhand::Hourhand;
use crate::harness::inputs::languages::build;
use crate::harness::servers::web::{Reply, Web};

const SOON: Duration = Duration::from_secs(120);
const SOURCE: &str = include_str!("javascript_engine/web_apis.ts");

#[test]
fn web_apis_work_in_jobs_and_top_level_code_is_checked() {
    let dir = tempfile::tempdir().expect("a directory");
    let built = |source: &str| {
        fs::write(dir.path().join("handler.ts"), source).expect("a file");
        build(&dir.path().join("handler.ts"))
    };
    for (source, parts) in [
        ("\ncrypto.randomUUID();", &["crypto.randomUUID works only inside a handler", "at handler.ts:2"][..]),
        ("console.log(process.env.MODE);", &["process.env works only inside a handler"]),
        ("console.log('loading');", &["loading", "the module has no handler"]),
    ] {
        let error = built(source).expect_err(source);
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }

    let web = Web::start(|seen| match seen.target.as_str() {
        "/silent" => Reply::Stall(Vec::new()),
        _ => Reply::Plain(200, Vec::new(), seen.body.clone()),
    });
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    fs::write(here.dir.path().join("hourhand.toml"), "[ceiling]\nprivate = ['127.0.0.0/8']").expect("a file");
    let module = built(SOURCE).unwrap_or_else(|error| panic!("{error}"));
    fs::copy(module, here.dir.path().join("handlers/web_apis.wasm")).expect("copy the module");
    here.manifest("web_apis", &format!("[allow]\nhttp = ['{}']", web.url("")));
    let _runner = here.runner(&[]);

    here.ok(&["enqueue", "web_apis", &json!(web.url("/")).to_string(), "--id", "apis"]);
    let job = here.job_in("apis", "completed", SOON);
    let result: Value = serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    let expected = json!({
        "loaded": "loaded", "letters": [true, false], "isSigned": true, "bodies": ["a=b+c", true],
        "timeout": "TimeoutError", "aborted": "AbortError", "together": ["AbortError", "second"],
        "byTimer": "AbortError", "any": "TimeoutError", "clock": [true, true],
    });
    assert_eq!(result, expected);
    let log = here.ok(&["job", "logs", "apis"]);
    assert!(log.contains(r#"WARN 2 of {"tea":"1"}"#), "{log}");

    here.ok(&["enqueue", "late", "--id", "late", "--max-attempts", "1"]);
    here.job_in("late", "dead", SOON);
    let line = 1 + SOURCE.lines().position(|line| line.contains("from a timer")).expect("the line");
    let log = here.ok(&["job", "logs", "late"]);
    assert!(log.contains(&format!("RangeError: from a timer\n    at tick (handler.ts:{line})")), "{log}");
}
