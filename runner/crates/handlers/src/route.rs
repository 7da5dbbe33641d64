//! Chooses the version that runs a job, for directories, releases, canaries and runs. No IO, no clock.

use std::sync::Arc;

use hourhand_core::names::{JobId, Name};

use crate::canary::{Canaries, State, Versions};
use crate::which_serves::Source;
use crate::{Handler, KindVersions};

#[cfg(test)]
mod tests;

/// The facts about a job that decide its version.
#[derive(Debug, Clone, Copy)]
pub struct JobToRoute<'a> {
    /// Its id.
    pub id: &'a JobId,
    /// Its attempt, from 1.
    pub attempt: u32,
    /// Its part in a run.
    pub stage: Stage,
    /// Whether a live runner without support for steps takes jobs of its queue.
    pub meets_old_runner: bool,
}

/// The part of a job in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It has stored no step. Only a handler with steps makes a run of it.
    New,
    /// It is a run that has stored a step.
    OpenRun,
    /// It delivers an event to a run, and starts no handler.
    Event,
}

/// The version that runs a job.
#[derive(Debug, Clone)]
pub struct Route {
    /// The handler that runs the job.
    pub handler: Arc<Handler>,
    /// The stable version, under whose limits the job was claimed.
    pub stable: Arc<Handler>,
    /// Whether a canary tries its candidate on the job. A failure is then retried on the stable version.
    pub is_trial: bool,
    /// Where a canary counts the attempt.
    pub counted_as: Option<CountedAs>,
    /// The candidate that replays the attempt afterwards, without side effects.
    pub shadow: Option<(Versions, Arc<Handler>)>,
}

/// Identifies the counters of the stable version or the candidate in one step of a canary.
#[derive(Debug, Clone)]
pub struct CountedAs {
    /// The kind that the canary has, which for a pattern is not that of the job.
    pub kind: Name,
    /// The name of its counts.
    pub name: String,
    /// When the step began.
    pub since_ms: u64,
}

/// Why no version may run a job now. Both would start a run again from its top.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// The job would become a run, which a runner without support for steps could claim later.
    OldRunner,
    /// The job is an open run, and no version has steps.
    NoVersionWithSteps,
}

/// Chooses among the versions of a job's kind.
///
/// # Errors
/// The reason why the job must wait.
pub fn route(
    versions: &KindVersions,
    canaries: &Canaries,
    job: &JobToRoute<'_>,
) -> Result<Route, Wait> {
    let chosen = by_canary(versions, canaries, job);
    let has_steps = chosen.handler.steps;

    match job.stage {
        Stage::New if has_steps && job.meets_old_runner => Err(Wait::OldRunner),
        Stage::OpenRun if !has_steps => {
            let with_steps = if versions.stable.steps {
                Some(&versions.stable)
            } else {
                versions.last_with_steps.as_ref()
            };
            let with_steps = with_steps.ok_or(Wait::NoVersionWithSteps)?;
            Ok(Route::to(with_steps, versions))
        }
        Stage::New | Stage::OpenRun | Stage::Event => Ok(chosen),
    }
}

fn by_canary(versions: &KindVersions, canaries: &Canaries, job: &JobToRoute<'_>) -> Route {
    let to_stable = Route::to(&versions.stable, versions);
    let Some(candidate) = &versions.candidate else {
        return to_stable;
    };
    let Some(canary) = canaries.of(&candidate.trial.kinds, &candidate.trial.versions) else {
        return to_stable;
    };

    match canary.state {
        // The second attempt shows whether the stable version does any better.
        State::Running if job.attempt <= 2 => {
            let is_in_share = canary.has(job.id);
            let counted_as = Some(CountedAs {
                kind: versions.stable.kind.clone(),
                name: canary.counted_as(is_in_share),
                since_ms: canary.since_ms,
            });

            // A job that has failed gets the version that is known to work.
            if is_in_share && job.attempt == 1 {
                Route {
                    is_trial: true,
                    counted_as,
                    ..Route::to(&candidate.handler, versions)
                }
            } else {
                Route {
                    counted_as,
                    ..to_stable
                }
            }
        }
        State::Shadow => Route {
            shadow: Some((canary.versions.clone(), Arc::clone(&candidate.handler))),
            ..to_stable
        },
        // The release in which the candidate is stable is about to serve. A directory has applied
        // the promotion already, or never will.
        State::Promoted if versions.source == Source::Release => {
            Route::to(&candidate.handler, versions)
        }
        State::Running | State::Aborted | State::Promoted => to_stable,
    }
}

impl Route {
    /// A route without a canary.
    fn to(handler: &Arc<Handler>, versions: &KindVersions) -> Self {
        Self {
            handler: Arc::clone(handler),
            stable: Arc::clone(&versions.stable),
            is_trial: false,
            counted_as: None,
            shadow: None,
        }
    }
}
