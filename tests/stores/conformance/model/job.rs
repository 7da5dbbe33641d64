//! A job of the model, and its comparison with the store's view.

pub(super) mod deadline;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hourhand_core::effects::JobProgress;
use hourhand_core::job::{CRASHES_MAX, Job, JobState, JobView, MAX_ATTEMPTS_DEFAULT, NewJob};
use hourhand_core::names::JobId;
use hourhand_store::{ClaimedJob, Lane, Lease, RecallAction, SessionId};

use self::deadline::{deadline_of, expiry_of};
use super::gates::rates::Start;
use super::history::Life;
use super::window::Window;

/// Jobs with this many crashes are claimed one at a time.
pub(super) const SUSPECT_CRASHES: u32 = CRASHES_MAX - 1;
/// Attempts of which the log is kept.
const LOGS_KEPT: usize = 20;

/// Where a job is.
#[derive(Debug, Clone)]
pub(super) enum Spot {
    Waiting,
    Leased(Taken),
    Finished(Finished),
}

/// A lease with the data of its claim.
#[derive(Debug, Clone)]
pub(super) struct Taken {
    pub(super) lease: Lease,
    pub(super) attempt: u32,
    pub(super) max: u32,
    pub(super) claimed_ms: u64,
    /// An operator's request to its runner.
    pub(super) recall: Option<RecallAction>,
    /// It may have been prefetched, and so recalled, when its queue was paused or purged. The next heartbeat shows it.
    pub(super) maybe_recalled: bool,
    /// Whether it counts for the concurrency of its kind.
    pub(super) has_place: bool,
    /// Whether the runner has claimed it only to give it a key. Then it counts as prefetched, whatever its due time.
    pub(super) is_for_key: bool,
    /// What its claim has counted against rates.
    pub(super) starts: Vec<Start>,
}

impl Taken {
    /// A lease that counts for no limit.
    pub(super) fn new(lease: Lease, got: &ClaimedJob, claimed_ms: u64) -> Self {
        Self {
            lease,
            attempt: got.attempt,
            max: got.max_attempts,
            claimed_ms,
            recall: None,
            maybe_recalled: false,
            has_place: false,
            is_for_key: false,
            starts: Vec::new(),
        }
    }
}

/// The end of a job, and how long it is kept. All in milliseconds since 1970.
#[derive(Debug, Clone)]
pub(super) struct Finished {
    pub(super) state: JobState,
    pub(super) ended: Window,
    /// `None` for never.
    pub(super) expire: Option<Window>,
    pub(super) forget: Window,
}

#[derive(Debug, Clone)]
pub(super) struct ModelJob {
    pub(super) job: Job,
    pub(super) enqueued: Window,
    /// The latest time of its first start, by `expires_in`.
    pub(super) expiry: Option<Window>,
    /// The latest time of any start.
    pub(super) deadline: Option<Window>,
    /// The records of the earlier jobs of its id that were open when it took the id.
    pub(super) follows: Vec<u64>,
    /// Whether it is in the lane for keys.
    pub(super) is_keyed: bool,
    /// Whether a crash is recorded, or a run that counts as a start.
    pub(super) has_run: bool,
    pub(super) was_requeued: bool,
    /// Whether it has had any run, or has replaced a job that held their ordering key.
    pub(super) has_had_turn: bool,
    /// Whether it keeps its ordering key without a lease.
    pub(super) holds_key: bool,
    /// Whether it keeps its ordering key as a dead letter, by its last claim.
    pub(super) dead_keeps_key: bool,
    /// Whether its batch waits for it.
    pub(super) is_member: bool,
    /// Whether it is a last job whose batch has ended.
    pub(super) has_numbers: bool,
    /// Whether the caller chose the id.
    pub(super) explicit: bool,
    /// The id that its handler sees. A newer job may have it by now, and this one another name.
    pub(super) own_id: JobId,
    /// Whether it has such a name.
    pub(super) followed: bool,
    /// Known since the first claim.
    pub(super) record: Option<u64>,
    /// Its place among jobs that are due at the same time.
    pub(super) order: u64,
    pub(super) spot: Spot,
    due: Window,
    /// The requested time of day. It does not follow a correction of the clock.
    pub(super) at: Option<u64>,
    /// Attempts used.
    pub(super) attempt: u32,
    /// The attempts by the last claim.
    pub(super) max: Option<u32>,
    pub(super) crashes: u32,
    /// The last settled lease, which may settle again.
    pub(super) last: Option<(SessionId, u64)>,
    /// Conflicts in a row until then.
    pub(super) conflicts: u32,
    /// The last reported progress, with its lease.
    pub(super) progress: Option<(JobProgress, u32, (SessionId, u64))>,
    pub(super) life: Life,
    pub(super) result: Option<Bytes>,
    /// Number of requeues, attempt and text of each.
    pub(super) logs: Vec<(u32, u32, String)>,
    /// The limit in bytes under which it has ended in this step.
    pub(super) ended_under: Option<u64>,
    /// Counts the requeues that have logs before them.
    log_life: u32,
}

impl ModelJob {
    /// A new job that the store took at `now`.
    pub(super) fn new(asked: &NewJob, id: &JobId, due: Window, order: u64, now: Window) -> Self {
        let job = Job {
            id: id.clone(),
            kind: asked.kind.clone(),
            queue: asked.queue.clone(),
            priority: asked.priority,
            enqueued_ms: now.lo,
            max_attempts: asked.max_attempts,
            timeout_ms: asked.timeout_ms,
            meta: asked.meta.clone(),
            traceparent: asked.traceparent.clone(),
            source: asked.source.clone(),
            payload: asked.payload.clone(),
        };
        Self {
            job,
            enqueued: now,
            expiry: expiry_of(&asked.meta, now),
            deadline: deadline_of(&asked.meta, now),
            follows: Vec::new(),
            is_keyed: asked.key().is_some(),
            has_run: false,
            was_requeued: false,
            has_had_turn: false,
            holds_key: false,
            dead_keeps_key: false,
            is_member: asked.batch().is_some(),
            has_numbers: false,
            explicit: asked.id.is_some(),
            own_id: id.clone(),
            followed: false,
            record: None,
            order,
            spot: Spot::Waiting,
            due,
            at: None,
            attempt: 0,
            max: None,
            crashes: 0,
            last: None,
            conflicts: 0,
            progress: None,
            life: Life::new(now),
            result: None,
            logs: Vec::new(),
            ended_under: None,
            log_life: 1,
        }
    }

    /// A job that a runner had in flight and the store did not know any more.
    pub(super) fn made_again(offered: &ClaimedJob, record: u64, order: u64, now: Window) -> Self {
        let asked = NewJob::new(offered.job.kind.clone());
        let enqueued = Window::exact(offered.job.enqueued_ms);
        let mut job = Self::new(
            &asked,
            &offered.job.id,
            Window::exact(offered.due_ms),
            order,
            enqueued,
        );
        job.job = offered.job.clone();
        let made = format!("{record}-");
        job.explicit = !offered.job.id.as_str().starts_with(&made);
        (job.attempt, job.max) = (offered.attempt - 1, Some(offered.max_attempts));
        job.crashes = offered.crashes;
        job.life.restored(job.attempt, now);
        job
    }

    /// Its name once a newer job has its id.
    pub(super) fn follow(&mut self, record: u64) {
        let name = format!("{}~{record}", self.own_id);
        self.job.id = JobId::new(&name).expect("an id");
        (self.explicit, self.followed, self.record) = (false, true, Some(record));
    }

    /// The job as its handler gets it.
    pub(super) fn handed_out(&self) -> Job {
        Job {
            id: self.own_id.clone(),
            ..self.job.clone()
        }
    }

    /// Its queue and kind.
    pub(super) fn lane(&self) -> Lane {
        Lane {
            queue: self.job.queue.clone(),
            kind: self.job.kind.clone(),
        }
    }

    pub(super) fn stored_lane(&self) -> Lane {
        if self.is_keyed {
            self.lane().for_keys()
        } else {
            self.lane()
        }
    }

    /// A prefetched job has not started.
    pub(super) fn has_started(&self, now: Window) -> bool {
        self.has_run || self.runs(now)
    }

    pub(super) fn runs(&self, now: Window) -> bool {
        self.taken().is_some() && !self.is_leased_for_key() && self.is_due(now)
    }

    pub(super) fn is_leased_for_key(&self) -> bool {
        self.taken().is_some_and(|taken| taken.is_for_key)
    }

    /// Asks its runner to release it, but keeps an earlier cancel. Returns whether it has a lease.
    pub(super) fn recall(&mut self) -> bool {
        let Spot::Leased(taken) = &mut self.spot else {
            return false;
        };
        taken.recall.get_or_insert(RecallAction::Release);
        true
    }

    /// Its due time, in milliseconds since 1970.
    pub(super) fn due(&self) -> u64 {
        self.due.lo
    }

    /// Moves it to the end of a delay; the store's view has the exact time.
    pub(super) fn set_due(&mut self, due: Window) {
        (self.due, self.at) = (due, None);
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.crashes >= SUSPECT_CRASHES
    }

    pub(super) fn waits(&self) -> bool {
        matches!(self.spot, Spot::Waiting)
    }

    pub(super) fn taken(&self) -> Option<&Taken> {
        if let Spot::Leased(taken) = &self.spot {
            Some(taken)
        } else {
            None
        }
    }

    pub(super) fn finished(&self) -> Option<&Finished> {
        if let Spot::Finished(finished) = &self.spot {
            Some(finished)
        } else {
            None
        }
    }

    /// Whether this lease may settle it.
    pub(super) fn is_under(&self, lease: &Lease) -> bool {
        self.taken().is_some_and(|taken| taken.lease == *lease)
    }

    /// The store has corrected its clock: durations keep their length.
    pub(super) fn correct(&mut self, by_ms: i64) {
        if self.at != Some(self.due()) && self.finished().is_none() {
            self.due = self.due.moved(by_ms);
        }
        match &mut self.spot {
            Spot::Waiting => {}
            Spot::Leased(taken) => taken.claimed_ms = taken.claimed_ms.saturating_add_signed(by_ms),
            Spot::Finished(finished) => {
                finished.ended = finished.ended.moved(by_ms);
                finished.expire = finished.expire.map(|expire| expire.moved(by_ms));
                finished.forget = finished.forget.moved(by_ms);
            }
        }
    }

    /// Whether its due time has come, for a moment at which that is certain.
    pub(super) fn is_due(&self, now: Window) -> bool {
        now.reached(self.due()).unwrap_or(true)
    }

    /// The states in which it may show itself at a moment.
    pub(super) fn states(&self, now: Window) -> Vec<JobState> {
        let mut states = Vec::new();
        if let Spot::Finished(finished) = &self.spot {
            return vec![finished.state];
        }
        let due = Window::reached(now, self.due());
        if due != Some(false) {
            states.push(if self.waits() || self.is_leased_for_key() {
                JobState::Ready
            } else {
                JobState::Running
            });
        }
        if due != Some(true) {
            states.push(JobState::Scheduled);
        }
        states
    }

    /// The progress that is shown at this attempt.
    fn shown_progress(&self, attempt: u32, running: bool) -> Option<(u8, &str, u32)> {
        let (progress, of, by) = self.progress.as_ref()?;
        let current = match (self.taken().filter(|_| running), &self.last) {
            (Some(taken), _) => *by == (taken.lease.session.clone(), taken.lease.token),
            (None, Some(last)) => by == last && self.conflicts == 0,
            (None, None) => true,
        };
        (current && *of == attempt).then_some((progress.percent, progress.message.as_str(), *of))
    }

    pub(super) fn write_log(&mut self, attempt: u32, text: &str) {
        if self.last_logged().is_some_and(|last| attempt < last) {
            self.log_life += 1;
        }
        let life = self.log_life;
        match self
            .logs
            .iter_mut()
            .find(|(in_life, of, _)| (*in_life, *of) == (life, attempt))
        {
            Some((.., kept)) => text.clone_into(kept),
            None => self.logs.push((life, attempt, text.to_owned())),
        }
        if self.logs.len() > LOGS_KEPT {
            self.logs.remove(0);
        }
    }

    pub(super) fn drop_logs(&mut self) {
        (self.logs, self.log_life, self.progress) = (Vec::new(), 0, None);
    }

    /// The last attempt that has logged anything since the last requeue.
    fn last_logged(&self) -> Option<u32> {
        self.logs
            .last()
            .filter(|(life, ..)| *life == self.log_life)
            .map(|(_, attempt, _)| *attempt)
    }

    /// A requeue: attempts are reset, and later logs follow the earlier ones.
    pub(super) fn begin_anew(&mut self) {
        (self.result, self.progress) = (None, None);
        self.begin_step();
    }

    pub(super) fn begin_step(&mut self) {
        (self.attempt, self.crashes) = (0, 0);
        self.log_life += u32::from(self.last_logged().is_some());
    }

    /// Whether the store's view at some moment of `now` is as expected. Exact times that were unknown are known
    /// afterwards. `runner` is the name of the runner with the lease.
    pub(super) fn agree(
        &mut self,
        seen: &JobView,
        runner: Option<&str>,
        now: Window,
    ) -> Result<()> {
        self.enqueued
            .pin("the time of the enqueue", seen.job.enqueued_ms)?;
        self.job.enqueued_ms = seen.job.enqueued_ms;
        self.agree_on_deadlines(&seen.job)?;
        let follows: Vec<u64> = seen.job.follows().collect();
        ensure!(
            follows == self.follows,
            "it follows {follows:?}, expected {:?}",
            self.follows
        );
        if self.awaited_batch().is_some() {
            // The numbers count only from the end of the batch on.
            self.job.payload = seen.job.payload.clone();
        }
        ensure!(
            is_shown_alike(&self.job, &seen.job),
            "the job is {:?}, expected {:?}",
            seen.job,
            self.job
        );
        self.due.pin("the due time", seen.due_ms)?;
        let states = self.states(now);
        ensure!(
            states.contains(&seen.state),
            "the state is {}, expected {states:?}",
            seen.state
        );
        let running = seen.state == JobState::Running;
        let own = self
            .max
            .or(self.job.max_attempts)
            .unwrap_or(MAX_ATTEMPTS_DEFAULT);
        let (attempt, maxes) = match self.taken() {
            Some(taken) if running => (taken.attempt, [taken.max; 2]),
            Some(taken) => (self.attempt, [own, taken.max]),
            None => (self.attempt, [own; 2]),
        };
        ensure!(
            seen.attempt == attempt,
            "the attempt is {}, expected {attempt}",
            seen.attempt
        );
        ensure!(
            maxes.contains(&seen.max_attempts),
            "max_attempts is {}, not of {maxes:?}",
            seen.max_attempts
        );
        ensure!(
            seen.crashes == self.crashes,
            "crashes are {}, expected {}",
            seen.crashes,
            self.crashes
        );
        ensure!(
            seen.result == self.result,
            "the result is {:?}, expected {:?}",
            seen.result,
            self.result
        );
        let told = seen
            .progress
            .as_ref()
            .map(|told| (told.percent, told.message.as_str(), told.attempt));
        let expected = self.shown_progress(seen.attempt, running);
        ensure!(
            told == expected,
            "the progress is {told:?}, expected {expected:?}"
        );
        if let Some(taken) = self.taken().filter(|_| running) {
            let started_us = taken.claimed_ms.max(self.due()) * 1_000;
            let got = (
                seen.started_us,
                seen.ended_us,
                seen.lateness_us,
                seen.runner.as_deref(),
            );
            let expected = (Some(started_us), None, None, runner);
            ensure!(
                got == expected,
                "start, end, lateness, runner are {got:?}, expected {expected:?}"
            );
            ensure!(
                seen.handler.is_none(),
                "a handler is named before the run has ended"
            );
        }
        self.life
            .agree(seen, running)
            .with_context(|| format!("in {}", seen.state))
    }
}

/// Whether two jobs are equal apart from their hidden metadata, which operate/hidden.rs tests.
pub(super) fn is_shown_alike(one: &Job, other: &Job) -> bool {
    let shown = |job: &Job| {
        let mut meta: Vec<_> = job.shown_meta().cloned().collect();
        // Only the caller's own keys keep their order.
        meta.sort_by_key(|(key, _)| key.starts_with("hourhand.").then(|| key.clone()));
        Job {
            meta,
            ..job.clone()
        }
    };
    shown(one) == shown(other)
}
