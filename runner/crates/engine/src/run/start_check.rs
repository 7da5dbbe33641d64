//! Checks whether a schedule's job may start: its slot must not be missed, and with `overlap = "skip"` each attempt takes the
//! schedule by compare-and-set. While another job holds the schedule, a slot that fires is left out, and any other job waits.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::outcome::{Outcome, Reason};
use hourhand_fleet::schedules::slot_jobs::{holder_of, is_job_of, job_of};
use hourhand_handlers::schedule::{Holder, Overlap, Record, Slot, SlotJob, slot_text};
use hourhand_store::{JobRef, ScheduleChanged, Store, StoreError, StoredSchedule};
use tokio::runtime::Handle;

use crate::liveness::heartbeat::Heartbeat;
use crate::random_unit;
use crate::shared::active_job::ActiveJob;

/// The longest start delay that counts as punctual, in milliseconds.
const LATE_MS: u64 = 250;
/// Most tries of an update of the schedule that conflicts with other writers.
const TRIES: usize = 100;
/// How long an outcome waits until the end of its run is in the schedule's record.
const NOTE_END_WITHIN: Duration = Duration::from_secs(2);

/// The outcome of a job that must not start now.
type Checked = Result<Option<Outcome>, StoreError>;

#[derive(Clone)]
pub(crate) struct StartCheck {
    pub(crate) store: Arc<dyn Store>,
    /// The IO runtime, where store calls make progress even while all guest threads are busy.
    pub(crate) io: Handle,
    pub(crate) heartbeat: Arc<Heartbeat>,
}

impl StartCheck {
    /// The outcome of a job that must not start now, or `None` if it may. A punctual slot that may overlap costs no store call.
    pub(crate) async fn refusal(&self, job: &Arc<ActiveJob>) -> Option<Outcome> {
        let name = schedule_of(job)?;
        if !has_overlap(job)
            && slot_of(job).is_some_and(|slot| slot.abs_diff(now_ms(job)) <= LATE_MS)
        {
            return None;
        }
        let (check, checked) = (self.clone(), job.clone());
        match self
            .io
            .spawn(async move { check.check(&name, &checked).await })
            .await
            .ok()?
        {
            Ok(refusal) => refusal,
            // No event in its history, because it has not started.
            Err(error) if error.is_passing() => Some(Outcome::Released { message: None }),
            Err(error) => {
                tracing::warn!(job = %job.job.id, %error, "cannot check the schedule of a job: it runs");
                None
            }
        }
    }

    /// Writes the end of an attempt into the record of the schedule that the job holds. Call this before the outcome is
    /// settled: from then on another runner may check the next job, and this job's record may be gone.
    pub(crate) async fn ended(&self, job: &Arc<ActiveJob>, has_started: bool) {
        let Some(name) = schedule_of(job).filter(|_| has_overlap(job)) else {
            return;
        };
        let (check, job) = (self.clone(), job.clone());
        let noting = self.io.spawn(async move {
            tokio::time::timeout(NOTE_END_WITHIN, check.note_end(&name, &job, has_started)).await
        });
        // After a failure, one of the slots that passed during the run may start. It overlaps no other job.
        drop(noting.await);
    }

    async fn note_end(
        &self,
        name: &Name,
        job: &ActiveJob,
        has_started: bool,
    ) -> Result<(), StoreError> {
        while let Some(stored) = self
            .store
            .schedules_named(std::slice::from_ref(name))
            .await?
            .pop()
        {
            let record = Record::read(&stored)?;
            if own_hold(name, &record, job).is_none() {
                break;
            }
            let ended = if has_started || job.attempt > 1 {
                Record {
                    ran_until_ms: Some(now_ms(job)),
                    ..record
                }
            } else {
                // The job is like one that has just fallen due: it may give way to a newer one.
                Record {
                    holder: None,
                    started_ms: None,
                    ran_until_ms: job.due_ms.checked_sub(1),
                    ..record
                }
            };
            if self.store.change_schedules(&[ended.noted(&stored)]).await?
                == [ScheduleChanged::Done]
            {
                break;
            }
        }
        Ok(())
    }

    async fn check(&self, name: &Name, job: &ActiveJob) -> Checked {
        let place = JobRef {
            queue: job.job.queue.clone(),
            id: job.job.id.clone(),
        };
        let life = self.store.life(&place).await?.unwrap_or_default();
        let is_firing = slot_of(job).is_some() && !life.has_run && !life.was_requeued;
        for _ in 0..TRIES {
            let stored = self
                .store
                .schedules_named(std::slice::from_ref(name))
                .await?
                .pop();
            let Some(stored) = stored else {
                return Ok(None);
            };
            let record = Record::read(&stored)?;
            if is_firing && self.is_missed(&stored, &record, job).await? {
                let message = "no runner was there at its time".to_owned();
                return Ok(Some(Outcome::NotStarted {
                    reason: Reason::Expired,
                    message,
                }));
            }
            if record.schedule.overlap == Overlap::Allow
                || !is_job_of(name, &record.schedule, &job.job)
            {
                return Ok(None);
            }
            let mut new = record.clone();
            let refusal = if is_firing {
                self.skip(name, &mut new, job).await?
            } else {
                self.other_holder(name, &record, job)
                    .await?
                    .map(|holder| wait_for(&holder, job))
            };
            if refusal.is_none() {
                let continues = job.attempt > 1 || !life.was_requeued;
                let kept = own_hold(name, &record, job).filter(|_| continues);
                let JobRef { queue, id } = place.clone();
                new.holder = kept.or(Some(Holder {
                    queue,
                    id,
                    since_ms: job.taken_ms,
                }));
                new.started_ms = slot_of(job).or(record.started_ms);
            } else if new == record {
                return Ok(refusal);
            }
            if self.store.change_schedules(&[new.noted(&stored)]).await? == [ScheduleChanged::Done]
            {
                return Ok(refusal);
            }
        }
        Err(StoreError::NotReady(format!(
            "schedule {name} keeps changing"
        )))
    }

    async fn is_missed(
        &self,
        stored: &StoredSchedule,
        record: &Record,
        job: &ActiveJob,
    ) -> Result<bool, StoreError> {
        let ready_ms = job.ready_ms();
        let Some(slot) = slot_of(job).filter(|_| now_ms(job) > ready_ms + LATE_MS) else {
            return Ok(false);
        };
        // An operator may have moved the job to a time after the runners were back.
        let away = self
            .heartbeat
            .away_after(ready_ms)
            .await?
            .filter(|away| ready_ms <= away.to_ms);
        Ok(away.is_some_and(|away| record.missed(stored, &[slot], away) == [slot]))
    }

    async fn other_holder(
        &self,
        name: &Name,
        record: &Record,
        job: &ActiveJob,
    ) -> Result<Option<Holder>, StoreError> {
        let holder = holder_of(&*self.store, name, record, now_ms(job)).await?;
        Ok(holder.filter(|holder| !is_same(holder, job)))
    }

    /// Leaves out a slot that overlaps or gives way. `record` gets the time up to which slots are left out.
    async fn skip(&self, name: &Name, record: &mut Record, job: &ActiveJob) -> Checked {
        let until_ms = record.skips_until_ms(now_ms(job));
        let message = if let Some(holder) = self.other_holder(name, record, job).await? {
            record.ran_until_ms = Some(until_ms.max(job.due_ms + 1));
            format!("job {} had not ended", holder.id)
        } else if job.due_ms < until_ms && own_hold(name, record, job).is_none() {
            "another job ran at its time, or a newer one was due too".to_owned()
        } else if let Some(newer) = self.newer(name, record, job).await? {
            record.ran_until_ms = Some(record.schedule.due_ms(name, newer));
            format!(
                "the job of {} was due too, and runs instead",
                slot_text(newer)
            )
        } else {
            return Ok(None);
        };
        Ok(Some(Outcome::NotStarted {
            reason: Reason::Cancelled,
            message,
        }))
    }

    /// The newest due slot, if it is to run instead of this job. A job to which another gave way does not give way itself:
    /// in a queue that is always behind, no slot would run.
    async fn newer(
        &self,
        name: &Name,
        record: &Record,
        job: &ActiveJob,
    ) -> Result<Option<u64>, StoreError> {
        let Some(newest) = record.contenders(name, now_ms(job)).pop() else {
            return Ok(None);
        };
        let newest_ms = record.schedule.due_ms(name, newest);
        if newest_ms <= job.due_ms
            || Some(newest) <= slot_of(job)
            || record.ran_until_ms == Some(job.due_ms)
        {
            return Ok(None);
        }
        Ok(
            match job_of(&*self.store, name, &record.schedule.queue, newest).await? {
                SlotJob::Waits { due_ms, .. } if (newest_ms..=now_ms(job)).contains(&due_ms) => {
                    Some(newest)
                }
                // It was claimed together with this job.
                SlotJob::Started => Some(newest),
                _ => None,
            },
        )
    }
}

fn schedule_of(job: &ActiveJob) -> Option<Name> {
    job.job.facts().schedule()
}

fn slot_of(job: &ActiveJob) -> Option<u64> {
    Slot::of(&job.job.id, &job.job.meta).map(|slot| slot.slot_ms)
}

fn has_overlap(job: &ActiveJob) -> bool {
    job.job.facts().overlap().is_some()
}

fn now_ms(job: &ActiveJob) -> u64 {
    job.clock.now_us() / 1_000
}

fn is_same(holder: &Holder, job: &ActiveJob) -> bool {
    holder.id == job.job.id && holder.queue == job.job.queue
}

fn own_hold(name: &Name, record: &Record, job: &ActiveJob) -> Option<Holder> {
    record
        .last_holder(name, now_ms(job))
        .filter(|holder| is_same(holder, job))
}

/// The longer a schedule has been held, the longer the wait. Jitter keeps it out of step with the schedule's slots.
fn wait_for(holder: &Holder, job: &ActiveJob) -> Outcome {
    let held_ms = now_ms(job).saturating_sub(holder.since_ms);
    Outcome::Snoozed {
        delay_ms: ((held_ms / 4).clamp(1_000, 20_000) as f64 * (0.5 + random_unit())) as u64,
    }
}
