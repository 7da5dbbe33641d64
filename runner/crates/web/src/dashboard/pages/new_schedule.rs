//! The form that adds a schedule. It shows when the schedule would fire before it adds it, and
//! never replaces one.

use hourhand_admin::json::schedule_out::upcoming_slots;
use hourhand_admin::operate::exit::ExitCode;
use hourhand_admin::operate::schedules;
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_handlers::schedule::{
    Schedule, ScheduleRecord, SpentSchedulePeriods, UnparsedSchedule,
};
use hourhand_store::Store;
use maud::{Html, html};

use super::schedule::{next_times_list, render_warnings};
use super::schedules::{describe_times, schedule_fingerprint};
use crate::api::RouteResult;
use crate::api::access::tokens::TokenRole;
use crate::api::call::BufferedHttpResponse;
use crate::api::routes::schedules::{name_taken_error, scope_to_caller};
use crate::dashboard::address::redirect_to;
use crate::dashboard::parts::fields::{self, FormError, FormFieldRenderer, trimmed_field};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::text::link;
use crate::dashboard::request::DashboardRequest;

const PREVIEWED_TIMES: usize = 5;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    request.caller().check_role(TokenRole::Admin)?;
    Ok(render_form(&request, None, None).await)
}

async fn render_form(
    request: &DashboardRequest,
    form_error: Option<FormError>,
    preview: Option<Html>,
) -> BufferedHttpResponse {
    let fields = FormFieldRenderer::new(request, form_error);
    let kind = fields.kind_input("Empty: the name of the schedule.").await;

    let content = html! {
        h1 { "New schedule" }
        form.fields method="post" action=(link("/new-schedule", &[])) {
            (request.csrf_input())
            (fields.form_error())
            // Enter presses the first button of a form.
            button.sr tabindex="-1" aria-hidden="true" {}
            @if let Some(preview) = &preview { (preview) }
            div.whole { (fields.input("name", "Name", "Such as nightly-report.")) }
            (fields.input(
                "cron",
                "When",
                "Such as 30 2 * * *, @every 10m, or one time: 2030-12-31 18:00.",
            ))
            (fields.input(
                "tz",
                "Time zone",
                "Of “When” and “Until”, such as Europe/Berlin. Empty: UTC.",
            ))
            (kind)
            (fields.input("queue", "Queue", "Empty: the name of the kind."))
            (fields.payload_input())
            (fields.select(
                "missed",
                "Missed times",
                &["once", "skip", "all"],
                "After a time without runners: run the last, none or all.",
            ))
            (fields.select(
                "overlap",
                "Overlap",
                &["allow", "skip"],
                "While the job before has not ended: run both, or leave the new one out.",
            ))
            (fields.input(
                "jitter",
                "Jitter",
                "Start up to so much later, such as 30s. Empty: on time.",
            ))
            (fields.input(
                "until",
                "Until",
                "The last day or time, such as 2030-12-31. Empty: no end.",
            ))
            (fields.input(
                "deadline",
                "Deadline",
                "How late an attempt may start, such as 10m. Empty: any time.",
            ))
            (fields.select(
                "priority",
                "Priority",
                &["normal", "high", "low"],
                "Jobs with a higher priority start first.",
            ))
            p.whole {
                button.main[preview.is_none()] {
                    @if preview.is_some() { "Preview again" } @else { "Preview" }
                }
            }
        }
    };

    let page = PageLayout::new("New schedule", "/schedules").render(request, &content);
    fields.with_error_status(page)
}

pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    match preview_or_add(&request).await {
        Ok(answer) => Ok(answer),
        Err(form_error) => Ok(render_form(&request, Some(form_error), None).await),
    }
}

/// Adds the schedule if the user has confirmed exactly this one. Otherwise shows its preview.
async fn preview_or_add(request: &DashboardRequest) -> Result<BufferedHttpResponse, FormError> {
    let (name, schedule) = schedule_from_form(request)?;
    let backend = request.store()?;
    let now_ms = clock::wall_ms();

    let times = schedule
        .times()
        .map_err(|error| FormError::invalid_input("cron", error))?;
    let field_at_fault = if schedule.until_ms.is_some() && times.slot_after(now_ms).is_some() {
        "until"
    } else {
        "cron"
    };
    schedule
        .first_slot_ms(&times, now_ms)
        .map_err(|error| FormError::invalid_input(field_at_fault, error))?;

    let fingerprint = schedule_fingerprint(&name, &schedule);
    let is_add = request.field("action") == Some("add");
    if is_add && request.has_fingerprint(&fingerprint) {
        let aliases = backend.client.aliases().await?;
        let mut schedule = schedule;
        schedule.use_stored_names(&aliases);
        add_without_replacing(request, &*backend.store, &name, &schedule).await?;
        return Ok(redirect_to(&link("/schedule", &[("name", name.as_str())])));
    }

    let stored = backend
        .store
        .schedules_named(std::slice::from_ref(&name))
        .await?;
    let is_name_free = stored
        .iter()
        .all(|stored| ScheduleRecord::from_stored(stored).is_ok_and(|record| record.is_removed()));
    if !is_name_free {
        return Err(FormError::in_field("name", name_taken_error(&name)));
    }

    let warnings = render_warnings(request, &schedule, now_ms).await;
    let preview = html! {
        section.preview.whole #preview {
            @if is_add {
                p.said role="status" {
                    "The form has changed since the preview, so nothing was added yet."
                }
            }
            h2 { (name) " would fire " (describe_times(&times)) " (" (times.zone()) ")" }
            p {
                "Each time it enqueues a job of the kind "
                b { (schedule.kind) }
                " in the queue "
                b { (schedule.queue) } "."
            }
            (next_times_list(&upcoming_slots(&times, now_ms, PREVIEWED_TIMES, schedule.until_ms, &SpentSchedulePeriods::default())))
            (warnings)
            (fingerprint.hidden_input())
            p { button.main name="action" value="add" { "Add this schedule" } }
        }
    };
    Ok(render_form(request, None, Some(preview)).await)
}

async fn add_without_replacing(
    request: &DashboardRequest,
    store: &dyn Store,
    name: &Name,
    schedule: &Schedule,
) -> Result<(), FormError> {
    let guard = |_: &ScheduleRecord| Err(name_taken_error(name));
    let added = schedules::add(store, name, schedule, &request.caller().source(), &guard).await;
    let result = match added {
        Err(error) if error.code == ExitCode::Conflict => {
            return Err(FormError::in_field("name", error));
        }
        added => added?.result.as_str(),
    };
    tracing::info!(
        token = %request.caller().name,
        schedule = %name,
        result,
        "a schedule was changed over HTTP"
    );
    Ok(())
}

fn schedule_from_form(request: &DashboardRequest) -> Result<(Name, Schedule), FormError> {
    let name = Name::new(trimmed_field(request, "name").unwrap_or_default())
        .map_err(|error| FormError::invalid_input("name", error))?;

    let mut input = UnparsedSchedule::from_parts(
        UnparsedSchedule::KEYS.map(|key| (key, trimmed_field(request, key).map(str::to_owned))),
    );
    input.parts.insert("payload", fields::read_payload(request));
    let schedule = input
        .parse(&name)
        .map_err(|error| FormError::invalid_input(error.key, error.message))?;

    fields::check_bounds(request, &schedule.queue, &schedule.kind)?;
    Ok((name, scope_to_caller(request.caller(), schedule)?))
}
