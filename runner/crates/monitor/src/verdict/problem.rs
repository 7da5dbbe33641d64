//! One problem. Its fields are keys of `stats --json`.

use std::time::Duration;

use hourhand_core::names::{JobId, Name};
use hourhand_core::spelled;
use hourhand_core::troubles::Trouble;
use hourhand_fleet::delay::Delay;
use hourhand_util::phrases::span;
use serde::{Serialize, Serializer};

spelled! {
    /// The sorts of problem, the worst first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum State: Serialize {
        /// The store doesn't answer, so anything may be wrong.
        Unknown = "unknown",
        /// Jobs are due, and should have started.
        Late = "late",
        /// Jobs never start unless an operator acts.
        Held = "held",
        /// Attempts fail, or something that they need.
        Failing = "failing",
        /// A module or schedule doesn't load, or runners differ.
        Broken = "broken",
        /// Jobs wait on purpose: for a limit, a key, or the end of a pause.
        Waiting = "waiting",
    }
}

/// Something that is wrong, or waits. It has no payload, key or text of a handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Its sort.
    pub state: State,
    /// Its cause. No two problems have the same state, cause, queue and name.
    pub cause: Delay,
    /// The queue of its jobs, if it is about one.
    pub queue: Option<Name>,
    /// Otherwise, the kind, module, schedule, database or origin that it is about.
    pub name: Option<String>,
    /// The first few kinds that it affects.
    pub kinds: Vec<Name>,
    /// The dead letter that holds a key.
    pub job: Option<JobId>,
    /// The release with which it began.
    pub release: Option<u64>,
    /// How many jobs, attempts, rows or runners it affects.
    pub size: u64,
    /// How long it has lasted at least; `None` if that is not known.
    #[serde(rename = "age_seconds", serialize_with = "seconds")]
    pub age: Option<Duration>,
    /// What is wrong, in a few words. It names no runner, store or job.
    pub summary: String,
    /// Why, in full. It may be empty.
    pub detail: String,
    /// What an operator should do.
    pub next_step: String,
}

fn seconds<S: Serializer>(age: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    age.map(|age| age.as_secs()).serialize(serializer)
}

impl Problem {
    pub(super) fn new(state: State, cause: Delay, summary: String) -> Self {
        let (detail, next_step) = (String::new(), String::new());
        let kinds = Vec::new();
        Self {
            state,
            cause,
            queue: None,
            name: None,
            kinds,
            job: None,
            release: None,
            size: 1,
            age: None,
            summary,
            detail,
            next_step,
        }
    }

    pub(super) fn about(self, name: &str, size: usize) -> Self {
        Self {
            name: Some(name.to_owned()),
            size: size as u64,
            ..self
        }
    }

    pub(super) fn because(self, detail: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            ..self
        }
    }

    pub(super) fn next(self, step: impl Into<String>) -> Self {
        Self {
            next_step: step.into(),
            ..self
        }
    }

    /// Whether it should wake an operator, once it has lasted.
    pub fn is_urgent(&self) -> bool {
        match self.cause {
            Delay::HeldKey | Delay::FailingClaims | Delay::RefusingStore | Delay::DataLost => true,
            // Clients repeat requests that exceed the rate limit.
            Delay::RefusedEnqueues => self.name.as_deref() != Some("429"),
            _ if self.is_trouble(Trouble::NoSteps) || self.is_trouble(Trouble::OldRunner) => true,
            _ => self.state <= State::Late,
        }
    }

    /// Whether its jobs are due in a queue, and no key or limit over all runners holds them back. A pause may be
    /// forgotten, so its due jobs count.
    pub fn is_overdue(&self) -> bool {
        self.queue.is_some()
            && (self.state == State::Late || self.cause == Delay::PausedQueue && self.age.is_some())
    }

    /// Whether its jobs are on time: they keep to a limit, or wait for their turn.
    pub fn is_calm(&self) -> bool {
        self.state == State::Waiting && !self.is_overdue() && self.cause != Delay::Expired
    }

    /// Its age for people. Only the last minutes of failures are known.
    pub fn lasted(&self) -> Option<String> {
        let least = if self.state == State::Failing {
            "at least "
        } else {
            ""
        };
        Some(format!("{least}{}", span(self.age?)))
    }

    /// Its summary, age and detail in one line.
    pub fn text(&self) -> String {
        let age = self
            .lasted()
            .map(|age| format!(", for {age}"))
            .unwrap_or_default();
        let colon = if self.detail.is_empty() { "" } else { ": " };
        format!("{}{age}{colon}{}", self.summary, self.detail)
    }
}
