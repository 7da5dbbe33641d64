//! The overview: first whether everything is on time, and if not, why; then the last hour, queues
//! and runners.

use hourhand_admin::operate::queues;
use hourhand_core::clock::wall_ms;
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::report::Report;
use hourhand_fleet::work::{LATELY, Runs};
use hourhand_monitor::verdict::{State, Verdict};
use hourhand_store::{QueueCounts, Reports, SessionSeen};
use hourhand_util::phrases::span;
use http::StatusCode;
use maud::{Markup, html};

use crate::api::Problem;
use crate::api::access::sign_in::SignedIn;
use crate::api::access::tokens::{Caller, Role};
use crate::api::call::Answer;
use crate::api::routes::page::A_RUNNER;
use crate::dashboard::address::lead_to;
use crate::dashboard::outlook::Outlook;
use crate::dashboard::parts::charts;
use crate::dashboard::parts::frame::{Badges, Frame, title};
use crate::dashboard::parts::marks::Marks;
use crate::dashboard::parts::text::{clock_time, from_now, link, number, retries, runner_link};
use crate::dashboard::visit::Visit;

mod problems;

use problems::Problems;

/// Queues in the table: those that need attention most.
const QUEUES_MAX: usize = 50;
/// Runners in the table.
const RUNNERS_MAX: usize = 200;
/// Kinds in one cell.
const KINDS_SHOWN: usize = 12;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    let verdict = visit.store()?.verdicts.look().await;
    let problems = Problems::new(&verdict, visit.caller());
    let outlook = visit.dashboard.outlooks.of(&verdict);

    let has_no_queues = outlook
        .as_ref()
        .is_some_and(|outlook| outlook.seen.counts.queues.is_empty());
    if has_no_queues && verdict.problems.is_empty() && !visit.caller().is_bound() {
        let frame = Frame {
            title: "No jobs yet",
            place: "/",
            reloads: true,
            ..Frame::default()
        };
        return Ok(frame.around(&visit, &first_steps(&visit.dashboard.store_flags)));
    }

    let view = outlook.as_deref().map(|outlook| View {
        outlook,
        problems: &problems,
        viewer: &visit.viewer,
    });
    let content = html! {
        p.as-of {
            span { span #live-word { "As of" } " " (as_of(&verdict)) }
            button #live-pause type="button" hidden { "Pause updates" }
        }
        (problems.markup())
        (last_hour(&verdict, visit.caller()))
        div.beside { (tables(view.as_ref())) }
    };

    let page_title = problems.title();
    let frame = Frame {
        is_live: true,
        ..Frame::new(&page_title, "/")
    };
    let mut answer = frame.around(&visit, &content);
    if outlook.is_none() {
        answer.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(answer)
}

/// The elements of the overview that a live update replaces.
pub(crate) fn parts(verdict: &Verdict, outlook: Option<&Outlook>, viewer: &SignedIn) -> Markup {
    let caller = &viewer.caller;
    let problems = Problems::new(verdict, caller);
    let view = outlook.map(|outlook| View {
        outlook,
        problems: &problems,
        viewer,
    });
    let badges = Badges::new(verdict, caller);

    html! {
        (title(&problems.title()))
        (badges.retries())
        (badges.dead())
        (as_of(verdict))
        (problems.markup())
        (last_hour(verdict, caller))
        (tables(view.as_ref()))
    }
}

fn as_of(verdict: &Verdict) -> Markup {
    let now_ms = match &verdict.seen {
        Some(snapshot) => snapshot.counts.now_ms,
        None => wall_ms(),
    };
    html! { span #as-of { (clock_time(now_ms)) } }
}

/// Without the store, the charts and the tables are empty: old numbers would mislead, and so would
/// zeros.
fn last_hour(verdict: &Verdict, caller: &Caller) -> Markup {
    let at_limits = verdict
        .shown()
        .iter()
        .filter(|problem| [Delay::Rate, Delay::FleetLimit].contains(&problem.cause));
    let throttled_kinds: Vec<&str> = at_limits
        .flat_map(|problem| &problem.kinds)
        .map(Name::as_str)
        .collect();

    let is_known = verdict
        .problems
        .first()
        .is_none_or(|problem| problem.state != State::Unknown);
    let until_minute = verdict.hour.minute + 1;
    let marks = Marks::new(
        &verdict.events,
        until_minute.saturating_sub(charts::MINUTES)..until_minute,
    );

    html! {
        @if !caller.is_bound() {
            section.charts #charts aria-label="The last 60 minutes" {
                @if is_known { (charts::all(&verdict.hour, &throttled_kinds, &marks)) }
            }
            (marks.legend(until_minute * 60_000))
        }
    }
}

/// The tables of queues and runners, or placeholders while the store is unavailable.
fn tables(view: Option<&View<'_>>) -> Markup {
    match view {
        Some(view) => html! { (view.queues()) (view.runners()) },
        None => html! { section #queues {} section #runners {} },
    }
}

/// Pauses or resumes a queue.
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let queue = visit.queue(visit.field("queue").unwrap_or_default())?;
    let pauses = match visit.field("action") {
        Some("pause") => true,
        Some("resume") => false,
        _ => return Err(Problem::wrong("expected the action pause or resume")),
    };

    if pauses {
        queues::pause(&*opened.store, &queue).await?;
    } else {
        queues::resume(&*opened.store, &queue).await?;
    }

    tracing::info!(
        token = %visit.caller().name,
        %queue,
        paused = pauses,
        "a queue was changed over HTTP"
    );
    opened.view.forget().await;
    Ok(lead_to(&format!("/#queue-{queue}")))
}

/// Renders the tables of queues and runners for one viewer.
struct View<'a> {
    outlook: &'a Outlook,
    problems: &'a Problems<'a>,
    viewer: &'a SignedIn,
}

impl View<'_> {
    fn caller(&self) -> &Caller {
        &self.viewer.caller
    }

    fn now_ms(&self) -> u64 {
        self.outlook.seen.counts.now_ms
    }

    /// The dead letters of a queue: grouped by error, if the token may read errors.
    fn dead_link(&self, queue: &str) -> String {
        if self.caller().payloads {
            link("/dead", &[("queue", queue)])
        } else {
            link("/jobs", &[("state", "dead"), ("queue", queue)])
        }
    }

    fn queues(&self) -> Markup {
        let counts = &self.outlook.seen.counts;
        let mut indexes = self.outlook.order.clone();
        indexes.retain(|index| self.caller().may_use_queue(&counts.queues[*index].queue));
        let more = indexes.len().saturating_sub(QUEUES_MAX);
        indexes.truncate(QUEUES_MAX);
        // In order of name: a button stays where it is.
        indexes.sort_unstable();

        html! {
            section #queues {
                h2 { "Queues" }
                table.cards {
                    thead {
                        tr {
                            th scope="col" { "Queue" } th scope="col" { "State" }
                            th.n scope="col" { "Scheduled" }
                            th.n scope="col" { "Ready" }
                            th.n scope="col" { "Blocked" }
                            th.n scope="col" { "Running" }
                            th.n scope="col" { "Retrying" }
                            th.n scope="col" { "Dead" }
                            th.n scope="col" { "Completed" wbr; "/min" }
                            th.n scope="col" { "Failed" wbr; "/min" }
                            th scope="col" { "First due" }
                            th scope="col" { span.sr { "Actions" } }
                        }
                    }
                    tbody { @for index in indexes { (self.queue(index)) } }
                }
                @if more > 0 || counts.left_out {
                    p.dim {
                        @if more > 0 {
                            "And " (number(more as u64)) " more, which need less attention. "
                        }
                        code { "hourhand queue list" } " lists all."
                    }
                }
            }
        }
    }

    fn queue(&self, index: usize) -> Markup {
        let counts = &self.outlook.seen.counts.queues[index];
        let queue = &counts.queue;
        let name = queue.as_str();
        let problem = self.problems.of_queue(counts);
        let retrying = self.problems.retries.count(|other| other == queue);

        let (class, state) = match problem {
            _ if counts.paused => ("late", "paused".to_owned()),
            Some(problem) if problem.state == State::Late => {
                let age = span(problem.age.unwrap_or_default());
                ("late", format!("late by {age}"))
            }
            Some(problem) => (problems::class(problem), problem.state.as_str().to_owned()),
            None if retrying.jobs > 0 => ("late", "retrying".to_owned()),
            None => ("dim", "on time".to_owned()),
        };

        let due = counts.oldest_due_ms.map(|due_ms| {
            let prefix = if due_ms > self.now_ms() {
                "next"
            } else {
                "oldest"
            };
            format!("{prefix} {}", from_now(due_ms, self.now_ms()))
        });
        let per_minute =
            |label, total: fn(&QueueCounts) -> u64| match self.outlook.per_minute(index, total) {
                Some(per_minute) => count(label, per_minute),
                None => html! { td.n.zero { "–" } },
            };
        let (action, label) = if counts.paused {
            ("resume", "Resume")
        } else {
            ("pause", "Pause")
        };

        html! {
            tr id=(format!("queue-{queue}")) {
                th scope="row" { a.name href=(link("/jobs", &[("queue", name)])) { (queue) } }
                td.when.(class) { (state) }
                (count("scheduled", counts.scheduled))
                (count("ready", counts.ready))
                (count("blocked", counts.blocked))
                (count("running", counts.running))
                @if retrying.jobs > 0 || retrying.is_partial {
                    td.n data-label="retrying" {
                        a href=(link("/retries", &[("queue", name)])) { (retries(retrying)) }
                    }
                } @else {
                    (count("retrying", 0))
                }
                @if counts.dead > 0 {
                    td.n.bad data-label="dead" {
                        a href=(self.dead_link(name)) { (number(counts.dead)) }
                    }
                } @else {
                    (count("dead", 0))
                }
                (per_minute("completed/min", |counts| counts.completed_total))
                (per_minute("failed/min", |counts| counts.failed_total))
                td.when { (due.unwrap_or_default()) }
                td.act.corner {
                    @if self.caller().may(Role::Admin) {
                        form method="post" action=(link("/", &[])) {
                            input type="hidden" name="form" value=(self.viewer.form_key);
                            input type="hidden" name="queue" value=(name);
                            button.small name="action" value=(action)
                                aria-label=(format!("{label} {queue}")) {
                                (label)
                            }
                        }
                    }
                }
            }
        }
    }

    fn runners(&self) -> Markup {
        let snapshot = &self.outlook.seen;
        let now_ms = self.now_ms();

        let serves_caller = |session: &&SessionSeen| {
            let (Some(own), Some(info)) = (&self.caller().queues, &session.info) else {
                return true;
            };
            info.queues.is_empty() || info.queues.iter().any(|queue| own.contains(queue))
        };
        let mut sessions: Vec<&SessionSeen> =
            snapshot.sessions.iter().filter(serves_caller).collect();
        sessions.sort_by_key(|session| {
            (
                session.info.as_ref().map(|info| &info.name),
                &session.session,
            )
        });

        let more = sessions.len().saturating_sub(RUNNERS_MAX);
        let is_bound = self.caller().is_bound();
        html! {
            section #runners {
                h2 { "Runners" }
                @if sessions.is_empty() {
                    p.dim { "None. " code { "hourhand run" } " starts one." }
                } @else {
                    table.cards {
                        thead {
                            tr {
                                th scope="col" { "Runner" } th scope="col" { "Heartbeat" }
                                th scope="col" { "Slots in use" }
                                @if !is_bound {
                                    th scope="col" { "Failed in " (LATELY) " min" }
                                    th scope="col" { "Kinds" }
                                }
                                th scope="col" { "Version" }
                            }
                        }
                        tbody {
                            @for session in sessions.iter().take(RUNNERS_MAX) {
                                (runner(session, &snapshot.reports, now_ms, is_bound))
                            }
                        }
                    }
                    @if more > 0 { p.dim { "And " (more) " more." } }
                }
            }
        }
    }
}

fn count(label: &str, count: u64) -> Markup {
    let class = if count == 0 { "n zero" } else { "n" };
    html! { td class=(class) data-label=(label) { (number(count)) } }
}

/// The colour and the words for the last heartbeat of a runner.
pub(super) fn heartbeat(session: &SessionSeen, now_ms: u64) -> (&'static str, String) {
    let beat = from_now(session.beat_ms.min(now_ms), now_ms);
    let is_stopping = session.info.as_ref().is_some_and(|info| info.stopping);

    if !is_live(session, now_ms) {
        ("late", format!("lost, {beat}"))
    } else if is_stopping {
        ("late", format!("stopping, {beat}"))
    } else {
        ("dim", beat)
    }
}

pub(super) fn failed_runs(runs: Runs) -> Markup {
    html! { span.bad[runs.failed > 0] { (number(runs.failed)) " of " (number(runs.all)) } }
}

fn runner(session: &SessionSeen, reports: &Reports, now_ms: u64, is_bound: bool) -> Markup {
    let Some(info) = &session.info else {
        return html! {};
    };
    let (class, beat) = heartbeat(session, now_ms);
    let kinds: Vec<&str> = info
        .kinds
        .iter()
        .take(KINDS_SHOWN)
        .map(Name::as_str)
        .collect();
    let more = info.kinds.len().saturating_sub(KINDS_SHOWN);
    // Names of runners are for those who may see all queues.
    let name = if is_bound { A_RUNNER } else { &info.name };
    let slots = format!("Slots of {name} in use");

    html! {
        tr id=(format!("runner-{}", session.session)) {
            th scope="row" { span.name { (runner_link(name)) } }
            td.when.(class) { (beat) }
            td.when data-label="slots" {
                span.slots {
                    progress value=(info.running) max=(info.concurrency.max(1)) aria-label=(slots) {}
                }
                (info.running) " of " (info.concurrency)
            }
            @if !is_bound {
                @let work = Report::read(session, reports).and_then(|report| report.work);
                td.when data-label="failed" {
                    @if let Some(work) = work { (failed_runs(work.runs)) }
                }
                td.long data-label="serves" {
                    (kinds.join(", ")) @if more > 0 { " and " (more) " more" }
                }
            }
            td.dim data-label="version" { (info.version) }
        }
    }
}

/// The instructions for an empty store. `store_flags` make the commands use that store.
fn first_steps(store_flags: &str) -> Markup {
    let steps = [
        (
            "Create a handler, the code that runs a job:",
            "hourhand handler new hello".to_owned(),
        ),
        (
            "Build it, and run it again after every change. Leave this running:",
            format!("hourhand dev hello {store_flags}"),
        ),
        (
            "In another terminal, enqueue a job that is due in 10 seconds:",
            format!("hourhand enqueue hello '{{\"name\": \"Ada\"}}' --delay 10s {store_flags}"),
        ),
    ];
    html! {
        section.plain #now {
            h1 { "No jobs yet" }
            p { "Three commands lead to the first one:" }
            ol.steps {
                @for (step, (instruction, command)) in (1..).zip(steps) {
                    li {
                        p { (instruction) }
                        div.command {
                            pre.box id=(format!("command-{step}")) { (command) }
                            button type="button" data-copy=(format!("#command-{step}"))
                                aria-label=(format!("Copy command {step}")) hidden { "Copy" }
                        }
                    }
                }
            }
            p.dim { "This page shows the job as soon as it is there." }
        }
    }
}
