//! Handlers that change while jobs run.

use std::fs;

use hourhand_handlers::sha256_of;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

use crate::STORE;

/// Runs jobs that are due one after another, and does something meanwhile. Returns the versions that they ran on.
fn under_load(here: &Hourhand, queue: &str, meanwhile: impl FnOnce()) -> Vec<Value> {
    const JOBS: usize = 40;
    let job =
        |n| json!({"kind": "echo", "queue": queue, "delay": format!("{}ms", n * 25), "payload": n});
    fs::write(
        here.dir.path().join("load.json"),
        Value::from_iter((0..JOBS).map(job)).to_string(),
    )
    .unwrap();
    here.ok(&["enqueue", "--ndjson", "load.json"]);
    meanwhile();
    here.counts(queue, "all end", |q| {
        ["scheduled", "ready", "running"]
            .iter()
            .all(|state| q[state] == 0)
    });
    let jobs = here.all_jobs(&["--queue", queue]);
    assert_eq!(jobs.len(), JOBS);
    for job in &jobs {
        assert_eq!(
            (&job["state"], &job["attempt"]),
            (&json!("completed"), &json!(1)),
            "{job:#}"
        );
    }
    jobs.iter().map(|job| job["handler"].clone()).collect()
}

#[test]
fn a_handler_is_replaced_under_load_and_a_broken_file_leaves_the_old_one() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (file, staged) = (
        here.handlers().join("echo.wasm"),
        here.handlers().join(".staged"),
    );
    let next = marked("echo", "new", 0);
    let [old, new] = [&fs::read(&file).unwrap(), &next].map(|bytes| json!(sha256_of(bytes)[..12]));
    fs::write(&staged, next).unwrap();
    let runner = here.runner(&[]);
    assert!(
        under_load(&here, "before", || ())
            .iter()
            .all(|version| *version == old)
    );

    let mut rounds = 0..;
    eventually("the new one is active", || {
        let round = rounds.next()?;
        let versions = under_load(&here, &format!("replacing-{round}"), || {
            if round == 0 {
                fs::rename(&staged, &file).unwrap();
            }
        });
        assert!(
            versions
                .iter()
                .all(|version| [&old, &new].contains(&version)),
            "{versions:?}"
        );
        versions.contains(&new).then_some(())
    });

    let breaking = under_load(&here, "breaking", || {
        fs::write(&file, b"this is no module").unwrap()
    });
    eventually("the broken file is said", || {
        runner
            .log()
            .lines()
            .any(|line| line.contains("ERROR") && line.contains("echo.wasm"))
            .then_some(())
    });
    let later = [breaking, under_load(&here, "broken", || ())].concat();
    assert!(
        later.iter().all(|version| *version == new),
        "old code after the replacement: {later:?}"
    );
}

#[test]
fn a_removed_handler_lets_its_jobs_wait_until_it_is_back() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "1", "--wait"]);
    eventually("the runner has said what it serves", || {
        let runners = here.json(&["runner", "list"]);
        (runners["items"][0]["kinds"] == json!(["echo"])).then_some(())
    });
    fs::remove_file(here.handlers().join("echo.wasm")).unwrap();
    eventually("the runner serves nothing", || {
        let runners = here.json(&["runner", "list"]);
        runners["items"][0]["kinds"]
            .as_array()?
            .is_empty()
            .then_some(())
    });
    here.ok(&["enqueue", "echo", "2", "--id", "waits"]);
    assert_eq!(here.job("waits")["state"], "ready");
    here.install("echo", "echo");
    let job = here.job_in("waits", "completed");
    assert_eq!(job["attempt"], 1);
    drop(runner);
}
