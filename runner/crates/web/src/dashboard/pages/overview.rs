//! The overview: first whether everything is on time, and if not, why; then the last and the next
//! hour, queues and runners.

use hourhand_admin::operate::queues;
use hourhand_core::clock::wall_ms;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::report::RunnerReport;
use hourhand_fleet::work::{AttemptCounts, RECENT_MINUTES};
use hourhand_monitor::verdict::{FleetHealthVerdict, FleetProblemCategory};
use hourhand_store::{QueueCounts, ReportsBySession, SessionSnapshot};
use hourhand_util::phrases::human_duration;
use http::StatusCode;
use maud::{Html, html};

use crate::api::access::sign_in::BrowserSession;
use crate::api::access::tokens::{ApiCaller, TokenRole};
use crate::api::routes::page::REDACTED_RUNNER;
use crate::api::{ApiError, RouteResult};
use crate::dashboard::address::redirect_to;
use crate::dashboard::overview_snapshot::OverviewSnapshot;
use crate::dashboard::parts::badges::NavigationBadges;
use crate::dashboard::parts::charts;
use crate::dashboard::parts::due_chart::due_chart;
use crate::dashboard::parts::layout::{PageLayout, title_element};
use crate::dashboard::parts::marks::ChartEventMarkers;
use crate::dashboard::parts::markup::{copyable_command, count_cell, hidden, live_timestamp};
use crate::dashboard::parts::text::{
    clock_time, format_count, format_retrying, from_now, link, runner_link,
};
use crate::dashboard::request::DashboardRequest;

mod problems;

use problems::VisibleFleetProblems;

/// Queues in the table: those that need attention most.
const QUEUES_MAX: usize = 50;
/// Runners in the table.
const RUNNERS_MAX: usize = 200;
/// Kinds in one cell.
const KINDS_SHOWN: usize = 12;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let verdict = backend.health_cache.latest().await;
    let problems = VisibleFleetProblems::new(&verdict, request.caller());
    let overview = request
        .dashboard
        .overview_cache
        .get_or_build(&verdict, &backend.stats_cache)
        .await;

    let has_no_queues = overview
        .as_ref()
        .is_some_and(|overview| overview.snapshot.counts.queues.is_empty());
    if has_no_queues && verdict.problems.is_empty() && !request.caller().is_bound() {
        let layout = PageLayout::new("No jobs yet", "/").with_reloads();
        return Ok(layout.render(&request, &first_steps(&request.dashboard.store_flags)));
    }

    let renderer = overview.as_deref().map(|overview| OverviewTableRenderer {
        overview,
        problems: &problems,
        viewer: &request.session,
    });
    let content = html! {
        (live_timestamp(snapshot_time(&verdict)))
        (problems.render())
        (charts_section(&verdict, overview.as_deref(), request.caller()))
        div.beside { (tables(renderer.as_ref())) }
    };

    let page_title = problems.title();
    let layout = PageLayout::new(&page_title, "/").with_streamed_updates();
    let mut answer = layout.render(&request, &content);
    if overview.is_none() {
        answer.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(answer)
}

/// The elements of the overview that a live update replaces.
pub(crate) fn live_fragments(
    verdict: &FleetHealthVerdict,
    overview: Option<&OverviewSnapshot>,
    viewer: &BrowserSession,
) -> Html {
    let caller = &viewer.caller;
    let problems = VisibleFleetProblems::new(verdict, caller);
    let renderer = overview.map(|overview| OverviewTableRenderer {
        overview,
        problems: &problems,
        viewer,
    });
    let badges = NavigationBadges::new(verdict, caller);

    html! {
        (title_element(&problems.title()))
        (badges.retries())
        (badges.dead())
        (snapshot_time(verdict))
        (problems.render())
        (charts_section(verdict, overview, caller))
        (tables(renderer.as_ref()))
    }
}

fn snapshot_time(verdict: &FleetHealthVerdict) -> Html {
    let now_ms = match &verdict.reading {
        Some(snapshot) => snapshot.counts.now_ms,
        None => wall_ms(),
    };
    html! { span #as-of { (clock_time(now_ms)) } }
}

/// Without the store, the charts and the tables are empty: old numbers would mislead, and so would
/// zeros.
fn charts_section(
    verdict: &FleetHealthVerdict,
    overview: Option<&OverviewSnapshot>,
    caller: &ApiCaller,
) -> Html {
    let at_limits = verdict
        .worst_problems()
        .iter()
        .filter(|problem| [ProblemCause::Rate, ProblemCause::FleetLimit].contains(&problem.cause));
    let throttled_kinds: Vec<&str> = at_limits
        .flat_map(|problem| &problem.kinds)
        .map(Name::as_str)
        .collect();

    let is_known = verdict
        .problems
        .first()
        .is_none_or(|problem| problem.state != FleetProblemCategory::Unknown);
    let until_minute = verdict.last_hour.minute + 1;
    let markers = ChartEventMarkers::new(
        &verdict.events,
        until_minute.saturating_sub(charts::MINUTES)..until_minute,
    );

    html! {
        @if !caller.is_bound() {
            section.charts #charts aria-label="The last and the next hour" {
                @if is_known && let Some(overview) = overview {
                    (charts::overview_charts(&verdict.last_hour, &throttled_kinds, &markers))
                    (due_chart(overview.due.as_ref()))
                }
            }
            (markers.legend(until_minute * 60_000))
        }
    }
}

/// The tables of queues and runners, or placeholders while the store is unavailable.
fn tables(renderer: Option<&OverviewTableRenderer<'_>>) -> Html {
    match renderer {
        Some(renderer) => html! { (renderer.queues_table()) (renderer.runners_table()) },
        None => html! { section #queues {} section #runners {} },
    }
}

/// The button that pauses or resumes a queue.
pub(super) fn pause_form(viewer: &BrowserSession, counts: &QueueCounts) -> Html {
    let (action, label) = if counts.paused {
        ("resume", "Resume")
    } else {
        ("pause", "Pause")
    };

    html! {
        form method="post" action=(link("/", &[])) {
            (hidden("form", &viewer.form_key))
            (hidden("queue", &counts.queue))
            button.small name="action" value=(action) aria-label={ (label) " " (counts.queue) } { (label) }
        }
    }
}

/// Pauses or resumes a queue.
pub(crate) async fn pause_or_resume(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let queue = request.parse_allowed_queue(request.field("queue").unwrap_or_default())?;
    let pauses = match request.field("action") {
        Some("pause") => true,
        Some("resume") => false,
        _ => return Err(ApiError::bad_request("expected the action pause or resume")),
    };

    if pauses {
        queues::pause(&*backend.store, &queue).await?;
    } else {
        queues::resume(&*backend.store, &queue).await?;
    }

    tracing::info!(
        token = %request.caller().name,
        %queue,
        paused = pauses,
        "a queue was changed over HTTP"
    );
    backend.stats_cache.forget().await;
    Ok(redirect_to(&format!("/#queue-{queue}")))
}

/// Renders the tables of queues and runners for one viewer.
struct OverviewTableRenderer<'a> {
    overview: &'a OverviewSnapshot,
    problems: &'a VisibleFleetProblems<'a>,
    viewer: &'a BrowserSession,
}

impl OverviewTableRenderer<'_> {
    fn caller(&self) -> &ApiCaller {
        &self.viewer.caller
    }

    fn now_ms(&self) -> u64 {
        self.overview.snapshot.counts.now_ms
    }

    fn queues_table(&self) -> Html {
        let counts = &self.overview.snapshot.counts;
        let mut indexes = self.overview.queue_order.clone();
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
                            th { "Queue" } th { "State" }
                            th.n { "Scheduled" }
                            th.n { "Ready" }
                            th.n { "Blocked" }
                            th.n { "Running" }
                            th.n { "Retrying" }
                            th.n { "Dead" }
                            th.n { "Completed" wbr; "/min" }
                            th.n { "Failed" wbr; "/min" }
                            th { "First due" }
                            th { span.sr { "Actions" } }
                        }
                    }
                    tbody { @for index in indexes { (self.queue_row(index)) } }
                }
                @if more > 0 || counts.left_out {
                    p.dim {
                        @if more > 0 {
                            "And " (format_count(more as u64)) " more, which need less attention. "
                        }
                        "To see or pause one, " a href=(link("/jobs", &[])) { "filter the jobs" } " by its name. "
                        code { "hourhand queue list" } " lists all."
                    }
                }
            }
        }
    }

    fn queue_row(&self, index: usize) -> Html {
        let counts = &self.overview.snapshot.counts.queues[index];
        let queue = &counts.queue;
        let name = queue.as_str();
        let retrying = self.problems.retries.count(|other| other == queue);

        // Attempts are counted by kind. So a kind's failures say nothing about one of its queues that has no failed job.
        let all_queues = &self.overview.snapshot.counts.queues;
        let shares_a_kind = |other: &QueueCounts| {
            other.queue != *queue && other.kinds.iter().any(|kind| counts.kinds.contains(kind))
        };
        let has_failed_jobs = retrying.jobs > 0 || retrying.is_partial || counts.dead > 0;
        let includes_kinds = has_failed_jobs || !all_queues.iter().any(shares_a_kind);
        let problem = self.problems.worst_for_queue(counts, includes_kinds);

        let (class, state) = match problem {
            _ if counts.paused => ("late", "paused".to_owned()),
            Some(problem) if problem.state == FleetProblemCategory::Late => {
                let age = human_duration(problem.age.unwrap_or_default());
                ("late", format!("late by {age}"))
            }
            Some(problem) if problem.cause == ProblemCause::Snoozing => {
                (problems::css_class(problem), "snoozing".to_owned())
            }
            Some(problem) => (
                problems::css_class(problem),
                problem.state.as_str().to_owned(),
            ),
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
        let rates = self.overview.rates(counts);

        html! {
            tr id=(format!("queue-{queue}")) {
                th scope="row" { a.name href=(link("/jobs", &[("queue", name)])) { (queue) } }
                td.when.(class) { span.pill { (state) } }
                (count_cell("scheduled", counts.scheduled))
                (count_cell("ready", counts.ready))
                (count_cell("blocked", counts.blocked))
                (count_cell("running", counts.running))
                @if retrying.jobs > 0 || retrying.is_partial {
                    td.n data-label="retrying" {
                        a href=(link("/retries", &[("queue", name)])) { (format_retrying(retrying)) }
                    }
                } @else {
                    (count_cell("retrying", 0))
                }
                @if counts.dead > 0 {
                    td.n.bad data-label="dead" {
                        a href=(link("/dead", &[("queue", name)])) { (format_count(counts.dead)) }
                    }
                } @else {
                    (count_cell("dead", 0))
                }
                @if let Some(rates) = rates {
                    (count_cell("completed/min", rates.completed))
                    (count_cell("failed/min", rates.failed))
                } @else {
                    td.n.zero { "–" }
                    td.n.zero { "–" }
                }
                td.when { (due.unwrap_or_default()) }
                td.act.corner {
                    @if self.caller().has_role(TokenRole::Admin) { (pause_form(self.viewer, counts)) }
                }
            }
        }
    }

    fn runners_table(&self) -> Html {
        let snapshot = &self.overview.snapshot;
        let now_ms = self.now_ms();

        let serves_caller = |session: &&SessionSnapshot| {
            let (Some(own), Some(info)) = (&self.caller().queues, &session.info) else {
                return true;
            };
            info.queues.is_empty() || info.queues.iter().any(|queue| own.contains(queue))
        };
        let mut sessions: Vec<&SessionSnapshot> =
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
                @if sessions.is_empty() && self.problems.has_failing_claims() {
                    p.dim { "None can register, because claims fail." }
                } @else if sessions.is_empty() {
                    p.dim { "None. " code { "hourhand run" } " starts one." }
                } @else {
                    table.cards {
                        thead {
                            tr {
                                th { "Runner" } th { "Heartbeat" }
                                th { "Slots in use" }
                                @if !is_bound {
                                    th { "Failed in " (RECENT_MINUTES) " min" }
                                    th { "Kinds" }
                                }
                                th { "Version" }
                            }
                        }
                        tbody {
                            @for session in sessions.iter().take(RUNNERS_MAX) {
                                (runner_row(session, &snapshot.reports, now_ms, is_bound))
                            }
                        }
                    }
                    @if more > 0 { p.dim { "And " (more) " more." } }
                }
            }
        }
    }
}

/// The colour and the words for the last heartbeat of a runner.
pub(super) fn heartbeat_status(session: &SessionSnapshot, now_ms: u64) -> (&'static str, String) {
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

pub(super) fn failed_attempts_label(attempts: AttemptCounts) -> Html {
    html! { span.bad[attempts.failed > 0] { (format_count(attempts.failed)) " of " (format_count(attempts.all)) } }
}

fn runner_row(
    session: &SessionSnapshot,
    reports: &ReportsBySession,
    now_ms: u64,
    is_bound: bool,
) -> Html {
    let Some(info) = &session.info else {
        return html! {};
    };
    let (class, beat) = heartbeat_status(session, now_ms);
    let kinds: Vec<&str> = info
        .kinds
        .iter()
        .take(KINDS_SHOWN)
        .map(Name::as_str)
        .collect();
    let more = info.kinds.len().saturating_sub(KINDS_SHOWN);
    // Names of runners are for those who may see all queues.
    let name = if is_bound {
        REDACTED_RUNNER
    } else {
        &info.name
    };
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
                @let work = RunnerReport::from_heartbeat(session, reports).map(|report| report.work);
                td.when data-label="failed" {
                    @if let Some(work) = work { (failed_attempts_label(work.runs)) }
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
fn first_steps(store_flags: &str) -> Html {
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
                        (copyable_command(step, &command))
                    }
                }
            }
            p.dim { "This page shows the job as soon as it is there." }
        }
    }
}
