//! What the record of canaries answers about promotions and earlier candidates, without a runner.

use hourhand_core::names::Name;
use hourhand_handlers::canary::{
    CanariesRecord, Canary, CanaryRamp, CanaryState, CanaryVersions, PromotionStatus,
};
use serde_json::{Value, json};

fn kinds(names: &str) -> Vec<Name> {
    names
        .split(' ')
        .map(|name| Name::new(name).unwrap())
        .collect()
}

/// `v1 v2` shares its manifest, `v1 v2+m` has its own, and `v1+m v1+n` differs only in the manifests.
fn trial(text: &str) -> CanaryVersions {
    let part = |name: &str| match name.split_once('+') {
        Some((module, manifest)) => (module.to_owned(), Some(manifest.to_owned())),
        None => (name.to_owned(), None),
    };
    let (stable, candidate) = text.split_once(' ').unwrap();
    let ((stable, stable_manifest), (candidate, own)) = (part(stable), part(candidate));
    CanaryVersions {
        stable,
        candidate,
        stable_manifest,
        candidate_manifest: own.or(Some("shared".to_owned())),
    }
}

fn begin(all: &mut CanariesRecord, versions: &str, state: CanaryState) {
    let canary = Canary::new(trial(versions), CanaryRamp::fixed(10), 1_000, 1).with_state(state);
    all.begin(&kinds("a b"), canary, "test");
    *all = CanariesRecord::parse(&all.to_json()).unwrap();
}

#[track_caller]
fn assert_says(all: &CanariesRecord, cases: &[(&str, PromotionStatus)]) {
    for (versions, expected) in cases {
        for asked in ["a", "b", "a b", "b c"] {
            let said = all.promotion(&kinds(asked), &trial(versions));
            assert_eq!(said, *expected, "{versions} for {asked}: {}", all.to_json());
        }
    }
}

#[test]
fn promotions_form_chains_until_they_are_withdrawn() {
    use PromotionStatus::{InEffect, Unknown, Withdrawn};
    let (mut all, both) = (CanariesRecord::default(), kinds("a b"));
    assert_says(&all, &[("v1 v2", Unknown)]);
    begin(&mut all, "v1 v2", CanaryState::Promoted);
    begin(&mut all, "v2 v3", CanaryState::Running);
    assert_says(
        &all,
        &[
            ("v1 v2", InEffect),
            ("v2 v3", Withdrawn),
            ("v1 v3", Withdrawn),
            ("v0 v2", Unknown),
        ],
    );
    assert!(all.has_successor(&both, "v1") && !all.has_successor(&both, "v2"));
    assert_eq!(
        all.promotion(&kinds("c"), &trial("v1 v2")),
        Unknown,
        "another module with the same files"
    );

    assert!(all.decide(&both, &trial("v2 v3"), CanaryState::Promoted, 2_000, "test"));
    assert_says(
        &all,
        &[
            ("v1 v2", InEffect),
            ("v2 v3", InEffect),
            ("v1 v3", InEffect),
            ("v2 v3+m", Unknown),
        ],
    );
    let mut forgotten = all.clone();
    forgotten.forget(&both, &trial("v2 v3"));
    assert_eq!(forgotten.promotion(&both, &trial("v2 v3")), Withdrawn);
    assert_eq!(forgotten.promotion(&both, &trial("v1 v2")), InEffect);
    assert!(
        !forgotten.has_tried(&both, &trial("v2 v3")) && forgotten.has_tried(&both, &trial("v0 v2"))
    );

    begin(&mut all, "v3 v1", CanaryState::Promoted);
    assert_says(
        &all,
        &[
            ("v3 v1", InEffect),
            ("v1 v2", Withdrawn),
            ("v1 v3", Withdrawn),
        ],
    );

    // The directory may keep its first version for longer than the record keeps promotions.
    let mut all = CanariesRecord::default();
    (0..60).for_each(|n| begin(&mut all, &format!("v{n} v{}", n + 1), CanaryState::Promoted));
    assert_says(
        &all,
        &[
            ("v0 v60", InEffect),
            ("v59 v60", InEffect),
            ("v5 v60", Unknown),
        ],
    );
    assert!(all.to_json().len() < 10_000, "{}", all.to_json());
}

#[test]
fn a_candidate_is_its_module_and_its_own_manifest() {
    let (mut all, both) = (CanariesRecord::default(), kinds("a b"));
    let tried = |all: &CanariesRecord, all_versions: [&str; 3]| {
        all_versions.map(|it| all.has_tried(&both, &trial(it)))
    };
    begin(&mut all, "v1 v2", CanaryState::Aborted);
    assert_eq!(
        tried(&all, ["v1 v2", "v0 v2", "v1 v2+m"]),
        [true, true, false]
    );
    begin(&mut all, "v1 v2+m", CanaryState::Promoted);
    assert_eq!(
        tried(&all, ["v1 v2+m", "v1 v2+n", "v2+m v2+n"]),
        [true, false, false]
    );
    // The manifest was moved before the module.
    assert_says(&all, &[("v1 v2", PromotionStatus::InEffect)]);
    begin(&mut all, "v2+m v2+n", CanaryState::Promoted);
    assert_says(
        &all,
        &[
            ("v2+m v2+n", PromotionStatus::InEffect),
            ("v1 v2+n", PromotionStatus::InEffect),
        ],
    );
    assert_says(
        &all,
        &[
            ("v2+x v2+n", PromotionStatus::Unknown),
            ("v2+n v2+m", PromotionStatus::Unknown),
        ],
    );
}

#[test]
fn of_several_entries_of_the_second_release_the_most_careful_counts() {
    let both = kinds("a b");
    let entry = |state: CanaryState| {
        let canary = Canary::new(
            CanaryVersions::from_modules("v1".into(), "v2".into()),
            CanaryRamp::fixed(10),
            1_000,
            1,
        );
        let mut entry = json!(canary.with_state(state));
        entry
            .as_object_mut()
            .unwrap()
            .retain(|key, _| !["kinds", "is_gone"].contains(&key.as_str()));
        entry
    };
    for (careful, other) in [
        (CanaryState::Aborted, CanaryState::Shadow),
        (CanaryState::Shadow, CanaryState::Running),
        (CanaryState::Running, CanaryState::Promoted),
    ] {
        for [a, b] in [[careful, other], [other, careful]] {
            let record = json!({"kinds": {"a": entry(a), "b": entry(b)}, "tried": {"b": ["v0"]}});
            let converted =
                hourhand_store::migration::convert_canaries(&record.to_string()).unwrap();
            let mut all = CanariesRecord::parse(&converted).unwrap();
            assert_eq!(all.find(&both, &trial("v1 v2+m")).unwrap().state, careful);
            assert_eq!(
                all.promotion(&both, &trial("v1 v2")),
                PromotionStatus::Withdrawn
            );
            assert!(
                all.has_tried(&both, &trial("v1 v0+m"))
                    && !all.has_tried(&both, &trial("v0+m v0+n"))
            );
            all.decide(&both, &trial("v1 v2"), CanaryState::Promoted, 2_000, "test");
            assert_eq!(
                all.promotion(&both, &trial("v1 v2")),
                PromotionStatus::InEffect
            );

            begin(&mut all, "v2 v3+m", CanaryState::Running);
            let written: Value = serde_json::from_str(&all.to_json()).unwrap();
            assert_eq!(written["kinds"].as_object().unwrap().len(), 1);
            assert!(all.has_tried(&both, &trial("v2 v0")));
            assert_says(&all, &[("v1 v2", PromotionStatus::InEffect)]);
        }
    }
}
