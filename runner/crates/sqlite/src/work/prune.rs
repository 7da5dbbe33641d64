//! Pruning: applies retention to stored jobs, removes expired jobs and ids, and returns free pages to the disk. With many
//! lanes, each call visits only some.

use async_trait::async_trait;
use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use hourhand_store::history::{finished_state, letter_of};
use hourhand_store::{Lane, PruneJobs, PruneProgress, Retention, RetentionInForce, StoreError};

use super::subscriber::trim_signals;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{LaneAndQueueIds, Tx};
use crate::records::journals::delete_old_journals;
use crate::tables::finish::{
    LaneIdRange, evict_remembered_ids, forget_id, jobs_over_limits, jobs_past_retention,
    remembered_ids_expiring_by, remove_by_retention, set_dates,
};
use crate::tables::lane_heads::earlier_of;

/// Most jobs, and most ids, that one call removes.
const REMOVALS_MAX: u64 = 500;
/// Most jobs whose dates one call checks.
const DATES_MAX: u64 = 2_000;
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
    async fn prune(&self, in_force: &RetentionInForce) -> Result<PruneProgress, StoreError> {
        let in_force = in_force.clone();
        let pass = *self.prune_pass.lock();
        let (pruned, pass) = self
            .database
            .write(NeedsFsync::No, move |tx| prune(tx, pass, &in_force))
            .await?;
        *self.prune_pass.lock() = pass;
        Ok(pruned)
    }
}

/// The dead letters that retention has ever removed, by queue.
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
    in_force: &RetentionInForce,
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
    let mut pruned = remove_expired(tx, lanes, in_force)?;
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

/// The finished jobs of one lane and state, with the limits that are in force for them.
struct LimitedJobs {
    lane: LaneAndQueueIds,
    state: JobState,
    retention: Retention,
}

fn limited_jobs(
    tx: &Tx<'_>,
    lanes: LaneIdRange,
    in_force: &RetentionInForce,
) -> Result<Vec<LimitedJobs>, StoreError> {
    let read = |row: &rusqlite::Row<'_>| {
        let lane = LaneAndQueueIds {
            lane: row.get(0)?,
            queue: row.get(1)?,
        };
        let (queue, kind, letter): (String, String, String) =
            (row.get(2)?, row.get(3)?, row.get(4)?);
        Ok((lane, queue, kind, letter))
    };
    let rows = tx.rows(
        "SELECT lane, queue, name, kind, state FROM lanes CROSS JOIN queues USING (queue) CROSS JOIN kept_by_lane USING (lane) \
         WHERE lane > ?1 AND lane <= ?2 AND ns = ?3 AND kept_by_lane.jobs > 0",
        (lanes.after, lanes.last, tx.ns),
        read,
    )?;

    let limited = rows.into_iter().filter_map(|(lane, queue, kind, letter)| {
        let limits = in_force.of(&Lane {
            queue: Name::new(&queue).ok()?,
            kind: Name::new(&kind).ok()?,
        })?;
        let state = finished_state(&letter)?;
        let retention = match state {
            JobState::Dead => limits.dead,
            _ => limits.finished,
        };
        Some(LimitedJobs {
            lane,
            state,
            retention,
        })
    });
    Ok(limited.collect())
}

/// Gives the next jobs the dates that are in force. Returns whether all have them now.
fn set_all_dates(tx: &Tx<'_>, limited: &[LimitedJobs]) -> Result<bool, StoreError> {
    let mut left = DATES_MAX;
    for jobs in limited {
        left -= set_dates(tx, jobs.lane.lane, jobs.state, jobs.retention.age_ms, left)?;
        if left == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes the jobs of these lanes that retention no longer keeps, and old ids, signals and journals, each up to a bound.
fn remove_expired(
    tx: &Tx<'_>,
    lanes: LaneIdRange,
    in_force: &RetentionInForce,
) -> Result<PruneProgress, StoreError> {
    let mut pruned = PruneProgress {
        dead_dropped: dropped_dead_letters(tx, lanes)?,
        ..PruneProgress::default()
    };
    let limited = limited_jobs(tx, lanes, in_force)?;
    let mut newly_remembered = 0;

    // No job goes by its stored date until all have the dates that are in force.
    let mut has_more_jobs = !set_all_dates(tx, &limited)?;
    if !has_more_jobs {
        let found = jobs_past_retention(tx, lanes, REMOVALS_MAX)?;
        has_more_jobs = found.may_have_more;
        pruned.jobs += found.jobs.len() as u64;
        newly_remembered += remove_by_retention(tx, found.jobs)?;
    }

    for jobs in limited {
        if pruned.jobs >= REMOVALS_MAX {
            break;
        }
        let letter = letter_of(jobs.state);
        let evicted = jobs_over_limits(tx, jobs.lane, letter, jobs.retention, REMOVALS_MAX / 2)?;
        pruned.jobs += evicted.len() as u64;
        newly_remembered += remove_by_retention(tx, evicted)?;
    }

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

    let id_bytes = tx.number("SELECT id_bytes FROM namespaces WHERE ns = ?1", [tx.ns])?;
    pruned.more = has_more_jobs
        || pruned.jobs >= REMOVALS_MAX
        || pruned.ids >= REMOVALS_MAX
        || id_bytes > tx.id_retention.bytes;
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
