//! One runner: its heartbeat, its running jobs, and the attempts that have failed on it.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::report::Report;
use hourhand_fleet::work::LATELY;
use hourhand_store::SessionSeen;
use hourhand_store::store_view::Seen;
use hourhand_util::phrases::span;
use maud::{Markup, html};

use super::jobs::{FINISHED, searched, table};
use super::overview::{failed_runs, heartbeat};
use crate::api::Problem;
use crate::api::call::Answer;
use crate::api::routes::filter::Filter;
use crate::api::routes::page::found;
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::text::{link, time};
use crate::dashboard::visit::Visit;

/// Jobs in each list.
const SHOWN: usize = 20;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    visit.check_unbound()?;
    let name = visit
        .query
        .text("name")
        .ok_or_else(|| Problem::wrong("name: expected that of a runner"))?;

    let snapshot = visit.store()?.view.look().await?;
    let has_name =
        |session: &&SessionSeen| session.info.as_ref().is_some_and(|info| info.name == name);
    let sessions: Vec<_> = snapshot.sessions.iter().filter(has_name).collect();
    let now_ms = snapshot.counts.now_ms;

    let lists = [
        ("Running", "/jobs", [("runner", name), ("state", "running")]),
        (
            "Failed here, and retrying",
            "/retries",
            [("failed_on", name), ("state", "")],
        ),
        (
            "Failed here, and finished",
            "/jobs",
            [("failed_on", name), ("state", FINISHED)],
        ),
    ];
    let content = html! {
        div.head {
            h1 { span.dim { "Runner " } (name) }
            a.button href=(link("/jobs", &[("runner", name)])) { "Show its jobs" }
        }
        @if sessions.is_empty() { p.late { "No runner with this name is registered now." } }
        @for session in sessions { (facts(session, &snapshot)) }
        @for (title, path, filter) in lists {
            section { h2 { (title) } (first_jobs(&visit, path, &filter, now_ms).await?) }
        }
    };

    let frame = Frame {
        title: &format!("Runner {name}"),
        ..Frame::default()
    };
    Ok(frame.around(&visit, &content))
}

fn facts(session: &SessionSeen, snapshot: &Seen) -> Markup {
    let Some(info) = &session.info else {
        return html! {};
    };
    let report = Report::read(session, &snapshot.reports).unwrap_or_default();
    let (class, beat) = heartbeat(session, snapshot.counts.now_ms);
    let join_names = |names: &[Name]| Vec::from_iter(names.iter().map(Name::as_str)).join(", ");

    html! {
        dl.facts.more {
            dt { "Heartbeat" } dd.(class) { (beat) }
            dt { "Process" } dd { (info.pid) " on " (info.host) ", Hourhand " (info.version) }
            @if info.started_ms > 0 {
                dt { "Started" } dd { (time(info.started_ms, snapshot.counts.now_ms)) }
            }
            @if let Some(number) = report.release.and_then(|release| release.serves) {
                dt { "Release" } dd { (number) }
            }
            dt { "Kinds" } dd { (join_names(&info.kinds)) }
            @if !info.queues.is_empty() { dt { "Queues" } dd { (join_names(&info.queues)) } }
            dt { "Slots in use" }
            dd {
                (info.running) " of " (info.concurrency)
                @for (kind, used) in report.work.iter().flat_map(|work| &work.slots) {
                    p {
                        b { (kind) }
                        ": " (used.jobs) ", the oldest for "
                        (span(Duration::from_secs(used.oldest_seconds)))
                    }
                }
            }
            @if let Some(work) = &report.work {
                dt { "Failed in " (LATELY) " min" }
                dd {
                    (failed_runs(work.runs)) " attempts"
                    @for (kind, runs) in &work.failing {
                        p { b { (kind) } ": " (failed_runs(*runs)) }
                    }
                }
            }
            @for (trouble, error) in &report.troubles {
                dt { "Problem" } dd.bad { (trouble) ": " (error) }
            }
        }
    }
}

/// The start of the list at this path, with a link to the rest.
async fn first_jobs(
    visit: &Visit,
    path: &str,
    filter: &[(&str, &str)],
    now_ms: u64,
) -> Result<Markup, Problem> {
    let retrying = if path == "/retries" { "true" } else { "" };
    let params = visit.query.with(filter).with(&[("retrying", retrying)]);
    let Filter {
        mut query,
        mut wanted,
    } = Filter::read(&params, &*visit.store()?.store).await?;
    query.limit = SHOWN;
    wanted.keeps_payloads = false;

    let found = found(&visit.dashboard.api, visit.caller(), query, &wanted).await?;
    let (shown, rest) = found.items.split_at(found.items.len().min(SHOWN));
    Ok(html! {
        @if shown.is_empty() {
            p.dim { "None found." }
        } @else {
            (table::plain(visit.caller(), shown, now_ms))
        }
        @if found.cursor.is_some() || !rest.is_empty() {
            p.row.more {
                @if found.is_cut_short { (searched(&found, now_ms)) }
                a.button href=(link(path, filter)) { "Show more" }
            }
        }
    })
}
