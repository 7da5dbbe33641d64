//! Dead letters by error, each group retried or deleted at once.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use hourhand_admin::operate::bulk::{Action, cutoff_ms};
use hourhand_admin::operate::dead::{Group, OTHER, error_group, headline};
use hourhand_admin::operate::search::Wanted;
use hourhand_core::clock::monotonic;
use hourhand_core::job::{JobView, State};
use hourhand_core::names::Name;
use hourhand_store::{Change, JobRef, KeySeen, ListQuery};
use http::StatusCode;
use maud::{Markup, html};

use super::bulk;
use super::jobs::names::{Names, trimmed};
use crate::api::bulks::Order;
use crate::api::call::Answer;
use crate::api::routes::filter::Filter;
use crate::api::{OpenedStore, Problem};
use crate::dashboard::address::lead_to;
use crate::dashboard::parts::frame::{Frame, dead_letters};
use crate::dashboard::parts::question::question;
use crate::dashboard::parts::related;
use crate::dashboard::parts::text::{counted, cut_link, failure, job_link, link, number, time};
use crate::dashboard::visit::Visit;

pub(crate) const QUERY: &[&str] = &["queue", "kind", "bulk"];

/// How long one page scans dead letters.
const LOOK_FOR: Duration = Duration::from_millis(300);
/// Groups on the page: the largest.
const GROUPS_SHOWN: usize = 100;
/// Groups that are counted, each by itself. Others are left out.
const GROUPS_MAX: usize = 5_000;
/// Dead letters that one call of the store returns.
const STEP: usize = 500;
/// Characters of an error on the page.
const ERROR_SHOWN: usize = 300;

/// The newest dead letter of a group.
struct Example {
    job: JobRef,
    /// The headline of its error.
    message: String,
    /// The keys that the dead letters of the whole group hold.
    held: Vec<KeySeen>,
}

/// The dead letters of one kind that have a similar error.
struct DeadLetterGroup {
    stats: Group,
    example: Example,
}

/// The groups of the newest dead letters.
#[derive(Default)]
struct Groups {
    /// By kind and error.
    groups: HashMap<(Name, String), DeadLetterGroup>,
    seen: u64,
    /// The store's clock before the first one was read. The buttons spare jobs that die later.
    until_ms: u64,
    /// When the oldest scanned dead letter ended, if the scan timed out.
    reached_ms: Option<u64>,
}

pub(crate) async fn show(mut visit: Visit) -> Result<Answer, Problem> {
    if !visit.caller().payloads {
        // Texts of errors may quote payloads.
        let params = visit.query.with(&[("state", "dead"), ("bulk", "")]);
        return Ok(lead_to(&link("/jobs", &params.pairs())));
    }
    if let Some(redirect) = bulk::elsewhere(&visit) {
        return Ok(redirect);
    }

    visit.query = trimmed(&visit.query);
    let mut bulks = visit.dashboard.api.bulks.seen_by(visit.caller());
    bulks.retain(|bulk| bulk.change.only_if_dead());
    // Before all reads: the page stops to reload only with numbers from after the end.
    let is_under_way = bulks.iter().any(|bulk| bulk.is_running());

    let opened = visit.store()?;
    let snapshot = opened.view.look().await?;
    visit.badges.dead = dead_letters(&snapshot.counts, visit.caller());
    let names = Names::new(visit.caller(), &snapshot.counts, &visit.query);
    let now_ms = snapshot.counts.now_ms;
    let groups = if names.can_list() {
        look(&visit, &opened).await?
    } else {
        Groups::default()
    };

    let mut sorted: Vec<_> = groups.groups.iter().collect();
    sorted.sort_by_key(|&(kind_and_error, group)| (Reverse(group.stats.count), kind_and_error));
    let more = sorted.len().saturating_sub(GROUPS_SHOWN);
    let filter = visit.query.text("queue").or(visit.query.text("kind"));

    let content = html! {
        h1 {
            @match (filter, visit.badges.dead) {
                (Some(filter), _) => { "Dead letters of " code { (filter) } }
                (None, 0) => "Dead letters",
                (None, dead) => (counted(dead, "dead letter")),
            }
        }
        @if sorted.is_empty() && groups.reached_ms.is_none() {
            p.dim { @if filter.is_some() { "None." } @else { "None: no job has failed for good." } }
        } @else {
            p.dim {
                "They have failed for good, and wait for your decision. Each line is one error."
            }
        }
        @if filter.is_some() { p { a href=(link("/dead", &[])) { "Show all" } } }
        (names.offers("/dead"))
        (bulk::progress(&visit, &bulks, &here(&visit)))
        @if let Some(reached_ms) = groups.reached_ms {
            p {
                "These are the newest " (number(groups.seen)) ", back to "
                (time(reached_ms, now_ms)) "."
            }
        }
        @if !sorted.is_empty() {
            section #groups {
                h2.sr { "By error" }
                table.cards {
                    thead {
                        tr {
                            th.n scope="col" { "Number" }
                            th scope="col" { "Kind" }
                            th scope="col" { "Error" }
                            th scope="col" { "First" }
                            th scope="col" { "Last" }
                            th scope="col" { "Example" }
                            th scope="col" { span.sr { "Actions" } }
                        }
                    }
                    tbody {
                        @for (index, ((kind, error), group)) in sorted.into_iter().take(GROUPS_SHOWN).enumerate() {
                            (row(&visit, index, kind, error, group, &groups, now_ms))
                        }
                    }
                }
                @if more > 0 { p.dim { "And " (more) " errors with fewer dead letters." } }
            }
        }
    };

    let frame = Frame {
        title: "Dead letters",
        place: "/dead",
        reloads: is_under_way,
        ..Frame::default()
    };
    Ok(frame.around(&visit, &content))
}

/// The address of the page with its filter.
fn here(visit: &Visit) -> String {
    link("/dead", &visit.query.with(&[("bulk", "")]).pairs())
}

/// Groups the newest dead letters, for a bounded time.
async fn look(visit: &Visit, opened: &OpenedStore) -> Result<Groups, Problem> {
    let filter = query(visit, |name| visit.query.text(name))?;
    let _permit = visit.dashboard.api.pages.acquire().await;
    let mut groups = Groups {
        until_ms: cutoff_ms(&*opened.store).await?,
        ..Groups::default()
    };

    let began = monotonic();
    for queue in visit.caller().queues_for(filter.queue.as_ref()) {
        let mut query = ListQuery {
            queue,
            limit: STEP,
            ..filter.clone()
        };
        loop {
            let page = opened.store.list(&query).await?;
            let held = related::held_by(&*opened.store, &page.items).await;
            let mut reached_ms = None;
            for view in page.items {
                reached_ms = Some(ended_ms(&view));
                if !visit.caller().reaches(&view.job.queue, &view.job.kind) {
                    continue;
                }
                groups.seen += 1;
                groups.add(&view, held.iter().find(|key| related::holds(&view, key)));
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
            if monotonic().saturating_duration_since(began) >= LOOK_FOR {
                groups.reached_ms = reached_ms.or(groups.reached_ms).or(Some(0));
                return Ok(groups);
            }
        }
    }
    Ok(groups)
}

/// When the last attempt of a dead letter ended. The store records its death a moment later.
fn ended_ms(view: &JobView) -> u64 {
    view.ended_us.unwrap_or_default() / 1_000
}

impl Groups {
    fn add(&mut self, view: &JobView, held: Option<&KeySeen>) {
        let key = (view.job.kind.clone(), error_group(view));
        let at_ms = ended_ms(view);
        let example = || {
            let message = match &view.error {
                Some(error) => headline(&error.message),
                None => OTHER.to_owned(),
            };
            let job = JobRef {
                queue: view.job.queue.clone(),
                id: view.job.id.clone(),
            };
            Example {
                job,
                message: message.chars().take(ERROR_SHOWN).collect(),
                held: Vec::new(),
            }
        };

        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&key) {
            let group = self.groups.entry(key).or_insert_with(|| DeadLetterGroup {
                stats: Group::from(at_ms),
                example: example(),
            });
            group.stats.add(at_ms);
            group.example.held.extend(held.cloned());
        }
    }
}

/// The dead letters that the parameters or the fields of a form select.
fn query<'a>(
    visit: &Visit,
    value_of: impl Fn(&'static str) -> Option<&'a str>,
) -> Result<ListQuery, Problem> {
    let parse = |name: &'static str| match value_of(name) {
        None | Some("") => Ok(None),
        Some(text) => text
            .parse::<Name>()
            .map(Some)
            .map_err(|error| Problem::wrong(format!("{name}: {error}"))),
    };
    let queue = parse("queue")?;
    let kind = parse("kind")?;
    if let Some(queue) = &queue {
        visit.caller().check_queue(queue)?;
    }

    Ok(ListQuery {
        queue,
        kind,
        states: vec![State::Dead],
        limit: STEP,
        ..ListQuery::default()
    })
}

fn row(
    visit: &Visit,
    index: usize,
    kind: &Name,
    error: &str,
    group: &DeadLetterGroup,
    all: &Groups,
    now_ms: u64,
) -> Markup {
    let DeadLetterGroup { stats, example } = group;
    let queue = visit.query.text("queue").unwrap_or_default();
    let count = number(stats.count);
    let id = format!("ask-{index}");

    let is_count_exact = all.reached_ms.is_none();
    let how_many = match (stats.count, is_count_exact) {
        (1, true) => "it".to_owned(),
        (_, true) => format!("all {count}"),
        (_, false) => "all".to_owned(),
    };
    let jobs_url = link(
        "/jobs",
        &[
            ("state", "dead"),
            ("kind", kind.as_str()),
            ("queue", queue),
            ("group", error),
        ],
    );
    let (reason, pattern) = error.split_once(": ").unwrap_or(("", error));
    let holds = if example.held.len() == 1 {
        "A dead letter holds "
    } else {
        "Dead letters hold "
    };

    html! {
        tr id=(format!("group-{kind}-{error}")) {
            td.n.big { a href=(jobs_url) { (count) } }
            th scope="row" { span.name { (kind) } }
            td.long {
                @if reason.is_empty() {
                    (example.message)
                } @else {
                    (failure(reason, &example.message))
                }
                @if stats.count > 1 && pattern.contains('#') {
                    " " span.dim title=(pattern) { "and similar" }
                }
                @if !example.held.is_empty() { p.bad { (holds) (related::held(&example.held)) } }
            }
            td data-label="first" { (time(stats.first_ms, now_ms)) }
            td data-label="last" { (time(stats.last_ms, now_ms)) }
            td data-label="example" {
                (cut_link(&job_link("/job", &example.job), example.job.id.as_str()))
            }
            td.act {
                @if visit.may_change() {
                    form method="post" action=(here(visit)) {
                        (visit.form_key())
                        input type="hidden" name="kind" value=(kind);
                        input type="hidden" name="queue" value=(queue);
                        input type="hidden" name="group" value=(error);
                        input type="hidden" name="until" value=(all.until_ms);
                        input type="hidden" name="last" value=(stats.last_ms);
                        @if is_count_exact { input type="hidden" name="count" value=(stats.count); }
                        button.small name="action" value="retry" { "Retry " (how_many) } " "
                        button.small.bad type="button" popovertarget=(id) {
                            "Delete " (how_many) "…"
                        }
                        @let text = html! {
                            p {
                                "Payloads and logs of "
                                b { (kind) }
                                " with this error are deleted. This can’t be undone."
                            }
                            @if !example.held.is_empty() {
                                p.bad {
                                    (holds) (related::held(&example.held))
                                    " After the delete, waiting jobs start."
                                }
                            }
                            p.dim { "Jobs that died after this page was loaded stay." }
                        };
                        @let action = html! {
                            button.bad name="action" value="delete" { "Delete " (how_many) }
                        };
                        (question(&id, &format!("Delete {how_many}?"), text, action, "Keep"))
                    }
                }
            }
        }
    }
}

/// Starts to retry or delete a group of dead letters, or stops such an operation.
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let (action, change_until): (_, fn(u64) -> Change) =
        match visit.field("action").unwrap_or_default() {
            "retry" => (Action::Retry, Change::RequeueDead),
            "delete" => (Action::Delete, Change::DeleteDead),
            "stop" => return bulk::stop(&visit, "/dead", &visit.query),
            other => return Err(Problem::wrong(format!("unknown action {other:?}"))),
        };
    let query = query(&visit, |name| visit.field(name))?;
    let group = visit.field("group").filter(|group| !group.is_empty());
    let group = group
        .ok_or_else(|| Problem::wrong("expected the error of the dead letters"))?
        .to_owned();

    let kind = query.kind.as_ref().map_or("all kinds", Name::as_str);
    let queue = query
        .queue
        .as_ref()
        .map(|queue| format!(" in {queue}"))
        .unwrap_or_default();
    let error = match group.split_once(": ") {
        Some((reason, message)) => failure(reason, message),
        None => group.clone(),
    };
    let description = action.of(&format!("dead letters of {kind}{queue} with “{error}”"));

    let parse_ms = |name| visit.field(name).and_then(|text| text.parse::<u64>().ok());
    let (Some(until_ms), Some(last_ms)) = (parse_ms("until"), parse_ms("last")) else {
        return Err(Problem::new(
            StatusCode::CONFLICT,
            "this page is too old: load it again",
        ));
    };
    // The store checks `until_ms` as it changes a job. `last_ms` also spares a job that the page
    // missed although the store has an earlier time for it: its write was under way, or the clock
    // of its shard is behind.
    let was_there = Box::new(move |view: &JobView| ended_ms(view) <= last_ms);
    let filter = Filter {
        query,
        wanted: Wanted {
            group: Some(group),
            ..Wanted::default()
        },
    };

    let order = Order {
        change: change_until(until_ms),
        which: description,
        filter,
        until_ms,
        confirmed: 0,
        was_there,
    };
    bulk::start(&visit, order, "/dead", &visit.query)
}
