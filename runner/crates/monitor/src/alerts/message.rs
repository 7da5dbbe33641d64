//! What an alert says: a text for people, and fields for programs.

use hourhand_core::names::Name;
use hourhand_core::outcome::Reason;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::open_alert::{Open, Subject};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use crate::verdict::{Problem, State};

/// Whether something is wrong, is over, or is only good to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Firing,
    Resolved,
    Info,
}

/// What every alert has beside its subject. `None` is not known.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Context {
    /// The process that reports.
    pub(super) runner: String,
    /// Without any password.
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

/// An alert. `None` is what it is not about.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Message {
    /// Chat programs show the field of this name.
    pub(super) text: String,
    /// The same for each message about one thing.
    pub(super) key: String,
    pub(super) status: Status,
    pub(super) alert: Subject,
    /// Of its problem. A canary is none.
    pub(super) state: Option<State>,
    pub(super) cause: Option<Delay>,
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
    pub(super) reason: Option<Reason>,
    /// The database of an outbox table.
    pub(super) database: Option<Name>,
    /// Its refused rows.
    pub(super) refused: Option<u64>,
    #[serde(flatten)]
    pub(super) context: Context,
    /// When it was noticed, by the clock of the process that reports.
    pub(super) at: String,
}

impl Message {
    /// What the store keeps of it.
    pub(super) fn to_open(&self) -> Open {
        Open {
            alert: self.alert,
            urgent: self.urgent,
            runner: self.context.runner.clone(),
            cause: self.cause.map(|cause| cause.as_str().to_owned()),
            queue: self.queue.clone(),
            name: self.name.clone(),
            state: self.state.map(|state| state.as_str().to_owned()),
            kind: self.kind.clone(),
            database: self.database.clone(),
        }
    }

    /// The message that resolves an open alert.
    pub(super) fn end_of(open: Open, key: String, text: String, context: &Context) -> Self {
        let state = State::ALL
            .into_iter()
            .find(|state| Some(state.as_str()) == open.state.as_deref());

        Self {
            status: Status::Resolved,
            urgent: open.urgent,
            state,
            queue: open.queue,
            name: open.name,
            kind: open.kind,
            database: open.database,
            ..Self::new(open.alert, key, text, context)
        }
    }

    pub(super) fn new(alert: Subject, key: String, text: String, context: &Context) -> Self {
        Self {
            text,
            key,
            status: Status::Firing,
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
            context: context.clone(),
            at: rfc3339(hourhand_core::clock::wall_ms()),
        }
    }

    /// With what the list of problems has about it.
    pub(super) fn about(self, problem: &Problem) -> Self {
        let (
            urgent,
            Problem {
                state,
                cause,
                size,
                name,
                next_step,
                ..
            },
        ) = (problem.is_urgent(), problem.clone());
        Self {
            state: Some(state),
            cause: Some(cause),
            next_step: Some(next_step),
            size: Some(size),
            name,
            urgent,
            ..self
        }
    }

    /// One line with all that is known.
    pub(super) fn log(&self) {
        macro_rules! line {
            ($level:ident, $begin:literal) => {
                tracing::$level!(
                    alert = self.alert.as_str(),
                    cause = self.cause.map(Delay::as_str),
                    queue = self.queue.as_ref().map(Name::as_str),
                    kind = self.kind.as_ref().map(Name::as_str),
                    overdue = self.overdue,
                    late_seconds = self.late_seconds,
                    dead = self.dead,
                    reason = self.reason.map(Reason::as_str),
                    database = self.database.as_ref().map(Name::as_str),
                    refused = self.refused,
                    last_claim_seconds = self.context.last_claim_seconds,
                    round_trip_ms = self.context.round_trip_ms,
                    slots = self.context.slots,
                    running = self.context.running,
                    runner = self.context.runner,
                    next_step = self.next_step,
                    "{}: {}",
                    $begin,
                    self.text
                )
            };
        }
        match self.status {
            Status::Firing => line!(warn, "alert"),
            Status::Resolved => line!(info, "alert over"),
            // Who has decided has logged it.
            Status::Info => {}
        }
    }
}
