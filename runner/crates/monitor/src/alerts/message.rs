//! The content of an alert: a text for people, and fields for programs.

use hourhand_core::names::Name;
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::{AlertCategory, OpenAlert};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use crate::verdict::{FleetProblem, FleetProblemCategory};

/// Whether a message opens an alert, resolves it, or only informs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AlertStatus {
    Firing,
    Resolved,
    Info,
}

/// The fields that every alert has: who reports it, and the load of the fleet. `None` means unknown.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct CommonAlertFields {
    /// The process that reports.
    pub(super) runner: String,
    /// The store's address, without any password.
    pub(super) store: String,
    /// Time since the last good claim of the runner that reports.
    pub(super) last_claim_seconds: Option<u64>,
    /// How long that claim took; for `watch`, how long it took to read the counts.
    pub(super) round_trip_ms: Option<u64>,
    /// Slots of all live runners.
    pub(super) slots: Option<u32>,
    /// Jobs that run in them.
    pub(super) running: Option<u32>,
}

/// One message of an alert. Fields that don't apply are `None`.
#[derive(Debug, Clone, Serialize)]
pub(super) struct AlertMessage {
    /// Chat programs show the field of this name.
    pub(super) text: String,
    /// Identifies the alert: all its messages have the same key.
    pub(super) key: String,
    pub(super) status: AlertStatus,
    pub(super) alert: AlertCategory,
    /// The state of its problem. A message about a canary has no problem.
    pub(super) state: Option<FleetProblemCategory>,
    pub(super) cause: Option<ProblemCause>,
    pub(super) next_step: Option<String>,
    pub(super) size: Option<u64>,
    /// The kind, module, schedule or database that its problem is about.
    pub(super) name: Option<String>,
    /// Whether it should wake an operator.
    pub(super) urgent: bool,
    pub(super) queue: Option<Name>,
    pub(super) kind: Option<Name>,
    /// Overdue jobs.
    pub(super) overdue: Option<u64>,
    /// How long the oldest of them has been due.
    pub(super) late_seconds: Option<u64>,
    /// New dead letters.
    pub(super) dead: Option<u64>,
    /// Why most of them failed.
    pub(super) reason: Option<FailureReason>,
    /// The database of an outbox table.
    pub(super) database: Option<Name>,
    /// Its refused rows.
    pub(super) refused: Option<u64>,
    #[serde(flatten)]
    pub(super) common: CommonAlertFields,
    /// When it was noticed, by the clock of the process that reports.
    pub(super) at: String,
}

impl AlertMessage {
    /// The fields that are stored while the alert is open.
    pub(super) fn to_open_alert(&self) -> OpenAlert {
        OpenAlert {
            alert: self.alert,
            urgent: self.urgent,
            runner: self.common.runner.clone(),
            cause: self.cause.map(|cause| cause.as_str().to_owned()),
            queue: self.queue.clone(),
            name: self.name.clone(),
            state: self.state.map(|state| state.as_str().to_owned()),
            kind: self.kind.clone(),
            database: self.database.clone(),
        }
    }

    /// The message that resolves an open alert.
    pub(super) fn resolving(
        open: OpenAlert,
        key: String,
        text: String,
        common: &CommonAlertFields,
    ) -> Self {
        let state = FleetProblemCategory::ALL
            .into_iter()
            .find(|state| Some(state.as_str()) == open.state.as_deref());

        Self {
            status: AlertStatus::Resolved,
            urgent: open.urgent,
            state,
            queue: open.queue,
            name: open.name,
            kind: open.kind,
            database: open.database,
            ..Self::new(open.alert, key, text, common)
        }
    }

    pub(super) fn new(
        alert: AlertCategory,
        key: String,
        text: String,
        common: &CommonAlertFields,
    ) -> Self {
        Self {
            text,
            key,
            status: AlertStatus::Firing,
            alert,
            state: None,
            cause: None,
            next_step: None,
            size: None,
            name: None,
            urgent: false,
            queue: None,
            kind: None,
            overdue: None,
            late_seconds: None,
            dead: None,
            reason: None,
            database: None,
            refused: None,
            common: common.clone(),
            at: rfc3339(hourhand_core::clock::wall_ms()),
        }
    }

    /// Copies the state, cause, size, name, urgency and next step of a problem.
    pub(super) fn with_problem(self, problem: &FleetProblem) -> Self {
        Self {
            state: Some(problem.state),
            cause: Some(problem.cause),
            next_step: Some(problem.next_step.clone()),
            size: Some(problem.size),
            name: problem.name.clone(),
            urgent: problem.is_urgent(),
            ..self
        }
    }

    /// Logs a firing or resolved alert in one line.
    pub(super) fn log(&self) {
        macro_rules! log_at {
            ($level:ident, $prefix:literal) => {
                tracing::$level!(
                    alert = self.alert.as_str(),
                    cause = self.cause.map(ProblemCause::as_str),
                    queue = self.queue.as_ref().map(Name::as_str),
                    kind = self.kind.as_ref().map(Name::as_str),
                    overdue = self.overdue,
                    late_seconds = self.late_seconds,
                    dead = self.dead,
                    reason = self.reason.map(FailureReason::as_str),
                    database = self.database.as_ref().map(Name::as_str),
                    refused = self.refused,
                    last_claim_seconds = self.common.last_claim_seconds,
                    round_trip_ms = self.common.round_trip_ms,
                    slots = self.common.slots,
                    running = self.common.running,
                    runner = self.common.runner,
                    next_step = self.next_step,
                    "{}: {}",
                    $prefix,
                    self.text
                )
            };
        }

        match self.status {
            AlertStatus::Firing => log_at!(warn, "alert"),
            AlertStatus::Resolved => log_at!(info, "alert over"),
            // The process that has decided about a canary has logged that already.
            AlertStatus::Info => {}
        }
    }
}
