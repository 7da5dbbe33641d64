//! The model's operators: what each verb does to a job in each state.

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{DueTime, JobState};
use hourhand_core::names::Name;
use hourhand_store::{
    JobChangeOutcome, JobRanOrRequeuedFlags, JobRef, PayloadEdit, RecallAction, Retention,
};

use super::coverage::StoreRule;
use super::enqueue::{due_window, fixed_due_time};
use super::job::{JobPhase, ModelJob};
use super::state::{JobKey, StoreModel, key_of};
use super::window::TimeWindow;

impl StoreModel {
    /// One verb on some jobs, in order.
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
    pub(super) fn cancel(
        &mut self,
        key: &JobKey,
        retention: Retention,
        now: TimeWindow,
    ) -> JobChangeOutcome {
        let is_cancelled = |job: &ModelJob| {
            job.finished()
                .is_none_or(|end| end.state == JobState::Cancelled)
        };
        let holder = self
            .jobs
            .get(key)
            .filter(|job| !job.is_superseded && is_cancelled(job));
        let holder = holder.filter(|job| {
            !matches!(
                job.job.key(),
                Some(hourhand_core::job::ConcurrencyKey::AfterBatch(_))
            )
        });
        let mut all = holder.map(|job| self.earlier_jobs(job)).unwrap_or_default();
        all.retain(|other| {
            self.jobs[other].is_open(now.lo) && self.jobs[other].lane() == self.jobs[key].lane()
        });
        for earlier in all {
            self.coverage.add(StoreRule::CancelReachesEarlierJob);
            self.cancel_one(&earlier, retention, now);
        }
        self.cancel_one(key, retention, now)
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
                (job.phase, job.order, job.was_requeued) = (JobPhase::Waiting, order, true);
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
        edit: &PayloadEdit,
        now: TimeWindow,
    ) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        if job.active_lease().is_some() {
            return recall_or_running(job, now);
        }
        if job.job.payload != edit.payload {
            job.job.payload = edit.payload.clone();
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

    pub(super) fn check_run_flags(
        &self,
        key: &JobKey,
        observed: Option<JobRanOrRequeuedFlags>,
    ) -> Result<()> {
        let expected = self.jobs.get(key).map(|job| {
            // A completed job need not keep this mark: it can come back only by another requeue.
            let is_completed = job
                .finished()
                .is_some_and(|end| end.state == JobState::Completed);
            let was_requeued = job.was_requeued
                && (!is_completed || observed.is_some_and(|observed| observed.was_requeued));
            JobRanOrRequeuedFlags {
                has_run: job.has_run,
                was_requeued,
            }
        });
        ensure!(
            observed == expected,
            "{key:?} has {observed:?}, expected {expected:?}"
        );
        Ok(())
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
    pub(super) fn recall_prefetched(&mut self, queue: &Name, now: TimeWindow) -> TimeWindow {
        let mut prefetched = TimeWindow::exact(0);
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
                    prefetched.lo += 1;
                    prefetched.hi += 1;
                }
                None => {
                    active.maybe_recalled = active.recall.is_none();
                    prefetched.hi += 1;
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
        waiting.iter().for_each(|key| self.remove_waiting(key, now));
        let expected = waiting.len() as u64;
        ensure!(
            purged == expected,
            "{purged} were purged, expected {expected}"
        );
        let prefetched = self.recall_prefetched(queue, now);
        let fits = if more {
            prefetched.hi > 0
        } else {
            prefetched.lo == 0
        };
        ensure!(fits, "more is {more}, and {prefetched:?} are held");
        Ok(())
    }

    /// The clock and the beats of a heartbeat, and its recalls.
    pub(super) fn heartbeat(
        &mut self,
        session: &hourhand_store::SessionId,
        heartbeat: &hourhand_store::HeartbeatReply,
    ) -> Result<()> {
        let own = heartbeat
            .sessions
            .iter()
            .find(|observed| observed.session == *session);
        let own = own.context("the session does not see itself")?;
        let before = self.sessions.insert(session.clone(), own.beat);
        ensure!(
            before.is_none_or(|before| own.beat == before + 1),
            "from {before:?} to {}",
            own.beat
        );
        let told = (heartbeat.beat, heartbeat.beat_before);
        ensure!(
            told == (own.beat, before),
            "told {told:?}, expected {:?}",
            (own.beat, before)
        );
        ensure!(
            heartbeat.mark > self.mark,
            "mark {} after {}",
            heartbeat.mark,
            self.mark
        );
        self.mark = heartbeat.mark;
        let holders = self
            .jobs
            .values()
            .filter_map(|job| Some(job.active_lease()?.lease.session.clone()));
        let expected: std::collections::BTreeSet<_> =
            self.sessions.keys().cloned().chain(holders).collect();
        let observed: Vec<_> = heartbeat
            .sessions
            .iter()
            .map(|observed| observed.session.clone())
            .collect();
        ensure!(
            observed.len() == expected.len()
                && observed.iter().all(|session| expected.contains(session)),
            "the sessions are {observed:?}, expected {expected:?}"
        );
        let registered = heartbeat
            .sessions
            .iter()
            .filter(|observed| self.sessions.contains_key(&observed.session));
        self.check_sessions(registered)?;
        let mut recalls: Vec<_> = heartbeat
            .recalls
            .iter()
            .map(|r| (r.record, r.token, r.action))
            .collect();
        for job in self.jobs.values_mut() {
            let JobPhase::Leased(active) = &mut job.phase else {
                continue;
            };
            if active.maybe_recalled && active.lease.session == *session {
                let release = (
                    active.lease.record,
                    active.lease.token,
                    RecallAction::Release,
                );
                active.recall = active
                    .recall
                    .or(recalls.contains(&release).then_some(RecallAction::Release));
                active.maybe_recalled = false;
            }
        }
        let mut expected: Vec<_> = self
            .jobs
            .values()
            .filter_map(|job| recall_of(job, session))
            .collect();
        recalls.sort_unstable_by_key(|recall| (recall.0, recall.1));
        expected.sort_unstable_by_key(|recall| (recall.0, recall.1));
        ensure!(
            recalls == expected,
            "the recalls are {recalls:?}, expected {expected:?}"
        );
        let open = self
            .start_conditions()
            .into_iter()
            .filter(|(key, ..)| !self.paused.contains(&key.0));
        let next = open
            .filter_map(|(.., condition)| condition.start_ms())
            .min();
        ensure!(
            heartbeat.next_due_ms == next,
            "next_due_ms is {:?}, expected {next:?}",
            heartbeat.next_due_ms
        );
        let wake_ms = self
            .schedules
            .values()
            .filter_map(|schedule| schedule.wake_ms)
            .min();
        ensure!(
            heartbeat.schedules_ms == wake_ms,
            "schedules_ms is {:?}, expected {wake_ms:?}",
            heartbeat.schedules_ms
        );
        let leased = self.jobs.values().any(|job| job.active_lease().is_some());
        ensure!(heartbeat.leased == leased, "leased is {}", heartbeat.leased);
        ensure!(
            heartbeat.lanes == self.lanes.len() as u64,
            "{} lanes, not {:?}",
            heartbeat.lanes,
            self.lanes
        );
        Ok(())
    }
}

fn recall_of(
    job: &ModelJob,
    session: &hourhand_store::SessionId,
) -> Option<(u64, u64, RecallAction)> {
    let active = job
        .active_lease()
        .filter(|active| active.lease.session == *session)?;
    Some((active.lease.record, active.lease.token, active.recall?))
}

/// Recalls a prefetched job. A running job is left alone.
fn recall_or_running(job: &mut ModelJob, now: TimeWindow) -> JobChangeOutcome {
    if job.is_running(now) {
        return JobChangeOutcome::Conflict(JobState::Running);
    }
    job.recall();
    JobChangeOutcome::Asked
}
