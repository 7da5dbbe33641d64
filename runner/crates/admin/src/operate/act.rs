//! Cancels, retries, edits or deletes jobs by id.
//!
//! Every id gets its own answer. If a runner has the job, it is asked to stop or release it, and the answer waits a
//! moment for that.

use std::time::Duration;

use hourhand_core::clock;
use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::{Due, JobView, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    Amendment, BATCH_MAX, Change, ChangeJobs, JobIds, JobRef, Operate, StoreError, Verdict,
};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

use super::actions;
use super::exit::{ActionError, ExitCode};
use super::find::{
    locate, not_found, removed_job, removed_jobs, removed_text, state_word, still_follows,
    superseded,
};
use super::follow::find_same;
use super::removal::{self, Ties, removes};

mod deadline;
mod reschedule;
mod wake;

pub use reschedule::reschedule;
pub use wake::wake;

/// How long a runner may take to release a prefetched job.
const GIVE_BACK_MAX: Duration = Duration::from_secs(1);
/// How long a runner may take to stop a cancelled job.
const STOP_MAX: Duration = Duration::from_secs(2);
/// The pause between two reads.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The outcome of changing one job.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Changed")]
pub struct Answer<'a> {
    #[schemars(with = "schema::JobId")]
    id: &'a str,
    #[schemars(with = "Option<String>")]
    queue: Option<Name>,
    /// `asked` means that the job's runner was asked to stop it, and has not answered. `freed` means that the id of a removed
    /// job is free again.
    #[schemars(extend("enum" = ["cancelled", "requeued", "edited", "deleted", "freed", "asked"]))]
    result: &'static str,
    /// The state after the change. A retried job is `ready` here, even if it is blocked.
    #[schemars(extend("enum" = schema::STATES))]
    pub state: Option<&'static str>,
    /// Until when the id of a deleted job stays taken.
    #[schemars(with = "Option<schema::Time>")]
    id_taken_until: Option<String>,
    /// Only if a newer job has taken the id of the retried job, the job waits for an earlier one of its id, or it has steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub warning: Option<String>,
    #[serde(skip)]
    pub code: ExitCode,
    /// The same for people.
    #[serde(skip)]
    pub message: String,
}

/// Makes a change to the jobs with these ids. Returns an answer for each, in the same order, and how it ended.
pub async fn act<'a>(
    store: &dyn Operate,
    change: Change,
    by: &str,
    ids: &'a [JobId],
    queue: Option<&Name>,
) -> (Vec<Answer<'a>>, Result<(), ActionError>) {
    let untried = |id| {
        Answer::new(
            id,
            "untried",
            ExitCode::Unavailable,
            format!("{id} was not tried"),
        )
    };
    let mut answers: Vec<_> = ids.iter().map(untried).collect();
    let ended = async {
        for step in steps(store, change, ids, queue).await? {
            let ids = step.into_iter().map(|n| (n, &ids[n])).collect();
            chunk(store, change, by, ids, queue, &mut answers).await?;
        }
        Ok(())
    }
    .await;
    (answers, ended)
}

/// The positions of the ids of each call of the store.
async fn steps(
    store: &dyn Operate,
    change: Change,
    ids: &[JobId],
    queue: Option<&Name>,
) -> Result<Vec<Vec<usize>>, ActionError> {
    if ids.len() <= BATCH_MAX || !removes(change) {
        return Ok(Vec::from_iter(0..ids.len())
            .chunks(BATCH_MAX)
            .map(<[_]>::to_vec)
            .collect());
    }
    let mut ties = Vec::new();
    for id in ids {
        ties.push(
            store
                .find(queue, id)
                .await?
                .first()
                .map(Ties::of)
                .unwrap_or_default(),
        );
    }
    Ok(removal::steps(&Vec::from_iter(&ties), change))
}

/// Whether a change runs jobs again.
pub(super) fn requeues(change: Change) -> bool {
    matches!(change, Change::Requeue | Change::RequeueDead(_))
}

/// Writes the answer for each id at its position. After an error the remaining answers stay as they are.
async fn chunk<'a>(
    store: &dyn Operate,
    change: Change,
    by: &str,
    ids: Vec<(usize, &'a JobId)>,
    queue: Option<&Name>,
    answers: &mut [Answer<'a>],
) -> Result<(), ActionError> {
    let mut places = Vec::new();
    for (n, id) in ids {
        match locate(store, queue, id).await {
            Ok(place) if requeues(change) => {
                match deadline::check(store, &place, Some(change), None).await {
                    Ok(_) => places.push((n, id, place)),
                    Err(ActionError {
                        code: code @ ExitCode::Conflict,
                        message,
                    }) => answers[n] = Answer::new(id, "conflict", code, message),
                    Err(error) => return Err(error),
                }
            }
            Ok(place) => places.push((n, id, place)),
            Err(ActionError {
                code: ExitCode::NotFound,
                ..
            }) => answers[n] = absent(store, change, queue, id).await?,
            Err(ActionError {
                code: code @ ExitCode::Conflict,
                message,
            }) => answers[n] = Answer::new(id, "ambiguous", code, message),
            Err(error) => return Err(error),
        }
    }
    let refs: Vec<JobRef> = places.iter().map(|(_, _, place)| place.clone()).collect();
    if refs.is_empty() {
        return Ok(());
    }
    let verdicts = match store.change(&refs, change, by).await {
        Ok(verdicts) => verdicts,
        Err(error) => {
            if matches!(error, StoreError::Unreachable(_)) {
                for (n, id, place) in places {
                    answers[n] = Answer::unsure(change, id, place);
                }
            }
            return Err(error.into());
        }
    };
    let mut ended = Ok(());
    for ((n, id, place), verdict) in places.into_iter().zip(verdicts) {
        // The store has failed: do not wait for runners, but still report what was done.
        if ended.is_err() && verdict == Verdict::Asked {
            answers[n] = Answer::asked(id, place, None);
            continue;
        }
        match settle(store, change, by, id, place.clone(), verdict).await {
            Ok(answer) => answers[n] = answer,
            Err(error) => {
                answers[n] = match change {
                    Change::Cancel(_) => Answer::asked(id, place, None),
                    _ => Answer::unsure(change, id, place),
                };
                ended = Err(error.into());
            }
        }
    }
    ended
}

/// The answer for an id without a record. If the id is still taken, another delete frees it.
async fn absent<'a>(
    store: &dyn JobIds,
    change: Change,
    queue: Option<&Name>,
    id: &'a JobId,
) -> Result<Answer<'a>, StoreError> {
    let all = removed_jobs(store, queue, id).await?;
    let [kept] = &all[..] else {
        let error = not_found(store, queue, id).await?;
        return Ok(Answer {
            queue: queue.cloned(),
            ..Answer::new(id, "not_found", error.code, error.message)
        });
    };
    let place = JobRef {
        queue: kept.queue.clone(),
        id: id.clone(),
    };
    if change.deletes() && (kept.state == State::Dead || !change.only_if_dead()) {
        store.free_ids(std::slice::from_ref(&place)).await?;
        actions::report_job(&place, "deleted, and its id freed");
        let answer = Answer::done(id, "freed", format!("{id} is free again"));
        return Ok(Answer {
            queue: Some(place.queue),
            ..answer
        });
    }
    let message = removed_text(id, kept);
    Ok(Answer {
        queue: Some(place.queue),
        state: Some(kept.state.as_str()),
        id_taken_until: Some(rfc3339(kept.until_ms)),
        ..Answer::new(id, "not_found", ExitCode::NotFound, message)
    })
}

/// The answer for a verdict of the store. If a runner was asked, waits for it.
async fn settle<'a>(
    store: &dyn Operate,
    change: Change,
    by: &str,
    id: &'a JobId,
    place: JobRef,
    verdict: Verdict,
) -> Result<Answer<'a>, StoreError> {
    let verdict = match (verdict, change) {
        (Verdict::Asked, Change::Cancel(_)) => {
            actions::report_job(&place, "asked to stop");
            return stopped(store, id, place).await;
        }
        (Verdict::Asked, _) => change_released(store, &place, change, by).await?,
        (verdict, _) => verdict,
    };
    let mut answer = match verdict {
        Verdict::Done => {
            actions::report_job(&place, change.done());
            let mut answer = Answer::done(id, change.done(), format!("{id} {}", change.done()));
            answer.state = change.state_after().map(State::as_str);
            if requeues(change) {
                answer.warning = after_retry(store, &place).await;
            }
            if change.deletes() {
                answer.say_if_taken(store, &place).await;
            }
            answer
        }
        Verdict::Asked => Answer::new(
            id,
            "asked",
            ExitCode::Conflict,
            format!("{id}: its runner did not release it"),
        ),
        Verdict::NotFound => return absent(store, change, Some(&place.queue), id).await,
        Verdict::Conflict(state) => {
            let state = state_word(store, &place.queue, id, state).await;
            let message = match change {
                Change::RequeueDead(_) | Change::DeleteDead(_) => {
                    format!("{id} is {state}: expected a dead letter")
                }
                _ => format!("{id} is {state}: cannot be {}", change.done()),
            };
            let mut answer = Answer::new(id, "conflict", ExitCode::Conflict, message);
            answer.state = Some(state);
            answer
        }
    };
    answer.queue = Some(place.queue);
    Ok(answer)
}

/// Gives a job another payload, or a deadline that counts from now. It keeps its id, its key and its place.
///
/// # Errors
/// When there is no such job, it runs, it can't have this payload, it would expire, or the store fails.
pub async fn edit<'a>(
    store: &dyn Operate,
    place: &'a JobRef,
    mut edit: Amendment,
    deadline: Option<Due>,
    by: &str,
) -> Result<Answer<'a>, ActionError> {
    let JobRef { queue, id } = place;
    let deadline_ms = deadline::check(
        store,
        place,
        edit.requeue.then_some(Change::Requeue),
        deadline,
    )
    .await?;
    edit.meta.extend(
        deadline
            .and(deadline_ms)
            .map(|ms| (META_DEADLINE.to_owned(), format!("@{ms}"))),
    );
    let began = clock::monotonic();
    loop {
        match store
            .amend(place, &edit, by)
            .await
            .map_err(|error| ActionError::unsure(error, id.as_str(), "edited"))?
        {
            Verdict::Done => break,
            Verdict::Asked if clock::monotonic().duration_since(began) < GIVE_BACK_MAX => {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            Verdict::Asked => {
                return Err(ActionError::conflict(format!(
                    "{id}: its runner did not release it"
                )));
            }
            Verdict::NotFound => return Err(not_found(store, Some(queue), id).await?),
            Verdict::Conflict(state) => {
                return Err(ActionError::conflict(format!(
                    "{id} is {state}: cannot be edited. Wait for its end, or cancel it"
                )));
            }
        }
    }
    actions::report_job(
        place,
        if edit.requeue {
            "edited and requeued"
        } else {
            "edited"
        },
    );
    // An error here only makes the answer shorter.
    let view = store.find(Some(queue), id).await.unwrap_or_default().pop();
    let state = view.as_ref().map(JobView::state_word);
    let with_new_payload = view.as_ref().filter(|_| edit.payload.is_some());
    let warning_of_run = with_new_payload.and_then(super::steps::keeps_its_steps);
    let message = match state {
        Some(state) if !edit.requeue && view.is_some_and(|view| view.state.is_finished()) => {
            format!("{id} edited, and is {state}: it runs with this payload once you retry it")
        }
        Some(state) => format!("{id} edited, and is {state}"),
        None => format!("{id} edited"),
    };
    let warning = if edit.requeue {
        after_retry(store, place).await
    } else {
        None
    };
    Ok(Answer {
        queue: Some(queue.clone()),
        state,
        warning: warning_of_run.or(warning),
        ..Answer::done(id, "edited", message)
    })
}

/// The warning for a job that was just retried.
async fn after_retry(store: &dyn Operate, job: &JobRef) -> Option<String> {
    superseded(store, job)
        .await
        .or(still_follows(store, job).await)
        .or(super::steps::starts_again(store, job).await)
}

/// Waits until a running job has stopped.
async fn stopped<'a>(
    store: &dyn Operate,
    id: &'a JobId,
    place: JobRef,
) -> Result<Answer<'a>, StoreError> {
    let told = clock::monotonic();
    let mut view = store.find(Some(&place.queue), id).await?.into_iter().next();
    while let Some(seen) = view.as_ref().filter(|view| !view.state.is_finished()) {
        if clock::monotonic().duration_since(told) >= STOP_MAX {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
        view = find_same(store, seen).await?;
    }
    let state = match view {
        Some(view) => Some(view.state),
        None => removed_job(store, &place.queue, id)
            .await?
            .map(|kept| kept.state),
    };
    let mut answer = match state {
        // Without a record: retention may have removed it since.
        Some(State::Cancelled) | None => Answer::done(id, "cancelled", format!("{id} cancelled")),
        Some(state) if state.is_finished() => Answer::new(
            id,
            "conflict",
            ExitCode::Conflict,
            format!("{id} is {state}: it finished first"),
        ),
        Some(state) => return Ok(Answer::asked(id, place, Some(state))),
    };
    (answer.queue, answer.state) = (
        Some(place.queue),
        Some(state.unwrap_or(State::Cancelled).as_str()),
    );
    Ok(answer)
}

/// Changes several jobs. Repeats that for those that a runner has prefetched, until it has released them, or time runs
/// out.
pub async fn change_released_all(
    store: &dyn ChangeJobs,
    jobs: &[JobRef],
    change: Change,
    by: &str,
) -> Result<Vec<Verdict>, StoreError> {
    let began = clock::monotonic();
    let mut verdicts = store.change(jobs, change, by).await?;
    while !matches!(change, Change::Cancel(_))
        && clock::monotonic().duration_since(began) < GIVE_BACK_MAX
    {
        let asked: Vec<usize> = (0..jobs.len())
            .filter(|place| verdicts[*place] == Verdict::Asked)
            .collect();
        if asked.is_empty() {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
        let again: Vec<JobRef> = asked.iter().map(|place| jobs[*place].clone()).collect();
        for (place, verdict) in asked
            .into_iter()
            .zip(store.change(&again, change, by).await?)
        {
            verdicts[place] = verdict;
        }
    }
    Ok(verdicts)
}

/// The same for one job.
async fn change_released(
    store: &dyn ChangeJobs,
    job: &JobRef,
    change: Change,
    by: &str,
) -> Result<Verdict, StoreError> {
    let verdicts = change_released_all(store, std::slice::from_ref(job), change, by).await?;
    Ok(verdicts.first().copied().unwrap_or(Verdict::NotFound))
}

impl<'a> Answer<'a> {
    fn new(id: &'a JobId, result: &'static str, code: ExitCode, message: String) -> Self {
        let id = id.as_str();
        Self {
            id,
            queue: None,
            result,
            state: None,
            id_taken_until: None,
            warning: None,
            code,
            message,
        }
    }

    /// What was done, in a word for programs.
    pub fn result(&self) -> &'static str {
        self.result
    }

    /// The error of an answer that is none.
    pub fn into_error(self) -> ActionError {
        ActionError {
            code: self.code,
            message: self.message,
        }
    }

    fn done(id: &'a JobId, result: &'static str, message: String) -> Self {
        Self::new(id, result, ExitCode::Done, message)
    }

    /// Frees the id of a finished job that was deleted.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn free_id(&mut self, store: &dyn JobIds, id: &JobId) -> Result<(), ActionError> {
        if let (Some(queue), Some(_)) = (&self.queue, &self.id_taken_until) {
            store
                .free_ids(&[JobRef {
                    queue: queue.clone(),
                    id: id.clone(),
                }])
                .await?;
            (self.id_taken_until, self.message) =
                (None, format!("{id} deleted, and its id is free"));
        }
        Ok(())
    }

    /// Adds how long the id of a deleted job stays taken.
    async fn say_if_taken(&mut self, store: &dyn JobIds, place: &JobRef) {
        // An error here only makes the answer shorter.
        if let Ok(Some(kept)) = removed_job(store, &place.queue, &place.id).await {
            let until = rfc3339(kept.until_ms);
            self.message +=
                &format!("; its id stays taken until {until}, unless it is deleted again");
            self.id_taken_until = Some(until);
        }
    }

    /// The runner was asked to stop the job. `state` is the last known state.
    fn asked(id: &'a JobId, place: JobRef, state: Option<State>) -> Self {
        let is = state
            .map(|state| format!(" is {state}"))
            .unwrap_or_default();
        let message = format!("{id}{is}: its runner was asked to stop it");
        Self {
            queue: Some(place.queue),
            state: state.map(State::as_str),
            ..Self::done(id, "asked", message)
        }
    }

    /// The reply of the store was lost.
    fn unsure(change: Change, id: &'a JobId, place: JobRef) -> Self {
        let message = format!("{id} may or may not have been {}", change.done());
        Self {
            queue: Some(place.queue),
            ..Self::new(id, "unsure", ExitCode::Unavailable, message)
        }
    }
}
