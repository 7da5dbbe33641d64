//! The place of a fault scenario: a deployment whose one handler keeps the ledger.

use std::fs;
use std::time::Duration;

use hourhand_core::clock::{monotonic, wall_us};
use serde_json::Value;

use super::audit::{AuditSummary, audit};
use super::fleet::RunnerFleet;
use super::ledger::{EnqueueOutcome, JobLedger, KIND, QUEUES};
use super::producers::{JobProducers, ProducerWorkload};
use crate::random::SeededRng;
use crate::seeds::seed;

use crate::hourhand::Hourhand;
use crate::waiting::{PATIENCE, eventually, poll};

/// One scenario's world. When it ends, the doctor must find nothing wrong in its store.
pub struct LedgerDeployment {
    pub ledger: JobLedger,
    pub here: Hourhand,
    pub rng: SeededRng,
}

impl LedgerDeployment {
    /// A deployment on this store, and a ledger outside of it.
    pub fn new(store: &str) -> Self {
        let here = Hourhand::new(store, &[KIND]);
        let ledger = JobLedger::new(
            here.dir
                .path()
                .canonicalize()
                .expect("a path")
                .join("ledger"),
        );
        let folder = ledger.dir().display();
        here.manifest(
            KIND,
            &format!(
                "[retry]\nattempts = 9\nbase = '100ms'\njitter = 0\n[allow]\nenv = ['LEDGER_RUNNER']\n\
                 enqueue = ['{KIND}']\ndirs = [{{ host = '{folder}', guest = '/ledger', writable = true }}]\n"
            ),
        );
        let ceiling = format!("[ceiling]\nenv = ['LEDGER_RUNNER']\ndirs = ['{folder}']\n");
        fs::write(here.dir.path().join("hourhand.toml"), ceiling).expect("a file of settings");
        Self {
            ledger,
            here,
            rng: SeededRng::new(seed()),
        }
    }

    /// Runners that share the site's own store.
    pub fn fleet(&self, count: usize, arguments: &[&str]) -> RunnerFleet<'_> {
        RunnerFleet::start(&self.here, &self.ledger, count, arguments, |_, _| {})
    }

    /// What enqueues here.
    pub fn producers(&self, work: ProducerWorkload) -> JobProducers<'_> {
        JobProducers::new(&self.here, &self.ledger, work)
    }

    /// Causes a fault, and waits until the store has refused an enqueue.
    pub fn until_rejected(&self, fault: impl FnOnce()) {
        let before = self.ledger.count_outcomes(EnqueueOutcome::Rejected);
        fault();
        eventually("an enqueue is refused", PATIENCE, || {
            (self.ledger.count_outcomes(EnqueueOutcome::Rejected) > before).then_some(())
        });
    }

    /// Notes which jobs have ended by now. A cut that leaves this moment excuses no further run of them.
    pub fn note_ended(&self) {
        let ended = self.here.all_jobs(&["--state", "completed,dead"]);
        let now_us = wall_us();
        ended.iter().for_each(|job| {
            self.ledger
                .record_ended(job["id"].as_str().expect("an id"), now_us)
        });
    }

    /// Waits until nothing waits or runs any more, and closes the books. Says what they say, and how long the rest took.
    ///
    /// # Panics
    /// When that does not come, or the books do not balance.
    #[track_caller]
    #[allow(clippy::print_stdout, reason = "a test's figures")]
    pub fn drain_and_audit(&self, what: &str, within: Duration) -> AuditSummary {
        let started = monotonic();
        let mut last = Value::Null;
        let ended = poll(within, || self.all_ended(&mut last).then_some(()));
        assert!(
            ended.is_some(),
            "{what}: something goes on after {within:?}: {last:#}"
        );
        let rest = started.elapsed();
        let records: Vec<Value> = QUEUES
            .iter()
            .flat_map(|queue| self.here.all_jobs(&["--queue", queue]))
            .collect();
        let balance = audit(&self.ledger, &records);
        println!(
            "{what}: {balance}; all ended {} ms after the last fault",
            rest.as_millis()
        );
        balance
    }

    fn all_ended(&self, last: &mut Value) -> bool {
        let output = self.here.run(&["stats", "--json"]);
        // A store that is on its way back is asked again.
        if output.status.code() == Some(5) {
            return false;
        }
        *last = serde_json::from_slice(&output.stdout).expect("JSON");
        let busy = |queue: &Value| {
            ["scheduled", "ready", "running"]
                .iter()
                .any(|state| queue[state] != 0)
        };
        !last["queues"].as_array().expect("queues").iter().any(busy)
    }
}
