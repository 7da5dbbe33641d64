//! Events: the open alerts, and the list of what has happened in the fleet.

use hourhand_admin::operate::actions;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use hourhand_fleet::liveness::serving_runners;
use hourhand_monitor::alerts::open_alerts;
use hourhand_monitor::verdict::FleetHealthVerdict;
use hourhand_store::store_view::StoreStatsSnapshot;
use maud::{Html, html};

use crate::api::{ApiError, RouteResult};
use crate::dashboard::address::redirect_to;
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::{hidden, table_head};
use crate::dashboard::parts::text::{format_count_with_noun, link, time, with_code};
use crate::dashboard::request::DashboardRequest;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    request.check_unbound()?;
    let chosen: Option<FleetEventType> = request.query.parsed("sort")?;
    let backend = request.store()?;
    let (verdict, snapshot) = backend.health_cache.read().await?;

    let mut events = events::list(&*backend.store).await?;
    events.retain(|event| chosen.is_none_or(|sort| sort == event.sort));
    events.sort_by_key(|event| !event.needs_acknowledgement());

    let content = html! {
        h1 { "Events" }
        nav.tabs.more aria-label="Sort of event" {
            @for sort in [None].into_iter().chain(FleetEventType::ALL.map(Some)) {
                a href=(link("/events", &[("sort", sort.map_or("", FleetEventType::as_str))]))
                    aria-current=[(sort == chosen).then_some("true")] {
                        (sort.map_or("all".to_owned(), sort_label))
                    }
            }
        }
        @if chosen.is_none_or(|sort| sort == FleetEventType::Alert) { (alerts_section(&verdict, &snapshot)) }
        section #events {
            h2 { "History" }
            @if events.is_empty() {
                p.dim { "None." }
            } @else {
                table.cards.history {
                    (table_head(&["Time", "Sort", "Event", "By"]))
                    tbody { @for event in &events { (event_row(&request, event, snapshot.counts.now_ms)) } }
                }
            }
        }
    };

    Ok(PageLayout::new("Events", "/events").render(&request, &content))
}

pub(crate) async fn acknowledge(request: DashboardRequest) -> RouteResult {
    request.check_unbound()?;
    let backend = request.store()?;
    let id = request
        .field("event")
        .ok_or_else(|| ApiError::bad_request("expected the id of an event"))?;

    let event =
        actions::acknowledge_event(&*backend.store, id, &request.caller().operator_name()).await?;
    backend.stats_cache.forget().await;
    Ok(redirect_to(&link(
        "/events",
        &[("sort", event.sort.as_str())],
    )))
}

fn sort_label(sort: FleetEventType) -> String {
    sort.as_str().replace('_', " ")
}

fn alerts_section(verdict: &FleetHealthVerdict, snapshot: &StoreStatsSnapshot) -> Html {
    let now_ms = snapshot.counts.now_ms;
    let webhook_problem = verdict
        .problems
        .iter()
        .find(|problem| problem.is_runner_problem(RunnerProblemKind::AlertWebhook));
    let open = open_alerts(verdict);

    html! {
        section #alerts {
            h2 { "Open alerts" }
            @if open.is_empty() { p { "None." } }
            ul.problems {
                @for (event, alert) in open {
                    li {
                        span {
                            @if alert.urgent { b.bad { "Urgent: " } }
                            (with_code(event.text.trim_start_matches("fired: ")))
                        }
                        span.dim { "since " (time(event.last_ms, now_ms)) }
                    }
                }
            }
            @if let Some(error) = webhook_problem.map(|problem| &problem.detail) {
                p.bad { b { "The webhook fails: " } (error) }
            } @else if serving_runners(&snapshot.sessions, now_ms).any(|info| info.reports == Some(true)) {
                p.dim { "Alerts go to a webhook. No runner reports a failed call." }
            } @else {
                p.dim {
                    "No live runner sends alerts to a webhook. To get them in a chat or a pager, set "
                    code { "alert_webhook" } "."
                }
            }
        }
    }
}

fn event_row(request: &DashboardRequest, event: &FleetEventRecord, now_ms: u64) -> Html {
    let can_be_acknowledged = matches!(
        event.sort,
        FleetEventType::DataLost | FleetEventType::RunnerLost
    );

    html! {
        tr {
            td.when { (time(event.last_ms, now_ms)) }
            td.when.bad[event.needs_acknowledgement()] { b { (sort_label(event.sort)) } }
            td.long {
                @match event.sort {
                    FleetEventType::RunnerLost => a href=(link("/runner", &[("name", &event.name)])) { (event.text) },
                    FleetEventType::Alert => (with_code(&event.text)),
                    _ => (event.text),
                }
                @if event.count > 1 {
                    " "
                    span.dim {
                        "(" (format_count_with_noun(event.count, "time")) " since " (time(event.first_ms, now_ms))
                        ")"
                    }
                }
                @if let Some(by) = &event.acknowledged_by {
                    p.dim { "Acknowledged by " (by) "." }
                } @else if request.may_change() && can_be_acknowledged {
                    form method="post" action=(link("/events", &[])) {
                        (request.csrf_input())
                        (hidden("event", &event.id))
                        button.small.main[event.needs_acknowledgement()] { "Acknowledge" }
                    }
                }
            }
            td.dim data-label="by" { @if let Some(by) = &event.by { span.name { (by) } } }
        }
    }
}
