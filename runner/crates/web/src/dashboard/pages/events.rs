//! Events: the open alerts, and the list of what has happened in the fleet.

use hourhand_admin::operate::actions;
use hourhand_core::troubles::Trouble;
use hourhand_fleet::events::{self, Event, Sort};
use hourhand_fleet::liveness::serving;
use hourhand_monitor::alerts::open_alerts;
use hourhand_monitor::verdict::Verdict;
use hourhand_store::store_view::Seen;
use maud::{Markup, html};

use crate::api::Problem;
use crate::api::call::Answer;
use crate::dashboard::address::lead_to;
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::text::{counted, link, time};
use crate::dashboard::visit::Visit;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    visit.check_unbound()?;
    let chosen: Option<Sort> = visit.query.parsed("sort")?;
    let opened = visit.store()?;
    let (verdict, snapshot) = opened.verdicts.read().await?;

    let mut events = events::list(&*opened.store).await?;
    events.retain(|event| chosen.is_none_or(|sort| sort == event.sort));
    events.sort_by_key(|event| !event.needs_acknowledgement());

    let content = html! {
        h1 { "Events" }
        nav.tabs.more aria-label="Sort of event" {
            @for sort in [None].into_iter().chain(Sort::ALL.map(Some)) {
                a href=(link("/events", &[("sort", sort.map_or("", Sort::as_str))]))
                    aria-current=[(sort == chosen).then_some("true")] {
                        (sort.map_or("all".to_owned(), words))
                    }
            }
        }
        @if chosen.is_none_or(|sort| sort == Sort::Alert) { (alerts(&verdict, &snapshot)) }
        section #events {
            h2 { "History" }
            @if events.is_empty() {
                p.dim { "None." }
            } @else {
                table.cards.history {
                    thead {
                        tr {
                            @for head in ["Time", "Sort", "Event", "By"] {
                                th scope="col" { (head) }
                            }
                        }
                    }
                    tbody { @for event in &events { (row(&visit, event, snapshot.counts.now_ms)) } }
                }
            }
        }
    };

    Ok(Frame::new("Events", "/events").around(&visit, &content))
}

pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    visit.check_unbound()?;
    let opened = visit.store()?;
    let id = visit
        .field("event")
        .ok_or_else(|| Problem::wrong("expected the id of an event"))?;

    let event = actions::acknowledge(&*opened.store, id, &visit.caller().operator()).await?;
    opened.view.forget().await;
    Ok(lead_to(&link("/events", &[("sort", event.sort.as_str())])))
}

fn words(sort: Sort) -> String {
    sort.as_str().replace('_', " ")
}

fn alerts(verdict: &Verdict, snapshot: &Seen) -> Markup {
    let now_ms = snapshot.counts.now_ms;
    let webhook_problem = verdict
        .problems
        .iter()
        .find(|problem| problem.is_trouble(Trouble::AlertWebhook));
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
                            (event.text.trim_start_matches("fired: "))
                        }
                        span.dim { "since " (time(event.last_ms, now_ms)) }
                    }
                }
            }
            @if let Some(error) = webhook_problem.map(|problem| &problem.detail) {
                p.bad { b { "The webhook fails: " } (error) }
            } @else if serving(&snapshot.sessions, now_ms).any(|info| info.reports == Some(true)) {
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

fn row(visit: &Visit, event: &Event, now_ms: u64) -> Markup {
    let can_be_acknowledged = matches!(event.sort, Sort::DataLost | Sort::RunnerLost);

    html! {
        tr {
            td.when { (time(event.last_ms, now_ms)) }
            td.when.bad[event.needs_acknowledgement()] { b { (words(event.sort)) } }
            td.long {
                (event.text)
                @if event.count > 1 {
                    " "
                    span.dim {
                        "(" (counted(event.count, "time")) " since " (time(event.first_ms, now_ms))
                        ")"
                    }
                }
                @if let Some(by) = &event.acknowledged_by {
                    p.dim { "Acknowledged by " (by) "." }
                } @else if visit.may_change() && can_be_acknowledged {
                    form method="post" action=(link("/events", &[])) {
                        (visit.form_key())
                        input type="hidden" name="event" value=(event.id);
                        button.small.main[event.needs_acknowledgement()] { "Acknowledge" }
                    }
                }
            }
            td.dim data-label="by" { @if let Some(by) = &event.by { span.name { (by) } } }
        }
    }
}
