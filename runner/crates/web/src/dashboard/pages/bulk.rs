//! Starts and stops bulk operations, and shows their progress.

use std::sync::Arc;

use hourhand_core::clock::wall_ms;
use http::StatusCode;
use maud::{Html, html};

use crate::api::bulks::{BulkOperation, BulkRequest};
use crate::api::call::BufferedHttpResponse;
use crate::api::query::QueryParams;
use crate::api::{ApiError, RouteResult};
use crate::dashboard::address::{redirect_to, redirect_to_another_runner};
use crate::dashboard::parts::markup::hidden;
use crate::dashboard::parts::text::{format_count, format_jobs, from_now, link};
use crate::dashboard::request::DashboardRequest;

/// Starts an operation, and redirects to its progress on the page with this path and query.
pub(super) fn start(
    request: &DashboardRequest,
    bulk_request: BulkRequest,
    path: &str,
    query: &QueryParams,
) -> RouteResult {
    let api = &request.dashboard.api;
    let confirmed_jobs = request
        .field("count")
        .and_then(|count| count.parse().ok())
        .unwrap_or_default();
    let bulk_request = BulkRequest {
        confirmed_jobs,
        ..bulk_request
    };

    let bulk = api
        .bulk_operations
        .start(api, request.caller().clone(), bulk_request)?;
    Ok(redirect_to(&progress_url(&bulk, path, query)))
}

/// A time that the page has put into the form, in milliseconds since 1970.
pub(super) fn time_field(request: &DashboardRequest, name: &'static str) -> Result<u64, ApiError> {
    let ms = request.field(name).and_then(|text| text.parse().ok());
    ms.ok_or_else(|| ApiError::new(StatusCode::CONFLICT, "this page is too old: load it again"))
}

/// Stops the operation that the form names.
pub(super) fn stop(request: &DashboardRequest, path: &str, query: &QueryParams) -> RouteResult {
    let Some(bulk) = find_operation(request, request.field("bulk")) else {
        let detail =
            "this change runs on a runner that this page can’t reach, or has ended: try again";
        return redirect_to_another_runner(&request.uri)
            .ok_or_else(|| ApiError::new(StatusCode::CONFLICT, detail));
    };

    if !bulk.may_be_stopped_by(request.caller()) {
        return Err(ApiError::forbidden(
            "only an admin may stop the change of another token",
        ));
    }
    bulk.stop();
    Ok(redirect_to(&progress_url(&bulk, path, query)))
}

/// Sends the browser to another runner, if the address names a change that this process lacks.
pub(super) fn redirect_if_on_another_runner(
    request: &DashboardRequest,
) -> Option<BufferedHttpResponse> {
    if is_on_another_runner(request) {
        redirect_to_another_runner(&request.uri)
    } else {
        None
    }
}

fn is_on_another_runner(request: &DashboardRequest) -> bool {
    request
        .query
        .text("bulk")
        .is_some_and(|id| find_operation(request, Some(id)).is_none())
}

fn find_operation(request: &DashboardRequest, id: Option<&str>) -> Option<Arc<BulkOperation>> {
    let id: u64 = id?.parse().ok()?;
    let visible = request
        .dashboard
        .api
        .bulk_operations
        .visible_to(request.caller());
    visible.into_iter().find(|bulk| bulk.id == id)
}

fn progress_url(bulk: &BulkOperation, path: &str, query: &QueryParams) -> String {
    link(path, &query.with(&[("bulk", &bulk.id.to_string())]).pairs())
}

/// The progress of these operations. `action` is the URL to which their stop buttons post.
pub(super) fn progress_sections(
    request: &DashboardRequest,
    bulks: &[Arc<BulkOperation>],
    action: &str,
) -> Html {
    html! {
        div #bulks {
            @for bulk in bulks { (progress_section(request, bulk, action)) }
            @if is_on_another_runner(request) {
                p.dim { "The progress of this change is on a runner that this page can’t reach." }
            }
        }
    }
}

fn progress_section(request: &DashboardRequest, bulk: &BulkOperation, action: &str) -> Html {
    let outcome = bulk.outcome();
    let counts = bulk.counts();
    let verb = bulk.change.done();
    let state = match &outcome {
        None => "under way".to_owned(),
        Some(Err(error)) => format!("stopped by an error: {}", error.detail),
        Some(Ok(())) if bulk.was_stopped() => "stopped".to_owned(),
        Some(Ok(())) => "done".to_owned(),
    };

    let is_done = matches!(outcome, Some(Ok(()))) && !bulk.was_stopped();
    let left_out = if is_done {
        bulk.confirmed_jobs
            .saturating_sub(counts.done + counts.stop_requested)
    } else {
        0
    };

    html! {
        section.bulk id=(format!("bulk-{}", bulk.id)) {
            div.head {
                h2 { (bulk.description) ": " (state) } " "
                @if outcome.is_none() && bulk.may_be_stopped_by(request.caller()) {
                    form method="post" action=(action) {
                        (request.csrf_input())
                        (hidden("bulk", bulk.id))
                        button.small name="action" value="stop" { "Stop" }
                    }
                }
            }
            @if outcome.is_none() { progress aria-label=(format!("{} {verb}", counts.done)) {} }
            p.dim {
                (format_count(counts.done)) " " (verb)
                @if counts.stop_requested > 0 { ", " (format_count(counts.stop_requested)) " asked to stop" }
                @if counts.skipped() > 0 {
                    ", " (format_count(counts.skipped())) " skipped because they changed meanwhile"
                }
                ". Started " (from_now(bulk.began_ms, wall_ms().max(bulk.began_ms))) "."
            }
            @if left_out > 0 {
                p.late {
                    "Not " (verb) ": " (format_count(left_out)) " of the " (format_jobs(bulk.confirmed_jobs))
                    " that you confirmed. "
                    "They had started, ended or changed in the meantime. If they are still listed, repeat the action."
                }
            }
            @if let Some(warning) = counts.warning() { p.late { "Warning: " (warning) "." } }
        }
    }
}
