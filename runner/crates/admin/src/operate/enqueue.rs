//! Why a job was not enqueued, or may not have been.

use hourhand_client::EnqueueError;
use hourhand_core::job::{NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::{Enqueued, FindJobs, StoreError};

use super::exit::CliError;
use super::find::state_word;

/// The error of a failed call, with what it means for the job.
pub fn unsure(error: EnqueueError, job: &NewJob) -> CliError {
    let what = job.id.as_ref().map_or("the job", JobId::as_str);
    // `Unreplicated` itself says that the job was enqueued.
    let (unsure, taken) =
        (error.is_unsure(), matches!(error, EnqueueError::Store(StoreError::Unreplicated(_))));
    let mut error = CliError::from(error);
    if unsure && !taken {
        error = error.and(&format!("{what} may or may not have been enqueued"));
    }
    if unsure && job.id.is_some() {
        error.message += match job.on_conflict {
            OnConflict::Keep | OnConflict::Reject => ": its id makes it safe to repeat",
            // A repeat runs again if the job has finished by then.
            OnConflict::Replace | OnConflict::Reschedule => {
                ": check with `hourhand job show` before you repeat it"
            }
        };
    }
    error
}

/// The error for a job whose id another one has.
pub async fn conflict(store: &dyn FindJobs, job: &NewJob, answer: &Enqueued) -> CliError {
    let there = conflict_text(store, job, answer).await;
    let refused = match job.on_conflict {
        OnConflict::Reject => "nothing was enqueued".to_owned(),
        other => format!("cannot {} it", other.as_str()),
    };
    CliError::conflict(format!("{there}: {refused}"))
}

/// Describes the job that already has the id. It may be of another kind: then no new job replaces it.
pub async fn conflict_text(store: &dyn FindJobs, job: &NewJob, answer: &Enqueued) -> String {
    let found = store.find(Some(&job.queue), &answer.id).await.unwrap_or_default();
    let other = found.first().map(|view| &view.job.kind).filter(|kind| **kind != job.kind);
    let state = state_word(store, &job.queue, &answer.id, answer.state).await;
    let there = format!("{} exists in queue {} and is {state}", answer.id, job.queue);
    match other {
        Some(kind) => format!("{there}, of kind {kind} and not {}", job.kind),
        None => there,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeat_is_called_safe_if_it_cannot_run_a_second_time() {
        let job = |on_conflict| NewJob {
            id: Some(JobId::new("x").expect("an id")),
            on_conflict,
            ..NewJob::new("a".parse().expect("a name"))
        };
        for error in [StoreError::Unreachable, StoreError::Unreplicated] {
            let told = |on_conflict| unsure(error("away".to_owned()).into(), &job(on_conflict)).message;
            for safe in [OnConflict::Keep, OnConflict::Reject] {
                assert!(told(safe).ends_with(": its id makes it safe to repeat"), "{}", told(safe));
            }
            for other in [OnConflict::Replace, OnConflict::Reschedule] {
                assert!(
                    told(other).ends_with(": check with `hourhand job show` before you repeat it"),
                    "{}",
                    told(other)
                );
            }
        }
    }
}
