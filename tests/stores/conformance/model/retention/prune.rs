//! The model's prune: stored jobs get the retention that is in force, and expired ones are removed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use hourhand_store::{KindRetention, Lane, Retention};

use super::{IndexEntry, has_size_limit};
use crate::model::coverage::StoreRule;
use crate::model::job::JobPhase;
use crate::model::state::{JobKey, StepObservation, StoreModel};
use crate::model::window::TimeWindow;

impl StoreModel {
    /// Checks that everything expired or over a limit is gone, and nothing else.
    pub(crate) fn prune(
        &mut self,
        by_kind: &BTreeMap<Name, KindRetention>,
        observed: &StepObservation,
        pruned: u64,
        now: TimeWindow,
    ) -> Result<()> {
        let mut all_gone = Vec::new();
        for ((lane, state), remaining) in &observed.indexes {
            let in_force = by_kind
                .get(&lane.kind)
                .map(|limits| limits_for(*limits, *state));
            if let Some(limits) = in_force {
                self.set_dates(lane, *state, limits.age_ms);
            }

            let gone = match in_force {
                // The steps have no age together with such a limit, so no job has expired.
                Some(limits) if has_size_limit(limits) => {
                    self.check_trimmed(lane, *state, remaining, usize::MAX, limits)
                }
                _ => self.check_expired(lane, *state, remaining, now),
            };
            all_gone.extend(gone.with_context(|| format!("{state} of {lane:?} by {in_force:?}"))?);
        }

        ensure!(
            pruned == all_gone.len() as u64,
            "the store reports {pruned} pruned jobs, but {} are gone",
            all_gone.len()
        );

        for key in all_gone {
            let finished = self.jobs[&key].finished();
            if finished.is_some_and(|finished| finished.state == JobState::Dead) {
                self.count_dropped(&key.0);
            }
            self.drop_finished(&key, now);
        }
        self.retained_ids.retain(|_, old| {
            old.maybe_gone |= old.id_expiry.lo <= now.hi;
            old.id_expiry.hi > now.lo
        });
        Ok(())
    }

    /// Gives the jobs of a finished index the age that is in force. The date of a dead letter only moves later.
    fn set_dates(&mut self, lane: &Lane, state: JobState, age_ms: Option<u64>) {
        for job in self.jobs.values_mut().filter(|job| job.lane() == *lane) {
            let JobPhase::Finished(finished) = &mut job.phase else {
                continue;
            };
            if finished.state != state {
                continue;
            }

            let stored = finished.record_expiry;
            let in_force = age_ms.map(|age_ms| finished.ended.plus(age_ms));
            finished.record_expiry = match state {
                JobState::Dead => stored.zip(in_force).map(|(old, new)| old.later(new)),
                _ => in_force,
            };

            self.coverage.add_if(
                finished.record_expiry != stored,
                StoreRule::RetentionInForceMovesDate,
            );
            self.coverage.add_if(
                finished.record_expiry != in_force,
                StoreRule::DeadLetterKeepsLaterDate,
            );
        }
    }

    /// Checks that the store has removed the expired jobs of an index, and returns them.
    fn check_expired(
        &self,
        lane: &Lane,
        state: JobState,
        remaining: &BTreeSet<JobKey>,
        now: TimeWindow,
    ) -> Result<Vec<JobKey>> {
        let mut gone = Vec::new();
        for IndexEntry { key, job, finished } in self.finished_index(lane, state) {
            let stays = remaining.contains(key);
            match finished.record_expiry {
                _ if self.is_spared(job) => {
                    ensure!(stays, "{key:?} is gone, although jobs wait for it")
                }
                Some(record_expiry) if record_expiry.hi <= now.lo => ensure!(
                    !stays,
                    "{key:?} stays, although its time was over at {record_expiry:?}"
                ),
                Some(record_expiry) if record_expiry.lo <= now.hi => {}
                record_expiry => ensure!(
                    stays,
                    "{key:?} is gone, although it may stay until {record_expiry:?}"
                ),
            }

            if !stays {
                gone.push(key.clone());
            }
        }
        Ok(gone)
    }
}

/// The limits for jobs in one state. Any limit of 0 means an age of 0.
fn limits_for(limits: KindRetention, state: JobState) -> Retention {
    let limits = match state {
        JobState::Dead => limits.dead,
        _ => limits.finished,
    };
    if ![limits.count, limits.bytes].contains(&Some(0)) {
        return limits;
    }

    Retention {
        age_ms: Some(0),
        count: None,
        bytes: None,
    }
}
