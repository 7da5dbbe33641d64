//! The form that adds a schedule. It shows when the schedule would fire before it adds it, and
//! never replaces one.

use hourhand_admin::json::schedule_out::slots;
use hourhand_admin::operate::exit::ExitCode;
use hourhand_admin::operate::schedules;
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_handlers::schedule::{Origin, Record, Schedule, Spent, Wanted};
use hourhand_store::Store;
use maud::{Markup, html};

use super::schedule::{next_times, warnings};
use super::schedules::{in_words, mark};
use crate::api::Problem;
use crate::api::access::tokens::Role;
use crate::api::call::Answer;
use crate::api::routes::schedules::{of_caller, taken};
use crate::dashboard::address::lead_to;
use crate::dashboard::parts::fields::{self, Fields, Wrong, typed};
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::text::link;
use crate::dashboard::visit::Visit;

const NEXT: usize = 5;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    visit.caller().check_role(Role::Admin)?;
    Ok(page(&visit, None, None).await)
}

async fn page(visit: &Visit, form_error: Option<Wrong>, preview: Option<Markup>) -> Answer {
    let fields = Fields::new(visit, form_error);
    let kind = fields.kind("Empty: the name of the schedule.").await;

    let content = html! {
        h1 { "New schedule" }
        form.fields method="post" action=(link("/new-schedule", &[])) {
            (visit.form_key())
            (fields.error())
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
            (fields.payload())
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

    let page = Frame::new("New schedule", "/schedules").around(visit, &content);
    fields.answer(page)
}

pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    match preview_or_add(&visit).await {
        Ok(answer) => Ok(answer),
        Err(form_error) => Ok(page(&visit, Some(form_error), None).await),
    }
}

/// Adds the schedule if the user has confirmed exactly this one. Otherwise shows its preview.
async fn preview_or_add(visit: &Visit) -> Result<Answer, Wrong> {
    let (name, schedule) = read(visit)?;
    let opened = visit.store()?;
    let now_ms = clock::wall_ms();

    let times = schedule
        .times()
        .map_err(|error| Wrong::input("cron", error))?;
    let field_at_fault = if schedule.until_ms.is_some() && times.after(now_ms).is_some() {
        "until"
    } else {
        "cron"
    };
    schedule
        .first_ms(&times, now_ms)
        .map_err(|error| Wrong::input(field_at_fault, error))?;

    let fingerprint = mark(&name, &schedule);
    let is_add = visit.field("action") == Some("add");
    if is_add && visit.has_seen(&fingerprint) {
        add_without_replacing(visit, &*opened.store, &name, &schedule).await?;
        return Ok(lead_to(&link("/schedule", &[("name", name.as_str())])));
    }

    let stored = opened
        .store
        .schedules_named(std::slice::from_ref(&name))
        .await?;
    let is_name_free = stored
        .iter()
        .all(|stored| Record::read(stored).is_ok_and(|record| record.is_removed()));
    if !is_name_free {
        return Err(Wrong::of("name", taken(&name)));
    }

    let warnings = warnings(visit, &schedule, now_ms).await;
    let preview = html! {
        section.preview.whole #preview {
            @if is_add {
                p.said role="status" {
                    "The form has changed since the preview, so nothing was added yet."
                }
            }
            h2 { (name) " would fire " (in_words(&times)) " (" (times.zone()) ")" }
            p {
                "Each time it enqueues a job of the kind "
                b { (schedule.kind) }
                " in the queue "
                b { (schedule.queue) } "."
            }
            (next_times(&slots(&times, now_ms, NEXT, schedule.until_ms, &Spent::default())))
            (warnings)
            (fingerprint.field())
            p { button.main name="action" value="add" { "Add this schedule" } }
        }
    };
    Ok(page(visit, None, Some(preview)).await)
}

async fn add_without_replacing(
    visit: &Visit,
    store: &dyn Store,
    name: &Name,
    schedule: &Schedule,
) -> Result<(), Wrong> {
    let guard = |existing: &Record| {
        // A form that is sent twice finds its own schedule.
        let is_repeat =
            existing.schedule == *schedule && matches!(existing.origin, Origin::Added { .. });
        if is_repeat { Ok(()) } else { Err(taken(name)) }
    };

    let added = schedules::add(store, name, schedule, &visit.caller().source(), &guard).await;
    let result = match added {
        Err(error) if error.code == ExitCode::Conflict => return Err(Wrong::of("name", error)),
        added => added?.result,
    };
    tracing::info!(
        token = %visit.caller().name,
        schedule = %name,
        result,
        "a schedule was changed over HTTP"
    );
    Ok(())
}

fn read(visit: &Visit) -> Result<(Name, Schedule), Wrong> {
    let name = Name::new(typed(visit, "name").unwrap_or_default())
        .map_err(|error| Wrong::input("name", error))?;

    let mut input = Wanted::of(Wanted::KEYS.map(|key| (key, typed(visit, key).map(str::to_owned))));
    input.parts.insert("payload", fields::payload(visit));
    let schedule = input
        .read(&name)
        .map_err(|error| Wrong::input(error.key, error.message))?;

    fields::check_bounds(visit, &schedule.queue, &schedule.kind)?;
    Ok((name, of_caller(visit.caller(), schedule)?))
}
