//! Rollbacks of releases that have candidates, pins or a new key.

use hourhand_handlers::canary::{CanariesRecord, Canary, CanaryRamp, CanaryState, PromotionStatus};
use hourhand_handlers::release::{
    DeployPrivateKey, ReleaseCanaryCandidate, ReleaseChangeError, ReleaseChangeRequest,
};

use super::release_rules::World;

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
        !world.record.release_promoted("canary", 0),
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
