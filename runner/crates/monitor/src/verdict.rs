//! The verdict: the list of problems that the overview, `stats`, the doctor, metrics and alerts all show.
//!
//! [`judge`] is pure. [`Verdicts`] reads what it needs from a store.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::differences::{Difference, of_seen};
use hourhand_fleet::events::Event;
use hourhand_fleet::report::live;
use hourhand_store::store_view::{LastHour, Seen};
use hourhand_store::{KeySeen, StoreError};

mod failures;
mod fleet;
mod happened;
mod problem;
mod queues;
mod reading;
mod retries;
mod risks;
mod since_release;
#[cfg(test)]
pub mod tests;
mod troubles;

pub(crate) use failures::dead_letters;
pub use failures::lately;
pub(crate) use fleet::{failing_claims, of_difference, refusing_outbox, stuck_outbox};
pub use happened::Happened;
pub use problem::{Problem, State};
pub(crate) use queues::START_A_RUNNER;
pub use reading::Verdicts;
pub use retries::{Retries, Retrying};

/// Most problems that a command prints, or a page of metrics has.
pub(crate) const SHOWN_MAX: usize = 100;

/// What was read from a store that answers.
#[derive(Debug)]
pub struct Known {
    pub seen: Arc<Seen>,
    pub hour: Result<Arc<LastHour>, StoreError>,
    /// The ordering keys that dead letters hold.
    pub held: Result<Vec<KeySeen>, StoreError>,
    pub happened: Result<Happened, StoreError>,
    pub retries: Result<Arc<Retries>, StoreError>,
    /// Why it would refuse an enqueue, if it would.
    pub refusal: Option<StoreError>,
    /// Why the claims of the runner in this process fail, if they do. Its heartbeats may fail too.
    pub(crate) own_claims: Option<StoreError>,
    /// The problems that no job has met yet.
    pub(crate) risks: Vec<Problem>,
}

/// The problems at one moment.
#[derive(Debug)]
pub struct Verdict {
    /// The worst come first.
    pub problems: Vec<Problem>,
    /// The reading that they follow from. `None` if the store doesn't answer, which is then the only problem.
    pub seen: Option<Arc<Seen>>,
    /// The runs of the last hour; none if they can't be read.
    pub hour: Arc<LastHour>,
    /// Where the live runners differ, also on purpose.
    pub differences: Vec<Difference>,
    /// The list of events, the latest first.
    pub events: Vec<Event>,
    /// The jobs that wait for a retry; none if they can't be read.
    pub retries: Arc<Retries>,
    /// The causes whose problems may be missing, because a part of the store can't be read.
    pub(crate) unjudged: Vec<Delay>,
    late_ms: HashMap<Name, u64>,
}

/// Everything that is wrong, or waits.
pub fn judge(known: &Known) -> Verdict {
    let (seen, hour) = (&known.seen, known.hour.clone().unwrap_or_default());
    let runners = live(&seen.sessions, &seen.reports, seen.counts.now_ms);
    let (runs, differences) = (failures::lately(&hour), of_seen(seen));
    let held = known.held.as_deref().unwrap_or_default();
    // A full store still lets jobs run.
    let no_writes = known
        .refusal
        .as_ref()
        .filter(|error| !matches!(error, StoreError::Full(_)));
    let mut problems = queues::problems(
        seen,
        &runners,
        &runs,
        held,
        known.own_claims.as_ref().or(no_writes),
    );
    let mut late_ms = HashMap::new();
    for problem in problems.iter().filter(|problem| problem.is_overdue()) {
        let oldest: &mut u64 = late_ms
            .entry(problem.queue.clone().expect("it is of a queue"))
            .or_default();
        *oldest = problem
            .age
            .map_or(0, |age| age.as_millis() as u64)
            .max(*oldest);
    }
    problems.extend(failures::problems(seen, &hour, &runners));
    let retries = known.retries.clone().unwrap_or_default();
    problems.extend(retries.problems(&hour, &problems, seen.counts.now_ms));
    problems.extend(fleet::problems(&runners, &differences));
    let has_come_true =
        |risk: &Problem| risk.cause == Delay::StoreAtRisk && known.refusal.is_some();
    problems.extend(
        known
            .risks
            .iter()
            .filter(|risk| !has_come_true(risk))
            .cloned(),
    );
    if let Some(error) = &known.own_claims
        && !problems
            .iter()
            .any(|one| (one.state, one.cause) == (State::Failing, Delay::FailingClaims))
    {
        problems.push(
            failing_claims()
                .about("claims", 1)
                .because(format!("on this runner: {error}")),
        );
    }
    problems.extend(known.refusal.as_ref().map(|error| {
        Problem::new(
            State::Failing,
            Delay::RefusingStore,
            "the store takes no new jobs".to_owned(),
        )
        .about("store", 1)
        .because(error.to_string())
        .next("remove this cause; until then, enqueues fail and schedules don’t fire")
    }));
    let happened = known.happened.clone().unwrap_or_default();
    problems.extend(happened::problems(&happened, &runners, seen.counts.now_ms));
    for problem in &mut problems {
        since_release::name_it(
            problem,
            &happened.events,
            &hour,
            &runners,
            seen.counts.now_ms,
        );
    }
    let mut unjudged = Vec::new();
    for (what, error, causes) in parts(known) {
        let Some(error) = error else { continue };
        let summary = format!("the store’s {what} can’t be read");
        problems.push(Problem {
            summary,
            name: Some(what.to_owned()),
            ..unknown(error)
        });
        unjudged.extend(causes);
    }
    // A store that refuses or loses jobs is the cause of much else. What fails now comes before what has failed.
    problems.sort_by_key(|one| {
        let state = if matches!(one.cause, Delay::RefusingStore | Delay::DataLost) {
            State::Unknown
        } else {
            one.state
        };
        (
            (state, one.state),
            one.cause == Delay::DeadLetters,
            Reverse(one.age),
            Reverse(one.size),
        )
    });
    Verdict {
        problems,
        seen: Some(Arc::clone(seen)),
        hour,
        differences,
        events: happened.events,
        retries,
        unjudged,
        late_ms,
    }
}

/// The parts of a reading that can fail alone, each with its error and the causes that depend on it.
fn parts(known: &Known) -> [(&str, Option<&StoreError>, &[Delay]); 4] {
    let of_events = &[
        Delay::DataLost,
        Delay::LostRunner,
        Delay::SkippedSchedule,
        Delay::RefusedEnqueues,
    ];
    [
        ("events", known.happened.as_ref().err(), of_events),
        (
            "counts of runs",
            known.hour.as_ref().err(),
            &[Delay::Failing],
        ),
        ("keys", known.held.as_ref().err(), &[Delay::HeldKey]),
        ("retries", known.retries.as_ref().err(), &[Delay::Retrying]),
    ]
}

pub fn unknown(error: &StoreError) -> Problem {
    Problem::new(
        State::Unknown,
        Delay::UnavailableStore,
        "the store doesn’t answer".to_owned(),
    )
    .because(error.to_string())
    .next("check the store's server and the way to it; `hourhand doctor` names the error")
}

impl Verdict {
    /// That of a store that has not answered for this long.
    pub(crate) fn without_store(error: &StoreError, age: Duration) -> Self {
        Self {
            problems: vec![Problem {
                age: Some(age),
                ..unknown(error)
            }],
            seen: None,
            hour: Arc::default(),
            differences: Vec::new(),
            events: Vec::new(),
            retries: Arc::default(),
            unjudged: Delay::ALL.to_vec(),
            late_ms: HashMap::new(),
        }
    }

    /// How long the oldest overdue job of a queue has been due, in milliseconds. Jobs that keep to a limit over all
    /// runners don't count.
    pub fn late_ms(&self, queue: &Name) -> u64 {
        self.late_ms.get(queue).copied().unwrap_or(0)
    }

    /// The first [`SHOWN_MAX`] problems.
    pub fn shown(&self) -> &[Problem] {
        &self.problems[..self.problems.len().min(SHOWN_MAX)]
    }
}
