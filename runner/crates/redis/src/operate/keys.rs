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
        let (mut keys, mut rest) = (Vec::new(), names);
        while !rest.is_empty() {
            let mut args = vec![READ_BYTES_MAX.to_string()];
            args.extend(rest.iter().take(KEYS_MAX).map(gate_of));
            let mut reply = self.on_keys(&self.scripts.keys, &args).await?;
            let parts = rest
                .split_at_checked(reply.len())
                .filter(|(answered, _)| !answered.is_empty());
            let (answered, others) = parts.ok_or_else(|| unexpected("answers for other keys"))?;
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
        Ok(self
            .views(&records)
            .await?
            .into_iter()
            .map(|(_, view)| view)
            .collect())
    }

    async fn held_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
    ) -> Result<Page<KeyRef>, StoreError> {
        let [_, start] = starts_of(queue);
        let from = format!("o{cursor}").max(start.clone());
        let mut reply = self
            .on_keys(
                &self.scripts.held_step,
                &[start, from, HELD_STEP.to_string()],
            )
            .await?;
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
        let [limits, orders] = starts_of(queue);
        let samples = samples
            .map(|samples| samples.to_string())
            .unwrap_or_default();
        let args = [
            limits,
            orders,
            cursor.to_owned(),
            BACKLOG_STEP.to_string(),
            samples,
        ];
        let mut reply = self.on_keys(&self.scripts.backlog_step, &args).await?;
        let mut page = Page {
            cursor: Some(reply.text()?).filter(|next| !next.is_empty()),
            items: Vec::new(),
        };
        let stride = reply.number()?;
        while !reply.is_empty() {
            page.items
                .extend(key_of(&reply.text()?).zip(Some(reply.number()?)));
        }
        Ok(BacklogStep { page, stride })
    }
}

impl RedisStore {
    /// For a user who may not use gates, the scripts find no keys.
    async fn on_keys(&self, script: &Script, args: &[String]) -> Result<Items, StoreError> {
        Items::of(
            self.connection
                .script(script, self.keys.globals(), args, Repeat::Once)
                .await?,
        )
    }
}

/// What the gates of limit keys and of ordering keys begin with, in one queue or in all.
fn starts_of(queue: Option<&Name>) -> [String; 2] {
    queue.map_or_else(
        || ["l".to_owned(), "o".to_owned()],
        |queue| [format!("l{queue}:"), format!("o{queue}/")],
    )
}

fn gate_of(KeyRef { queue, kind, key }: &KeyRef) -> String {
    kind.as_ref().map_or_else(
        || format!("o{queue}/{key}"),
        |kind| format!("l{queue}:{kind}{KEYED}/{key}"),
    )
}

fn key_of(gate: &str) -> Option<KeyRef> {
    let (owner, key) = gate.get(1..)?.split_once('/')?;
    let (queue, kind) = match owner.split_once(':') {
        Some((queue, kind)) => (
            queue,
            Some(served_kind(&Name::new(kind).ok()?).into_owned()),
        ),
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
    let (waiting, due, oldest_due_ms) =
        (items.number()?, items.number()?, items.text()?.parse().ok());
    let (Ok(id), Ok(kind), Ok(state)) = (
        JobId::new(&items.text()?),
        Name::new(&items.text()?),
        items.text()?.parse(),
    ) else {
        return Ok(None);
    };
    let (has_run, is_over_rate) = (items.text()? == "1", items.text()? == "1");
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
