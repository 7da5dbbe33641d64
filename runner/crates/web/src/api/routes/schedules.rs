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
    let (caller, limit) = (call.caller()?, call.limit()?);
    let after = call.query.parsed::<Name>("cursor")?;
    let Listed {
        schedules,
        broken,
        now_ms,
    } = within(caller, Listed::all(&*call.store()?.store).await?);
    let mut wanted = schedules
        .iter()
        .filter(|(name, _)| after.as_ref().is_none_or(|after| name > after));
    let page: Vec<_> = wanted.by_ref().take(limit).collect();
    let cursor = page
        .last()
        .filter(|_| wanted.next().is_some())
        .map(|(name, _)| name.to_string());
    let page = follow_next(
        &*call.store()?.store,
        page.into_iter().cloned().collect(),
        now_ms,
    )
    .await?;
    let shown = |(name, record): &(Name, Record)| {
        let mut out = ScheduleOut::new(name, &hidden(record, caller), now_ms);
        out.payload = out.payload.filter(|_| caller.payloads);
        out
    };
    Answer::json(
        StatusCode::OK,
        &SchedulesOut {
            items: page.iter().map(shown).collect(),
            cursor,
            broken,
        },
    )
}

pub(crate) async fn show(call: Call) -> Result<Answer, Problem> {
    let name: Name = call.named()?;
    let listed = within(
        call.caller()?,
        Listed::named(&*call.store()?.store, &name).await?,
    );
    let mut details = ScheduleDetails::new(
        &name,
        &hidden(listed.record(&name)?, call.caller()?),
        listed.now_ms,
    );
    details.broken = listed.broken;
    Answer::json(
        StatusCode::OK,
        &if call.caller()?.payloads {
            details
        } else {
            details.without_payload()
        },
    )
}

pub(crate) async fn add(call: Call) -> Result<Answer, Problem> {
    let (name, mut wanted) = schedule_out::parse(&call.body).map_err(Problem::wrong)?;
    let quoted =
        keep_shown_payload(&call, &name, wanted.parts.entry("payload").or_default()).await?;
    let schedule = wanted
        .read(&name)
        .map_err(|wrong| Problem::wrong(wrong.to_string()))?;
    let (caller, opened) = (call.caller()?, call.store()?);
    let schedule = of_caller(caller, schedule)?;
    let guard = |known: &Record| own(caller, &name)(known).map_err(|_| taken(&name));
    let added = schedules::add(&*opened.store, &name, &schedule, &caller.source(), &guard).await?;
    let mut warnings = schedule.warnings(clock::wall_ms());
    warnings.extend(added.yielded);
    warnings.extend(quoted.map(str::to_owned));
    answer(&call, &name, added.result, warnings)
}

/// The schedule as the caller's.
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

/// Answers have the payload as text, and requests as JSON. A payload that comes back as the answer had it stays as it is.
/// Returns a warning for another text with JSON in it.
async fn keep_shown_payload(
    call: &Call,
    name: &Name,
    payload: &mut String,
) -> Result<Option<&'static str>, Problem> {
    let shown = serde_json::from_str::<Option<String>>(payload).ok();
    let Some(text) = shown.map(Option::unwrap_or_default) else {
        return Ok(None);
    };
    match schedules::find(&*call.store()?.store, name).await {
        Ok((known, _)) if reaches(call.caller()?, &known) && known.schedule.payload == text => {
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
    let (by, retention) = (call.caller()?.source(), call.api.retention.finished);
    schedules::remove(
        &*call.store()?.store,
        &name,
        &by,
        retention,
        &own(call.caller()?, &name),
    )
    .await?;
    changed(&call, &name, "removed")
}

pub(crate) async fn pause(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    schedules::pause(
        &*call.store()?.store,
        &name,
        true,
        &own(call.caller()?, &name),
    )
    .await?;
    changed(&call, &name, "paused")
}

pub(crate) async fn resume(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    schedules::pause(
        &*call.store()?.store,
        &name,
        false,
        &own(call.caller()?, &name),
    )
    .await?;
    changed(&call, &name, "resumed")
}

pub(crate) async fn trigger(call: Call) -> Result<Answer, Problem> {
    let name = found(&call).await?;
    let (caller, force) = (call.caller()?, call.query.parsed("force")?.unwrap_or(false));
    let enqueued = schedules::trigger(
        &*call.store()?.store,
        &name,
        force,
        &caller.source(),
        &own(caller, &name),
    )
    .await?;
    tracing::info!(token = %caller.name, schedule = %name, id = %enqueued.id, "a schedule was triggered over HTTP");
    Ok(idempotency::warned(
        &call.headers,
        Answer::json(StatusCode::OK, &EnqueuedOut::from(&enqueued))?,
    ))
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
    tracing::info!(token = %call.caller()?.name, schedule = %name, result, "a schedule was changed over HTTP");
    Answer::json(
        StatusCode::OK,
        &ScheduleAnswer {
            name: name.as_str(),
            result,
            warnings,
        },
    )
}

/// The name in the path, if the caller may see its schedule.
async fn found(call: &Call) -> Result<Name, Problem> {
    let name: Name = call.named()?;
    let (record, _) = schedules::find(&*call.store()?.store, &name).await?;
    own(call.caller()?, &name)(&record)?;
    Ok(name)
}

/// What the caller may see. A bound caller sees nothing of the runners' files.
pub(crate) fn within(caller: &Caller, mut listed: Listed) -> Listed {
    if caller.queues.is_some() {
        let Listed {
            schedules, broken, ..
        } = &mut listed;
        schedules.retain(|(_, record)| reaches(caller, record));
        broken.retain(|it| {
            it.runner.is_none() && schedules.iter().any(|(name, _)| name.as_str() == it.name)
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
    if let (Origin::Declared(declared), Some(_)) = (&mut record.origin, &caller.queues) {
        A_RUNNER.clone_into(&mut declared.runner);
    }
    record
}
