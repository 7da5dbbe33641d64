//! The promise of exit code 0, checked by the latest change of each job in any store. The ledger has no rule of a copy.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::{Contents, Job, What, shown};
use super::rules::{Hits, Rule};

#[derive(Debug)]
enum Latest {
    /// Each failed attempt adds a due time.
    Waits {
        payload: String,
        due_ms: Vec<u64>,
    },
    Ended,
}

#[derive(Default)]
pub struct Ledger {
    jobs: BTreeMap<u64, Latest>,
    /// How many jobs have joined each batch.
    members: BTreeMap<String, u64>,
    /// The batches whose numbers need not add up to that, for example because they have ended and their names are free.
    uncounted: BTreeSet<String>,
}

impl Ledger {
    /// Notes a change that a store has acknowledged, or the decision of a conflict.
    pub fn note(&mut self, serial: u64, job: Option<&Job>) {
        let waits = |job: &Job| Latest::Waits {
            payload: job.payload().to_owned(),
            due_ms: vec![job.view.due_ms],
        };
        self.jobs.insert(
            serial,
            job.filter(|job| job.waits()).map_or(Latest::Ended, waits),
        );
    }

    pub fn note_failed_attempt(&mut self, serial: u64, job: &Job) {
        if let Some(Latest::Waits { due_ms, .. }) = self.jobs.get_mut(&serial) {
            due_ms.push(job.view.due_ms);
        }
    }

    /// A job from a backup has no latest change.
    pub fn forget(&mut self, serial: u64) {
        self.jobs.remove(&serial);
    }

    pub fn note_member(&mut self, batch: &str) {
        *self.members.entry(batch.to_owned()).or_default() += 1;
    }

    pub fn stop_counting(&mut self, batch: Option<&str>) {
        self.uncounted.extend(batch.map(str::to_owned));
    }

    /// Checks a target after a copy.
    pub fn check(&self, target: &Contents, hits: &mut Hits) {
        for (serial, latest) in &self.jobs {
            let job = target.jobs.get(serial);
            let is_kept = match (latest, job.filter(|job| job.waits())) {
                (Latest::Waits { payload, due_ms }, Some(job)) => {
                    due_ms.contains(&job.view.due_ms)
                        && (job.payload() == payload || job.awaited_batch().is_some())
                }
                (Latest::Ended, None) => true,
                _ => false,
            };
            assert!(
                is_kept,
                "the latest of j{serial} is {latest:?}, and the target has: {}",
                shown(job)
            );
        }
        for (name, members) in self
            .members
            .iter()
            .filter(|(name, _)| !self.uncounted.contains(*name))
        {
            let batch = target
                .batches
                .get(name)
                .unwrap_or_else(|| panic!("the target has no batch {name}"));
            let jobs = batch.open + batch.completed + batch.dead + batch.cancelled;
            assert_eq!(jobs, *members, "the jobs of {batch:?}");
            if batch.open < jobs {
                hits.add(Rule::MembersAreCounted, What::Batch);
            }
        }
    }
}
