//! Restores jobs to a store that has lost data: the Rust side of lua/work/offer.lua.

use async_trait::async_trait;
use hourhand_store::checks::check_offer;
use hourhand_store::{ClaimedJob, Offered, RestoreJobs, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::{priority_letter, record_around_id, rid_text};
use crate::format::reply::{Items, unexpected};

#[async_trait]
impl RestoreJobs for RedisStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<Offered>, StoreError> {
        check_offer(jobs)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let lanes = Lanes::of(jobs.iter().map(|claimed| claimed.lane.clone()));
        let mut args = Vec::new();
        push_lanes(&mut args, &lanes);
        for claimed in jobs {
            push_offer(&mut args, claimed, lanes.number(&claimed.lane));
        }
        // Safe to retry: a second run keeps the jobs that the first run restored.
        let reply = self
            .connection
            .script(
                &self.scripts.offer,
                &self.lane_keys(&lanes).await,
                &args,
                Repeat::Once,
            )
            .await?;
        let mut items = Items::of(reply)?;
        let mut answers = Vec::with_capacity(jobs.len());
        while !items.is_empty() {
            let (word, record) = (items.text()?, items.text()?.parse());
            answers.push(match (word.as_str(), record) {
                ("kept", Ok(record)) => Offered::Kept { record },
                ("restored", Ok(record)) => Offered::Restored { record },
                ("taken", _) => Offered::Taken,
                _ => return Err(unexpected("an unknown answer to an offer")),
            });
        }
        if answers.len() == jobs.len() {
            Ok(answers)
        } else {
            Err(unexpected("answers for other jobs"))
        }
    }
}

fn push_offer(args: &mut Vec<Vec<u8>>, claimed: &ClaimedJob, lane: usize) {
    let ClaimedJob {
        job,
        lease,
        attempt,
        max_attempts,
        crashes,
        due_ms,
        ..
    } = claimed;
    let (head, rest) = record_around_id(job, &claimed.lane, *due_ms);
    args.extend([
        lane.to_string().into(),
        rid_text(lease.record).into(),
        lease.session.0.as_bytes().to_vec(),
    ]);
    let numbers = [
        lease.token,
        (*attempt).into(),
        (*max_attempts).into(),
        (*crashes).into(),
        *due_ms,
    ];
    args.extend(numbers.map(|number| number.to_string().into_bytes()));
    args.extend([
        job.id.as_str().into(),
        job.enqueued_ms.to_string().into_bytes(),
    ]);
    args.extend([priority_letter(job.priority).into(), head, rest]);
}
