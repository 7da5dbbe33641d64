//! Routes of jobs.

use hourhand_admin::json::job_out::LogOut;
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
    let view = found(&call, &*opened.store).await?;
    answer_with(&call, &*opened.store, view).await
}

async fn answer_with(call: &Call, store: &dyn Store, mut view: JobView) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let steps = steps_for(store, &view, caller).await?;
    hide(&mut view, caller);

    let (mut waits, _) = what_waits(store, &view).await?;
    hide_runners(&mut waits, caller);

    let out = shown(&view, caller).waiting_for(&waits).with_steps(&steps);
    Answer::json(StatusCode::OK, &out)
}

pub(crate) async fn logs(call: Call) -> Result<Answer, Problem> {
    if !call.caller()?.payloads {
        return Err(Problem::forbidden("this token may not read logs"));
    }

    let opened = call.store()?;
    let view = found(&call, &*opened.store).await?;
    let steps = steps_for(&*opened.store, &view, call.caller()?).await?;
    let job = JobRef {
        queue: view.job.queue,
        id: view.job.id,
    };
    let logs = opened.store.logs(&job).await?;

    let items = logs.iter().map(|log| LogOut::new(log, &log.text, &steps));
    Answer::complete_list(items.collect())
}

pub(crate) async fn cancel(call: Call) -> Result<Answer, Problem> {
    let retention = call.api.retention.finished;
    apply(call, Change::Cancel(retention)).await
}

pub(crate) async fn retry(call: Call) -> Result<Answer, Problem> {
    let headers = call.headers.clone();
    let answer = apply(call, Change::Requeue).await?;
    Ok(idempotency::warned(&headers, answer))
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Problem> {
    apply(call, Change::Delete).await
}

async fn apply(call: Call, change: Change) -> Result<Answer, Problem> {
    let opened = call.store()?;
    let resolved = place_to_change(&call).await;
    let (queue, id) = or_ended(&call, resolved).await?;

    let answer = change_as(call.caller()?, &*opened.store, change, &id, queue.as_ref()).await?;
    call.api.status.ends.signal(std::slice::from_ref(&id));
    Answer::json(StatusCode::OK, &answer)
}

/// Changes one job for this caller. A change that wasn't made is an error.
pub(crate) async fn change_as<'a>(
    caller: &Caller,
    store: &dyn Store,
    change: Change,
    id: &'a JobId,
    queue: Option<&Name>,
) -> Result<act::Answer<'a>, Problem> {
    let ids = std::slice::from_ref(id);
    let (mut answers, outcome) = act::act(store, change, &caller.source(), ids, queue).await;
    let answer = answers.pop();
    if let Err(error) = outcome {
        let error = match answer {
            // The message warns that the change may have been made.
            Some(answer) => error.and(&answer.message),
            None => error,
        };
        return Err(error.into());
    }

    let answer = answer.ok_or_else(|| Problem::unavailable("the store returned no answer"))?;
    if answer.code != ExitCode::Done {
        let result = answer.result();
        let state = answer.state;
        return Err(Problem::from(answer.into_error()).because(result, state));
    }

    tracing::info!(
        token = %caller.name,
        %id,
        done = answer.result(),
        "a job was changed over HTTP"
    );
    Ok(answer)
}

/// The due time in the parameter `delay` or `at`.
fn parse_due(call: &Call) -> Result<Due, Problem> {
    let now_ms = clock::wall_ms();
    let invalid = |name: &str, error: String| Problem::wrong(format!("{name}: {error}"));

    match (call.query.text("delay"), call.query.text("at")) {
        (Some(text), None) => units::delay_ms(text, now_ms)
            .map(Due::In)
            .map_err(|error| invalid("delay", error)),
        (None, Some(text)) => units::due_instant_ms(text, now_ms)
            .map(Due::At)
            .map_err(|error| invalid("at", error)),
        _ => Err(Problem::wrong(
            "expected either delay or at in the URL, as in ?delay=1h",
        )),
    }
}

pub(crate) async fn reschedule(call: Call) -> Result<Answer, Problem> {
    let due = parse_due(&call)?;
    let opened = call.store()?;

    let rescheduled = async {
        let (queue, id) = place_to_change(&call).await?;
        let job = find::locate(&*opened.store, queue.as_ref(), &id).await?;
        let view = act::reschedule(&*opened.store, &job, due, &call.caller()?.source()).await?;
        Ok((view, id))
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
    let requeues = edit.requeue;

    let opened = call.store()?;
    let (queue, id) = place_to_change(&call).await?;
    let job = find::locate(&*opened.store, queue.as_ref(), &id).await?;
    let edited = edit_as(call.caller()?, &*opened.store, &job, edit, deadline).await?;

    let answer = Answer::json(StatusCode::OK, &edited)?;
    if requeues {
        return Ok(idempotency::warned(&call.headers, answer));
    }
    Ok(answer)
}

/// Edits a job that is within the caller's bounds.
pub(crate) async fn edit_as<'a>(
    caller: &Caller,
    store: &dyn Store,
    job: &'a JobRef,
    mut edit: Amendment,
    deadline: Option<Due>,
) -> Result<act::Answer<'a>, Problem> {
    // If a bound token chooses the payload, the handler opens that token's batches.
    if let Some(scope) = caller.batches()
        && edit.payload.is_some()
    {
        scope.put(&mut edit.meta);
    }

    let answer = act::edit(store, job, edit, deadline, &caller.source()).await?;
    tracing::info!(
        token = %caller.name,
        id = %job.id,
        done = answer.result(),
        "a job was changed over HTTP"
    );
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
    let not_found = match result {
        Err(not_found) if not_found.status == StatusCode::NOT_FOUND => not_found,
        other => return other,
    };

    let caller = call.caller()?;
    let queue = call.query.parsed::<Name>("queue")?;
    let removed = removed_jobs(&*call.store()?.store, queue.as_ref(), &job_id(call)?).await?;
    let visible = removed
        .iter()
        .find(|kept| caller.may_use_queue(&kept.queue));
    Err(not_found.because("not_found", visible.map(|kept| kept.state.as_str())))
}

/// As [`place`], but 503 while the job waits in this runner's spool.
async fn place_to_change(call: &Call) -> Result<(Option<Name>, JobId), Problem> {
    let opened = call.store()?;
    let caller = call.caller()?;
    let ids = [job_id(call)?];
    let queue = call.query.parsed::<Name>("queue")?;
    let is_visible = |job: &SpoolEntry| match (job.queue.parse(), job.kind.parse()) {
        (Ok(queue), Ok(kind)) => caller.reaches(&queue, &kind),
        _ => false,
    };

    let sent = check_sent(
        &*opened.store,
        opened.client.spool(),
        (&ids, queue.as_ref()),
        is_visible,
    )
    .await?;
    sent.map_err(Problem::unavailable)?;
    place(call, &*opened.store).await
}

/// The job's id, and the queue in which to look: `None` for all, which only callers without bounds
/// get.
async fn place(call: &Call, store: &dyn FindJobs) -> Result<(Option<Name>, JobId), Problem> {
    let caller = call.caller()?;
    let id = job_id(call)?;
    let queue: Option<Name> = call.query.parsed("queue")?;
    let Some(queues) = &caller.queues else {
        return Ok((queue, id));
    };

    let only_queue = match queue {
        Some(queue) => {
            caller.check_queue(&queue)?;
            Some(queue)
        }
        None if queues.len() == 1 => queues.first().cloned(),
        None => None,
    };
    let found = store.find(only_queue.as_ref(), &id).await?;
    if let Some(queue) = only_queue {
        // Without a record there is no kind, and the id belongs to the queue.
        for view in &found {
            check_job(view, caller)?;
        }
        return Ok((Some(queue), id));
    }

    let visible_queues: Vec<Name> = found
        .into_iter()
        .filter(|view| check_job(view, caller).is_ok())
        .map(|view| view.job.queue)
        .collect();
    match &visible_queues[..] {
        [queue] => Ok((Some(queue.clone()), id)),
        [] => Err(ActionError::not_found(format!("there is no job {id}")).into()),
        several => Err(ambiguous(&id, several.iter()).into()),
    }
}
