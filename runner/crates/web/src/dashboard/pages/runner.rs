//! One runner: its heartbeat, its running jobs, and the attempts that have failed on it.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::events::FleetEventType;
use hourhand_fleet::report::RunnerReport;
use hourhand_fleet::work::RECENT_MINUTES;
use hourhand_store::SessionSnapshot;
use hourhand_store::store_view::StoreStatsSnapshot;
use hourhand_util::phrases::human_duration;
use maud::{Html, html};

use super::jobs::{FINISHED_STATES, UNFINISHED_STATES, search_progress_note, table};
use super::overview::{failed_attempts_label, heartbeat_status};
use crate::api::routes::filter::JobFilter;
use crate::api::routes::page::search_visible_jobs;
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::text::{link, time};
use crate::dashboard::request::DashboardRequest;

/// Jobs in each list.
const JOBS_SHOWN: usize = 20;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    request.check_unbound()?;
    let name = request
        .query
        .text("name")
        .ok_or_else(|| ApiError::bad_request("name: expected that of a runner"))?;

    let (verdict, snapshot) = request.store()?.health_cache.read().await?;
    let has_name =
        |session: &&SessionSnapshot| session.info.as_ref().is_some_and(|info| info.name == name);
    let sessions: Vec<_> = snapshot.sessions.iter().filter(has_name).collect();
    let now_ms = snapshot.counts.now_ms;
    let mut events = verdict.events.iter();
    let loss = events.find(|event| event.sort == FleetEventType::RunnerLost && event.name == name);

    let lists = [
        ("Running", [("runner", name), ("state", "running")]),
        (
            "Failed or lost here, and unfinished",
            [("failed_on", name), ("state", UNFINISHED_STATES)],
        ),
        (
            "Failed or lost here, and finished",
            [("failed_on", name), ("state", FINISHED_STATES)],
        ),
    ];

    let content = html! {
        div.head {
            h1 { span.dim { "Runner " } (name) }
            a.button href=(link("/jobs", &[("runner", name)])) { "Show its jobs" }
        }
        @if let Some(loss) = loss {
            p.(if sessions.is_empty() { "bad" } else { "dim" }) {
                b { "Lost " (time(loss.last_ms, now_ms)) } ": " (loss.text) "."
            }
        }
        @if sessions.is_empty() { p.late { "No runner with this name is registered now." } }
        @for session in sessions { (session_facts(session, &snapshot)) }
        @for (title, filter) in lists {
            section { h2 { (title) } (job_list_preview(&request, &filter, now_ms).await?) }
        }
    };

    let title = format!("Runner {name}");
    Ok(PageLayout::without_nav_entry(&title).render(&request, &content))
}

fn session_facts(session: &SessionSnapshot, snapshot: &StoreStatsSnapshot) -> Html {
    let Some(info) = &session.info else {
        return html! {};
    };
    let report = RunnerReport::from_heartbeat(session, &snapshot.reports).unwrap_or_default();
    let (class, beat) = heartbeat_status(session, snapshot.counts.now_ms);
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
                @for (kind, used) in &report.work.slots {
                    p {
                        b { (kind) }
                        ": " (used.jobs) ", the oldest for "
                        (human_duration(Duration::from_secs(used.oldest_seconds)))
                    }
                }
            }
            dt { "Failed in " (RECENT_MINUTES) " min" }
            dd {
                (failed_attempts_label(report.work.runs)) " attempts"
                @for (kind, attempts) in &report.work.failing {
                    p { b { (kind) } ": " (failed_attempts_label(*attempts)) }
                }
            }
            @for (trouble, error) in &report.troubles {
                dt { "Problem" } dd.bad { (trouble) ": " (error) }
            }
        }
    }
}

/// The start of the list with this filter, with a link to the rest.
async fn job_list_preview(
    request: &DashboardRequest,
    filter: &[(&str, &str)],
    now_ms: u64,
) -> Result<Html, ApiError> {
    let params = request.query.with(filter);
    let JobFilter {
        mut query,
        mut search,
    } = JobFilter::from_params(&params, &*request.store()?.store).await?;
    query.limit = JOBS_SHOWN;
    search.keeps_payloads = false;

    let found =
        search_visible_jobs(&request.dashboard.api, request.caller(), query, &search).await?;
    let (shown, rest) = found.items.split_at(found.items.len().min(JOBS_SHOWN));
    Ok(html! {
        @if shown.is_empty() {
            p.dim { "None found." }
        } @else {
            (table::plain_job_table(request.caller(), shown, now_ms))
        }
        @if found.cursor.is_some() || !rest.is_empty() {
            p.row.more {
                @if found.is_cut_short { (search_progress_note(&found, now_ms)) }
                a.button href=(link("/jobs", filter)) { "Show more" }
            }
        }
    })
}
