//! Chooses the version that runs a job, for directories, releases, canaries and runs. No IO, no clock.

use std::sync::Arc;

use hourhand_core::names::{JobId, Name};

use crate::canary::{CanariesRecord, CanarySide, CanaryState, CanaryVersions};
use crate::manifest::RecordingMode;
use crate::which_serves::ServingVersionSource;
use crate::{Handler, KindHandlerVersions};

#[cfg(test)]
mod tests;

/// The role of a job in a run of a handler with steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobWorkflowRole {
    /// It has stored no step. Only a handler with steps makes a run of it.
    New,
    /// It is a run that has stored a step.
    OpenRun,
    /// It delivers an event to a run, and starts no handler.
    Event,
}

/// The version that runs a job.
#[derive(Debug, Clone)]
pub struct HandlerVersionRoute {
    /// The handler that runs the job.
    pub handler: Arc<Handler>,
    /// The stable version, under whose limits the job was claimed.
    pub stable: Arc<Handler>,
    /// Whether a canary tries its candidate on the job. A failure is then retried on the stable version.
    pub is_trial: bool,
    /// Where a canary counts the attempt.
    pub canary_counter: Option<CanaryCounterKey>,
    /// The candidate that replays the attempt afterwards, without side effects.
    pub shadow: Option<(CanaryVersions, Arc<Handler>)>,
}

/// Identifies the counters of the stable version or the candidate in one step of a canary.
#[derive(Debug, Clone)]
pub struct CanaryCounterKey {
    /// The kind that the canary has, which for a pattern is not that of the job.
    pub kind: Name,
    /// The name of its counts.
    pub name: String,
    /// When the step began.
    pub since_ms: u64,
}

/// The job is an open run, and no version has steps. Any version would restart it from the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoVersionWithSteps;

/// Replaces the `chosen` version if the job is an open run, and that version has no steps.
///
/// # Errors
/// When the job must wait.
pub fn route_by_steps(
    versions: &KindHandlerVersions,
    chosen: HandlerVersionRoute,
    role: JobWorkflowRole,
) -> Result<HandlerVersionRoute, NoVersionWithSteps> {
    if role != JobWorkflowRole::OpenRun || chosen.handler.has_steps {
        return Ok(chosen);
    }

    let with_steps = if versions.stable.has_steps {
        &versions.stable
    } else {
        versions
            .last_with_steps
            .as_ref()
            .ok_or(NoVersionWithSteps)?
    };
    Ok(HandlerVersionRoute::direct_to(with_steps, versions))
}

/// Chooses between the stable version and the candidate, for a job and its attempt, from 1.
pub fn route_by_canary(
    versions: &KindHandlerVersions,
    canaries: &CanariesRecord,
    id: &JobId,
    attempt: u32,
) -> HandlerVersionRoute {
    let to_stable = HandlerVersionRoute::direct_to(&versions.stable, versions);
    let Some(candidate) = &versions.candidate else {
        return to_stable;
    };
    let Some(canary) = canaries.find(&candidate.trial.kinds, &candidate.trial.versions) else {
        return to_stable;
    };

    match canary.state {
        // The second attempt shows whether the stable version does any better.
        CanaryState::Running if attempt <= 2 => {
            let is_in_share = canary.is_job_in_share(id);
            let side = if is_in_share {
                CanarySide::Candidate
            } else {
                CanarySide::Stable
            };
            let canary_counter = Some(CanaryCounterKey {
                kind: versions.stable.kind.clone(),
                name: canary.counter_name(side),
                since_ms: canary.since_ms,
            });

            // A job that has failed gets the version that is known to work.
            if is_in_share && attempt == 1 {
                HandlerVersionRoute {
                    is_trial: true,
                    canary_counter,
                    ..HandlerVersionRoute::direct_to(&candidate.handler, versions)
                }
            } else {
                HandlerVersionRoute {
                    canary_counter,
                    ..to_stable
                }
            }
        }
        CanaryState::Shadow => HandlerVersionRoute {
            shadow: Some((canary.versions.clone(), Arc::clone(&candidate.handler))),
            ..to_stable
        },
        // The release in which the candidate is stable is about to serve. A directory has applied
        // the promotion already, or never will.
        CanaryState::Promoted if versions.source == ServingVersionSource::Release => {
            HandlerVersionRoute::direct_to(&candidate.handler, versions)
        }
        CanaryState::Running | CanaryState::Aborted | CanaryState::Promoted => to_stable,
    }
}

impl HandlerVersionRoute {
    /// A route without a canary.
    pub fn direct_to(handler: &Arc<Handler>, versions: &KindHandlerVersions) -> Self {
        Self {
            handler: Arc::clone(handler),
            stable: Arc::clone(&versions.stable),
            is_trial: false,
            canary_counter: None,
            shadow: None,
        }
    }

    /// Whether the manifest or a shadow needs a journal of the attempt.
    pub fn needs_journal(&self) -> bool {
        self.shadow.is_some() || self.handler.record != RecordingMode::Off
    }
}
