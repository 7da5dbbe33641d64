//! Restores the jobs in flight after the store has lost data.
//!
//! A restore is exclusive: it waits for claims and settles in progress, and new ones wait for it.
//! Otherwise it would recreate jobs that were settled meanwhile, and miss jobs that were claimed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_store::batch::calls;
use hourhand_store::work::continuity::{DataLossVerdict, StoreDataLossDetector, StoreWatermark};
use hourhand_store::{ClaimedJob, HeartbeatReply, JobRestoreOutcome, Store, StoreError};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::shared::in_flight::InFlightJobs;
use crate::shared::retention_policy::RetentionPolicy;

pub(crate) struct DataLossRecovery {
    retention: RetentionPolicy,
    state: Mutex<DataLossDetectionState>,
    /// Locked for writing during a restore, and for reading during a claim or settle.
    restoring: RwLock<()>,
    restore_count: AtomicU64,
}

#[derive(Default)]
struct DataLossDetectionState {
    detector: StoreDataLossDetector,
    /// Why the jobs in flight are to be restored; nothing is claimed until they are.
    loss_evidence: Option<&'static str>,
}

/// What a restore does with a job in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobRestoreMode {
    /// The store gets the job back, and its attempt goes on.
    Continue,
    /// Its attempt stops, and the store gets the job back as a waiting one.
    Release,
    /// Its attempt stops, and the job's source enqueues it again.
    Abandon,
}

/// Counts the results of a restore.
#[derive(Debug, Default)]
struct RestoredJobCounts {
    kept: u64,
    restored: u64,
    taken: u64,
    refused: u64,
}

impl DataLossRecovery {
    pub(crate) fn new(retention: RetentionPolicy) -> Self {
        Self {
            retention,
            state: Mutex::default(),
            restoring: RwLock::default(),
            restore_count: AtomicU64::default(),
        }
    }

    /// The heartbeat counter that a claim relies on. A store with a lower counter returns no jobs,
    /// so that no job starts twice. `None` when a heartbeat must come first.
    pub(crate) fn trusted_beat(&self) -> Option<u64> {
        let state = self.state.lock();
        let beat = state.detector.watermark().beat;
        (beat > 0 && state.loss_evidence.is_none()).then_some(beat)
    }

    /// Records the heartbeat counter in a claim's reply.
    pub(crate) fn record_claim_beat(&self, beat: u64) {
        self.state.lock().detector.claimed(beat);
    }

    /// The state that the reply to a heartbeat sent now will be compared with.
    pub(crate) fn watermark(&self) -> StoreWatermark {
        self.state.lock().detector.watermark()
    }

    /// Compares a heartbeat's reply with `before`, the watermark from when it was sent. Returns the
    /// evidence if the jobs in flight must be restored.
    ///
    /// If other runners declared the session lost, calls `on_declared_lost` before any claim can
    /// rely on the new counter.
    pub(crate) fn detect_loss(
        &self,
        before: StoreWatermark,
        reply: &HeartbeatReply,
        on_declared_lost: impl FnOnce(),
    ) -> Option<&'static str> {
        let mut state = self.state.lock();
        let continuity = state.detector.check(before, reply);
        match continuity {
            DataLossVerdict::RolledBack(evidence) => state.loss_evidence = Some(evidence),
            DataLossVerdict::Forgotten => on_declared_lost(),
            DataLossVerdict::Intact => {}
        }
        state.loss_evidence
    }

    /// Records a loss from before this runner's start.
    pub(crate) fn record_earlier_loss(&self, evidence: &'static str) {
        self.state.lock().loss_evidence = Some(evidence);
    }

    /// Whether a loss is known, and the jobs in flight are not restored yet.
    pub(crate) fn is_restore_pending(&self) -> bool {
        self.state.lock().loss_evidence.is_some()
    }

    /// Blocks restores while the guard is held. Hold it across a store call that adds or removes
    /// jobs in flight.
    pub(crate) async fn block_restores(&self) -> RwLockReadGuard<'_, ()> {
        self.restoring.read().await
    }

    /// How often jobs were restored.
    pub(crate) fn restore_count(&self) -> u64 {
        self.restore_count.load(SeqCst)
    }

    /// Restores all jobs in flight in a store that has lost data, and returns the store's identity.
    ///
    /// # Errors
    /// The store's error. The next heartbeat retries the restore.
    pub(crate) async fn restore(
        &self,
        store: &dyn Store,
        in_flight: &InFlightJobs,
        mode_of: &(dyn Fn(&ClaimedJob) -> JobRestoreMode + Sync),
        evidence: &'static str,
        monitored: Option<&LoopProgressReporter>,
    ) -> Result<String, StoreError> {
        let identity = store.identity().await?;

        let mut counts = RestoredJobCounts::default();
        {
            let _restore_guard = self.restoring.write().await;
            let mut restorer = JobRestorer {
                store,
                in_flight,
                mode_of,
                retention: &self.retention,
                monitored,
                counts: &mut counts,
            };
            restorer.restore_all().await?;
            self.restore_count.fetch_add(1, SeqCst);
        }

        let mut state = self.state.lock();
        state.detector.set_identity(&identity);
        state.loss_evidence = None;

        tracing::warn!(
            why = evidence,
            kept = counts.kept,
            restored = counts.restored,
            taken = counts.taken,
            refused = counts.refused,
            "store lost data: jobs in flight were restored"
        );
        Ok(identity)
    }
}

/// One restore of the jobs in flight.
struct JobRestorer<'a> {
    store: &'a dyn Store,
    in_flight: &'a InFlightJobs,
    mode_of: &'a (dyn Fn(&ClaimedJob) -> JobRestoreMode + Sync),
    retention: &'a RetentionPolicy,
    monitored: Option<&'a LoopProgressReporter>,
    counts: &'a mut RestoredJobCounts,
}

impl JobRestorer<'_> {
    async fn restore_all(&mut self) -> Result<(), StoreError> {
        let mut jobs = self.in_flight.all_jobs();
        for job in &jobs {
            if (self.mode_of)(job) != JobRestoreMode::Continue {
                self.in_flight.give_up(job.lease.token);
            }
        }
        jobs.retain(|job| (self.mode_of)(job) != JobRestoreMode::Abandon);

        for batch in calls(jobs, |job| job.job.payload.len()) {
            self.restore_batch(&batch).await?;
        }
        Ok(())
    }

    /// Offers jobs to the store, and skips those that it refuses. Fails only on a transient error.
    async fn restore_batch(&mut self, jobs: &[ClaimedJob]) -> Result<(), StoreError> {
        if let Some(monitored) = self.monitored {
            monitored.step();
        }

        match self.store.offer(jobs).await {
            Ok(answers) => {
                for (job, answer) in jobs.iter().zip(answers) {
                    self.apply_answer(job, answer).await?;
                }
                Ok(())
            }
            Err(error) if error.is_passing() => Err(error),
            // One of them may be at fault: restore each alone.
            Err(_) if jobs.len() > 1 => {
                for job in jobs {
                    Box::pin(self.restore_batch(std::slice::from_ref(job))).await?;
                }
                Ok(())
            }
            Err(error) => {
                // Waiting does not help. Without a lease the job is stopped, and the others go on.
                tracing::warn!(
                    %error,
                    job.id = %jobs[0].job.id,
                    job.kind = %jobs[0].job.kind,
                    "the store refuses to restore a job"
                );
                self.counts.refused += 1;
                Ok(())
            }
        }
    }

    /// Gives a job its record number, or gives it up if another runner has it. Releases a job
    /// that must not continue.
    async fn apply_answer(
        &mut self,
        job: &ClaimedJob,
        answer: JobRestoreOutcome,
    ) -> Result<(), StoreError> {
        let token = job.lease.token;
        let record = match answer {
            JobRestoreOutcome::Kept { record } => {
                self.counts.kept += 1;
                record
            }
            JobRestoreOutcome::Restored { record } => {
                self.counts.restored += 1;
                record
            }
            JobRestoreOutcome::Taken => {
                self.counts.taken += 1;
                self.in_flight.give_up(token);
                return Ok(());
            }
        };
        self.in_flight.renumber(token, record);

        if (self.mode_of)(job) == JobRestoreMode::Continue {
            return Ok(());
        }
        let mut release = self.retention.release(job);
        release.lease.record = record;
        match self.store.settle(&[release]).await {
            Err(error) if error.is_passing() => Err(error),
            // The job's own outcome meets the same refusal, and reports it.
            _ => Ok(()),
        }
    }
}
