//! Records how the last job of each schedule ended, for `cron list`.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicBool;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::throttled::LogThrottle;
use hourhand_handlers::schedule::{LastScheduledRun, ScheduleRecord, ScheduleSlot};
use hourhand_store::{
    BATCH_MAX, ScheduleChangeOutcome, ScheduleStore, SettleReply, Settlement, StoreError,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::run::attempt_listener::AttemptListener;
use crate::run::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;

/// A schedule, and the queue of a job that names it. A job counts only in its schedule's queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ScheduleAndQueue {
    schedule: Name,
    queue: Name,
}

#[derive(Default)]
pub(crate) struct ScheduleLastRunRecorder {
    /// Slots whose jobs run, with their times, by token.
    running: Mutex<HashMap<u64, (ScheduleAndQueue, u64)>>,
    /// The last finished run of each schedule, until it is written to the store.
    ended: Mutex<BTreeMap<ScheduleAndQueue, LastScheduledRun>>,
    pub(crate) run_ended: Notify,
    /// Whether schedules have been updated since startup, so that missed jobs are enqueued.
    pub(crate) has_caught_up: AtomicBool,
    refusal_log_throttle: Mutex<LogThrottle>,
}

impl AttemptListener for ScheduleLastRunRecorder {
    /// Remembers the schedule of a job until the job is settled.
    fn on_slot_taken(&self, job: &ActiveJob) {
        if !job.job.meta.is_empty()
            && let Some(slot) = ScheduleSlot::from_job(&job.job.id, &job.job.meta)
        {
            let key = ScheduleAndQueue {
                schedule: slot.schedule,
                queue: job.job.queue.clone(),
            };
            self.running.lock().insert(job.token(), (key, slot.slot_ms));
        }
    }

    /// Records the last run of each schedule whose job these outcomes finish.
    fn on_settled(
        &self,
        executor: &JobExecutor,
        settlements: &[Settlement],
        answers: &[SettleReply],
    ) {
        let mut running = self.running.lock();
        if running.is_empty() {
            return;
        }
        let Some(now_ms) = executor.store_handle.now_ms() else {
            return;
        };

        for (settlement, answer) in settlements.iter().zip(answers) {
            let Some((key, slot_ms)) = running.remove(&settlement.lease.token) else {
                continue;
            };
            let state = match settlement.outcome {
                Outcome::Completed { .. } | Outcome::EventCompleted { .. } => "completed",
                Outcome::Dead { .. } | Outcome::Cancelled => settlement.outcome.as_str(),
                _ => continue,
            };
            if *answer != SettleReply::Done {
                continue;
            }

            let last = LastScheduledRun {
                slot_ms,
                ended_ms: now_ms,
                state: state.to_owned(),
            };
            let mut ended = self.ended.lock();
            if replaces(&last, ended.get(&key)) {
                ended.insert(key, last);
            }
        }
        self.run_ended.notify_one();
    }
}

impl ScheduleLastRunRecorder {
    /// Logs, rate-limited, a schedule that can't be read, such as one that a newer runner wrote.
    pub(crate) fn log_refused(&self, error: &StoreError) {
        if let Some(left_out) = self.refusal_log_throttle.lock().admit(monotonic()) {
            tracing::warn!(%error, left_out, "cannot look after a schedule");
        }
    }

    /// Writes the pending last runs. Any that the store refuses are dropped: no job depends on them.
    pub(crate) async fn flush_last_runs(
        &self,
        store: &dyn ScheduleStore,
    ) -> Result<(), StoreError> {
        loop {
            let batch: BTreeMap<ScheduleAndQueue, LastScheduledRun> = {
                let ended = self.ended.lock();
                ended
                    .iter()
                    .take(BATCH_MAX)
                    .map(|(key, last)| (key.clone(), last.clone()))
                    .collect()
            };
            if batch.is_empty() {
                return Ok(());
            }

            let written = write_last_runs(store, &batch).await;
            if written.as_ref().is_err_and(StoreError::is_passing) {
                return written.map(drop);
            }

            let conflicts = written.unwrap_or_default();
            self.ended.lock().retain(|key, last| {
                let was_in_batch = batch.get(key) == Some(last);
                !was_in_batch || conflicts.contains(&key.schedule)
            });
        }
    }
}

/// Whether a run is later than the previous one. A slot that is still ahead was run early, and must
/// not hide a regular run.
fn replaces(run: &LastScheduledRun, previous: Option<&LastScheduledRun>) -> bool {
    let Some(previous) = previous else {
        return true;
    };

    let was_run_early = previous.slot_ms > run.ended_ms;
    previous.slot_ms <= run.slot_ms || was_run_early
}

/// Writes the last runs. Returns the schedules that need a retry because of a concurrent change.
async fn write_last_runs(
    store: &dyn ScheduleStore,
    last_runs: &BTreeMap<ScheduleAndQueue, LastScheduledRun>,
) -> Result<Vec<Name>, StoreError> {
    let mut names: Vec<Name> = last_runs.keys().map(|key| key.schedule.clone()).collect();
    names.dedup();

    let mut changes = Vec::with_capacity(names.len());
    for stored in store.schedules_named(&names).await? {
        let Ok(record) = ScheduleRecord::from_stored(&stored) else {
            continue;
        };
        let key = ScheduleAndQueue {
            schedule: stored.name.clone(),
            queue: record.schedule.queue.clone(),
        };

        if let Some(last) = last_runs.get(&key)
            && replaces(last, record.last.as_ref())
        {
            let updated = ScheduleRecord {
                last: Some(last.clone()),
                ..record
            };
            changes.push(updated.record_only_change(&stored));
        }
    }
    if changes.is_empty() {
        return Ok(Vec::new());
    }

    let answers = store.change_schedules(&changes).await?;
    let stale = changes
        .into_iter()
        .zip(answers)
        .filter(|(_, answer)| *answer != ScheduleChangeOutcome::Done);
    Ok(stale.map(|(change, _)| change.name).collect())
}
