//! The model's enqueue: which job gets an id, and how a debounce changes a waiting job.

mod ids;
mod repeats;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::facts::{META_BATCH, META_SUPERSEDES, set, value};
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

        // The jobs that this call has created or moved. One call adds at most one event to a job.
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
            reply.state == expected_state || now.reached(reply.due_ms).is_none(),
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
        let due = self.bounded_due(key, new_job, now);
        let before = self.jobs[key].due();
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
        let old = &self.jobs[key];
        let due = first_due(new_job, now);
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

    /// The expected result of enqueuing a job. If it depends on the exact moment, the store's reply decides.
    fn disposition(
        &mut self,
        new_job: &NewJob,
        key: &JobKey,
        reported: EnqueueDisposition,
        now: TimeWindow,
    ) -> EnqueueDisposition {
        if self.has_freed_id(new_job, key, now) || self.is_id_available(new_job, key, reported, now)
        {
            return EnqueueDisposition::Created;
        }

        if new_job.conflict_rule() == OnConflict::Unset {
            return self.answer_to_repeat(new_job, key, reported);
        }

        let job = self.jobs.get(key);
        let is_prefetched =
            job.is_some_and(|job| job.active_lease().is_some() && !job.is_running(now));
        self.coverage.add_if(
            is_debounce(new_job) && is_prefetched,
            StoreRule::DebounceMeetsPrefetchedJob,
        );

        if job.is_some_and(|job| job.job.kind != new_job.kind) {
            self.coverage.add_if(
                new_job.conflict_rule() == OnConflict::Keep,
                StoreRule::OtherKindConflicts,
            );
            return EnqueueDisposition::Conflict;
        }

        let can_change = job.is_some_and(|job| job.is_waiting() && !job.is_superseded);
        match new_job.conflict_rule() {
            OnConflict::Keep => EnqueueDisposition::Kept,
            OnConflict::Replace if can_change => EnqueueDisposition::Replaced,
            OnConflict::Reschedule if can_change && self.could_start(key, new_job, now) => {
                EnqueueDisposition::Rescheduled
            }
            _ => EnqueueDisposition::Conflict,
        }
    }

    /// Whether an id is unused, or belongs to a finished job that doesn't block the new one.
    fn is_id_available(
        &self,
        new_job: &NewJob,
        key: &JobKey,
        reported: EnqueueDisposition,
        now: TimeWindow,
    ) -> bool {
        let (id_expiry, maybe_gone) = match (self.jobs.get(key), self.retained_ids.get(key)) {
            (Some(job), _) => match job.finished() {
                Some(finished) if !job.is_superseded => (finished.id_expiry, false),
                _ => return false,
            },
            (None, Some(retained)) => (retained.id_expiry, retained.maybe_gone),
            (None, None) => return true,
        };

        let was_created = reported == EnqueueDisposition::Created;
        is_debounce(new_job) || has_id_expired(id_expiry, maybe_gone, now).unwrap_or(was_created)
    }

    /// Whether a job could still start after a reschedule: it is due by its deadline, and does not wait for itself.
    fn could_start(&mut self, key: &JobKey, new_job: &NewJob, now: TimeWindow) -> bool {
        let due = self.debounced_due(key, new_job, now);
        let old = &self.jobs[key];

        let deadline = deadline_of(&new_job.meta, now.minus(new_job.age_ms)).or(old.deadline);
        let is_late = deadline.is_some_and(|deadline| deadline.lo < due.lo);
        self.coverage
            .add_if(is_late, StoreRule::RescheduleMeetsDeadline);

        let waits_for_itself = new_job
            .batch()
            .is_some_and(|batch| old.job.key() == Some(ConcurrencyKey::AfterBatch(batch)));
        !is_late && !waits_for_itself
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
        if is_debounce(new_job) && !job.follows.is_empty() {
            set(&mut job.job.meta, META_SUPERSEDES, "1".to_owned());
        }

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
        let new_job = &new_job.replacing(&old.job);

        let due = TimeWindow::exact(reply.due_ms);
        let mut accepted = now.minus(new_job.age_ms);
        // The new job never has the same enqueue time as an old job that has started.
        accepted.hi += u64::from(old.has_run && old.enqueued.contains(accepted.hi));

        let mut job = ModelJob::new(new_job, &reply.id, due, old.order, accepted);
        job.has_chosen_id = old.has_chosen_id;
        job.record = old.record;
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
            if let Some(flag) = value(&old.job.meta, META_SUPERSEDES) {
                set(&mut job.job.meta, META_SUPERSEDES, flag.to_owned());
            }
        }

        job.holds_key = old.holds_key && job.gate() == old.gate();
        job.has_had_turn = job.holds_key;
        self.coverage
            .add_if(job.holds_key, StoreRule::ReplaceKeepsKey);

        if let Some(batch) = old.job.batch()
            && old.is_member
            && !job.is_member
            && job.awaited_batch() != Some(batch)
        {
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
    match due {
        DueTime::At(ms) if ms >= now.lo => Some(ms),
        _ => None,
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
    let due = due_window(new_job.due, accepted);

    match new_job.put_off_ms() {
        Some(latest_ms) if is_debounce(new_job) => due.earlier(accepted.plus(latest_ms)),
        _ => due,
    }
}

/// Whether a new job changes a waiting job with the same id.
fn is_debounce(new_job: &NewJob) -> bool {
    matches!(
        new_job.on_conflict,
        OnConflict::Replace | OnConflict::Reschedule
    )
}

/// Whether the id of a finished job has expired. `None` if that depends on the exact moment.
pub(super) fn has_id_expired(
    id_expiry: TimeWindow,
    maybe_gone: bool,
    now: TimeWindow,
) -> Option<bool> {
    match (now.reached(id_expiry.lo), now.reached(id_expiry.hi)) {
        (_, Some(true)) => Some(true),
        (Some(false), _) if !maybe_gone => Some(false),
        _ => None,
    }
}
