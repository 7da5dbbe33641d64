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
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::events;
use hourhand_fleet::schedules::error_reason;
use hourhand_fleet::schedules::skipping::ScheduleBlockedByOverlap;
use hourhand_fleet::schedules::slot_jobs::{find_piling_up, read_slot_jobs};
use hourhand_handlers::schedule::MISSED_REASON;
use hourhand_handlers::schedule::{
    CLOCK_TOLERANCE_MS, ScheduleRecord, ScheduleSlotJobState, job_source, slot_id,
    unattended_period,
};
use hourhand_store::records::schedules::AWAY_MS;
use hourhand_store::{
    BATCH_MAX, JobChange, JobRef, Retention, ScheduleChange, ScheduleChangeOutcome, Store,
    StoreError, StoredSchedule,
};
use hourhand_util::loop_monitor::LoopProgressReporter;

use super::declared_schedules::DeclaredScheduleSyncer;
use super::heartbeat_data::{ScheduleInFileOrStore, ScheduleTimesFromHeartbeat};
use super::last_runs::ScheduleLastRunRecorder;
use super::write::write_changes;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::shared::shutdown::ShutdownSignal;

/// Delay before the end of a schedule's job is recorded, so that jobs which end together share one write.
const LAST_RUN_WRITE_DELAY: Duration = Duration::from_millis(200);
/// How long to wait before a retry after the store has refused.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(60);
/// The delay of the first check for schedules whose jobs pile up: handlers may still be loading.
const FIRST_BACKLOG_CHECK_DELAY: Duration = Duration::from_secs(60);
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Most skipping schedules of one batch that get an event, so that they don't delay the other schedules.
const SKIPPING_MAX: usize = 10;

pub(crate) struct ScheduleMaintenanceLoop {
    store_handle: Arc<StoreHandle>,
    heartbeat: Arc<HeartbeatSender>,
    declared: DeclaredScheduleSyncer,
    last_runs: Arc<ScheduleLastRunRecorder>,
    /// For the jobs that it cancels.
    retention: Retention,
    shutdown: Arc<ShutdownSignal>,
    monitored: LoopProgressReporter,
    /// How often jobs had been restored after a loss of data, at the last check.
    restore_count: u64,
    /// The latest time seen on the store's clock.
    latest_ms: u64,
    refused_until: Option<Monotonic>,
    next_backlog_check: Monotonic,
}

impl ScheduleMaintenanceLoop {
    pub(crate) fn new(
        store_handle: Arc<StoreHandle>,
        heartbeat: Arc<HeartbeatSender>,
        declared: DeclaredScheduleSyncer,
        last_runs: Arc<ScheduleLastRunRecorder>,
        retention: Retention,
        shutdown: Arc<ShutdownSignal>,
        monitored: LoopProgressReporter,
    ) -> Self {
        Self {
            store_handle,
            heartbeat,
            declared,
            last_runs,
            retention,
            shutdown,
            monitored,
            restore_count: 0,
            latest_ms: 0,
            refused_until: None,
            next_backlog_check: monotonic() + FIRST_BACKLOG_CHECK_DELAY,
        }
    }

    /// Runs until shutdown is complete. An idle runner makes no call.
    pub(crate) async fn run(mut self) {
        let mut heartbeats = self.declared.heartbeat_data.times.subscribe();
        while !self.shutdown.is_finished() {
            let idle = self.monitored.idle();
            tokio::select! {
                changed = heartbeats.changed() => if changed.is_err() { return },
                () = self.last_runs.run_ended.notified() => tokio::time::sleep(LAST_RUN_WRITE_DELAY).await,
                () = self.declared.wait_for_change() => self.declared.read_files().await,
            }
            drop(idle);

            if self.refused_until.is_some_and(|until| until > monotonic()) {
                continue;
            }

            match self.maintain_schedules().await {
                Ok(()) => self.store_handle.health.record_success("schedules"),
                Err(error) if error.is_passing() => {
                    self.store_handle.health.record_failure("schedules", &error)
                }
                // For example, the Redis user may lack access to schedules. Jobs don't depend on this.
                Err(error) => {
                    self.store_handle.health.record_success("schedules");
                    self.last_runs.has_caught_up.store(true, Relaxed);
                    self.refused_until = Some(monotonic() + REFUSAL_BACKOFF);
                    tracing::warn!(%error, "the store refuses to look after schedules");
                    RunnerProblemKind::StoreCalls.recur("firing schedules", error);
                }
            }
        }
    }

    /// Writes the last runs, advances the due schedules, and syncs the declared ones.
    async fn maintain_schedules(&mut self) -> Result<(), StoreError> {
        let store = self.store_handle.store.clone();
        let _blocked = self.monitored.blocked_on_os();
        self.last_runs.flush_last_runs(&*store).await?;

        let heartbeat = *self.declared.heartbeat_data.times.borrow();
        if self.shutdown.has_begun() || heartbeat.now_ms == 0 {
            return Ok(());
        }

        let restore_count = self.heartbeat.loss_recovery.restore_count();
        if self.needs_resync(restore_count, heartbeat.now_ms) {
            self.restore_count = restore_count;
            self.latest_ms = heartbeat.now_ms;
            self.declared.request_comparison();
        }
        self.latest_ms = self.latest_ms.max(heartbeat.now_ms);

        // Before the files are synced, so that past slots are decided by the old schedules.
        let is_any_due = heartbeat
            .wake_ms
            .is_some_and(|wake_ms| wake_ms <= heartbeat.now_ms);
        if is_any_due {
            let updated = match self.advance_due_schedules(&*store, heartbeat).await {
                // A full store takes no jobs, but it still removes schedules.
                Err(full @ StoreError::Full(_)) => {
                    self.declared.sync_to_store(&*store, heartbeat).await?;
                    return Err(full);
                }
                updated => updated?,
            };
            if self.next_backlog_check <= monotonic() {
                self.next_backlog_check = monotonic() + BACKLOG_CHECK_INTERVAL;
                warn_about_backlogs(&*store, &updated).await;
            }
        } else {
            self.declared
                .heartbeat_data
                .report_errors(ScheduleInFileOrStore::Store, BTreeMap::new());
        }

        self.declared.sync_to_store(&*store, heartbeat).await?;
        if self.declared.is_synced() {
            self.last_runs.has_caught_up.store(true, Relaxed);
        }
        Ok(())
    }

    /// Whether the declared schedules must be compared with the store again.
    fn needs_resync(&self, restore_count: u64, now_ms: u64) -> bool {
        let has_lost_data = restore_count != self.restore_count;
        // After a gap in contact with the store, other runners may have treated this one as gone.
        let had_outage = self.latest_ms > 0 && now_ms > self.latest_ms + AWAY_MS;
        let is_clock_set_back = now_ms + CLOCK_TOLERANCE_MS < self.latest_ms;

        has_lost_data || had_outage || is_clock_set_back
    }

    /// Enqueues the next jobs of the due schedules. Returns the last batch of those schedules.
    async fn advance_due_schedules(
        &self,
        store: &dyn Store,
        heartbeat: ScheduleTimesFromHeartbeat,
    ) -> Result<Vec<(Name, ScheduleRecord)>, StoreError> {
        let mut stuck = BTreeMap::new();
        loop {
            let due = store.schedules_due().await?;
            let is_last_batch = due.len() < BATCH_MAX;

            let mut changes = Vec::new();
            let mut updated = Vec::new();
            for stored in due {
                match plan_update(store, &stored, heartbeat, self.retention).await {
                    Ok((record, change)) => {
                        changes.push(change);
                        updated.push((stored.name, record));
                    }
                    Err(error) if error.is_passing() => return Err(error),
                    Err(error) => {
                        self.last_runs.log_refused(&error);
                        // A runner of a later version would have updated it by now.
                        let is_stuck = stored
                            .wake_ms
                            .is_some_and(|wake_ms| wake_ms + AWAY_MS < heartbeat.now_ms);
                        if is_stuck {
                            stuck.insert(stored.name.to_string(), error_reason(error));
                        }
                    }
                }
            }

            let answers = write_changes(store, &changes).await?;
            record_skip_events(store, &updated, heartbeat.now_ms).await;

            let has_progressed = answers.contains(&ScheduleChangeOutcome::Done);
            if is_last_batch || !has_progressed {
                self.declared
                    .heartbeat_data
                    .report_errors(ScheduleInFileOrStore::Store, stuck);
                return Ok(updated);
            }
        }
    }
}

/// A schedule's record and its update. Cancels the jobs that will not run, so that they don't pile up.
async fn plan_update(
    store: &dyn Store,
    stored: &StoredSchedule,
    heartbeat: ScheduleTimesFromHeartbeat,
    retention: Retention,
) -> Result<(ScheduleRecord, ScheduleChange), StoreError> {
    let now_ms = heartbeat.now_ms;
    let downtime = heartbeat.downtime;
    let name = &stored.name;
    let mut record = ScheduleRecord::from_stored(stored)?;

    if record.may_have_postponed_job(now_ms)
        || !record.surplus_slots(stored, now_ms, downtime).is_empty()
    {
        let mut jobs = read_slot_jobs(store, name, &record, |slot| slot <= now_ms).await?;
        record = record.with_job_states(name, &jobs, now_ms);

        let surplus = record.surplus_slots(stored, now_ms, downtime);
        jobs.retain(|(slot, job)| {
            surplus.contains(slot) && matches!(job, ScheduleSlotJobState::Waiting { .. })
        });
        let slots = jobs.iter().map(|(slot, _)| *slot);
        let missed = downtime
            .map(|downtime| record.missed_slots(stored, &surplus, downtime))
            .unwrap_or_default();
        let (missed, overlapping): (Vec<u64>, Vec<u64>) =
            slots.partition(|slot| missed.contains(slot));

        for (slots, reason) in [
            (missed, MISSED_REASON),
            (overlapping, "a later time is due too"),
        ] {
            let ids = slots.iter().filter_map(|slot| slot_id(name, *slot));
            let to_cancel: Vec<_> = ids
                .map(|id| JobRef {
                    queue: record.schedule.queue.clone(),
                    id,
                })
                .collect();
            let by = format!("{}, because {reason}", job_source(name));
            store
                .change(&to_cancel, JobChange::Cancel(retention), &by)
                .await?;
        }
    }

    let unattended = unattended_period(stored.wake_ms, now_ms, downtime);
    let change = record
        .clone()
        .advance(name, stored.version, now_ms, unattended)?;
    Ok((record, change))
}

/// Records a fleet event for each schedule that is skipping slots. A job that can't be read must
/// not stop the other schedules, so errors are left to the next update.
async fn record_skip_events(store: &dyn Store, schedules: &[(Name, ScheduleRecord)], now_ms: u64) {
    let mut recorded = 0;
    for (name, record) in schedules {
        // The slot that has just come counts too: the next update can be a day later.
        let until_ms = now_ms + record.schedule.jitter_ms + 1;
        if recorded < SKIPPING_MAX
            && let Ok(Some(skipping)) =
                ScheduleBlockedByOverlap::detect(store, name, record, until_ms).await
        {
            events::record_or_warn(store, skipping.to_event()).await;
            recorded += 1;
        }
    }
}

async fn warn_about_backlogs(store: &dyn Store, schedules: &[(Name, ScheduleRecord)]) {
    let piling = find_piling_up(store, schedules).await.unwrap_or_default();
    if let Some((name, why)) = piling.first() {
        tracing::warn!(
            schedule = %name, why, others = piling.len() - 1,
            "the jobs of a schedule pile up"
        );
    }
}
