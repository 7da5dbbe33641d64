//! Command lines that enqueue in the background, one job or many at a time, and are killed now and then.

use std::fs;
use std::ops::RangeInclusive;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use hourhand_core::clock::{monotonic, wall_us};
use serde_json::Value;

use super::faults::sized;
use super::ledger::{EnqueueOutcome, JobLedger, JobMix, JobRequest};
use crate::hourhand::Hourhand;
use crate::random::SeededRng;
use crate::waiting::{PATIENCE, eventually};

/// So many jobs are taken before the first fault, so that the faults meet work.
const JOBS_BEFORE_FAULTS: usize = 10;

/// Jobs for as long as there are faults.
pub const ENDLESS: u64 = u64::MAX;

/// What the clerks of a scenario do.
pub struct ProducerWorkload {
    /// So many jobs are asked for.
    pub jobs: u64,
    /// The most in one file.
    pub max_jobs_per_file: u64,
    /// Between two commands of one clerk, in milliseconds.
    pub pause_ms: RangeInclusive<u64>,
    /// So many of a hundred commands are killed.
    pub killed_percent: u64,
    pub mix: JobMix,
    /// Exit codes, beside 0 and 5, that the scenario's faults lead to.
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

/// Who enqueues.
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
    pub fn new(here: &'a Hourhand, ledger: &'a JobLedger, work: ProducerWorkload) -> Self {
        let (given, commands, killed) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        let variables = Vec::new();
        Self {
            here,
            ledger,
            workload: work,
            variables,
            next_job_number: given,
            next_command_number: commands,
            killed,
            should_stop: AtomicBool::new(false),
        }
    }

    /// With these variables in the environment of each command.
    pub fn with_env(mut self, variables: Vec<(String, String)>) -> Self {
        self.variables = variables;
        self
    }

    /// Lets a clerk work for each of these, through its store's URL, while `faults` does what it does. When that is over, or has failed,
    /// they stop; where the work has a number, they do all of it first.
    pub fn run_during(&self, rngs_and_urls: Vec<(SeededRng, String)>, faults: impl FnOnce()) {
        struct Over<'a>(&'a AtomicBool, bool);
        impl Drop for Over<'_> {
            fn drop(&mut self) {
                if self.1 || std::thread::panicking() {
                    self.0.store(true, SeqCst);
                }
            }
        }
        std::thread::scope(|scope| {
            let _over = Over(&self.should_stop, self.workload.jobs == ENDLESS);
            for (rng, url) in rngs_and_urls {
                scope.spawn(move || self.produce(rng, &url));
            }
            let is_at_work =
                || self.ledger.count_outcomes(EnqueueOutcome::Acknowledged) >= JOBS_BEFORE_FAULTS;
            eventually("jobs are taken", PATIENCE, || is_at_work().then_some(()));
            faults();
        });
    }

    /// How many were killed.
    pub fn killed(&self) -> u64 {
        self.killed.load(SeqCst)
    }

    /// Enqueues through the store at `url` until all is asked for, or it is over.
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
            let orders = (first..last)
                .map(|n| JobRequest::draw(&mut rng, format!("j{n}"), self.workload.mix))
                .collect::<Vec<_>>();
            let entered = self.enqueue(&mut rng, url, orders);
            self.ledger.record_requests(entered);
            std::thread::sleep(Duration::from_millis(
                rng.in_range(self.workload.pause_ms.clone()),
            ));
        }
    }

    /// One command; the orders as they were answered.
    fn enqueue(
        &self,
        rng: &mut SeededRng,
        url: &str,
        mut orders: Vec<JobRequest>,
    ) -> Vec<JobRequest> {
        let number = self.next_command_number.fetch_add(1, SeqCst);
        let single = orders.len() == 1;
        let file = format!("batch-{number}.ndjson");
        let mut command = if single {
            let words = orders[0].arguments();
            self.here
                .command(&words.iter().map(String::as_str).collect::<Vec<_>>())
        } else {
            let lines: String = orders.iter().map(JobRequest::line).collect();
            fs::write(self.here.dir.path().join(&file), lines).expect("a file of jobs");
            self.here.command(&["enqueue", "--ndjson", &file])
        };
        command
            .arg("--json")
            .env("HOURHAND_STORE", url)
            .env("HOURHAND_LOG", "error");
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        let kill = rng
            .percent(self.workload.killed_percent)
            .then(|| Duration::from_millis(rng.in_range(0..=150)));
        let asked_us = wall_us();
        let said = self.run(command, kill);
        let answered_us = wall_us();
        let answers = self.classify(&said, &orders);
        for (order, answer) in orders.iter_mut().zip(answers) {
            (order.sent_us, order.answered_us, order.outcome) = (asked_us, answered_us, answer);
        }
        if !single {
            let _ = fs::remove_file(self.here.dir.path().join(file));
        }
        orders
    }

    /// What became of each, by the command's own words.
    fn classify(&self, said: &EnqueueOutput, orders: &[JobRequest]) -> Vec<EnqueueOutcome> {
        let first = &orders[0].key;
        let Some(code) = said.code else {
            return vec![EnqueueOutcome::Ambiguous; orders.len()];
        };
        if code == 0 {
            let answer: Value = serde_json::from_str(&said.stdout).unwrap_or_default();
            let right = match orders {
                [_] => answer["created"] == true,
                many => answer["created"] == many.len(),
            };
            if !right {
                self.ledger.record_violation(format!(
                    "{} new jobs from {first} on: {}",
                    orders.len(),
                    said.stdout
                ));
            }
            return vec![EnqueueOutcome::Acknowledged; orders.len()];
        }
        if code != 5 && !self.workload.expected_exit_codes.contains(&code) {
            self.ledger
                .record_violation(format!("{first}: exit {code}: {}", said.stderr));
        }
        self.ledger.record_error(&said.stderr);
        let unsure = said.stderr.contains("may or may not");
        if orders.len() == 1 {
            return vec![if unsure {
                EnqueueOutcome::Ambiguous
            } else {
                EnqueueOutcome::Rejected
            }];
        }
        // A file goes in batches, and may have been taken in part.
        let after = |mark: &str| said.stderr.lines().find_map(|line| line.strip_prefix(mark));
        let number = |text: &str| {
            text.split(|c: char| !c.is_ascii_digit())
                .next()?
                .parse::<usize>()
                .ok()
        };
        let taken = after("error: line ").and_then(number).unwrap_or(0);
        let last = || {
            after("error: lines ")?
                .split_once(" to ")
                .and_then(|(_, last)| number(last))
        };
        let unsure = if unsure {
            last().unwrap_or(orders.len())
        } else {
            taken
        };
        let of = |line: usize| match line {
            _ if line <= taken => EnqueueOutcome::Acknowledged,
            _ if line <= unsure => EnqueueOutcome::Ambiguous,
            _ => EnqueueOutcome::Rejected,
        };
        (1..=orders.len()).map(of).collect()
    }

    fn run(&self, mut command: Command, kill: Option<Duration>) -> EnqueueOutput {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start a command");
        let started = monotonic();
        let killed = kill.is_some_and(|after| {
            while started.elapsed() < after {
                if has_exited(&mut child) {
                    return false;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            !has_exited(&mut child) && child.kill().is_ok()
        });
        if killed {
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
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// What a command has said; no code when it was killed.
struct EnqueueOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn has_exited(child: &mut Child) -> bool {
    child.try_wait().expect("wait for a command").is_some()
}
