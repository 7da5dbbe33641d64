//! Changes of many jobs on a page: how far they are, and the button that stops one.

use std::sync::Arc;

use hourhand_core::clock::wall_ms;
use http::StatusCode;
use maud::{Markup, html};

use crate::api::Problem;
use crate::api::bulks::{Bulk, Order};
use crate::api::call::Answer;
use crate::api::query::Query;
use crate::dashboard::parts::text::{from_now, jobs, link, number};
use crate::dashboard::visit::{Visit, lead_to};

/// Starts an order, and leads to its progress on the page with this path and query.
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
    let bulk = api
        .bulks
        .start(api, visit.caller().clone(), Order { confirmed, ..order })?;
    Ok(lead_to(&address(&bulk, path, query)))
}

/// Stops the one that the form names.
pub(super) fn stop(visit: &Visit, path: &str, query: &Query) -> Result<Answer, Problem> {
    let Some(bulk) = named(visit, visit.field("bulk")) else {
        let elsewhere =
            "this change runs on a runner that this page can’t reach, or has ended: try again";
        return visit
            .at_another_runner()
            .ok_or_else(|| Problem::new(StatusCode::CONFLICT, elsewhere));
    };
    bulk.stop();
    Ok(lead_to(&address(&bulk, path, query)))
}

/// Sends the browser to another runner, if the address names a change that this process lacks.
pub(super) fn elsewhere(visit: &Visit) -> Option<Answer> {
    is_missing(visit).then(|| visit.at_another_runner())?
}

fn is_missing(visit: &Visit) -> bool {
    visit
        .query
        .text("bulk")
        .is_some_and(|id| named(visit, Some(id)).is_none())
}

fn named(visit: &Visit, id: Option<&str>) -> Option<Arc<Bulk>> {
    let id: u64 = id?.parse().ok()?;
    visit
        .dashboard
        .api
        .bulks
        .seen_by(visit.caller())
        .into_iter()
        .find(|bulk| bulk.id == id)
}

fn address(bulk: &Bulk, path: &str, query: &Query) -> String {
    link(path, &query.with(&[("bulk", &bulk.id.to_string())]).pairs())
}

/// How far these are. `action` is the address of the page.
pub(super) fn progress(visit: &Visit, bulks: &[Arc<Bulk>], action: &str) -> Markup {
    html! {
        div #bulks {
            @for bulk in bulks { (one(visit, bulk, action)) }
            @if is_missing(visit) { p.dim { "The progress of this change is on a runner that this page can’t reach." } }
        }
    }
}

fn one(visit: &Visit, bulk: &Bulk, action: &str) -> Markup {
    let (ended, counts) = (bulk.ended(), bulk.counts());
    let what = bulk.change.done();
    let state = match &ended {
        None => "under way".to_owned(),
        Some(Err(error)) => format!("stopped by an error: {}", error.detail),
        Some(Ok(())) if bulk.was_stopped() => "stopped".to_owned(),
        Some(Ok(())) => "done".to_owned(),
    };
    let is_done = matches!(ended, Some(Ok(()))) && !bulk.was_stopped();
    let left = if is_done {
        bulk.confirmed.saturating_sub(counts.done + counts.asked)
    } else {
        0
    };
    html! {
        section.bulk id=(format!("bulk-{}", bulk.id)) {
            div.head {
                h2 { (bulk.which) ": " (state) } " "
                @if ended.is_none() && visit.may_change() {
                    form method="post" action=(action) {
                        (visit.form_key())
                        input type="hidden" name="bulk" value=(bulk.id);
                        button.small name="action" value="stop" { "Stop" }
                    }
                }
            }
            @if ended.is_none() { progress aria-label=(format!("{} {what}", counts.done)) {} }
            p.dim {
                (number(counts.done)) " " (what)
                @if counts.asked > 0 { ", " (number(counts.asked)) " asked to stop" }
                @if counts.skipped() > 0 { ", " (number(counts.skipped())) " skipped because they changed meanwhile" }
                ". Started " (from_now(bulk.began_ms, wall_ms().max(bulk.began_ms))) "."
            }
            @if left > 0 {
                p.late {
                    "Not " (what) ": " (number(left)) " of the " (jobs(bulk.confirmed)) " that you confirmed. "
                    "They had started, ended or changed in the meantime. If they are still listed, repeat the action."
                }
            }
            @if let Some(warning) = counts.warning() { p.late { "Warning: " (warning) "." } }
        }
    }
}
