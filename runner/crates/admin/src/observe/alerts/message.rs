//! What an alert says: a text for people, and fields for programs.

use hourhand_core::names::Name;
use hourhand_core::outcome::Reason;
use hourhand_core::spelled;
use hourhand_util::units::rfc3339;
use serde::{Deserialize, Serialize};

use crate::fleet::delay::Delay;
use crate::observe::verdict::{Problem, State};

spelled! {
    /// What an alert is about.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) enum Subject: Serialize, Deserialize {
        /// Jobs are due, and have not started.
        Overdue = "overdue",
        /// No claim of a runner succeeds.
        Claims = "claims",
        /// `watch` cannot read the store.
        Store = "store",
        /// Jobs of a kind have become dead letters.
        DeadLetters = "dead_letters",
        /// Something was decided about a new version of a handler.
        Canary = "canary",
        /// Rows of an outbox table wait, or it cannot be read.
        Outbox = "outbox",
        /// An outbox table has refused rows.
        OutboxRefused = "outbox_refused",
        /// Runners stay on different versions.
        Versions = "versions",
        /// `hourhand alerts test` tries the webhook.
        Test = "test",
        /// A dead letter holds the key of due jobs.
        Held = "held",
        /// Attempts of a kind fail, retries delay its jobs, or a database is unavailable.
        Failing = "failing",
        /// A module or schedule doesn't load.
        Broken = "broken",
        /// The store has lost writes.
        DataLost = "data_lost",
    }
}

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

/// What is kept of an open alert, in order to end it. The store has it too, so it has no text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    pub(super) alert: Subject,
    pub urgent: bool,
    pub(super) runner: String,
    pub(super) cause: Option<String>,
    pub(super) queue: Option<Name>,
    pub(super) name: Option<String>,
    state: Option<String>,
    kind: Option<Name>,
    database: Option<Name>,
}

impl Open {
    pub(super) fn of(message: &Message) -> Self {
        let Message {
            alert,
            urgent,
            context,
            state,
            cause,
            queue,
            name,
            kind,
            database,
            ..
        } = message.clone();
        let (state, cause) = (
            state.map(|it| it.as_str().to_owned()),
            cause.map(|it| it.as_str().to_owned()),
        );
        Self {
            alert,
            urgent,
            runner: context.runner,
            cause,
            queue,
            name,
            state,
            kind,
            database,
        }
    }

    /// The message about its end.
    pub(super) fn end(self, key: String, text: String, context: &Context) -> Message {
        let Self {
            alert,
            urgent,
            queue,
            name,
            state,
            kind,
            database,
            ..
        } = self;
        let state = State::ALL
            .into_iter()
            .find(|one| Some(one.as_str()) == state.as_deref());
        let message = Message::new(alert, key, text, context);
        Message {
            status: Status::Resolved,
            urgent,
            state,
            queue,
            name,
            kind,
            database,
            ..message
        }
    }
}

impl Message {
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
