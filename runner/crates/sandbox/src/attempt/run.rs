//! Runs one job in a fresh instance, within its limits, whatever the guest does.
//!
//! Three things stop a guest: a checkpoint if it computes or calls the host, the timeout if it waits in a host call, and
//! the memory limit. After any of them, the store is dropped and never entered again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use hourhand_core::clock;
use hourhand_core::effects::Effects;
use hourhand_core::outcome::{Reason, RunEnd};
use wasmtime::{Engine, Store};
use wasmtime_wasi::{I32Exit, WasiCtxBuilder};

use crate::grants::Grants;

use super::bindings::hourhand::job::types::{Failure, Job};
use super::checkpoint::{self, CANCEL_GRACE};
use super::classify::{self, Ended};
use super::command::Command;
use super::guest::{self, Bounds, GuestState};
use super::log::JobLog;
use super::stop::{Stop, StopSignal};
use super::{preview1, script, webhook};
use crate::capabilities::Capabilities;
use crate::capabilities::files::calls::{FileCalls, Opened, Threads};
use crate::capabilities::files::{self as dirs, calls as file_calls};
use crate::capabilities::http::webhook::{CONNECT_WITHIN, Delivery};
use crate::capabilities::http::{Client, GuestHttp, Network};
use crate::capabilities::outside::Outside;
use crate::journal::RecordedStep;
use crate::limits::cpu_slots::CpuSlots;
use crate::limits::host_usage::{self, HostUsage};
use crate::limits::limiter::{JobMemory, Meter};
use crate::limits::ticker::Ticker;
use crate::module::load::{Entry, Module};
use crate::{HostAccess, Limits, NewStep, Recorder, RunId, RunSteps, Sandbox, Scrub};

/// Time after the deadline for a checkpoint to stop a computing guest, before its future is dropped.
const GRACE: Duration = Duration::from_millis(20);
/// The limit on the bytes that one host call or the result may copy to the host. A larger output limit raises it.
const CALL_BYTES_MIN: usize = 16 << 20;
/// The maximum number of live handles of a guest.
const HANDLES_MAX: usize = 10_000;

/// The job as the guest sees it.
#[derive(Debug, Clone, Default)]
pub struct GuestJob {
    /// The job's id.
    pub id: String,
    /// Its kind.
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
    /// Identifies the run. The guest does not see it.
    pub run_id: RunId,
    /// `None` for a handler without steps.
    pub steps: Option<RunSteps>,
}

impl GuestJob {
    /// The fact that has the backoff after this attempt, in milliseconds.
    pub const BACKOFF_FACT: &str = "backoff_ms";
    /// The fact that identifies the job over all its attempts, in hex digits. Only webhook handlers get it.
    pub const KEY_FACT: &str = "key";
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct RunReport {
    /// How the run ended.
    pub end: RunEnd,
    /// The highest use of memory, in bytes.
    pub memory_bytes_peak: u64,
    /// Jobs and state that are committed with its completion. `None` for every other end.
    pub effects: Option<Box<Effects>>,
    /// What became of a webhook's request. `None` if the run shows nothing about a server.
    pub delivery: Option<Delivery>,
    /// With a step, a completion is the end of that step, and its result is the step's value.
    pub step: Option<Box<NewStep>>,
}

impl RunReport {
    /// The report of a run that ends before its handler starts.
    pub fn before_start(end: RunEnd) -> Self {
        Self {
            end,
            memory_bytes_peak: 0,
            effects: None,
            delivery: None,
            step: None,
        }
    }
}

/// The result of the guest's function, or why there is none.
pub(super) type Called = wasmtime::Result<Result<Vec<u8>, Failure>>;

/// The engine, and all else that the runs of a process share.
pub(crate) struct SharedEngine {
    pub(crate) engine: Engine,
    /// Memory and open files of all jobs.
    pub(crate) meter: Arc<Meter>,
    pub(crate) files: Arc<Meter>,
    pub(crate) cpu_slots: CpuSlots,
    /// The CPU slots and the separate memory budget of background runs (replays).
    pub(crate) background: CpuSlots,
    pub(crate) background_memory: Arc<Meter>,
    pub(crate) ticker: Ticker,
    pub(crate) file_calls: FileCalls,
    pub(crate) http: Arc<Client>,
    pub(crate) network: Arc<Network>,
}

impl Sandbox {
    /// Runs one job in a fresh instance that reaches nothing outside. Never panics, and takes at most a moment longer
    /// than its timeout. Call it on the guest runtime: a guest that computes holds its thread for 10 ms at a time.
    pub async fn run(
        &self,
        module: &Module,
        job: GuestJob,
        limits: &Limits,
        stop: StopSignal,
        log: Arc<JobLog>,
    ) -> RunReport {
        self.run_with(module, job, limits, HostAccess::default(), stop, log)
            .await
    }

    /// Like `run`, but with the grants and services in `access`.
    pub async fn run_with(
        &self,
        module: &Module,
        job: GuestJob,
        limits: &Limits,
        mut access: HostAccess,
        stop: StopSignal,
        log: Arc<JobLog>,
    ) -> RunReport {
        let shared = &self.shared;
        if let Some(why) = stop.get() {
            return RunReport::before_start(classify::stopped(why));
        }
        begin_scrubbing(module, &job, &mut access, &log);
        let recorder = access.recorder.clone();
        let outside = Outside::new(access, &shared.network);
        let timeout = Duration::from_millis(limits.timeout_ms.max(1));
        let to_connect = if outside.grants.webhook.is_some() {
            CONNECT_WITHIN
        } else {
            Duration::ZERO
        };
        let deadline = clock::monotonic() + to_connect + timeout;
        let ticking = shared.ticker.guest();
        let in_background = recorder
            .as_ref()
            .is_some_and(|recorder| recorder.is_replay());
        let (slots, meter) = match in_background {
            true => (&shared.background, &shared.background_memory),
            false => (&shared.cpu_slots, &shared.meter),
        };
        let memory = JobMemory::new(Arc::clone(meter), limits.memory_bytes);
        let command = match module.entry() {
            Entry::Handler(_) | Entry::Direct(_) | Entry::Script(_) | Entry::Webhook => None,
            Entry::Command(_) | Entry::Program(_) => Some(Command::new(
                module.name(),
                &job,
                ends_at(timeout, recorder.as_deref()),
                limits.output_bytes,
            )),
        };
        let outer = tokio::time::Instant::from_std(deadline + GRACE);
        let mut wasi = guest::wasi(&outside.grants, recorder.as_ref(), command.as_ref(), &log);
        let mut file_threads = None;
        if !outside.grants.dirs.is_empty() {
            match with_dirs(shared, module, &outside.grants, wasi, outer, &stop).await {
                Ok((given, threads)) => (wasi, file_threads) = (given, Some(threads)),
                Err(end) => return RunReport::before_start(end),
            }
        }
        let http = GuestHttp::new(&shared.http, &outside, module, deadline, &log);
        let capabilities = Capabilities::new(outside, http, &job);
        let usage = HostUsage::new(
            Arc::clone(&shared.files),
            host_usage::may_be_much(module, &capabilities),
        );
        let opened = file_threads.clone().map(Opened::new);
        let bounds = Bounds {
            memory,
            usage,
            opened,
            deadline,
            ticking,
            stop: stop.clone(),
            log,
        };
        let mut state = GuestState::new(module, bounds, wasi.build_p1(), capabilities, command);
        state.rng = recorder.as_ref().map(|recorder| recorder.rng("program"));
        let preempted = state.preempted.clone();
        let mut store = new_store(&shared.engine, state, limits);

        let ends_at = ends_at(timeout, recorder.as_deref());
        let in_slots = slots.take(preempted, call(&mut store, module, &job, limits, ends_at));
        let guest = file_calls::on(file_threads.as_deref(), in_slots);
        let ended = until_end(AssertUnwindSafe(guest).catch_unwind(), outer, &stop).await;
        let (memory_bytes_peak, delivery) = (
            store.data().memory.peak(),
            store.data().capabilities.http.delivery,
        );
        module.has_wanted(
            store.data().memory.wanted(),
            store.data().usage.files_wanted(),
        );
        let (ended, step) = store.data_mut().capabilities.end_step(ended);
        let mut end = classify::run_end(ended, store.data(), limits);
        if let (RunEnd::Completed(result), Some(value)) = (
            &mut end,
            step.as_ref().and_then(|new| new.step.value.as_ref()),
        ) {
            *result = value.as_str().to_owned().into();
        }
        let completed = matches!(end, RunEnd::Completed(_));
        // A cancelled job counts as completed only if `is-cancelled` never returned true to the guest.
        if stop.is_known_to_the_guest() || (stop.get() == Some(Stop::Cancel) && !completed) {
            end = RunEnd::Cancelled;
        }
        let effects = match end {
            RunEnd::Completed(_) => store.data_mut().capabilities.take_effects(),
            _ => None,
        };
        if let Some(opened) = store.data_mut().opened.take() {
            // Close the files on the file-call threads, because closing can block as long as a read.
            let wasi =
                std::mem::replace(&mut store.data_mut().wasi, WasiCtxBuilder::new().build_p1());
            opened
                .close(
                    wasi,
                    outer.min(tokio::time::Instant::from_std(
                        clock::monotonic() + CANCEL_GRACE,
                    )),
                )
                .await;
        }
        // wasmtime's code drops the instance: a panic there must not end the worker.
        if catch_unwind(AssertUnwindSafe(move || drop(store))).is_err() {
            tracing::error!(handler = module.name(), "panic while dropping a sandbox");
        }
        RunReport {
            end,
            memory_bytes_peak,
            effects,
            delivery,
            step,
        }
    }
}

/// Gives the log a scrubber. It learns hidden values from the payload and the steps, and through a recorder from bodies and state.
fn begin_scrubbing(module: &Module, job: &GuestJob, access: &mut HostAccess, log: &JobLog) {
    log.begin(Scrub::new(&[&access.grants]));
    // The steps of a trial share their log, and so its first scrubber.
    let scrub = log.scrub();
    if !scrub.pointers().is_empty() {
        scrub.learn(&job.payload);
        let steps = job.steps.iter().flat_map(|run| run.done.iter());
        steps
            .flat_map(|step| RecordedStep::of(step).parts)
            .for_each(|(_, it)| scrub.learn_step(&it.bytes()));
        access.recorder = access
            .recorder
            .take()
            .or_else(|| Recorder::record(module.sha256(), job));
        access
            .recorder
            .iter()
            .for_each(|recorder| recorder.share(&scrub));
    }
}

/// Opens the directories of a guest, and starts the threads for its file calls.
///
/// # Errors
/// The end of the run, if either step fails.
async fn with_dirs(
    shared: &SharedEngine,
    module: &Module,
    grants: &Arc<Grants>,
    mut wasi: WasiCtxBuilder,
    until: tokio::time::Instant,
    stop: &StopSignal,
) -> Result<(WasiCtxBuilder, Arc<Threads>), RunEnd> {
    let failed = |reason, message| RunEnd::Failed {
        reason,
        message,
        after_ms: None,
    };
    let silent = |what| {
        failed(
            Reason::Timeout,
            format!("its directories (allow.dirs) do not respond: {what}"),
        )
    };
    // By manifest: a directory that only a candidate has must not block the threads of the stable version.
    let threads = shared
        .file_calls
        .of(&grants.manifest_of(module.name()))
        .map_err(|error| {
            failed(
                Reason::Trap,
                format!("no thread for calls to files: {error}"),
            )
        })?;
    if threads.are_all_kept() {
        return Err(silent("too many calls of earlier jobs have not returned"));
    }
    let grants = Arc::clone(grants);
    let given = threads.call(move || dirs::give(&mut wasi, &grants).map(|()| wasi));
    tokio::select! {
        biased;
        given = tokio::time::timeout_at(until, given) => match given {
            Ok(Some(Ok(wasi))) => Ok((wasi, threads)),
            Ok(Some(Err(message))) => Err(failed(Reason::Denied, message)),
            Ok(None) => Err(failed(Reason::Denied, "its directories cannot be opened".to_owned())),
            Err(_) => Err(silent("they could not be opened in time")),
        },
        why = stop.stopped() => Err(classify::stopped(why)),
    }
}

/// Waits for the guest's call to return, for its timeout, or for a stop.
async fn until_end<F>(called: F, outer: tokio::time::Instant, stop: &StopSignal) -> Ended
where
    F: Future<Output = Result<Called, Box<dyn std::any::Any + Send>>>,
{
    let mut called = std::pin::pin!(called);
    let why = tokio::select! {
        biased;
        called = tokio::time::timeout_at(outer, &mut called) => {
            return called.map_or(Ended::TimedOut, returned);
        }
        why = stop.stopped() => why,
    };
    if !stop.may_end_itself() {
        return Ended::Stopped(why);
    }
    let until = outer.min(tokio::time::Instant::from_std(
        clock::monotonic() + CANCEL_GRACE + GRACE,
    ));
    tokio::time::timeout_at(until, called)
        .await
        .map_or(Ended::Stopped(why), returned)
}

fn returned(called: Result<Called, Box<dyn std::any::Any + Send>>) -> Ended {
    match called {
        Ok(called) => Ended::Called(called),
        Err(panic) => Ended::HostPanic(panic_text(panic.as_ref())),
    }
}

fn new_store(engine: &Engine, state: GuestState, limits: &Limits) -> Store<GuestState> {
    let mut store = Store::new(engine, state);
    store.limiter(|state| &mut state.memory);
    store.set_hostcall_fuel(CALL_BYTES_MIN.max(limits.output_bytes.saturating_add(64 << 10)));
    store.set_max_component_handles(HANDLES_MAX);
    checkpoint::install(&mut store);
    store
}

async fn call(
    store: &mut Store<GuestState>,
    module: &Module,
    job: &GuestJob,
    limits: &Limits,
    deadline: u64,
) -> Called {
    let meta = borrowed(&job.meta);
    let facts = borrowed(&job.facts);
    let lowered = Job {
        id: &job.id,
        kind: &job.kind,
        queue: &job.queue,
        attempt: job.attempt,
        max_attempts: job.max_attempts,
        enqueued_at: job.enqueued_ms,
        due_at: job.due_ms,
        deadline,
        meta: &meta,
        facts: &facts,
        payload: &job.payload,
    };
    match module.entry() {
        Entry::Direct(handler) => handler.call(store, lowered).await,
        Entry::Handler(handler) => {
            let instance = handler.instantiate_async(&mut *store).await?;
            instance
                .hourhand_job_handler()
                .call_handle(store, lowered)
                .await
        }
        Entry::Command(command) => {
            let command = command.instantiate_async(&mut *store).await?;
            let ended = command.wasi_cli_run().call_run(store).await?;
            // A return counts as an exit code.
            Err(I32Exit(i32::from(ended.is_err())).into())
        }
        Entry::Program(program) => Err(preview1::run(program, store).await),
        Entry::Script(steps) => {
            script::run(store.data_mut(), steps, job, limits.output_bytes).await
        }
        // Boxed, so that the future of other jobs stays small.
        Entry::Webhook => Box::pin(webhook::run(store.data_mut(), job, limits)).await,
    }
}

/// The time in milliseconds since 1970 at which an attempt that begins now is stopped.
fn ends_at(timeout: Duration, recorder: Option<&Recorder>) -> u64 {
    let real = clock::wall_ms().saturating_add(timeout.as_millis() as u64);
    recorder.map_or(real, |recorder| recorder.deadline_ms(real))
}

fn borrowed(pairs: &[(String, String)]) -> Vec<(&str, &str)> {
    pairs
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect()
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}
