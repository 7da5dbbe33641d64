//! The facts about an attempt that has ended, and the settlement that follows from them.

use std::sync::Arc;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::{Journal, JournalError, SandboxAttemptReport};
use hourhand_store::{AttemptDetails, Settlement};

use super::executor::JobExecutor;
use super::retry_policy::{AttemptRetrySettings, decide_outcome};
use super::sent_requests::charge_attempt_if_sent;
use crate::shared::active_job::ActiveJob;
use crate::shared::random_unit;

pub(crate) struct EndedAttempt<'a> {
    pub(crate) job: &'a Arc<ActiveJob>,
    pub(crate) route: &'a HandlerVersionRoute,
    pub(crate) report: SandboxAttemptReport,
    pub(crate) source: ReportSource,
    /// Whether a statement with `autocommit` may have written.
    pub(crate) has_committed: bool,
    /// `None` if the attempt was not recorded.
    pub(crate) journal: Option<Result<Box<Journal>, JournalError>>,
    pub(crate) retry: AttemptRetrySettings,
    pub(crate) details: AttemptDetails,
}

/// The report that decides a job's outcome, after the verdict of its database or application.
pub(crate) struct FinalReport {
    pub(crate) report: SandboxAttemptReport,
    pub(crate) source: ReportSource,
}

#[derive(PartialEq, Eq)]
pub(crate) enum ReportSource {
    /// The report comes from this attempt.
    Ran,
    /// An earlier attempt has committed its writes, and left the report in a receipt.
    FromReceipt,
    /// The application has not taken the job, so its history gets no start.
    NotStarted,
    /// The job waits, and uses no attempt. Its history gets the run with this note.
    Postponed { note: String, is_start: bool },
}

impl FinalReport {
    pub(crate) fn new(report: SandboxAttemptReport, source: ReportSource) -> Self {
        Self { report, source }
    }

    pub(crate) fn ran(report: SandboxAttemptReport) -> Self {
        Self::new(report, ReportSource::Ran)
    }
}

impl EndedAttempt<'_> {
    pub(crate) fn has_completed(&self) -> bool {
        matches!(self.report.outcome, SandboxOutcome::Completed(_))
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(
            self.report.outcome,
            SandboxOutcome::Failed { .. } | SandboxOutcome::Permanent { .. }
        )
    }

    /// Applies the retry policy.
    pub(crate) fn into_settlement(self, executor: &JobExecutor) -> Settlement {
        let retention = &executor.retention;
        if self.source == ReportSource::NotStarted {
            return retention.release(self.job);
        }

        let outcome = decide_outcome(self.report.outcome, self.retry, random_unit);
        let mut settlement = retention.settlement(self.job, outcome, Some(self.details));
        settlement.effects = self.report.effects;
        settlement.cpu = self.report.cpu;

        // Here already, because a step may catch the failure of its last attempt.
        charge_attempt_if_sent(executor, self.job, &mut settlement);
        settlement
    }
}
