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
    BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, Change, JobRef, Retention, ScheduleChange, ScheduleChanged,
    Schedules, Store, StoreError, StoredSchedule,
};
use hourhand_util::loop_monitor::MonitoredLoop;

use super::declared_schedules::DeclaredSchedules;
use crate::liveness::heartbeat::{Heartbeat, SchedulesSeen};
use crate::liveness::store_link::StoreLink;
use crate::shared::served::report::ScheduleLocation;
use crate::shared::shutdown::Shutdown;

/// Delay before the end of a schedule's job is recorded, so that jobs which end together share one write.
const NOTE_AFTER: Duration = Duration::from_millis(200);
/// How long to wait before a retry after the store has refused.
const REFUSED_FOR: Duration = Duration::from_secs(60);
/// How long after its start a runner first looks for schedules whose jobs pile up: handlers may still be loading.
const PILES_AFTER: Duration = Duration::from_secs(60);
/// How often it looks for them at most.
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
    /// The number of restores at the last check. `latest_ms` is the latest time seen on the store's clock.
    restored: u64,
    latest_ms: u64,
    refused_until: Option<Monotonic>,
    /// When to look for schedules whose jobs pile up.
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
        let (restored, latest_ms, refused_until) = (0, 0, None);
        let piles_at = monotonic() + PILES_AFTER;
        Self {
            link,
            heartbeat,
            declared,
            retention,
            shutdown,
            monitored,
            restored,
            latest_ms,
            refused_until,
            piles_at,
        }
    }

    /// Runs until shutdown is complete. An idle runner makes no call.
    pub(crate) async fn run(mut self) {
        let mut seen = self.heartbeat.schedules();
        while !self.shutdown.is_over() {
            let idle = self.monitored.idle();
            tokio::select! {
                changed = seen.changed() => if changed.is_err() { return },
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

    async fn look_after(&mut self) -> Result<(), StoreError> {
        let store = self.link.store.clone();
        let _blocked = self.monitored.blocked_on_os();
        self.link.slots.report(&*store).await?;
        let seen = *self.heartbeat.schedules().borrow();
        if self.shutdown.is_begun() || seen.now_ms == 0 {
            return Ok(());
        }
        let restored = self.heartbeat.rollback.times_restored();
        // After a gap in contact with the store, other runners may have treated this one as gone.
        let was_away = self.latest_ms > 0 && seen.now_ms > self.latest_ms + AWAY_MS;
        if restored != self.restored || was_away || seen.now_ms + CLOCK_MS < self.latest_ms {
            (self.restored, self.latest_ms) = (restored, seen.now_ms);
            self.declared.again();
        }
        self.latest_ms = self.latest_ms.max(seen.now_ms);
        // Before the files are synced, so that past slots are decided by the old schedules.
        if seen.wake_ms.is_some_and(|wake_ms| wake_ms <= seen.now_ms) {
            let updated = match self.look_at_due(&*store, seen).await {
                // A full store takes no jobs, but it still removes schedules.
                Err(full @ StoreError::Full(_)) => {
                    return self.declared.bring(&*store, seen).await.and(Err(full));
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

        self.declared.bring(&*store, seen).await?;
        if self.declared.is_stored() {
            self.link.slots.looked.store(true, Relaxed);
        }
        Ok(())
    }

    /// Updates the schedules that are due for it. Returns the last batch of them.
    async fn look_at_due(
        &self,
        store: &dyn Store,
        seen: SchedulesSeen,
    ) -> Result<Vec<(Name, Record)>, StoreError> {
        let mut stuck = BTreeMap::new();
        loop {
            let due = store.schedules_due().await?;
            let (count, mut changes, mut updated) = (due.len(), Vec::new(), Vec::new());
            for stored in due {
                match change_of(store, &stored, seen, self.retention).await {
                    Ok((record, change)) => {
                        changes.push(change);
                        updated.push((stored.name, record));
                    }
                    Err(error) if error.is_passing() => return Err(error),
                    Err(error) => {
                        self.link.slots.log_refused(&error);
                        // A runner of a later version would have updated it by now.
                        if stored
                            .wake_ms
                            .is_some_and(|wake_ms| wake_ms + AWAY_MS < seen.now_ms)
                        {
                            stuck.insert(stored.name.to_string(), why(error));
                        }
                    }
                }
            }
            let answers = write(store, &changes).await?;
            note_skipping(store, &updated, seen.now_ms).await;
            if count < BATCH_MAX || !answers.contains(&ScheduleChanged::Done) {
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
    SchedulesSeen { now_ms, away, .. }: SchedulesSeen,
    retention: Retention,
) -> Result<(Record, ScheduleChange), StoreError> {
    let (name, mut record) = (&stored.name, Record::read(stored)?);
    if record.may_have_moved(now_ms) || !record.surplus(stored, now_ms, away).is_empty() {
        let mut jobs = jobs_of(store, name, &record, |slot| slot <= now_ms).await?;
        record = record.following(name, &jobs, now_ms);
        let surplus = record.surplus(stored, now_ms, away);
        jobs.retain(|(slot, job)| surplus.contains(slot) && matches!(job, SlotJob::Waits { .. }));
        let ids = jobs.iter().filter_map(|(slot, _)| slot_id(name, *slot));
        let places: Vec<_> = ids
            .map(|id| JobRef {
                queue: record.schedule.queue.clone(),
                id,
            })
            .collect();
        store
            .change(&places, Change::Cancel(retention), &source_of(name))
            .await?;
    }
    let change = record.clone().look_after(
        name,
        stored.version,
        now_ms,
        unseen(stored.wake_ms, now_ms, away),
    )?;
    Ok((record, change))
}

/// A job that can't be read must not stop the other schedules, so errors are left to the next update.
async fn note_skipping(store: &dyn Store, schedules: &[(Name, Record)], now_ms: u64) {
    let mut noted = 0;
    for (name, record) in schedules {
        // The slot that has just come counts too: the next update can be a day later.
        let until_ms = now_ms + record.schedule.jitter_ms + 1;
        if noted < SKIPPING_MAX
            && let Ok(Some(skipping)) = Skipping::of(store, name, record, until_ms).await
        {
            events::note(store, skipping.event()).await;
            noted += 1;
        }
    }
}

async fn log_piles(store: &dyn Store, schedules: &[(Name, Record)]) {
    let piling = piling_up(store, schedules).await.unwrap_or_default();
    if let Some((name, why)) = piling.first() {
        tracing::warn!(schedule = %name, why, others = piling.len() - 1, "the jobs of a schedule pile up");
    }
}

/// Writes any number of changes in batches. An invalid change does not block the others, and a store that is too full for
/// some does not block the removals.
pub(crate) async fn write(
    store: &dyn Schedules,
    changes: &[ScheduleChange],
) -> Result<Vec<ScheduleChanged>, StoreError> {
    let answers = write_batches(store, changes).await;
    if matches!(answers, Err(StoreError::Full(_))) {
        let removals = changes.iter().filter(|change| change.jobs.is_empty());
        write_batches(store, &Vec::from_iter(removals.cloned())).await?;
    }
    answers
}

async fn write_batches(
    store: &dyn Schedules,
    changes: &[ScheduleChange],
) -> Result<Vec<ScheduleChanged>, StoreError> {
    let mut answers = Vec::with_capacity(changes.len());
    for some in calls(changes) {
        match store.change_schedules(some).await {
            Ok(some) => answers.extend(some),
            Err(StoreError::Invalid(_)) => {
                for one in some {
                    match store.change_schedules(std::slice::from_ref(one)).await {
                        Ok(answer) => answers.extend(answer),
                        Err(StoreError::Invalid(error)) => {
                            tracing::error!(schedule = %one.name, error, "the store does not take a schedule");
                            Trouble::StoreCalls.recur(&format!("schedule {}", one.name), error);
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(answers)
}

/// Splits changes into calls, by the number and payload size of their jobs. A change over these limits gets its own call.
fn calls(changes: &[ScheduleChange]) -> impl Iterator<Item = &[ScheduleChange]> {
    let mut rest = changes;
    std::iter::from_fn(move || {
        let (mut jobs, mut bytes) = (0, 0);
        let fit = rest.iter().take(BATCH_MAX).take_while(|change| {
            jobs += change.jobs.len() + change.withdrawn.len();
            bytes += change
                .jobs
                .iter()
                .map(|job| job.payload.len())
                .sum::<usize>();
            jobs <= BATCH_MAX && bytes <= BATCH_PAYLOAD_BYTES_MAX
        });
        let (call, left) = rest.split_at_checked(fit.count().max(1))?;
        rest = left;
        Some(call)
    })
}
