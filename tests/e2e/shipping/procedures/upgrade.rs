//! The procedures of docs/operate/upgrade.md, and of the reference pages that it links to.

use std::path::Path;

use super::backup::{finish_restore_of_redis, serve_file};
use super::jobs::{assert_each_runs_once, contents, enqueue, fill, runs};
use super::machine::{EARLIER, INSTALLED, Machine, NEWER};
use super::manual::Manual;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::released::{FIRST, SECOND};
use hourhand_harness::waiting::eventually;

const UPGRADE: &str = "Upgrade one machine";
const GO_BACK: &str = "Go back to an earlier version";
/// The blocks of [`UPGRADE`].
const PACKAGE: usize = 0;
const BINARY: usize = 1;
const CHECK: usize = 2;

/// Replaces the package by the binary and the unit that docs/reference/service.md installs by hand.
fn install_manually(machine: &Machine) {
    machine.prepare(&format!(
        "rm usr/bin/hourhand usr/lib/systemd/system/hourhand.service
        cp opt/{INSTALLED}/hourhand usr/local/bin
        cp opt/hourhand.service etc/systemd/system"
    ));
}

/// Enqueues a job that takes a second, and waits until it has started.
fn start_job(store: &Hourhand, machines: &[&Machine], id: &str) {
    store.ok(&[
        "enqueue",
        "ledger",
        &format!(r#"{{"key": "{id}", "ms": 1000}}"#),
        "--id",
        id,
    ]);
    eventually("the job starts", || {
        runs(machines).iter().any(|ran| ran == id).then_some(())
    });
}

pub(super) fn a_package_and_a_binary_are_replaced_while_a_job_runs(manual: &Manual) {
    for (way, binary) in [
        (PACKAGE, format!("/opt/{NEWER}/hourhand")),
        (BINARY, "/usr/local/bin/hourhand".to_owned()),
    ] {
        let machine = Machine::new(manual);
        if way == BINARY {
            install_manually(&machine);
        }
        let store = serve_file(&machine);
        fill(&store);
        machine.follows("Back up");
        start_job(&store, &[&machine], "running");
        machine.follows_block(UPGRADE, way);
        // The link of a binary that was replaced ends in "(deleted)".
        assert_eq!(machine.running_binary(), Path::new(&binary));
        assert_eq!(store.job("running")["state"], "completed");
        let checked = machine.follows_block(UPGRADE, CHECK);
        let runner = format!(":{} ", machine.read("/run/hourhand.pid").trim());
        let line = checked.lines().find(|line| line.contains(&runner));
        assert!(
            line.is_some_and(|line| line.contains(env!("CARGO_PKG_VERSION"))),
            "{checked}"
        );
        assert_each_runs_once(&store, &[&machine], &["running"]);
    }
}

fn stop_all_runners(machines: &[&Machine]) {
    for machine in machines {
        machine.types("systemctl stop hourhand");
    }
}

pub(super) fn runners_on_one_redis_stop_for_an_upgrade_and_go_back_with_the_backup(
    manual: &Manual,
) {
    let machines = [&Machine::new(manual), &Machine::new(manual)];
    let redis_machine = machines[0];
    let store = Hourhand::new(&redis_machine.starts_redis(""), &[]);
    for machine in machines {
        machine.starts_runner_on(&store.store);
    }
    let before = fill(&store);

    redis_machine.follows("Back up Redis");
    start_job(&store, &machines, "running");
    stop_all_runners(&machines);
    assert_eq!(store.job("running")["state"], "completed");

    enqueue(&store, "during-the-upgrade", &[]);
    for machine in machines {
        machine.follows_block(UPGRADE, PACKAGE);
        machine.assert_runs_package(NEWER);
    }
    redis_machine.follows("Migrate Redis");
    store.job_in("during-the-upgrade", "completed");

    stop_all_runners(&machines);
    redis_machine.follows_block("Restore Redis", 0);
    redis_machine.follows_block("Restore Redis", 1);
    finish_restore_of_redis(redis_machine);
    for machine in machines {
        machine.follows(GO_BACK);
        machine.assert_runs_package(EARLIER);
    }

    assert_eq!(contents(&store), before);
    assert_each_runs_once(&store, &machines, &["running", "during-the-upgrade"]);
}

pub(super) fn the_stores_of_the_releases_are_upgraded_and_go_back_with_the_backup(manual: &Manual) {
    for release in [FIRST, SECOND] {
        let machine = Machine::new(manual);
        release.copy("sqlite.db", &machine.path("/root/released.db"), &[]);
        release.copy("handlers/echo.wasm", &machine.path("/root/echo.wasm"), &[]);
        machine.types(
            "install -o hourhand -g hourhand -m 660 released.db /var/lib/hourhand/hourhand.db",
        );
        machine.types("install -m 644 echo.wasm /var/lib/hourhand/handlers/");
        let schema =
            |file: &str| machine.types(&format!("sqlite3 -readonly {file} 'PRAGMA user_version'"));
        let released = schema("released.db");
        let store = Hourhand::new(&machine.file_url(), &[]);
        let assert_later_runs = || {
            assert_eq!(store.job("later")["due_at"], "2090-01-01T00:00:00.000Z");
            store.ok(&["job", "retry", "later"]);
            let job = store.job_in("later", "completed");
            assert_eq!(
                (&job["attempt"], &job["result"]),
                (&1.into(), &job["payload"])
            );
        };

        machine.follows("Back up");
        machine.follows_block(UPGRADE, PACKAGE);
        machine.follows_block(UPGRADE, CHECK);
        assert_ne!(schema("/var/lib/hourhand/hourhand.db"), released);
        assert_later_runs();
        enqueue(&store, "after", &["--delay", "1h"]);

        stop_all_runners(&[&machine]);
        machine.follows(GO_BACK);
        machine.follows("Restore");
        machine.assert_runs_package(EARLIER);
        assert_eq!(
            schema("/var/backups/hourhand.db"),
            released,
            "the release can open the backup"
        );
        check(&store.run(&["job", "show", "after"]), 3, "no job after");
        assert_later_runs();
    }
}

pub(super) fn the_package_replaces_a_manual_installation(manual: &Manual) {
    let machine = Machine::new(manual);
    install_manually(&machine);
    let store = serve_file(&machine);
    let before = fill(&store);
    machine.follows("From a manual installation to the package");
    machine.assert_runs_package(NEWER);
    assert_eq!(contents(&store), before);
    assert_each_runs_once(&store, &[&machine], &[]);
}

pub(super) fn the_layout_of_redis_is_shown(manual: &Manual) {
    let machine = Machine::new(manual);
    let store = Hourhand::new(&machine.starts_redis(""), &[]);
    machine.starts_runner_on(&store.store);
    enqueue(&store, "later", &["--delay", "1h"]);
    assert_eq!(machine.follows_block("Versions of the formats", 0), "3\n");
}
