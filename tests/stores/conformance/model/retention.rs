//! The model's retention: how long finished jobs and their ids are kept (rule 14).

mod prune;

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{IdReservation, JobState, id_until};
use hourhand_core::names::Name;
use hourhand_store::{IdRetention, Lane, Retention};

use super::coverage::StoreRule;
use super::gates::batches::FINAL_STATES;
use super::job::{FinishedJob, JobPhase, ModelJob};
use super::ops::{StoreOp, StoreReply};
use super::state::{FinishedIndex, JobKey, RetainedId, StepObservation, StoreModel};
use super::window::TimeWindow;

/// An upper bound for the bytes of a record, without its payload, result, logs and history.
const RECORD_BYTES: usize = 1_000;

/// A job in a finished index.
struct IndexEntry<'a> {
    key: &'a JobKey,
    job: &'a ModelJob,
    finished: &'a FinishedJob,
}

impl StoreModel {
    /// Finishes a job. `id_retention` comes from the runner's settlement, and is `None` if there was none.
    pub(super) fn finish(
        &mut self,
        key: &JobKey,
        state: JobState,
        retention: Retention,
        id_retention: Option<IdRetention>,
        now: TimeWindow,
    ) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        let before = job.clone();
        let lane = job.lane();

        let id_expiry = match (id_retention, id_until(&job.job.meta)) {
            (None, Some(IdReservation::For(ms))) => now.later(job.enqueued.plus(ms)),
            (None, Some(_)) => now,
            _ => now.plus(id_retention.unwrap_or_default().age_ms),
        };
        let record_expiry = retention.age_ms.map(|age_ms| now.plus(age_ms));
        job.phase = JobPhase::Finished(FinishedJob {
            state,
            ended: now,
            record_expiry,
            id_expiry,
        });

        job.holds_key = state == JobState::Dead && job.dead_keeps_key && job.has_ordering_key();
        job.is_member = false;
        job.doubt.stop_ending();
        job.pending_byte_limit = retention.bytes;
        self.leave_batches(&before, Some(state), now);

        let keeps_nothing = [retention.age_ms, retention.count, retention.bytes].contains(&Some(0));
        let is_spared = self.is_spared(&self.jobs[key]);
        self.coverage.add_if(
            keeps_nothing && is_spared,
            StoreRule::RetentionSparesDeadLetter,
        );

        if keeps_nothing && !is_spared {
            if state == JobState::Dead {
                self.count_dropped(&key.0);
            }
            self.drop_finished(key, now);
            return;
        }

        let (count, _) = self.added.entry((lane, state)).or_insert((0, retention));
        *count += 1;
    }

    /// Retention spares a dead letter that holds its ordering key while jobs wait behind it.
    fn is_spared(&self, job: &ModelJob) -> bool {
        job.is_dead_holder() && self.has_jobs_behind(job)
    }

    /// Removes a waiting job. Its batch counts it as cancelled.
    pub(super) fn remove_waiting(&mut self, key: &JobKey, now: TimeWindow) {
        if let Some(job) = self.jobs.remove(key) {
            self.leave_batches(&job, Some(JobState::Cancelled), now);
        }
    }

    /// Removes the record of a finished job. A chosen id is remembered until it expires.
    pub(super) fn drop_finished(&mut self, key: &JobKey, now: TimeWindow) {
        let Some(job) = self.jobs.remove(key) else {
            return;
        };
        let due_ms = job.due();
        let Some(finished) = job.finished().filter(|_| job.has_chosen_id) else {
            return;
        };

        let id_expiry = finished.id_expiry;
        if id_expiry.hi > now.lo {
            let old = RetainedId {
                job: job.job.clone(),
                has_started: job.has_run,
                state: finished.state,
                due_ms,
                id_expiry,
                maybe_gone: id_expiry.lo <= now.hi,
            };
            self.retained_ids.insert(key.clone(), old);
        }
    }

    /// The finished indexes to read after a step. Only the store knows what its limits remove: it depends on the size
    /// of a record, and on the order within one millisecond.
    pub(super) fn affected_indexes(&self, op: &StoreOp) -> HashSet<FinishedIndex> {
        let mut indexes = HashSet::new();
        let mut watch = |lane: &Lane, states: &[JobState]| {
            for state in states {
                indexes.insert((lane.clone().served(), *state));
            }
        };

        match op {
            StoreOp::Settle(settlements) => {
                for settlement in settlements {
                    if has_size_limit(settlement.retention) {
                        watch(&settlement.lane, &FINAL_STATES);
                    }
                }
            }
            StoreOp::Reclaim(leases, ..) => {
                for listed in leases {
                    watch(&listed.lane, &[JobState::Dead, JobState::Cancelled]);
                }
            }
            StoreOp::Cancel(_, retention) if has_size_limit(*retention) => {
                for key in self.affected_jobs(op, &StoreReply::Nothing) {
                    if let Some(job) = self.jobs.get(&key) {
                        watch(&job.lane(), &[JobState::Cancelled]);
                    }
                }
            }
            StoreOp::Prune(_) => {
                for lane in &self.lanes {
                    watch(lane, &FINAL_STATES);
                }
            }
            _ => {}
        }
        indexes
    }

    fn finished_index(&self, lane: &Lane, state: JobState) -> Vec<IndexEntry<'_>> {
        let mut entries = Vec::new();
        for (key, job) in &self.jobs {
            if let Some(finished) = job.finished()
                && finished.state == state
                && job.lane() == *lane
            {
                entries.push(IndexEntry { key, job, finished });
            }
        }
        entries
    }

    /// A job that is over the byte limit by itself loses its logs.
    fn trim_logs(&mut self, observed: &StepObservation) -> Result<()> {
        for (key, job) in &mut self.jobs {
            let Some(limit) = job.pending_byte_limit.take().map(|bytes| bytes as usize) else {
                continue;
            };
            if job.logs.iter().all(|log| log.text.is_empty()) {
                continue;
            }

            if observed.with_logs.contains(key) {
                ensure!(
                    min_bytes(job) <= limit,
                    "{key:?} keeps its logs, and is over {limit} bytes"
                );
            } else if max_bytes(job) > limit {
                job.drop_logs();
            }
        }
        Ok(())
    }

    /// Removes the jobs that the store's count and byte limits have removed in this step.
    pub(super) fn trim(&mut self, observed: &StepObservation, now: TimeWindow) -> Result<()> {
        self.trim_logs(observed)?;

        for ((lane, state), (added, retention)) in std::mem::take(&mut self.added) {
            if !has_size_limit(retention) {
                continue;
            }

            let remaining = observed
                .indexes
                .get(&(lane.clone(), state))
                .context("the index wasn't read")?;
            let gone = self
                .check_trimmed(&lane, state, remaining, added, retention)
                .with_context(|| {
                    format!("retention of {state} jobs of {lane:?} by {retention:?}")
                })?;

            for key in gone {
                if state == JobState::Dead {
                    self.count_dropped(&lane.queue);
                }
                self.drop_finished(&key, now);
            }
        }
        Ok(())
    }

    fn count_dropped(&mut self, queue: &Name) {
        self.totals.entry(queue.clone()).or_default().dropped += 1;
    }

    /// Checks that the store has removed the right jobs from an index, and returns them.
    fn check_trimmed(
        &self,
        lane: &Lane,
        state: JobState,
        remaining: &BTreeSet<JobKey>,
        added: usize,
        retention: Retention,
    ) -> Result<Vec<JobKey>> {
        let all = self.finished_index(lane, state);
        let (staying, gone): (Vec<_>, Vec<_>) =
            all.iter().partition(|entry| remaining.contains(entry.key));
        ensure!(
            staying.len() == remaining.len(),
            "the index has unexpected jobs: {remaining:?}"
        );
        ensure!(
            !gone.iter().any(|entry| self.is_spared(entry.job)),
            "a dead letter was removed although jobs wait for it"
        );

        let removable: Vec<_> = staying
            .iter()
            .filter(|entry| !self.is_spared(entry.job))
            .collect();
        let excess = retention
            .count
            .map_or(0, |count| all.len().saturating_sub(count as usize));
        let byte_limit = retention.bytes.map_or(usize::MAX, |bytes| bytes as usize);
        let removed = gone.len();

        // One call does limited work, but it removes at least as many jobs as it adds.
        if !removable.is_empty() {
            ensure!(
                removed >= excess.min(added),
                "only {removed} of {excess} jobs were removed"
            );

            let bytes: usize = staying.iter().map(|entry| min_bytes(entry.job)).sum();
            ensure!(
                bytes <= byte_limit || removed > added,
                "at least {bytes} bytes remain"
            );
        }

        // Only the byte limit can explain further removals.
        if removed > excess {
            let staying_bytes: usize = staying.iter().map(|entry| max_bytes(entry.job)).sum();
            let largest_gone = gone.iter().map(|entry| max_bytes(entry.job)).max();
            let bytes = staying_bytes + largest_gone.unwrap_or(0);
            ensure!(
                bytes > byte_limit,
                "{removed} jobs were removed in place of {excess}, although {bytes} bytes fit"
            );
        }

        let newest_gone = gone.iter().map(|entry| entry.finished.ended.lo).max();
        let oldest_staying = removable.iter().map(|entry| entry.finished.ended.hi).min();
        if let Some(newest) = newest_gone
            && let Some(oldest) = oldest_staying
        {
            ensure!(
                newest <= oldest,
                "a job that ended at {newest} was removed before one that ended at {oldest}"
            );
        }

        Ok(gone.iter().map(|entry| entry.key.clone()).collect())
    }
}

fn has_size_limit(retention: Retention) -> bool {
    retention.count.is_some() || retention.bytes.is_some()
}

fn min_bytes(job: &ModelJob) -> usize {
    let logs: usize = job.logs.iter().map(|log| log.text.len()).sum();
    job.job.payload.len() + logs + job.result.as_ref().map_or(0, |result| result.len())
}

fn max_bytes(job: &ModelJob) -> usize {
    min_bytes(job) + RECORD_BYTES + job.history.bytes_max()
}
