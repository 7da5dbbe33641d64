//! The released settlement. It expresses a step as a snooze with effects, and the completion of an
//! event as a completion with a result but without a module.

use bytes::Bytes;
use hourhand_core::compat::outcome::Outcome;
use hourhand_core::effects::HandlerEffects;
use hourhand_core::outcome::Outcome as InnerOutcome;
use hourhand_core::steps::Step;

use crate::{AttemptDetails, IdRetention, Lane, Lease, Retention, SettleReply, StoreError};

/// The outcome of one claimed job.
#[derive(Debug, Clone, PartialEq)]
pub struct Settlement {
    /// The lease of the job.
    pub lease: Lease,
    /// The job's lane. A retry returns to it.
    pub lane: Lane,
    /// The outcome.
    pub outcome: Outcome,
    /// The run; `None` if the job was prefetched and never started.
    pub run: Option<AttemptDetails>,
    /// How long its record is kept if this ends the job.
    pub retention: Retention,
    /// How long its id is remembered if this ends the job.
    pub id_memory: IdRetention,
    /// Jobs and state that are written together with a completion or a snooze (rule 12). Any other
    /// outcome drops them.
    pub effects: Option<Box<HandlerEffects>>,
    /// The receipt from the claim ([`ClaimedJob::receipt`](crate::ClaimedJob::receipt)); it may be
    /// empty.
    pub receipt: Bytes,
}

impl Settlement {
    /// The effects that are written with it: those of a completion or a step, if there are any.
    pub fn commits(&self) -> Option<&HandlerEffects> {
        let effects = self.effects.as_deref()?;
        let can_commit = matches!(
            self.outcome,
            Outcome::Completed { .. } | Outcome::Snoozed { .. }
        );

        (can_commit && !effects.is_empty()).then_some(effects)
    }

    /// Whether it is a step of a run: a snooze with effects. A step resets the job's attempts.
    pub fn is_step(&self) -> bool {
        matches!(self.outcome, Outcome::Snoozed { .. }) && self.commits().is_some()
    }

    /// The outcome's label in metrics, which includes `step` and `event`.
    pub fn word(&self) -> &'static str {
        self.inner_outcome(&self.outcome).as_str()
    }

    /// The kind and name of the step that the attempt has stored, or in which it has failed.
    pub fn step(&self) -> Option<Step> {
        self.to_inner().step()
    }

    /// Whether the job counts as started from now on: see [`AttemptDetails::note`].
    pub fn is_start(&self) -> bool {
        self.to_inner().is_start()
    }

    /// The next due time if it counts from the end of the run, in milliseconds since 1970.
    pub fn fixed_due_ms(&self) -> Option<u64> {
        self.to_inner().fixed_due_ms()
    }

    fn inner_outcome(&self, outcome: &Outcome) -> InnerOutcome {
        let has_no_module = self.run.as_ref().is_some_and(|run| run.handler.is_empty());

        match outcome.clone() {
            Outcome::Snoozed { delay_ms } if self.is_step() => InnerOutcome::Step { delay_ms },
            Outcome::Completed {
                result: Some(result),
            } if has_no_module => InnerOutcome::EventCompleted { result },
            outcome => outcome.into(),
        }
    }

    pub(super) fn to_inner(&self) -> crate::Settlement {
        crate::Settlement {
            lease: self.lease.clone(),
            lane: self.lane.clone(),
            outcome: self.inner_outcome(&self.outcome),
            run: self.run.clone(),
            cpu: None,
            retention: self.retention,
            id_memory: self.id_memory,
            effects: self.effects.clone(),
            receipt: self.receipt.clone(),
        }
    }

    pub(super) fn from_inner(inner: &crate::Settlement) -> Self {
        Self {
            lease: inner.lease.clone(),
            lane: inner.lane.clone(),
            outcome: inner.outcome.clone().into(),
            run: inner.run.clone(),
            retention: inner.retention,
            id_memory: inner.id_memory,
            // Effects that are not committed would turn a snooze into a step.
            effects: inner.commits().cloned().map(Box::new),
            receipt: inner.receipt.clone(),
        }
    }
}

/// Checks settlements. Effects that will be dropped are not checked.
pub fn check_settlements(settlements: &[Settlement]) -> Result<(), StoreError> {
    let inner: Vec<_> = settlements.iter().map(Settlement::to_inner).collect();
    crate::checks::check_settlements(&inner)
}

/// The text that a settlement adds to the stored history of its job.
pub fn event_text(settlement: &Settlement, outcome: &Outcome) -> String {
    crate::history::event_text(&settlement.to_inner(), &settlement.inner_outcome(outcome))
}

/// The index of a written outcome in `OUTCOMES` and `STEP_OUTCOMES`.
pub fn outcome_place(settlement: &Settlement, answer: SettleReply) -> Option<usize> {
    crate::records::minutes::outcome_place(&settlement.to_inner(), answer)
}

/// Logs the message about a settlement's skipped jobs, with a rate limit.
pub fn log_skipped_children(settlement: &Settlement, text: &str) {
    crate::work::skipped_children::log(&settlement.to_inner(), text);
}
