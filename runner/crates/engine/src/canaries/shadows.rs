//! Replays finished jobs on the candidate of a canary, without side effects, and compares the two runs.
//!
//! Shadow runs have their own slots and a thread of the lowest priority, so that no job waits for them. If that thread can't
//! keep up, some are skipped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{io, thread};

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::RunEnd;
use hourhand_handlers::Handler;
use hourhand_handlers::canary::{Example, Shadow, Versions};
use hourhand_sandbox::{
    BACKGROUND_RUNS_MAX, HostAccess, HostServices, JobLog, Journal, Limits, Recorder, Sandbox,
    Scrub, StopSignal,
};
use parking_lot::Mutex;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Notify, Semaphore};

/// Limits of the queue of shadow runs: their number, and the size of their journals in bytes.
const WAITING_MAX: usize = 1_000;
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Longest text of an example, in bytes.
const EXAMPLE_BYTES_MAX: usize = 500;

/// The versions that are compared.
pub(crate) struct ShadowOf {
    pub(crate) versions: Versions,
    pub(crate) stable: Arc<Handler>,
    pub(crate) candidate: Arc<Handler>,
}

/// A finished run on the stable version, which the candidate is to do again.
pub(crate) struct ShadowRun {
    pub(crate) journal: Journal,
    pub(crate) limits: Limits,
    /// Reads state that the original run did not read.
    pub(crate) services: Arc<dyn HostServices>,
}

/// Shadow results that are not yet written to the store.
type Results = Mutex<BTreeMap<Name, (Versions, Shadow)>>;

pub(crate) struct Shadows {
    runs: Sender<(ShadowOf, ShadowRun)>,
    waiting_bytes: Arc<AtomicUsize>,
    results: Arc<Results>,
    pub(crate) arrived: Arc<Notify>,
}

impl Shadows {
    /// Starts the thread.
    ///
    /// # Errors
    /// When the thread or its runtime cannot be created.
    pub(crate) fn start(sandbox: Arc<Sandbox>) -> io::Result<Self> {
        let (runs, to_run) = channel(WAITING_MAX);
        let worker = Worker {
            sandbox,
            results: Arc::default(),
            arrived: Arc::default(),
            waiting_bytes: Arc::default(),
        };
        let Worker {
            results,
            arrived,
            waiting_bytes,
            ..
        } = worker.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let work = move || {
            lower_priority();
            runtime.block_on(worker.work(to_run));
            runtime.shutdown_background();
        };
        thread::Builder::new()
            .name("shadows".to_owned())
            .spawn(work)?;
        Ok(Self {
            runs,
            waiting_bytes,
            results,
            arrived,
        })
    }

    /// Queues a shadow run. Counts it as left out if `run` is `None` or the queue is full. Never blocks.
    pub(crate) fn offer(&self, of: ShadowOf, run: Option<ShadowRun>) {
        let (size, waiting) = (
            run.as_ref().map_or(0, |run| run.journal.size()),
            self.waiting_bytes.load(Relaxed),
        );
        let place = self
            .runs
            .try_reserve()
            .ok()
            .filter(|_| waiting + size <= WAITING_BYTES_MAX);
        match (place, run) {
            (Some(place), Some(run)) => {
                self.waiting_bytes.fetch_add(size, Relaxed);
                place.send((of, run));
            }
            _ => {
                put(&self.results, &of, |shadow| shadow.left_out += 1);
                self.arrived.notify_one();
            }
        }
    }

    /// Takes the results collected since the last call.
    pub(crate) fn take(&self) -> BTreeMap<Name, (Versions, Shadow)> {
        std::mem::take(&mut *self.results.lock())
    }

    /// Puts back results that could not be written to the store.
    pub(crate) fn put_back(&self, results: BTreeMap<Name, (Versions, Shadow)>) {
        let mut all = self.results.lock();
        for (kind, (versions, shadow)) in results {
            let known = all
                .entry(kind)
                .or_insert_with(|| (versions.clone(), Shadow::default()));
            if known.0 == versions {
                known.1.add(shadow);
            }
        }
        self.arrived.notify_one();
    }
}

fn put(results: &Results, of: &ShadowOf, count: impl FnOnce(&mut Shadow)) {
    let mut results = results.lock();
    let known = results.entry(of.candidate.kind.clone());
    let (versions, shadow) = known.or_insert_with(|| (of.versions.clone(), Shadow::default()));
    if *versions != of.versions {
        (*versions, *shadow) = (of.versions.clone(), Shadow::default());
    }
    count(shadow);
}

#[derive(Clone)]
struct Worker {
    sandbox: Arc<Sandbox>,
    results: Arc<Results>,
    arrived: Arc<Notify>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Worker {
    /// The body of the shadow thread. Ends when the runner is dropped.
    async fn work(self, mut to_run: Receiver<(ShadowOf, ShadowRun)>) {
        let slots = Arc::new(Semaphore::new(BACKGROUND_RUNS_MAX));
        while let Some((of, mut run)) = to_run.recv().await {
            run.journal.replay_with_steps(of.candidate.steps);
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
                return;
            };
            self.waiting_bytes.fetch_sub(run.journal.size(), Relaxed);
            let worker = self.clone();
            tokio::spawn(async move {
                // Real jobs have priority: skip the shadow while more than half of the memory is in use.
                let has_room = worker.sandbox.memory_in_use() <= worker.sandbox.memory_cap() / 2;
                let compared = if has_room {
                    compare(&worker.sandbox, &of, &run).await
                } else {
                    None
                };
                let shadow = compared.unwrap_or(Shadow {
                    left_out: 1,
                    ..Shadow::default()
                });
                put(&worker.results, &of, |all| all.add(shadow));
                worker.arrived.notify_one();
                drop(slot);
            });
        }
    }
}

/// Replays a run on the candidate and compares. `None` if there was no room for it, it was stopped, or it left no journal.
async fn compare(sandbox: &Sandbox, of: &ShadowOf, run: &ShadowRun) -> Option<Shadow> {
    let candidate = &of.candidate;
    let (recorder, job) = (
        Recorder::replay(&run.journal, Scrub::default()),
        run.journal.guest_job(),
    );
    let access = HostAccess {
        grants: Arc::clone(&candidate.grants),
        services: Some(Arc::clone(&run.services)),
        http_answers: None,
        sql: None,
        recorder: Some(Arc::clone(&recorder)),
    };
    let (log, stop) = (
        Arc::new(JobLog::new(run.limits.log_bytes)),
        StopSignal::new(),
    );
    let began = monotonic();
    let report = sandbox
        .run_with(&candidate.module, job, &run.limits, access, stop, log)
        .await;
    let took: Duration = monotonic().saturating_duration_since(began);
    if matches!(report.end, RunEnd::NoRoom(_) | RunEnd::Released(_)) {
        return None;
    }
    let again = recorder.journal(&report, took).ok()?;
    let (duration_us, memory_bytes) = (
        [run.journal.duration_us, again.duration_us],
        [run.journal.memory_bytes, again.memory_bytes],
    );
    let example = difference(of, &run.journal, again).map(|difference| Example {
        job: format!("{}/{}", run.journal.job.queue, run.journal.job.id),
        enqueued_ms: run.journal.job.enqueued_ms,
        difference,
    });
    Some(Shadow::of(example, duration_us, memory_bytes))
}

/// The first difference between two runs, without what either version hides.
fn difference(of: &ShadowOf, before: &Journal, mut again: Journal) -> Option<String> {
    before.outputs.difference(&again.outputs)?;
    let scrub = Scrub::new(&[&of.stable.grants, &of.candidate.grants]);
    let [was, now] = scrub.clean([before.clone(), again.clone()]);
    if let Some(shown) = was.outputs.difference(&now.outputs) {
        return Some(scrub.message(shown, EXAMPLE_BYTES_MAX));
    }
    // Each version has scrubbed its message by its own manifest, which is no difference between the runs.
    again.outputs.message.clone_from(&before.outputs.message);
    before
        .outputs
        .difference(&again.outputs)
        .map(|_| "a value that is not shown".to_owned())
}

/// Lets all other threads go first.
#[allow(unsafe_code, reason = "the standard library sets no priorities")]
fn lower_priority() {
    const LOWEST: i32 = 19;
    // SAFETY: the calls have no memory effects. On Linux, the priority is that of the thread.
    let set = unsafe { libc::setpriority(libc::PRIO_PROCESS, libc::gettid() as u32, LOWEST) };
    if set != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "shadows run with the usual priority");
    }
}
