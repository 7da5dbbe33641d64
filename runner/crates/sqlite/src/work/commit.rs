//! Commits the jobs and state that a handler wrote, together with its completion.

use hourhand_core::effects::{Effects, StateChange, StateEffects, whole_number};
use hourhand_core::names::Name;
use hourhand_store::{Enqueued, Settlement, StoreError};

use super::enqueue::enqueue_children;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::operate::edit::mark_stepped;
use crate::records::state::{Held, entry};

/// The state after a completion, or why it is in conflict.
enum Judged {
    /// The new values, in the order of the changes, and the size of the bucket with them.
    Values(Vec<Option<Vec<u8>>>, Held),
    Conflict(String),
}

/// What became of the effects.
pub(crate) enum Committed {
    /// The effects are written, except for the `skipped` jobs, whose ids are taken.
    Done { skipped: Vec<(Name, Enqueued)> },
    /// Nothing is written, because of this conflict.
    Conflict(String),
}

/// Writes the effects of a completion or a step.
pub(crate) fn commit(
    tx: &Tx<'_>,
    of: &Settlement,
    effects: &Effects,
) -> Result<Committed, StoreError> {
    let judged = match &effects.state {
        None => None,
        Some(state) => match judge(tx, state)? {
            Judged::Values(values, held) => Some((state, values, held)),
            Judged::Conflict(why) => return Ok(Committed::Conflict(why)),
        },
    };
    let skipped = enqueue_children(tx, of, &effects.children)?;
    if of.is_step() {
        mark_stepped(tx, of.lease.record)?;
    }
    if let Some((state, values, held)) = judged {
        write(tx, state, &values, held)?;
    }
    Ok(Committed::Done { skipped })
}

/// Writes changes of state without a job. False after a conflict.
pub(crate) fn commit_state(tx: &Tx<'_>, state: &StateEffects) -> Result<bool, StoreError> {
    let Judged::Values(values, held) = judge(tx, state)? else {
        return Ok(false);
    };

    let bytes: usize = values.iter().flatten().map(Vec::len).sum();
    check_room(tx, bytes as u64)?;
    write(tx, state, &values, held)?;
    Ok(true)
}

fn write(
    tx: &Tx<'_>,
    state: &StateEffects,
    values: &[Option<Vec<u8>>],
    held: Held,
) -> Result<(), StoreError> {
    if values.is_empty() {
        return Ok(());
    }

    let version = tx.next_number()?;
    for ((key, _), value) in state.changes.iter().zip(values) {
        held.write(tx, key, value.as_deref(), version)?;
    }
    held.save(tx)
}

fn judge(tx: &Tx<'_>, state: &StateEffects) -> Result<Judged, StoreError> {
    let bucket = &state.bucket;
    for (key, version) in &state.reads {
        if entry(tx, bucket, key)?.map_or(0, |found| found.version) != *version {
            let why = format!("state had changed since it was read: {key} of bucket {bucket}");
            return Ok(Judged::Conflict(why));
        }
    }
    let mut values = Vec::with_capacity(state.changes.len());
    for (key, change) in &state.changes {
        values.push(match change {
            StateChange::Set(value) => Some(value.to_vec()),
            StateChange::Delete => None,
            StateChange::Add(by) => {
                let found = entry(tx, bucket, key)?;
                let before = whole_number(found.as_ref().map(|found| &found.value[..]));
                let Some(sum) = before.and_then(|before| before.checked_add(*by)) else {
                    let why = format!(
                        "state had changed and cannot grow by {by}: {key} of bucket {bucket}"
                    );
                    return Ok(Judged::Conflict(why));
                };
                Some(sum.to_string().into_bytes())
            }
        });
    }
    let mut held = Held::load(tx, bucket)?;
    let before = (held.entries, held.bytes);
    for ((key, _), value) in state.changes.iter().zip(&values) {
        held.count(tx, key, value.as_deref())?;
    }
    Ok(
        match held.outgrown(before, (state.entries_max, state.bytes_max)) {
            Some(why) => {
                Judged::Conflict(format!("state had changed and has no room for this: {why}"))
            }
            None => Judged::Values(values, held),
        },
    )
}
