//! Bulk actions for all jobs of a filter: their links, and their confirmation page.

use std::time::Duration;

use hourhand_admin::operate::bulk::{Action, cutoff_ms};
use hourhand_admin::operate::search::Wanted;
use hourhand_core::clock::monotonic;
use hourhand_core::job::State;
use hourhand_store::{Counted, ListQuery};
use http::StatusCode;
use maud::{Markup, html};

use super::{List, bulk, filters};
use crate::api::Problem;
use crate::api::access::tokens::Role;
use crate::api::bulks::Order;
use crate::api::call::Answer;
use crate::api::routes::filter::Filter;
use crate::api::routes::page::found;
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::text::jobs;

/// How long the jobs are counted one by one.
const COUNT_FOR: Duration = Duration::from_secs(1);
/// Jobs that are counted at a time.
const STEP: usize = 1_000;

struct MatchingJobCount {
    count: u64,
    /// False if counting timed out, so that `count` is a lower bound.
    is_exact: bool,
}

pub(super) fn links(list: &List, filter: &Filter) -> Markup {
    let applicable = Action::ALL
        .into_iter()
        .filter(|action| !action.states(&filter.query.states).is_empty());
    html! {
        span.row.for-all {
            @for action in applicable {
                a.button href=(list.link(&[("all", action.as_str())])) { (action.of("all")) "…" }
            }
        }
    }
}

async fn order(list: &List, action: Action, until_ms: u64) -> Result<Order, Problem> {
    let api = &list.visit.dashboard.api;
    let caller = list.visit.caller();
    caller.check_role(Role::Admin)?;

    let mut filter = list.filter(&[]).await?;
    // A bulk operation takes ready and blocked jobs only together. The confirmation explains that.
    filter.query.blocked = None;
    Order::new(api, caller, action, filter, &list.given, until_ms)
}

/// The page that confirms an action, with the filter and the number of its jobs.
pub(super) async fn ask(list: &List, action: Action) -> Result<Answer, Problem> {
    let visit = &list.visit;
    let until_ms = cutoff_ms(&*visit.store()?.store).await?;
    let order = order(list, action, until_ms).await?;
    let MatchingJobCount { count, is_exact } = count(list, &order).await?;

    let how_many = match (count, is_exact) {
        (_, true) => jobs(count),
        (0, false) => "an unknown number of jobs".to_owned(),
        (_, false) => format!("at least {}", jobs(count)),
    };
    let is_empty = is_exact && count == 0;
    let title = if is_empty {
        "No job matches".to_owned()
    } else {
        format!("{}?", action.of(&how_many))
    };

    let content = html! {
        section.plain {
            h1 { (title) }
            p { "Filter: " b { (order.filter.words(&list.given)) } "." }
            @if order.filter.query.states.contains(&State::Ready) {
                p {
                    "Ready and blocked jobs go together: when a job goes, the next one of its key or batch becomes ready."
                }
            }
            @if !is_exact {
                p {
                    "Counting stopped after a second. The action goes on through all jobs of the filter."
                }
            }
            @if !is_empty {
                p {
                    (match action {
                        Action::Retry => "They run again as new jobs, the oldest first.",
                        Action::RunNow => "They become due now. The run counts as one of their attempts.",
                        Action::Cancel => "Waiting jobs don’t run, and running jobs are asked to stop.",
                        Action::Delete => "Their payloads, results and logs are deleted too. This can’t be undone.",
                    })
                }
                p.dim {
                    "Jobs that come after this page was loaded stay as they are. If a job changes and is left out, the result says so."
                }
            }
            form.row method="post" action=(list.link(&[("all", action.as_str())])) {
                (visit.form_key())
                input type="hidden" name="until" value=(order.until_ms);
                @if is_exact { input type="hidden" name="count" value=(count); }
                @if !is_empty {
                    button class=(if action == Action::Delete { "bad" } else { "main" }) {
                        (action.of(&how_many))
                    } " "
                }
                a.button href=(list.link(&[])) { "Back to the list" }
            }
        }
    };

    Ok(Frame::new(&title, list.path).around(visit, &content))
}

/// Counts the jobs one by one. After a timeout, falls back on the queues' counters if possible.
async fn count(list: &List, order: &Order) -> Result<MatchingJobCount, Problem> {
    let api = &list.visit.dashboard.api;
    let caller = list.visit.caller();
    let mut query = ListQuery {
        limit: STEP,
        ..order.filter.query.clone()
    };
    let wanted = Wanted {
        keeps_payloads: false,
        ..order.filter.wanted.clone()
    };

    let began = monotonic();
    let mut count = 0;
    while monotonic().saturating_duration_since(began) < COUNT_FOR {
        let page = found(api, caller, query.clone(), &wanted).await?;
        let matching = page.items.iter().filter(|view| (order.was_there)(view));
        count += matching.count() as u64;
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            return Ok(MatchingJobCount {
                count,
                is_exact: true,
            });
        }
    }

    let counts = api.store()?.store.counts_of(Counted::Busy).await?;
    let exact = filters::count(caller, &query, &wanted, &counts);
    Ok(MatchingJobCount {
        count: exact.unwrap_or(count),
        is_exact: exact.is_some(),
    })
}

pub(super) async fn start(list: &List, action: Action) -> Result<Answer, Problem> {
    let until_ms = list.visit.field("until").and_then(|text| text.parse().ok());
    let too_old = || Problem::new(StatusCode::CONFLICT, "this page is too old: load it again");

    let order = order(list, action, until_ms.ok_or_else(too_old)?).await?;
    bulk::start(&list.visit, order, list.path, &list.given)
}
