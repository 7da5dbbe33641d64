//! Reads ordering keys and limit keys. schema_8.sql describes their tables.

use async_trait::async_trait;
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_store::operate::keys::{BACKLOG_STEP, BacklogStep, FirstJob, HELD_STEP};
use hourhand_store::{JobKeys, KeyRef, KeySeen, Lane, Page, StoreError, served_kind};

use super::counts::due_since;
use super::view::view_job;
use crate::SqliteStore;
use crate::file::tx::Tx;

/// The due jobs of the gate ?1 at the time ?2, as the end of a query.
const DUE: &str = "FROM lines WHERE gate = ?1 AND later IN (0, 1) AND due_ms <= ?2";

#[async_trait]
impl JobKeys for SqliteStore {
    async fn keys(&self, names: &[KeyRef]) -> Result<Vec<KeySeen>, StoreError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let names = names.to_vec();
        self.database
            .read(|tx| {
                names
                    .into_iter()
                    .filter_map(|name| seen(tx, name).transpose())
                    .collect()
            })
            .await
    }

    async fn key_jobs(&self, name: &KeyRef, limit: usize) -> Result<Vec<JobView>, StoreError> {
        let name = name.clone();
        let read = move |tx: &Tx<'_>| {
            let Some(gate) = gate_of(tx, &name)? else {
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
    ) -> Result<Page<KeyRef>, StoreError> {
        let (queue, from) = (queue.cloned(), format!("o{cursor}"));
        self.database
            .read(move |tx| held(tx, queue.as_ref(), from))
            .await
    }

    async fn backlog_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
        samples: Option<usize>,
    ) -> Result<BacklogStep, StoreError> {
        let (queue, from) = (queue.cloned(), cursor.to_owned());
        self.database
            .read(move |tx| backlog(tx, queue.as_ref(), from, samples))
            .await
    }
}

/// `None` if the key's queue or lane does not exist.
fn gate_of(
    tx: &Tx<'_>,
    KeyRef { queue, kind, key }: &KeyRef,
) -> Result<Option<String>, StoreError> {
    let Some(kind) = kind else {
        return Ok(tx.find_queue(queue)?.map(|queue| format!("o{queue}/{key}")));
    };
    let lane = tx.find_lane(
        &Lane {
            queue: queue.clone(),
            kind: kind.clone(),
        }
        .for_keys(),
    )?;
    Ok(lane.map(|numbers| format!("l{}/{key}", numbers.lane)))
}

/// The key of a gate with a job in this lane. `None` if that is of another namespace.
fn key_of(tx: &Tx<'_>, gate: &str, lane: i64) -> Result<Option<KeyRef>, StoreError> {
    let names =
        "SELECT name, kind FROM lanes JOIN queues USING (queue) WHERE lane = ?1 AND ns = ?2";
    let names = tx.row(names, (lane, tx.ns), |row| {
        Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?))
    })?;
    Ok(names.and_then(|(queue, kind)| {
        let kind = gate
            .starts_with('l')
            .then_some(served_kind(&Name::new(&kind).ok()?).into_owned());
        Some(KeyRef {
            queue: Name::new(&queue).ok()?,
            kind,
            key: gate.split_once('/')?.1.to_owned(),
        })
    }))
}

/// The jobs with a place in a gate, then those of its line.
fn first_records(tx: &Tx<'_>, gate: &str, limit: usize) -> Result<Vec<u64>, StoreError> {
    let mut records = tx.rows(
        "SELECT record FROM places WHERE gate = ?1 LIMIT ?2",
        (gate, limit),
        |row| row.get(0),
    )?;
    let line = "SELECT record FROM lines WHERE gate = ?1 ORDER BY later, due_ms, place LIMIT ?2";
    records.extend(tx.rows(line, (gate, limit - records.len()), |row| {
        row.get::<_, u64>(0)
    })?);
    Ok(records)
}

fn seen(tx: &Tx<'_>, name: KeyRef) -> Result<Option<KeySeen>, StoreError> {
    let Some(gate) = gate_of(tx, &name)? else {
        return Ok(None);
    };
    let opening = "SELECT record, at_ms > max(due_ms, ?2) FROM openings WHERE gate = ?1";
    let first = match tx.row(opening, (&gate, tx.now_ms), |row| {
        Ok((row.get(0)?, row.get(1)?))
    })? {
        None => first_records(tx, &gate, 1)?
            .first()
            .map(|record| (*record, false)),
        open => open,
    };
    let Some((record, is_over_rate)) = first else {
        return Ok(None);
    };
    let Some(JobView { job, state, .. }) = view_job(tx, record)? else {
        return Ok(None);
    };
    let has_run = tx.number("SELECT 1 FROM jobs_that_ran WHERE record = ?1", [record])? > 0;
    let waiting = tx.number("SELECT count(*) FROM lines WHERE gate = ?1", [&gate])?;
    let due = tx.number(&format!("SELECT count(*) {DUE}"), (&gate, tx.now_ms))?;
    let oldest_due_ms = due_since(tx, "due_ms", DUE, (&gate, tx.now_ms))?;
    let first = FirstJob {
        id: job.id,
        kind: job.kind,
        state,
        has_run,
        is_over_rate,
    };
    Ok(Some(KeySeen {
        name,
        waiting,
        due,
        oldest_due_ms,
        first,
    }))
}

/// What the gates of one queue, or of all, begin with, in order. Those of ordering keys come last.
fn starts_of(tx: &Tx<'_>, queue: Option<&Name>) -> Result<Vec<String>, StoreError> {
    let Some(queue) = queue else {
        return Ok(vec!["l".to_owned(), "o".to_owned()]);
    };
    let starts = "SELECT 'l' || lane || '/' FROM lanes WHERE queue = ?1 AND lane < 0 \
                  UNION SELECT 'o' || queue || '/' FROM queues WHERE queue = ?1 ORDER BY 1";
    tx.rows(starts, [tx.find_queue(queue)?], |row| row.get(0))
}

/// The gate, lane and record of a waiting job: `skip` jobs after `from`, among the gates that begin with `start`.
fn line_at(
    tx: &Tx<'_>,
    start: &str,
    from: &str,
    skip: u64,
) -> Result<Option<(String, i64, u64)>, StoreError> {
    let line = "SELECT gate, lane, record FROM lines WHERE gate >= max(?1, ?2) AND gate < ?1 || X'FF' \
                ORDER BY gate LIMIT 1 OFFSET ?3";
    tx.row(line, (start, from, skip), |row| {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?))
    })
}

fn held(tx: &Tx<'_>, queue: Option<&Name>, mut from: String) -> Result<Page<KeyRef>, StoreError> {
    let mut page = Page {
        items: Vec::new(),
        cursor: None,
    };
    let Some(start) = starts_of(tx, queue)?.pop() else {
        return Ok(page);
    };
    let place = "SELECT gate, record FROM places WHERE gate >= max(?1, ?2) AND gate < ?1 || X'FF' ORDER BY gate LIMIT 1";
    let is_held = format!(
        "SELECT 1 {DUE} AND NOT EXISTS (SELECT 1 FROM leases WHERE leases.record = ?3) LIMIT 1"
    );
    // Places and lines take turns, and each skips the keys that only the other has.
    for _ in 0..HELD_STEP {
        let holder = tx.row(place, (&start, &from), |row| {
            Ok((row.get::<_, String>(0)?, row.get::<_, u64>(1)?))
        })?;
        let Some((gate, record)) = holder else {
            return Ok(page);
        };
        let Some((waiting, lane, _)) = line_at(tx, &start, &gate, 0)? else {
            return Ok(page);
        };
        if waiting == gate && tx.number(&is_held, (&gate, tx.now_ms, record))? > 0 {
            page.items.extend(key_of(tx, &gate, lane)?);
        }
        from = if waiting == gate {
            after(&gate)
        } else {
            waiting
        };
    }
    page.cursor = from.strip_prefix('o').map(str::to_owned);
    Ok(page)
}

fn backlog(
    tx: &Tx<'_>,
    queue: Option<&Name>,
    mut from: String,
    samples: Option<usize>,
) -> Result<BacklogStep, StoreError> {
    let jobs = "SELECT ifnull(sum(max(jobs, 0)), 0) FROM lanes WHERE lane < 0 AND queue = ifnull(?1, queue)";
    let jobs = tx.number(
        jobs,
        [queue
            .map(|queue| tx.find_queue(queue))
            .transpose()?
            .flatten()],
    )?;
    let stride = samples.map_or(1, |samples| jobs.div_ceil(samples as u64).max(1));
    let (mut items, mut left) = (Vec::new(), BACKLOG_STEP);
    for start in starts_of(tx, queue)? {
        while let Some((gate, lane, record)) = line_at(tx, &start, &from, stride - 1)? {
            if left == 0 {
                return Ok(BacklogStep {
                    page: Page {
                        items,
                        cursor: Some(from),
                    },
                    stride,
                });
            }
            // A job without a key may have a gate of its own.
            if let Some(name) =
                key_of(tx, &gate, lane)?.filter(|name| name.key != format!("~{record}"))
            {
                items.push((
                    name,
                    tx.number(&format!("SELECT count(*) {DUE}"), (&gate, tx.now_ms))?,
                ));
            }
            (from, left) = (after(&gate), left - 1);
        }
    }
    Ok(BacklogStep {
        page: Page {
            items,
            cursor: None,
        },
        stride,
    })
}

/// The first text after a gate: a key has no control characters.
fn after(gate: &str) -> String {
    format!("{gate} ")
}
