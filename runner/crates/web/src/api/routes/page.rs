//! Lists and redacts jobs according to the caller's bounds and rights.

use std::collections::BTreeSet;

use hourhand_admin::json::job_out::{JobOut, ListPageOut};
use hourhand_admin::json::step_out::WorkflowStepOut;
use hourhand_admin::json::waits_out::WaitReasonOut;
use hourhand_admin::operate::find::no_such_job;
use hourhand_admin::operate::search::{JobSearchFilter, JobSearchPage, search_jobs, search_queues};
use hourhand_admin::operate::steps::read_steps;
use hourhand_core::effects::META_PARENT;
use hourhand_core::job::{ConcurrencyKey, Job, JobView, TokenBatchNameSuffix};
use hourhand_core::names::Name;
use hourhand_core::steps::Step;
use hourhand_store::{JobListQuery, Store};
use http::StatusCode;

use super::filter::JobFilter;
use crate::api::access::tokens::ApiCaller;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::query::QueryParams;
use crate::api::{ApiError, ApiState, RouteResult};

/// What a bound caller sees in place of the name of a runner.
pub(crate) const REDACTED_RUNNER: &str = "a runner";

/// Answers with a page of the jobs that these parameters select.
pub(crate) async fn answer_with_job_page(
    call: &AuthorizedApiRequest,
    params: &QueryParams,
) -> RouteResult {
    let caller = call.caller()?;
    let limit = call.page_limit()?;
    let JobFilter { query, search } = JobFilter::from_params(params, &*call.store()?.store).await?;
    let query = JobListQuery { limit, ..query };

    let JobSearchPage { items, cursor, .. } =
        search_visible_jobs(&call.api, caller, query, &search).await?;
    let items = items.iter().map(|view| job_json(view, caller)).collect();
    BufferedHttpResponse::json(StatusCode::OK, &ListPageOut { items, cursor })
}

/// Searches the jobs that the caller may see, and redacts them.
///
/// # Errors
/// When the filter is invalid or not allowed for the caller, or the store fails.
pub(crate) async fn search_visible_jobs(
    api: &ApiState,
    caller: &ApiCaller,
    query: JobListQuery,
    search: &JobSearchFilter,
) -> Result<JobSearchPage, ApiError> {
    check_filter(caller, &query, search)?;
    let search = &JobSearchFilter {
        without_payloads: !caller.may_read_payloads,
        ..search.clone()
    };

    let backend = api.store()?;
    let _permit = api.list_permits.acquire().await;
    let redact_and_keep = |view: &mut JobView| {
        redact_job(view, caller);
        caller.may_access(&view.job.queue, &view.job.kind)
    };

    match (&caller.queues, &query.queue) {
        (Some(queues), None) => {
            let found =
                search_queues(&*backend.store, queues, query, search, redact_and_keep).await?;
            found.ok_or_else(|| {
                ApiError::bad_request("invalid cursor: expected the one of the previous page")
            })
        }
        _ => Ok(search_jobs(&*backend.store, query, search, redact_and_keep).await?),
    }
}

/// # Errors
/// When the filter names a queue or a kind outside the caller's bounds, or an error that it may not
/// read.
pub(crate) fn check_filter(
    caller: &ApiCaller,
    query: &JobListQuery,
    search: &JobSearchFilter,
) -> Result<(), ApiError> {
    if !caller.may_read_payloads && (query.error.is_some() || search.error_group.is_some()) {
        return Err(ApiError::forbidden(
            "texts of errors may quote payloads, and this token may not read those",
        ));
    }
    if caller.is_bound() && search.names_a_runner() {
        return Err(ApiError::forbidden(
            "a token that is bound to queues may not filter by runner",
        ));
    }

    if let Some(queue) = &query.queue {
        caller.check_queue(queue)?;
    }
    if let Some(kind) = &query.kind {
        caller.check_kind(kind)?;
    }
    Ok(())
}

/// # Errors
/// When the job is outside the caller's bounds. The answer is the same as if it did not exist.
pub(crate) fn check_job_visible(view: &JobView, caller: &ApiCaller) -> Result<(), ApiError> {
    let Job {
        id, queue, kind, ..
    } = &view.job;
    if caller.may_access(queue, kind) {
        Ok(())
    } else {
        Err(no_such_job(id, queue).into())
    }
}

/// Removes the names of runners and of queues that the caller may not see, and texts of handlers if
/// it may not read payloads.
pub(crate) fn redact_job(view: &mut JobView, caller: &ApiCaller) {
    if let Some(queues) = &caller.queues {
        redact_other_queues(view, queues);
        redact_infrastructure(view);
        redact_batch_details(view);
    }
    if !caller.may_read_payloads || caller.is_bound() {
        redact_step_notes(view);
    }
    if !caller.may_read_payloads {
        redact_handler_messages(view);
    }
}

/// Removes references to jobs that may be outside these queues.
fn redact_other_queues(view: &mut JobView, queues: &BTreeSet<Name>) {
    let is_visible = |parent: &str| {
        parent
            .split_once('/')
            .is_some_and(|(queue, _)| queues.iter().any(|own| own.as_str() == queue))
    };
    view.job
        .meta
        .retain(|(key, value)| key != META_PARENT || is_visible(value));

    // The source names the job that enqueued this one.
    if view.job.source.starts_with("job:") {
        view.job.source = "job".to_owned();
    }

    // The store's part of a completion's message may name jobs that were not enqueued.
    for event in &mut view.history {
        if event.event == "completed" {
            event.message = event.completion.message();
        }
    }
}

/// Removes the names of runners, and the details of each release: a database's error names its server and user.
fn redact_infrastructure(view: &mut JobView) {
    for event in &mut view.history {
        if event.event == "released"
            && let Some(message) = &mut event.message
            && let Some(colon) = message.find(':')
        {
            message.truncate(colon);
        }
        if let Some(runner) = &mut event.runner {
            REDACTED_RUNNER.clone_into(runner);
        }
    }

    if let Some(runner) = &mut view.runner {
        REDACTED_RUNNER.clone_into(runner);
    }
}

/// Removes the batch member that blocks the job, and the scope in the names of its batches.
fn redact_batch_details(view: &mut JobView) {
    if let (Some(blocked), Some(ConcurrencyKey::AfterBatch(_))) =
        (&mut view.blocked, view.job.key())
    {
        // The jobs of a batch can be in any queue.
        blocked.by = None;
    }
    if let Some(scope) = TokenBatchNameSuffix::of(&view.job.meta) {
        scope.remove_from(&mut view.job.meta, &mut view.job.payload);
    }
}

/// Keeps only the name in each step's note. The rest may have a caught error, or name other jobs.
fn redact_step_notes(view: &mut JobView) {
    for event in &mut view.history {
        if event.event == "step" {
            let step = event.message.as_deref().and_then(Step::named_in);
            event.message = step.map(|step| step.to_string());
        }
    }
}

/// Removes error and progress messages, which may quote the payload.
fn redact_handler_messages(view: &mut JobView) {
    if let Some(error) = &mut view.error {
        error.message = String::new();
    }
    if let Some(progress) = &mut view.progress {
        progress.message = String::new();
    }
    for event in &mut view.history {
        if event.reason.is_some() {
            event.message = None;
        }
    }
}

/// The steps of a job, as far as the caller may see them. Call it before [`redact_job`].
pub(crate) async fn redacted_steps(
    store: &dyn Store,
    view: &JobView,
    caller: &ApiCaller,
) -> Result<Vec<WorkflowStepOut>, ApiError> {
    let mut steps = read_steps(store, view).await?;
    for step in &mut steps {
        step.children
            .retain(|(queue, _)| caller.may_use_queue(queue));
        if !caller.may_read_payloads {
            step.value = None;
            step.error = None;
        }
    }
    Ok(steps)
}

/// For a bound caller, removes the names of modules and runners from a job's reasons to wait.
pub(crate) fn redact_waits(waits: &mut [WaitReasonOut], caller: &ApiCaller) {
    if !caller.is_bound() {
        return;
    }

    for wait in waits {
        if wait.reason.is_about_runners() {
            wait.message = "the runners: ask who runs them".to_owned();
        }
    }
}

/// The JSON of a job, as far as the caller may see it.
pub(crate) fn job_json<'a>(view: &'a JobView, caller: &ApiCaller) -> JobOut<'a> {
    let out = JobOut::from(view);
    if caller.may_read_payloads {
        out
    } else {
        out.without_payload()
    }
}
