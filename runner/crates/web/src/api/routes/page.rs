//! Pages of jobs, within the bounds of the caller.

use hourhand_admin::json::job_out::{JobOut, List};
use hourhand_admin::json::step_out::StepOut;
use hourhand_admin::json::waits_out::WaitOut;
use hourhand_admin::operate::find::no_job;
use hourhand_admin::operate::search::{FoundJobs, Wanted, search, search_each};
use hourhand_admin::operate::steps::steps_of;
use hourhand_core::effects::META_PARENT;
use hourhand_core::job::{BatchScope, Job, JobView, Key, notes};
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
pub(crate) async fn of_jobs(call: &Call, given: &Query) -> Result<Answer, Problem> {
    let (caller, limit) = (call.caller()?, call.limit()?);
    let Filter { query, wanted } = Filter::read(given, &*call.store()?.store).await?;
    let FoundJobs { items, cursor, .. } =
        found(&call.api, caller, ListQuery { limit, ..query }, &wanted).await?;
    let items = items.iter().map(|view| shown(view, caller)).collect();
    Answer::json(StatusCode::OK, &List { items, cursor })
}

/// The jobs that are wanted, as far as the caller may see them.
///
/// # Errors
/// When it may not, a part of the query is wrong, or the store fails.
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
    let _turn = api.pages.acquire().await;
    let shown = |view: &mut JobView| {
        hide(view, caller);
        caller.reaches(&view.job.queue, &view.job.kind)
    };
    match (&caller.queues, &query.queue) {
        (Some(queues), None) => {
            let found = search_each(&*opened.store, queues, query, wanted, shown).await?;
            found.ok_or_else(|| {
                Problem::wrong("invalid cursor: expected the one of the previous page")
            })
        }
        _ => Ok(search(&*opened.store, query, wanted, shown).await?),
    }
}

/// # Errors
/// When the filter names a queue or a kind outside the caller's bounds, or an error that it may not read.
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
    if caller.queues.is_some() && wanted.names_a_runner() {
        return Err(Problem::forbidden(
            "a token that is bound to queues may not filter by runner",
        ));
    }
    query
        .queue
        .as_ref()
        .map_or(Ok(()), |queue| caller.check_queue(queue))?;
    query
        .kind
        .as_ref()
        .map_or(Ok(()), |kind| caller.check_kind(kind))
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

/// Removes the names of runners and of queues that the caller may not see, and texts of handlers if it may not read payloads.
pub(crate) fn hide(view: &mut JobView, caller: &Caller) {
    if let Some(queues) = &caller.queues {
        let is_own = |place: &str| {
            place
                .split_once('/')
                .is_some_and(|(queue, _)| queues.iter().any(|own| own.as_str() == queue))
        };
        view.job
            .meta
            .retain(|(key, value)| key != META_PARENT || is_own(value));
        // A job that enqueued this one, maybe in another queue.
        if view.job.source.starts_with("job:") {
            view.job.source = "job".to_owned();
        }
        // The store's part may name jobs of other queues that were not enqueued.
        let completed = view
            .history
            .iter_mut()
            .filter(|event| event.event == "completed");
        for event in completed {
            let own: Vec<&str> = [view.job.unkept_result(event), notes::warnings_note(event)]
                .into_iter()
                .flatten()
                .collect();
            event.message = (!own.is_empty()).then(|| own.join("; "));
        }
        // Why a database was unavailable: that names its server and its user.
        let released = view
            .history
            .iter_mut()
            .filter(|event| event.event == "released");
        let of_databases = released
            .filter_map(|event| event.message.as_mut())
            .filter(|text| text.starts_with("database "));
        of_databases.for_each(|text| text.truncate(text.find(':').unwrap_or(text.len())));
        let runners = view
            .history
            .iter_mut()
            .map(|event| &mut event.runner)
            .chain([&mut view.runner]);
        runners.flatten().for_each(|name| A_RUNNER.clone_into(name));
        if let (Some(blocked), Some(Key::AfterBatch(_))) = (&mut view.blocked, view.job.key()) {
            // The jobs of a batch can be in any queue.
            blocked.by = None;
        }
        if let Some(scope) = BatchScope::of(&view.job.meta) {
            scope.remove_from(&mut view.job.meta, &mut view.job.payload);
        }
    }
    // After its name, the note of a step may have a caught error, and jobs of other queues.
    if !caller.payloads || caller.queues.is_some() {
        for event in view
            .history
            .iter_mut()
            .filter(|event| event_word(event) == "step")
        {
            event.message = event
                .message
                .as_deref()
                .and_then(Step::named_in)
                .map(|step| step.to_string());
        }
    }
    if !caller.payloads {
        // They may quote the payload.
        if let Some(error) = &mut view.error {
            error.message = String::new();
        }
        if let Some(progress) = &mut view.progress {
            progress.message = String::new();
        }
        for event in view
            .history
            .iter_mut()
            .filter(|event| event.reason.is_some())
        {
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
            .retain(|(queue, _)| caller.check_queue(queue).is_ok());
        if !caller.payloads {
            (step.value, step.error) = (None, None);
        }
    }
    Ok(steps)
}

/// What a job waits for, without names of modules and runners for a caller that is bound to queues.
pub(crate) fn hide_runners(waits: &mut [WaitOut], caller: &Caller) {
    if caller.queues.is_some() {
        let of_runners = waits
            .iter_mut()
            .filter(|wait| wait.reason.is_about_runners());
        of_runners.for_each(|wait| wait.message = "the runners: ask who runs them".to_owned());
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
