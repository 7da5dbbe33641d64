//! The model's enqueue: who gets an id, and how a debounce changes a waiting job.

mod ids;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::facts::{META_BATCH, set};
use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::{EnqueueDisposition, EnqueueReply};

use super::coverage::StoreRule;
use super::history::JobHistory;
use super::job::ModelJob;
use super::job::deadline::{deadline_of, expiry_of};
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

impl StoreModel {
    pub(super) fn enqueue(
        &mut self,
        jobs: &[NewJob],
        replies: &[EnqueueReply],
        now: TimeWindow,
    ) -> Result<()> {
        ensure!(
            jobs.len() == replies.len(),
            "{} answers to {} jobs",
            replies.len(),
            jobs.len()
        );
        // The jobs that this call made or moved: one call is one event.
        let mut changed = BTreeSet::new();
        for (i, (job, reply)) in jobs.iter().zip(replies).enumerate() {
            self.enqueue_one(job, reply, now, &mut changed)
                .with_context(|| format!("job {i}"))?;
        }
        Ok(())
    }

    fn enqueue_one(
        &mut self,
        new_job: &NewJob,
        reply: &EnqueueReply,
        now: TimeWindow,
        changed: &mut BTreeSet<JobKey>,
    ) -> Result<()> {
        let key = (new_job.queue.clone(), reply.id.clone());
        match &new_job.id {
            Some(id) => ensure!(*id == reply.id, "the id became {}", reply.id),
            None => ensure!(
                !self.jobs.contains_key(&key),
                "the id {} was given twice",
                reply.id
            ),
        }
        let expected = self.disposition(new_job, &key, reply.disposition, now);
        ensure!(
            reply.disposition == expected,
            "it was {:?}, expected {expected:?}",
            reply.disposition
        );
        if matches!(
            expected,
            EnqueueDisposition::Kept | EnqueueDisposition::Conflict
        ) {
            return self.check_unchanged(&key, reply, now);
        }
        let due = if expected == EnqueueDisposition::Created {
            first_due(new_job, now)
        } else {
            self.debounced_due(&key, new_job, now)
        };
        self.coverage.add_if(
            due.hi + new_job.age_ms < now.lo,
            StoreRule::PastDueTimeIsKept,
        );
        ensure!(
            due.contains(reply.due_ms),
            "due at {}, expected {due:?}",
            reply.due_ms
        );
        let expected_state = if reply.due_ms <= now.hi {
            JobState::Ready
        } else {
            JobState::Scheduled
        };
        ensure!(
            reply.state == expected_state || due_is_open(reply.due_ms, now),
            "{}, expected {expected_state}",
            reply.state
        );
        match expected {
            EnqueueDisposition::Created => {
                self.create(new_job, &reply.id, TimeWindow::exact(reply.due_ms), now)
            }
            EnqueueDisposition::Replaced => self.replace(&key, new_job, reply, now),
            _ => self.reschedule_existing(&key, new_job, reply, now, changed.contains(&key)),
        }
        changed.insert(key);
        Ok(())
    }

    /// The new due time of a waiting job. A due job that stays due keeps its place.
    fn debounced_due(&mut self, key: &JobKey, new_job: &NewJob, now: TimeWindow) -> TimeWindow {
        let (due, before) = (self.bounded_due(key, new_job, now), self.jobs[key].due());
        let keeps_place = (before..=now.hi).contains(&due.lo);
        self.coverage
            .add_if(keeps_place && before < due.lo, StoreRule::DueJobKeepsPlace);
        if keeps_place {
            TimeWindow::exact(before)
        } else {
            due
        }
    }

    /// The requested due time within `at_latest`, which limits only the wait before the first start.
    fn bounded_due(&mut self, key: &JobKey, new_job: &NewJob, now: TimeWindow) -> TimeWindow {
        let (old, due) = (&self.jobs[key], first_due(new_job, now));
        self.coverage.add_if(
            old.is_keyed != new_job.key().is_some(),
            StoreRule::DebounceCrossesLanes,
        );
        let Some(latest) = new_job.put_off_ms().map(|ms| old.enqueued.plus(ms)) else {
            return due;
        };
        let rule = if old.has_run {
            StoreRule::AtLatestSparesStartedJob
        } else {
            StoreRule::AtLatestLimitsDelay
        };
        self.coverage.add_if(latest.hi < due.lo, rule);
        match (old.has_run, new_job.on_conflict) {
            (false, _) => due.earlier(latest),
            // An event neither shortens a backoff nor extends it.
            (true, OnConflict::Reschedule) => TimeWindow::exact(old.due()),
            (true, _) => due,
        }
    }

    /// What should happen to a job. If it depends on the exact moment whether its id is free, the store's answer
    /// counts.
    fn disposition(
        &mut self,
        new_job: &NewJob,
        key: &JobKey,
        reported: EnqueueDisposition,
        now: TimeWindow,
    ) -> EnqueueDisposition {
        if self.has_freed_id(new_job, key, now) {
            return EnqueueDisposition::Created;
        }
        let takes_place = matches!(
            new_job.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        );
        let job = self.jobs.get(key);
        // Until when a finished job has the id.
        let ended = match (job, self.retained_ids.get(key)) {
            (Some(job), _) => job
                .finished()
                .filter(|_| !job.is_superseded)
                .map(|end| (end.id_expiry, false)),
            (None, Some(old)) => Some((old.id_expiry, old.maybe_gone)),
            (None, None) => return EnqueueDisposition::Created,
        };
        if let Some((id_expiry, maybe_gone)) = ended {
            match (now.reached(id_expiry.lo), now.reached(id_expiry.hi)) {
                _ if takes_place => return EnqueueDisposition::Created,
                (_, Some(true)) => return EnqueueDisposition::Created,
                (Some(false), _) if !maybe_gone => {}
                _ if reported == EnqueueDisposition::Created => return reported,
                _ => {}
            }
        }
        let free = job.is_some_and(|job| job.is_waiting() && !job.is_superseded);
        let is_prefetched =
            job.is_some_and(|job| job.active_lease().is_some() && !job.is_running(now));
        self.coverage.add_if(
            takes_place && is_prefetched,
            StoreRule::DebounceMeetsPrefetchedJob,
        );
        if job.is_some_and(|job| job.job.kind != new_job.kind) {
            self.coverage.add_if(
                new_job.on_conflict == OnConflict::Keep,
                StoreRule::OtherKindConflicts,
            );
            return EnqueueDisposition::Conflict;
        }
        match new_job.on_conflict {
            OnConflict::Keep => EnqueueDisposition::Kept,
            OnConflict::Replace if free => EnqueueDisposition::Replaced,
            OnConflict::Reschedule if free && self.could_start(key, new_job, now) => {
                EnqueueDisposition::Rescheduled
            }
            _ => EnqueueDisposition::Conflict,
        }
    }

    /// Whether a job could still start after a reschedule: it is due by its deadline, and does not wait for itself.
    fn could_start(&mut self, key: &JobKey, new_job: &NewJob, now: TimeWindow) -> bool {
        let (due, old) = (self.debounced_due(key, new_job, now), &self.jobs[key]);
        let deadline = deadline_of(&new_job.meta, now.minus(new_job.age_ms)).or(old.deadline);
        let is_late = deadline.is_some_and(|deadline| deadline.lo < due.lo);
        self.coverage
            .add_if(is_late, StoreRule::RescheduleMeetsDeadline);
        !is_late
            && new_job
                .batch()
                .is_none_or(|batch| old.job.key() != Some(ConcurrencyKey::AfterBatch(batch)))
    }

    fn check_unchanged(&self, key: &JobKey, reply: &EnqueueReply, now: TimeWindow) -> Result<()> {
        let (states, due_ms) = match (self.jobs.get(key), self.retained_ids.get(key)) {
            (Some(job), _) if job.is_leased_for_key() => (vec![JobState::Scheduled], job.due()),
            (Some(job), _) => (job.states(now), job.due()),
            (None, Some(old)) => (vec![old.state], old.due_ms),
            (None, None) => anyhow::bail!("nothing of that id is known"),
        };
        ensure!(
            states.contains(&reply.state),
            "the old job is {}, expected {states:?}",
            reply.state
        );
        ensure!(
            reply.due_ms == due_ms,
            "the old job is due at {}, expected {due_ms}",
            reply.due_ms
        );
        Ok(())
    }

    /// Adds a job. A job that had its id is named after its record.
    pub(super) fn create(
        &mut self,
        new_job: &NewJob,
        id: &JobId,
        due: TimeWindow,
        now: TimeWindow,
    ) {
        let order = self.next_order();
        let mut job = ModelJob::new(new_job, id, due, order, now.minus(new_job.age_ms));
        job.fixed_due_ms = fixed_due_time(new_job.due, now);
        let key = (new_job.queue.clone(), id.clone());
        self.retained_ids.remove(&key);
        job.follows = self.open_records_of_id(&key, now.lo);
        self.coverage
            .add_if(!job.follows.is_empty(), StoreRule::JobFollowsEarlierJob);
        self.coverage.add_if(
            due.hi < due_window(new_job.due, job.enqueued).lo,
            StoreRule::AtLatestLimitsFirstEnqueue,
        );
        if let Some(old) = self.insert(&key, job, now) {
            self.insert_superseded(old);
        }
        self.totals
            .entry(new_job.queue.clone())
            .or_default()
            .enqueued += 1;
    }

    /// Returns the job that had this name.
    fn insert(&mut self, key: &JobKey, job: ModelJob, now: TimeWindow) -> Option<ModelJob> {
        self.join_batches(&job, now);
        self.lanes.insert(job.stored_lane());
        self.jobs.insert(key.clone(), job)
    }

    /// The new job has the old one's id, record and place. With `at_latest`, it also has the time of the first enqueue.
    fn replace(&mut self, key: &JobKey, new_job: &NewJob, reply: &EnqueueReply, now: TimeWindow) {
        let Some(old) = self.jobs.get(key).cloned() else {
            return;
        };
        let due = TimeWindow::exact(reply.due_ms);
        let mut accepted = now.minus(new_job.age_ms);
        // It never gets the time of a job that has started.
        accepted.hi += u64::from(old.has_run && old.enqueued.contains(accepted.hi));
        let mut job = ModelJob::new(new_job, &reply.id, due, old.order, accepted);
        (job.has_chosen_id, job.record) = (old.has_chosen_id, old.record);
        job.fixed_due_ms = fixed_due_time(new_job.due, now);
        if new_job.put_off_ms().is_some() && !old.has_run {
            job.enqueued = old.enqueued;
            job.history = JobHistory::new(old.enqueued);
            job.expiry = job.expiry.map(|expiry| expiry.later(old.enqueued));
            self.coverage
                .add_if(job.expiry.is_some(), StoreRule::DebounceMovesExpiry);
        }
        if !old.has_run {
            job.follows.clone_from(&old.follows);
        }
        job.holds_key = old.holds_key && job.gate() == old.gate();
        job.has_had_turn = job.holds_key;
        self.coverage
            .add_if(job.holds_key, StoreRule::ReplaceKeepsKey);
        let stays =
            |batch: &&str| old.is_member && !job.is_member && job.awaited_batch() != Some(batch);
        if let Some(batch) = old.job.batch().filter(stays) {
            set(&mut job.job.meta, META_BATCH, batch.to_owned());
            job.is_member = true;
            self.coverage.add(StoreRule::ReplaceKeepsBatch);
        }
        self.insert(key, job, now);
        self.leave_batches(&old, None, now);
    }

    fn reschedule_existing(
        &mut self,
        key: &JobKey,
        new_job: &NewJob,
        reply: &EnqueueReply,
        now: TimeWindow,
        has_event: bool,
    ) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        job.set_due(TimeWindow::exact(reply.due_ms));
        job.fixed_due_ms = fixed_due_time(new_job.due, now);
        let accepted = now.minus(new_job.age_ms);
        if let Some(expiry) = job.expiry.and(expiry_of(&new_job.meta, accepted)) {
            job.expiry = Some(expiry.later(job.enqueued));
            self.coverage.add(StoreRule::DebounceMovesExpiry);
        }
        if let Some(deadline) = deadline_of(&new_job.meta, accepted) {
            job.deadline = Some(deadline);
            self.coverage.add(StoreRule::RescheduleSetsDeadline);
        }
        if !has_event {
            job.history.rescheduled(job.attempt, now);
        }
        if let Some(batch) = new_job.batch() {
            self.move_to_batch(key, batch, now);
        }
    }
}

/// The requested time of day, unless it has passed. Overdue jobs keep their order when the clock is corrected.
pub(super) fn fixed_due_time(due: DueTime, now: TimeWindow) -> Option<u64> {
    if let DueTime::At(ms) = due {
        Some(ms).filter(|ms| *ms >= now.lo)
    } else {
        None
    }
}

/// When a job is due that was enqueued at `now`. A time in the past is kept.
pub(super) fn due_window(due: DueTime, now: TimeWindow) -> TimeWindow {
    match due {
        DueTime::In(ms) => now.plus(ms),
        DueTime::At(ms) => TimeWindow::exact(ms.max(1)),
    }
}

/// When a new job is due that reaches the store at `now`.
pub(super) fn first_due(new_job: &NewJob, now: TimeWindow) -> TimeWindow {
    let accepted = now.minus(new_job.age_ms);
    let latest_ms = new_job.put_off_ms().filter(|_| {
        matches!(
            new_job.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        )
    });
    due_window(new_job.due, accepted).earlier(accepted.plus(latest_ms.unwrap_or(u64::MAX)))
}

fn due_is_open(due_ms: u64, now: TimeWindow) -> bool {
    now.reached(due_ms).is_none()
}
