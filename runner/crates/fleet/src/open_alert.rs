//! What the store keeps of an alert that has fired.

use hourhand_core::names::Name;
use hourhand_core::spelled;
use serde::{Deserialize, Serialize};

spelled! {
    /// What an alert is about.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum AlertCategory: Serialize, Deserialize {
        /// Jobs are due, and have not started.
        Overdue = "overdue",
        /// No claim of a runner succeeds.
        Claims = "claims",
        /// `watch` cannot read the store.
        Store = "store",
        /// Jobs of a kind have become dead letters.
        DeadLetters = "dead_letters",
        /// A decision about a candidate version of a handler.
        Canary = "canary",
        /// Rows of an outbox table wait, or it cannot be read.
        Outbox = "outbox",
        /// An outbox table has refused rows.
        OutboxRefused = "outbox_refused",
        /// Runners stay on different versions.
        Versions = "versions",
        /// `hourhand alerts test` tries the webhook.
        Test = "test",
        /// A dead letter holds the key of due jobs, or no runner serves jobs that are due later.
        Held = "held",
        /// Attempts of a kind fail, retries delay its jobs, or a database is unavailable.
        Failing = "failing",
        /// A module or schedule doesn't load.
        Broken = "broken",
        /// The store has lost writes.
        DataLost = "data_lost",
    }
}

/// The fields of a fired alert that are needed to resolve it. They are written to the store, so the
/// alert's text is left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenAlert {
    pub alert: AlertCategory,
    pub urgent: bool,
    pub runner: String,
    pub cause: Option<String>,
    pub queue: Option<Name>,
    pub name: Option<String>,
    pub state: Option<String>,
    pub kind: Option<Name>,
    pub database: Option<Name>,
}
