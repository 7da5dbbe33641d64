//! Runs the steps: calls the store, reads its data, and lets the model compare.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{JobState, JobView};
use hourhand_harness::seeds::SEED_VARIABLE;
use hourhand_store::{
    BatchQuery, BatchSnapshot, CountJobs, JobListQuery, Lane, RepairStore, Store,
};

use super::actors::{FeatureMix, SimulatedActors};
use super::coverage::{RuleCoverage, StoreRule};
use super::generate::next_op;
use super::ops::{StoreOp, StoreReply, perform};
use super::state::{JobKey, StepObservation, StoreModel, key_of_job, to_job_ref};
use super::window::TimeWindow;
use crate::fixture::{self, Fixture, leases, list_all};
use crate::random::XorshiftRng;

/// Steps between two complete comparisons.
const COMPARE_ALL_EVERY: u64 = 40;
/// How long a change of the clock may take, in milliseconds: less than the smallest change.
const CLOCK_SLACK_MS: u64 = 50_000;
/// Steps that a failure prints.
const LOGGED_STEPS: usize = 30;
/// Characters of each step that it prints.
const LOGGED_CHARACTERS: usize = 4_000;
/// Jobs in one page, when a whole queue or index is listed.
const PAGE_LIMIT: usize = 1_000;
/// How many jobs have their logs checked in a complete comparison.
const LOGS_COMPARED: usize = 5;

/// One namespace, opened several times as by several processes, and its model.
struct NamespaceUnderTest<S> {
    namespace: &'static str,
    handles: Vec<S>,
    model: StoreModel,
    actors: SimulatedActors,
}

impl<S: Store> NamespaceUnderTest<S> {
    async fn open(
        fixture: &impl Fixture<Store = S>,
        namespace: &'static str,
        mix: FeatureMix,
    ) -> Self {
        let handles = vec![fixture.open(namespace).await, fixture.open(namespace).await];

        Self {
            namespace,
            handles,
            model: StoreModel::default(),
            actors: SimulatedActors::new(mix),
        }
    }

    /// Compares all data with the model. `step` varies the handle and the page size.
    async fn compare_all(&mut self, step: usize) -> Result<()> {
        let store = &self.handles[(step / 8) % self.handles.len()];
        let model = &mut self.model;
        let query = JobListQuery {
            limit: [7, 50, 1_000][step % 3],
            ..JobListQuery::default()
        };

        let before_ms = store.counts().await?.now_ms;
        let views = list_all(store, &query).await;
        let counts = store.counts().await?;
        let window = TimeWindow {
            lo: before_ms,
            hi: counts.now_ms,
        };

        model.check_counts(&counts)?;
        model.check_list(&query, &views, window)?;
        model.check_leases(&leases(store).await)?;
        model.check_buckets(&store.buckets(None).await?.items)?;
        model.check_lanes(&store.lanes().await?)?;
        model.check_registered(&store.sessions().await?)?;

        let with_logs = model.jobs.iter().filter(|(_, job)| !job.logs.is_empty());
        for (key, _) in with_logs.take(LOGS_COMPARED) {
            let logs = store.logs(&to_job_ref(key)).await?;
            model.check_logs(key, &logs)?;
        }
        Ok(())
    }
}

/// One run of random steps, on a store and on its model.
pub(super) struct ModelRun<'a, B: Fixture> {
    fixture: &'a B,
    seed: u64,
    /// The fixture's own namespace, which is also audited from inside, and another one in the same store.
    namespaces: [NamespaceUnderTest<B::Store>; 2],
    recent_steps: VecDeque<String>,
}

impl<'a, B: Fixture> ModelRun<'a, B> {
    pub(super) async fn new(fixture: &'a B, seed: u64, mix: FeatureMix) -> Self {
        let namespaces = [
            NamespaceUnderTest::open(fixture, fixture::NAMESPACE, mix).await,
            NamespaceUnderTest::open(fixture, "beside", mix).await,
        ];

        Self {
            fixture,
            seed,
            namespaces,
            recent_steps: VecDeque::new(),
        }
    }

    /// Takes one step, and panics if the store and the model disagree.
    pub(super) async fn step(&mut self, step: u64) {
        let mut result = self.try_step(step).await;
        if result.is_ok() && step % COMPARE_ALL_EVERY == COMPARE_ALL_EVERY - 1 {
            result = self
                .compare_all(step)
                .await
                .context("the complete comparison");
        }

        if let Err(error) = result {
            self.fail(step, &error);
        }
    }

    /// The last comparison.
    pub(super) async fn end(&mut self) {
        if let Err(error) = self.compare_all(0).await {
            self.fail(u64::MAX, &error);
        }
    }

    /// How often each rule has decided something.
    pub(super) fn coverage(&self) -> Vec<(StoreRule, u64)> {
        RuleCoverage::sum(&[
            &self.namespaces[0].model.coverage,
            &self.namespaces[1].model.coverage,
        ])
    }

    pub(super) fn has_covered_all_rules(&self) -> bool {
        self.coverage().iter().all(|(_, count)| *count > 0)
    }

    fn fail(&self, step: u64, error: &anyhow::Error) -> ! {
        let steps: Vec<&str> = self.recent_steps.iter().map(String::as_str).collect();
        panic!(
            "{SEED_VARIABLE}={}, step {step}: {error:#}\nthe last steps:\n{}\n{SEED_VARIABLE}={}, step {step}: {error:#}",
            self.seed,
            steps.join("\n"),
            self.seed
        );
    }

    fn log_step(&mut self, text: &str) {
        self.recent_steps
            .push_back(text.chars().take(LOGGED_CHARACTERS).collect());
        if self.recent_steps.len() > LOGGED_STEPS {
            self.recent_steps.pop_front();
        }
    }

    async fn try_step(&mut self, step: u64) -> Result<()> {
        let mut random = XorshiftRng::for_step(self.seed, step);
        let index = usize::from(random.once_in(8));
        let tested = &mut self.namespaces[index];
        let handle = random.below(tested.handles.len());

        let before_ms = tested.handles[handle].counts().await?.now_ms;
        let op = next_op(&mut random, &tested.model, &mut tested.actors, before_ms);

        // A command opens the store for one step, so it has nothing cached from earlier steps.
        let is_command = tested.actors.uses_all_features && !op.needs_runner() && random.once_in(3);
        let caller = if is_command {
            "command".to_owned()
        } else {
            handle.to_string()
        };
        self.log_step(&format!("{step}.{index}.{caller} at {before_ms}: {op:?}"));

        if let StoreOp::StepClock(_) | StoreOp::PassTime(_) = op {
            return self.move_clock(&op, index, before_ms).await;
        }

        let tested = &mut self.namespaces[index];
        let command = if is_command {
            Some(self.fixture.open(tested.namespace).await)
        } else {
            None
        };
        let store = command.as_ref().unwrap_or(&tested.handles[handle]);

        // On SQLite, a heartbeat in the other namespace also deletes the idle batches of this one.
        let before = TimeWindow::exact(before_ms);
        if tested.actors.uses_all_features && tested.model.has_old_batch(before) {
            let batches = all_batches(store).await?;
            tested.model.check_batches(&batches, before)?;
        }

        let reply = perform(store, &op).await?;
        tested.actors.remember(&op, &reply, &tested.model);
        self.check_step(index, handle, &op, reply, before_ms).await
    }

    /// Applies a step to the model of the namespace at `index`, and compares the result with the store.
    async fn check_step(
        &mut self,
        index: usize,
        handle: usize,
        op: &StoreOp,
        reply: StoreReply,
        before_ms: u64,
    ) -> Result<()> {
        // The store corrects its clock at the beginning of the step.
        let correction_ms = self.fixture.clock_correction_ms().await;
        for tested in &mut self.namespaces {
            tested.model.correct_clock(correction_ms);
        }

        let tested = &self.namespaces[index];
        let store = &tested.handles[handle];
        let mut observed = observe_step(store, &tested.model, op, reply).await?;
        if tested.actors.uses_all_features {
            observed.batches = all_batches(store).await?;
        }
        let counts = store.counts().await?;
        self.log_step(&format!("    at {}: {:?}", counts.now_ms, observed.reply));

        let rounding_ms = u64::from(correction_ms != 0);
        let window = TimeWindow {
            lo: before_ms.saturating_add_signed(correction_ms) - rounding_ms,
            hi: counts.now_ms,
        };

        let model = &mut self.namespaces[index].model;
        model.step(op, &observed, window)?;
        model.check_counts(&counts).context("the counts")
    }

    /// Changes the clocks of the store's machine. The store's time must follow elapsed time, but not the wall clock.
    async fn move_clock(&mut self, op: &StoreOp, index: usize, before: u64) -> Result<()> {
        let moved_ms = match op {
            StoreOp::StepClock(ms) if self.fixture.step_clock(*ms).await => 0,
            StoreOp::PassTime(ms) if self.fixture.pass_time(*ms).await => *ms,
            _ => return Ok(()),
        };

        let after = self.namespaces[index].handles[0].counts().await?.now_ms;
        let expected = before + moved_ms;
        let near = (expected..expected + CLOCK_SLACK_MS).contains(&after);
        ensure!(
            near,
            "the store's clock went from {before} to {after}, expected {expected}"
        );
        Ok(())
    }

    /// Compares both namespaces with their models, and checks the store's own invariants.
    async fn compare_all(&mut self, step: u64) -> Result<()> {
        for tested in &mut self.namespaces {
            tested.compare_all(step as usize).await?;
        }

        let problems = self.fixture.audit().await;
        ensure!(problems.is_empty(), "the audit found {problems:#?}");

        let found = self.fixture.store().doctor(false).await?;
        ensure!(found.is_empty(), "the doctor found {found:#?}");
        Ok(())
    }
}

/// Reads what a step may have changed.
async fn observe_step(
    store: &dyn Store,
    model: &StoreModel,
    op: &StoreOp,
    reply: StoreReply,
) -> Result<StepObservation> {
    let mut views = BTreeMap::new();
    for key in model.affected_jobs(op, &reply) {
        let mut found = store.find(Some(&key.0), &key.1).await?;
        ensure!(found.len() < 2, "two jobs have one id: {found:?}");
        views.insert(key, found.pop());
    }

    for key in model.contested_ids(op) {
        for view in superseded_jobs(store, model, op, &key).await? {
            views.insert(key_of_job(&view.job), Some(view));
        }
    }

    let mut indexes = HashMap::new();
    for (lane, state) in model.affected_indexes(op) {
        let remaining = list_finished(store, &lane, state).await;
        indexes.insert((lane, state), remaining);
    }

    let mut with_logs = BTreeSet::new();
    for key in indexes.values().flatten() {
        let is_new = model
            .jobs
            .get(key)
            .is_none_or(|job| job.finished().is_none());
        if is_new && !store.logs(&to_job_ref(key)).await?.is_empty() {
            with_logs.insert(key.clone());
        }
    }

    Ok(StepObservation {
        reply,
        views,
        indexes,
        with_logs,
        batches: Vec::new(),
    })
}

/// The jobs that have lost this id to a newer job, and are now named `ID~RECORD`.
async fn superseded_jobs(
    store: &dyn Store,
    model: &StoreModel,
    op: &StoreOp,
    key: &JobKey,
) -> Result<Vec<JobView>> {
    let (queue, id) = key;
    let prefix = format!("{id}~");
    let known_record = model.jobs.get(key).and_then(|old| old.record);

    let mut views = match known_record {
        Some(record) if op.new_ids().len() == 1 => {
            let name = fixture::id(&format!("{prefix}{record}"));
            store.find(Some(queue), &name).await?
        }
        _ => {
            let query = JobListQuery {
                queue: Some(queue.clone()),
                limit: PAGE_LIMIT,
                ..JobListQuery::default()
            };
            list_all(store, &query).await
        }
    };

    views.retain(|view| view.job.id.as_str().starts_with(&prefix));
    Ok(views)
}

/// The jobs of a finished index.
async fn list_finished(store: &dyn Store, lane: &Lane, state: JobState) -> BTreeSet<JobKey> {
    let query = JobListQuery {
        queue: Some(lane.queue.clone()),
        kind: Some(lane.kind.clone()),
        states: vec![state],
        limit: PAGE_LIMIT,
        ..JobListQuery::default()
    };

    let views = list_all(store, &query).await;
    views.iter().map(|view| key_of_job(&view.job)).collect()
}

async fn all_batches(store: &dyn Store) -> Result<Vec<BatchSnapshot>> {
    let query = BatchQuery {
        limit: 1_000,
        ..BatchQuery::default()
    };
    Ok(store.batches(&query).await?.items)
}
