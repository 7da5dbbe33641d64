//! The model's settle, logs and reclaim: what a lease allows, and what becomes of the job.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{CRASHES_MAX, JobState};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    AttemptDetails, ListedLease, LogWrite, RecallAction, ReclaimCounts, Retention, SettleReply,
    Settlement,
};

use super::coverage::StoreRule;
use super::effects::effects_to_commit;
use super::job::ModelJob;
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

impl StoreModel {
    pub(super) fn settle(
        &mut self,
        settlements: &[Settlement],
        replies: &[SettleReply],
        now: TimeWindow,
    ) -> Result<()> {
        ensure!(
            replies.len() == settlements.len(),
            "{} answers",
            replies.len()
        );
        // A store may write settlements with effects one after the other.
        let may_be_split = settlements
            .iter()
            .any(|settlement| effects_to_commit(settlement).is_some());
        let mut settled: BTreeMap<_, SettleReply> = BTreeMap::new();
        let before: Vec<bool> = settlements
            .iter()
            .map(|settlement| self.is_last_settled(settlement))
            .collect();
        for (i, (settlement, reply)) in settlements.iter().zip(replies).enumerate() {
            let lease = &settlement.lease;
            let owner = (lease.record, lease.session.clone(), lease.token);
            let expected = match self.key_by_lease(lease) {
                Some(key) => self.settle_one(&key, settlement, now),
                // This call has settled it already, and the job may not show that any more.
                None if (settled.contains_key(&owner)
                    || may_be_split && (before[i] || self.is_last_settled(settlement)))
                    && (self.may_be_gone(lease.record)
                        || may_be_split && !self.is_last_settled(settlement)) =>
                {
                    *reply
                }
                None if settled.contains_key(&owner) || self.is_last_settled(settlement) => {
                    self.reply_to_repeat(settlement)
                }
                // Until this call it was the last one, so both answers are right.
                None if before[i] => *reply,
                None => SettleReply::Stale,
            };
            ensure!(
                *reply == expected,
                "settlement {i} is {reply:?}, expected {expected:?}"
            );
            match expected {
                SettleReply::Stale => self.stale += 1,
                written => drop(settled.insert(owner, written)),
            }
        }
        Ok(())
    }

    /// Whether retention may have removed a job within this call, between two of its settlements.
    fn may_be_gone(&self, record: u64) -> bool {
        let job = self
            .key_by_record(record)
            .and_then(|key| self.jobs.get(&key));
        job.is_none_or(|job| job.finished().is_some())
    }

    /// The answer to a repeated settlement: a conflict stays a conflict.
    fn reply_to_repeat(&self, settlement: &Settlement) -> SettleReply {
        let job = self
            .key_by_record(settlement.lease.record)
            .and_then(|key| self.jobs.get(&key));
        match (
            job.is_some_and(|job| job.conflicts > 0),
            effects_to_commit(settlement),
        ) {
            (false, _) => SettleReply::Done,
            (true, Some(_)) => SettleReply::Conflict,
            (true, None) => SettleReply::Stale,
        }
    }

    fn is_last_settled(&self, settlement: &Settlement) -> bool {
        let lease = &settlement.lease;
        let job = self
            .key_by_record(lease.record)
            .and_then(|key| self.jobs.get(&key));
        job.is_some_and(|job| job.last_settled == Some((lease.session.clone(), lease.token)))
    }

    fn settle_one(
        &mut self,
        key: &JobKey,
        settlement: &Settlement,
        now: TimeWindow,
    ) -> SettleReply {
        let committed = effects_to_commit(settlement)
            .map(|effects| self.commit(settlement.lease.record, effects, now));
        // A child may have taken its id.
        let key = &self
            .key_by_lease(&settlement.lease)
            .unwrap_or_else(|| key.clone());
        let conflicted = matches!(committed, Some(None));
        let released = Outcome::Released {
            message: Some(String::new()),
        };
        let outcome = if conflicted {
            &released
        } else {
            &settlement.outcome
        };
        let reply = if conflicted {
            SettleReply::Conflict
        } else {
            SettleReply::Done
        };
        let totals = self.totals.entry(key.0.clone()).or_default();
        match outcome {
            Outcome::Completed { .. } => totals.completed += 1,
            Outcome::Retry { .. } | Outcome::Dead { .. } => totals.failed += 1,
            _ => {}
        }
        let Some(active) = self.jobs.get(key).and_then(ModelJob::active_lease).cloned() else {
            return reply;
        };
        self.end_lease(key, settlement.run.is_some(), now);
        let Some(job) = self.jobs.get_mut(key) else {
            return reply;
        };
        job.has_run |= settlement.run.is_some() && deferred_run(settlement).is_none();
        self.coverage.add_if(
            settlement.run.is_some() && !job.has_run,
            StoreRule::RunIsNoStart,
        );
        let before = job.conflicts;
        job.conflicts = if conflicted { before + 1 } else { 0 };
        job.last_settled = Some((active.lease.session.clone(), active.lease.token));
        job.max_attempts = Some(active.max_attempts);
        let attempts_made = active.attempt - u32::from(settlement.run.is_none());
        job.attempt = match final_state(outcome) {
            Some(JobState::Cancelled) => attempts_made,
            _ => active.attempt,
        };
        match &settlement.run {
            Some(run) => job.history.run(run, job.attempt, outcome),
            None => job.history.ended_unstarted(job.attempt, outcome, now),
        }
        let is_step = matches!(outcome, Outcome::Snoozed { .. }) && committed.is_some();
        if is_step {
            job.history.stepped();
        }
        if conflicted {
            job.history.accept_any_last_message();
        }
        if let Some(skipped) = committed.flatten().filter(|skipped| !skipped.is_empty()) {
            job.history.skipped_children(&skipped);
        }
        let mut end = final_state(outcome);
        if end.is_none() && active.recall == Some(RecallAction::Cancel) {
            job.attempt = attempts_made;
            job.history.cancelled(attempts_made, now);
            end = Some(JobState::Cancelled);
        }
        if let Some(state) = end {
            if let Outcome::Completed { result } = outcome {
                job.result = result.clone().filter(|result| !result.is_empty());
            }
            self.finish(
                key,
                state,
                settlement.retention,
                Some(settlement.id_memory),
                now,
            );
            return reply;
        }
        let mut forgiven = 0;
        if !matches!(settlement.outcome, Outcome::Released { .. }) {
            forgiven = std::mem::take(&mut job.crashes);
        }
        let spared = active.attempt.saturating_sub(1 + forgiven);
        match outcome {
            Outcome::Retry { delay_ms, .. } => job.set_due(now.plus(*delay_ms)),
            Outcome::Snoozed { delay_ms } if is_step => {
                job.reset_attempts();
                let run = settlement.run.as_ref().filter(|_| *delay_ms > 0);
                let ended = run.map_or(now, |run| TimeWindow::exact(run.ended_ms()));
                job.set_due(ended.plus(*delay_ms).later(now));
            }
            Outcome::Snoozed { delay_ms } => {
                job.attempt = spared;
                let ended = deferred_run(settlement)
                    .map(|run| TimeWindow::exact((run.started_us + run.duration_us) / 1_000));
                job.set_due(ended.unwrap_or(now).plus(*delay_ms));
            }
            _ => job.attempt = spared,
        }
        // After the first conflict the job is ready at once. Then it waits, longer each time.
        if conflicted && before > 0 {
            let ms = 10 << before.min(10);
            job.set_due(now.plus(ms + active.lease.token * 7_919 % ms));
        }
        reply
    }

    pub(super) fn write_logs(&mut self, logs: &[LogWrite], replies: &[SettleReply]) -> Result<()> {
        ensure!(replies.len() == logs.len(), "{} answers", replies.len());
        for (i, (log, reply)) in logs.iter().zip(replies).enumerate() {
            let key = self.key_by_lease(&log.lease);
            let expected = if key.is_some() {
                SettleReply::Done
            } else {
                SettleReply::Stale
            };
            ensure!(
                *reply == expected,
                "log {i} is {reply:?}, expected {expected:?}"
            );
            if let Some(job) = key.and_then(|key| self.jobs.get_mut(&key)) {
                job.write_log(log.attempt, &log.text);
                if let Some(progress) = &log.progress {
                    let by = (log.lease.session.clone(), log.lease.token);
                    job.progress = Some((progress.clone(), log.attempt, by));
                }
            }
        }
        Ok(())
    }

    pub(super) fn reclaim(
        &mut self,
        leases: &[ListedLease],
        retention: Retention,
        reply: &ReclaimCounts,
        now: TimeWindow,
    ) -> Result<()> {
        let mut expected = ReclaimCounts::default();
        for listed in leases {
            match self.key_by_lease(&listed.lease) {
                Some(key) => self
                    .reclaim_one(&key, retention, &mut expected, now)
                    .context("a lease without one")?,
                None => expected.stale += 1,
            }
        }
        ensure!(*reply == expected, "{reply:?}, expected {expected:?}");
        Ok(())
    }

    fn reclaim_one(
        &mut self,
        key: &JobKey,
        retention: Retention,
        count: &mut ReclaimCounts,
        now: TimeWindow,
    ) -> Option<()> {
        let active = self.jobs.get(key)?.active_lease()?.clone();
        let runner = self.runner_of(&active.lease.session);
        let started = self.jobs.get(key)?.is_running(now);
        self.end_lease(key, started, now);
        let job = self.jobs.get_mut(key)?;
        (job.last_settled, job.max_attempts, job.conflicts) = (None, Some(active.max_attempts), 0);
        if started {
            (job.attempt, job.has_run) = (active.attempt, true);
            job.crashes += 1;
            job.history.reclaimed(active.attempt, runner, now);
            let own = (active.lease.session.clone(), active.lease.token);
            job.progress = job.progress.take().filter(|(.., by)| *by == own);
        }
        let (attempt, crashes) = (job.attempt, job.crashes);
        if active.recall == Some(RecallAction::Cancel) {
            job.history.cancelled(attempt, now);
            self.finish(key, JobState::Cancelled, Retention::FINISHED, None, now);
            count.cancelled += 1;
        } else if started && (crashes >= CRASHES_MAX || attempt >= active.max_attempts) {
            job.history.died_of_crash(attempt, now);
            self.finish(key, JobState::Dead, retention, None, now);
            count.dead += 1;
        } else {
            count.ready += 1;
        }
        if started {
            self.totals.entry(key.0.clone()).or_default().failed += 1;
        }
        Some(())
    }
}

fn final_state(outcome: &Outcome) -> Option<JobState> {
    match outcome {
        Outcome::Completed { .. } => Some(JobState::Completed),
        Outcome::Dead { .. } => Some(JobState::Dead),
        Outcome::Cancelled => Some(JobState::Cancelled),
        _ => None,
    }
}

/// A run that is no start, because the runner has put the job back for a reason of its own.
fn deferred_run(settlement: &Settlement) -> Option<&AttemptDetails> {
    let is_put_back = matches!(
        settlement.outcome,
        Outcome::Snoozed { .. } | Outcome::Released { .. }
    );
    settlement
        .run
        .as_ref()
        .filter(|run| is_put_back && run.note.is_some() && effects_to_commit(settlement).is_none())
}
