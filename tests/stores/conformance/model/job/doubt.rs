//! The marks of a job that may have committed (rule 19).

use hourhand_core::job::{JobMarks, Mark, MarkChanges};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CommitDoubt {
    /// No attempt has looked for its receipt since it may have committed.
    pub(crate) is_unconfirmed: bool,
    /// It is cancelled unless it has a receipt.
    pub(crate) is_cancelling: bool,
    /// It becomes a dead letter unless it has a receipt.
    pub(crate) is_dying: bool,
}

impl CommitDoubt {
    pub(crate) fn of(marks: &JobMarks) -> Self {
        Self {
            is_unconfirmed: marks.has(Mark::Unconfirmed),
            is_cancelling: marks.has(Mark::Cancelling),
            is_dying: marks.has(Mark::Dying),
        }
    }

    /// Takes the marks that a runner has sent with a settlement.
    pub(crate) fn apply(&mut self, changes: &MarkChanges) {
        for (mark, flag) in [
            (Mark::Unconfirmed, &mut self.is_unconfirmed),
            (Mark::Cancelling, &mut self.is_cancelling),
            (Mark::Dying, &mut self.is_dying),
        ] {
            if let Some(value) = changes.get(mark) {
                *flag = value != 0;
            }
        }
    }

    /// Whether the job only waits for a runner to look for its receipt.
    pub(crate) fn is_ending(self) -> bool {
        self.is_cancelling || self.is_dying
    }

    /// The job has ended, or is requeued. It may still have a receipt.
    pub(crate) fn stop_ending(&mut self) {
        self.is_cancelling = false;
        self.is_dying = false;
    }
}
