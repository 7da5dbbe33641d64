//! Checks whether a due job should still start. An expired job does not. Nor does a schedule's job whose slot passed while no
//! runner was alive, or which overlaps the previous one.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::schedules::slot_jobs::{has_run, job_of};
use hourhand_core::job::{BatchScope, State};
use hourhand_core::names::Name;
use hourhand_core::outcome::{Outcome, Reason};
use hourhand_handlers::schedule::{LeftOut, Record, Slot, SlotJob, is_missed, slot_id, slot_text, source_of};
use hourhand_store::{JobRef, ScheduleChanged, Schedules, Store, StoreError};
use hourhand_util::units::rfc3339;
use tokio::runtime::Handle;

use crate::liveness::heartbeat::Heartbeat;
use crate::shared::active_job::ActiveJob;

/// A schedule's job that starts later than this, in milliseconds, may have fallen due while no runner was alive.
const LATE_MS: u64 = 250;
/// Most tries of an update of the schedule that conflicts with other writers.
const TRIES: usize = 100;
/// How long an outcome waits until the end of its run is in the schedule's record.
const NOTE_END_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct StartCheck {
    pub(crate) store: Arc<dyn Store>,
    /// The IO runtime, where store calls make progress even while all guest threads are busy.
    pub(crate) io: Handle,
    pub(crate) heartbeat: Arc<Heartbeat>,
}

impl StartCheck {
    /// The outcome of a job that must not start, or `None` if it may. Calls the store only if the job is late or must not overlap.
    pub(crate) async fn refusal(&self, job: &ActiveJob) -> Option<Outcome> {
        if job.job.meta.is_empty() || job.attempt > 1 {
            return None;
        }
        let now_ms = job.clock.now_us() / 1_000;
        // By the time of the claim, as in the store, which counts no start of an expired job.
        let expired_ms = job.job.expires_ms().filter(|at| *at < job.taken_ms && job.due_ms <= *at);
        let slot = Slot::of(&job.job.id, &job.job.meta);
        let is_late = now_ms > job.due_ms + LATE_MS;
        if expired_ms.is_none() && !slot.as_ref().is_some_and(|slot| is_late || slot.alone) {
            return None;
        }
        let check = Check {
            store: self.store.clone(),
            heartbeat: self.heartbeat.clone(),
            place: JobRef { queue: job.job.queue.clone(), id: job.job.id.clone() },
            due_ms: job.due_ms,
            now_ms,
            is_late,
        };
        let checked = self.io.spawn(async move { check.refusal(expired_ms, slot).await });
        match checked.await {
            Ok(Ok(refusal)) => refusal,
            // No event in its history, because it has not started.
            Ok(Err(error)) if error.is_passing() => Some(Outcome::Released { message: None }),
            Ok(Err(error)) => {
                tracing::warn!(job = %job.job.id, %error, "cannot check the schedule of a job: it runs");
                None
            }
            Err(_) => None,
        }
    }

    /// Writes the end of a run into the record of its schedule, if that leaves out slots that overlap. Call this before the
    /// outcome is settled: from then on another runner may check the next job, and this job's record may be gone.
    pub(crate) async fn ended(&self, job: &ActiveJob) {
        let Some(slot) = Slot::of(&job.job.id, &job.job.meta).filter(|slot| slot.alone) else { return };
        let (store, queue, now_ms) = (self.store.clone(), job.job.queue.clone(), job.clock.now_us() / 1_000);
        let noting = self.io.spawn(async move {
            tokio::time::timeout(NOTE_END_WITHIN, note_end(&*store, &slot, &queue, now_ms)).await
        });
        // After a failure, one of the slots that passed during the run may start. It overlaps no other job.
        drop(noting.await);
    }
}

async fn note_end(store: &dyn Schedules, slot: &Slot, queue: &Name, now_ms: u64) -> Result<(), StoreError> {
    while let Some(stored) = store.schedules_named(std::slice::from_ref(&slot.schedule)).await?.pop() {
        let record = Record::read(&stored)?;
        if record.started_ms != Some(slot.slot_ms) || record.schedule.queue != *queue {
            break;
        }
        let ended = Record { ran_until_ms: Some(now_ms), ..record };
        if store.change_schedules(&[ended.noted(&stored)]).await? == [ScheduleChanged::Done] {
            break;
        }
    }
    Ok(())
}

/// A check of one job. Times are on the store's clock, in milliseconds since 1970.
struct Check {
    store: Arc<dyn Store>,
    heartbeat: Arc<Heartbeat>,
    place: JobRef,
    due_ms: u64,
    now_ms: u64,
    is_late: bool,
}

impl Check {
    async fn refusal(
        &self,
        expired_ms: Option<u64>,
        slot: Option<Slot>,
    ) -> Result<Option<Outcome>, StoreError> {
        let life = self.store.life(&self.place).await?.unwrap_or_default();
        match (expired_ms, slot) {
            // An operator wants it to run now, whatever its time was. If no other slot runs, it is noted as started.
            (_, Some(slot)) if life.was_requeued && slot.alone => self.refusal_of(&slot, true).await,
            _ if life.has_run || life.was_requeued => Ok(None),
            (Some(expired_ms), _) => {
                let message = format!("it was to start by {}", rfc3339(expired_ms));
                Ok(Some(Outcome::NotStarted { reason: Reason::Expired, message }))
            }
            (None, Some(slot)) => self.refusal_of(&slot, false).await,
            (None, None) => Ok(None),
        }
    }

    /// Checks the job of a slot against its schedule, and notes there which slot starts.
    async fn refusal_of(&self, slot: &Slot, was_requeued: bool) -> Result<Option<Outcome>, StoreError> {
        for _ in 0..TRIES {
            let stored = self.store.schedules_named(std::slice::from_ref(&slot.schedule)).await?.pop();
            // The schedule was removed after its job had been claimed.
            let Some(stored) = stored else { return Ok(None) };
            let record = Record::read(&stored)?;
            let due_ms = self.due_ms;
            if self.is_late && !was_requeued && self.is_missed(&record, slot, due_ms).await? {
                let message = "no runner was there at its time".to_owned();
                return Ok(Some(Outcome::NotStarted { reason: Reason::Expired, message }));
            }
            // The schedule had another queue, or the job's metadata is forged.
            if !slot.alone || record.schedule.queue != self.place.queue {
                return Ok(None);
            }
            let known = record.left_out(slot.slot_ms, due_ms, self.now_ms).filter(|_| !was_requeued);
            if let Some(why) = known {
                return Ok(Some(left_out(why)));
            }
            if let Some(before) = self.running_before(&record, slot).await? {
                return Ok((!was_requeued).then(|| left_out(LeftOut::During(before))));
            }
            let chosen_ms = if was_requeued { None } else { self.newer(&record, slot, due_ms).await? };
            let started_ms = if chosen_ms.is_some() { record.started_ms } else { Some(slot.slot_ms) };
            let noted = Record { started_ms, chosen_ms, ..record }.noted(&stored);
            if self.store.change_schedules(&[noted]).await? == [ScheduleChanged::Done] {
                return Ok(chosen_ms.map(|newer| left_out(LeftOut::For(newer))));
            }
        }
        Err(StoreError::NotReady(format!("schedule {} keeps changing", slot.schedule)))
    }

    async fn is_missed(&self, record: &Record, slot: &Slot, due_ms: u64) -> Result<bool, StoreError> {
        let away = self.heartbeat.away_after(slot.slot_ms).await?;
        // An operator may have moved the job to a time after the runners were back.
        let Some(away) = away.filter(|away| due_ms <= away.to_ms) else { return Ok(false) };
        Ok(record.schedule.times().is_ok_and(|times| is_missed(&record.schedule, &times, slot.slot_ms, away)))
    }

    /// The later slot that is to run instead of this one, if its job is due too.
    async fn newer(&self, record: &Record, slot: &Slot, due_ms: u64) -> Result<Option<u64>, StoreError> {
        let Some(newer) = record.newer_than(&slot.schedule, slot.slot_ms, due_ms, self.now_ms) else {
            return Ok(None);
        };
        Ok(match job_of(&*self.store, &slot.schedule, &self.place.queue, newer).await? {
            SlotJob::Waits { due_ms, .. } if due_ms <= self.now_ms => Some(newer),
            // It was claimed together with this job.
            SlotJob::Started => Some(newer),
            _ => None,
        })
    }

    /// The slot before, if its job has started and not ended.
    async fn running_before(&self, record: &Record, slot: &Slot) -> Result<Option<u64>, StoreError> {
        let known = record.started_ms.filter(|started| *started != slot.slot_ms);
        let before = known.or_else(|| record.schedule.times().ok()?.until(slot.slot_ms - 1));
        let Some((before, id)) = before.and_then(|before| Some((before, slot_id(&slot.schedule, before)?)))
        else {
            return Ok(None);
        };
        let (source, schedule) = (source_of(&slot.schedule), &record.schedule);
        for view in self.store.find(None, &id).await? {
            let job = &view.job;
            // The schedule may have had another queue. But anybody who may use another queue can choose this id there.
            // And a bound token's schedule may have had this name.
            let is_own = job.queue == schedule.queue
                || job.source == source && BatchScope::of(&job.meta) == schedule.scope;
            if !is_own || view.state.is_finished() {
                continue;
            }
            // A claimed job that must not overlap starts only after it is noted in the record.
            let is_unchecked = known.is_none() && Slot::of(&job.id, &job.meta).is_some_and(|slot| slot.alone);
            if view.state == State::Running && !is_unchecked || has_run(&*self.store, &view).await? {
                return Ok(Some(before));
            }
        }
        Ok(None)
    }
}

fn left_out(why: LeftOut) -> Outcome {
    let message = match why {
        LeftOut::During(before) => format!("the job of {} had not ended", slot_text(before)),
        LeftOut::For(newer) => format!("the job of {} was due too, and runs instead", slot_text(newer)),
    };
    Outcome::NotStarted { reason: Reason::Cancelled, message }
}
