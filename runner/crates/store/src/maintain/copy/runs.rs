//! Ties the stored steps of a run to its job, so that the target has both from the same store.

use std::collections::HashMap;

use hourhand_core::job::State;
use hourhand_core::steps::stored::BUCKET;

use super::{Plan, Step, Thing};

impl Step {
    /// The run's key, if this is a job or an entry of a run.
    pub(super) fn run(&self) -> Option<&str> {
        match self.thing() {
            Thing::Job(job) => Some(&job.run.0),
            Thing::State(it) if it.bucket.as_str() == BUCKET => {
                it.entry.key.split(['/', '@']).next()
            }
            _ => None,
        }
    }
}

impl Plan {
    /// Decides the pages of a run as its job is decided. An event that only one store has received is kept.
    pub(super) fn runs_follow_jobs(&mut self) {
        // Of each run whose job the target gets: whether that has completed.
        let mut runs: HashMap<String, Option<bool>> = HashMap::new();
        for step in self.steps.values() {
            let Thing::Job(job) = step.thing() else {
                continue;
            };
            let comes = runs.entry(job.run.0.clone()).or_default();
            if step.takes && step.source.is_some() {
                *comes = Some(job.end.is_some_and(|end| end.state == State::Completed));
            }
        }
        for step in self.steps.values_mut() {
            let Thing::State(state) = step.thing() else {
                continue;
            };
            let Some(comes) = step.run().and_then(|run| runs.get(run)) else {
                continue;
            };
            if !state.entry.key.contains('@') || step.source.is_some() == comes.is_some() {
                step.settle(comes.is_some() && step.differs());
            }
            step.is_after_job = *comes == Some(true);
        }
    }
}
