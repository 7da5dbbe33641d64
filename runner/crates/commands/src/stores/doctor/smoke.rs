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
use hourhand_core::job::{DueTime, JobState, JobView, NewJob, facts};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_store::checks::unique_id;
use hourhand_store::operate::counts::SMOKE_QUEUE;
use hourhand_store::{
    ChangeJobs, DoctorFinding, FindJobs, FindingSeverity, JobChangeOutcome, JobIdReservationStore,
    JobListQuery, JobRef, OperatorStore, QueueSelection, Retention, Store, StoreError,
};
use serde::Serialize;

use self::own::SmokeTestRunner;
use crate::context::CommandContext;
use crate::stop::ShutdownSignals;

mod own;

/// The delay of the smoke job.
const DUE_IN: Duration = Duration::from_secs(1);
/// A start delay above this causes a warning, in milliseconds.
const LATE_MS: f64 = 1_000.0;
/// How often the job is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the removal of the job is retried: its runner may still be stopping it, or the store may be unavailable.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Smoke jobs older than this were left behind by an earlier doctor, in milliseconds.
const ABANDONED_AFTER_MS: u64 = 120_000;
/// Maximum number of old smoke jobs that one doctor deletes.
const CLEANUP_JOBS_MAX: usize = 250;

/// The result of the smoke job.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct SmokeTestOut {
    pub(super) kind: Name,
    pub(super) id: String,
    /// Its final state; `null` if it did not end in time.
    pub(super) state: Option<JobState>,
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
    context: &CommandContext,
    store: &Arc<dyn Store>,
    kind: Option<&Name>,
    timeout: Duration,
) -> Result<(Option<SmokeTestOut>, Vec<DoctorFinding>), ActionError> {
    let mut stop = ShutdownSignals::new()?;
    let Some(kind) = kind else {
        return run_on_own_runner(context, &**store, timeout, &mut stop).await;
    };

    if let Some(obstacle) = find_obstacle(&**store, kind).await? {
        return Ok((None, vec![obstacle]));
    }
    run_smoke_job(context, &**store, kind, timeout, &mut stop).await
}

/// Starts a runner in this process, runs the smoke job on it, and stops it again.
async fn run_on_own_runner(
    context: &CommandContext,
    store: &dyn Store,
    timeout: Duration,
    stop: &mut ShutdownSignals,
) -> Result<(Option<SmokeTestOut>, Vec<DoctorFinding>), ActionError> {
    let kind = Name::new(SMOKE_QUEUE).map_err(|error| ActionError::failed(error.to_string()))?;
    let mut runner = SmokeTestRunner::start(context, &kind)?;
    let ready = tokio::select! {
        ready = runner.wait_until_ready() => Some(ready),
        () = stop.requested() => None,
    };

    let was_ready = matches!(ready, Some(Ok(())));
    let smoke_result = match ready {
        Some(Ok(())) => run_smoke_job(context, store, &kind, timeout, stop).await,
        Some(Err(error)) => Err(error),
        None => Ok((None, vec![interrupted_finding(&kind)])),
    };

    let runner_result = runner.shut_down().await;
    delete_abandoned_jobs(store, &kind).await;

    match (smoke_result, runner_result) {
        (Ok(result), Ok(())) => Ok(result),
        // The runner's own error explains why it did not serve.
        (Err(_), Err(runner_error)) if !was_ready => Err(runner_error),
        // This error reports whether the job was left in the store.
        (Err(smoke_error), _) => Err(smoke_error),
        (Ok((_, findings)), Err(mut runner_error)) => {
            for finding in &findings {
                runner_error.message =
                    format!("{}\n{}", runner_error.message, describe_finding(finding));
            }
            Err(runner_error)
        }
    }
}

/// A finding if no job of this kind would run now: no live runner serves it, or its queue is paused.
async fn find_obstacle(
    store: &dyn OperatorStore,
    kind: &Name,
) -> Result<Option<DoctorFinding>, StoreError> {
    let sessions = store.sessions().await?;
    let counts = store.counts_of(QueueSelection::One(kind)).await?;

    if !is_lane_served(kind, kind, &sessions, counts.now_ms) {
        return Ok(Some(error_finding(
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
        error_finding(
            kind,
            format!("queue {kind} is paused: nothing was enqueued"),
            &fix,
        )
    }))
}

/// Enqueues the smoke job, waits for its end, measures its times, and removes it.
async fn run_smoke_job(
    context: &CommandContext,
    store: &dyn Store,
    kind: &Name,
    timeout: Duration,
    stop: &mut ShutdownSignals,
) -> Result<(Option<SmokeTestOut>, Vec<DoctorFinding>), ActionError> {
    // The id is chosen before the enqueue, so that the job can be removed even if the reply is lost.
    let id = unique_id("smoke-")?;
    let job_ref = JobRef {
        queue: kind.clone(),
        id,
    };
    let mut job = NewJob {
        id: Some(job_ref.id.clone()),
        due: DueTime::In(DUE_IN.as_millis() as u64),
        payload: Bytes::from_static(b"null"),
        max_attempts: Some(1),
        source: format!("{} doctor --smoke", context.machine.job_source()),
        ..NewJob::new(kind.clone())
    };
    facts::set_awaited(&mut job);

    let started = monotonic();
    if let Err(error) = store.enqueue(std::slice::from_ref(&job)).await {
        return Err(clean_up_failed_enqueue(store, &job_ref, error, REMOVAL_TIMEOUT).await);
    }

    let due = monotonic() + DUE_IN;
    let (view, was_interrupted) = tokio::select! {
        view = poll_until_ended(store, &job_ref, due + timeout) => (view, false),
        () = stop.requested() => (None, true),
    };
    let observed_at = monotonic();

    let ms_of = |us: u64| us as f64 / 1_000.0;
    // A lower bound for `settled_ms`. The store read its clock before it replied, so the real due time is earlier than `due`.
    let ran_ms = view.as_ref().map_or(0.0, |view| {
        ms_of(view.lateness_us.unwrap_or(0) + duration_us(view).unwrap_or(0))
    });
    let ms_since =
        |from: Monotonic| observed_at.saturating_duration_since(from).as_secs_f64() * 1_000.0;
    let removed_state = if view.is_none() {
        state_of_removed_job(store, &job_ref).await
    } else {
        None
    };

    let out = SmokeTestOut {
        kind: kind.clone(),
        id: job_ref.id.to_string(),
        state: view.as_ref().map(|view| view.state).or(removed_state),
        runner: view.as_ref().and_then(|view| view.runner.clone()),
        handler: view.as_ref().and_then(|view| view.handler.clone()),
        lateness_ms: view.as_ref().and_then(|view| view.lateness_us).map(ms_of),
        duration_ms: view.as_ref().and_then(duration_us).map(ms_of),
        settled_ms: view
            .as_ref()
            .map(|_| round_to_microseconds(ms_since(due).max(ran_ms))),
        total_ms: round_to_microseconds(ms_since(started)),
    };

    let mut findings: Vec<DoctorFinding> = match &view {
        Some(view) => check_ended_job(kind, view).into_iter().collect(),
        None if was_interrupted => vec![interrupted_finding(kind)],
        None if removed_state == Some(JobState::Completed) => Vec::new(),
        None => vec![timeout_finding(store, kind, &job_ref, timeout).await],
    };
    findings.extend(cancel_and_delete(store, &job_ref, REMOVAL_TIMEOUT).await);
    Ok((Some(out), findings))
}

/// The error for a failed enqueue. If the job may be stored anyway, removes it. If that fails too, the error reports it.
async fn clean_up_failed_enqueue(
    store: &dyn ChangeJobs,
    job_ref: &JobRef,
    error: StoreError,
    timeout: Duration,
) -> ActionError {
    let is_surely_not_stored = matches!(
        error,
        StoreError::Invalid(_) | StoreError::NotReady { .. } | StoreError::Full(_)
    );
    let mut action_error = ActionError::from(error);
    if !is_surely_not_stored && let Some(left) = cancel_and_delete(store, job_ref, timeout).await {
        action_error.message = format!(
            "{}\nthe smoke job may be there all the same: {}",
            action_error.message,
            describe_finding(&left)
        );
    }
    action_error
}

fn round_to_microseconds(ms: f64) -> f64 {
    (ms * 1_000.0).round() / 1_000.0
}

/// Polls until the job has ended, and returns it. `None` if the deadline passes, or the job's
/// record is already gone.
async fn poll_until_ended(
    store: &dyn OperatorStore,
    job_ref: &JobRef,
    deadline: Monotonic,
) -> Option<JobView> {
    loop {
        // Ignores errors: an unavailable store may come back before the deadline.
        let views = store
            .find(Some(&job_ref.queue), &job_ref.id)
            .await
            .unwrap_or_default();
        let is_gone = views.is_empty() && state_of_removed_job(store, job_ref).await.is_some();
        let view = views
            .into_iter()
            .next()
            .filter(|view| view.state.is_finished());
        if view.is_some() || is_gone || monotonic() >= deadline {
            return view;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The final state of a job whose record was removed by retention.
async fn state_of_removed_job(
    store: &dyn JobIdReservationStore,
    job_ref: &JobRef,
) -> Option<JobState> {
    let reserved_id = removed_job(store, &job_ref.queue, &job_ref.id)
        .await
        .ok()??;
    Some(reserved_id.state)
}

/// A finding if the ended job did not complete, or started late.
fn check_ended_job(kind: &Name, view: &JobView) -> Option<DoctorFinding> {
    if view.state != JobState::Completed {
        let cause = match &view.error {
            Some(error) => {
                let first_line = error.message.lines().next().unwrap_or_default();
                format!(": {first_line} ({})", error.reason.as_str())
            }
            None => String::new(),
        };
        let message = format!("the job ended {}{cause}", view.state);
        return Some(error_finding(
            kind,
            message,
            "a handler that serves smoke jobs has to take the payload null",
        ));
    }

    let late_ms = view.lateness_us? as f64 / 1_000.0;
    (late_ms > LATE_MS).then(|| {
        DoctorFinding::around(
            "lateness",
            FindingSeverity::Warning,
            format!("kind {kind}"),
            format!("the job started {late_ms:.0} ms after its due time"),
            "look at round trip, claims and the machine's load above; and whether its runners have free slots",
        )
    })
}

/// The finding for a job that did not end in time, with the likely cause.
async fn timeout_finding(
    store: &dyn FindJobs,
    kind: &Name,
    job_ref: &JobRef,
    timeout: Duration,
) -> DoctorFinding {
    let views = store
        .find(Some(&job_ref.queue), &job_ref.id)
        .await
        .unwrap_or_default();
    let (state, fix) = match views.first().map(|view| view.state) {
        Some(JobState::Running) => ("it still ran", "a handler that takes longer needs --within"),
        Some(_) => (
            "no runner took it",
            "look whether runners have free slots, and take jobs of this queue (--queues)",
        ),
        None => ("the store did not tell of it", "look at the store's log"),
    };

    let seconds = timeout.as_secs_f32();
    let message = format!("the job did not end within {seconds} s: {state}");
    error_finding(kind, message, fix)
}

fn error_finding(kind: &Name, message: String, fix: &str) -> DoctorFinding {
    DoctorFinding::around(
        "smoke",
        FindingSeverity::Error,
        format!("kind {kind}"),
        message,
        fix,
    )
}

fn interrupted_finding(kind: &Name) -> DoctorFinding {
    error_finding(
        kind,
        "it was interrupted before the job had ended".to_owned(),
        "run it again",
    )
}

/// Cancels and deletes the job, so that it cannot run later. Returns a finding if that does not succeed in time.
async fn cancel_and_delete(
    store: &dyn ChangeJobs,
    job_ref: &JobRef,
    timeout: Duration,
) -> Option<DoctorFinding> {
    let jobs = std::slice::from_ref(job_ref);
    let deadline = monotonic() + timeout;
    loop {
        let done = async {
            // Cancelling an ended job is a harmless conflict. A running job can be deleted only after it has stopped.
            store.cancel(jobs, Retention::FINISHED).await?;
            Ok::<_, StoreError>(store.delete(jobs).await?.first().copied())
        };
        let reason = match done.await {
            Ok(Some(JobChangeOutcome::Done | JobChangeOutcome::NotFound)) => return None,
            Ok(_) => "its runner was told to stop it, and has not answered yet".to_owned(),
            Err(error) => error.to_string(),
        };

        if monotonic() >= deadline {
            return Some(DoctorFinding::around(
                "smoke",
                FindingSeverity::Error,
                format!("job {} of queue {}", job_ref.id, job_ref.queue),
                format!("it could not be taken back: {reason}"),
                format!(
                    "hourhand job cancel {0} --queue {1} && hourhand job delete {0} --queue {1}",
                    job_ref.id, job_ref.queue
                ),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL * 4).await;
    }
}

/// Formats a finding for an error message, when no report is printed.
fn describe_finding(finding: &DoctorFinding) -> String {
    let fix = finding
        .fix
        .as_ref()
        .map(|fix| format!(": {fix}"))
        .unwrap_or_default();
    format!("{}: {}{fix}", finding.place, finding.message)
}

/// Deletes old smoke jobs of killed doctors, but not the job of a running doctor. After an error, the next doctor retries.
async fn delete_abandoned_jobs(store: &dyn OperatorStore, kind: &Name) {
    let query = JobListQuery {
        queue: Some(kind.clone()),
        kind: Some(kind.clone()),
        limit: CLEANUP_JOBS_MAX,
        ..JobListQuery::default()
    };
    let page = store.list(&query).await;
    let counts = store.counts_of(QueueSelection::None).await;
    let (Ok(page), Ok(counts)) = (page, counts) else {
        return;
    };

    let old: Vec<JobRef> = page
        .items
        .into_iter()
        .filter(|view| view.job.enqueued_ms + ABANDONED_AFTER_MS < counts.now_ms)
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
    use hourhand_store::EnqueueJobs;

    use super::*;

    fn lost_reply_error() -> StoreError {
        StoreError::Unreachable("no answer in time".to_owned())
    }

    #[tokio::test]
    async fn a_job_whose_enqueue_reply_is_lost_is_removed_or_reported() {
        let name = Name::new("k").expect("a name");
        let timeout = Duration::from_secs(60);
        let job_ref = JobRef {
            queue: name.clone(),
            id: JobId::new("smoke-x").expect("an id"),
        };
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("h.db");
        let store = SqliteStore::open(&file, &name, SqliteOptions::default()).expect("a store");
        let job = NewJob {
            id: Some(job_ref.id.clone()),
            ..NewJob::new(name.clone())
        };
        store.enqueue(&[job]).await.expect("taken");
        let action_error =
            clean_up_failed_enqueue(&store, &job_ref, lost_reply_error(), timeout).await;
        assert_eq!(
            action_error,
            ActionError::from(lost_reply_error()),
            "nothing is left to tell of"
        );
        assert_eq!(store.find(None, &job_ref.id).await.expect("an answer"), []);
        // The job does not exist, which counts as removed.
        assert_eq!(
            clean_up_failed_enqueue(&store, &job_ref, lost_reply_error(), timeout).await,
            ActionError::from(lost_reply_error())
        );

        // A port without a listener.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|l| l.local_addr())
            .expect("a port")
            .port();
        let url = format!("redis://127.0.0.1:{port}");
        let away = RedisStore::connect(&url, &name, RedisOptions::default()).expect("a store");
        let action_error = clean_up_failed_enqueue(
            &away,
            &job_ref,
            lost_reply_error(),
            Duration::from_millis(50),
        )
        .await;
        assert_eq!(action_error.code, ExitCode::Unavailable);
        let command =
            "hourhand job cancel smoke-x --queue k && hourhand job delete smoke-x --queue k";
        assert!(
            action_error.message.contains("job smoke-x of queue k")
                && action_error.message.ends_with(command),
            "{action_error}"
        );
    }
}
