//! Operator actions on whole queues: pause, resume, purge.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{Lane, ManageQueues, PurgeProgress, StoreError};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::reply::ArrayReplyReader;
use crate::format::scan::SCAN_START;

/// Most jobs that one purge deletes, and most bytes of records that it reads.
const PURGE_JOBS: usize = 500;
const PURGE_BYTES: usize = 4 << 20;
/// Lanes in one script call. Each has seven keys.
const LANES_PER_SCRIPT: usize = 500;
/// Leases in one step of a recall.
const LEASES_PER_RECALL: &str = "500";

#[async_trait]
impl ManageQueues for RedisStore {
    async fn pause(&self, queue: &Name) -> Result<(), StoreError> {
        // Use a script, because Redis rejects a plain write at its memory limit, but not this
        // script.
        let args = [queue.as_str()];
        let keys = self.keys.globals();
        self.connection
            .run_script(&self.scripts.pause, keys, &args, ResendPolicy::Once)
            .await?;

        self.recall_prefetched(queue, None).await.map(drop)
    }

    async fn resume(&self, queue: &Name) -> Result<(), StoreError> {
        for lanes in self.lanes_by_call(queue).await? {
            let mut args: Vec<Vec<u8>> = vec![queue.as_str().into()];
            push_lanes(&mut args, &lanes);
            let keys = self.lane_keys(&lanes);
            self.connection
                .run_script(&self.scripts.resume, &keys, &args, ResendPolicy::Once)
                .await?;
        }
        Ok(())
    }

    async fn purge_step(
        &self,
        queue: &Name,
        mark: Option<u64>,
    ) -> Result<PurgeProgress, StoreError> {
        let (jobs, mark) = self.purge_up_to(queue, PURGE_JOBS, mark).await?;
        // Prefetched jobs count as scheduled. Their runners must release them first, and a later
        // step deletes them.
        let more = jobs > 0 || self.recall_prefetched(queue, Some(mark)).await? > 0;

        Ok(PurgeProgress { jobs, more, mark })
    }

    async fn purge_mark(&self, queue: &Name) -> Result<u64, StoreError> {
        let (_purged, mark) = self.purge_up_to(queue, 0, None).await?;
        Ok(mark)
    }
}

impl RedisStore {
    /// Deletes at most `max_jobs` waiting jobs up to the mark, a position in the enqueue order.
    /// Returns how many, and the mark.
    async fn purge_up_to(
        &self,
        queue: &Name,
        max_jobs: usize,
        mut mark: Option<u64>,
    ) -> Result<(u64, u64), StoreError> {
        let mut purged = 0;

        for lanes in self.lanes_by_call(queue).await? {
            let up_to = mark.map(|mark| mark.to_string()).unwrap_or_default();
            let mut args: Vec<Vec<u8>> = vec![
                max_jobs.to_string().into(),
                PURGE_BYTES.to_string().into(),
                up_to.into(),
            ];
            push_lanes(&mut args, &lanes);

            let keys = self.lane_keys(&lanes);
            let reply = self
                .connection
                .run_script(&self.scripts.purge, &keys, &args, ResendPolicy::Never)
                .await?;
            let mut reply = ArrayReplyReader::new(reply)?;
            purged = reply.next_number()?;
            mark = Some(reply.next_number()?);

            if purged > 0 {
                break;
            }
        }
        Ok((purged, mark.unwrap_or_default()))
    }

    /// The lanes of a queue, split into at least one script call. Each call ends with all lanes for
    /// keys, as a purge needs.
    async fn lanes_by_call(&self, queue: &Name) -> Result<Vec<NumberedLanes>, StoreError> {
        let lanes = self.lanes_of_queue(queue).await?.list;
        let (keyed, plain): (Vec<_>, Vec<_>) = lanes.into_iter().partition(Lane::is_for_keys);
        if plain.is_empty() {
            return Ok(vec![NumberedLanes::new(keyed)]);
        }

        Ok(plain
            .chunks(LANES_PER_SCRIPT)
            .map(|step| NumberedLanes::new([step, &keyed].concat()))
            .collect())
    }

    /// Asks runners to release a queue's prefetched jobs, up to position `mark` in the enqueue
    /// order if there is one. Returns the number of these jobs.
    async fn recall_prefetched(&self, queue: &Name, mark: Option<u64>) -> Result<u64, StoreError> {
        let mark = mark.map(|mark| mark.to_string()).unwrap_or_default();
        let mut cursor = SCAN_START.to_owned();
        let mut prefetched = 0;

        loop {
            let args = [queue.as_str(), &cursor, LEASES_PER_RECALL, &mark];
            let script = &self.scripts.recall;
            let reply = self
                .connection
                .run_script(script, self.keys.globals(), &args, ResendPolicy::Once)
                .await?;
            let mut reply = ArrayReplyReader::new(reply)?;

            cursor = reply.next_text()?;
            prefetched += reply.next_number::<u64>()?;
            if cursor == SCAN_START {
                return Ok(prefetched);
            }
        }
    }
}
