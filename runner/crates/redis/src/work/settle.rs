//! Writes the outcomes of attempts: the Rust side of lua/work/settle.lua. `complete` has the fast
//! path for plain completions, and `commit` has the completions that also write jobs or state.

use async_trait::async_trait;
use hourhand_core::effects::{HandlerEffects, StateChange};
use hourhand_core::job::DELAY_MS_MAX;
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::{check_settlements, random_text};
use hourhand_store::history::event_text;
use hourhand_store::{IdRetention, Retention, SettleJobs, SettleReply, Settlement, StoreError};
use redis::Value;

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::keys::RANDOM_TOKEN_LEN;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::record_id_text;
use crate::format::reply::{into_text, unexpected_data};

/// How long a settle's reply is stored for a retry, in seconds. It is stored only if a retry could
/// not derive it from the jobs' data.
pub(crate) const REPLY_TTL_SECONDS: &str = "20";
/// Most bytes of results or logs in one script.
const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Most completions in one call of lua/work/commit.lua, and most follow-up jobs in a call that has
/// several completions.
const COMPLETIONS_PER_COMMIT: usize = 32;
const JOBS_PER_COMMIT: usize = 250;
/// The estimated size of a follow-up job without its payload.
const JOB_OVERHEAD_BYTES: usize = 200;
const ARGUMENTS_PER_SETTLEMENT: usize = 10;
/// Lua numbers are doubles, so limits stay below this number to be exact.
const LUA_EXACT_MAX: u64 = 1 << 52;

#[async_trait]
impl SettleJobs for RedisStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError> {
        check_settlements(settlements)?;

        let mut settled = Vec::with_capacity(settlements.len());
        while settled.len() < settlements.len() {
            let rest = &settlements[settled.len()..];
            let committing = commit_batch_len(rest);
            if committing > 0 {
                settled.extend(self.commit_with_effects(&rest[..committing]).await?);
                continue;
            }

            let plain = rest
                .iter()
                .take_while(|settlement| settlement.commits().is_none());
            let step = count_fitting(plain.map(result_bytes));
            settled.extend(self.settle_without_effects(&rest[..step]).await?);
        }
        Ok(settled)
    }
}

impl RedisStore {
    pub(crate) async fn settle_with_general_script(
        &self,
        settlements: &[Settlement],
    ) -> Result<Vec<SettleReply>, StoreError> {
        let token = random_text(RANDOM_TOKEN_LEN)?;
        let lanes =
            NumberedLanes::new(settlements.iter().map(|settlement| settlement.lane.clone()))
                .with_twins();
        let mut keys = self.lane_keys(&lanes);
        keys.push(self.keys.reply_key(&token));
        let args = settle_arguments(settlements, &lanes, token);

        let reply = self
            .connection
            .run_script(&self.scripts.settle, &keys, &args, ResendPolicy::Once)
            .await?;
        read_settle_replies(reply, settlements.len())
    }
}

fn settle_arguments(
    settlements: &[Settlement],
    lanes: &NumberedLanes,
    token: String,
) -> Vec<Vec<u8>> {
    let mut policies = DistinctRetentionPolicies::default();
    let mut items: Vec<Vec<u8>> = Vec::with_capacity(settlements.len() * ARGUMENTS_PER_SETTLEMENT);

    for settlement in settlements {
        let policy = policies.insert(settlement.retention, settlement.id_memory);
        let lease = &settlement.lease;
        let (letter, delay_ms) = match &settlement.outcome {
            Outcome::Completed { .. } | Outcome::EventCompleted { .. } => ("c", 0),
            Outcome::Retry { delay_ms, .. } => ("r", *delay_ms),
            Outcome::Dead { .. } => ("d", 0),
            Outcome::Snoozed { delay_ms } | Outcome::Step { delay_ms } => ("s", *delay_ms),
            Outcome::Released { .. } => ("l", 0),
            Outcome::Cancelled | Outcome::NotStarted { .. } => ("x", 0),
        };
        let due_or_delay_ms = match settlement.fixed_due_ms() {
            Some(due_ms) => format!("@{due_ms}"),
            None => delay_ms.min(DELAY_MS_MAX).to_string(),
        };

        items.push(lanes.number(&settlement.lane).to_string().into());
        items.push(record_id_text(lease.record).into());
        items.push(lease.session.0.as_bytes().to_vec());
        items.push(lease.token.to_string().into());
        items.push(letter.into());
        items.push(due_or_delay_ms.into());
        items.push(policy.to_string().into());
        items.push(event_text(settlement, &settlement.outcome).into());
        items.push(settlement.outcome.result().unwrap_or_default().to_vec());
        items.push(
            settlement
                .mark_changes(&settlement.outcome)
                .to_string()
                .into(),
        );
    }

    let mut args: Vec<Vec<u8>> = vec![token.into(), REPLY_TTL_SECONDS.into()];
    push_lanes(&mut args, lanes);
    policies.push_arguments(&mut args);
    args.extend(items);
    args
}

/// How many of the first items fit one script, by their sizes in bytes. At least 1.
pub(crate) fn count_fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut count = 0;
    let mut bytes = 0;

    for size in sizes {
        bytes += size;
        if bytes > SCRIPT_BYTES_MAX {
            break;
        }
        count += 1;
    }
    count.max(1)
}

/// How many of the first settlements fit into one call of lua/work/commit.lua. 0 if the first has
/// no effects.
pub(crate) fn commit_batch_len(settlements: &[Settlement]) -> usize {
    let mut count = 0;
    let mut jobs = 0;
    let mut bytes = 0;

    for settlement in settlements.iter().take(COMPLETIONS_PER_COMMIT) {
        let Some(effects) = settlement.commits() else {
            break;
        };
        jobs += effects.children.len();
        bytes += effects_bytes(effects);

        let is_too_large = jobs > JOBS_PER_COMMIT || bytes > SCRIPT_BYTES_MAX;
        if is_too_large && count > 0 {
            break;
        }
        count += 1;
    }
    count
}

fn result_bytes(settlement: &Settlement) -> usize {
    settlement.outcome.result().map_or(0, <[u8]>::len)
}

/// The estimated size of a handler's follow-up jobs and changes of state.
fn effects_bytes(effects: &HandlerEffects) -> usize {
    let mut bytes = 0;
    for child in &effects.children {
        bytes += JOB_OVERHEAD_BYTES + child.payload.len();
    }

    for (key, change) in effects.state.iter().flat_map(|state| &state.changes) {
        bytes += key.len();
        if let StateChange::Set(value) = change {
            bytes += value.len();
        }
    }
    bytes
}

/// Parses one letter for each answer: D done, S stale, C conflict.
pub(crate) fn read_settle_replies(
    reply: Value,
    expected_count: usize,
) -> Result<Vec<SettleReply>, StoreError> {
    let letters = answer_letters(into_text(reply)?, expected_count)?;
    let answers = letters.into_iter().map(|letter| match letter {
        'D' => SettleReply::Done,
        'C' => SettleReply::Conflict,
        _ => SettleReply::Stale,
    });
    Ok(answers.collect())
}

/// Parses a reply of one letter for each item.
pub(crate) fn answer_letters(
    reply: String,
    expected_count: usize,
) -> Result<Vec<char>, StoreError> {
    let answers: Vec<char> = reply.chars().collect();
    if answers.len() == expected_count {
        Ok(answers)
    } else {
        Err(unexpected_data("answers for others than were asked for"))
    }
}

/// The distinct retention policies of a call.
#[derive(Debug, Default)]
pub(crate) struct DistinctRetentionPolicies(Vec<(Retention, IdRetention)>);

impl DistinctRetentionPolicies {
    /// The policy's number, from 1. Adds the policy if it is new.
    pub(crate) fn insert(&mut self, retention: Retention, id_retention: IdRetention) -> usize {
        let policy = (retention, id_retention);
        if let Some(index) = self.0.iter().position(|known| *known == policy) {
            return index + 1;
        }

        self.0.push(policy);
        self.0.len()
    }

    /// Appends the policies as arguments: their count, and five arguments for each.
    pub(crate) fn push_arguments(self, args: &mut Vec<Vec<u8>>) {
        args.push(self.0.len().to_string().into());
        for (retention, id_retention) in self.0 {
            push_retention_policy(args, retention, id_retention);
        }
    }
}

/// The five arguments of a retention policy: see lua/includes/finish.lua.
pub(crate) fn push_retention_policy(
    args: &mut Vec<Vec<u8>>,
    retention: Retention,
    id_retention: IdRetention,
) {
    for limit in [retention.age_ms, retention.count, retention.bytes] {
        match limit {
            Some(limit) if limit < LUA_EXACT_MAX => args.push(limit.to_string().into()),
            // A limit too large to be exact is sent as no limit.
            _ => args.push(Vec::new()),
        }
    }

    for limit in [id_retention.age_ms, id_retention.bytes] {
        args.push(limit.min(LUA_EXACT_MAX).to_string().into());
    }
}
