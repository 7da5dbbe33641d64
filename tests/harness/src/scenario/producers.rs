//! Producers that run `enqueue` commands in the background, for one job or a file of jobs, and kill some of them.

use std::fs;
use std::ops::RangeInclusive;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic, wall_us};
use serde_json::Value;

use super::faults::sized;
use super::ledger::{EnqueueOutcome, JobLedger, JobMix, JobRequest};
use crate::hourhand::Hourhand;
use crate::output::text;
use crate::random::SeededRng;
use crate::waiting::{PATIENCE, eventually};

/// This many jobs are acknowledged before the first fault, so that the faults hit a busy system.
const JOBS_BEFORE_FAULTS: usize = 10;

/// A job count that keeps the producers running until the faults end.
pub const ENDLESS: u64 = u64::MAX;

/// The load that the producers of a scenario generate.
pub struct ProducerWorkload {
    /// The total number of jobs, or [`ENDLESS`].
    pub jobs: u64,
    pub max_jobs_per_file: u64,
    /// The pause between two commands of one producer.
    pub pause_ms: RangeInclusive<u64>,
    /// The share of commands that are killed.
    pub killed_percent: u64,
    pub mix: JobMix,
    /// The exit codes that the scenario's faults cause, in addition to 0 and 5.
    pub expected_exit_codes: &'static [i32],
}

impl Default for ProducerWorkload {
    fn default() -> Self {
        Self {
            jobs: ENDLESS,
            max_jobs_per_file: sized(16, 40),
            pause_ms: 0..=100,
            killed_percent: 0,
            mix: JobMix::default(),
            expected_exit_codes: &[],
        }
    }
}

/// The shared state of a scenario's producer threads.
pub struct JobProducers<'a> {
    here: &'a Hourhand,
    ledger: &'a JobLedger,
    workload: ProducerWorkload,
    variables: Vec<(String, String)>,
    next_job_number: AtomicU64,
    next_command_number: AtomicU64,
    killed: AtomicU64,
    should_stop: AtomicBool,
}

impl<'a> JobProducers<'a> {
    pub fn new(here: &'a Hourhand, ledger: &'a JobLedger, workload: ProducerWorkload) -> Self {
        Self {
            here,
            ledger,
            workload,
            variables: Vec::new(),
            next_job_number: AtomicU64::new(0),
            next_command_number: AtomicU64::new(0),
            killed: AtomicU64::new(0),
            should_stop: AtomicBool::new(false),
        }
    }

    /// Sets these environment variables for each command.
    pub fn with_env(mut self, variables: Vec<(String, String)>) -> Self {
        self.variables = variables;
        self
    }

    /// Runs one producer for each generator and store URL while `faults` runs. An endless workload stops when `faults` returns, and a
    /// finite one runs to its end. Both stop if `faults` panics.
    pub fn run_during(&self, rngs_and_urls: Vec<(SeededRng, String)>, faults: impl FnOnce()) {
        std::thread::scope(|scope| {
            let _stop_guard = ProducerStopGuard {
                should_stop: &self.should_stop,
                is_endless: self.workload.jobs == ENDLESS,
            };
            for (rng, url) in rngs_and_urls {
                scope.spawn(move || self.produce(rng, &url));
            }

            let has_enough_jobs =
                || self.ledger.count_outcomes(EnqueueOutcome::Acknowledged) >= JOBS_BEFORE_FAULTS;
            eventually("jobs are taken", || has_enough_jobs().then_some(()));
            faults();
        });
    }

    /// The number of killed commands.
    pub fn killed(&self) -> u64 {
        self.killed.load(SeqCst)
    }

    /// Enqueues into the store at `url` until the workload is complete or the producers are stopped.
    fn produce(&self, mut rng: SeededRng, url: &str) {
        while !self.should_stop.load(SeqCst) {
            let size = if rng.percent(40) {
                1
            } else {
                rng.in_range(2..=self.workload.max_jobs_per_file.max(2))
            };
            let first = self.next_job_number.fetch_add(size, SeqCst);
            let last = (first + size).min(self.workload.jobs);
            if first >= last {
                return;
            }

            let requests = (first..last)
                .map(|n| JobRequest::draw(&mut rng, format!("j{n}"), self.workload.mix))
                .collect::<Vec<_>>();
            let answered = self.enqueue(&mut rng, url, requests);
            self.ledger.record_requests(answered);

            std::thread::sleep(Duration::from_millis(
                rng.in_range(self.workload.pause_ms.clone()),
            ));
        }
    }

    /// Runs one command, and returns the requests with their times and outcomes.
    fn enqueue(
        &self,
        rng: &mut SeededRng,
        url: &str,
        mut requests: Vec<JobRequest>,
    ) -> Vec<JobRequest> {
        let number = self.next_command_number.fetch_add(1, SeqCst);
        let is_single = requests.len() == 1;
        let file = format!("batch-{number}.ndjson");

        let mut command = if is_single {
            let args = requests[0].arguments();
            self.here
                .command(&args.iter().map(String::as_str).collect::<Vec<_>>())
        } else {
            let lines: String = requests.iter().map(JobRequest::line).collect();
            fs::write(self.here.dir.path().join(&file), lines).expect("a file of jobs");
            self.here.command(&["enqueue", "--ndjson", &file])
        };

        command
            .arg("--json")
            .env("HOURHAND_STORE", url)
            .env("HOURHAND_LOG", "error");
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));

        let kill_after = rng
            .percent(self.workload.killed_percent)
            .then(|| Duration::from_millis(rng.in_range(0..=150)));

        let sent_us = wall_us();
        let output = self.run(command, kill_after);
        let answered_us = wall_us();

        let outcomes = self.classify(&output, &requests);
        for (request, outcome) in requests.iter_mut().zip(outcomes) {
            request.sent_us = sent_us;
            request.answered_us = answered_us;
            request.outcome = outcome;
        }
        if !is_single {
            let _ = fs::remove_file(self.here.dir.path().join(file));
        }
        requests
    }

    /// Derives the outcome of each request from the command's exit code and output.
    fn classify(&self, output: &EnqueueOutput, requests: &[JobRequest]) -> Vec<EnqueueOutcome> {
        let first = &requests[0].key;
        let Some(code) = output.code else {
            return vec![EnqueueOutcome::Ambiguous; requests.len()];
        };

        if code == 0 {
            let reply: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
            let created_all = match requests {
                [_] => reply["created"] == true,
                many => reply["created"] == many.len(),
            };
            if !created_all {
                self.ledger.record_violation(format!(
                    "{} new jobs from {first} on: {}",
                    requests.len(),
                    output.stdout
                ));
            }
            return vec![EnqueueOutcome::Acknowledged; requests.len()];
        }

        if code != 5 && !self.workload.expected_exit_codes.contains(&code) {
            self.ledger
                .record_violation(format!("{first}: exit {code}: {}", output.stderr));
        }
        self.ledger.record_error(&output.stderr);

        outcomes_after_error(&output.stderr, requests.len())
    }

    fn run(&self, mut command: Command, kill_after: Option<Duration>) -> EnqueueOutput {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start a command");
        let started = monotonic();

        if let Some(delay) = kill_after
            && is_running_at(&mut child, started + delay)
            && child.kill().is_ok()
        {
            self.killed.fetch_add(1, SeqCst);
        }

        while !has_exited(&mut child) {
            if started.elapsed() > PATIENCE {
                self.ledger
                    .record_violation(format!("a command hangs: {command:?}"));
                let _ = child.kill();
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }

        let output = child.wait_with_output().expect("its answer");
        EnqueueOutput {
            code: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }
}

/// Stops the producers when it is dropped, so that their threads can be joined even after a panic.
struct ProducerStopGuard<'a> {
    should_stop: &'a AtomicBool,
    is_endless: bool,
}

impl Drop for ProducerStopGuard<'_> {
    fn drop(&mut self) {
        if self.is_endless || std::thread::panicking() {
            self.should_stop.store(true, SeqCst);
        }
    }
}

struct EnqueueOutput {
    /// `None` if the command was killed.
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

/// The outcome of each job of a failed command.
fn outcomes_after_error(stderr: &str, job_count: usize) -> Vec<EnqueueOutcome> {
    let is_ambiguous = stderr.contains("may or may not");
    if job_count == 1 {
        let outcome = if is_ambiguous {
            EnqueueOutcome::Ambiguous
        } else {
            EnqueueOutcome::Rejected
        };
        return vec![outcome];
    }

    // A file is sent in batches, so the store may have acknowledged a part of it.
    let last_acknowledged = last_acknowledged_line(stderr).unwrap_or(0);
    let last_ambiguous = if is_ambiguous {
        last_ambiguous_line(stderr).unwrap_or(job_count)
    } else {
        last_acknowledged
    };

    let outcome_of = |line: usize| {
        if line <= last_acknowledged {
            EnqueueOutcome::Acknowledged
        } else if line <= last_ambiguous {
            EnqueueOutcome::Ambiguous
        } else {
            EnqueueOutcome::Rejected
        }
    };
    (1..=job_count).map(outcome_of).collect()
}

fn last_acknowledged_line(stderr: &str) -> Option<usize> {
    let rest = stderr
        .lines()
        .find_map(|line| line.strip_prefix("error: line "))?;
    leading_number(rest)
}

fn last_ambiguous_line(stderr: &str) -> Option<usize> {
    let range = stderr
        .lines()
        .find_map(|line| line.strip_prefix("error: lines "))?;
    let (_, last) = range.split_once(" to ")?;
    leading_number(last)
}

fn leading_number(text: &str) -> Option<usize> {
    let digits = text.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

/// Waits until the deadline or the child's exit. Returns whether the child still runs.
fn is_running_at(child: &mut Child, deadline: Monotonic) -> bool {
    while monotonic() < deadline {
        if has_exited(child) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    !has_exited(child)
}

fn has_exited(child: &mut Child) -> bool {
    child.try_wait().expect("wait for a command").is_some()
}
