//! The place of a fault scenario: a deployment whose one handler keeps the ledger.

use std::fs;
use std::time::Duration;

use hourhand_core::clock::{monotonic, wall_us};
use serde_json::Value;

use super::balance::{Balance, balance};
use super::clerks::{Clerks, Work};
use super::dice::Dice;
use super::fleet::Fleet;
use super::ledger::{Answer, KIND, Ledger, QUEUES};
use crate::seeds::seed;

use crate::hourhand::Hourhand;
use crate::waiting::{PATIENCE, eventually, poll};

/// One scenario's world. When it ends, the doctor must find nothing wrong in its store.
pub struct Site {
    pub ledger: Ledger,
    pub here: Hourhand,
    pub dice: Dice,
}

impl Site {
    /// A deployment on this store, and a ledger outside of it.
    pub fn new(store: &str) -> Self {
        let here = Hourhand::new(store, &[KIND]);
        let ledger = Ledger::new(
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
            dice: Dice::new(seed()),
        }
    }

    /// Runners that share the site's own store.
    pub fn fleet(&self, count: usize, arguments: &[&str]) -> Fleet<'_> {
        Fleet::start(&self.here, &self.ledger, count, arguments, |_, _| {})
    }

    /// What enqueues here.
    pub fn clerks(&self, work: Work) -> Clerks<'_> {
        Clerks::new(&self.here, &self.ledger, work)
    }

    /// Causes a fault, and waits until the store has refused an enqueue.
    pub fn until_refused(&self, fault: impl FnOnce()) {
        let before = self.ledger.answered(Answer::Refused);
        fault();
        eventually("an enqueue is refused", PATIENCE, || {
            (self.ledger.answered(Answer::Refused) > before).then_some(())
        });
    }

    /// Notes which jobs have ended by now. A cut that leaves this moment excuses no further run of them.
    pub fn note_ended(&self) {
        let ended = self.here.all_jobs(&["--state", "completed,dead"]);
        let now_us = wall_us();
        ended.iter().for_each(|job| {
            self.ledger
                .saw_ended(job["id"].as_str().expect("an id"), now_us)
        });
    }

    /// Waits until nothing waits or runs any more, and closes the books. Says what they say, and how long the rest took.
    ///
    /// # Panics
    /// When that does not come, or the books do not balance.
    #[track_caller]
    #[allow(clippy::print_stdout, reason = "a test's figures")]
    pub fn close(&self, what: &str, within: Duration) -> Balance {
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
        let balance = balance(&self.ledger, &records);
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
