//! The page of schedules: when each fires in plain words, how it ended last, and buttons to run,
//! pause or remove it.

use hourhand_admin::json::schedule_out::{BrokenSchedule, describe_skipped_slots};
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::schedules;
use hourhand_admin::operate::schedules::listed::ValidAndBrokenSchedules;
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::refresh_next_times;
use hourhand_handlers::schedule::{
    Schedule, ScheduleOrigin, ScheduleRecord, ScheduleTimes, slot_id,
};
use maud::{Html, html};

use crate::api::routes::schedules::{bounds_guard, visible_schedules};
use crate::api::{ApiError, RouteResult};
use crate::dashboard::address::redirect_to;
use crate::dashboard::form::ShownItemFingerprint;
use crate::dashboard::parts::confirmation::confirmation_dialog;
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::{filter_field, filter_form, hidden};
use crate::dashboard::parts::text::{format_count, full_time, job_url, link};
use crate::dashboard::request::DashboardRequest;

pub(crate) const PARAMS: &[&str] = &["name"];
/// Schedules on the page. A search finds the others.
const SCHEDULES_SHOWN: usize = 500;
/// Broken schedules on a page.
const BROKEN_SHOWN: usize = 20;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    let search_text = request
        .query
        .text("name")
        .unwrap_or_default()
        .to_lowercase();
    let listed = visible_schedules(
        request.caller(),
        ValidAndBrokenSchedules::read_all(&*request.store()?.store).await?,
    );
    let ValidAndBrokenSchedules {
        schedules: all,
        broken,
        now_ms,
    } = listed;

    let found: Vec<&(Name, ScheduleRecord)> = all
        .iter()
        .filter(|(name, record)| {
            let texts = [name.as_str(), record.schedule.kind.as_str()];
            texts
                .iter()
                .any(|text| text.to_lowercase().contains(&search_text))
        })
        .collect();
    let shown = found
        .iter()
        .take(SCHEDULES_SHOWN)
        .copied()
        .cloned()
        .collect();
    let shown = refresh_next_times(&*request.store()?.store, shown, now_ms).await?;

    let content = html! {
        div.head {
            h1 { "Schedules" @if found.len() > 1 { " (" (format_count(found.len() as u64)) ")" } }
            @if request.may_change() {
                a.button href=(link("/new-schedule", &[])) { "New schedule…" }
            }
        }
        (broken_list(&broken))
        @if found.is_empty() && search_text.is_empty() {
            p {
                "No schedule yet. Add one with "
                code { "hourhand cron add nightly \"0 2 * * *\" KIND" } "."
            }
        } @else {
            (filter_form("/schedules", filter_field("name", "Name or kind", &request.query, "")))
            @if found.is_empty() { p.dim { "No schedule has this in its name or kind." } }
        }
        @if !found.is_empty() {
            table.cards {
                thead {
                    tr {
                        th { "Schedule" }
                        th { "Fires" }
                        th { "Next" }
                        th { "Last" }
                        th { span.sr { "Actions" } }
                    }
                }
                tbody { @for (name, record) in &shown { (schedule_row(&request, name, record, now_ms)) } }
            }
            @if found.len() > SCHEDULES_SHOWN {
                p.dim { "And " (format_count((found.len() - SCHEDULES_SHOWN) as u64)) " more: filter them." }
            }
        }
    };

    Ok(PageLayout::new("Schedules", "/schedules").render(&request, &content))
}

/// The broken schedules, each with its error.
pub(super) fn broken_list(broken: &[BrokenSchedule]) -> Html {
    html! {
        @if !broken.is_empty() {
            ul.broken #broken {
                @for entry in broken.iter().take(BROKEN_SHOWN) {
                    li {
                        p.bad { b { (entry.name) } " " (entry.consequence()) "." }
                        p { code { (entry.error) } }
                    }
                }
                @if broken.len() > BROKEN_SHOWN {
                    li.dim { "There are more: " code { "hourhand cron list" } " has all." }
                }
            }
        }
    }
}

fn schedule_row(
    request: &DashboardRequest,
    name: &Name,
    record: &ScheduleRecord,
    now_ms: u64,
) -> Html {
    let schedule = &record.schedule;
    let times = schedule.times().ok();
    html! {
        tr id=(format!("schedule-{name}")) {
            th scope="row" {
                a.name href=(link("/schedule", &[("name", name.as_str())])) { (name) }
                small.name.dim.about {
                    "kind " (schedule.kind) ", " span.whole-words { "from " (origin_label(record)) }
                }
            }
            td.long data-label="fires" {
                @if let Some(times) = &times { (describe_times(times)) " " }
                div { small.dim { code { (schedule.cron) } " " (schedule.tz) } }
            }
            td.when data-label="next" { (next_run_label(record, times.as_ref(), now_ms)) }
            td data-label="last run" { (last_run_label(name, record, times.as_ref(), now_ms)) }
            td.act {
                @if request.may_change() { (action_form(request, &link("/schedules", &request.query.pairs()), name, record)) }
            }
        }
    }
}

/// Who has added a schedule, or its file.
pub(super) fn origin_label(record: &ScheduleRecord) -> &str {
    match &record.origin {
        ScheduleOrigin::Added { by } => by,
        ScheduleOrigin::Declared(declared) => &declared.file,
    }
}

/// When a schedule fires. Times of the day alone get "every day".
pub(super) fn describe_times(times: &ScheduleTimes) -> String {
    let words = times.describe();
    let is_clock = |word: &str| word == "and" || word.contains(':');
    let is_daily = words
        .strip_prefix("at ")
        .is_some_and(|clocks| clocks.split(' ').all(is_clock));
    if is_daily {
        format!("every day {words}")
    } else {
        words
    }
}

/// A time in the zone of a schedule, if that is known.
fn local_time(times: Option<&ScheduleTimes>, at_ms: u64) -> Html {
    match times {
        Some(times) => html! { span.whole-words { (times.format_local(at_ms)) } },
        None => full_time(at_ms),
    }
}

/// When a schedule fires next.
pub(super) fn next_run_label(
    record: &ScheduleRecord,
    times: Option<&ScheduleTimes>,
    now_ms: u64,
) -> Html {
    html! {
        @match times.and_then(|times| record.next_run_ms(times, now_ms)) {
            Some(next) => { (local_time(times, next)) }
            None if record.paused => { b { "paused" } }
            None => { span.dim { "never" } }
        }
    }
}

/// How the last job of a schedule ended, and how many times are left out since the last one
/// started.
pub(super) fn last_run_label(
    name: &Name,
    record: &ScheduleRecord,
    times: Option<&ScheduleTimes>,
    now_ms: u64,
) -> Html {
    let left_out = times
        .and_then(|times| describe_skipped_slots(record.count_skipped_slots(name, times, now_ms)));
    let job = |slot_ms, word: &str| {
        let url = slot_id(name, slot_ms).map(|id| job_url(&record.schedule.queue, &id));
        html! {
            a.whole-words.bad[word == "dead"] href=[url] {
                (word)
            }
        }
    };

    html! {
        @match (record.unfinished_slot_ms(), &record.last) {
            (Some(slot_ms), _) => { (job(slot_ms, "started")) " " (local_time(times, slot_ms)) }
            (None, Some(last))
            => { (job(last.slot_ms, &last.state)) " " (local_time(times, last.ended_ms)) }
            (None, None) => { @if left_out.is_none() { span.dim.whole-words { "none yet" } } }
        }
        @if let Some(left_out) = &left_out {
            @if record.unfinished_slot_ms().is_some() || record.last.is_some() { ", since then " }
            span.late.whole-words { (left_out) }
        }
    }
}

/// A hash of a schedule's definition. Its runs don't change the hash.
pub(super) fn schedule_fingerprint(name: &Name, schedule: &Schedule) -> ShownItemFingerprint {
    ShownItemFingerprint::new(&(name, serde_json::to_string(schedule).unwrap_or_default()))
}

/// The buttons of a schedule on the page at this address.
pub(super) fn action_form(
    request: &DashboardRequest,
    address: &str,
    name: &Name,
    record: &ScheduleRecord,
) -> Html {
    let id = format!("remove-{name}");
    let is_added = matches!(record.origin, ScheduleOrigin::Added { .. });

    html! {
        form method="post" action=(address) {
            (request.csrf_input())
            (schedule_fingerprint(name, &record.schedule).hidden_input())
            (hidden("schedule", name))
            // Without its times, a schedule can only be removed.
            @if record.schedule.times().is_ok() {
                button.small name="action" value="trigger" { "Run now" } " "
                @if record.paused {
                    button.small name="action" value="resume" { "Resume" } " "
                } @else {
                    button.small name="action" value="pause" { "Pause" } " "
                }
            }
            @if is_added {
                button.small.bad type="button" popovertarget=(id) { "Remove…" }
                @let text = html! {
                    p { "Its due and rescheduled jobs are cancelled. This can’t be undone." }
                };
                (confirmation_dialog(
                    &id,
                    &format!("Remove {name}?"),
                    text,
                    html! { button.bad name="action" value="remove" { "Remove" } },
                    "Keep",
                ))
            }
        }
    }
}

/// Triggers, pauses, resumes or removes a schedule, unless it changed since the page was loaded.
pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let store = &*backend.store;
    let name = request
        .field("schedule")
        .unwrap_or_default()
        .parse::<Name>();
    let name = name.map_err(ApiError::bad_request)?;

    let (record, _) = schedules::find(store, &name).await?;
    let guard = |record: &ScheduleRecord| {
        bounds_guard(request.caller(), &name)(record)?;
        if request.has_fingerprint(&schedule_fingerprint(&name, &record.schedule)) {
            return Ok(());
        }
        Err(ActionError::conflict(format!(
            "schedule {name} has changed since this page was loaded: nothing was done"
        )))
    };
    guard(&record)?;

    let action = request.field("action").unwrap_or_default();
    match action {
        "trigger" => {
            let force = false;
            let enqueued =
                schedules::trigger(store, &name, force, &request.caller().source(), &guard).await?;
            return Ok(redirect_to(&job_url(&record.schedule.queue, &enqueued.id)));
        }
        "pause" | "resume" => {
            schedules::set_paused(store, &name, action == "pause", &guard).await?
        }
        "remove" => {
            let retention = request.dashboard.api.retention.for_cancels();
            schedules::remove(store, &name, &request.caller().source(), retention, &guard).await?;
        }
        other => return Err(ApiError::bad_request(format!("unknown action {other:?}"))),
    }
    tracing::info!(
        token = %request.caller().name,
        schedule = %name,
        action,
        "a schedule was changed over HTTP"
    );

    let url = match request.uri.path() {
        "/schedule" if action == "remove" => link("/schedules", &[]),
        path => link(path, &request.query.pairs()),
    };
    Ok(redirect_to(&url))
}
