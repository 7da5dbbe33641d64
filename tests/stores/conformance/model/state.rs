//! The model: the data of a store, in memory and as simple as possible.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, anyhow, bail};
use hourhand_core::job::{DueTime, Job, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BatchSnapshot, ClaimedJob, EnqueueDisposition, JobChangeOutcome, JobRef, Lane, Lease,
    ListedLease, Retention, SessionId, StoredSchedule, ThroughputLimits,
};

use super::coverage::RuleCoverage;
use super::effects::ModelStateEntry;
use super::enqueue::fixed_due_time;
use super::gates::batches::ModelBatch;
use super::gates::rates::RateLimiters;
use super::job::ModelJob;
use super::ops::{StoreOp, StoreReply};
use super::window::TimeWindow;

/// The queue and the id of a job.
pub(super) type JobKey = (Name, JobId);
/// The finished jobs of a lane in one state.
pub(super) type FinishedIndex = (Lane, JobState);

pub(super) fn key_of(job: &JobRef) -> JobKey {
    (job.queue.clone(), job.id.clone())
}

pub(super) fn key_of_job(job: &Job) -> JobKey {
    (job.queue.clone(), job.id.clone())
}

pub(super) fn to_job_ref((queue, id): &JobKey) -> JobRef {
    JobRef {
        queue: queue.clone(),
        id: id.clone(),
    }
}

/// A count that depends on the exact moment, so that the model only has its bounds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CountRange {
    pub(super) min: u64,
    pub(super) max: u64,
}

/// The totals of a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct QueueTotals {
    pub(super) enqueued: u64,
    pub(super) completed: u64,
    pub(super) failed: u64,
    /// Dead letters that a limit has removed. One that expires at the same moment may count or not.
    pub(super) dropped: u64,
}

/// The id of a finished job whose record is gone.
#[derive(Debug, Clone)]
pub(super) struct RetainedId {
    pub(super) job: Job,
    pub(super) has_started: bool,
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
    /// Jobs that have lost their ids in this step, and whose record numbers are still unknown.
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
        for job in self.jobs.values_mut() {
            job.correct_clock(by_ms);
        }
        for retained in self.retained_ids.values_mut() {
            retained.id_expiry = retained.id_expiry.shifted(by_ms);
        }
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
        let thresholds = self.thresholds(op, &observed.reply, narrow);
        let parts = narrow.split_at(thresholds.into_iter());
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
        let includes_waiting = match op {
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

        let mut thresholds = Vec::new();
        for key in self.affected_jobs(op, reply) {
            let Some(job) = self.jobs.get(&key) else {
                continue;
            };
            if job.active_lease().is_some() || (includes_waiting && job.is_waiting()) {
                thresholds.push(job.due());
            }
            thresholds.extend(job.expiry.map(|expiry| expiry.lo + 1));
            thresholds.extend(job.deadline.map(|deadline| deadline.lo + 1));
        }

        let mut requested: Vec<DueTime> = op.new_jobs().iter().map(|job| job.due).collect();
        if let StoreOp::Reschedule(_, due) = op {
            requested.push(*due);
        }
        for due in requested {
            thresholds.extend(fixed_due_time(due, window).map(|at_ms| at_ms + 1));
        }
        thresholds
    }

    /// Assumes that the store acted within `now`, which contains no threshold, and was read within `read_window`.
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
        let job = &actual.job;
        match self.key_by_record(actual.lease.record) {
            Some(key) if key.0 == job.queue && self.jobs[&key].own_id == job.id => key,
            _ => key_of_job(job),
        }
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
            (StoreOp::Reclaim(leases, dead, lost), StoreReply::Reclaimed(reply)) => {
                self.reclaim(leases, *dead, lost, reply, now)
            }
            (StoreOp::Offer(jobs), StoreReply::Offered(replies, leases)) => {
                self.offer(jobs, replies, leases, now)
            }

            (_, StoreReply::JobsChanged(outcomes)) => self.apply_job_change(op, outcomes, now),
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
            (StoreOp::Prune(by_kind), StoreReply::Pruned(pruned)) => {
                self.prune(by_kind, observed, pruned.jobs, now)
            }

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

    /// Applies an operator's command to the jobs that it names.
    fn apply_job_change(
        &mut self,
        op: &StoreOp,
        outcomes: &[JobChangeOutcome],
        now: TimeWindow,
    ) -> Result<()> {
        use std::slice::from_ref;

        match op {
            StoreOp::Cancel(jobs, retention) => {
                let mut cancelled_earlier = HashMap::new();
                self.change_each(jobs, outcomes, |model, key| {
                    model.cancel(key, *retention, now, &mut cancelled_earlier)
                })
            }
            StoreOp::Requeue(jobs) => {
                self.change_each(jobs, outcomes, |model, key| model.requeue(key, now))
            }
            StoreOp::Delete(jobs) => {
                self.change_each(jobs, outcomes, |model, key| model.delete(key, now))
            }
            StoreOp::Reschedule(job, due) => {
                self.change_each(from_ref(job), outcomes, |model, key| {
                    model.reschedule(key, *due, now)
                })
            }
            StoreOp::Edit(job, edit) => self.change_each(from_ref(job), outcomes, |model, key| {
                model.edit(key, edit, now)
            }),
            StoreOp::Release(job) => self.change_each(from_ref(job), outcomes, |model, key| {
                model.release(key, now)
            }),
            _ => bail!("{outcomes:?} is no answer to {op:?}"),
        }
    }

    /// Compares a job with the store's view.
    pub(super) fn check_view(
        &mut self,
        key: &JobKey,
        view: Option<&JobView>,
        now: TimeWindow,
    ) -> Result<()> {
        let active = self.jobs.get(key).and_then(ModelJob::active_lease);
        let runner = active.and_then(|active| self.runner_of(&active.lease.session));

        let result = match (self.jobs.get_mut(key), view) {
            (None, None) => Ok(()),
            (Some(job), Some(view)) => job.check_view(view, runner.as_deref(), now),
            (Some(job), None) => Err(anyhow!("it is gone, expected {job:?}")),
            (None, Some(view)) => Err(anyhow!("it should be gone: {view:?}")),
        };

        let (queue, id) = key;
        result.with_context(|| format!("job {id} of {queue}"))
    }

    /// The name of a session's runner, if it is registered.
    pub(super) fn runner_of(&self, session: &SessionId) -> Option<String> {
        self.sessions
            .contains_key(session)
            .then(|| crate::fixture::info(session).name)
    }

    /// The job under a lease.
    pub(super) fn key_by_lease(&self, lease: &Lease) -> Option<JobKey> {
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

        leases.sort_unstable_by_key(|listed| (listed.lease.record, listed.lease.token));
        leases
    }

    /// The jobs that a step may have changed.
    pub(super) fn affected_jobs(&self, op: &StoreOp, reply: &StoreReply) -> BTreeSet<JobKey> {
        let mut keys = BTreeSet::from_iter(op.new_ids());

        match (op, reply) {
            (StoreOp::Enqueue(jobs), StoreReply::Enqueued(replies)) => {
                for (job, reply) in jobs.iter().zip(replies) {
                    keys.insert((job.queue.clone(), reply.id.clone()));
                }
            }
            (StoreOp::Claim(_), StoreReply::Claimed(claimed)) => {
                keys.extend(claimed.jobs.iter().take(2).map(|job| self.key_of(job)));

                // The claim may have postponed any job that follows another one.
                for (key, job) in &self.jobs {
                    if job.is_waiting() && !job.follows.is_empty() {
                        keys.insert(key.clone());
                    }
                }
                return keys;
            }
            (StoreOp::Settle(settlements), _) => {
                for settlement in settlements {
                    keys.extend(self.key_by_record(settlement.lease.record));
                }
            }
            (StoreOp::Reclaim(leases, ..), _) => {
                for listed in leases {
                    keys.extend(self.key_by_record(listed.lease.record));
                }
            }

            (StoreOp::Cancel(jobs, _) | StoreOp::Requeue(jobs) | StoreOp::Delete(jobs), _) => {
                keys.extend(jobs.iter().map(key_of));
            }
            (StoreOp::Offer(jobs), _) => {
                keys.extend(jobs.iter().map(|job| self.key_of(job)));
            }
            (StoreOp::GiveKeys(assignments), _) => {
                for assignment in assignments {
                    keys.insert(self.key_of(&assignment.job));
                }
            }
            (StoreOp::ChangeSchedules(changes), _) => {
                let withdrawn = changes.iter().flat_map(|change| &change.withdrawn);
                keys.extend(withdrawn.map(|(lane, id)| (lane.queue.clone(), id.clone())));
            }
            (StoreOp::Reschedule(job, _) | StoreOp::Edit(job, _) | StoreOp::Release(job), _) => {
                keys.insert(key_of(job));
            }
            (StoreOp::Invalid(op), _) => return self.affected_jobs(op, reply),
            _ => {}
        }

        let jobs: Vec<&ModelJob> = keys.iter().filter_map(|key| self.jobs.get(key)).collect();
        keys.extend(jobs.into_iter().flat_map(|job| self.earlier_jobs(job)));
        keys
    }

    pub(super) fn job_by_record(&self, record: u64) -> Option<&ModelJob> {
        self.jobs.values().find(|job| job.record == Some(record))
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

                if let DueTime::In(ms) = job.due
                    && job.put_off_ms().is_none()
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
