use hourhand_core::names::Name;

use super::*;
use crate::canary::{CanaryRamp, CanaryState};

/// A machine and the store. Module `n` has a hash of that digit.
#[derive(Default)]
struct PromotionFixture {
    promotions: ModulePromotionHistory,
    canaries: CanariesRecord,
    directory: VersionsInDirectory,
    now_ms: u64,
}

fn module(n: u8) -> HandlerVersionMetadata {
    let kinds = vec![Name::new("k").unwrap()];
    HandlerVersionMetadata {
        sha256: n.to_string().repeat(64),
        manifest: None,
        has_own_manifest: false,
        kinds,
    }
}

impl PromotionFixture {
    fn serving_module(&mut self) -> u8 {
        self.promotions.sync(&self.directory, Some(&self.canaries));
        self.promotions
            .stable()
            .or(self.directory.stable.as_ref())
            .unwrap()
            .sha256[..1]
            .parse()
            .unwrap()
    }

    fn deploy_files(&mut self, stable: u8, candidate: u8) -> u8 {
        self.directory.stable = Some(module(stable));
        self.directory.candidate = Some(module(candidate));
        self.serving_module()
    }

    fn decide(&mut self, stable: u8, candidate: u8, state: CanaryState) {
        let versions = module(candidate)
            .trial_against(&module(stable).key())
            .unwrap();
        self.now_ms += 1;
        let canary =
            Canary::new(versions, CanaryRamp::fixed(0), self.now_ms, self.now_ms).with_state(state);
        self.canaries.begin(&module(0).kinds, canary, "test");
    }

    /// The directory has 1, over which 2 and then 3 were promoted.
    fn promoted_twice() -> Self {
        let mut world = Self::default();
        for candidate in [2, 3] {
            assert_eq!(world.deploy_files(1, candidate), candidate - 1);
            world.decide(candidate - 1, candidate, CanaryState::Promoted);
            assert_eq!(world.serving_module(), candidate);
        }
        world
    }
}

#[test]
fn a_directory_that_catches_up_keeps_later_promotions_and_another_module_ends_them() {
    let mut world = PromotionFixture::promoted_twice();
    assert_eq!(
        [
            world.deploy_files(2, 3),
            world.deploy_files(2, 4),
            world.deploy_files(5, 4)
        ],
        [3, 3, 5]
    );
}

#[test]
fn a_directory_that_catches_up_keeps_a_later_promotion_of_a_manifest() {
    let mut world = PromotionFixture::promoted_twice();
    let version = HandlerVersionMetadata {
        manifest: Some("weight = 2".to_owned()),
        has_own_manifest: true,
        ..module(3)
    };
    let trial = version.trial_against(&module(3).key()).unwrap();
    let canary = Canary::new(trial, CanaryRamp::fixed(0), 9, 9).with_state(CanaryState::Promoted);
    world.canaries.begin(&version.kinds, canary, "test");
    world.directory.candidate = Some(version.clone());

    for stable in [1, 3, 3] {
        world.directory.stable = Some(module(stable));
        world.serving_module();
        assert_eq!(world.promotions.stable(), Some(&version));
    }
}

#[test]
fn going_back_by_file_holds_until_the_candidate_is_promoted_again() {
    for between in [3, 4] {
        let mut world = PromotionFixture::promoted_twice();
        // As a script that is run twice.
        world.decide(2, 3, CanaryState::Promoted);
        assert_eq!(world.serving_module(), 3);
        assert_eq!(
            [
                world.deploy_files(between, 3),
                world.deploy_files(1, 3),
                world.deploy_files(1, 2)
            ],
            [between, 1, 1]
        );
        world.decide(1, 2, CanaryState::Promoted);
        assert_eq!(world.serving_module(), 2);
    }
}

#[test]
fn the_module_of_the_directory_can_be_promoted_again_and_an_abort_goes_one_step_back() {
    let mut world = PromotionFixture::promoted_twice();
    assert_eq!(world.deploy_files(1, 2), 3);
    world.decide(3, 2, CanaryState::Promoted);
    assert_eq!(
        world
            .promotions
            .sync(&world.directory, Some(&world.canaries)),
        []
    );
    assert_eq!(world.serving_module(), 2);

    world.decide(3, 2, CanaryState::Aborted);
    let withdrawn = HandlerVersionHashes {
        sha256: module(2).sha256,
        manifest: ManifestIdentity::Directory,
    };
    assert_eq!(
        world
            .promotions
            .sync(&world.directory, Some(&world.canaries)),
        [withdrawn]
    );
    assert_eq!(world.serving_module(), 3);
}
