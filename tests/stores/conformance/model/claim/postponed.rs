//! A claim postpones a job while an earlier job of its id is open.

use anyhow::{Result, ensure};
use hourhand_store::{ClaimReply, ClaimRequest};

use crate::model::coverage::StoreRule;
use crate::model::job::ModelJob;
use crate::model::state::{JobKey, StepObservation, StoreModel};
use crate::model::window::TimeWindow;

impl StoreModel {
    /// The jobs that a claim has postponed. Checks that they must wait, and that the claimed ones need not.
    pub(super) fn postponed(
        &self,
        claimed: &ClaimReply,
        observed: &StepObservation,
    ) -> Result<Vec<JobKey>> {
        let now_ms = claimed.now_us / 1_000;
        let leased: Vec<JobKey> = claimed.jobs.iter().map(|job| self.key_of(job)).collect();
        // A debounce supersedes such a job, unless that is due soon.
        let may_supersede = |job: &ModelJob, earlier: &ModelJob| {
            let waits_for_retry = earlier.is_waiting() && earlier.attempt > 0 && earlier.has_run;
            waits_for_retry && job.job.supersedes(&earlier.job)
        };
        let must_wait = |job: &ModelJob, is_in_the_way: &dyn Fn(&JobKey) -> bool| {
            !job.has_ordering_key()
                && !job.has_run
                && !job.has_expired(now_ms)
                && self.earlier_jobs(job).iter().any(is_in_the_way)
        };

        let mut postponed = Vec::new();
        for (key, job) in &self.jobs {
            let is_open = |earlier: &JobKey| self.jobs[earlier].is_open(now_ms);
            if leased.contains(key) {
                let is_in_the_way = |earlier: &JobKey| {
                    is_open(earlier)
                        && (leased.contains(earlier) || !may_supersede(job, &self.jobs[earlier]))
                };
                ensure!(
                    !must_wait(job, &is_in_the_way),
                    "{key:?} overtakes one of {:?}",
                    job.follows
                );
            } else if matches!(observed.views.get(key), Some(Some(view)) if view.due_ms != job.due())
            {
                // An expired job that this claim leases may count as open, or not.
                ensure!(
                    must_wait(job, &|earlier| is_open(earlier) || leased.contains(earlier)),
                    "{key:?} is postponed without a reason"
                );
                postponed.push(key.clone());
            }
        }
        Ok(postponed)
    }

    /// The longer a job has waited, the later it is due again.
    pub(super) fn postpone(&mut self, key: &JobKey, request: &ClaimRequest, now_ms: u64) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };

        let delay_ms = (now_ms.saturating_sub(job.enqueued.lo) / 10).clamp(100, 30_000);
        job.set_due(TimeWindow::exact(now_ms + request.look_ahead_ms + delay_ms));
        self.coverage.add(StoreRule::ClaimPostponesLaterJob);
    }
}
