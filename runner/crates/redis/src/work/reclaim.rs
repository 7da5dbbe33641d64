//! Lists leases, and reclaims the jobs of lost runners: the Rust side of lua/work/reclaim.lua.
//!
//! All leases are in one hash. There are only as many as all runners have slots, so it is cheap to
//! list.

use async_trait::async_trait;
use hourhand_store::checks::too_many;
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::recovery::LossCost;
use hourhand_store::{
    BATCH_MAX, Lane, Lease, ListedLease, LostRunner, Page, ReclaimCounts, ReclaimJobs, Retention,
    SessionId, StoreError,
};

use super::settle::push_retention_policy;
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::{parse_lease, record_id_text};
use crate::format::reply::ArrayReplyReader;
use crate::format::scan::{SCAN_START, parse_scan_reply, scan_command};

/// Leases in one step of an iteration.
const SCAN_COUNT: usize = 500;

#[async_trait]
impl ReclaimJobs for RedisStore {
    async fn leases(&self, cursor: Option<String>) -> Result<Page<ListedLease>, StoreError> {
        let from = cursor.as_deref().unwrap_or(SCAN_START);
        let (entries, cursor) = self.scan_leases(from).await?;

        let items = entries
            .into_iter()
            .filter_map(|(record, text)| parse_listed_lease(record, &text))
            .collect();
        Ok(Page { items, cursor })
    }

    async fn reclaim(
        &self,
        leases: &[ListedLease],
        beat: Option<u64>,
        dead_retention: Retention,
        lost: &LostRunner,
    ) -> Result<ReclaimCounts, StoreError> {
        if leases.is_empty() {
            return Ok(ReclaimCounts::default());
        }
        if leases.len() > BATCH_MAX {
            return Err(too_many(leases.len()));
        }

        let lanes =
            NumberedLanes::new(leases.iter().map(|listed| listed.lane.clone())).with_twins();
        let keys = self.lane_keys(&lanes);

        let mut args = Vec::new();
        push_lanes(&mut args, &lanes);
        push_retention_policy(&mut args, dead_retention, self.id_retention);
        push_retention_policy(&mut args, Retention::FINISHED, self.id_retention);
        args.push(beat.map(|beat| beat.to_string()).unwrap_or_default().into());
        for listed in leases {
            args.push(lanes.number(&listed.lane).to_string().into());
            args.push(record_id_text(listed.lease.record).into());
            args.push(listed.lease.session.0.as_bytes().to_vec());
            args.push(listed.lease.token.to_string().into());

            args.push(if lost.has_receipts(listed) { "1" } else { "" }.into());
            let cost = match lost.cost(listed) {
                LossCost::AttemptAndCrash => "crash",
                LossCost::Attempt => "attempt",
                LossCost::Nothing => "nothing",
            };
            args.push(cost.into());
        }

        // Safe to retry: a second run finds the leases gone. The first run's counts may be lost,
        // but not its work.
        let reply = self
            .connection
            .run_script(&self.scripts.reclaim, &keys, &args, ResendPolicy::Once)
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        let mut counts = ReclaimCounts {
            ready: items.next_number()?,
            dead: items.next_number()?,
            cancelled: items.next_number()?,
            stale: items.next_number()?,
            ..ReclaimCounts::default()
        };

        let mut positions = items.next_list()?;
        while !positions.is_empty() {
            let position: usize = positions.next_number()?;
            counts.count_lost_attempt(&leases[position - 1].lane);
        }
        Ok(counts)
    }
}

impl RedisStore {
    /// One step through the leases: record ids with their text in `running`, and the next cursor.
    pub(crate) async fn scan_leases(
        &self,
        cursor: &str,
    ) -> Result<(Vec<(u64, bytes::Bytes)>, Option<String>), StoreError> {
        if cursor.parse::<u64>().is_err() {
            return Err(invalid_cursor(cursor));
        }

        let cmd = scan_command("HSCAN", self.keys.global("running"), cursor, SCAN_COUNT);
        let reply = self
            .heartbeat_connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;
        let (next_cursor, mut list) = parse_scan_reply(reply)?;

        let mut entries = Vec::with_capacity(list.len() / 2);
        while !list.is_empty() {
            let record = list.next_text()?;
            let text = list.next_bytes()?;
            if let Ok(record) = record.parse() {
                entries.push((record, text));
            }
        }
        Ok((entries, next_cursor))
    }
}

fn parse_listed_lease(record: u64, text: &[u8]) -> Option<ListedLease> {
    let lease = parse_lease(text)?;
    Some(ListedLease {
        lease: Lease {
            record,
            session: SessionId(lease.session.into()),
            token: lease.token,
        },
        lane: Lane {
            queue: lease.queue,
            kind: lease.kind,
        },
        claimed_ms: lease.claimed_ms,
    })
}
