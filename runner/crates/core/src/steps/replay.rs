//! Matches the steps that a handler asks for with the stored ones, and decides whether a new step
//! may run.
//!
//! The n-th use of a name gets the n-th stored step of that name. While stored steps lie ahead, the
//! handler is in the run's past. A step that changed code adds there may run once.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::{CodeChangeMarker, Step, StepKind};

/// Replays the stored steps of a run during one attempt.
#[derive(Debug)]
pub struct StepReplay {
    stored: Arc<[Step]>,
    /// The indexes of the stored steps that the handler has not asked for, in ascending order.
    unmatched: VecDeque<usize>,
    /// The index after the step that the handler has asked for last. Added steps are stored out of
    /// order, and don't move it.
    cursor: usize,
    markers: BTreeMap<String, CodeChangeMarkerReplayState>,
    /// Whether a marker has been false since the cursor last moved.
    is_after_false_marker: bool,
    /// The uses of markers that are true, and that no stored step has yet.
    new_markers: Vec<CodeChangeMarker>,
}

#[derive(Debug, Default)]
struct CodeChangeMarkerReplayState {
    /// How often the handler has asked for it.
    uses: u32,
    last_answer: bool,
    /// The indexes of the stored steps that the handler has passed over while the marker was false.
    /// They ran before their author added the marker, and must not stand in for the steps of a
    /// later turn.
    skipped: BTreeSet<usize>,
}

/// The handler's code doesn't match the run's stored steps, so that continuing would be unsafe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind}, and the code has not reached the stored {ahead} (number {number}). {advice}")]
pub struct StepMismatchError {
    pub kind: StepMismatchKind,
    /// The title of the stored step.
    ahead: String,
    /// Its number, from 1.
    number: usize,
    advice: StepMismatchAdvice,
}

/// How the handler's author lets the run continue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum StepMismatchAdvice {
    #[error(
        "Roll back the change, or put it under the marker `changed` with the old steps in the other branch. Then retry the \
         run. If the code is the same, read the clock and random numbers in a step"
    )]
    AddMarker,
    #[error(
        "The run has passed the marker \"{0}\" on another version. Let all runners serve that version, and then retry the run"
    )]
    ServeVersionWithMarker(String),
    #[error(
        "The marker before it is false for this run. Roll back the change, or keep only the old steps in that branch. Then \
         retry the run"
    )]
    KeepOldBranch,
}

/// What the handler would do in the run's past.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StepMismatchKind {
    #[error("it could repeat finished work: the run has used this name already")]
    RepeatedName,
    #[error("it would run for each past turn of a loop: another step was added in an earlier turn")]
    SecondTurn,
    #[error(
        "it could repeat finished work: it is in or beside a marker whose other branch the run has taken"
    )]
    OtherBranch,
    #[error("it would decide about finished work: the wait is new")]
    WaitBeforeWork,
    #[error("the next run could repeat finished work: this run hands over")]
    HandOver,
}

impl StepReplay {
    pub fn new(stored: Arc<[Step]>) -> Self {
        let unmatched = (0..stored.len())
            .filter(|index| !stored[*index].is_superseded())
            .collect();

        Self {
            stored,
            unmatched,
            cursor: 0,
            markers: BTreeMap::new(),
            is_after_false_marker: false,
            new_markers: Vec::new(),
        }
    }

    /// The index of the next stored step with the kind and name of this one. `None` if the step is
    /// new.
    pub fn match_stored_step(&mut self, step: &Step) -> Option<usize> {
        let has_same_name = |index: &usize| self.stored[*index].has_same_kind_and_name(step);
        let by_name = self.unmatched.iter().copied().find(has_same_name);

        let index = self.wait_with_changed_names(step, by_name).or(by_name)?;
        self.mark_matched(index);

        if self.stored[index].added_before.is_none() {
            self.move_cursor_past(index);
        }
        Some(index)
    }

    /// Checks that a new step may run, and records its position and the new markers in it.
    ///
    /// # Errors
    /// When the step must not run.
    pub fn admit_new_step(&self, step: &mut Step) -> Result<(), StepMismatchError> {
        let next = self.steps_ahead().next();

        if let Some(next) = next {
            self.check_added_step(step, next)?;
        }
        if let Some(replaced) = self.replaced_by_earlier_use(step) {
            return Err(self.mismatch(StepMismatchKind::RepeatedName, replaced));
        }

        step.added_before = next;
        step.markers.clone_from(&self.new_markers);
        Ok(())
    }

    /// # Errors
    /// When the run must not hand over to a new run here.
    pub fn admit_hand_over(&self) -> Result<(), StepMismatchError> {
        match self.next_step_or_call() {
            Some(work) => Err(self.mismatch(StepMismatchKind::HandOver, work)),
            None => Ok(()),
        }
    }

    /// Answers the next use of a marker: false if the run has passed this place without the change.
    pub fn evaluate_marker(&mut self, name: &str) -> bool {
        let state = self.markers.entry(name.to_owned()).or_default();
        let this_use = state.uses;
        state.uses += 1;
        state.last_answer = false;

        let mut stored_markers = self.stored.iter().flat_map(|step| &step.markers);
        let was_true =
            stored_markers.any(|marker| marker.name == name && marker.uses.contains(&this_use));
        if !was_true {
            if self.steps_ahead().next().is_some() {
                self.is_after_false_marker = true;
                return false;
            }
            self.record_marker(name, this_use);
        }

        let state = self.markers.entry(name.to_owned()).or_default();
        state.last_answer = true;
        for index in std::mem::take(&mut state.skipped) {
            self.mark_matched(index);
        }
        true
    }

    /// How many different markers the handler has asked for.
    pub fn marker_count(&self) -> usize {
        self.markers.len()
    }

    /// How many stored steps have the kind and name of this one.
    pub fn count_uses(&self, step: &Step) -> usize {
        self.earlier_uses(step).count()
    }

    /// The next stored step, if it is this wait with more or fewer names.
    fn wait_with_changed_names(&self, wait: &Step, by_name: Option<usize>) -> Option<usize> {
        let next = self.steps_ahead().next()?;
        let stored = &self.stored[next];
        if wait.kind != StepKind::Wait || stored.kind != StepKind::Wait {
            return None;
        }

        // If one module has made both, they are two waits, and the code has removed the first.
        if by_name.is_some_and(|index| self.stored[index].handler == stored.handler) {
            return None;
        }

        let covers =
            |one: &Step, other: &Step| other.event_names().all(|name| one.is_wait_for(name));
        (covers(wait, stored) || covers(stored, wait)).then_some(next)
    }

    fn check_added_step(&self, step: &Step, next: usize) -> Result<(), StepMismatchError> {
        if self.count_uses(step) > 0 {
            return Err(self.mismatch(StepMismatchKind::RepeatedName, next));
        }

        let mut stored_markers = self.stored[next].markers.iter();
        let has_lost_marker = stored_markers.any(|marker| !self.markers.contains_key(&marker.name));
        if has_lost_marker || self.is_after_false_marker {
            return Err(self.mismatch(StepMismatchKind::OtherBranch, next));
        }

        // Names such as "fee 1" and "fee 2" differ, but the sleeps or waits after them show the
        // loop.
        let is_other_turn = |insertion_index| match (
            self.next_sleep_or_wait(insertion_index),
            self.next_sleep_or_wait(next),
        ) {
            (Some(one), Some(other)) => {
                one != other && self.stored[one].has_same_kind_and_name(&self.stored[other])
            }
            _ => false,
        };
        let mut insertion_indexes = self.stored.iter().filter_map(|step| step.added_before);
        if insertion_indexes.any(is_other_turn) {
            return Err(self.mismatch(StepMismatchKind::SecondTurn, next));
        }

        match self.next_step_or_call() {
            Some(work) if step.kind == StepKind::Wait => {
                Err(self.mismatch(StepMismatchKind::WaitBeforeWork, work))
            }
            _ => Ok(()),
        }
    }

    /// The stored step in whose place this name has run already, although the module was the same.
    /// A name with today's date does that, and would run twice today.
    fn replaced_by_earlier_use(&self, step: &Step) -> Option<usize> {
        self.earlier_uses(step).find_map(|earlier| {
            let insertion_index = earlier.added_before?;
            let is_replaced = self.unmatched.contains(&insertion_index);
            (is_replaced && self.stored[insertion_index].handler == earlier.handler)
                .then_some(insertion_index)
        })
    }

    fn mark_matched(&mut self, index: usize) {
        if let Ok(position) = self.unmatched.binary_search(&index) {
            self.unmatched.remove(position);
        }
    }

    fn move_cursor_past(&mut self, index: usize) {
        let passed = self.cursor..=index;
        let is_passed = |other: &usize| {
            let insertion_index = self.stored[*other].added_before.unwrap_or(*other);
            passed.contains(&insertion_index)
        };

        for marker in self
            .markers
            .values_mut()
            .filter(|marker| !marker.last_answer)
        {
            let skipped = self.unmatched.iter().copied().filter(is_passed);
            marker.skipped.extend(skipped);
        }
        self.is_after_false_marker = false;
        self.cursor = index + 1;
    }

    fn record_marker(&mut self, name: &str, this_use: u32) {
        let is_previous_use =
            |marker: &&mut CodeChangeMarker| marker.name == name && marker.uses.end == this_use;

        match self.new_markers.iter_mut().find(is_previous_use) {
            Some(marker) => marker.uses.end += 1,
            None => self.new_markers.push(CodeChangeMarker {
                name: name.to_owned(),
                uses: this_use..this_use + 1,
            }),
        }
    }

    /// The index of the first sleep or wait at or after `start`.
    fn next_sleep_or_wait(&self, start: usize) -> Option<usize> {
        (start..self.stored.len())
            .find(|index| matches!(self.stored[*index].kind, StepKind::Sleep | StepKind::Wait))
    }

    fn earlier_uses<'a>(&'a self, step: &'a Step) -> impl Iterator<Item = &'a Step> {
        self.stored
            .iter()
            .filter(|stored| stored.has_same_kind_and_name(step) && !stored.is_superseded())
    }

    /// The indexes of the stored steps that lie ahead. The code has removed or moved those before
    /// the cursor.
    fn steps_ahead(&self) -> impl Iterator<Item = usize> {
        self.unmatched
            .iter()
            .copied()
            .filter(|index| *index >= self.cursor && self.stored[*index].added_before.is_none())
    }

    fn next_step_or_call(&self) -> Option<usize> {
        self.steps_ahead()
            .find(|index| matches!(self.stored[*index].kind, StepKind::Step | StepKind::Call))
    }

    fn mismatch(&self, kind: StepMismatchKind, index: usize) -> StepMismatchError {
        StepMismatchError {
            kind,
            ahead: self.stored[index].to_string(),
            number: index + 1,
            advice: self.advice(),
        }
    }

    /// Advises a marker only if neither the stored steps nor the code have one at this place.
    fn advice(&self) -> StepMismatchAdvice {
        let reached_steps = match self.steps_ahead().next() {
            Some(next) => &self.stored[..=next],
            None => &self.stored[..],
        };
        let missing_marker = reached_steps
            .iter()
            .flat_map(|step| &step.markers)
            .find(|marker| !self.markers.contains_key(&marker.name));

        match missing_marker {
            Some(marker) => StepMismatchAdvice::ServeVersionWithMarker(marker.name.clone()),
            None if self.is_after_false_marker => StepMismatchAdvice::KeepOldBranch,
            None => StepMismatchAdvice::AddMarker,
        }
    }
}
