use hourhand_core::names::Name;

use super::*;
use crate::canary::{Ramp, State};

/// A machine and the store. Module `n` has a hash of that digit.
#[derive(Default)]
struct World {
    promotions: Promotions,
    canaries: Canaries,
    found: InDirectory,
    now_ms: u64,
}

fn module(n: u8) -> Outline {
    let kinds = vec![Name::new("k").unwrap()];
    Outline {
        sha256: n.to_string().repeat(64),
        manifest: None,
        has_own_manifest: false,
        kinds,
    }
}

impl World {
    fn serves(&mut self) -> u8 {
        self.promotions.follow(&self.found, Some(&self.canaries));
        self.promotions
            .stable()
            .or(self.found.stable.as_ref())
            .unwrap()
            .sha256[..1]
            .parse()
            .unwrap()
    }

    fn files(&mut self, stable: u8, candidate: u8) -> u8 {
        self.found.stable = Some(module(stable));
        self.found.candidate = Some(module(candidate));
        self.serves()
    }

    fn decide(&mut self, stable: u8, candidate: u8, state: State) {
        let versions = module(candidate).against(&module(stable).key()).unwrap();
        self.now_ms += 1;
        let canary =
            Canary::new(versions, Ramp::fixed(0), self.now_ms, self.now_ms).in_state(state);
        self.canaries.begin(&module(0).kinds, canary, "test");
    }

    /// The directory has 1, over which 2 and then 3 were promoted.
    fn promoted_twice() -> Self {
        let mut world = Self::default();
        for candidate in [2, 3] {
            assert_eq!(world.files(1, candidate), candidate - 1);
            world.decide(candidate - 1, candidate, State::Promoted);
            assert_eq!(world.serves(), candidate);
        }
        world
    }
}

#[test]
fn a_directory_that_catches_up_keeps_later_promotions_and_another_module_ends_them() {
    let mut world = World::promoted_twice();
    assert_eq!(
        [world.files(2, 3), world.files(2, 4), world.files(5, 4)],
        [3, 3, 5]
    );
}

#[test]
fn a_directory_that_catches_up_keeps_a_later_promotion_of_a_manifest() {
    let mut world = World::promoted_twice();
    let version = Outline {
        manifest: Some("weight = 2".to_owned()),
        has_own_manifest: true,
        ..module(3)
    };
    let trial = version.against(&module(3).key()).unwrap();
    let canary = Canary::new(trial, Ramp::fixed(0), 9, 9).in_state(State::Promoted);
    world.canaries.begin(&version.kinds, canary, "test");
    world.found.candidate = Some(version.clone());

    for stable in [1, 3, 3] {
        world.found.stable = Some(module(stable));
        world.serves();
        assert_eq!(world.promotions.stable(), Some(&version));
    }
}

#[test]
fn going_back_by_file_holds_until_the_candidate_is_promoted_again() {
    for between in [3, 4] {
        let mut world = World::promoted_twice();
        // As a script that is run twice.
        world.decide(2, 3, State::Promoted);
        assert_eq!(world.serves(), 3);
        assert_eq!(
            [
                world.files(between, 3),
                world.files(1, 3),
                world.files(1, 2)
            ],
            [between, 1, 1]
        );
        world.decide(1, 2, State::Promoted);
        assert_eq!(world.serves(), 2);
    }
}

#[test]
fn the_module_of_the_directory_can_be_promoted_again_and_an_abort_goes_one_step_back() {
    let mut world = World::promoted_twice();
    assert_eq!(world.files(1, 2), 3);
    world.decide(3, 2, State::Promoted);
    assert_eq!(
        world.promotions.follow(&world.found, Some(&world.canaries)),
        []
    );
    assert_eq!(world.serves(), 2);

    world.decide(3, 2, State::Aborted);
    let withdrawn = VersionKey {
        sha256: module(2).sha256,
        manifest: ManifestKey::Directory,
    };
    assert_eq!(
        world.promotions.follow(&world.found, Some(&world.canaries)),
        [withdrawn]
    );
    assert_eq!(world.serves(), 3);
}
