//! A job of the model, and its comparison with the store's view.

pub(super) mod deadline;
pub(super) mod doubt;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hourhand_core::effects::JobProgress;
use hourhand_core::job::{
    CRASHES_MAX, ConcurrencyKey, Job, JobMarks, JobState, JobView, MAX_ATTEMPTS_DEFAULT, Mark,
    NewJob,
};
use hourhand_core::names::JobId;
use hourhand_store::{ClaimedJob, Lane, Lease, RecallAction, SessionId};

use self::deadline::{deadline_of, expiry_of};
use self::doubt::CommitDoubt;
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

/// The session and the token of a lease.
pub(super) type LeaseOwner = (SessionId, u64);

pub(super) fn owner_of(lease: &Lease) -> LeaseOwner {
    (lease.session.clone(), lease.token)
}

#[derive(Debug, Clone)]
pub(super) struct ReportedProgress {
    pub(super) progress: JobProgress,
    pub(super) attempt: u32,
    pub(super) owner: LeaseOwner,
}

/// The log of one attempt.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ModelLog {
    /// Tells attempts with the same number apart, because a requeue resets that number.
    pub(super) generation: u32,
    pub(super) attempt: u32,
    pub(super) text: String,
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
    pub(super) doubt: CommitDoubt,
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
    /// The id that its handler sees, even after a newer job has taken that id.
    pub(super) own_id: JobId,
    /// Whether a newer job has taken its id, so that the store names it `ID~RECORD`.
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
    /// The attempt limit of the last claim.
    pub(super) max_attempts: Option<u32>,
    pub(super) crashes: u32,
    /// The last settled lease, which may settle again.
    pub(super) last_settled: Option<LeaseOwner>,
    /// How many settlements in a row have had a state conflict.
    pub(super) conflicts: u32,
    pub(super) progress: Option<ReportedProgress>,
    pub(super) history: JobHistory,
    pub(super) result: Option<Bytes>,
    pub(super) logs: Vec<ModelLog>,
    /// The retention limit in bytes, if the job has ended in this step.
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
            doubt: CommitDoubt::default(),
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

    /// A job that the store has lost, restored from a runner's offer.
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

        let generated_prefix = format!("{record}-");
        job.job = offered.job.clone();
        job.has_chosen_id = !offered.job.id.as_str().starts_with(&generated_prefix);
        job.attempt = offered.attempt - 1;
        job.max_attempts = Some(offered.max_attempts);
        job.crashes = offered.crashes;
        job.history.restored(job.attempt, now);
        job
    }

    /// Renames the job to `ID~RECORD`, because a newer job has taken its id.
    pub(super) fn supersede(&mut self, record: u64) {
        let name = format!("{}~{record}", self.own_id);
        self.job.id = JobId::new(&name).expect("an id");
        self.has_chosen_id = false;
        self.is_superseded = true;
        self.record = Some(record);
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

    /// Whether it was enqueued to run after a batch.
    pub(super) fn is_last_job(&self) -> bool {
        matches!(self.job.key(), Some(ConcurrencyKey::AfterBatch(_)))
    }

    /// A prefetched job has not started.
    pub(super) fn has_started(&self, now: TimeWindow) -> bool {
        self.has_run || self.is_running(now)
    }

    pub(super) fn is_running(&self, now: TimeWindow) -> bool {
        self.active_lease().is_some() && !self.is_leased_for_key() && self.is_due(now)
    }

    /// Whether it was cancelled, and has not ended yet.
    pub(super) fn is_being_cancelled(&self) -> bool {
        let recall = self.active_lease().and_then(|active| active.recall);
        self.doubt.is_cancelling || recall == Some(RecallAction::Cancel)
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
        self.due = due;
        self.fixed_due_ms = None;
    }

    /// Ends its delay, unless it is due already.
    pub(super) fn make_due_by(&mut self, now: TimeWindow) {
        self.set_due(self.due.earlier(now));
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

    /// The states that the store may report for it within `now`.
    pub(super) fn states(&self, now: TimeWindow) -> Vec<JobState> {
        if let JobPhase::Finished(finished) = &self.phase {
            return vec![finished.state];
        }

        let is_due = now.reached(self.due());
        let due_state = if self.is_waiting() || self.is_leased_for_key() {
            JobState::Ready
        } else {
            JobState::Running
        };

        match is_due {
            Some(true) => vec![due_state],
            Some(false) => vec![JobState::Scheduled],
            None => vec![due_state, JobState::Scheduled],
        }
    }

    /// The progress that is shown at this attempt.
    fn shown_progress(&self, attempt: u32, is_running: bool) -> Option<&JobProgress> {
        let reported = self.progress.as_ref()?;
        let is_current = match (self.active_lease(), &self.last_settled) {
            (Some(active), _) if is_running => reported.owner == owner_of(&active.lease),
            (_, Some(owner)) => reported.owner == *owner,
            (_, None) => true,
        };

        (is_current && reported.attempt == attempt).then_some(&reported.progress)
    }

    pub(super) fn write_log(&mut self, attempt: u32, text: &str) {
        if self.last_logged().is_some_and(|last| attempt < last) {
            self.log_generation += 1;
        }

        let generation = self.log_generation;
        let text = text.to_owned();
        let existing = self
            .logs
            .iter_mut()
            .find(|log| log.generation == generation && log.attempt == attempt);
        match existing {
            Some(log) => log.text = text,
            None => self.logs.push(ModelLog {
                generation,
                attempt,
                text,
            }),
        }

        if self.logs.len() > LOGS_KEPT {
            self.logs.remove(0);
        }
    }

    pub(super) fn drop_logs(&mut self) {
        self.logs.clear();
        self.log_generation = 0;
        self.progress = None;
    }

    /// The last attempt that has logged anything since the last requeue.
    fn last_logged(&self) -> Option<u32> {
        let log = self.logs.last()?;
        (log.generation == self.log_generation).then_some(log.attempt)
    }

    /// A requeue: attempts are reset, and later logs follow the earlier ones.
    pub(super) fn reset_for_requeue(&mut self) {
        self.result = None;
        self.progress = None;
        self.doubt.stop_ending();
        self.reset_attempts();
    }

    pub(super) fn reset_attempts(&mut self) {
        self.attempt = 0;
        self.crashes = 0;
        self.log_generation += u32::from(self.last_logged().is_some());
    }

    /// Checks the store's view, which was read within `now`, and adopts its exact times. `runner` is the name of the
    /// runner with the lease.
    pub(super) fn check_view(
        &mut self,
        observed: &JobView,
        runner: Option<&str>,
        now: TimeWindow,
    ) -> Result<()> {
        self.check_definition(observed)?;
        self.due.narrow_to("the due time", observed.due_ms)?;

        let states = self.states(now);
        ensure!(
            states.contains(&observed.state),
            "the state is {}, expected {states:?}",
            observed.state
        );

        let is_running = observed.state == JobState::Running;
        self.check_attempts(observed, is_running)?;
        self.check_marks(&observed.marks)?;
        self.check_date(observed.kept_until_ms)?;
        self.check_result_and_progress(observed, is_running)?;
        if is_running && let Some(active) = self.active_lease() {
            self.check_running_attempt(observed, active, runner)?;
        }

        self.history
            .check_view(observed, is_running)
            .with_context(|| format!("in {}", observed.state))
    }

    /// Checks the fields that the enqueue has set.
    fn check_definition(&mut self, observed: &JobView) -> Result<()> {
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
            // The payload has the batch's counts, which are only final when the batch ends.
            self.job.payload = observed.job.payload.clone();
        }
        ensure!(
            has_same_visible_fields(&self.job, &observed.job),
            "the job is {:?}, expected {:?}",
            observed.job,
            self.job
        );
        Ok(())
    }

    fn check_attempts(&self, observed: &JobView, is_running: bool) -> Result<()> {
        let own_max = self
            .max_attempts
            .or(self.job.max_attempts)
            .unwrap_or(MAX_ATTEMPTS_DEFAULT);
        let (attempt, allowed_limits) = match self.active_lease() {
            Some(active) if is_running => (active.attempt, vec![active.max_attempts]),
            Some(active) => (self.attempt, vec![own_max, active.max_attempts]),
            None => (self.attempt, vec![own_max]),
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
        Ok(())
    }

    fn check_marks(&self, observed: &JobMarks) -> Result<()> {
        let actual = (
            observed.has(Mark::Started),
            observed.has(Mark::RequeuedAt),
            observed.get(Mark::Conflicts),
        );
        let expected = (self.has_run, self.was_requeued, self.conflicts.into());

        ensure!(
            actual == expected,
            "the marks are {observed}; expected started, requeued, conflicts: {expected:?}"
        );
        ensure!(
            CommitDoubt::of(observed) == self.doubt,
            "the marks are {observed}, expected {:?}",
            self.doubt
        );
        Ok(())
    }

    /// Checks until when a finished job is kept.
    fn check_date(&self, observed_ms: Option<u64>) -> Result<()> {
        let expected = self.finished().and_then(|finished| finished.record_expiry);
        let is_right = match (expected, observed_ms) {
            (Some(window), Some(ms)) => window.contains(ms),
            (expected, observed) => expected.is_none() && observed.is_none(),
        };

        ensure!(
            is_right,
            "it is kept until {observed_ms:?}, expected {expected:?}"
        );
        Ok(())
    }

    fn check_result_and_progress(&self, observed: &JobView, is_running: bool) -> Result<()> {
        ensure!(
            observed.result == self.result,
            "the result is {:?}, expected {:?}",
            observed.result,
            self.result
        );

        let actual = observed
            .progress
            .as_ref()
            .map(|progress| (progress.percent, &progress.message, progress.attempt));
        let expected = self
            .shown_progress(observed.attempt, is_running)
            .map(|progress| (progress.percent, &progress.message, observed.attempt));
        ensure!(
            actual == expected,
            "the progress is {actual:?}, expected {expected:?}"
        );
        Ok(())
    }

    fn check_running_attempt(
        &self,
        observed: &JobView,
        active: &ActiveLease,
        runner: Option<&str>,
    ) -> Result<()> {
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
        Ok(())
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
