//! `POST /v1/jobs`.

use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::operate::enqueue::{
    explain_error, explain_error_for_jobs, frees_id_early, id_conflict_error,
};
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::follow::{JobPoller, make_awaited};
use hourhand_client::{ANSWER_WITHIN, AcceptedJob};
use hourhand_core::clock::{self, Monotonic};
use hourhand_core::job::{AGE_MS_MAX, NewJob};
use hourhand_input::fields::syntax_hint;
use hourhand_input::job_in;
use hourhand_store::{BATCH_MAX, EnqueueDisposition, EnqueueReply, FindJobs};
use hourhand_telemetry::traces::TraceContext;
use http::{HeaderMap, StatusCode};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::result;
use crate::api::access::tokens::{ApiCaller, TokenRole};
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::idempotency::{self, IdempotentEnqueueHashes};
use crate::api::{ApiError, ApiState, RouteResult};

/// The header with the milliseconds since the first try of a request. A request that began before a cancel doesn't undo it.
pub(crate) const AGE_HEADER: &str = "Hourhand-Age";

/// The jobs in the body of an enqueue.
struct EnqueueBody {
    jobs: Vec<NewJob>,
    /// An array is answered with a list, even if it has only one job.
    is_array: bool,
}

pub(crate) async fn enqueue(mut call: AuthorizedApiRequest) -> RouteResult {
    let wait_until = result::wait_deadline(&call)?;
    let body = parse_body(&call.body, &call.caller()?.source())?;
    if wait_until.is_some() {
        call.caller()?.check_role(TokenRole::Result)?;
        if body.is_array {
            return Err(ApiError::bad_request(
                "wait: expected one job, got an array: enqueue it without wait, and ask for each result",
            ));
        }
    }

    let is_unsafe_to_repeat = body.jobs.iter().any(frees_id_early);
    let answer = enqueue_and_answer(&mut call, body, wait_until).await?;
    if is_unsafe_to_repeat {
        return Ok(idempotency::warn_if_key_is_ineffective(
            &call.headers,
            answer,
        ));
    }
    Ok(answer)
}

/// Enqueues the jobs. With `wait_until`, also waits for the single job to end.
async fn enqueue_and_answer(
    call: &mut AuthorizedApiRequest,
    body: EnqueueBody,
    wait_until: Option<Monotonic>,
) -> RouteResult {
    let caller = call.caller()?;
    let is_awaited = wait_until.is_some();
    let (jobs, answers) =
        enqueue_as_caller(&call.api, caller, &call.headers, body.jobs, is_awaited).await?;
    if body.is_array {
        return BufferedHttpResponse::complete_list(
            answers.iter().map(EnqueuedOut::from).collect(),
        );
    }

    let (Some(answer), Some(job)) = (answers.first(), jobs.first()) else {
        return Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the store returned no answer for the job",
        ));
    };
    let status = match answer {
        AcceptedJob::Spooled(_) => StatusCode::ACCEPTED,
        AcceptedJob::Stored(stored) => match stored.disposition {
            EnqueueDisposition::Conflict => {
                let error = id_taken_error(&*call.store()?.store, caller, job, stored).await;
                return Err(error.into());
            }
            EnqueueDisposition::Created => StatusCode::CREATED,
            _ => StatusCode::OK,
        },
    };
    let Some(wait_until) = wait_until else {
        return BufferedHttpResponse::json(status, &EnqueuedOut::from(answer));
    };

    if let AcceptedJob::Stored(stored) = answer {
        let poller = JobPoller::after_enqueue(job, stored);
        let is_repeat = poller.is_repeat;
        drop(jobs);
        match result::wait_for_end(call, poller, wait_until).await {
            // The job is enqueued, and the caller needs its id.
            Err(problem) if problem.status.is_server_error() => {}
            // Without `kept`, the sender would take the result of the earlier event for its own.
            Ok(waiting) if is_repeat && waiting.status == StatusCode::ACCEPTED => {}
            ended => return ended,
        }
    }
    BufferedHttpResponse::json(StatusCode::ACCEPTED, &EnqueuedOut::from(answer))
        .map(result::with_retry_after)
}

/// The error for an id conflict. It describes the existing job only to a caller that may see it.
pub(crate) async fn id_taken_error(
    store: &dyn FindJobs,
    caller: &ApiCaller,
    job: &NewJob,
    answer: &EnqueueReply,
) -> ActionError {
    let queue = &job.queue;
    let id = &answer.id;

    if caller.kinds.is_some() {
        let found = store.find(Some(queue), id).await.unwrap_or_default();
        let is_visible = found
            .iter()
            .any(|view| caller.may_access(queue, &view.job.kind));
        if !is_visible {
            return ActionError::conflict(format!(
                "the id {id} is taken in queue {queue}: nothing was enqueued. Choose another id"
            ));
        }
    }

    id_conflict_error(store, job, answer).await
}

/// Enqueues the jobs as the caller's. Returns them as the store has or will get them, and an answer
/// for each.
pub(crate) async fn enqueue_as_caller(
    api: &ApiState,
    caller: &ApiCaller,
    headers: &HeaderMap,
    mut jobs: Vec<NewJob>,
    is_awaited: bool,
) -> Result<(Vec<NewJob>, Vec<AcceptedJob>), ApiError> {
    let idempotent = IdempotentEnqueueHashes::assign_ids(headers, caller, &mut jobs)?;
    let scope = caller.batch_scope();
    let trace = headers
        .get(TraceContext::NAME)
        .and_then(|value| TraceContext::parse(value.to_str().ok()?));

    let age_ms = parse_age_ms(headers)?;
    check_bounds(api, caller, &jobs).await?;

    for job in &mut jobs {
        job.age_ms = age_ms;
        if let Some(trace) = trace
            && !has_valid_trace(job)
        {
            job.traceparent = Some(trace.to_string());
        }
        if let Some(scope) = &scope {
            scope.add_to(job).map_err(ApiError::bad_request)?;
        }
    }
    if let Some(idempotent) = &idempotent {
        idempotent.attach_hashes(&mut jobs);
    }
    if is_awaited {
        jobs.iter_mut().try_for_each(make_awaited)?;
    }

    let backend = api.store()?;
    if let Some(idempotent) = &idempotent {
        idempotent
            .check_key_not_reused(&api.idempotency_keys, &*backend.store, &jobs)
            .await?;
    }
    let mut answers = match (backend.client.enqueue_checked(&jobs).await, &jobs[..]) {
        (Ok(answers), _) => answers,
        (Err(error), [job]) => return Err(explain_error(error, job).into()),
        (Err(error), _) => return Err(explain_error_for_jobs(error, "the jobs", &jobs).into()),
    };

    backend.client.use_stored_names(&mut jobs);

    if let Some(idempotent) = idempotent {
        idempotent
            .confirm(&api.idempotency_keys, &*backend.store, &jobs, &mut answers)
            .await?;
    }
    Ok((jobs, answers))
}

/// Checks that the caller may enqueue these jobs. Its bounds apply to their stored names, as they do when it reads them.
async fn check_bounds(api: &ApiState, caller: &ApiCaller, jobs: &[NewJob]) -> Result<(), ApiError> {
    if !caller.is_bound() {
        return Ok(());
    }

    // While the store is unavailable, the last known aliases decide, so that the jobs can go to the spool.
    let client = &api.store()?.client;
    _ = tokio::time::timeout(ANSWER_WITHIN, client.aliases()).await;

    let aliases = client.last_aliases();
    for job in jobs {
        let mut kind = job.kind.clone();
        let mut queue = job.queue.clone();
        aliases.apply(&mut kind, &mut queue);
        caller.check_bounds(&queue, &kind)?;
    }
    Ok(())
}

fn parse_age_ms(headers: &HeaderMap) -> Result<u64, ApiError> {
    let Some(value) = headers.get(AGE_HEADER) else {
        return Ok(0);
    };

    let text = String::from_utf8_lossy(value.as_bytes());
    match text.parse::<u64>() {
        Ok(age_ms) if age_ms <= AGE_MS_MAX => Ok(age_ms),
        _ => Err(ApiError::bad_request(format!(
            "{AGE_HEADER}: expected the milliseconds since the first try, at most {AGE_MS_MAX}, got {text:.40}"
        ))),
    }
}

fn has_valid_trace(job: &NewJob) -> bool {
    job.traceparent
        .as_deref()
        .and_then(TraceContext::parse)
        .is_some()
}

/// Parses one job, or an array of jobs.
fn parse_body(body: &[u8], source: &str) -> Result<EnqueueBody, ApiError> {
    let now_ms = clock::wall_ms();
    let parse = |text: &[u8]| job_in::parse(text, now_ms, source);
    let is_array = body.trim_ascii_start().first() == Some(&b'[');
    if !is_array {
        let jobs = vec![parse(body).map_err(ApiError::bad_request)?];
        return Ok(EnqueueBody { jobs, is_array });
    }

    let invalid_json = |error| {
        ApiError::bad_request(format!(
            "expected a job, or an array of jobs: {error}{}",
            syntax_hint(body)
        ))
    };
    // Counting takes no memory. A list of millions of tiny items would take eight times that of the
    // body.
    let job_count = serde_json::from_slice::<Vec<IgnoredAny>>(body)
        .map_err(invalid_json)?
        .len();
    if job_count == 0 {
        return Err(ApiError::bad_request(
            "expected at least one job, got an empty array",
        ));
    }
    if job_count > BATCH_MAX {
        return Err(ApiError::bad_request(format!(
            "expected at most {BATCH_MAX} jobs, got {job_count}: send them in several requests"
        )));
    }

    let items: Vec<&RawValue> = serde_json::from_slice(body).map_err(invalid_json)?;
    let mut jobs = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let job = parse(item.get().as_bytes());
        jobs.push(
            job.map_err(|error| ApiError::bad_request(format!("job {}: {error}", index + 1)))?,
        );
    }
    Ok(EnqueueBody { jobs, is_array })
}
