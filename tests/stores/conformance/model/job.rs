//! A job of the model, and its comparison with the store's view.

pub(super) mod deadline;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hourhand_core::effects::JobProgress;
use hourhand_core::job::{CRASHES_MAX, Job, JobState, JobView, MAX_ATTEMPTS_DEFAULT, NewJob};
use hourhand_core::names::JobId;
use hourhand_store::{ClaimedJob, Lane, Lease, RecallAction, SessionId};

use self::deadline::{deadline_of, expiry_of};
use super::gates::rates::CountedStart;
use super::history::JobHistory;
use super::window::TimeWindow;

/// Jobs with this many crashes are claimed one at a time.
pub(super) const SUSPECT_CRASHES: u32 = CRASHES_MAX - 1;
/// Attempts of which the log is kept.
const LOGS_KEPT: usize = 20;

/// Where a job is.
#[derive(Debug, Clone)]
pub(super) enum JobPhase {
    Waiting,
    Leased(ActiveLease),
    Finished(FinishedJob),
}

/// A lease with the data of its claim.
#[derive(Debug, Clone)]
pub(super) struct ActiveLease {
    pub(super) lease: Lease,
    pub(super) attempt: u32,
    pub(super) max_attempts: u32,
    pub(super) claimed_ms: u64,
    /// An operator's request to its runner.
    pub(super) recall: Option<RecallAction>,
    /// It may have been prefetched, and so recalled, when its queue was paused or purged. The next heartbeat shows it.
    pub(super) maybe_recalled: bool,
    /// Whether it counts for the concurrency of its kind.
    pub(super) uses_kind_slot: bool,
    /// Whether the runner has claimed it only to give it a key. Then it counts as prefetched, whatever its due time.
    pub(super) is_for_key: bool,
    /// What its claim has counted against rates.
    pub(super) starts: Vec<CountedStart>,
}

impl ActiveLease {
    /// A lease that counts for no limit.
    pub(super) fn new(lease: Lease, actual: &ClaimedJob, claimed_ms: u64) -> Self {
        Self {
            lease,
            attempt: actual.attempt,
            max_attempts: actual.max_attempts,
            claimed_ms,
            recall: None,
            maybe_recalled: false,
            uses_kind_slot: false,
            is_for_key: false,
            starts: Vec::new(),
        }
    }
}

/// The end of a job, and how long it is kept. All in milliseconds since 1970.
#[derive(Debug, Clone)]
pub(super) struct FinishedJob {
    pub(super) state: JobState,
    pub(super) ended: TimeWindow,
    /// `None` for never.
    pub(super) record_expiry: Option<TimeWindow>,
    pub(super) id_expiry: TimeWindow,
}

#[derive(Debug, Clone)]
pub(super) struct ModelJob {
    pub(super) job: Job,
    pub(super) enqueued: TimeWindow,
    /// The latest time of its first start, by `expires_in`.
    pub(super) expiry: Option<TimeWindow>,
    /// The latest time of any start.
    pub(super) deadline: Option<TimeWindow>,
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
    pub(super) has_batch_counts: bool,
    /// Whether the caller chose the id.
    pub(super) has_chosen_id: bool,
    /// The id that its handler sees. A newer job may have it by now, and this one another name.
    pub(super) own_id: JobId,
    /// Whether it has such a name.
    pub(super) is_superseded: bool,
    /// Known since the first claim.
    pub(super) record: Option<u64>,
    /// Its place among jobs that are due at the same time.
    pub(super) order: u64,
    pub(super) phase: JobPhase,
    due: TimeWindow,
    /// The requested time of day. It does not follow a correction of the clock.
    pub(super) fixed_due_ms: Option<u64>,
    /// Attempts used.
    pub(super) attempt: u32,
    /// The attempts by the last claim.
    pub(super) max_attempts: Option<u32>,
    pub(super) crashes: u32,
    /// The last settled lease, which may settle again.
    pub(super) last_settled: Option<(SessionId, u64)>,
    /// Conflicts in a row until then.
    pub(super) conflicts: u32,
    /// The last reported progress, with its lease.
    pub(super) progress: Option<(JobProgress, u32, (SessionId, u64))>,
    pub(super) history: JobHistory,
    pub(super) result: Option<Bytes>,
    /// Number of requeues, attempt and text of each.
    pub(super) logs: Vec<(u32, u32, String)>,
    /// The limit in bytes under which it has ended in this step.
    pub(super) pending_byte_limit: Option<u64>,
    /// Counts the requeues that have logs before them.
    log_generation: u32,
}

impl ModelJob {
    /// A new job that the store took at `now`.
    pub(super) fn new(
        new_job: &NewJob,
        id: &JobId,
        due: TimeWindow,
        order: u64,
        now: TimeWindow,
    ) -> Self {
        let job = Job {
            id: id.clone(),
            kind: new_job.kind.clone(),
            queue: new_job.queue.clone(),
            priority: new_job.priority,
            enqueued_ms: now.lo,
            max_attempts: new_job.max_attempts,
            timeout_ms: new_job.timeout_ms,
            meta: new_job.meta.clone(),
            traceparent: new_job.traceparent.clone(),
            source: new_job.source.clone(),
            payload: new_job.payload.clone(),
        };
        Self {
            job,
            enqueued: now,
            expiry: expiry_of(&new_job.meta, now),
            deadline: deadline_of(&new_job.meta, now),
            follows: Vec::new(),
            is_keyed: new_job.key().is_some(),
            has_run: false,
            was_requeued: false,
            has_had_turn: false,
            holds_key: false,
            dead_keeps_key: false,
            is_member: new_job.batch().is_some(),
            has_batch_counts: false,
            has_chosen_id: new_job.id.is_some(),
            own_id: id.clone(),
            is_superseded: false,
            record: None,
            order,
            phase: JobPhase::Waiting,
            due,
            fixed_due_ms: None,
            attempt: 0,
            max_attempts: None,
            crashes: 0,
            last_settled: None,
            conflicts: 0,
            progress: None,
            history: JobHistory::new(now),
            result: None,
            logs: Vec::new(),
            pending_byte_limit: None,
            log_generation: 1,
        }
    }

    /// A job that a runner had in flight and the store did not know any more.
    pub(super) fn restored_from(
        offered: &ClaimedJob,
        record: u64,
        order: u64,
        now: TimeWindow,
    ) -> Self {
        let new_job = NewJob::new(offered.job.kind.clone());
        let enqueued = TimeWindow::exact(offered.job.enqueued_ms);
        let mut job = Self::new(
            &new_job,
            &offered.job.id,
            TimeWindow::exact(offered.due_ms),
            order,
            enqueued,
        );
        job.job = offered.job.clone();
        let made = format!("{record}-");
        job.has_chosen_id = !offered.job.id.as_str().starts_with(&made);
        (job.attempt, job.max_attempts) = (offered.attempt - 1, Some(offered.max_attempts));
        job.crashes = offered.crashes;
        job.history.restored(job.attempt, now);
        job
    }

    /// Its name once a newer job has its id.
    pub(super) fn supersede(&mut self, record: u64) {
        let name = format!("{}~{record}", self.own_id);
        self.job.id = JobId::new(&name).expect("an id");
        (self.has_chosen_id, self.is_superseded, self.record) = (false, true, Some(record));
    }

    /// The job as its handler gets it.
    pub(super) fn as_claimed(&self) -> Job {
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
    pub(super) fn has_started(&self, now: TimeWindow) -> bool {
        self.has_run || self.is_running(now)
    }

    pub(super) fn is_running(&self, now: TimeWindow) -> bool {
        self.active_lease().is_some() && !self.is_leased_for_key() && self.is_due(now)
    }

    pub(super) fn is_leased_for_key(&self) -> bool {
        self.active_lease().is_some_and(|active| active.is_for_key)
    }

    /// Asks its runner to release it, but keeps an earlier cancel. Returns whether it has a lease.
    pub(super) fn recall(&mut self) -> bool {
        let JobPhase::Leased(active) = &mut self.phase else {
            return false;
        };
        active.recall.get_or_insert(RecallAction::Release);
        true
    }

    /// Its due time, in milliseconds since 1970.
    pub(super) fn due(&self) -> u64 {
        self.due.lo
    }

    /// Moves it to the end of a delay; the store's view has the exact time.
    pub(super) fn set_due(&mut self, due: TimeWindow) {
        (self.due, self.fixed_due_ms) = (due, None);
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.crashes >= SUSPECT_CRASHES
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.phase, JobPhase::Waiting)
    }

    pub(super) fn active_lease(&self) -> Option<&ActiveLease> {
        if let JobPhase::Leased(active) = &self.phase {
            Some(active)
        } else {
            None
        }
    }

    pub(super) fn finished(&self) -> Option<&FinishedJob> {
        if let JobPhase::Finished(finished) = &self.phase {
            Some(finished)
        } else {
            None
        }
    }

    /// Whether this lease may settle it.
    pub(super) fn is_under(&self, lease: &Lease) -> bool {
        self.active_lease()
            .is_some_and(|active| active.lease == *lease)
    }

    /// The store has corrected its clock: durations keep their length.
    pub(super) fn correct_clock(&mut self, by_ms: i64) {
        if self.fixed_due_ms != Some(self.due()) && self.finished().is_none() {
            self.due = self.due.shifted(by_ms);
        }
        match &mut self.phase {
            JobPhase::Waiting => {}
            JobPhase::Leased(active) => {
                active.claimed_ms = active.claimed_ms.saturating_add_signed(by_ms)
            }
            JobPhase::Finished(finished) => {
                finished.ended = finished.ended.shifted(by_ms);
                finished.record_expiry = finished
                    .record_expiry
                    .map(|record_expiry| record_expiry.shifted(by_ms));
                finished.id_expiry = finished.id_expiry.shifted(by_ms);
            }
        }
    }

    /// Whether its due time has come, for a moment at which that is certain.
    pub(super) fn is_due(&self, now: TimeWindow) -> bool {
        now.reached(self.due()).unwrap_or(true)
    }

    /// The states in which it may show itself at a moment.
    pub(super) fn states(&self, now: TimeWindow) -> Vec<JobState> {
        let mut states = Vec::new();
        if let JobPhase::Finished(finished) = &self.phase {
            return vec![finished.state];
        }
        let due = TimeWindow::reached(now, self.due());
        if due != Some(false) {
            states.push(if self.is_waiting() || self.is_leased_for_key() {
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
    fn shown_progress(&self, attempt: u32, is_running: bool) -> Option<(u8, &str, u32)> {
        let (progress, of, by) = self.progress.as_ref()?;
        let current = match (
            self.active_lease().filter(|_| is_running),
            &self.last_settled,
        ) {
            (Some(active), _) => *by == (active.lease.session.clone(), active.lease.token),
            (None, Some(last)) => by == last && self.conflicts == 0,
            (None, None) => true,
        };
        (current && *of == attempt).then_some((progress.percent, progress.message.as_str(), *of))
    }

    pub(super) fn write_log(&mut self, attempt: u32, text: &str) {
        if self.last_logged().is_some_and(|last| attempt < last) {
            self.log_generation += 1;
        }
        let history = self.log_generation;
        match self
            .logs
            .iter_mut()
            .find(|(in_life, of, _)| (*in_life, *of) == (history, attempt))
        {
            Some((.., kept)) => text.clone_into(kept),
            None => self.logs.push((history, attempt, text.to_owned())),
        }
        if self.logs.len() > LOGS_KEPT {
            self.logs.remove(0);
        }
    }

    pub(super) fn drop_logs(&mut self) {
        (self.logs, self.log_generation, self.progress) = (Vec::new(), 0, None);
    }

    /// The last attempt that has logged anything since the last requeue.
    fn last_logged(&self) -> Option<u32> {
        self.logs
            .last()
            .filter(|(history, ..)| *history == self.log_generation)
            .map(|(_, attempt, _)| *attempt)
    }

    /// A requeue: attempts are reset, and later logs follow the earlier ones.
    pub(super) fn reset_for_requeue(&mut self) {
        (self.result, self.progress) = (None, None);
        self.reset_attempts();
    }

    pub(super) fn reset_attempts(&mut self) {
        (self.attempt, self.crashes) = (0, 0);
        self.log_generation += u32::from(self.last_logged().is_some());
    }

    /// Whether the store's view at some moment of `now` is as expected. Exact times that were unknown are known
    /// afterwards. `runner` is the name of the runner with the lease.
    pub(super) fn check_view(
        &mut self,
        observed: &JobView,
        runner: Option<&str>,
        now: TimeWindow,
    ) -> Result<()> {
        self.enqueued
            .narrow_to("the time of the enqueue", observed.job.enqueued_ms)?;
        self.job.enqueued_ms = observed.job.enqueued_ms;
        self.check_deadlines(&observed.job)?;
        let follows: Vec<u64> = observed.job.follows().collect();
        ensure!(
            follows == self.follows,
            "it follows {follows:?}, expected {:?}",
            self.follows
        );
        if self.awaited_batch().is_some() {
            // The numbers count only from the end of the batch on.
            self.job.payload = observed.job.payload.clone();
        }
        ensure!(
            has_same_visible_fields(&self.job, &observed.job),
            "the job is {:?}, expected {:?}",
            observed.job,
            self.job
        );
        self.due.narrow_to("the due time", observed.due_ms)?;
        let states = self.states(now);
        ensure!(
            states.contains(&observed.state),
            "the state is {}, expected {states:?}",
            observed.state
        );
        let is_running = observed.state == JobState::Running;
        let own = self
            .max_attempts
            .or(self.job.max_attempts)
            .unwrap_or(MAX_ATTEMPTS_DEFAULT);
        let (attempt, allowed_limits) = match self.active_lease() {
            Some(active) if is_running => (active.attempt, [active.max_attempts; 2]),
            Some(active) => (self.attempt, [own, active.max_attempts]),
            None => (self.attempt, [own; 2]),
        };
        ensure!(
            observed.attempt == attempt,
            "the attempt is {}, expected {attempt}",
            observed.attempt
        );
        ensure!(
            allowed_limits.contains(&observed.max_attempts),
            "max_attempts is {}, not of {allowed_limits:?}",
            observed.max_attempts
        );
        ensure!(
            observed.crashes == self.crashes,
            "crashes are {}, expected {}",
            observed.crashes,
            self.crashes
        );
        ensure!(
            observed.result == self.result,
            "the result is {:?}, expected {:?}",
            observed.result,
            self.result
        );
        let told = observed
            .progress
            .as_ref()
            .map(|told| (told.percent, told.message.as_str(), told.attempt));
        let expected = self.shown_progress(observed.attempt, is_running);
        ensure!(
            told == expected,
            "the progress is {told:?}, expected {expected:?}"
        );
        if let Some(active) = self.active_lease().filter(|_| is_running) {
            let started_us = active.claimed_ms.max(self.due()) * 1_000;
            let actual = (
                observed.started_us,
                observed.ended_us,
                observed.lateness_us,
                observed.runner.as_deref(),
            );
            let expected = (Some(started_us), None, None, runner);
            ensure!(
                actual == expected,
                "start, end, lateness, runner are {actual:?}, expected {expected:?}"
            );
            ensure!(
                observed.handler.is_none(),
                "a handler is named before the run has ended"
            );
        }
        self.history
            .check_view(observed, is_running)
            .with_context(|| format!("in {}", observed.state))
    }
}

/// Whether two jobs are equal apart from their hidden metadata, which operate/hidden.rs tests.
pub(super) fn has_same_visible_fields(one: &Job, other: &Job) -> bool {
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
