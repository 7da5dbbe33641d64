//! The model's schedules: records with versions, and the jobs that a change adds and withdraws.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::names::Name;
use hourhand_store::{ScheduleChange, ScheduleChangeOutcome, StoredSchedule};

use super::coverage::StoreRule;
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

impl StoreModel {
    /// `listed` has all schedules, as they were a moment later.
    pub(super) fn change_schedules(
        &mut self,
        changes: &[ScheduleChange],
        replies: &[ScheduleChangeOutcome],
        listed: &[StoredSchedule],
        now: TimeWindow,
    ) -> Result<()> {
        ensure!(
            replies.len() == changes.len(),
            "{} answers to {} changes",
            replies.len(),
            changes.len()
        );
        let listed: BTreeMap<Name, StoredSchedule> = listed
            .iter()
            .map(|schedule| (schedule.name.clone(), schedule.clone()))
            .collect();
        for (change, reply) in changes.iter().zip(replies) {
            let (name, expected) = (&change.name, self.change_slots(change, now));
            ensure!(
                *reply == expected,
                "the change of {name} is {reply:?}, expected {expected:?}"
            );
            match (&change.becomes, expected) {
                (None, ScheduleChangeOutcome::Done) => drop(self.schedules.remove(name)),
                (Some(text), ScheduleChangeOutcome::Done) => {
                    let version = listed
                        .get(name)
                        .with_context(|| format!("{name} is not listed"))?
                        .version;
                    ensure!(
                        version > change.version,
                        "version {version} came after {}",
                        change.version
                    );
                    let (wake_ms, record) = (text.wake_ms, text.record.clone());
                    let schedule = StoredSchedule {
                        name: name.clone(),
                        version,
                        wake_ms,
                        record,
                    };
                    self.schedules.insert(name.clone(), schedule);
                }
                _ => {}
            }
        }
        ensure!(
            listed == self.schedules,
            "the schedules are {listed:?}, expected {:?}",
            self.schedules
        );
        Ok(())
    }

    /// Withdraws and adds the jobs of a change, all or none.
    fn change_slots(&mut self, change: &ScheduleChange, now: TimeWindow) -> ScheduleChangeOutcome {
        let version = self
            .schedules
            .get(&change.name)
            .map_or(0, |schedule| schedule.version);
        if version != change.version
            || change
                .before_ms
                .is_some_and(|ms| now.reached(ms) == Some(true))
        {
            self.coverage.add(StoreRule::ScheduleIsStale);
            return ScheduleChangeOutcome::Stale;
        }
        let (mut withdrawn, mut is_prefetched): (Vec<JobKey>, bool) = (Vec::new(), false);
        for (lane, id) in &change.withdrawn {
            let key = (lane.queue.clone(), id.clone());
            let job = self.jobs.get_mut(&key);
            let Some(job) = job.filter(|job| job.job.kind == lane.kind && job.finished().is_none())
            else {
                continue;
            };
            if job.has_started(now) {
                self.coverage.add(StoreRule::StartedSlotStays);
            } else {
                is_prefetched |= job.recall();
                withdrawn.push(key);
            }
        }
        if is_prefetched {
            self.coverage.add(StoreRule::PrefetchedSlotIsRecalled);
            return ScheduleChangeOutcome::Held;
        }
        for key in withdrawn {
            self.remove_waiting(&key, now);
            self.coverage.add(StoreRule::SlotIsWithdrawn);
        }
        for job in &change.jobs {
            let Some(id) = &job.id else { continue };
            let old = self.jobs.get(&(job.queue.clone(), id.clone()));
            if old.is_none_or(|old| old.finished().is_some()) {
                self.create(job, id, super::enqueue::first_due(job, now), now);
                self.coverage.add(StoreRule::SlotIsAdded);
            }
        }
        ScheduleChangeOutcome::Done
    }
}
