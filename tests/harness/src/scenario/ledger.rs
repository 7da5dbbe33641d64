//! The ledger of a scenario: what was acknowledged, by the command line's exit codes; what ran, by the files that the example
//! `ledger` writes, where no store has a hand in it; and which faults excuse that a job ran again. `balance` compares.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::UNIX_EPOCH;

use hourhand_core::clock::wall_us;
use serde_json::{Value, json};

use super::faults::{full, sized};
use crate::random::SeededRng;

/// The kind that keeps the ledger.
pub const KIND: &str = "ledger";
/// Where its jobs wait.
pub const QUEUES: [&str; 3] = ["ledger", "ledger-b", "ledger-c"];

/// What became of an enqueue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// Exit 0: it must end.
    Acknowledged,
    /// Nobody knows: it may be there.
    Ambiguous,
    /// It must not be there.
    Rejected,
}

/// A job as it was asked for.
#[derive(Debug, Clone)]
pub struct JobRequest {
    pub key: String,
    /// It is its id too.
    pub key_is_id: bool,
    pub queue: &'static str,
    pub priority: &'static str,
    pub delay_ms: u64,
    pub duration_ms: u64,
    pub spin: bool,
    pub fails: u32,
    pub dies: bool,
    pub has_child: bool,
    pub padding_bytes: usize,
    /// By this process's wall clock, in microseconds since 1970.
    pub sent_us: u64,
    pub answered_us: u64,
    pub outcome: EnqueueOutcome,
}

/// How jobs of a scenario are drawn.
#[derive(Debug, Clone, Copy)]
pub struct JobMix {
    pub delay_ms_max: u64,
    pub duration_ms_max: u64,
    /// Some fail at first, some for good, some have a child. Without, each job is one run.
    pub varied: bool,
    /// Bytes that its payload carries for nothing.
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
    /// A job that the dice decide.
    pub fn draw(rng: &mut SeededRng, key: String, mix: JobMix) -> Self {
        let dies = mix.varied && rng.percent(3);
        let mut order = Self {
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
        if order.spin && !full() {
            order.duration_ms %= 40;
        }
        order
    }

    pub fn payload(&self) -> Value {
        json!({
            "key": self.key, "ms": self.duration_ms, "spin": self.spin, "fails": self.fails, "dies": self.dies, "child": self.has_child,
            "pad": "x".repeat(self.padding_bytes),
        })
    }

    /// Its line of NDJSON.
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

    /// The arguments that enqueue it.
    pub fn arguments(&self) -> Vec<String> {
        let (payload, delay) = (self.payload().to_string(), format!("{}ms", self.delay_ms));
        let words = [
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
        let mut words: Vec<String> = words.map(str::to_owned).to_vec();
        if self.key_is_id {
            words.extend(["--id".to_owned(), self.key.clone()]);
        }
        words
    }
}

/// A fault of one runner. It excuses a second run of the jobs that the runner had in this span, and of those that the store took
/// back from the runner.
#[derive(Debug, Clone)]
pub struct RunnerFault {
    pub runner: String,
    pub from_us: u64,
    pub to_us: u64,
}

/// One run, as the guest has told it.
#[derive(Debug, Clone)]
pub struct RecordedRun {
    pub key: String,
    pub attempt: u32,
    pub runner: String,
    pub nonce: String,
    pub id: String,
    pub start_us: u64,
    /// When and how it ended, unless it was cut short.
    pub end: Option<(u64, String)>,
}

/// Between two moments, the store's clock was set so far from this process's.
#[derive(Debug, Clone, Copy)]
pub struct ClockStep {
    pub from_us: u64,
    pub to_us: u64,
    pub offset_us: i64,
}

/// What happened in a scenario.
#[derive(Default)]
pub struct JobLedger {
    dir: PathBuf,
    requests: Mutex<Vec<JobRequest>>,
    runner_faults: Mutex<Vec<RunnerFault>>,
    clock_steps: Mutex<Vec<ClockStep>>,
    data_losses: Mutex<Vec<(u64, u64)>>,
    /// When the store was first seen to have the end of a job, by its id.
    seen_ended: Mutex<HashMap<String, u64>>,
    /// What went wrong before the books were closed.
    violations: Mutex<Vec<String>>,
    /// What commands have said when they failed, each once.
    error_messages: Mutex<BTreeSet<String>>,
    /// The runners' wall clocks lie: the file system's is asked instead.
    pub uses_file_times: bool,
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl JobLedger {
    /// The guests write into `dir`.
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

    /// Enters orders that were answered.
    pub fn record_requests(&self, orders: impl IntoIterator<Item = JobRequest>) {
        lock(&self.requests).extend(orders);
    }

    /// Something that must not happen, whatever else did.
    pub fn record_violation(&self, what: String) {
        lock(&self.violations).push(what);
    }

    /// A fault has hit this runner.
    pub fn record_runner_fault(&self, runner: &str, from_us: u64, to_us: u64) {
        lock(&self.runner_faults).push(RunnerFault {
            runner: runner.to_owned(),
            from_us,
            to_us,
        });
    }

    /// Lets `set` put the store's clock so far from this process's.
    pub fn step_clock(&self, offset_us: i64, set: impl FnOnce()) {
        let from_us = wall_us();
        set();
        lock(&self.clock_steps).push(ClockStep {
            from_us,
            to_us: wall_us(),
            offset_us,
        });
    }

    /// The store had the end of this job at this moment.
    pub fn record_ended(&self, id: &str, at_us: u64) {
        lock(&self.seen_ended).entry(id.to_owned()).or_insert(at_us);
    }

    /// The store was killed, and what it was told since `since_us` is gone.
    pub fn record_data_loss(&self, since_us: u64, killed_us: u64) {
        lock(&self.data_losses).push((since_us, killed_us));
    }

    /// Whether the store was ever killed and had lost what it was told.
    pub fn had_data_loss(&self) -> bool {
        !lock(&self.data_losses).is_empty()
    }

    /// Whether the store may have lost this order with its last moments.
    pub fn may_be_forgotten(&self, order: &JobRequest) -> bool {
        lock(&self.data_losses)
            .iter()
            .any(|(since, killed)| order.answered_us >= *since && order.sent_us <= *killed)
    }

    /// Whether the store may have lost the end of a job, which is this order or its child: the order is older than a cut, and the
    /// job was not seen to have ended in the part that this cut has left.
    pub fn may_have_lost_end(&self, order: &JobRequest, id: &str) -> bool {
        let seen_us = lock(&self.seen_ended).get(id).copied().unwrap_or(u64::MAX);
        lock(&self.data_losses)
            .iter()
            .any(|(since, killed)| order.sent_us <= *killed && seen_us > *since)
    }

    /// How many orders have this answer so far.
    pub fn count_outcomes(&self, answer: EnqueueOutcome) -> usize {
        lock(&self.requests)
            .iter()
            .filter(|order| order.outcome == answer)
            .count()
    }

    /// What a command that failed has said.
    pub fn record_error(&self, said: &str) {
        lock(&self.error_messages).insert(said.lines().next().unwrap_or_default().to_owned());
    }

    /// All that was heard.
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

    /// All runs, by their start.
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
            .map(|(how, at)| (at.parse().expect("a number"), how.to_owned()));
        if self.uses_file_times {
            let times = entry.metadata().expect("times");
            let us = |time: std::time::SystemTime| {
                time.duration_since(UNIX_EPOCH).expect("now").as_micros() as u64
            };
            start_us = us(times
                .created()
                .expect("a file system that knows when a file was made"));
            let ended = us(times.modified().expect("a time"));
            end = end.map(|(_, how)| (ended, how));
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
