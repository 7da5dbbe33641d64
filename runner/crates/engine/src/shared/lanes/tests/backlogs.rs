//! Backlogs in more lanes than one claim can name.

use std::cell::Cell;

use super::*;

/// Kinds named `k0`, `k1` and so on, with due jobs in all queues. Only `k0` may have a weight.
pub(super) fn backlogs(kinds: usize, queues: usize, first_weight: u32) -> LaneScheduler {
    let names: Vec<String> = (0..kinds).map(|index| format!("k{index}")).collect();
    let mut specs: Vec<_> = names
        .iter()
        .map(|kind| (kind.as_str(), queues, 1))
        .collect();
    specs[0].2 = first_weight;

    let mut scheduler = lanes(&specs);
    for lane in scheduler.all_lanes.clone() {
        scheduler.on_due_signal(&lane, 1);
    }
    scheduler
}

/// Makes a claim that returns one job from each of its first `size` lanes, and returns those lanes.
fn claim(
    scheduler: &mut LaneScheduler,
    size: usize,
    max_jobs: impl Fn(&Name) -> Option<u32>,
) -> Vec<Lane> {
    let window = scheduler.select_lanes(64, max_jobs).lanes;
    let served: Vec<Lane> = window
        .iter()
        .take(size)
        .map(|request| request.lane.clone())
        .collect();
    let jobs: Vec<ClaimedJob> = served.iter().map(job_of).collect();

    scheduler.count_claimed_jobs(&jobs);
    scheduler.on_claim_reply(&window, &[head(1); 64], &jobs, 1, true);
    served
}

/// Claims ten jobs for each of `lane_count` lanes, and asserts that each lane gets about ten.
fn assert_even_shares(lane_count: usize, size: usize, mut next_claim: impl FnMut() -> Vec<Lane>) {
    let mut shares: BTreeMap<Lane, usize> = BTreeMap::new();
    for _ in 0..10 * lane_count / size {
        for lane in next_claim() {
            *shares.entry(lane).or_default() += 1;
        }
    }

    assert_eq!(shares.len(), lane_count, "claims of {size}");
    for (lane, share) in shares {
        assert!(
            (8..=12).contains(&share),
            "{lane:?} of {lane_count} got {share} in claims of {size}"
        );
    }
}

#[test]
fn many_kinds_get_even_shares_of_claims_of_any_size() {
    for kinds in [65, 128, 300] {
        for size in [1, 3, 32, 64] {
            let mut scheduler = backlogs(kinds, 1, 1);
            assert_even_shares(kinds, size, || claim(&mut scheduler, size, unlimited));
        }
    }
}

#[test]
fn many_queues_get_even_shares_of_small_claims() {
    for (kinds, queues, size) in [
        (1, 65, 1),
        (1, 129, 1),
        (1, 300, 4),
        (2, 64, 1),
        (128, 2, 8),
        (300, 3, 32),
    ] {
        let mut scheduler = backlogs(kinds, queues, 1);
        assert_even_shares(kinds * queues, size, || {
            claim(&mut scheduler, size, unlimited)
        });
    }
}

#[test]
fn held_back_kinds_take_no_turns_and_are_next_once_they_may_start() {
    let is_held_back = |kind: &Name| kind.as_str().ends_with(['0', '1', '2', '3']);
    let max_jobs = |kind: &Name| is_held_back(kind).then_some(0);

    let mut scheduler = backlogs(300, 1, 1);
    assert_even_shares(180, 2, || claim(&mut scheduler, 2, max_jobs));

    let served = claim(&mut scheduler, 64, unlimited);
    assert!(served.iter().all(|lane| is_held_back(&lane.kind)));
}

#[test]
fn turns_survive_a_new_list_of_lanes() {
    for recheck_all in [false, true] {
        let mut scheduler = backlogs(128, 2, 1);
        let settings = scheduler.kinds[&name("k0")].settings;

        assert_even_shares(256, 8, || {
            scheduler.rebuild(std::iter::empty(), |_| Some(settings), recheck_all);
            let mut delivered = claim(&mut scheduler, 4, unlimited);
            delivered.extend(claim(&mut scheduler, 4, unlimited));
            delivered
        });
    }
}

#[test]
fn a_weight_holds_among_many_kinds() {
    for (kinds, weight) in [(300, 4), (300, 100), (128, 20)] {
        let mut scheduler = backlogs(kinds, 1, weight);
        let round_length = kinds - 1 + weight as usize;
        let served: Vec<Lane> = (0..2 * round_length)
            .flat_map(|_| claim(&mut scheduler, 1, unlimited))
            .collect();

        for lane in &scheduler.all_lanes {
            let share = served.iter().filter(|other| *other == lane).count();
            let is_weighted = lane.kind.as_str() == "k0";
            let expected = if is_weighted { 2 * weight as usize } else { 2 };
            assert_eq!(share, expected, "{lane:?} of {kinds} with weight {weight}");
        }
    }
}

#[test]
fn held_back_kinds_dont_take_the_places_of_the_least_served() {
    let max_jobs = |kind: &Name| kind.as_str().ends_with('9').then_some(0);
    let mut scheduler = backlogs(300, 1, 20);

    let round_length = 269 + 20;
    let served: Vec<Lane> = (0..2 * round_length)
        .flat_map(|_| claim(&mut scheduler, 1, max_jobs))
        .collect();

    let weighted = served.iter().filter(|lane| lane.kind.as_str() == "k0");
    assert_eq!(weighted.count(), 40);
}

/// Makes claims until one names `kind`, which delivers `count` jobs in it because they have a high priority.
/// Returns the number of claims.
fn claim_high_jobs(scheduler: &mut LaneScheduler, kind: &str, count: usize) -> usize {
    for claims in 1..=1_000 {
        let window = scheduler.select_lanes(64, unlimited).lanes;
        let urgent = window
            .iter()
            .find(|request| request.lane.kind.as_str() == kind);
        let jobs: Vec<ClaimedJob> = match urgent {
            Some(request) => (0..count).map(|_| job_of(&request.lane)).collect(),
            None => vec![job_of(&window[0].lane)],
        };

        scheduler.count_claimed_jobs(&jobs);
        scheduler.on_claim_reply(&window, &[head(1); 64], &jobs, 1, true);
        if urgent.is_some() {
            return claims;
        }
    }
    panic!("no claim has named {kind}");
}

#[test]
fn with_weights_a_kind_of_high_jobs_is_named_within_three_claims_of_64_lanes() {
    let mut scheduler = backlogs(150, 1, 2);

    for _ in 0..20 {
        assert!(claim_high_jobs(&mut scheduler, "k7", 30) <= 3);
    }
}

#[test]
fn with_weights_every_kind_gets_its_turn_soon_after_a_run_of_high_jobs() {
    for kinds in [10, 150] {
        let mut scheduler = backlogs(kinds, 1, 2);
        claim_high_jobs(&mut scheduler, "k7", 100);

        let served: BTreeSet<Lane> = (0..4 * kinds)
            .flat_map(|_| claim(&mut scheduler, 1, unlimited))
            .collect();
        assert_eq!(served.len(), kinds);
    }
}

#[test]
fn five_claims_of_one_job_show_the_store_the_priorities_of_300_lanes() {
    for (kinds, queues) in [(300, 1), (1, 300)] {
        let mut scheduler = backlogs(kinds, queues, 1);

        let mut offered = BTreeSet::new();
        for _ in 0..5 {
            let window = scheduler.select_lanes(64, unlimited).lanes;
            let jobs = [job_of(&window[0].lane)];
            scheduler.on_claim_reply(&window, &[head(1); 64], &jobs, 1, true);
            offered.extend(window.into_iter().map(|request| request.lane));
        }
        assert_eq!(offered.len(), 300, "{kinds} kinds");
    }
}

#[test]
fn claims_that_never_reach_a_kind_still_name_all_its_queues() {
    let mut scheduler = backlogs(2, 100, 1);

    let mut offered = BTreeSet::new();
    for _ in 0..4 {
        let mut window = scheduler.select_lanes(64, unlimited).lanes;
        // As if `k1` held more slots.
        window.sort_by_key(|request| request.lane.kind.clone());

        let jobs = [job_of(&window[0].lane)];
        scheduler.on_claim_reply(&window, &[head(1); 64], &jobs, 1, true);
        offered.extend(window.into_iter().map(|request| request.lane));
    }
    assert_eq!(offered.len(), 200);
}

#[test]
fn limits_are_computed_only_until_the_claim_is_full() {
    let calls = Cell::new(0);
    backlogs(300, 1, 1).select_lanes(64, |_| {
        calls.set(calls.get() + 1);
        None
    });
    assert_eq!(calls.get(), 64);
}
