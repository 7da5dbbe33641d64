//! Bulk actions for all jobs of a filter: their links, and their confirmation page.

use std::time::Duration;

use hourhand_admin::operate::bulk::selection::BulkCutoff;
use hourhand_admin::operate::bulk::{BulkAction, cutoff_ms};
use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::clock::monotonic;
use hourhand_core::job::JobState;
use hourhand_store::{JobListQuery, QueueSelection};
use maud::{Html, html};

use super::{JobListPageRequest, bulk, filters};
use crate::api::bulks::{BulkRequest, required_role};
use crate::api::routes::filter::JobFilter;
use crate::api::routes::page::search_visible_jobs;
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::hidden;
use crate::dashboard::parts::text::format_jobs;

/// How long the jobs are counted one by one.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// Jobs that are counted at a time.
const COUNT_PAGE_SIZE: usize = 1_000;

struct MatchingJobCount {
    count: u64,
    /// False if counting timed out, so that `count` is a lower bound.
    is_exact: bool,
}

pub(super) fn action_links(list: &JobListPageRequest, filter: &JobFilter) -> Html {
    let applicable = BulkAction::ALL
        .into_iter()
        .filter(|action| list.request.caller().has_role(required_role(*action)))
        .filter(|action| !action.applicable_states(&filter.query.states).is_empty());
    html! {
        span.row.for-all {
            @for action in applicable {
                a.button href=(list.url_with(&[("all", action.as_str())])) { (action.imperative_text("all")) "…" }
            }
        }
    }
}

async fn bulk_request(
    list: &JobListPageRequest,
    action: BulkAction,
    until_ms: u64,
) -> Result<BulkRequest, ApiError> {
    let api = &list.request.dashboard.api;
    let caller = list.request.caller();

    let mut filter = list.filter(&[]).await?;
    // A bulk operation takes ready and blocked jobs only together. The confirmation explains that.
    filter.query.blocked = None;
    let cutoff = BulkCutoff::Given(until_ms);
    BulkRequest::new(api, caller, action, filter, &list.params, cutoff)
}

/// The page that confirms an action, with the filter and the number of its jobs.
pub(super) async fn show_confirmation(
    list: &JobListPageRequest,
    action: BulkAction,
) -> RouteResult {
    let request = &list.request;
    let until_ms = cutoff_ms(&*request.store()?.store).await?;
    let planned = bulk_request(list, action, until_ms).await?;
    let MatchingJobCount { count, is_exact } = count_jobs(list, &planned).await?;

    let how_many = match (count, is_exact) {
        (_, true) => format_jobs(count),
        (0, false) => "an unknown number of jobs".to_owned(),
        (_, false) => format!("at least {}", format_jobs(count)),
    };
    let is_empty = is_exact && count == 0;
    let title = if is_empty {
        "No job matches".to_owned()
    } else {
        format!("{}?", action.imperative_text(&how_many))
    };

    let content = html! {
        section.plain {
            h1 { (title) }
            p { "Filter: " b { (planned.filter.describe(&list.params)) } "." }
            @if planned.filter.query.states.contains(&JobState::Ready) {
                p {
                    "Ready and blocked jobs go together: when a job goes, the next one of its key or batch becomes ready."
                }
            }
            @if !is_exact {
                p {
                    "Counting stopped after a second. The action goes on through all jobs of the filter."
                }
            }
            @if !is_empty {
                p {
                    (match action {
                        BulkAction::Retry => "They run again as new jobs, the oldest first.",
                        BulkAction::RunNow => "They become due now. The run counts as one of their attempts.",
                        BulkAction::Cancel => "Waiting jobs don’t run, and running jobs are asked to stop.",
                        BulkAction::Delete => "Their payloads, results and logs are deleted too. This can’t be undone.",
                    })
                }
                p.dim {
                    "Jobs that come after this page was loaded stay as they are. If a job changes and is left out, the result says so."
                }
            }
            form.row method="post" action=(list.url_with(&[("all", action.as_str())])) {
                (request.csrf_input())
                (hidden("until", planned.until_ms))
                @if is_exact { (hidden("count", count)) }
                @if !is_empty {
                    button class=(if action == BulkAction::Delete { "bad" } else { "main" }) {
                        (action.imperative_text(&how_many))
                    } " "
                }
                a.button href=(list.url_with(&[])) { "Back to the list" }
            }
        }
    };

    Ok(PageLayout::new(&title, list.path).render(request, &content))
}

/// Counts the jobs one by one. After a timeout, falls back on the queues' counters if possible.
async fn count_jobs(
    list: &JobListPageRequest,
    request: &BulkRequest,
) -> Result<MatchingJobCount, ApiError> {
    let api = &list.request.dashboard.api;
    let caller = list.request.caller();
    let mut query = JobListQuery {
        limit: COUNT_PAGE_SIZE,
        ..request.filter.query.clone()
    };
    let search = JobSearchFilter {
        keeps_payloads: false,
        ..request.filter.search.clone()
    };

    let began = monotonic();
    let mut count = 0;
    while monotonic().saturating_duration_since(began) < COUNT_TIMEOUT {
        let page = search_visible_jobs(api, caller, query.clone(), &search).await?;
        let matching = page
            .items
            .iter()
            .filter(|view| (request.matched_at_cutoff)(view));
        count += matching.count() as u64;
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            return Ok(MatchingJobCount {
                count,
                is_exact: true,
            });
        }
    }

    let counts = api.store()?.store.counts_of(QueueSelection::Busy).await?;
    let exact = filters::count_from_counters(caller, &query, &search, &counts);
    Ok(MatchingJobCount {
        count: exact.unwrap_or(count),
        is_exact: exact.is_some(),
    })
}

pub(super) async fn start(list: &JobListPageRequest, action: BulkAction) -> RouteResult {
    let until_ms = bulk::time_field(&list.request, "until")?;
    let request = bulk_request(list, action, until_ms).await?;
    // The filter is in the URL. One in the form must not be taken for none.
    let known = ["form", "action", "until", "count"];
    list.request.form.check_fields(&known)?;

    bulk::start(&list.request, request, list.path, &list.params)
}
