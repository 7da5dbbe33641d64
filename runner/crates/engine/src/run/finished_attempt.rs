//! How an attempt has ended, after its transaction or its webhook request.

use hourhand_sandbox::SandboxAttemptReport;

/// The report that decides a job's outcome.
pub(crate) enum FinishedAttempt {
    /// The report comes from this attempt.
    Ran(SandboxAttemptReport),
    /// An earlier attempt has committed its writes, and left this report in a receipt.
    FromReceipt(SandboxAttemptReport),
    /// The application has not taken the job, so its history gets no start.
    NotStarted(SandboxAttemptReport),
    /// The job waits, and uses no attempt. Its history gets the run with this note, which decides
    /// whether the run counts as a start.
    Postponed(SandboxAttemptReport, String),
}
