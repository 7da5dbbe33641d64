//! Writes changes of schedules to the store, in calls of a size that the store accepts.

use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::{
    BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, ScheduleChange, ScheduleChangeOutcome, ScheduleStore,
    StoreError,
};

/// Writes any number of changes in batches. An invalid change does not block the others, and a store that is too full for
/// some does not block the removals.
pub(super) async fn write_changes(
    store: &dyn ScheduleStore,
    changes: &[ScheduleChange],
) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
    let answers = write_batches(store, changes).await;
    if matches!(answers, Err(StoreError::Full(_))) {
        let removals = changes.iter().filter(|change| change.jobs.is_empty());
        write_batches(store, &Vec::from_iter(removals.cloned())).await?;
    }
    answers
}

async fn write_batches(
    store: &dyn ScheduleStore,
    changes: &[ScheduleChange],
) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
    let mut answers = Vec::with_capacity(changes.len());
    for batch in split_into_batches(changes) {
        match store.change_schedules(batch).await {
            Ok(batch_answers) => answers.extend(batch_answers),
            Err(StoreError::Invalid(_)) => answers.extend(write_one_by_one(store, batch).await?),
            Err(error) => return Err(error),
        }
    }
    Ok(answers)
}

/// An invalid change is logged, and gets no answer.
async fn write_one_by_one(
    store: &dyn ScheduleStore,
    changes: &[ScheduleChange],
) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
    let mut answers = Vec::new();
    for change in changes {
        match store.change_schedules(std::slice::from_ref(change)).await {
            Ok(answer) => answers.extend(answer),
            Err(StoreError::Invalid(error)) => {
                tracing::error!(
                    schedule = %change.name, error,
                    "the store does not take a schedule"
                );
                RunnerProblemKind::StoreCalls.recur(&format!("schedule {}", change.name), error);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(answers)
}

/// Splits changes by the number and the payload size of their jobs. A change over these limits gets
/// its own batch.
fn split_into_batches(changes: &[ScheduleChange]) -> impl Iterator<Item = &[ScheduleChange]> {
    let mut unsent = changes;
    std::iter::from_fn(move || {
        let (batch, rest) = unsent.split_at_checked(count_fitting(unsent).max(1))?;
        unsent = rest;
        Some(batch)
    })
}

/// How many of the first changes fit into one call of the store.
fn count_fitting(changes: &[ScheduleChange]) -> usize {
    let mut fitting = 0;
    let mut jobs = 0;
    let mut bytes = 0;

    for change in changes.iter().take(BATCH_MAX) {
        let payload_bytes: usize = change.jobs.iter().map(|job| job.payload.len()).sum();
        jobs += change.jobs.len() + change.withdrawn.len();
        bytes += payload_bytes;
        if jobs > BATCH_MAX || bytes > BATCH_PAYLOAD_BYTES_MAX {
            break;
        }
        fitting += 1;
    }
    fitting
}
