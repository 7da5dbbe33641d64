//! The ledger of a scenario, which `audit` compares with the store. It has the outcome of each enqueue, the faults that can explain a
//! rerun, and the runs. The `ledger` handler writes each run to a file, so the runs don't depend on the store.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use hourhand_core::clock::wall_us;
use serde_json::{Value, json};

use super::faults::{full, sized};
use crate::random::SeededRng;

/// The kind of the handler that records its runs.
pub const KIND: &str = "ledger";
/// The queues of its jobs.
pub const QUEUES: [&str; 3] = ["ledger", "ledger-b", "ledger-c"];

/// The result of an enqueue, as the command reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// The job must reach a final state.
    Acknowledged,
    /// The job may or may not be stored.
    Ambiguous,
    /// The job must not be stored.
    Rejected,
}

/// A job that a producer tried to enqueue.
#[derive(Debug, Clone)]
pub struct JobRequest {
    pub key: String,
    pub key_is_id: bool,
    pub queue: &'static str,
    pub priority: &'static str,
    pub delay_ms: u64,
    pub duration_ms: u64,
    /// The handler uses the CPU for its duration, and doesn't sleep.
    pub spin: bool,
    /// The number of attempts that fail first.
    pub fails: u32,
    /// The job fails permanently.
    pub dies: bool,
    pub has_child: bool,
    pub padding_bytes: usize,
    /// By this process's wall clock, in microseconds since 1970.
    pub sent_us: u64,
    pub answered_us: u64,
    pub outcome: EnqueueOutcome,
}

/// The distribution of a scenario's random jobs.
#[derive(Debug, Clone, Copy)]
pub struct JobMix {
    pub delay_ms_max: u64,
    pub duration_ms_max: u64,
    /// Whether some jobs fail once, fail permanently or have a child. Otherwise each job has one run.
    pub varied: bool,
    /// Extra bytes in each payload.
    pub padding_bytes: usize,
}

impl Default for JobMix {
    fn default() -> Self {
        Self {
            delay_ms_max: sized(1_000, 2_000),
            duration_ms_max: 100,
            varied: true,
            padding_bytes: 0,
        }
    }
}

impl JobRequest {
    /// Draws a random job.
    pub fn draw(rng: &mut SeededRng, key: String, mix: JobMix) -> Self {
        let dies = mix.varied && rng.percent(3);
        let mut request = Self {
            key,
            key_is_id: rng.percent(60),
            queue: QUEUES[rng.below(3) as usize],
            priority: ["high", "normal", "normal", "low"][rng.below(4) as usize],
            delay_ms: if rng.percent(40) {
                0
            } else {
                rng.in_range(0..=mix.delay_ms_max)
            },
            duration_ms: rng.in_range(0..=mix.duration_ms_max),
            spin: rng.percent(5),
            fails: u32::from(mix.varied && rng.percent(8)),
            dies,
            has_child: mix.varied && !dies && rng.percent(8),
            padding_bytes: mix.padding_bytes,
            sent_us: 0,
            answered_us: 0,
            outcome: EnqueueOutcome::Ambiguous,
        };

        // A job that spins uses a core for all its time, so it is short at the small size.
        if request.spin && !full() {
            request.duration_ms %= 40;
        }
        request
    }

    /// The key that the handler gives to this job's child.
    pub(super) fn child_key(&self) -> String {
        format!("{}+", self.key)
    }

    pub fn payload(&self) -> Value {
        json!({
            "key": self.key, "ms": self.duration_ms, "spin": self.spin, "fails": self.fails, "dies": self.dies,
            "child": self.has_child, "pad": "x".repeat(self.padding_bytes),
        })
    }

    /// The job as a line of NDJSON.
    pub fn line(&self) -> String {
        let mut line = json!({
            "kind": KIND, "queue": self.queue, "priority": self.priority, "delay": format!("{}ms", self.delay_ms),
            "payload": self.payload(),
        });
        if self.key_is_id {
            line["id"] = json!(self.key);
        }
        format!("{line}\n")
    }

    /// The arguments that enqueue the job.
    pub fn arguments(&self) -> Vec<String> {
        let payload = self.payload().to_string();
        let delay = format!("{}ms", self.delay_ms);
        let args = [
            "enqueue",
            KIND,
            &payload,
            "--queue",
            self.queue,
            "--priority",
            self.priority,
            "--delay",
            &delay,
        ];

        let mut args: Vec<String> = args.map(str::to_owned).to_vec();
        if self.key_is_id {
            args.extend(["--id".to_owned(), self.key.clone()]);
        }
        args
    }
}

/// A fault of one runner. It explains a rerun of the jobs that were in flight in this interval, and of those that the store
/// reclaimed from the runner.
#[derive(Debug, Clone)]
pub struct RunnerFault {
    pub runner: String,
    pub from_us: u64,
    pub to_us: u64,
}

/// One run, as the handler recorded it.
#[derive(Debug, Clone)]
pub struct RecordedRun {
    pub key: String,
    pub attempt: u32,
    pub runner: String,
    pub nonce: String,
    pub id: String,
    pub start_us: u64,
    /// The time and the outcome of its end. `None` if it was interrupted.
    pub end: Option<(u64, String)>,
}

impl RecordedRun {
    pub(super) fn end_us(&self) -> Option<u64> {
        self.end.as_ref().map(|(end_us, _)| *end_us)
    }

    /// Whether the run has this outcome: `done`, `fails` or `dies`.
    pub(super) fn ended_as(&self, expected: &str) -> bool {
        self.end
            .as_ref()
            .is_some_and(|(_, outcome)| outcome == expected)
    }
}

/// At some time in this interval, the store's clock was set to this offset from the test's clock.
#[derive(Debug, Clone, Copy)]
pub struct ClockStep {
    pub from_us: u64,
    pub to_us: u64,
    pub offset_us: i64,
}

/// A crash in which the store lost its writes since `since_us`.
struct DataLoss {
    since_us: u64,
    killed_us: u64,
}

/// The history of a scenario.
#[derive(Default)]
pub struct JobLedger {
    dir: PathBuf,
    requests: Mutex<Vec<JobRequest>>,
    runner_faults: Mutex<Vec<RunnerFault>>,
    clock_steps: Mutex<Vec<ClockStep>>,
    data_losses: Mutex<Vec<DataLoss>>,
    /// When the store first listed each job as ended, by id.
    seen_ended: Mutex<HashMap<String, u64>>,
    /// Violations that were found before the audit.
    violations: Mutex<Vec<String>>,
    /// The first line of each failed command's error.
    error_messages: Mutex<BTreeSet<String>>,
    /// Takes the times of runs from the file system, for scenarios that fake the runners' clocks.
    pub uses_file_times: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl JobLedger {
    /// Creates `dir`, where the handler records its runs.
    pub fn new(dir: PathBuf) -> Self {
        fs::create_dir(&dir).expect("a directory for the ledger");
        Self {
            dir,
            ..Self::default()
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Records requests whose command has ended.
    pub fn record_requests(&self, requests: impl IntoIterator<Item = JobRequest>) {
        lock(&self.requests).extend(requests);
    }

    /// Records a violation that no fault can explain.
    pub fn record_violation(&self, violation: String) {
        lock(&self.violations).push(violation);
    }

    pub fn record_runner_fault(&self, runner: &str, from_us: u64, to_us: u64) {
        lock(&self.runner_faults).push(RunnerFault {
            runner: runner.to_owned(),
            from_us,
            to_us,
        });
    }

    /// Records that `set` moves the store's clock to this offset from the test's clock.
    pub fn step_clock(&self, offset_us: i64, set: impl FnOnce()) {
        let from_us = wall_us();
        set();
        lock(&self.clock_steps).push(ClockStep {
            from_us,
            to_us: wall_us(),
            offset_us,
        });
    }

    /// Records that the store listed this job as ended.
    pub fn record_ended(&self, id: &str, at_us: u64) {
        lock(&self.seen_ended).entry(id.to_owned()).or_insert(at_us);
    }

    /// Records that the store was killed, and lost its writes since `since_us`.
    pub fn record_data_loss(&self, since_us: u64, killed_us: u64) {
        lock(&self.data_losses).push(DataLoss {
            since_us,
            killed_us,
        });
    }

    pub fn had_data_loss(&self) -> bool {
        !lock(&self.data_losses).is_empty()
    }

    /// Whether a data loss may have included this enqueue.
    pub fn may_be_forgotten(&self, request: &JobRequest) -> bool {
        lock(&self.data_losses)
            .iter()
            .any(|loss| request.answered_us >= loss.since_us && request.sent_us <= loss.killed_us)
    }

    /// Whether the store may have lost the end of the job `id`, which is this request or its child. That needs a data loss after the
    /// request, and the job must not have been listed as ended before the lost interval.
    pub fn may_have_lost_end(&self, request: &JobRequest, id: &str) -> bool {
        let seen_us = lock(&self.seen_ended).get(id).copied().unwrap_or(u64::MAX);
        lock(&self.data_losses)
            .iter()
            .any(|loss| request.sent_us <= loss.killed_us && seen_us > loss.since_us)
    }

    /// The number of requests with this outcome so far.
    pub fn count_outcomes(&self, outcome: EnqueueOutcome) -> usize {
        lock(&self.requests)
            .iter()
            .filter(|request| request.outcome == outcome)
            .count()
    }

    /// Records the error of a failed command.
    pub fn record_error(&self, stderr: &str) {
        lock(&self.error_messages).insert(stderr.lines().next().unwrap_or_default().to_owned());
    }

    pub fn error_messages(&self) -> BTreeSet<String> {
        lock(&self.error_messages).clone()
    }

    pub fn requests(&self) -> Vec<JobRequest> {
        lock(&self.requests).clone()
    }

    pub fn runner_faults(&self) -> Vec<RunnerFault> {
        lock(&self.runner_faults).clone()
    }

    pub fn clock_steps(&self) -> Vec<ClockStep> {
        lock(&self.clock_steps).clone()
    }

    pub fn violations(&self) -> Vec<String> {
        lock(&self.violations).clone()
    }

    /// All runs, sorted by their start.
    pub fn runs(&self) -> Vec<RecordedRun> {
        let entries = fs::read_dir(&self.dir).expect("the ledger's directory");
        let mut runs: Vec<RecordedRun> = entries
            .map(|entry| self.read_run(&entry.expect("an entry")))
            .collect();
        runs.sort_by_key(|run| run.start_us);
        runs
    }

    fn read_run(&self, entry: &fs::DirEntry) -> RecordedRun {
        let name = entry.file_name().into_string().expect("a name of ours");
        let parts: Vec<&str> = name.splitn(6, '~').collect();
        let [key, attempt, runner, start, nonce, id] = parts[..] else {
            panic!("{name}: no run")
        };

        let text = fs::read_to_string(entry.path()).expect("a run");
        let mut start_us = start.parse().expect("a number");
        let mut end = text
            .split_once(' ')
            .map(|(outcome, end_us)| (end_us.parse().expect("a number"), outcome.to_owned()));

        if self.uses_file_times {
            let metadata = entry.metadata().expect("times");
            let created = metadata
                .created()
                .expect("a file system with creation times");
            let modified = metadata.modified().expect("a time");

            start_us = unix_us(created);
            if let Some((end_us, _)) = &mut end {
                *end_us = unix_us(modified);
            }
        }

        RecordedRun {
            key: key.to_owned(),
            attempt: attempt.parse().expect("a number"),
            runner: runner.to_owned(),
            nonce: nonce.to_owned(),
            id: id.to_owned(),
            start_us,
            end,
        }
    }
}

fn unix_us(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .expect("a time after 1970")
        .as_micros() as u64
}
