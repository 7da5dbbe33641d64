//! Finding jobs by id. An id stays taken for a while after the record of its job was removed.

use hourhand_core::job::{ConcurrencyKey, JobState, JobView, Mark};
use hourhand_core::names::{JobId, Name};
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::report::{LiveRunner, live_runners};
use hourhand_fleet::work::{AttemptCounts, RECENT_MINUTES};
use hourhand_store::checks::{is_lasting_name_of, lasting_name};
use hourhand_store::{
    FindJobs, JobIdReservationStore, JobRef, Lane, OperatorStore, QueueAndLaneCounts,
    QueueSelection, ReservedJobId, Store, StoreError,
};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::exit::ActionError;
use super::steps::{describe_parked_step, read_steps};
use crate::json::waits_out::{WaitReasonOut, describe_predecessor, wait_reasons};

/// A job whose record was removed, but whose id is still reserved.
#[derive(Debug, Serialize)]
pub struct RemovedJobOut<'a> {
    id: &'a str,
    queue: Name,
    state: JobState,
    due_at: String,
    id_taken_until: String,
}

impl<'a> RemovedJobOut<'a> {
    pub fn new(id: &'a JobId, reserved: ReservedJobId) -> Self {
        Self {
            id: id.as_str(),
            queue: reserved.queue,
            state: reserved.state,
            due_at: rfc3339(reserved.due_ms),
            id_taken_until: rfc3339(reserved.until_ms),
        }
    }
}

/// Finished jobs with this id whose records were removed: at most one per queue.
pub async fn removed_jobs(
    store: &dyn JobIdReservationStore,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<Vec<ReservedJobId>, StoreError> {
    let reserved = store.kept_ids(queue, id).await?;
    Ok(reserved
        .into_iter()
        .filter(|reserved| !reserved.has_record)
        .collect())
}

/// The finished job with this id in this queue, if its record was removed.
pub async fn removed_job(
    store: &dyn JobIdReservationStore,
    queue: &Name,
    id: &JobId,
) -> Result<Option<ReservedJobId>, StoreError> {
    Ok(removed_jobs(store, Some(queue), id).await?.pop())
}

/// The error for an id that is in several queues.
pub fn ambiguous_id_error<'a>(id: &JobId, queues: impl Iterator<Item = &'a Name>) -> ActionError {
    let queues: Vec<&str> = queues.map(Name::as_str).collect();
    ActionError::conflict(format!(
        "{id} is in several queues: name the queue, one of {}",
        queues.join(", ")
    ))
}

/// Describes a job whose record was removed.
pub fn describe_removed_job(id: &JobId, reserved: &ReservedJobId) -> String {
    let ReservedJobId { queue, state, .. } = reserved;
    let until = rfc3339(reserved.until_ms);
    format!(
        "{id} in queue {queue} is {state} and its record is gone: its id is taken until {until}"
    )
}

/// Finds the queue of a job, unless it is given.
///
/// # Errors
/// When there is none, or in several queues.
pub async fn locate_job(
    store: &dyn OperatorStore,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<JobRef, ActionError> {
    let queue = match queue {
        Some(queue) => queue.clone(),
        None => find_job(store, None, id).await?.job.queue,
    };
    Ok(JobRef {
        queue,
        id: id.clone(),
    })
}

/// Finds the job with this id.
///
/// # Errors
/// When there is none, or in several queues.
pub async fn find_job(
    store: &dyn OperatorStore,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<JobView, ActionError> {
    let mut views = store.find(queue, id).await?;
    match views.len() {
        0 => Err(missing_job_error(store, queue, id).await?),
        1 => Ok(views.swap_remove(0)),
        _ => Err(ambiguous_id_error(
            id,
            views.iter().map(|view| &view.job.queue),
        )),
    }
}

/// The queue for a cancel, a reschedule or a look at a job: the given one, or else that of the id's only unfinished job.
///
/// Other actions must not guess, because they may mean a finished job.
pub async fn queue_of_unfinished(
    store: &dyn OperatorStore,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<Option<Name>, StoreError> {
    if queue.is_some() {
        return Ok(queue.cloned());
    }

    let mut views = store.find(None, id).await?;
    prefer_unfinished(&mut views);
    Ok(match &views[..] {
        [only] => Some(only.job.queue.clone()),
        _ => None,
    })
}

/// Of the jobs of one id in several queues, leaves out the finished ones, unless all are finished.
pub fn prefer_unfinished(views: &mut Vec<JobView>) {
    if views.iter().any(|view| !view.state.is_finished()) {
        views.retain(|view| !view.state.is_finished());
    }
}

pub fn no_such_job(id: &JobId, queue: &Name) -> ActionError {
    ActionError::not_found(format!("there is no job {id} in queue {queue}"))
}

/// The error for an id without a job. The id may belong to a job whose record was removed.
pub async fn missing_job_error(
    store: &dyn JobIdReservationStore,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<ActionError, StoreError> {
    let removed = removed_jobs(store, queue, id).await?;
    Ok(match (&removed[..], queue) {
        ([], Some(queue)) => no_such_job(id, queue),
        ([], None) => ActionError::not_found(format!("there is no job {id}")),
        ([reserved], _) => ActionError::not_found(describe_removed_job(id, reserved)),
        (several, _) => ambiguous_id_error(id, several.iter().map(|reserved| &reserved.queue)),
    })
}

/// What a job waits for, and the store's clock in milliseconds since 1970.
///
/// # Errors
/// When the store fails.
pub async fn read_wait_reasons(
    store: &dyn Store,
    view: &JobView,
) -> Result<(Vec<WaitReasonOut>, u64), StoreError> {
    if view.state.is_finished() {
        return Ok((
            Vec::new(),
            store.counts_of(QueueSelection::None).await?.now_ms,
        ));
    }

    let queue = &view.job.queue;
    let registered = store.registered().await?;
    let QueueAndLaneCounts {
        counts, backlogs, ..
    } = store.count_lanes(QueueSelection::One(queue)).await?;
    let now_ms = counts.now_ms;
    let is_paused = counts
        .queues
        .iter()
        .any(|counts| counts.queue == *queue && counts.paused);
    let runners = live_runners(&registered.sessions, &registered.reports, now_ms);

    let blocked_by = view
        .blocked
        .as_ref()
        .and_then(|blocked| blocked.by.as_ref());
    let predecessor = match (view.job.key(), blocked_by) {
        (Some(ConcurrencyKey::Ordering(_)), Some(id)) => store.find(Some(queue), id).await?.pop(),
        _ => None,
    };

    let lane = Lane {
        queue: queue.clone(),
        kind: view.job.kind.clone(),
    };
    let overdue_lane = match backlogs.0.get(&lane) {
        Some(backlog) if backlog.overdue.jobs > 0 => {
            let attempts = recent_attempts_if_failing(store, &lane.kind, &runners, now_ms).await?;
            Some((*backlog, attempts))
        }
        _ => None,
    };

    let mut waits = wait_reasons(
        view,
        predecessor.as_ref(),
        &runners,
        is_paused,
        overdue_lane,
    );
    let wait = |reason, message| WaitReasonOut { reason, message };

    if let Some(message) = describe_parked_step(&read_steps(store, view).await?, now_ms) {
        let was_rescheduled =
            view.marks.get(Mark::RescheduledAt) > view.marks.get(Mark::AttemptEndedAt);
        waits.retain(|wait| wait.reason != ProblemCause::DueTime || was_rescheduled);
        waits.insert(0, wait(ProblemCause::Step, message));
    }
    if let Some(earlier) = unfinished_earlier_job(store, view).await? {
        waits.insert(0, wait(ProblemCause::Key, earlier_job_text(&earlier)));
    }
    if let Some(by_ms) = missed_start_deadline_ms(view, now_ms) {
        let message = format!("a runner to end it: it can't start by {}", rfc3339(by_ms));
        waits.insert(0, wait(ProblemCause::Expired, message));
    }

    Ok((waits, now_ms))
}

/// Counts the recent attempts of a kind. Programs poll jobs, so this reads the store only if a
/// runner reports failures of the kind.
async fn recent_attempts_if_failing(
    store: &dyn Store,
    kind: &Name,
    runners: &[LiveRunner],
    now_ms: u64,
) -> Result<AttemptCounts, StoreError> {
    let is_failing = runners
        .iter()
        .filter_map(|runner| runner.work())
        .any(|work| work.failing.contains_key(kind));
    if !is_failing {
        return Ok(AttemptCounts::default());
    }

    let first_minute = (now_ms / 60_000 + 1).saturating_sub(RECENT_MINUTES);
    let minutes = store.minute_counts_since(first_minute).await?;
    let minutes_of_kind = minutes
        .iter()
        .filter(|minute| minute.kind == kind.as_str() && !minute.is_of_canary());
    Ok(AttemptCounts::sum(
        minutes_of_kind.map(AttemptCounts::from_minute),
    ))
}

/// The time by which a waiting job has to start, if it can no longer do so.
fn missed_start_deadline_ms(view: &JobView, now_ms: u64) -> Option<u64> {
    let by_ms = view
        .job
        .start_by_ms(view.due_ms, view.marks.is_untouched())?;
    let is_missed = by_ms < view.due_ms.max(now_ms);
    (is_missed && view.state != JobState::Running).then_some(by_ms)
}

fn earlier_job_text(earlier: &JobView) -> String {
    format!(
        "the earlier job of its id: {} goes first{}",
        earlier.job.id,
        describe_predecessor(earlier)
    )
}

/// The warning for a retry of this job, if it waits for an earlier job of its id.
pub async fn earlier_job_warning(store: &dyn FindJobs, job: &JobRef) -> Option<String> {
    let view = store.find(Some(&job.queue), &job.id).await.ok()?.pop()?;
    let earlier = unfinished_earlier_job(store, &view).await.ok()??;
    Some(format!(
        "{} waits for {}",
        job.id,
        earlier_job_text(&earlier)
    ))
}

/// An unfinished job that had this job's id before. Claims postpone this job until that one ends.
async fn unfinished_earlier_job(
    store: &dyn FindJobs,
    view: &JobView,
) -> Result<Option<JobView>, StoreError> {
    let may_wait =
        view.attempt == 0 && !matches!(view.job.key(), Some(ConcurrencyKey::Ordering(_)));
    if !may_wait {
        return Ok(None);
    }

    for record in view.job.follows() {
        let earlier_id = lasting_name(&view.job.id, record);
        if let Some(earlier) = store.find(Some(&view.job.queue), &earlier_id).await?.pop()
            && !earlier.state.is_finished()
        {
            return Ok(Some(earlier));
        }
    }
    Ok(None)
}

/// The word that `job show` prints for a job in this state. The outcome of a change reports a
/// blocked job as `ready`.
pub async fn state_word(
    store: &dyn FindJobs,
    queue: &Name,
    id: &JobId,
    state: JobState,
) -> &'static str {
    if state != JobState::Ready {
        return state.as_str();
    }

    // After an error the word is only less exact.
    let views = store.find(Some(queue), id).await.unwrap_or_default();
    match views.iter().find(|view| view.state == state) {
        Some(view) => view.state_word(),
        None => state.as_str(),
    }
}

/// The warning for a retry of this job, if a newer job has its id.
pub async fn superseded_warning(store: &dyn FindJobs, job: &JobRef) -> Option<String> {
    let (id, _) = job.id.as_str().rsplit_once('~')?;
    let id = JobId::new(id).ok()?;
    if !is_lasting_name_of(&job.id, &id) {
        return None;
    }

    // A job that still has its id is found under both names, and shows the plain one.
    let retried = store.find(Some(&job.queue), &job.id).await.ok()?.pop()?;
    if retried.job.id != job.id {
        return None;
    }

    let newer = store.find(Some(&job.queue), &id).await.ok()?.pop()?;
    let state = newer.state_word();
    Some(format!(
        "a newer job has the id {id} and is {state}: a retry of {} does not replace it",
        job.id
    ))
}
