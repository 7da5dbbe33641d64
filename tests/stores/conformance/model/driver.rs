//! Runs the steps: calls the store, reads its data, and lets the model compare.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use anyhow::{Context, Result, ensure};
use hourhand_core::job::JobState;
use hourhand_harness::seeds::SEED_VARIABLE;
use hourhand_store::{BatchQuery, BatchSnapshot, JobListQuery, JobRef, Lane, Store};

use super::actors::{Actors, Mix};
use super::generate::next;
use super::hits::{Hits, Rule};
use super::look;
use super::ops::{Op, perform};
use super::state::{Key, Model, Seen};
use super::window::Window;
use crate::fixture::{self, Fixture, leases, list_all};
use crate::random::Random;

/// Steps between two complete comparisons.
const LOOK_EVERY: u64 = 40;
/// How long a change of the clock may take, in milliseconds: less than the smallest change.
const CLOCK_SLACK_MS: u64 = 50_000;
/// Steps that a failure prints.
const TOLD: usize = 30;
/// Characters of each step that it prints.
const TOLD_CHARACTERS: usize = 4_000;

/// One namespace, opened several times as by several processes, and its model.
struct Side<S> {
    namespace: &'static str,
    handles: Vec<S>,
    model: Model,
    actors: Actors,
}

/// A store in a run.
pub(super) struct World<'a, B: Fixture> {
    fixture: &'a B,
    seed: u64,
    /// The fixture's own namespace, which is also audited from inside, and another one in the same store.
    sides: [Side<B::S>; 2],
    told: VecDeque<String>,
}

impl<'a, B: Fixture> World<'a, B> {
    pub(super) async fn new(fixture: &'a B, seed: u64, mix: Mix) -> Self {
        let mut sides = Vec::new();
        for namespace in [fixture::NAMESPACE, "beside"] {
            let handles = vec![fixture.open(namespace).await, fixture.open(namespace).await];
            sides.push(Side {
                namespace,
                handles,
                model: Model::default(),
                actors: Actors::new(mix),
            });
        }
        let sides = sides
            .try_into()
            .unwrap_or_else(|_| unreachable!("there are two"));
        Self {
            fixture,
            seed,
            sides,
            told: VecDeque::new(),
        }
    }

    /// One step, checked.
    pub(super) async fn step(&mut self, step: u64) {
        let mut result = self.try_step(step).await;
        if result.is_ok() && step % LOOK_EVERY == LOOK_EVERY - 1 {
            result = self.look(step).await.context("a look at everything");
        }
        if let Err(error) = result {
            self.fail(step, &error);
        }
    }

    /// The last comparison.
    pub(super) async fn end(&mut self) {
        if let Err(error) = self.look(0).await {
            self.fail(u64::MAX, &error);
        }
    }

    /// How often each rule has decided something.
    pub(super) fn hits(&self) -> Vec<(Rule, u64)> {
        Hits::sum(&[&self.sides[0].model.hits, &self.sides[1].model.hits])
    }

    fn fail(&self, step: u64, error: &anyhow::Error) -> ! {
        let steps: Vec<&str> = self.told.iter().map(String::as_str).collect();
        panic!(
            "{SEED_VARIABLE}={}, step {step}: {error:#}\nthe last steps:\n{}\n{SEED_VARIABLE}={}, step {step}: {error:#}",
            self.seed,
            steps.join("\n"),
            self.seed
        );
    }

    fn tell(&mut self, text: &str) {
        self.told
            .push_back(text.chars().take(TOLD_CHARACTERS).collect());
        if self.told.len() > TOLD {
            self.told.pop_front();
        }
    }

    async fn try_step(&mut self, step: u64) -> Result<()> {
        let mut random = Random::of(self.seed, step);
        let at = usize::from(random.once_in(8));
        let handle = random.below(self.sides[at].handles.len());
        let before = self.sides[at].handles[handle].counts().await?.now_ms;
        let Side { model, actors, .. } = &mut self.sides[at];
        let op = next(&mut random, model, actors, before);
        // A command opens the store for one step, and knows nothing of the steps before.
        let is_command = actors.is_crossed && !op.needs_runner() && random.once_in(3);
        let by = if is_command {
            "command".to_owned()
        } else {
            handle.to_string()
        };
        self.tell(&format!("{step}.{at}.{by} at {before}: {op:?}"));
        if let Op::StepClock(_) | Op::PassTime(_) = op {
            return self.move_clock(&op, at, before).await;
        }
        let side = &mut self.sides[at];
        let command = if is_command {
            Some(self.fixture.open(side.namespace).await)
        } else {
            None
        };
        let store = command.as_ref().unwrap_or(&side.handles[handle]);
        // On SQLite, a heartbeat in the other namespace also deletes the idle batches of this one.
        if side.actors.is_crossed && side.model.has_old_batch(Window::exact(before)) {
            let batches = all_batches(store).await?;
            side.model.check_batches(&batches, Window::exact(before))?;
        }
        let answer = perform(store, &op).await?;
        side.actors.remember(&op, &answer, &side.model);
        // The store corrects its clock at the beginning of the step.
        let corrected_ms = self.fixture.corrected_ms().await;
        self.sides
            .iter_mut()
            .for_each(|side| side.model.correct(corrected_ms));
        let side = &mut self.sides[at];
        let store = &side.handles[handle];
        let mut seen = look_after(store, &side.model, &op, answer).await?;
        if side.actors.is_crossed {
            seen.batches = all_batches(store).await?;
        }
        let counts = store.counts().await?;
        let told = format!("    at {}: {:?}", counts.now_ms, seen.answer);
        let lo = before.saturating_add_signed(corrected_ms) - u64::from(corrected_ms != 0);
        let window = Window {
            lo,
            hi: counts.now_ms,
        };
        self.tell(&told);
        let model = &mut self.sides[at].model;
        model.step(&op, &seen, window)?;
        model.counts(&counts).context("the counts")
    }

    /// Changes the clocks of the store's machine, and the model's with them.
    async fn move_clock(&mut self, op: &Op, at: usize, before: u64) -> Result<()> {
        let moved_ms = match op {
            Op::StepClock(ms) if self.fixture.step_clock(*ms).await => 0,
            Op::PassTime(ms) if self.fixture.pass_time(*ms).await => *ms,
            _ => return Ok(()),
        };
        let after = self.sides[at].handles[0].counts().await?.now_ms;
        let expected = before + moved_ms;
        let near = (expected..expected + CLOCK_SLACK_MS).contains(&after);
        ensure!(
            near,
            "the store's clock went from {before} to {after}, expected {expected}"
        );
        Ok(())
    }

    /// Compares everything, through one of the open stores.
    async fn look(&mut self, step: u64) -> Result<()> {
        for side in &mut self.sides {
            let store = &side.handles[(step as usize / 8) % side.handles.len()];
            let before = store.counts().await?.now_ms;
            let query = JobListQuery {
                limit: [7, 50, 1_000][step as usize % 3],
                ..JobListQuery::default()
            };
            let views = list_all(store, &query).await;
            let counts = store.counts().await?;
            side.model.counts(&counts)?;
            side.model.list(
                &query,
                &views,
                Window {
                    lo: before,
                    hi: counts.now_ms,
                },
            )?;
            side.model.check_leases(&leases(store).await)?;
            side.model
                .check_buckets(&store.buckets(None).await?.items)?;
            side.model.check_lanes(&store.lanes().await?)?;
            side.model.check_registered(&store.sessions().await?)?;
            let logged = side
                .model
                .jobs
                .iter()
                .filter(|(_, job)| !job.logs.is_empty());
            for key in logged
                .map(|(key, _)| key.clone())
                .take(5)
                .collect::<Vec<_>>()
            {
                let job = JobRef {
                    queue: key.0.clone(),
                    id: key.1.clone(),
                };
                side.model.logs(&key, &store.logs(&job).await?)?;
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
async fn look_after(
    store: &dyn Store,
    model: &Model,
    op: &Op,
    answer: super::ops::Answer,
) -> Result<Seen> {
    let mut views = BTreeMap::new();
    for key in model.touched(op, &answer) {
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
                        limit: look::INDEX_LIMIT,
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
    let mut kept = HashMap::new();
    for (lane, state) in model.watched(op) {
        let left = index(store, &lane, state).await;
        kept.insert((lane, state), left);
    }
    let mut logged = BTreeSet::new();
    for key in kept.values().flatten() {
        let job = JobRef {
            queue: key.0.clone(),
            id: key.1.clone(),
        };
        let is_new = model
            .jobs
            .get(key)
            .is_none_or(|job| job.finished().is_none());
        if is_new && !store.logs(&job).await?.is_empty() {
            logged.insert(key.clone());
        }
    }
    Ok(Seen {
        answer,
        views,
        kept,
        logged,
        batches: Vec::new(),
    })
}

/// The jobs of a finished index.
async fn index(store: &dyn Store, lane: &Lane, state: JobState) -> BTreeSet<Key> {
    let query = JobListQuery {
        queue: Some(lane.queue.clone()),
        kind: Some(lane.kind.clone()),
        states: vec![state],
        limit: look::INDEX_LIMIT,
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
