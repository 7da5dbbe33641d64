//! An attempt whose handler has databases: the lookup of its receipt before the handler starts, and
//! the commit or rollback afterwards.

use std::pin::pin;
use std::sync::Arc;

use hourhand_core::effects::HandlerEffects;
use hourhand_core::job::Mark;
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, SandboxOutcome};
use hourhand_handlers::Handler;
use hourhand_sandbox::{
    AttemptStopReason, AttemptedWorkflowStep, SandboxAttemptReport, WorkflowRunHistory,
    recheck_enqueued_jobs,
};
use hourhand_sql::receipts::{Receipt, ReceiptKey, first_key};
use hourhand_sql::{
    DatabaseAccess, DatabaseAttempt, DatabaseAttemptVerdict, DatabaseGrant, DatabaseSettings,
    SqlExecutor,
};

use super::receipt::{
    OutcomeStoredInReceipt, batch_job_alias, job_receipt_key, receipt_label, step_receipt_key,
};
use super::retries::FREE_RELEASES_MAX;
use super::spans::{self, TracedSqlExecutor};
use crate::run::ended_attempt::{FinalReport, ReportSource};
use crate::run::executor::JobExecutor;
use crate::run::retry_policy::result_to_keep;
use crate::run::sent_requests::{check_repeat, counted_message};
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::{build_guest_job, inherit_batch_scope};

/// After this many of [`DatabaseAttemptVerdict::Wait`] in a row, a job snoozes so that others can pass. Either its
/// database works again each time, or only its candidate lacks one.
const WAITS_MAX: u32 = 3;
/// How long a job snoozes after [`WAITS_MAX`].
const SNOOZE_MS: u64 = 5_000;

pub(crate) struct DatabaseBackedAttempt {
    context: Arc<JobWithReceiptKey>,
    handler: Arc<Handler>,
    /// An error if the handler must not start.
    attempt: Result<Arc<DatabaseAttempt>, DatabaseAttemptVerdict>,
}

struct JobWithReceiptKey {
    executor: Arc<JobExecutor>,
    job: Arc<ActiveJob>,
    receipt_key: ReceiptKey,
    receipt_label: String,
}

impl DatabaseBackedAttempt {
    /// Waits for a connection, and looks up a receipt if the job `may_have_run`. `None` if the job
    /// is stopped meanwhile.
    pub(crate) async fn start(
        executor: &Arc<JobExecutor>,
        job: &Arc<ActiveJob>,
        handler: &Arc<Handler>,
        may_have_run: bool,
    ) -> Option<Self> {
        let served = &executor.served;
        let databases = &served.databases;
        let step_key = job.steps.get().and_then(step_receipt_key);
        let may_have_run = may_have_run
            || job
                .steps
                .get()
                .and_then(WorkflowRunHistory::last_wait)
                .is_some();
        let key = step_key.unwrap_or_else(|| job_receipt_key(&served.namespace, &job.job));
        let label = receipt_label(
            &executor.store_handle.identity.borrow(),
            job.lease.record,
            &job.job,
        );

        let starting = pin!(async {
            // The last job of a batch keeps the key that it had first.
            let key = if let Some(alias) = batch_job_alias(&served.namespace, &job.job)
                && step_key.is_none()
                && let Some(settings) = receipt_database(handler)
            {
                let database = databases.get(settings);
                let receipt = Receipt {
                    key: &key,
                    job: &label,
                };
                // Boxed, so that the future of other jobs stays small.
                Box::pin(first_key(databases, &database, &alias, receipt)).await
            } else {
                Ok(key)
            };

            let context = Arc::new(JobWithReceiptKey {
                executor: Arc::clone(executor),
                job: Arc::clone(job),
                receipt_key: key.clone().unwrap_or_default(),
                receipt_label: label,
            });
            let attempt = match key {
                Ok(_) => {
                    let grants = &handler.grants.sql;
                    DatabaseAttempt::start(
                        databases,
                        grants,
                        context.clone(),
                        job.log.sql_listener(),
                        may_have_run,
                    )
                    .await
                }
                Err(verdict) => Err(verdict),
            };

            Self {
                context,
                handler: Arc::clone(handler),
                attempt: attempt.map(Arc::new),
            }
        });

        tokio::select! {
            biased;
            run = starting => Some(run),
            _ = job.stop.stopped() => None,
        }
    }

    /// The executor of the handler's statements. `None` if the handler must not start.
    pub(crate) fn sql_executor(&self) -> Option<Arc<dyn SqlExecutor>> {
        let sql_executor = Arc::clone(self.attempt.as_ref().ok()?);
        let Some(trace) = self.context.job.trace.get() else {
            return Some(sql_executor);
        };

        let databases = Arc::clone(&self.context.executor.served.databases);
        Some(Arc::new(TracedSqlExecutor {
            sql_executor,
            trace: Arc::clone(trace),
            databases,
        }))
    }

    /// Commits or rolls back, and applies the database's verdict to the handler's report.
    pub(crate) async fn finish(self, report: SandboxAttemptReport) -> FinalReport {
        let JobWithReceiptKey { executor, job, .. } = &*self.context;
        let (report, verdict) = match &self.attempt {
            Ok(attempt) => self.end_transaction(attempt, report).await,
            Err(verdict) => (report, Some(verdict.clone())),
        };
        let repeats = executor
            .sql_retries
            .count_verdict(job.lease.record, verdict.as_ref());

        let scrubbed = |message| {
            job.log
                .scrubber()
                .redact_and_truncate(message, MESSAGE_BYTES_MAX)
        };
        let failed = |message| SandboxOutcome::Failed {
            reason: FailureReason::Error,
            message: scrubbed(message),
            after_ms: None,
        };
        let is_database_down = matches!(verdict, Some(DatabaseAttemptVerdict::Wait(_)));
        let postponed = |end, reason, report: SandboxAttemptReport| match report.outcome {
            // A commit without a reply may have written, so the run counts as a start.
            SandboxOutcome::Completed(_) => FinalReport::ran(without_effects(report, end)),
            _ => {
                let source = ReportSource::Postponed {
                    note: scrubbed(reason),
                    is_start: self.attempt.is_ok() && !is_database_down,
                };
                FinalReport::new(without_effects(report, end), source)
            }
        };

        let end = match verdict {
            None => return FinalReport::ran(report),
            Some(DatabaseAttemptVerdict::AlreadyCommitted(outcome)) => {
                let report = self.report_from_receipt(&outcome, report);
                return FinalReport::new(report, ReportSource::FromReceipt);
            }
            Some(_) if report.outcome == SandboxOutcome::Cancelled => SandboxOutcome::Cancelled,
            Some(DatabaseAttemptVerdict::Conflict(reason)) if job.sent.has_sent() => {
                // Decided here already, because a step may catch the failure.
                match check_repeat(job, job.sent.repeat_number + 1) {
                    Ok(()) => {
                        job.sent.mark_database_conflict();
                        SandboxOutcome::Released(scrubbed(reason))
                    }
                    Err(refusal) => failed(counted_message(&format!("{reason}: {refusal}"))),
                }
            }
            Some(DatabaseAttemptVerdict::Wait(reason) | DatabaseAttemptVerdict::Retry(reason))
                if job.sent.has_sent() =>
            {
                failed(counted_message(&reason))
            }
            Some(
                DatabaseAttemptVerdict::Retry(reason) | DatabaseAttemptVerdict::Conflict(reason),
            ) if repeats >= FREE_RELEASES_MAX => {
                failed(format!("{reason}, {FREE_RELEASES_MAX} times in a row"))
            }
            Some(DatabaseAttemptVerdict::Wait(reason)) if repeats >= WAITS_MAX => {
                job.log.warn(&reason);
                return postponed(SandboxOutcome::Snoozed(SNOOZE_MS), reason, report);
            }
            Some(
                DatabaseAttemptVerdict::Wait(reason)
                | DatabaseAttemptVerdict::Retry(reason)
                | DatabaseAttemptVerdict::Conflict(reason),
            ) => {
                let end = SandboxOutcome::Released(scrubbed(reason.clone()));
                return postponed(end, reason, report);
            }
            Some(DatabaseAttemptVerdict::Permanent(reason)) => SandboxOutcome::Permanent {
                reason: FailureReason::Error,
                message: scrubbed(reason),
            },
            // A retry would send its request again, and be as slow.
            Some(DatabaseAttemptVerdict::IdleTooLong(reason)) if job.sent.has_sent() => {
                SandboxOutcome::Permanent {
                    reason: FailureReason::Error,
                    message: scrubbed(reason),
                }
            }
            Some(
                DatabaseAttemptVerdict::Failed(reason)
                | DatabaseAttemptVerdict::IdleTooLong(reason),
            ) => failed(reason),
        };
        FinalReport::ran(without_effects(report, end))
    }

    pub(crate) fn has_committed(&self) -> bool {
        self.attempt
            .as_ref()
            .is_ok_and(|attempt| attempt.has_committed())
    }

    /// Commits with a receipt if the handler has completed, and rolls back otherwise. Returns a
    /// verdict if the database overrules the report.
    async fn end_transaction(
        &self,
        attempt: &DatabaseAttempt,
        mut report: SandboxAttemptReport,
    ) -> (SandboxAttemptReport, Option<DatabaseAttemptVerdict>) {
        let job = &self.context.job;
        let last_wait = job.steps.get().and_then(WorkflowRunHistory::last_wait);

        // The end of a run has no statements. It needs a receipt only for a hand-over, or to keep
        // the path that a wait has chosen.
        let is_end_of_run = self.handler.has_steps
            && report.step.is_none()
            && matches!(report.outcome, SandboxOutcome::Completed(_));
        if is_end_of_run && last_wait.is_none() && report.effects.is_none() {
            return (report, Box::pin(attempt.stop()).await);
        }

        let mut outcome = Vec::new();
        if let SandboxOutcome::Completed(result) = &report.outcome
            && receipt_database(&self.handler).is_some()
        {
            let keeps_large_result =
                self.handler.keep_results || job.job.facts().has_caller() || job.job.is_awaited();
            let result = match report.step {
                Some(_) => None,
                None => result_to_keep(result.clone(), keeps_large_result),
            };
            let children = report.effects.take().map(|effects| effects.children);

            let written = OutcomeStoredInReceipt {
                taken_ms: job.taken_ms,
                result: result.unwrap_or_default(),
                step: report.step.as_ref().map(|new| Box::new(new.step.clone())),
                last_wait: last_wait.cloned().map(Box::new),
                children: children.unwrap_or_default(),
            };
            outcome = written.encode();
            report = self.with_children(&written, report);
        }

        // Before the commit, because this can fail the job.
        let report = inherit_batch_scope(job, report);

        // Rollbacks are boxed, so that the future of a commit stays small.
        let verdict = match &report.outcome {
            SandboxOutcome::Completed(_) => self.commit(attempt, &outcome).await,
            SandboxOutcome::Failed {
                reason: FailureReason::Timeout,
                ..
            } => Box::pin(attempt.fail(true)).await,
            SandboxOutcome::Failed { .. }
            | SandboxOutcome::Permanent { .. }
            | SandboxOutcome::Snoozed(_) => Box::pin(attempt.fail(false)).await,
            SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_) | SandboxOutcome::Cancelled => {
                Box::pin(attempt.stop()).await
            }
        };
        (report, verdict)
    }

    /// Commits within a trace span. `None` if the commit has succeeded.
    async fn commit(
        &self,
        attempt: &DatabaseAttempt,
        outcome: &[u8],
    ) -> Option<DatabaseAttemptVerdict> {
        let span = self.context.job.trace.get().and_then(|trace| {
            let grant = write_grant(&self.handler)?;
            spans::begin_span(
                trace,
                &self.context.executor.served.databases,
                grant,
                "COMMIT",
            )
        });

        let verdict = attempt.commit(outcome).await.err();

        if let Some(span) = span {
            let has_failed = !matches!(
                verdict,
                None | Some(DatabaseAttemptVerdict::AlreadyCommitted(_))
            );
            span.record_response(None, has_failed.then(|| "aborted".to_owned()));
        }
        verdict
    }

    /// Completes the job as the attempt that wrote the receipt would have.
    fn report_from_receipt(
        &self,
        outcome: &[u8],
        mut report: SandboxAttemptReport,
    ) -> SandboxAttemptReport {
        let job = &self.context.job;
        let handler = &self.handler;
        report.step = None;

        let Some(mut written) = OutcomeStoredInReceipt::decode(outcome) else {
            let message = format!(
                "its receipt has no outcome that this version can read, so it may have written only a part: check the \
                 database; to run it again, delete the row of hourhand_receipts whose job is {:?}",
                self.context.receipt_label
            );
            return fail_permanently(FailureReason::Permanent, message, report);
        };

        if let Some(wait) = written.last_wait.take() {
            job.wait_from_receipt.get_or_init(|| wait);
        }
        if let Some(step) = written.step.take() {
            if !handler.has_steps {
                let message = format!(
                    "it has written its {step}: deploy a version with steps, and retry the job"
                );
                return fail_permanently(FailureReason::Permanent, message, report);
            }
            report.step = Some(Box::new(AttemptedWorkflowStep {
                step: *step,
                catches_failure: false,
            }));
        }

        let children = std::mem::take(&mut written.children);
        match recheck_enqueued_jobs(
            &build_guest_job(&self.context.executor.served, job, handler),
            &handler.grants,
            children,
        ) {
            Ok(children) => written.children = children,
            Err(error) => {
                let message =
                    format!("it has written, but a job in its receipt cannot be enqueued: {error}");
                return fail_permanently(FailureReason::Denied, message, report);
            }
        }

        let part = if report.step.is_some() { "step" } else { "job" };
        job.log.warn(&format!(
            "an earlier attempt has written to the database: the {part} completes from its receipt"
        ));
        let report = SandboxAttemptReport {
            outcome: SandboxOutcome::Completed(written.result.clone()),
            ..report
        };
        inherit_batch_scope(job, self.with_children(&written, report))
    }

    /// Replaces the report's effects with the receipt's follow-up jobs. Fails the job permanently
    /// if they are invalid.
    fn with_children(
        &self,
        written: &OutcomeStoredInReceipt,
        report: SandboxAttemptReport,
    ) -> SandboxAttemptReport {
        let effects = HandlerEffects {
            children: written.marked_children(&self.context.receipt_key),
            state: None,
        };

        match effects.validate() {
            Ok(()) => SandboxAttemptReport {
                effects: (!effects.is_empty()).then(|| Box::new(effects)),
                ..report
            },
            Err(error) => {
                let message = format!("with the metadata of its receipt, {error}");
                fail_permanently(FailureReason::Permanent, message, report)
            }
        }
    }
}

/// Tries to write the receipt of a step that has caught its failure. After a loss of data, the step
/// could otherwise succeed.
pub(crate) async fn record_caught_failure(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    step: AttemptedWorkflowStep,
) {
    if receipt_database(handler).is_none() {
        return;
    }

    let may_have_run = false;
    if let Some(run) = DatabaseBackedAttempt::start(executor, job, handler, may_have_run).await {
        let mut report =
            SandboxAttemptReport::before_start(SandboxOutcome::Completed(Default::default()));
        report.step = Some(Box::new(step));
        run.finish(report).await;
    }
}

/// The database in which the handler's jobs have receipts.
pub(crate) fn receipt_database(handler: &Handler) -> Option<&Arc<DatabaseSettings>> {
    let settings = write_grant(handler)?.settings.as_ref()?;
    settings.receipts.then_some(settings)
}

/// The grant of the database in which the handler has its transaction.
fn write_grant(handler: &Handler) -> Option<&DatabaseGrant> {
    let grants = &handler.grants.sql;
    grants
        .iter()
        .find(|grant| grant.access == DatabaseAccess::Write)
}

fn fail_permanently(
    reason: FailureReason,
    message: String,
    report: SandboxAttemptReport,
) -> SandboxAttemptReport {
    without_effects(report, SandboxOutcome::Permanent { reason, message })
}

/// The report with another end, and without the jobs and state that the handler wrote.
fn without_effects(report: SandboxAttemptReport, end: SandboxOutcome) -> SandboxAttemptReport {
    SandboxAttemptReport {
        outcome: end,
        effects: None,
        ..report
    }
}

impl hourhand_sql::JobWithReceipt for JobWithReceiptKey {
    fn kind(&self) -> &Name {
        &self.job.job.kind
    }

    fn receipt(&self) -> Receipt<'_> {
        Receipt {
            key: &self.receipt_key,
            job: &self.receipt_label,
        }
    }

    fn is_step(&self) -> bool {
        self.job.steps.get().is_some()
    }

    fn is_repeat(&self) -> bool {
        self.job.sent.is_repeat()
    }

    fn is_leased(&self) -> bool {
        !self.executor.session.contact.is_lost()
            && self.job.stop.reason() != Some(AttemptStopReason::LeaseLost)
    }

    fn has_completed_with(&self, outcome: &[u8]) -> bool {
        let written = OutcomeStoredInReceipt::decode(outcome);
        written.is_some_and(|written| written.predates_completion(self.job.job.completed_us()))
    }

    fn set_unconfirmed(&self, is_unconfirmed: bool) {
        self.job.set_mark(Mark::Unconfirmed, is_unconfirmed);
    }
}
