//! JavaScript formats money and dates, and sorts text, as Node.js does.

use std::fs;
use std::process::Command;

use serde_json::Value;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::test_store::StoreKind;

#[test]
fn intl_gives_the_result_of_node_or_a_remedy() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let dir = here.dir.path();
    let write = |name: &str, text: &str| fs::write(dir.join(name), text).expect("a file");
    write("intl.ts", include_str!("intl.ts"));
    write(
        "package.json",
        r#"{"type": "module", "hourhand": {"locales": ["de-DE"]}}"#,
    );
    write(
        "native.ts",
        "import { lines } from './intl.ts'; console.log(lines().join('\\n'));",
    );
    build(&dir.join("intl.ts")).unwrap_or_else(|error| panic!("{error}"));
    let mut node = Command::new("node");
    node.args(["--import", "hourhand/register", "native.ts"])
        .env("TZ", "UTC")
        .current_dir(dir);
    let native = node.output().expect("run Node.js");
    assert!(native.status.success(), "{native:?}");

    fs::create_dir(dir.join("fixtures")).expect("a directory");
    write("fixtures/all.toml", "kind = 'intl'\npayload = 'de-CH'");
    let command = [
        "handler",
        "test",
        "intl.wasm",
        "--fixtures",
        "fixtures",
        "--json",
    ];
    let output = here.run(&command);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let result = report["cases"][0]["run"]["result"]
        .as_str()
        .unwrap_or_else(|| panic!("{output:?}"));
    let result: Value = serde_json::from_str(result).expect("JSON");
    for (at, line) in String::from_utf8_lossy(&native.stdout).lines().enumerate() {
        assert_eq!(result["lines"][at], line);
    }
    let unnamed = r#""hourhand": { "locales": ["de-CH"] }"#;
    let remedies = [
        unnamed,
        unnamed,
        unnamed,
        "[gregory]",
        "own locale data",
        "Intl.Locale",
    ];
    for (at, remedy) in remedies.into_iter().enumerate() {
        let refusal = &result["refusals"][at];
        assert!(
            refusal.as_str().is_some_and(|text| text.contains(remedy)),
            "{refusal}"
        );
    }

    write(
        "intl.toml",
        "[allow]\nenv = { TZ = 'UTC', NODE_ENV = 'production' }",
    );
    here.ok(&["handler", "check", "intl.wasm"]);
    write("intl.toml", "[allow]\nenv = { TZ = 'Europe/Berlin' }");
    let refused = here.run(&command);
    assert!(
        !refused.status.success() && format!("{refused:?}").contains("always in UTC"),
        "{refused:?}"
    );
}
