//! One attempt on one version of a handler: its sandbox, its transaction and its journal.

use std::sync::Arc;

use hourhand_core::call_stack;
use hourhand_core::clock::{BootTime, Monotonic, boot_time, monotonic};
use hourhand_core::job::Mark;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, SandboxOutcome, capped};
use hourhand_handlers::Handler;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HostServices, Journal, JournalError, JournalRecorder,
    SandboxAttemptReport,
};
use hourhand_store::{AttemptDetails, ClaimedJob};

use super::deadline;
use super::ended_attempt::{EndedAttempt, FinalReport, ReportSource};
use super::executor::JobExecutor;
use super::retry_policy::{AttemptRetrySettings, default_retry_settings, dropped_result_note};
use super::sent_requests::start_recording;
use crate::databases::attempt::{DatabaseBackedAttempt, receipt_database};
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::{effective_limits, inherit_batch_scope};

/// The methods are in the order of their calls.
pub(crate) struct JobAttempt<'a> {
    executor: &'a JobExecutor,
    job: &'a Arc<ActiveJob>,
    route: &'a HandlerVersionRoute,
    started_at: Monotonic,
    started_boot_time: BootTime,
    /// Set until the end of the transaction, if the handler has databases.
    sql: Option<DatabaseBackedAttempt>,
    has_committed: bool,
    recorder: Option<Arc<JournalRecorder>>,
    journal: Option<Result<Box<Journal>, JournalError>>,
    /// Why the job waits without using an attempt, for its history.
    wait_reason: Option<String>,
    /// See [`AttemptDetails::is_no_start`].
    is_no_start: bool,
}

impl<'a> JobAttempt<'a> {
    /// Waits for a connection if the handler has databases. `None` if the job must be released.
    pub(crate) async fn begin(
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
        route: &'a HandlerVersionRoute,
        guest_job: &GuestJob,
    ) -> Option<Self> {
        let handler = &route.handler;

        // No look can confirm an earlier commit any more.
        if job.has_mark(Mark::Unconfirmed) && receipt_database(handler).is_none() {
            job.set_mark(Mark::Unconfirmed, false);
        }

        let mut sql = None;
        if !handler.grants.sql.is_empty() {
            let may_have_run =
                job.attempt > 1 || job.crashes > 0 || job.has_mark(Mark::Unconfirmed);
            // Boxed, so that the future of a job without databases stays small.
            let starting = Box::pin(DatabaseBackedAttempt::start(
                executor,
                job,
                handler,
                may_have_run,
            ));
            sql = Some(starting.await?);
        }

        // The wait for a connection may have been long. The next claim ends the job.
        if deadline::passed_deadline_ms(job).is_some() && !job.sent.is_repeat() {
            return None;
        }

        // A claim can't know that its jobs will compute. Once the first ones occupy the cores, the rest return to the store.
        let are_cores_taken =
            executor.sandbox.max_starts_by_cores(job.job.kind.as_str()) == Some(0);
        if are_cores_taken && !job.sent.is_repeat() {
            return None;
        }

        if !handler.has_irreversible_grants() && !job.sent.has_sent() {
            job.sent.mark_safe_to_restart();
        }

        let recorder = start_recording(job, route, guest_job);
        for listener in &executor.listeners {
            listener.on_handler_start(job, route);
        }

        Some(Self {
            executor,
            job,
            route,
            started_at: monotonic(),
            started_boot_time: boot_time(),
            sql,
            has_committed: false,
            recorder,
            journal: None,
            wait_reason: None,
            is_no_start: false,
        })
    }

    /// Runs the handler in a new instance, unless its database is unavailable or has the job's receipt.
    pub(crate) async fn run_handler(&mut self, guest_job: GuestJob) -> SandboxAttemptReport {
        let job = self.job;
        let handler = &self.route.handler;

        let services: Arc<dyn HostServices> = Arc::<ActiveJob>::clone(job);
        let access = AttemptGrantsAndServices {
            grants: Arc::clone(&handler.grants),
            services: Some(services),
            http_mock: None,
            sql: self
                .sql
                .as_ref()
                .and_then(DatabaseBackedAttempt::sql_executor),
            recorder: self.recorder.clone(),
        };
        if self.sql.is_some() && access.sql.is_none() {
            return self.skip_handler();
        }

        let limits = effective_limits(job, handler);
        let stop = job.stop.clone();
        let log = Arc::clone(&job.log);
        let sandbox = &self.executor.sandbox;
        let report = sandbox
            .run_with(&handler.module, guest_job, &limits, access, stop, log)
            .await;

        self.record_report(&report);
        report
    }

    /// In place of [`Self::run_handler`]: the report of a handler that must not start.
    pub(crate) fn skip_handler(&mut self) -> SandboxAttemptReport {
        let report = SandboxAttemptReport::before_start(SandboxOutcome::Released(String::new()));
        self.record_report(&report);
        report
    }

    /// Records the handler's own report, before a transaction can change it.
    fn record_report(&mut self, report: &SandboxAttemptReport) {
        // A replay commits nothing, and has the names of batches as the handler gave them.
        if let Some(recorder) = &self.recorder
            && self.route.needs_journal()
        {
            let duration = boot_time().since(self.started_boot_time);
            self.journal = Some(recorder.journal(report, duration).map(Box::new));
        }

        self.has_committed = self
            .sql
            .as_ref()
            .is_some_and(DatabaseBackedAttempt::has_committed);

        if report.has_sent || self.has_committed || self.job.sent.has_sent() {
            // Statements that have committed would run again in a repeat.
            let recording = self.recorder.take().filter(|_| !self.has_committed);
            self.job.sent.mark_sent(recording);
        }

        if let SandboxOutcome::NoRoom(reason) = &report.outcome {
            self.wait_reason = Some(reason.clone());
            self.is_no_start = report.cpu.is_none();
        }
    }

    /// Commits or rolls back what the handler wrote to its database, whose verdict can change the report.
    pub(crate) async fn end_transaction(&mut self, report: SandboxAttemptReport) -> FinalReport {
        match self.sql.take() {
            Some(sql) => Box::pin(sql.finish(report)).await,
            None => FinalReport::ran(inherit_batch_scope(self.job, report)),
        }
    }

    /// Gathers the facts that decide the outcome, and passes them to the listeners.
    pub(crate) async fn end(self, final_report: FinalReport) -> EndedAttempt<'a> {
        let executor = self.executor;
        let mut ended = self.into_ended(final_report);

        if let SandboxOutcome::NoRoom(reason) = &ended.report.outcome {
            Box::pin(executor.pause_after_shortage(ended.job, reason)).await;
        }

        for listener in &executor.listeners {
            listener.on_handler_end(&mut ended);
        }
        ended
    }

    fn into_ended(mut self, final_report: FinalReport) -> EndedAttempt<'a> {
        let job = self.job;
        let handler = &self.route.handler;

        let FinalReport { mut report, source } = final_report;
        match &source {
            ReportSource::Ran | ReportSource::NotStarted => {}
            ReportSource::Postponed { note, is_start } => {
                self.wait_reason = Some(capped(note.clone(), MESSAGE_BYTES_MAX));
                self.is_no_start = !is_start;
            }
            // The outcome is that of an earlier attempt, so no replay may use this one.
            ReportSource::FromReceipt => self.journal = None,
        }
        report.outcome = explain_timeout(report.outcome, job, handler);

        let retry = AttemptRetrySettings {
            backoff: handler.backoff,
            keep_results: handler.keep_results || job.job.is_awaited(),
            ..default_retry_settings(job)
        };
        let (started_at, started_boot_time) = *job
            .sent
            .first_start
            .get_or_init(|| (self.started_at, self.started_boot_time));
        let mut details =
            build_attempt_details(self.executor, job, handler, started_at, started_boot_time);
        details.is_no_start = self.is_no_start && !job.sent.has_sent();
        match report.outcome {
            SandboxOutcome::Completed(_) => {
                details.completion = completion_note(job, &report.outcome, retry)
            }
            _ => details.note = self.wait_reason,
        }

        EndedAttempt {
            job,
            route: self.route,
            report,
            source,
            has_committed: self.has_committed,
            journal: self.journal,
            retry,
            details,
        }
    }
}

/// The attempt's details, with times on the store's clock. The start is also given on the boot
/// clock, because an attempt's duration includes time in which the machine slept.
pub(crate) fn build_attempt_details(
    executor: &JobExecutor,
    job: &ActiveJob,
    handler: &Handler,
    started_at: Monotonic,
    started_boot_time: BootTime,
) -> AttemptDetails {
    let started_us = job.clock.us_at(started_at);
    let asked_ms = job
        .marks
        .due_ms_before_postponing(job.due_ms)
        .max(job.job.enqueued_ms);
    AttemptDetails {
        started_us,
        duration_us: boot_time().since(started_boot_time).as_micros() as u64,
        lateness_us: started_us.saturating_sub(asked_ms.saturating_mul(1_000)),
        runner: executor.session.runner_name.clone(),
        handler: handler.hash.clone(),
        version: Some(Arc::clone(&handler.version_name)),
        ..AttemptDetails::default()
    }
}

/// The note for the `completed` event: why the result or log is not kept, and the log's warnings.
fn completion_note(
    job: &ActiveJob,
    end: &SandboxOutcome,
    attempt: AttemptRetrySettings,
) -> CompletionNote {
    CompletionNote {
        dropped_result_reason: dropped_result_note(end, attempt)
            .or_else(|| job.log.result_drop_reason()),
        warnings: job.log.warning_count(),
    }
}

/// Adds to a timeout's message whether the job's or the handler's limit applied.
fn explain_timeout(end: SandboxOutcome, claimed: &ClaimedJob, handler: &Handler) -> SandboxOutcome {
    let SandboxOutcome::Failed {
        reason: FailureReason::Timeout,
        message,
        after_ms,
    } = end
    else {
        return end;
    };

    let source = match claimed.job.timeout_ms {
        Some(ms) if ms < handler.limits.timeout_ms => "the job's own timeout".to_owned(),
        Some(ms) if ms > handler.limits.timeout_ms => {
            format!("the handler's timeout, as the job asks for {ms} ms")
        }
        _ => "the handler's timeout".to_owned(),
    };

    SandboxOutcome::Failed {
        reason: FailureReason::Timeout,
        message: call_stack::with_remark(&message, &source),
        after_ms,
    }
}
