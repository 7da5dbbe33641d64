//! Closing the books of a scenario: what was acknowledged against what the store holds, and against what ran.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use serde_json::Value;

use super::faults::sized;
use super::ledger::{ClockStep, EnqueueOutcome, JobLedger, JobRequest, RecordedRun, RunnerFault};

/// A runner prefetches a job up to so long before its due time, in microseconds. A step of the store's clock doesn't stop that job.
const PREFETCH_US: u64 = 200_000;
/// The clock of a file system goes in ticks.
const TICK_US: i64 = 10_000;
/// A runner writes outcomes in the order in which it gets them. But a thread may lose the processor between the end of its guest and
/// that moment, so this many later runs may overtake one. On a busy machine any number may, so this applies only at full size.
const OVERTAKEN_MAX: usize = 16;
const MAX_SHOWN_VIOLATIONS: usize = 30;

/// What the books say when they balance.
#[derive(Debug, Default)]
pub struct AuditSummary {
    pub acknowledged: usize,
    pub ambiguous: usize,
    pub rejected: usize,
    /// Gone with the store's last moments.
    pub forgotten: usize,
    pub completed: usize,
    pub dead: usize,
    /// Of the dead, those whose runners were killed too often.
    pub lost: usize,
    pub runs: usize,
    /// Runs that came after another of the same job for no other reason than a fault.
    pub reruns: usize,
    /// Children beyond the first one of their parent.
    pub extra_children: usize,
}

impl fmt::Display for AuditSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} taken, {} unsure, {} refused, {} forgotten; {} completed, {} dead ({} lost with their runners); {} runs, {} of them again; \
             {} more children",
            self.acknowledged,
            self.ambiguous,
            self.rejected,
            self.forgotten,
            self.completed,
            self.dead,
            self.lost,
            self.runs,
            self.reruns,
            self.extra_children
        )
    }
}

/// The records and the runs of one key.
type JobEvidence<'a> = (&'a [&'a Value], &'a [RecordedRun]);

/// The books of one scenario.
struct LedgerAudit<'a> {
    ledger: &'a JobLedger,
    runner_faults: Vec<RunnerFault>,
    clock_steps: Vec<ClockStep>,
    /// The runs whose results the store holds.
    stored_runs: Vec<RecordedRun>,
    /// How many later runs of its runner may be stored before an outcome.
    overtaken_max: usize,
    /// The key and the attempt of each run that the store took back from a lost runner.
    reclaimed: HashSet<(String, u64)>,
    violations: Vec<String>,
    summary: AuditSummary,
}

/// Compares everything. `records` is what the store lists, once nothing of it waits or runs any more.
///
/// # Panics
/// With each thing that does not agree.
#[track_caller]
pub fn audit(ledger: &JobLedger, records: &[Value]) -> AuditSummary {
    let (balance, complaints) = compare(ledger, records, sized(usize::MAX, OVERTAKEN_MAX));
    let shown = complaints
        .iter()
        .take(MAX_SHOWN_VIOLATIONS)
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
fn compare(
    ledger: &JobLedger,
    records: &[Value],
    overtaken_max: usize,
) -> (AuditSummary, Vec<String>) {
    let all_runs = ledger.runs();
    let mut books = LedgerAudit::new(ledger, &all_runs, records, overtaken_max);
    let orders = ledger.requests();
    let mut runs: HashMap<String, Vec<RecordedRun>> = HashMap::new();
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
        books.check_job(order, of(&order.key));
        if order.has_child {
            let child = format!("{}+", order.key);
            books.check_children(order, of(&order.key), of(&child));
            known.insert(child);
        }
    }
    for key in held
        .keys()
        .chain(runs.keys())
        .filter(|key| !known.contains(*key))
    {
        books.report(format!("{key}: nobody has asked for it"));
    }
    (books.summary, books.violations)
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

impl<'a> LedgerAudit<'a> {
    fn new(
        ledger: &'a JobLedger,
        runs: &[RecordedRun],
        records: &[Value],
        overtaken_max: usize,
    ) -> Self {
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
            runner_faults: ledger.runner_faults(),
            clock_steps: ledger.clock_steps(),
            stored_runs: runs
                .iter()
                .filter(|run| nonces.contains(&run.nonce))
                .cloned()
                .collect(),
            overtaken_max,
            reclaimed,
            violations: ledger.violations(),
            summary: AuditSummary::default(),
        }
    }

    fn report(&mut self, what: String) {
        self.violations.push(what);
    }

    fn check_job(&mut self, order: &JobRequest, (records, runs): JobEvidence<'_>) {
        if let [one, other, ..] = records {
            self.report(format!(
                "{} is there twice: {} and {}",
                order.key, one["id"], other["id"]
            ));
        }
        let record = records.first();
        match order.outcome {
            EnqueueOutcome::Acknowledged => self.summary.acknowledged += 1,
            EnqueueOutcome::Ambiguous => self.summary.ambiguous += 1,
            EnqueueOutcome::Rejected => self.summary.rejected += 1,
        }
        let key = &order.key;
        match (order.outcome, record) {
            _ if record.is_none() && self.ledger.may_be_forgotten(order) => {
                self.summary.forgotten += 1
            }
            (EnqueueOutcome::Acknowledged, None) => self.report(format!(
                "{key} was taken and is not there; {}",
                describe_runs(runs)
            )),
            (EnqueueOutcome::Rejected, Some(record)) => {
                self.report(format!(
                    "{key} was refused and is {}; {}",
                    record["state"],
                    describe_runs(runs)
                ));
            }
            (_, None) if !runs.is_empty() => {
                self.report(format!("{key} is not there, but {}", describe_runs(runs)))
            }
            _ => {}
        }
        self.check_reruns(order, key, runs);
        self.check_never_early(order, runs);
        if let Some(record) = record {
            self.check_final_state(key, order.dies, record, runs);
        }
    }

    /// Each completion of a parent enqueues a child with an id of its own. So a parent whose completion the store has lost has
    /// another child, and the first one is there too if a runner had it in flight.
    fn check_children(
        &mut self,
        order: &JobRequest,
        (parents, parent_runs): JobEvidence<'_>,
        (records, runs): JobEvidence<'_>,
    ) {
        let key = format!("{}+", order.key);
        match (
            parents.iter().any(|parent| parent["state"] == "completed"),
            records.is_empty(),
        ) {
            (true, true) => self.report(format!(
                "{key}: its parent has completed, and it is not there"
            )),
            // A runner had the child in flight when the store forgot both, and brought it back.
            (false, false) if parents.is_empty() && self.ledger.may_be_forgotten(order) => {}
            (false, false) => {
                self.report(format!("{key} is there, and its parent has not completed"))
            }
            _ => {}
        }
        let mut children: BTreeMap<&str, (Option<&Value>, Vec<RecordedRun>)> = BTreeMap::new();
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
        if children.len() > if self.ledger.had_data_loss() { ends } else { 1 } {
            self.report(format!(
                "{key} has the ids {:?}; its parent: {}",
                children.keys(),
                describe_runs(parent_runs)
            ));
        }
        self.summary.extra_children += children.len().saturating_sub(1);
        for (id, (record, runs)) in children {
            self.check_reruns(order, &key, &runs);
            match record {
                Some(record) => self.check_final_state(&key, false, record, &runs),
                None if self.ledger.may_have_lost_end(order, id) => {}
                None => self.report(format!(
                    "{key} is not there as {id}, but {}",
                    describe_runs(&runs)
                )),
            }
        }
    }

    /// The job is in one final state, which its runs explain.
    fn check_final_state(&mut self, key: &str, dies: bool, record: &Value, runs: &[RecordedRun]) {
        self.summary.runs += runs.len();
        if let Some(other) = runs.iter().find(|run| record["id"] != run.id.as_str()) {
            self.report(format!("{key} is {} and ran as {}", record["id"], other.id));
        }
        let ended = |how: &str| {
            runs.iter()
                .any(|run| run.end.as_ref().is_some_and(|(_, end)| end == how))
        };
        match record["state"].as_str().unwrap_or_default() {
            "completed" => {
                self.summary.completed += 1;
                let result = json_in(&record["result"]);
                let of_this =
                    |run: &RecordedRun| result["nonce"] == run.nonce.as_str() && is_done(run);
                if dies || !runs.iter().any(of_this) {
                    self.report(format!(
                        "{key} is completed with {result}, but {}",
                        describe_runs(runs)
                    ));
                }
            }
            "dead" if record["error"]["reason"] == "lost" => {
                self.summary.dead += 1;
                self.summary.lost += 1;
                if record["crashes"].as_u64().unwrap_or(0) < 3 {
                    self.report(format!(
                        "{key} is given up as lost after {} crashes",
                        record["crashes"]
                    ));
                }
            }
            "dead" => {
                self.summary.dead += 1;
                if !dies || !ended("dies") {
                    self.report(format!(
                        "{key} is dead ({}), but {}",
                        record["error"],
                        describe_runs(runs)
                    ));
                }
            }
            other => self.report(format!(
                "{key} is {other}, and nothing goes on; {}",
                describe_runs(runs)
            )),
        }
    }

    /// A run after another has a reason: the one before failed as planned, or a fault took it or its outcome.
    fn check_reruns(&mut self, order: &JobRequest, key: &str, runs: &[RecordedRun]) {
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
            self.summary.reruns += 1;
            if !self.fault_explains_rerun(before, after)
                && !self.ledger.may_have_lost_end(order, &before.id)
            {
                let faults: Vec<_> = self.faults_of(&before.runner).collect();
                let reclaimed = self.was_reclaimed(before);
                self.report(format!(
                    "{key} ran again without a reason: {}; attempt {} reclaimed: {reclaimed}; its runner's faults: {faults:?}",
                    describe_runs(runs),
                    before.attempt
                ));
            }
        }
    }

    /// Whether a fault of a runner took `run` or its outcome. How long the outcome had waited says nothing: a write waits for the
    /// disk and for locks.
    fn fault_explains_rerun(&self, run: &RecordedRun, next: &RecordedRun) -> bool {
        let end_us = run.end.as_ref().map_or(next.start_us, |(at, _)| *at);
        let took_it = |fault: &RunnerFault| {
            fault.from_us <= end_us && run.start_us <= fault.to_us
                || fault.from_us <= next.start_us && self.was_unwritten(run, end_us, fault.from_us)
        };
        // Or the next one's runner had claimed the job first, and was stopped before it could begin.
        let held_up = |fault: &RunnerFault| {
            next.attempt < run.attempt
                && fault.from_us <= next.start_us
                && (run.start_us <= fault.to_us || self.was_reclaimed(next))
        };
        self.faults_of(&run.runner).any(took_it) || self.faults_of(&next.runner).any(held_up)
    }

    fn faults_of(&self, runner: &str) -> impl Iterator<Item = &RunnerFault> {
        self.runner_faults
            .iter()
            .filter(move |fault| fault.runner == runner)
    }

    /// Whether the outcome of a run still waited for its turn when a fault hit its runner: the store took this attempt back, and the
    /// runner had not gone on to write later outcomes.
    fn was_unwritten(&self, run: &RecordedRun, end_us: u64, fault_us: u64) -> bool {
        let overtook = |other: &&RecordedRun| {
            other.runner == run.runner
                && other.start_us > end_us
                && other.end.as_ref().is_some_and(|(at, _)| *at < fault_us)
        };
        self.was_reclaimed(run)
            && self.stored_runs.iter().filter(overtook).count() <= self.overtaken_max
    }

    fn was_reclaimed(&self, run: &RecordedRun) -> bool {
        self.reclaimed
            .contains(&(run.key.clone(), run.attempt.into()))
    }

    /// By the store's clock, which is this process's but for the steps that were made.
    fn check_never_early(&mut self, order: &JobRequest, runs: &[RecordedRun]) {
        let slack = if self.ledger.uses_file_times {
            TICK_US
        } else {
            0
        };
        let due = order.sent_us as i64
            + self
                .offsets(order.sent_us, order.answered_us)
                .map(|(_, offset)| offset)
                .min()
                .unwrap_or(0)
            + order.delay_ms as i64 * 1_000;
        // A retry is due when its attempt says so.
        let failed = |run: &RecordedRun| run.end.as_ref().is_some_and(|(_, how)| how == "fails");
        for run in &runs[..runs
            .iter()
            .position(failed)
            .map_or(runs.len(), |first| first + 1)]
        {
            // The furthest that the clock has come before the run: a claim may be any time older than its start.
            let reached = |(to_us, offset): (u64, i64)| {
                to_us.saturating_add(PREFETCH_US).min(run.start_us) as i64 + offset
            };
            let start = self
                .offsets(order.sent_us, run.start_us)
                .map(reached)
                .max()
                .unwrap_or(0);
            if start + slack < due {
                self.report(format!(
                    "{} ran {} us early: {}",
                    order.key,
                    due - start,
                    describe_runs(runs)
                ));
            }
        }
    }

    /// Each offset that the store's clock may have had in a span, with the last moment at which it may have had it.
    fn offsets(&self, from_us: u64, to_us: u64) -> impl Iterator<Item = (u64, i64)> {
        let begins = std::iter::once((0, 0)).chain(
            self.clock_steps
                .iter()
                .map(|step| (step.from_us, step.offset_us)),
        );
        let ends = self
            .clock_steps
            .iter()
            .map(|step| step.to_us)
            .chain([u64::MAX]);
        let within = begins
            .zip(ends)
            .filter(move |((begin, _), end)| *begin <= to_us && from_us <= *end);
        within.map(|((_, offset), end)| (end, offset))
    }
}

/// Runs in words.
fn describe_runs(runs: &[RecordedRun]) -> String {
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
fn is_done(run: &RecordedRun) -> bool {
    run.end.as_ref().is_some_and(|(_, how)| how == "done")
}
