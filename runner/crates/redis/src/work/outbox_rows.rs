//! The rows of an outbox table: the Rust side of lua/includes/rows.lua.

use std::collections::HashMap;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_store::checks::named_record;
use hourhand_store::records::own::InternalStateBucket;
use hourhand_store::work::outbox_rows::{
    IdCollisionRule, OutboxRowAction, OutboxRowBatch, OutboxRowLeaseWait, OutboxRowReply,
    OutboxRowToApply, OutboxTargetJob, delete_result_pages, read_result_pages,
};
use hourhand_store::{ApplyOutboxRows, Lane, StoreError};

use super::enqueue::{due_text, push_job};
use super::settle::push_retention_policy;
use crate::RedisStore;
use crate::connection::IdempotentScriptCall;
use crate::connection::replicas::SingleOrBulkEnqueue;
use crate::format::arguments::ScriptArguments;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::record_id_text;
use crate::format::reply::{ArrayReplyReader, unexpected_data};

#[async_trait]
impl ApplyOutboxRows for RedisStore {
    async fn apply_rows(&self, batch: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError> {
        batch.check()?;

        let lanes = NumberedLanes::new(batch.rows.iter().flat_map(possible_lanes)).with_twins();
        let args = self.row_arguments(batch, &lanes)?;
        let mut keys = self.lane_keys(&lanes);
        keys.push(self.keys.state(&InternalStateBucket::OutboxResults.name()));
        let mut keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        // The last key is reserved for the stored reply.
        keys.push("");

        // As elsewhere, only an enqueue waits for replicas.
        let mut store = self.clone();
        let mut script = &self.scripts.apply_rows;
        if !batch.has_enqueues() {
            store.replicas = None;
            script = &self.scripts.apply_changes;
        }
        let script_call = IdempotentScriptCall {
            script,
            keys: &keys,
            reply_key_index: keys.len() - 1,
            args: &args.slices(),
        };
        let mut reply_key = self.keys.random_reply_key()?;
        let reply = store
            .run_enqueue(script_call, &mut reply_key, SingleOrBulkEnqueue::Bulk)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        let mut answers = Vec::with_capacity(batch.rows.len());
        for _ in &batch.rows {
            let answer = parse_row_reply(&reply.next_text()?);
            answers.push(answer.ok_or_else(|| unexpected_data("an unknown answer to a row"))?);
        }
        Ok(answers)
    }

    async fn row_results(
        &self,
        database: &Name,
        rows: &[OutboxRowId],
    ) -> Result<HashMap<OutboxRowId, OutboxRowResult>, StoreError> {
        read_result_pages(self, database, rows).await
    }

    async fn forget_row_results(
        &self,
        database: &Name,
        first_kept: OutboxRowId,
    ) -> Result<(), StoreError> {
        delete_result_pages(self, database, first_kept).await
    }
}

impl RedisStore {
    fn row_arguments(
        &self,
        batch: &OutboxRowBatch,
        lanes: &NumberedLanes,
    ) -> Result<ScriptArguments, StoreError> {
        let mut shared = vec![InternalStateBucket::OutboxResults.name().as_str().into()];
        push_lanes(&mut shared, lanes);
        push_retention_policy(&mut shared, batch.retention, self.id_retention.untrimmed());

        let mut args = ScriptArguments::with_capacity(shared.len() + 16 * batch.rows.len());
        for argument in shared {
            args.push(argument);
        }
        for command in &batch.rows {
            args.push(batch.page_key(command.row));
            args.push_fmt(format_args!("{}", command.row));
            args.push(match command.waits_for {
                OutboxRowLeaseWait::Nothing => "none",
                OutboxRowLeaseWait::Prefetch => "prefetch",
                OutboxRowLeaseWait::AnyLease => "lease",
            });

            match &command.action {
                OutboxRowAction::Enqueue(job, id_rule) => {
                    args.push("enqueue");
                    args.push(id_rule_text(*id_rule));
                    push_job(&mut args, job, lanes);
                }
                OutboxRowAction::Cancel(target) => {
                    args.push("cancel");
                    push_target(&mut args, target, &batch.history_message(command)?);
                }
                OutboxRowAction::Reschedule {
                    target,
                    due,
                    only_sooner,
                } => {
                    args.push("reschedule");
                    push_target(&mut args, target, &batch.history_message(command)?);
                    args.push(due_text(*due));
                    args.push(flag(*only_sooner));
                }
            }
        }
        Ok(args)
    }
}

/// The lanes in which a row's job may be, apart from their twins.
fn possible_lanes(command: &OutboxRowToApply) -> Vec<Lane> {
    match &command.action {
        OutboxRowAction::Enqueue(job, _) => vec![Lane::from(&**job)],
        OutboxRowAction::Cancel(target) | OutboxRowAction::Reschedule { target, .. } => {
            let lane = |kind: &Name| Lane {
                queue: target.job.queue.clone(),
                kind: kind.clone(),
            };
            target.kinds.iter().map(lane).collect()
        }
    }
}

fn push_target(args: &mut ScriptArguments, target: &OutboxTargetJob, message: &str) {
    let kinds: Vec<&str> = target.kinds.iter().map(Name::as_str).collect();
    let record_id = named_record(&target.job.id).map(record_id_text);

    args.push(target.job.queue.as_str());
    args.push(target.job.id.as_str());
    args.push(record_id.unwrap_or_default());
    args.push(kinds.join(" "));
    args.push(flag(target.only_after_change));
    args.push(message);
}

fn id_rule_text(id_rule: IdCollisionRule) -> &'static str {
    match id_rule {
        IdCollisionRule::Usual => "usual",
        IdCollisionRule::Merge => "merge",
        IdCollisionRule::Take => "take",
        IdCollisionRule::TakeUnordered => "take_unordered",
    }
}

fn flag(is_set: bool) -> &'static str {
    if is_set { "1" } else { "0" }
}

fn parse_row_reply(text: &str) -> Option<OutboxRowReply> {
    if let Some(result) = OutboxRowResult::parse(text) {
        return Some(OutboxRowReply::Result(result));
    }

    let words: Vec<&str> = text.split(' ').collect();
    match words[..] {
        ["busy"] => Some(OutboxRowReply::Busy),
        ["conflict", state, due_ms] => Some(OutboxRowReply::Conflict(
            state.parse().ok()?,
            due_ms.parse().ok()?,
        )),
        ["deadline", ms] => Some(OutboxRowReply::PastDeadline(ms.parse().ok()?)),
        _ => None,
    }
}
