//! The doctor of the SQLite store. It checks the file, its tables, every job, and what belongs to jobs, in bounded
//! steps.
//!
//! Each step is a transaction: a read snapshot when checking, a write transaction when repairing. So the doctor never
//! reports a job that is merely changing state. Repairs have an order: remove misplaced entries, then put back missing
//! jobs, then recompute counters.

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::hex;
use hourhand_core::names::{JobId, Name};
use hourhand_store::{Finding, JobRef, RepairStore, SetAside, Severity, StoreError};
use rusqlite::types::ValueRef;
use rusqlite::{Params, Row};
use serde_json::{Value, json};

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::Tx;
use crate::tables::lane_heads::Heads;

mod counters;
mod file;
mod jobs;
mod rest;

/// Rows in one step.
const STEP: u64 = 500;

#[async_trait]
impl RepairStore for SqliteStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<Finding>, StoreError> {
        let mut all = Findings::default();
        let shared = Arc::clone(&self.database.shared);
        let looked =
            tokio::task::spawn_blocking(move || file::look(&shared.path, &shared.options, repair));
        let (found, sound) = looked.await.map_err(ended)??;
        all.add(found);
        if !sound {
            return Ok(all.list);
        }
        self.step(repair, &mut all, |tx, sight| {
            jobs::look_at_lanes(tx, sight).map(|()| None::<()>)
        })
        .await?;
        self.walk(repair, &mut all, jobs::look_at_entries).await?;
        self.walk(repair, &mut all, jobs::look_at_leases).await?;
        self.walk(repair, &mut all, jobs::look_at_records).await?;
        let pasts =
            |tx: &Tx<'_>, sight: &mut Sight, from| rest::look_at_rows(tx, sight, from, "past");
        self.walk(repair, &mut all, pasts).await?;
        self.walk(repair, &mut all, rest::look_at_logs).await?;
        let progress =
            |tx: &Tx<'_>, sight: &mut Sight, from| rest::look_at_rows(tx, sight, from, "progress");
        self.walk(repair, &mut all, progress).await?;
        self.walk(repair, &mut all, rest::look_at_ids).await?;
        self.walk(repair, &mut all, rest::look_at_state).await?;
        self.look_at_counters(repair, &mut all).await?;
        if all
            .list
            .iter()
            .all(|finding| finding.severity == Severity::Warning)
        {
            self.step(false, &mut all, |tx, sight| {
                counters::take_census(tx, sight).map(|()| None::<()>)
            })
            .await?;
        }
        Ok(all.list)
    }

    async fn set_aside(&self, most: usize) -> Result<Vec<SetAside>, StoreError> {
        self.database.read(move |tx| entries(tx, most)).await
    }
}

impl SqliteStore {
    /// Repeats a step until there is no next one.
    async fn walk<C: Default + Send + 'static>(
        &self,
        repair: bool,
        all: &mut Findings,
        step: fn(&Tx<'_>, &mut Sight, C) -> Result<Option<C>, StoreError>,
    ) -> Result<(), StoreError> {
        let mut next = Some(C::default());
        while let Some(from) = next {
            next = self
                .step(repair, all, move |tx, sight| step(tx, sight, from))
                .await?;
        }
        Ok(())
    }

    /// Runs one step in a transaction of its own.
    async fn step<C: Send + 'static>(
        &self,
        repair: bool,
        all: &mut Findings,
        work: impl FnOnce(&Tx<'_>, &mut Sight) -> Result<Option<C>, StoreError> + Send + 'static,
    ) -> Result<Option<C>, StoreError> {
        let mut sight = Sight {
            repair,
            found: Vec::new(),
            heads: Heads::default(),
            number_max: all.number_max,
        };
        let look = move |tx: &Tx<'_>| {
            let next = work(tx, &mut sight)?;
            std::mem::take(&mut sight.heads).signal(tx)?;
            Ok((next, sight.found, sight.number_max))
        };
        let (next, found, number_max) = if repair {
            self.database.write(Durable::Yes, look).await?
        } else {
            // Bypass the call timeout: this read may take longer, and blocks no other call.
            let shared = Arc::clone(&self.database.shared);
            tokio::task::spawn_blocking(move || shared.read(look))
                .await
                .map_err(ended)??
        };
        all.add(found);
        all.number_max = number_max;
        Ok(next)
    }
}

fn entries(tx: &Tx<'_>, most: usize) -> Result<Vec<SetAside>, StoreError> {
    tx.rows(
        "SELECT at_ms, what, ifnull(was.name || ':' || lanes.kind, 'lane ' || aside.lane), aside.due_ms, aside.record, \
         of.name, jobs.id FROM aside \
         LEFT JOIN lanes ON lanes.lane = aside.lane LEFT JOIN queues AS was ON was.queue = lanes.queue \
         LEFT JOIN jobs ON jobs.record = aside.record LEFT JOIN lanes AS its ON its.lane = jobs.lane \
         LEFT JOIN queues AS of ON of.queue = its.queue WHERE aside.ns = ?1 ORDER BY aside DESC LIMIT ?2",
        (tx.ns, most),
        |row| {
            let job = |queue: Option<String>, id: Option<String>| {
                Some(JobRef { queue: Name::new(&queue?).ok()?, id: JobId::new(&id?).ok()? })
            };
            let (due_ms, record): (i64, i64) = (row.get(3)?, row.get(4)?);
            Ok(SetAside {
                at_ms: row.get(0)?,
                place: row.get(2)?,
                entry: format!("record {record}, due at {due_ms}"),
                job: job(row.get(5)?, row.get(6)?),
                why: if row.get::<_, String>(1)? == "dirt" { SetAside::DIRT } else { SetAside::ORPHAN },
            })
        },
    )
}

fn ended(error: tokio::task::JoinError) -> StoreError {
    StoreError::Unreachable(format!("the check was cancelled: {error}"))
}

/// The findings, without duplicates.
#[derive(Default)]
struct Findings {
    list: Vec<Finding>,
    known: HashSet<(&'static str, String)>,
    /// The largest record id or place so far.
    number_max: u64,
}

impl Findings {
    fn add(&mut self, found: Vec<Finding>) {
        for finding in found {
            if self.known.insert((finding.check, finding.place.clone())) {
                self.list.push(finding);
            }
        }
    }
}

/// The state of one step.
struct Sight {
    /// Whether the step repairs what it finds.
    repair: bool,
    found: Vec<Finding>,
    heads: Heads,
    number_max: u64,
}

impl Sight {
    /// Adds a finding. `mended` describes the repair, which the caller performs.
    fn found(
        &mut self,
        check: &str,
        place: impl Into<String>,
        message: impl Into<String>,
        mended: &str,
    ) -> Result<(), StoreError> {
        let repaired = self.repair.then(|| mended.to_owned());
        let finding = Finding::new(check, place.into(), message.into(), repaired);
        self.found
            .push(finding.ok_or_else(|| StoreError::Refused(format!("unknown finding {check}")))?);
        Ok(())
    }

    fn saw(&mut self, number: u64) {
        self.number_max = self.number_max.max(number);
    }
}

/// Moves rows of a table into quarantine.
fn set_aside(
    tx: &Tx<'_>,
    table: &str,
    which: &str,
    params: impl Params + Clone,
) -> Result<(), StoreError> {
    let rows = tx.rows(
        &format!("SELECT * FROM {table} WHERE {which}"),
        params.clone(),
        row_json,
    )?;
    for row in rows {
        tx.exec(
            "INSERT INTO quarantine (ns, at_ms, was_in, content) VALUES (?1, ?2, ?3, ?4)",
            (tx.ns, tx.now_ms, table, row.to_string()),
        )?;
    }
    tx.exec(&format!("DELETE FROM {table} WHERE {which}"), params)
        .map(drop)
}

/// A row as JSON, whatever its columns and their types.
fn row_json(row: &Row<'_>) -> rusqlite::Result<Value> {
    let mut all = serde_json::Map::new();
    for (at, name) in row.as_ref().column_names().enumerate() {
        let value = match row.get_ref(at)? {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => json!(number),
            ValueRef::Real(number) => json!(number),
            ValueRef::Text(text) => json!(String::from_utf8_lossy(text)),
            ValueRef::Blob(bytes) => {
                json!({ "hex": hex::encode(bytes) })
            }
        };
        all.insert(name.to_owned(), value);
    }
    Ok(Value::Object(all))
}
