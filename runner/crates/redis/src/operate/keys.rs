//! Reads ordering keys and limit keys: the Rust side of lua/operate/keys.

use async_trait::async_trait;
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, KEYED, Name};
use hourhand_store::operate::keys::{BACKLOG_STEP, FirstJobOfKey, HELD_STEP, KeyBacklogPage};
use hourhand_store::{
    ConcurrencyKeyRef, ConcurrencyKeyStatus, InspectJobKeys, Page, StoreError, served_kind,
};

use super::view::READ_BYTES_MAX;
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::{ArrayReplyReader, unexpected_data};
use crate::format::scripts::LuaScript;

/// Most keys that one script describes.
const KEYS_PER_SCRIPT: usize = 50;

#[async_trait]
impl InspectJobKeys for RedisStore {
    async fn keys(
        &self,
        names: &[ConcurrencyKeyRef],
    ) -> Result<Vec<ConcurrencyKeyStatus>, StoreError> {
        let mut keys = Vec::new();
        let mut rest = names;

        while !rest.is_empty() {
            let mut args = vec![READ_BYTES_MAX.to_string()];
            args.extend(rest.iter().take(KEYS_PER_SCRIPT).map(gate_name));
            let mut reply = self.run_keys_script(&self.scripts.keys, &args).await?;
            if reply.is_empty() || reply.len() > rest.len() {
                return Err(unexpected_data("answers for other keys"));
            }

            let (answered, others) = rest.split_at(reply.len());
            for name in answered {
                keys.extend(read_key_status(name, reply.next_list()?)?);
            }
            rest = others;
        }
        Ok(keys)
    }

    async fn key_jobs(
        &self,
        name: &ConcurrencyKeyRef,
        limit: usize,
    ) -> Result<Vec<JobView>, StoreError> {
        let mut reply = self
            .run_keys_script(
                &self.scripts.key_jobs,
                &[gate_name(name), limit.to_string()],
            )
            .await?;
        let records: Vec<u64> = (0..reply.len())
            .map(|_| reply.next_number())
            .collect::<Result<_, _>>()?;

        let views = self.read_views(&records).await?;
        Ok(views.into_iter().map(|(_, view)| view).collect())
    }

    async fn held_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
    ) -> Result<Page<ConcurrencyKeyRef>, StoreError> {
        let [_, ordering_prefix] = gate_prefixes(queue);
        let from = format!("o{cursor}").max(ordering_prefix.clone());
        let args = [ordering_prefix, from, HELD_STEP.to_string()];
        let mut reply = self.run_keys_script(&self.scripts.held_step, &args).await?;

        let mut page = Page {
            cursor: reply.next_text()?.strip_prefix('o').map(str::to_owned),
            items: Vec::new(),
        };
        while !reply.is_empty() {
            page.items.extend(parse_gate_name(&reply.next_text()?));
        }
        Ok(page)
    }

    async fn backlog_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
        samples: Option<usize>,
    ) -> Result<KeyBacklogPage, StoreError> {
        let [limit_prefix, ordering_prefix] = gate_prefixes(queue);
        let samples = samples
            .map(|samples| samples.to_string())
            .unwrap_or_default();
        let args = [
            limit_prefix,
            ordering_prefix,
            cursor.to_owned(),
            BACKLOG_STEP.to_string(),
            samples,
        ];
        let mut reply = self
            .run_keys_script(&self.scripts.backlog_step, &args)
            .await?;

        let mut page = Page {
            cursor: reply.next_optional_text()?,
            items: Vec::new(),
        };
        let stride = reply.next_number()?;
        while !reply.is_empty() {
            let gate = reply.next_text()?;
            let jobs = reply.next_number()?;
            if let Some(key) = parse_gate_name(&gate) {
                page.items.push((key, jobs));
            }
        }
        Ok(KeyBacklogPage { page, stride })
    }
}

impl RedisStore {
    async fn run_keys_script(
        &self,
        script: &LuaScript,
        args: &[String],
    ) -> Result<ArrayReplyReader, StoreError> {
        let reply = self
            .connection
            .run_script(script, self.keys.globals(), args, ResendPolicy::Once)
            .await?;
        ArrayReplyReader::new(reply)
    }
}

/// The prefixes of the gates of limit keys and of ordering keys, in one queue or in all.
fn gate_prefixes(queue: Option<&Name>) -> [String; 2] {
    match queue {
        Some(queue) => [format!("l{queue}:"), format!("o{queue}/")],
        None => ["l".to_owned(), "o".to_owned()],
    }
}

/// The name of a key's gate. A limit key has a kind, and an ordering key has none.
fn gate_name(ConcurrencyKeyRef { queue, kind, key }: &ConcurrencyKeyRef) -> String {
    match kind {
        Some(kind) => format!("l{queue}:{kind}{KEYED}/{key}"),
        None => format!("o{queue}/{key}"),
    }
}

fn parse_gate_name(gate: &str) -> Option<ConcurrencyKeyRef> {
    let (owner, key) = gate.get(1..)?.split_once('/')?;
    let (queue, kind) = match owner.split_once(':') {
        Some((queue, kind)) => {
            let kind = Name::new(kind).ok()?;
            (queue, Some(served_kind(&kind).into_owned()))
        }
        None => (owner, None),
    };

    Some(ConcurrencyKeyRef {
        queue: Name::new(queue).ok()?,
        kind,
        key: key.to_owned(),
    })
}

/// Parses an answer of lua/operate/keys/keys.lua.
fn read_key_status(
    name: &ConcurrencyKeyRef,
    mut items: ArrayReplyReader,
) -> Result<Option<ConcurrencyKeyStatus>, StoreError> {
    if items.is_empty() {
        return Ok(None);
    }

    let waiting = items.next_number()?;
    let due = items.next_number()?;
    let oldest_due_ms = items.next_optional_number()?;

    let id = JobId::new(&items.next_text()?);
    let kind = Name::new(&items.next_text()?);
    let state = items.next_text()?.parse();
    let (Ok(id), Ok(kind), Ok(state)) = (id, kind, state) else {
        return Ok(None);
    };
    let has_run = items.next_text()? == "1";
    let is_over_rate = items.next_text()? == "1";
    let first = FirstJobOfKey {
        id,
        kind: served_kind(&kind).into_owned(),
        state,
        has_run,
        is_over_rate,
    };

    Ok(Some(ConcurrencyKeyStatus {
        name: name.clone(),
        waiting,
        due,
        oldest_due_ms,
        first,
    }))
}
