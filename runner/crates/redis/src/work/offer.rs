//! Restores jobs to a store that has lost data: the Rust side of lua/work/offer.lua.

use async_trait::async_trait;
use hourhand_store::checks::check_offer;
use hourhand_store::{ClaimedJob, JobRestoreOutcome, RestoreJobs, StoreError};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::{encode_record_around_id, priority_letter, record_id_text};
use crate::format::reply::{ArrayReplyReader, unexpected_data};

#[async_trait]
impl RestoreJobs for RedisStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<JobRestoreOutcome>, StoreError> {
        check_offer(jobs)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }

        let lanes = NumberedLanes::new(jobs.iter().map(|claimed| claimed.lane.clone()));
        let mut args = Vec::new();
        push_lanes(&mut args, &lanes);
        for claimed in jobs {
            push_offer(&mut args, claimed, lanes.number(&claimed.lane));
        }

        // Safe to retry: a second run keeps the jobs that the first run restored.
        let keys = self.lane_keys(&lanes);
        let reply = self
            .connection
            .run_script(&self.scripts.offer, &keys, &args, ResendPolicy::Once)
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        let mut answers = Vec::with_capacity(jobs.len());
        while !items.is_empty() {
            let word = items.next_text()?;
            let record = items.next_text()?.parse();
            answers.push(match (word.as_str(), record) {
                ("kept", Ok(record)) => JobRestoreOutcome::Kept { record },
                ("restored", Ok(record)) => JobRestoreOutcome::Restored { record },
                ("taken", _) => JobRestoreOutcome::Taken,
                _ => return Err(unexpected_data("an unknown answer to an offer")),
            });
        }

        if answers.len() == jobs.len() {
            Ok(answers)
        } else {
            Err(unexpected_data("answers for other jobs"))
        }
    }
}

/// Appends the arguments from which the script rebuilds a job's lease and record.
fn push_offer(args: &mut Vec<Vec<u8>>, claimed: &ClaimedJob, lane_number: usize) {
    let ClaimedJob { job, lease, .. } = claimed;
    let (before_id, after_id) = encode_record_around_id(job, &claimed.lane, claimed.due_ms);

    args.extend([
        lane_number.to_string().into(),
        record_id_text(lease.record).into(),
        lease.session.0.as_bytes().to_vec(),
        lease.token.to_string().into(),
        claimed.attempt.to_string().into(),
        claimed.max_attempts.to_string().into(),
        claimed.crashes.to_string().into(),
        claimed.due_ms.to_string().into(),
        job.id.as_str().into(),
        job.enqueued_ms.to_string().into(),
        priority_letter(job.priority).into(),
        before_id,
        after_id,
    ]);
}
