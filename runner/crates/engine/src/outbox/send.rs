//! Sends the requests of a batch to the store: reads their jobs and earlier results, makes a
//! [`plan`], and sends its commands.

use std::time::Duration;

use hourhand_client::conflict;
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outbox::{RowId, RowResult};
use hourhand_sql::outbox::{Drain, Outbox};
use hourhand_store::work::outbox_rows::{IdRule, RowCall, RowReply};
use hourhand_store::{Cause, Disposition, Enqueued, OutboxRows, Retention, StoreError};
use hourhand_util::units::rfc3339;

use super::clocks::StoreTimestamp;
use super::command::{Command, Group, PlannedAction, calls, groups, halves};
use super::plan::{Answer, Answers, Known, Plan, is_lost, is_urgent, plan};
use super::request::Request;
use super::{Stop, holders};

/// The pause before busy rows are sent again. It is short, because their jobs may soon be prefetched again.
const BUSY_PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Sender<'a> {
    pub(super) store: &'a dyn OutboxRows,
    pub(super) database: &'a Name,
    pub(super) rules: &'a Outbox,
    pub(super) retention: Retention,
}

impl Sender<'_> {
    /// Reads the recorded results of the requests, and the jobs that hold their ids.
    pub(super) async fn read(
        &self,
        requests: &[Request],
        now: StoreTimestamp,
        last_loss: StoreTimestamp,
    ) -> Result<Known<'_>, StoreError> {
        let rows: Vec<RowId> = requests.iter().map(|request| request.row).collect();
        let results = self.store.row_results(self.database, &rows).await?;
        let holders = holders::read(self.store, requests, &results, self.rules).await?;

        let has_lost_rows = requests.iter().any(|request| is_lost(request, &results));
        Ok(Known {
            rules: self.rules,
            results,
            holders,
            now,
            lost_at: if has_lost_rows { now } else { last_loss },
            has_lost_rows,
        })
    }

    pub(super) async fn send(
        &self,
        drain: &mut Drain,
        requests: &[Request],
        context: &Known<'_>,
    ) -> Result<Answers, Stop> {
        let Plan {
            commands,
            mut answers,
        } = plan(requests, context);

        let all = groups(commands.clone(), &context.holders);
        let sent = self.carry_out(drain, all, &mut answers).await;

        // A full store gets only the urgent commands now. The whole batch is sent again later.
        if let Err(Stop::Store(StoreError::Full(_))) = sent {
            let mut urgent = commands;
            urgent.retain(|command| is_urgent(command, context));
            self.carry_out(drain, groups(urgent, &context.holders), &mut answers)
                .await?;
        }
        sent.map(|()| answers)
    }

    /// Sends the commands, and those that are busy again, until each has an answer.
    async fn carry_out(
        &self,
        drain: &mut Drain,
        groups: Vec<Group<'_>>,
        answers: &mut Answers,
    ) -> Result<(), Stop> {
        let mut busy = self
            .send_once(drain, groups, Duration::ZERO, answers)
            .await?;

        let busy_since = monotonic();
        while !busy.is_empty() {
            tokio::time::sleep(BUSY_PAUSE).await;
            busy = self
                .send_once(drain, busy, busy_since.elapsed(), answers)
                .await?;
        }
        Ok(())
    }

    /// Sends each command, and bisects a rejected call down to its bad row. Returns the commands
    /// that are busy, because a runner has their job.
    async fn send_once<'a>(
        &self,
        drain: &mut Drain,
        groups: Vec<Group<'a>>,
        waited: Duration,
        answers: &mut Answers,
    ) -> Result<Vec<Group<'a>>, Stop> {
        let mut busy = Vec::new();
        let mut unsent = calls(groups);
        unsent.reverse();

        while let Some(call) = unsent.pop() {
            drain.hold().await?;
            match self.store.apply_rows(&self.row_call(&call, waited)).await {
                Ok(replies) => busy.extend(self.note_replies(call, replies, answers).await),
                Err(error) => {
                    let reason = refusal_reason(error)?;
                    match halves(call) {
                        Ok([first, second]) => unsent.extend([second, first]),
                        Err(command) => _ = answers.insert(command.request.row.seq, Err(reason)),
                    }
                }
            }
        }
        Ok(busy)
    }

    fn row_call(&self, call: &[Group<'_>], waited: Duration) -> RowCall {
        RowCall {
            database: self.database.clone(),
            retention: self.retention,
            rows: call
                .iter()
                .flatten()
                .map(|command| command.for_call(waited))
                .collect(),
        }
    }

    /// Returns the commands that are busy.
    async fn note_replies<'a>(
        &self,
        call: Vec<Group<'a>>,
        replies: Vec<RowReply>,
        answers: &mut Answers,
    ) -> Vec<Group<'a>> {
        let mut replies = replies.into_iter();
        let mut busy_groups = Vec::new();
        for group in call {
            let mut busy = Vec::new();
            for (command, reply) in group.into_iter().zip(&mut replies) {
                match self.answer(&command, reply).await {
                    Some(answer) => _ = answers.insert(command.request.row.seq, answer),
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
    async fn answer(&self, command: &Command<'_>, reply: RowReply) -> Option<Answer> {
        let request = command.request;
        let reason = match (reply, &command.action) {
            (RowReply::Busy, _) => return None,
            (RowReply::Result(result), _) => return Some(Ok(result)),
            // The job into which the row had merged has started since.
            (RowReply::Conflict(..), PlannedAction::Enqueue(_, IdRule::Merge)) => {
                return Some(Ok(RowResult::Superseded));
            }
            (RowReply::Conflict(state, due_ms), PlannedAction::Enqueue(job, _)) => {
                let enqueued = Enqueued {
                    id: request.id.clone(),
                    disposition: Disposition::Conflict,
                    state,
                    due_ms,
                };
                conflict::explain(self.store, job, &enqueued).await
            }
            (RowReply::PastDeadline(deadline_ms), PlannedAction::Reschedule { due, .. }) => {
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
    let is_general =
        error.is_unsure() || error.is_locked_out() || error.is_caused_by(Cause::Permission);
    match &error {
        StoreError::Invalid(_) => Ok(error.text().trim_start_matches("job 0: ").to_owned()),
        StoreError::Refused(_) if !is_general => Ok(error.to_string()),
        _ => Err(error),
    }
}
