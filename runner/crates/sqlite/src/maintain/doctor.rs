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
use crate::tables::rows::QuarantineReason;

mod counters;
mod file;
mod jobs;
mod rest;

const STEP: u64 = 500;

/// Checks the rows of a table after a cursor, or from the start. Returns the cursor of the last
/// row that it has read; `None` at the end of the table.
type TableScanFn<C> = fn(&Tx<'_>, &mut Sight, Option<C>) -> Result<Option<C>, StoreError>;

#[async_trait]
impl RepairStore for SqliteStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<Finding>, StoreError> {
        let pool = Arc::clone(&self.database.shared);
        let task =
            tokio::task::spawn_blocking(move || file::look(&pool.path, &pool.options, repair));
        let file_report = task.await.map_err(ended)??;

        let mut findings = Findings::default();
        findings.add(file_report.findings);
        if !file_report.tables_are_usable {
            return Ok(findings.list);
        }

        let mode = if repair {
            DoctorMode::Repair
        } else {
            DoctorMode::Check
        };
        self.check_all_rows(mode, &mut findings).await?;
        self.look_at_counters(mode, &mut findings).await?;

        let has_only_warnings = findings
            .list
            .iter()
            .all(|finding| finding.severity == Severity::Warning);
        if has_only_warnings {
            self.step(DoctorMode::Check, &mut findings, counters::take_census)
                .await?;
        }
        Ok(findings.list)
    }

    async fn set_aside(&self, limit: usize) -> Result<Vec<SetAside>, StoreError> {
        self.database.read(move |tx| entries(tx, limit)).await
    }
}

/// Whether the doctor repairs what it finds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DoctorMode {
    Check,
    Repair,
}

impl SqliteStore {
    /// Checks each table, in the order that repairs need.
    async fn check_all_rows(
        &self,
        mode: DoctorMode,
        findings: &mut Findings,
    ) -> Result<(), StoreError> {
        self.step(mode, findings, jobs::look_at_lanes).await?;
        self.walk(mode, findings, jobs::look_at_entries).await?;
        self.walk(mode, findings, jobs::look_at_leases).await?;
        self.walk(mode, findings, jobs::look_at_records).await?;

        self.walk(mode, findings, rest::check_histories).await?;
        self.walk(mode, findings, rest::look_at_logs).await?;
        self.walk(mode, findings, rest::check_progress).await?;
        self.walk(mode, findings, rest::look_at_ids).await?;
        self.walk(mode, findings, rest::look_at_state).await
    }

    /// Runs `check` step by step until it has reached the end of its table.
    async fn walk<C: Send + 'static>(
        &self,
        mode: DoctorMode,
        findings: &mut Findings,
        check: TableScanFn<C>,
    ) -> Result<(), StoreError> {
        let mut cursor = None;
        loop {
            cursor = self
                .step(mode, findings, move |tx, step| check(tx, step, cursor))
                .await?;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Runs `check` in a transaction of its own, and adds what it reports to `findings`.
    async fn step<T: Send + 'static>(
        &self,
        mode: DoctorMode,
        findings: &mut Findings,
        check: impl FnOnce(&Tx<'_>, &mut Sight) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut step = Sight {
            repair: mode == DoctorMode::Repair,
            found: Vec::new(),
            heads: Heads::default(),
            number_max: findings.number_max,
        };
        let work = move |tx: &Tx<'_>| {
            let value = check(tx, &mut step)?;
            std::mem::take(&mut step.heads).signal(tx)?;
            Ok((value, step))
        };

        let (value, step) = match mode {
            DoctorMode::Repair => self.database.write(Durable::Yes, work).await?,
            DoctorMode::Check => {
                // Bypass the call timeout: this read may take longer, and blocks no other call.
                let pool = Arc::clone(&self.database.shared);
                tokio::task::spawn_blocking(move || pool.read(work))
                    .await
                    .map_err(ended)??
            }
        };

        findings.add(step.found);
        findings.number_max = step.number_max;
        Ok(value)
    }
}

/// The lane entries in quarantine, the newest first.
fn entries(tx: &Tx<'_>, limit: usize) -> Result<Vec<SetAside>, StoreError> {
    tx.rows(
        "SELECT at_ms, what, ifnull(was.name || ':' || lanes.kind, 'lane ' || aside.lane), aside.due_ms, aside.record, \
         of.name, jobs.id FROM aside \
         LEFT JOIN lanes ON lanes.lane = aside.lane LEFT JOIN queues AS was ON was.queue = lanes.queue \
         LEFT JOIN jobs ON jobs.record = aside.record LEFT JOIN lanes AS its ON its.lane = jobs.lane \
         LEFT JOIN queues AS of ON of.queue = its.queue WHERE aside.ns = ?1 ORDER BY aside DESC LIMIT ?2",
        (tx.ns, limit),
        read_quarantined_entry,
    )
}

fn read_quarantined_entry(row: &Row<'_>) -> rusqlite::Result<SetAside> {
    let job_ref = |queue: Option<String>, id: Option<String>| {
        Some(JobRef {
            queue: Name::new(&queue?).ok()?,
            id: JobId::new(&id?).ok()?,
        })
    };
    let due_ms: i64 = row.get(3)?;
    let record: i64 = row.get(4)?;
    let has_invalid_values = row.get::<_, String>(1)? == QuarantineReason::InvalidValues.as_str();
    let reason = if has_invalid_values {
        SetAside::DIRT
    } else {
        SetAside::ORPHAN
    };

    Ok(SetAside {
        at_ms: row.get(0)?,
        place: row.get(2)?,
        entry: format!("record {record}, due at {due_ms}"),
        job: job_ref(row.get(5)?, row.get(6)?),
        why: reason,
    })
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
    /// Adds a finding. `repair_text` describes the repair, which the caller performs.
    fn found(
        &mut self,
        check: &str,
        place: impl Into<String>,
        message: impl Into<String>,
        repair_text: &str,
    ) -> Result<(), StoreError> {
        let repaired = self.repair.then(|| repair_text.to_owned());
        let finding = Finding::new(check, place.into(), message.into(), repaired)
            .ok_or_else(|| StoreError::Refused(format!("unknown finding {check}")))?;

        self.found.push(finding);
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
    condition: &str,
    params: impl Params + Clone,
) -> Result<(), StoreError> {
    let rows = tx.rows(
        &format!("SELECT * FROM {table} WHERE {condition}"),
        params.clone(),
        row_json,
    )?;
    for row in rows {
        tx.exec(
            "INSERT INTO quarantine (ns, at_ms, was_in, content) VALUES (?1, ?2, ?3, ?4)",
            (tx.ns, tx.now_ms, table, row.to_string()),
        )?;
    }

    tx.exec(&format!("DELETE FROM {table} WHERE {condition}"), params)
        .map(drop)
}

/// A row as JSON, whatever its columns and their types.
fn row_json(row: &Row<'_>) -> rusqlite::Result<Value> {
    let mut columns = serde_json::Map::new();
    for (index, name) in row.as_ref().column_names().enumerate() {
        let value = match row.get_ref(index)? {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => json!(number),
            ValueRef::Real(number) => json!(number),
            ValueRef::Text(text) => json!(String::from_utf8_lossy(text)),
            ValueRef::Blob(bytes) => {
                json!({ "hex": hex::encode(bytes) })
            }
        };
        columns.insert(name.to_owned(), value);
    }
    Ok(Value::Object(columns))
}
