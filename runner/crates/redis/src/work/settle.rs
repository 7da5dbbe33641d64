//! Writes the outcomes of attempts: the Rust side of lua/work/settle.lua. `complete` has the fast path for plain completions,
//! and `commit` has the completions that also write jobs or state.

use async_trait::async_trait;
use hourhand_core::job::DELAY_MS_MAX;
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::{check_settlements, random_text};
use hourhand_store::history::event_text;
use hourhand_store::{IdMemory, Retention, SettleJobs, Settled, Settlement, StoreError};
use redis::Value;

use super::commit::together;
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::rid_text;
use crate::format::reply::{text, unexpected};

/// How long a settle's reply is stored for a retry, in seconds. It is stored only if a retry could not derive it from the
/// jobs' data.
pub(crate) const ONCE_SECONDS: &str = "20";
/// Most bytes of results or logs in one script.
pub(crate) const SCRIPT_BYTES_MAX: usize = 1 << 20;

#[async_trait]
impl SettleJobs for RedisStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<Settled>, StoreError> {
        check_settlements(settlements)?;
        let mut settled = Vec::with_capacity(settlements.len());
        while settled.len() < settlements.len() {
            let rest = &settlements[settled.len()..];
            let committing = together(rest);
            if committing > 0 {
                settled.extend(self.commit_some(&rest[..committing]).await?);
                continue;
            }
            let plain = rest
                .iter()
                .take_while(|settlement| settlement.commits().is_none());
            let step = fitting(plain.map(|settlement| match &settlement.outcome {
                Outcome::Completed {
                    result: Some(result),
                } => result.len(),
                _ => 0,
            }));
            settled.extend(self.settle_plain(&rest[..step]).await?);
        }
        Ok(settled)
    }
}

impl RedisStore {
    pub(crate) async fn settle_some(
        &self,
        settlements: &[Settlement],
    ) -> Result<Vec<Settled>, StoreError> {
        let once = random_text(20)?;
        let lanes = Lanes::of(settlements.iter().map(|s| s.lane.clone())).with_twins();
        let mut keys = self.lane_keys(&lanes).await;
        keys.push(self.keys.once(&once));
        let args = settle_arguments(settlements, &lanes, once);
        let reply = self
            .connection
            .script(&self.scripts.settle, &keys, &args, Repeat::Once)
            .await?;
        read_settled(reply, settlements.len())
    }
}

fn settle_arguments(settlements: &[Settlement], lanes: &Lanes, once: String) -> Vec<Vec<u8>> {
    let mut policies = Policies::default();
    let mut items: Vec<Vec<u8>> = Vec::with_capacity(settlements.len() * 9);
    for settlement in settlements {
        let policy = policies.place(settlement.retention, settlement.id_memory);
        let lease = &settlement.lease;
        let (op, delay_ms, result) = match &settlement.outcome {
            Outcome::Completed { result } => ("c", 0, result.as_deref().unwrap_or_default()),
            Outcome::Retry { delay_ms, .. } => ("r", *delay_ms, &[][..]),
            Outcome::Dead { .. } => ("d", 0, &[][..]),
            Outcome::Snoozed { delay_ms } => ("s", *delay_ms, &[][..]),
            Outcome::Released { .. } => ("l", 0, &[][..]),
            Outcome::Cancelled | Outcome::NotStarted { .. } => ("x", 0, &[][..]),
        };
        items.push(lanes.number(&settlement.lane).to_string().into());
        items.push(rid_text(lease.record).into());
        items.push(lease.session.0.as_bytes().to_vec());
        items.push(lease.token.to_string().into());
        let is_no_start = settlement.run.is_some() && !settlement.is_start();
        items.push(if is_no_start {
            op.to_uppercase().into()
        } else {
            op.into()
        });
        items.push(
            settlement
                .fixed_due_ms()
                .unwrap_or(delay_ms.min(DELAY_MS_MAX))
                .to_string()
                .into(),
        );
        items.push(policy.to_string().into());
        items.push(event_text(settlement, &settlement.outcome).into());
        items.push(result.to_vec());
    }
    let mut args: Vec<Vec<u8>> = vec![once.into(), ONCE_SECONDS.into()];
    push_lanes(&mut args, lanes);
    policies.push(&mut args);
    args.extend(items);
    args
}

/// How many of the first items fit one script, by their sizes in bytes.
pub(crate) fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fit = sizes.take_while(|size| {
        bytes += size;
        bytes <= SCRIPT_BYTES_MAX
    });
    fit.count().max(1)
}

/// Parses one letter for each answer: D done, S stale, C conflict.
pub(crate) fn read_settled(reply: Value, asked: usize) -> Result<Vec<Settled>, StoreError> {
    let answers = read_answers(text(reply)?, asked)?
        .into_iter()
        .map(|c| match c {
            'D' => Settled::Done,
            'C' => Settled::Conflict,
            _ => Settled::Stale,
        });
    Ok(answers.collect())
}

/// Parses a reply of one letter for each of `asked` items.
pub(crate) fn read_answers(reply: String, asked: usize) -> Result<Vec<char>, StoreError> {
    let answers: Vec<char> = reply.chars().collect();
    if answers.len() == asked {
        Ok(answers)
    } else {
        Err(unexpected("answers for others than were asked for"))
    }
}

/// The distinct retention policies of a call.
#[derive(Debug, Default)]
pub(crate) struct Policies(Vec<(Retention, IdMemory)>);

impl Policies {
    /// The policy's number, from 1. Adds the policy if it is new.
    pub(crate) fn place(&mut self, retention: Retention, memory: IdMemory) -> usize {
        let policy = (retention, memory);
        let place = self
            .0
            .iter()
            .position(|known| *known == policy)
            .unwrap_or_else(|| {
                self.0.push(policy);
                self.0.len() - 1
            });
        place + 1
    }

    /// Appends the policies as arguments: their count, and five arguments for each.
    pub(crate) fn push(self, args: &mut Vec<Vec<u8>>) {
        args.push(self.0.len().to_string().into());
        for (retention, memory) in self.0 {
            push_policy(args, retention, memory);
        }
    }
}

/// The five arguments of a retention policy: see lua/includes/finish.lua.
pub(crate) fn push_policy(args: &mut Vec<Vec<u8>>, retention: Retention, memory: IdMemory) {
    // Lua numbers are doubles, so a limit too large to be exact is sent as no limit.
    let limit = |n: Option<u64>| {
        n.filter(|n| *n < 1 << 52)
            .map(|n| n.to_string().into())
            .unwrap_or_default()
    };
    args.extend([retention.age_ms, retention.count, retention.bytes].map(limit));
    args.extend([memory.age_ms, memory.bytes].map(|n| n.min(1 << 52).to_string().into()));
}
