//! Runs one job in a fresh instance, within its limits, whatever the guest does.
//!
//! Three things stop a guest: a checkpoint if it computes or calls the host, the timeout if it waits in a host call, and
//! the memory limit. After any of them, the store is dropped and never entered again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use hourhand_core::aliases::KindAliases;
use hourhand_core::clock;
use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::effects::HandlerEffects;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sql::DatabaseAccess;
use hourhand_util::attempt_clock::AttemptClock;
use tokio::time::{Instant, sleep_until, timeout_at};
use wasmtime::{Engine, Store};
use wasmtime_wasi::{I32Exit, WasiCtxBuilder};

use super::activity::GuestActivity;
use super::time_slices::TimeSlicer;
use crate::grants::Grants;
use crate::limits::core_scheduler::CoreScheduler;

use super::bindings::GuestCallResult;
use super::bindings::hourhand::job::types::Job;
use super::checkpoint::{self, CANCEL_GRACE};
use super::classify::{self, GuestCallEnd};
use super::command::WasiCommandIo;
use super::guest::{AttemptLimiters, GuestInstanceData};
use super::log::JobLog;
use super::stop::{AttemptStopReason, StopSignal};
use super::{preview1, script, wasi_context, webhook};
use crate::capabilities::AttemptCapabilityData;
use crate::capabilities::files::preopen_dirs;
use crate::capabilities::files::thread_pools::{
    FileThreadPool, FileThreadPools, OpenFiles, with_thread_pool,
};
use crate::capabilities::gateway::RecordReplayGateway;
use crate::capabilities::http::webhook::{CONNECT_TIMEOUT, WebhookDeliveryStatus};
use crate::capabilities::http::{GuestHttpState, HttpLeaseGate, PooledHttpClient};
use crate::journal::RecordedStep;
use crate::limits::host_usage::{self, HostResourceUsage};
use crate::limits::limiter::{JobMemoryLimiter, OpenFileBudget};
use crate::limits::memory_budget::{MemoryBudget, MemoryHolder};
use crate::limits::ticker::EpochTicker;
use crate::module::load::{HandlerEntryPoint, HandlerModule};
use crate::{
    AttemptGrantsAndServices, AttemptId, AttemptedWorkflowStep, JobLimits, JournalRecorder,
    Sandbox, SecretScrubber, WorkflowRunHistory,
};

/// Time after the deadline for a checkpoint to stop a computing guest, before its future is dropped.
const CHECKPOINT_GRACE: Duration = Duration::from_millis(20);
/// The limit on the bytes that one host call or the result may copy to the host. A larger output limit raises it.
const CALL_BYTES_MIN: usize = 16 << 20;
/// How far the limit on copies lies above a large output limit, in bytes.
const CALL_BYTES_MARGIN: usize = 64 << 10;
/// The maximum number of live handles of a guest.
const HANDLES_MAX: usize = 10_000;

/// The job as the guest sees it.
#[derive(Debug, Clone, Default)]
pub struct GuestJob {
    /// The job's id.
    pub id: String,
    /// Its kind in the store. The guest sees the new name of a renamed kind.
    pub kind: String,
    /// Its queue.
    pub queue: String,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The most attempts of this job.
    pub max_attempts: u32,
    /// When it was enqueued, in milliseconds since 1970.
    pub enqueued_ms: u64,
    /// When it was due, in milliseconds since 1970.
    pub due_ms: u64,
    /// The metadata that was enqueued with it.
    pub meta: Vec<(String, String)>,
    /// `traceparent`, and other metadata that has no field of its own.
    pub facts: Vec<(String, String)>,
    /// The payload.
    pub payload: Bytes,
    /// Identifies the attempt. The guest does not see it.
    pub attempt_id: AttemptId,
    /// Its kind's share of the cores. The guest does not see it. 0 counts as 1.
    pub weight: u32,
    /// `None` for a handler without steps.
    pub steps: Option<WorkflowRunHistory>,
    /// The aliases of all renamed kinds, for the jobs that it enqueues.
    pub aliases: KindAliases,
}

impl GuestJob {
    /// The key in `facts` of the backoff after this attempt, in milliseconds.
    pub const BACKOFF_FACT: &str = "backoff_ms";
    /// The key in `facts` of the hex digits that identify the job over all its attempts. A trial has none.
    pub const IDEMPOTENCY_KEY_FACT: &str = "idempotency_key";
    /// The key in `facts` of the hex digits from which a webhook makes its `Webhook-Id`.
    pub const WEBHOOK_KEY_FACT: &str = "key";
}

/// The result of an attempt.
#[derive(Debug, Clone, PartialEq)]
pub struct SandboxAttemptReport {
    /// How the attempt ended.
    pub outcome: SandboxOutcome,
    /// The highest use of memory, in bytes.
    pub memory_bytes_peak: u64,
    /// `None` if the handler has not started.
    pub cpu: Option<CpuUsage>,
    /// Jobs and state that are committed with its completion. `None` for every other end.
    pub effects: Option<Box<HandlerEffects>>,
    /// What became of a webhook's request. `None` if the attempt shows nothing about a server.
    pub delivery: Option<WebhookDeliveryStatus>,
    /// With a step, a completion is the end of that step, and its result is the step's value.
    pub step: Option<Box<AttemptedWorkflowStep>>,
    /// The attempt has failed permanently, because its code doesn't match the stored steps. No step has run.
    pub is_step_mismatch: bool,
    /// Whether a request other than GET or HEAD may have reached a server. A webhook has `delivery` instead.
    pub has_sent: bool,
}

impl SandboxAttemptReport {
    /// The report of an attempt that ends before its handler starts.
    pub fn before_start(outcome: SandboxOutcome) -> Self {
        Self {
            outcome,
            memory_bytes_peak: 0,
            cpu: None,
            effects: None,
            delivery: None,
            step: None,
            is_step_mismatch: false,
            has_sent: false,
        }
    }
}

/// The engine, and all else that the attempts of a process share.
pub(crate) struct SharedSandboxResources {
    pub(crate) engine: Engine,
    pub(crate) memory_budget: Arc<MemoryBudget>,
    pub(crate) file_budget: Arc<OpenFileBudget>,
    pub(crate) cores: Arc<CoreScheduler>,
    /// The one core and the separate memory budget of background runs (replays).
    pub(crate) background_cores: Arc<CoreScheduler>,
    pub(crate) background_memory_budget: Arc<MemoryBudget>,
    pub(crate) ticker: EpochTicker,
    pub(crate) file_thread_pools: FileThreadPools,
    pub(crate) http_lease_gate: Arc<HttpLeaseGate>,
    pub(crate) network: Arc<PooledHttpClient>,
}

impl Sandbox {
    /// Runs one job in a fresh instance that reaches nothing outside. Never panics, and takes at most a moment longer
    /// than its timeout and its waits for cores, memory and connections. Call it on the guest runtime: a guest holds its thread for up to 10 ms.
    pub async fn run(
        &self,
        module: &HandlerModule,
        job: GuestJob,
        limits: &JobLimits,
        stop: StopSignal,
        log: Arc<JobLog>,
    ) -> SandboxAttemptReport {
        self.run_with(
            module,
            job,
            limits,
            AttemptGrantsAndServices::default(),
            stop,
            log,
        )
        .await
    }

    /// Like `run`, but with the grants and services in `access`.
    pub async fn run_with(
        &self,
        module: &HandlerModule,
        job: GuestJob,
        limits: &JobLimits,
        mut access: AttemptGrantsAndServices,
        stop: StopSignal,
        log: Arc<JobLog>,
    ) -> SandboxAttemptReport {
        let shared = &self.shared;
        if let Some(reason) = stop.reason() {
            return SandboxAttemptReport::before_start(classify::outcome_from_stop(reason));
        }

        let timeout = Duration::from_millis(limits.timeout_ms.max(1));
        let connect_time = if access.grants.webhook.is_some() {
            CONNECT_TIMEOUT
        } else {
            Duration::ZERO
        };

        begin_scrubbing(module, &job, &mut access, &log);
        let started_at = clock::monotonic();
        let activity = GuestActivity::until(started_at + connect_time + timeout);
        if let Some(sql) = &access.sql {
            sql.use_clock(&activity.clock);
        }

        let recorder = access.recorder.clone();
        if let Some(recorder) = &recorder {
            recorder.record_variables(&access.grants.env);
        }
        let gateway = RecordReplayGateway::new(access, &shared.network);
        let tick_guard = shared.ticker.register_guest();

        let is_replay = recorder
            .as_ref()
            .is_some_and(|recorder| recorder.is_replay());
        let (cores, memory_budget) = if is_replay {
            (&shared.background_cores, &shared.background_memory_budget)
        } else {
            (&shared.cores, &shared.memory_budget)
        };
        let holds_connection = gateway
            .grants
            .sql
            .iter()
            .any(|grant| grant.access == DatabaseAccess::Write);
        let holder = MemoryHolder::new(
            &job.kind,
            limits.memory_bytes + module.extra_memory_bytes(),
            holds_connection,
            Arc::clone(&activity),
        );
        let memory = JobMemoryLimiter::new(Arc::clone(memory_budget), holder);

        let guest_kind = gateway.grants.guest_kind(&job.kind).to_owned();
        let command = match module.entry_point() {
            HandlerEntryPoint::Component(_)
            | HandlerEntryPoint::Direct(_)
            | HandlerEntryPoint::SqlScript(_)
            | HandlerEntryPoint::Webhook => None,
            HandlerEntryPoint::Command(_) | HandlerEntryPoint::Program(_) => {
                let deadline_ms = wall_deadline_ms(timeout, recorder.as_deref());
                Some(WasiCommandIo::new(
                    module.name(),
                    &job,
                    &guest_kind,
                    deadline_ms,
                    limits.output_bytes,
                ))
            }
        };

        let grants = &gateway.grants;
        let mut file_threads = None;
        let wasi = if grants.dirs.is_empty() && recorder.is_none() && command.is_none() {
            wasi_context::without_extras(grants, &log)
        } else {
            let mut wasi = Box::new(wasi_context::builder(
                grants,
                recorder.as_ref(),
                command.as_ref(),
                &log,
            ));
            if !grants.dirs.is_empty() {
                let deadline = hard_deadline(&activity.clock);
                match open_dirs(shared, module, grants, wasi, deadline, &stop).await {
                    Ok((wasi_with_dirs, threads)) => {
                        wasi = wasi_with_dirs;
                        file_threads = Some(threads);
                    }
                    Err(outcome) => return SandboxAttemptReport::before_start(outcome),
                }
            }
            wasi_context::from_builder(wasi, grants)
        };

        // The block keeps the parts of the store out of this function's future.
        let mut store = {
            let http =
                GuestHttpState::new(&shared.http_lease_gate, &gateway, module, &activity, &log);
            let capabilities = AttemptCapabilityData::new(gateway, http, &job);
            let needs_accounting = host_usage::needs_accounting(module, &capabilities);
            let usage = HostResourceUsage::new(Arc::clone(&shared.file_budget), needs_accounting);
            let open_files = file_threads.clone().map(OpenFiles::new);
            let limiters = AttemptLimiters {
                memory,
                usage,
                open_files,
                activity: Arc::clone(&activity),
                tick_guard,
                stop: stop.clone(),
                log,
            };

            let mut state = GuestInstanceData::new(module, limiters, wasi, capabilities, command);
            state.rng = recorder.as_ref().map(|recorder| recorder.rng("program"));
            new_store(&shared.engine, state, limits)
        };

        let deadline_ms = wall_deadline_ms(timeout, recorder.as_deref());
        let guest = Box::pin(async {
            let call = pin!(call_entry_point(
                &mut store,
                module,
                &job,
                &guest_kind,
                limits,
                deadline_ms
            ));
            with_thread_pool(file_threads.as_deref(), call).await
        });

        let mut slicer = TimeSlicer::new(cores, &job, &activity, started_at);
        slicer.is_development_build = module.development_build().is_some();
        let ended = wait_for_end(
            pin!(AssertUnwindSafe(slicer.run(guest)).catch_unwind()),
            &activity.clock,
            &stop,
        )
        .await;

        let state = store.data_mut();
        state.time_spent = slicer.finish();
        module.record_files_wanted(state.usage.files_wanted());
        let report = build_report(ended, state, limits);

        if let Some(open_files) = state.open_files.take() {
            // Close the files on the file-call threads, because closing can block as long as a read.
            let wasi = std::mem::replace(&mut *state.wasi, WasiCtxBuilder::new().build_p1());
            let grace_end = Instant::from_std(clock::monotonic() + CANCEL_GRACE);
            let deadline = hard_deadline(&activity.clock).min(grace_end);
            Box::pin(open_files.close(wasi, deadline)).await;
        }

        // wasmtime's code drops the instance: a panic there must not end the worker.
        if catch_unwind(AssertUnwindSafe(move || drop(store))).is_err() {
            tracing::error!(handler = module.name(), "panic while dropping a sandbox");
        }
        report
    }
}

/// Decides the outcome of a guest that has ended, and takes its effects if it has completed.
fn build_report(
    ended: GuestCallEnd,
    state: &mut GuestInstanceData,
    limits: &JobLimits,
) -> SandboxAttemptReport {
    let memory_bytes_peak = state.memory.peak();
    let delivery = state.capabilities.http.delivery;

    let end = state.capabilities.end_step(ended);
    let mut outcome = classify::attempt_outcome(end.ended, state, limits);
    // The handler may have caught the refusal, but its work is incomplete.
    if let Some(message) = state.capabilities.http.changed_request() {
        outcome = SandboxOutcome::Failed {
            reason: FailureReason::Error,
            message,
            after_ms: None,
        };
    }
    // A repeat can take another branch than the run that has sent a request, just as a retry would.
    if matches!(outcome, SandboxOutcome::Completed(_))
        && let Some(method) = state.capabilities.left_out_method()
    {
        state.log.warn(&format!(
            "a {method} was sent before a conflict, and the job has now completed without making it: check its effect"
        ));
    }
    if let SandboxOutcome::Completed(result) = &mut outcome
        && let Some(new_step) = &end.new_step
        && let Some(value) = &new_step.step.value
    {
        *result = value.as_str().to_owned().into();
    }

    // A cancelled job counts as completed only if `is-cancelled` never returned true to the guest.
    let is_completed = matches!(outcome, SandboxOutcome::Completed(_));
    let stop = &state.stop;
    if stop.has_guest_seen_cancel()
        || (stop.reason() == Some(AttemptStopReason::Cancel) && !is_completed)
    {
        outcome = SandboxOutcome::Cancelled;
    }

    // A webhook has no handler that could ignore a limit, and its response decides about a retry.
    let is_webhook = state.capabilities.grants().webhook.is_some();
    if !is_webhook {
        let refusal = state.capabilities.last_limit_refusal();
        outcome = limits.on_limit.apply(outcome, refusal, &state.log);
    }

    let effects = match outcome {
        SandboxOutcome::Completed(_) => state.capabilities.take_effects(),
        _ => None,
    };
    SandboxAttemptReport {
        outcome,
        memory_bytes_peak,
        cpu: Some(state.time_spent.cpu_usage()),
        effects,
        delivery,
        step: end.new_step,
        is_step_mismatch: end.is_mismatch,
        has_sent: state.activity.has_sent() && !is_webhook,
    }
}

/// Gives the log a scrubber. The scrubber learns hidden values from the payload and the steps, and
/// through a recorder from bodies and state.
fn begin_scrubbing(
    module: &HandlerModule,
    job: &GuestJob,
    access: &mut AttemptGrantsAndServices,
    log: &JobLog,
) {
    log.set_scrubber(SecretScrubber::new(&[&access.grants]));
    // The steps of a trial share their log, and so its first scrubber.
    let scrubber = log.scrubber();
    let hides_values = !scrubber.pointers().is_empty();
    if !hides_values {
        return;
    }

    scrubber.learn_hidden_values(&job.payload);
    for step in job.steps.iter().flat_map(|run| run.done.iter()) {
        for (_, part) in RecordedStep::from_step(step).parts {
            scrubber.learn_step(&part.bytes());
        }
    }

    if access.recorder.is_none() {
        access.recorder = JournalRecorder::record(module.sha256(), job);
    }
    if let Some(recorder) = &access.recorder {
        recorder.share_scrubber(&scrubber);
    }
}

/// Opens the directories of a guest, and starts the threads for its file calls.
///
/// # Errors
/// The end of the attempt, if either step fails.
async fn open_dirs(
    shared: &SharedSandboxResources,
    module: &HandlerModule,
    grants: &Arc<Grants>,
    mut wasi: Box<WasiCtxBuilder>,
    deadline: Instant,
    stop: &StopSignal,
) -> Result<(Box<WasiCtxBuilder>, Arc<FileThreadPool>), SandboxOutcome> {
    let failed = |reason, message| SandboxOutcome::Failed {
        reason,
        message,
        after_ms: None,
    };
    let unresponsive = |detail| {
        failed(
            FailureReason::Timeout,
            format!("its directories (allow.dirs) do not respond: {detail}"),
        )
    };

    // By manifest: a directory that only a candidate has must not block the threads of the stable version.
    let manifest = grants.manifest_file_for(module.name());
    let threads = shared
        .file_thread_pools
        .for_handler(&manifest)
        .map_err(|error| {
            let message = format!("no thread for calls to files: {error}");
            failed(FailureReason::Trap, message)
        })?;
    if threads.is_exhausted() {
        return Err(unresponsive(
            "too many calls of earlier jobs have not returned",
        ));
    }

    let grants = Arc::clone(grants);
    let opening = threads.run_blocking(move || preopen_dirs(&mut wasi, &grants).map(|()| wasi));
    tokio::select! {
        biased;
        opened = timeout_at(deadline, opening) => match opened {
            Ok(Some(Ok(wasi))) => Ok((wasi, threads)),
            Ok(Some(Err(message))) => Err(failed(FailureReason::Denied, message)),
            Ok(None) => Err(failed(FailureReason::Denied, "its directories cannot be opened".to_owned())),
            Err(_) => Err(unresponsive("they could not be opened in time")),
        },
        reason = stop.stopped() => Err(classify::outcome_from_stop(reason)),
    }
}

/// Waits for the guest's call to return, for its timeout, or for a stop.
async fn wait_for_end<F>(
    mut guest: Pin<&mut F>,
    attempt_clock: &AttemptClock,
    stop: &StopSignal,
) -> GuestCallEnd
where
    F: Future<Output = std::thread::Result<GuestCallResult>>,
{
    let reason = tokio::select! {
        biased;
        called = &mut guest => return end_of_call(called),
        () = timed_out(attempt_clock) => return GuestCallEnd::TimedOut,
        reason = stop.stopped() => reason,
    };
    if !stop.has_cancel_grace() {
        return GuestCallEnd::Stopped(reason);
    }

    let grace_end = Instant::from_std(clock::monotonic() + CANCEL_GRACE + CHECKPOINT_GRACE);
    match timeout_at(hard_deadline(attempt_clock).min(grace_end), guest).await {
        Ok(called) => end_of_call(called),
        Err(_) => GuestCallEnd::Stopped(reason),
    }
}

/// Resolves when the attempt has used up its time. Each pause of its clock moves that moment.
async fn timed_out(attempt_clock: &AttemptClock) {
    loop {
        let deadline = hard_deadline(attempt_clock);
        if clock::monotonic() >= deadline.into_std() {
            return;
        }
        sleep_until(deadline).await;
    }
}

/// When the future of a guest is dropped, if no checkpoint has stopped it.
fn hard_deadline(attempt_clock: &AttemptClock) -> Instant {
    Instant::from_std(attempt_clock.deadline() + CHECKPOINT_GRACE)
}

fn end_of_call(called: std::thread::Result<GuestCallResult>) -> GuestCallEnd {
    match called {
        Ok(called) => GuestCallEnd::Returned(called),
        Err(panic) => GuestCallEnd::HostPanic(panic_text(panic.as_ref())),
    }
}

fn new_store(
    engine: &Engine,
    state: GuestInstanceData,
    limits: &JobLimits,
) -> Store<GuestInstanceData> {
    let copy_bytes_max = CALL_BYTES_MIN.max(limits.output_bytes.saturating_add(CALL_BYTES_MARGIN));

    let mut store = Store::new(engine, state);
    store.limiter(|state| &mut state.memory);
    store.set_hostcall_fuel(copy_bytes_max);
    store.set_max_component_handles(HANDLES_MAX);
    checkpoint::install(&mut store);
    store
}

async fn call_entry_point(
    store: &mut Store<GuestInstanceData>,
    module: &HandlerModule,
    job: &GuestJob,
    guest_kind: &str,
    limits: &JobLimits,
    deadline_ms: u64,
) -> GuestCallResult {
    let meta = borrow_pairs(&job.meta);
    let facts = borrow_pairs(&job.facts);
    let wit_job = Job {
        id: &job.id,
        kind: guest_kind,
        queue: &job.queue,
        attempt: job.attempt,
        max_attempts: job.max_attempts,
        enqueued_at: job.enqueued_ms,
        due_at: job.due_ms,
        deadline: deadline_ms,
        meta: &meta,
        facts: &facts,
        payload: &job.payload,
    };

    match module.entry_point() {
        HandlerEntryPoint::Direct(handler) => handler.call(store, wit_job).await,
        HandlerEntryPoint::Component(handler) => {
            let instance = handler.instantiate_async(&mut *store).await?;
            instance
                .hourhand_job_handler()
                .call_handle(store, wit_job)
                .await
        }
        HandlerEntryPoint::Command(command) => {
            let command = command.instantiate_async(&mut *store).await?;
            let status = command.wasi_cli_run().call_run(store).await?;
            // A return counts as an exit code.
            Err(I32Exit(i32::from(status.is_err())).into())
        }
        HandlerEntryPoint::Program(program) => Err(preview1::run(program, store).await),
        // These two are boxed, so that the future of other jobs stays small.
        HandlerEntryPoint::SqlScript(sql) => {
            Box::pin(script::run(store.data_mut(), sql, job, limits.output_bytes)).await
        }
        HandlerEntryPoint::Webhook => Box::pin(webhook::run(store.data_mut(), job, limits)).await,
    }
}

/// The earliest time at which an attempt that begins now times out, in milliseconds since 1970.
fn wall_deadline_ms(timeout: Duration, recorder: Option<&JournalRecorder>) -> u64 {
    let real_ms = clock::wall_ms().saturating_add(timeout.as_millis() as u64);
    recorder.map_or(real_ms, |recorder| recorder.deadline_ms(real_ms))
}

fn borrow_pairs(pairs: &[(String, String)]) -> Vec<(&str, &str)> {
    pairs
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect()
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "no message".to_owned()
    }
}
