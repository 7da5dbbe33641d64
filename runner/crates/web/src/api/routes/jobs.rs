//! Routes of jobs.

use hourhand_admin::json::job_out::AttemptLogOut;
use hourhand_admin::operate::act;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::find::{self, ambiguous_id_error, read_wait_reasons, removed_jobs};
use hourhand_admin::operate::spooled::{JobInSpoolCheckError, check_not_spooled};
use hourhand_client::SpoolEntry;
use hourhand_core::clock;
use hourhand_core::job::{DueTime, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_input::job_in;
use hourhand_store::{JobAmendment, JobChange, JobRef, OperatorStore, Store};
use hourhand_util::units;
use http::StatusCode;

use super::page::{
    answer_with_job_page, check_job_visible, job_json, redact_job, redact_waits, redacted_steps,
};
use crate::api::access::tokens::ApiCaller;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult, idempotency};

pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    answer_with_job_page(&call, &call.query).await
}

pub(crate) async fn show(call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let view = find_requested_job(&call, &*backend.store).await?;
    answer_with_job(&call, &*backend.store, view).await
}

async fn answer_with_job(
    call: &AuthorizedApiRequest,
    store: &dyn Store,
    mut view: JobView,
) -> RouteResult {
    let caller = call.caller()?;
    let steps = redacted_steps(store, &view, caller).await?;
    redact_job(&mut view, caller);

    let (mut waits, _) = read_wait_reasons(store, &view).await?;
    redact_waits(&mut waits, caller);

    let out = job_json(&view, caller)
        .with_wait_reasons(&waits)
        .with_steps(&steps)
        .with_cpu_usage(&view);
    BufferedHttpResponse::json(StatusCode::OK, &out)
}

pub(crate) async fn logs(call: AuthorizedApiRequest) -> RouteResult {
    if !call.caller()?.may_read_payloads {
        return Err(ApiError::forbidden("this token may not read logs"));
    }

    let backend = call.store()?;
    let view = find_requested_job(&call, &*backend.store).await?;
    let steps = redacted_steps(&*backend.store, &view, call.caller()?).await?;
    let job = JobRef {
        queue: view.job.queue,
        id: view.job.id,
    };
    let logs = backend.store.logs(&job).await?;

    let items = logs
        .iter()
        .map(|log| AttemptLogOut::new(log, &log.text, &steps));
    BufferedHttpResponse::complete_list(items.collect())
}

pub(crate) async fn cancel(call: AuthorizedApiRequest) -> RouteResult {
    let retention = call.api.retention.for_cancels();
    apply_change(call, JobChange::Cancel(retention)).await
}

pub(crate) async fn retry(call: AuthorizedApiRequest) -> RouteResult {
    let headers = call.headers.clone();
    let change = if call.query.parsed("again")?.unwrap_or(false) {
        JobChange::Requeue
    } else {
        JobChange::RequeueUnlessCompleted
    };
    let answer = apply_change(call, change).await?;
    Ok(idempotency::warn_if_key_is_ineffective(&headers, answer))
}

pub(crate) async fn delete(call: AuthorizedApiRequest) -> RouteResult {
    apply_change(call, JobChange::Delete).await
}

async fn apply_change(call: AuthorizedApiRequest, change: JobChange) -> RouteResult {
    let backend = call.store()?;
    let prefers_unfinished = matches!(change, JobChange::Cancel(_));
    let resolved = resolve_unspooled_job(&call, prefers_unfinished).await;
    let (queue, id) = add_state_to_not_found(&call, resolved).await?;

    let answer =
        change_job_as(call.caller()?, &*backend.store, change, &id, queue.as_ref()).await?;
    call.api.status.job_ends.notify(std::slice::from_ref(&id));
    BufferedHttpResponse::json(StatusCode::OK, &answer)
}

/// Changes one job for this caller. A change that wasn't made is an error.
pub(crate) async fn change_job_as<'a>(
    caller: &ApiCaller,
    store: &dyn Store,
    change: JobChange,
    id: &'a JobId,
    queue: Option<&Name>,
) -> Result<act::JobChangeOut<'a>, ApiError> {
    let ids = std::slice::from_ref(id);
    let (mut answers, outcome) =
        act::change_jobs_by_id(store, change, &caller.source(), ids, queue).await;
    let answer = answers.pop();
    if let Err(error) = outcome {
        let error = match answer {
            // The message warns that the change may have been made.
            Some(answer) => error.with_appended_line(&answer.message),
            None => error,
        };
        return Err(error.into());
    }

    let answer = answer.ok_or_else(|| ApiError::unavailable("the store returned no answer"))?;
    if answer.code != ExitCode::Done {
        let result = answer.result();
        let state = answer.state;
        return Err(ApiError::from(answer.into_error()).with_cause(result, state));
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
fn parse_due(call: &AuthorizedApiRequest) -> Result<DueTime, ApiError> {
    let now_ms = clock::wall_ms();

    match (call.query.text("delay"), call.query.text("at")) {
        (Some(text), None) => units::parse_delay_ms(text)
            .map(DueTime::In)
            .map_err(|error| ApiError::in_param("delay", error)),
        (None, Some(text)) => units::parse_due_time_ms(text, now_ms)
            .map(DueTime::At)
            .map_err(|error| ApiError::in_param("at", error)),
        _ => Err(ApiError::bad_request(
            "expected either delay or at in the URL, as in ?delay=1h",
        )),
    }
}

pub(crate) async fn reschedule(call: AuthorizedApiRequest) -> RouteResult {
    let due = parse_due(&call)?;
    let backend = call.store()?;

    let rescheduled = async {
        let (queue, id) = resolve_unspooled_job(&call, true).await?;
        let job = find::locate_job(&*backend.store, queue.as_ref(), &id).await?;
        let view = act::reschedule(&*backend.store, &job, due, &call.caller()?.source()).await?;
        Ok((view, id))
    };
    let (view, id) = add_state_to_not_found(&call, rescheduled.await).await?;

    match view {
        Some(view) => answer_with_job(&call, &*backend.store, view).await,
        None => {
            let ended = ApiError::new(
                StatusCode::NOT_FOUND,
                format!("{id} was rescheduled, and has ended since"),
            );
            Err(ended.with_cause("rescheduled", None))
        }
    }
}

pub(crate) async fn edit(call: AuthorizedApiRequest) -> RouteResult {
    let (edit, deadline) =
        job_in::parse_edit(&call.body, clock::wall_ms()).map_err(ApiError::bad_request)?;
    let requeues = edit.requeue;

    let backend = call.store()?;
    let (queue, id) = resolve_unspooled_job(&call, false).await?;
    let job = find::locate_job(&*backend.store, queue.as_ref(), &id).await?;
    let again = call.query.parsed("again")?.unwrap_or(false);
    let edited = edit_job_as(call.caller()?, &*backend.store, &job, edit, deadline, again).await?;

    let answer = BufferedHttpResponse::json(StatusCode::OK, &edited)?;
    if requeues {
        return Ok(idempotency::warn_if_key_is_ineffective(
            &call.headers,
            answer,
        ));
    }
    Ok(answer)
}

/// Edits a job that is within the caller's bounds.
pub(crate) async fn edit_job_as<'a>(
    caller: &ApiCaller,
    store: &dyn Store,
    job: &'a JobRef,
    mut edit: JobAmendment,
    deadline: Option<DueTime>,
    again: bool,
) -> Result<act::JobChangeOut<'a>, ApiError> {
    // If a bound token chooses the payload, the handler opens that token's batches.
    if let Some(scope) = caller.batch_scope()
        && edit.payload.is_some()
    {
        scope.put(&mut edit.meta);
    }

    let answer = act::edit_job(store, job, edit, deadline, again, &caller.source()).await?;
    tracing::info!(
        token = %caller.name,
        id = %job.id,
        done = answer.result(),
        "a job was changed over HTTP"
    );
    Ok(answer)
}

pub(super) async fn find_requested_job(
    call: &AuthorizedApiRequest,
    store: &dyn OperatorStore,
) -> Result<JobView, ApiError> {
    let (queue, id) = resolve_queue_and_id(call, store, false).await?;
    let view = find::find_job(store, queue.as_ref(), &id).await?;
    check_job_visible(&view, call.caller()?)?;
    Ok(view)
}

/// The id in the path, or in the parameter `job`: many clients drop `.` and `..` from a path.
pub(super) fn job_id(call: &AuthorizedApiRequest) -> Result<JobId, ApiError> {
    match call.query.parsed("job")? {
        None => call.parse_path_param(),
        Some(id) if call.path_param.as_deref() == Some("-") => Ok(id),
        Some(_) => Err(ApiError::bad_request(
            "job: expected - in the path beside it, got another id",
        )),
    }
}

/// Adds the job's state to a 404, if the job has ended and its record is gone.
async fn add_state_to_not_found<T>(
    call: &AuthorizedApiRequest,
    result: Result<T, ApiError>,
) -> Result<T, ApiError> {
    let not_found = match result {
        Err(not_found) if not_found.status == StatusCode::NOT_FOUND => not_found,
        other => return other,
    };

    let caller = call.caller()?;
    let queue = call.query.parsed::<Name>("queue")?;
    let removed = removed_jobs(&*call.store()?.store, queue.as_ref(), &job_id(call)?).await?;
    let visible = removed
        .iter()
        .find(|reservation| caller.may_use_queue(&reservation.queue));
    Err(not_found.with_cause(
        "not_found",
        visible.map(|reservation| reservation.state.as_str()),
    ))
}

/// As [`resolve_queue_and_id`], but 503 while the job waits in this runner's spool.
async fn resolve_unspooled_job(
    call: &AuthorizedApiRequest,
    prefers_unfinished: bool,
) -> Result<(Option<Name>, JobId), ApiError> {
    let backend = call.store()?;
    let caller = call.caller()?;
    let ids = [job_id(call)?];
    let queue = call.query.parsed::<Name>("queue")?;
    let is_visible = |job: &SpoolEntry| match (job.queue.parse(), job.kind.parse()) {
        (Ok(queue), Ok(kind)) => caller.may_access(&queue, &kind),
        _ => false,
    };

    check_not_spooled(
        &*backend.store,
        backend.client.spool(),
        &ids,
        queue.as_ref(),
        is_visible,
    )
    .await
    .map_err(|error| match error {
        JobInSpoolCheckError::Store(error) => error.into(),
        JobInSpoolCheckError::StillSpooled { .. } => ApiError::unavailable(error.to_string()),
    })?;
    resolve_queue_and_id(call, &*backend.store, prefers_unfinished).await
}

/// The job's id, and the queue in which to look: `None` for all, which only callers without bounds
/// get. For `prefers_unfinished`, see [`find::queue_of_unfinished`].
async fn resolve_queue_and_id(
    call: &AuthorizedApiRequest,
    store: &dyn OperatorStore,
    prefers_unfinished: bool,
) -> Result<(Option<Name>, JobId), ApiError> {
    let caller = call.caller()?;
    let id = job_id(call)?;
    let queue: Option<Name> = call.query.parsed("queue")?;
    let Some(queues) = &caller.queues else {
        if prefers_unfinished {
            return Ok((
                find::queue_of_unfinished(store, queue.as_ref(), &id).await?,
                id,
            ));
        }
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
            check_job_visible(view, caller)?;
        }
        return Ok((Some(queue), id));
    }

    let mut visible = found;
    visible.retain(|view| check_job_visible(view, caller).is_ok());
    if prefers_unfinished {
        find::prefer_unfinished(&mut visible);
    }

    let visible_queues: Vec<Name> = visible.into_iter().map(|view| view.job.queue).collect();
    match &visible_queues[..] {
        [queue] => Ok((Some(queue.clone()), id)),
        [] => Err(ActionError::not_found(format!("there is no job {id}")).into()),
        several => Err(ambiguous_id_error(&id, several.iter()).into()),
    }
}
