//! Candidates that were promoted or aborted, and what becomes of them when files change.

use std::fs;

use serde_json::json;

use crate::handlers::canaries::{
    canary_in, deployment, does, enqueue, put_next, versions_of, with_candidates,
};
use crate::handlers::deploy_fleet::module;
use crate::handlers::reload_files::HeldCompilation;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

/// Puts another stable version into the directory.
pub(crate) fn put_stable(here: &Hourhand, module: &[u8]) -> String {
    let staged = here.handlers().join(".stable.staged");
    fs::write(&staged, module).unwrap();
    fs::rename(staged, here.handlers().join("versioned.wasm")).unwrap();
    hourhand_handlers::sha256_of(module)[..12].to_owned()
}

fn runs_on(here: &Hourhand, id: &str) -> String {
    enqueue(here, id, 1, &json!({}));
    here.job_in(&format!("{id}-0"), "completed");
    versions_of(here, &format!("{id}-0")).remove(0)
}

#[test]
fn a_promoted_version_runs_every_job_while_manifests_change_and_it_moves() {
    let store = StoreKind::Sqlite.start();
    let here = deployment(&store.url(), &does(""), "");
    fs::remove_file(here.handlers().join("versioned.next.toml")).unwrap();
    let mut runner = with_candidates(&here, here.runner(&[]));
    let canary = here.json(&["handler", "canary", "versioned", "promote"]);
    let lines: Vec<String> = (0..100)
        .map(|n| json!({"kind": "versioned", "id": format!("j-{n}"), "payload": {}, "delay": format!("{}ms", n * 120)}))
        .map(|line| line.to_string())
        .collect();
    here.enqueue_ndjson(lines.join("\n"));
    here.manifest("versioned", "this is no manifest");
    eventually("it is rejected", || {
        runner.log().contains("manifest rejected").then_some(())
    });
    here.manifest("versioned", &format!("timeout = \"9s\"\n{}", does("")));
    // Some jobs run while the new manifest waits for a module to follow.
    runs_on(&here, "between");
    let module = |name: &str| here.handlers().join(name);
    fs::rename(module("versioned.next.wasm"), module("versioned.wasm")).unwrap();
    // The next candidate comes at once, with a manifest of its own.
    here.manifest("versioned.next", &does("ms 1"));
    put_next(&here, "third");
    here.counts("versioned", "all complete", |q| q["completed"] == 101);
    let candidate = canary["candidate"].as_str().unwrap();
    let jobs = here.all_jobs(&["--queue", "versioned"]);
    let elsewhere: Vec<_> = jobs
        .iter()
        .filter(|job| job["handler"] != candidate)
        .collect();
    assert!(
        elsewhere.is_empty(),
        "{} jobs, as {}",
        elsewhere.len(),
        elsewhere[0]
    );

    fs::remove_file(module("versioned.next.wasm")).unwrap();
    // While the runner reports the next candidate, an abort would be about that one.
    assert!(runner.stop().success());
    let _runner = here.runner(&[]);
    let said = here.run(&["handler", "canary", "versioned", "abort"]);
    let text = String::from_utf8_lossy(&said.stderr).into_owned();
    assert!(
        said.status.code() == Some(4) && text.contains("hourhand handler rollback versioned"),
        "{text}"
    );
}

#[test]
fn a_machine_that_has_not_moved_the_promoted_version_runs_it_beside_the_next_canary() {
    let store = StoreKind::Sqlite.start();
    let one = deployment(&store.url(), &does(""), &does(""));
    let mut runner = with_candidates(&one, one.runner(&[]));
    let canary = one.json(&["handler", "canary", "versioned", "promote"]);
    let promoted = canary["candidate"].as_str().unwrap();
    // The other machine has both files still.
    let other = deployment(&store.url(), &does(""), &does(""));
    let module = |name: &str| one.handlers().join(name);
    fs::rename(module("versioned.next.wasm"), module("versioned.wasm")).unwrap();
    put_next(&one, "third");
    eventually("the next canary begins", || {
        let out = one.run(&[
            "handler",
            "canary",
            "versioned",
            "--percent",
            "10",
            "--json",
        ]);
        let canary: serde_json::Value = serde_json::from_slice(&out.stdout).ok()?;
        (canary["stable"] == promoted).then_some(())
    });
    // Which does not concern the promoted one.
    one.ok(&["handler", "canary", "versioned", "restart"]);
    assert!(runner.stop().success());
    let _runner = other.runner(&[]);
    assert_eq!(runs_on(&other, "late"), promoted);
}

#[test]
fn a_candidate_that_was_decided_about_does_not_begin_again_beside_a_hotfix() {
    let store = StoreKind::Sqlite.start();
    let ramp = format!("{}[canary]\nramp = [50, 100]\ndwell = \"1h\"\n", does(""));
    let here = deployment(&store.url(), &does(""), &ramp);
    let runner = here.runner(&[]);
    canary_in(&here, "running");
    here.ok(&["handler", "canary", "versioned", "abort"]);
    let hotfix = put_stable(&here, &marked("versioned", "hotfix", 0));
    eventually("the hotfix serves", || {
        runner
            .log()
            .contains(&format!("hash=\"{hotfix}\" was="))
            .then_some(())
    });
    eventually("the runner reports it", || {
        (canary_in(&here, "aborted")["runners_with_it"] == 0).then_some(())
    });
    assert_eq!(runs_on(&here, "fixed"), hotfix);
    canary_in(&here, "aborted");
    // A pin holds whatever was decided about the candidate.
    here.ok(&["handler", "canary", "versioned", "restart"]);
    here.ok(&["handler", "canary", "versioned", "promote"]);
    assert_ne!(runs_on(&here, "promoted"), hotfix);
    here.ok(&["handler", "rollback", "versioned"]);
    eventually("the pin holds", || {
        runner.log().contains("from=\"pin\"").then_some(())
    });
    assert_eq!(runs_on(&here, "pinned"), hotfix);
}

#[test]
fn the_next_candidate_is_tried_beside_the_promoted_version_without_a_move() {
    let store = StoreKind::Sqlite.start();
    let [here, other] = [(); 2].map(|()| deployment(&store.url(), &does(""), &does("")));
    fs::remove_file(other.handlers().join("versioned.next.wasm")).unwrap();
    let (_runner, mut without) = (
        with_candidates(&here, here.runner(&[])),
        other.runner(&["--name", "bare"]),
    );
    let said = here.run(&["handler", "canary", "versioned", "promote"]);
    let text = String::from_utf8_lossy(&said.stderr);
    assert!(
        said.status.success() && text.contains("has no effect on") && text.contains(": bare"),
        "{text}"
    );
    let second = canary_in(&here, "promoted")["candidate"].clone();

    // The candidate of a machine that lacks the promoted version is not the next one.
    let stray = put_next(&other, "third");
    eventually("the runners differ", || {
        let said = here.run(&["handler", "canary", "versioned", "--percent", "5"]);
        String::from_utf8_lossy(&said.stderr)
            .contains(&format!("expected the same on all: {stray}"))
            .then_some(())
    });
    assert!(without.stop().success());

    // The command waits for the next candidate, and doesn't take the promoted one for it.
    let third = put_next(&here, "third");
    let canary = here.json(&["handler", "canary", "versioned", "promote"]);
    assert_eq!(
        (&canary["stable"], &canary["candidate"]),
        (&second, &json!(third))
    );
    assert_eq!(runs_on(&here, "third"), third);
    here.ok(&["handler", "canary", "versioned", "abort"]);
    assert_eq!(second, runs_on(&here, "back"));
    here.ok(&["handler", "canary", "versioned", "abort"]);
    assert_eq!(
        second,
        runs_on(&here, "still"),
        "a repeated abort goes no further back"
    );

    // Going back by file ends the promotion, although the store still has it. It can be made again.
    let first = fs::read(here.handlers().join("versioned.wasm")).unwrap();
    for module in [marked("versioned", "third", 0), first] {
        here.manifest("versioned", &does(""));
        let hash = put_stable(&here, &module);
        eventually("the file serves", || {
            let runners = here.json(&["runner", "list"]).to_string();
            (runners.contains(&format!("\"{hash}+")) && !runners.contains("promoted")).then_some(())
        });
    }
    put_next(&here, "next");
    eventually("it is promoted again", || {
        let said = here.run(&["handler", "canary", "versioned", "promote", "--json"]);
        let canary: serde_json::Value = serde_json::from_slice(&said.stdout).ok()?;
        (canary["candidate"] == second).then_some(())
    });
    assert_eq!(second, runs_on(&here, "again"));
}

#[test]
fn at_a_start_only_its_own_kinds_wait_for_a_promoted_version_and_it_outlasts_its_file() {
    let store = StoreKind::Sqlite.start();
    let here = deployment(&store.url(), &does(""), &does(""));
    let mut runner = with_candidates(&here, here.runner(&[]));
    let promoted = here.json(&["handler", "canary", "versioned", "promote"])["candidate"].clone();
    assert!(runner.stop().success());

    // Another machine has compiled only the stable module, and that of a second kind.
    let other = Hourhand::patient(&store.url(), &["versioned"]);
    fs::write(
        other.handlers().join("beside.wasm"),
        module(&guests::echo(), "beside", 0),
    )
    .unwrap();
    let own_cache = ["--cache-dir", "cache"];
    assert!(other.runner(&own_cache).stop().success());
    other.manifest("versioned.next", &does(""));
    put_next(&other, "next");
    enqueue(&other, "waits", 1, &json!({}));
    let compilation = HeldCompilation::of(
        &marked("versioned", "next", 0),
        &other.dir.path().join("cache"),
    );
    let mut runner = other.runner_unready(&own_cache);
    let hold = compilation.reached();
    other.ok(&["enqueue", "beside", "--id", "beside"]);
    other.job_in("beside", "completed");
    drop(hold);
    other.job_in("waits-0", "completed");
    assert_eq!(promoted, versions_of(&other, "waits-0")[0]);

    let without_store = [
        "handler",
        "versions",
        "versioned",
        "--store",
        "sqlite://none.db",
        "--cache-dir",
        "cache",
    ];
    eventually("the machine remembers it", || {
        (other.json(&without_store)["items"][0]["promoted"] == true).then_some(())
    });
    runner.kill();
    fs::remove_file(other.handlers().join("versioned.next.wasm")).unwrap();
    let runner = other.runner(&own_cache);
    assert_eq!(promoted, runs_on(&other, "restarted"));

    let without_cache = other.run(&["handler", "pin", "versioned", "--cache-dir", "off"]);
    assert_eq!(
        without_cache.status.code(),
        Some(4),
        "the directory's version is not what serves"
    );

    // A deploy that deletes the files before it copies them.
    fs::remove_file(other.handlers().join("versioned.wasm")).unwrap();
    eventually("it is gone", || {
        runner.log().contains("handler removed").then_some(())
    });
    other.install("versioned", "versioned");
    assert_eq!(promoted, runs_on(&other, "copied"));
}

#[test]
fn a_candidate_for_another_kind_is_logged_and_listed_as_broken() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo", "nap"]);
    fs::rename(
        here.handlers().join("nap.wasm"),
        here.handlers().join("echo.next.wasm"),
    )
    .unwrap();
    let runner = here.runner(&[]);
    let error = "it is a candidate for echo.wasm, which does not serve nap";
    eventually("the runner logs it", || {
        runner.log().contains(error).then_some(())
    });
    let list = here.run(&["handler", "list"]);
    let list = String::from_utf8_lossy(&[list.stdout, list.stderr].concat()).into_owned();
    assert!(list.contains(error), "{list}");
}
