//! Finding jobs by id. An id stays taken for a while after the record of its job was removed.

use hourhand_core::job::{JobView, Key, State};
use hourhand_core::names::{JobId, Name};
use hourhand_fleet::delay::Delay;
use hourhand_fleet::report::live;
use hourhand_fleet::work::{LATELY, Runs};
use hourhand_store::checks::{is_lasting_name_of, lasting_name};
use hourhand_store::{Counted, FindJobs, JobIds, JobRef, KeptId, Lane, Operate, Store, StoreError};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::exit::ActionError;
use super::steps::{awaited, steps_of};
use crate::json::waits_out::{WaitOut, doing, waits_for};

/// What is known of a job whose record was removed, while its id is taken.
#[derive(Debug, Serialize)]
pub struct RemovedOut<'a> {
    id: &'a str,
    queue: Name,
    state: State,
    due_at: String,
    id_taken_until: String,
}

impl<'a> RemovedOut<'a> {
    pub fn new(id: &'a JobId, kept: KeptId) -> Self {
        Self {
            id: id.as_str(),
            queue: kept.queue,
            state: kept.state,
            due_at: rfc3339(kept.due_ms),
            id_taken_until: rfc3339(kept.until_ms),
        }
    }
}

/// Finished jobs with this id whose records were removed: at most one per queue.
pub async fn removed_jobs(
    store: &dyn JobIds,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<Vec<KeptId>, StoreError> {
    let kept = store.kept_ids(queue, id).await?;
    Ok(kept.into_iter().filter(|kept| !kept.has_record).collect())
}

/// The one in this queue.
pub async fn removed_job(
    store: &dyn JobIds,
    queue: &Name,
    id: &JobId,
) -> Result<Option<KeptId>, StoreError> {
    Ok(removed_jobs(store, Some(queue), id).await?.pop())
}

/// The error for an id that is in several queues.
pub fn ambiguous<'a>(id: &JobId, queues: impl Iterator<Item = &'a Name>) -> ActionError {
    let queues: Vec<&str> = queues.map(Name::as_str).collect();
    ActionError::conflict(format!(
        "{id} is in several queues: name the queue, one of {}",
        queues.join(", ")
    ))
}

/// Describes a job whose record was removed.
pub fn removed_text(id: &JobId, kept: &KeptId) -> String {
    let KeptId { queue, state, .. } = kept;
    let until = rfc3339(kept.until_ms);
    format!(
        "{id} in queue {queue} is {state} and its record is gone: its id is taken until {until}"
    )
}

/// Finds the queue of a job, unless it is given.
///
/// # Errors
/// When there is none, or in several queues.
pub async fn locate(
    store: &dyn Operate,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<JobRef, ActionError> {
    let queue = match queue {
        Some(queue) => queue.clone(),
        None => find(store, None, id).await?.job.queue,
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
pub async fn find(
    store: &dyn Operate,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<JobView, ActionError> {
    let mut views = store.find(queue, id).await?;
    match views.len() {
        0 => Err(not_found(store, queue, id).await?),
        1 => Ok(views.swap_remove(0)),
        _ => Err(ambiguous(id, views.iter().map(|view| &view.job.queue))),
    }
}

pub fn no_job(id: &JobId, queue: &Name) -> ActionError {
    ActionError::not_found(format!("there is no job {id} in queue {queue}"))
}

/// The error for an id without a job. The id may belong to a job whose record was removed.
pub async fn not_found(
    store: &dyn JobIds,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<ActionError, StoreError> {
    let gone = removed_jobs(store, queue, id).await?;
    Ok(match (&gone[..], queue) {
        ([], Some(queue)) => no_job(id, queue),
        ([], None) => ActionError::not_found(format!("there is no job {id}")),
        ([kept], _) => ActionError::not_found(removed_text(id, kept)),
        (several, _) => ambiguous(id, several.iter().map(|kept| &kept.queue)),
    })
}

/// What a job waits for, and the store's clock in milliseconds since 1970.
///
/// # Errors
/// When the store fails.
pub async fn what_waits(
    store: &dyn Store,
    view: &JobView,
) -> Result<(Vec<WaitOut>, u64), StoreError> {
    if view.state.is_finished() {
        return Ok((Vec::new(), store.counts_of(Counted::None).await?.now_ms));
    }
    let queue = &view.job.queue;
    let all = store.registered().await?;
    let (counts, backlogs) = store.counts_by_lane(Counted::One(queue)).await?;
    let paused = counts
        .queues
        .iter()
        .any(|counts| counts.queue == *queue && counts.paused);
    let before = match (
        view.job.key(),
        view.blocked
            .as_ref()
            .and_then(|blocked| blocked.by.as_ref()),
    ) {
        (Some(Key::Ordering(_)), Some(id)) => store.find(Some(queue), id).await?.pop(),
        _ => None,
    };
    let runners = live(&all.sessions, &all.reports, counts.now_ms);
    let lane = Lane {
        queue: queue.clone(),
        kind: view.job.kind.clone(),
    };
    let mut late = backlogs
        .0
        .get(&lane)
        .filter(|it| it.overdue.jobs > 0)
        .map(|it| (*it, Runs::default()));
    // Programs poll jobs, so runs are read only if they can matter.
    if let Some((_, runs)) = &mut late
        && runners
            .iter()
            .filter_map(|runner| runner.work())
            .any(|work| work.failing.contains_key(&lane.kind))
    {
        let minutes = store
            .runs_since((counts.now_ms / 60_000 + 1).saturating_sub(LATELY))
            .await?;
        *runs = Runs::sum(
            minutes
                .iter()
                .filter(|it| it.kind == lane.kind.as_str() && !it.is_of_canary())
                .map(Runs::of),
        );
    }
    let mut waits = waits_for(view, before.as_ref(), &runners, paused, late);
    if let Some(message) = awaited(&steps_of(store, view).await?, counts.now_ms) {
        let was_moved = view
            .history
            .last()
            .is_some_and(|event| event.event == "rescheduled");
        waits.retain(|wait| wait.reason != Delay::DueTime || was_moved);
        waits.insert(
            0,
            WaitOut {
                reason: Delay::Step,
                message,
            },
        );
    }
    if let Some(earlier) = earlier_job(store, view).await? {
        let message = earlier_job_text(&earlier);
        waits.insert(
            0,
            WaitOut {
                reason: Delay::Key,
                message,
            },
        );
    }
    let missed = |is_untouched| {
        view.job
            .start_by_ms(view.due_ms, is_untouched)
            .filter(|ms| *ms < view.due_ms.max(counts.now_ms))
    };
    if view.state != State::Running
        && missed(true).is_some()
        && let Some(life) = store
            .life(&JobRef {
                queue: queue.clone(),
                id: view.job.id.clone(),
            })
            .await?
        && let Some(by_ms) = missed(!life.has_run && !life.was_requeued)
    {
        let message = format!("a runner to end it: it can't start by {}", rfc3339(by_ms));
        waits.insert(
            0,
            WaitOut {
                reason: Delay::Expired,
                message,
            },
        );
    }
    Ok((waits, counts.now_ms))
}

fn earlier_job_text(earlier: &JobView) -> String {
    format!(
        "the earlier job of its id: {} goes first{}",
        earlier.job.id,
        doing(earlier)
    )
}

/// The warning for a retry of this job, if it waits for an earlier job of its id.
pub async fn still_follows(store: &dyn FindJobs, job: &JobRef) -> Option<String> {
    let view = store.find(Some(&job.queue), &job.id).await.ok()?.pop()?;
    let earlier = earlier_job(store, &view).await.ok()??;
    Some(format!(
        "{} waits for {}",
        job.id,
        earlier_job_text(&earlier)
    ))
}

/// The job for which claims postpone this one.
async fn earlier_job(store: &dyn FindJobs, view: &JobView) -> Result<Option<JobView>, StoreError> {
    let may_wait = view.attempt == 0 && !matches!(view.job.key(), Some(Key::Ordering(_)));
    for record in view.job.follows().filter(|_| may_wait) {
        let found = store
            .find(Some(&view.job.queue), &lasting_name(&view.job.id, record))
            .await?
            .pop();
        if found
            .as_ref()
            .is_some_and(|earlier| !earlier.state.is_finished())
        {
            return Ok(found);
        }
    }
    Ok(None)
}

/// The word that `job show` prints for a job in this state. The verdicts of a store call a blocked job `ready`.
pub async fn state_word(
    store: &dyn FindJobs,
    queue: &Name,
    id: &JobId,
    state: State,
) -> &'static str {
    // After an error the word is only less exact.
    let found = match state {
        State::Ready => store.find(Some(queue), id).await.unwrap_or_default(),
        _ => Vec::new(),
    };
    found
        .iter()
        .find(|view| view.state == state)
        .map_or(state.as_str(), JobView::state_word)
}

/// The warning for a retry of this job, if a newer job has its id.
pub async fn superseded(store: &dyn FindJobs, job: &JobRef) -> Option<String> {
    let (id, _) = job.id.as_str().rsplit_once('~')?;
    let id = JobId::new(id)
        .ok()
        .filter(|id| is_lasting_name_of(&job.id, id))?;
    // A job that still has its id is found under both names, and shows the plain one.
    store
        .find(Some(&job.queue), &job.id)
        .await
        .ok()?
        .pop()
        .filter(|view| view.job.id == job.id)?;
    let state = store
        .find(Some(&job.queue), &id)
        .await
        .ok()?
        .pop()?
        .state_word();
    Some(format!(
        "a newer job has the id {id} and is {state}: a retry of {} does not replace it",
        job.id
    ))
}
