//! The rows of an outbox table: the Rust side of lua/includes/rows.lua.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_core::outbox::RowResult;
use hourhand_store::checks::named_record;
use hourhand_store::records::own::Bucket;
use hourhand_store::work::outbox_rows::{
    IdRule, RowAction, RowCall, RowCommand, RowReply, RowTarget, WaitsFor,
};
use hourhand_store::{Lane, OutboxRows, StoreError};

use super::enqueue::{due_text, push_job};
use super::settle::push_policy;
use crate::RedisStore;
use crate::connection::OnceCall;
use crate::connection::replicas::EnqueueSize;
use crate::format::arguments::Arguments;
use crate::format::lanes::{Lanes, needs_gates, push_lanes};
use crate::format::record::rid_text;
use crate::format::reply::{Items, unexpected};

#[async_trait]
impl OutboxRows for RedisStore {
    async fn apply_rows(&self, call: &RowCall) -> Result<Vec<RowReply>, StoreError> {
        call.check()?;
        if call.jobs().any(needs_gates) {
            self.need_gates().await?;
        }

        let lanes = Lanes::of(call.rows.iter().flat_map(lanes_of)).with_twins();
        let args = self.row_arguments(call, &lanes)?;
        let mut keys = self.lane_keys(&lanes);
        keys.push(self.keys.state(&Bucket::OutboxResults.name()));
        let mut keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        // The last key is reserved for the stored reply.
        keys.push("");

        // As elsewhere, only an enqueue waits for replicas.
        let mut store = self.clone();
        let mut script = &self.scripts.apply_rows;
        if !call.has_enqueues() {
            store.replicas = None;
            script = &self.scripts.apply_changes;
        }
        let script_call = OnceCall {
            script,
            keys: &keys,
            once_at: keys.len() - 1,
            args: &args.slices(),
        };
        let mut reply_key = self.keys.random_reply_key()?;
        let reply = store
            .run_enqueue(script_call, &mut reply_key, EnqueueSize::Bulk)
            .await?;
        let mut reply = Items::of(reply)?;

        let mut answers = Vec::with_capacity(call.rows.len());
        for _ in &call.rows {
            let answer = read_answer(&reply.text()?);
            answers.push(answer.ok_or_else(|| unexpected("an unknown answer to a row"))?);
        }
        Ok(answers)
    }
}

impl RedisStore {
    fn row_arguments(&self, call: &RowCall, lanes: &Lanes) -> Result<Arguments, StoreError> {
        let mut shared = vec![Bucket::OutboxResults.name().as_str().into()];
        push_lanes(&mut shared, lanes);
        push_policy(&mut shared, call.retention, self.id_memory.untrimmed());

        let mut args = Arguments::with_capacity(shared.len() + 16 * call.rows.len());
        for argument in shared {
            args.push(argument);
        }
        for command in &call.rows {
            args.push(call.page_key(command.row));
            args.push_text(format_args!("{}", command.row));
            args.push(match command.waits_for {
                WaitsFor::Nothing => "none",
                WaitsFor::Prefetch => "prefetch",
                WaitsFor::AnyLease => "lease",
            });

            match &command.action {
                RowAction::Enqueue(job, id_rule) => {
                    args.push("enqueue");
                    args.push(id_rule_text(*id_rule));
                    push_job(&mut args, job, lanes);
                }
                RowAction::Cancel(target) => {
                    args.push("cancel");
                    push_target(&mut args, target, &call.message(command)?);
                }
                RowAction::Reschedule {
                    target,
                    due,
                    only_sooner,
                } => {
                    args.push("reschedule");
                    push_target(&mut args, target, &call.message(command)?);
                    args.push(due_text(*due));
                    args.push(flag(*only_sooner));
                }
            }
        }
        Ok(args)
    }
}

/// The lanes in which a row's job may be, apart from their twins.
fn lanes_of(command: &RowCommand) -> Vec<Lane> {
    match &command.action {
        RowAction::Enqueue(job, _) => vec![Lane::from(&**job)],
        RowAction::Cancel(target) | RowAction::Reschedule { target, .. } => {
            let lane = |kind: &Name| Lane {
                queue: target.job.queue.clone(),
                kind: kind.clone(),
            };
            target.kinds.iter().map(lane).collect()
        }
    }
}

fn push_target(args: &mut Arguments, target: &RowTarget, message: &str) {
    let kinds: Vec<&str> = target.kinds.iter().map(Name::as_str).collect();
    let record_id = named_record(&target.job.id).map(rid_text);

    args.push(target.job.queue.as_str());
    args.push(target.job.id.as_str());
    args.push(record_id.unwrap_or_default());
    args.push(kinds.join(" "));
    args.push(flag(target.only_after_change));
    args.push(message);
}

fn id_rule_text(id_rule: IdRule) -> &'static str {
    match id_rule {
        IdRule::Usual => "usual",
        IdRule::Merge => "merge",
        IdRule::Take => "take",
        IdRule::TakeUnordered => "take_unordered",
    }
}

fn flag(is_set: bool) -> &'static str {
    if is_set { "1" } else { "0" }
}

fn read_answer(text: &str) -> Option<RowReply> {
    if let Some(result) = RowResult::named(text) {
        return Some(RowReply::Result(result));
    }

    let words: Vec<&str> = text.split(' ').collect();
    match words[..] {
        ["busy"] => Some(RowReply::Busy),
        ["conflict", state, due_ms] => Some(RowReply::Conflict(
            state.parse().ok()?,
            due_ms.parse().ok()?,
        )),
        ["deadline", ms] => Some(RowReply::PastDeadline(ms.parse().ok()?)),
        _ => None,
    }
}
