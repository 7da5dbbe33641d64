//! The model's settle, logs and reclaim: what a lease allows, and what becomes of the job.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{CRASHES_MAX, JobState};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    AttemptDetails, ListedLease, LogWrite, RecallAction, ReclaimCounts, Retention, SettleReply,
    Settlement,
};

use super::hits::Rule;
use super::job::ModelJob;
use super::remember::commits;
use super::state::{Key, Model};
use super::window::Window;

impl Model {
    pub(super) fn settle(
        &mut self,
        settlements: &[Settlement],
        answers: &[SettleReply],
        now: Window,
    ) -> Result<()> {
        ensure!(
            answers.len() == settlements.len(),
            "{} answers",
            answers.len()
        );
        // A store may write settlements with effects one after the other.
        let split = settlements
            .iter()
            .any(|settlement| commits(settlement).is_some());
        let mut settled: BTreeMap<_, SettleReply> = BTreeMap::new();
        let before: Vec<bool> = settlements
            .iter()
            .map(|settlement| self.was_last(settlement))
            .collect();
        for (i, (settlement, answer)) in settlements.iter().zip(answers).enumerate() {
            let lease = &settlement.lease;
            let owner = (lease.record, lease.session.clone(), lease.token);
            let expected = match self.leased(lease) {
                Some(key) => self.settle_one(&key, settlement, now),
                // This call has settled it already, and the job may not show that any more.
                None if (settled.contains_key(&owner)
                    || split && (before[i] || self.was_last(settlement)))
                    && (self.may_be_gone(lease.record) || split && !self.was_last(settlement)) =>
                {
                    *answer
                }
                None if settled.contains_key(&owner) || self.was_last(settlement) => {
                    self.told_again(settlement)
                }
                // Until this call it was the last one, so both answers are right.
                None if before[i] => *answer,
                None => SettleReply::Stale,
            };
            ensure!(
                *answer == expected,
                "settlement {i} is {answer:?}, expected {expected:?}"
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
        let job = self.of_record(record).and_then(|key| self.jobs.get(&key));
        job.is_none_or(|job| job.finished().is_some())
    }

    /// The answer to a repeated settlement: a conflict stays a conflict.
    fn told_again(&self, settlement: &Settlement) -> SettleReply {
        let job = self
            .of_record(settlement.lease.record)
            .and_then(|key| self.jobs.get(&key));
        match (
            job.is_some_and(|job| job.conflicts > 0),
            commits(settlement),
        ) {
            (false, _) => SettleReply::Done,
            (true, Some(_)) => SettleReply::Conflict,
            (true, None) => SettleReply::Stale,
        }
    }

    fn was_last(&self, settlement: &Settlement) -> bool {
        let lease = &settlement.lease;
        let job = self
            .of_record(lease.record)
            .and_then(|key| self.jobs.get(&key));
        job.is_some_and(|job| job.last == Some((lease.session.clone(), lease.token)))
    }

    fn settle_one(&mut self, key: &Key, settlement: &Settlement, now: Window) -> SettleReply {
        let committed =
            commits(settlement).map(|effects| self.commit(settlement.lease.record, effects, now));
        // A child may have taken its id.
        let key = &self
            .leased(&settlement.lease)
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
        let answer = if conflicted {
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
        let Some(taken) = self.jobs.get(key).and_then(ModelJob::taken).cloned() else {
            return answer;
        };
        self.end_lease(key, settlement.run.is_some(), now);
        let Some(job) = self.jobs.get_mut(key) else {
            return answer;
        };
        job.has_run |= settlement.run.is_some() && turned_away(settlement).is_none();
        self.hits
            .add_if(settlement.run.is_some() && !job.has_run, Rule::RunIsNoStart);
        let before = job.conflicts;
        job.conflicts = if conflicted { before + 1 } else { 0 };
        job.last = Some((taken.lease.session.clone(), taken.lease.token));
        job.max = Some(taken.max);
        let attempts_made = taken.attempt - u32::from(settlement.run.is_none());
        job.attempt = match end_of(outcome) {
            Some(JobState::Cancelled) => attempts_made,
            _ => taken.attempt,
        };
        match &settlement.run {
            Some(run) => job.life.run(run, job.attempt, outcome),
            None => job.life.given_back(job.attempt, outcome, now),
        }
        let is_step = matches!(outcome, Outcome::Snoozed { .. }) && committed.is_some();
        if is_step {
            job.life.stepped();
        }
        if conflicted {
            job.life.in_the_stores_words();
        }
        if let Some(left_out) = committed.flatten().filter(|left_out| !left_out.is_empty()) {
            job.life.completed_without(&left_out);
        }
        let mut end = end_of(outcome);
        if end.is_none() && taken.recall == Some(RecallAction::Cancel) {
            job.attempt = attempts_made;
            job.life.cancelled(attempts_made, now);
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
            return answer;
        }
        let mut forgiven = 0;
        if !matches!(settlement.outcome, Outcome::Released { .. }) {
            forgiven = std::mem::take(&mut job.crashes);
        }
        let spared = taken.attempt.saturating_sub(1 + forgiven);
        match outcome {
            Outcome::Retry { delay_ms, .. } => job.set_due(now.plus(*delay_ms)),
            Outcome::Snoozed { delay_ms } if is_step => {
                job.begin_step();
                let run = settlement.run.as_ref().filter(|_| *delay_ms > 0);
                let ended = run.map_or(now, |run| Window::exact(run.ended_ms()));
                job.set_due(ended.plus(*delay_ms).later(now));
            }
            Outcome::Snoozed { delay_ms } => {
                job.attempt = spared;
                let ended = turned_away(settlement)
                    .map(|run| Window::exact((run.started_us + run.duration_us) / 1_000));
                job.set_due(ended.unwrap_or(now).plus(*delay_ms));
            }
            _ => job.attempt = spared,
        }
        // After the first conflict the job is ready at once. Then it waits, longer each time.
        if conflicted && before > 0 {
            let ms = 10 << before.min(10);
            job.set_due(now.plus(ms + taken.lease.token * 7_919 % ms));
        }
        answer
    }

    pub(super) fn write_logs(&mut self, logs: &[LogWrite], answers: &[SettleReply]) -> Result<()> {
        ensure!(answers.len() == logs.len(), "{} answers", answers.len());
        for (i, (log, answer)) in logs.iter().zip(answers).enumerate() {
            let key = self.leased(&log.lease);
            let expected = if key.is_some() {
                SettleReply::Done
            } else {
                SettleReply::Stale
            };
            ensure!(
                *answer == expected,
                "log {i} is {answer:?}, expected {expected:?}"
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
        dead: Retention,
        answer: &ReclaimCounts,
        now: Window,
    ) -> Result<()> {
        let mut expected = ReclaimCounts::default();
        for seen in leases {
            match self.leased(&seen.lease) {
                Some(key) => self
                    .reclaim_one(&key, dead, &mut expected, now)
                    .context("a lease without one")?,
                None => expected.stale += 1,
            }
        }
        ensure!(*answer == expected, "{answer:?}, expected {expected:?}");
        Ok(())
    }

    fn reclaim_one(
        &mut self,
        key: &Key,
        dead: Retention,
        count: &mut ReclaimCounts,
        now: Window,
    ) -> Option<()> {
        let taken = self.jobs.get(key)?.taken()?.clone();
        let runner = self.runner_of(&taken.lease.session);
        let started = self.jobs.get(key)?.runs(now);
        self.end_lease(key, started, now);
        let job = self.jobs.get_mut(key)?;
        (job.last, job.max, job.conflicts) = (None, Some(taken.max), 0);
        if started {
            (job.attempt, job.has_run) = (taken.attempt, true);
            job.crashes += 1;
            job.life.reclaimed(taken.attempt, runner, now);
            let own = (taken.lease.session.clone(), taken.lease.token);
            job.progress = job.progress.take().filter(|(.., by)| *by == own);
        }
        let (attempt, crashes) = (job.attempt, job.crashes);
        if taken.recall == Some(RecallAction::Cancel) {
            job.life.cancelled(attempt, now);
            self.finish(key, JobState::Cancelled, Retention::FINISHED, None, now);
            count.cancelled += 1;
        } else if started && (crashes >= CRASHES_MAX || attempt >= taken.max) {
            job.life.given_up(attempt, now);
            self.finish(key, JobState::Dead, dead, None, now);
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

fn end_of(outcome: &Outcome) -> Option<JobState> {
    match outcome {
        Outcome::Completed { .. } => Some(JobState::Completed),
        Outcome::Dead { .. } => Some(JobState::Dead),
        Outcome::Cancelled => Some(JobState::Cancelled),
        _ => None,
    }
}

/// A run that is no start, because the runner has put the job back for a reason of its own.
fn turned_away(settlement: &Settlement) -> Option<&AttemptDetails> {
    let is_put_back = matches!(
        settlement.outcome,
        Outcome::Snoozed { .. } | Outcome::Released { .. }
    );
    settlement
        .run
        .as_ref()
        .filter(|run| is_put_back && run.note.is_some() && commits(settlement).is_none())
}
