//! The model: the data of a store, in memory and as simple as possible.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, bail};
use hourhand_core::job::{DueTime, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BatchSnapshot, ClaimedJob, EnqueueDisposition, JobRef, Lane, ListedLease, Retention, SessionId,
    StoredSchedule, ThroughputLimits,
};

use super::coverage::RuleCoverage;
use super::effects::ModelStateEntry;
use super::enqueue::fixed_due_time;
use super::gates::batches::ModelBatch;
use super::gates::rates::RateLimiters;
use super::job::ModelJob;
use super::ops::{StoreOp, StoreReply};
use super::window::TimeWindow;

pub(super) type JobKey = (Name, JobId);
/// The finished jobs of a lane in one state.
pub(super) type FinishedIndex = (Lane, JobState);

pub(super) fn key_of(job: &JobRef) -> JobKey {
    (job.queue.clone(), job.id.clone())
}

/// The totals of a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct QueueTotals {
    pub(super) enqueued: u64,
    pub(super) completed: u64,
    pub(super) failed: u64,
    /// Dead letters removed by a limit, at least and at most: one that expires at that moment may count or not.
    pub(super) dropped: (u64, u64),
}

/// The id of a finished job whose record is gone.
#[derive(Debug, Clone)]
pub(super) struct RetainedId {
    pub(super) state: JobState,
    pub(super) due_ms: u64,
    pub(super) id_expiry: TimeWindow,
    /// It may have been found expired before the clock was set back.
    pub(super) maybe_gone: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct StoreModel {
    pub(super) jobs: BTreeMap<JobKey, ModelJob>,
    pub(super) retained_ids: BTreeMap<JobKey, RetainedId>,
    /// The lanes that jobs were ever in, with those for keys.
    pub(super) lanes: BTreeSet<Lane>,
    /// The limits of each limit key, by queue and kind.
    pub(super) key_limits: BTreeMap<Lane, ThroughputLimits>,
    pub(super) rates: RateLimiters,
    pub(super) batches: BTreeMap<String, ModelBatch>,
    pub(super) schedules: BTreeMap<Name, StoredSchedule>,
    pub(super) coverage: RuleCoverage,
    pub(super) paused: BTreeSet<Name>,
    pub(super) totals: BTreeMap<Name, QueueTotals>,
    pub(super) stale: u64,
    /// State, by bucket.
    pub(super) buckets: BTreeMap<Name, BTreeMap<String, ModelStateEntry>>,
    /// The last known version of each key that ever existed.
    pub(super) versions: BTreeMap<(Name, String), u64>,
    /// The highest mark of a heartbeat.
    pub(super) mark: u64,
    /// The registered sessions with their last beats.
    pub(super) sessions: BTreeMap<SessionId, u64>,
    /// Jobs whose ids new ones have got in this step, and whose records are unknown.
    pub(super) placeholders: Vec<JobKey>,
    /// What this step has added to each finished index, and the limits.
    pub(super) added: HashMap<FinishedIndex, (usize, Retention)>,
    order: u64,
}

/// What the store shows after a step.
pub(super) struct StepObservation {
    pub(super) reply: StoreReply,
    /// The jobs that the step may have changed; `None` for those that do not exist.
    pub(super) views: BTreeMap<JobKey, Option<JobView>>,
    /// The jobs in finished indexes that retention may have changed.
    pub(super) indexes: HashMap<FinishedIndex, BTreeSet<JobKey>>,
    /// Those of them that have just ended, and have logs.
    pub(super) with_logs: BTreeSet<JobKey>,
    /// All batches.
    pub(super) batches: Vec<BatchSnapshot>,
}

impl StoreModel {
    /// The store has corrected its clock by this much.
    pub(super) fn correct_clock(&mut self, by_ms: i64) {
        self.jobs
            .values_mut()
            .for_each(|job| job.correct_clock(by_ms));
        self.retained_ids
            .values_mut()
            .for_each(|old| old.id_expiry = old.id_expiry.shifted(by_ms));
    }

    pub(super) fn next_order(&mut self) -> u64 {
        self.order += 1;
        self.order
    }

    /// Compares a step: the answer, and what the store shows afterwards, must be right at some moment of `window`, in
    /// milliseconds since 1970.
    pub(super) fn step(
        &mut self,
        op: &StoreOp,
        observed: &StepObservation,
        window: TimeWindow,
    ) -> Result<()> {
        let narrow = narrowed(op, &observed.reply, window)?;
        let parts = narrow.split_at(self.thresholds(op, &observed.reply, narrow).into_iter());
        let read_window = |part: TimeWindow| TimeWindow {
            lo: part.lo,
            hi: window.hi,
        };
        if let [part] = parts[..] {
            return self.try_step(op, observed, part, read_window(part));
        }
        let mut errors = Vec::new();
        for part in parts {
            let mut next = self.clone();
            match next.try_step(op, observed, part, read_window(part)) {
                Ok(()) => {
                    *self = next;
                    return Ok(());
                }
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        errors.dedup();
        bail!("at no moment of {window:?}: {}", errors.join("\nor "))
    }

    /// The due times and deadlines that decide what a step does. The store's answer shows whether each had come.
    fn thresholds(&self, op: &StoreOp, reply: &StoreReply, window: TimeWindow) -> Vec<u64> {
        let jobs: Vec<&ModelJob> = self
            .affected_jobs(op, reply)
            .iter()
            .filter_map(|key| self.jobs.get(key))
            .collect();
        let waiting_too = match op {
            // Durations meet fixed times, so each millisecond may have another result.
            StoreOp::Enqueue(_) => {
                return (window.lo..=window.hi).collect();
            }
            StoreOp::Requeue(_) | StoreOp::Edit(..) => true,
            StoreOp::Reclaim(..)
            | StoreOp::Reschedule(..)
            | StoreOp::Delete(_)
            | StoreOp::Release(_) => false,
            StoreOp::Cancel(..) | StoreOp::ChangeSchedules(_) => false,
            StoreOp::Settle(settlements) if settlements.len() == 1 => false,
            _ => return Vec::new(),
        };
        let ends = jobs
            .iter()
            .flat_map(|job| [job.expiry, job.deadline])
            .flatten()
            .map(|end| end.lo + 1);
        let starting = jobs
            .iter()
            .filter(|job| job.active_lease().is_some() || waiting_too && job.is_waiting());
        let mut new_job: Vec<DueTime> = op.new_jobs().iter().map(|job| job.due).collect();
        if let StoreOp::Reschedule(_, due) = op {
            new_job.push(*due);
        }
        let passed = new_job
            .into_iter()
            .filter_map(|due| Some(fixed_due_time(due, window)? + 1));
        starting
            .map(|job| job.due())
            .chain(ends)
            .chain(passed)
            .collect()
    }

    /// Compares for a store that acted within `now`, in which no such due time lies, and was read within `looked`.
    fn try_step(
        &mut self,
        op: &StoreOp,
        observed: &StepObservation,
        now: TimeWindow,
        read_window: TimeWindow,
    ) -> Result<()> {
        self.apply(op, observed, now, read_window)?;
        self.resolve_placeholders(observed)?;
        self.trim(observed, now)?;
        for (key, view) in &observed.views {
            self.check_view(key, view.as_ref(), read_window)?;
        }
        self.check_blocked(observed.views.values().flatten(), read_window)?;
        self.check_batches(&observed.batches, read_window)
    }

    /// The key of a claimed or offered job.
    pub(super) fn key_of(&self, actual: &ClaimedJob) -> JobKey {
        let place = (actual.job.queue.clone(), actual.job.id.clone());
        let known = self.key_by_record(actual.lease.record);
        known
            .filter(|key| key.0 == place.0 && self.jobs[key].own_id == place.1)
            .unwrap_or(place)
    }

    fn apply(
        &mut self,
        op: &StoreOp,
        observed: &StepObservation,
        now: TimeWindow,
        read_window: TimeWindow,
    ) -> Result<()> {
        match (op, &observed.reply) {
            (StoreOp::Enqueue(jobs), StoreReply::Enqueued(replies)) => {
                self.enqueue(jobs, replies, now)
            }
            (StoreOp::Claim(request), StoreReply::Claimed(claimed)) => {
                self.claim(request, claimed, observed)
            }
            (StoreOp::GiveKeys(jobs), StoreReply::KeysAssigned(given)) => {
                self.give_keys(jobs, *given, now)
            }
            (StoreOp::Settle(settlements), StoreReply::Settled(replies)) => {
                self.settle(settlements, replies, now)
            }
            (StoreOp::WriteLogs(logs), StoreReply::Settled(replies)) => {
                self.write_logs(logs, replies)
            }
            (StoreOp::Heartbeat(session), StoreReply::Heartbeat(heartbeat)) => {
                self.heartbeat(session, heartbeat)
            }
            (StoreOp::EndSession(session), StoreReply::Nothing) => {
                self.sessions.remove(session);
                Ok(())
            }
            (StoreOp::Reclaim(leases, dead), StoreReply::Reclaimed(reply)) => {
                self.reclaim(leases, *dead, reply, now)
            }
            (StoreOp::Offer(jobs), StoreReply::Offered(replies, leases)) => {
                self.offer(jobs, replies, leases, now)
            }
            (StoreOp::Cancel(jobs, retention), StoreReply::JobsChanged(outcomes)) => self
                .change_each(jobs, outcomes, |model, key| {
                    model.cancel(key, *retention, now)
                }),
            (StoreOp::Reschedule(job, due), StoreReply::JobsChanged(outcomes)) => {
                self.change_each(std::slice::from_ref(job), outcomes, |model, key| {
                    model.reschedule(key, *due, now)
                })
            }
            (StoreOp::Requeue(jobs), StoreReply::JobsChanged(outcomes)) => {
                self.change_each(jobs, outcomes, |model, key| model.requeue(key, now))
            }
            (StoreOp::Delete(jobs), StoreReply::JobsChanged(outcomes)) => {
                self.change_each(jobs, outcomes, |model, key| model.delete(key, now))
            }
            (StoreOp::Edit(job, edit), StoreReply::JobsChanged(outcomes)) => {
                self.change_each(std::slice::from_ref(job), outcomes, |model, key| {
                    model.edit(key, edit, now)
                })
            }
            (StoreOp::Release(job), StoreReply::JobsChanged(outcomes)) => {
                self.change_each(std::slice::from_ref(job), outcomes, |model, key| {
                    model.release(key, now)
                })
            }
            (StoreOp::RunFlags(job), StoreReply::RunFlags(flags)) => {
                self.check_run_flags(&key_of(job), *flags)
            }
            (StoreOp::DeleteBatch(name), StoreReply::BatchDeleted(reply)) => {
                self.delete_batch(name, reply, now)
            }
            (StoreOp::ChangeSchedules(changes), StoreReply::SchedulesChanged(replies, listed)) => {
                self.change_schedules(changes, replies, listed, now)
            }
            (StoreOp::Pause(queue), StoreReply::Nothing) => {
                self.paused.insert(queue.clone());
                self.recall_prefetched(queue, now);
                Ok(())
            }
            (StoreOp::Resume(queue), StoreReply::Nothing) => {
                self.paused.remove(queue);
                Ok(())
            }
            (StoreOp::Purge(queue), StoreReply::Purged(purged, more)) => {
                self.purge(queue, *purged, *more, now)
            }
            (StoreOp::Prune, StoreReply::Pruned(pruned)) => self.prune(observed, pruned.jobs, now),
            (StoreOp::Find(queue, id), StoreReply::Views(views)) => {
                self.check_found(queue.as_ref(), id, views, read_window)
            }
            (StoreOp::List(query), StoreReply::Views(views)) => {
                self.check_list(query, views, read_window)
            }
            (StoreOp::Logs(job), StoreReply::Logs(logs)) => self.check_logs(&key_of(job), logs),
            (StoreOp::ReadState(bucket, keys), StoreReply::State(found)) => {
                self.read_state(bucket, keys, found)
            }
            (StoreOp::SetState(bucket, key, value), StoreReply::Version(version)) => {
                self.set_state(bucket, key, value, *version)
            }
            (StoreOp::DeleteState(bucket, key), StoreReply::Deleted(deleted)) => {
                self.delete_state(bucket, key, *deleted)
            }
            (StoreOp::EmptyBucket(bucket), StoreReply::Emptied(deleted, more)) => {
                self.empty_bucket(bucket, *deleted, *more)
            }
            (StoreOp::Invalid(_), StoreReply::Nothing) => Ok(()),
            (op, reply) => bail!("{reply:?} is no answer to {op:?}"),
        }
    }

    /// Compares a job with the store's view.
    pub(super) fn check_view(
        &mut self,
        key: &JobKey,
        view: Option<&JobView>,
        now: TimeWindow,
    ) -> Result<()> {
        let context = || format!("job {} of {}", key.1, key.0);
        let session = self
            .jobs
            .get(key)
            .and_then(|job| job.active_lease())
            .map(|active| &active.lease.session);
        let runner = session.and_then(|session| self.runner_of(session));
        match (self.jobs.get_mut(key), view) {
            (None, None) => Ok(()),
            (Some(job), Some(view)) => job
                .check_view(view, runner.as_deref(), now)
                .with_context(context),
            (Some(job), None) => {
                Err(anyhow::anyhow!("it is gone, expected {job:?}")).with_context(context)
            }
            (None, Some(view)) => {
                Err(anyhow::anyhow!("it should be gone: {view:?}")).with_context(context)
            }
        }
    }

    /// The name of a session's runner, if it is registered.
    pub(super) fn runner_of(&self, session: &SessionId) -> Option<String> {
        self.sessions
            .contains_key(session)
            .then(|| crate::fixture::info(session).name)
    }

    /// The job under a lease.
    pub(super) fn key_by_lease(&self, lease: &hourhand_store::Lease) -> Option<JobKey> {
        self.jobs
            .iter()
            .find(|(_, job)| job.is_under(lease))
            .map(|(key, _)| key.clone())
    }

    /// All leases, as the store should list them.
    pub(super) fn leases(&self) -> Vec<ListedLease> {
        let mut leases: Vec<ListedLease> = self
            .jobs
            .values()
            .filter_map(|job| {
                let active = job.active_lease()?;
                Some(ListedLease {
                    lease: active.lease.clone(),
                    lane: job.stored_lane(),
                    claimed_ms: active.claimed_ms,
                })
            })
            .collect();
        leases.sort_unstable_by_key(|observed| (observed.lease.record, observed.lease.token));
        leases
    }

    /// The jobs that a step may have changed.
    pub(super) fn affected_jobs(&self, op: &StoreOp, reply: &StoreReply) -> BTreeSet<JobKey> {
        let mut keys = BTreeSet::from_iter(op.new_ids());
        match (op, reply) {
            (StoreOp::Enqueue(jobs), StoreReply::Enqueued(replies)) => {
                keys.extend(
                    jobs.iter()
                        .zip(replies)
                        .map(|(job, actual)| (job.queue.clone(), actual.id.clone())),
                );
            }
            (StoreOp::Claim(_), StoreReply::Claimed(claimed)) => {
                keys.extend(
                    claimed
                        .jobs
                        .iter()
                        .map(|actual| self.key_of(actual))
                        .take(2),
                );
                let later = self
                    .jobs
                    .iter()
                    .filter(|(_, job)| job.is_waiting() && !job.follows.is_empty());
                keys.extend(later.map(|(key, _)| key.clone()));
                return keys;
            }
            (StoreOp::Settle(settlements), _) => {
                keys.extend(
                    settlements
                        .iter()
                        .filter_map(|s| self.key_by_record(s.lease.record)),
                );
            }
            (StoreOp::Reclaim(leases, _), _) => {
                keys.extend(
                    leases
                        .iter()
                        .filter_map(|observed| self.key_by_record(observed.lease.record)),
                );
            }
            (StoreOp::Cancel(jobs, _) | StoreOp::Requeue(jobs) | StoreOp::Delete(jobs), _) => {
                keys.extend(jobs.iter().map(key_of));
            }
            (StoreOp::Offer(jobs), _) => {
                keys.extend(jobs.iter().map(|of| self.key_of(of)));
            }
            (StoreOp::GiveKeys(jobs), _) => {
                keys.extend(jobs.iter().map(|gets| self.key_of(&gets.job)))
            }
            (StoreOp::ChangeSchedules(changes), _) => {
                let withdrawn = changes.iter().flat_map(|change| &change.withdrawn);
                keys.extend(withdrawn.map(|(lane, id)| (lane.queue.clone(), id.clone())));
            }
            (StoreOp::Reschedule(job, _) | StoreOp::Edit(job, _) | StoreOp::Release(job), _) => {
                keys.extend([key_of(job)])
            }
            (StoreOp::Invalid(op), _) => return self.affected_jobs(op, reply),
            _ => {}
        }
        let jobs: Vec<&ModelJob> = keys.iter().filter_map(|key| self.jobs.get(key)).collect();
        keys.extend(jobs.into_iter().flat_map(|job| self.earlier_jobs(job)));
        keys
    }

    pub(super) fn key_by_record(&self, record: u64) -> Option<JobKey> {
        self.jobs
            .iter()
            .find(|(_, job)| job.record == Some(record))
            .map(|(key, _)| key.clone())
    }
}

/// The window, narrowed by the time in the answer.
fn narrowed(op: &StoreOp, reply: &StoreReply, mut window: TimeWindow) -> Result<TimeWindow> {
    match (op, reply) {
        (StoreOp::Claim(_), StoreReply::Claimed(claimed)) => {
            window.narrow_to("the clock", claimed.now_us / 1_000)?
        }
        (StoreOp::Heartbeat(_), StoreReply::Heartbeat(heartbeat)) => {
            window.narrow_to("the clock", heartbeat.now_us / 1_000)?
        }
        (StoreOp::Enqueue(jobs), StoreReply::Enqueued(replies)) => {
            for (job, actual) in jobs.iter().zip(replies) {
                if matches!(
                    actual.disposition,
                    EnqueueDisposition::Kept | EnqueueDisposition::Conflict
                ) {
                    continue;
                }
                if let (DueTime::In(ms), None) = (job.due, job.put_off_ms())
                    && (actual.disposition == EnqueueDisposition::Created || ms > job.age_ms)
                {
                    window.narrow_to("the clock", actual.due_ms.saturating_sub(ms) + job.age_ms)?;
                }
            }
        }
        _ => {}
    }
    Ok(window)
}
