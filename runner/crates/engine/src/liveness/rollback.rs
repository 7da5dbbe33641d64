//! Restores the jobs in flight after the store has lost data.
//!
//! A restore is exclusive: it waits for claims and settles in progress, and new ones wait for it.
//! Otherwise it would recreate jobs that were settled meanwhile, and miss jobs that were claimed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_store::batch::calls;
use hourhand_store::work::continuity::{DataLossVerdict, StoreDataLossDetector, StoreWatermark};
use hourhand_store::{
    ClaimedJob, HeartbeatReply, JobRestoreOutcome, RestoreJobs, Store, StoreError,
};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::shared::in_flight::InFlightJobs;

#[derive(Default)]
pub(crate) struct DataLossRecovery {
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

/// Counts the results of a restore.
#[derive(Debug, Default)]
struct RestoredJobCounts {
    kept: u64,
    restored: u64,
    taken: u64,
    refused: u64,
}

impl DataLossRecovery {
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
        evidence: &'static str,
        monitored: Option<&LoopProgressReporter>,
    ) -> Result<String, StoreError> {
        let identity = store.identity().await?;

        let mut counts = RestoredJobCounts::default();
        {
            let _restore_guard = self.restoring.write().await;
            for batch in calls(in_flight.all_jobs(), |job| job.job.payload.len()) {
                restore_batch(store, in_flight, &batch, monitored, &mut counts).await?;
            }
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

/// Offers jobs to the store, and skips those that it refuses. Fails only on a transient error.
async fn restore_batch(
    store: &dyn RestoreJobs,
    in_flight: &InFlightJobs,
    jobs: &[ClaimedJob],
    monitored: Option<&LoopProgressReporter>,
    counts: &mut RestoredJobCounts,
) -> Result<(), StoreError> {
    if let Some(monitored) = monitored {
        monitored.step();
    }

    match store.offer(jobs).await {
        Ok(answers) => {
            for (job, answer) in jobs.iter().zip(answers) {
                apply_restore_result(in_flight, job.lease.token, answer, counts);
            }
            Ok(())
        }
        Err(error) if error.is_passing() => Err(error),
        // One of them may be at fault: restore each alone.
        Err(_) if jobs.len() > 1 => {
            for job in jobs {
                let single = std::slice::from_ref(job);
                Box::pin(restore_batch(store, in_flight, single, monitored, counts)).await?;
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
            counts.refused += 1;
            Ok(())
        }
    }
}

/// Gives a job its record number after a restore, or gives it up if another runner has it.
fn apply_restore_result(
    in_flight: &InFlightJobs,
    token: u64,
    answer: JobRestoreOutcome,
    counts: &mut RestoredJobCounts,
) {
    match answer {
        JobRestoreOutcome::Kept { record } => {
            counts.kept += 1;
            in_flight.renumber(token, record);
        }
        JobRestoreOutcome::Restored { record } => {
            counts.restored += 1;
            in_flight.renumber(token, record);
        }
        JobRestoreOutcome::Taken => {
            counts.taken += 1;
            in_flight.give_up(token);
        }
    }
}
