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

/// The problems of one viewer, the worst first.
pub(crate) struct Problems<'a> {
    all: Vec<&'a Problem>,
    caller: &'a Caller,
    pub(super) retries: &'a Retries,
}

impl<'a> Problems<'a> {
    pub(crate) fn new(verdict: &'a Verdict, caller: &'a Caller) -> Self {
        let is_shown = |problem: &&Problem| match &problem.queue {
            Some(queue) => caller.check_queue(queue).is_ok(),
            None => {
                caller.queues.is_none()
                    || problem.state == State::Unknown
                    || [Delay::NoRunner, Delay::RefusingStore, Delay::DataLost]
                        .contains(&problem.cause)
                    || verdict
                        .seen
                        .as_ref()
                        .is_some_and(|seen| is_of_own_kind(problem, &seen.counts, caller))
            }
        };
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
                    matches!(
                        problem.cause,
                        Delay::Failing | Delay::Retrying | Delay::Expired
                    ) && problem.kinds.iter().any(|kind| counts.kinds.contains(kind))
                }
            })
    }

    /// The problem for the headline.
    fn first(&self) -> Option<&Problem> {
        self.all.iter().copied().find(|problem| !problem.is_calm())
    }

    fn retrying(&self) -> Retrying {
        self.retries
            .count(|queue| self.caller.check_queue(queue).is_ok())
    }

    /// The title of the page.
    pub(crate) fn title(&self) -> String {
        self.first()
            .map_or_else(|| self.retrying().on_time(), headline)
    }

    /// The headline, with the other problems below.
    pub(crate) fn markup(&self) -> Markup {
        let first = self.first();
        let others = self.all.iter().copied().filter(|one| Some(*one) != first);
        let (calm, wrong): (Vec<_>, Vec<_>) = others.partition(|one| one.is_calm());
        let retrying = self.retrying();
        let retries = link("/retries", &[]);
        // Without numbers, because it is read aloud when it changes.
        let on_time = if retrying.jobs > 0 {
            "All on time, but jobs are retrying"
        } else {
            "All on time"
        };
        let spoken = first.map_or(on_time.to_owned(), |one| {
            format!(
                "{}: {}",
                one.state.as_str(),
                one.queue
                    .as_ref()
                    .map_or(one.cause.as_str(), |queue| queue.as_str())
            )
        });
        html! {
            p.sr #announce role="status" { (spoken) }
            section.now.(first.map_or("", class)) #now {
                @if let Some(first) = first {
                    h1 data-state=(first.state.as_str()) data-cause=(first.cause.as_str()) { (with_bold_name(&headline(first), first)) }
                    p.details {
                        @if headline(first) != sentence(first) { span { (sentence(first)) ". " } }
                        (self.explanation(first))
                    }
                    p.row {
                        @for (path, text) in self.links(first) { a.button href=(path) { (text) } " " }
                        @if let Some(text) = retrying.text() { a href=(retries) { (capital(&text)) } }
                    }
                } @else {
                    h1 { (retrying.on_time()) }
                    @if retrying.jobs > 0 { p.row { a.button href=(retries) { "Show the retries" } } }
                }
                (self.list("Other problems", &wrong))
            }
            section #waiting { (self.list("Jobs that wait on purpose", &calm)) }
        }
    }

    fn list(&self, label: &str, problems: &[&Problem]) -> Markup {
        let (open, more) = problems.split_at(problems.len().min(OPEN_MAX));
        html! {
            @if !open.is_empty() {
                div.others {
                    ul.problems aria-label=(label) { @for one in open { (self.item(one)) } }
                    @if !more.is_empty() {
                        details {
                            summary { "And " (number(more.len() as u64)) " more" }
                            ul.problems { @for one in more.iter().take(PROBLEMS_MAX) { (self.item(one)) } }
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

    /// Age, detail and next step. The detail names runners, servers and jobs, so a bound token gets none.
    fn explanation(&self, problem: &Problem) -> Markup {
        let is_bound = self.caller.queues.is_some();
        let parts = problem.next_step.split('`').enumerate();
        html! {
            @if let Some(age) = problem.lasted() { "It has lasted " (age) ". " }
            @if !is_bound {
                @if !problem.detail.is_empty() {
                    span.line { b { "Cause: " } (problem.detail.trim_end_matches('.')) ". " }
                }
                @if let Some(error) = problem.commonest_error.as_ref().filter(|_| self.caller.payloads) {
                    span.line { b { "Commonest error: " } bdi { (error) } " " }
                }
                span.line {
                    b { "Next step: " }
                    @for (index, part) in parts { @if index % 2 == 1 { code { (part) } } @else { (part) } } "."
                }
            }
        }
    }

    fn links(&self, problem: &Problem) -> Vec<(String, &'static str)> {
        let mut links = self.links_of_cause(problem);
        if problem.release.is_some() && self.caller.queues.is_none() {
            links.push((link("/handlers", &[]), "Show the release"));
        }
        links
    }

    fn links_of_cause(&self, problem: &Problem) -> Vec<(String, &'static str)> {
        let (is_bound, name) = (
            self.caller.queues.is_some(),
            problem.name.as_deref().unwrap_or_default(),
        );
        let handlers = || (link("/handlers", &[]), "Show the handlers");
        let retries = || (link("/retries", &[("kind", name)]), "Show its retries");
        let events = |sort: Sort, text| vec![(link("/events", &[("sort", sort.as_str())]), text)];
        let Some(queue) = problem
            .queue
            .as_ref()
            .map(|queue| ("queue", queue.as_str()))
        else {
            return match problem.cause {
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
                    vec![handlers()]
                }
                Delay::DataLost if !is_bound => events(Sort::DataLost, "Review and acknowledge"),
                Delay::LostRunner => events(Sort::RunnerLost, "Review and acknowledge"),
                Delay::RefusedEnqueues => events(Sort::EnqueuesRefused, "Show the events"),
                Delay::BrokenSchedule | Delay::SkippedSchedule | Delay::UnservedSchedule => {
                    vec![(link("/schedules", &[]), "Show the schedules")]
                }
                _ => Vec::new(),
            };
        };
        let (due, keys) = (
            (link("/jobs", &[queue, ("state", "ready")]), "Show the jobs"),
            (link("/keys", &[queue]), "Show the keys"),
        );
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
            (Delay::PausedQueue, _) => vec![(format!("#queue-{}", queue.1), "Go to the queue")],
            (Delay::NoHandler, _) if problem.state == State::Held => {
                let kind = problem.kinds.first().map_or("", |kind| kind.as_str());
                vec![(
                    link("/jobs", &[queue, ("state", "scheduled"), ("kind", kind)]),
                    "Show the jobs",
                )]
            }
            (Delay::NoHandler, _) if !is_bound => vec![handlers(), due],
            (Delay::Failing, _) => vec![(link("/retries", &[queue]), "Show the retries"), due],
            _ => vec![due],
        }
    }
}

/// Whether it is about the failed jobs of a kind that only this caller's queues have. Its numbers cover all queues.
fn is_of_own_kind(problem: &Problem, counts: &Counts, caller: &Caller) -> bool {
    let [kind] = &problem.kinds[..] else {
        return false;
    };
    let mut queues = counts
        .queues
        .iter()
        .filter(|of| of.kinds.contains(kind))
        .peekable();
    matches!(
        problem.cause,
        Delay::Failing | Delay::Retrying | Delay::Expired | Delay::DeadLetters
    ) && caller.check_kind(kind).is_ok()
        && !counts.left_out
        && queues.peek().is_some()
        && queues.all(|of| caller.check_queue(&of.queue).is_ok())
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

/// What a problem is about.
fn name(problem: &Problem) -> &str {
    problem
        .queue
        .as_ref()
        .map(|queue| queue.as_str())
        .or(problem.name.as_deref())
        .unwrap_or_default()
}

/// Its summary, with a capital unless it begins with its name.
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
    let parts = text
        .strip_prefix(&format!("{name}:"))
        .map(|rest| (String::new(), format!(":{rest}")));
    let parts = parts.or_else(|| {
        text.split_once(&format!(" {name} "))
            .map(|(a, b)| (format!("{a} "), format!(" {b}")))
    });
    html! { @if let Some((before, after)) = parts { (before) b { (name) } (after) } @else { (text) } }
}

fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters
        .next()
        .into_iter()
        .flat_map(char::to_uppercase)
        .chain(letters)
        .collect()
}
