//! The model's reclaim: what the loss of its runner costs a job.

use anyhow::{Context, Result, ensure};
use hourhand_core::job::{CRASHES_MAX, JobState};
use hourhand_store::{ListedLease, LostRunner, ReclaimCounts, Retention};

use super::coverage::StoreRule;
use super::job::owner_of;
use super::state::{JobKey, StoreModel};
use super::window::TimeWindow;

/// After this many crashes, a job ends without a look for its receipt.
const CRASHES_WITH_RECEIPT_MAX: u32 = 6;

impl StoreModel {
    pub(super) fn reclaim(
        &mut self,
        leases: &[ListedLease],
        retention: Retention,
        lost: &LostRunner,
        reply: &ReclaimCounts,
        now: TimeWindow,
    ) -> Result<()> {
        let mut expected = ReclaimCounts::default();
        for listed in leases {
            let Some(key) = self.key_by_lease(&listed.lease) else {
                expected.stale += 1;
                continue;
            };

            let failed_before = self.totals.entry(key.0.clone()).or_default().failed;
            let end = self.reclaim_one(&key, lost, now)?;
            if self.totals[&key.0].failed > failed_before {
                expected.count_lost_attempt(&listed.lane);
            }

            match end {
                None => expected.ready += 1,
                Some(JobState::Dead) => {
                    self.finish(&key, JobState::Dead, retention, None, now);
                    expected.dead += 1;
                }
                Some(state) => {
                    self.finish(&key, state, Retention::FINISHED, None, now);
                    expected.cancelled += 1;
                }
            }
        }

        ensure!(*reply == expected, "{reply:?}, expected {expected:?}");
        Ok(())
    }

    /// Ends a lease, and returns the state in which its job must end.
    fn reclaim_one(
        &mut self,
        key: &JobKey,
        lost: &LostRunner,
        now: TimeWindow,
    ) -> Result<Option<JobState>> {
        let job = &self.jobs[key];
        let active = job.active_lease().context("it has no lease")?.clone();
        let is_cancelled = job.is_being_cancelled();
        let has_started = job.is_running(now);
        let runner = self.runner_of(&active.lease.session);
        self.end_lease(key, has_started, now);

        let job = self.jobs.get_mut(key).context("it is gone")?;
        job.last_settled = None;
        job.max_attempts = Some(active.max_attempts);
        job.conflicts = 0;

        let is_free = lost.was_stopping && lost.restartable_tokens.contains(&active.lease.token);
        let uses_attempt = has_started && !is_free;
        if has_started {
            job.attempt = active.attempt - u32::from(is_free);
            job.has_run = true;
            job.crashes += u32::from(!lost.was_stopping);
            job.doubt.is_unconfirmed |= lost.kinds_with_receipts.contains(&job.job.kind);
            job.history.reclaimed(job.attempt, runner, now);

            let owner = owner_of(&active.lease);
            job.progress.take_if(|progress| progress.owner != owner);
        }
        if uses_attempt {
            self.totals.entry(key.0.clone()).or_default().failed += 1;
        }

        let is_spent = job.crashes >= CRASHES_MAX || job.attempt >= active.max_attempts;
        let dies = uses_attempt && is_spent;
        let may_have_receipt = job.doubt.is_unconfirmed && job.crashes < CRASHES_WITH_RECEIPT_MAX;
        self.coverage.add_if(
            may_have_receipt && (is_cancelled || dies),
            StoreRule::ReclaimWaitsForReceipt,
        );

        if is_cancelled && may_have_receipt {
            job.doubt.is_cancelling = true;
        } else if is_cancelled {
            job.history.cancelled(job.attempt, now);
            return Ok(Some(JobState::Cancelled));
        } else if dies && may_have_receipt {
            // The look for its receipt has the number of its last attempt.
            job.doubt.is_dying = true;
            job.attempt -= 1;
        } else if dies {
            job.history.died_of_crash(job.attempt, now);
            return Ok(Some(JobState::Dead));
        }
        Ok(None)
    }
}
