//! Routes of jobs.

use hourhand_admin::json::job_out::{List, LogOut};
use hourhand_admin::operate::act;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::find::{self, ambiguous, removed_jobs, what_waits};
use hourhand_admin::operate::spooled::check_sent;
use hourhand_client::SpoolEntry;
use hourhand_core::clock;
use hourhand_core::job::{Due, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_input::job_in;
use hourhand_store::{Amendment, Change, FindJobs, JobRef, Operate, Store};
use hourhand_util::units;
use http::StatusCode;

use super::page::{check_job, hide, hide_runners, of_jobs, shown, steps_for};
use crate::api::access::tokens::Caller;
use crate::api::call::{Answer, Call};
use crate::api::{Problem, idempotency};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    of_jobs(&call, &call.query).await
}

pub(crate) async fn show(call: Call) -> Result<Answer, Problem> {
    let opened = call.store()?;
    answer_with(&call, &*opened.store, found(&call, &*opened.store).await?).await
}

async fn answer_with(call: &Call, store: &dyn Store, mut view: JobView) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let steps = steps_for(store, &view, caller).await?;
    hide(&mut view, caller);
    let (mut waits, _) = what_waits(store, &view).await?;
    hide_runners(&mut waits, caller);
    Answer::json(
        StatusCode::OK,
        &shown(&view, caller).waiting_for(&waits).with_steps(&steps),
    )
}

pub(crate) async fn logs(call: Call) -> Result<Answer, Problem> {
    if !call.caller()?.payloads {
        return Err(Problem::forbidden("this token may not read logs"));
    }
    let opened = call.store()?;
    let view = found(&call, &*opened.store).await?;
    let steps = steps_for(&*opened.store, &view, call.caller()?).await?;
    let logs = opened
        .store
        .logs(&JobRef {
            queue: view.job.queue,
            id: view.job.id,
        })
        .await?;
    let items: Vec<LogOut<'_>> = logs
        .iter()
        .map(|log| LogOut::new(log, &log.text, &steps))
        .collect();
    Answer::json(
        StatusCode::OK,
        &List {
            items,
            cursor: None,
        },
    )
}

pub(crate) async fn cancel(call: Call) -> Result<Answer, Problem> {
    let retention = call.api.retention.finished;
    apply(call, Change::Cancel(retention)).await
}

pub(crate) async fn retry(call: Call) -> Result<Answer, Problem> {
    let headers = call.headers.clone();
    Ok(idempotency::warned(
        &headers,
        apply(call, Change::Requeue).await?,
    ))
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Problem> {
    apply(call, Change::Delete).await
}

async fn apply(call: Call, change: Change) -> Result<Answer, Problem> {
    let opened = call.store()?;
    let (queue, id) = or_ended(&call, place_to_change(&call).await).await?;
    let answer = change_as(call.caller()?, &*opened.store, change, &id, queue.as_ref()).await?;
    call.api.status.ends.signal(std::slice::from_ref(&id));
    Answer::json(StatusCode::OK, &answer)
}

/// Changes one job for this caller. A change that wasn't made is a problem.
pub(crate) async fn change_as<'a>(
    caller: &Caller,
    store: &dyn Store,
    change: Change,
    id: &'a JobId,
    queue: Option<&Name>,
) -> Result<act::Answer<'a>, Problem> {
    let (mut answers, ended) = act::act(
        store,
        change,
        &caller.source(),
        std::slice::from_ref(id),
        queue,
    )
    .await;
    let answer = answers.pop();
    if let Err(error) = ended {
        // It may have been done: the answer says so.
        return Err(answer
            .map_or(error.clone(), |answer| error.and(&answer.message))
            .into());
    }
    let answer = answer.ok_or_else(|| Problem::unavailable("the store returned no answer"))?;
    if answer.code != ExitCode::Done {
        let (result, state) = (answer.result(), answer.state);
        return Err(Problem::from(answer.into_error()).because(result, state));
    }
    tracing::info!(token = %caller.name, %id, done = answer.result(), "a job was changed over HTTP");
    Ok(answer)
}

pub(crate) async fn reschedule(call: Call) -> Result<Answer, Problem> {
    let now_ms = clock::wall_ms();
    let wrong = |name: &str, error: String| Problem::wrong(format!("{name}: {error}"));
    let due = match (call.query.text("delay"), call.query.text("at")) {
        (Some(text), None) => {
            Due::In(units::delay_ms(text, now_ms).map_err(|e| wrong("delay", e))?)
        }
        (None, Some(text)) => {
            Due::At(units::due_instant_ms(text, now_ms).map_err(|e| wrong("at", e))?)
        }
        _ => {
            return Err(Problem::wrong(
                "expected either delay or at in the URL, as in ?delay=1h",
            ));
        }
    };
    let opened = call.store()?;
    let rescheduled = async {
        let (queue, id) = place_to_change(&call).await?;
        let place = find::locate(&*opened.store, queue.as_ref(), &id).await?;
        Ok((
            act::reschedule(&*opened.store, &place, due, &call.caller()?.source()).await?,
            id,
        ))
    };
    let (view, id) = or_ended(&call, rescheduled.await).await?;
    match view {
        Some(view) => answer_with(&call, &*opened.store, view).await,
        None => {
            let ended = Problem::new(
                StatusCode::NOT_FOUND,
                format!("{id} was rescheduled, and has ended since"),
            );
            Err(ended.because("rescheduled", None))
        }
    }
}

pub(crate) async fn edit(call: Call) -> Result<Answer, Problem> {
    let (edit, deadline) =
        job_in::parse_edit(&call.body, clock::wall_ms()).map_err(Problem::wrong)?;
    let retry = edit.requeue;
    let opened = call.store()?;
    let (queue, id) = place_to_change(&call).await?;
    let place = find::locate(&*opened.store, queue.as_ref(), &id).await?;
    let answer = Answer::json(
        StatusCode::OK,
        &edit_as(call.caller()?, &*opened.store, &place, edit, deadline).await?,
    )?;
    Ok(if retry {
        idempotency::warned(&call.headers, answer)
    } else {
        answer
    })
}

/// Edits a job that is within the caller's bounds.
pub(crate) async fn edit_as<'a>(
    caller: &Caller,
    store: &dyn Store,
    place: &'a JobRef,
    mut edit: Amendment,
    deadline: Option<Due>,
) -> Result<act::Answer<'a>, Problem> {
    // If a bound token chooses the payload, the handler opens that token's batches.
    if let Some(scope) = caller.batches().filter(|_| edit.payload.is_some()) {
        scope.put(&mut edit.meta);
    }
    let answer = act::edit(store, place, edit, deadline, &caller.source()).await?;
    tracing::info!(token = %caller.name, id = %place.id, done = answer.result(), "a job was changed over HTTP");
    Ok(answer)
}

pub(super) async fn found(call: &Call, store: &dyn Operate) -> Result<JobView, Problem> {
    let (queue, id) = place(call, store).await?;
    let view = find::find(store, queue.as_ref(), &id).await?;
    check_job(&view, call.caller()?)?;
    Ok(view)
}

/// The id in the path, or in the parameter `job`: many clients drop `.` and `..` from a path.
pub(super) fn job_id(call: &Call) -> Result<JobId, Problem> {
    match call.query.parsed("job")? {
        None => call.named(),
        Some(id) if call.name.as_deref() == Some("-") => Ok(id),
        Some(_) => Err(Problem::wrong(
            "job: expected - in the path beside it, got another id",
        )),
    }
}

/// Adds the job's state to a 404, if the job has ended and its record is gone.
async fn or_ended<T>(call: &Call, result: Result<T, Problem>) -> Result<T, Problem> {
    let none = match result {
        Err(none) if none.status == StatusCode::NOT_FOUND => none,
        other => return other,
    };
    let (caller, queue) = (call.caller()?, call.query.parsed::<Name>("queue")?);
    let removed = removed_jobs(&*call.store()?.store, queue.as_ref(), &job_id(call)?).await?;
    let own = removed
        .iter()
        .find(|kept| caller.check_queue(&kept.queue).is_ok());
    Err(none.because("not_found", own.map(|kept| kept.state.as_str())))
}

/// As [`place`], but 503 while the job waits in this runner's spool.
async fn place_to_change(call: &Call) -> Result<(Option<Name>, JobId), Problem> {
    let (opened, caller) = (call.store()?, call.caller()?);
    let (ids, queue) = ([job_id(call)?], call.query.parsed::<Name>("queue")?);
    let is_own = |job: &SpoolEntry| {
        let names = job
            .queue
            .parse::<Name>()
            .ok()
            .zip(job.kind.parse::<Name>().ok());
        names.is_some_and(|(queue, kind)| caller.check(&queue, &kind).is_ok())
    };
    let sent = check_sent(
        &*opened.store,
        opened.client.spool(),
        (&ids, queue.as_ref()),
        is_own,
    )
    .await?;
    sent.map_err(Problem::unavailable)?;
    place(call, &*opened.store).await
}

/// The job's id, and the queue in which to look: `None` for all, which only callers without bounds get.
async fn place(call: &Call, store: &dyn FindJobs) -> Result<(Option<Name>, JobId), Problem> {
    let (caller, id) = (call.caller()?, job_id(call)?);
    let queue: Option<Name> = call.query.parsed("queue")?;
    let Some(queues) = &caller.queues else {
        return Ok((queue, id));
    };
    queue
        .as_ref()
        .map_or(Ok(()), |queue| caller.check_queue(queue))?;
    let only = queue.or_else(|| queues.first().filter(|_| queues.len() == 1).cloned());
    let found = store.find(only.as_ref(), &id).await?;
    if let Some(queue) = only {
        // Without a record there is no kind, and the id belongs to the queue.
        found.iter().try_for_each(|view| check_job(view, caller))?;
        return Ok((Some(queue), id));
    }
    let own = found
        .into_iter()
        .filter(|view| check_job(view, caller).is_ok());
    let own: Vec<Name> = own.map(|view| view.job.queue).collect();
    match &own[..] {
        [queue] => Ok((Some(queue.clone()), id)),
        [] => Err(ActionError::not_found(format!("there is no job {id}")).into()),
        several => Err(ambiguous(&id, several.iter()).into()),
    }
}
