//! Why a job was not enqueued, or may not have been.

use hourhand_client::EnqueueError;
use hourhand_core::job::{Due, IdUntil, NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::{Enqueued, FindJobs, IdMemory};

use super::exit::ActionError;

/// The error of a failed call, with what it means for the job.
pub fn unsure(error: EnqueueError, job: &NewJob) -> ActionError {
    let what = job.id.as_ref().map_or("the job", JobId::as_str);
    unsure_of_all(error, what, std::slice::from_ref(job))
}

/// The same for all jobs of a call, which `what` names.
pub fn unsure_of_all(error: EnqueueError, what: &str, jobs: &[NewJob]) -> ActionError {
    if !error.is_unsure() {
        return error.into();
    }
    let advice = if jobs.iter().any(|job| job.id.is_none() || frees_its_id(job)) {
        "a repeat can run a job twice, so check with `hourhand job list` first"
    } else {
        "repeat the same call. A job then writes twice only if the store loses it after its start; in a Redis failover, \
         wait_replicas on the runners prevents that"
    };
    ActionError::from(error).and(&format!(
        "{what} may or may not have been enqueued: {advice}"
    ))
}

/// Whether a repeat can create a second job as soon as this one has ended. After a deadline that is a time, the repeat expires too.
pub fn frees_its_id(job: &NewJob) -> bool {
    // A run keeps only the first event of a name and id.
    if job.facts().event().is_some() {
        return false;
    }
    let lasts = |until| matches!(until, IdUntil::For(ms) if ms >= IdMemory::default().age_ms);
    matches!(
        job.on_conflict,
        OnConflict::Replace | OnConflict::Reschedule
    ) || !job.facts().id_until().is_none_or(lasts)
        || matches!(job.facts().deadline(), Some(Due::In(ms)) if !lasts(IdUntil::For(ms)))
}

/// The error for a job whose id another one has.
pub async fn conflict(store: &dyn FindJobs, job: &NewJob, answer: &Enqueued) -> ActionError {
    ActionError::conflict(hourhand_client::conflict::explain(store, job, answer).await)
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::facts::META_ID_UNTIL;
    use hourhand_store::StoreError;

    use super::*;

    #[test]
    fn a_repeat_is_advised_only_if_each_id_stays_taken() {
        let plain = NewJob {
            id: JobId::new("x").ok(),
            ..NewJob::new("a".parse().expect("a name"))
        };
        let with = |on_conflict| NewJob {
            on_conflict,
            ..plain.clone()
        };
        let until_ended = vec![(META_ID_UNTIL.to_owned(), "ended".to_owned())];
        for (job, advice) in [
            (with(OnConflict::Reject), "repeat the same call"),
            (with(OnConflict::Replace), "can run a job twice"),
            (with(OnConflict::Reschedule), "can run a job twice"),
            (
                NewJob {
                    id: None,
                    ..plain.clone()
                },
                "can run a job twice",
            ),
            (
                NewJob {
                    meta: until_ended,
                    ..plain.clone()
                },
                "can run a job twice",
            ),
        ] {
            let error = StoreError::Unreachable("away".to_owned()).into();
            let message = unsure_of_all(error, "both", &[plain.clone(), job]).message;
            assert!(message.contains(advice), "{message}");
        }
    }
}
