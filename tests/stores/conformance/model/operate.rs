//! The model's operator commands: what each does to a job in each state.

use std::collections::HashMap;

use anyhow::{Result, ensure};
use hourhand_core::job::{DueTime, JobState};
use hourhand_core::names::Name;
use hourhand_store::{JobAmendment, JobChangeOutcome, JobRef, RecallAction, Retention};

use super::coverage::StoreRule;
use super::enqueue::{due_window, fixed_due_time};
use super::job::{JobPhase, ModelJob};
use super::state::{CountRange, JobKey, StoreModel, key_of};
use super::window::TimeWindow;

impl StoreModel {
    /// Applies a command to each job in order, and checks the store's outcome for it.
    pub(super) fn change_each(
        &mut self,
        jobs: &[JobRef],
        outcomes: &[JobChangeOutcome],
        mut command: impl FnMut(&mut Self, &JobKey) -> JobChangeOutcome,
    ) -> Result<()> {
        ensure!(
            outcomes.len() == jobs.len(),
            "{} verdicts on {} jobs",
            outcomes.len(),
            jobs.len()
        );

        for (job, outcome) in jobs.iter().zip(outcomes) {
            let expected = command(self, &key_of(job));
            ensure!(
                *outcome == expected,
                "{job:?} is {outcome:?}, expected {expected:?}"
            );
        }
        Ok(())
    }

    /// Cancelling by an id also cancels the open jobs of its kind that its holder follows.
    /// `cancelled_earlier` has those of this call, which it may name too.
    pub(super) fn cancel(
        &mut self,
        key: &JobKey,
        retention: Retention,
        now: TimeWindow,
        cancelled_earlier: &mut HashMap<JobKey, JobChangeOutcome>,
    ) -> JobChangeOutcome {
        if let Some(outcome) = cancelled_earlier.get(key) {
            return *outcome;
        }

        for earlier in self.cancelled_along_with(key, now) {
            self.coverage.add(StoreRule::CancelReachesEarlierJob);
            let outcome = self.cancel_one(&earlier, retention, now);
            cancelled_earlier.insert(earlier, outcome);
        }
        self.cancel_one(key, retention, now)
    }

    fn cancelled_along_with(&self, key: &JobKey, now: TimeWindow) -> Vec<JobKey> {
        let Some(holder) = self.jobs.get(key) else {
            return Vec::new();
        };
        let can_be_cancelled = holder
            .finished()
            .is_none_or(|end| end.state == JobState::Cancelled);
        if !can_be_cancelled || holder.is_superseded || holder.is_last_job() {
            return Vec::new();
        }

        let mut earlier = self.earlier_jobs(holder);
        earlier.retain(|other| {
            let job = &self.jobs[other];
            job.is_open(now.lo) && job.lane() == holder.lane()
        });
        earlier
    }

    fn cancel_one(
        &mut self,
        key: &JobKey,
        retention: Retention,
        now: TimeWindow,
    ) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };

        match &mut job.phase {
            JobPhase::Leased(active) => {
                active.recall = Some(RecallAction::Cancel);
                JobChangeOutcome::Asked
            }
            JobPhase::Finished(finished) if finished.state == JobState::Cancelled => {
                JobChangeOutcome::Done
            }
            JobPhase::Finished(finished) => JobChangeOutcome::Conflict(finished.state),
            JobPhase::Waiting if job.doubt.is_unconfirmed => {
                if !job.doubt.is_cancelling {
                    job.history.cancelling(job.attempt, now);
                }
                job.doubt.is_cancelling = true;
                job.make_due_by(now);
                self.coverage.add(StoreRule::CancelWaitsForReceipt);
                JobChangeOutcome::Asked
            }
            JobPhase::Waiting => {
                job.history.cancelled(job.attempt, now);
                self.finish(key, JobState::Cancelled, retention, None, now);
                JobChangeOutcome::Done
            }
        }
    }

    pub(super) fn reschedule(
        &mut self,
        key: &JobKey,
        due: DueTime,
        now: TimeWindow,
    ) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };

        match &job.phase {
            JobPhase::Leased(_) => recall_or_running(job, now),
            JobPhase::Finished(finished) => JobChangeOutcome::Conflict(finished.state),
            JobPhase::Waiting => {
                job.history.rescheduled(job.attempt, now);

                // "Run now" keeps the place of a due job.
                let latest_ms = if due == DueTime::NOW {
                    job.due()
                } else {
                    u64::MAX
                };
                job.set_due(due_window(due, now).earlier(TimeWindow::exact(latest_ms)));
                job.fixed_due_ms = fixed_due_time(due, now);
                JobChangeOutcome::Done
            }
        }
    }

    pub(super) fn requeue(&mut self, key: &JobKey, now: TimeWindow) -> JobChangeOutcome {
        let order = self.next_order();
        self.rejoin_batch(key, now);

        let no_key_is_in_use = !self
            .jobs
            .values()
            .any(|job| job.is_keyed && (job.finished().is_none() || job.holds_key));
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };

        match &job.phase {
            JobPhase::Leased(_) => recall_or_running(job, now),
            JobPhase::Waiting if job.is_due(now) => JobChangeOutcome::Conflict(JobState::Ready),
            JobPhase::Waiting | JobPhase::Finished(_) => {
                let awaited = job
                    .awaited_batch()
                    .filter(|_| !job.is_waiting())
                    .map(str::to_owned);

                job.reset_for_requeue();
                job.phase = JobPhase::Waiting;
                job.order = order;
                job.was_requeued = true;
                job.set_due(now);
                job.history.requeued(now);

                self.coverage.add_if(
                    job.is_keyed && no_key_is_in_use,
                    StoreRule::OnlyJobWithKeyIsRequeued,
                );
                if let Some(batch) = awaited {
                    self.await_batch(&batch, now);
                }
                JobChangeOutcome::Done
            }
        }
    }

    /// Changes the payload, and nothing else.
    pub(super) fn edit(
        &mut self,
        key: &JobKey,
        edit: &JobAmendment,
        now: TimeWindow,
    ) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        if job.active_lease().is_some() {
            return recall_or_running(job, now);
        }

        if let Some(payload) = &edit.payload
            && job.job.payload != *payload
        {
            job.job.payload = payload.clone();
            job.history.edited(job.attempt, now);
            self.coverage
                .add_if(job.gate().is_some(), StoreRule::JobWithKeyIsEdited);
        }

        if edit.requeue {
            // A ready job stays as it is.
            self.requeue(key, now);
        }
        JobChangeOutcome::Done
    }

    pub(super) fn release(&mut self, key: &JobKey, now: TimeWindow) -> JobChangeOutcome {
        match self.jobs.get_mut(key) {
            None => JobChangeOutcome::NotFound,
            Some(job) if job.active_lease().is_some() => recall_or_running(job, now),
            Some(_) => JobChangeOutcome::Done,
        }
    }

    pub(super) fn delete(&mut self, key: &JobKey, now: TimeWindow) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };

        match &job.phase {
            JobPhase::Leased(_) => recall_or_running(job, now),
            JobPhase::Waiting => {
                self.remove_waiting(key, now);
                JobChangeOutcome::Done
            }
            JobPhase::Finished(_) => {
                self.drop_finished(key, now);
                JobChangeOutcome::Done
            }
        }
    }

    /// Recalls the prefetched jobs of a queue. Returns how many there are, at least and at most.
    pub(super) fn recall_prefetched(&mut self, queue: &Name, now: TimeWindow) -> CountRange {
        let mut prefetched = CountRange::default();
        for (_, job) in self.jobs.iter_mut().filter(|(key, _)| key.0 == *queue) {
            let due = if job.is_leased_for_key() {
                Some(false)
            } else {
                now.reached(job.due())
            };
            let JobPhase::Leased(active) = &mut job.phase else {
                continue;
            };

            match due {
                Some(true) => {}
                Some(false) => {
                    active.recall.get_or_insert(RecallAction::Release);
                    prefetched.min += 1;
                    prefetched.max += 1;
                }
                None => {
                    active.maybe_recalled = active.recall.is_none();
                    prefetched.max += 1;
                }
            }
        }
        prefetched
    }

    pub(super) fn purge(
        &mut self,
        queue: &Name,
        purged: u64,
        more: bool,
        now: TimeWindow,
    ) -> Result<()> {
        let waiting = self
            .jobs
            .iter()
            .filter(|(key, job)| key.0 == *queue && job.is_waiting());
        let waiting: Vec<JobKey> = waiting.map(|(key, _)| key.clone()).collect();
        for key in &waiting {
            self.remove_waiting(key, now);
        }

        let expected = waiting.len() as u64;
        ensure!(
            purged == expected,
            "{purged} were purged, expected {expected}"
        );

        let prefetched = self.recall_prefetched(queue, now);
        let fits = if more {
            prefetched.max > 0
        } else {
            prefetched.min == 0
        };
        ensure!(fits, "more is {more}, and {prefetched:?} are prefetched");
        Ok(())
    }
}

/// Recalls a prefetched job. A running job is left alone.
fn recall_or_running(job: &mut ModelJob, now: TimeWindow) -> JobChangeOutcome {
    if job.is_running(now) {
        return JobChangeOutcome::Conflict(JobState::Running);
    }

    job.recall();
    JobChangeOutcome::Asked
}
