//! The overview: first whether everything is on time, and if not, why; then the last hour, queues and runners.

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
use crate::dashboard::outlook::Outlook;
use crate::dashboard::parts::charts;
use crate::dashboard::parts::frame::{Badges, Frame, title};
use crate::dashboard::parts::marks::Marks;
use crate::dashboard::parts::text::{clock_time, from_now, link, number, retries, runner_link};
use crate::dashboard::visit::{Visit, lead_to};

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
    let is_new = outlook
        .as_ref()
        .is_some_and(|outlook| outlook.seen.counts.queues.is_empty());
    if is_new && verdict.problems.is_empty() && visit.caller().queues.is_none() {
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
    let mut answer = Frame {
        title: &problems.title(),
        place: "/",
        is_live: true,
        ..Frame::default()
    }
    .around(&visit, &content);
    if outlook.is_none() {
        answer.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(answer)
}

/// Everything that changes, for pages that are open.
pub(crate) fn parts(verdict: &Verdict, outlook: Option<&Outlook>, viewer: &SignedIn) -> Markup {
    let (caller, problems) = (&viewer.caller, Problems::new(verdict, &viewer.caller));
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
    html! { span #as-of { (clock_time(verdict.seen.as_ref().map_or_else(wall_ms, |seen| seen.counts.now_ms))) } }
}

/// Without the store, the charts and the tables are empty: old numbers would mislead, and so would zeros.
fn last_hour(verdict: &Verdict, caller: &Caller) -> Markup {
    let at_limits = verdict
        .shown()
        .iter()
        .filter(|one| [Delay::Rate, Delay::FleetLimit].contains(&one.cause));
    let waiting: Vec<&str> = at_limits
        .flat_map(|problem| &problem.kinds)
        .map(Name::as_str)
        .collect();
    let is_known = verdict
        .problems
        .first()
        .is_none_or(|problem| problem.state != State::Unknown);
    let until = verdict.hour.minute + 1;
    let marks = Marks::new(
        &verdict.events,
        until.saturating_sub(charts::MINUTES)..until,
    );
    html! {
        @if caller.queues.is_none() {
            section.charts #charts aria-label="The last 60 minutes" { @if is_known { (charts::all(&verdict.hour, &waiting, &marks)) } }
            (marks.legend(until * 60_000))
        }
    }
}

/// Queues and runners.
fn tables(view: Option<&View<'_>>) -> Markup {
    view.map_or_else(
        || html! { section #queues {} section #runners {} },
        |view| html! { (view.queues()) (view.runners()) },
    )
}

/// Pauses or resumes a queue.
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let (opened, queue) = (
        visit.store()?,
        visit.queue(visit.field("queue").unwrap_or_default())?,
    );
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
    tracing::info!(token = %visit.caller().name, %queue, paused = pauses, "a queue was changed over HTTP");
    opened.view.forget().await;
    Ok(lead_to(&format!("/#queue-{queue}")))
}

/// What one viewer sees.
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

    /// The dead letters of a queue or kind: by error, if the token may read errors.
    fn dead_link(&self, by: &str, name: &str) -> String {
        if self.caller().payloads {
            link("/dead", &[(by, name)])
        } else {
            link("/jobs", &[("state", "dead"), (by, name)])
        }
    }

    fn queues(&self) -> Markup {
        let counts = &self.outlook.seen.counts;
        let own = |place: &&usize| {
            self.caller()
                .check_queue(&counts.queues[**place].queue)
                .is_ok()
        };
        let mut places: Vec<usize> = self.outlook.order.iter().filter(own).copied().collect();
        let more = places.len().saturating_sub(QUEUES_MAX);
        places.truncate(QUEUES_MAX);
        // In order of name: a button stays where it is.
        places.sort_unstable();
        html! {
            section #queues {
                h2 { "Queues" }
                table.cards {
                    thead {
                        tr {
                            th scope="col" { "Queue" } th scope="col" { "State" }
                            th.n scope="col" { "Scheduled" } th.n scope="col" { "Ready" } th.n scope="col" { "Blocked" }
                            th.n scope="col" { "Running" } th.n scope="col" { "Retrying" } th.n scope="col" { "Dead" }
                            th.n scope="col" { "Completed" wbr; "/min" } th.n scope="col" { "Failed" wbr; "/min" }
                            th scope="col" { "First due" }
                            th scope="col" { span.sr { "Actions" } }
                        }
                    }
                    tbody { @for place in places { (self.queue(place)) } }
                }
                @if more > 0 || counts.left_out {
                    p.dim {
                        @if more > 0 { "And " (number(more as u64)) " more, which need less attention. " }
                        code { "hourhand queue list" } " lists all."
                    }
                }
            }
        }
    }

    fn queue(&self, place: usize) -> Markup {
        let counts = &self.outlook.seen.counts.queues[place];
        let (queue, name) = (&counts.queue, counts.queue.as_str());
        let problem = self.problems.of_queue(counts);
        let retrying = self.problems.retries.count(|other| other == queue);
        let (class, state) = match problem.map(|problem| (problem.state, problem)) {
            _ if counts.paused => ("late", "paused".to_owned()),
            Some((State::Late, problem)) => (
                "late",
                format!("late by {}", span(problem.age.unwrap_or_default())),
            ),
            Some((state, problem)) => (problems::class(problem), state.as_str().to_owned()),
            None if retrying.jobs > 0 => ("late", "retrying".to_owned()),
            None => ("dim", "on time".to_owned()),
        };
        let due = counts.oldest_due_ms.map(|due_ms| {
            let what = if due_ms > self.now_ms() {
                "next"
            } else {
                "oldest"
            };
            format!("{what} {}", from_now(due_ms, self.now_ms()))
        });
        let per_minute =
            |label, total: fn(&QueueCounts) -> u64| match self.outlook.per_minute(place, total) {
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
                    td.n data-label="retrying" { a href=(link("/retries", &[("queue", name)])) { (retries(retrying)) } }
                } @else {
                    (count("retrying", 0))
                }
                @if counts.dead > 0 {
                    td.n.bad data-label="dead" { a href=(self.dead_link("queue", name)) { (number(counts.dead)) } }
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
                            button.small name="action" value=(action) aria-label=(format!("{label} {queue}")) { (label) }
                        }
                    }
                }
            }
        }
    }

    fn runners(&self) -> Markup {
        let (seen, now_ms) = (&self.outlook.seen, self.now_ms());
        let takes = |session: &&SessionSeen| {
            let (Some(own), Some(info)) = (&self.caller().queues, &session.info) else {
                return true;
            };
            info.queues.is_empty() || info.queues.iter().any(|queue| own.contains(queue))
        };
        let mut sessions: Vec<&SessionSeen> = seen.sessions.iter().filter(takes).collect();
        sessions.sort_by_key(|session| {
            (
                session.info.as_ref().map(|info| &info.name),
                &session.session,
            )
        });
        let more = sessions.len().saturating_sub(RUNNERS_MAX);
        let is_bound = self.caller().queues.is_some();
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
                                @if !is_bound { th scope="col" { "Failed in " (LATELY) " min" } th scope="col" { "Kinds" } }
                                th scope="col" { "Version" }
                            }
                        }
                        tbody { @for session in sessions.iter().take(RUNNERS_MAX) { (runner(session, &seen.reports, now_ms, is_bound)) } }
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
pub(super) fn heartbeat(seen: &SessionSeen, now_ms: u64) -> (&'static str, String) {
    let beat = from_now(seen.beat_ms.min(now_ms), now_ms);
    match (
        is_live(seen, now_ms),
        seen.info.as_ref().is_some_and(|info| info.stopping),
    ) {
        (false, _) => ("late", format!("lost, {beat}")),
        (true, true) => ("late", format!("stopping, {beat}")),
        (true, false) => ("dim", beat),
    }
}

pub(super) fn failed_runs(runs: Runs) -> Markup {
    html! { span.bad[runs.failed > 0] { (number(runs.failed)) " of " (number(runs.all)) } }
}

fn runner(seen: &SessionSeen, reports: &Reports, now_ms: u64, is_bound: bool) -> Markup {
    let Some(info) = &seen.info else {
        return html! {};
    };
    let (class, beat) = heartbeat(seen, now_ms);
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
        tr id=(format!("runner-{}", seen.session)) {
            th scope="row" { span.name { (runner_link(name)) } }
            td.when.(class) { (beat) }
            td.when data-label="slots" {
                span.slots { progress value=(info.running) max=(info.concurrency.max(1)) aria-label=(slots) {} }
                (info.running) " of " (info.concurrency)
            }
            @if !is_bound {
                @let work = Report::read(seen, reports).and_then(|report| report.work);
                td.when data-label="failed" { @if let Some(work) = work { (failed_runs(work.runs)) } }
                td.long data-label="serves" { (kinds.join(", ")) @if more > 0 { " and " (more) " more" } }
            }
            td.dim data-label="version" { (info.version) }
        }
    }
}

/// What to do with an empty store. The commands use the same one.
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
                @for (place, (what, command)) in (1..).zip(steps) {
                    li {
                        p { (what) }
                        div.command {
                            pre.box id=(format!("command-{place}")) { (command) }
                            button type="button" data-copy=(format!("#command-{place}"))
                                aria-label=(format!("Copy command {place}")) hidden { "Copy" }
                        }
                    }
                }
            }
            p.dim { "This page shows the job as soon as it is there." }
        }
    }
}
