//! Which jobs of a filter a bulk action changes: those in a state that it applies to, which matched when it began.

use hourhand_core::job::{JobState, JobView, Mark};
use hourhand_store::{JobChange, JobListQuery, Retention};

use super::BulkAction;
use crate::operate::search::JobSearchFilter;

/// The time at which the jobs of a bulk operation must have matched, in milliseconds since 1970.
#[derive(Clone, Copy)]
pub enum BulkCutoff {
    AtRequest(u64),
    /// The caller's `until`, or the time of a dashboard's page.
    Given(u64),
}

impl BulkCutoff {
    pub fn ms(self) -> u64 {
        let (Self::AtRequest(ms) | Self::Given(ms)) = self;
        ms
    }

    /// Whether a job continues one that was in these states at the cutoff, as its retry or its hand-over.
    fn is_continued_by(self, view: &JobView, states: &[JobState]) -> bool {
        match self {
            Self::AtRequest(ms) => view.job.is_hand_over() || was_retrying(view, states, ms),
            // A hand-over doesn't show when its loop began, so the loop could be newer than this cutoff.
            Self::Given(ms) => was_retrying(view, states, ms),
        }
    }
}

/// Why an action can't be applied to the states of a filter.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BulkStatesError {
    #[error(
        "{} applies to none of these states: retry is for finished jobs, run-now for scheduled ones, cancel for \
         unfinished ones, and delete for those that don't run",
        .0.as_str()
    )]
    NoneApplies(BulkAction),
    /// A job moves between the two without an event, also through this very change.
    #[error(
        "state: expected both ready and blocked, got one of them: when a job goes, the next one of its key or \
         batch becomes ready. Name both, or change the jobs by their ids"
    )]
    OnlyReadyOrBlocked,
}

/// A change, and the jobs to apply it to.
pub struct BulkSelection {
    pub change: JobChange,
    /// The query of the filter, for the states that the action applies to.
    pub query: JobListQuery,
    cutoff: BulkCutoff,
    follows_retries: bool,
    /// Whether no attempt can move an unfinished job into the filter, or out of it.
    includes_started_and_snoozed: bool,
}

impl BulkSelection {
    /// A cancelled job is kept for `retention`.
    pub fn new(
        action: BulkAction,
        query: JobListQuery,
        search: &JobSearchFilter,
        cutoff: BulkCutoff,
        retention: Retention,
    ) -> Result<Self, BulkStatesError> {
        let states = action.applicable_states(&query.states);
        if states.is_empty() {
            return Err(BulkStatesError::NoneApplies(action));
        }
        if query.blocked.is_some() && states.contains(&JobState::Ready) {
            return Err(BulkStatesError::OnlyReadyOrBlocked);
        }

        let change = match (action, &states[..]) {
            (BulkAction::Retry, [JobState::Dead]) => JobChange::RequeueDead(cutoff.ms()),
            (BulkAction::Retry, _) if states.contains(&JobState::Completed) => JobChange::Requeue,
            (BulkAction::Delete, [JobState::Dead]) => JobChange::DeleteDead(cutoff.ms()),
            _ => action.change(retention),
        };

        // Another failure moves a job only into a filter by error, by runner, or by one waiting
        // state.
        let covers_waiting_states =
            states.contains(&JobState::Scheduled) && states.contains(&JobState::Ready);
        let filters_by_failure =
            query.error.is_some() || search.error_group.is_some() || search.names_a_runner();
        let follows_retries =
            action == BulkAction::Cancel && covers_waiting_states && !filters_by_failure;
        let includes_started_and_snoozed = follows_retries
            && states.contains(&JobState::Running)
            && !search.retrying
            && matches!(cutoff, BulkCutoff::AtRequest(_));

        Ok(Self {
            change,
            query: JobListQuery {
                states,
                cursor: None,
                ..query
            },
            cutoff,
            follows_retries,
            includes_started_and_snoozed,
        })
    }

    /// False for a job of the filter that came later.
    pub fn matched_at_cutoff(&self, view: &JobView) -> bool {
        is_unchanged_since(view, &self.query.states, self.cutoff.ms())
            || self.follows_retries && self.cutoff.is_continued_by(view, &self.query.states)
            || self.includes_started_and_snoozed && existed_unmodified_since(view, self.cutoff.ms())
    }
}

/// Whether a job was in one of these states at `until_ms` already, and has not changed since.
fn is_unchanged_since(view: &JobView, states: &[JobState], until_ms: u64) -> bool {
    // Becoming due and starting leave no mark.
    let entered_ms = match view.state {
        JobState::Running if !states.contains(&JobState::Ready) => {
            view.last_start_us().unwrap_or_default() / 1_000
        }
        JobState::Ready | JobState::Running if !states.contains(&JobState::Scheduled) => {
            view.due_ms
        }
        _ => 0,
    };
    let attempt_ended_ms = view.marks.get(Mark::AttemptEndedAt) / 1_000;

    entered_ms <= until_ms
        && attempt_ended_ms <= until_ms
        && existed_unmodified_since(view, until_ms)
}

/// Whether a job waited for a retry at `until_ms`, and has only failed again since. If the states have running jobs, the retry
/// may have been running then. That is known only of its last attempt.
fn was_retrying(view: &JobView, states: &[JobState], until_ms: u64) -> bool {
    let is_by_then = |at_us: u64| at_us > 0 && at_us / 1_000 <= until_ms;
    let was_running = view.last_start_us().is_some_and(is_by_then)
        && !is_by_then(view.marks.get(Mark::AttemptEndedAt));

    is_by_then(view.marks.get(Mark::RetryingSince))
        && (!was_running || states.contains(&JobState::Running))
        && existed_unmodified_since(view, until_ms)
}

/// Whether a job existed at this time, and has neither ended nor been changed by anyone since.
fn existed_unmodified_since(view: &JobView, since_ms: u64) -> bool {
    const CHANGES: [Mark; 6] = [
        Mark::RescheduledAt,
        Mark::EditedAt,
        Mark::RequeuedAt,
        Mark::CompletedAt,
        Mark::CancelledAt,
        Mark::DiedAt,
    ];

    let is_earlier = |mark| view.marks.get(mark) / 1_000 <= since_ms;
    view.job.enqueued_ms <= since_ms && CHANGES.into_iter().all(is_earlier)
}

#[cfg(test)]
mod tests {
    use hourhand_core::effects::META_PARENT;
    use hourhand_core::job::JobMarks;
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn a_cancel_of_all_unfinished_jobs_follows_their_attempts_but_no_later_enqueue() {
        let cutoff_ms = dead_job().job.enqueued_ms;
        let selection = |states: &[JobState], cutoff| {
            let query = JobListQuery {
                states: states.to_vec(),
                ..JobListQuery::default()
            };
            let search = JobSearchFilter::default();
            BulkSelection::new(
                BulkAction::Cancel,
                query,
                &search,
                cutoff,
                Retention::FINISHED,
            )
            .unwrap()
        };
        let with_marks = |marks: &[(Mark, u64)]| {
            let mut view = dead_job();
            view.state = JobState::Scheduled;
            view.marks = JobMarks::default();
            for (mark, at_ms) in marks {
                view.marks.set(*mark, at_ms * 1_000);
            }
            view
        };
        let later_ms = cutoff_ms + 1;
        let snoozed = with_marks(&[(Mark::AttemptEndedAt, later_ms)]);

        let unfinished = selection(&[], BulkCutoff::AtRequest(cutoff_ms));
        assert!(unfinished.matched_at_cutoff(&snoozed));
        for change in [Mark::RequeuedAt, Mark::RescheduledAt, Mark::EditedAt] {
            assert!(unfinished.matched_at_cutoff(&with_marks(&[(change, cutoff_ms)])));
            assert!(!unfinished.matched_at_cutoff(&with_marks(&[(change, later_ms)])));
        }
        let mut enqueued_later = with_marks(&[]);
        enqueued_later.job.enqueued_ms = later_ms;
        assert!(!unfinished.matched_at_cutoff(&enqueued_later));

        let retrying_since = |since_ms| {
            with_marks(&[
                (Mark::AttemptEndedAt, later_ms),
                (Mark::RetryingSince, since_ms),
            ])
        };
        let waiting = [JobState::Scheduled, JobState::Ready];
        for narrower in [
            selection(&waiting, BulkCutoff::AtRequest(cutoff_ms)),
            selection(&[], BulkCutoff::Given(cutoff_ms)),
        ] {
            assert!(!narrower.matched_at_cutoff(&snoozed));
            assert!(narrower.matched_at_cutoff(&retrying_since(cutoff_ms)));
            assert!(!narrower.matched_at_cutoff(&retrying_since(later_ms)));
        }

        let mut was_running = retrying_since(cutoff_ms);
        was_running
            .marks
            .set(Mark::AttemptStartedAt, cutoff_ms * 1_000);
        assert!(
            !selection(&waiting, BulkCutoff::AtRequest(cutoff_ms)).matched_at_cutoff(&was_running)
        );
    }

    #[test]
    fn only_a_cancel_without_until_follows_a_later_hand_over() {
        let mut later = JobView {
            state: JobState::Ready,
            ..dead_job()
        };
        let cutoff_ms = later.job.enqueued_ms - 1;
        assert!(!BulkCutoff::AtRequest(cutoff_ms).is_continued_by(&later, &[]));

        let own_name = format!("{}/{}", later.job.queue, later.job.id);
        later.job.meta = vec![(META_PARENT.to_owned(), own_name)];
        assert!(BulkCutoff::AtRequest(cutoff_ms).is_continued_by(&later, &[]));
        assert!(!BulkCutoff::Given(cutoff_ms).is_continued_by(&later, &[]));
    }
}
