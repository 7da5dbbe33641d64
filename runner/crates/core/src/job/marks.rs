//! The *marks* of a job: the facts of its life that rules read. Its history is only shown, and compared by `store copy`.
//!
//! Both stores keep the same text, such as `conflicts=2,ran,started`. lua/includes/marks.lua reads and writes it too.

use std::fmt;

use super::JobState;
use crate::{spelled, words};

/// The text of no marks.
const NONE: &str = "-";

spelled! {
    /// A flag, a count, or a time in microseconds since 1970. A job has the mark unless its value is 0.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Mark {
        /// An attempt has ended or was lost, or the job has replaced one that held its ordering key. Keys and batches go by this.
        Ran = "ran",
        /// One of those attempts counts as a start, so `expires_in` no longer applies.
        Started = "started",
        /// When it last completed.
        CompletedAt = "completed_us",
        /// When an operator last requeued it.
        RequeuedAt = "requeued_us",
        /// When it was last rescheduled, also by an enqueue.
        RescheduledAt = "rescheduled_us",
        /// When an operator last rescheduled it. An older row of an outbox table doesn't undo that.
        RescheduledDirectlyAt = "rescheduled_directly_us",
        /// When it was last edited.
        EditedAt = "edited_us",
        /// Its history was full at the migration, so it may have been requeued without [`RequeuedAt`](Self::RequeuedAt).
        MayBeRequeued = "may_be_requeued",
        /// When the attempt of [`AttemptEndedAt`](Self::AttemptEndedAt) started, unless it was lost.
        AttemptStartedAt = "attempt_started_us",
        /// When an attempt last ended without a completion, or was lost.
        AttemptEndedAt = "attempt_ended_us",
        /// When it began to retry: its first failure since its last snooze, step or requeue.
        RetryingSince = "retrying_since_us",
        /// The due time that it had before claims postponed it behind an earlier job of its id.
        PostponedFrom = "postponed_from_us",
        /// The due time that the last such claim gave it.
        PostponedTo = "postponed_to_us",
        /// When it last ended as cancelled.
        CancelledAt = "cancelled_us",
        /// When it was last cancelled in another way than by a row of an outbox table. An older row doesn't undo that.
        CancelledDirectlyAt = "cancelled_directly_us",
        /// When it last became a dead letter.
        DiedAt = "dead_us",
        /// A runner was lost with it since its last completion.
        Lost = "lost",
        /// It may have committed, and no attempt has looked for its receipt since. It can only end by completing.
        Unconfirmed = "unconfirmed",
        /// It is cancelled unless it has a receipt.
        Cancelling = "cancelling",
        /// It becomes a dead letter unless it has a receipt.
        Dying = "dying",
        /// A debounce with its id was claimed while it waited for a retry. It is cancelled unless it has a receipt.
        Superseded = "superseded",
        /// Its last attempt has failed on a candidate, so the stable version gets one beyond the limit.
        ExtraAttempt = "extra_attempt",
        /// It was cancelled because the job that has handed its id over was.
        CancelledAtHandOver = "cancelled_at_hand_over",
        /// `store copy` has cancelled it, because the other store no longer had it.
        CancelledByCopy = "cancelled_by_copy",
        /// How many of its last attempts have lost a conflict in state.
        Conflicts = "conflicts",
        /// Since its last step or completion, an attempt may have run the next step.
        Tried = "tried",
        /// Since then, this many attempts had code that didn't match the stored steps.
        Mismatches = "mismatches",
        /// If its last failure since its last step was inside a step: [`Step::identity`](crate::steps::Step::identity) of that step.
        /// A lost attempt and a mismatch remove it.
        FailedStep = "failed_step",
        /// If a canary has counted the failure of its first attempt since its last step: when that attempt started.
        CanaryFailureAt = "canary_failure_us",
        /// Since its last step, an operator has requeued it.
        Retried = "retried",
        /// Since then, it has snoozed.
        Snoozed = "snoozed",
        /// Since a webhook's receiver last answered for it, this many failures have used no attempt.
        FreeFailures = "free_failures",
        /// Since then, a request may have started the function.
        MayHaveRun = "may_have_run",
        /// Since then, that has happened again after a good probe.
        MayHaveRunAgain = "may_have_run_again",
        /// Since the last such request, this many were rejected.
        Rejections = "rejections",
    }
}

impl Mark {
    /// The marks about the failures of a webhook's requests.
    pub const OF_WEBHOOK: [Self; 4] = [
        Self::FreeFailures,
        Self::MayHaveRun,
        Self::MayHaveRunAgain,
        Self::Rejections,
    ];

    /// The marks that a step or a completion removes, besides [`OF_WEBHOOK`](Self::OF_WEBHOOK).
    pub const UNTIL_STEP: [Self; 10] = [
        Self::Unconfirmed,
        Self::Cancelling,
        Self::Dying,
        Self::Tried,
        Self::Mismatches,
        Self::FailedStep,
        Self::CanaryFailureAt,
        Self::RetryingSince,
        Self::Retried,
        Self::Snoozed,
    ];
}

/// The marks that a job has, in the order of their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobMarks(Vec<(Mark, u64)>);

impl JobMarks {
    /// Reads the stored text. Damaged parts are left out.
    pub fn parse(text: &str) -> Self {
        let mut marks = Self::default();
        if text == NONE {
            return marks;
        }

        for part in text.split(',') {
            let (name, value) = part.split_once('=').unwrap_or((part, "1"));
            if let Some(mark) = words::named(&Mark::ALL, Mark::as_str, name)
                && let Ok(value) = value.parse::<u64>()
            {
                marks.set(mark, value);
            }
        }
        marks
    }

    /// The value of a mark; 0 without it.
    pub fn get(&self, mark: Mark) -> u64 {
        value_of(&self.0, mark).unwrap_or(0)
    }

    /// Whether the job has the mark.
    pub fn has(&self, mark: Mark) -> bool {
        self.get(mark) != 0
    }

    /// Whether the job has no mark.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets a value. 0 and `false` remove the mark.
    pub fn set(&mut self, mark: Mark, value: impl Into<u64>) {
        self.0.retain(|(other, _)| *other != mark);

        let value: u64 = value.into();
        if value != 0 {
            let index = self
                .0
                .partition_point(|(other, _)| other.as_str() < mark.as_str());
            self.0.insert(index, (mark, value));
        }
    }

    /// Sets all values of the changes.
    pub fn apply(&mut self, changes: &MarkChanges) {
        for &(mark, value) in &changes.0 {
            self.set(mark, value);
        }
    }

    /// Whether `expires_in` applies: the job has neither started nor been requeued.
    pub fn is_untouched(&self) -> bool {
        !self.has(Mark::Started) && !self.has(Mark::RequeuedAt)
    }

    /// Whether it gets no further attempt, and only waits for a runner to look for its receipt.
    pub fn is_ending(&self) -> bool {
        self.has(Mark::Cancelling) || self.has(Mark::Dying)
    }

    /// The due time that was asked for, if a job is due at `due_ms` only because claims have postponed it.
    pub fn due_ms_before_postponing(&self, due_ms: u64) -> u64 {
        if self.get(Mark::PostponedTo) == due_ms.saturating_mul(1_000) {
            self.get(Mark::PostponedFrom) / 1_000
        } else {
            due_ms
        }
    }

    /// Records that a claim has moved the due time. lua/includes/claim/postponing.lua has the same rule.
    pub fn record_postponing(&mut self, from_ms: u64, to_ms: u64) {
        self.set(
            Mark::PostponedFrom,
            self.due_ms_before_postponing(from_ms) * 1_000,
        );
        self.set(Mark::PostponedTo, to_ms * 1_000);
    }

    /// Records a failure that has used an attempt. lua/work/settle.lua and reclaim.lua have the same rule.
    pub fn record_failure(&mut self, now_us: u64) {
        if !self.has(Mark::RetryingSince) {
            self.set(Mark::RetryingSince, now_us);
        }
    }

    /// Records an operator's retry. lua/includes/requeue.lua has the same rule.
    pub fn record_requeue(&mut self, now_us: u64) {
        self.set(Mark::RequeuedAt, now_us);
        self.set(Mark::Retried, true);
        self.set(Mark::CancelledByCopy, false);
        self.set(Mark::Superseded, false);
        self.set(Mark::RetryingSince, false);

        for mark in Mark::OF_WEBHOOK {
            self.set(mark, false);
        }
        self.stop_ending();
    }

    /// Records that the job has ended. lua/includes/finish.lua has the same rule.
    pub fn record_end(&mut self, state: JobState, now_us: u64) {
        match state {
            JobState::Cancelled => self.set(Mark::CancelledAt, now_us),
            JobState::Dead => self.set(Mark::DiedAt, now_us),
            _ => {}
        }
        self.stop_ending();
    }

    fn stop_ending(&mut self) {
        self.set(Mark::Cancelling, false);
        self.set(Mark::Dying, false);
    }
}

impl fmt::Display for JobMarks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_values(f, &self.0)
    }
}

/// New values for some marks of a job. Its text is that of marks, with `=0` for one that is removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MarkChanges(Vec<(Mark, u64)>);

impl MarkChanges {
    /// The new value of a mark, if it changes.
    pub fn get(&self, mark: Mark) -> Option<u64> {
        value_of(&self.0, mark)
    }

    /// Sets a new value. 0 and `false` remove the mark.
    pub fn set(&mut self, mark: Mark, value: impl Into<u64>) {
        self.0.retain(|(other, _)| *other != mark);
        self.0.push((mark, value.into()));
    }
}

impl fmt::Display for MarkChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_values(f, &self.0)
    }
}

fn value_of(values: &[(Mark, u64)], mark: Mark) -> Option<u64> {
    let (_, value) = values.iter().find(|(other, _)| *other == mark)?;
    Some(*value)
}

fn write_values(f: &mut fmt::Formatter<'_>, values: &[(Mark, u64)]) -> fmt::Result {
    if values.is_empty() {
        return f.write_str(NONE);
    }

    for (index, (mark, value)) in values.iter().enumerate() {
        if index > 0 {
            f.write_str(",")?;
        }
        f.write_str(mark.as_str())?;
        if *value != 1 {
            write!(f, "={value}")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_has_each_mark_once_and_no_damaged_part() {
        for (stored, expected) in [
            ("-", "-"),
            ("conflicts=2,started,ran", "conflicts=2,ran,started"),
            ("ran,ran=0,tried=1", "tried"),
            ("flying,conflicts=x,lost", "lost"),
        ] {
            assert_eq!(JobMarks::parse(stored).to_string(), expected);
        }
    }

    #[test]
    fn changes_leave_other_marks_as_they_are() {
        let mut changes = MarkChanges::default();
        changes.set(Mark::Unconfirmed, false);
        changes.set(Mark::Conflicts, 3_u32);
        assert_eq!(changes.to_string(), "unconfirmed=0,conflicts=3");

        let mut marks = JobMarks::parse("ran,unconfirmed");
        marks.apply(&changes);
        assert_eq!(marks.to_string(), "conflicts=3,ran");
    }
}
