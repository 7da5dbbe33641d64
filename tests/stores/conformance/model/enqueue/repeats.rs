//! The model's rule for a job without `on_conflict` whose id is taken.

use hourhand_core::job::{AGE_MS_MAX, JobState, NewJob};
use hourhand_store::EnqueueDisposition::{self, Conflict, Created, Kept};

use crate::model::state::{JobKey, StoreModel};

impl StoreModel {
    /// If a call may have begun just before the holder's end, or just after it, the store's reply decides.
    pub(super) fn answer_to_repeat(
        &self,
        new_job: &NewJob,
        key: &JobKey,
        reported: EnqueueDisposition,
    ) -> EnqueueDisposition {
        let (holder, is_abandoned, gives_way) = match self.jobs.get(key) {
            Some(job) => {
                let state = job.finished().map(|finished| finished.state);
                let is_abandoned = matches!(state, Some(JobState::Dead | JobState::Cancelled))
                    || job.is_being_cancelled();
                let gives_way =
                    state == Some(JobState::Cancelled) && !job.has_run && !job.is_superseded;
                (&job.job, is_abandoned, gives_way)
            }
            None => {
                let retained = &self.retained_ids[key];
                let gives_way = retained.state == JobState::Cancelled && !retained.has_started;
                (
                    &retained.job,
                    retained.state != JobState::Completed,
                    gives_way,
                )
            }
        };

        let is_equal = holder.kind == new_job.kind
            && (holder.is_hand_over() || holder.payload == new_job.payload);
        let before_end = if is_equal { Kept } else { Conflict };
        let after_end = if gives_way { Created } else { Conflict };
        match new_job.age_ms {
            _ if !is_abandoned => before_end,
            0 => after_end,
            AGE_MS_MAX => before_end,
            _ if [before_end, Conflict].contains(&reported) => reported,
            _ => after_end,
        }
    }
}
