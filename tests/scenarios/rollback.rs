//! A rollback in a handlers directory, and the deploys after it. Files without effect are problems.

use std::fs;
use std::path::PathBuf;

use hourhand_handlers::sha256_of;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::output::check;
use hourhand_harness::waiting::eventually;
use serde_json::Value;

use crate::STORE;

fn hash_of(mark: &str) -> String {
    sha256_of(&marked("echo", mark, 0))[..12].to_owned()
}

/// Like `cp`: other files stay.
fn copy(here: &Hourhand, name: &str, mark: &str) {
    let staged = here.dir.path().join("staged");
    fs::write(&staged, marked("echo", mark, 0)).unwrap();
    fs::rename(staged, here.handlers().join(name)).unwrap();
}

/// Like `rsync --delete` or `git clean`.
fn delete_all_but(here: &Hourhand, kept: &str) {
    for entry in fs::read_dir(here.handlers()).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().is_some_and(|name| name != kept) {
            fs::remove_file(path).unwrap();
        }
    }
}

/// Like `rm -rf`, with a copy that comes much later.
fn empties_the_directory(here: &Hourhand) {
    delete_all_but(here, "");
    eventually("the runner serves nothing", || {
        let runners = here.json(&["runner", "list"]);
        runners["items"][0]["kinds"]
            .as_array()?
            .is_empty()
            .then_some(())
    });
}

fn version_of_next_job(here: &Hourhand) -> String {
    let id = here.ok(&["enqueue", "echo", "1"]);
    let job = here.job_in(id.trim(), "completed");
    job["handler"].as_str().unwrap().to_owned()
}

fn waits_for_version(here: &Hourhand, mark: &str) {
    let hash = hash_of(mark);
    eventually(mark, || (version_of_next_job(here) == hash).then_some(()));
}

/// The runner has scanned the directory once it has found a new file.
fn waits_for_scan(here: &Hourhand, runner: &Runner) {
    fs::write(here.handlers().join("scanned.wasm"), "no module").unwrap();
    runner.logs("scanned.wasm");
}

fn ignored_files(here: &Hourhand) -> Vec<Value> {
    let stats = here.json(&["stats"]);
    let problems = stats["problems"].as_array().unwrap().iter();
    problems
        .filter(|it| it["cause"] == "ignored_file")
        .cloned()
        .collect()
}

fn waits_until_ignored(here: &Hourhand, file: &str, reason: &str) {
    eventually(reason, || {
        let mut problems = ignored_files(here).into_iter();
        problems.find(|it| it["name"] == file && it.to_string().contains(reason))
    });
}

fn waits_until_nothing_is_ignored(here: &Hourhand) {
    eventually("no file is ignored", || {
        ignored_files(here).is_empty().then_some(())
    });
}

fn waits_for_event(here: &Hourhand, sort: &str, text: &str) {
    eventually(text, || {
        let events = here.ok(&["events", "--only", sort]);
        events.contains(text).then_some(())
    });
}

fn serves_good_and_then_bad(here: &Hourhand) {
    for mark in ["good", "bad"] {
        copy(here, "echo.wasm", mark);
        waits_for_version(here, mark);
    }
    waits_until_history_has(here, "bad");
}

fn waits_until_history_has(here: &Hourhand, mark: &str) {
    let hash = sha256_of(&marked("echo", mark, 0));
    eventually("the history has the version", || {
        let versions = here.json(&["handler", "versions", "echo"]);
        let mut versions = versions["items"].as_array()?.iter();
        versions
            .any(|it| it["sha256"] == *hash && it["served"] == true)
            .then_some(())
    });
}

#[test]
fn a_rolled_back_version_stays_out_when_deploys_delete_its_pin() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    let reload = format!("{}+none replaces {}+none", hash_of("bad"), hash_of("good"));
    waits_for_event(&here, "reload", &reload);

    here.ok(&["handler", "rollback", "echo"]);
    waits_for_version(&here, "good");
    waits_for_event(&here, "action", "handler echo rolled back");

    delete_all_but(&here, "echo.wasm");
    waits_until_ignored(&here, "echo.wasm", "was rolled back");
    assert_eq!(version_of_next_job(&here), hash_of("good"));

    empties_the_directory(&here);
    copy(&here, "echo.wasm", "bad");
    assert_eq!(version_of_next_job(&here), hash_of("good"));

    runner.stop();
    let _runner = here.runner(&[]);
    assert_eq!(version_of_next_job(&here), hash_of("good"));

    // Without a pin, a fix serves. It also stays when the bad version comes once more.
    copy(&here, "echo.wasm", "fixed");
    waits_for_version(&here, "fixed");
    waits_until_nothing_is_ignored(&here);
    waits_until_history_has(&here, "fixed");
    empties_the_directory(&here);
    copy(&here, "echo.wasm", "bad");
    waits_until_ignored(&here, "echo.wasm", "was rolled back");
    assert_eq!(version_of_next_job(&here), hash_of("fixed"));

    here.ok(&["handler", "unpin", "echo"]);
    waits_for_version(&here, "bad");
    waits_until_nothing_is_ignored(&here);
}

#[test]
fn a_rollback_holds_although_no_runner_has_seen_its_pin() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    runner.stop();

    here.ok(&["handler", "rollback", "echo"]);
    delete_all_but(&here, "echo.wasm");

    let _runner = here.runner(&[]);
    assert_eq!(version_of_next_job(&here), hash_of("good"));
}

#[test]
fn a_fix_behind_a_pin_is_a_problem_and_a_plain_pin_ends_with_its_file() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let _runner = here.runner(&[]);
    serves_good_and_then_bad(&here);

    here.ok(&["handler", "pin", "echo", &hash_of("good")]);
    waits_for_version(&here, "good");
    waits_until_nothing_is_ignored(&here);
    delete_all_but(&here, "echo.wasm");
    waits_for_version(&here, "bad");

    here.ok(&["handler", "rollback", "echo"]);
    waits_for_version(&here, "good");
    waits_until_nothing_is_ignored(&here);
    copy(&here, "echo.wasm", "fixed");
    waits_until_ignored(&here, "echo.wasm", "handler unpin echo");
    assert_eq!(version_of_next_job(&here), hash_of("good"));
}

#[test]
fn each_file_without_effect_is_a_problem_until_it_is_removed() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    copy(&here, "echo-1.0.wasm", "one");
    copy(&here, "echo-1.1.wasm", "two");
    copy(&here, "mail.WASM", "three");
    fs::write(here.handlers().join("echo-1.0.next.wasm"), "no module").unwrap();
    fs::write(here.handlers().join("echo-1.0.sql"), "select 1;").unwrap();
    here.manifest("echo", "timeout = '1s'\n");

    let _runner = here.runner(&[]);
    waits_until_ignored(&here, "echo-1.1.wasm", "already served by");
    waits_until_ignored(&here, "echo-1.0.sql", "has the same name");
    waits_until_ignored(&here, "mail.WASM", "lower case");
    waits_until_ignored(&here, "echo-1.0.next.wasm", "");
    waits_until_ignored(&here, "echo.toml", "there is no echo.wasm");

    delete_all_but(&here, "echo-1.0.wasm");
    waits_until_nothing_is_ignored(&here);
}

#[test]
fn the_bad_manifest_stays_out_while_a_deploy_deletes_the_files_of_the_pin_one_by_one() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let runner = here.runner(&[]);
    let serving =
        || here.json(&["runner", "list"])["items"][0]["versions"]["echo"]["version"].clone();
    let mut versions = Vec::new();
    for (mark, manifest) in [("good", "timeout = '20s'"), ("bad", "timeout = '10s'")] {
        here.manifest("echo", manifest);
        copy(&here, "echo.wasm", mark);
        let version = format!(
            "{}+{}",
            hash_of(mark),
            &sha256_of(manifest.as_bytes())[..12]
        );
        eventually(mark, || (serving() == *version).then_some(()));
        versions.push(version);
    }
    waits_until_history_has(&here, "bad");
    here.ok(&["handler", "rollback", "echo"]);
    waits_for_version(&here, "good");

    fs::remove_file(here.handlers().join(".echo.pinned.toml")).unwrap();
    waits_for_scan(&here, &runner);
    fs::remove_file(here.handlers().join("echo.pin")).unwrap();

    waits_until_ignored(&here, "echo.wasm", "was rolled back");
    assert_eq!(serving(), *versions[0]);
}

#[test]
fn a_repeated_rollback_spares_the_fix_and_a_pin_never_takes_the_bad_version_by_default() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let _runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    let rollback = ["handler", "rollback", "echo", "--to", &hash_of("good")];

    here.ok(&rollback);
    delete_all_but(&here, "echo.wasm");
    assert_eq!(here.run(&["handler", "pin", "echo"]).status.code(), Some(4));

    here.ok(&rollback);
    copy(&here, "echo.wasm", "fixed");
    here.ok(&rollback);
    delete_all_but(&here, "echo.wasm");
    waits_for_version(&here, "fixed");
}

#[test]
fn a_fix_can_be_promoted_over_a_rolled_back_version_and_be_rolled_back_too() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let runner = here.runner(&[]);
    serves_good_and_then_bad(&here);

    for mark in ["first fix", "second fix"] {
        here.ok(&["handler", "rollback", "echo", "--to", &hash_of("good")]);
        waits_for_version(&here, "good");
        fs::remove_file(here.handlers().join("echo.pin")).unwrap();
        waits_until_ignored(&here, "echo.wasm", "was rolled back");
        assert_eq!(version_of_next_job(&here), hash_of("good"));

        copy(&here, "echo.next.wasm", mark);
        eventually("the candidate is on trial", || {
            let started = here.run(&["handler", "canary", "echo", "--percent", "100"]);
            (started.status.success() && version_of_next_job(&here) == hash_of(mark)).then_some(())
        });
        here.ok(&["handler", "canary", "echo", "promote"]);
        waits_for_version(&here, mark);
        waits_until_history_has(&here, mark);
    }

    // The promotion is over the version in the directory, so it outlasts the rollback.
    here.ok(&["handler", "unpin", "echo"]);
    waits_for_scan(&here, &runner);
    assert_eq!(version_of_next_job(&here), hash_of("second fix"));
}

#[test]
fn after_a_rollback_a_broken_file_does_not_revive_a_removed_module() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    here.ok(&["handler", "rollback", "echo"]);
    waits_for_version(&here, "good");

    empties_the_directory(&here);
    fs::write(here.handlers().join("echo.wasm"), "no module").unwrap();
    runner.logs("handler does not load");

    eventually("no version serves", || {
        let handlers = here.json(&["handler", "list"]);
        let mut handlers = handlers["items"].as_array()?.iter();
        handlers.all(|it| it["status"] == "broken").then_some(())
    });
}

#[test]
fn a_rollback_to_the_mixture_of_a_slow_copy_names_the_earlier_manifest() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let _runner = here.runner(&[]);
    copy(&here, "echo.wasm", "good");
    waits_for_version(&here, "good");

    // The new manifest serves with the old module, until the new module arrives.
    here.manifest("echo", "timeout = '10s'");
    waits_for_event(
        &here,
        "reload",
        &format!("replaces {}+none", hash_of("good")),
    );
    copy(&here, "echo.wasm", "bad");
    waits_until_history_has(&here, "bad");

    let rollback = here.run(&["handler", "rollback", "echo"]);
    check(&rollback, 0, &format!("`--to {}+none`", hash_of("good")));

    let versions = here.json(&["handler", "versions", "echo"]);
    for version in versions["items"].as_array().unwrap() {
        assert_eq!(version["rolled_back"], version["in_folder"], "{version}");
    }
}

/// The file of this name beside the kept versions of `echo`.
fn kept_file(here: &Hourhand, name: &str) -> PathBuf {
    let versions = here.cache.updated_path().join("versions");
    let of_handlers_dir = fs::read_dir(versions).unwrap().next().unwrap().unwrap();
    of_handlers_dir.path().join("echo").join(name)
}

fn waits_for_damaged_file(here: &Hourhand, is_expected: bool) {
    eventually("the problem begins or ends", || {
        let problems = here.json(&["stats"])["problems"].to_string();
        (problems.contains("damaged_file") == is_expected).then_some(())
    });
}

#[test]
fn a_rolled_back_module_serves_with_another_manifest_only_after_an_unpin() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    here.ok(&["handler", "rollback", "echo"]);
    waits_for_version(&here, "good");

    here.manifest("echo", "# only a comment");
    fs::remove_file(here.handlers().join("echo.pin")).unwrap();
    runner.logs(&format!("version {}+", hash_of("bad")));
    waits_for_version(&here, "good");

    here.ok(&["handler", "unpin", "echo"]);
    waits_for_version(&here, "bad");
}

#[test]
fn a_damaged_list_of_rollbacks_is_a_problem_and_keeps_the_bad_version_out() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    here.ok(&["handler", "rollback", "echo"]);
    eventually("the history has the rollback", || {
        let history = fs::read_to_string(kept_file(&here, "served")).unwrap();
        history.contains("left").then_some(())
    });
    runner.stop();

    delete_all_but(&here, "echo.wasm");
    fs::write(kept_file(&here, "rolled-back"), "").unwrap();
    let _runner = here.runner(&[]);
    assert_eq!(version_of_next_job(&here), hash_of("good"));
    waits_for_damaged_file(&here, true);

    here.ok(&["handler", "unpin", "echo"]);
    waits_for_damaged_file(&here, false);
    waits_for_version(&here, "bad");
}

#[test]
fn a_damaged_history_is_reported_and_a_damaged_kept_module_is_written_again() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    runner.stop();

    let module = marked("echo", "bad", 0);
    let kept_module = kept_file(&here, &format!("{}.wasm", sha256_of(&module)));
    for damage in [&b""[..], b"\0\xff"] {
        fs::write(kept_file(&here, "served"), damage).unwrap();
        fs::write(&kept_module, damage).unwrap();

        let mut runner = here.runner(&[]);
        waits_for_damaged_file(&here, true);
        eventually("both files are repaired", || {
            let history = fs::read_to_string(kept_file(&here, "served")).ok()?;
            (history.starts_with(&hash_of("bad")) && fs::read(&kept_module).ok()? == module)
                .then_some(())
        });
        runner.stop();
    }
}

#[test]
fn a_damaged_copy_of_the_last_version_is_reported_when_a_runner_needs_it() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut runner = here.runner(&[]);
    serves_good_and_then_bad(&here);
    runner.stop();

    let hash = sha256_of(&marked("echo", "bad", 0));
    fs::write(kept_file(&here, &format!("{hash}.wasm")), "").unwrap();
    fs::write(here.handlers().join("echo.wasm"), "no module").unwrap();

    here.runner(&[])
        .logs("the version that served last is lost");
}
