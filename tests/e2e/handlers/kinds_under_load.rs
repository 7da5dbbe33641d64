//! Kinds are renamed, moved and removed on two runners, while jobs arrive and wait, and a schedule of seconds fires.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use hourhand_util::units::parse_timestamp_ms;
use serde_json::{Value, json};

use super::deploy_fleet::write_set;
use super::kinds_ledger::{Ledger, wait_for_alias};
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::{PATIENCE, eventually};

on_both_stores! {
    each_job_and_time_runs_once_in_a_directory
    each_job_and_time_runs_once_with_releases
}

const ROUND_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq)]
enum Source {
    Directory,
    Releases,
}

fn each_job_and_time_runs_once_in_a_directory(on: StoreKind) {
    change_kinds_under_load(on, Source::Directory);
}

fn each_job_and_time_runs_once_with_releases(on: StoreKind) {
    change_kinds_under_load(on, Source::Releases);
}

struct Fleet<'a> {
    here: &'a Hourhand,
    ledger: &'a Ledger,
    source: Source,
}

impl Fleet<'_> {
    /// Ships these modules, each a name with its build and its kinds.
    fn ship(&self, modules: &[(&str, &str, &str)], flags: &[&str]) {
        let mut files = Vec::new();
        for (name, build, kinds) in modules {
            let manifest = self.ledger.manifest(&format!("kinds = [{kinds}]"));
            files.push((format!("{name}.toml"), manifest.into_bytes()));
            files.push((format!("{name}.wasm"), fs::read(guest(build)).unwrap()));
        }

        if self.source == Source::Directory {
            for (name, bytes) in &files {
                self.here.install_backdated(name, bytes);
            }
            return;
        }
        let files = Vec::from_iter(files.iter().map(|(name, bytes)| (&**name, &bytes[..])));
        write_set(self.here, "set", &files);
        self.here.ok(&[&["deploy", "set"], flags].concat());
    }

    /// Waits until both runners serve `kind`, or neither does, and then for two more times of the schedule.
    fn wait_until_served(&self, kind: &str, is_served: bool) {
        eventually(&format!("{kind} is served: {is_served}"), || {
            let runners = self.here.json(&["runner", "list"]);
            let agrees = |runner: &&Value| {
                runner["kinds"].as_array().unwrap().contains(&json!(kind)) == is_served
            };
            (runners["items"]
                .as_array()
                .unwrap()
                .iter()
                .filter(agrees)
                .count()
                == 2)
                .then_some(())
        });
        self.ledger
            .wait_for("tick@", self.ledger.lines("tick@").len() + 2);
    }

    /// Enqueues rounds of jobs until `is_done`, and returns their ids. Once `is_renamed`, each mail is sent again under the new name.
    fn enqueue_until(&self, is_renamed: &AtomicBool, is_done: &AtomicBool) -> Vec<String> {
        let mut ids = Vec::new();
        // The bound ends the load of a test that has failed.
        for round in 0..PATIENCE.div_duration_f64(ROUND_PAUSE) as u64 {
            if is_done.load(Relaxed) {
                break;
            }

            let mut jobs = Vec::new();
            for (index, delay) in ["0s", "0s", "1s", "2s"].into_iter().enumerate() {
                for kind in ["mail", "promo"] {
                    let id = format!("job-{round}-{index}-{kind}");
                    jobs.push(json!({"kind": kind, "id": id, "delay": delay}));
                    if kind == "mail" && is_renamed.load(Relaxed) {
                        jobs.push(json!({"kind": "send_mail", "id": id}));
                    }
                    ids.push(id);
                }
            }
            self.here.enqueue_all(jobs);
            thread::sleep(ROUND_PAUSE);
        }
        ids
    }
}

fn change_kinds_under_load(on: StoreKind, source: Source) {
    let store = on.start();
    let here = &Hourhand::patient(&store.url(), &[]);
    let ledger = &Ledger::new(here, "");
    let fleet = Fleet {
        here,
        ledger,
        source,
    };

    fleet.ship(&[("shop", "kinds_v1", "'mail', 'promo', 'tick'")], &[]);
    let mut runners = [(); 2].map(|()| match source {
        Source::Directory => here.runner(&[]),
        Source::Releases => {
            here.spawn_logged(here.command(&["run", "--handlers-from", "store"]), |_| ())
        }
    });
    fleet.wait_until_served("mail", true);
    here.ok(&["enqueue", "mail", "--id", "job-waits", "--delay", "1h"]);

    let is_renamed = AtomicBool::new(false);
    let is_done = AtomicBool::new(false);
    let mut ids = thread::scope(|scope| {
        let load = scope.spawn(|| fleet.enqueue_until(&is_renamed, &is_done));

        // A rename.
        fleet.ship(
            &[("shop", "kinds_v2", "'mail', 'send_mail', 'promo', 'tick'")],
            &["--strict"],
        );
        wait_for_alias(here, "send_mail");
        is_renamed.store(true, Relaxed);
        fleet.wait_until_served("send_mail", true);

        // The kind with the schedule moves.
        let clock = ("clock", "kinds_v1", "'tick', 'order'");
        fleet.ship(
            &[clock, ("shop", "kinds_v2", "'mail', 'send_mail', 'promo'")],
            &[],
        );
        fleet.wait_until_served("order", true);

        // A removal, whose jobs wait until it is undone. That rolls back the rename too.
        fleet.ship(
            &[clock, ("shop", "kinds_v2", "'mail', 'send_mail'")],
            &["--yes"],
        );
        fleet.wait_until_served("promo", false);
        fleet.ship(
            &[clock, ("shop", "kinds_v1", "'mail', 'promo'")],
            &["--yes"],
        );
        fleet.wait_until_served("promo", true);

        is_done.store(true, Relaxed);
        load.join().unwrap()
    });

    here.ok(&["job", "retry", "job-waits"]);
    ids.push("job-waits".to_owned());
    ledger.wait_for("job-", ids.len());
    eventually("no job waits", || {
        let unfinished = here.all_jobs(&["--state", "scheduled,ready,running"]);
        unfinished
            .iter()
            .all(|job| job["kind"] == "tick")
            .then_some(())
    });
    for runner in &mut runners {
        assert!(runner.stop().success());
    }

    let mut ran = Vec::from_iter(ledger.lines("job-").into_iter().map(|line| line.id));
    ran.sort();
    ids.sort();
    assert_eq!(ran, ids);

    let mut seconds = Vec::new();
    for line in ledger.lines("tick@") {
        seconds.push(parse_timestamp_ms(&line.id["tick@".len()..]).unwrap() / 1_000);
    }
    seconds.sort_unstable();
    assert_eq!(
        seconds,
        Vec::from_iter(seconds[0]..=seconds[seconds.len() - 1])
    );
}
