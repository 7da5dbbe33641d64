//! Changes the jobs that are selected in a list.

use hourhand_admin::operate::actions;
use hourhand_admin::operate::bulk::order::{
    ListedJobWithSortKey, change_in_one_call, drop_unable_to_start, split_into_store_calls,
};
use hourhand_admin::operate::bulk::{
    BulkAction, BulkChangeCounts, is_superseded, selection_warning,
};
use hourhand_core::job::JobState;
use hourhand_store::{JobChange, JobChangeOutcome, JobRef};
use maud::{Html, html};

use super::JobListPageRequest;
use crate::api::bulks::required_role;
use crate::api::{ApiError, StoreWithCaches};
use crate::dashboard::form::ShownItemFingerprint;
use crate::dashboard::parts::confirmation::confirmation_dialog;
use crate::dashboard::request::DashboardRequest;

/// The buttons for the selected jobs, beside the links for all jobs of the filter.
pub(super) fn buttons(list: &JobListPageRequest, for_all: &Html) -> Html {
    html! {
        button name="action" value="none" hidden { "Nothing" }
        div.actions {
            label.row {
                input type="checkbox" data-all hidden; " " span data-picked { "Selected jobs:" }
            }
            @if !list.is_retries_page() && list.request.may_change() { button name="action" value="retry" { "Retry" } }
            button name="action" value="run-now" { "Run now" }
            button name="action" value="cancel" { "Cancel" }
            @if list.request.may_change() { button.bad type="button" popovertarget="ask-delete" { "Delete…" } }
            (for_all)
        }
        @let text = html! {
            p { "Their payloads, results and logs are deleted too. This can’t be undone." }
        };
        (confirmation_dialog(
            "ask-delete",
            "Delete the selected jobs?",
            text,
            html! { button.bad name="action" value="delete" { "Delete" } },
            "Keep them",
        ))
    }
}

/// Changes the jobs that the form selects, and returns a summary for the page.
pub(super) async fn change_selected_jobs(
    request: &DashboardRequest,
    action: BulkAction,
) -> Result<String, ApiError> {
    request.caller().check_role(required_role(action))?;

    let change = action.change(request.dashboard.api.retention.for_cancels());
    let chosen = request.form.values("job").map(|queue_and_id| {
        let (queue, id) = queue_and_id.split_once('/').unwrap_or((queue_and_id, ""));
        request.parse_allowed_job(queue, id)
    });
    let chosen: Vec<JobRef> = chosen.collect::<Result<_, _>>()?;
    let backend = request.store()?;

    let mut finished = Vec::new();
    let mut waiting = Vec::new();
    let mut outdated = 0;
    let mut already_due = 0;
    let mut gone = 0;
    for job in chosen {
        let found = backend.store.find(Some(&job.queue), &job.id).await?;
        let visible = found
            .iter()
            .find(|view| request.caller().may_access(&view.job.queue, &view.job.kind));
        match visible {
            Some(view) if !request.has_fingerprint(&ShownItemFingerprint::for_list_row(view)) => {
                outdated += 1
            }
            // A new due time would put it behind the others.
            Some(view) if action == BulkAction::RunNow && view.state == JobState::Ready => {
                already_due += 1
            }
            Some(view) if view.state.is_finished() => {
                finished.push(ListedJobWithSortKey::from(view))
            }
            Some(view) => waiting.push(ListedJobWithSortKey::from(view)),
            None => gone += 1,
        }
    }

    // The list shows finished jobs with the newest first.
    let mut jobs: Vec<ListedJobWithSortKey> = finished.into_iter().rev().chain(waiting).collect();
    if jobs.is_empty() && outdated + already_due + gone == 0 {
        return Ok("Nothing was done: no job is selected.".to_owned());
    }
    jobs.sort_by_key(|job| job.sort_key);

    let mut summary = change_and_summarize(request, &backend, &jobs, change, gone).await?;
    if already_due > 0 {
        summary += &format!(", {already_due} skipped, because they are due already");
    }
    if outdated > 0 {
        summary +=
            &format!(", {outdated} skipped, because they have changed since the page was loaded");
    }
    Ok(summary)
}

/// Changes jobs, and returns a summary. That also covers `gone` other jobs, which no longer exist.
async fn change_and_summarize(
    request: &DashboardRequest,
    backend: &StoreWithCaches,
    jobs: &[ListedJobWithSortKey],
    change: JobChange,
    mut gone: u64,
) -> Result<String, ApiError> {
    let mut done = 0;
    let mut stop_requested = 0;
    let mut conflicts = 0;
    let mut superseded = 0;
    let mut left_out = BulkChangeCounts::default();

    for mut chunk in split_into_store_calls(jobs, change) {
        let unable_to_start = drop_unable_to_start(&*backend.store, &mut chunk, change).await?;
        left_out = left_out.plus(unable_to_start);

        let outcomes =
            change_in_one_call(&*backend.store, &chunk, change, &request.caller().source()).await?;
        for (ListedJobWithSortKey { job, .. }, outcome) in chunk.into_iter().zip(outcomes) {
            superseded += u64::from(is_superseded(job, change, outcome));
            match outcome {
                JobChangeOutcome::Done => {
                    actions::report_job(job, change.done());
                    done += 1;
                }
                JobChangeOutcome::Asked => stop_requested += 1,
                JobChangeOutcome::NotFound => gone += 1,
                JobChangeOutcome::Conflict(_) => conflicts += 1,
            }
        }
    }

    let verb = change.done();
    tracing::info!(
        token = %request.caller().name,
        done,
        change = verb,
        "jobs were changed over HTTP"
    );

    let warning = selection_warning(superseded, left_out)
        .map(|warning| format!(" ({warning})"))
        .unwrap_or_default();
    let mut summary = vec![format!("{done} {verb}{warning}")];
    let mut add = |count: u64, text: &str| {
        if count > 0 {
            summary.push(format!("{count} {text}"));
        }
    };
    add(
        stop_requested,
        "are with a runner, which was asked: look again in a moment",
    );
    add(conflicts, "skipped, because their state doesn’t allow it");
    add(gone, "skipped, because they are gone");
    Ok(summary.join(", "))
}
