//! Replays finished jobs on the candidate of a canary, without side effects, and compares the two runs.
//!
//! Shadow runs have their own slots and a thread of the lowest priority, so that no job waits for them. If that thread can't
//! keep up, some are skipped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::{io, thread};

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::Handler;
use hourhand_handlers::canary::{CanaryVersions, ShadowDifferenceExample, ShadowRunStats};
use hourhand_sandbox::{
    AttemptGrantsAndServices, BACKGROUND_RUNS_MAX, HostServices, JobLimits, JobLog, Journal,
    JournalRecorder, Sandbox, SecretScrubber, StopSignal,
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
pub(crate) struct ShadowComparisonVersions {
    pub(crate) versions: CanaryVersions,
    pub(crate) stable: Arc<Handler>,
    pub(crate) candidate: Arc<Handler>,
}

/// A finished run on the stable version, which the candidate is to do again.
pub(crate) struct ShadowRun {
    pub(crate) journal: Journal,
    pub(crate) limits: JobLimits,
    /// Reads state that the original run did not read.
    pub(crate) services: Arc<dyn HostServices>,
}

/// The results of a kind's shadow runs that are not yet written to the store.
pub(crate) struct PendingShadowStats {
    pub(crate) versions: CanaryVersions,
    pub(crate) stats: ShadowRunStats,
}

impl PendingShadowStats {
    fn new(versions: &CanaryVersions) -> Self {
        Self {
            versions: versions.clone(),
            stats: ShadowRunStats::default(),
        }
    }
}

type ShadowStatsByKind = BTreeMap<Name, PendingShadowStats>;

pub(crate) struct ShadowRunQueue {
    runs: Sender<(ShadowComparisonVersions, ShadowRun)>,
    waiting_bytes: Arc<AtomicUsize>,
    results: Arc<Mutex<ShadowStatsByKind>>,
    pub(crate) results_ready: Arc<Notify>,
}

impl ShadowRunQueue {
    /// Starts the thread.
    ///
    /// # Errors
    /// When the thread or its runtime cannot be created.
    pub(crate) fn start(sandbox: Arc<Sandbox>) -> io::Result<Self> {
        let (runs, queue) = channel(WAITING_MAX);
        let worker = ShadowRunWorker {
            sandbox,
            results: Arc::default(),
            results_ready: Arc::default(),
            waiting_bytes: Arc::default(),
        };
        let ShadowRunWorker {
            results,
            results_ready,
            waiting_bytes,
            ..
        } = worker.clone();

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let work = move || {
            lower_priority();
            runtime.block_on(worker.run_queue(queue));
            runtime.shutdown_background();
        };
        thread::Builder::new()
            .name("shadows".to_owned())
            .spawn(work)?;

        Ok(Self {
            runs,
            waiting_bytes,
            results,
            results_ready,
        })
    }

    /// Queues a shadow run. Counts it as left out if `run` is `None` or the queue is full. Never blocks.
    pub(crate) fn submit(&self, shadowed: ShadowComparisonVersions, run: Option<ShadowRun>) {
        let size = run.as_ref().map_or(0, |run| run.journal.size());
        let waiting_bytes = self.waiting_bytes.load(Relaxed);

        if let Ok(permit) = self.runs.try_reserve()
            && waiting_bytes + size <= WAITING_BYTES_MAX
            && let Some(run) = run
        {
            self.waiting_bytes.fetch_add(size, Relaxed);
            permit.send((shadowed, run));
        } else {
            update_stats(&self.results, &shadowed, |stats| stats.left_out += 1);
            self.results_ready.notify_one();
        }
    }

    /// Takes the results collected since the last call.
    pub(crate) fn take_results(&self) -> ShadowStatsByKind {
        std::mem::take(&mut *self.results.lock())
    }

    /// Puts back results that could not be written to the store.
    pub(crate) fn put_back_results(&self, unwritten: ShadowStatsByKind) {
        let mut results = self.results.lock();
        for (kind, older) in unwritten {
            let pending = results
                .entry(kind)
                .or_insert_with(|| PendingShadowStats::new(&older.versions));
            if pending.versions == older.versions {
                pending.stats.add(older.stats);
            }
        }

        self.results_ready.notify_one();
    }
}

/// Updates the pending results of a kind. Results of other versions are discarded first.
fn update_stats(
    results: &Mutex<ShadowStatsByKind>,
    shadowed: &ShadowComparisonVersions,
    update: impl FnOnce(&mut ShadowRunStats),
) {
    let mut results = results.lock();
    let pending = results
        .entry(shadowed.candidate.kind.clone())
        .or_insert_with(|| PendingShadowStats::new(&shadowed.versions));
    if pending.versions != shadowed.versions {
        *pending = PendingShadowStats::new(&shadowed.versions);
    }

    update(&mut pending.stats);
}

#[derive(Clone)]
struct ShadowRunWorker {
    sandbox: Arc<Sandbox>,
    results: Arc<Mutex<ShadowStatsByKind>>,
    results_ready: Arc<Notify>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl ShadowRunWorker {
    /// The body of the shadow thread. Ends when the runner is dropped.
    async fn run_queue(self, mut queue: Receiver<(ShadowComparisonVersions, ShadowRun)>) {
        let slots = Arc::new(Semaphore::new(BACKGROUND_RUNS_MAX));
        while let Some((shadowed, mut run)) = queue.recv().await {
            run.journal.replay_with_steps(shadowed.candidate.has_steps);
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
                return;
            };
            self.waiting_bytes.fetch_sub(run.journal.size(), Relaxed);

            let worker = self.clone();
            tokio::spawn(async move {
                worker.run_shadow(&shadowed, &run).await;
                drop(slot);
            });
        }
    }

    async fn run_shadow(&self, shadowed: &ShadowComparisonVersions, run: &ShadowRun) {
        // Real jobs have priority: skip the shadow while more than half of the memory is in use.
        let has_room = self.sandbox.memory_in_use() <= self.sandbox.memory_cap() / 2;
        let compared = if has_room {
            replay_and_compare(&self.sandbox, shadowed, run).await
        } else {
            None
        };

        let stats = compared.unwrap_or(ShadowRunStats {
            left_out: 1,
            ..ShadowRunStats::default()
        });
        update_stats(&self.results, shadowed, |total| total.add(stats));
        self.results_ready.notify_one();
    }
}

/// Replays a run on the candidate and compares. `None` if there was no room for it, it was stopped, or it left no journal.
async fn replay_and_compare(
    sandbox: &Sandbox,
    shadowed: &ShadowComparisonVersions,
    run: &ShadowRun,
) -> Option<ShadowRunStats> {
    let candidate = &shadowed.candidate;
    let recorder = JournalRecorder::replay(&run.journal, SecretScrubber::default());
    let job = run.journal.guest_job();
    let access = AttemptGrantsAndServices {
        grants: Arc::clone(&candidate.grants),
        services: Some(Arc::clone(&run.services)),
        http_mock: None,
        sql: None,
        recorder: Some(Arc::clone(&recorder)),
    };
    let log = Arc::new(JobLog::new(run.limits.log_bytes));
    let stop = StopSignal::new();

    let began = monotonic();
    let report = sandbox
        .run_with(&candidate.module, job, &run.limits, access, stop, log)
        .await;
    let duration = monotonic().saturating_duration_since(began);
    if matches!(
        report.outcome,
        SandboxOutcome::NoRoom(_) | SandboxOutcome::Released(_)
    ) {
        return None;
    }

    let replayed = recorder.journal(&report, duration).ok()?;
    let duration_us = [run.journal.duration_us, replayed.duration_us];
    let memory_bytes = [run.journal.memory_bytes, replayed.memory_bytes];
    let example = describe_difference(shadowed, &run.journal, replayed).map(|difference| {
        ShadowDifferenceExample {
            job: format!("{}/{}", run.journal.job.queue, run.journal.job.id),
            enqueued_ms: run.journal.job.enqueued_ms,
            difference,
        }
    });
    Some(ShadowRunStats::from_run(example, duration_us, memory_bytes))
}

/// The first difference between two runs, without the values that either version's manifest hides.
fn describe_difference(
    shadowed: &ShadowComparisonVersions,
    original: &Journal,
    mut replayed: Journal,
) -> Option<String> {
    original.outputs.difference(&replayed.outputs)?;

    let scrubber = SecretScrubber::new(&[&shadowed.stable.grants, &shadowed.candidate.grants]);
    let [clean_original, clean_replayed] =
        scrubber.redact_journals([original.clone(), replayed.clone()]);
    if let Some(shown) = clean_original.outputs.difference(&clean_replayed.outputs) {
        return Some(scrubber.redact_and_truncate(shown, EXAMPLE_BYTES_MAX));
    }

    // Each version has scrubbed its message by its own manifest, which is no difference between the runs.
    replayed
        .outputs
        .message
        .clone_from(&original.outputs.message);
    original
        .outputs
        .difference(&replayed.outputs)
        .map(|_| "a value that is not shown".to_owned())
}

/// Gives the calling thread the lowest scheduling priority.
#[allow(unsafe_code, reason = "the standard library sets no priorities")]
fn lower_priority() {
    const LOWEST: i32 = 19;
    // SAFETY: the calls have no memory effects. On Linux, the priority is that of the thread.
    let status = unsafe { libc::setpriority(libc::PRIO_PROCESS, libc::gettid() as u32, LOWEST) };
    if status != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "shadows run with the usual priority");
    }
}
