//! Commits the jobs and state that a handler wrote, together with its completion.

use hourhand_core::effects::{Effects, StateChange, StateEffects, whole_number};
use hourhand_core::names::Name;
use hourhand_store::{Enqueued, Settlement, StoreError};

use super::enqueue::enqueue_children;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::operate::edit::mark_stepped;
use crate::records::state::{Held, StateBucketSize, entry, state_version};

/// The state after a completion, or why it is in conflict.
enum Judged {
    /// The new values, in the order of the changes, and the size of the bucket with them.
    Values(Vec<Option<Vec<u8>>>, Held),
    Conflict(String),
}

/// The result of writing a handler's jobs and state.
pub(crate) enum Committed {
    /// The effects are written, except for the `skipped` jobs, whose ids are taken.
    Done { skipped: Vec<(Name, Enqueued)> },
    /// Nothing is written, because of this conflict.
    Conflict(String),
}

/// Writes the effects of a completion or a step.
pub(crate) fn commit(
    tx: &Tx<'_>,
    settlement: &Settlement,
    effects: &Effects,
) -> Result<Committed, StoreError> {
    let checked_state = match &effects.state {
        None => None,
        Some(state) => match judge(tx, state)? {
            Judged::Values(values, usage) => Some((state, values, usage)),
            Judged::Conflict(reason) => return Ok(Committed::Conflict(reason)),
        },
    };

    let skipped = enqueue_children(tx, settlement, &effects.children)?;
    if settlement.is_step() {
        mark_stepped(tx, settlement.lease.record)?;
    }
    if let Some((state, values, usage)) = checked_state {
        write(tx, state, &values, usage)?;
    }
    Ok(Committed::Done { skipped })
}

/// Writes changes of state without a job. False after a conflict.
pub(crate) fn commit_state(tx: &Tx<'_>, state: &StateEffects) -> Result<bool, StoreError> {
    let Judged::Values(values, usage) = judge(tx, state)? else {
        return Ok(false);
    };

    let bytes: usize = values.iter().flatten().map(Vec::len).sum();
    check_room(tx, bytes as u64)?;
    write(tx, state, &values, usage)?;
    Ok(true)
}

fn write(
    tx: &Tx<'_>,
    state: &StateEffects,
    values: &[Option<Vec<u8>>],
    usage: Held,
) -> Result<(), StoreError> {
    if values.is_empty() {
        return Ok(());
    }

    let version = tx.next_number()?;
    for ((key, _), value) in state.changes.iter().zip(values) {
        usage.write(tx, key, value.as_deref(), version)?;
    }
    usage.save(tx)
}

/// Computes the new values without writing them. It is a conflict if an entry has changed since it
/// was read, an addition is impossible, or the bucket would outgrow its limits.
fn judge(tx: &Tx<'_>, state: &StateEffects) -> Result<Judged, StoreError> {
    let bucket = &state.bucket;
    for (key, version) in &state.reads {
        if state_version(tx, bucket, key)? != *version {
            let reason = format!("state had changed since it was read: {key} of bucket {bucket}");
            return Ok(Judged::Conflict(reason));
        }
    }

    let mut values = Vec::with_capacity(state.changes.len());
    for (key, change) in &state.changes {
        values.push(match change {
            StateChange::Set(value) => Some(value.to_vec()),
            StateChange::Delete => None,
            StateChange::Add(increment) => {
                let found = entry(tx, bucket, key)?;
                let before = whole_number(found.as_ref().map(|found| &found.value[..]));
                let Some(sum) = before.and_then(|before| before.checked_add(*increment)) else {
                    let reason = format!(
                        "state had changed and cannot grow by {increment}: {key} of bucket {bucket}"
                    );
                    return Ok(Judged::Conflict(reason));
                };
                Some(sum.to_string().into_bytes())
            }
        });
    }

    let mut usage = Held::load(tx, bucket)?;
    let size_before = usage.size;
    for ((key, _), value) in state.changes.iter().zip(&values) {
        usage.count(tx, key, value.as_deref())?;
    }

    let max_size = StateBucketSize {
        entries: state.entries_max,
        bytes: state.bytes_max,
    };
    if let Some(excess) = usage.outgrown(size_before, max_size) {
        let reason = format!("state had changed and has no room for this: {excess}");
        return Ok(Judged::Conflict(reason));
    }
    Ok(Judged::Values(values, usage))
}
