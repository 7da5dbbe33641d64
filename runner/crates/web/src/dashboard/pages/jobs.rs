//! The lists of jobs and of retries: filtered, searched, and kept up to date. The address of the page has the filter.

use std::collections::HashSet;

use hourhand_admin::operate::search::{FoundJobs, SEARCH_FOR, Wanted};
use hourhand_core::job::{JobView, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::operate::listing::Phase;
use hourhand_store::{Counted, ListQuery};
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
/// The sections of the first page of all jobs, with their states and sizes. They are read in the order in which a job moves,
/// so that none is missed.
const OF_ALL: &[(&str, &str, usize)] = &[
    ("Scheduled, ready or blocked", "scheduled,ready,blocked", 40),
    ("Running", "running", 20),
    ("Finished", FINISHED, 40),
];

/// The word for the state of a job.
pub(crate) fn state_of(view: &JobView) -> Markup {
    if view.blocked.is_none() {
        return state(view.state);
    }
    html! { span.state.ready { (view.state_word()) } }
}

/// The word for a state, as pages show it.
pub(crate) fn state(state: State) -> Markup {
    html! { span.state.(state.as_str()) { (state.as_str()) } }
}

/// How far a search came.
pub(crate) fn searched(found: &FoundJobs, now_ms: u64) -> Markup {
    html! {
        span {
            @match found.reached {
                Some((Phase::Waiting, ms)) => { "Searched the jobs that are due up to " (time(ms, now_ms)) "." }
                Some((Phase::Finished, ms)) => { "Searched the jobs that ended since " (time(ms, now_ms)) "." }
                _ => "Searched a part of the jobs.",
            }
        }
    }
}

/// A visit of one of the two lists.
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
        let given = names::trimmed(&visit.query).with(&[("cursor", ""), ("all", ""), ("bulk", "")]);
        Self { visit, path, given }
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
        let given = self.given.with(changed).with(&[("retrying", retrying)]);
        Filter::read(&given, &*self.visit.store()?.store).await
    }

    async fn show(self) -> Result<Answer, Problem> {
        match (
            self.visit.query.parsed("all")?,
            bulk::elsewhere(&self.visit),
        ) {
            (Some(action), _) => all::ask(&self, action).await,
            (None, Some(elsewhere)) => Ok(elsewhere),
            (None, None) => self.page("").await,
        }
    }

    async fn act(self) -> Result<Answer, Problem> {
        let action = match (
            self.visit.query.parsed("all")?,
            self.visit.field("action").unwrap_or("none"),
        ) {
            (Some(action), _) => return all::start(&self, action).await,
            // The first button of the form: Enter in a check box presses it.
            (None, "none") => return self.page("").await,
            (None, "stop") => return bulk::stop(&self.visit, self.path, &self.given),
            (None, action) => action
                .parse()
                .map_err(|error| Problem::wrong(format!("action: {error}")))?,
        };
        let said = selected::change(&self.visit, action).await?;
        self.visit.store()?.view.forget().await;
        self.page(&said).await
    }

    async fn page(&self, said: &str) -> Result<Answer, Problem> {
        let (visit, opened) = (&self.visit, self.visit.store()?);
        let seen = opened.view.look().await?;
        let names = names::Names::new(visit.caller(), &seen.counts, &self.given);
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
        let is_empty = sections
            .iter()
            .all(|section| section.found.items.is_empty() && section.found.cursor.is_none());
        let mut bulks = visit.dashboard.api.bulks.seen_by(visit.caller());
        bulks.retain(|bulk| {
            bulk.ended().is_none() || visit.query.text("bulk") == Some(&bulk.id.to_string())
        });
        // A search for a text or a runner reads every job: it is repeated only for a change that is under way.
        let is_search = ["q", "runner", "failed_on"]
            .iter()
            .any(|name| !self.value(name).is_empty());
        let reloads = !is_search || bulks.iter().any(|bulk| bulk.ended().is_none());
        let title = if self.is_of_retries() {
            "Retries"
        } else {
            "Jobs"
        };
        let here = self.link(&[("cursor", visit.query.text("cursor").unwrap_or_default())]);
        let content = html! {
            div.head.of-list {
                h1 { (title) }
                p.as-of {
                    span { span #live-word { "As of" } " " (clock_time(now_ms)) }
                    @if reloads { button #live-pause type="button" hidden { "Pause updates" } }
                }
                @if visit.may_change() && !self.is_of_retries() {
                    a.button href=(link("/new-job", &[("kind", self.value("kind")), ("queue", self.value("queue"))])) { "New job…" }
                }
            }
            @if self.is_of_retries() { p.dim { "These jobs have failed, and wait for another attempt." } }
            (filters::form(self))
            (names.suggestions())
            @if !self.is_of_retries() { (filters::tabs(self, filter.as_ref(), &seen.counts)) }
            (bulk::progress(visit, &bulks, &here))
            p.said role="status" data-keep { (said) }
            div #offers { (names.offers(self.path)) }
            div #list {
                @if let Some(filter) = filter.as_ref().filter(|_| !is_empty) {
                    form method="post" action=(here) data-pick {
                        (visit.form_key())
                        @if visit.may_change() { (selected::buttons(self, &all::links(self, filter))) }
                        (table::table(self, &sections, now_ms))
                    }
                } @else {
                    (self.none())
                }
            }
        };
        Ok(Frame {
            title,
            place: self.path,
            reloads,
            ..Frame::default()
        }
        .around(visit, &content))
    }

    fn none(&self) -> Markup {
        html! {
            section.none {
                @if self.is_of_retries() {
                    h2 { @if self.given.pairs().is_empty() { "No job waits for a retry" } @else { "No retry matches" } }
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
        let (visit, text) = (&self.visit, self.value("q"));
        let cursor = visit.query.text("cursor").unwrap_or_default();
        let is_first = cursor.is_empty() && !self.is_of_retries();
        let with_id = if is_first {
            self.with_id(text).await?
        } else {
            Vec::new()
        };
        let parts = match (is_first && self.value("state").is_empty(), text.is_empty()) {
            (true, true) => OF_ALL,
            // Both ends of the list: a search may stop before the finished jobs.
            (true, false) => &[
                ("Unfinished", "scheduled,ready,blocked,running", PAGE),
                ("Finished", FINISHED, PAGE),
            ],
            (false, _) if with_id.is_empty() => &[("", "", PAGE)][..],
            (false, _) => &[("With this text", "", PAGE)],
        };
        let mut sections = Vec::new();
        for &(title, states, limit) in parts {
            let changed = [("cursor", cursor), ("state", states)];
            let Filter { query, wanted } = self
                .filter(&changed[..if states.is_empty() { 1 } else { 2 }])
                .await?;
            let wanted = Wanted {
                keeps_payloads: false,
                within: SEARCH_FOR / parts.len() as u32,
                ..wanted
            };
            let found = found(
                &visit.dashboard.api,
                visit.caller(),
                ListQuery { limit, ..query },
                &wanted,
            )
            .await?;
            sections.push(Section {
                title,
                states,
                found,
            });
        }
        if !with_id.is_empty() {
            let title = if with_id.len() > PAGE {
                "With this id, in some queues: choose a queue for the others"
            } else {
                "With this id"
            };
            let found = FoundJobs {
                items: with_id.into_iter().take(PAGE).collect(),
                ..FoundJobs::default()
            };
            sections.insert(
                0,
                Section {
                    title,
                    states: "",
                    found,
                },
            );
        }
        // A job that moves during the reads is found twice.
        let mut shown = HashSet::new();
        for section in &mut sections {
            section
                .found
                .items
                .retain(|view| shown.insert((view.job.queue.clone(), view.job.id.clone())));
        }
        if parts == OF_ALL {
            sections.retain(|section| {
                !section.found.items.is_empty() || section.found.cursor.is_some()
            });
        }
        Ok(sections)
    }

    /// The jobs that have exactly this id: they are found however many others there are.
    async fn with_id(&self, text: &str) -> Result<Vec<JobView>, Problem> {
        let (queue, caller): (Option<Name>, _) = (self.given.parsed("queue")?, self.visit.caller());
        let Ok(id) = JobId::new(text) else {
            return Ok(Vec::new());
        };
        let mut items = self.visit.store()?.store.find(queue.as_ref(), &id).await?;
        items.retain(|view| caller.reaches(&view.job.queue, &view.job.kind));
        items.iter_mut().for_each(|view| hide(view, caller));
        Ok(items)
    }

    /// Where a section goes on, and how far a search came.
    fn more(&self, section: &Section, now_ms: u64) -> Option<Markup> {
        let found = &section.found;
        let Some(cursor) = &found.cursor else {
            return found.items.is_empty().then(|| html! { p.dim { "None." } });
        };
        let changed = [("cursor", cursor.as_str()), ("state", section.states)];
        let next = self.link(if section.states.is_empty() {
            &changed[..1]
        } else {
            &changed
        });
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
