//! One problem. Its fields are keys of `stats --json`.

use std::time::Duration;

use hourhand_core::names::{JobId, Name};
use hourhand_core::spelled;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::delay::ProblemCause;
use hourhand_util::phrases::{LISTED_NAMES_MAX, human_duration};
use serde::{Serialize, Serializer};

/// Jobs that wait on purpose count as on time until they have waited this long.
const ON_TIME_WAIT_MAX: Duration = Duration::from_secs(60);

spelled! {
    /// The sorts of problem, the worst first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum FleetProblemCategory: Serialize {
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
        /// Jobs wait on purpose: for a limit, a key, a snooze, or the end of a pause.
        Waiting = "waiting",
    }
}

/// Something that is wrong, or waits. Only `commonest_error` can have a payload, a key or text of a handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FleetProblem {
    /// Its sort.
    pub state: FleetProblemCategory,
    /// Its cause. No two problems have the same state, cause, queue and name.
    pub cause: ProblemCause,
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
    #[serde(rename = "age_seconds", serialize_with = "serialize_seconds")]
    pub age: Option<Duration>,
    /// What is wrong, in a few words. It names no runner, store or job.
    pub summary: String,
    /// Why, in full. It may be empty.
    pub detail: String,
    /// What an operator should do.
    pub next_step: String,
    /// The commonest error among its retrying jobs or dead letters. Alerts and JSON leave it out.
    #[serde(skip)]
    pub commonest_error: Option<String>,
    /// Whether most of its failed attempts have left dead letters, and not retries.
    #[serde(skip)]
    pub are_most_dead: bool,
    /// The database or the origin that its jobs wait for.
    #[serde(skip)]
    pub dependency: Option<String>,
}

fn serialize_seconds<S: Serializer>(
    age: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    age.map(|age| age.as_secs()).serialize(serializer)
}

/// The doctor's checks whose errors mean that the store is set up to lose jobs, or has dropped some.
const JOB_LOSS_CHECKS: [&str; 4] = ["aof-replay", "dropped-writes", "eviction", "persistence"];

impl FleetProblem {
    pub(super) fn new(
        state: FleetProblemCategory,
        cause: ProblemCause,
        summary: impl Into<String>,
    ) -> Self {
        Self {
            state,
            cause,
            queue: None,
            name: None,
            kinds: Vec::new(),
            job: None,
            release: None,
            size: 1,
            age: None,
            summary: summary.into(),
            detail: String::new(),
            next_step: String::new(),
            commonest_error: None,
            are_most_dead: false,
            dependency: None,
        }
    }

    pub(super) fn with_subject(self, name: &str, size: u64) -> Self {
        Self {
            name: Some(name.to_owned()),
            size,
            ..self
        }
    }

    pub(super) fn in_queue(self, queue: &Name, size: u64) -> Self {
        Self {
            queue: Some(queue.clone()),
            size,
            ..self
        }
    }

    pub(super) fn affecting<'a>(self, kinds: impl IntoIterator<Item = &'a Name>) -> Self {
        Self {
            kinds: kinds.into_iter().take(LISTED_NAMES_MAX).cloned().collect(),
            ..self
        }
    }

    pub(super) fn with_age(self, age: Option<Duration>) -> Self {
        Self { age, ..self }
    }

    pub(super) fn with_detail(self, detail: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            ..self
        }
    }

    pub(super) fn with_next_step(self, step: impl Into<String>) -> Self {
        Self {
            next_step: step.into(),
            ..self
        }
    }

    /// Whether it should wake an operator, once it has lasted.
    pub fn is_urgent(&self) -> bool {
        match self.cause {
            ProblemCause::HeldKey
            | ProblemCause::FailingClaims
            | ProblemCause::RefusingStore
            | ProblemCause::DataLost => true,
            ProblemCause::StoreAtRisk => self
                .name
                .as_deref()
                .is_some_and(|check| JOB_LOSS_CHECKS.contains(&check)),
            // Clients repeat requests that exceed the rate limit.
            ProblemCause::RefusedEnqueues => self.name.as_deref() != Some("429"),
            _ if self.is_runner_problem(RunnerProblemKind::NoSteps) => true,
            _ => self.state <= FleetProblemCategory::Late,
        }
    }

    /// Whether its jobs are due in a queue, and no key or limit over all runners holds them back. A pause may be
    /// forgotten, so its due jobs count.
    pub fn is_overdue(&self) -> bool {
        let is_paused_with_due_jobs = self.cause == ProblemCause::PausedQueue && self.age.is_some();
        self.queue.is_some()
            && (self.state == FleetProblemCategory::Late || is_paused_with_due_jobs)
    }

    /// Whether its jobs are on time: they wait on purpose, and have for less than a minute.
    pub fn is_on_time(&self) -> bool {
        self.state == FleetProblemCategory::Waiting
            && !self.is_overdue()
            && self.cause != ProblemCause::Expired
            && self.age.is_none_or(|age| age < ON_TIME_WAIT_MAX)
    }

    /// Whether a reader who has seen this problem's detail and next step learns nothing from those of the other.
    pub fn explains(&self, other: &Self) -> bool {
        use ProblemCause::*;
        let shares_a_kind = self.kinds.iter().any(|kind| other.kinds.contains(kind));

        match (self.cause, other.cause) {
            (RefusingStore | FailingClaims, FailingClaims) => true,
            (Failing, DeadLetters) => self.are_most_dead && shares_a_kind,
            (UnavailableDatabase, UnavailableDatabase) | (UnavailableOrigin, UnavailableOrigin) => {
                self.dependency.is_some() && self.dependency == other.dependency
            }
            _ => {
                (&self.detail, &self.next_step, &self.commonest_error)
                    == (&other.detail, &other.next_step, &other.commonest_error)
            }
        }
    }

    /// Its age for people. Failures are counted by minute, and only their last minutes are known.
    pub fn age_text(&self) -> Option<String> {
        let age = self.age?;
        match self.state {
            FleetProblemCategory::Failing
                if self.cause == ProblemCause::Failing && age.as_secs() < 60 =>
            {
                None
            }
            FleetProblemCategory::Failing => Some(format!("at least {}", human_duration(age))),
            _ => Some(human_duration(age)),
        }
    }

    /// Its summary, age and detail in one line.
    pub fn text(&self) -> String {
        let age = match self.age_text() {
            Some(age) => format!(", for {age}"),
            None => String::new(),
        };
        let colon = if self.detail.is_empty() { "" } else { ": " };
        format!("{}{age}{colon}{}", self.summary, self.detail)
    }
}
