//! Routes of schedules.

use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::json::schedule_out::{self, ScheduleDetails, ScheduleOut, SchedulesOut};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::schedules::listed::Listed;
use hourhand_admin::operate::schedules::{self, ScheduleAnswer};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::follow_next;
use hourhand_handlers::schedule::{Origin, Record, Schedule};
use http::StatusCode;

use super::page::A_RUNNER;
use crate::api::access::tokens::Caller;
use crate::api::call::{Answer, Call};
use crate::api::{Problem, idempotency};

/// Schedules in order of name.
pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let limit = call.limit()?;
    let after = call.query.parsed::<Name>("cursor")?;
    let Listed {
        schedules,
        broken,
        now_ms,
    } = within(caller, Listed::all(&*call.store()?.store).await?);

    let mut remaining = schedules
        .iter()
        .filter(|(name, _)| after.as_ref().is_none_or(|after| name > after));
    let page: Vec<_> = remaining.by_ref().take(limit).collect();
    let cursor = match page.last() {
        Some((name, _)) if remaining.next().is_some() => Some(name.to_string()),
        _ => None,
    };
    let page = page.into_iter().cloned().collect();
    let page = follow_next(&*call.store()?.store, page, now_ms).await?;

    let to_json = |(name, record): &(Name, Record)| {
        let mut out = ScheduleOut::new(name, &hidden(record, caller), now_ms);
        if !caller.payloads {
            out.payload = None;
        }
        out
    };
    let out = SchedulesOut {
        items: page.iter().map(to_json).collect(),
        cursor,
        broken,
    };
    Answer::json(StatusCode::OK, &out)
}

pub(crate) async fn show(call: Call) -> Result<Answer, Problem> {
    let name: Name = call.named()?;
    let caller = call.caller()?;
    let listed = Listed::named(&*call.store()?.store, &name).await?;
    let listed = within(caller, listed);
    let record = hidden(listed.record(&name)?, caller);

    let mut details = ScheduleDetails::new(&name, &record, listed.now_ms);
    details.broken = listed.broken;
    if !caller.payloads {
        details = details.without_payload();
    }
    Answer::json(StatusCode::OK, &details)
}

pub(crate) async fn add(call: Call) -> Result<Answer, Problem> {
    let (name, mut input) = schedule_out::parse(&call.body).map_err(Problem::wrong)?;
    let payload = input.parts.entry("payload").or_default();
    let payload_warning = keep_shown_payload(&call, &name, payload).await?;
    let schedule = input
        .read(&name)
        .map_err(|error| Problem::wrong(error.to_string()))?;

    let caller = call.caller()?;
    let opened = call.store()?;
    let schedule = of_caller(caller, schedule)?;
    let guard = |existing: &Record| own(caller, &name)(existing).map_err(|_| taken(&name));
    let added = schedules::add(&*opened.store, &name, &schedule, &caller.source(), &guard).await?;

    let mut warnings = schedule.warnings(clock::wall_ms());
    warnings.extend(added.yielded);
    warnings.extend(payload_warning.map(str::to_owned));
    answer(&call, &name, added.result, warnings)
}

/// Gives a schedule the caller's batch scope.
///
/// # Errors
/// When it is outside the caller's bounds.
pub(crate) fn of_caller(caller: &Caller, schedule: Schedule) -> Result<Schedule, Problem> {
    caller.check(&schedule.queue, &schedule.kind)?;
    Ok(Schedule {
        scope: caller.batches(),
        ..schedule
    })
}

pub(crate) fn taken(name: &Name) -> ActionError {
    ActionError::conflict(format!("the name {name} is taken: choose another one"))
}

/// Keeps a schedule's payload when a client sends back what it has read: responses have the payload
/// as a string, but requests as JSON. Returns a warning for any other string that contains JSON.
async fn keep_shown_payload(
    call: &Call,
    name: &Name,
    payload: &mut String,
) -> Result<Option<&'static str>, Problem> {
    let Ok(text) = serde_json::from_str::<Option<String>>(payload) else {
        return Ok(None);
    };
    let text = text.unwrap_or_default();

    match schedules::find(&*call.store()?.store, name).await {
        Ok((existing, _))
            if reaches(call.caller()?, &existing) && existing.schedule.payload == text =>
        {
            *payload = text
        }
        Err(error) if error.code != ExitCode::NotFound => return Err(error.into()),
        _ if text.starts_with(['{', '[']) => {
            return Ok(Some(
                "payload is a JSON string, so the handler gets it in quotes: send text as payload_text",
            ));
        }
        _ => {}
    }
    Ok(None)
}

pub(crate) async fn remove(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    let source = call.caller()?.source();
    let retention = call.api.retention.finished;
    let guard = own(call.caller()?, &name);

    schedules::remove(&*call.store()?.store, &name, &source, retention, &guard).await?;
    changed(&call, &name, "removed")
}

pub(crate) async fn pause(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    let guard = own(call.caller()?, &name);
    schedules::pause(&*call.store()?.store, &name, true, &guard).await?;
    changed(&call, &name, "paused")
}

pub(crate) async fn resume(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    let guard = own(call.caller()?, &name);
    schedules::pause(&*call.store()?.store, &name, false, &guard).await?;
    changed(&call, &name, "resumed")
}

pub(crate) async fn trigger(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    let caller = call.caller()?;
    let force = call.query.parsed("force")?.unwrap_or(false);
    let opened = call.store()?;
    let guard = own(caller, &name);

    let enqueued =
        schedules::trigger(&*opened.store, &name, force, &caller.source(), &guard).await?;
    tracing::info!(
        token = %caller.name,
        schedule = %name,
        id = %enqueued.id,
        "a schedule was triggered over HTTP"
    );

    let answer = Answer::json(StatusCode::OK, &EnqueuedOut::from(&enqueued))?;
    Ok(idempotency::warned(&call.headers, answer))
}

fn changed(call: &Call, name: &Name, result: &'static str) -> Result<Answer, Problem> {
    answer(call, name, result, Vec::new())
}

fn answer(
    call: &Call,
    name: &Name,
    result: &'static str,
    warnings: Vec<String>,
) -> Result<Answer, Problem> {
    tracing::info!(
        token = %call.caller()?.name,
        schedule = %name,
        result,
        "a schedule was changed over HTTP"
    );

    let out = ScheduleAnswer {
        name: name.as_str(),
        result,
        warnings,
    };
    Answer::json(StatusCode::OK, &out)
}

/// The name in the path, if the caller may see its schedule.
async fn found(call: &Call) -> Result<Name, Problem> {
    let name: Name = call.named()?;
    let (record, _) = schedules::find(&*call.store()?.store, &name).await?;
    own(call.caller()?, &name)(&record)?;
    Ok(name)
}

/// Keeps the schedules that the caller may see. A bound caller sees no errors of runners' files.
pub(crate) fn within(caller: &Caller, mut listed: Listed) -> Listed {
    if caller.is_bound() {
        let Listed {
            schedules, broken, ..
        } = &mut listed;
        schedules.retain(|(_, record)| reaches(caller, record));
        broken.retain(|entry| {
            entry.runner.is_none()
                && schedules
                    .iter()
                    .any(|(name, _)| name.as_str() == entry.name)
        });
    }
    listed
}

fn reaches(caller: &Caller, record: &Record) -> bool {
    caller.reaches(&record.schedule.queue, &record.schedule.kind)
}

/// The guard for a caller. A schedule outside its bounds looks as if it did not exist.
pub(crate) fn own(
    caller: &Caller,
    name: &Name,
) -> impl Fn(&Record) -> Result<(), ActionError> + Sync {
    move |record| {
        if reaches(caller, record) {
            Ok(())
        } else {
            Err(schedules::unknown(name))
        }
    }
}

/// The record without the name of a runner, if the caller is bound.
fn hidden(record: &Record, caller: &Caller) -> Record {
    let mut record = record.clone();
    if caller.is_bound()
        && let Origin::Declared(declared) = &mut record.origin
    {
        A_RUNNER.clone_into(&mut declared.runner);
    }
    record
}
