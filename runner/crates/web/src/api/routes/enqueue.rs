//! `POST /v1/jobs`.

use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::operate::enqueue::{conflict, frees_its_id, unsure, unsure_of_all};
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::follow::{Followed, make_awaited};
use hourhand_client::Accepted;
use hourhand_core::clock::{self, Monotonic};
use hourhand_core::job::NewJob;
use hourhand_input::fields::cause;
use hourhand_input::job_in;
use hourhand_store::{BATCH_MAX, Disposition, Enqueued, FindJobs};
use hourhand_telemetry::traces::TraceContext;
use http::{HeaderMap, StatusCode};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::result;
use crate::api::access::tokens::{Caller, Role};
use crate::api::call::{Answer, Call};
use crate::api::idempotency::{self, Keyed};
use crate::api::{Api, Problem};

/// The jobs in the body of an enqueue.
struct EnqueueBody {
    jobs: Vec<NewJob>,
    /// An array is answered with a list, even if it has only one job.
    is_array: bool,
}

pub(crate) async fn enqueue(mut call: Call) -> Result<Answer, Problem> {
    let until = result::until(&call)?;
    let body = read(&call.body, &call.caller()?.source())?;
    if until.is_some() {
        call.caller()?.check_role(Role::Result)?;
        if body.is_array {
            return Err(Problem::wrong(
                "wait: expected one job, got an array: enqueue it without wait, and ask for each result",
            ));
        }
    }

    let is_unsafe_to_repeat = body.jobs.iter().any(frees_its_id);
    let answer = answer(&mut call, body, until).await?;
    if is_unsafe_to_repeat {
        return Ok(idempotency::warned(&call.headers, answer));
    }
    Ok(answer)
}

/// Enqueues the jobs. With `until`, also waits for the single job to end.
async fn answer(
    call: &mut Call,
    body: EnqueueBody,
    until: Option<Monotonic>,
) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let is_awaited = until.is_some();
    let (jobs, answers) = store(&call.api, caller, &call.headers, body.jobs, is_awaited).await?;
    if body.is_array {
        return Answer::complete_list(answers.iter().map(EnqueuedOut::from).collect());
    }

    let (Some(answer), Some(job)) = (answers.first(), jobs.first()) else {
        return Err(Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the store returned no answer for the job",
        ));
    };
    let status = match answer {
        Accepted::Spooled(_) => StatusCode::ACCEPTED,
        Accepted::Stored(stored) => match stored.disposition {
            Disposition::Conflict => {
                let error = taken(&*call.store()?.store, caller, job, stored).await;
                return Err(error.into());
            }
            Disposition::Created => StatusCode::CREATED,
            _ => StatusCode::OK,
        },
    };
    let Some(until) = until else {
        return Answer::json(status, &EnqueuedOut::from(answer));
    };

    if let Accepted::Stored(stored) = answer {
        let job = Followed::enqueued(job, stored);
        let is_repeat = job.is_repeat;
        drop(jobs);
        match result::wait(call, job, until).await {
            // The job is enqueued, and the caller needs its id.
            Err(problem) if problem.status.is_server_error() => {}
            // Without `kept`, the sender would take the result of the earlier event for its own.
            Ok(waiting) if is_repeat && waiting.status == StatusCode::ACCEPTED => {}
            ended => return ended,
        }
    }
    Answer::json(StatusCode::ACCEPTED, &EnqueuedOut::from(answer)).map(result::early)
}

/// The error for an id conflict. It describes the existing job only to a caller that may see it.
pub(crate) async fn taken(
    store: &dyn FindJobs,
    caller: &Caller,
    job: &NewJob,
    answer: &Enqueued,
) -> ActionError {
    let queue = &job.queue;
    let id = &answer.id;

    if caller.kinds.is_some() {
        let found = store.find(Some(queue), id).await.unwrap_or_default();
        let is_visible = found
            .iter()
            .any(|view| caller.reaches(queue, &view.job.kind));
        if !is_visible {
            return ActionError::conflict(format!(
                "the id {id} is taken in queue {queue}: nothing was enqueued. Choose another id"
            ));
        }
    }

    conflict(store, job, answer).await
}

/// Enqueues the jobs as the caller's. Returns them as they were sent to the store, and an answer
/// for each.
pub(crate) async fn store(
    api: &Api,
    caller: &Caller,
    headers: &HeaderMap,
    mut jobs: Vec<NewJob>,
    is_awaited: bool,
) -> Result<(Vec<NewJob>, Vec<Accepted>), Problem> {
    let idempotent = Keyed::give_ids(headers, caller, &mut jobs)?;
    let scope = caller.batches();
    let trace = headers
        .get(TraceContext::NAME)
        .and_then(|value| TraceContext::parse(value.to_str().ok()?));

    for job in &mut jobs {
        if let Some(trace) = trace
            && !has_valid_trace(job)
        {
            job.traceparent = Some(trace.to_string());
        }
        caller.check(&job.queue, &job.kind)?;
        if let Some(scope) = &scope {
            scope.add_to(job).map_err(Problem::wrong)?;
        }
        if let Some(idempotent) = &idempotent {
            idempotent.mark(job);
        }
        if is_awaited {
            make_awaited(job)?;
        }
    }

    let opened = api.store()?;
    if let Some(idempotent) = &idempotent {
        idempotent.check(&api.keys, &*opened.store, &jobs).await?;
    }
    let mut answers = match (opened.client.enqueue_checked(&jobs).await, &jobs[..]) {
        (Ok(answers), _) => answers,
        (Err(error), [job]) => return Err(unsure(error, job).into()),
        (Err(error), _) => return Err(unsure_of_all(error, "the jobs", &jobs).into()),
    };

    if let Some(idempotent) = idempotent {
        idempotent
            .confirm(&api.keys, &*opened.store, &jobs, &mut answers)
            .await?;
    }
    Ok((jobs, answers))
}

fn has_valid_trace(job: &NewJob) -> bool {
    job.traceparent
        .as_deref()
        .and_then(TraceContext::parse)
        .is_some()
}

/// Parses one job, or an array of jobs.
fn read(body: &[u8], source: &str) -> Result<EnqueueBody, Problem> {
    let now_ms = clock::wall_ms();
    let parse = |text: &[u8]| job_in::parse(text, now_ms, source);
    let is_array = body.trim_ascii_start().first() == Some(&b'[');
    if !is_array {
        let jobs = vec![parse(body).map_err(Problem::wrong)?];
        return Ok(EnqueueBody { jobs, is_array });
    }

    let invalid_json = |error| {
        Problem::wrong(format!(
            "expected a job, or an array of jobs: {error}{}",
            cause(body)
        ))
    };
    // Counting takes no memory. A list of millions of tiny items would take eight times that of the
    // body.
    let job_count = serde_json::from_slice::<Vec<IgnoredAny>>(body)
        .map_err(invalid_json)?
        .len();
    if job_count == 0 {
        return Err(Problem::wrong(
            "expected at least one job, got an empty array",
        ));
    }
    if job_count > BATCH_MAX {
        return Err(Problem::wrong(format!(
            "expected at most {BATCH_MAX} jobs, got {job_count}: send them in several requests"
        )));
    }

    let items: Vec<&RawValue> = serde_json::from_slice(body).map_err(invalid_json)?;
    let mut jobs = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let job = parse(item.get().as_bytes());
        jobs.push(job.map_err(|error| Problem::wrong(format!("job {}: {error}", index + 1)))?);
    }
    Ok(EnqueueBody { jobs, is_array })
}
