//! Deep claims from backlogs of short jobs.

use hourhand_core::job::Priority;

use super::backlogs::backlogs;
use super::*;
use crate::shared::lanes::backlogs::JOBS_PER_TURN;

const FREE_SLOTS: usize = 64;

/// A runner whose lanes never run out of jobs.
struct BusyRunner {
    scheduler: LaneScheduler,
    held: HeldSlots,
    slow_kinds: Vec<&'static str>,
    /// The lanes in which jobs of high priority wait for later.
    with_high_jobs: Vec<Lane>,
    max_jobs: fn(&Name) -> Option<u32>,
}

impl BusyRunner {
    fn new(kinds: usize, queues: usize) -> Self {
        Self {
            scheduler: backlogs(kinds, queues, 1),
            held: HeldSlots::default(),
            slow_kinds: Vec::new(),
            with_high_jobs: Vec::new(),
            max_jobs: unlimited,
        }
    }

    /// Makes a claim, in which each lane delivers its quota.
    fn claim(&mut self) -> Vec<LaneClaimRequest> {
        let Self {
            scheduler, held, ..
        } = self;
        let woken = scheduler.wake_backlogs(FREE_SLOTS, held, self.max_jobs);
        let mut claims = scheduler.select_lanes(64, self.max_jobs).lanes;
        scheduler.sort_by_held_slots(&mut claims, held);
        scheduler.assign_quotas(&mut claims, FREE_SLOTS, held, &woken);

        let mut jobs = Vec::new();
        let mut heads = Vec::new();
        for claim in &claims {
            jobs.extend((0..claim.quota).map(|_| job_of(&claim.lane)));
            heads.push(LaneNextDue {
                may_have_other_priorities: self.with_high_jobs.contains(&claim.lane),
                ..head(1)
            });
        }

        scheduler.count_claimed_jobs(&jobs);
        scheduler.count_short_jobs(&jobs, |kind| !self.slow_kinds.contains(&kind.as_str()));
        scheduler.on_claim_reply(&claims, &heads, &jobs, 1, true);
        claims
    }

    /// Claims until each lane has had the chance to rest.
    fn settled(mut self) -> Self {
        self.jobs_by_lane(3 * self.scheduler.all_lanes.len() * JOBS_PER_TURN / FREE_SLOTS + 3);
        self
    }

    fn jobs_by_lane(&mut self, claims: usize) -> BTreeMap<Lane, u32> {
        let mut jobs = BTreeMap::new();
        for claim in (0..claims).flat_map(|_| self.claim()) {
            *jobs.entry(claim.lane).or_default() += claim.quota;
        }
        jobs
    }

    fn quota_in_next_claim(&mut self, lane: &Lane) -> Option<u32> {
        let claims = self.claim();
        claims
            .iter()
            .find(|claim| claim.lane == *lane)
            .map(|claim| claim.quota)
    }
}

#[test]
fn backlogs_of_short_jobs_are_claimed_from_few_lanes_and_evenly_over_time() {
    for (kinds, queues) in [(300, 1), (1, 300), (30, 10), (2, 150)] {
        let mut runner = BusyRunner::new(kinds, queues).settled();
        assert_eq!(runner.claim().len(), FREE_SLOTS / JOBS_PER_TURN);
        assert!(runner.scheduler.has_due() && !runner.scheduler.are_empty());
        assert_eq!(runner.scheduler.claimable_kinds().count(), kinds);

        let jobs = runner.jobs_by_lane(2 * 300 * JOBS_PER_TURN / FREE_SLOTS);
        assert_eq!(jobs.len(), 300);
        assert!(
            jobs.values()
                .all(|jobs| *jobs as usize == 2 * JOBS_PER_TURN),
            "{jobs:?}"
        );
    }
}

#[test]
fn slow_jobs_are_not_claimed_deeply_and_get_only_their_share() {
    let mut runner = BusyRunner::new(300, 1);
    runner.slow_kinds = vec!["k1", "k2"];
    let mut runner = runner.settled();

    for _ in 0..100 {
        assert_eq!(runner.quota_in_next_claim(&lane("k1-0", "k1")), Some(1));
    }
}

#[test]
fn a_lane_that_has_just_become_due_gets_into_each_claim_until_it_has_had_a_whole_turn() {
    let mut runner = BusyRunner::new(300, 1).settled();
    let login = lane("k7-0", "k7");
    runner.scheduler.on_head_signal(&login, None);

    runner.scheduler.on_due_signal(&login, 1);
    runner.scheduler.mark_due_lanes(1, true);
    for _ in 0..JOBS_PER_TURN {
        assert_eq!(runner.quota_in_next_claim(&login), Some(1));
    }
    assert_eq!(runner.scheduler.state(&login), Some(LaneDueState::Resting));
}

#[test]
fn a_signal_wakes_a_lane_and_it_stays_awake_while_it_has_jobs_of_other_priorities() {
    let mut runner = BusyRunner::new(300, 1).settled();
    let urgent = runner.claim().remove(0).lane;
    assert_eq!(runner.quota_in_next_claim(&urgent), None);

    runner.with_high_jobs = vec![urgent.clone()];
    runner.scheduler.on_due_signal(&urgent, 60_000);
    for _ in 0..10 {
        assert!(runner.quota_in_next_claim(&urgent).is_some());
    }

    runner.with_high_jobs.clear();
    runner.claim();
    assert_eq!(runner.scheduler.state(&urgent), Some(LaneDueState::Resting));
}

#[test]
fn a_lane_whose_jobs_begin_to_hang_gets_no_further_turn() {
    for (kinds, queues) in [(30, 1), (1, 30)] {
        let mut runner = BusyRunner::new(kinds, queues).settled();
        let hanging = lane("k0-0", "k0");

        // One long job changes little.
        runner.held.add(&hanging.kind, &hanging.queue);
        assert!(runner.jobs_by_lane(8)[&hanging] as usize >= JOBS_PER_TURN - 1);

        for _ in 1..JOBS_PER_TURN {
            runner.held.add(&hanging.kind, &hanging.queue);
        }
        assert!(!runner.jobs_by_lane(50).contains_key(&hanging));
    }
}

#[test]
fn kinds_at_their_limits_leave_no_slot_unused() {
    let mut runner = BusyRunner::new(300, 1).settled();
    runner.max_jobs = |kind| Some(if kind.as_str().ends_with('0') { 4 } else { 0 });

    for _ in 0..20 {
        assert_eq!(
            runner.jobs_by_lane(1).values().sum::<u32>() as usize,
            FREE_SLOTS
        );
    }
}

#[test]
fn low_jobs_wait_only_for_resting_lanes_that_may_start() {
    let mut runner = BusyRunner::new(10, 3).settled();
    let scheduler = &mut runner.scheduler;

    scheduler.wake_backlogs(FREE_SLOTS, &runner.held, unlimited);
    assert_eq!(scheduler.lowest_claimable_priority(), Priority::Normal);

    scheduler.wake_backlogs(FREE_SLOTS, &runner.held, |_| Some(0));
    assert_eq!(scheduler.lowest_claimable_priority(), Priority::Low);
}

#[test]
fn no_lane_rests_beside_the_backlog_of_a_kind_with_a_weight() {
    let runner = BusyRunner {
        scheduler: backlogs(20, 1, 5),
        ..BusyRunner::new(1, 1)
    };
    assert_eq!(runner.settled().claim().len(), 20);
}

#[test]
fn a_woken_lane_that_gets_no_job_keeps_its_turn() {
    let mut runner = BusyRunner::new(1, 2).settled();
    let scheduler = &mut runner.scheduler;

    scheduler.wake_backlogs(1, &runner.held, unlimited);
    let claims = scheduler.select_lanes(64, unlimited).lanes;
    scheduler.on_claim_reply(&claims, &[head(1)], &[], 1, true);
    assert_eq!(scheduler.state(&claims[0].lane), Some(LaneDueState::Due));
}
