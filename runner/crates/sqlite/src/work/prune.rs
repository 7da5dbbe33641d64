//! Pruning: removes expired jobs and ids, and returns free pages to the disk. With many lanes, each call visits only some.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{PruneJobs, PruneProgress, StoreError};

use super::subscriber::trim_signals;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::Tx;
use crate::records::journals::delete_old_journals;
use crate::tables::finish::{
    FinishedJobRemover, LaneIdRange, evict_remembered_ids, forget_id, jobs_past_retention,
    remembered_ids_expiring_by,
};
use crate::tables::lane_heads::earlier_of;

/// Most jobs, and most ids, that one call removes.
const REMOVALS_MAX: u64 = 500;
/// Lanes that one call looks at.
const LANES_PER_CALL: u64 = 500;
/// Pages that one call returns to the disk.
const VACUUM_PAGES_MAX: u32 = 500;
/// Free pages that the file keeps for later use.
const FREE_PAGES_KEPT: u64 = 2_000;
/// Each call evicts remembered ids as if it had added this many more, so that an excess shrinks in
/// an idle store too.
const EXTRA_ID_EVICTIONS: u64 = 100;

/// The progress of the current pass over all lanes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PrunePassProgress {
    /// The last lane that was looked at.
    last_lane: i64,
    /// The earliest expiry found so far in this pass, in milliseconds since 1970.
    next_expiry_ms: Option<u64>,
}

impl Default for PrunePassProgress {
    fn default() -> Self {
        // Lanes for jobs with keys have numbers below 0.
        Self {
            last_lane: i64::MIN,
            next_expiry_ms: None,
        }
    }
}

#[async_trait]
impl PruneJobs for SqliteStore {
    async fn prune(&self) -> Result<PruneProgress, StoreError> {
        let pass = *self.prune_pass.lock();
        let (pruned, pass) = self
            .database
            .write(NeedsFsync::No, move |tx| prune(tx, pass))
            .await?;
        *self.prune_pass.lock() = pass;
        Ok(pruned)
    }
}

/// The dead letters that limits have ever removed, by queue.
fn dropped_dead_letters(tx: &Tx<'_>, lanes: LaneIdRange) -> Result<Vec<(Name, u64)>, StoreError> {
    let rows = tx.rows(
        "SELECT name, dropped FROM lanes CROSS JOIN queues USING (queue) WHERE lane > ?1 AND lane <= ?2 AND ns = ?3",
        (lanes.after, lanes.last, tx.ns),
        |row| Ok((row.get::<_, String>(0)?, row.get(1)?)),
    )?;
    Ok(rows
        .into_iter()
        .filter_map(|(name, dropped)| Some((Name::new(&name).ok()?, dropped)))
        .collect())
}

/// Removes expired jobs and ids, and returns free pages to the disk, up to a bound. Also returns
/// where the pass continues.
fn prune(
    tx: &Tx<'_>,
    mut pass: PrunePassProgress,
) -> Result<(PruneProgress, PrunePassProgress), StoreError> {
    if tx.is_correcting_clock {
        let pruned = PruneProgress {
            more: true,
            again_ms: Some(0),
            ..PruneProgress::default()
        };
        return Ok((pruned, pass));
    }

    let last_lane = tx.row(
        "SELECT lane FROM lanes WHERE lane > ?1 ORDER BY lane LIMIT 1 OFFSET ?2",
        (pass.last_lane, LANES_PER_CALL - 1),
        |row| row.get::<_, i64>(0),
    )?;
    let lanes = LaneIdRange {
        after: pass.last_lane,
        last: last_lane.unwrap_or(i64::MAX),
    };
    let mut pruned = remove_expired(tx, lanes)?;
    let has_vacuumed = vacuum_if_needed(tx)?;

    if !pruned.more {
        pass.next_expiry_ms = earlier_of(pass.next_expiry_ms, earliest_expiry_ms(tx, lanes)?);
        pass.last_lane = lanes.last;
        pruned.round = last_lane.is_none();
        // Where jobs were removed, there are probably more.
        pruned.more = !pruned.round && pruned.jobs > 0;
    }

    let is_pass_complete = pruned.round;
    pruned.again_ms = if is_pass_complete && !has_vacuumed {
        pass.next_expiry_ms
            .map(|at_ms| at_ms.saturating_sub(tx.now_ms))
    } else {
        Some(0)
    };
    if is_pass_complete {
        pass = PrunePassProgress::default();
    }
    Ok((pruned, pass))
}

/// Removes expired jobs of these lanes, and old ids, signals and journals, each up to a bound.
fn remove_expired(tx: &Tx<'_>, lanes: LaneIdRange) -> Result<PruneProgress, StoreError> {
    let mut pruned = PruneProgress::default();

    let found = jobs_past_retention(tx, lanes, REMOVALS_MAX)?;
    pruned.jobs += found.jobs.len() as u64;
    let mut remover = FinishedJobRemover::default();
    remover.remove(tx, found.jobs)?;
    let newly_remembered = remover.write_counts(tx)?;

    for (queue, id) in remembered_ids_expiring_by(tx, tx.now_ms, REMOVALS_MAX)? {
        forget_id(tx, queue, &id)?;
        pruned.ids += 1;
    }
    evict_remembered_ids(
        tx,
        tx.id_retention.bytes,
        newly_remembered + EXTRA_ID_EVICTIONS,
    )?;

    trim_signals(tx)?;
    delete_old_journals(tx)?;

    pruned.dead_dropped = dropped_dead_letters(tx, lanes)?;
    let id_bytes = tx.number("SELECT id_bytes FROM namespaces WHERE ns = ?1", [tx.ns])?;
    pruned.more =
        found.may_have_more || pruned.ids >= REMOVALS_MAX || id_bytes > tx.id_retention.bytes;
    Ok(pruned)
}

/// Returns some free pages to the disk if the file has too many. Returns whether it did.
fn vacuum_if_needed(tx: &Tx<'_>) -> Result<bool, StoreError> {
    let free_pages = tx
        .connection()
        .pragma_query_value(None, "freelist_count", |row| row.get::<_, u64>(0))
        .map_err(|error| tx.convert_error(&error))?;
    if free_pages <= FREE_PAGES_KEPT {
        return Ok(false);
    }

    let sql = format!("PRAGMA incremental_vacuum({VACUUM_PAGES_MAX})");
    tx.rows(&sql, [], |_| Ok(()))?;
    Ok(true)
}

/// When the next finished job of some lanes expires, or the first remembered id.
fn earliest_expiry_ms(tx: &Tx<'_>, lanes: LaneIdRange) -> Result<Option<u64>, StoreError> {
    let job_expiry_ms = tx.row(
        "SELECT min((SELECT expire_ms FROM past WHERE past.lane = lanes.lane AND expire_ms > ?4 \
         ORDER BY expire_ms LIMIT 1)) FROM lanes CROSS JOIN queues USING (queue) WHERE lane > ?1 AND lane <= ?2 AND ns = ?3",
        (lanes.after, lanes.last, tx.ns, tx.now_ms),
        |row| row.get::<_, Option<u64>>(0),
    )?;
    let id_expiry_ms = tx.row(
        "SELECT forget_ms FROM ids WHERE ns = ?1 AND record IS NULL ORDER BY forget_ms LIMIT 1",
        [tx.ns],
        |row| row.get::<_, Option<u64>>(0),
    )?;

    Ok(earlier_of(job_expiry_ms.flatten(), id_expiry_ms.flatten()))
}
