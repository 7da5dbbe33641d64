//! The lists of jobs and of retries: filtered, searched, and kept up to date. The address of the
//! page has the filter.

use std::collections::HashSet;
use std::time::Duration;

use hourhand_admin::operate::search::{JobSearchPage, SEARCH_TIME_BUDGET};
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::operate::listing::ListingPhase;
use hourhand_store::{QueueCounts, QueueSelection};
use maud::{Html, html};

use super::bulk;
use super::overview::pause_form;
use crate::api::query::QueryParams;
use crate::api::routes::filter::JobFilter;
use crate::api::routes::page::{redact_job, search_visible_jobs};
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::text::{RETENTION_NOTE, clock_time, link, time};
use crate::dashboard::request::DashboardRequest;

mod all;
mod filters;
pub(super) mod names;
mod selected;
pub(crate) mod table;

pub(crate) const PARAMS: &[&str] = &[
    "kind",
    "queue",
    "state",
    "since",
    "error",
    "group",
    "runner",
    "failed_on",
    "meta",
    "q",
    "cursor",
    "all",
    "bulk",
];
pub(crate) const RETRIES_PARAMS: &[&str] = &[
    "kind",
    "queue",
    "since",
    "error",
    "runner",
    "failed_on",
    "meta",
    "q",
    "cursor",
    "all",
    "bulk",
];

/// Jobs on a page.
const PAGE_SIZE: usize = 100;
pub(super) const UNFINISHED_STATES: &str = "scheduled,ready,blocked,running";
pub(super) const FINISHED_STATES: &str = "completed,cancelled,dead";

/// Defines a section of the list.
#[derive(PartialEq)]
struct JobListSectionSpec {
    title: &'static str,
    /// The value of the parameter `state`. Empty for the states of the page.
    states: &'static str,
    limit: usize,
}

/// The first page of all jobs. The sections are read in the order in which a job moves through
/// them, so that no job is missed.
const ALL_JOBS_SECTIONS: &[JobListSectionSpec] = &[
    JobListSectionSpec {
        title: "Scheduled, ready or blocked",
        states: "scheduled,ready,blocked",
        limit: 40,
    },
    JobListSectionSpec {
        title: "Running",
        states: "running",
        limit: 20,
    },
    JobListSectionSpec {
        title: "Finished",
        states: FINISHED_STATES,
        limit: 40,
    },
];

/// The first page of a text search. A single search could time out before the finished jobs.
const TEXT_SEARCH_SECTIONS: &[JobListSectionSpec] = &[
    JobListSectionSpec {
        title: "Unfinished",
        states: UNFINISHED_STATES,
        limit: PAGE_SIZE,
    },
    JobListSectionSpec {
        title: "Finished",
        states: FINISHED_STATES,
        limit: PAGE_SIZE,
    },
];

/// The state of a job, in its colour.
pub(crate) fn job_state_badge(view: &JobView) -> Html {
    if view.blocked.is_some() {
        return html! { span.state.ready { (view.state_word()) } };
    }
    html! { span.state.(view.state.as_str()) { (view.state.as_str()) } }
}

/// How far a search came.
pub(crate) fn search_progress_note(found: &JobSearchPage, now_ms: u64) -> Html {
    html! {
        span {
            @match found.reached {
                Some((ListingPhase::Waiting, ms)) => {
                    "Searched the jobs that are due up to " (time(ms, now_ms)) "."
                }
                Some((ListingPhase::Finished, ms)) => {
                    "Searched the jobs that ended since " (time(ms, now_ms)) "."
                }
                _ => "Searched a part of the jobs.",
            }
        }
    }
}

/// A request for the list of jobs or of retries.
struct JobListPageRequest {
    request: DashboardRequest,
    path: &'static str,
    /// The parameters of the filter, which links keep.
    params: QueryParams,
}

/// A part of the list.
struct JobListSection {
    title: &'static str,
    /// The states in it, as the filter names them. Empty for those of the page.
    states: &'static str,
    found: JobSearchPage,
}

impl JobListSection {
    /// Whether the search has reached its end without a match.
    fn is_exhausted_and_empty(&self) -> bool {
        self.found.items.is_empty() && self.found.cursor.is_none()
    }

    /// The section for the jobs whose id equals the search text.
    fn from_id_matches(mut items: Vec<JobView>) -> Self {
        let title = if items.len() > PAGE_SIZE {
            "With this id, in some queues: choose a queue for the others"
        } else {
            "With this id"
        };
        items.truncate(PAGE_SIZE);

        Self {
            title,
            states: "",
            found: JobSearchPage {
                items,
                ..JobSearchPage::default()
            },
        }
    }
}

/// The parameters that continue a section at a cursor. Without `states`, the page's own stay.
fn section_params<'a>(cursor: &'a str, states: &'a str) -> Vec<(&'static str, &'a str)> {
    let mut params = vec![("cursor", cursor)];
    if !states.is_empty() {
        params.push(("state", states));
    }
    params
}

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    JobListPageRequest::new(request).show().await
}

pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    JobListPageRequest::new(request).submit().await
}

impl JobListPageRequest {
    fn new(request: DashboardRequest) -> Self {
        let path = request.path;
        let params =
            names::trim_params(&request.query).with(&[("cursor", ""), ("all", ""), ("bulk", "")]);
        Self {
            request,
            path,
            params,
        }
    }

    fn is_retries_page(&self) -> bool {
        self.path == "/retries"
    }

    fn param(&self, name: &str) -> &str {
        self.params.text(name).unwrap_or_default()
    }

    /// The address of this list with some parameters changed.
    fn url_with(&self, changed: &[(&str, &str)]) -> String {
        link(self.path, &self.params.with(changed).pairs())
    }

    async fn filter(&self, changed: &[(&str, &str)]) -> Result<JobFilter, ApiError> {
        let retrying = if self.is_retries_page() { "true" } else { "" };
        let params = self.params.with(changed).with(&[("retrying", retrying)]);
        JobFilter::from_params(&params, &*self.request.store()?.store).await
    }

    async fn show(self) -> RouteResult {
        if let Some(action) = self.request.query.parsed("all")? {
            return all::show_confirmation(&self, action).await;
        }
        if let Some(redirect) = bulk::redirect_if_on_another_runner(&self.request) {
            return Ok(redirect);
        }
        self.render().await
    }

    /// Applies the form's action to all jobs of the filter, or to the selected ones.
    async fn submit(self) -> RouteResult {
        if let Some(action) = self.request.query.parsed("all")? {
            return all::start(&self, action).await;
        }

        let action = match self.request.field("action").unwrap_or("none") {
            // The first button of the form: Enter in a check box presses it.
            "none" => return self.render().await,
            "stop" => return bulk::stop(&self.request, self.path, &self.params),
            action => action
                .parse()
                .map_err(|error| ApiError::in_param("action", error))?,
        };

        let notice = selected::change_selected_jobs(&self.request, action).await?;
        self.request.store()?.stats_cache.forget().await;
        let cursor = self.request.query.text("cursor").unwrap_or_default();
        let query = self.params.with(&[("cursor", cursor)]);
        Ok(self
            .request
            .redirect_with_notice(self.path, &query.pairs(), &notice))
    }

    async fn render(&self) -> RouteResult {
        let request = &self.request;
        let backend = request.store()?;
        let snapshot = backend.stats_cache.look().await?;
        let names =
            names::KindAndQueueSuggestions::new(request.caller(), &snapshot.counts, &self.params);

        let filter = if names.can_list() {
            Some(self.filter(&[]).await?)
        } else {
            None
        };
        let sections = if filter.is_some() {
            self.load_sections().await?
        } else {
            Vec::new()
        };
        let now_ms = backend.store.counts_of(QueueSelection::None).await?.now_ms;
        let is_empty = sections.iter().all(JobListSection::is_exhausted_and_empty);

        let mut bulks = request
            .dashboard
            .api
            .bulk_operations
            .visible_to(request.caller());
        bulks.retain(|bulk| {
            bulk.is_running() || request.query.text("bulk") == Some(&bulk.id.to_string())
        });
        // A search for a text, metadata or a runner reads every job: it is repeated only for a change that is
        // under way.
        let is_search = ["q", "meta", "runner", "failed_on"]
            .iter()
            .any(|name| !self.param(name).is_empty());
        let reloads = !is_search || bulks.iter().any(|bulk| bulk.is_running());

        let title = if self.is_retries_page() {
            "Retries"
        } else {
            "Jobs"
        };
        let page_url =
            self.url_with(&[("cursor", request.query.text("cursor").unwrap_or_default())]);
        let content = html! {
            div.head.of-list {
                h1 { (title) }
                p.as-of {
                    span { span #live-word { "As of" } " " (clock_time(now_ms)) }
                    @if reloads { button #live-pause type="button" hidden { "Pause updates" } }
                }
                @if request.may_change() && !self.is_retries_page() {
                    @let is_listed = |counts: &&QueueCounts| counts.queue.as_str() == self.param("queue");
                    @if let Some(counts) = snapshot.counts.queues.iter().find(is_listed) {
                        (pause_form(&request.session, counts))
                    }
                    a.button
                        href=(link("/new-job", &[("kind", self.param("kind")), ("queue", self.param("queue"))])) {
                        "New job…"
                    }
                }
            }
            @if self.is_retries_page() {
                p.dim { "These jobs have failed, and wait for another attempt." }
            }
            (filters::form(self))
            (names.datalists())
            @if !self.is_retries_page() { (filters::state_tabs(self, filter.as_ref(), &snapshot.counts)) }
            (bulk::progress_sections(request, &bulks, &page_url))
            div #offers { (names.did_you_mean_links(self.path)) }
            div #list {
                @if let Some(filter) = filter.as_ref().filter(|_| !is_empty) {
                    form method="post" action=(page_url) data-pick {
                        (request.csrf_input())
                        @if request.may_cancel() {
                            (selected::buttons(self, &all::action_links(self, filter)))
                        }
                        (table::sectioned_table(self, &sections, now_ms))
                    }
                } @else {
                    (self.empty_notice())
                }
            }
        };

        let layout = PageLayout::new(title, self.path).with_reloads_if(reloads);
        Ok(layout.render(request, &content))
    }

    fn empty_notice(&self) -> Html {
        html! {
            section.none {
                @if self.is_retries_page() {
                    h2 {
                        @if self.params.pairs().is_empty() {
                            "No job waits for a retry"
                        } @else {
                            "No retry matches"
                        }
                    }
                } @else {
                    h2 { "No job matches" }
                    @if !self.param("state").is_empty() && !self.param("q").is_empty() {
                        p { a href=(self.url_with(&[("state", "")])) { "Search in all states" } }
                    }
                    p.dim { (RETENTION_NOTE) }
                }
            }
        }
    }

    async fn load_sections(&self) -> Result<Vec<JobListSection>, ApiError> {
        let text = self.param("q");
        let cursor = self.request.query.text("cursor").unwrap_or_default();
        let is_first_jobs_page = cursor.is_empty() && !self.is_retries_page();
        let id_matches = if is_first_jobs_page {
            self.find_by_id(text).await?
        } else {
            Vec::new()
        };

        let single_section = [JobListSectionSpec {
            title: if id_matches.is_empty() {
                ""
            } else {
                "With this text"
            },
            states: "",
            limit: PAGE_SIZE,
        }];
        let splits_by_state = is_first_jobs_page && self.param("state").is_empty();
        let specs = if !splits_by_state {
            &single_section[..]
        } else if text.is_empty() {
            ALL_JOBS_SECTIONS
        } else {
            TEXT_SEARCH_SECTIONS
        };

        let mut sections = Vec::new();
        if !id_matches.is_empty() {
            sections.push(JobListSection::from_id_matches(id_matches));
        }
        let timeout = SEARCH_TIME_BUDGET / specs.len() as u32;
        for spec in specs {
            sections.push(self.load_section(spec, cursor, timeout).await?);
        }

        // A job that moves during the reads is found twice.
        let mut shown = HashSet::new();
        for section in &mut sections {
            section
                .found
                .items
                .retain(|view| shown.insert((view.job.queue.clone(), view.job.id.clone())));
        }
        if specs == ALL_JOBS_SECTIONS {
            sections.retain(|section| !section.is_exhausted_and_empty());
        }
        Ok(sections)
    }

    async fn load_section(
        &self,
        spec: &JobListSectionSpec,
        cursor: &str,
        timeout: Duration,
    ) -> Result<JobListSection, ApiError> {
        let params = section_params(cursor, spec.states);
        let JobFilter {
            mut query,
            mut search,
        } = self.filter(&params).await?;
        query.limit = spec.limit;
        search.keeps_payloads = false;
        search.time_budget = timeout;

        let api = &self.request.dashboard.api;
        Ok(JobListSection {
            title: spec.title,
            states: spec.states,
            found: search_visible_jobs(api, self.request.caller(), query, &search).await?,
        })
    }

    /// The jobs that have exactly this id: they are found however many others there are.
    async fn find_by_id(&self, text: &str) -> Result<Vec<JobView>, ApiError> {
        let queue: Option<Name> = self.params.parsed("queue")?;
        let Ok(id) = JobId::new(text) else {
            return Ok(Vec::new());
        };

        let caller = self.request.caller();
        let mut items = self
            .request
            .store()?
            .store
            .find(queue.as_ref(), &id)
            .await?;
        items.retain(|view| caller.may_access(&view.job.queue, &view.job.kind));
        for view in &mut items {
            redact_job(view, caller);
        }
        Ok(items)
    }

    /// The link to a section's next page, with how far its search came.
    fn section_footer(&self, section: &JobListSection, now_ms: u64) -> Option<Html> {
        let found = &section.found;
        let Some(cursor) = &found.cursor else {
            return found.items.is_empty().then(|| html! { p.dim { "None." } });
        };
        let next = self.url_with(&section_params(cursor, section.states));

        Some(html! {
            p.row {
                @if found.is_cut_short {
                    (search_progress_note(found, now_ms))
                    " " a.button href=(next) { "Search further" }
                } @else {
                    a.button href=(next) { "Show more" }
                }
            }
        })
    }
}
