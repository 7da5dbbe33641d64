//! Why a job was not enqueued, or may not have been.

use hourhand_client::EnqueueError;
use hourhand_core::job::{NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::{Enqueued, FindJobs, StoreError};

use super::exit::CliError;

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
    let found = store.find(Some(&job.queue), &answer.id).await.unwrap_or_default();
    CliError::conflict(hourhand_client::conflict::text(job, answer, found.first()))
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
