//! The quotas of the lanes in one claim.

use super::*;
use crate::shared::lanes::backlogs::WokenKinds;

/// The quotas of the lanes `a-0`, `a-1` and `b-0`.
fn quotas(
    held_by_lane: [u32; 3],
    weight_of_b: u32,
    max_of_a: Option<u32>,
    free_slots: usize,
) -> Vec<u32> {
    let scheduler = lanes(&[("a", 2, 1), ("b", 1, weight_of_b)]);
    let mut held = HeldSlots::default();
    let mut claims = Vec::new();

    for (lane, count) in scheduler.all_lanes.iter().zip(held_by_lane) {
        for _ in 0..count {
            held.add(&lane.kind, &lane.queue);
        }
        claims.push(LaneClaimRequest {
            kind_max: max_of_a.filter(|_| lane.kind.as_str() == "a"),
            ..LaneClaimRequest::new(lane.clone(), 5)
        });
    }

    scheduler.assign_quotas(&mut claims, free_slots, &held, &WokenKinds::default());
    claims.iter().map(|claim| claim.quota).collect()
}

#[test]
fn a_free_slot_goes_to_the_kind_and_then_the_queue_that_holds_the_fewest() {
    for (held, free_slots, expected) in [
        ([0, 0, 0], 40, [10, 10, 20]),
        ([0, 0, 0], 2, [1, 0, 1]),
        ([90, 0, 0], 10, [0, 0, 10]),
        ([900, 0, 899], 1, [0, 0, 1]),
        ([20, 0, 90], 10, [0, 10, 0]),
        ([4, 0, 0], 20, [2, 6, 12]),
    ] {
        assert_eq!(quotas(held, 1, None, free_slots), expected, "{held:?}");
    }
}

#[test]
fn a_kind_has_as_many_turns_as_its_weight() {
    for (free_slots, of_b) in [(1, 0), (3, 2), (5, 4), (11, 8), (40, 32)] {
        assert_eq!(quotas([0; 3], 4, None, free_slots)[2], of_b, "{free_slots}");
    }
    assert_eq!(quotas([5, 5, 20], 3, None, 18), [1, 1, 16]);
}

#[test]
fn what_a_limit_withholds_goes_to_the_other_kinds() {
    assert_eq!(quotas([0; 3], 1, Some(3), 10), [2, 1, 7]);
}
