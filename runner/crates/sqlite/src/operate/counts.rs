//! Counting jobs.

use std::collections::{BTreeMap, HashMap};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::operate::counts::{NEW_DEAD_MS, OVERDUE_MS};
use hourhand_store::{
    Backlog, Backlogs, CountJobs, Counted, Counts, Lane, LaneCounts, Pile, QueueCounts, StoreError,
    WaitingJobs,
};
use rusqlite::ToSql;

use crate::SqliteStore;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::tables::lanes::{all_lanes, busy_lanes, has_many_lanes, named, read_lane};

#[async_trait]
impl CountJobs for SqliteStore {
    async fn counts_by_lane(&self, which: Counted<'_>) -> Result<(Counts, Backlogs), StoreError> {
        let lanes = self.count_lanes(which).await?;
        Ok((lanes.counts, lanes.backlogs))
    }

    async fn count_lanes(&self, which: Counted<'_>) -> Result<LaneCounts, StoreError> {
        let (all, wanted) = match which {
            Counted::All => (true, Wanted::All),
            Counted::Busy => (true, Wanted::Busy),
            Counted::One(queue) => (true, Wanted::One(queue.clone())),
            Counted::None => (false, Wanted::All),
        };
        self.database
            .read(move |tx| count(tx, all.then_some(&wanted)))
            .await
    }

    async fn takes_jobs(&self) -> Result<(), StoreError> {
        self.database.read(|tx| check_room(tx, 0)).await
    }
}

/// The queues to count.
enum Wanted {
    All,
    Busy,
    One(Name),
}

/// Counts the wanted queues. With `None`, returns only the namespace-wide counts.
fn count(tx: &Tx<'_>, wanted: Option<&Wanted>) -> Result<LaneCounts, StoreError> {
    let aside = |what: &str| {
        tx.number(
            "SELECT count(*) FROM aside WHERE ns = ?1 AND what = ?2",
            (tx.ns, what),
        )
    };
    let mut counts = Counts {
        queues: Vec::new(),
        now_ms: tx.now_ms,
        stale_total: tx.number("SELECT stale FROM namespaces WHERE ns = ?1", [tx.ns])?,
        orphans: aside("orphan")?,
        quarantined: aside("dirt")?,
        left_out: false,
    };
    let mut backlogs = Backlogs::default();
    let mut waiting = WaitingJobs::default();
    let Some(wanted) = wanted else {
        counts.left_out = true;
        return Ok(LaneCounts {
            counts,
            backlogs,
            waiting,
        });
    };
    let (lanes, one) = match wanted {
        Wanted::Busy if has_many_lanes(tx)? => {
            counts.left_out = true;
            (named(tx, &busy_lanes(tx)?)?, None)
        }
        Wanted::All | Wanted::Busy => (all_lanes(tx)?, None),
        Wanted::One(queue) => {
            let of_queue = "SELECT lane, name, kind FROM queues JOIN lanes USING (queue) WHERE ns = ?1 AND name = ?2 ORDER BY kind";
            (
                tx.rows(of_queue, (tx.ns, queue.as_str()), read_lane)?,
                Some(queue),
            )
        }
    };
    let leases = leases(tx)?;
    let mut queues = queues(tx, one)?;
    for (lane, queue, kind) in lanes {
        let (Ok(queue), Ok(kind)) = (Name::new(&queue), Name::new(&kind)) else {
            continue;
        };
        let Some(counts) = queues.get_mut(&queue) else {
            continue;
        };
        counts.add_kind(&kind);
        let jobs = tx.number("SELECT max(jobs, 0) FROM lanes WHERE lane = ?1", [lane])?;
        let (overdue, blocked) = count_lane(tx, lane, jobs, counts)?;
        let new_dead = count_finished(tx, lane, counts)?;
        let named = Lane { queue, kind };
        waiting.add(&named, jobs);
        backlogs.add(
            &named,
            Backlog {
                overdue,
                blocked,
                new_dead,
            },
        );
        let (held, running) = leases.get(&lane).copied().unwrap_or_default();
        counts.scheduled += held;
        counts.running += running;
    }
    counts.queues = queues
        .into_values()
        .filter(|q| q.paused || !q.kinds.is_empty())
        .collect();
    Ok(LaneCounts {
        counts,
        backlogs,
        waiting,
    })
}

/// The totals of all queues, or of one.
fn queues(tx: &Tx<'_>, one: Option<&Name>) -> Result<BTreeMap<Name, QueueCounts>, StoreError> {
    let which = if one.is_some() {
        "name = ?2"
    } else {
        "?2 IS NULL"
    };
    let rows = tx.rows(
        &format!(
            "SELECT name, paused, enqueued, completed, failed, dropped FROM queues WHERE ns = ?1 AND {which}"
        ),
        (tx.ns, one.map(Name::as_str)),
        |row| {
            let Ok(queue) = Name::new(&row.get::<_, String>(0)?) else { return Ok(None) };
            let counts = QueueCounts {
                paused: row.get(1)?,
                enqueued_total: row.get(2)?,
                completed_total: row.get(3)?,
                failed_total: row.get(4)?,
                dead_dropped_total: row.get(5)?,
                ..QueueCounts::none(queue.clone())
            };
            Ok(Some((queue, counts)))
        },
    )?;
    Ok(rows.into_iter().flatten().collect())
}

/// Adds the waiting jobs of a lane. Returns its overdue and its blocked ones.
fn count_lane(
    tx: &Tx<'_>,
    lane: i64,
    waiting: u64,
    counts: &mut QueueCounts,
) -> Result<(Pile, Pile), StoreError> {
    let (mut due, mut late, mut blocked) = (0, Pile::default(), Pile::default());
    // A job with a key is ready only if it is in `openings`. The other due jobs of such a lane are blocked.
    let (table, time) = if lane < 0 {
        ("openings", "at_ms")
    } else {
        ("waiting", "due_ms")
    };
    for part in 1..=4 {
        // Only jobs that are due are counted one by one.
        let (ready, overdue) = tx
            .row(
                &format!(
                    "SELECT count(*), ifnull(sum({time} <= ?4), 0) FROM {table} WHERE lane = ?1 AND part = ?2 AND {time} <= ?3"
                ),
                (lane, part, tx.now_ms, tx.now_ms.saturating_sub(OVERDUE_MS)),
                |row| Ok((row.get::<_, u64>(0)?, row.get::<_, u64>(1)?)),
            )?
            .unwrap_or_default();
        due += ready;
        let oldest_in = |table, time| {
            due_since(
                tx,
                time,
                &format!("FROM {table} WHERE lane = ?1 AND part = ?2"),
                (lane, part),
            )
        };
        let oldest = oldest_in(table, time)?;
        if lane < 0 {
            blocked.add(Pile {
                jobs: 0,
                since_ms: oldest_in("waiting", "due_ms")?,
            });
        }
        counts.oldest_due_ms = [counts.oldest_due_ms, oldest].into_iter().flatten().min();
        late.add(Pile::new(overdue, oldest));
    }
    if late.since_ms.is_some_and(|ms| ms + OVERDUE_MS > tx.now_ms) {
        late = Pile::default();
    }
    counts.overdue += late.jobs;
    counts.ready += due;
    if lane < 0 {
        let all = tx.number(
            "SELECT count(*) FROM waiting WHERE lane = ?1 AND due_ms <= ?2",
            (lane, tx.now_ms),
        )?;
        blocked = Pile::new(all.saturating_sub(due), blocked.since_ms);
        counts.blocked += blocked.jobs;
        due += blocked.jobs;
    }
    counts.scheduled += waiting.saturating_sub(due);
    Ok((late, blocked))
}

/// The earliest `time` of some waiting jobs, where none counts as due before its enqueue. `from` selects them with two
/// parameters. Of many jobs that were enqueued with a past time, it reads the 1,000 that were stored first.
pub(super) fn due_since(
    tx: &Tx<'_>,
    time: &str,
    from: &str,
    of: (impl ToSql, u64),
) -> Result<Option<u64>, StoreError> {
    // A job is enqueued in the future if the clock was set back since.
    let earliest = |which: &str| {
        let query = format!(
            "SELECT min(ms), min(max(ms, iif(enqueued_ms <= ?3, enqueued_ms, ms))) \
             FROM (SELECT {time} AS ms, record {from} {which}) LEFT JOIN jobs USING (record)"
        );
        let times =
            |row: &rusqlite::Row<'_>| Ok((row.get::<_, u64>(0).ok(), row.get::<_, u64>(1).ok()));
        tx.row(&query, (&of.0, of.1, tx.now_ms), times)
            .map(Option::unwrap_or_default)
    };
    match earliest("ORDER BY ms LIMIT 1")? {
        // This goes through entries that are due, as their count does.
        (Some(due_ms), Some(since_ms)) if due_ms < since_ms => Ok(earliest(&format!(
            "AND ms < {since_ms} ORDER BY record LIMIT 1000"
        ))?
        .1
        .min(Some(since_ms))),
        (_, since_ms) => Ok(since_ms),
    }
}

/// Adds the kept finished jobs of a lane. Returns its new dead letters.
fn count_finished(tx: &Tx<'_>, lane: i64, counts: &mut QueueCounts) -> Result<Pile, StoreError> {
    let dead_before = counts.dead;
    let kept = tx.rows(
        "SELECT state, jobs FROM kept_by_lane WHERE lane = ?1",
        [lane],
        |row| Ok((row.get::<_, String>(0)?, row.get::<_, u64>(1)?)),
    )?;
    for (state, jobs) in kept {
        match &*state {
            "c" => counts.completed += jobs,
            "x" => counts.cancelled += jobs,
            _ => counts.dead += jobs,
        }
    }
    if counts.dead == dead_before {
        return Ok(Pile::default());
    }
    let new = "SELECT count(*), min(ended_ms) FROM past WHERE lane = ?1 AND state = 'd' AND ended_ms >= ?2";
    let of = (lane, tx.now_ms.saturating_sub(NEW_DEAD_MS));
    Ok(tx
        .row(new, of, |row| Ok(Pile::new(row.get(0)?, row.get(1)?)))?
        .unwrap_or_default())
}

/// The prefetched and the running jobs of each lane.
fn leases(tx: &Tx<'_>) -> Result<HashMap<i64, (u64, u64)>, StoreError> {
    let rows = tx.rows(
        "SELECT lane, sum(due_ms > ?2), sum(due_ms <= ?2) FROM leases WHERE ns = ?1 GROUP BY lane",
        (tx.ns, tx.now_ms),
        |row| Ok((row.get(0)?, (row.get(1)?, row.get(2)?))),
    )?;
    Ok(rows.into_iter().collect())
}
