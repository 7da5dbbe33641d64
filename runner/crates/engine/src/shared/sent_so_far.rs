//! What the runs of one claim of a job have sent. `run/sent_requests.rs` has the rules.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use hourhand_core::clock::{BootTime, Monotonic};
use hourhand_sandbox::JournalRecorder;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

#[derive(Default)]
pub(crate) struct SentSoFar {
    /// 0 in the first run.
    pub(crate) repeat_number: u32,
    /// When the first run began. The job's history shows all runs as one attempt.
    pub(crate) first_start: OnceLock<(Monotonic, BootTime)>,
    has_sent: AtomicBool,
    is_safe_to_restart: AtomicBool,
    /// The recording of the last run, if a repeat may use it.
    recording: Mutex<Option<Arc<JournalRecorder>>>,
    has_lost_database_conflict: AtomicBool,
    state_reads: Mutex<StateReads>,
    /// The turn among the repeats that compete for a key. The job keeps it until the store has its outcome.
    turn: Mutex<Option<OwnedMutexGuard<()>>>,
}

#[derive(Default, Clone)]
struct StateReads {
    /// The keys that the last run has read, with their versions.
    versions: HashMap<String, u64>,
    /// One of them that had another version in the run before that.
    contested_key: Option<String>,
}

impl SentSoFar {
    /// The record of the run that repeats this one.
    pub(crate) fn for_repeat(&self) -> Self {
        Self {
            repeat_number: self.repeat_number + 1,
            first_start: self.first_start.clone(),
            has_sent: AtomicBool::new(true),
            is_safe_to_restart: AtomicBool::new(false),
            recording: Mutex::new(self.recording()),
            has_lost_database_conflict: AtomicBool::new(false),
            state_reads: Mutex::new(self.state_reads.lock().clone()),
            turn: Mutex::new(self.turn.lock().take()),
        }
    }

    pub(crate) fn record_state_reads(&self, reads: &[(String, u64)]) {
        let mut last = self.state_reads.lock();
        let contested = reads
            .iter()
            .find(|(key, version)| last.versions.get(key).is_some_and(|it| it != version));

        *last = StateReads {
            versions: reads.iter().cloned().collect(),
            contested_key: contested.map(|(key, _)| key.clone()),
        };
    }

    /// The state entry over which the job has lost a conflict. It is known from the second repeat on.
    pub(crate) fn contested_key(&self) -> Option<String> {
        self.state_reads.lock().contested_key.clone()
    }

    pub(crate) fn has_turn(&self) -> bool {
        self.turn.lock().is_some()
    }

    pub(crate) fn keep_turn(&self, turn: OwnedMutexGuard<()>) {
        *self.turn.lock() = Some(turn);
    }

    pub(crate) fn end_turn(&self) {
        self.turn.lock().take();
    }

    pub(crate) fn is_repeat(&self) -> bool {
        self.repeat_number > 0
    }

    /// Whether a request other than GET or HEAD may have reached a server, or a statement may have committed by itself.
    pub(crate) fn has_sent(&self) -> bool {
        self.has_sent.load(Relaxed)
    }

    pub(crate) fn mark_sent(&self, recording: Option<Arc<JournalRecorder>>) {
        self.has_sent.store(true, Relaxed);
        *self.recording.lock() = recording;
    }

    /// Whether its handler has started, and has no grant with which it could do anything twice.
    pub(crate) fn is_safe_to_restart(&self) -> bool {
        self.is_safe_to_restart.load(Relaxed)
    }

    pub(crate) fn mark_safe_to_restart(&self) {
        self.is_safe_to_restart.store(true, Relaxed);
    }

    pub(crate) fn recording(&self) -> Option<Arc<JournalRecorder>> {
        self.recording.lock().clone()
    }

    /// Whether this run's transaction has lost a deadlock or a serialisation conflict, so that a repeat follows.
    pub(crate) fn has_lost_database_conflict(&self) -> bool {
        self.has_lost_database_conflict.load(Relaxed)
    }

    pub(crate) fn mark_database_conflict(&self) {
        self.has_lost_database_conflict.store(true, Relaxed);
    }
}
