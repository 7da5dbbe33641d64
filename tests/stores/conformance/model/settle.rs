//! The model's settle and logs: what a lease allows, and what becomes of the job.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use hourhand_core::job::JobState;
use hourhand_core::outcome::Outcome;
use hourhand_store::{AttemptDetails, LogWrite, SettleReply, Settlement};

use super::coverage::StoreRule;
use super::effects::effects_to_commit;
use super::job::doubt::CommitDoubt;
use super::job::{ActiveLease, ModelJob, ReportedProgress, owner_of};
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

/// What became of the effects of a settlement.
enum CommitResult {
    NoEffects,
    Committed { skipped: Vec<String> },
    Conflict,
}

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
        let mut settled = BTreeSet::new();
        let was_last_before: Vec<bool> = settlements
            .iter()
            .map(|settlement| self.is_last_settled(settlement))
            .collect();

        for (i, (settlement, reply)) in settlements.iter().zip(replies).enumerate() {
            let lease = &settlement.lease;
            let owner = (lease.record, lease.session.clone(), lease.token);
            let is_repeat = settled.contains(&owner);
            let is_last = self.is_last_settled(settlement);
            let was_settled = is_repeat || (may_be_split && (was_last_before[i] || is_last));
            let may_be_forgotten = self.may_be_gone(lease.record) || (may_be_split && !is_last);

            let expected = match self.key_by_lease(lease) {
                Some(key) => self.settle_one(&key, settlement, now),
                // The job may no longer record that this lease has settled it, so any reply is right.
                None if was_settled && may_be_forgotten => *reply,
                None if is_repeat || is_last => self.reply_to_repeat(settlement),
                // Until this call it was the last settled lease, so any reply is right.
                None if was_last_before[i] => *reply,
                None => SettleReply::Stale,
            };
            ensure!(
                *reply == expected,
                "settlement {i} is {reply:?}, expected {expected:?}"
            );

            if expected == SettleReply::Stale {
                self.stale += 1;
            } else {
                settled.insert(owner);
            }
        }
        Ok(())
    }

    /// Whether retention may have removed a job within this call, between two of its settlements.
    fn may_be_gone(&self, record: u64) -> bool {
        let job = self.job_by_record(record);
        job.is_none_or(|job| job.finished().is_some())
    }

    /// The answer to a repeated settlement: a conflict stays a conflict.
    fn reply_to_repeat(&self, settlement: &Settlement) -> SettleReply {
        let job = self.job_by_record(settlement.lease.record);
        let had_conflict = job.is_some_and(|job| job.conflicts > 0);

        if !had_conflict {
            SettleReply::Done
        } else if effects_to_commit(settlement).is_some() {
            SettleReply::Conflict
        } else {
            SettleReply::Stale
        }
    }

    fn is_last_settled(&self, settlement: &Settlement) -> bool {
        let lease = &settlement.lease;
        let job = self.job_by_record(lease.record);
        job.is_some_and(|job| job.last_settled == Some(owner_of(lease)))
    }

    fn settle_one(
        &mut self,
        key: &JobKey,
        settlement: &Settlement,
        now: TimeWindow,
    ) -> SettleReply {
        let commit = match effects_to_commit(settlement) {
            None => CommitResult::NoEffects,
            Some(effects) => match self.commit(settlement.lease.record, effects, now) {
                Some(skipped) => CommitResult::Committed { skipped },
                None => CommitResult::Conflict,
            },
        };

        // A child may have taken its id.
        let key = self
            .key_by_lease(&settlement.lease)
            .unwrap_or_else(|| key.clone());

        if matches!(commit, CommitResult::Conflict) {
            let released = Outcome::Released {
                message: Some(String::new()),
            };
            self.apply_outcome(&key, settlement, &released, &commit, now);
            SettleReply::Conflict
        } else {
            self.apply_outcome(&key, settlement, &settlement.outcome, &commit, now);
            SettleReply::Done
        }
    }

    /// Ends the lease, and finishes the job or lets it wait. After a conflict, `outcome` differs from the settlement's.
    fn apply_outcome(
        &mut self,
        key: &JobKey,
        settlement: &Settlement,
        outcome: &Outcome,
        commit: &CommitResult,
        now: TimeWindow,
    ) {
        let job = &self.jobs[key];
        let active = job
            .active_lease()
            .cloned()
            .expect("a settled job has a lease");
        let is_cancelled = job.is_being_cancelled();

        let totals = self.totals.entry(key.0.clone()).or_default();
        match outcome {
            Outcome::Completed { .. } => totals.completed += 1,
            // Its last attempt is counted already.
            Outcome::Dead { .. } if job.doubt.is_dying => {}
            Outcome::Retry { .. } | Outcome::Dead { .. } => totals.failed += 1,
            _ => {}
        }

        self.end_lease(key, settlement.run.is_some(), now);
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };

        job.has_run |= settlement.run.is_some() && deferred_run(settlement).is_none();
        self.coverage.add_if(
            settlement.run.is_some() && !job.has_run,
            StoreRule::RunIsNoStart,
        );
        job.last_settled = Some(owner_of(&active.lease));
        job.max_attempts = Some(active.max_attempts);
        job.conflicts = match commit {
            CommitResult::Conflict => job.conflicts + 1,
            _ => 0,
        };

        job.doubt.apply(&settlement.marks);
        if matches!(outcome, Outcome::Completed { .. } | Outcome::Step { .. }) {
            job.doubt = CommitDoubt::default();
        }

        let attempts_made = active.attempt - u32::from(settlement.run.is_none());
        job.attempt = match final_state(outcome) {
            Some(JobState::Cancelled) => attempts_made,
            _ => active.attempt,
        };
        record_history(job, settlement, outcome, commit, now);

        let mut end = final_state(outcome);
        if end.is_none() && is_cancelled && job.doubt.is_unconfirmed {
            job.doubt.is_cancelling = true;
            self.coverage.add(StoreRule::SettleWaitsForReceipt);
        } else if end.is_none() && is_cancelled {
            job.attempt = attempts_made;
            job.history.cancelled(attempts_made, now);
            end = Some(JobState::Cancelled);
        }
        let Some(state) = end else {
            schedule_next_attempt(job, &active, settlement, outcome, now);
            return;
        };

        if let Outcome::Completed { result } = outcome {
            job.result = result.clone().filter(|result| !result.is_empty());
        }
        let id_retention = Some(settlement.id_memory);
        self.finish(key, state, settlement.retention, id_retention, now);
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
                    job.progress = Some(ReportedProgress {
                        progress: progress.clone(),
                        attempt: log.attempt,
                        owner: owner_of(&log.lease),
                    });
                }
            }
        }
        Ok(())
    }
}

fn record_history(
    job: &mut ModelJob,
    settlement: &Settlement,
    outcome: &Outcome,
    commit: &CommitResult,
    now: TimeWindow,
) {
    match &settlement.run {
        Some(run) => job.history.run(run, job.attempt, outcome),
        None => job.history.ended_unstarted(job.attempt, outcome, now),
    }
    if matches!(outcome, Outcome::Step { .. }) {
        job.history.stepped();
    }

    match commit {
        CommitResult::Conflict => job.history.accept_any_last_message(),
        CommitResult::Committed { skipped } if !skipped.is_empty() => {
            job.history.skipped_children(skipped)
        }
        _ => {}
    }
}

/// Sets the attempt count and the due time of a job that waits again.
fn schedule_next_attempt(
    job: &mut ModelJob,
    active: &ActiveLease,
    settlement: &Settlement,
    outcome: &Outcome,
    now: TimeWindow,
) {
    let forgiven_crashes = match settlement.outcome {
        Outcome::Released { .. } => 0,
        _ => std::mem::take(&mut job.crashes),
    };
    let attempts_after_refund = active.attempt.saturating_sub(1 + forgiven_crashes);

    match outcome {
        Outcome::Retry { delay_ms, .. } => job.set_due(now.plus(*delay_ms)),
        Outcome::Step { delay_ms } => {
            let ended = match &settlement.run {
                Some(run) if *delay_ms > 0 => TimeWindow::exact(run.ended_ms()),
                _ => now,
            };
            job.reset_attempts();
            job.set_due(ended.plus(*delay_ms).later(now));
        }
        Outcome::Snoozed { delay_ms } => {
            let ended = match deferred_run(settlement) {
                Some(run) => TimeWindow::exact((run.started_us + run.duration_us) / 1_000),
                None => now,
            };
            job.attempt = attempts_after_refund;
            job.set_due(ended.plus(*delay_ms));
        }
        _ => job.attempt = attempts_after_refund,
    }

    if job.doubt.is_dying {
        // The look for its receipt has the number of its last attempt.
        job.attempt = active.attempt - 1;
    }
    if job.doubt.is_ending() && job.conflicts == 0 {
        job.make_due_by(now);
    }

    // After the first conflict the job is ready at once. Then it waits, longer each time.
    if job.conflicts > 1 {
        let backoff_ms = 10 << (job.conflicts - 1).min(10);
        let jitter_ms = active.lease.token * 7_919 % backoff_ms;
        job.set_due(now.plus(backoff_ms + jitter_ms));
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

/// A run that doesn't count as a start, because the runner has put the job back for a reason of its own.
fn deferred_run(settlement: &Settlement) -> Option<&AttemptDetails> {
    let is_put_back = matches!(
        settlement.outcome,
        Outcome::Snoozed { .. } | Outcome::Released { .. }
    );
    settlement
        .run
        .as_ref()
        .filter(|run| is_put_back && run.is_no_start)
}
