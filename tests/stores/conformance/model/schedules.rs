//! The model's schedules: records with versions, and the jobs that a change adds and withdraws.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::names::Name;
use hourhand_store::{ScheduleChange, ScheduleChangeOutcome, StoredSchedule};

use super::hits::Rule;
use super::state::{Key, Model};
use super::window::Window;

impl Model {
    /// `listed` has all schedules, as they were a moment later.
    pub(super) fn change_schedules(
        &mut self,
        changes: &[ScheduleChange],
        answers: &[ScheduleChangeOutcome],
        listed: &[StoredSchedule],
        now: Window,
    ) -> Result<()> {
        ensure!(
            answers.len() == changes.len(),
            "{} answers to {} changes",
            answers.len(),
            changes.len()
        );
        let listed: BTreeMap<Name, StoredSchedule> = listed
            .iter()
            .map(|schedule| (schedule.name.clone(), schedule.clone()))
            .collect();
        for (change, answer) in changes.iter().zip(answers) {
            let (name, expected) = (&change.name, self.change_slots(change, now));
            ensure!(
                *answer == expected,
                "the change of {name} is {answer:?}, expected {expected:?}"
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
    fn change_slots(&mut self, change: &ScheduleChange, now: Window) -> ScheduleChangeOutcome {
        let version = self
            .schedules
            .get(&change.name)
            .map_or(0, |schedule| schedule.version);
        if version != change.version
            || change
                .before_ms
                .is_some_and(|ms| now.reached(ms) == Some(true))
        {
            self.hits.add(Rule::ScheduleIsStale);
            return ScheduleChangeOutcome::Stale;
        }
        let (mut withdrawn, mut is_held): (Vec<Key>, bool) = (Vec::new(), false);
        for (lane, id) in &change.withdrawn {
            let key = (lane.queue.clone(), id.clone());
            let job = self.jobs.get_mut(&key);
            let Some(job) = job.filter(|job| job.job.kind == lane.kind && job.finished().is_none())
            else {
                continue;
            };
            if job.has_started(now) {
                self.hits.add(Rule::StartedSlotStays);
            } else {
                is_held |= job.recall();
                withdrawn.push(key);
            }
        }
        if is_held {
            self.hits.add(Rule::PrefetchedSlotIsRecalled);
            return ScheduleChangeOutcome::Held;
        }
        for key in withdrawn {
            self.remove_waiting(&key, now);
            self.hits.add(Rule::SlotIsWithdrawn);
        }
        for job in &change.jobs {
            let Some(id) = &job.id else { continue };
            let old = self.jobs.get(&(job.queue.clone(), id.clone()));
            if old.is_none_or(|old| old.finished().is_some()) {
                self.create(job, id, super::enqueue::first_due(job, now), now);
                self.hits.add(Rule::SlotIsAdded);
            }
        }
        ScheduleChangeOutcome::Done
    }
}
