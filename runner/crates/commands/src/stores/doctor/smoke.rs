//! `doctor --smoke`: enqueues a real job that is due in a second, and follows it until the store has its outcome.
//!
//! Without a kind, the job runs on the doctor's own runner ([`own`]). With a kind, it runs on any live runner that serves the kind.
//! Afterwards the job is always deleted, and cancelled first if it has not ended.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_admin::json::job_out::duration_us;
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::find::removed_job;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{Due, JobView, NewJob, State, facts};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_store::checks::unique_id;
use hourhand_store::{
    ChangeJobs, Counted, FindJobs, Finding, JobIds, JobRef, ListQuery, Operate, Retention,
    Severity, Store, StoreError, Verdict,
};
use serde::Serialize;

use self::own::SmokeRunner;
use crate::context::Context;
use crate::stop::Stop;

mod own;

/// The kind and queue of jobs for the doctor's own runner.
const OWN_KIND: &str = "hourhand_smoke";
/// The delay of the smoke job.
const DUE_IN: Duration = Duration::from_secs(1);
/// A start delay above this causes a warning, in milliseconds.
const LATE_MS: f64 = 1_000.0;
/// How often the job is polled.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long the removal of the job is retried: its runner may still be stopping it, or the store may be unavailable.
const TAKE_BACK_MAX: Duration = Duration::from_secs(5);
/// Smoke jobs older than this were left behind by an earlier doctor, in milliseconds.
const LEFT_BEHIND_MS: u64 = 120_000;

/// The result of the smoke job.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct SmokeOut {
    pub(super) kind: Name,
    pub(super) id: String,
    /// Its final state; `null` if it did not end in time.
    pub(super) state: Option<State>,
    pub(super) runner: Option<String>,
    pub(super) handler: Option<String>,
    /// From its due time to its start, by the store's clock.
    pub(super) lateness_ms: Option<f64>,
    /// From its start to its end.
    pub(super) duration_ms: Option<f64>,
    /// From its due time until its outcome was read from the store.
    pub(super) settled_ms: Option<f64>,
    /// From the enqueue until its outcome was read, or until the wait ended without one.
    pub(super) total_ms: f64,
}

/// Runs a smoke job of `kind`, or on the doctor's own runner without a kind. Returns its result and the findings.
pub(super) async fn run(
    context: &Context,
    store: &Arc<dyn Store>,
    kind: Option<&Name>,
    within: Duration,
) -> Result<(Option<SmokeOut>, Vec<Finding>), ActionError> {
    let mut stop = Stop::new()?;
    let Some(kind) = kind else {
        let kind = Name::new(OWN_KIND).map_err(|error| ActionError::failed(error.to_string()))?;
        let mut runner = SmokeRunner::start(context, &kind)?;
        let ready = tokio::select! {
            ready = runner.ready() => Some(ready),
            () = stop.requested() => None,
        };
        let served = matches!(ready, Some(Ok(())));
        let smoked = match ready {
            Some(Ok(())) => smoke(context, &**store, &kind, within, &mut stop).await,
            Some(Err(fault)) => Err(fault),
            None => Ok((None, vec![interrupted(&kind)])),
        };
        let ended = runner.end().await;
        forget_left_behind(&**store, &kind).await;
        return match (smoked, ended) {
            (Ok(smoked), Ok(())) => Ok(smoked),
            // The runner's own error explains why it did not serve.
            (Err(_), Err(end)) if !served => Err(end),
            // This error reports whether the job was left in the store.
            (Err(fault), _) => Err(fault),
            (Ok((_, found)), Err(mut end)) => {
                for finding in &found {
                    end.message = format!("{}\n{}", end.message, in_words(finding));
                }
                Err(end)
            }
        };
    };
    if let Some(obstacle) = obstacle(&**store, kind).await? {
        return Ok((None, vec![obstacle]));
    }
    smoke(context, &**store, kind, within, &mut stop).await
}

/// A finding if no job of this kind would run now: no live runner serves it, or its queue is paused.
async fn obstacle(store: &dyn Operate, kind: &Name) -> Result<Option<Finding>, StoreError> {
    let (sessions, counts) = (
        store.sessions().await?,
        store.counts_of(Counted::One(kind)).await?,
    );
    if !is_lane_served(kind, kind, &sessions, counts.now_ms) {
        return Ok(Some(failed(
            kind,
            format!("no live runner serves kind {kind}: nothing was enqueued"),
            "start a runner with a handler for it (`hourhand runner list` shows who serves what)",
        )));
    }
    let paused = counts
        .queues
        .iter()
        .any(|queue| queue.queue == *kind && queue.paused);
    Ok(paused.then(|| {
        let fix = format!("hourhand queue resume {kind}");
        failed(
            kind,
            format!("queue {kind} is paused: nothing was enqueued"),
            &fix,
        )
    }))
}

async fn smoke(
    context: &Context,
    store: &dyn Store,
    kind: &Name,
    within: Duration,
    stop: &mut Stop,
) -> Result<(Option<SmokeOut>, Vec<Finding>), ActionError> {
    // The id is chosen before the enqueue, so that the job can be removed even if the reply is lost.
    let id = unique_id("smoke-")?;
    let place = JobRef {
        queue: kind.clone(),
        id,
    };
    let mut job = NewJob {
        id: Some(place.id.clone()),
        due: Due::In(DUE_IN.as_millis() as u64),
        payload: Bytes::from_static(b"null"),
        max_attempts: Some(1),
        source: format!("{} doctor --smoke", context.machine.source()),
        ..NewJob::new(kind.clone())
    };
    facts::set_awaited(&mut job);
    let began = monotonic();
    if let Err(error) = store.enqueue(std::slice::from_ref(&job)).await {
        return Err(not_enqueued(store, &place, error, TAKE_BACK_MAX).await);
    }
    let due = monotonic() + DUE_IN;
    let (view, told) = tokio::select! {
        view = ended(store, &place, due + within) => (view, false),
        () = stop.requested() => (None, true),
    };
    let seen = monotonic();
    let ms_of = |us: u64| us as f64 / 1_000.0;
    // A lower bound for `settled_ms`. The store read its clock before it replied, so the real due time is earlier than `due`.
    let ran_ms = view.as_ref().map_or(0.0, |view| {
        ms_of(view.lateness_us.unwrap_or(0) + duration_us(view).unwrap_or(0))
    });
    let since = |from: Monotonic| seen.saturating_duration_since(from).as_secs_f64() * 1_000.0;
    let removed = if view.is_none() {
        how_it_ended(store, &place).await
    } else {
        None
    };
    let out = SmokeOut {
        kind: kind.clone(),
        id: place.id.to_string(),
        state: view.as_ref().map(|view| view.state).or(removed),
        runner: view.as_ref().and_then(|view| view.runner.clone()),
        handler: view.as_ref().and_then(|view| view.handler.clone()),
        lateness_ms: view.as_ref().and_then(|view| view.lateness_us).map(ms_of),
        duration_ms: view.as_ref().and_then(duration_us).map(ms_of),
        settled_ms: view.as_ref().map(|_| rounded(since(due).max(ran_ms))),
        total_ms: rounded(since(began)),
    };
    let mut found: Vec<Finding> = match &view {
        Some(view) => judge(kind, view).into_iter().collect(),
        None if told => vec![interrupted(kind)],
        None if removed == Some(State::Completed) => Vec::new(),
        None => vec![not_in_time(store, kind, &place, within).await],
    };
    found.extend(take_back(store, &place, TAKE_BACK_MAX).await);
    Ok((Some(out), found))
}

/// The error for a failed enqueue. If the job may be stored anyway, removes it. If that fails too, the error reports it.
async fn not_enqueued(
    store: &dyn ChangeJobs,
    place: &JobRef,
    error: StoreError,
    within: Duration,
) -> ActionError {
    let nothing_done = matches!(
        error,
        StoreError::Invalid(_) | StoreError::NotReady(_) | StoreError::Full(_)
    );
    let mut fault = ActionError::from(error);
    if !nothing_done && let Some(left) = take_back(store, place, within).await {
        fault.message = format!(
            "{}\nthe smoke job may be there all the same: {}",
            fault.message,
            in_words(&left)
        );
    }
    fault
}

fn rounded(ms: f64) -> f64 {
    (ms * 1_000.0).round() / 1_000.0
}

/// Polls until the job has ended, and returns it. `None` if the deadline `until` passes, or its record is already gone.
async fn ended(store: &dyn Operate, place: &JobRef, until: Monotonic) -> Option<JobView> {
    loop {
        // Ignores errors: an unavailable store may come back before the deadline.
        let views = store
            .find(Some(&place.queue), &place.id)
            .await
            .unwrap_or_default();
        let is_gone = views.is_empty() && how_it_ended(store, place).await.is_some();
        let view = views
            .into_iter()
            .next()
            .filter(|view| view.state.is_finished());
        if view.is_some() || is_gone || monotonic() >= until {
            return view;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The final state of a job whose record was removed by retention.
async fn how_it_ended(store: &dyn JobIds, place: &JobRef) -> Option<State> {
    Some(
        removed_job(store, &place.queue, &place.id)
            .await
            .ok()??
            .state,
    )
}

/// A finding if the ended job did not complete, or started late.
fn judge(kind: &Name, view: &JobView) -> Option<Finding> {
    if view.state != State::Completed {
        let why = view.error.as_ref().map_or_else(String::new, |error| {
            format!(
                ": {} ({})",
                error.message.lines().next().unwrap_or_default(),
                error.reason.as_str()
            )
        });
        let message = format!("the job ended {}{why}", view.state);
        return Some(failed(
            kind,
            message,
            "a handler that serves smoke jobs has to take the payload null",
        ));
    }
    let late_ms = view.lateness_us? as f64 / 1_000.0;
    (late_ms > LATE_MS).then(|| {
        Finding::around(
            "lateness",
            Severity::Warning,
            format!("kind {kind}"),
            format!("the job started {late_ms:.0} ms after its due time"),
            "look at round trip, claims and the machine's load above; and whether its runners have free slots",
        )
    })
}

/// The finding for a job that did not end in time, with the likely cause.
async fn not_in_time(
    store: &dyn FindJobs,
    kind: &Name,
    place: &JobRef,
    within: Duration,
) -> Finding {
    let views = store
        .find(Some(&place.queue), &place.id)
        .await
        .unwrap_or_default();
    let (state, fix) = match views.first().map(|view| view.state) {
        Some(State::Running) => ("it still ran", "a handler that takes longer needs --within"),
        Some(_) => (
            "no runner took it",
            "look whether runners have free slots, and take jobs of this queue (--queues)",
        ),
        None => ("the store did not tell of it", "look at the store's log"),
    };
    failed(
        kind,
        format!(
            "the job did not end within {} s: {state}",
            within.as_secs_f32()
        ),
        fix,
    )
}

fn failed(kind: &Name, message: String, fix: &str) -> Finding {
    Finding::around(
        "smoke",
        Severity::Error,
        format!("kind {kind}"),
        message,
        fix,
    )
}

fn interrupted(kind: &Name) -> Finding {
    failed(
        kind,
        "it was interrupted before the job had ended".to_owned(),
        "run it again",
    )
}

/// Cancels and deletes the job, so that it cannot run later. Returns a finding if that does not succeed in time.
async fn take_back(store: &dyn ChangeJobs, place: &JobRef, within: Duration) -> Option<Finding> {
    let jobs = std::slice::from_ref(place);
    let until = monotonic() + within;
    loop {
        let done = async {
            // Cancelling an ended job is a harmless conflict. A running job can be deleted only after it has stopped.
            store.cancel(jobs, Retention::FINISHED).await?;
            Ok::<_, StoreError>(store.delete(jobs).await?.first().copied())
        };
        let stands = match done.await {
            Ok(Some(Verdict::Done | Verdict::NotFound)) => return None,
            Ok(_) => "its runner was told to stop it, and has not answered yet".to_owned(),
            Err(error) => error.to_string(),
        };
        if monotonic() >= until {
            return Some(Finding::around(
                "smoke",
                Severity::Error,
                format!("job {} of queue {}", place.id, place.queue),
                format!("it could not be taken back: {stands}"),
                format!(
                    "hourhand job cancel {0} --queue {1} && hourhand job delete {0} --queue {1}",
                    place.id, place.queue
                ),
            ));
        }
        tokio::time::sleep(LOOK_EVERY * 4).await;
    }
}

/// Formats a finding for an error message, when no report is printed.
fn in_words(finding: &Finding) -> String {
    let fix = finding
        .fix
        .as_ref()
        .map(|fix| format!(": {fix}"))
        .unwrap_or_default();
    format!("{}: {}{fix}", finding.place, finding.message)
}

/// Deletes old smoke jobs of killed doctors, but not the job of a running doctor. After an error, the next doctor retries.
async fn forget_left_behind(store: &dyn Operate, kind: &Name) {
    let query = ListQuery {
        queue: Some(kind.clone()),
        kind: Some(kind.clone()),
        limit: 250,
        ..ListQuery::default()
    };
    let (Ok(page), Ok(counts)) = (
        store.list(&query).await,
        store.counts_of(Counted::None).await,
    ) else {
        return;
    };
    let old = page
        .items
        .into_iter()
        .filter(|view| view.job.enqueued_ms + LEFT_BEHIND_MS < counts.now_ms);
    let old: Vec<JobRef> = old
        .map(|view| JobRef {
            queue: view.job.queue,
            id: view.job.id,
        })
        .collect();
    if !old.is_empty() {
        let _ = store.delete(&old).await;
    }
}

#[cfg(test)]
mod tests {
    use hourhand_admin::operate::exit::ExitCode;
    use hourhand_core::names::JobId;
    use hourhand_redis::{RedisOptions, RedisStore};
    use hourhand_sqlite::{SqliteOptions, SqliteStore};

    use super::*;

    fn lost() -> StoreError {
        StoreError::Unreachable("no answer in time".to_owned())
    }

    #[tokio::test]
    async fn a_job_whose_answer_is_lost_is_taken_back_or_told() {
        let (name, within) = (Name::new("k").expect("a name"), Duration::from_secs(60));
        let place = JobRef {
            queue: name.clone(),
            id: JobId::new("smoke-x").expect("an id"),
        };
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("h.db");
        let store = SqliteStore::open(&file, &name, SqliteOptions::default()).expect("a store");
        let job = NewJob {
            id: Some(place.id.clone()),
            ..NewJob::new(name.clone())
        };
        store.enqueue(&[job]).await.expect("taken");
        let fault = not_enqueued(&store, &place, lost(), within).await;
        assert_eq!(
            fault,
            ActionError::from(lost()),
            "nothing is left to tell of"
        );
        assert_eq!(store.find(None, &place.id).await.expect("an answer"), []);
        // The job does not exist, which counts as removed.
        assert_eq!(
            not_enqueued(&store, &place, lost(), within).await,
            ActionError::from(lost())
        );

        // A port without a listener.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|l| l.local_addr())
            .expect("a port")
            .port();
        let url = format!("redis://127.0.0.1:{port}");
        let away = RedisStore::connect(&url, &name, RedisOptions::default()).expect("a store");
        let fault = not_enqueued(&away, &place, lost(), Duration::from_millis(50)).await;
        assert_eq!(fault.code, ExitCode::Unavailable);
        let command =
            "hourhand job cancel smoke-x --queue k && hourhand job delete smoke-x --queue k";
        assert!(
            fault.message.contains("job smoke-x of queue k") && fault.message.ends_with(command),
            "{fault}"
        );
    }
}
