//! Lists and redacts jobs according to the caller's bounds and rights.

use std::collections::BTreeSet;

use hourhand_admin::json::job_out::{JobOut, List};
use hourhand_admin::json::step_out::StepOut;
use hourhand_admin::json::waits_out::WaitOut;
use hourhand_admin::operate::find::no_job;
use hourhand_admin::operate::search::{FoundJobs, Wanted, search, search_each};
use hourhand_admin::operate::steps::steps_of;
use hourhand_core::effects::META_PARENT;
use hourhand_core::job::{BatchScope, Job, JobView, Key, notes};
use hourhand_core::names::Name;
use hourhand_core::steps::Step;
use hourhand_core::steps::history::event_word;
use hourhand_store::{ListQuery, Store};
use http::StatusCode;

use super::filter::Filter;
use crate::api::access::tokens::Caller;
use crate::api::call::{Answer, Call};
use crate::api::query::Query;
use crate::api::{Api, Problem};

/// What a bound caller sees in place of the name of a runner.
pub(crate) const A_RUNNER: &str = "a runner";

/// Answers with a page of the jobs that these parameters select.
pub(crate) async fn of_jobs(call: &Call, params: &Query) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let limit = call.limit()?;
    let Filter { query, wanted } = Filter::read(params, &*call.store()?.store).await?;
    let query = ListQuery { limit, ..query };

    let FoundJobs { items, cursor, .. } = found(&call.api, caller, query, &wanted).await?;
    let items = items.iter().map(|view| shown(view, caller)).collect();
    Answer::json(StatusCode::OK, &List { items, cursor })
}

/// Searches the jobs that the caller may see, and redacts them.
///
/// # Errors
/// When the filter is invalid or not allowed for the caller, or the store fails.
pub(crate) async fn found(
    api: &Api,
    caller: &Caller,
    query: ListQuery,
    wanted: &Wanted,
) -> Result<FoundJobs, Problem> {
    check_filter(caller, &query, wanted)?;
    let wanted = &Wanted {
        without_payloads: !caller.payloads,
        ..wanted.clone()
    };

    let opened = api.store()?;
    let _permit = api.pages.acquire().await;
    let redact_and_keep = |view: &mut JobView| {
        hide(view, caller);
        caller.reaches(&view.job.queue, &view.job.kind)
    };

    match (&caller.queues, &query.queue) {
        (Some(queues), None) => {
            let found = search_each(&*opened.store, queues, query, wanted, redact_and_keep).await?;
            found.ok_or_else(|| {
                Problem::wrong("invalid cursor: expected the one of the previous page")
            })
        }
        _ => Ok(search(&*opened.store, query, wanted, redact_and_keep).await?),
    }
}

/// # Errors
/// When the filter names a queue or a kind outside the caller's bounds, or an error that it may not
/// read.
pub(crate) fn check_filter(
    caller: &Caller,
    query: &ListQuery,
    wanted: &Wanted,
) -> Result<(), Problem> {
    if !caller.payloads && (query.error.is_some() || wanted.group.is_some()) {
        return Err(Problem::forbidden(
            "texts of errors may quote payloads, and this token may not read those",
        ));
    }
    if caller.is_bound() && wanted.names_a_runner() {
        return Err(Problem::forbidden(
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
pub(crate) fn check_job(view: &JobView, caller: &Caller) -> Result<(), Problem> {
    let Job {
        id, queue, kind, ..
    } = &view.job;
    if caller.reaches(queue, kind) {
        Ok(())
    } else {
        Err(no_job(id, queue).into())
    }
}

/// Removes the names of runners and of queues that the caller may not see, and texts of handlers if
/// it may not read payloads.
pub(crate) fn hide(view: &mut JobView, caller: &Caller) {
    if let Some(queues) = &caller.queues {
        redact_other_queues(view, queues);
        redact_infrastructure(view);
        redact_batch_details(view);
    }
    if !caller.payloads || caller.is_bound() {
        redact_step_notes(view);
    }
    if !caller.payloads {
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
            let safe_notes = [view.job.unkept_result(event), notes::warnings_note(event)];
            let safe_notes: Vec<&str> = safe_notes.into_iter().flatten().collect();
            event.message = (!safe_notes.is_empty()).then(|| safe_notes.join("; "));
        }
    }
}

/// Removes the names of runners, and the errors of databases, which name their server and user.
fn redact_infrastructure(view: &mut JobView) {
    for event in &mut view.history {
        if event.event == "released"
            && let Some(message) = &mut event.message
            && message.starts_with("database ")
            && let Some(colon) = message.find(':')
        {
            message.truncate(colon);
        }
        if let Some(runner) = &mut event.runner {
            A_RUNNER.clone_into(runner);
        }
    }

    if let Some(runner) = &mut view.runner {
        A_RUNNER.clone_into(runner);
    }
}

/// Removes the batch member that blocks the job, and the scope in the names of its batches.
fn redact_batch_details(view: &mut JobView) {
    if let (Some(blocked), Some(Key::AfterBatch(_))) = (&mut view.blocked, view.job.key()) {
        // The jobs of a batch can be in any queue.
        blocked.by = None;
    }
    if let Some(scope) = BatchScope::of(&view.job.meta) {
        scope.remove_from(&mut view.job.meta, &mut view.job.payload);
    }
}

/// Keeps only the name in each step's note. The rest may have a caught error, or name other jobs.
fn redact_step_notes(view: &mut JobView) {
    for event in &mut view.history {
        if event_word(event) == "step" {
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

/// The steps of a job, as far as the caller may see them. Call it before [`hide`].
pub(crate) async fn steps_for(
    store: &dyn Store,
    view: &JobView,
    caller: &Caller,
) -> Result<Vec<StepOut>, Problem> {
    let mut steps = steps_of(store, view).await?;
    for step in &mut steps {
        step.children
            .retain(|(queue, _)| caller.may_use_queue(queue));
        if !caller.payloads {
            step.value = None;
            step.error = None;
        }
    }
    Ok(steps)
}

/// For a bound caller, removes the names of modules and runners from a job's reasons to wait.
pub(crate) fn hide_runners(waits: &mut [WaitOut], caller: &Caller) {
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
pub(crate) fn shown<'a>(view: &'a JobView, caller: &Caller) -> JobOut<'a> {
    let out = JobOut::from(view);
    if caller.payloads {
        out
    } else {
        out.without_payload()
    }
}
