//! The lanes of a namespace: all, and those with waiting jobs.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_store::{LISTED_MAX, Lane, StoreError};

use crate::file::tx::Tx;

/// The lanes in which jobs may wait: all of them, unless there are many.
pub(crate) fn listed_lanes(tx: &Tx<'_>) -> Result<Vec<Lane>, StoreError> {
    let lanes = if has_many_lanes(tx)? {
        named(tx, &waiting_lanes(tx)?)?
    } else {
        all_lanes(tx)?
    };
    let lane = |(_, queue, kind): NamedLane| {
        Some(Lane {
            queue: Name::new(&queue).ok()?,
            kind: Name::new(&kind).ok()?,
        })
    };
    let served: BTreeSet<Lane> = lanes
        .into_iter()
        .filter_map(lane)
        .map(Lane::served)
        .collect();
    Ok(served.into_iter().collect())
}

/// A lane's row id, queue and kind.
pub(crate) type NamedLane = (i64, String, String);

pub(crate) fn read_lane(row: &rusqlite::Row<'_>) -> rusqlite::Result<NamedLane> {
    Ok((row.get(0)?, row.get(1)?, row.get(2)?))
}

pub(crate) fn all_lanes(tx: &Tx<'_>) -> Result<Vec<NamedLane>, StoreError> {
    tx.rows(
        "SELECT lane, name, kind FROM queues JOIN lanes USING (queue) WHERE ns = ?1 ORDER BY name, kind",
        [tx.ns],
        read_lane,
    )
}

/// Whether there are too many lanes to list idle ones.
pub(crate) fn has_many_lanes(tx: &Tx<'_>) -> Result<bool, StoreError> {
    let one_more = tx.row(
        "SELECT 1 FROM queues JOIN lanes USING (queue) WHERE ns = ?1 LIMIT 1 OFFSET ?2",
        (tx.ns, LISTED_MAX),
        |_| Ok(()),
    )?;
    Ok(one_more.is_some())
}

/// The lanes with waiting jobs in all namespaces. This reads one row for each lane, and none for its jobs.
fn waiting_lanes(tx: &Tx<'_>) -> Result<BTreeSet<i64>, StoreError> {
    let (mut lanes, mut after) = (BTreeSet::new(), i64::MIN);
    while let Some(lane) = tx.row(
        "SELECT lane FROM waiting WHERE lane > ?1 ORDER BY lane LIMIT 1",
        [after],
        |row| row.get(0),
    )? {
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
pub(crate) fn named(tx: &Tx<'_>, lanes: &BTreeSet<i64>) -> Result<Vec<NamedLane>, StoreError> {
    let mut named = Vec::with_capacity(lanes.len());
    for lane in lanes {
        named.extend(tx.row(
            "SELECT lane, name, kind FROM lanes JOIN queues USING (queue) WHERE lane = ?1 AND ns = ?2",
            (lane, tx.ns),
            read_lane,
        )?);
    }
    named.sort_unstable_by(|a, b| (&a.1, &a.2).cmp(&(&b.1, &b.2)));
    Ok(named)
}
