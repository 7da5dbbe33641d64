//! A job from its claim until it is settled, and the host services (state reads, progress) that its
//! handler uses.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::clock::StoreClock;
use hourhand_core::effects::{JobProgress, StateSnapshot};
use hourhand_core::job::{Mark, MarkChanges};
use hourhand_core::names::Name;
use hourhand_core::steps::{Step, log_heading};
use hourhand_sandbox::{
    AttemptLogFields, AttemptTrace, HostServiceError, HostServices, JobLog, StopSignal,
    WorkflowRunHistory,
};
use hourhand_store::{ClaimedJob, HandlerStateStore, JournalWrite, Lease, LogWrite};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::sent_so_far::SentSoFar;

pub(crate) struct ActiveJob {
    claimed: ClaimedJob,
    /// The current record number. It can change when the job is restored in a store that lost data.
    record: AtomicU64,
    /// Memory that the outcome uses, in bytes, once there is an outcome.
    outcome_bytes: AtomicUsize,
    /// The store's clock as of the claim, for converting the due time.
    pub(crate) clock: StoreClock,
    /// The store's time of the claim, or the due time of a prefetched job. In milliseconds since 1970.
    pub(crate) taken_ms: u64,
    pub(crate) stop: StopSignal,
    pub(crate) log: Arc<JobLog>,
    progress: Mutex<Option<JobProgress>>,
    /// Counts the job's progress reports.
    progress_version: AtomicU64,
    state_reader: KeyValueStateReader,
    /// The journal of the attempt, if it is to be stored.
    journal: Mutex<Option<Bytes>>,
    /// Set when the attempt begins, if the runner exports traces.
    pub(crate) trace: OnceLock<Arc<AttemptTrace>>,
    /// Set before a handler with steps starts.
    pub(crate) steps: OnceLock<WorkflowRunHistory>,
    /// Set if a run resumes from a receipt: the [`WorkflowRunHistory::last_wait`] of the attempt that wrote
    /// the receipt.
    pub(crate) wait_from_receipt: OnceLock<Box<Step>>,
    pub(crate) sent: SentSoFar,
    /// What this attempt has learnt about the job. The store gets it with the outcome.
    mark_changes: Mutex<MarkChanges>,
}

/// Reads state for running jobs.
#[derive(Clone)]
pub(crate) struct KeyValueStateReader {
    pub(crate) store: Arc<dyn HandlerStateStore>,
    /// The IO runtime, where store calls make progress even while all guest threads are busy.
    pub(crate) io: tokio::runtime::Handle,
}

impl ActiveJob {
    pub(crate) fn new(
        claimed: ClaimedJob,
        clock: StoreClock,
        claimed_ms: u64,
        log_bytes: usize,
        state_reader: KeyValueStateReader,
    ) -> Self {
        let log = JobLog::new(log_bytes).forwarded(|| AttemptLogFields {
            id: claimed.job.id.to_string(),
            kind: claimed.job.kind.to_string(),
            attempt: claimed.attempt,
            trace: claimed.job.traceparent.clone(),
        });

        Self {
            taken_ms: claimed_ms.max(claimed.due_ms),
            record: AtomicU64::new(claimed.lease.record),
            claimed,
            outcome_bytes: AtomicUsize::new(0),
            clock,
            stop: StopSignal::new(),
            log: Arc::new(log),
            progress: Mutex::default(),
            progress_version: AtomicU64::new(0),
            state_reader,
            journal: Mutex::default(),
            trace: OnceLock::new(),
            steps: OnceLock::new(),
            wait_from_receipt: OnceLock::new(),
            sent: SentSoFar::default(),
            mark_changes: Mutex::default(),
        }
    }

    /// The same job under the same lease, for another run after a conflict. Its log and its progress continue.
    pub(crate) fn for_repeat(&self) -> Self {
        Self {
            claimed: self.claimed.clone(),
            record: AtomicU64::new(self.record.load(Ordering::SeqCst)),
            outcome_bytes: AtomicUsize::new(0),
            clock: self.clock,
            taken_ms: self.taken_ms,
            stop: self.stop.clone(),
            log: Arc::clone(&self.log),
            progress: Mutex::new(self.progress.lock().clone()),
            progress_version: AtomicU64::new(self.progress_version.load(Ordering::Acquire)),
            state_reader: self.state_reader.clone(),
            journal: Mutex::default(),
            trace: OnceLock::new(),
            steps: OnceLock::new(),
            wait_from_receipt: OnceLock::new(),
            sent: self.sent.for_repeat(),
            mark_changes: Mutex::new(self.mark_changes()),
        }
    }

    /// The value of a mark, with the changes of this attempt.
    pub(crate) fn mark(&self, mark: Mark) -> u64 {
        let changed = self.mark_changes.lock().get(mark);
        changed.unwrap_or(self.claimed.marks.get(mark))
    }

    pub(crate) fn has_mark(&self, mark: Mark) -> bool {
        self.mark(mark) != 0
    }

    /// Changes a mark with the outcome of this attempt.
    pub(crate) fn set_mark(&self, mark: Mark, value: impl Into<u64>) {
        let value: u64 = value.into();
        if value != self.mark(mark) {
            self.mark_changes.lock().set(mark, value);
        }
    }

    pub(crate) fn mark_changes(&self) -> MarkChanges {
        self.mark_changes.lock().clone()
    }

    /// The current time on the store's clock, in milliseconds since 1970.
    pub(crate) fn store_now_ms(&self) -> u64 {
        self.clock.now_us() / 1_000
    }

    /// The lease token, which is unique in this session.
    pub(crate) fn token(&self) -> u64 {
        self.claimed.lease.token
    }

    /// The lease, with the current record number.
    pub(crate) fn current_lease(&self) -> Lease {
        Lease {
            record: self.record.load(Ordering::SeqCst),
            ..self.claimed.lease.clone()
        }
    }

    /// The job as it was claimed, with the current record number.
    pub(crate) fn with_current_lease(&self) -> ClaimedJob {
        ClaimedJob {
            lease: self.current_lease(),
            ..self.claimed.clone()
        }
    }

    /// Sets the record number. True if it changed.
    pub(crate) fn renumber(&self, record: u64) -> bool {
        self.record.swap(record, Ordering::SeqCst) != record
    }

    /// Memory that the payload and the outcome use until the job is settled, in bytes.
    pub(crate) fn unsettled_bytes(&self) -> usize {
        self.claimed.job.payload.len() + self.outcome_bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn set_outcome_bytes(&self, bytes: usize) {
        self.outcome_bytes.store(bytes, Ordering::SeqCst);
    }

    /// Attaches the attempt's journal, which the outcome writer writes before the outcome.
    pub(crate) fn set_journal(&self, journal: Bytes) {
        *self.journal.lock() = Some(journal);
    }

    /// The journal, for the store.
    pub(crate) fn journal_write(&self) -> Option<JournalWrite> {
        let journal = self.journal.lock().clone()?;
        Some(JournalWrite {
            lease: self.current_lease(),
            attempt: self.claimed.attempt,
            journal,
        })
    }

    /// The trace id in hex, for log lines.
    pub(crate) fn trace_id(&self) -> Option<String> {
        let trace = self.trace.get()?;
        Some(format!("{:032x}", trace.context.trace_id))
    }

    /// Grows with each log write and each progress report. 0 until the first one.
    pub(crate) fn log_version(&self) -> u64 {
        self.log.version() + self.progress_version.load(Ordering::Acquire)
    }

    /// The log so far and the latest progress, for the store.
    pub(crate) fn log_write(&self) -> LogWrite {
        let has_progress = self.progress_version.load(Ordering::Acquire) > 0;

        let mut text = self.log.text();
        if let Some(steps) = self.steps.get()
            && !text.is_empty()
        {
            text.insert_str(0, &log_heading(steps.done.len() + 1));
        }

        let lease = self.current_lease();
        let progress = if has_progress {
            self.progress.lock().clone()
        } else {
            None
        };
        LogWrite {
            lease,
            attempt: self.claimed.attempt,
            text,
            progress,
        }
    }
}

impl Deref for ActiveJob {
    type Target = ClaimedJob;

    fn deref(&self) -> &ClaimedJob {
        &self.claimed
    }
}

#[async_trait]
impl HostServices for ActiveJob {
    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError> {
        let store = self.state_reader.store.clone();
        let bucket = bucket.clone();
        let keys = keys.to_vec();
        let read = async move { store.read_state(&bucket, &keys).await };

        // Not on the guest threads: they may all be computing when the store replies.
        let task = AbortOnDrop(self.state_reader.io.spawn(read));
        match task.join().await {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(error)) => Err(HostServiceError(error.to_string())),
            Err(_) => Err(HostServiceError(
                "the runner failed while it read the state; its log has the reason".to_owned(),
            )),
        }
    }

    fn progress(&self, progress: JobProgress) {
        *self.progress.lock() = Some(progress);
        self.progress_version.fetch_add(1, Ordering::AcqRel);
    }

    fn trace(&self) -> Option<&Arc<AttemptTrace>> {
        self.trace.get()
    }
}

/// A spawned store call that is aborted when the run that made it is dropped.
struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> AbortOnDrop<T> {
    async fn join(mut self) -> Result<T, tokio::task::JoinError> {
        (&mut self.0).await
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
