//! Lists and frees the ids that finished jobs still hold: the Rust side of lua/operate/kept_ids.lua
//! and lua/operate/free_ids.lua.

use async_trait::async_trait;
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::named_record;
use hourhand_store::{JobIds, JobRef, KeptId, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::record::rid_text;
use crate::format::reply::Items;

const QUEUES_STEP: usize = 250;

#[async_trait]
impl JobIds for RedisStore {
    async fn kept_ids(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<KeptId>, StoreError> {
        let queues = match queue {
            Some(queue) => vec![queue.clone()],
            None => self.queues().await?,
        };
        let record = named_record(id).map(rid_text).unwrap_or_default();

        let mut kept = Vec::new();
        for step in queues.chunks(QUEUES_STEP) {
            let mut args = vec![id.as_str(), &record];
            args.extend(step.iter().map(Name::as_str));
            let script = &self.scripts.kept_ids;
            let reply = self
                .connection
                .script(script, self.keys.of_jobs(), &args, Repeat::Once)
                .await?;
            let mut items = Items::of(reply)?;

            for queue in step {
                let state = items.text()?;
                let due_ms = items.number()?;
                let until_ms = items.number()?;
                let has_record = items.number::<u8>()? > 0;

                if let Ok(state) = state.parse() {
                    kept.push(KeptId {
                        queue: queue.clone(),
                        state,
                        due_ms,
                        until_ms,
                        has_record,
                    });
                }
            }
        }
        Ok(kept)
    }

    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError> {
        let args: Vec<&str> = ids
            .iter()
            .flat_map(|job| [job.queue.as_str(), job.id.as_str()])
            .collect();

        // No retry: a second run could not report which ids the first run freed.
        let keys = self.keys.of_jobs();
        let reply = self
            .connection
            .script(&self.scripts.free_ids, keys, &args, Repeat::Never)
            .await?;

        let mut items = Items::of(reply)?;
        ids.iter().map(|_| Ok(items.number::<u8>()? > 0)).collect()
    }
}
