//! Sends the requests of a batch to the store: reads their jobs and earlier results, makes a
//! [`plan`](super::plan), and sends its commands.

use std::time::Duration;

use hourhand_client::conflict;
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_sql::outbox::{LockedOutboxTable, OutboxSettings};
use hourhand_store::work::outbox_rows::{IdCollisionRule, OutboxRowBatch, OutboxRowReply};
use hourhand_store::{
    ApplyOutboxRows, EnqueueDisposition, EnqueueReply, Retention, StoreError, StoreErrorCause,
};
use hourhand_util::units::rfc3339;

use super::clocks::StoreTimestamp;
use super::command::{
    AtomicOutboxCommandGroup, PlannedOutboxAction, PlannedOutboxCommand, bisect_call,
    group_related_commands, pack_into_calls,
};
use super::plan::{
    OutboxBatchPlan, OutboxPlanContext, OutboxRowOutcome, OutboxRowOutcomes, is_lost_by_store,
    is_urgent, plan_batch,
};
use super::request::{OutboxRowSendState, ParsedOutboxRow};
use super::{OutboxDrainError, holders};

/// The pause before busy rows are sent again. It is short, because their jobs may soon be prefetched again.
const BUSY_PAUSE: Duration = Duration::from_millis(2);

pub(super) struct OutboxRowSender<'a> {
    pub(super) store: &'a dyn ApplyOutboxRows,
    pub(super) database: &'a Name,
    pub(super) outbox_settings: &'a OutboxSettings,
    pub(super) retention: Retention,
}

impl OutboxRowSender<'_> {
    /// Reads the recorded results of the requests, and the jobs that hold their ids.
    pub(super) async fn read_plan_context(
        &self,
        requests: &[ParsedOutboxRow],
        now: StoreTimestamp,
        last_loss: StoreTimestamp,
    ) -> Result<OutboxPlanContext<'_>, StoreError> {
        let rows: Vec<OutboxRowId> = requests.iter().map(|request| request.row).collect();
        let results = self.store.row_results(self.database, &rows).await?;
        let holders =
            holders::read_jobs_by_id(self.store, requests, &results, self.outbox_settings).await?;

        let has_lost_rows = requests
            .iter()
            .any(|request| is_lost_by_store(request, &results));
        Ok(OutboxPlanContext {
            outbox_settings: self.outbox_settings,
            results,
            holders,
            now,
            lost_at: if has_lost_rows { now } else { last_loss },
            has_lost_rows,
        })
    }

    pub(super) async fn send(
        &self,
        locked_table: &mut LockedOutboxTable,
        requests: &[ParsedOutboxRow],
        context: &OutboxPlanContext<'_>,
    ) -> Result<OutboxRowOutcomes, OutboxDrainError> {
        let OutboxBatchPlan {
            commands,
            mut outcomes,
        } = plan_batch(requests, context);

        let all = group_related_commands(commands.clone(), &context.holders);
        let sent = self
            .send_until_answered(locked_table, all, &mut outcomes)
            .await;

        // A full store gets only the urgent commands now. The whole batch is sent again later.
        if let Err(OutboxDrainError::Store(StoreError::Full(_))) = sent {
            self.send_urgent(locked_table, commands, context).await?;
        }
        sent.map(|()| outcomes)
    }

    /// Sends the commands that a full store needs. Their rows keep waiting, and get their recorded results later.
    pub(super) async fn send_urgent(
        &self,
        locked_table: &mut LockedOutboxTable,
        mut commands: Vec<PlannedOutboxCommand<'_>>,
        context: &OutboxPlanContext<'_>,
    ) -> Result<(), OutboxDrainError> {
        commands.retain(|command| is_urgent(command, context));
        let groups = group_related_commands(commands, &context.holders);
        self.send_until_answered(locked_table, groups, &mut OutboxRowOutcomes::new())
            .await
    }

    /// Sends the commands, and those that are busy again, until each has an answer.
    async fn send_until_answered(
        &self,
        locked_table: &mut LockedOutboxTable,
        groups: Vec<AtomicOutboxCommandGroup<'_>>,
        outcomes: &mut OutboxRowOutcomes,
    ) -> Result<(), OutboxDrainError> {
        let mut busy = self
            .send_once(locked_table, groups, Duration::ZERO, outcomes)
            .await?;

        let busy_since = monotonic();
        while !busy.is_empty() {
            tokio::time::sleep(BUSY_PAUSE).await;
            busy = self
                .send_once(locked_table, busy, busy_since.elapsed(), outcomes)
                .await?;
        }
        Ok(())
    }

    /// Sends each command, and bisects a rejected call down to its bad row. Returns the commands
    /// that are busy, because a runner has their job.
    async fn send_once<'a>(
        &self,
        locked_table: &mut LockedOutboxTable,
        groups: Vec<AtomicOutboxCommandGroup<'a>>,
        waited: Duration,
        outcomes: &mut OutboxRowOutcomes,
    ) -> Result<Vec<AtomicOutboxCommandGroup<'a>>, OutboxDrainError> {
        let mut busy = Vec::new();
        let mut unsent = pack_into_calls(groups);
        unsent.reverse();

        while let Some(call) = unsent.pop() {
            locked_table.confirm_lock().await?;
            match self.store.apply_rows(&self.build_call(&call, waited)).await {
                Ok(replies) => busy.extend(self.record_replies(call, replies, outcomes).await),
                Err(error) => {
                    let reason = refusal_reason(error)?;
                    match bisect_call(call) {
                        Ok([first, second]) => unsent.extend([second, first]),
                        Err(command) => _ = outcomes.insert(command.request.row.seq, Err(reason)),
                    }
                }
            }
        }
        Ok(busy)
    }

    fn build_call(
        &self,
        call: &[AtomicOutboxCommandGroup<'_>],
        waited: Duration,
    ) -> OutboxRowBatch {
        OutboxRowBatch {
            database: self.database.clone(),
            retention: self.retention,
            rows: call
                .iter()
                .flatten()
                .map(|command| command.to_store_command(waited))
                .collect(),
        }
    }

    /// Returns the commands that are busy.
    async fn record_replies<'a>(
        &self,
        call: Vec<AtomicOutboxCommandGroup<'a>>,
        replies: Vec<OutboxRowReply>,
        outcomes: &mut OutboxRowOutcomes,
    ) -> Vec<AtomicOutboxCommandGroup<'a>> {
        let mut replies = replies.into_iter();
        let mut busy_groups = Vec::new();
        for group in call {
            let mut busy = Vec::new();
            for (command, reply) in group.into_iter().zip(&mut replies) {
                match self.interpret_reply(&command, reply).await {
                    Some(outcome) => _ = outcomes.insert(command.request.row.seq, outcome),
                    None => busy.push(command),
                }
            }
            if !busy.is_empty() {
                busy_groups.push(busy);
            }
        }
        busy_groups
    }

    /// The row's result, or the reason to refuse the row. `None` for a busy row.
    async fn interpret_reply(
        &self,
        command: &PlannedOutboxCommand<'_>,
        reply: OutboxRowReply,
    ) -> Option<OutboxRowOutcome> {
        let request = command.request;
        let reason = match (reply, &command.action) {
            (OutboxRowReply::Busy, _) => return None,
            (OutboxRowReply::Result(result), _) => return Some(Ok(result)),
            // The job into which the row had merged has started since.
            (
                OutboxRowReply::Conflict(..),
                PlannedOutboxAction::Enqueue(_, IdCollisionRule::Merge),
            ) => {
                return Some(Ok(OutboxRowResult::Superseded));
            }
            (OutboxRowReply::Conflict(state, due_ms), PlannedOutboxAction::Enqueue(job, _)) => {
                let enqueued = EnqueueReply {
                    id: request.id.clone(),
                    disposition: EnqueueDisposition::Conflict,
                    state,
                    due_ms,
                };
                conflict::explain(self.store, job, &enqueued).await
            }
            // The first send can't have moved this job past its deadline either, and the table doesn't show what the row did.
            (OutboxRowReply::PastDeadline(_), _)
                if request.send_state == OutboxRowSendState::Resent(None) =>
            {
                return Some(Ok(OutboxRowResult::Superseded));
            }
            (
                OutboxRowReply::PastDeadline(deadline_ms),
                PlannedOutboxAction::Reschedule { due, .. },
            ) => {
                let deadline = rfc3339(deadline_ms);
                let due = rfc3339(request.due_ms(*due));
                format!(
                    "expected a time by the job's deadline {deadline}, got {due}: enqueue it with a new deadline"
                )
            }
            _ => "a runner has prefetched the job, and did not release it".to_owned(),
        };

        Some(Err(reason))
    }
}

/// The reason for refusing a row, if one row can have caused the error. A store that refuses everything also refuses the mark,
/// so no row is marked then.
fn refusal_reason(error: StoreError) -> Result<String, StoreError> {
    let is_general = error.is_unsure()
        || error.is_locked_out()
        || error.is_caused_by(StoreErrorCause::Permission);
    match &error {
        StoreError::Invalid(_) => Ok(error.text().trim_start_matches("job 0: ").to_owned()),
        StoreError::Refused { .. } if !is_general => Ok(error.to_string()),
        _ => Err(error),
    }
}
