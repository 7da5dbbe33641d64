//! Checks whether a schedule's job may start.
//!
//! Its slot must not be missed, and with `overlap = "skip"` each attempt acquires the schedule by
//! compare-and-set. While another job holds the schedule, a slot that fires is skipped, and any
//! other job waits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::job::Mark;
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_fleet::schedules::slot_jobs::{find_holder, overlap_applies_to, read_slot_job};
use hourhand_handlers::schedule::MISSED_REASON;
use hourhand_handlers::schedule::{
    OverlapLockHolder, OverlapPolicy, ScheduleRecord, ScheduleSlot, ScheduleSlotJobState,
    format_slot,
};
use hourhand_store::{
    JobRef, ScheduleChangeOutcome, Settlement, Store, StoreError, StoredSchedule,
};
use tokio::runtime::Handle;

use super::heartbeat_data::ScheduleHeartbeatData;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::run::attempt_listener::AttemptListener;
use crate::run::executor::JobExecutor;
use crate::run::start_check::{StartCheck, StartVerdict};
use crate::shared::active_job::ActiveJob;
use crate::shared::random_unit;

/// The longest start delay that counts as punctual, in milliseconds.
const PUNCTUAL_MS_MAX: u64 = 250;
/// How often an update of the schedule is tried when it conflicts with other writers.
const UPDATE_TRIES_MAX: usize = 100;
/// How long an outcome waits until the end of its run is in the schedule's record.
const RECORD_END_TIMEOUT: Duration = Duration::from_secs(2);
/// The bounds of the snooze of a job that waits for a schedule's holder, before jitter.
const SNOOZE_MS_MIN: u64 = 1_000;
const SNOOZE_MS_MAX: u64 = 20_000;

#[derive(Clone)]
pub(crate) struct CronJobStartGate {
    pub(crate) store: Arc<dyn Store>,
    /// The IO runtime, where store calls make progress even while all guest threads are busy.
    pub(crate) io: Handle,
    pub(crate) heartbeat: Arc<HeartbeatSender>,
    pub(crate) heartbeat_data: Arc<ScheduleHeartbeatData>,
}

impl StartCheck for CronJobStartGate {
    /// A punctual slot that may overlap costs no store call.
    fn check_job<'a>(
        &'a self,
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
    ) -> Option<BoxFuture<'a, StartVerdict>> {
        let name = schedule_name(job)?;
        if !has_overlap_rule(job) && is_punctual(job) {
            return None;
        }

        Some(Box::pin(async {
            match self.refusal(name, job).await {
                Some(outcome) => {
                    StartVerdict::Settle(executor.settlement_without_run(job, outcome))
                }
                None => StartVerdict::Start,
            }
        }))
    }
}

impl AttemptListener for CronJobStartGate {
    fn on_end<'a>(
        &'a self,
        job: &'a Arc<ActiveJob>,
        settlement: &Settlement,
    ) -> Option<BoxFuture<'a, ()>> {
        let name = schedule_name(job)?;
        if !has_overlap_rule(job) {
            return None;
        }

        let recording = self.record_attempt_end(name, job, settlement.is_start());
        Some(Box::pin(recording))
    }
}

impl CronJobStartGate {
    /// The outcome of a job that must not start now, or `None` if it may.
    async fn refusal(&self, name: Name, job: &Arc<ActiveJob>) -> Option<Outcome> {
        let gate = self.clone();
        let checked_job = job.clone();
        let task = self
            .io
            .spawn(async move { gate.try_acquire_schedule(&name, &checked_job).await });

        match task.await.ok()? {
            Ok(refusal) => refusal,
            // No event in its history, because it has not started.
            Err(error) if error.is_passing() => Some(Outcome::Released { message: None }),
            Err(error) => {
                tracing::warn!(
                    job = %job.job.id,
                    %error,
                    "cannot check the schedule of a job: it runs"
                );
                None
            }
        }
    }

    /// Writes the end of an attempt into the record of the schedule that the job holds.
    ///
    /// Call this before the outcome is settled: from then on another runner may check the next job,
    /// and this job's record may be gone.
    async fn record_attempt_end(&self, name: Name, job: &Arc<ActiveJob>, has_started: bool) {
        let gate = self.clone();
        let job = job.clone();
        let task = self.io.spawn(async move {
            tokio::time::timeout(
                RECORD_END_TIMEOUT,
                gate.write_attempt_end(&name, &job, has_started),
            )
            .await
        });
        // After a failure, one of the slots that passed during the run may start. It overlaps no
        // other job.
        drop(task.await);
    }

    async fn read_schedule(&self, name: &Name) -> Result<Option<StoredSchedule>, StoreError> {
        let names = std::slice::from_ref(name);
        Ok(self.store.schedules_named(names).await?.pop())
    }

    /// Writes `new`, unless the schedule has changed since `stored`. Returns whether it wrote.
    async fn compare_and_set(
        &self,
        stored: &StoredSchedule,
        new: ScheduleRecord,
    ) -> Result<bool, StoreError> {
        let results = self
            .store
            .change_schedules(&[new.record_only_change(stored)])
            .await?;
        Ok(results == [ScheduleChangeOutcome::Done])
    }

    /// Updates the schedule's record, and retries after conflicts while the job holds the schedule.
    async fn write_attempt_end(
        &self,
        name: &Name,
        job: &ActiveJob,
        has_started: bool,
    ) -> Result<(), StoreError> {
        while let Some(stored) = self.read_schedule(name).await? {
            let record = ScheduleRecord::from_stored(&stored)?;
            if own_hold(name, &record, job).is_none() {
                break;
            }

            let ended = if has_started || job.attempt > 1 {
                ScheduleRecord {
                    ran_until_ms: Some(job.store_now_ms()),
                    ..record
                }
            } else {
                // The job is like one that has just fallen due: it may give way to a newer one.
                ScheduleRecord {
                    holder: None,
                    started_ms: None,
                    ran_until_ms: job.due_ms.checked_sub(1),
                    ..record
                }
            };
            if self.compare_and_set(&stored, ended).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the outcome of a job that must not start now. Otherwise makes the job the holder of
    /// its schedule, unless the schedule allows overlaps.
    async fn try_acquire_schedule(
        &self,
        name: &Name,
        job: &ActiveJob,
    ) -> Result<Option<Outcome>, StoreError> {
        let job_ref = JobRef {
            queue: job.job.queue.clone(),
            id: job.job.id.clone(),
        };
        let is_firing = slot_time_ms(job).is_some() && job.marks.is_untouched();

        for _ in 0..UPDATE_TRIES_MAX {
            let Some(stored) = self.read_schedule(name).await? else {
                return Ok(None);
            };
            let record = ScheduleRecord::from_stored(&stored)?;

            if is_firing && self.is_missed(&stored, &record, job).await? {
                let message = MISSED_REASON.to_owned();
                return Ok(Some(Outcome::NotStarted {
                    reason: FailureReason::Expired,
                    message,
                }));
            }

            let is_exclusive = record.schedule.overlap != OverlapPolicy::Allow
                && overlap_applies_to(name, &record.schedule, &job.job);
            if !is_exclusive {
                return Ok(None);
            }

            let mut updated = record.clone();
            let refusal = if is_firing {
                self.skip_if_overlapping(name, &mut updated, job).await?
            } else {
                let holder = self.other_holder(name, &record, job).await?;
                holder.map(|holder| snooze_behind_holder(&holder, job))
            };

            if refusal.is_none() {
                // A job that an operator has requeued begins a new hold.
                let continues_hold = job.attempt > 1 || !job.marks.has(Mark::RequeuedAt);
                let holder = match own_hold(name, &record, job) {
                    Some(holder) if continues_hold => holder,
                    _ => OverlapLockHolder {
                        queue: job_ref.queue.clone(),
                        id: job_ref.id.clone(),
                        since_ms: job.taken_ms,
                    },
                };
                updated.holder = Some(holder);
                updated.started_ms = slot_time_ms(job).or(record.started_ms);
            } else if updated == record {
                return Ok(refusal);
            }

            if self.compare_and_set(&stored, updated).await? {
                return Ok(refusal);
            }
        }

        Err(StoreError::not_ready(format!(
            "schedule {name} keeps changing"
        )))
    }

    /// Whether the job's slot fell into a period without runners, and the schedule drops it.
    async fn is_missed(
        &self,
        stored: &StoredSchedule,
        record: &ScheduleRecord,
        job: &ActiveJob,
    ) -> Result<bool, StoreError> {
        let ready_ms = job.ready_ms();
        let Some(slot) = slot_time_ms(job) else {
            return Ok(false);
        };
        if job.store_now_ms() <= ready_ms + PUNCTUAL_MS_MAX {
            return Ok(false);
        }

        let last_downtime = self
            .heartbeat_data
            .last_downtime_as_of(&self.heartbeat, ready_ms);
        let Some(downtime) = last_downtime.await? else {
            return Ok(false);
        };
        // An operator may have moved the job to a time after the runners were back.
        if ready_ms > downtime.to_ms {
            return Ok(false);
        }

        Ok(record.missed_slots(stored, &[slot], downtime) == [slot])
    }

    /// The job that holds the schedule now, unless that is `job` itself.
    async fn other_holder(
        &self,
        name: &Name,
        record: &ScheduleRecord,
        job: &ActiveJob,
    ) -> Result<Option<OverlapLockHolder>, StoreError> {
        let holder = find_holder(&*self.store, name, record, job.store_now_ms()).await?;
        Ok(holder.filter(|holder| !is_holder(holder, job)))
    }

    /// Cancels a slot that overlaps another job or gives way to a newer slot. `record` gets the
    /// time up to which slots are skipped.
    async fn skip_if_overlapping(
        &self,
        name: &Name,
        record: &mut ScheduleRecord,
        job: &ActiveJob,
    ) -> Result<Option<Outcome>, StoreError> {
        let until_ms = record.skips_until_ms(job.store_now_ms());
        let message = if let Some(holder) = self.other_holder(name, record, job).await? {
            record.ran_until_ms = Some(until_ms.max(job.due_ms + 1));
            format!("job {} had not ended", holder.id)
        } else if job.due_ms < until_ms && own_hold(name, record, job).is_none() {
            "another job ran at its time, or a newer one was due too".to_owned()
        } else if let Some(newer) = self.superseding_slot(name, record, job).await? {
            record.ran_until_ms = Some(record.schedule.due_ms(name, newer));
            format!(
                "the job of {} was due too, and runs instead",
                format_slot(newer)
            )
        } else {
            return Ok(None);
        };

        Ok(Some(Outcome::NotStarted {
            reason: FailureReason::Cancelled,
            message,
        }))
    }

    /// The newest due slot, if it is to run instead of this job. A job to which another gave way
    /// does not give way itself: in a queue that is always behind, no slot would run.
    async fn superseding_slot(
        &self,
        name: &Name,
        record: &ScheduleRecord,
        job: &ActiveJob,
    ) -> Result<Option<u64>, StoreError> {
        let Some(newest) = record.contending_slots(name, job.store_now_ms()).pop() else {
            return Ok(None);
        };

        let newest_due_ms = record.schedule.due_ms(name, newest);
        let is_newer = newest_due_ms > job.due_ms && Some(newest) > slot_time_ms(job);
        let has_superseded_another = record.ran_until_ms == Some(job.due_ms);
        if !is_newer || has_superseded_another {
            return Ok(None);
        }

        let newest_job = read_slot_job(&*self.store, name, &record.schedule.queue, newest).await?;
        let runs_instead = match newest_job {
            ScheduleSlotJobState::Waiting { due_ms, .. } => {
                (newest_due_ms..=job.store_now_ms()).contains(&due_ms)
            }
            // It was claimed together with this job.
            ScheduleSlotJobState::Started => true,
            _ => false,
        };
        Ok(runs_instead.then_some(newest))
    }
}

fn schedule_name(job: &ActiveJob) -> Option<Name> {
    job.job.facts().schedule()
}

fn slot_time_ms(job: &ActiveJob) -> Option<u64> {
    ScheduleSlot::from_job(&job.job.id, &job.job.meta).map(|slot| slot.slot_ms)
}

fn has_overlap_rule(job: &ActiveJob) -> bool {
    job.job.facts().overlap().is_some()
}

/// Whether the job belongs to a slot whose time is about now.
fn is_punctual(job: &ActiveJob) -> bool {
    slot_time_ms(job).is_some_and(|slot_ms| slot_ms.abs_diff(job.store_now_ms()) <= PUNCTUAL_MS_MAX)
}

fn is_holder(holder: &OverlapLockHolder, job: &ActiveJob) -> bool {
    holder.id == job.job.id && holder.queue == job.job.queue
}

/// The schedule's last holder, if that is `job`.
fn own_hold(name: &Name, record: &ScheduleRecord, job: &ActiveJob) -> Option<OverlapLockHolder> {
    record
        .last_holder(name, job.store_now_ms())
        .filter(|holder| is_holder(holder, job))
}

/// The longer a schedule has been held, the longer the snooze. Jitter keeps it out of step with the
/// schedule's slots.
fn snooze_behind_holder(holder: &OverlapLockHolder, job: &ActiveJob) -> Outcome {
    let held_ms = job.store_now_ms().saturating_sub(holder.since_ms);
    let base_ms = (held_ms / 4).clamp(SNOOZE_MS_MIN, SNOOZE_MS_MAX);
    let jitter = 0.5 + random_unit();

    Outcome::Snoozed {
        delay_ms: (base_ms as f64 * jitter) as u64,
    }
}
