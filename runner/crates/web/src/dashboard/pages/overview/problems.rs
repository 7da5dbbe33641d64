//! The top of the overview: the verdict, as far as the viewer may see it.

use hourhand_fleet::delay::Delay;
use hourhand_fleet::events::Sort;
use hourhand_monitor::snapshot::retries::{Retries, Retrying};
use hourhand_monitor::verdict::{Problem, State, Verdict};
use hourhand_store::{Counts, QueueCounts};
use hourhand_util::phrases::jobs;
use hourhand_util::units::counted;
use maud::{Markup, html};

use crate::api::access::tokens::Caller;
use crate::dashboard::parts::text::{link, number};

/// Problems that are always in view, and those behind "more".
const OPEN_MAX: usize = 8;
const PROBLEMS_MAX: usize = 100;

/// A URL and its text.
type LabelledUrl = (String, &'static str);

/// The problems of one viewer, the worst first.
pub(crate) struct Problems<'a> {
    all: Vec<&'a Problem>,
    caller: &'a Caller,
    pub(super) retries: &'a Retries,
}

impl<'a> Problems<'a> {
    pub(crate) fn new(verdict: &'a Verdict, caller: &'a Caller) -> Self {
        let is_shown = |problem: &&Problem| is_visible(problem, verdict, caller);
        Self {
            all: verdict.problems.iter().filter(is_shown).collect(),
            caller,
            retries: &verdict.retries,
        }
    }

    /// The worst problem of a queue, or of one of its kinds that fails.
    pub(super) fn of_queue(&self, counts: &QueueCounts) -> Option<&Problem> {
        self.all
            .iter()
            .copied()
            .find(|problem| match &problem.queue {
                Some(queue) => *queue == counts.queue,
                None => {
                    let is_failure = matches!(
                        problem.cause,
                        Delay::Failing | Delay::Retrying | Delay::Expired
                    );
                    is_failure && problem.kinds.iter().any(|kind| counts.kinds.contains(kind))
                }
            })
    }

    /// The problem for the headline.
    fn first(&self) -> Option<&Problem> {
        self.all.iter().copied().find(|problem| !problem.is_calm())
    }

    fn retrying(&self) -> Retrying {
        self.retries.count(|queue| self.caller.may_use_queue(queue))
    }

    /// The title of the page.
    pub(crate) fn title(&self) -> String {
        match self.first() {
            Some(problem) => headline(problem),
            None => self.retrying().on_time(),
        }
    }

    /// The headline, with the other problems below.
    pub(crate) fn markup(&self) -> Markup {
        let first = self.first();
        let others = self
            .all
            .iter()
            .copied()
            .filter(|problem| Some(*problem) != first);
        let (calm, serious): (Vec<_>, Vec<_>) = others.partition(|problem| problem.is_calm());
        let retrying = self.retrying();
        let retries = link("/retries", &[]);

        // Without numbers, because screen readers read it aloud whenever it changes.
        let announcement = match first {
            Some(problem) => {
                let subject = match &problem.queue {
                    Some(queue) => queue.as_str(),
                    None => problem.cause.as_str(),
                };
                format!("{}: {subject}", problem.state.as_str())
            }
            None if retrying.jobs > 0 => "All on time, but jobs are retrying".to_owned(),
            None => "All on time".to_owned(),
        };

        html! {
            p.sr #announce role="status" { (announcement) }
            section.now.(first.map_or("", class)) #now {
                @if let Some(first) = first {
                    h1 data-state=(first.state.as_str()) data-cause=(first.cause.as_str()) {
                        (with_bold_name(&headline(first), first))
                    }
                    p.details {
                        @if headline(first) != sentence(first) { span { (sentence(first)) ". " } }
                        (self.explanation(first))
                    }
                    p.row {
                        @for (path, text) in self.links(first) {
                            a.button href=(path) { (text) } " "
                        }
                        @if let Some(text) = retrying.text() {
                            a href=(retries) { (capital(&text)) }
                        }
                    }
                } @else {
                    h1 { (retrying.on_time()) }
                    @if retrying.jobs > 0 {
                        p.row { a.button href=(retries) { "Show the retries" } }
                    }
                }
                (self.list("Other problems", &serious))
            }
            section #waiting { (self.list("Jobs that wait on purpose", &calm)) }
        }
    }

    fn list(&self, label: &str, problems: &[&Problem]) -> Markup {
        let (expanded, collapsed) = problems.split_at(problems.len().min(OPEN_MAX));
        html! {
            @if !expanded.is_empty() {
                div.others {
                    ul.problems aria-label=(label) {
                        @for problem in expanded { (self.item(problem)) }
                    }
                    @if !collapsed.is_empty() {
                        details {
                            summary { "And " (number(collapsed.len() as u64)) " more" }
                            ul.problems {
                                @for problem in collapsed.iter().take(PROBLEMS_MAX) {
                                    (self.item(problem))
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn item(&self, problem: &Problem) -> Markup {
        html! {
            li data-state=(problem.state.as_str()) data-cause=(problem.cause.as_str()) {
                span.(class(problem)) { (with_bold_name(&sentence(problem), problem)) }
                @for (path, text) in self.links(problem) { " " a href=(path) { (text) } }
                small { (self.explanation(problem)) }
            }
        }
    }

    /// Age, detail and next step. The detail names runners, servers and jobs, so a bound token gets
    /// none.
    fn explanation(&self, problem: &Problem) -> Markup {
        let is_bound = self.caller.is_bound();
        let parts = problem.next_step.split('`').enumerate();
        let commonest_error = if self.caller.payloads {
            problem.commonest_error.as_ref()
        } else {
            None
        };

        html! {
            @if let Some(age) = problem.lasted() { "It has lasted " (age) ". " }
            @if !is_bound {
                @if !problem.detail.is_empty() {
                    span.line { b { "Cause: " } (problem.detail.trim_end_matches('.')) ". " }
                }
                @if let Some(error) = commonest_error {
                    span.line { b { "Commonest error: " } bdi { (error) } " " }
                }
                span.line {
                    b { "Next step: " }
                    @for (index, part) in parts {
                        @if index % 2 == 1 { code { (part) } } @else { (part) }
                    } "."
                }
            }
        }
    }

    fn links(&self, problem: &Problem) -> Vec<LabelledUrl> {
        let mut links = match &problem.queue {
            Some(queue) => self.links_for_queue_problem(problem, queue.as_str()),
            None => self.links_for_fleet_problem(problem),
        };
        if problem.release.is_some() && !self.caller.is_bound() {
            links.push((link("/handlers", &[]), "Show the release"));
        }
        links
    }

    fn links_for_fleet_problem(&self, problem: &Problem) -> Vec<LabelledUrl> {
        let is_bound = self.caller.is_bound();
        let name = problem.name.as_deref().unwrap_or_default();
        let retries = || (link("/retries", &[("kind", name)]), "Show its retries");
        let events = |sort: Sort, text| vec![(link("/events", &[("sort", sort.as_str())]), text)];

        match problem.cause {
            Delay::Failing | Delay::Retrying if is_bound => vec![retries()],
            Delay::Failing | Delay::Retrying if !problem.kinds.is_empty() => {
                vec![
                    retries(),
                    (link("/charts", &[("kind", name)]), "Show its charts"),
                ]
            }
            Delay::DeadLetters if self.caller.payloads => {
                vec![(link("/dead", &[("kind", name)]), "Show them")]
            }
            Delay::DeadLetters => {
                vec![(
                    link("/jobs", &[("state", "dead"), ("kind", name)]),
                    "Show them",
                )]
            }
            Delay::Expired => vec![(
                link("/jobs", &[("state", "cancelled"), ("kind", name)]),
                "Show them",
            )],
            Delay::BrokenModule | Delay::Versions | Delay::NotGranted => {
                vec![handlers_link()]
            }
            Delay::DataLost if !is_bound => events(Sort::DataLost, "Review and acknowledge"),
            Delay::LostRunner => events(Sort::RunnerLost, "Review and acknowledge"),
            Delay::RefusedEnqueues => events(Sort::EnqueuesRefused, "Show the events"),
            Delay::BrokenSchedule | Delay::SkippedSchedule | Delay::UnservedSchedule => {
                vec![(link("/schedules", &[]), "Show the schedules")]
            }
            _ => Vec::new(),
        }
    }

    fn links_for_queue_problem(&self, problem: &Problem, queue_name: &str) -> Vec<LabelledUrl> {
        let is_bound = self.caller.is_bound();
        let queue = ("queue", queue_name);
        let due = (link("/jobs", &[queue, ("state", "ready")]), "Show the jobs");
        let keys = (link("/keys", &[queue]), "Show the keys");

        match (problem.cause, &problem.job) {
            (Delay::HeldKey, Some(id)) if !is_bound => {
                vec![
                    (
                        link("/job", &[queue, ("id", id.as_str())]),
                        "Show the dead letter",
                    ),
                    keys,
                ]
            }
            (Delay::HeldKey, _) => vec![keys],
            (Delay::Key, _) => vec![
                (
                    link("/jobs", &[queue, ("state", "blocked")]),
                    "Show the jobs",
                ),
                keys,
                (link("/batches", &[]), "Show the batches"),
            ],
            (Delay::PausedQueue, _) => vec![(format!("#queue-{queue_name}"), "Go to the queue")],
            (Delay::NoHandler, _) if problem.state == State::Held => {
                let kind = problem.kinds.first().map_or("", |kind| kind.as_str());
                vec![(
                    link("/jobs", &[queue, ("state", "scheduled"), ("kind", kind)]),
                    "Show the jobs",
                )]
            }
            (Delay::NoHandler, _) if !is_bound => vec![handlers_link(), due],
            (Delay::Failing, _) => vec![(link("/retries", &[queue]), "Show the retries"), due],
            _ => vec![due],
        }
    }
}

fn handlers_link() -> LabelledUrl {
    (link("/handlers", &[]), "Show the handlers")
}

/// Whether the caller may see a problem. A bound caller sees only those that affect its jobs.
fn is_visible(problem: &Problem, verdict: &Verdict, caller: &Caller) -> bool {
    if let Some(queue) = &problem.queue {
        return caller.may_use_queue(queue);
    }

    let affects_all_queues = problem.state == State::Unknown
        || [Delay::NoRunner, Delay::RefusingStore, Delay::DataLost].contains(&problem.cause);
    if !caller.is_bound() || affects_all_queues {
        return true;
    }
    verdict
        .seen
        .as_ref()
        .is_some_and(|snapshot| is_of_own_kind(problem, &snapshot.counts, caller))
}

/// Whether a problem is about the failed jobs of a kind that only this caller's queues have.
/// The problem's numbers cover all queues.
fn is_of_own_kind(problem: &Problem, counts: &Counts, caller: &Caller) -> bool {
    let [kind] = &problem.kinds[..] else {
        return false;
    };
    let is_about_failures = matches!(
        problem.cause,
        Delay::Failing | Delay::Retrying | Delay::Expired | Delay::DeadLetters
    );
    if !is_about_failures || !caller.may_use_kind(kind) || counts.left_out {
        return false;
    }

    let mut queues = counts
        .queues
        .iter()
        .filter(|queue| queue.kinds.contains(kind))
        .peekable();
    queues.peek().is_some() && queues.all(|counts| caller.may_use_queue(&counts.queue))
}

/// The colour of a problem.
pub(super) fn class(problem: &Problem) -> &'static str {
    match problem.state {
        _ if problem.is_calm() => "calm",
        State::Late | State::Broken | State::Waiting => "late",
        State::Failing if problem.cause == Delay::DeadLetters => "late",
        State::Held if problem.cause == Delay::NoHandler => "late",
        State::Unknown | State::Held | State::Failing => "bad",
    }
}

/// The name of the queue, kind or other item that a problem is about.
fn name(problem: &Problem) -> &str {
    match &problem.queue {
        Some(queue) => queue.as_str(),
        None => problem.name.as_deref().unwrap_or_default(),
    }
}

/// A problem's summary, capitalized unless it begins with a name.
fn sentence(problem: &Problem) -> String {
    let is_named = problem.summary.starts_with(&format!("{}:", name(problem)));
    if is_named {
        problem.summary.clone()
    } else {
        capital(&problem.summary)
    }
}

/// The few words for the top of the page. The summary follows below them if it has more.
fn headline(problem: &Problem) -> String {
    let name = name(problem);
    let jobs = jobs(problem.size);

    match problem.cause {
        _ if problem.state == State::Late && problem.queue.is_some() => {
            format!("{name}: {jobs} late")
        }
        Delay::HeldKey => format!("{name}: {jobs} held"),
        Delay::NoHandler => format!("{name}: no handler"),
        Delay::PausedQueue => format!("{name}: paused"),
        Delay::Failing => format!("{name}: attempts fail"),
        Delay::Retrying => format!("{name}: {jobs} retrying"),
        Delay::Expired => format!("{name}: {jobs} expired"),
        Delay::DeadLetters => format!("{name}: {}", counted(problem.size, "new dead letter")),
        Delay::SkippedSchedule => format!("Schedule {name} is blocked"),
        Delay::NotGranted => format!("Handler {name} lacks a grant"),
        Delay::Outbox => format!("The outbox of {name} is behind"),
        Delay::UnavailableOrigin => "An application is unavailable".to_owned(),
        Delay::DataLost => "The store lost data".to_owned(),
        _ => sentence(problem),
    }
}

fn with_bold_name(text: &str, problem: &Problem) -> Markup {
    let name = name(problem);

    if let Some(rest) = text.strip_prefix(&format!("{name}:")) {
        html! { b { (name) } ":" (rest) }
    } else if let Some((before, after)) = text.split_once(&format!(" {name} ")) {
        html! { (before) " " b { (name) } " " (after) }
    } else {
        html! { (text) }
    }
}

fn capital(text: &str) -> String {
    let mut letters = text.chars();
    match letters.next() {
        Some(first) => first.to_uppercase().chain(letters).collect(),
        None => String::new(),
    }
}
