//! The model: the data of a store, in memory and as simple as possible.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, bail};
use hourhand_core::job::{DueTime, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BatchSnapshot, ClaimedJob, EnqueueDisposition, JobRef, Lane, ListedLease, Retention, SessionId,
    StoredSchedule, ThroughputLimits,
};

use super::enqueue::time_of_day;
use super::gates::batches::Batch;
use super::gates::rates::Rates;
use super::hits::Hits;
use super::job::ModelJob;
use super::ops::{Answer, Op};
use super::remember::ModelEntry;
use super::window::Window;

pub(super) type Key = (Name, JobId);
/// The finished jobs of a lane in one state.
pub(super) type Index = (Lane, JobState);

pub(super) fn key_of(job: &JobRef) -> Key {
    (job.queue.clone(), job.id.clone())
}

/// The totals of a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct Totals {
    pub(super) enqueued: u64,
    pub(super) completed: u64,
    pub(super) failed: u64,
    /// Dead letters removed by a limit, at least and at most: one that expires at that moment may count or not.
    pub(super) dropped: (u64, u64),
}

/// The id of a finished job whose record is gone.
#[derive(Debug, Clone)]
pub(super) struct Remembered {
    pub(super) state: JobState,
    pub(super) due_ms: u64,
    pub(super) forget: Window,
    /// It may have been found expired before the clock was set back.
    pub(super) maybe_gone: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    pub(super) jobs: BTreeMap<Key, ModelJob>,
    pub(super) remembered: BTreeMap<Key, Remembered>,
    /// The lanes that jobs were ever in, with those for keys.
    pub(super) lanes: BTreeSet<Lane>,
    /// The limits of each limit key, by queue and kind.
    pub(super) key_limits: BTreeMap<Lane, ThroughputLimits>,
    pub(super) rates: Rates,
    pub(super) batches: BTreeMap<String, Batch>,
    pub(super) schedules: BTreeMap<Name, StoredSchedule>,
    pub(super) hits: Hits,
    pub(super) paused: BTreeSet<Name>,
    pub(super) totals: BTreeMap<Name, Totals>,
    pub(super) stale: u64,
    /// State, by bucket.
    pub(super) buckets: BTreeMap<Name, BTreeMap<String, ModelEntry>>,
    /// The last known version of each key that ever existed.
    pub(super) versions: BTreeMap<(Name, String), u64>,
    /// The highest mark of a heartbeat.
    pub(super) mark: u64,
    /// The registered sessions with their last beats.
    pub(super) sessions: BTreeMap<SessionId, u64>,
    /// Jobs whose ids new ones have got in this step, and whose records are unknown.
    pub(super) unnamed: Vec<Key>,
    /// What this step has added to each finished index, and the limits.
    pub(super) added: HashMap<Index, (usize, Retention)>,
    order: u64,
}

/// What the store shows after a step.
pub(super) struct Seen {
    pub(super) answer: Answer,
    /// The jobs that the step may have changed; `None` for those that do not exist.
    pub(super) views: BTreeMap<Key, Option<JobView>>,
    /// The jobs in finished indexes that retention may have changed.
    pub(super) kept: HashMap<Index, BTreeSet<Key>>,
    /// Those of them that have just ended, and have logs.
    pub(super) logged: BTreeSet<Key>,
    /// All batches.
    pub(super) batches: Vec<BatchSnapshot>,
}

impl Model {
    /// The store has corrected its clock by this much.
    pub(super) fn correct(&mut self, by_ms: i64) {
        self.jobs.values_mut().for_each(|job| job.correct(by_ms));
        self.remembered
            .values_mut()
            .for_each(|old| old.forget = old.forget.moved(by_ms));
    }

    pub(super) fn next_order(&mut self) -> u64 {
        self.order += 1;
        self.order
    }

    /// Compares a step: the answer, and what the store shows afterwards, must be right at some moment of `window`, in
    /// milliseconds since 1970.
    pub(super) fn step(&mut self, op: &Op, seen: &Seen, window: Window) -> Result<()> {
        let narrow = narrowed(op, &seen.answer, window)?;
        let parts = narrow.parts(self.marks(op, &seen.answer, narrow).into_iter());
        let looked = |part: Window| Window {
            lo: part.lo,
            hi: window.hi,
        };
        if let [part] = parts[..] {
            return self.try_step(op, seen, part, looked(part));
        }
        let mut errors = Vec::new();
        for part in parts {
            let mut next = self.clone();
            match next.try_step(op, seen, part, looked(part)) {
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
    fn marks(&self, op: &Op, answer: &Answer, window: Window) -> Vec<u64> {
        let jobs: Vec<&ModelJob> = self
            .touched(op, answer)
            .iter()
            .filter_map(|key| self.jobs.get(key))
            .collect();
        let waiting_too = match op {
            // Durations meet fixed times, so each millisecond may have another result.
            Op::Enqueue(_) => {
                return (window.lo..=window.hi).collect();
            }
            Op::Requeue(_) | Op::Edit(..) => true,
            Op::Reclaim(..) | Op::Reschedule(..) | Op::Delete(_) | Op::Release(_) => false,
            Op::Cancel(..) | Op::ChangeSchedules(_) => false,
            Op::Settle(settlements) if settlements.len() == 1 => false,
            _ => return Vec::new(),
        };
        let ends = jobs
            .iter()
            .flat_map(|job| [job.expiry, job.deadline])
            .flatten()
            .map(|end| end.lo + 1);
        let starting = jobs
            .iter()
            .filter(|job| job.taken().is_some() || waiting_too && job.waits());
        let mut asked: Vec<DueTime> = op.new_jobs().iter().map(|job| job.due).collect();
        if let Op::Reschedule(_, due) = op {
            asked.push(*due);
        }
        let passed = asked
            .into_iter()
            .filter_map(|due| Some(time_of_day(due, window)? + 1));
        starting
            .map(|job| job.due())
            .chain(ends)
            .chain(passed)
            .collect()
    }

    /// Compares for a store that acted within `now`, in which no such due time lies, and was read within `looked`.
    fn try_step(&mut self, op: &Op, seen: &Seen, now: Window, looked: Window) -> Result<()> {
        self.apply(op, seen, now, looked)?;
        self.learn_names(seen)?;
        self.trim(seen, now)?;
        for (key, view) in &seen.views {
            self.agree(key, view.as_ref(), looked)?;
        }
        self.check_blocked(seen.views.values().flatten(), looked)?;
        self.check_batches(&seen.batches, looked)
    }

    /// The key of a claimed or offered job.
    pub(super) fn key_of(&self, got: &ClaimedJob) -> Key {
        let place = (got.job.queue.clone(), got.job.id.clone());
        let known = self.of_record(got.lease.record);
        known
            .filter(|key| key.0 == place.0 && self.jobs[key].own_id == place.1)
            .unwrap_or(place)
    }

    fn apply(&mut self, op: &Op, seen: &Seen, now: Window, looked: Window) -> Result<()> {
        match (op, &seen.answer) {
            (Op::Enqueue(jobs), Answer::Enqueued(answers)) => self.enqueue(jobs, answers, now),
            (Op::Claim(request), Answer::Claimed(claimed)) => self.claim(request, claimed, seen),
            (Op::GiveKeys(jobs), Answer::Given(given)) => self.give_keys(jobs, *given, now),
            (Op::Settle(settlements), Answer::Settled(answers)) => {
                self.settle(settlements, answers, now)
            }
            (Op::WriteLogs(logs), Answer::Settled(answers)) => self.write_logs(logs, answers),
            (Op::Heartbeat(session), Answer::Pulse(pulse)) => self.heartbeat(session, pulse),
            (Op::EndSession(session), Answer::Nothing) => {
                self.sessions.remove(session);
                Ok(())
            }
            (Op::Reclaim(leases, dead), Answer::Reclaimed(answer)) => {
                self.reclaim(leases, *dead, answer, now)
            }
            (Op::Offer(jobs), Answer::Offered(answers, leases)) => {
                self.offer(jobs, answers, leases, now)
            }
            (Op::Cancel(jobs, retention), Answer::Verdicts(verdicts)) => {
                self.each(jobs, verdicts, |model, key| {
                    model.cancel(key, *retention, now)
                })
            }
            (Op::Reschedule(job, due), Answer::Verdicts(verdicts)) => {
                self.each(std::slice::from_ref(job), verdicts, |model, key| {
                    model.reschedule(key, *due, now)
                })
            }
            (Op::Requeue(jobs), Answer::Verdicts(verdicts)) => {
                self.each(jobs, verdicts, |model, key| model.requeue(key, now))
            }
            (Op::Delete(jobs), Answer::Verdicts(verdicts)) => {
                self.each(jobs, verdicts, |model, key| model.delete(key, now))
            }
            (Op::Edit(job, edit), Answer::Verdicts(verdicts)) => {
                self.each(std::slice::from_ref(job), verdicts, |model, key| {
                    model.edit(key, edit, now)
                })
            }
            (Op::Release(job), Answer::Verdicts(verdicts)) => {
                self.each(std::slice::from_ref(job), verdicts, |model, key| {
                    model.release(key, now)
                })
            }
            (Op::Life(job), Answer::Life(life)) => self.check_life(&key_of(job), *life),
            (Op::DeleteBatch(name), Answer::BatchDeleted(answer)) => {
                self.delete_batch(name, answer, now)
            }
            (Op::ChangeSchedules(changes), Answer::Changed(answers, listed)) => {
                self.change_schedules(changes, answers, listed, now)
            }
            (Op::Pause(queue), Answer::Nothing) => {
                self.paused.insert(queue.clone());
                self.recall_held(queue, now);
                Ok(())
            }
            (Op::Resume(queue), Answer::Nothing) => {
                self.paused.remove(queue);
                Ok(())
            }
            (Op::Purge(queue), Answer::Purged(purged, more)) => {
                self.purge(queue, *purged, *more, now)
            }
            (Op::Prune, Answer::Pruned(pruned)) => self.prune(seen, pruned.jobs, now),
            (Op::Find(queue, id), Answer::Views(views)) => {
                self.find(queue.as_ref(), id, views, looked)
            }
            (Op::List(query), Answer::Views(views)) => self.list(query, views, looked),
            (Op::Logs(job), Answer::Logs(logs)) => self.logs(&key_of(job), logs),
            (Op::ReadState(bucket, keys), Answer::State(found)) => {
                self.read_state(bucket, keys, found)
            }
            (Op::SetState(bucket, key, value), Answer::Version(version)) => {
                self.set_state(bucket, key, value, *version)
            }
            (Op::DeleteState(bucket, key), Answer::Deleted(deleted)) => {
                self.delete_state(bucket, key, *deleted)
            }
            (Op::EmptyBucket(bucket), Answer::Emptied(deleted, more)) => {
                self.empty_bucket(bucket, *deleted, *more)
            }
            (Op::Refused(_), Answer::Nothing) => Ok(()),
            (op, answer) => bail!("{answer:?} is no answer to {op:?}"),
        }
    }

    /// Compares a job with the store's view.
    pub(super) fn agree(&mut self, key: &Key, view: Option<&JobView>, now: Window) -> Result<()> {
        let context = || format!("job {} of {}", key.1, key.0);
        let session = self
            .jobs
            .get(key)
            .and_then(|job| job.taken())
            .map(|taken| &taken.lease.session);
        let runner = session.and_then(|session| self.runner_of(session));
        match (self.jobs.get_mut(key), view) {
            (None, None) => Ok(()),
            (Some(job), Some(view)) => job
                .agree(view, runner.as_deref(), now)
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
    pub(super) fn leased(&self, lease: &hourhand_store::Lease) -> Option<Key> {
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
                let taken = job.taken()?;
                Some(ListedLease {
                    lease: taken.lease.clone(),
                    lane: job.stored_lane(),
                    claimed_ms: taken.claimed_ms,
                })
            })
            .collect();
        leases.sort_unstable_by_key(|seen| (seen.lease.record, seen.lease.token));
        leases
    }

    /// The jobs that a step may have changed.
    pub(super) fn touched(&self, op: &Op, answer: &Answer) -> BTreeSet<Key> {
        let mut keys = BTreeSet::from_iter(op.new_ids());
        match (op, answer) {
            (Op::Enqueue(jobs), Answer::Enqueued(answers)) => {
                keys.extend(
                    jobs.iter()
                        .zip(answers)
                        .map(|(job, got)| (job.queue.clone(), got.id.clone())),
                );
            }
            (Op::Claim(_), Answer::Claimed(claimed)) => {
                keys.extend(claimed.jobs.iter().map(|got| self.key_of(got)).take(2));
                let later = self
                    .jobs
                    .iter()
                    .filter(|(_, job)| job.waits() && !job.follows.is_empty());
                keys.extend(later.map(|(key, _)| key.clone()));
                return keys;
            }
            (Op::Settle(settlements), _) => {
                keys.extend(
                    settlements
                        .iter()
                        .filter_map(|s| self.of_record(s.lease.record)),
                );
            }
            (Op::Reclaim(leases, _), _) => {
                keys.extend(
                    leases
                        .iter()
                        .filter_map(|seen| self.of_record(seen.lease.record)),
                );
            }
            (Op::Cancel(jobs, _) | Op::Requeue(jobs) | Op::Delete(jobs), _) => {
                keys.extend(jobs.iter().map(key_of));
            }
            (Op::Offer(jobs), _) => {
                keys.extend(jobs.iter().map(|of| self.key_of(of)));
            }
            (Op::GiveKeys(jobs), _) => keys.extend(jobs.iter().map(|gets| self.key_of(&gets.job))),
            (Op::ChangeSchedules(changes), _) => {
                let withdrawn = changes.iter().flat_map(|change| &change.withdrawn);
                keys.extend(withdrawn.map(|(lane, id)| (lane.queue.clone(), id.clone())));
            }
            (Op::Reschedule(job, _) | Op::Edit(job, _) | Op::Release(job), _) => {
                keys.extend([key_of(job)])
            }
            (Op::Refused(op), _) => return self.touched(op, answer),
            _ => {}
        }
        let jobs: Vec<&ModelJob> = keys.iter().filter_map(|key| self.jobs.get(key)).collect();
        keys.extend(jobs.into_iter().flat_map(|job| self.earlier_jobs(job)));
        keys
    }

    pub(super) fn of_record(&self, record: u64) -> Option<Key> {
        self.jobs
            .iter()
            .find(|(_, job)| job.record == Some(record))
            .map(|(key, _)| key.clone())
    }
}

/// The window, narrowed by the time in the answer.
fn narrowed(op: &Op, answer: &Answer, mut window: Window) -> Result<Window> {
    match (op, answer) {
        (Op::Claim(_), Answer::Claimed(claimed)) => {
            window.pin("the clock", claimed.now_us / 1_000)?
        }
        (Op::Heartbeat(_), Answer::Pulse(pulse)) => {
            window.pin("the clock", pulse.now_us / 1_000)?
        }
        (Op::Enqueue(jobs), Answer::Enqueued(answers)) => {
            for (job, got) in jobs.iter().zip(answers) {
                if matches!(
                    got.disposition,
                    EnqueueDisposition::Kept | EnqueueDisposition::Conflict
                ) {
                    continue;
                }
                if let (DueTime::In(ms), None) = (job.due, job.put_off_ms())
                    && (got.disposition == EnqueueDisposition::Created || ms > job.age_ms)
                {
                    window.pin("the clock", got.due_ms.saturating_sub(ms) + job.age_ms)?;
                }
            }
        }
        _ => {}
    }
    Ok(window)
}
