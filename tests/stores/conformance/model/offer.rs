//! The model's offers: jobs in flight are leased again, or made again if the store does not know them.

use anyhow::{Context, Result, ensure};
use hourhand_core::job::JobState;
use hourhand_store::{ClaimedJob, JobRestoreOutcome, Lease, ListedLease};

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
        let observed = leases
            .iter()
            .find(|observed| observed.lease == lease)
            .context("its lease is not listed")?;
        let listed = TimeWindow {
            lo: now.lo,
            hi: now.hi,
        };
        ensure!(
            listed.contains(observed.claimed_ms),
            "leased at {}, and not in {now:?}",
            observed.claimed_ms
        );
        let active = ActiveLease::new(lease, offered, observed.claimed_ms);
        if self
            .jobs
            .get(&key)
            .is_none_or(|job| came_before(job, offered))
        {
            let order = self.next_order();
            self.retained_ids.remove(&key);
            let made = ModelJob::restored_from(offered, record, order, now);
            if let Some(old) = self.jobs.insert(key.clone(), made) {
                self.insert_superseded(old);
            }
            let job = &self.jobs[&key];
            self.lanes.insert(job.lane());
            self.totals.entry(key.0.clone()).or_default().enqueued += 1;
        }
        let job = self.jobs.get_mut(&key).context("it is there by now")?;
        ensure!(
            job.record.is_none_or(|known| known == record),
            "record {record}, was {:?}",
            job.record
        );
        job.record = Some(record);
        // Whether it was due after a delay or at a time of day is unknown now.
        (job.crashes, job.fixed_due_ms) = (offered.crashes, Some(job.due()));
        job.phase = JobPhase::Leased(active);
        Ok(())
    }

    /// The record of the job with this lease, if there is one.
    fn record_under_lease(&self, offered: &ClaimedJob) -> Option<u64> {
        let Lease { session, token, .. } = &offered.lease;
        let lease = &self.jobs.get(&self.key_of(offered))?.active_lease()?.lease;
        (lease.session == *session && lease.token == *token).then_some(lease.record)
    }

    /// Whether an offer is accepted. If it depends on the exact moment whether an id is remembered, the store's answer
    /// counts.
    fn accepts_offer(
        &self,
        key: &JobKey,
        offered: &ClaimedJob,
        reported: JobRestoreOutcome,
        now: TimeWindow,
    ) -> bool {
        match (self.jobs.get(key), self.retained_ids.get(key)) {
            (Some(job), _) if came_before(job, offered) => match is_cancelled_later(job, offered) {
                Some(is_later) => !is_later,
                None => reported != JobRestoreOutcome::Taken,
            },
            (Some(job), _) => {
                let same = (&job.job.kind, job.job.enqueued_ms)
                    == (&offered.job.kind, offered.job.enqueued_ms);
                same && job.is_waiting() && job.attempt < offered.attempt
            }
            (None, Some(old))
                if old.due_ms < offered.job.enqueued_ms && old.due_ms != offered.due_ms =>
            {
                true
            }
            (None, Some(old)) => {
                match (now.reached(old.id_expiry.lo), now.reached(old.id_expiry.hi)) {
                    (_, Some(true)) => true,
                    (Some(false), _) if !old.maybe_gone => false,
                    _ => reported != JobRestoreOutcome::Taken,
                }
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
