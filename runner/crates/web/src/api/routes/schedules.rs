//! Routes of schedules.

use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::json::schedule_out::{self, ScheduleDetailsOut, ScheduleOut, SchedulePageOut};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::schedules::listed::ValidAndBrokenSchedules;
use hourhand_admin::operate::schedules::{self, ScheduleChangeOut};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::refresh_next_times;
use hourhand_handlers::schedule::{Schedule, ScheduleOrigin, ScheduleRecord};
use http::StatusCode;

use super::page::REDACTED_RUNNER;
use crate::api::access::tokens::ApiCaller;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult, idempotency};

/// Schedules in order of name.
pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    let caller = call.caller()?;
    let limit = call.page_limit()?;
    let after = call.query.parsed::<Name>("cursor")?;
    let ValidAndBrokenSchedules {
        schedules,
        broken,
        now_ms,
    } = visible_schedules(
        caller,
        ValidAndBrokenSchedules::read_all(&*call.store()?.store).await?,
    );

    let mut remaining = schedules
        .iter()
        .filter(|(name, _)| after.as_ref().is_none_or(|after| name > after));
    let page: Vec<_> = remaining.by_ref().take(limit).collect();
    let cursor = match page.last() {
        Some((name, _)) if remaining.next().is_some() => Some(name.to_string()),
        _ => None,
    };
    let page = page.into_iter().cloned().collect();
    let page = refresh_next_times(&*call.store()?.store, page, now_ms).await?;

    let to_json = |(name, record): &(Name, ScheduleRecord)| {
        let mut out = ScheduleOut::new(name, &redacted_record(record, caller), now_ms);
        if !caller.may_read_payloads {
            out.payload = None;
        }
        out
    };
    let out = SchedulePageOut {
        items: page.iter().map(to_json).collect(),
        cursor,
        broken,
    };
    BufferedHttpResponse::json(StatusCode::OK, &out)
}

pub(crate) async fn show(call: AuthorizedApiRequest) -> RouteResult {
    let name: Name = call.parse_path_param()?;
    let caller = call.caller()?;
    let listed = ValidAndBrokenSchedules::read_named(&*call.store()?.store, &name).await?;
    let listed = visible_schedules(caller, listed);
    let record = redacted_record(listed.record(&name)?, caller);

    let mut details = ScheduleDetailsOut::new(&name, &record, listed.now_ms);
    details.broken = listed.broken;
    if !caller.may_read_payloads {
        details = details.without_payload();
    }
    BufferedHttpResponse::json(StatusCode::OK, &details)
}

pub(crate) async fn add(call: AuthorizedApiRequest) -> RouteResult {
    let (name, mut input) =
        schedule_out::parse_schedule_request(&call.body).map_err(ApiError::bad_request)?;
    let payload = input.parts.entry("payload").or_default();
    let payload_warning = unquote_unchanged_payload(&call, &name, payload).await?;
    let mut schedule = input.parse(&name).map_err(ApiError::bad_request)?;

    let caller = call.caller()?;
    let backend = call.store()?;
    schedule.use_stored_names(&backend.client.aliases().await?);
    let schedule = scope_to_caller(caller, schedule)?;
    let guard = |existing: &ScheduleRecord| {
        bounds_guard(caller, &name)(existing).map_err(|_| name_taken_error(&name))
    };
    let added = schedules::add(&*backend.store, &name, &schedule, &caller.source(), &guard).await?;

    let mut warnings = schedule.warnings(clock::wall_ms());
    warnings.extend(added.takeover_warning);
    warnings.extend(payload_warning.map(str::to_owned));
    log_and_answer(&call, &name, added.result.as_str(), warnings)
}

/// Gives a schedule the caller's batch scope.
///
/// # Errors
/// When it is outside the caller's bounds.
pub(crate) fn scope_to_caller(
    caller: &ApiCaller,
    schedule: Schedule,
) -> Result<Schedule, ApiError> {
    caller.check_bounds(&schedule.queue, &schedule.kind)?;
    Ok(Schedule {
        scope: caller.batch_scope(),
        ..schedule
    })
}

pub(crate) fn name_taken_error(name: &Name) -> ActionError {
    ActionError::conflict(format!("the name {name} is taken: choose another one"))
}

/// Keeps a schedule's payload when a client sends back what it has read: responses have the payload
/// as a string, but requests as JSON. Returns a warning for any other string that contains JSON.
async fn unquote_unchanged_payload(
    call: &AuthorizedApiRequest,
    name: &Name,
    payload: &mut String,
) -> Result<Option<&'static str>, ApiError> {
    let Ok(text) = serde_json::from_str::<Option<String>>(payload) else {
        return Ok(None);
    };
    let text = text.unwrap_or_default();

    match schedules::find(&*call.store()?.store, name).await {
        Ok((existing, _))
            if may_access(call.caller()?, &existing) && existing.schedule.payload == text =>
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

pub(crate) async fn remove(call: AuthorizedApiRequest) -> RouteResult {
    let name = requested_schedule(&call).await?;
    let source = call.caller()?.source();
    let retention = call.api.retention.for_cancels();
    let guard = bounds_guard(call.caller()?, &name);

    schedules::remove(&*call.store()?.store, &name, &source, retention, &guard).await?;
    log_and_answer(&call, &name, "removed", Vec::new())
}

pub(crate) async fn pause(call: AuthorizedApiRequest) -> RouteResult {
    let name = requested_schedule(&call).await?;
    let guard = bounds_guard(call.caller()?, &name);
    schedules::set_paused(&*call.store()?.store, &name, true, &guard).await?;
    log_and_answer(&call, &name, "paused", Vec::new())
}

pub(crate) async fn resume(call: AuthorizedApiRequest) -> RouteResult {
    let name = requested_schedule(&call).await?;
    let guard = bounds_guard(call.caller()?, &name);
    schedules::set_paused(&*call.store()?.store, &name, false, &guard).await?;
    log_and_answer(&call, &name, "resumed", Vec::new())
}

pub(crate) async fn trigger(call: AuthorizedApiRequest) -> RouteResult {
    let name = requested_schedule(&call).await?;
    let caller = call.caller()?;
    let force = call.query.parsed("force")?.unwrap_or(false);
    let backend = call.store()?;
    let guard = bounds_guard(caller, &name);

    let enqueued =
        schedules::trigger(&*backend.store, &name, force, &caller.source(), &guard).await?;
    tracing::info!(
        token = %caller.name,
        schedule = %name,
        id = %enqueued.id,
        "a schedule was triggered over HTTP"
    );

    let answer = BufferedHttpResponse::json(StatusCode::OK, &EnqueuedOut::from(&enqueued))?;
    Ok(idempotency::warn_if_key_is_ineffective(
        &call.headers,
        answer,
    ))
}

fn log_and_answer(
    call: &AuthorizedApiRequest,
    name: &Name,
    result: &'static str,
    warnings: Vec<String>,
) -> RouteResult {
    tracing::info!(
        token = %call.caller()?.name,
        schedule = %name,
        result,
        "a schedule was changed over HTTP"
    );

    let out = ScheduleChangeOut {
        name: name.as_str(),
        result,
        warnings,
    };
    BufferedHttpResponse::json(StatusCode::OK, &out)
}

/// The name in the path, if the caller may see its schedule.
async fn requested_schedule(call: &AuthorizedApiRequest) -> Result<Name, ApiError> {
    let name: Name = call.parse_path_param()?;
    let (record, _) = schedules::find(&*call.store()?.store, &name).await?;
    bounds_guard(call.caller()?, &name)(&record)?;
    Ok(name)
}

/// Keeps the schedules that the caller may see. A bound caller sees no errors of runners' files.
pub(crate) fn visible_schedules(
    caller: &ApiCaller,
    mut listed: ValidAndBrokenSchedules,
) -> ValidAndBrokenSchedules {
    if caller.is_bound() {
        let ValidAndBrokenSchedules {
            schedules, broken, ..
        } = &mut listed;
        schedules.retain(|(_, record)| may_access(caller, record));
        broken.retain(|entry| {
            entry.runner.is_none()
                && schedules
                    .iter()
                    .any(|(name, _)| name.as_str() == entry.name)
        });
    }
    listed
}

fn may_access(caller: &ApiCaller, record: &ScheduleRecord) -> bool {
    caller.may_access(&record.schedule.queue, &record.schedule.kind)
}

/// The guard for a caller. A schedule outside its bounds looks as if it did not exist.
pub(crate) fn bounds_guard(
    caller: &ApiCaller,
    name: &Name,
) -> impl Fn(&ScheduleRecord) -> Result<(), ActionError> + Sync {
    move |record| {
        if may_access(caller, record) {
            Ok(())
        } else {
            Err(schedules::no_such_schedule(name))
        }
    }
}

/// The record without the name of a runner, if the caller is bound.
fn redacted_record(record: &ScheduleRecord, caller: &ApiCaller) -> ScheduleRecord {
    let mut record = record.clone();
    if caller.is_bound()
        && let ScheduleOrigin::Declared(declared) = &mut record.origin
    {
        REDACTED_RUNNER.clone_into(&mut declared.runner);
    }
    record
}
