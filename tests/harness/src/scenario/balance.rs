//! Closing the books of a scenario: what was acknowledged against what the store holds, and against what ran.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use serde_json::Value;

use super::faults::sized;
use super::ledger::{Answer, Excuse, Ledger, Order, Run, Step};

/// A runner prefetches a job up to so long before its due time, in microseconds. A step of the store's clock doesn't stop that job.
const LOOKED_AHEAD_US: u64 = 200_000;
/// The clock of a file system goes in ticks.
const TICK_US: i64 = 10_000;
/// A runner writes outcomes in the order in which it gets them. But a thread may lose the processor between the end of its guest and
/// that moment, so this many later runs may overtake one. On a busy machine any number may, so this applies only at full size.
const OVERTAKEN_MAX: usize = 16;
const SHOWN: usize = 30;

/// What the books say when they balance.
#[derive(Debug, Default)]
pub struct Balance {
    pub taken: usize,
    pub unsure: usize,
    pub refused: usize,
    /// Gone with the store's last moments.
    pub forgotten: usize,
    pub completed: usize,
    pub dead: usize,
    /// Of the dead, those whose runners were killed too often.
    pub lost: usize,
    pub runs: usize,
    /// Runs that came after another of the same job for no other reason than a fault.
    pub again: usize,
    /// Children beyond the first one of their parent.
    pub more_children: usize,
}

impl fmt::Display for Balance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} taken, {} unsure, {} refused, {} forgotten; {} completed, {} dead ({} lost with their runners); {} runs, {} of them again; \
             {} more children",
            self.taken,
            self.unsure,
            self.refused,
            self.forgotten,
            self.completed,
            self.dead,
            self.lost,
            self.runs,
            self.again,
            self.more_children
        )
    }
}

/// The records and the runs of one key.
type Found<'a> = (&'a [&'a Value], &'a [Run]);

/// The books of one scenario.
struct Books<'a> {
    ledger: &'a Ledger,
    excuses: Vec<Excuse>,
    steps: Vec<Step>,
    /// The runs whose results the store holds.
    stored: Vec<Run>,
    /// How many later runs of its runner may be stored before an outcome.
    overtaken_max: usize,
    /// The key and the attempt of each run that the store took back from a lost runner.
    reclaimed: HashSet<(String, u64)>,
    complaints: Vec<String>,
    balance: Balance,
}

/// Compares everything. `records` is what the store lists, once nothing of it waits or runs any more.
///
/// # Panics
/// With each thing that does not agree.
#[track_caller]
pub fn balance(ledger: &Ledger, records: &[Value]) -> Balance {
    let (balance, complaints) = compare(ledger, records, sized(usize::MAX, OVERTAKEN_MAX));
    let shown = complaints
        .iter()
        .take(SHOWN)
        .map(|text| format!("\n  {text}"))
        .collect::<String>();
    assert!(
        complaints.is_empty(),
        "{} things do not balance ({balance}):{shown}",
        complaints.len()
    );
    balance
}

/// What the books say, and all that does not agree.
fn compare(ledger: &Ledger, records: &[Value], overtaken_max: usize) -> (Balance, Vec<String>) {
    let all_runs = ledger.runs();
    let mut books = Books::open(ledger, &all_runs, records, overtaken_max);
    let orders = ledger.orders();
    let mut runs: HashMap<String, Vec<Run>> = HashMap::new();
    for run in all_runs {
        runs.entry(run.key.clone()).or_default().push(run);
    }
    let mut held: HashMap<String, Vec<&Value>> = HashMap::new();
    for record in records {
        held.entry(key_of(record)).or_default().push(record);
    }
    let of = |key: &str| {
        (
            held.get(key).map_or(&[][..], Vec::as_slice),
            runs.get(key).map_or(&[][..], Vec::as_slice),
        )
    };
    let mut known = HashSet::new();
    for order in &orders {
        known.insert(order.key.clone());
        books.order(order, of(&order.key));
        if order.child {
            let child = format!("{}+", order.key);
            books.children(order, of(&order.key), of(&child));
            known.insert(child);
        }
    }
    for key in held
        .keys()
        .chain(runs.keys())
        .filter(|key| !known.contains(*key))
    {
        books.complain(format!("{key}: nobody has asked for it"));
    }
    (books.balance, books.complaints)
}

/// The test's own name of a job that the store lists.
fn key_of(record: &Value) -> String {
    json_in(&record["payload"])["key"]
        .as_str()
        .unwrap_or("a job without a key")
        .to_owned()
}

/// A payload or a result.
fn json_in(text: &Value) -> Value {
    text.as_str()
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

impl<'a> Books<'a> {
    fn open(ledger: &'a Ledger, runs: &[Run], records: &[Value], overtaken_max: usize) -> Self {
        let (mut nonces, mut reclaimed) = (HashSet::new(), HashSet::new());
        for record in records {
            nonces.extend(
                json_in(&record["result"])["nonce"]
                    .as_str()
                    .map(str::to_owned),
            );
            let history = record["history"].as_array().into_iter().flatten();
            let reclaims = history.filter(|event| event["event"] == "reclaimed");
            reclaimed.extend(
                reclaims.filter_map(|event| Some((key_of(record), event["attempt"].as_u64()?))),
            );
        }
        Self {
            ledger,
            excuses: ledger.excuses(),
            steps: ledger.steps(),
            stored: runs
                .iter()
                .filter(|run| nonces.contains(&run.nonce))
                .cloned()
                .collect(),
            overtaken_max,
            reclaimed,
            complaints: ledger.complaints(),
            balance: Balance::default(),
        }
    }

    fn complain(&mut self, what: String) {
        self.complaints.push(what);
    }

    fn order(&mut self, order: &Order, (records, runs): Found<'_>) {
        if let [one, other, ..] = records {
            self.complain(format!(
                "{} is there twice: {} and {}",
                order.key, one["id"], other["id"]
            ));
        }
        let record = records.first();
        match order.answer {
            Answer::Taken => self.balance.taken += 1,
            Answer::Unsure => self.balance.unsure += 1,
            Answer::Refused => self.balance.refused += 1,
        }
        let key = &order.key;
        match (order.answer, record) {
            _ if record.is_none() && self.ledger.may_be_forgotten(order) => {
                self.balance.forgotten += 1
            }
            (Answer::Taken, None) => {
                self.complain(format!("{key} was taken and is not there; {}", told(runs)))
            }
            (Answer::Refused, Some(record)) => {
                self.complain(format!(
                    "{key} was refused and is {}; {}",
                    record["state"],
                    told(runs)
                ));
            }
            (_, None) if !runs.is_empty() => {
                self.complain(format!("{key} is not there, but {}", told(runs)))
            }
            _ => {}
        }
        self.in_turn(order, key, runs);
        self.never_early(order, runs);
        if let Some(record) = record {
            self.ended(key, order.dies, record, runs);
        }
    }

    /// Each completion of a parent enqueues a child with an id of its own. So a parent whose completion the store has lost has
    /// another child, and the first one is there too if a runner had it in flight.
    fn children(
        &mut self,
        order: &Order,
        (parents, parent_runs): Found<'_>,
        (records, runs): Found<'_>,
    ) {
        let key = format!("{}+", order.key);
        match (
            parents.iter().any(|parent| parent["state"] == "completed"),
            records.is_empty(),
        ) {
            (true, true) => self.complain(format!(
                "{key}: its parent has completed, and it is not there"
            )),
            // A runner had the child in flight when the store forgot both, and brought it back.
            (false, false) if parents.is_empty() && self.ledger.may_be_forgotten(order) => {}
            (false, false) => {
                self.complain(format!("{key} is there, and its parent has not completed"))
            }
            _ => {}
        }
        let mut children: BTreeMap<&str, (Option<&Value>, Vec<Run>)> = BTreeMap::new();
        for record in records {
            children
                .entry(record["id"].as_str().unwrap_or_default())
                .or_default()
                .0 = Some(record);
        }
        for run in runs {
            children.entry(&run.id).or_default().1.push(run.clone());
        }
        let ends = parent_runs.iter().filter(|run| is_done(run)).count();
        if children.len() > if self.ledger.was_cut() { ends } else { 1 } {
            self.complain(format!(
                "{key} has the ids {:?}; its parent: {}",
                children.keys(),
                told(parent_runs)
            ));
        }
        self.balance.more_children += children.len().saturating_sub(1);
        for (id, (record, runs)) in children {
            self.in_turn(order, &key, &runs);
            match record {
                Some(record) => self.ended(&key, false, record, &runs),
                None if self.ledger.may_have_lost_end(order, id) => {}
                None => self.complain(format!("{key} is not there as {id}, but {}", told(&runs))),
            }
        }
    }

    /// The job is in one final state, which its runs explain.
    fn ended(&mut self, key: &str, dies: bool, record: &Value, runs: &[Run]) {
        self.balance.runs += runs.len();
        if let Some(other) = runs.iter().find(|run| record["id"] != run.id.as_str()) {
            self.complain(format!("{key} is {} and ran as {}", record["id"], other.id));
        }
        let ended = |how: &str| {
            runs.iter()
                .any(|run| run.end.as_ref().is_some_and(|(_, end)| end == how))
        };
        match record["state"].as_str().unwrap_or_default() {
            "completed" => {
                self.balance.completed += 1;
                let result = json_in(&record["result"]);
                let of_this = |run: &Run| result["nonce"] == run.nonce.as_str() && is_done(run);
                if dies || !runs.iter().any(of_this) {
                    self.complain(format!(
                        "{key} is completed with {result}, but {}",
                        told(runs)
                    ));
                }
            }
            "dead" if record["error"]["reason"] == "lost" => {
                self.balance.dead += 1;
                self.balance.lost += 1;
                if record["crashes"].as_u64().unwrap_or(0) < 3 {
                    self.complain(format!(
                        "{key} is given up as lost after {} crashes",
                        record["crashes"]
                    ));
                }
            }
            "dead" => {
                self.balance.dead += 1;
                if !dies || !ended("dies") {
                    self.complain(format!(
                        "{key} is dead ({}), but {}",
                        record["error"],
                        told(runs)
                    ));
                }
            }
            other => self.complain(format!(
                "{key} is {other}, and nothing goes on; {}",
                told(runs)
            )),
        }
    }

    /// A run after another has a reason: the one before failed as planned, or a fault took it or its outcome.
    fn in_turn(&mut self, order: &Order, key: &str, runs: &[Run]) {
        for pair in runs.windows(2) {
            let [before, after] = pair else { continue };
            let failed = before
                .end
                .as_ref()
                .is_some_and(|(at, how)| how == "fails" && *at <= after.start_us);
            // Attempts in between may have been lost before their guests began.
            if failed && after.attempt > before.attempt {
                continue;
            }
            self.balance.again += 1;
            if !self.excused(before, after) && !self.ledger.may_have_lost_end(order, &before.id) {
                let faults: Vec<_> = self.faults(&before.runner).collect();
                let reclaimed = self.was_reclaimed(before);
                self.complain(format!(
                    "{key} ran again without a reason: {}; attempt {} reclaimed: {reclaimed}; its runner's faults: {faults:?}",
                    told(runs),
                    before.attempt
                ));
            }
        }
    }

    /// Whether a fault of a runner took `run` or its outcome. How long the outcome had waited says nothing: a write waits for the
    /// disk and for locks.
    fn excused(&self, run: &Run, next: &Run) -> bool {
        let end_us = run.end.as_ref().map_or(next.start_us, |(at, _)| *at);
        let took_it = |fault: &Excuse| {
            fault.from_us <= end_us && run.start_us <= fault.to_us
                || fault.from_us <= next.start_us && self.was_unwritten(run, end_us, fault.from_us)
        };
        // Or the next one's runner had claimed the job first, and was stopped before it could begin.
        let held_up = |fault: &Excuse| {
            next.attempt < run.attempt
                && fault.from_us <= next.start_us
                && (run.start_us <= fault.to_us || self.was_reclaimed(next))
        };
        self.faults(&run.runner).any(took_it) || self.faults(&next.runner).any(held_up)
    }

    fn faults(&self, runner: &str) -> impl Iterator<Item = &Excuse> {
        self.excuses
            .iter()
            .filter(move |fault| fault.runner == runner)
    }

    /// Whether the outcome of a run still waited for its turn when a fault hit its runner: the store took this attempt back, and the
    /// runner had not gone on to write later outcomes.
    fn was_unwritten(&self, run: &Run, end_us: u64, fault_us: u64) -> bool {
        let overtook = |other: &&Run| {
            other.runner == run.runner
                && other.start_us > end_us
                && other.end.as_ref().is_some_and(|(at, _)| *at < fault_us)
        };
        self.was_reclaimed(run) && self.stored.iter().filter(overtook).count() <= self.overtaken_max
    }

    fn was_reclaimed(&self, run: &Run) -> bool {
        self.reclaimed
            .contains(&(run.key.clone(), run.attempt.into()))
    }

    /// By the store's clock, which is this process's but for the steps that were made.
    fn never_early(&mut self, order: &Order, runs: &[Run]) {
        let slack = if self.ledger.by_files { TICK_US } else { 0 };
        let due = order.asked_us as i64
            + self
                .offsets(order.asked_us, order.answered_us)
                .map(|(_, offset)| offset)
                .min()
                .unwrap_or(0)
            + order.delay_ms as i64 * 1_000;
        // A retry is due when its attempt says so.
        let failed = |run: &Run| run.end.as_ref().is_some_and(|(_, how)| how == "fails");
        for run in &runs[..runs
            .iter()
            .position(failed)
            .map_or(runs.len(), |first| first + 1)]
        {
            // The furthest that the clock has come before the run: a claim may be any time older than its start.
            let reached = |(to_us, offset): (u64, i64)| {
                to_us.saturating_add(LOOKED_AHEAD_US).min(run.start_us) as i64 + offset
            };
            let start = self
                .offsets(order.asked_us, run.start_us)
                .map(reached)
                .max()
                .unwrap_or(0);
            if start + slack < due {
                self.complain(format!(
                    "{} ran {} us early: {}",
                    order.key,
                    due - start,
                    told(runs)
                ));
            }
        }
    }

    /// Each offset that the store's clock may have had in a span, with the last moment at which it may have had it.
    fn offsets(&self, from_us: u64, to_us: u64) -> impl Iterator<Item = (u64, i64)> {
        let begins = std::iter::once((0, 0))
            .chain(self.steps.iter().map(|step| (step.from_us, step.offset_us)));
        let ends = self.steps.iter().map(|step| step.to_us).chain([u64::MAX]);
        let within = begins
            .zip(ends)
            .filter(move |((begin, _), end)| *begin <= to_us && from_us <= *end);
        within.map(|((_, offset), end)| (end, offset))
    }
}

/// Runs in words.
fn told(runs: &[Run]) -> String {
    if runs.is_empty() {
        return "it never ran".to_owned();
    }
    let runs = runs.iter().map(|run| match &run.end {
        Some((at, how)) => {
            format!(
                "attempt {} by {} at {}, {how} after {} us",
                run.attempt,
                run.runner,
                run.start_us,
                at - run.start_us
            )
        }
        None => format!(
            "attempt {} by {} at {}, cut short",
            run.attempt, run.runner, run.start_us
        ),
    });
    format!("it ran: {}", runs.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests;

/// Whether a run came to a good end.
fn is_done(run: &Run) -> bool {
    run.end.as_ref().is_some_and(|(_, how)| how == "done")
}
