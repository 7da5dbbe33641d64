//! What Python's top-level code reads during the build is reported, and each job starts like a forked process.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::copies;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::{build, build_warnings, python};
use hourhand_harness::output::{check, text};
use hourhand_harness::test_store::StoreKind;

const SOURCE: &str = include_str!("top_level.py");
const MODULE: &str = "handlers/top_level.wasm";

#[test]
fn random_numbers_at_the_top_level_fail_the_build() {
    let dir = tempfile::tempdir().expect("a directory");
    let python = |draw| {
        format!(
            "import random, uuid, hourhand\nKEY = {draw}\n@hourhand.handler\ndef a() -> None: ...\n"
        )
    };
    let javascript =
        "import { handler } from 'hourhand';\nconst key = Math.random();\nhandler('a', () => key);";

    for (name, source) in [
        ("uuids.py", python("uuid.uuid4()")),
        ("dice.py", python("random.randint(1, 6)")),
        ("dice.js", javascript.to_owned()),
    ] {
        fs::write(dir.path().join(name), source).expect("a file");
        let error = build(&dir.path().join(name)).expect_err("a refusal");
        assert!(
            error.contains(&format!("{name}:2 draws random numbers")),
            "{error}"
        );
    }
}

#[test]
fn no_job_in_python_gets_a_value_of_the_build_in_silence() {
    let dir = copies(&["top_level.py"]);
    let source = dir.path().join("top_level.py");
    fs::write(
        dir.path().join("requirements.txt"),
        "pydantic\npymongo\nrequests\nstripe\n",
    )
    .expect("a file");
    let warnings = build_warnings(&source);
    let expected: Vec<String> = (SOURCE.lines().zip(1..))
        .filter(|(line, _)| !line.trim_start().starts_with('#'))
        .filter_map(|(line, number)| {
            Some(format!(
                "top_level.py:{number} {} ",
                line.split_once("  # ")?.1
            ))
        })
        .collect();
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    for (warning, expected) in warnings.iter().zip(&expected) {
        assert!(
            warning.starts_with(expected),
            "expected {expected}, got {warning}"
        );
    }

    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    fs::copy(source.with_extension("wasm"), here.dir.path().join(MODULE)).expect("copy the module");
    here.manifest("top_level", "allow.env = { MODE = 'live', Shop_Url = 'x' }");
    let line = 1 + SOURCE
        .lines()
        .position(|line| line.starts_with("MODE"))
        .expect("a line");
    let refusal =
        format!("allow.env.MODE: top_level.py:{line} read this variable during the build");
    let ran = here.run(&["handler", "run", MODULE, "--kind", "forked"]);
    check(&ran, 2, &refusal);
    check(&ran, 2, "allow.env.Shop_Url: top_level.py:");
    // Without a runner, and although this machine has no such variable to pass through.
    here.manifest("top_level", "allow.env = ['MODE']");
    check(&here.run(&["deploy", "handlers"]), 2, &refusal);
    let runner = here.runner_unready(&[]);
    runner.logs(&refusal);

    let variables = "LATE = 'set', DEFAULT = 'set', ASSIGNED = 'set', TZ = 'Europe/Berlin'";
    here.manifest(
        "top_level",
        &format!("record = 'all'\nallow.env = {{ {variables} }}"),
    );
    let [first, second] = ["first", "second"].map(|id| result_of(&here, "forked", id));
    assert_ne!(first["id"], second["id"]);
    assert_eq!(
        first["same"],
        json!([true, ["before", "child"], ["set", "set", "code"]])
    );
    for id in ["first", "second"] {
        let log = here.ok(&["job", "logs", id]);
        assert_eq!(log.matches("the sandbox refused").count(), 1, "{log}");
    }
    assert_eq!(here.json(&["job", "replay", "first"])["same"], true);
    // `date.today()` has used the zone, which is only a warning.
    runner.logs("allow.env.TZ: top_level.py:");
    check(
        &here.run(&["handler", "run", MODULE, "--kind", "forked"]),
        0,
        "allow.env.TZ: top_level.py:",
    );
    assert_eq!(result_of(&here, "local_times", "local"), natively(&source));

    let unseen = json!({"warm": [true, true, true, true], "traces": [], "log": "of the job\n"});
    assert_eq!(result_of(&here, "warmed_up", "warm"), unseen);
    let ended = json!(["generator", "nested", "closure", "session", "of the job"]);
    assert_eq!(result_of(&here, "finalized", "ends"), ended);
}

fn result_of(here: &Hourhand, kind: &str, id: &str) -> Value {
    here.ok(&["enqueue", kind, "--id", id]);
    let job = here.job_in(id, "completed");
    serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON")
}

/// With Berlin's rule, because this machine may have no time zones.
fn natively(source: &Path) -> Value {
    let library = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk/python");
    let mut command = Command::new(python());
    command
        .arg("-B")
        .arg(source)
        .env("PYTHONPATH", library)
        .env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    let output = command.output().expect("run Python");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)))
}
