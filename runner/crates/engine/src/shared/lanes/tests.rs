use hourhand_core::job::{Job, NewJob};
use hourhand_core::names::JobId;
use hourhand_store::{Lease, SessionId};

use super::*;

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
fn lanes(kinds: &[(&str, usize, u32)]) -> Lanes {
    let mut lanes = Lanes::default();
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
        weights.get(kind).map(|weight| Terms {
            max_attempts: 5,
            attempts_cap: None,
            weight: *weight,
            fleet: None,
        })
    };

    lanes.renew(kinds.iter().flat_map(lanes_of_kind), settings_for, false);
    lanes
}

fn free(_: &Name) -> Option<u32> {
    None
}

fn kinds_of(window: &[LaneClaim]) -> BTreeSet<&str> {
    window
        .iter()
        .map(|claim| claim.lane.kind.as_str())
        .collect()
}

fn queues_of(window: &Window) -> Vec<&str> {
    window
        .lanes
        .iter()
        .map(|claim| claim.lane.queue.as_str())
        .collect()
}

fn head(due_ms: u64) -> LaneHead {
    LaneHead {
        due_ms: Some(due_ms),
        suspect_ms: None,
    }
}

/// Checks all lanes that need it. `head` supplies the store's reply for each.
fn look(lanes: &mut Lanes, head: impl Fn(&Lane) -> LaneHead) -> usize {
    let mut checked = 0;
    loop {
        let window = lanes.window(64, free);
        if window.lanes.is_empty() {
            return checked;
        }

        checked += window.lanes.len();
        let heads: Vec<LaneHead> = window.lanes.iter().map(|claim| head(&claim.lane)).collect();
        lanes.looked(&window.lanes, &heads, &[], 0, true);
    }
}

#[test]
fn a_lane_is_looked_at_once_and_then_when_something_falls_due_or_is_heard_of() {
    let mut lanes = lanes(&[("k", 1_000, 1)]);
    let later = lane("k-7", "k");
    assert_eq!(
        look(&mut lanes, |lane| if *lane == later {
            head(500)
        } else {
            LaneHead::default()
        }),
        1_000
    );
    assert_eq!(
        (lanes.next_ms(), lanes.has_due(), lanes.are_empty()),
        (Some(500), false, false)
    );

    lanes.ripen(499, true);
    assert!(lanes.window(64, free).lanes.is_empty());

    assert!(lanes.signalled(&lane("k-9", "k"), 300));
    assert!(
        lanes.signalled(&lane("new", "k"), 600),
        "a queue that nobody has listed"
    );
    assert!(
        !lanes.signalled(&lane("k-9", "other"), 300),
        "another kind must be learnt"
    );

    lanes.ripen(550, true);
    assert!(lanes.has_due());
    let window = lanes.window(64, free);
    assert_eq!(queues_of(&window), ["k-9", "k-7"], "the earlier one first");
    lanes.looked(&window.lanes, &[LaneHead::default(); 2], &[], 0, true);
    assert_eq!(lanes.next_ms(), Some(600));

    lanes.ripen(600, true);
    let window = lanes.window(64, free);
    lanes.looked(&window.lanes, &[LaneHead::default()], &[], 0, true);
    assert!(lanes.are_empty());
}

#[test]
fn a_signal_that_comes_while_a_claim_is_on_its_way_counts() {
    let mut lanes = lanes(&[("k", 1, 1)]);
    let window = lanes.window(64, free);
    assert!(lanes.signalled(&window.lanes[0].lane, 700));
    assert!(lanes.signalled(&window.lanes[0].lane, 900));
    lanes.looked(&window.lanes, &[LaneHead::default()], &[], 0, true);
    assert_eq!(lanes.next_ms(), Some(700));

    lanes.ripen(700, true);
    let window = lanes.window(64, free);
    lanes.not_looked(&window.lanes);
    assert_eq!(
        lanes.window(64, free).lanes.len(),
        1,
        "a claim without an answer is made again"
    );
}

#[test]
fn more_lanes_than_fit_take_turns() {
    let mut lanes = lanes(&[("k", 150, 1)]);
    look(&mut lanes, |_| head(1));

    let mut seen = BTreeSet::new();
    for _ in 0..3 {
        lanes.ripen(1, true);
        let window = lanes.window(64, free);
        seen.extend(
            window
                .lanes
                .iter()
                .map(|claim| claim.lane.queue.to_string()),
        );
        lanes.looked(&window.lanes, &[head(1); 64], &[], 1, true);
    }
    assert_eq!(seen.len(), 150, "all of them, although each has more");
}

#[test]
fn a_kind_in_many_queues_leaves_room_for_the_others_in_every_first_window() {
    let mut lanes = lanes(&[("many", 500, 1), ("one", 1, 1), ("other", 1, 1)]);

    let mut seen = BTreeSet::new();
    for _ in 0..17 {
        lanes.ripen(1, true);
        let window = lanes.window(64, free);
        assert_eq!(kinds_of(&window.lanes).len(), 3);
        seen.extend(
            window
                .lanes
                .iter()
                .map(|claim| claim.lane.queue.to_string()),
        );
        lanes.looked(&window.lanes, &[head(1); 64], &[], 1, true);
    }
    assert_eq!(seen.len(), 502, "every queue had its turn");
}

#[test]
fn what_a_heartbeat_finds_and_nobody_knows_is_looked_at() {
    let mut lanes = lanes(&[("k", 100, 1)]);
    look(&mut lanes, |_| head(5_000));

    let first = lanes.watch_next();
    let second = lanes.watch_next();
    let again = lanes.watch_next();
    assert_eq!(
        (first.len(), second.len(), again == first),
        (64, 36, true),
        "in turns"
    );

    lanes.watched(&first, 5_000);
    assert!(lanes.window(64, free).lanes.is_empty(), "as expected");

    lanes.watched(&second, 4_999);
    assert_eq!(lanes.window(64, free).lanes.len(), 36, "a signal was lost");
}

#[test]
fn suspects_wait_for_the_one_in_the_hand_and_nobody_else_does() {
    let mut lanes = lanes(&[("k", 1, 1)]);
    let window = lanes.window(64, free);
    let both = LaneHead {
        due_ms: Some(800),
        suspect_ms: Some(1),
    };
    lanes.looked(&window.lanes, &[both], &[], 0, false);
    assert_eq!((lanes.has_suspects(), lanes.next_ms()), (true, Some(800)));

    lanes.ripen(10, false);
    assert!(!lanes.has_due());
    lanes.ripen(10, true);
    assert!(lanes.has_due());

    let window = lanes.window(64, free);
    lanes.looked(&window.lanes, &[both], &[], 0, true);
    assert_eq!((lanes.has_suspects(), lanes.next_ms()), (false, Some(1)));
}

#[test]
fn a_kind_of_which_no_more_may_start_is_held_back_and_the_others_are_not() {
    let mut lanes = lanes(&[("bounded", 2, 1), ("free", 1, 1)]);
    let max_jobs = |room: u32| move |kind: &Name| (kind.as_str() == "bounded").then_some(room);

    let window = lanes.window(64, max_jobs(0));
    assert_eq!(
        (kinds_of(&window.lanes), window.held_back),
        (BTreeSet::from(["free"]), true)
    );

    let window = lanes.window(64, max_jobs(3));
    assert_eq!((window.lanes.len(), window.held_back), (2, false));
    assert!(window.lanes.iter().all(|claim| claim.kind_max == Some(3)));
}

#[test]
fn lanes_that_are_learnt_again_keep_what_is_known_of_them() {
    let mut lanes = lanes(&[("k", 3, 1), ("gone", 1, 1)]);
    look(&mut lanes, |lane| {
        if lane.queue.as_str() == "k-1" {
            head(9)
        } else {
            LaneHead::default()
        }
    });

    let terms = |kind: &Name| {
        (kind.as_str() == "k").then_some(Terms {
            max_attempts: 5,
            attempts_cap: None,
            weight: 1,
            fleet: None,
        })
    };
    let listed = [lane("k-0", "k"), lane("k-9", "k"), lane("gone-0", "gone")];

    lanes.renew(listed.clone().into_iter(), terms, false);
    assert_eq!(
        lanes.next_ms(),
        Some(9),
        "a lane with a job stays, listed or not"
    );
    assert_eq!(
        queues_of(&lanes.window(64, free)),
        ["k-9"],
        "the new one is looked at"
    );

    lanes.renew(listed.into_iter(), terms, true);
    assert_eq!(lanes.next_ms(), None);
    assert_eq!(
        queues_of(&lanes.window(64, free)),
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
fn claims_of_a_single_job_keep_to_the_weights_and_idle_kinds_save_nothing_up() {
    let mut lanes = lanes(&[("idle", 1, 1), ("heavy", 1, 3), ("light", 1, 1)]);

    // Each claim brings one job of the first kind that has any.
    let mut claim = |busy: &[&str]| {
        for kind in busy {
            lanes.signalled(&lane(&format!("{kind}-0"), kind), 1);
        }
        lanes.ripen(1, true);
        let window = lanes.window(64, free).lanes;
        let first = window
            .iter()
            .find(|claim| busy.contains(&claim.lane.kind.as_str()))
            .expect("a busy one");
        lanes.served(&window, &[job_of(&first.lane)]);
        lanes.looked(&window, &[LaneHead::default(); 3], &[], 0, true);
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
        lanes.ripen(9, true);
        let window = lanes.window(64, free);
        // Each claim brings one job of the first lane, and more is due in all of them, since different times.
        let first = &window.lanes[0].lane;
        served.push(first.queue.to_string());
        let heads: Vec<LaneHead> = window
            .lanes
            .iter()
            .map(|claim| head(u64::from(claim.lane.queue.as_str() != "k-0") + 1))
            .collect();
        lanes.looked(&window.lanes, &heads, &[job_of(first)], 9, true);
    }
    assert_eq!(served, ["k-0", "k-1", "k-2", "k-0", "k-1", "k-2"]);
}

#[test]
fn a_signal_about_a_lane_that_nobody_has_looked_at_hides_nothing() {
    let mut lanes = lanes(&[("k", 1, 1)]);
    assert!(
        lanes.signalled(&lane("k-0", "k"), 60_000),
        "of one priority"
    );
    assert_eq!(
        queues_of(&lanes.window(64, free)),
        ["k-0"],
        "those of others may be due now"
    );
}

#[test]
fn a_backlog_hides_no_lost_signal() {
    let mut lanes = lanes(&[("k", 3, 1)]);
    look(&mut lanes, |_| LaneHead::default());
    lanes.signalled(&lane("k-0", "k"), 5);
    lanes.ripen(5, true);

    let watched = lanes.watch_next();
    assert_eq!(
        watched.len(),
        2,
        "what is known to be due need not be looked at"
    );

    lanes.watched(&watched, 7);
    assert_eq!(lanes.window(64, free).lanes.len(), 3);
}

#[test]
fn nothing_is_claimed_of_a_lane_whose_outcomes_are_refused_until_they_are_taken() {
    let mut lanes = lanes(&[("bad", 1, 1), ("good", 1, 1)]);
    let window = lanes.window(64, free);
    let bad = lane("bad-0", "bad");
    assert!(lanes.bar(&bad) && !lanes.bar(&bad), "said once");

    // The answer of a claim that was on its way, and signals, change nothing.
    lanes.looked(&window.lanes, &[head(0), head(0)], &[], 0, true);
    assert!(lanes.signalled(&bad, 0));
    assert_eq!(queues_of(&lanes.window(64, free)), ["good-0"]);

    lanes.unbar(&bad);
    assert_eq!(queues_of(&lanes.window(64, free)), ["bad-0"]);
}

#[test]
fn who_is_told_that_a_job_is_gone_looks_for_the_next_one() {
    let mut lanes = lanes(&[("k", 2, 1)]);
    assert_eq!(look(&mut lanes, |_| head(500)), 2);

    lanes.told(&lane("k-0", "k"), Some(800));
    lanes.told(&lane("k-1", "k"), None);
    lanes.told(&lane("k-2", "k"), Some(1));
    assert_eq!(
        lanes.next_ms(),
        Some(800),
        "and of a lane that is not known it makes nothing"
    );

    assert!(
        lanes.signalled(&lane("k-1", "k"), 600),
        "a new job after that"
    );
    assert_eq!(lanes.next_ms(), Some(600));

    lanes.ripen(600, true);
    lanes.told(&lane("k-1", "k"), None);
    assert!(
        !lanes.has_due() && lanes.window(64, free).lanes.is_empty(),
        "also when it was about to look"
    );

    assert!(lanes.signalled(&lane("k-1", "k"), 700));
    lanes.ripen(700, true);
    let window = lanes.window(64, free);
    lanes.told(&lane("k-1", "k"), None);
    lanes.looked(&window.lanes, &[head(900)], &[], 0, true);
    assert_eq!(lanes.next_ms(), Some(800), "its own look is newer");
}
