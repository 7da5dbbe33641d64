//! The parts of a batch's life that need the store's clock. The triggers in schema_11.sql have the others.

use hourhand_core::job::JobState;
use hourhand_store::{BatchState, StoreError};

use crate::file::tx::Tx;

/// How long a batch without open members and last jobs is kept, in milliseconds. lua/enqueue.lua has the same number.
const IDLE_BATCH_KEPT_MS: u64 = 12 * 3_600_000;
/// Whether a batch has had no open members and no last jobs since the time `?1`.
const IS_IDLE_SINCE: &str = "changed_ms BETWEEN 1 AND ?1 AND NOT has_last AND NOT EXISTS (SELECT 1 FROM members WHERE gate = batches.gate)";

/// The name of a batch's gate, which is its key in the tables.
pub(crate) fn batch_gate(tx: &Tx<'_>, batch: &str) -> String {
    format!("b{}/{batch}", tx.ns)
}

/// Adds a job to a batch. A batch that has long been idle is replaced by a new one.
pub(crate) fn add_member(tx: &Tx<'_>, record: u64, batch: &str) -> Result<(), StoreError> {
    tx.mark_gates_changed();
    let gate = batch_gate(tx, batch);

    let delete_idle = format!("DELETE FROM batches WHERE gate = ?2 AND {IS_IDLE_SINCE}");
    tx.exec(
        &delete_idle,
        (tx.now_ms.saturating_sub(IDLE_BATCH_KEPT_MS), &gate),
    )?;

    tx.exec(
        "INSERT OR REPLACE INTO members (record, gate) VALUES (?1, ?2)",
        (record, gate),
    )
    .map(drop)
}

/// Takes a job out of its batch without counting it. `rewrite` runs first, and may let it join the same batch again.
pub(crate) fn replace_membership(
    tx: &Tx<'_>,
    record: u64,
    rewrite: impl FnOnce() -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    // Under its negated number, the old membership keeps the batch open during the rewrite.
    let was_member = tx.exec(
        "UPDATE members SET record = -record WHERE record = ?1",
        [record],
    )? > 0;

    rewrite()?;

    if was_member {
        tx.mark_gates_changed();
        tx.exec("DELETE FROM members WHERE record = -?1", [record])?;
    }
    Ok(())
}

/// Makes a finished job that is being requeued an open member again, unless its batch has ended. A batch that is
/// given up stays so, and keeps its counts.
pub(crate) fn restore_member(tx: &Tx<'_>, record: u64, ended: JobState) -> Result<(), StoreError> {
    let member = super::holders::JobWithoutPayload::load(tx, record)?;
    let Some(batch) = member.as_ref().and_then(|member| member.job.batch()) else {
        return Ok(());
    };
    let gate = batch_gate(tx, batch);

    let uncount = format!(
        "UPDATE batches SET {ended} = {ended} - 1, changed_ms = 0 WHERE gate = ?1 AND state <> 'e' AND {ended} > 0 \
         RETURNING state"
    );
    let Some(state) = tx.row(&uncount, [&gate], |row| row.get::<_, String>(0))? else {
        return Ok(());
    };

    // The trigger `member_joins` would replace a batch that is given up by a new one.
    let set_state = "UPDATE batches SET state = ?2 WHERE gate = ?1";
    tx.exec(set_state, (&gate, "o"))?;
    add_member(tx, record, batch)?;
    tx.exec(set_state, (&gate, state)).map(drop)
}

/// Gives a batch the state and the counts that it has in another store. If it has ended there, its
/// jobs here begin a new batch.
pub(crate) fn import_batch(
    tx: &Tx<'_>,
    batch: &str,
    state: BatchState,
    [completed, dead, cancelled]: [u64; 3],
) -> Result<(), StoreError> {
    tx.mark_gates_changed();
    let gate = batch_gate(tx, batch);
    let state_letter = &state.as_str()[..1];
    tx.exec(
        "INSERT OR REPLACE INTO batches (gate, state, completed, dead, cancelled) VALUES (?1, ?2, ?3, ?4, ?5)",
        (&gate, state_letter, completed, dead, cancelled),
    )?;

    tx.exec(
        "INSERT INTO growing_batches SELECT gate FROM members WHERE gate = ?1 LIMIT 1",
        [&gate],
    )?;
    tx.exec("INSERT INTO changed_gates VALUES (?1)", [gate])
        .map(drop)
}

/// Deletes up to `limit` batches that have long been idle.
pub(super) fn delete_idle_batches(tx: &Tx<'_>, limit: u64) -> Result<(), StoreError> {
    let delete_idle = format!(
        "DELETE FROM batches WHERE gate IN (SELECT gate FROM batches WHERE {IS_IDLE_SINCE} LIMIT ?2)"
    );
    tx.exec(
        &delete_idle,
        (tx.now_ms.saturating_sub(IDLE_BATCH_KEPT_MS), limit),
    )?;
    tx.stamp_changed_batches()
}
