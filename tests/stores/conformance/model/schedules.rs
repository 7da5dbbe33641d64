//! The model's schedules: records with versions, and the jobs that a change adds and withdraws.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::names::Name;
use hourhand_store::{ScheduleChange, ScheduleChangeOutcome, StoredSchedule};

use super::coverage::StoreRule;
use super::enqueue::first_due;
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
            let name = &change.name;
            let expected = self.change_slots(change, now);
            ensure!(
                *reply == expected,
                "the change of {name} is {reply:?}, expected {expected:?}"
            );

            if expected == ScheduleChangeOutcome::Done {
                self.write_schedule(change, listed.get(name))?;
            }
        }

        ensure!(
            listed == self.schedules,
            "the schedules are {listed:?}, expected {:?}",
            self.schedules
        );
        Ok(())
    }

    /// Stores or deletes a schedule. The store chooses the new version, so that comes from `listed`.
    fn write_schedule(
        &mut self,
        change: &ScheduleChange,
        listed: Option<&StoredSchedule>,
    ) -> Result<()> {
        let name = &change.name;
        let Some(content) = &change.becomes else {
            self.schedules.remove(name);
            return Ok(());
        };

        let listed = listed.with_context(|| format!("{name} is not listed"))?;
        let version = listed.version;
        ensure!(
            version > change.version,
            "version {version} came after {}",
            change.version
        );

        let schedule = StoredSchedule {
            name: name.clone(),
            version,
            wake_ms: content.wake_ms,
            record: content.record.clone(),
        };
        self.schedules.insert(name.clone(), schedule);
        Ok(())
    }

    /// Withdraws and adds the jobs of a change, all or none.
    fn change_slots(&mut self, change: &ScheduleChange, now: TimeWindow) -> ScheduleChangeOutcome {
        let version = self
            .schedules
            .get(&change.name)
            .map_or(0, |schedule| schedule.version);
        let is_too_late = change
            .before_ms
            .is_some_and(|ms| now.reached(ms) == Some(true));
        if version != change.version || is_too_late {
            self.coverage.add(StoreRule::ScheduleIsStale);
            return ScheduleChangeOutcome::Stale;
        }

        let mut withdrawn: Vec<JobKey> = Vec::new();
        let mut is_prefetched = false;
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
                self.create(job, id, first_due(job, now), now);
                self.coverage.add(StoreRule::SlotIsAdded);
            }
        }
        ScheduleChangeOutcome::Done
    }
}
