//! Batches: the progress of all, and one with its jobs.

use std::time::Duration;

use hourhand_admin::operate::batches::{ScopedBatchStore, sort_and_dedup};
use hourhand_admin::operate::search::{JobSearchFilter, JobSearchPage, SEARCH_TIME_BUDGET};
use hourhand_store::{BatchSnapshot, BatchState, JobListQuery, LAST_JOBS_SHOWN, Page};
use maud::{Html, html};

use super::jobs::table::plain_job_table;
use super::jobs::{UNFINISHED_STATES, search_progress_note};
use crate::api::routes::batches::redact_batch;
use crate::api::routes::page::search_visible_jobs;
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::{filter_field, filter_form, live_timestamp};
use crate::dashboard::parts::related::linked_job;
use crate::dashboard::parts::text::{
    RETENTION_NOTE, exact_time, format_count, format_jobs, from_now, link,
};
use crate::dashboard::request::DashboardRequest;

pub(crate) const LIST_PARAMS: &[&str] = &["prefix", "cursor"];
pub(crate) const DETAIL_PARAMS: &[&str] = &["name", "jobs", "cursor"];

/// About how many batches or jobs a page has.
const PAGE_SIZE: usize = 50;
/// Last jobs in a row of the list.
const LAST_JOBS_LISTED: usize = 3;
/// How long a page that loads itself again searches for jobs.
const LIVE_SEARCH_TIMEOUT: Duration = Duration::from_millis(100);

/// A tab that lists the jobs of a batch in some states.
struct BatchJobsTab {
    /// The value of the parameter `jobs`.
    name: &'static str,
    label: &'static str,
    states: &'static str,
}

const TABS: [BatchJobsTab; 4] = [
    BatchJobsTab {
        name: "open",
        label: "open",
        states: UNFINISHED_STATES,
    },
    BatchJobsTab {
        name: "completed",
        label: "completed",
        states: "completed",
    },
    BatchJobsTab {
        name: "dead",
        label: "dead letters",
        states: "dead",
    },
    BatchJobsTab {
        name: "cancelled",
        label: "cancelled",
        states: "cancelled",
    },
];

pub(crate) async fn show_list(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let caller = request.caller();
    let prefix = request.query.text("prefix").unwrap_or_default();
    let start_cursor: Option<String> = request.query.parsed("cursor")?;
    let now_ms = backend.stats_cache.look().await?.counts.now_ms;

    let _permit = request.dashboard.api.list_permits.acquire().await;
    let batches = ScopedBatchStore::new(&*backend.store, caller.batch_scope().as_ref());
    let Page { mut items, cursor } = batches
        .search(prefix, PAGE_SIZE, start_cursor.clone())
        .await?;
    sort_and_dedup(&mut items);
    items.sort_by_key(|batch| batch.state != BatchState::Open);
    for batch in &mut items {
        redact_batch(batch, caller);
    }

    let content = html! {
        h1 { "Batches" }
        (filter_form("/batches", filter_field("prefix", "Name begins with", &request.query, "")))
        @if !items.is_empty() {
            table.cards.jobs {
                thead {
                    tr {
                        th { "Batch" }
                        th { "State" }
                        th { "Progress" }
                        @for title in ["Open", "Completed", "Dead", "Cancelled"] {
                            th.n { (title) }
                        }
                        th { "Changed" } th { "Last jobs" }
                    }
                }
                tbody { @for batch in &items { (batch_row(batch, now_ms)) } }
            }
        } @else if cursor.is_none() {
            section {
                h2 {
                    @if start_cursor.is_some() {
                        "No more batches"
                    } @else if prefix.is_empty() {
                        "No batches"
                    } @else {
                        "No batch matches"
                    }
                }
                p.dim { "A batch without waiting or running jobs is forgotten after 12 hours." }
            }
        }
        @if let Some(cursor) = &cursor {
            nav.row.more aria-label="More batches" {
                @if items.len() < PAGE_SIZE { span { "The search has stopped before the end." } " " }
                a.button href=(link("/batches", &[("prefix", prefix), ("cursor", cursor)])) {
                    @if items.len() < PAGE_SIZE { "Search further" } @else { "Show more" }
                }
            }
        }
    };

    Ok(PageLayout::new("Batches", "/batches").render(&request, &content))
}

fn batch_row(batch: &BatchSnapshot, now_ms: u64) -> Html {
    let name = &batch.name;
    html! {
        tr {
            th.long scope="row" { a href=(link("/batch", &[("name", name)])) { (name) } }
            td { (state_badge(batch)) }
            td.when { span.slots { (progress_bar(batch)) } (percent_ended(batch)) " %" }
            @for (tab, count) in TABS.into_iter().zip(member_counts(batch)) {
                td.n.zero[count == 0].bad[count > 0 && tab.name == "dead"] data-label=(tab.label) {
                    (format_count(count))
                }
            }
            td.when.dim {
                @if let Some(at_ms) = batch.changed_ms { (from_now(at_ms.min(now_ms), now_ms)) }
            }
            td data-label="then" {
                @if !batch.last_jobs.is_empty() {
                    span.cut { (last_job_links(batch, LAST_JOBS_LISTED)) }
                }
            }
        }
    }
}

/// The numbers of members, in the order of [`TABS`].
fn member_counts(batch: &BatchSnapshot) -> [u64; 4] {
    [batch.open, batch.completed, batch.dead, batch.cancelled]
}

fn total_members(batch: &BatchSnapshot) -> u64 {
    member_counts(batch).iter().sum()
}

/// The share of members that have ended. It is 100 only if none is open.
fn percent_ended(batch: &BatchSnapshot) -> u64 {
    let total = total_members(batch);
    let ended = total - batch.open;
    (ended * 100).checked_div(total).unwrap_or(100)
}

fn progress_bar(batch: &BatchSnapshot) -> Html {
    html! { progress value=(percent_ended(batch)) max="100" aria-label="Members that have ended" {} }
}

fn state_badge(batch: &BatchSnapshot) -> Html {
    match batch.state {
        BatchState::Open => html! { span.state.ready { "open" } },
        BatchState::GivenUp => html! { span.state.cancelled { "given up" } },
        BatchState::Ended => html! { span.state.completed { "ended" } },
    }
}

fn last_job_links(batch: &BatchSnapshot, max: usize) -> Html {
    html! {
        @for (index, job) in batch.last_jobs.iter().take(max).enumerate() {
            @if index > 0 { ", " }
            (linked_job(&job.queue, &job.id))
        }
        @if batch.last_jobs.len() > max || batch.last_jobs.len() == LAST_JOBS_SHOWN { ", …" }
    }
}

pub(crate) async fn show_batch(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let caller = request.caller();
    let name = request
        .query
        .text("name")
        .ok_or_else(|| ApiError::bad_request("name: expected that of a batch, got none"))?;
    let now_ms = backend.stats_cache.look().await?.counts.now_ms;

    // The jobs of a forgotten batch link here too, and may still be found.
    let mut batch = ScopedBatchStore::new(&*backend.store, caller.batch_scope().as_ref())
        .get(name)
        .await?;
    let has_last_job = batch
        .as_ref()
        .is_some_and(|batch| !batch.last_jobs.is_empty());
    if let Some(batch) = &mut batch {
        redact_batch(batch, caller);
    }

    let reloads = batch
        .as_ref()
        .is_some_and(|batch| batch.open > 0 || batch.state == BatchState::Open);
    let default_tab = match &batch {
        Some(batch) if batch.open > 0 => "open",
        Some(batch) if batch.dead > 0 => "dead",
        _ => "completed",
    };
    let chosen = request.query.text("jobs").unwrap_or(default_tab);
    let timeout = if reloads {
        LIVE_SEARCH_TIMEOUT
    } else {
        SEARCH_TIME_BUDGET
    };
    let found = search_batch_jobs(&request, name, chosen, timeout).await?;

    let content = html! {
        div.job {
            div {
                @if reloads { (live_timestamp(exact_time(now_ms * 1_000))) }
                h1 { span.dim { "Batch" } " " code { (name) } }
                @match &batch {
                    Some(batch) => (progress_summary(batch, has_last_job)),
                    None => p {
                        "There is no such batch now. A batch without waiting or running jobs is forgotten after 12 hours."
                    },
                }
            }
        }
        section #members {
            h2 { "Its jobs" }
            nav.tabs aria-label="State" {
                @for (index, tab) in TABS.into_iter().enumerate() {
                    a href=(link("/batch", &[("name", name), ("jobs", tab.name)]))
                        aria-current=[(tab.name == chosen).then_some("true")] {
                        (tab.label)
                        @if let Some(batch) = &batch { " " (format_count(member_counts(batch)[index])) }
                    }
                }
            }
            @if !found.items.is_empty() { (plain_job_table(caller, &found.items, now_ms)) }
            @if let Some(cursor) = &found.cursor {
                nav.row.more aria-label="More jobs" {
                    @if found.is_cut_short { (search_progress_note(&found, now_ms)) " " }
                    a.button
                        href=(link("/batch", &[("name", name), ("jobs", chosen), ("cursor", cursor)])) {
                        @if found.is_cut_short { "Search further" } @else { "Show more" }
                    }
                }
            } @else if found.items.is_empty() {
                p.dim { "None found." @if chosen != "open" { " " (RETENTION_NOTE) } }
            }
        }
    };

    let title = format!("Batch {name}");
    let layout = PageLayout::new(&title, "/batches").with_reloads_if(reloads);
    Ok(layout.render(&request, &content))
}

fn progress_summary(batch: &BatchSnapshot, has_last_job: bool) -> Html {
    html! {
        p #state {
            (state_badge(batch)) ": "
            @match batch.state {
                BatchState::Ended => "its last job has started, and the numbers are final.",
                BatchState::GivenUp => "its last job was cancelled or deleted. A new last job opens it again.",
                BatchState::Open if !has_last_job => "it has no last job. It ends when one is enqueued and starts.",
                BatchState::Open if batch.open > 0 => "its last job starts when all members have ended.",
                BatchState::Open => "all members have ended, and its last job has not started yet.",
            }
        }
        @if !batch.last_jobs.is_empty() {
            p #last-jobs {
                @if batch.last_jobs.len() == 1 { "Last job: " } @else { "Last jobs: " }
                (last_job_links(batch, LAST_JOBS_SHOWN))
            }
        }
        section.progress #progress {
            (progress_bar(batch))
            p {
                b { (percent_ended(batch)) " %" }
                " ended: " (format_count(total_members(batch) - batch.open)) " of " (format_jobs(total_members(batch)))
                @if batch.dead > 0 { ", " span.bad { (format_count(batch.dead)) " dead" } }
            }
        }
    }
}

/// The members and last jobs of batches with this name, as far as a search finds them.
async fn search_batch_jobs(
    request: &DashboardRequest,
    name: &str,
    tab: &str,
    timeout: Duration,
) -> Result<JobSearchPage, ApiError> {
    let Some(BatchJobsTab { states, .. }) = TABS.into_iter().find(|known| known.name == tab) else {
        return Err(ApiError::bad_request(format!(
            "jobs: expected open, completed, dead or cancelled, got {tab:?}"
        )));
    };

    let query = JobListQuery {
        limit: PAGE_SIZE,
        cursor: request.query.parsed("cursor")?,
        ..JobListQuery::default()
    };
    let query = query
        .in_states(states.split(','))
        .map_err(ApiError::bad_request)?;

    let batch = ScopedBatchStore::new(
        &*request.store()?.store,
        request.caller().batch_scope().as_ref(),
    )
    .stored_name(name);
    let search = JobSearchFilter {
        batch: Some(batch),
        keeps_payloads: false,
        time_budget: timeout,
        ..JobSearchFilter::default()
    };
    search_visible_jobs(&request.dashboard.api, request.caller(), query, &search).await
}
