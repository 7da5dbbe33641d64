//! Records how the last job of each schedule ended, for `cron list`.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicBool;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::throttled::Throttled;
use hourhand_handlers::schedule::{LastRun, Record, Slot};
use hourhand_store::{BATCH_MAX, ScheduleChanged, Schedules, Settled, Settlement, StoreError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::shared::active_job::ActiveJob;

/// The name of a schedule, and the queue of a job that names it. A job counts only in the queue of its schedule.
type InQueue = (Name, Name);

#[derive(Default)]
pub(crate) struct SlotRuns {
    /// Slots whose jobs run, with their times, by token.
    running: Mutex<HashMap<u64, (InQueue, u64)>>,
    /// The last finished run of each schedule, until it is written to the store.
    ended: Mutex<BTreeMap<InQueue, LastRun>>,
    pub(crate) arrived: Notify,
    /// Whether schedules have been updated since startup, so that missed jobs are enqueued.
    pub(crate) looked: AtomicBool,
    refused: Mutex<Throttled>,
}

impl SlotRuns {
    /// Remembers the schedule of a job until the job is settled.
    pub(crate) fn begun(&self, job: &ActiveJob) {
        if !job.job.meta.is_empty()
            && let Some(slot) = Slot::of(&job.job.id, &job.job.meta)
        {
            self.running.lock().insert(
                job.token(),
                ((slot.schedule, job.job.queue.clone()), slot.slot_ms),
            );
        }
    }

    /// Logs, rate-limited, a schedule that can't be read, such as one that a newer runner wrote.
    pub(crate) fn log_refused(&self, error: &StoreError) {
        if let Some(left_out) = self.refused.lock().admit(monotonic()) {
            tracing::warn!(%error, left_out, "cannot look after a schedule");
        }
    }

    /// Records the last run of each schedule whose job these outcomes finish.
    pub(crate) fn settled(&self, settlements: &[Settlement], answers: &[Settled], now_ms: u64) {
        let mut running = self.running.lock();
        if running.is_empty() {
            return;
        }
        for (settlement, answer) in settlements.iter().zip(answers) {
            let Some((schedule, slot_ms)) = running.remove(&settlement.lease.token) else {
                continue;
            };
            let state = match &settlement.outcome {
                Outcome::Completed { .. } | Outcome::Dead { .. } | Outcome::Cancelled
                    if *answer == Settled::Done =>
                {
                    settlement.outcome.as_str()
                }
                _ => continue,
            };
            let last = LastRun {
                slot_ms,
                ended_ms: now_ms,
                state: state.to_owned(),
            };
            let mut ended = self.ended.lock();
            if ended
                .get(&schedule)
                .is_none_or(|known| replaces(&last, known))
            {
                ended.insert(schedule, last);
            }
        }
        self.arrived.notify_one();
    }

    /// Writes the pending last runs. Any that the store refuses are dropped: no job depends on them.
    pub(crate) async fn report(&self, store: &dyn Schedules) -> Result<(), StoreError> {
        loop {
            let some: BTreeMap<InQueue, LastRun> = {
                let ended = self.ended.lock();
                ended
                    .iter()
                    .take(BATCH_MAX)
                    .map(|(name, last)| (name.clone(), last.clone()))
                    .collect()
            };
            if some.is_empty() {
                return Ok(());
            }
            let written = write(store, &some).await;
            if written.as_ref().is_err_and(StoreError::is_passing) {
                return written.map(drop);
            }
            let again = written.unwrap_or_default();
            self.ended
                .lock()
                .retain(|key, last| again.contains(&key.0) || some.get(key) != Some(last));
        }
    }
}

/// Whether a run is later than the known one. A slot that is still ahead was run early, and hides no real run.
fn replaces(run: &LastRun, known: &LastRun) -> bool {
    known.slot_ms <= run.slot_ms || known.slot_ms > run.ended_ms
}

/// Writes the last runs. Returns the schedules that need a retry because of a concurrent change.
async fn write(
    store: &dyn Schedules,
    some: &BTreeMap<InQueue, LastRun>,
) -> Result<Vec<Name>, StoreError> {
    let mut names: Vec<Name> = some.keys().map(|(name, _)| name.clone()).collect();
    names.dedup();
    let mut changes = Vec::with_capacity(names.len());
    for stored in store.schedules_named(&names).await? {
        let Ok(record) = Record::read(&stored) else {
            continue;
        };
        let Some(last) = some.get(&(stored.name.clone(), record.schedule.queue.clone())) else {
            continue;
        };
        if record
            .last
            .as_ref()
            .is_none_or(|known| replaces(last, known))
        {
            changes.push(
                Record {
                    last: Some(last.clone()),
                    ..record
                }
                .noted(&stored),
            );
        }
    }
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let answers = store.change_schedules(&changes).await?;
    let stale = changes
        .into_iter()
        .zip(answers)
        .filter(|(_, answer)| *answer != ScheduleChanged::Done);
    Ok(stale.map(|(change, _)| change.name).collect())
}
