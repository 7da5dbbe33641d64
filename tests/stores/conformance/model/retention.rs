//! The model's retention: how long finished jobs and their ids are kept (rule 14).

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{IdReservation, JobState, id_until};
use hourhand_core::names::Name;
use hourhand_store::{IdRetention, Lane, Retention};

use super::coverage::StoreRule;
use super::job::{FinishedJob, JobPhase, ModelJob};
use super::ops::{StoreOp, StoreReply};
use super::state::{FinishedIndex, JobKey, RetainedId, StepObservation, StoreModel};
use super::window::TimeWindow;

/// The most bytes of a record beyond its payload and result, for a job and for an event.
const RECORD_BYTES: usize = 1_000;

impl StoreModel {
    /// The end of a job. A runner says how long the id stays taken. Without a runner, `memory` is `None`.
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
        let (before, lane) = (job.clone(), job.lane());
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
        job.pending_byte_limit = retention.bytes;
        self.leave_batches(&before, Some(state), now);
        let keeps_nothing = [retention.age_ms, retention.count, retention.bytes].contains(&Some(0));
        let is_spared = self.is_spared(&self.jobs[key]);
        self.coverage.add_if(
            keeps_nothing && is_spared,
            StoreRule::RetentionSparesDeadLetter,
        );
        if keeps_nothing && !is_spared {
            if state == JobState::Dead && retention.age_ms != Some(0) {
                self.count_dropped(&key.0, 1, 1);
            }
            self.drop_finished(key, now);
            return;
        }
        let added = self.added.entry((lane, state)).or_insert((0, retention));
        added.0 += 1;
    }

    /// Retention spares a dead letter that holds its ordering key while jobs wait behind it.
    fn is_spared(&self, job: &ModelJob) -> bool {
        job.is_dead_holder()
            && self
                .jobs
                .values()
                .any(|other| other.is_waiting() && other.gate() == job.gate())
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
        let (state, id_expiry) = (finished.state, finished.id_expiry);
        if id_expiry.hi > now.lo {
            let old = RetainedId {
                state,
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
        let limited =
            |retention: &Retention| retention.count.is_some() || retention.bytes.is_some();
        let ends = [JobState::Completed, JobState::Dead, JobState::Cancelled];
        let indexes = |lanes: Vec<Lane>, states: &[JobState]| {
            let of = |lane: Lane| {
                states
                    .iter()
                    .map(|state| (lane.clone(), *state))
                    .collect::<Vec<_>>()
            };
            lanes.into_iter().map(Lane::served).flat_map(of).collect()
        };
        match op {
            StoreOp::Settle(settlements) => {
                let some = settlements.iter().filter(|s| limited(&s.retention));
                indexes(some.map(|s| s.lane.clone()).collect(), &ends)
            }
            StoreOp::Reclaim(leases, _) => indexes(
                leases
                    .iter()
                    .map(|observed| observed.lane.clone())
                    .collect(),
                &ends[1..],
            ),
            StoreOp::Cancel(_, retention) if limited(retention) => {
                let jobs = self
                    .affected_jobs(op, &StoreReply::Nothing)
                    .into_iter()
                    .filter_map(|key| self.jobs.get(&key));
                indexes(jobs.map(ModelJob::lane).collect(), &ends[2..])
            }
            StoreOp::Prune => indexes(self.lanes.iter().cloned().collect(), &ends),
            _ => HashSet::new(),
        }
    }

    /// The jobs of a finished index.
    fn finished_index(
        &self,
        lane: &Lane,
        state: JobState,
    ) -> impl Iterator<Item = (&JobKey, &ModelJob, &FinishedJob)> + use<'_> {
        let lane = lane.clone();
        let all = self.jobs.iter().filter(move |(_, job)| job.lane() == lane);
        let finished = all.filter_map(|(key, job)| Some((key, job, job.finished()?)));
        finished.filter(move |(_, _, finished)| finished.state == state)
    }

    /// Removes what limits in number and bytes have removed in a step.
    pub(super) fn trim(&mut self, observed: &StepObservation, now: TimeWindow) -> Result<()> {
        // A job that is over the limit by itself loses its logs.
        for (key, job) in &mut self.jobs {
            let Some(limit) = job.pending_byte_limit.take().map(|bytes| bytes as usize) else {
                continue;
            };
            if job.logs.iter().all(|(.., text)| text.is_empty()) {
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
        for ((lane, state), (added, retention)) in std::mem::take(&mut self.added) {
            if retention.count.is_none() && retention.bytes.is_none() {
                continue;
            }
            let remaining = observed
                .indexes
                .get(&(lane.clone(), state))
                .context("an index that nobody looked at")?;
            let gone = self
                .check_trimmed(&lane, state, remaining, added, retention)
                .with_context(|| {
                    format!("retention of {state} jobs of {lane:?} by {retention:?}")
                })?;
            for key in gone {
                let record_expiry = self
                    .jobs
                    .get(&key)
                    .and_then(|job| job.finished()?.record_expiry);
                let early = |at: fn(TimeWindow) -> u64, now: u64| {
                    u64::from(record_expiry.is_none_or(|e| at(e) > now))
                };
                if state == JobState::Dead {
                    self.count_dropped(
                        &lane.queue,
                        early(|e| e.lo, now.hi),
                        early(|e| e.hi, now.lo),
                    );
                }
                self.drop_finished(&key, now);
            }
        }
        Ok(())
    }

    fn count_dropped(&mut self, queue: &Name, least: u64, max: u64) {
        let dropped = &mut self.totals.entry(queue.clone()).or_default().dropped;
        *dropped = (dropped.0 + least, dropped.1 + max);
    }

    fn check_trimmed(
        &self,
        lane: &Lane,
        state: JobState,
        remaining: &BTreeSet<JobKey>,
        added: usize,
        retention: Retention,
    ) -> Result<Vec<JobKey>> {
        let all: Vec<_> = self.finished_index(lane, state).collect();
        ensure!(
            remaining.iter().all(|key| all.iter().any(|of| of.0 == key)),
            "there is what should not be: {remaining:?}"
        );
        let gone: Vec<_> = all
            .iter()
            .filter(|(key, ..)| !remaining.contains(*key))
            .collect();
        let stay: Vec<_> = all
            .iter()
            .filter(|(key, ..)| remaining.contains(*key))
            .collect();
        ensure!(
            !gone.iter().any(|(_, job, _)| self.is_spared(job)),
            "a dead letter went that jobs wait for"
        );
        let may_go: Vec<_> = stay
            .iter()
            .filter(|(_, job, _)| !self.is_spared(job))
            .collect();
        let over = retention
            .count
            .map_or(0, |count| all.len().saturating_sub(count as usize));
        // One call is limited, but it removes at least as many as it adds.
        ensure!(
            gone.len() >= over.min(added) || may_go.is_empty(),
            "{} of {over} went",
            gone.len()
        );
        let least: usize = stay.iter().map(|(_, job, _)| min_bytes(job)).sum();
        let bytes_max = retention.bytes.map_or(usize::MAX, |bytes| bytes as usize);
        ensure!(
            least <= bytes_max || gone.len() > added || may_go.is_empty(),
            "{least} bytes and more stay"
        );
        if gone.len() > over {
            let last = gone
                .iter()
                .map(|(_, job, _)| max_bytes(job))
                .max()
                .unwrap_or(0);
            let max = stay.iter().map(|(_, job, _)| max_bytes(job)).sum::<usize>() + last;
            ensure!(
                max > bytes_max,
                "{} went, of {over} too many, and {max} bytes fit",
                gone.len()
            );
        }
        let newest = gone
            .iter()
            .map(|(_, _, finished)| finished.ended.lo)
            .max()
            .unwrap_or(0);
        let oldest = may_go
            .iter()
            .map(|(_, _, finished)| finished.ended.hi)
            .min()
            .unwrap_or(u64::MAX);
        ensure!(
            newest <= oldest,
            "one that ended at {newest} went before one of {oldest}"
        );
        Ok(gone.into_iter().map(|(key, ..)| (*key).clone()).collect())
    }

    /// Checks that everything expired is gone, and nothing else.
    pub(super) fn prune(
        &mut self,
        observed: &StepObservation,
        pruned: u64,
        now: TimeWindow,
    ) -> Result<()> {
        let mut all_gone = Vec::new();
        for ((lane, state), remaining) in &observed.indexes {
            for (key, job, finished) in self.finished_index(lane, *state) {
                let stays = remaining.contains(key);
                match finished.record_expiry {
                    _ if self.is_spared(job) => {
                        ensure!(stays, "{key:?} is gone, although jobs wait for it")
                    }
                    Some(record_expiry) if record_expiry.hi <= now.lo => {
                        ensure!(
                            !stays,
                            "{key:?} stays, although its time was over at {record_expiry:?}"
                        );
                    }
                    Some(record_expiry) if record_expiry.lo <= now.hi => {}
                    record_expiry => ensure!(
                        stays,
                        "{key:?} is gone, although it may stay until {record_expiry:?}"
                    ),
                }
                if !stays {
                    all_gone.push(key.clone());
                }
            }
        }
        ensure!(
            pruned == all_gone.len() as u64,
            "it says {pruned}, and {} went",
            all_gone.len()
        );
        for key in all_gone {
            self.drop_finished(&key, now);
        }
        self.retained_ids.retain(|_, old| {
            old.maybe_gone |= old.id_expiry.lo <= now.hi;
            old.id_expiry.hi > now.lo
        });
        Ok(())
    }
}

fn min_bytes(job: &ModelJob) -> usize {
    let logs: usize = job.logs.iter().map(|(.., text)| text.len()).sum();
    job.job.payload.len() + logs + job.result.as_ref().map_or(0, |result| result.len())
}

fn max_bytes(job: &ModelJob) -> usize {
    min_bytes(job) + RECORD_BYTES + job.history.bytes_max()
}
