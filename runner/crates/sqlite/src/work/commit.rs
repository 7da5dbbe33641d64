//! Commits the jobs and state that a handler wrote, together with its completion.

use hourhand_core::effects::{HandlerEffects, StateChange, StateEffects, whole_number};
use hourhand_store::{Settlement, StoreError};

use super::enqueue::{EnqueuedChildren, enqueue_children};
use crate::file::disk::check_free_space;
use crate::file::tx::Tx;
use crate::operate::edit::mark_stepped;
use crate::records::state::{StateBucketSize, StateBucketWriter, load_state_entry, state_version};

/// The state after a completion, or why it is in conflict.
enum HandlerStateWriteCheck {
    /// The new values, in the order of the changes, and the size of the bucket with them.
    Valid(Vec<Option<Vec<u8>>>, StateBucketWriter),
    Conflict(String),
}

/// The result of writing a handler's jobs and state.
pub(crate) enum EffectsCommitOutcome {
    /// The effects are written, except for the jobs whose ids are taken.
    Done(EnqueuedChildren),
    /// Nothing is written, because of this conflict.
    Conflict(String),
}

/// Writes the effects of a completion or a step.
pub(crate) fn commit_effects(
    tx: &Tx<'_>,
    settlement: &Settlement,
    effects: &HandlerEffects,
) -> Result<EffectsCommitOutcome, StoreError> {
    let checked_state = match &effects.state {
        None => None,
        Some(state) => match check_state_changes(tx, state)? {
            HandlerStateWriteCheck::Valid(values, writer) => Some((state, values, writer)),
            HandlerStateWriteCheck::Conflict(reason) => {
                return Ok(EffectsCommitOutcome::Conflict(reason));
            }
        },
    };

    let children = enqueue_children(tx, settlement, &effects.children)?;
    if settlement.is_step() {
        mark_stepped(tx, settlement.lease.record)?;
    }
    if let Some((state, values, writer)) = checked_state {
        write_state(tx, state, &values, writer)?;
    }
    Ok(EffectsCommitOutcome::Done(children))
}

/// Writes changes of state without a job. False after a conflict.
pub(crate) fn commit_state(tx: &Tx<'_>, state: &StateEffects) -> Result<bool, StoreError> {
    let HandlerStateWriteCheck::Valid(values, writer) = check_state_changes(tx, state)? else {
        return Ok(false);
    };

    let bytes: usize = values.iter().flatten().map(Vec::len).sum();
    check_free_space(tx, bytes as u64)?;
    write_state(tx, state, &values, writer)?;
    Ok(true)
}

fn write_state(
    tx: &Tx<'_>,
    state: &StateEffects,
    values: &[Option<Vec<u8>>],
    writer: StateBucketWriter,
) -> Result<(), StoreError> {
    if values.is_empty() {
        return Ok(());
    }

    let version = tx.next_sequence_number()?;
    for ((key, _), value) in state.changes.iter().zip(values) {
        writer.write_entry(tx, key, value.as_deref(), version)?;
    }
    writer.save_size(tx)
}

/// Computes the new values without writing them. It is a conflict if an entry has changed since it
/// was read, an addition is impossible, or the bucket would outgrow its limits.
fn check_state_changes(
    tx: &Tx<'_>,
    state: &StateEffects,
) -> Result<HandlerStateWriteCheck, StoreError> {
    let bucket = &state.bucket;
    for (key, version) in &state.reads {
        if state_version(tx, bucket, key)? != *version {
            let reason = format!("state had changed since it was read: {key} of bucket {bucket}");
            return Ok(HandlerStateWriteCheck::Conflict(reason));
        }
    }

    let mut values = Vec::with_capacity(state.changes.len());
    for (key, change) in &state.changes {
        values.push(match change {
            StateChange::Set(value) => Some(value.to_vec()),
            StateChange::Delete => None,
            StateChange::Add(increment) => {
                let found = load_state_entry(tx, bucket, key)?;
                let before = whole_number(found.as_ref().map(|found| &found.value[..]));
                let Some(sum) = before.and_then(|before| before.checked_add(*increment)) else {
                    let reason = format!(
                        "state had changed and cannot grow by {increment}: {key} of bucket {bucket}"
                    );
                    return Ok(HandlerStateWriteCheck::Conflict(reason));
                };
                Some(sum.to_string().into_bytes())
            }
        });
    }

    let mut writer = StateBucketWriter::load(tx, bucket)?;
    let size_before = writer.size;
    for ((key, _), value) in state.changes.iter().zip(&values) {
        writer.adjust_size(tx, key, value.as_deref())?;
    }

    let max_size = StateBucketSize {
        entries: state.entries_max,
        bytes: state.bytes_max,
    };
    if let Some(excess) = writer.limit_violation(size_before, max_size) {
        let reason = format!("state had changed and has no room for this: {excess}");
        return Ok(HandlerStateWriteCheck::Conflict(reason));
    }
    Ok(HandlerStateWriteCheck::Valid(values, writer))
}
