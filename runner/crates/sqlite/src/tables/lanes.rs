//! The lanes of a namespace: all, and those with waiting jobs.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_store::{LISTED_MAX, Lane, StoreError};

use crate::file::tx::Tx;

/// The lanes in which jobs may wait: all of them, unless there are many.
pub(crate) fn listed_lanes(tx: &Tx<'_>) -> Result<Vec<Lane>, StoreError> {
    let lanes = if has_many_lanes(tx)? {
        load_lanes(tx, &waiting_lanes(tx)?)?
    } else {
        all_lanes(tx)?
    };

    let served: BTreeSet<Lane> = lanes
        .iter()
        .filter_map(LaneRow::to_lane)
        .map(Lane::served)
        .collect();
    Ok(served.into_iter().collect())
}

/// A lane as it is stored. Its names are not validated.
pub(crate) struct LaneRow {
    pub(crate) row_id: i64,
    queue: String,
    kind: String,
}

impl LaneRow {
    /// `None` if a name is invalid.
    pub(crate) fn to_lane(&self) -> Option<Lane> {
        parse_lane(&self.queue, &self.kind)
    }
}

/// The lane with these names; `None` if one is invalid, as after a manual edit.
pub(crate) fn parse_lane(queue: &str, kind: &str) -> Option<Lane> {
    Some(Lane {
        queue: Name::new(queue).ok()?,
        kind: Name::new(kind).ok()?,
    })
}

pub(crate) fn read_lane(row: &rusqlite::Row<'_>) -> rusqlite::Result<LaneRow> {
    Ok(LaneRow {
        row_id: row.get(0)?,
        queue: row.get(1)?,
        kind: row.get(2)?,
    })
}

pub(crate) fn all_lanes(tx: &Tx<'_>) -> Result<Vec<LaneRow>, StoreError> {
    tx.rows(
        "SELECT lane, name, kind FROM queues JOIN lanes USING (queue) WHERE ns = ?1 ORDER BY name, kind",
        [tx.ns],
        read_lane,
    )
}

/// Whether there are too many lanes to list idle ones.
pub(crate) fn has_many_lanes(tx: &Tx<'_>) -> Result<bool, StoreError> {
    tx.exists(
        "SELECT 1 FROM queues JOIN lanes USING (queue) WHERE ns = ?1 LIMIT 1 OFFSET ?2",
        (tx.ns, LISTED_MAX),
    )
}

/// The lanes with waiting jobs in all namespaces. This reads one row for each lane, and none for its jobs.
fn waiting_lanes(tx: &Tx<'_>) -> Result<BTreeSet<i64>, StoreError> {
    let next_lane = "SELECT lane FROM waiting WHERE lane > ?1 ORDER BY lane LIMIT 1";

    let mut lanes = BTreeSet::new();
    let mut after = i64::MIN;
    while let Some(lane) = tx.row(next_lane, [after], |row| row.get(0))? {
        lanes.insert(lane);
        after = lane;
    }
    Ok(lanes)
}

/// The lanes with waiting, running or dead jobs, and those of paused queues.
pub(crate) fn busy_lanes(tx: &Tx<'_>) -> Result<BTreeSet<i64>, StoreError> {
    let mut lanes = waiting_lanes(tx)?;
    for sql in [
        "SELECT DISTINCT lane FROM leases",
        "SELECT lane FROM kept_by_lane WHERE state = 'd' AND jobs > 0",
        "SELECT lane FROM queues JOIN lanes USING (queue) WHERE paused = 1",
    ] {
        lanes.extend(tx.rows(sql, [], |row| row.get::<_, i64>(0))?);
    }
    Ok(lanes)
}

/// Looks up the names of these lanes, sorted by queue and kind. Omits lanes of other namespaces.
pub(crate) fn load_lanes(tx: &Tx<'_>, lanes: &BTreeSet<i64>) -> Result<Vec<LaneRow>, StoreError> {
    let mut rows = Vec::with_capacity(lanes.len());
    for lane in lanes {
        rows.extend(tx.row(
            "SELECT lane, name, kind FROM lanes JOIN queues USING (queue) WHERE lane = ?1 AND ns = ?2",
            (lane, tx.ns),
            read_lane,
        )?);
    }

    rows.sort_unstable_by(|a, b| (&a.queue, &a.kind).cmp(&(&b.queue, &b.kind)));
    Ok(rows)
}
