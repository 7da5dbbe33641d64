//! The deployment of a fault scenario, whose only handler records its runs in the ledger.

use std::time::Duration;

use hourhand_core::clock::{monotonic, wall_us};
use serde_json::Value;

use super::audit::{AuditSummary, audit};
use super::fleet::RunnerFleet;
use super::ledger::{EnqueueOutcome, JobLedger, KIND, QUEUES};
use super::producers::{JobProducers, ProducerWorkload};
use crate::hourhand::Hourhand;
use crate::random::SeededRng;
use crate::seeds::seed;
use crate::waiting::{eventually, poll};

/// A deployment with its ledger and its random generator.
pub struct LedgerDeployment {
    pub ledger: JobLedger,
    pub here: Hourhand,
    pub rng: SeededRng,
}

impl LedgerDeployment {
    /// Creates a deployment on this store. The ledger is outside the store.
    pub fn new(store: &str) -> Self {
        let here = Hourhand::new(store, &[KIND]);
        let root = here.dir.path().canonicalize().expect("a path");
        let ledger = JobLedger::new(root.join("ledger"));

        let directory = ledger.dir().display();
        here.manifest(
            KIND,
            &format!(
                "[retry]\nattempts = 9\nbase = '100ms'\njitter = 0\n[allow]\nenv = ['LEDGER_RUNNER']\n\
                 enqueue = ['{KIND}']\ndirs = [{{ host = '{directory}', guest = '/ledger', writable = true }}]\n"
            ),
        );
        let ceiling = format!("[ceiling]\nenv = ['LEDGER_RUNNER']\ndirs = ['{directory}']\n");
        here.settings(&ceiling);

        Self {
            ledger,
            here,
            rng: SeededRng::new(seed()),
        }
    }

    /// Starts runners that connect directly to the store.
    pub fn fleet(&self, count: usize, arguments: &[&str]) -> RunnerFleet<'_> {
        RunnerFleet::start(&self.here, &self.ledger, count, arguments, |_, _| {})
    }

    pub fn producers(&self, workload: ProducerWorkload) -> JobProducers<'_> {
        JobProducers::new(&self.here, &self.ledger, workload)
    }

    /// Injects a fault, and waits until the store has rejected an enqueue.
    pub fn until_rejected(&self, fault: impl FnOnce()) {
        let before = self.ledger.count_outcomes(EnqueueOutcome::Rejected);
        fault();

        eventually("an enqueue is refused", || {
            (self.ledger.count_outcomes(EnqueueOutcome::Rejected) > before).then_some(())
        });
    }

    /// Records which jobs have ended by now. A loss of later writes doesn't explain a rerun of these jobs.
    pub fn note_ended(&self) {
        let ended = self.here.all_jobs(&["--state", "completed,dead"]);
        let now_us = wall_us();
        for job in &ended {
            let id = job["id"].as_str().expect("an id");
            self.ledger.record_ended(id, now_us);
        }
    }

    /// Waits until all jobs have ended, and audits the ledger. Prints the summary and the duration of the wait.
    ///
    /// # Panics
    /// If jobs remain after `within`, or the audit finds a violation.
    #[track_caller]
    #[allow(clippy::print_stdout, reason = "a test's figures")]
    pub fn drain_and_audit(&self, what: &str, within: Duration) -> AuditSummary {
        let started = monotonic();
        let mut last_stats = Value::Null;
        let ended = poll(within, || self.all_ended(&mut last_stats).then_some(()));
        assert!(
            ended.is_some(),
            "{what}: something goes on after {within:?}: {last_stats:#}"
        );
        let drain_time = started.elapsed();

        let records: Vec<Value> = QUEUES
            .iter()
            .flat_map(|queue| self.here.all_jobs(&["--queue", queue]))
            .collect();
        let summary = audit(&self.ledger, &records);

        println!(
            "{what}: {summary}; all ended {} ms after the last fault",
            drain_time.as_millis()
        );
        summary
    }

    fn all_ended(&self, last_stats: &mut Value) -> bool {
        let output = self.here.run(&["stats", "--json"]);
        // The store may still be recovering.
        if output.status.code() == Some(5) {
            return false;
        }

        *last_stats = serde_json::from_slice(&output.stdout).expect("JSON");
        let is_busy = |queue: &Value| {
            ["scheduled", "ready", "running"]
                .iter()
                .any(|state| queue[state] != 0)
        };
        !last_stats["queues"]
            .as_array()
            .expect("queues")
            .iter()
            .any(is_busy)
    }
}
