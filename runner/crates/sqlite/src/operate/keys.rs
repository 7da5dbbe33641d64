//! Reads ordering keys and limit keys. schema_8.sql describes their tables.

use async_trait::async_trait;
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_store::operate::keys::{BACKLOG_STEP, FirstJobOfKey, HELD_STEP, KeyBacklogPage};
use hourhand_store::{
    ConcurrencyKeyRef, ConcurrencyKeyStatus, InspectJobKeys, Lane, Page, StoreError, served_kind,
};

use super::counts::oldest_due_time;
use super::view::view_job;
use crate::SqliteStore;
use crate::file::tx::Tx;
use crate::tables::lanes::parse_lane;

/// The due jobs of the gate ?1 at the time ?2, as the end of a query.
const FROM_DUE_JOBS: &str = "FROM lines WHERE gate = ?1 AND later IN (0, 1) AND due_ms <= ?2";

#[async_trait]
impl InspectJobKeys for SqliteStore {
    async fn keys(
        &self,
        names: &[ConcurrencyKeyRef],
    ) -> Result<Vec<ConcurrencyKeyStatus>, StoreError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }

        let names = names.to_vec();
        self.database
            .read(|tx| {
                names
                    .into_iter()
                    .filter_map(|name| describe_key(tx, name).transpose())
                    .collect()
            })
            .await
    }

    async fn key_jobs(
        &self,
        name: &ConcurrencyKeyRef,
        limit: usize,
    ) -> Result<Vec<JobView>, StoreError> {
        let name = name.clone();
        let read = move |tx: &Tx<'_>| {
            let Some(gate) = gate_of_key(tx, &name)? else {
                return Ok(Vec::new());
            };
            let records = first_records(tx, &gate, limit)?;
            records
                .into_iter()
                .filter_map(|record| view_job(tx, record).transpose())
                .collect()
        };
        self.database.read(read).await
    }

    async fn held_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
    ) -> Result<Page<ConcurrencyKeyRef>, StoreError> {
        let queue = queue.cloned();
        let from = format!("o{cursor}");
        self.database
            .read(move |tx| held_keys_page(tx, queue.as_ref(), from))
            .await
    }

    async fn backlog_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
        samples: Option<usize>,
    ) -> Result<KeyBacklogPage, StoreError> {
        let queue = queue.cloned();
        let from = cursor.to_owned();
        self.database
            .read(move |tx| sample_backlog(tx, queue.as_ref(), from, samples))
            .await
    }
}

/// The gate of an ordering key (`o…`) or a limit key (`l…`). `None` if the key's queue or lane does
/// not exist.
fn gate_of_key(
    tx: &Tx<'_>,
    ConcurrencyKeyRef { queue, kind, key }: &ConcurrencyKeyRef,
) -> Result<Option<String>, StoreError> {
    let Some(kind) = kind else {
        return Ok(tx.find_queue(queue)?.map(|queue| format!("o{queue}/{key}")));
    };

    let lane = Lane {
        queue: queue.clone(),
        kind: kind.clone(),
    };
    let row_ids = tx.find_lane(&lane.for_keys())?;
    Ok(row_ids.map(|row_ids| format!("l{}/{key}", row_ids.lane)))
}

/// The key of a gate with a job in this lane. `None` if that is of another namespace.
fn key_of_gate(
    tx: &Tx<'_>,
    gate: &str,
    lane: i64,
) -> Result<Option<ConcurrencyKeyRef>, StoreError> {
    let sql = "SELECT name, kind FROM lanes JOIN queues USING (queue) WHERE lane = ?1 AND ns = ?2";
    let names = tx.row(sql, (lane, tx.ns), |row| {
        Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?))
    })?;
    let Some(lane) = names.and_then(|(queue, kind)| parse_lane(&queue, &kind)) else {
        return Ok(None);
    };
    let Some((_, key)) = gate.split_once('/') else {
        return Ok(None);
    };

    let is_limit_key = gate.starts_with('l');
    Ok(Some(ConcurrencyKeyRef {
        queue: lane.queue,
        kind: is_limit_key.then(|| served_kind(&lane.kind).into_owned()),
        key: key.to_owned(),
    }))
}

/// The jobs that hold a gate's key, then those that wait for it.
fn first_records(tx: &Tx<'_>, gate: &str, limit: usize) -> Result<Vec<u64>, StoreError> {
    let mut records = tx.rows(
        "SELECT record FROM places WHERE gate = ?1 LIMIT ?2",
        (gate, limit),
        |row| row.get(0),
    )?;

    let line = "SELECT record FROM lines WHERE gate = ?1 ORDER BY later, due_ms, place LIMIT ?2";
    let remaining = limit - records.len();
    records.extend(tx.rows(line, (gate, remaining), |row| row.get::<_, u64>(0))?);
    Ok(records)
}

/// The counts of a key's jobs, and its first job. `None` if the key has no jobs.
fn describe_key(
    tx: &Tx<'_>,
    name: ConcurrencyKeyRef,
) -> Result<Option<ConcurrencyKeyStatus>, StoreError> {
    let Some(gate) = gate_of_key(tx, &name)? else {
        return Ok(None);
    };

    let sql = "SELECT record, at_ms > max(due_ms, ?2) FROM openings WHERE gate = ?1";
    let opening = tx.row(sql, (&gate, tx.now_ms), |row| {
        Ok((row.get(0)?, row.get(1)?))
    })?;
    let (record, is_over_rate) = match opening {
        Some(opening) => opening,
        None => match first_records(tx, &gate, 1)?.first() {
            Some(&record) => (record, false),
            None => return Ok(None),
        },
    };
    let Some(JobView { job, state, .. }) = view_job(tx, record)? else {
        return Ok(None);
    };

    let has_run = tx.exists("SELECT 1 FROM jobs_that_ran WHERE record = ?1", [record])?;
    let waiting = tx.number("SELECT count(*) FROM lines WHERE gate = ?1", [&gate])?;
    let due = tx.number(
        &format!("SELECT count(*) {FROM_DUE_JOBS}"),
        (&gate, tx.now_ms),
    )?;
    let oldest_due_ms = oldest_due_time(tx, "due_ms", FROM_DUE_JOBS, [&gate, &tx.now_ms])?;

    let first = FirstJobOfKey {
        id: job.id,
        kind: job.kind,
        state,
        has_run,
        is_over_rate,
    };
    Ok(Some(ConcurrencyKeyStatus {
        name,
        waiting,
        due,
        oldest_due_ms,
        first,
    }))
}

/// The sorted prefixes of the gates of one queue, or of all. That of ordering keys comes last.
fn gate_prefixes(tx: &Tx<'_>, queue: Option<&Name>) -> Result<Vec<String>, StoreError> {
    let Some(queue) = queue else {
        return Ok(vec!["l".to_owned(), "o".to_owned()]);
    };

    let starts = "SELECT 'l' || lane || '/' FROM lanes WHERE queue = ?1 AND lane < 0 \
                  UNION SELECT 'o' || queue || '/' FROM queues WHERE queue = ?1 ORDER BY 1";
    tx.rows(starts, [tx.find_queue(queue)?], |row| row.get(0))
}

/// A row of `lines`.
struct JobWaitingForKey {
    gate: String,
    lane: i64,
    record: u64,
}

/// The waiting job `skip` jobs after the gate `from`, among the gates that begin with `prefix`.
fn nth_job_in_lines(
    tx: &Tx<'_>,
    prefix: &str,
    from: &str,
    skip: u64,
) -> Result<Option<JobWaitingForKey>, StoreError> {
    let line = "SELECT gate, lane, record FROM lines WHERE gate >= max(?1, ?2) AND gate < ?1 || X'FF' \
                ORDER BY gate LIMIT 1 OFFSET ?3";
    tx.row(line, (prefix, from, skip), |row| {
        Ok(JobWaitingForKey {
            gate: row.get(0)?,
            lane: row.get(1)?,
            record: row.get(2)?,
        })
    })
}

/// A page of the ordering keys whose due jobs wait behind a job that is not running.
fn held_keys_page(
    tx: &Tx<'_>,
    queue: Option<&Name>,
    mut from: String,
) -> Result<Page<ConcurrencyKeyRef>, StoreError> {
    let mut page = Page {
        items: Vec::new(),
        cursor: None,
    };
    let Some(prefix) = gate_prefixes(tx, queue)?.pop() else {
        return Ok(page);
    };
    let next_holder = "SELECT gate, record FROM places WHERE gate >= max(?1, ?2) AND gate < ?1 || X'FF' ORDER BY gate LIMIT 1";
    let is_held_sql = format!(
        "SELECT 1 {FROM_DUE_JOBS} AND NOT EXISTS (SELECT 1 FROM leases WHERE leases.record = ?3) LIMIT 1"
    );

    // A merge join of `places` and `lines`: each skips the keys that only the other has.
    for _ in 0..HELD_STEP {
        let holder = tx.row(next_holder, (&prefix, &from), |row| {
            Ok((row.get::<_, String>(0)?, row.get::<_, u64>(1)?))
        })?;
        let Some((gate, record)) = holder else {
            return Ok(page);
        };
        let Some(waiting) = nth_job_in_lines(tx, &prefix, &gate, 0)? else {
            return Ok(page);
        };
        if waiting.gate != gate {
            from = waiting.gate;
            continue;
        }

        if tx.exists(&is_held_sql, (&gate, tx.now_ms, record))? {
            page.items.extend(key_of_gate(tx, &gate, waiting.lane)?);
        }
        from = successor_of(&gate);
    }

    page.cursor = from.strip_prefix('o').map(str::to_owned);
    Ok(page)
}

/// A page of keys with their numbers of due jobs. With `samples`, it visits only the key of every
/// n-th waiting job, so that about that many keys are read in all.
fn sample_backlog(
    tx: &Tx<'_>,
    queue: Option<&Name>,
    mut from: String,
    samples: Option<usize>,
) -> Result<KeyBacklogPage, StoreError> {
    let queue_id = match queue {
        Some(queue) => tx.find_queue(queue)?,
        None => None,
    };
    let sql = "SELECT ifnull(sum(max(jobs, 0)), 0) FROM lanes WHERE lane < 0 AND queue = ifnull(?1, queue)";
    let keyed_jobs = tx.number(sql, [queue_id])?;
    let stride = samples.map_or(1, |samples| keyed_jobs.div_ceil(samples as u64).max(1));

    let mut page = Page {
        items: Vec::new(),
        cursor: None,
    };
    let mut keys_left = BACKLOG_STEP;
    for prefix in gate_prefixes(tx, queue)? {
        while let Some(job) = nth_job_in_lines(tx, &prefix, &from, stride - 1)? {
            if keys_left == 0 {
                page.cursor = Some(from);
                return Ok(KeyBacklogPage { page, stride });
            }

            // A job without a key may have a gate of its own.
            if let Some(name) = key_of_gate(tx, &job.gate, job.lane)?
                && name.key != format!("~{}", job.record)
            {
                let due = tx.number(
                    &format!("SELECT count(*) {FROM_DUE_JOBS}"),
                    (&job.gate, tx.now_ms),
                )?;
                page.items.push((name, due));
            }

            from = successor_of(&job.gate);
            keys_left -= 1;
        }
    }
    Ok(KeyBacklogPage { page, stride })
}

/// The first text after a gate: a key has no control characters.
fn successor_of(gate: &str) -> String {
    format!("{gate} ")
}
