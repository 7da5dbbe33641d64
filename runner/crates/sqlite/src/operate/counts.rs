//! Counting jobs.

use std::collections::{BTreeMap, HashMap};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::operate::counts::{DUE_MINUTES, DueJobsByMinute, NEW_DEAD_MS, OVERDUE_MS};
use hourhand_store::{
    BacklogsByLane, CountJobs, JobCountWithOldestTime, LaneBacklog, NamespaceCounts,
    QueueAndLaneCounts, QueueCounts, QueueSelection, StoreError, WaitingJobCountsByLane,
};
use rusqlite::ToSql;

use crate::SqliteStore;
use crate::file::disk::check_free_space;
use crate::file::tx::{Tx, is_keyed_lane};
use crate::tables::lane_heads::earlier_of;
use crate::tables::lanes::{all_lanes, busy_lanes, has_many_lanes, load_lanes, read_lane};
use crate::tables::rows::{LANE_PARTS, QuarantineReason};

#[async_trait]
impl CountJobs for SqliteStore {
    async fn count_lanes(
        &self,
        which: QueueSelection<'_>,
    ) -> Result<QueueAndLaneCounts, StoreError> {
        let selection = match which {
            QueueSelection::All => Some(OwnedQueueSelection::All),
            QueueSelection::Busy => Some(OwnedQueueSelection::Busy),
            QueueSelection::One(queue) => Some(OwnedQueueSelection::One(queue.clone())),
            QueueSelection::None => None,
        };
        self.database
            .read(move |tx| count_jobs(tx, selection.as_ref()))
            .await
    }

    async fn count_due_by_minute(&self, after_ms: u64) -> Result<DueJobsByMinute, StoreError> {
        self.database
            .read(move |tx| count_due_by_minute(tx, after_ms))
            .await
    }

    async fn takes_jobs(&self) -> Result<(), StoreError> {
        self.database.read(|tx| check_free_space(tx, 0)).await
    }
}

/// The queues to count.
enum OwnedQueueSelection {
    All,
    Busy,
    One(Name),
}

/// Counts the wanted queues. With `None`, returns only the namespace-wide counts.
fn count_jobs(
    tx: &Tx<'_>,
    wanted: Option<&OwnedQueueSelection>,
) -> Result<QueueAndLaneCounts, StoreError> {
    let count_quarantined = |reason: QuarantineReason| {
        tx.number(
            "SELECT count(*) FROM aside WHERE ns = ?1 AND what = ?2",
            (tx.ns, reason.as_str()),
        )
    };
    let mut counts = NamespaceCounts {
        queues: Vec::new(),
        now_ms: tx.now_ms,
        stale_total: tx.number("SELECT stale FROM namespaces WHERE ns = ?1", [tx.ns])?,
        orphans: count_quarantined(QuarantineReason::Orphan)?,
        quarantined: count_quarantined(QuarantineReason::InvalidValues)?,
        left_out: false,
    };
    let mut backlogs = BacklogsByLane::default();
    let mut waiting = WaitingJobCountsByLane::default();
    let Some(wanted) = wanted else {
        counts.left_out = true;
        return Ok(QueueAndLaneCounts {
            counts,
            backlogs,
            waiting,
        });
    };

    let mut only_queue = None;
    let lanes = match wanted {
        OwnedQueueSelection::Busy if has_many_lanes(tx)? => {
            counts.left_out = true;
            load_lanes(tx, &busy_lanes(tx)?)?
        }
        OwnedQueueSelection::All | OwnedQueueSelection::Busy => all_lanes(tx)?,
        OwnedQueueSelection::One(queue) => {
            only_queue = Some(queue);
            let sql = "SELECT lane, name, kind FROM queues JOIN lanes USING (queue) WHERE ns = ?1 AND name = ?2 ORDER BY kind";
            tx.rows(sql, (tx.ns, queue.as_str()), read_lane)?
        }
    };
    let leases_by_lane = count_leases(tx)?;
    let mut queues = queue_totals(tx, only_queue)?;

    for row in lanes {
        let Some(lane) = row.to_lane() else {
            continue;
        };
        let Some(queue_counts) = queues.get_mut(&lane.queue) else {
            continue;
        };
        queue_counts.add_kind(&lane.kind);

        let jobs = tx.number(
            "SELECT max(jobs, 0) FROM lanes WHERE lane = ?1",
            [row.row_id],
        )?;
        let (overdue, blocked) = count_waiting(tx, row.row_id, jobs, queue_counts)?;
        let new_dead = count_finished(tx, row.row_id, queue_counts)?;
        waiting.add(&lane, jobs);
        backlogs.add(
            &lane,
            LaneBacklog {
                overdue,
                blocked,
                new_dead,
            },
        );

        if let Some(leased) = leases_by_lane.get(&row.row_id) {
            queue_counts.scheduled += leased.prefetched;
            queue_counts.running += leased.running;
        }
    }

    counts.queues = queues
        .into_values()
        .filter(|queue| queue.paused || !queue.kinds.is_empty())
        .collect();
    Ok(QueueAndLaneCounts {
        counts,
        backlogs,
        waiting,
    })
}

fn count_due_by_minute(tx: &Tx<'_>, after_ms: u64) -> Result<DueJobsByMinute, StoreError> {
    let count_due = |lane: i64, part: u8, from_minute: usize, until_minute: usize| {
        let [from_ms, until_ms] =
            [from_minute, until_minute].map(|it| after_ms + it as u64 * 60_000);
        tx.number(
            "SELECT count(*) FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms > ?3 AND due_ms <= ?4",
            (lane, part, from_ms, until_ms),
        )
    };

    let mut due = [0; DUE_MINUTES];
    for lane in load_lanes(tx, &busy_lanes(tx)?)? {
        for part in LANE_PARTS {
            if count_due(lane.row_id, part, 0, DUE_MINUTES)? == 0 {
                continue;
            }
            for (minute, jobs) in due.iter_mut().enumerate() {
                *jobs += count_due(lane.row_id, part, minute, minute + 1)?;
            }
        }
    }
    Ok(due)
}

/// The totals of all queues, or of one.
fn queue_totals(
    tx: &Tx<'_>,
    only_queue: Option<&Name>,
) -> Result<BTreeMap<Name, QueueCounts>, StoreError> {
    let condition = if only_queue.is_some() {
        "name = ?2"
    } else {
        "?2 IS NULL"
    };

    let rows = tx.rows(
        &format!(
            "SELECT name, paused, enqueued, completed, failed, dropped FROM queues WHERE ns = ?1 AND {condition}"
        ),
        (tx.ns, only_queue.map(Name::as_str)),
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

/// Adds the `waiting` jobs of a lane to `counts`. Returns its overdue and its blocked jobs.
fn count_waiting(
    tx: &Tx<'_>,
    lane: i64,
    waiting: u64,
    counts: &mut QueueCounts,
) -> Result<(JobCountWithOldestTime, JobCountWithOldestTime), StoreError> {
    // A job with a key is ready only if it is in `openings`. Other due jobs with keys are blocked.
    let is_keyed = is_keyed_lane(lane);
    let (table, time_column) = if is_keyed {
        ("openings", "at_ms")
    } else {
        ("waiting", "due_ms")
    };

    let mut ready = 0;
    let mut overdue = JobCountWithOldestTime::default();
    let mut blocked = JobCountWithOldestTime::default();
    for part in LANE_PARTS {
        // Only jobs that are due are counted one by one.
        let sql = format!(
            "SELECT count(*), ifnull(sum({time_column} <= ?4), 0) FROM {table} WHERE lane = ?1 AND part = ?2 AND {time_column} <= ?3"
        );
        let params = (lane, part, tx.now_ms, tx.now_ms.saturating_sub(OVERDUE_MS));
        let counted = tx.row(&sql, params, |row| Ok((row.get(0)?, row.get(1)?)))?;
        let (ready_in_part, overdue_in_part): (u64, u64) = counted.unwrap_or_default();
        ready += ready_in_part;

        let oldest_in = |table, time_column| {
            let from = format!("FROM {table} WHERE lane = ?1 AND part = ?2");
            oldest_due_time(tx, time_column, &from, [&lane, &part])
        };
        let oldest_ms = oldest_in(table, time_column)?;
        if is_keyed {
            blocked.add(JobCountWithOldestTime {
                jobs: 0,
                since_ms: oldest_in("waiting", "due_ms")?,
            });
        }
        counts.oldest_due_ms = earlier_of(counts.oldest_due_ms, oldest_ms);
        overdue.add(JobCountWithOldestTime::new(overdue_in_part, oldest_ms));
    }

    // Jobs that were just enqueued with a past due time are not overdue yet.
    if overdue
        .since_ms
        .is_some_and(|ms| ms + OVERDUE_MS > tx.now_ms)
    {
        overdue = JobCountWithOldestTime::default();
    }
    if is_keyed {
        let due = tx.number(
            "SELECT count(*) FROM waiting WHERE lane = ?1 AND due_ms <= ?2",
            (lane, tx.now_ms),
        )?;
        blocked = JobCountWithOldestTime::new(due.saturating_sub(ready), blocked.since_ms);
    }

    counts.overdue += overdue.jobs;
    counts.ready += ready;
    counts.blocked += blocked.jobs;
    counts.scheduled += waiting.saturating_sub(ready + blocked.jobs);
    Ok((overdue, blocked))
}

/// The earliest `time_column` of some waiting jobs, where none counts as due before its enqueue.
/// The clause `from` selects them with `params`. Of many jobs that were enqueued with a past time,
/// this reads the 1,000 that were stored first.
pub(super) fn oldest_due_time(
    tx: &Tx<'_>,
    time_column: &str,
    from: &str,
    params: [&dyn ToSql; 2],
) -> Result<Option<u64>, StoreError> {
    // Returns the earliest time as it is stored, and the earliest time not before its job's
    // enqueue. An enqueue in the future is ignored: the clock was set back since.
    let earliest = |selection: &str| {
        let sql = format!(
            "SELECT min(ms), min(max(ms, iif(enqueued_ms <= ?3, enqueued_ms, ms))) \
             FROM (SELECT {time_column} AS ms, record {from} {selection}) LEFT JOIN jobs USING (record)"
        );
        tx.row(&sql, (params[0], params[1], tx.now_ms), |row| {
            Ok((row.get::<_, u64>(0).ok(), row.get::<_, u64>(1).ok()))
        })
        .map(Option::unwrap_or_default)
    };

    match earliest("ORDER BY ms LIMIT 1")? {
        // The first job is backdated, so another one may have waited longer. This reads only due
        // entries, as their count does.
        (Some(due_ms), Some(since_ms)) if due_ms < since_ms => {
            let selection = format!("AND ms < {since_ms} ORDER BY record LIMIT 1000");
            let (_, others_since_ms) = earliest(&selection)?;
            Ok(others_since_ms.min(Some(since_ms)))
        }
        (_, since_ms) => Ok(since_ms),
    }
}

/// Adds the kept finished jobs of a lane. Returns its new dead letters.
fn count_finished(
    tx: &Tx<'_>,
    lane: i64,
    counts: &mut QueueCounts,
) -> Result<JobCountWithOldestTime, StoreError> {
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
        return Ok(JobCountWithOldestTime::default());
    }
    let sql = "SELECT count(*), min(ended_ms) FROM past WHERE lane = ?1 AND state = 'd' AND ended_ms >= ?2";
    let params = (lane, tx.now_ms.saturating_sub(NEW_DEAD_MS));
    let new_dead = tx.row(sql, params, |row| {
        Ok(JobCountWithOldestTime::new(row.get(0)?, row.get(1)?))
    })?;
    Ok(new_dead.unwrap_or_default())
}

struct LeaseCounts {
    prefetched: u64,
    running: u64,
}

/// Counts the leased jobs of each lane.
fn count_leases(tx: &Tx<'_>) -> Result<HashMap<i64, LeaseCounts>, StoreError> {
    let rows = tx.rows(
        "SELECT lane, sum(due_ms > ?2), sum(due_ms <= ?2) FROM leases WHERE ns = ?1 GROUP BY lane",
        (tx.ns, tx.now_ms),
        |row| {
            let lane = row.get(0)?;
            let counts = LeaseCounts {
                prefetched: row.get(1)?,
                running: row.get(2)?,
            };
            Ok((lane, counts))
        },
    )?;
    Ok(rows.into_iter().collect())
}
