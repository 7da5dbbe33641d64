//! One schedule: its settings, its next times and its last runs.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use hourhand_admin::json::job_out::duration_us;
use hourhand_admin::json::schedule_out::{ScheduleDetailsOut, ScheduleFireTimeOut};
use hourhand_admin::operate::schedules::listed::ValidAndBrokenSchedules;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_handlers::schedule::{
    MISSED_REASON, MissedSlotPolicy, OverlapPolicy, Schedule, ScheduleRecord, ScheduleTimes,
    slot_id,
};
use hourhand_util::document::format_duration_ms;
use maud::{Html, html};

use super::jobs::job_state_badge;
use super::schedules::{
    self, action_form, broken_list, describe_times, last_run_label, next_run_label, origin_label,
};
use crate::api::routes::page::{check_job_visible, redact_job};
use crate::api::routes::schedules::visible_schedules;
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::text_box;
use crate::dashboard::parts::text::{format_micros, job_url, last_error, link};
use crate::dashboard::request::DashboardRequest;

/// How many past times the page looks up.
const PAST_RUNS_SHOWN: usize = 10;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    let Some(name) = request.query.parsed::<Name>("name")? else {
        return schedules::show(request).await;
    };
    let listed = ValidAndBrokenSchedules::read_named(&*request.store()?.store, &name).await?;
    let listed = visible_schedules(request.caller(), listed);
    let layout = PageLayout::new(name.as_str(), "/schedules");

    let is_broken = listed
        .broken
        .iter()
        .any(|broken| broken.name == name.as_str());
    if listed.schedules.is_empty() && is_broken {
        let content = html! { h1 { (name) } (broken_list(&listed.broken)) };
        return Ok(layout.render(&request, &content));
    }

    let record = listed.record(&name)?;
    let now_ms = listed.now_ms;
    let schedule = &record.schedule;
    let times = schedule.times().ok();
    let runs = match &times {
        Some(times) => last_runs_section(&request, &name, record, times, now_ms).await?,
        None => Html::default(),
    };
    let warnings = render_warnings(&request, schedule, now_ms).await;
    let coming = ScheduleDetailsOut::new(&name, record, now_ms).next;

    let content = html! {
        div.job {
            div {
                h1 { span.dim { "Schedule" } " " (name) }
                @if let Some(times) = &times {
                    p { "Fires " (describe_times(times)) " (" (schedule.tz) ")." }
                }
                (warnings)
            }
            @if request.may_change() {
                (action_form(&request, &link("/schedule", &[("name", name.as_str())]), &name, record))
            }
        }
        (broken_list(&listed.broken))
        div.pair {
            div { (runs) }
            div {
                section #next {
                    h2 { "Next times" }
                    @if coming.is_empty() {
                        p { (next_run_label(record, times.as_ref(), now_ms)) }
                    } @else {
                        (next_times_list(&coming))
                    }
                }
                (settings_section(record, times.as_ref()))
                @if request.caller().may_read_payloads && !schedule.payload.is_empty() {
                    section {
                        h2 { "Payload" }
                        (text_box("Payload", &schedule.payload))
                    }
                }
            }
        }
    };
    Ok(layout.render(&request, &content))
}

/// Times as clocks show them in the zone of their schedule.
pub(super) fn next_times_list(slots: &[ScheduleFireTimeOut]) -> Html {
    html! { ol { @for slot in slots { li { (slot.local) } } } }
}

/// The warnings of `cron add`.
pub(super) async fn render_warnings(
    request: &DashboardRequest,
    schedule: &Schedule,
    now_ms: u64,
) -> Html {
    let mut warnings = schedule.warnings(now_ms);
    warnings.extend(reasons_jobs_would_wait(request, &schedule.kind, &schedule.queue).await);
    html! { @for warning in warnings { p.late { "Warning: " (warning) "." } } }
}

/// Why jobs of this kind and queue would not start.
pub(super) async fn reasons_jobs_would_wait(
    request: &DashboardRequest,
    kind: &Name,
    queue: &Name,
) -> Vec<String> {
    let Ok(backend) = request.store() else {
        return Vec::new();
    };
    let Ok(snapshot) = backend.stats_cache.look().await else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    let is_paused = snapshot
        .counts
        .queues
        .iter()
        .any(|counts| counts.queue == *queue && counts.paused);
    if is_paused {
        warnings.push(format!("queue {queue} is paused, so its jobs wait"));
    }
    if !request.caller().is_bound()
        && !is_lane_served(kind, queue, &snapshot.sessions, snapshot.counts.now_ms)
    {
        warnings.push(format!(
            "no live runner serves kind {kind} in queue {queue}"
        ));
    }
    warnings
}

fn settings_section(record: &ScheduleRecord, times: Option<&ScheduleTimes>) -> Html {
    let schedule = &record.schedule;
    let missed = match schedule.missed {
        MissedSlotPolicy::Skip => "none of them runs",
        MissedSlotPolicy::Once => "the last one runs",
        MissedSlotPolicy::All => "all run",
    };
    let overlap = match schedule.overlap {
        OverlapPolicy::Allow => "jobs may run at the same time",
        OverlapPolicy::Skip => "a time is left out while the job before has not ended",
    };

    html! {
        section #settings {
            h2 { "Settings" }
            dl.facts {
                dt { "When" } dd { code { (schedule.cron) } " " (schedule.tz) }
                dt { "Kind" }
                dd {
                    a href=(link("/jobs", &[("kind", schedule.kind.as_str())])) { (schedule.kind) }
                }
                dt { "Queue" }
                dd {
                    a href=(link("/jobs", &[("queue", schedule.queue.as_str())])) {
                        (schedule.queue)
                    }
                }
                dt { "Missed times" } dd { (schedule.missed.as_str()) ": " span.dim { (missed) } }
                dt { "Overlap" } dd { (schedule.overlap.as_str()) ": " span.dim { (overlap) } }
                @if schedule.jitter_ms > 0 {
                    dt { "Jitter" } dd { (format_duration_ms(schedule.jitter_ms)) }
                }
                @if let Some((ms, times)) = schedule.until_ms.zip(times) {
                    dt { "Until" } dd { (times.format_local(ms)) }
                }
                @if let Some(job) = schedule.job.describe() { dt { "Jobs" } dd { (job) } }
                dt { "From" } dd { (origin_label(record)) }
            }
        }
    }
}

/// The latest times of a schedule that may have a job, in milliseconds since 1970.
fn past_slots(record: &ScheduleRecord, times: &ScheduleTimes, now_ms: u64) -> BTreeSet<u64> {
    // The store has no job for a time that passed during a pause, or after the end.
    let until_ms = record.schedule.until_ms.unwrap_or(u64::MAX);
    let end_ms = now_ms.min(record.settled_ms).min(until_ms);
    let newest_first = std::iter::successors(times.slot_at_or_before(end_ms), |slot| {
        times.slot_at_or_before(slot.checked_sub(1)?)
    });

    let mut slots: BTreeSet<u64> = newest_first.take(PAST_RUNS_SHOWN).collect();
    slots.extend(record.last.as_ref().map(|last| last.slot_ms));
    slots.extend(record.unfinished_slot_ms());
    slots
}

/// The jobs of the last times, newest first. Their ids follow from the times, so no list is
/// searched.
async fn last_runs_section(
    request: &DashboardRequest,
    name: &Name,
    record: &ScheduleRecord,
    times: &ScheduleTimes,
    now_ms: u64,
) -> Result<Html, ApiError> {
    let backend = request.store()?;
    let Schedule { queue, kind, .. } = &record.schedule;
    let ids: Vec<_> = past_slots(record, times, now_ms)
        .into_iter()
        .rev()
        .filter_map(|slot| Some((slot, slot_id(name, slot)?)))
        .collect();
    let found = try_join_all(
        ids.iter()
            .map(|(_, id)| backend.store.find(Some(queue), id)),
    )
    .await?;

    let mut rows = Vec::new();
    for ((slot, _), mut views) in ids.iter().zip(found) {
        let time = times.format_local(*slot);
        if let Some(mut view) = views.pop()
            && check_job_visible(&view, request.caller()).is_ok()
        {
            redact_job(&mut view, request.caller());
            rows.push(run_row(request, &time, &view));
        } else if record.spent.was_missed(*slot, record.looked_ms) {
            rows.push(html! { tr { td.when { (time) } td.late { "missed" } td {} td.long { (MISSED_REASON) } } });
        }
    }

    let all_jobs_url = link(
        "/jobs",
        &[("queue", queue.as_str()), ("kind", kind.as_str())],
    );
    Ok(html! {
        section #runs {
            h2 { "Last runs" }
            @if rows.is_empty() || record.count_skipped_slots(name, times, now_ms) > 0 {
                p { (last_run_label(name, record, Some(times), now_ms)) }
            }
            @if !rows.is_empty() {
                table.cards {
                    thead {
                        tr {
                            th { "Time" }
                            th { "State" }
                            th.n { "Ran" }
                            th { "Error" }
                        }
                    }
                    tbody { @for row in rows { (row) } }
                }
            }
            p.dim.more {
                "Older runs and those of “Run now” are among "
                a href=(all_jobs_url) { "the jobs of its kind" } "."
            }
        }
    })
}

fn run_row(request: &DashboardRequest, time: &str, view: &JobView) -> Html {
    html! {
        tr {
            td.when { a href=(job_url(&view.job.queue, &view.job.id)) { (time) } }
            td { (job_state_badge(view)) }
            td.n { @if let Some(us) = duration_us(view) { (format_micros(us)) } }
            td.long { @if let Some(error) = last_error(view, request.caller()) {
                    (error)
                } @else if view.state == JobState::Cancelled
                    && let Some(by) = view.history.last().and_then(|event| event.message.as_ref())
                {
                    (by)
                } }
        }
    }
}
