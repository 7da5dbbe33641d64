//! Lists and frees the ids that finished jobs still hold: the Rust side of lua/operate/kept_ids.lua
//! and lua/operate/free_ids.lua.

use async_trait::async_trait;
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::named_record;
use hourhand_store::{JobIdReservationStore, JobRef, ReservedJobId, StoreError};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::record::record_id_text;
use crate::format::reply::ArrayReplyReader;

const QUEUES_PER_SCRIPT: usize = 250;

#[async_trait]
impl JobIdReservationStore for RedisStore {
    async fn kept_ids(
        &self,
        queue: Option<&Name>,
        id: &JobId,
    ) -> Result<Vec<ReservedJobId>, StoreError> {
        let queues = match queue {
            Some(queue) => vec![queue.clone()],
            None => self.queues().await?,
        };
        let record = named_record(id).map(record_id_text).unwrap_or_default();

        let mut kept = Vec::new();
        for step in queues.chunks(QUEUES_PER_SCRIPT) {
            let mut args = vec![id.as_str(), &record];
            args.extend(step.iter().map(Name::as_str));
            let script = &self.scripts.kept_ids;
            let reply = self
                .connection
                .run_script(script, self.keys.job_keys(), &args, ResendPolicy::Once)
                .await?;
            let mut items = ArrayReplyReader::new(reply)?;

            for queue in step {
                let state = items.next_text()?;
                let due_ms = items.next_number()?;
                let until_ms = items.next_number()?;
                let has_record = items.next_number::<u8>()? > 0;

                if let Ok(state) = state.parse() {
                    kept.push(ReservedJobId {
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
        let keys = self.keys.job_keys();
        let reply = self
            .connection
            .run_script(&self.scripts.free_ids, keys, &args, ResendPolicy::Never)
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        ids.iter()
            .map(|_| Ok(items.next_number::<u8>()? > 0))
            .collect()
    }
}
