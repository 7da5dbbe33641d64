//! The model's operators: what each verb does to a job in each state.

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{DueTime, JobState};
use hourhand_core::names::Name;
use hourhand_store::{
    JobChangeOutcome, JobRanOrRequeuedFlags, JobRef, PayloadEdit, RecallAction, Retention,
};

use super::enqueue::{due_window, time_of_day};
use super::hits::Rule;
use super::job::{ModelJob, Spot};
use super::state::{Key, Model, key_of};
use super::window::Window;

impl Model {
    /// One verb on some jobs, in order.
    pub(super) fn each(
        &mut self,
        jobs: &[JobRef],
        verdicts: &[JobChangeOutcome],
        mut verb: impl FnMut(&mut Self, &Key) -> JobChangeOutcome,
    ) -> Result<()> {
        ensure!(
            verdicts.len() == jobs.len(),
            "{} verdicts on {} jobs",
            verdicts.len(),
            jobs.len()
        );
        for (job, verdict) in jobs.iter().zip(verdicts) {
            let expected = verb(self, &key_of(job));
            ensure!(
                *verdict == expected,
                "{job:?} is {verdict:?}, expected {expected:?}"
            );
        }
        Ok(())
    }

    /// Cancelling by an id also cancels the open jobs of its kind that its holder follows.
    pub(super) fn cancel(
        &mut self,
        key: &Key,
        retention: Retention,
        now: Window,
    ) -> JobChangeOutcome {
        let is_cancelled = |job: &ModelJob| {
            job.finished()
                .is_none_or(|end| end.state == JobState::Cancelled)
        };
        let holder = self
            .jobs
            .get(key)
            .filter(|job| !job.followed && is_cancelled(job));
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
            self.hits.add(Rule::CancelReachesEarlierJob);
            self.cancel_one(&earlier, retention, now);
        }
        self.cancel_one(key, retention, now)
    }

    fn cancel_one(&mut self, key: &Key, retention: Retention, now: Window) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        match &mut job.spot {
            Spot::Leased(taken) => {
                taken.recall = Some(RecallAction::Cancel);
                JobChangeOutcome::Asked
            }
            Spot::Finished(finished) if finished.state == JobState::Cancelled => {
                JobChangeOutcome::Done
            }
            Spot::Finished(finished) => JobChangeOutcome::Conflict(finished.state),
            Spot::Waiting => {
                job.life.cancelled(job.attempt, now);
                self.finish(key, JobState::Cancelled, retention, None, now);
                JobChangeOutcome::Done
            }
        }
    }

    pub(super) fn reschedule(&mut self, key: &Key, due: DueTime, now: Window) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        match &job.spot {
            Spot::Leased(_) => recall_or_running(job, now),
            Spot::Finished(finished) => JobChangeOutcome::Conflict(finished.state),
            Spot::Waiting => {
                job.life.rescheduled(job.attempt, now);
                // "Run now" keeps the place of a due job.
                let latest_ms = if due == DueTime::NOW {
                    job.due()
                } else {
                    u64::MAX
                };
                job.set_due(due_window(due, now).earlier(Window::exact(latest_ms)));
                job.at = time_of_day(due, now);
                JobChangeOutcome::Done
            }
        }
    }

    pub(super) fn requeue(&mut self, key: &Key, now: Window) -> JobChangeOutcome {
        let order = self.next_order();
        self.rejoin_batch(key, now);
        let no_key_is_in_use = !self
            .jobs
            .values()
            .any(|job| job.is_keyed && (job.finished().is_none() || job.holds_key));
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        match &job.spot {
            Spot::Leased(_) => recall_or_running(job, now),
            Spot::Waiting if job.is_due(now) => JobChangeOutcome::Conflict(JobState::Ready),
            Spot::Waiting | Spot::Finished(_) => {
                let awaited = job
                    .awaited_batch()
                    .filter(|_| !job.waits())
                    .map(str::to_owned);
                job.begin_anew();
                (job.spot, job.order, job.was_requeued) = (Spot::Waiting, order, true);
                job.set_due(now);
                job.life.requeued(now);
                self.hits.add_if(
                    job.is_keyed && no_key_is_in_use,
                    Rule::OnlyJobWithKeyIsRequeued,
                );
                if let Some(batch) = awaited {
                    self.await_batch(&batch, now);
                }
                JobChangeOutcome::Done
            }
        }
    }

    /// Changes the payload, and nothing else.
    pub(super) fn edit(&mut self, key: &Key, edit: &PayloadEdit, now: Window) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        if job.taken().is_some() {
            return recall_or_running(job, now);
        }
        if job.job.payload != edit.payload {
            job.job.payload = edit.payload.clone();
            job.life.edited(job.attempt, now);
            self.hits
                .add_if(job.gate().is_some(), Rule::JobWithKeyIsEdited);
        }
        if edit.requeue {
            // A ready job stays as it is.
            self.requeue(key, now);
        }
        JobChangeOutcome::Done
    }

    pub(super) fn release(&mut self, key: &Key, now: Window) -> JobChangeOutcome {
        match self.jobs.get_mut(key) {
            None => JobChangeOutcome::NotFound,
            Some(job) if job.taken().is_some() => recall_or_running(job, now),
            Some(_) => JobChangeOutcome::Done,
        }
    }

    pub(super) fn check_life(&self, key: &Key, seen: Option<JobRanOrRequeuedFlags>) -> Result<()> {
        let expected = self.jobs.get(key).map(|job| {
            // A completed job need not keep this mark: it can come back only by another requeue.
            let is_completed = job
                .finished()
                .is_some_and(|end| end.state == JobState::Completed);
            let was_requeued =
                job.was_requeued && (!is_completed || seen.is_some_and(|seen| seen.was_requeued));
            JobRanOrRequeuedFlags {
                has_run: job.has_run,
                was_requeued,
            }
        });
        ensure!(
            seen == expected,
            "{key:?} has {seen:?}, expected {expected:?}"
        );
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &Key, now: Window) -> JobChangeOutcome {
        let Some(job) = self.jobs.get_mut(key) else {
            return JobChangeOutcome::NotFound;
        };
        match &job.spot {
            Spot::Leased(_) => recall_or_running(job, now),
            Spot::Waiting => {
                self.remove_waiting(key, now);
                JobChangeOutcome::Done
            }
            Spot::Finished(_) => {
                self.drop_finished(key, now);
                JobChangeOutcome::Done
            }
        }
    }

    /// Recalls the prefetched jobs of a queue. Returns how many there are, at least and at most.
    pub(super) fn recall_held(&mut self, queue: &Name, now: Window) -> Window {
        let mut held = Window::exact(0);
        for (_, job) in self.jobs.iter_mut().filter(|(key, _)| key.0 == *queue) {
            let due = if job.is_leased_for_key() {
                Some(false)
            } else {
                now.reached(job.due())
            };
            let Spot::Leased(taken) = &mut job.spot else {
                continue;
            };
            match due {
                Some(true) => {}
                Some(false) => {
                    taken.recall.get_or_insert(RecallAction::Release);
                    held.lo += 1;
                    held.hi += 1;
                }
                None => {
                    taken.maybe_recalled = taken.recall.is_none();
                    held.hi += 1;
                }
            }
        }
        held
    }

    pub(super) fn purge(
        &mut self,
        queue: &Name,
        purged: u64,
        more: bool,
        now: Window,
    ) -> Result<()> {
        let waiting = self
            .jobs
            .iter()
            .filter(|(key, job)| key.0 == *queue && job.waits());
        let waiting: Vec<Key> = waiting.map(|(key, _)| key.clone()).collect();
        waiting.iter().for_each(|key| self.remove_waiting(key, now));
        let expected = waiting.len() as u64;
        ensure!(
            purged == expected,
            "{purged} were purged, expected {expected}"
        );
        let held = self.recall_held(queue, now);
        let fits = if more { held.hi > 0 } else { held.lo == 0 };
        ensure!(fits, "more is {more}, and {held:?} are held");
        Ok(())
    }

    /// The clock and the beats of a heartbeat, and its recalls.
    pub(super) fn heartbeat(
        &mut self,
        session: &hourhand_store::SessionId,
        pulse: &hourhand_store::HeartbeatReply,
    ) -> Result<()> {
        let own = pulse.sessions.iter().find(|seen| seen.session == *session);
        let own = own.context("the session does not see itself")?;
        let before = self.sessions.insert(session.clone(), own.beat);
        ensure!(
            before.is_none_or(|before| own.beat == before + 1),
            "from {before:?} to {}",
            own.beat
        );
        let told = (pulse.beat, pulse.beat_before);
        ensure!(
            told == (own.beat, before),
            "told {told:?}, expected {:?}",
            (own.beat, before)
        );
        ensure!(
            pulse.mark > self.mark,
            "mark {} after {}",
            pulse.mark,
            self.mark
        );
        self.mark = pulse.mark;
        let holders = self
            .jobs
            .values()
            .filter_map(|job| Some(job.taken()?.lease.session.clone()));
        let expected: std::collections::BTreeSet<_> =
            self.sessions.keys().cloned().chain(holders).collect();
        let seen: Vec<_> = pulse
            .sessions
            .iter()
            .map(|seen| seen.session.clone())
            .collect();
        ensure!(
            seen.len() == expected.len() && seen.iter().all(|session| expected.contains(session)),
            "the sessions are {seen:?}, expected {expected:?}"
        );
        let registered = pulse
            .sessions
            .iter()
            .filter(|seen| self.sessions.contains_key(&seen.session));
        self.check_sessions(registered)?;
        let mut recalls: Vec<_> = pulse
            .recalls
            .iter()
            .map(|r| (r.record, r.token, r.action))
            .collect();
        for job in self.jobs.values_mut() {
            let Spot::Leased(taken) = &mut job.spot else {
                continue;
            };
            if taken.maybe_recalled && taken.lease.session == *session {
                let release = (taken.lease.record, taken.lease.token, RecallAction::Release);
                taken.recall = taken
                    .recall
                    .or(recalls.contains(&release).then_some(RecallAction::Release));
                taken.maybe_recalled = false;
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
            .standings()
            .into_iter()
            .filter(|(key, ..)| !self.paused.contains(&key.0));
        let next = open.filter_map(|(.., standing)| standing.start_ms()).min();
        ensure!(
            pulse.next_due_ms == next,
            "next_due_ms is {:?}, expected {next:?}",
            pulse.next_due_ms
        );
        let wake_ms = self
            .schedules
            .values()
            .filter_map(|schedule| schedule.wake_ms)
            .min();
        ensure!(
            pulse.schedules_ms == wake_ms,
            "schedules_ms is {:?}, expected {wake_ms:?}",
            pulse.schedules_ms
        );
        let leased = self.jobs.values().any(|job| job.taken().is_some());
        ensure!(pulse.leased == leased, "leased is {}", pulse.leased);
        ensure!(
            pulse.lanes == self.lanes.len() as u64,
            "{} lanes, not {:?}",
            pulse.lanes,
            self.lanes
        );
        Ok(())
    }
}

fn recall_of(
    job: &ModelJob,
    session: &hourhand_store::SessionId,
) -> Option<(u64, u64, RecallAction)> {
    let taken = job
        .taken()
        .filter(|taken| taken.lease.session == *session)?;
    Some((taken.lease.record, taken.lease.token, taken.recall?))
}

/// Recalls a prefetched job. A running job is left alone.
fn recall_or_running(job: &mut ModelJob, now: Window) -> JobChangeOutcome {
    if job.runs(now) {
        return JobChangeOutcome::Conflict(JobState::Running);
    }
    job.recall();
    JobChangeOutcome::Asked
}
