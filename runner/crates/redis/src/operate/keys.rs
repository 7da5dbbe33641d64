//! Reads ordering keys and limit keys: the Rust side of lua/operate/keys.

use async_trait::async_trait;
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, KEYED, Name};
use hourhand_store::operate::keys::{BACKLOG_STEP, BacklogStep, FirstJob, HELD_STEP};
use hourhand_store::{JobKeys, KeyRef, KeySeen, Page, StoreError, served_kind};

use super::view::READ_BYTES_MAX;
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::reply::{Items, unexpected};
use crate::format::scripts::Script;

/// Most keys that one script describes.
const KEYS_MAX: usize = 50;

#[async_trait]
impl JobKeys for RedisStore {
    async fn keys(&self, names: &[KeyRef]) -> Result<Vec<KeySeen>, StoreError> {
        let mut keys = Vec::new();
        let mut rest = names;

        while !rest.is_empty() {
            let mut args = vec![READ_BYTES_MAX.to_string()];
            args.extend(rest.iter().take(KEYS_MAX).map(gate_of));
            let mut reply = self.on_keys(&self.scripts.keys, &args).await?;
            if reply.is_empty() || reply.len() > rest.len() {
                return Err(unexpected("answers for other keys"));
            }

            let (answered, others) = rest.split_at(reply.len());
            for name in answered {
                keys.extend(read_key(name, reply.list()?)?);
            }
            rest = others;
        }
        Ok(keys)
    }

    async fn key_jobs(&self, name: &KeyRef, limit: usize) -> Result<Vec<JobView>, StoreError> {
        let mut reply = self
            .on_keys(&self.scripts.key_jobs, &[gate_of(name), limit.to_string()])
            .await?;
        let records: Vec<u64> = (0..reply.len())
            .map(|_| reply.number())
            .collect::<Result<_, _>>()?;

        let views = self.views(&records).await?;
        Ok(views.into_iter().map(|(_, view)| view).collect())
    }

    async fn held_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
    ) -> Result<Page<KeyRef>, StoreError> {
        let [_, ordering_prefix] = starts_of(queue);
        let from = format!("o{cursor}").max(ordering_prefix.clone());
        let args = [ordering_prefix, from, HELD_STEP.to_string()];
        let mut reply = self.on_keys(&self.scripts.held_step, &args).await?;

        let mut page = Page {
            cursor: reply.text()?.strip_prefix('o').map(str::to_owned),
            items: Vec::new(),
        };
        while !reply.is_empty() {
            page.items.extend(key_of(&reply.text()?));
        }
        Ok(page)
    }

    async fn backlog_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
        samples: Option<usize>,
    ) -> Result<BacklogStep, StoreError> {
        let [limit_prefix, ordering_prefix] = starts_of(queue);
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
        let mut reply = self.on_keys(&self.scripts.backlog_step, &args).await?;

        let mut page = Page {
            cursor: reply.next_optional_text()?,
            items: Vec::new(),
        };
        let stride = reply.number()?;
        while !reply.is_empty() {
            let gate = reply.text()?;
            let jobs = reply.number()?;
            if let Some(key) = key_of(&gate) {
                page.items.push((key, jobs));
            }
        }
        Ok(BacklogStep { page, stride })
    }
}

impl RedisStore {
    /// For a user who may not use gates, the scripts find no keys.
    async fn on_keys(&self, script: &Script, args: &[String]) -> Result<Items, StoreError> {
        let reply = self
            .connection
            .script(script, self.keys.globals(), args, Repeat::Once)
            .await?;
        Items::of(reply)
    }
}

/// The prefixes of the gates of limit keys and of ordering keys, in one queue or in all.
fn starts_of(queue: Option<&Name>) -> [String; 2] {
    match queue {
        Some(queue) => [format!("l{queue}:"), format!("o{queue}/")],
        None => ["l".to_owned(), "o".to_owned()],
    }
}

/// The name of a key's gate. A limit key has a kind, and an ordering key has none.
fn gate_of(KeyRef { queue, kind, key }: &KeyRef) -> String {
    match kind {
        Some(kind) => format!("l{queue}:{kind}{KEYED}/{key}"),
        None => format!("o{queue}/{key}"),
    }
}

fn key_of(gate: &str) -> Option<KeyRef> {
    let (owner, key) = gate.get(1..)?.split_once('/')?;
    let (queue, kind) = match owner.split_once(':') {
        Some((queue, kind)) => {
            let kind = Name::new(kind).ok()?;
            (queue, Some(served_kind(&kind).into_owned()))
        }
        None => (owner, None),
    };

    Some(KeyRef {
        queue: Name::new(queue).ok()?,
        kind,
        key: key.to_owned(),
    })
}

/// Parses an answer of lua/operate/keys/keys.lua.
fn read_key(name: &KeyRef, mut items: Items) -> Result<Option<KeySeen>, StoreError> {
    if items.is_empty() {
        return Ok(None);
    }

    let waiting = items.number()?;
    let due = items.number()?;
    let oldest_due_ms = items.next_optional_number()?;

    let id = JobId::new(&items.text()?);
    let kind = Name::new(&items.text()?);
    let state = items.text()?.parse();
    let (Ok(id), Ok(kind), Ok(state)) = (id, kind, state) else {
        return Ok(None);
    };
    let has_run = items.text()? == "1";
    let is_over_rate = items.text()? == "1";
    let first = FirstJob {
        id,
        kind: served_kind(&kind).into_owned(),
        state,
        has_run,
        is_over_rate,
    };

    Ok(Some(KeySeen {
        name: name.clone(),
        waiting,
        due,
        oldest_due_ms,
        first,
    }))
}
