//! JavaScript's uncaught errors, its memory, and what its top-level code reads.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::test_store::StoreKind;

const SOURCE: &str = include_str!("engine_state.ts");
const AT_IMPORT: &str = "exports.read = [process.env.DEBUG, Date.now(), Math.random()];";
const CLIENT: &str = "export class Client {
    read(name) { if (typeof globalThis.process !== 'undefined') return globalThis.process.env?.[name]; }
    key = this.read('KEY');
    isNode = Boolean(process.versions.node) || String(process) === '[object process]';
}";
const UNCAUGHT: [&str; 6] = [
    "async",
    "chain",
    "microtask",
    "listener",
    "onabort",
    "tasks",
];
const KINDS: [&str; 10] = [
    "kept",
    "random",
    "caught",
    "objects",
    "garbage",
    "arguments",
    "full",
    "large_result",
    "recursion",
    "zone",
];

fn built(dir: &Path, source: &str) -> Result<Vec<u8>, String> {
    for (name, code) in [("at-import", AT_IMPORT), ("client", CLIENT)] {
        let package = dir.join("node_modules").join(name);
        fs::create_dir_all(&package).expect("a directory");
        fs::write(package.join("index.js"), code).expect("a file");
    }
    fs::write(dir.join("a.ts"), source).expect("a file");
    build(&dir.join("a.ts")).map(|module| fs::read(module).expect("the module"))
}

#[test]
fn the_build_names_early_reads_and_fails_on_an_unhandled_rejection() {
    let dir = tempfile::tempdir().expect("a directory");
    let said = built(
        dir.path(),
        &format!("{SOURCE}Promise.resolve().then(fail);"),
    )
    .expect_err("an error");
    let warnings = said
        .lines()
        .filter_map(|line| line.strip_prefix("warning: ")?.split(" during").next());
    let expected = [
        "the package at-import draws random numbers",
        "a.ts:5 reads the variable OWN",
        "a.ts:5 reads the time",
        "a.ts:6 reads the time",
    ];
    assert_eq!(warnings.collect::<Vec<_>>(), expected, "{said}");
    assert!(
        said.contains("RangeError: lost") && said.contains("at fail (a.ts:23)"),
        "{said}"
    );
}

#[test]
fn jobs_fail_on_uncaught_errors_and_have_their_memory_and_variables() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let dir = here.dir.path();
    let module = built(dir, SOURCE).unwrap_or_else(|error| panic!("{error}"));
    let early = concat!(
        r#"{"name":"DEBUG","place":"the package at-import","warn_only":true},"#,
        r#"{"name":"OWN","place":"a.ts:5","warn_only":false},"#,
        r#"{"name":"KEY","place":"a.ts:7 (through client)","warn_only":false}]"#,
    );
    assert!(String::from_utf8_lossy(&module).contains(early));

    let manifest = "timeout = '5m'\n[allow]\nenv = { LATE = 'set', ASSIGNED = 'by manifest' }";
    fs::write(dir.join("a.toml"), manifest).expect("a file");
    fs::create_dir(dir.join("fixtures")).expect("a directory");
    let cases = KINDS
        .map(|kind| (kind, kind))
        .into_iter()
        .chain(UNCAUGHT.map(|name| (name, "uncaught")));
    let more = [
        ("random_again", "random"),
        ("unwarmed", "unwarmed"),
        ("callers", "callers"),
    ];
    for (name, kind) in cases.chain(more) {
        let case = format!("kind = '{kind}'\npayload = '{name}'");
        fs::write(dir.join(format!("fixtures/{name}.toml")), case).expect("a file");
    }
    let output = here.run(&[
        "handler",
        "test",
        "a.wasm",
        "--fixtures",
        "fixtures",
        "--json",
    ]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let ran = report["cases"]
        .as_array()
        .unwrap_or_else(|| panic!("{output:?}"));
    let run = |name: &str| &ran.iter().find(|case| case["name"] == name).expect(name)["run"];
    let result = |name: &str| -> Value {
        let text = run(name)["result"]
            .as_str()
            .unwrap_or_else(|| panic!("{}", run(name)));
        serde_json::from_str(text).expect("JSON")
    };

    for run in UNCAUGHT.map(run) {
        assert_eq!(run["error"]["message"], "RangeError: lost", "{run}");
        assert!(
            run["log"].to_string().contains("at fail (a.ts:23)"),
            "{run}"
        );
    }
    assert_eq!(
        result("caught"),
        json!(["RangeError", "RangeError", "text", "AbortError"])
    );

    assert_eq!([result("objects"), result("garbage")], [400_000, 50_000]);
    assert_eq!(result("arguments"), "freed");
    for run in ["full", "large_result"].map(run) {
        assert_eq!(run["error"]["reason"], "memory", "{run}");
    }
    assert_eq!(
        result("recursion"),
        json!(vec!["InternalError: too much recursion"; 2])
    );

    assert_eq!(
        result("unwarmed"),
        json!(["denied", vec!["rejected"; 3], 1])
    );
    assert_eq!(
        result("callers"),
        json!([["inner", "outer"], ["inner", "outer"]])
    );

    let variables = json!(["set", "by code", true, "set", "set"]);
    assert_eq!(
        result("kept"),
        json!({"variables": variables, "dates": vec![true; 4], "isNode": false})
    );
    assert!(
        run("zone")["error"]
            .to_string()
            .contains("TZ can't be Asia/Tokyo"),
        "{}",
        run("zone")
    );
    let (first, second) = (result("random"), result("random_again"));
    assert!(
        first[0] == second[0] && first[1] != second[1],
        "{first} {second}"
    );
}
