use super::fairness::LaneSelection;
use hourhand_core::job::{Job, JobMarks, NewJob};
use hourhand_core::names::JobId;
use hourhand_store::{Lease, SessionId};

use super::*;
use crate::shared::held_slots::HeldSlots;

mod backlogs;
mod depth;
mod quotas;

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

fn lane(queue: &str, kind: &str) -> Lane {
    Lane {
        queue: name(queue),
        kind: name(kind),
    }
}

/// Unchecked lanes. Each tuple has a kind, its number of queues, and its weight.
fn lanes(kinds: &[(&str, usize, u32)]) -> LaneScheduler {
    let mut lanes = LaneScheduler::default();
    let lanes_of_kind = |(kind, queues, _): &(&str, usize, u32)| -> Vec<Lane> {
        (0..*queues)
            .map(|q| lane(&format!("{kind}-{q}"), kind))
            .collect()
    };

    let weights: BTreeMap<Name, u32> = kinds
        .iter()
        .map(|(kind, _, weight)| (name(kind), *weight))
        .collect();
    let settings_for = |kind: &Name| {
        weights.get(kind).map(|weight| KindClaimSettings {
            max_attempts: 5,
            attempts_cap: None,
            weight: *weight,
            fleet: None,
        })
    };

    lanes.rebuild(kinds.iter().flat_map(lanes_of_kind), settings_for, false);
    lanes
}

fn unlimited(_: &Name) -> Option<u32> {
    None
}

fn kinds_of(window: &[LaneClaimRequest]) -> BTreeSet<&str> {
    window
        .iter()
        .map(|claim| claim.lane.kind.as_str())
        .collect()
}

fn queues_of(window: &LaneSelection) -> Vec<&str> {
    window
        .lanes
        .iter()
        .map(|claim| claim.lane.queue.as_str())
        .collect()
}

fn head(due_ms: u64) -> LaneNextDue {
    LaneNextDue {
        due_ms: Some(due_ms),
        ..LaneNextDue::default()
    }
}

/// Checks all lanes that need it. `head` supplies the store's reply for each.
fn check_all(lanes: &mut LaneScheduler, head: impl Fn(&Lane) -> LaneNextDue) -> usize {
    let mut checked = 0;
    loop {
        let window = lanes.select_lanes(64, unlimited);
        if window.lanes.is_empty() {
            return checked;
        }

        checked += window.lanes.len();
        let heads: Vec<LaneNextDue> = window.lanes.iter().map(|claim| head(&claim.lane)).collect();
        lanes.on_claim_reply(&window.lanes, &heads, &[], 0, true);
    }
}

#[test]
fn a_lane_is_checked_once_and_again_only_when_due_or_signalled() {
    let mut lanes = lanes(&[("k", 1_000, 1)]);
    let later = lane("k-7", "k");
    assert_eq!(
        check_all(&mut lanes, |lane| if *lane == later {
            head(500)
        } else {
            LaneNextDue::default()
        }),
        1_000
    );
    assert_eq!(
        (lanes.next_check_ms(), lanes.has_due(), lanes.are_empty()),
        (Some(500), false, false)
    );

    lanes.mark_due_lanes(499, true);
    assert!(lanes.select_lanes(64, unlimited).lanes.is_empty());

    assert!(lanes.on_due_signal(&lane("k-9", "k"), 300));
    assert!(
        lanes.on_due_signal(&lane("new", "k"), 600),
        "a queue that nobody has listed"
    );
    assert!(
        !lanes.on_due_signal(&lane("k-9", "other"), 300),
        "another kind must be learnt"
    );

    lanes.mark_due_lanes(550, true);
    assert!(lanes.has_due());
    let window = lanes.select_lanes(64, unlimited);
    assert_eq!(queues_of(&window), ["k-9", "k-7"], "the earlier one first");
    lanes.on_claim_reply(&window.lanes, &[LaneNextDue::default(); 2], &[], 0, true);
    assert_eq!(lanes.next_check_ms(), Some(600));

    lanes.mark_due_lanes(600, true);
    let window = lanes.select_lanes(64, unlimited);
    lanes.on_claim_reply(&window.lanes, &[LaneNextDue::default()], &[], 0, true);
    assert!(lanes.are_empty());
}

#[test]
fn a_signal_during_a_claim_is_not_lost() {
    let mut lanes = lanes(&[("k", 1, 1)]);
    let window = lanes.select_lanes(64, unlimited);
    assert!(lanes.on_due_signal(&window.lanes[0].lane, 700));
    assert!(lanes.on_due_signal(&window.lanes[0].lane, 900));
    lanes.on_claim_reply(&window.lanes, &[LaneNextDue::default()], &[], 0, true);
    assert_eq!(lanes.next_check_ms(), Some(700));

    lanes.mark_due_lanes(700, true);
    let window = lanes.select_lanes(64, unlimited);
    lanes.on_claim_failed(&window.lanes);
    assert_eq!(
        lanes.select_lanes(64, unlimited).lanes.len(),
        1,
        "a claim without an answer is made again"
    );
}

#[test]
fn more_lanes_than_fit_take_turns() {
    let mut lanes = lanes(&[("k", 150, 1)]);
    check_all(&mut lanes, |_| head(1));

    let mut seen = BTreeSet::new();
    for _ in 0..3 {
        lanes.mark_due_lanes(1, true);
        let window = lanes.select_lanes(64, unlimited);
        seen.extend(
            window
                .lanes
                .iter()
                .map(|claim| claim.lane.queue.to_string()),
        );
        lanes.on_claim_reply(&window.lanes, &[head(1); 64], &[], 1, true);
    }
    assert_eq!(seen.len(), 150, "all of them, although each has more");
}

#[test]
fn a_kind_in_many_queues_leaves_room_for_the_others_in_every_first_window() {
    let mut lanes = lanes(&[("many", 500, 1), ("one", 1, 1), ("other", 1, 1)]);

    let mut seen = BTreeSet::new();
    for _ in 0..17 {
        lanes.mark_due_lanes(1, true);
        let window = lanes.select_lanes(64, unlimited);
        assert_eq!(kinds_of(&window.lanes).len(), 3);
        seen.extend(
            window
                .lanes
                .iter()
                .map(|claim| claim.lane.queue.to_string()),
        );
        lanes.on_claim_reply(&window.lanes, &[head(1); 64], &[], 1, true);
    }
    assert_eq!(seen.len(), 502, "every queue had its turn");
}

#[test]
fn lanes_are_rechecked_when_a_heartbeat_finds_an_unknown_job() {
    let mut lanes = lanes(&[("k", 100, 1)]);
    check_all(&mut lanes, |_| head(5_000));

    let first = lanes.next_lanes_for_heartbeat();
    let second = lanes.next_lanes_for_heartbeat();
    let again = lanes.next_lanes_for_heartbeat();
    assert_eq!(
        (first.len(), second.len(), again == first),
        (64, 36, true),
        "in turns"
    );

    lanes.on_heartbeat_reply(&first, 5_000);
    assert!(
        lanes.select_lanes(64, unlimited).lanes.is_empty(),
        "as expected"
    );

    lanes.on_heartbeat_reply(&second, 4_999);
    assert_eq!(
        lanes.select_lanes(64, unlimited).lanes.len(),
        36,
        "a signal was lost"
    );
}

#[test]
fn only_suspects_wait_for_the_suspect_in_flight() {
    let mut lanes = lanes(&[("k", 1, 1)]);
    let window = lanes.select_lanes(64, unlimited);
    let both = LaneNextDue {
        suspect_ms: Some(1),
        ..head(800)
    };
    lanes.on_claim_reply(&window.lanes, &[both], &[], 0, false);
    assert_eq!(
        (lanes.has_suspects(), lanes.next_check_ms()),
        (true, Some(800))
    );

    lanes.mark_due_lanes(10, false);
    assert!(!lanes.has_due());
    lanes.mark_due_lanes(10, true);
    assert!(lanes.has_due());

    let window = lanes.select_lanes(64, unlimited);
    lanes.on_claim_reply(&window.lanes, &[both], &[], 0, true);
    assert_eq!(
        (lanes.has_suspects(), lanes.next_check_ms()),
        (false, Some(1))
    );
}

#[test]
fn a_kind_of_which_no_more_may_start_is_held_back_and_the_others_are_not() {
    let mut lanes = lanes(&[("bounded", 2, 1), ("free", 1, 1)]);
    let max_jobs = |room: u32| move |kind: &Name| (kind.as_str() == "bounded").then_some(room);

    let window = lanes.select_lanes(64, max_jobs(0));
    assert_eq!(
        (kinds_of(&window.lanes), window.has_skipped_kinds),
        (BTreeSet::from(["free"]), true)
    );

    let window = lanes.select_lanes(64, max_jobs(3));
    assert_eq!((window.lanes.len(), window.has_skipped_kinds), (2, false));
    assert!(window.lanes.iter().all(|claim| claim.kind_max == Some(3)));
}

#[test]
fn rebuilding_keeps_the_states_of_lanes() {
    let mut lanes = lanes(&[("k", 3, 1), ("gone", 1, 1)]);
    check_all(&mut lanes, |lane| {
        if lane.queue.as_str() == "k-1" {
            head(9)
        } else {
            LaneNextDue::default()
        }
    });

    let terms = |kind: &Name| {
        (kind.as_str() == "k").then_some(KindClaimSettings {
            max_attempts: 5,
            attempts_cap: None,
            weight: 1,
            fleet: None,
        })
    };
    let listed = [lane("k-0", "k"), lane("k-9", "k"), lane("gone-0", "gone")];

    lanes.rebuild(listed.clone().into_iter(), terms, false);
    assert_eq!(
        lanes.next_check_ms(),
        Some(9),
        "a lane with a job stays, listed or not"
    );
    assert_eq!(
        queues_of(&lanes.select_lanes(64, unlimited)),
        ["k-9"],
        "the new one is looked at"
    );

    lanes.rebuild(listed.into_iter(), terms, true);
    assert_eq!(lanes.next_check_ms(), None);
    assert_eq!(
        queues_of(&lanes.select_lanes(64, unlimited)),
        ["k-0", "k-1"],
        "all but the one that a claim looks at"
    );
}

fn job_of(lane: &Lane) -> ClaimedJob {
    let lease = Lease {
        record: 1,
        session: SessionId("s".into()),
        token: 1,
    };
    let job = NewJob {
        queue: lane.queue.clone(),
        ..NewJob::new(lane.kind.clone())
    };
    let job = Job {
        id: JobId::new("i").expect("an id"),
        kind: job.kind,
        queue: job.queue,
        priority: job.priority,
        enqueued_ms: 1,
        payload: job.payload,
        max_attempts: None,
        timeout_ms: None,
        meta: Vec::new(),
        traceparent: None,
        source: String::new(),
    };

    let receipt = bytes::Bytes::new();
    ClaimedJob {
        marks: JobMarks::default(),
        job,
        lane: lane.clone(),
        lease,
        attempt: 1,
        max_attempts: 5,
        crashes: 0,
        due_ms: 1,
        receipt,
    }
}

#[test]
fn claims_of_a_single_job_keep_to_the_weights_and_idle_kinds_save_little_up() {
    let mut lanes = lanes(&[("idle", 1, 1), ("heavy", 1, 3), ("light", 1, 1)]);

    // Each claim brings one job of the first kind that has any.
    let mut claim = |busy: &[&str]| {
        for kind in busy {
            lanes.on_due_signal(&lane(&format!("{kind}-0"), kind), 1);
        }
        lanes.mark_due_lanes(1, true);
        let window = lanes.select_lanes(64, unlimited).lanes;
        let first = window
            .iter()
            .find(|claim| busy.contains(&claim.lane.kind.as_str()))
            .expect("a busy one");
        lanes.count_claimed_jobs(&[job_of(&first.lane)]);
        lanes.on_claim_reply(&window, &[LaneNextDue::default(); 3], &[], 0, true);
        first.lane.kind.to_string()
    };

    let mut rounds = |busy: &[&str], count: usize| {
        let got: Vec<String> = (0..count).map(|_| claim(busy)).collect();
        busy.iter()
            .map(|kind| got.iter().filter(|got| got == kind).count())
            .collect::<Vec<_>>()
    };

    let shares = rounds(&["heavy", "light"], 400);
    assert!((298..=302).contains(&shares[0]), "{shares:?}");

    let shares = rounds(&["heavy", "light", "idle"], 500);
    assert!(
        (298..=302).contains(&shares[0]) && (98..=102).contains(&shares[2]),
        "{shares:?}"
    );
}

#[test]
fn queues_take_turns_when_slots_come_free_one_at_a_time() {
    let mut lanes = lanes(&[("k", 3, 1)]);

    let mut served = Vec::new();
    for _ in 0..6 {
        lanes.mark_due_lanes(9, true);
        let window = lanes.select_lanes(64, unlimited);
        // Each claim brings one job of the first lane, and more is due in all of them, since different times.
        let first = &window.lanes[0].lane;
        served.push(first.queue.to_string());
        let heads: Vec<LaneNextDue> = window
            .lanes
            .iter()
            .map(|claim| head(u64::from(claim.lane.queue.as_str() != "k-0") + 1))
            .collect();
        lanes.on_claim_reply(&window.lanes, &heads, &[job_of(first)], 9, true);
    }
    assert_eq!(served, ["k-0", "k-1", "k-2", "k-0", "k-1", "k-2"]);
}

#[test]
fn an_unchecked_lane_is_claimed_at_once_despite_a_signal_for_later() {
    let mut lanes = lanes(&[("k", 1, 1)]);
    assert!(
        lanes.on_due_signal(&lane("k-0", "k"), 60_000),
        "of one priority"
    );
    assert_eq!(
        queues_of(&lanes.select_lanes(64, unlimited)),
        ["k-0"],
        "those of others may be due now"
    );
}

#[test]
fn a_backlog_hides_no_lost_signal() {
    let mut lanes = lanes(&[("k", 3, 1)]);
    check_all(&mut lanes, |_| LaneNextDue::default());
    lanes.on_due_signal(&lane("k-0", "k"), 5);
    lanes.mark_due_lanes(5, true);

    let watched = lanes.next_lanes_for_heartbeat();
    assert_eq!(
        watched.len(),
        2,
        "what is known to be due need not be looked at"
    );

    lanes.on_heartbeat_reply(&watched, 7);
    assert_eq!(lanes.select_lanes(64, unlimited).lanes.len(), 3);
}

#[test]
fn a_blocked_lane_is_not_claimed_until_it_is_unblocked() {
    let mut lanes = lanes(&[("bad", 1, 1), ("good", 1, 1)]);
    let window = lanes.select_lanes(64, unlimited);
    let bad = lane("bad-0", "bad");
    assert!(lanes.block(&bad) && !lanes.block(&bad), "said once");

    // The answer of a claim that was on its way, and signals, change nothing.
    lanes.on_claim_reply(&window.lanes, &[head(0), head(0)], &[], 0, true);
    assert!(lanes.on_due_signal(&bad, 0));
    assert_eq!(queues_of(&lanes.select_lanes(64, unlimited)), ["good-0"]);

    lanes.unblock(&bad);
    assert_eq!(queues_of(&lanes.select_lanes(64, unlimited)), ["bad-0"]);
}

#[test]
fn a_head_signal_moves_the_check_to_the_next_job() {
    let mut lanes = lanes(&[("k", 2, 1)]);
    assert_eq!(check_all(&mut lanes, |_| head(500)), 2);

    lanes.on_head_signal(&lane("k-0", "k"), Some(800));
    lanes.on_head_signal(&lane("k-1", "k"), None);
    lanes.on_head_signal(&lane("k-2", "k"), Some(1));
    assert_eq!(
        lanes.next_check_ms(),
        Some(800),
        "and of a lane that is not known it makes nothing"
    );

    assert!(
        lanes.on_due_signal(&lane("k-1", "k"), 600),
        "a new job after that"
    );
    assert_eq!(lanes.next_check_ms(), Some(600));

    lanes.mark_due_lanes(600, true);
    lanes.on_head_signal(&lane("k-1", "k"), None);
    assert!(
        !lanes.has_due() && lanes.select_lanes(64, unlimited).lanes.is_empty(),
        "also when it was about to look"
    );

    assert!(lanes.on_due_signal(&lane("k-1", "k"), 700));
    lanes.mark_due_lanes(700, true);
    let window = lanes.select_lanes(64, unlimited);
    lanes.on_head_signal(&lane("k-1", "k"), None);
    lanes.on_claim_reply(&window.lanes, &[head(900)], &[], 0, true);
    assert_eq!(lanes.next_check_ms(), Some(800), "its own look is newer");
}

#[test]
fn the_kind_with_the_fewest_slots_for_its_weight_comes_first() {
    let mut lanes = lanes(&[("a", 1, 50), ("b", 1, 100), ("c", 1, 1)]);
    let mut held = HeldSlots::default();
    for kind in ["a", "a", "b", "b", "b", "c"] {
        held.add(&name(kind), &name("q"));
    }

    let mut window = lanes.select_lanes(64, unlimited);
    lanes.sort_by_held_slots(&mut window.lanes, &held);
    assert_eq!(queues_of(&window), ["b-0", "a-0", "c-0"]);
}
