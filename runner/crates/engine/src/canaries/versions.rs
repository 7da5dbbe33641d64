//! Which version of its handler runs a job: the stable one, or the candidate of a canary.

use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_handlers::canary::{State, Versions};
use hourhand_handlers::which_serves::Source;
use hourhand_handlers::{Handler, Trial};
use hourhand_store::{CandidateSeen, ClaimedJob};

use super::runs::CountedAs;
use crate::shared::served::Served;

/// Most candidates in a heartbeat.
const CANDIDATES_MAX: usize = 50;

/// The version that runs a job.
pub(crate) struct Version {
    pub(crate) handler: Arc<Handler>,
    /// A failure is retried on the stable version.
    pub(crate) is_trial: bool,
    /// Where a canary counts the run.
    pub(crate) counted_as: Option<CountedAs>,
    /// The candidate that replays the run afterwards, without side effects.
    pub(crate) shadow: Option<(Versions, Arc<Handler>)>,
}

impl From<Arc<Handler>> for Version {
    fn from(handler: Arc<Handler>) -> Self {
        Self {
            handler,
            is_trial: false,
            counted_as: None,
            shadow: None,
        }
    }
}

impl Served {
    /// The version that runs this job, if it starts now.
    pub(crate) fn version_for(&self, job: &ClaimedJob) -> Option<Version> {
        let (snapshot, kind) = (self.registry.snapshot(), &job.job.kind);
        let stable = snapshot.handlers.get(kind)?;
        let Some((trial, candidate)) = snapshot.trials.get(kind).zip(snapshot.candidates.get(kind))
        else {
            return Some(Arc::clone(stable).into());
        };
        let known = self.canaries.get();
        let Some(canary) = known.canaries.of(&trial.kinds, &trial.versions) else {
            return Some(Arc::clone(stable).into());
        };
        let counted_as = |is_trial| {
            Some(CountedAs {
                kind: stable.kind.clone(),
                name: canary.counted_as(is_trial),
                since_ms: canary.since_ms,
            })
        };
        Some(match canary.state {
            // The release in which it is the stable version is about to serve. A directory has followed already, or never will.
            State::Promoted if snapshot.sources.get(kind) == Some(&Source::Release) => {
                Arc::clone(candidate).into()
            }
            // A job that has failed gets the version that is known to work.
            State::Running if job.attempt == 1 => {
                let is_trial = canary.has(&job.job.id);
                let handler = Arc::clone(if is_trial { candidate } else { stable });
                Version {
                    handler,
                    is_trial,
                    counted_as: counted_as(is_trial),
                    shadow: None,
                }
            }
            // Its retry shows whether the stable version does any better.
            State::Running if job.attempt == 2 => Version {
                counted_as: counted_as(canary.has(&job.job.id)),
                ..Arc::clone(stable).into()
            },
            State::Shadow => {
                let shadow = Some((canary.versions.clone(), Arc::clone(candidate)));
                Version {
                    shadow,
                    ..Arc::clone(stable).into()
                }
            }
            State::Running | State::Aborted | State::Promoted => Arc::clone(stable).into(),
        })
    }

    /// The candidates of this runner, for its heartbeats.
    pub(crate) fn candidates(&self) -> Vec<CandidateSeen> {
        let snapshot = self.registry.snapshot();
        let seen = |(kind, trial): (&Name, &Arc<Trial>)| {
            let Versions {
                stable, candidate, ..
            } = trial.versions.clone();
            CandidateSeen {
                kind: kind.clone(),
                stable,
                candidate,
            }
        };
        snapshot
            .trials
            .iter()
            .map(seen)
            .take(CANDIDATES_MAX)
            .collect()
    }
}
