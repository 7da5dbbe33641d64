//! What `hourhand-build` adds to the engine of JavaScript: web APIs, stacks, and checks of top-level code.

use std::fs;
use std::sync::OnceLock;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

const SOURCE: &str = include_str!("javascript_engine/web_apis.ts");

#[test]
fn web_apis_work_in_jobs_and_top_level_code_is_checked() {
    let dir = tempfile::tempdir().expect("a directory");
    let built = |source: &str| {
        fs::write(dir.path().join("handler.ts"), source).expect("a file");
        build(&dir.path().join("handler.ts"))
    };
    for (source, parts) in [
        (
            "\ncrypto.randomUUID();",
            &[
                "crypto.randomUUID works only inside a handler",
                "at handler.ts:2",
            ][..],
        ),
        (
            "await new Promise(() => {});",
            &["top-level code awaits a promise that never settles"],
        ),
        (
            "console.log('loading');",
            &["loading", "the module has no handler"],
        ),
    ] {
        let error = built(source).expect_err(source);
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }

    let released = OnceLock::new();
    let web = MockHttpServer::start(move |seen| match seen.target.as_str() {
        "/silent" => MockReply::Stall(Vec::new()),
        "/held" => MockReply::status(*released.wait()),
        "/release" => MockReply::status(*released.get_or_init(|| 200)),
        "/large" => MockReply::Plain(200, Vec::new(), vec![0; 12_000_000]),
        "/moved" => MockReply::Plain(302, vec![("Location", "/ü€".to_owned())], Vec::new()),
        "/header" => {
            let got = seen
                .header("name")
                .expect("the header")
                .escape_default()
                .to_string();
            MockReply::Plain(
                200,
                vec![("Got", got), ("Euro", "€".to_owned())],
                Vec::new(),
            )
        }
        _ => MockReply::Plain(200, Vec::new(), seen.body.clone()),
    });
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8']");
    let module = built(SOURCE).unwrap_or_else(|error| panic!("{error}"));
    fs::copy(module, here.dir.path().join("handlers/web_apis.wasm")).expect("copy the module");
    here.manifest("web_apis", &format!("[allow]\nhttp = ['{}']", web.url("")));
    let _runner = here.runner(&[]);

    let result_of = |kind: &str| -> Value {
        here.ok(&[
            "enqueue",
            kind,
            &json!(web.url("/")).to_string(),
            "--id",
            kind,
        ]);
        let job = here.job_in(kind, "completed");
        serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON")
    };
    let expected = json!({
        "loaded": "loaded", "letters": [true, false], "isSigned": true, "bodies": ["a=b+c", true],
        "timeout": "TimeoutError", "aborted": "AbortError", "together": ["AbortError", "second"],
        "byTimer": "AbortError", "any": "TimeoutError", "clock": [true, true],
    });
    assert_eq!(result_of("web_apis"), expected);
    let log = here.ok(&["job", "logs", "web_apis"]);
    assert!(log.contains(r#"WARN 2 of {"tea":1}"#), "{log}");

    let (abort, timeout) = ("AbortError", "TimeoutError");
    assert_eq!(
        result_of("aborts"),
        json!([abort, timeout, timeout, "after", abort, abort, abort])
    );

    // A header has a character for each byte.
    let euro = "\u{e2}\u{82}\u{ac}";
    let headers = json!([
        [["Ada", euro], ["Zo\\u{eb}", euro], "invalid", "invalid"],
        "%C3%BC%E2%82%AC"
    ]);
    let expected = json!({
        "headers": [headers, headers], "reused": ["A", "B", "C"], "streamed": [5_000, true],
        "used": [false, true, "TypeError"], "statics": ["OK", 307, "https://example.com/", "error"],
        "large": 12_000_000,
    });
    assert_eq!(result_of("messages"), expected);

    here.ok(&["enqueue", "late", "--id", "late", "--max-attempts", "1"]);
    here.job_in("late", "dead");
    let line = 1 + SOURCE
        .lines()
        .position(|line| line.contains("from a timer"))
        .expect("the line");
    let log = here.ok(&["job", "logs", "late"]);
    assert!(
        log.contains(&format!(
            "RangeError: from a timer\n    at tick (handler.ts:{line})"
        )),
        "{log}"
    );
}
