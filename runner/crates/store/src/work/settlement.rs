//! What a runner writes about a claimed job after its run, and the answer.

use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::effects::HandlerEffects;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{DELAY_MS_MAX, Mark, MarkChanges};
use hourhand_core::outcome::Outcome;
use hourhand_core::steps::Step;

use crate::{IdRetention, Lane, Lease, Retention};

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
    /// The CPU usage of the run; `None` if no handler started.
    pub cpu: Option<CpuUsage>,
    /// What the runner has learnt about the job. [`Self::mark_changes`] adds what follows from the outcome.
    pub marks: MarkChanges,
    /// How long its record is kept if this ends the job.
    pub retention: Retention,
    /// How long its id is remembered if this ends the job.
    pub id_memory: IdRetention,
    /// Jobs and state that are written together with a completion or a step (rule 12). Any other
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
        (self.outcome.commits_effects() && !effects.is_empty()).then_some(effects)
    }

    /// Whether it commits a step of a workflow.
    pub fn is_step(&self) -> bool {
        matches!(self.outcome, Outcome::Step { .. })
    }

    /// Whether it completes the job of an event.
    pub fn completes_event(&self) -> bool {
        matches!(self.outcome, Outcome::EventCompleted { .. })
    }

    /// The kind and name of the step that the attempt has stored, or in which it has failed. It is only shown.
    pub fn step(&self) -> Option<Step> {
        let text = match &self.outcome {
            Outcome::Retry { message, .. } | Outcome::Dead { message, .. } => message,
            _ => self.run.as_ref()?.note.as_ref()?,
        };
        Step::named_in(text)
    }

    /// Whether the runner still holds the job after the answer [`SettleReply::Conflict`].
    pub fn keeps_lease_on_conflict(&self) -> bool {
        let state = self.commits().and_then(|effects| effects.state.as_ref());
        state.is_some_and(|state| state.keeps_lease_on_conflict)
    }

    /// Whether the job counts as started from now on: see [`AttemptDetails::is_no_start`].
    pub fn is_start(&self) -> bool {
        let is_postponed = matches!(
            self.outcome,
            Outcome::Snoozed { .. } | Outcome::Released { .. }
        );
        match &self.run {
            Some(run) => !(is_postponed && run.is_no_start),
            None => self.is_step(),
        }
    }

    /// How the job's marks change if the store writes this `outcome`. After a conflict, that is a release.
    pub fn mark_changes(&self, outcome: &Outcome) -> MarkChanges {
        let mut changes = self.marks.clone();
        changes.set(Mark::Conflicts, false);
        if self.is_start() {
            changes.set(Mark::Started, true);
        }
        if self.is_start() || self.run.is_some() {
            changes.set(Mark::Ran, true);
        }

        let has_failed = matches!(outcome, Outcome::Retry { .. } | Outcome::Dead { .. });
        let is_mismatch = self.marks.get(Mark::Mismatches).is_some();
        if outcome.commits_effects() {
            for mark in Mark::UNTIL_STEP.into_iter().chain(Mark::OF_WEBHOOK) {
                changes.set(mark, false);
            }
        } else if (self.run.is_some() || has_failed) && !is_mismatch {
            changes.set(Mark::Tried, true);
        }

        if let Outcome::Snoozed { .. } = outcome {
            changes.set(Mark::Snoozed, true);
            changes.set(Mark::RetryingSince, false);
        }
        if outcome.is_completion() {
            changes.set(Mark::Lost, false);
            changes.set(Mark::CancelledAtHandOver, false);
            changes.set(
                Mark::CompletedAt,
                self.run.as_ref().map_or(0, AttemptDetails::ended_us),
            );
        } else if let Some(run) = &self.run {
            changes.set(Mark::AttemptStartedAt, run.started_us);
            changes.set(Mark::AttemptEndedAt, run.ended_us());
        }
        changes
    }

    /// The next due time after a step that waits, or after a snooze that doesn't count as a start,
    /// in milliseconds since 1970.
    ///
    /// The delay counts from the end of the run. Otherwise a slow settle could move the job beyond
    /// its `expires_in`, which would lift that expiry.
    pub fn fixed_due_ms(&self) -> Option<u64> {
        let run = self.run.as_ref()?;
        let delay_ms = match self.outcome {
            Outcome::Step { delay_ms } if delay_ms > 0 => delay_ms,
            Outcome::Snoozed { delay_ms } if !self.is_start() => delay_ms,
            _ => return None,
        };

        Some(run.ended_ms() + delay_ms.min(DELAY_MS_MAX))
    }
}

/// The details of one run. Times are by the store's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptDetails {
    /// When it started, in microseconds since 1970.
    pub started_us: u64,
    /// How long it took, in microseconds.
    pub duration_us: u64,
    /// Its start delay after the due time, in microseconds.
    pub lateness_us: u64,
    /// The runner's name.
    pub runner: String,
    /// First 12 hex digits of the sha256 of the module. Empty for the completion of an event.
    pub handler: String,
    /// The name of its module with its manifest, under which the attempt is counted. `None` for the completion of an event.
    pub version: Option<Arc<str>>,
    /// What the job waits for after a snooze or a release, or the name of a step.
    pub note: Option<String>,
    /// Whether a run that ends in a snooze or a release doesn't count as a start: its handler has not run, or has found its
    /// database or application down. The job still holds its ordering key.
    pub is_no_start: bool,
    /// What the history notes, if the outcome is a completion.
    pub completion: CompletionNote,
    /// If the outcome completes a workflow: the summary of its steps, as JSON.
    pub steps_summary: Option<String>,
}

impl AttemptDetails {
    /// The size of `steps_summary`, in bytes.
    pub fn summary_bytes(&self) -> usize {
        self.steps_summary
            .as_ref()
            .map_or(0, |summary| summary.len())
    }

    fn ended_us(&self) -> u64 {
        self.started_us.saturating_add(self.duration_us)
    }

    /// When it ended, in milliseconds since 1970.
    pub fn ended_ms(&self) -> u64 {
        self.ended_us() / 1_000
    }
}

/// The answer to one settlement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettleReply {
    /// The outcome is written. A retry of a call whose reply was lost also gets this answer.
    Done,
    /// The lease is no longer held: nothing changed.
    Stale,
    /// State that the run read has changed since, or the run's change no longer applies or exceeds
    /// the bucket's limits. None of the handler's jobs and state are written. The job is back in
    /// its position, and the attempt does not count; if an operator has cancelled it meanwhile, it
    /// is cancelled. A repeat gets the same answer.
    Conflict,
}
