//! The model's enqueue: who gets an id, and how a debounce changes a waiting job.

mod ids;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::facts::{META_BATCH, set};
use hourhand_core::job::{ConcurrencyKey as JobKey, DueTime, JobState, NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::{EnqueueDisposition, EnqueueReply};

use super::history::Life;
use super::hits::Rule;
use super::job::ModelJob;
use super::job::deadline::{deadline_of, expiry_of};
use super::state::{Key, Model};
use super::window::Window;

impl Model {
    pub(super) fn enqueue(
        &mut self,
        jobs: &[NewJob],
        answers: &[EnqueueReply],
        now: Window,
    ) -> Result<()> {
        ensure!(
            jobs.len() == answers.len(),
            "{} answers to {} jobs",
            answers.len(),
            jobs.len()
        );
        // The jobs that this call made or moved: one call is one event.
        let mut fresh = BTreeSet::new();
        for (i, (job, answer)) in jobs.iter().zip(answers).enumerate() {
            self.enqueue_one(job, answer, now, &mut fresh)
                .with_context(|| format!("job {i}"))?;
        }
        Ok(())
    }

    fn enqueue_one(
        &mut self,
        asked: &NewJob,
        answer: &EnqueueReply,
        now: Window,
        fresh: &mut BTreeSet<Key>,
    ) -> Result<()> {
        let key = (asked.queue.clone(), answer.id.clone());
        match &asked.id {
            Some(id) => ensure!(*id == answer.id, "the id became {}", answer.id),
            None => ensure!(
                !self.jobs.contains_key(&key),
                "the id {} was given twice",
                answer.id
            ),
        }
        let expected = self.disposition(asked, &key, answer.disposition, now);
        ensure!(
            answer.disposition == expected,
            "it was {:?}, expected {expected:?}",
            answer.disposition
        );
        if matches!(
            expected,
            EnqueueDisposition::Kept | EnqueueDisposition::Conflict
        ) {
            return self.left_alone(&key, answer, now);
        }
        let due = if expected == EnqueueDisposition::Created {
            first_due(asked, now)
        } else {
            self.debounce(&key, asked, now)
        };
        self.hits
            .add_if(due.hi + asked.age_ms < now.lo, Rule::PastDueTimeIsKept);
        ensure!(
            due.holds(answer.due_ms),
            "due at {}, expected {due:?}",
            answer.due_ms
        );
        let expected_state = if answer.due_ms <= now.hi {
            JobState::Ready
        } else {
            JobState::Scheduled
        };
        ensure!(
            answer.state == expected_state || due_is_open(answer.due_ms, now),
            "{}, expected {expected_state}",
            answer.state
        );
        match expected {
            EnqueueDisposition::Created => {
                self.create(asked, &answer.id, Window::exact(answer.due_ms), now)
            }
            EnqueueDisposition::Replaced => self.replace(&key, asked, answer, now),
            _ => self.move_old(&key, asked, answer, now, fresh.contains(&key)),
        }
        fresh.insert(key);
        Ok(())
    }

    /// The new due time of a waiting job. A due job that stays due keeps its place.
    fn debounce(&mut self, key: &Key, asked: &NewJob, now: Window) -> Window {
        let (due, before) = (self.bounded(key, asked, now), self.jobs[key].due());
        let keeps_place = (before..=now.hi).contains(&due.lo);
        self.hits
            .add_if(keeps_place && before < due.lo, Rule::DueJobKeepsPlace);
        if keeps_place {
            Window::exact(before)
        } else {
            due
        }
    }

    /// The requested due time within `at_latest`, which limits only the wait before the first start.
    fn bounded(&mut self, key: &Key, asked: &NewJob, now: Window) -> Window {
        let (old, due) = (&self.jobs[key], first_due(asked, now));
        self.hits.add_if(
            old.is_keyed != asked.key().is_some(),
            Rule::DebounceCrossesLanes,
        );
        let Some(latest) = asked.put_off_ms().map(|ms| old.enqueued.plus(ms)) else {
            return due;
        };
        let rule = if old.has_run {
            Rule::AtLatestSparesStartedJob
        } else {
            Rule::AtLatestLimitsDelay
        };
        self.hits.add_if(latest.hi < due.lo, rule);
        match (old.has_run, asked.on_conflict) {
            (false, _) => due.earlier(latest),
            // An event neither shortens a backoff nor extends it.
            (true, OnConflict::Reschedule) => Window::exact(old.due()),
            (true, _) => due,
        }
    }

    /// What should happen to a job. If it depends on the exact moment whether its id is free, the store's answer
    /// counts.
    fn disposition(
        &mut self,
        asked: &NewJob,
        key: &Key,
        said: EnqueueDisposition,
        now: Window,
    ) -> EnqueueDisposition {
        if self.has_freed_id(asked, key, now) {
            return EnqueueDisposition::Created;
        }
        let takes_place = matches!(
            asked.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        );
        let job = self.jobs.get(key);
        // Until when a finished job has the id.
        let ended = match (job, self.remembered.get(key)) {
            (Some(job), _) => job
                .finished()
                .filter(|_| !job.followed)
                .map(|end| (end.forget, false)),
            (None, Some(old)) => Some((old.forget, old.maybe_gone)),
            (None, None) => return EnqueueDisposition::Created,
        };
        if let Some((forget, maybe_gone)) = ended {
            match (now.reached(forget.lo), now.reached(forget.hi)) {
                _ if takes_place => return EnqueueDisposition::Created,
                (_, Some(true)) => return EnqueueDisposition::Created,
                (Some(false), _) if !maybe_gone => {}
                _ if said == EnqueueDisposition::Created => return said,
                _ => {}
            }
        }
        let free = job.is_some_and(|job| job.waits() && !job.followed);
        let is_prefetched = job.is_some_and(|job| job.taken().is_some() && !job.runs(now));
        self.hits.add_if(
            takes_place && is_prefetched,
            Rule::DebounceMeetsPrefetchedJob,
        );
        if job.is_some_and(|job| job.job.kind != asked.kind) {
            self.hits.add_if(
                asked.on_conflict == OnConflict::Keep,
                Rule::OtherKindConflicts,
            );
            return EnqueueDisposition::Conflict;
        }
        match asked.on_conflict {
            OnConflict::Keep => EnqueueDisposition::Kept,
            OnConflict::Replace if free => EnqueueDisposition::Replaced,
            OnConflict::Reschedule if free && self.could_start(key, asked, now) => {
                EnqueueDisposition::Rescheduled
            }
            _ => EnqueueDisposition::Conflict,
        }
    }

    /// Whether a job could still start after a reschedule: it is due by its deadline, and does not wait for itself.
    fn could_start(&mut self, key: &Key, asked: &NewJob, now: Window) -> bool {
        let (due, old) = (self.debounce(key, asked, now), &self.jobs[key]);
        let deadline = deadline_of(&asked.meta, now.minus(asked.age_ms)).or(old.deadline);
        let is_late = deadline.is_some_and(|deadline| deadline.lo < due.lo);
        self.hits.add_if(is_late, Rule::RescheduleMeetsDeadline);
        !is_late
            && asked
                .batch()
                .is_none_or(|batch| old.job.key() != Some(JobKey::AfterBatch(batch)))
    }

    fn left_alone(&self, key: &Key, answer: &EnqueueReply, now: Window) -> Result<()> {
        let (states, due_ms) = match (self.jobs.get(key), self.remembered.get(key)) {
            (Some(job), _) if job.is_leased_for_key() => (vec![JobState::Scheduled], job.due()),
            (Some(job), _) => (job.states(now), job.due()),
            (None, Some(old)) => (vec![old.state], old.due_ms),
            (None, None) => anyhow::bail!("nothing of that id is known"),
        };
        ensure!(
            states.contains(&answer.state),
            "the old job is {}, expected {states:?}",
            answer.state
        );
        ensure!(
            answer.due_ms == due_ms,
            "the old job is due at {}, expected {due_ms}",
            answer.due_ms
        );
        Ok(())
    }

    /// Adds a job. A job that had its id is named after its record.
    pub(super) fn create(&mut self, asked: &NewJob, id: &JobId, due: Window, now: Window) {
        let order = self.next_order();
        let mut job = ModelJob::new(asked, id, due, order, now.minus(asked.age_ms));
        job.at = time_of_day(asked.due, now);
        let key = (asked.queue.clone(), id.clone());
        self.remembered.remove(&key);
        job.follows = self.open_of_id(&key, now.lo);
        self.hits
            .add_if(!job.follows.is_empty(), Rule::JobFollowsEarlierJob);
        self.hits.add_if(
            due.hi < due_window(asked.due, job.enqueued).lo,
            Rule::AtLatestLimitsFirstEnqueue,
        );
        if let Some(old) = self.insert(&key, job, now) {
            self.rename(old);
        }
        self.totals.entry(asked.queue.clone()).or_default().enqueued += 1;
    }

    /// Returns the job that had this name.
    fn insert(&mut self, key: &Key, job: ModelJob, now: Window) -> Option<ModelJob> {
        self.join_batches(&job, now);
        self.lanes.insert(job.stored_lane());
        self.jobs.insert(key.clone(), job)
    }

    /// The new job has the old one's id, record and place. With `at_latest`, it also has the time of the first enqueue.
    fn replace(&mut self, key: &Key, asked: &NewJob, answer: &EnqueueReply, now: Window) {
        let Some(old) = self.jobs.get(key).cloned() else {
            return;
        };
        let due = Window::exact(answer.due_ms);
        let mut accepted = now.minus(asked.age_ms);
        // It never gets the time of a job that has started.
        accepted.hi += u64::from(old.has_run && old.enqueued.holds(accepted.hi));
        let mut job = ModelJob::new(asked, &answer.id, due, old.order, accepted);
        (job.explicit, job.record) = (old.explicit, old.record);
        job.at = time_of_day(asked.due, now);
        if asked.put_off_ms().is_some() && !old.has_run {
            job.enqueued = old.enqueued;
            job.life = Life::new(old.enqueued);
            job.expiry = job.expiry.map(|expiry| expiry.later(old.enqueued));
            self.hits
                .add_if(job.expiry.is_some(), Rule::DebounceMovesExpiry);
        }
        if !old.has_run {
            job.follows.clone_from(&old.follows);
        }
        job.holds_key = old.holds_key && job.gate() == old.gate();
        job.has_had_turn = job.holds_key;
        self.hits.add_if(job.holds_key, Rule::ReplaceKeepsKey);
        let stays =
            |batch: &&str| old.is_member && !job.is_member && job.awaited_batch() != Some(batch);
        if let Some(batch) = old.job.batch().filter(stays) {
            set(&mut job.job.meta, META_BATCH, batch.to_owned());
            job.is_member = true;
            self.hits.add(Rule::ReplaceKeepsBatch);
        }
        self.insert(key, job, now);
        self.leave_batches(&old, None, now);
    }

    fn move_old(
        &mut self,
        key: &Key,
        asked: &NewJob,
        answer: &EnqueueReply,
        now: Window,
        told: bool,
    ) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        job.set_due(Window::exact(answer.due_ms));
        job.at = time_of_day(asked.due, now);
        let accepted = now.minus(asked.age_ms);
        if let Some(expiry) = job.expiry.and(expiry_of(&asked.meta, accepted)) {
            job.expiry = Some(expiry.later(job.enqueued));
            self.hits.add(Rule::DebounceMovesExpiry);
        }
        if let Some(deadline) = deadline_of(&asked.meta, accepted) {
            job.deadline = Some(deadline);
            self.hits.add(Rule::RescheduleSetsDeadline);
        }
        if !told {
            job.life.rescheduled(job.attempt, now);
        }
        if let Some(batch) = asked.batch() {
            self.move_to_batch(key, batch, now);
        }
    }
}

/// The requested time of day, unless it has passed. Overdue jobs keep their order when the clock is corrected.
pub(super) fn time_of_day(due: DueTime, now: Window) -> Option<u64> {
    if let DueTime::At(ms) = due {
        Some(ms).filter(|ms| *ms >= now.lo)
    } else {
        None
    }
}

/// When a job is due that was enqueued at `now`. A time in the past is kept.
pub(super) fn due_window(due: DueTime, now: Window) -> Window {
    match due {
        DueTime::In(ms) => now.plus(ms),
        DueTime::At(ms) => Window::exact(ms.max(1)),
    }
}

/// When a new job is due that reaches the store at `now`.
pub(super) fn first_due(asked: &NewJob, now: Window) -> Window {
    let accepted = now.minus(asked.age_ms);
    let latest_ms = asked.put_off_ms().filter(|_| {
        matches!(
            asked.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        )
    });
    due_window(asked.due, accepted).earlier(accepted.plus(latest_ms.unwrap_or(u64::MAX)))
}

fn due_is_open(due_ms: u64, now: Window) -> bool {
    now.reached(due_ms).is_none()
}
