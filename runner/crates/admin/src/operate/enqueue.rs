//! Why a job was not enqueued, or may not have been.

use hourhand_client::EnqueueError;
use hourhand_core::job::{DueTime, IdReservation, NewJob};
use hourhand_core::names::JobId;
use hourhand_store::{EnqueueReply, FindJobs, IdRetention};

use super::exit::ActionError;

/// The error of a failed enqueue. If the job may have been stored, it adds whether a repeat is safe.
pub fn explain_error(error: EnqueueError, job: &NewJob) -> ActionError {
    let subject = job.id.as_ref().map_or("the job", JobId::as_str);
    explain_error_for_jobs(error, subject, std::slice::from_ref(job))
}

/// Like [`explain_error`], for all jobs of a call. `subject` names them in the message.
pub fn explain_error_for_jobs(error: EnqueueError, subject: &str, jobs: &[NewJob]) -> ActionError {
    if !error.is_unsure() {
        return error.into();
    }

    let repeat_can_duplicate = jobs
        .iter()
        .any(|job| job.id.is_none() || frees_id_early(job));
    let advice = if repeat_can_duplicate {
        "a repeat can run a job twice, so check with `hourhand job list` first"
    } else {
        "repeat the same call. A job then writes twice only if the store loses it after its start; in a Redis failover, \
         wait_replicas on the runners prevents that"
    };
    ActionError::from(error).with_appended_line(&format!(
        "{subject} may or may not have been enqueued: {advice}"
    ))
}

/// Whether a repeat can create a second job as soon as this one has ended. After a deadline that is a time, the repeat expires too.
pub fn frees_id_early(job: &NewJob) -> bool {
    // A run keeps only the first event of a name and id.
    if job.facts().event_name().is_some() {
        return false;
    }
    if job.on_conflict.changes_holder() {
        return true;
    }

    let default_reservation_ms = IdRetention::default().age_ms;
    let has_short_reservation = match job.facts().id_until() {
        None => false,
        Some(IdReservation::For(ms)) => ms < default_reservation_ms,
        Some(_) => true,
    };
    has_short_reservation
        || matches!(job.facts().deadline(), Some(DueTime::In(ms)) if ms < default_reservation_ms)
}

/// The error for a job whose id another one has.
pub async fn id_conflict_error(
    store: &dyn FindJobs,
    job: &NewJob,
    answer: &EnqueueReply,
) -> ActionError {
    ActionError::conflict(hourhand_client::conflict::explain(store, job, answer).await)
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::OnConflict;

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
            let message = explain_error_for_jobs(error, "both", &[plain.clone(), job]).message;
            assert!(message.contains(advice), "{message}");
        }
    }
}
