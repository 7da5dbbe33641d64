//! Runs: jobs whose handler has steps.

mod acceptance;
mod calls;
mod cancels;
mod changes;
mod crossings;
mod events;
mod examples;
mod losses;
mod moving;
mod python;
mod races;
mod rules;
mod sending;
mod showing;
mod stuck;
mod sweeping;
mod trials;
mod typescript;
mod versions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use hourhand_core::steps::Step;
use hourhand_core::steps::stored::bucket;
use serde_json::{Value, json};

use crate::databases::shop::{Gates, failure, result};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::Database;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::{PATIENCE, eventually, poll};

thread_local! {
    /// A port of the fixture to another language, which this test's deployments take in its place.
    static MODULE: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// A deployment of `guest-examples/fixtures/saga`, whose header describes the payloads. Both of its kinds have three attempts.
/// They may enqueue any kind, and request the gates. The next runner takes the jobs of a killed one.
pub struct Sagas {
    pub here: Hourhand,
    pub store: TestStore,
    pub gates: Gates,
}

impl Sagas {
    pub fn new(store: StoreKind) -> Self {
        Self::on(store.start(), None)
    }

    /// With a database, jobs may write to it.
    pub fn on(store: TestStore, db: Option<&Database>) -> Self {
        let sagas = Self {
            here: Hourhand::patient(&store.url(), &["saga"]),
            store,
            gates: Gates::new(),
        };
        if let Some(module) = MODULE.with_borrow(Clone::clone) {
            fs::copy(module, sagas.here.handlers().join("saga.wasm")).unwrap();
        }
        let database = db.map(Database::settings).unwrap_or_default();
        let settings = format!("[ceiling]\nprivate = ['127.0.0.0/8']\n{database}");
        fs::write(sagas.here.dir.path().join("hourhand.toml"), settings).unwrap();
        sagas.manifest(if db.is_some() {
            "allow.sql.shop = 'write'"
        } else {
            ""
        });
        sagas
    }

    /// Writes the manifest, with these further lines.
    pub fn manifest(&self, lines: &str) {
        let manifest = format!(
            "timeout = '10m'
            retry = {{ attempts = 3, base = '10ms' }}
            retention.completed_count = 'none'
            allow.enqueue = ['*']
            allow.http = ['{}']
            allow.http_limits.timeout = '10m'
            {lines}",
            self.gates.web.url("")
        );
        self.here.manifest("saga", &manifest);
    }

    /// The URL at which a job waits until the test opens the gate of this name.
    pub fn gate(&self, name: &str) -> String {
        self.gates.web.url(&format!("/{name}"))
    }

    #[track_caller]
    pub fn enqueue(&self, jobs: &[Value]) {
        self.here.enqueue_all(jobs);
    }

    /// The stored steps of a run that has not completed.
    pub fn steps(&self, id: &str) -> Vec<Step> {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let (store, id) = (
                self.store.open(),
                hourhand_core::names::JobId::new(id).unwrap(),
            );
            let Some(view) = store.find(None, &id).await.unwrap().pop() else {
                return Vec::new();
            };
            let run = hourhand_store::run::StoredWorkflowRun::of(&*store, &view.job);
            run.await.unwrap().steps
        })
    }

    /// Waits until the run is parked at its step of this number, from 1. Returns that step.
    #[track_caller]
    pub fn parked(&self, id: &str, number: usize) -> Step {
        eventually(&format!("{id} is parked at step {number}"), || {
            self.steps(id)
                .into_iter()
                .nth(number - 1)
                .filter(|step| step.ended_ms.is_none())
        })
    }

    /// Waits until the job has ended, in any state.
    #[track_caller]
    pub fn ended(&self, id: &str) -> Value {
        eventually(&format!("{id} ends"), || {
            Some(self.here.job(id)).filter(|job| !job["finished_at"].is_null())
        })
    }

    /// Waits until the queue `saga` has at least so many jobs, and all have ended. Returns them by id.
    #[track_caller]
    pub fn all_ended(&self, count: usize) -> BTreeMap<String, Value> {
        let (list, mut open) = (|| self.here.all_jobs(&["--queue", "saga"]), None);
        let jobs = poll(small_or_full(PATIENCE, PATIENCE * 4), || {
            let jobs = list();
            open = jobs
                .iter()
                .find(|job| job["finished_at"].is_null())
                .cloned();
            // A list is no snapshot: a job that changes its state meanwhile can be missing in it.
            (open.is_none() && jobs.len() >= count && jobs == list()).then_some(jobs)
        });
        let Some(jobs) = jobs else {
            panic!("{count} jobs have not ended: {:#}", json!(open))
        };
        jobs.into_iter()
            .map(|job| (job["id"].as_str().unwrap().to_owned(), job))
            .collect()
    }

    /// Asserts that the store has no steps and no events.
    #[track_caller]
    pub fn assert_nothing_stays(&self) {
        let (runtime, store) = (tokio::runtime::Runtime::new().unwrap(), self.store.open());
        let page = runtime.block_on(store.state_page(&bucket(), None)).unwrap();
        assert!(page.items.is_empty(), "{page:?}");
    }

    /// Waits for the result of a job that must complete.
    #[track_caller]
    pub fn result(&self, id: &str) -> Value {
        result(&self.ended(id))
    }

    /// Waits for the message of a job that must become a dead letter.
    #[track_caller]
    pub fn failure(&self, id: &str) -> String {
        failure(&self.ended(id)).to_owned()
    }
}

/// The job of a run with these actions.
pub fn saga(id: &str, actions: impl Into<Value>) -> Value {
    json!({"kind": "saga", "id": id, "payload": actions.into()})
}

/// The job of an event. Its id is `TO@NAME`.
pub fn event(to: &str, name: &str, payload: impl Into<Value>) -> Value {
    json!({"kind": "saga", "to": to, "event": name, "payload": payload.into()})
}

/// The job of an event whose id is also its value.
pub fn event_with_id(to: &str, name: &str, id: &str) -> Value {
    json!({"kind": "saga", "to": to, "event": name, "event_id": id, "payload": id})
}
