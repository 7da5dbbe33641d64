//! Audits a scenario: compares the acknowledged jobs with the store's records and with the recorded runs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use serde_json::Value;

use super::faults::sized;
use super::ledger::{ClockStep, EnqueueOutcome, JobLedger, JobRequest, RecordedRun, RunnerFault};

/// A runner prefetches a job up to this long before its due time. A step of the store's clock doesn't stop that job.
const PREFETCH_US: u64 = 200_000;
/// The resolution of file timestamps.
const TICK_US: i64 = 10_000;
/// A runner writes outcomes in the order in which it gets them. But a thread may lose the processor between the end of its guest and
/// that moment, so this many later runs may overtake one. On a busy machine any number may, so this applies only at full size.
const OVERTAKEN_MAX: usize = 16;
const MAX_SHOWN_VIOLATIONS: usize = 30;

/// The counts of an audit.
#[derive(Debug, Default)]
pub struct AuditSummary {
    pub acknowledged: usize,
    pub ambiguous: usize,
    pub rejected: usize,
    /// Jobs that vanished when the store lost its latest writes.
    pub forgotten: usize,
    pub completed: usize,
    pub dead: usize,
    /// Dead jobs whose runners were killed too often.
    pub lost: usize,
    pub runs: usize,
    /// Repeated runs that aren't planned retries.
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

/// The store's records and the recorded runs of one key.
#[derive(Default)]
struct JobEvidence<'a> {
    records: Vec<&'a Value>,
    runs: Vec<RecordedRun>,
}

/// A period in which the store's clock may have had this offset.
struct ClockPeriod {
    from_us: u64,
    to_us: u64,
    offset_us: i64,
}

/// An audit in progress.
struct LedgerAudit<'a> {
    ledger: &'a JobLedger,
    runner_faults: Vec<RunnerFault>,
    clock_steps: Vec<ClockStep>,
    /// The runs whose results the store holds.
    stored_runs: Vec<RecordedRun>,
    /// How many later runs of its runner may be stored before an outcome.
    overtaken_max: usize,
    /// The key and the attempt of each run that the store reclaimed from a lost runner.
    reclaimed: HashSet<(String, u64)>,
    violations: Vec<String>,
    summary: AuditSummary,
}

/// Compares the ledger with `records`, the store's list of jobs after all of them have ended.
///
/// # Panics
/// If there are violations.
#[track_caller]
pub fn audit(ledger: &JobLedger, records: &[Value]) -> AuditSummary {
    let (summary, violations) = compare(ledger, records, sized(usize::MAX, OVERTAKEN_MAX));

    let shown = violations
        .iter()
        .take(MAX_SHOWN_VIOLATIONS)
        .map(|text| format!("\n  {text}"))
        .collect::<String>();
    assert!(
        violations.is_empty(),
        "the audit found {} violations ({summary}):{shown}",
        violations.len()
    );
    summary
}

/// Returns the counts and the violations.
fn compare(
    ledger: &JobLedger,
    records: &[Value],
    overtaken_max: usize,
) -> (AuditSummary, Vec<String>) {
    let all_runs = ledger.runs();
    let mut audit = LedgerAudit::new(ledger, &all_runs, records, overtaken_max);

    let mut by_key: HashMap<String, JobEvidence<'_>> = HashMap::new();
    for run in all_runs {
        by_key.entry(run.key.clone()).or_default().runs.push(run);
    }
    for record in records {
        by_key
            .entry(key_of(record))
            .or_default()
            .records
            .push(record);
    }

    let no_evidence = JobEvidence::default();
    let mut requested_keys = HashSet::new();
    for request in &ledger.requests() {
        let job = by_key.get(&request.key).unwrap_or(&no_evidence);
        audit.check_job(request, job);
        requested_keys.insert(request.key.clone());

        if request.has_child {
            let child_key = request.child_key();
            let children = by_key.get(&child_key).unwrap_or(&no_evidence);
            audit.check_children(request, job, children);
            requested_keys.insert(child_key);
        }
    }

    for key in by_key.keys() {
        if !requested_keys.contains(key) {
            audit.report(format!("{key} was never requested"));
        }
    }

    (audit.summary, audit.violations)
}

/// The key in a job's payload, by which the ledger identifies the job.
fn key_of(record: &Value) -> String {
    json_in(&record["payload"])["key"]
        .as_str()
        .unwrap_or("a job without a key")
        .to_owned()
}

/// Parses a payload or a result. Returns null if it isn't JSON.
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
        let mut nonces = HashSet::new();
        let mut reclaimed = HashSet::new();
        for record in records {
            if let Some(nonce) = json_in(&record["result"])["nonce"].as_str() {
                nonces.insert(nonce.to_owned());
            }

            for event in record["history"].as_array().into_iter().flatten() {
                if event["event"] == "reclaimed"
                    && let Some(attempt) = event["attempt"].as_u64()
                {
                    reclaimed.insert((key_of(record), attempt));
                }
            }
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

    fn report(&mut self, violation: String) {
        self.violations.push(violation);
    }

    fn check_job(&mut self, request: &JobRequest, job: &JobEvidence<'_>) {
        let records = job.records.as_slice();
        let runs = job.runs.as_slice();
        if let [one, other, ..] = records {
            self.report(format!(
                "{} is there twice: {} and {}",
                request.key, one["id"], other["id"]
            ));
        }

        match request.outcome {
            EnqueueOutcome::Acknowledged => self.summary.acknowledged += 1,
            EnqueueOutcome::Ambiguous => self.summary.ambiguous += 1,
            EnqueueOutcome::Rejected => self.summary.rejected += 1,
        }

        let key = &request.key;
        let record = records.first();
        match (request.outcome, record) {
            _ if record.is_none() && self.ledger.may_be_forgotten(request) => {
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

        self.check_reruns(request, key, runs);
        self.check_never_early(request, runs);
        if let Some(record) = record {
            self.check_final_state(key, request.dies, record, runs);
        }
    }

    /// Each completion of a parent enqueues a child with an id of its own. So a parent whose completion the store has lost has
    /// another child, and the first one is there too if a runner had it in flight.
    fn check_children(
        &mut self,
        request: &JobRequest,
        parent: &JobEvidence<'_>,
        children: &JobEvidence<'_>,
    ) {
        let key = request.child_key();
        let is_parent_completed = parent
            .records
            .iter()
            .any(|record| record["state"] == "completed");
        let is_child_stored = !children.records.is_empty();
        // If the store loses both jobs while a runner has the child in flight, the runner restores only the child.
        let is_parent_forgotten =
            parent.records.is_empty() && self.ledger.may_be_forgotten(request);

        if is_parent_completed && !is_child_stored {
            self.report(format!(
                "{key}: its parent has completed, and it is not there"
            ));
        }
        if is_child_stored && !is_parent_completed && !is_parent_forgotten {
            self.report(format!("{key} is there, and its parent has not completed"));
        }

        let mut by_id: BTreeMap<&str, JobEvidence<'_>> = BTreeMap::new();
        for record in &children.records {
            let id = record["id"].as_str().unwrap_or_default();
            by_id.entry(id).or_default().records.push(record);
        }
        for run in &children.runs {
            by_id.entry(&run.id).or_default().runs.push(run.clone());
        }

        let max_children = if self.ledger.had_data_loss() {
            parent
                .runs
                .iter()
                .filter(|run| run.ended_as("done"))
                .count()
        } else {
            1
        };
        if by_id.len() > max_children {
            self.report(format!(
                "{key} has the ids {:?}; its parent: {}",
                by_id.keys(),
                describe_runs(&parent.runs)
            ));
        }
        self.summary.extra_children += by_id.len().saturating_sub(1);

        for (id, child) in by_id {
            self.check_reruns(request, &key, &child.runs);
            match child.records.last() {
                Some(record) => self.check_final_state(&key, false, record, &child.runs),
                None if self.ledger.may_have_lost_end(request, id) => {}
                None => self.report(format!(
                    "{key} is not there as {id}, but {}",
                    describe_runs(&child.runs)
                )),
            }
        }
    }

    /// Checks that the job is in a final state that its runs explain.
    fn check_final_state(&mut self, key: &str, dies: bool, record: &Value, runs: &[RecordedRun]) {
        self.summary.runs += runs.len();
        if let Some(other) = runs.iter().find(|run| record["id"] != run.id.as_str()) {
            self.report(format!("{key} is {} and ran as {}", record["id"], other.id));
        }

        match record["state"].as_str().unwrap_or_default() {
            "completed" => {
                self.summary.completed += 1;
                let result = json_in(&record["result"]);
                let produced_result = |run: &RecordedRun| {
                    result["nonce"] == run.nonce.as_str() && run.ended_as("done")
                };
                if dies || !runs.iter().any(produced_result) {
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
                if !dies || !runs.iter().any(|run| run.ended_as("dies")) {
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

    /// Checks that each rerun has a reason: the previous run failed as planned, or a fault interrupted it or lost its outcome.
    fn check_reruns(&mut self, request: &JobRequest, key: &str, runs: &[RecordedRun]) {
        for pair in runs.windows(2) {
            let [before, after] = pair else { continue };
            let failed = before.ended_as("fails")
                && before
                    .end_us()
                    .is_some_and(|end_us| end_us <= after.start_us);

            // Attempts in between may have been lost before their guests began.
            if failed && after.attempt > before.attempt {
                continue;
            }

            self.summary.reruns += 1;
            if !self.fault_explains_rerun(before, after)
                && !self.ledger.may_have_lost_end(request, &before.id)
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

    /// Whether a runner's fault interrupted `run` or lost its outcome. The age of the outcome doesn't matter, because a write can wait
    /// for the disk and for locks.
    fn fault_explains_rerun(&self, run: &RecordedRun, next: &RecordedRun) -> bool {
        let end_us = run.end_us().unwrap_or(next.start_us);
        let hit_run = |fault: &RunnerFault| {
            let overlaps_run = fault.from_us <= end_us && run.start_us <= fault.to_us;
            let precedes_next = fault.from_us <= next.start_us;
            overlaps_run || (precedes_next && self.was_unwritten(run, end_us, fault.from_us))
        };

        // The runner of `next` may have claimed the job first, and been paused before it could start.
        let delayed_next = |fault: &RunnerFault| {
            next.attempt < run.attempt
                && fault.from_us <= next.start_us
                && (run.start_us <= fault.to_us || self.was_reclaimed(next))
        };

        self.faults_of(&run.runner).any(hit_run) || self.faults_of(&next.runner).any(delayed_next)
    }

    fn faults_of(&self, runner: &str) -> impl Iterator<Item = &RunnerFault> {
        self.runner_faults
            .iter()
            .filter(move |fault| fault.runner == runner)
    }

    /// Whether the outcome of a run was still queued when a fault hit its runner: the store reclaimed this attempt, and the
    /// runner hadn't gone on to write later outcomes.
    fn was_unwritten(&self, run: &RecordedRun, end_us: u64, fault_us: u64) -> bool {
        let overtook = |other: &&RecordedRun| {
            other.runner == run.runner
                && other.start_us > end_us
                && other.end_us().is_some_and(|end_us| end_us < fault_us)
        };
        self.was_reclaimed(run)
            && self.stored_runs.iter().filter(overtook).count() <= self.overtaken_max
    }

    fn was_reclaimed(&self, run: &RecordedRun) -> bool {
        self.reclaimed
            .contains(&(run.key.clone(), run.attempt.into()))
    }

    /// Checks that no run started early by the store's clock, which is this process's clock plus the recorded steps.
    fn check_never_early(&mut self, request: &JobRequest, runs: &[RecordedRun]) {
        let slack_us = if self.ledger.uses_file_times {
            TICK_US
        } else {
            0
        };
        let due_us = self.earliest_due_us(request);

        for run in runs {
            let start_us = self.latest_start_us(request, run);
            if start_us + slack_us < due_us {
                self.report(format!(
                    "{} ran {} us early: {}",
                    request.key,
                    due_us - start_us,
                    describe_runs(runs)
                ));
            }

            // A retry gets a new due time.
            if run.ended_as("fails") {
                break;
            }
        }
    }

    /// The earliest due time that the store can have given the job.
    fn earliest_due_us(&self, request: &JobRequest) -> i64 {
        let periods = self.clock_periods(request.sent_us, request.answered_us);
        let min_offset_us = periods.iter().map(|period| period.offset_us).min();

        request.sent_us as i64 + min_offset_us.unwrap_or(0) + request.delay_ms as i64 * 1_000
    }

    /// The latest time that the store's clock reached before a run. Every period counts, because a claim can be long before its start.
    fn latest_start_us(&self, request: &JobRequest, run: &RecordedRun) -> i64 {
        let reached_us = |period: &ClockPeriod| {
            let prefetched_until_us = period.to_us.saturating_add(PREFETCH_US);
            prefetched_until_us.min(run.start_us) as i64 + period.offset_us
        };

        let periods = self.clock_periods(request.sent_us, run.start_us);
        periods.iter().map(reached_us).max().unwrap_or(0)
    }

    /// The periods that intersect this interval. Neighbours overlap, because the clock can have either offset during a step.
    fn clock_periods(&self, from_us: u64, to_us: u64) -> Vec<ClockPeriod> {
        let mut periods = Vec::new();
        let mut current = ClockPeriod {
            from_us: 0,
            to_us: u64::MAX,
            offset_us: 0,
        };

        for step in &self.clock_steps {
            periods.push(ClockPeriod {
                to_us: step.to_us,
                ..current
            });
            current.from_us = step.from_us;
            current.offset_us = step.offset_us;
        }
        periods.push(current);

        periods.retain(|period| period.from_us <= to_us && from_us <= period.to_us);
        periods
    }
}

fn describe_runs(runs: &[RecordedRun]) -> String {
    if runs.is_empty() {
        return "it never ran".to_owned();
    }

    let descriptions: Vec<String> = runs.iter().map(describe_run).collect();
    format!("it ran: {}", descriptions.join("; "))
}

fn describe_run(run: &RecordedRun) -> String {
    let end = match &run.end {
        Some((end_us, outcome)) => format!("{outcome} after {} us", end_us - run.start_us),
        None => "cut short".to_owned(),
    };

    format!(
        "attempt {} by {} at {}, {end}",
        run.attempt, run.runner, run.start_us
    )
}

#[cfg(test)]
mod tests;
