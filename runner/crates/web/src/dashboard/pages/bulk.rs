//! Starts and stops bulk operations, and shows their progress.

use std::sync::Arc;

use hourhand_core::clock::wall_ms;
use http::StatusCode;
use maud::{Markup, html};

use crate::api::Problem;
use crate::api::bulks::{Bulk, Order};
use crate::api::call::Answer;
use crate::api::query::Query;
use crate::dashboard::address::lead_to;
use crate::dashboard::parts::text::{from_now, jobs, link, number};
use crate::dashboard::visit::Visit;

/// Starts an operation, and redirects to its progress on the page with this path and query.
pub(super) fn start(
    visit: &Visit,
    order: Order,
    path: &str,
    query: &Query,
) -> Result<Answer, Problem> {
    let api = &visit.dashboard.api;
    let confirmed = visit
        .field("count")
        .and_then(|count| count.parse().ok())
        .unwrap_or_default();
    let order = Order { confirmed, ..order };

    let bulk = api.bulks.start(api, visit.caller().clone(), order)?;
    Ok(lead_to(&address(&bulk, path, query)))
}

/// Stops the operation that the form names.
pub(super) fn stop(visit: &Visit, path: &str, query: &Query) -> Result<Answer, Problem> {
    let Some(bulk) = named(visit, visit.field("bulk")) else {
        let detail =
            "this change runs on a runner that this page can’t reach, or has ended: try again";
        return visit
            .at_another_runner()
            .ok_or_else(|| Problem::new(StatusCode::CONFLICT, detail));
    };

    bulk.stop();
    Ok(lead_to(&address(&bulk, path, query)))
}

/// Sends the browser to another runner, if the address names a change that this process lacks.
pub(super) fn elsewhere(visit: &Visit) -> Option<Answer> {
    if is_missing(visit) {
        visit.at_another_runner()
    } else {
        None
    }
}

fn is_missing(visit: &Visit) -> bool {
    visit
        .query
        .text("bulk")
        .is_some_and(|id| named(visit, Some(id)).is_none())
}

fn named(visit: &Visit, id: Option<&str>) -> Option<Arc<Bulk>> {
    let id: u64 = id?.parse().ok()?;
    let visible = visit.dashboard.api.bulks.seen_by(visit.caller());
    visible.into_iter().find(|bulk| bulk.id == id)
}

fn address(bulk: &Bulk, path: &str, query: &Query) -> String {
    link(path, &query.with(&[("bulk", &bulk.id.to_string())]).pairs())
}

/// The progress of these operations. `action` is the URL to which their stop buttons post.
pub(super) fn progress(visit: &Visit, bulks: &[Arc<Bulk>], action: &str) -> Markup {
    html! {
        div #bulks {
            @for bulk in bulks { (one(visit, bulk, action)) }
            @if is_missing(visit) {
                p.dim { "The progress of this change is on a runner that this page can’t reach." }
            }
        }
    }
}

fn one(visit: &Visit, bulk: &Bulk, action: &str) -> Markup {
    let outcome = bulk.ended();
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
        bulk.confirmed.saturating_sub(counts.done + counts.asked)
    } else {
        0
    };

    html! {
        section.bulk id=(format!("bulk-{}", bulk.id)) {
            div.head {
                h2 { (bulk.which) ": " (state) } " "
                @if outcome.is_none() && visit.may_change() {
                    form method="post" action=(action) {
                        (visit.form_key())
                        input type="hidden" name="bulk" value=(bulk.id);
                        button.small name="action" value="stop" { "Stop" }
                    }
                }
            }
            @if outcome.is_none() { progress aria-label=(format!("{} {verb}", counts.done)) {} }
            p.dim {
                (number(counts.done)) " " (verb)
                @if counts.asked > 0 { ", " (number(counts.asked)) " asked to stop" }
                @if counts.skipped() > 0 {
                    ", " (number(counts.skipped())) " skipped because they changed meanwhile"
                }
                ". Started " (from_now(bulk.began_ms, wall_ms().max(bulk.began_ms))) "."
            }
            @if left_out > 0 {
                p.late {
                    "Not " (verb) ": " (number(left_out)) " of the " (jobs(bulk.confirmed))
                    " that you confirmed. "
                    "They had started, ended or changed in the meantime. If they are still listed, repeat the action."
                }
            }
            @if let Some(warning) = counts.warning() { p.late { "Warning: " (warning) "." } }
        }
    }
}
