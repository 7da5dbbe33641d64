//! The model's offers: jobs in flight are leased again, or restored if the store has lost them.

use anyhow::{Context, Result, ensure};
use hourhand_core::job::JobState;
use hourhand_store::{ClaimedJob, JobRestoreOutcome, Lease, ListedLease};

use super::enqueue::has_id_expired;
use super::job::{ActiveLease, JobPhase, ModelJob};
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

impl StoreModel {
    /// `leases` are those that the store listed a moment later.
    pub(super) fn offer(
        &mut self,
        jobs: &[ClaimedJob],
        replies: &[JobRestoreOutcome],
        leases: &[ListedLease],
        now: TimeWindow,
    ) -> Result<()> {
        ensure!(
            jobs.len() == replies.len(),
            "{} answers to {} offers",
            replies.len(),
            jobs.len()
        );

        for (i, (job, reply)) in jobs.iter().zip(replies).enumerate() {
            self.offer_one(job, *reply, leases, now)
                .with_context(|| format!("offer {i}, {}: {reply:?}", job.job.id))?;
        }
        Ok(())
    }

    fn offer_one(
        &mut self,
        offered: &ClaimedJob,
        reply: JobRestoreOutcome,
        leases: &[ListedLease],
        now: TimeWindow,
    ) -> Result<()> {
        let key = self.key_of(offered);
        if let Some(record) = self.record_under_lease(offered) {
            ensure!(
                reply == JobRestoreOutcome::Kept { record },
                "expected it to be kept as {record}"
            );
            return Ok(());
        }

        let expected = self.accepts_offer(&key, offered, reply, now);
        let record = match (expected, reply) {
            (false, JobRestoreOutcome::Taken) => return Ok(()),
            (true, JobRestoreOutcome::Restored { record }) => record,
            _ => anyhow::bail!("expected that it was restored: {expected}"),
        };

        let lease = Lease {
            record,
            ..offered.lease.clone()
        };
        let listed = leases
            .iter()
            .find(|listed| listed.lease == lease)
            .context("its lease is not listed")?;
        ensure!(
            now.contains(listed.claimed_ms),
            "leased at {}, and not in {now:?}",
            listed.claimed_ms
        );
        let active = ActiveLease::new(lease, offered, listed.claimed_ms);

        let is_lost = self
            .jobs
            .get(&key)
            .is_none_or(|job| came_before(job, offered));
        if is_lost {
            self.restore_job(&key, offered, record, now);
        }

        let job = self.jobs.get_mut(&key).context("the job wasn't restored")?;
        ensure!(
            job.record.is_none_or(|known| known == record),
            "record {record}, was {:?}",
            job.record
        );

        job.record = Some(record);
        job.crashes = offered.crashes;
        // The offer doesn't show whether the job had a delay or a fixed due time.
        job.fixed_due_ms = Some(job.due());
        job.phase = JobPhase::Leased(active);
        Ok(())
    }

    fn restore_job(&mut self, key: &JobKey, offered: &ClaimedJob, record: u64, now: TimeWindow) {
        let order = self.next_order();
        let job = ModelJob::restored_from(offered, record, order, now);

        self.retained_ids.remove(key);
        self.lanes.insert(job.lane());
        self.totals.entry(key.0.clone()).or_default().enqueued += 1;
        if let Some(old) = self.jobs.insert(key.clone(), job) {
            self.insert_superseded(old);
        }
    }

    /// The record of the job with this lease, if there is one.
    fn record_under_lease(&self, offered: &ClaimedJob) -> Option<u64> {
        let Lease { session, token, .. } = &offered.lease;
        let lease = &self.jobs.get(&self.key_of(offered))?.active_lease()?.lease;
        (lease.session == *session && lease.token == *token).then_some(lease.record)
    }

    /// Whether an offer should be accepted. If that depends on the exact moment, the store's reply decides.
    fn accepts_offer(
        &self,
        key: &JobKey,
        offered: &ClaimedJob,
        reported: JobRestoreOutcome,
        now: TimeWindow,
    ) -> bool {
        let was_accepted = reported != JobRestoreOutcome::Taken;

        match (self.jobs.get(key), self.retained_ids.get(key)) {
            (Some(job), _) if came_before(job, offered) => match is_cancelled_later(job, offered) {
                Some(is_later) => !is_later,
                None => was_accepted,
            },
            (Some(job), _) => {
                let same = job.job.kind == offered.job.kind
                    && job.job.enqueued_ms == offered.job.enqueued_ms;
                same && job.is_waiting() && job.attempt < offered.attempt
            }
            (None, Some(old))
                if old.due_ms < offered.job.enqueued_ms && old.due_ms != offered.due_ms =>
            {
                true
            }
            (None, Some(old)) => {
                has_id_expired(old.id_expiry, old.maybe_gone, now).unwrap_or(was_accepted)
            }
            (None, None) => true,
        }
    }
}

/// Whether a job had ended before the offered one with its id was enqueued.
fn came_before(job: &ModelJob, offered: &ClaimedJob) -> bool {
    job.finished().is_some() && job.job.enqueued_ms < offered.job.enqueued_ms
}

/// Whether a job was cancelled after the offered one was enqueued. `None` if either answer is right.
fn is_cancelled_later(job: &ModelJob, offered: &ClaimedJob) -> Option<bool> {
    let finished = job.finished()?;
    if finished.state != JobState::Cancelled {
        return Some(false);
    }
    finished.ended.reached(offered.job.enqueued_ms + 1)
}
