//! Releases that take a turn: candidates that come back, pins beside rollbacks and keys, lost files, and silent runners.

use std::fs;

use hourhand::names::Name;
use hourhand_handlers::canary::{CanariesRecord, Canary, CanaryRamp, CanaryState, PromotionStatus};
use hourhand_handlers::release::{
    DeployPrivateKey, FileHash, RELEASES_KEPT, ReleaseCanaryCandidate, ReleaseChangeError,
    ReleaseChangeRequest,
};
use serde_json::{Value, json};

use super::deploy_fleet::{LONG, ends, module, prints, store_runner, write_set};
use super::release_rules::World;
use hourhand_harness::backing::{Backing, StoreKind};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

const ROLLBACK: ReleaseChangeRequest = ReleaseChangeRequest::Rollback { to: None };

impl World {
    fn deploy(&mut self, a: u64, b: u64) -> Result<(), ReleaseChangeError> {
        let change = self.change_of(&[("a", a), ("b", b)].into(), false);
        self.make(&change)
    }

    fn offer(&mut self, a: u64) -> Result<ReleaseCanaryCandidate, ReleaseChangeError> {
        let change = self.change_of(&[("a", a)].into(), true);
        self.make(&change)?;
        Ok(self
            .record
            .releases
            .current()
            .expect("a release")
            .candidates["a"]
            .clone())
    }

    fn serves(&self) -> [u64; 2] {
        let modules = self
            .record
            .releases
            .current()
            .and_then(|it| it.modules(&self.sets))
            .expect("modules");
        ["a", "b"].map(|name| modules[name].file.bytes)
    }
}

#[track_caller]
fn is_refused<T: std::fmt::Debug>(made: Result<T, ReleaseChangeError>, words: &str) {
    let (ReleaseChangeError::Conflict(why) | ReleaseChangeError::NotFound(why)) =
        made.expect_err(words);
    assert!(why.contains(words), "{words:?} is missing in: {why}");
}

#[test]
fn a_candidate_that_comes_back_begins_anew() {
    let mut world = World::new();
    for version in [2, 3] {
        world.offer(version).expect("a candidate");
        assert!(world.promote("a"));
    }
    (0..2).for_each(|_| world.make(&ROLLBACK).expect("a rollback"));
    assert_eq!(world.serves(), [1, 1]);
    let ReleaseCanaryCandidate {
        kinds, versions, ..
    } = world.offer(3).expect("a candidate");
    assert_eq!(
        world.record.promotion(&kinds, &versions),
        PromotionStatus::Withdrawn
    );
    assert!(
        !world.record.release_promoted(0),
        "the chain from 1 to 3 doesn't count"
    );

    let state = |world: &World| {
        world
            .record
            .find(&kinds, &versions)
            .map(|canary| canary.state)
    };
    for is_aborted in [false, true] {
        assert!(state(&world).is_none() && !world.record.has_tried(&kinds, &versions));
        world.record.begin(
            &kinds,
            Canary::new(versions.clone(), CanaryRamp::fixed(50), 1, 1),
            "test",
        );
        world.offer(3).expect("the same candidate");
        assert_eq!(state(&world), Some(CanaryState::Running));
        if is_aborted {
            world
                .record
                .decide(&kinds, &versions, CanaryState::Aborted, 2, "test");
            is_refused(world.offer(3), "was aborted");
        }
        world.make(&ROLLBACK).expect("the end of the candidate");
        assert_eq!(state(&world), Some(CanaryState::Aborted));
        world.offer(3).expect("a candidate");
    }
    assert!(state(&world).is_none() && !world.record.has_tried(&kinds, &versions));

    let mut lost = CanariesRecord::default();
    assert!(lost.releases.restore_if_newer(&world.record.releases));
    assert!(
        !lost.releases.has_candidate(&kinds, &versions),
        "its abort may be lost too"
    );
    assert!(
        !lost.releases.restore_if_newer(&world.record.releases),
        "another runner doesn't bring it back"
    );
}

#[test]
fn pins_hold_until_unpin_and_rollbacks_never_go_forward() {
    let (a, b) = (|| "a".to_owned(), || "b".to_owned());
    let mut world = World::new();
    for (a, b) in [(1, 1), (1, 2), (2, 2)] {
        world.deploy(a, b).expect("a deploy");
    }
    world
        .make(&ReleaseChangeRequest::ModuleRollback { module: b() })
        .expect("a pin");
    assert_eq!(world.serves(), [2, 1]);
    world.make(&ROLLBACK).expect("a rollback");
    assert_eq!(world.serves(), [1, 1]);
    world
        .make(&ReleaseChangeRequest::Rollback { to: Some(1) })
        .expect("a rollback");
    is_refused(world.make(&ROLLBACK), "held by a pin: b");

    // A new key must cover the pin.
    world.key =
        DeployPrivateKey::from_pem(&DeployPrivateKey::generate().expect("a key")).expect("its PEM");
    is_refused(world.deploy(3, 3), "handler unpin b");
    assert!(
        world
            .record
            .releases
            .current()
            .expect("a release")
            .is_signed()
    );
    world.offer(3).expect("a candidate");
    assert!(
        !world
            .record
            .releases
            .current()
            .expect("a release")
            .is_signed()
    );

    // After the loss of all sets, each pin ends only by its own unpin.
    world
        .make(&ReleaseChangeRequest::Pin {
            module: a(),
            release: 1,
        })
        .expect("a pin");
    world.key =
        DeployPrivateKey::from_pem(&DeployPrivateKey::generate().expect("a key")).expect("its PEM");
    world.sets.clear();
    for module in [a(), b()] {
        let ReleaseChangeRequest::Deploy { index, .. } = world.change_of(&[("a", 4)].into(), false)
        else {
            unreachable!()
        };
        is_refused(
            world.make(&ReleaseChangeRequest::Deploy {
                index,
                signature: None,
            }),
            &format!("handler unpin {module}"),
        );
        world
            .make(&ReleaseChangeRequest::Unpin { module })
            .expect("an unpin");
    }
    world.deploy(4, 4).expect("a deploy");
}

/// Overwrites the first piece of a file.
fn damage(store: &Backing, hash: &FileHash) {
    let (bucket, key) = (
        Name::new("hourhand.releases").expect("a name"),
        format!("{hash}/0"),
    );
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime
        .block_on(async { store.open().set_state(&bucket, &key, b"damaged").await })
        .expect("written");
}

fn pinned_set(store: &Backing, name: &str) -> FileHash {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stored = runtime
        .block_on(async { store.open().canaries().await })
        .expect("the record");
    let canaries = CanariesRecord::parse(&stored.record).expect("a record");
    canaries.releases.current().expect("a release").pins[name]
        .set
        .clone()
}

/// A machine with the directories `v1` to `v3`, in each of which all three modules differ.
fn machine(store: &Backing) -> Hourhand {
    let here = Hourhand::patient(&store.url(), &[]);
    fs::write(
        here.dir.path().join("hourhand.toml"),
        "handlers_from = 'store'\n",
    )
    .expect("a file");
    for dir in ["v1", "v2", "v3"] {
        let bytes = module(&guests::echo(), dir, 0);
        write_set(
            &here,
            dir,
            &[("a.wasm", &bytes), ("b.wasm", &bytes), ("c.wasm", &bytes)],
        );
    }
    here
}

#[track_caller]
fn run(here: &Hourhand, line: &str, code: i32, words: &[&str]) {
    ends(
        here.spawned(here.command(&Vec::from_iter(line.split(' '))), |_| ()),
        code,
        words,
    );
}

#[test]
fn runners_restore_missing_release_files_and_an_unsigned_pin_blocks_only_its_module() {
    let store = StoreKind::Sqlite.start();
    let here = machine(&store);
    let (mut runner, _) = store_runner(&here, "lax");
    run(&here, "deploy v1", 0, &[]);
    run(&here, "deploy v2", 0, &[]);
    damage(
        &store,
        &FileHash::from_contents(&module(&guests::echo(), "v1", 0)),
    );
    run(
        &here,
        "deploy rollback",
        0,
        &["a runner to restore", "release 3 serves on 1 runner"],
    );
    run(&here, "handler pin a", 0, &[]);
    damage(&store, &pinned_set(&store, "a"));
    run(&here, "deploy v2", 0, &["held by a pin: a"]);
    assert!(runner.stop().success());

    let key = here.ok(&["deploy", "key", "key.pem"]);
    run(
        &here,
        "deploy v3 --sign key.pem",
        4,
        &["a is pinned to a version that this key has not signed"],
    );
    damage(&store, &pinned_set(&store, "a"));
    run(
        &here,
        "deploy v3",
        4,
        &["the store has lost", "handler unpin a"],
    );
    run(&here, "handler unpin a", 0, &["a is not pinned"]);
    run(&here, "deploy v3 --sign key.pem", 0, &["changed: a, b, c"]);

    // Two modules go back to unsigned versions, before any runner has the key.
    run(&here, "handler rollback a", 0, &[]);
    run(&here, "handler rollback b", 0, &[]);
    write_set(
        &here,
        "tried",
        &[("c.wasm", &module(&guests::echo(), "tried", 0))],
    );
    run(&here, "deploy tried --candidate --sign key.pem", 0, &[]);
    let settings = format!(
        "handlers_from = 'store'\ndeploy_keys = ['{}']\n",
        key.trim()
    );
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
    let (strict, _) = store_runner(&here, "strict");
    assert!(
        strict.log().contains("kinds=\"c\"") && strict.log().contains("handler unpin b"),
        "{}",
        strict.log()
    );
    let is_named = || {
        here.run(&["doctor"])
            .stdout
            .windows(15)
            .any(|it| it == b"handler unpin a")
            .then_some(())
    };
    eventually("the doctor names the pin", LONG, is_named);
    let listed = here.json(&["handler", "list"])["items"].take();
    for (kind, status) in [("a", "broken"), ("b", "broken"), ("c", "active")] {
        let is_it = |item: &Value| item["kind"] == kind && item["status"] == status;
        assert!(
            listed.as_array().expect("a list").iter().any(is_it),
            "{listed}"
        );
    }

    // The runner follows each release that costs it no module, and stops only deploys.
    let part = "warning: runner strict: it serves only a part of the release: ";
    run(
        &here,
        "deploy rollback",
        0,
        &[
            "candidates ended: c",
            "fully serves on 0 of 1 runners",
            part,
        ],
    );
    run(
        &here,
        "handler rollback c",
        1,
        &["strict cannot load the release: ", "no switch was made"],
    );
    run(
        &here,
        "deploy tried --candidate --sign key.pem",
        1,
        &["strict cannot load the release: "],
    );
    run(&here, "handler unpin b", 0, &[part, "handler unpin a"]);
    let fleet = here.json(&["runner", "list"]);
    assert_eq!(fleet["items"][0]["kinds"], json!(["b", "c"]), "{fleet}");
    assert!(
        fleet["differences"]
            .to_string()
            .contains("a part of release "),
        "{fleet}"
    );
    run(&here, "handler unpin a", 0, &["serves on 1 runner"]);
}

#[test]
fn the_oldest_kept_release_has_no_known_changes() {
    let store = StoreKind::Sqlite.start();
    let here = machine(&store);
    here.ok(&["deploy", "v1"]);
    for _ in 0..RELEASES_KEPT / 2 {
        ["pin", "unpin"]
            .iter()
            .for_each(|verb| _ = here.ok(&["handler", verb, "a"]));
    }
    let oldest = here.json(&["deploy", "list"])["items"][RELEASES_KEPT - 1].take();
    assert_eq!(
        [&oldest["number"], &oldest["changes"]["added"]],
        [&json!(2), &json!([])]
    );
}

#[test]
fn a_registered_runner_counts_although_its_heartbeat_is_old() {
    let store = StoreKind::Redis.start();
    let here = machine(&store);
    let (runner, _) = store_runner(&here, "late");
    // As after an outage of the store, nobody has seen it fall silent.
    runner.signal(libc::SIGSTOP);
    let is_silent =
        || (here.json(&["runner", "list"])["items"][0]["live"] == Value::Bool(false)).then_some(());
    eventually("it is silent", LONG, is_silent);
    let deploy = here.spawned(here.command(&["deploy", "v1"]), |_| ());
    prints(&deploy, "loading on 1 of 1 runners: late");
    runner.signal(libc::SIGCONT);
    ends(deploy, 0, &["release 1 serves on 1 runner"]);
}
