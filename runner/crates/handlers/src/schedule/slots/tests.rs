//! Which slots run, whatever happens to the runners: a small store and its jobs, without a clock.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_store::{ScheduleChange, StoredSchedule};

use super::*;
use crate::schedule::{
    MissedSlotPolicy, OverlapPolicy, ScheduleFileDeclaration, ScheduleOrigin, ScheduleSlot,
    ScheduleSlotJobState,
};

const START: u64 = 1_790_000_000_000;

fn schedule(cron: &str, missed: MissedSlotPolicy) -> Schedule {
    let kind = Name::new("report").expect("a name");
    Schedule {
        cron: cron.to_owned(),
        tz: "UTC".to_owned(),
        queue: kind.clone(),
        kind,
        payload: String::new(),
        missed,
        overlap: OverlapPolicy::Allow,
        jitter_ms: 0,
        until_ms: None,
        scope: None,
        job: crate::schedule::ScheduledJobSettings::default(),
    }
}

/// One schedule in a store, and the jobs of its slots.
struct FakeScheduleStore {
    stored: StoredSchedule,
    waiting: BTreeSet<u64>,
    ran: Vec<u64>,
    away: Option<FleetDowntime>,
}

impl FakeScheduleStore {
    fn new(schedule: Schedule) -> Self {
        let name = Name::new("nightly").expect("a name");
        let record =
            ScheduleRecord::new(schedule, ScheduleOrigin::Added { by: String::new() }, START);
        let change = record.advance(&name, 0, START, None).expect("known");

        let stored = StoredSchedule {
            name,
            version: 0,
            wake_ms: None,
            record: String::new(),
        };
        let mut store = Self {
            stored,
            waiting: BTreeSet::new(),
            ran: Vec::new(),
            away: None,
        };
        store.apply(change);
        store
    }

    fn record(&self) -> ScheduleRecord {
        ScheduleRecord::from_stored(&self.stored).expect("readable")
    }

    fn apply(&mut self, change: ScheduleChange) {
        let slot_of = |id: &hourhand_core::names::JobId| {
            let (_, time) = id.as_str().split_once('@').expect("a slot");
            hourhand_util::units::parse_timestamp_ms(time).expect("a time")
        };

        for (_, id) in &change.withdrawn {
            self.waiting.remove(&slot_of(id));
        }
        for job in &change.jobs {
            let slot =
                ScheduleSlot::from_job(job.id.as_ref().expect("an id"), &job.meta).expect("a slot");
            assert!(
                self.waiting.insert(slot.slot_ms),
                "a second job of one slot"
            );
            assert!(!self.ran.contains(&slot.slot_ms), "a slot that has run");
        }
        let text = change.becomes.expect("it stays");

        self.stored.wake_ms = text.wake_ms;
        self.stored.record = text.record;
        self.stored.version += 1;
    }

    /// Simulates a runner at this time: updates the schedule and runs due jobs, in either order.
    fn tick(&mut self, now: u64, updates_first: bool) {
        if updates_first {
            self.update_schedule_if_due(now);
            self.run_due_jobs(now);
        } else {
            self.run_due_jobs(now);
            self.update_schedule_if_due(now);
        }
    }

    fn update_schedule_if_due(&mut self, now: u64) {
        if self.stored.wake_ms.is_some_and(|wake| wake <= now) {
            let change = self.record().advance(&self.stored.name, 1, now, self.away);
            self.apply(change.expect("known"));
        }
    }

    fn run_due_jobs(&mut self, now: u64) {
        let record = self.record();
        for slot in self.waiting.clone().range(..=now) {
            self.waiting.remove(slot);

            let is_missed = self
                .away
                .is_some_and(|away| !record.missed_slots(&self.stored, &[*slot], away).is_empty());
            if !is_missed {
                self.ran.push(*slot);
            }
        }
    }

    fn run_seconds(&self) -> Vec<u64> {
        let mut ran: Vec<u64> = self.ran.iter().map(|slot| (slot - START) / 1_000).collect();
        ran.sort_unstable();
        ran
    }
}

#[test]
fn each_slot_runs_once_and_missed_ones_as_the_schedule_says() {
    let is_full = std::env::var_os("HOURHAND_TEST_FULL").is_some();
    // The seconds from slot to slot, and the seconds with runners before and after two weeks without.
    for (cron, interval, alive) in [
        ("* * * * * *", 1, 120),
        ("@every 5s", 5, 120),
        ("* * * * *", 60, 180),
        ("@every 7m", 420, 660),
    ] {
        let alive: u64 = if is_full { 3_600 } else { alive };
        for missed in [
            MissedSlotPolicy::Skip,
            MissedSlotPolicy::Once,
            MissedSlotPolicy::All,
        ] {
            for updates_first in [true, false] {
                let mut store = FakeScheduleStore::new(schedule(cron, missed));
                let outage_start = alive;
                let outage_end = outage_start + 14 * 86_400;
                let end = outage_end + alive;
                let tick_ms = |second: u64| START + second * 1_000 + 20;

                for second in 0..=outage_start {
                    store.tick(tick_ms(second), updates_first);
                }
                store.away = Some(FleetDowntime {
                    from_ms: tick_ms(outage_start),
                    to_ms: tick_ms(outage_end),
                });
                for second in outage_end..=end {
                    store.tick(tick_ms(second), updates_first);
                }

                let first = START / 1_000 % interval;
                let is_slot =
                    |second: &u64| (second + first).is_multiple_of(interval) && *second > 0;
                let newest_first: Vec<u64> = (outage_start + 1..=outage_end)
                    .rev()
                    .filter(is_slot)
                    .take(missed.catch_up_max())
                    .collect();
                let expected: Vec<u64> = (1..=outage_start)
                    .filter(is_slot)
                    .chain(newest_first.into_iter().rev())
                    .chain((outage_end + 1..=end).filter(is_slot))
                    .collect();
                assert_eq!(
                    store.run_seconds(),
                    expected,
                    "{cron} {missed:?} {updates_first}"
                );
            }
        }
    }
}

#[test]
fn change_after_an_outage_still_catches_up_missed_slots() {
    for (missed, expected) in [
        (MissedSlotPolicy::Skip, vec![5]),
        (MissedSlotPolicy::Once, vec![5, 30]),
        (MissedSlotPolicy::All, vec![5, 10, 15, 20, 25, 30]),
    ] {
        for away_is_known in [true, false] {
            let mut store = FakeScheduleStore::new(schedule("@every 5s", missed));
            (0..=8).for_each(|second| store.tick(START + second * 1_000, true));

            let now = START + 33_000;
            let away = FleetDowntime {
                from_ms: START + 8_000,
                to_ms: now,
            };
            let record = store.record();
            let other = Schedule {
                payload: "2".to_owned(),
                ..record.schedule.clone()
            };
            let new = ScheduleRecord {
                schedule: other,
                ..record.clone()
            };
            let known = away_is_known.then_some(away);
            store.apply(
                record
                    .change_to(new, &store.stored, now, known)
                    .expect("known"),
            );

            store.away = Some(away);
            store.tick(now, true);
            assert_eq!(store.run_seconds(), expected, "{missed:?} {away_is_known}");
        }
    }
}

#[test]
fn missed_applies_to_a_schedule_that_moves_to_another_file() {
    use MissedSlotPolicy::{All, Once, Skip};
    const DAY_S: u64 = 86_400;
    let dropped_ms = START + 3_000;
    let origin = |file: &str| {
        ScheduleOrigin::Declared(ScheduleFileDeclaration {
            file: file.to_owned(),
            kinds: Vec::new(),
            runner: "r".to_owned(),
            upheld: Vec::new(),
            left_ms: None,
            dropped_ms: None,
        })
    };

    for (missed, file, back_s, expected) in [
        (All, "b", 9, &[2, 4, 6, 8, 10][..]),
        (Once, "b", 9, &[2, 8, 10]),
        (Skip, "b", 9, &[2, 10]),
        (Skip, "b", 7, &[2, 4, 6, 8]),
        (All, "b", DAY_S + 9, &[2, DAY_S + 10]),
        (All, "a", 9, &[2, 10]),
    ] {
        let every_two = schedule("@every 2s", missed);
        let mut store = FakeScheduleStore::new(every_two.clone());
        store.tick(dropped_ms, true);
        let declared = ScheduleRecord {
            origin: origin("a"),
            ..store.record()
        };
        store.apply(declared.drop_from_files(&store.stored, dropped_ms));

        let back_ms = START + back_s * 1_000;
        let new = ScheduleRecord::new(every_two, origin(file), back_ms);
        let change = new.return_to_files(&store.record(), &store.stored, back_ms);
        store.apply(change.expect("known"));
        store.tick(back_ms + 1_000, true);
        assert_eq!(
            store.run_seconds(),
            expected,
            "{missed:?}, {file} at {back_s}"
        );
    }
}

#[test]
fn a_schedule_of_minutes_has_one_job_that_waits() {
    let mut store = FakeScheduleStore::new(schedule("* * * * *", MissedSlotPolicy::Once));
    for second in 0..3_600 {
        store.tick(START + second * 1_000 + 500, true);
        assert_eq!(store.waiting.len(), 1, "{second}");
    }
    assert_eq!(store.ran.len(), 60);
}

#[test]
fn no_slot_runs_after_until() {
    let ends = Schedule {
        until_ms: Some(START + 3_000),
        ..schedule("* * * * * *", MissedSlotPolicy::Once)
    };
    let mut store = FakeScheduleStore::new(ends);
    (0..100).for_each(|second| store.tick(START + second * 1_000, true));
    assert_eq!(
        (store.run_seconds(), store.stored.wake_ms),
        (vec![1, 2, 3], None)
    );
}

#[test]
fn a_single_time_runs_once() {
    let mut store = FakeScheduleStore::new(schedule("2026-12-31 18:00", MissedSlotPolicy::Once));
    let slot = store.waiting.first().copied().expect("a slot");
    store.tick(slot + 5, true);
    store.tick(slot + 5_000_000, true);
    assert_eq!((store.ran.len(), store.stored.wake_ms), (1, None));
}

#[test]
fn change_pause_resume_and_removal_update_the_waiting_jobs() {
    let mut store = FakeScheduleStore::new(schedule("@every 60s", MissedSlotPolicy::Once));
    let record = store.record();
    let now = START + 1_000;
    let new = ScheduleRecord {
        schedule: schedule("@every 7m", MissedSlotPolicy::Once),
        ..record.clone()
    };
    store.apply(
        record
            .change_to(new, &store.stored, now, None)
            .expect("known"),
    );
    assert!(store.waiting.iter().all(|slot| slot % 420_000 == 0) && store.waiting.len() == 1);

    let record = store.record();
    let paused = ScheduleRecord {
        paused: true,
        ..record.clone()
    };
    store.apply(
        record
            .change_to(paused, &store.stored, now, None)
            .expect("known"),
    );
    assert_eq!((store.waiting.len(), store.stored.wake_ms), (0, None));

    let record = store.record();
    let resumed = ScheduleRecord {
        paused: false,
        ..record.clone()
    };
    let later = now + 86_400_000;
    store.apply(
        record
            .change_to(resumed, &store.stored, later, None)
            .expect("known"),
    );
    assert!(
        store.waiting.len() == 1 && store.waiting.iter().all(|slot| *slot > later),
        "nothing is made up"
    );

    store.apply(ScheduleChange {
        becomes: store.record().record_only_change(&store.stored).becomes,
        ..store.record().remove(&store.stored, later)
    });
    assert_eq!(store.waiting.len(), 0);
}

#[test]
fn a_clock_that_is_set_back_runs_no_slot_again_unless_by_more_than_a_day() {
    for (back_s, first_s) in [(30, 360), (200, 360), (2 * 86_400, 0)] {
        let mut store = FakeScheduleStore::new(schedule("@every 10s", MissedSlotPolicy::Once));
        (0..=355).for_each(|second| store.tick(START + second * 1_000, true));

        let now = START + 355_000 - back_s * 1_000;
        let record = store.record();
        store.apply(
            record
                .change_to(record.clone(), &store.stored, now, None)
                .expect("known"),
        );

        let expected = if first_s == 0 {
            now + 5_000
        } else {
            START + first_s * 1_000
        };
        assert_eq!(store.waiting.first(), Some(&expected), "{back_s} s back");
    }
}

#[test]
fn few_jobs_wait_however_long_none_can_start_if_they_must_not_overlap() {
    for (cron, max_waiting) in [("@every 1s", 18), ("@every 1m", 4)] {
        let mut store = FakeScheduleStore::new(Schedule {
            overlap: OverlapPolicy::Skip,
            ..schedule(cron, MissedSlotPolicy::Skip)
        });
        let name = store.stored.name.clone();
        let oldest = store.waiting.first().copied();

        for now in (0..900).map(|second| START + second * 1_000) {
            if store.stored.wake_ms.is_some_and(|wake| wake <= now) {
                let waits = |slot: &u64| {
                    (
                        *slot,
                        ScheduleSlotJobState::Waiting {
                            due_ms: *slot,
                            deadline_ms: None,
                        },
                    )
                };
                let jobs: Vec<_> = store.waiting.iter().map(waits).collect();
                let record = store.record().with_job_states(&name, &jobs, now);
                let surplus = record.surplus_slots(&store.stored, now, None);
                store.waiting.retain(|slot| !surplus.contains(slot));
                let cancelled: Vec<_> = surplus
                    .iter()
                    .map(|slot| (*slot, ScheduleSlotJobState::Gone))
                    .collect();
                store.apply(
                    record
                        .with_job_states(&name, &cancelled, now)
                        .advance(&name, 1, now, None)
                        .expect("known"),
                );
            }

            assert!(
                store.waiting.len() <= max_waiting,
                "{cron}: {:?}",
                store.waiting
            );
            assert_eq!(store.waiting.first().copied(), oldest, "{cron}");
        }
    }
}

#[test]
fn jitter_moves_no_job_beyond_until() {
    let name = Name::new("nightly").expect("a name");
    let endless = Schedule {
        jitter_ms: 30_000,
        ..schedule("@every 1s", MissedSlotPolicy::All)
    };
    let ending = Schedule {
        until_ms: Some(START + 1),
        ..endless.clone()
    };

    assert!(endless.due_ms(&name, START) > START + 1);
    assert_eq!(ending.due_ms(&name, START), START + 1);
}

#[test]
fn with_jitter_a_slot_is_missed_by_its_due_time() {
    let jittery = Schedule {
        jitter_ms: 30_000,
        ..schedule("@every 2s", MissedSlotPolicy::Skip)
    };
    let mut store = FakeScheduleStore::new(jittery.clone());
    let away = FleetDowntime {
        from_ms: START + 1_000,
        to_ms: START + 60_000,
    };
    let name = store.stored.name.clone();

    store.apply(
        store
            .record()
            .advance(&name, 1, away.to_ms, Some(away))
            .expect("known"),
    );
    let missed =
        store
            .record()
            .missed_slots(&store.stored, &Vec::from_iter(store.waiting.clone()), away);
    for slot in (1..=30).map(|step| START + step * 2_000) {
        let runs = store.waiting.contains(&slot) && !missed.contains(&slot);
        assert_eq!(runs, jittery.due_ms(&name, slot) > away.to_ms, "{slot}");
    }

    let due_ms = jittery.due_ms(&name, START);
    let at_due_time = FleetDowntime {
        from_ms: due_ms - 1,
        to_ms: due_ms,
    };
    assert_eq!(
        store
            .record()
            .missed_slots(&store.stored, &[START], at_due_time),
        [START]
    );
}
