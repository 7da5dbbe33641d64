//! Maintains schedules: enqueues the jobs of their next slots, syncs this runner's declared schedules to the store, and records
//! how their jobs end.
//!
//! Every runner does this for all schedules. Changes are compare-and-swap, so it doesn't matter which runner is first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::troubles::Trouble;
use hourhand_fleet::events;
use hourhand_fleet::schedules::skipping::Skipping;
use hourhand_fleet::schedules::slot_jobs::{jobs_of, piling_up};
use hourhand_fleet::schedules::why;
use hourhand_handlers::schedule::{CLOCK_MS, Record, SlotJob, slot_id, source_of, unseen};
use hourhand_store::records::schedules::AWAY_MS;
use hourhand_store::{
    BATCH_MAX, Change, JobRef, Retention, ScheduleChange, ScheduleChanged, Store, StoreError,
    StoredSchedule,
};
use hourhand_util::loop_monitor::MonitoredLoop;

use super::declared_schedules::DeclaredSchedules;
use super::write::write_changes;
use crate::liveness::heartbeat::{Heartbeat, SchedulesSeen};
use crate::liveness::store_link::StoreLink;
use crate::shared::served::report::ScheduleLocation;
use crate::shared::shutdown::Shutdown;

/// Delay before the end of a schedule's job is recorded, so that jobs which end together share one write.
const NOTE_AFTER: Duration = Duration::from_millis(200);
/// How long to wait before a retry after the store has refused.
const REFUSED_FOR: Duration = Duration::from_secs(60);
/// The delay of the first check for schedules whose jobs pile up: handlers may still be loading.
const PILES_AFTER: Duration = Duration::from_secs(60);
const PILES_EVERY: Duration = Duration::from_secs(600);
/// Most skipping schedules of one batch that get an event, so that they don't delay the other schedules.
const SKIPPING_MAX: usize = 10;

pub(crate) struct ScheduleKeeper {
    link: Arc<StoreLink>,
    heartbeat: Arc<Heartbeat>,
    declared: DeclaredSchedules,
    /// For the jobs that it cancels.
    retention: Retention,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
    /// How often jobs had been restored after a loss of data, at the last check.
    restored: u64,
    /// The latest time seen on the store's clock.
    latest_ms: u64,
    refused_until: Option<Monotonic>,
    piles_at: Monotonic,
}

impl ScheduleKeeper {
    pub(crate) fn new(
        link: Arc<StoreLink>,
        heartbeat: Arc<Heartbeat>,
        declared: DeclaredSchedules,
        retention: Retention,
        shutdown: Arc<Shutdown>,
        monitored: MonitoredLoop,
    ) -> Self {
        Self {
            link,
            heartbeat,
            declared,
            retention,
            shutdown,
            monitored,
            restored: 0,
            latest_ms: 0,
            refused_until: None,
            piles_at: monotonic() + PILES_AFTER,
        }
    }

    /// Runs until shutdown is complete. An idle runner makes no call.
    pub(crate) async fn run(mut self) {
        let mut heartbeats = self.heartbeat.schedules();
        while !self.shutdown.is_over() {
            let idle = self.monitored.idle();
            tokio::select! {
                changed = heartbeats.changed() => if changed.is_err() { return },
                () = self.link.slots.arrived.notified() => tokio::time::sleep(NOTE_AFTER).await,
                () = self.declared.changed() => self.declared.read().await,
            }
            drop(idle);

            if self.refused_until.is_some_and(|until| until > monotonic()) {
                continue;
            }

            match self.look_after().await {
                Ok(()) => self.link.health.succeeded("schedules"),
                Err(error) if error.is_passing() => self.link.health.failed("schedules", &error),
                // For example, the Redis user may lack access to schedules. Jobs don't depend on this.
                Err(error) => {
                    self.link.health.succeeded("schedules");
                    self.link.slots.looked.store(true, Relaxed);
                    self.refused_until = Some(monotonic() + REFUSED_FOR);
                    tracing::warn!(%error, "the store refuses to look after schedules");
                    Trouble::StoreCalls.recur("firing schedules", error);
                }
            }
        }
    }

    /// Writes the last runs, advances the due schedules, and syncs the declared ones.
    async fn look_after(&mut self) -> Result<(), StoreError> {
        let store = self.link.store.clone();
        let _blocked = self.monitored.blocked_on_os();
        self.link.slots.report(&*store).await?;

        let heartbeat = *self.heartbeat.schedules().borrow();
        if self.shutdown.is_begun() || heartbeat.now_ms == 0 {
            return Ok(());
        }

        let restore_count = self.heartbeat.rollback.times_restored();
        if self.needs_resync(restore_count, heartbeat.now_ms) {
            self.restored = restore_count;
            self.latest_ms = heartbeat.now_ms;
            self.declared.again();
        }
        self.latest_ms = self.latest_ms.max(heartbeat.now_ms);

        // Before the files are synced, so that past slots are decided by the old schedules.
        let is_any_due = heartbeat
            .wake_ms
            .is_some_and(|wake_ms| wake_ms <= heartbeat.now_ms);
        if is_any_due {
            let updated = match self.look_at_due(&*store, heartbeat).await {
                // A full store takes no jobs, but it still removes schedules.
                Err(full @ StoreError::Full(_)) => {
                    self.declared.bring(&*store, heartbeat).await?;
                    return Err(full);
                }
                updated => updated?,
            };
            if self.piles_at <= monotonic() {
                self.piles_at = monotonic() + PILES_EVERY;
                log_piles(&*store, &updated).await;
            }
        } else {
            self.declared
                .served
                .report_schedules(ScheduleLocation::Store, BTreeMap::new());
        }

        self.declared.bring(&*store, heartbeat).await?;
        if self.declared.is_stored() {
            self.link.slots.looked.store(true, Relaxed);
        }
        Ok(())
    }

    /// Whether the declared schedules must be compared with the store again.
    fn needs_resync(&self, restore_count: u64, now_ms: u64) -> bool {
        let has_lost_data = restore_count != self.restored;
        // After a gap in contact with the store, other runners may have treated this one as gone.
        let had_outage = self.latest_ms > 0 && now_ms > self.latest_ms + AWAY_MS;
        let is_clock_set_back = now_ms + CLOCK_MS < self.latest_ms;

        has_lost_data || had_outage || is_clock_set_back
    }

    /// Enqueues the next jobs of the due schedules. Returns the last batch of those schedules.
    async fn look_at_due(
        &self,
        store: &dyn Store,
        heartbeat: SchedulesSeen,
    ) -> Result<Vec<(Name, Record)>, StoreError> {
        let mut stuck = BTreeMap::new();
        loop {
            let due = store.schedules_due().await?;
            let is_last_batch = due.len() < BATCH_MAX;

            let mut changes = Vec::new();
            let mut updated = Vec::new();
            for stored in due {
                match change_of(store, &stored, heartbeat, self.retention).await {
                    Ok((record, change)) => {
                        changes.push(change);
                        updated.push((stored.name, record));
                    }
                    Err(error) if error.is_passing() => return Err(error),
                    Err(error) => {
                        self.link.slots.log_refused(&error);
                        // A runner of a later version would have updated it by now.
                        let is_stuck = stored
                            .wake_ms
                            .is_some_and(|wake_ms| wake_ms + AWAY_MS < heartbeat.now_ms);
                        if is_stuck {
                            stuck.insert(stored.name.to_string(), why(error));
                        }
                    }
                }
            }

            let answers = write_changes(store, &changes).await?;
            note_skipping(store, &updated, heartbeat.now_ms).await;

            let has_progressed = answers.contains(&ScheduleChanged::Done);
            if is_last_batch || !has_progressed {
                self.declared
                    .served
                    .report_schedules(ScheduleLocation::Store, stuck);
                return Ok(updated);
            }
        }
    }
}

/// A schedule's record and its update. Cancels the jobs that will not run, so that they don't pile up.
async fn change_of(
    store: &dyn Store,
    stored: &StoredSchedule,
    heartbeat: SchedulesSeen,
    retention: Retention,
) -> Result<(Record, ScheduleChange), StoreError> {
    let now_ms = heartbeat.now_ms;
    let downtime = heartbeat.away;
    let name = &stored.name;
    let mut record = Record::read(stored)?;

    if record.may_have_moved(now_ms) || !record.surplus(stored, now_ms, downtime).is_empty() {
        let mut jobs = jobs_of(store, name, &record, |slot| slot <= now_ms).await?;
        record = record.following(name, &jobs, now_ms);

        let surplus = record.surplus(stored, now_ms, downtime);
        jobs.retain(|(slot, job)| surplus.contains(slot) && matches!(job, SlotJob::Waits { .. }));
        let ids = jobs.iter().filter_map(|(slot, _)| slot_id(name, *slot));
        let to_cancel: Vec<_> = ids
            .map(|id| JobRef {
                queue: record.schedule.queue.clone(),
                id,
            })
            .collect();
        store
            .change(&to_cancel, Change::Cancel(retention), &source_of(name))
            .await?;
    }

    let unattended = unseen(stored.wake_ms, now_ms, downtime);
    let change = record
        .clone()
        .look_after(name, stored.version, now_ms, unattended)?;
    Ok((record, change))
}

/// Records a fleet event for each schedule that is skipping slots. A job that can't be read must
/// not stop the other schedules, so errors are left to the next update.
async fn note_skipping(store: &dyn Store, schedules: &[(Name, Record)], now_ms: u64) {
    let mut recorded = 0;
    for (name, record) in schedules {
        // The slot that has just come counts too: the next update can be a day later.
        let until_ms = now_ms + record.schedule.jitter_ms + 1;
        if recorded < SKIPPING_MAX
            && let Ok(Some(skipping)) = Skipping::of(store, name, record, until_ms).await
        {
            events::note(store, skipping.event()).await;
            recorded += 1;
        }
    }
}

async fn log_piles(store: &dyn Store, schedules: &[(Name, Record)]) {
    let piling = piling_up(store, schedules).await.unwrap_or_default();
    if let Some((name, why)) = piling.first() {
        tracing::warn!(
            schedule = %name, why, others = piling.len() - 1,
            "the jobs of a schedule pile up"
        );
    }
}
