//! The top of the overview: the verdict, as far as the viewer may see it.

use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::events::FleetEventType;
use hourhand_monitor::snapshot::retries::{RetryingJobCount, RetryingJobs};
use hourhand_monitor::verdict::{FleetHealthVerdict, FleetProblem, FleetProblemCategory};
use hourhand_store::{NamespaceCounts, QueueCounts};
use maud::{Html, html};

use crate::api::access::tokens::ApiCaller;
use crate::dashboard::parts::text::{format_count, link, with_code};

/// Problems that are always in view, and those behind "more".
const EXPANDED_MAX: usize = 8;
const COLLAPSED_MAX: usize = 100;

/// A URL and its text.
type LabelledUrl = (String, &'static str);

/// The problems of one viewer, the worst first.
pub(crate) struct VisibleFleetProblems<'a> {
    all: Vec<&'a FleetProblem>,
    caller: &'a ApiCaller,
    pub(super) retries: &'a RetryingJobs,
}

impl<'a> VisibleFleetProblems<'a> {
    pub(crate) fn new(verdict: &'a FleetHealthVerdict, caller: &'a ApiCaller) -> Self {
        let is_shown = |problem: &&FleetProblem| is_visible(problem, verdict, caller);
        Self {
            all: verdict.problems.iter().filter(is_shown).collect(),
            caller,
            retries: &verdict.retries,
        }
    }

    /// The worst problem of a queue, or with `includes_kinds` of one of its kinds that fails or keeps snoozing.
    pub(super) fn worst_for_queue(
        &self,
        counts: &QueueCounts,
        includes_kinds: bool,
    ) -> Option<&FleetProblem> {
        self.all
            .iter()
            .copied()
            .find(|problem| match &problem.queue {
                Some(queue) => *queue == counts.queue,
                None => {
                    let is_failure = matches!(
                        problem.cause,
                        ProblemCause::Failing
                            | ProblemCause::Retrying
                            | ProblemCause::Snoozing
                            | ProblemCause::Expired
                    );
                    includes_kinds
                        && is_failure
                        && problem.kinds.iter().any(|kind| counts.kinds.contains(kind))
                }
            })
    }

    /// The problem for the headline.
    fn headline_problem(&self) -> Option<&FleetProblem> {
        self.all
            .iter()
            .copied()
            .find(|problem| !problem.is_on_time())
    }

    pub(super) fn has_failing_claims(&self) -> bool {
        self.all
            .iter()
            .any(|problem| problem.cause == ProblemCause::FailingClaims)
    }

    fn retrying(&self) -> RetryingJobCount {
        self.retries.count(|queue| self.caller.may_use_queue(queue))
    }

    /// The title of the page.
    pub(crate) fn title(&self) -> String {
        match self.headline_problem() {
            Some(problem) => sentence(problem),
            None => self.retrying().on_time_headline(),
        }
    }

    /// The headline, with the other problems below.
    pub(crate) fn render(&self) -> Html {
        let first = self.headline_problem();
        let others = self
            .all
            .iter()
            .copied()
            .filter(|problem| Some(*problem) != first);
        let (calm, serious): (Vec<_>, Vec<_>) = others.partition(|problem| problem.is_on_time());
        let retrying = self.retrying();
        let retries = link("/retries", &[]);

        // Without numbers, because screen readers read it aloud whenever it changes.
        let announcement = match first {
            Some(problem) => {
                let subject = match subject_name(problem) {
                    "" => problem.cause.as_str().replace('_', " "),
                    name => name.to_owned(),
                };
                format!("{}: {subject}", problem.state.as_str())
            }
            None if retrying.jobs > 0 => "All on time, but jobs are retrying".to_owned(),
            None => "All on time".to_owned(),
        };

        html! {
            p.sr #announce role="status" { (announcement) }
            section.now.(first.map_or("", css_class)) #now {
                @if let Some(first) = first {
                    h1 data-state=(first.state.as_str()) data-cause=(first.cause.as_str()) {
                        (with_bold_name(&sentence(first), first))
                    }
                    p.details { (self.explanation(first)) }
                    p.row {
                        @for (path, text) in self.links(first) {
                            a.button href=(path) { (text) } " "
                        }
                        @if let Some(text) = retrying.text() {
                            a href=(retries) { (capitalize(&text)) }
                        }
                    }
                } @else {
                    h1 { (retrying.on_time_headline()) }
                    @if retrying.jobs > 0 {
                        p.row { a.button href=(retries) { "Show the retries" } }
                    }
                }
                (self.render_list("Other problems", &serious))
            }
            section #waiting { (self.render_list("Jobs that wait on purpose", &calm)) }
        }
    }

    fn render_list(&self, label: &str, problems: &[&FleetProblem]) -> Html {
        let mut expanded = Vec::new();
        let mut collapsed = Vec::new();
        let mut are_all_repeats = true;

        for problem in problems {
            // With a queue, even a problem that is explained already names further jobs.
            let is_repeat = || problem.queue.is_none() && self.is_explained_above(problem);
            if expanded.len() == EXPANDED_MAX {
                collapsed.push(problem);
                are_all_repeats = false;
            } else if is_repeat() {
                collapsed.push(problem);
            } else {
                expanded.push(problem);
            }
        }

        html! {
            @if !problems.is_empty() {
                div.others {
                    @if !expanded.is_empty() {
                        ul.problems aria-label=(label) {
                            @for problem in expanded { (self.render_item(problem)) }
                        }
                    }
                    @if !collapsed.is_empty() {
                        details {
                            summary {
                                "And " (format_count(collapsed.len() as u64)) " more"
                                @if are_all_repeats { " with the same cause" }
                            }
                            ul.problems {
                                @for problem in collapsed.iter().take(COLLAPSED_MAX) {
                                    (self.render_item(problem))
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn render_item(&self, problem: &FleetProblem) -> Html {
        html! {
            li data-state=(problem.state.as_str()) data-cause=(problem.cause.as_str()) {
                span.(css_class(problem)) { (with_bold_name(&sentence(problem), problem)) }
                @if !self.is_explained_above(problem) {
                    @for (path, text) in self.links(problem) { " " a href=(path) { (text) } }
                    small { (self.explanation(problem)) }
                } @else if let Some((path, text)) = self.links(problem).first() {
                    " " a href=(path) { (text) }
                }
            }
        }
    }

    /// Whether a problem above this one has shown its cause and its next step already.
    fn is_explained_above(&self, problem: &FleetProblem) -> bool {
        let candidates = self.all.iter().take(EXPANDED_MAX);
        let mut above = candidates.take_while(|other| **other != problem);
        // Problems whose jobs are on time are listed last, whatever their rank.
        let is_listed_above = |other: &FleetProblem| problem.is_on_time() || !other.is_on_time();
        above.any(|other| is_listed_above(other) && other.explains(problem))
    }

    /// Age, detail and next step. The detail names runners, servers and jobs, so a bound token gets
    /// none.
    fn explanation(&self, problem: &FleetProblem) -> Html {
        let is_bound = self.caller.is_bound();
        let age = problem
            .age_text()
            .filter(|_| problem.state != FleetProblemCategory::Waiting);
        let cause = problem.informative_detail();
        let commonest_error = if self.caller.may_read_payloads {
            problem.commonest_error.as_ref()
        } else {
            None
        };

        html! {
            @if let Some(age) = age { span.line { b { "Has lasted " } span { (age) } } " " }
            @if !is_bound {
                @if !cause.is_empty() {
                    span.line { b { "Cause " } span { (with_code(&with_full_stop(&cause))) } } " "
                }
                @if let Some(error) = commonest_error {
                    span.line { b { "Commonest error " } bdi.mono { (error) } } " "
                }
                span.line { b { "Next step " } span { (with_code(&as_sentences(&problem.next_step))) } }
            }
        }
    }

    fn links(&self, problem: &FleetProblem) -> Vec<LabelledUrl> {
        let mut links = match &problem.queue {
            Some(queue) => self.links_for_queue_problem(problem, queue.as_str()),
            None => self.links_for_fleet_problem(problem),
        };
        if problem.release.is_some() && !self.caller.is_bound() {
            links.push((link("/handlers", &[]), "Show the release"));
        }
        links
    }

    fn links_for_fleet_problem(&self, problem: &FleetProblem) -> Vec<LabelledUrl> {
        let is_bound = self.caller.is_bound();
        let name = problem.name.as_deref().unwrap_or_default();
        let dead_letters = link("/dead", &[("kind", name)]);
        let failed_jobs = if problem.are_most_dead {
            (dead_letters.clone(), "Show its dead letters")
        } else {
            (link("/retries", &[("kind", name)]), "Show its retries")
        };
        let events =
            |sort: FleetEventType, text| vec![(link("/events", &[("sort", sort.as_str())]), text)];

        match problem.cause {
            ProblemCause::Failing | ProblemCause::Retrying if is_bound => vec![failed_jobs],
            ProblemCause::Failing | ProblemCause::Retrying if !problem.kinds.is_empty() => {
                vec![
                    failed_jobs,
                    (link("/charts", &[("kind", name)]), "Show its charts"),
                ]
            }
            ProblemCause::DeadLetters => vec![(dead_letters, "Show them")],
            ProblemCause::Snoozing => vec![(
                link("/jobs", &[("state", "scheduled"), ("kind", name)]),
                "Show the jobs",
            )],
            ProblemCause::Expired => vec![(
                link("/jobs", &[("state", "cancelled"), ("kind", name)]),
                "Show them",
            )],
            ProblemCause::BrokenModule | ProblemCause::Versions | ProblemCause::NotGranted => {
                vec![handlers_link()]
            }
            ProblemCause::DataLost if !is_bound => {
                events(FleetEventType::DataLost, "Review and acknowledge")
            }
            ProblemCause::LostRunner => {
                events(FleetEventType::RunnerLost, "Review and acknowledge")
            }
            ProblemCause::RefusedEnqueues => {
                events(FleetEventType::EnqueuesRefused, "Show the events")
            }
            ProblemCause::BrokenSchedule
            | ProblemCause::SkippedSchedule
            | ProblemCause::UnservedSchedule => {
                vec![(link("/schedules", &[]), "Show the schedules")]
            }
            _ => Vec::new(),
        }
    }

    fn links_for_queue_problem(
        &self,
        problem: &FleetProblem,
        queue_name: &str,
    ) -> Vec<LabelledUrl> {
        let is_bound = self.caller.is_bound();
        let queue = ("queue", queue_name);
        let due = (link("/jobs", &[queue, ("state", "ready")]), "Show the jobs");
        let keys = (link("/keys", &[queue]), "Show the keys");

        match (problem.cause, &problem.job) {
            (ProblemCause::HeldKey, Some(id)) if !is_bound => {
                vec![
                    (
                        link("/job", &[queue, ("id", id.as_str())]),
                        "Show the dead letter",
                    ),
                    keys,
                ]
            }
            (ProblemCause::HeldKey, _) => vec![keys],
            (ProblemCause::Key, _) => vec![
                (
                    link("/jobs", &[queue, ("state", "blocked")]),
                    "Show the jobs",
                ),
                keys,
                (link("/batches", &[]), "Show the batches"),
            ],
            (ProblemCause::PausedQueue, _) => {
                vec![(format!("#queue-{queue_name}"), "Go to the queue")]
            }
            (ProblemCause::NoHandler, _) if problem.state == FleetProblemCategory::Held => {
                let kind = problem.kinds.first().map_or("", |kind| kind.as_str());
                vec![(
                    link("/jobs", &[queue, ("state", "scheduled"), ("kind", kind)]),
                    "Show the jobs",
                )]
            }
            (ProblemCause::NoHandler, _) if !is_bound => vec![handlers_link(), due],
            (ProblemCause::Failing, _) => {
                vec![(link("/retries", &[queue]), "Show the retries"), due]
            }
            _ => vec![due],
        }
    }
}

fn handlers_link() -> LabelledUrl {
    (link("/handlers", &[]), "Show the handlers")
}

/// Whether the caller may see a problem. A bound caller sees only those that affect its jobs.
fn is_visible(problem: &FleetProblem, verdict: &FleetHealthVerdict, caller: &ApiCaller) -> bool {
    if let Some(queue) = &problem.queue {
        return caller.may_use_queue(queue);
    }

    let affects_all_queues = problem.state == FleetProblemCategory::Unknown
        || [
            ProblemCause::NoRunner,
            ProblemCause::RefusingStore,
            ProblemCause::DataLost,
        ]
        .contains(&problem.cause);
    if !caller.is_bound() || affects_all_queues {
        return true;
    }
    verdict
        .reading
        .as_ref()
        .is_some_and(|snapshot| is_about_exclusive_kind(problem, &snapshot.counts, caller))
}

/// Whether a problem is about the failed or snoozing jobs of a kind that only this caller's queues have.
/// The problem's numbers cover all queues.
fn is_about_exclusive_kind(
    problem: &FleetProblem,
    counts: &NamespaceCounts,
    caller: &ApiCaller,
) -> bool {
    let [kind] = &problem.kinds[..] else {
        return false;
    };
    let is_about_failures = matches!(
        problem.cause,
        ProblemCause::Failing
            | ProblemCause::Retrying
            | ProblemCause::Snoozing
            | ProblemCause::Expired
            | ProblemCause::DeadLetters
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
pub(super) fn css_class(problem: &FleetProblem) -> &'static str {
    match problem.state {
        _ if problem.is_on_time() => "calm",
        FleetProblemCategory::Late
        | FleetProblemCategory::Broken
        | FleetProblemCategory::Waiting => "late",
        FleetProblemCategory::Failing if problem.cause == ProblemCause::DeadLetters => "late",
        FleetProblemCategory::Held if problem.cause == ProblemCause::NoHandler => "late",
        FleetProblemCategory::Unknown
        | FleetProblemCategory::Held
        | FleetProblemCategory::Failing => "bad",
    }
}

/// The name of the queue, kind or other item that a problem is about.
fn subject_name(problem: &FleetProblem) -> &str {
    match &problem.queue {
        Some(queue) => queue.as_str(),
        None => problem.name.as_deref().unwrap_or_default(),
    }
}

/// A problem in one sentence, capitalized unless it begins with a name. A wait on purpose has its age, because only that
/// shows whether it matters.
fn sentence(problem: &FleetProblem) -> String {
    let is_named = problem
        .summary
        .starts_with(&format!("{}:", subject_name(problem)));
    let mut text = if is_named {
        problem.summary.clone()
    } else {
        capitalize(&problem.summary)
    };

    if problem.state == FleetProblemCategory::Waiting
        && let Some(age) = problem.age_text()
    {
        text += &format!(", for {age}");
    }
    text
}

/// A cause gets no more than this, because it may begin with the name of a kind or quote an error.
fn with_full_stop(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

/// Ends a text with a full stop, and capitalizes its first word unless that looks like a name or a command.
fn as_sentence(text: &str) -> String {
    let first_word = text.split([' ', ',']).next().unwrap_or_default();
    let is_plain_word =
        first_word != "hourhand" && first_word.bytes().all(|byte| byte.is_ascii_lowercase());

    if is_plain_word {
        with_full_stop(&capitalize(text))
    } else {
        with_full_stop(text)
    }
}

/// Makes a sentence of each clause of a next step.
fn as_sentences(next_step: &str) -> String {
    Vec::from_iter(next_step.split("; ").map(as_sentence)).join(" ")
}

fn with_bold_name(text: &str, problem: &FleetProblem) -> Html {
    let name = subject_name(problem);

    if let Some(rest) = text.strip_prefix(&format!("{name}:")) {
        html! { b { (name) } ":" (rest) }
    } else if let Some((before, after)) = text.split_once(&format!(" {name} ")) {
        html! { (before) " " b { (name) } " " (after) }
    } else {
        html! { (text) }
    }
}

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    match letters.next() {
        Some(first) => first.to_uppercase().chain(letters).collect(),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_next_step_becomes_sentences_that_keep_names_and_commands() {
        for (next_step, html) in [
            (
                "wait, or raise `rate`; then retry",
                "Wait, or raise <code>rate</code>. Then retry.",
            ),
            (
                "`hourhand events` names it.",
                "<code>hourhand events</code> names it.",
            ),
            ("hourhand queue resume q", "hourhand queue resume q."),
            ("app-1 is <down>", "app-1 is &lt;down&gt;."),
        ] {
            assert_eq!(with_code(&as_sentences(next_step)).into_string(), html);
        }
    }
}
