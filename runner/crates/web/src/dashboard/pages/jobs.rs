//! The lists of jobs and of retries: filtered, searched, and kept up to date. The address of the
//! page has the filter.

use std::collections::HashSet;
use std::time::Duration;

use hourhand_admin::operate::search::{FoundJobs, SEARCH_FOR};
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::Counted;
use hourhand_store::operate::listing::Phase;
use maud::{Markup, html};

use super::bulk;
use crate::api::Problem;
use crate::api::call::Answer;
use crate::api::query::Query;
use crate::api::routes::filter::Filter;
use crate::api::routes::page::{found, hide};
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::text::{RETENTION, clock_time, link, time};
use crate::dashboard::visit::Visit;

mod all;
mod filters;
pub(super) mod names;
mod selected;
pub(crate) mod table;

pub(crate) const QUERY: &[&str] = &[
    "kind",
    "queue",
    "state",
    "since",
    "error",
    "group",
    "runner",
    "failed_on",
    "q",
    "cursor",
    "all",
    "bulk",
];
pub(crate) const RETRIES: &[&str] = &[
    "kind",
    "queue",
    "since",
    "error",
    "runner",
    "failed_on",
    "q",
    "cursor",
    "all",
    "bulk",
];

/// Jobs on a page.
const PAGE: usize = 100;
pub(super) const FINISHED: &str = "completed,cancelled,dead";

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
const OF_ALL: &[JobListSectionSpec] = &[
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
        states: FINISHED,
        limit: 40,
    },
];

/// The first page of a text search. A single search could time out before the finished jobs.
const TEXT_SEARCH_SECTIONS: &[JobListSectionSpec] = &[
    JobListSectionSpec {
        title: "Unfinished",
        states: "scheduled,ready,blocked,running",
        limit: PAGE,
    },
    JobListSectionSpec {
        title: "Finished",
        states: FINISHED,
        limit: PAGE,
    },
];

/// The state of a job, in its colour.
pub(crate) fn state_of(view: &JobView) -> Markup {
    if view.blocked.is_some() {
        return html! { span.state.ready { (view.state_word()) } };
    }
    html! { span.state.(view.state.as_str()) { (view.state.as_str()) } }
}

/// How far a search came.
pub(crate) fn searched(found: &FoundJobs, now_ms: u64) -> Markup {
    html! {
        span {
            @match found.reached {
                Some((Phase::Waiting, ms)) => {
                    "Searched the jobs that are due up to " (time(ms, now_ms)) "."
                }
                Some((Phase::Finished, ms)) => {
                    "Searched the jobs that ended since " (time(ms, now_ms)) "."
                }
                _ => "Searched a part of the jobs.",
            }
        }
    }
}

/// A request for the list of jobs or of retries.
struct List {
    visit: Visit,
    path: &'static str,
    /// The parameters of the filter, which links keep.
    given: Query,
}

/// A part of the list.
struct Section {
    title: &'static str,
    /// The states in it, as the filter names them. Empty for those of the page.
    states: &'static str,
    found: FoundJobs,
}

impl Section {
    /// Whether the search has reached its end without a match.
    fn is_exhausted_and_empty(&self) -> bool {
        self.found.items.is_empty() && self.found.cursor.is_none()
    }

    /// The section for the jobs whose id equals the search text.
    fn from_id_matches(mut items: Vec<JobView>) -> Self {
        let title = if items.len() > PAGE {
            "With this id, in some queues: choose a queue for the others"
        } else {
            "With this id"
        };
        items.truncate(PAGE);

        Self {
            title,
            states: "",
            found: FoundJobs {
                items,
                ..FoundJobs::default()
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

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    List::new(visit, "/jobs").show().await
}

pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    List::new(visit, "/jobs").act().await
}

pub(crate) async fn show_retries(visit: Visit) -> Result<Answer, Problem> {
    List::new(visit, "/retries").show().await
}

pub(crate) async fn act_on_retries(visit: Visit) -> Result<Answer, Problem> {
    List::new(visit, "/retries").act().await
}

impl List {
    fn new(visit: Visit, path: &'static str) -> Self {
        let params =
            names::trimmed(&visit.query).with(&[("cursor", ""), ("all", ""), ("bulk", "")]);
        Self {
            visit,
            path,
            given: params,
        }
    }

    fn is_of_retries(&self) -> bool {
        self.path == "/retries"
    }

    fn value(&self, name: &str) -> &str {
        self.given.text(name).unwrap_or_default()
    }

    /// The address of this list with some parameters changed.
    fn link(&self, changed: &[(&str, &str)]) -> String {
        link(self.path, &self.given.with(changed).pairs())
    }

    async fn filter(&self, changed: &[(&str, &str)]) -> Result<Filter, Problem> {
        let retrying = if self.is_of_retries() { "true" } else { "" };
        let params = self.given.with(changed).with(&[("retrying", retrying)]);
        Filter::read(&params, &*self.visit.store()?.store).await
    }

    async fn show(self) -> Result<Answer, Problem> {
        if let Some(action) = self.visit.query.parsed("all")? {
            return all::ask(&self, action).await;
        }
        if let Some(redirect) = bulk::elsewhere(&self.visit) {
            return Ok(redirect);
        }
        self.page("").await
    }

    /// Applies the form's action to all jobs of the filter, or to the selected ones.
    async fn act(self) -> Result<Answer, Problem> {
        if let Some(action) = self.visit.query.parsed("all")? {
            return all::start(&self, action).await;
        }

        let action = match self.visit.field("action").unwrap_or("none") {
            // The first button of the form: Enter in a check box presses it.
            "none" => return self.page("").await,
            "stop" => return bulk::stop(&self.visit, self.path, &self.given),
            action => action
                .parse()
                .map_err(|error| Problem::wrong(format!("action: {error}")))?,
        };

        let notice = selected::change(&self.visit, action).await?;
        self.visit.store()?.view.forget().await;
        self.page(&notice).await
    }

    async fn page(&self, notice: &str) -> Result<Answer, Problem> {
        let visit = &self.visit;
        let opened = visit.store()?;
        let snapshot = opened.view.look().await?;
        let names = names::Names::new(visit.caller(), &snapshot.counts, &self.given);

        let filter = if names.can_list() {
            Some(self.filter(&[]).await?)
        } else {
            None
        };
        let sections = if filter.is_some() {
            self.sections().await?
        } else {
            Vec::new()
        };
        let now_ms = opened.store.counts_of(Counted::None).await?.now_ms;
        let is_empty = sections.iter().all(Section::is_exhausted_and_empty);

        let mut bulks = visit.dashboard.api.bulks.seen_by(visit.caller());
        bulks.retain(|bulk| {
            bulk.is_running() || visit.query.text("bulk") == Some(&bulk.id.to_string())
        });
        // A search for a text or a runner reads every job: it is repeated only for a change that is
        // under way.
        let is_search = ["q", "runner", "failed_on"]
            .iter()
            .any(|name| !self.value(name).is_empty());
        let reloads = !is_search || bulks.iter().any(|bulk| bulk.is_running());

        let title = if self.is_of_retries() {
            "Retries"
        } else {
            "Jobs"
        };
        let page_url = self.link(&[("cursor", visit.query.text("cursor").unwrap_or_default())]);
        let content = html! {
            div.head.of-list {
                h1 { (title) }
                p.as-of {
                    span { span #live-word { "As of" } " " (clock_time(now_ms)) }
                    @if reloads { button #live-pause type="button" hidden { "Pause updates" } }
                }
                @if visit.may_change() && !self.is_of_retries() {
                    a.button
                        href=(link("/new-job", &[("kind", self.value("kind")), ("queue", self.value("queue"))])) {
                        "New job…"
                    }
                }
            }
            @if self.is_of_retries() {
                p.dim { "These jobs have failed, and wait for another attempt." }
            }
            (filters::form(self))
            (names.suggestions())
            @if !self.is_of_retries() { (filters::tabs(self, filter.as_ref(), &snapshot.counts)) }
            (bulk::progress(visit, &bulks, &page_url))
            p.said role="status" data-keep { (notice) }
            div #offers { (names.offers(self.path)) }
            div #list {
                @if let Some(filter) = filter.as_ref().filter(|_| !is_empty) {
                    form method="post" action=(page_url) data-pick {
                        (visit.form_key())
                        @if visit.may_change() {
                            (selected::buttons(self, &all::links(self, filter)))
                        }
                        (table::table(self, &sections, now_ms))
                    }
                } @else {
                    (self.none())
                }
            }
        };

        let frame = Frame {
            title,
            place: self.path,
            reloads,
            ..Frame::default()
        };
        Ok(frame.around(visit, &content))
    }

    fn none(&self) -> Markup {
        html! {
            section.none {
                @if self.is_of_retries() {
                    h2 {
                        @if self.given.pairs().is_empty() {
                            "No job waits for a retry"
                        } @else {
                            "No retry matches"
                        }
                    }
                } @else {
                    h2 { "No job matches" }
                    @if !self.value("state").is_empty() && !self.value("q").is_empty() {
                        p { a href=(self.link(&[("state", "")])) { "Search in all states" } }
                    }
                    p.dim { (RETENTION) }
                }
            }
        }
    }

    async fn sections(&self) -> Result<Vec<Section>, Problem> {
        let text = self.value("q");
        let cursor = self.visit.query.text("cursor").unwrap_or_default();
        let is_first_jobs_page = cursor.is_empty() && !self.is_of_retries();
        let id_matches = if is_first_jobs_page {
            self.with_id(text).await?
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
            limit: PAGE,
        }];
        let splits_by_state = is_first_jobs_page && self.value("state").is_empty();
        let specs = if !splits_by_state {
            &single_section[..]
        } else if text.is_empty() {
            OF_ALL
        } else {
            TEXT_SEARCH_SECTIONS
        };

        let mut sections = Vec::new();
        if !id_matches.is_empty() {
            sections.push(Section::from_id_matches(id_matches));
        }
        let timeout = SEARCH_FOR / specs.len() as u32;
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
        if specs == OF_ALL {
            sections.retain(|section| !section.is_exhausted_and_empty());
        }
        Ok(sections)
    }

    async fn load_section(
        &self,
        spec: &JobListSectionSpec,
        cursor: &str,
        timeout: Duration,
    ) -> Result<Section, Problem> {
        let params = section_params(cursor, spec.states);
        let Filter {
            mut query,
            mut wanted,
        } = self.filter(&params).await?;
        query.limit = spec.limit;
        wanted.keeps_payloads = false;
        wanted.within = timeout;

        let api = &self.visit.dashboard.api;
        Ok(Section {
            title: spec.title,
            states: spec.states,
            found: found(api, self.visit.caller(), query, &wanted).await?,
        })
    }

    /// The jobs that have exactly this id: they are found however many others there are.
    async fn with_id(&self, text: &str) -> Result<Vec<JobView>, Problem> {
        let queue: Option<Name> = self.given.parsed("queue")?;
        let Ok(id) = JobId::new(text) else {
            return Ok(Vec::new());
        };

        let caller = self.visit.caller();
        let mut items = self.visit.store()?.store.find(queue.as_ref(), &id).await?;
        items.retain(|view| caller.reaches(&view.job.queue, &view.job.kind));
        for view in &mut items {
            hide(view, caller);
        }
        Ok(items)
    }

    /// The link to a section's next page, with how far its search came.
    fn more(&self, section: &Section, now_ms: u64) -> Option<Markup> {
        let found = &section.found;
        let Some(cursor) = &found.cursor else {
            return found.items.is_empty().then(|| html! { p.dim { "None." } });
        };
        let next = self.link(&section_params(cursor, section.states));

        Some(html! {
            p.row {
                @if found.is_cut_short {
                    (searched(found, now_ms))
                    " " a.button href=(next) { "Search further" }
                } @else {
                    a.button href=(next) { "Show more" }
                }
            }
        })
    }
}
