//! Dead letters by error, each group retried or deleted at once.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use hourhand_admin::operate::bulk::{BulkAction, cutoff_ms};
use hourhand_admin::operate::dead::{
    DeadLetterCountAndTimeRange, NO_ERROR_GROUP, error_group, headline,
};
use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::clock::monotonic;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{ConcurrencyKeyStatus, JobChange, JobListQuery};
use maud::{Html, html};

use super::bulk;
use super::jobs::names::{KindAndQueueSuggestions, trim_params};
use crate::api::bulks::BulkRequest;
use crate::api::routes::filter::JobFilter;
use crate::api::{ApiError, RouteResult, StoreWithCaches};
use crate::dashboard::address::redirect_to;
use crate::dashboard::parts::badges::count_dead_letters;
use crate::dashboard::parts::confirmation::confirmation_dialog;
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::hidden;
use crate::dashboard::parts::related;
use crate::dashboard::parts::text::{
    format_count, format_count_with_noun, format_failure, job_url, link, time, truncated_link,
};
use crate::dashboard::request::DashboardRequest;

pub(crate) const PARAMS: &[&str] = &["queue", "kind", "bulk"];

/// How long one page scans dead letters.
const SCAN_TIMEOUT: Duration = Duration::from_millis(300);
/// Groups on the page: the largest.
const GROUPS_SHOWN: usize = 100;
/// Groups that are counted, each by itself. Others are left out.
const GROUPS_MAX: usize = 5_000;
/// Dead letters that one call of the store returns.
const SCAN_PAGE_SIZE: usize = 500;
/// Characters of an error on the page.
const ERROR_SHOWN: usize = 300;

/// The newest dead letter of a group.
struct DeadLetterExample {
    url: String,
    id: JobId,
    /// The headline of its error.
    message: String,
    /// The keys that the dead letters of the whole group hold.
    held_keys: Vec<ConcurrencyKeyStatus>,
}

/// The dead letters of one kind that have a similar error.
struct DeadLetterGroupRow {
    stats: DeadLetterCountAndTimeRange,
    example: DeadLetterExample,
}

/// The groups of the newest dead letters.
#[derive(Default)]
struct DeadLetterGroups {
    /// By kind and error.
    groups: HashMap<(Name, String), DeadLetterGroupRow>,
    scanned: u64,
    /// The store's clock before the first one was read. The buttons spare jobs that die later.
    until_ms: u64,
    /// When the oldest scanned dead letter ended, if the scan timed out.
    stopped_at_ms: Option<u64>,
}

pub(crate) async fn show(mut request: DashboardRequest) -> RouteResult {
    if !request.caller().may_read_payloads {
        // Texts of errors may quote payloads.
        let params = request.query.with(&[("state", "dead"), ("bulk", "")]);
        return Ok(redirect_to(&link("/jobs", &params.pairs())));
    }
    if let Some(redirect) = bulk::redirect_if_on_another_runner(&request) {
        return Ok(redirect);
    }

    request.query = trim_params(&request.query);
    let mut bulks = request
        .dashboard
        .api
        .bulk_operations
        .visible_to(request.caller());
    bulks.retain(|bulk| bulk.change.only_if_dead());
    // Checked before all reads, so that the page's last reload has the numbers from after the end.
    let is_under_way = bulks.iter().any(|bulk| bulk.is_running());

    let backend = request.store()?;
    let snapshot = backend.stats_cache.look().await?;
    request.badges.dead = count_dead_letters(&snapshot.counts, request.caller());
    let names = KindAndQueueSuggestions::new(request.caller(), &snapshot.counts, &request.query);
    let now_ms = snapshot.counts.now_ms;
    let groups = if names.can_list() {
        scan_dead_letters(&request, &backend).await?
    } else {
        DeadLetterGroups::default()
    };

    let mut sorted: Vec<_> = groups.groups.iter().collect();
    sorted.sort_by_key(|&(kind_and_error, group)| (Reverse(group.stats.count), kind_and_error));
    let more = sorted.len().saturating_sub(GROUPS_SHOWN);
    let filter = request.query.text("queue").or(request.query.text("kind"));

    let content = html! {
        h1 {
            @match (filter, request.badges.dead) {
                (Some(filter), _) => { "Dead letters of " code { (filter) } }
                (None, 0) => "Dead letters",
                (None, dead) => (format_count_with_noun(dead, "dead letter")),
            }
        }
        @if sorted.is_empty() && groups.stopped_at_ms.is_none() {
            p.dim { @if filter.is_some() { "None." } @else { "None: no job has failed for good." } }
        } @else {
            p.dim {
                "They have failed for good, and wait for your decision. Each line is one error."
            }
        }
        @if filter.is_some() { p { a href=(link("/dead", &[])) { "Show all" } } }
        (names.did_you_mean_links("/dead"))
        (bulk::progress_sections(&request, &bulks, &page_url(&request)))
        @if let Some(reached_ms) = groups.stopped_at_ms {
            p {
                "These are the newest " (format_count(groups.scanned)) ", back to "
                (time(reached_ms, now_ms)) ". Older ones may add to these groups, or have other errors."
            }
        }
        @if !sorted.is_empty() {
            section #groups {
                h2.sr { "By error" }
                table.cards {
                    thead {
                        tr {
                            th.n { "Number" }
                            th { "Kind" }
                            th { "Error" }
                            th { "First" }
                            th { "Last" }
                            th { "Example" }
                            th { span.sr { "Actions" } }
                        }
                    }
                    tbody {
                        @for (index, ((kind, error), group)) in sorted.into_iter().take(GROUPS_SHOWN).enumerate() {
                            (group_row(&request, index, kind, error, group, &groups, now_ms))
                        }
                    }
                }
                @if more > 0 { p.dim { "And " (more) " errors with fewer dead letters." } }
            }
        }
    };

    let layout = PageLayout::new("Dead letters", "/dead").with_reloads_if(is_under_way);
    Ok(layout.render(&request, &content))
}

/// The address of the page with its filter.
fn page_url(request: &DashboardRequest) -> String {
    link("/dead", &request.query.with(&[("bulk", "")]).pairs())
}

/// Groups the newest dead letters, for a bounded time.
async fn scan_dead_letters(
    request: &DashboardRequest,
    backend: &StoreWithCaches,
) -> Result<DeadLetterGroups, ApiError> {
    let filter = dead_letter_query(request, |name| request.query.text(name))?;
    let _permit = request.dashboard.api.list_permits.acquire().await;
    let mut groups = DeadLetterGroups {
        until_ms: cutoff_ms(&*backend.store).await?,
        ..DeadLetterGroups::default()
    };

    let began = monotonic();
    for queue in request.caller().queues_to_list(filter.queue.as_ref()) {
        let mut query = JobListQuery {
            queue,
            limit: SCAN_PAGE_SIZE,
            ..filter.clone()
        };
        loop {
            let page = backend.store.list(&query).await?;
            let held = related::keys_held_by(&*backend.store, &page.items).await;
            let mut reached_ms = None;
            for view in page.items {
                reached_ms = Some(ended_ms(&view));
                if !request.caller().may_access(&view.job.queue, &view.job.kind) {
                    continue;
                }
                groups.scanned += 1;
                groups.add(
                    &view,
                    held.iter().find(|key| related::holds_key(&view, key)),
                );
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
            if monotonic().saturating_duration_since(began) >= SCAN_TIMEOUT {
                groups.stopped_at_ms = reached_ms.or(groups.stopped_at_ms).or(Some(0));
                return Ok(groups);
            }
        }
    }
    Ok(groups)
}

/// When the last attempt of a dead letter ended. The store records its death a moment later.
fn ended_ms(view: &JobView) -> u64 {
    view.ended_us.unwrap_or_default() / 1_000
}

impl DeadLetterGroups {
    fn add(&mut self, view: &JobView, held: Option<&ConcurrencyKeyStatus>) {
        let key = (view.job.kind.clone(), error_group(view));
        let at_ms = ended_ms(view);
        let example = || {
            let message = match &view.error {
                Some(error) => headline(&error.message),
                None => NO_ERROR_GROUP.to_owned(),
            };
            DeadLetterExample {
                url: job_url(&view.job.queue, &view.job.id),
                id: view.job.id.clone(),
                message: message.chars().take(ERROR_SHOWN).collect(),
                held_keys: Vec::new(),
            }
        };

        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&key) {
            let group = self
                .groups
                .entry(key)
                .or_insert_with(|| DeadLetterGroupRow {
                    stats: DeadLetterCountAndTimeRange::starting_at(at_ms),
                    example: example(),
                });
            group.stats.add(at_ms);
            group.example.held_keys.extend(held.cloned());
        }
    }
}

/// The dead letters that the parameters or the fields of a form select.
fn dead_letter_query<'a>(
    request: &DashboardRequest,
    value_of: impl Fn(&'static str) -> Option<&'a str>,
) -> Result<JobListQuery, ApiError> {
    let parse = |name: &'static str| match value_of(name) {
        None | Some("") => Ok(None),
        Some(text) => text
            .parse::<Name>()
            .map(Some)
            .map_err(|error| ApiError::in_param(name, error)),
    };
    let queue = parse("queue")?;
    let kind = parse("kind")?;
    if let Some(queue) = &queue {
        request.caller().check_queue(queue)?;
    }

    Ok(JobListQuery {
        queue,
        kind,
        states: vec![JobState::Dead],
        limit: SCAN_PAGE_SIZE,
        ..JobListQuery::default()
    })
}

fn group_row(
    request: &DashboardRequest,
    index: usize,
    kind: &Name,
    error: &str,
    group: &DeadLetterGroupRow,
    all: &DeadLetterGroups,
    now_ms: u64,
) -> Html {
    let DeadLetterGroupRow { stats, example } = group;
    let queue = request.query.text("queue").unwrap_or_default();
    let count = format_count(stats.count);
    let id = format!("ask-{index}");

    let is_count_exact = all.stopped_at_ms.is_none();
    let how_many = match stats.count {
        1 => "it".to_owned(),
        _ => format!("all {count}"),
    };
    let jobs_url = |action| {
        let filter = [
            ("state", "dead"),
            ("kind", kind.as_str()),
            ("queue", queue),
            ("group", error),
            ("all", action),
        ];
        link("/jobs", &filter)
    };
    let (reason, pattern) = error.split_once(": ").unwrap_or(("", error));
    let holds = if example.held_keys.len() == 1 {
        "A dead letter holds "
    } else {
        "Dead letters hold "
    };

    html! {
        tr id=(format!("group-{kind}-{error}")) {
            td.n.big { a href=(jobs_url("")) { (count) @if !is_count_exact { "+" } } }
            th scope="row" { span.name { (kind) } }
            td.long {
                @if reason.is_empty() {
                    (example.message)
                } @else {
                    (format_failure(reason, &example.message))
                }
                @if stats.count > 1 && pattern.contains('#') {
                    " " span.dim title=(pattern) { "and similar" }
                }
                @if !example.held_keys.is_empty() { p.bad { (holds) (related::describe_held_keys(&example.held_keys)) } }
            }
            td data-label="first" { (time(stats.first_ms, now_ms)) }
            td data-label="last" { (time(stats.last_ms, now_ms)) }
            td data-label="example" {
                (truncated_link(&example.url, example.id.as_str()))
            }
            td.act {
                @if request.may_change() && !is_count_exact {
                    // That page counts the whole group before it asks.
                    a.button.small href=(jobs_url("retry")) { "Retry all…" } " "
                    a.button.small.bad href=(jobs_url("delete")) { "Delete all…" }
                } @else if request.may_change() {
                    form method="post" action=(page_url(request)) {
                        (request.csrf_input())
                        (hidden("kind", kind))
                        (hidden("queue", queue))
                        (hidden("group", error))
                        (hidden("until", all.until_ms))
                        (hidden("last", stats.last_ms))
                        (hidden("count", stats.count))
                        button.small name="action" value="retry" { "Retry " (how_many) } " "
                        button.small.bad type="button" popovertarget=(id) {
                            "Delete " (how_many) "…"
                        }
                        @let text = html! {
                            p {
                                "Payloads and logs of "
                                b { (kind) }
                                " with this error are deleted. This can’t be undone."
                            }
                            @if !example.held_keys.is_empty() {
                                p.bad {
                                    (holds) (related::describe_held_keys(&example.held_keys))
                                    " After the delete, waiting jobs start."
                                }
                            }
                            p.dim { "Jobs that died after this page was loaded stay." }
                        };
                        @let action = html! {
                            button.bad name="action" value="delete" { "Delete " (how_many) }
                        };
                        (confirmation_dialog(&id, &format!("Delete {how_many}?"), text, action, "Keep"))
                    }
                }
            }
        }
    }
}

/// Starts to retry or delete a group of dead letters, or stops such an operation.
pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    let (action, change_until): (_, fn(u64) -> JobChange) =
        match request.field("action").unwrap_or_default() {
            "retry" => (BulkAction::Retry, JobChange::RequeueDead),
            "delete" => (BulkAction::Delete, JobChange::DeleteDead),
            "stop" => return bulk::stop(&request, "/dead", &request.query),
            other => return Err(ApiError::bad_request(format!("unknown action {other:?}"))),
        };
    let query = dead_letter_query(&request, |name| request.field(name))?;
    let group = request.field("group").filter(|group| !group.is_empty());
    let group = group
        .ok_or_else(|| ApiError::bad_request("expected the error of the dead letters"))?
        .to_owned();

    let kind = query.kind.as_ref().map_or("all kinds", Name::as_str);
    let queue = query
        .queue
        .as_ref()
        .map(|queue| format!(" in {queue}"))
        .unwrap_or_default();
    let error = match group.split_once(": ") {
        Some((reason, message)) => format_failure(reason, message),
        None => group.clone(),
    };
    let description =
        action.imperative_text(&format!("dead letters of {kind}{queue} with “{error}”"));

    let until_ms = bulk::time_field(&request, "until")?;
    let last_ms = bulk::time_field(&request, "last")?;
    // The store checks `until_ms` as it changes a job. `last_ms` also spares a job that the page
    // missed although the store has an earlier time for it: its write was under way, or the clock
    // of its shard is behind.
    let matched_at_cutoff = Box::new(move |view: &JobView| ended_ms(view) <= last_ms);
    let filter = JobFilter {
        query,
        search: JobSearchFilter {
            error_group: Some(group),
            ..JobSearchFilter::default()
        },
    };

    let bulk_request = BulkRequest {
        change: change_until(until_ms),
        description,
        filter,
        until_ms,
        confirmed_jobs: 0,
        matched_at_cutoff,
    };
    bulk::start(&request, bulk_request, "/dead", &request.query)
}
