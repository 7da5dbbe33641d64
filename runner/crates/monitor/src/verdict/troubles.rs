//! The problem for each [`RunnerProblemKind`] that runners report.

use hourhand_core::troubles::RunnerProblemKind;
use hourhand_core::words::named;
use hourhand_fleet::delay::ProblemCause;

use super::{FleetProblem, FleetProblemCategory};

impl FleetProblem {
    /// Whether it is a runner's problem of this kind.
    pub fn is_runner_problem(&self, kind: RunnerProblemKind) -> bool {
        self.cause == ProblemCause::Trouble && self.name.as_deref() == Some(kind.as_str())
    }
}

/// The problem with this name. A runner of a later version may report an unknown name.
pub(super) fn problem(name: &str) -> FleetProblem {
    let (summary, next_step) = match named(&RunnerProblemKind::ALL, RunnerProblemKind::as_str, name)
    {
        Some(kind) => summary_and_next_step(kind),
        None => ("a runner has trouble", "read its log"),
    };
    FleetProblem::new(FleetProblemCategory::Broken, ProblemCause::Trouble, summary)
        .with_next_step(next_step)
}

fn summary_and_next_step(kind: RunnerProblemKind) -> (&'static str, &'static str) {
    use RunnerProblemKind::*;
    match kind {
        AlertWebhook => (
            "alerts don’t reach the webhook",
            "repair it, and run `hourhand alerts test`",
        ),
        Api => (
            "the HTTP API can’t use its settings",
            "correct its address, or its certificate's files",
        ),
        CacheDir => (
            "a runner can’t write its cache",
            "make `cache_dir` writable, and restart the runner",
        ),
        DamagedFile => (
            "a file of a runner is damaged",
            "do what the error says, and check that machine's disk",
        ),
        HandlersDir => (
            "a handlers directory can’t be read",
            "restore it before its runner restarts",
        ),
        NoSteps => (
            "open workflows wait for a version with steps",
            "deploy such a version, or cancel the workflows",
        ),
        Receipts => (
            "old receipts can’t be deleted",
            "check the runner's rights on `hourhand_receipts`",
        ),
        Resources => (
            "a runner is at a system limit",
            "raise that `ulimit`, or lower `concurrency`",
        ),
        Restart => ("changed settings are not in effect", "restart the runner"),
        Secrets => (
            "a new secret can’t be used",
            "repair its file, or let the server accept its value; the runner uses the old value",
        ),
        Settings => (
            "new settings are invalid",
            "correct them, and send SIGHUP; a restart would fail",
        ),
        SharedOutbox => (
            "outbox rows are sent repeatedly",
            "let only one store drain the table, under one database name",
        ),
        Spool => (
            "jobs are stuck in a spool",
            "run `hourhand spool list` on that runner's machine",
        ),
        Stalled => (
            "a loop of a runner has stalled",
            "check its disks and mounts, then restart it",
        ),
        StateDir => (
            "a runner can’t write its state",
            "make `state_dir` writable, and restart the runner",
        ),
        StoreCalls => (
            "some calls to the store fail",
            "run `hourhand doctor` with that runner's settings",
        ),
        Traces => (
            "spans of traces are dropped",
            "check the collector, or sample less",
        ),
    }
}
