//! Runs the steps: calls the store, reads its data, and lets the model compare.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::JobState;
use hourhand_harness::seeds::SEED_VARIABLE;
use hourhand_store::{BatchQuery, BatchSnapshot, JobListQuery, JobRef, Lane, Store};

use super::actors::{FeatureMix, SimulatedActors};
use super::coverage::{RuleCoverage, StoreRule};
use super::generate::next_op;
use super::ops::{StoreOp, perform};
use super::queries;
use super::state::{JobKey, StepObservation, StoreModel};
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

/// One namespace, opened several times as by several processes, and its model.
struct NamespaceUnderTest<S> {
    namespace: &'static str,
    handles: Vec<S>,
    model: StoreModel,
    actors: SimulatedActors,
}

/// A store in a run.
pub(super) struct ModelRun<'a, B: Fixture> {
    fixture: &'a B,
    seed: u64,
    /// The fixture's own namespace, which is also audited from inside, and another one in the same store.
    namespaces: [NamespaceUnderTest<B::Store>; 2],
    recent_steps: VecDeque<String>,
}

impl<'a, B: Fixture> ModelRun<'a, B> {
    pub(super) async fn new(fixture: &'a B, seed: u64, mix: FeatureMix) -> Self {
        let mut namespaces = Vec::new();
        for namespace in [fixture::NAMESPACE, "beside"] {
            let handles = vec![fixture.open(namespace).await, fixture.open(namespace).await];
            namespaces.push(NamespaceUnderTest {
                namespace,
                handles,
                model: StoreModel::default(),
                actors: SimulatedActors::new(mix),
            });
        }
        let namespaces = namespaces
            .try_into()
            .unwrap_or_else(|_| unreachable!("there are two"));
        Self {
            fixture,
            seed,
            namespaces,
            recent_steps: VecDeque::new(),
        }
    }

    /// One step, checked.
    pub(super) async fn step(&mut self, step: u64) {
        let mut result = self.try_step(step).await;
        if result.is_ok() && step % COMPARE_ALL_EVERY == COMPARE_ALL_EVERY - 1 {
            result = self.compare_all(step).await.context("a look at everything");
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
        let at = usize::from(random.once_in(8));
        let handle = random.below(self.namespaces[at].handles.len());
        let before = self.namespaces[at].handles[handle].counts().await?.now_ms;
        let NamespaceUnderTest { model, actors, .. } = &mut self.namespaces[at];
        let op = next_op(&mut random, model, actors, before);
        // A command opens the store for one step, and knows nothing of the steps before.
        let is_command = actors.uses_all_features && !op.needs_runner() && random.once_in(3);
        let by = if is_command {
            "command".to_owned()
        } else {
            handle.to_string()
        };
        self.log_step(&format!("{step}.{at}.{by} at {before}: {op:?}"));
        if let StoreOp::StepClock(_) | StoreOp::PassTime(_) = op {
            return self.move_clock(&op, at, before).await;
        }
        let tested = &mut self.namespaces[at];
        let command = if is_command {
            Some(self.fixture.open(tested.namespace).await)
        } else {
            None
        };
        let store = command.as_ref().unwrap_or(&tested.handles[handle]);
        // On SQLite, a heartbeat in the other namespace also deletes the idle batches of this one.
        if tested.actors.uses_all_features && tested.model.has_old_batch(TimeWindow::exact(before))
        {
            let batches = all_batches(store).await?;
            tested
                .model
                .check_batches(&batches, TimeWindow::exact(before))?;
        }
        let reply = perform(store, &op).await?;
        tested.actors.remember(&op, &reply, &tested.model);
        // The store corrects its clock at the beginning of the step.
        let clock_correction_ms = self.fixture.clock_correction_ms().await;
        self.namespaces
            .iter_mut()
            .for_each(|tested| tested.model.correct_clock(clock_correction_ms));
        let tested = &mut self.namespaces[at];
        let store = &tested.handles[handle];
        let mut observed = observe_step(store, &tested.model, &op, reply).await?;
        if tested.actors.uses_all_features {
            observed.batches = all_batches(store).await?;
        }
        let counts = store.counts().await?;
        let recent_steps = format!("    at {}: {:?}", counts.now_ms, observed.reply);
        let lo =
            before.saturating_add_signed(clock_correction_ms) - u64::from(clock_correction_ms != 0);
        let window = TimeWindow {
            lo,
            hi: counts.now_ms,
        };
        self.log_step(&recent_steps);
        let model = &mut self.namespaces[at].model;
        model.step(&op, &observed, window)?;
        model.check_counts(&counts).context("the counts")
    }

    /// Changes the clocks of the store's machine, and the model's with them.
    async fn move_clock(&mut self, op: &StoreOp, at: usize, before: u64) -> Result<()> {
        let moved_ms = match op {
            StoreOp::StepClock(ms) if self.fixture.step_clock(*ms).await => 0,
            StoreOp::PassTime(ms) if self.fixture.pass_time(*ms).await => *ms,
            _ => return Ok(()),
        };
        let after = self.namespaces[at].handles[0].counts().await?.now_ms;
        let expected = before + moved_ms;
        let near = (expected..expected + CLOCK_SLACK_MS).contains(&after);
        ensure!(
            near,
            "the store's clock went from {before} to {after}, expected {expected}"
        );
        Ok(())
    }

    /// Compares everything, through one of the open stores.
    async fn compare_all(&mut self, step: u64) -> Result<()> {
        for tested in &mut self.namespaces {
            let store = &tested.handles[(step as usize / 8) % tested.handles.len()];
            let before = store.counts().await?.now_ms;
            let query = JobListQuery {
                limit: [7, 50, 1_000][step as usize % 3],
                ..JobListQuery::default()
            };
            let views = list_all(store, &query).await;
            let counts = store.counts().await?;
            tested.model.check_counts(&counts)?;
            tested.model.check_list(
                &query,
                &views,
                TimeWindow {
                    lo: before,
                    hi: counts.now_ms,
                },
            )?;
            tested.model.check_leases(&leases(store).await)?;
            tested
                .model
                .check_buckets(&store.buckets(None).await?.items)?;
            tested.model.check_lanes(&store.lanes().await?)?;
            tested.model.check_registered(&store.sessions().await?)?;
            let with_logs = tested
                .model
                .jobs
                .iter()
                .filter(|(_, job)| !job.logs.is_empty());
            for key in with_logs
                .map(|(key, _)| key.clone())
                .take(5)
                .collect::<Vec<_>>()
            {
                let job = JobRef {
                    queue: key.0.clone(),
                    id: key.1.clone(),
                };
                tested.model.check_logs(&key, &store.logs(&job).await?)?;
            }
        }
        let wrong = self.fixture.audit().await;
        ensure!(wrong.is_empty(), "inside: {wrong:#?}");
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
    reply: super::ops::StoreReply,
) -> Result<StepObservation> {
    let mut views = BTreeMap::new();
    for key in model.affected_jobs(op, &reply) {
        let mut found = store.find(Some(&key.0), &key.1).await?;
        ensure!(found.len() < 2, "two jobs have one id: {found:?}");
        views.insert(key, found.pop());
    }
    for (queue, id) in model.contested_ids(op) {
        let old = model.jobs.get(&(queue.clone(), id.clone()));
        let found = match old
            .and_then(|old| old.record)
            .filter(|_| op.new_ids().len() == 1)
        {
            Some(record) => {
                store
                    .find(Some(&queue), &fixture::id(&format!("{id}~{record}")))
                    .await?
            }
            None => {
                list_all(
                    store,
                    &JobListQuery {
                        queue: Some(queue.clone()),
                        limit: queries::INDEX_LIMIT,
                        ..JobListQuery::default()
                    },
                )
                .await
            }
        };
        let renamed = found
            .into_iter()
            .filter(|view| view.job.id.as_str().starts_with(&format!("{id}~")));
        views.extend(renamed.map(|view| ((queue.clone(), view.job.id.clone()), Some(view))));
    }
    let mut indexes = HashMap::new();
    for (lane, state) in model.affected_indexes(op) {
        let remaining = list_finished(store, &lane, state).await;
        indexes.insert((lane, state), remaining);
    }
    let mut with_logs = BTreeSet::new();
    for key in indexes.values().flatten() {
        let job = JobRef {
            queue: key.0.clone(),
            id: key.1.clone(),
        };
        let is_new = model
            .jobs
            .get(key)
            .is_none_or(|job| job.finished().is_none());
        if is_new && !store.logs(&job).await?.is_empty() {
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

/// The jobs of a finished index.
async fn list_finished(store: &dyn Store, lane: &Lane, state: JobState) -> BTreeSet<JobKey> {
    let query = JobListQuery {
        queue: Some(lane.queue.clone()),
        kind: Some(lane.kind.clone()),
        states: vec![state],
        limit: queries::INDEX_LIMIT,
        ..JobListQuery::default()
    };
    list_all(store, &query)
        .await
        .into_iter()
        .map(|view| (view.job.queue, view.job.id))
        .collect()
}

async fn all_batches(store: &dyn Store) -> Result<Vec<BatchSnapshot>> {
    let query = BatchQuery {
        limit: 1_000,
        ..BatchQuery::default()
    };
    Ok(store.batches(&query).await?.items)
}
