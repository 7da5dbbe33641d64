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
use hourhand_store::{
    DoctorFinding, FindingSeverity, JobRef, QuarantinedEntry, RepairStore, StoreError,
};
use rusqlite::types::ValueRef;
use rusqlite::{Params, Row};
use serde_json::{Value, json};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::Tx;
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::rows::QuarantineReason;

mod counters;
mod file;
mod gates;
mod jobs;
mod other_tables;

const ROWS_PER_STEP: u64 = 500;

/// Checks the rows of a table after a cursor, or from the start. Returns the cursor of the last
/// row that it has read; `None` at the end of the table.
type TableScanFn<C> =
    fn(&Tx<'_>, &mut DoctorStepFindings, Option<C>) -> Result<Option<C>, StoreError>;

#[async_trait]
impl RepairStore for SqliteStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<DoctorFinding>, StoreError> {
        let pool = Arc::clone(&self.database.pool);
        let task = tokio::task::spawn_blocking(move || {
            file::check_file(&pool.path, &pool.options, repair)
        });
        let file_report = task.await.map_err(cancelled_error)??;

        let mut findings = DoctorFindings::default();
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
        self.check_counters(mode, &mut findings).await?;

        let has_only_warnings = findings
            .list
            .iter()
            .all(|finding| finding.severity == FindingSeverity::Warning);
        if has_only_warnings {
            self.run_doctor_step(DoctorMode::Check, &mut findings, counters::check_job_count)
                .await?;
        }
        Ok(findings.list)
    }

    async fn set_aside(&self, limit: usize) -> Result<Vec<QuarantinedEntry>, StoreError> {
        self.database
            .read(move |tx| quarantined_entries(tx, limit))
            .await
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
        findings: &mut DoctorFindings,
    ) -> Result<(), StoreError> {
        self.run_doctor_step(mode, findings, jobs::check_lanes)
            .await?;
        self.scan_table(mode, findings, jobs::check_lane_entries)
            .await?;
        self.scan_table(mode, findings, jobs::check_leases).await?;
        self.scan_table(mode, findings, jobs::check_records).await?;
        self.scan_table(mode, findings, gates::check_keyed_jobs)
            .await?;
        self.scan_table(mode, findings, gates::check_places).await?;
        self.scan_table(mode, findings, gates::check_members)
            .await?;

        self.scan_table(mode, findings, other_tables::check_histories)
            .await?;
        self.scan_table(mode, findings, other_tables::check_logs)
            .await?;
        self.scan_table(mode, findings, other_tables::check_progress)
            .await?;
        self.scan_table(mode, findings, other_tables::check_ids)
            .await?;
        self.scan_table(mode, findings, other_tables::check_state)
            .await
    }

    /// Runs `check` step by step until it has reached the end of its table.
    async fn scan_table<C: Send + 'static>(
        &self,
        mode: DoctorMode,
        findings: &mut DoctorFindings,
        check: TableScanFn<C>,
    ) -> Result<(), StoreError> {
        let mut cursor = None;
        loop {
            cursor = self
                .run_doctor_step(mode, findings, move |tx, step| check(tx, step, cursor))
                .await?;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Runs `check` in a transaction of its own, and adds what it reports to `findings`.
    async fn run_doctor_step<T: Send + 'static>(
        &self,
        mode: DoctorMode,
        findings: &mut DoctorFindings,
        check: impl FnOnce(&Tx<'_>, &mut DoctorStepFindings) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut step = DoctorStepFindings {
            repair: mode == DoctorMode::Repair,
            findings: Vec::new(),
            inserter: WaitingJobInserter::default(),
            max_sequence_number: findings.max_sequence_number,
        };
        let work = move |tx: &Tx<'_>| {
            let value = check(tx, &mut step)?;
            std::mem::take(&mut step.inserter).wake_lanes(tx)?;
            Ok((value, step))
        };

        let (value, step) = match mode {
            DoctorMode::Repair => self.database.write(NeedsFsync::Yes, work).await?,
            DoctorMode::Check => {
                // Bypass the call timeout: this read may take longer, and blocks no other call.
                let pool = Arc::clone(&self.database.pool);
                tokio::task::spawn_blocking(move || pool.read(work))
                    .await
                    .map_err(cancelled_error)??
            }
        };

        findings.add(step.findings);
        findings.max_sequence_number = step.max_sequence_number;
        Ok(value)
    }
}

/// The lane entries in quarantine, the newest first.
fn quarantined_entries(tx: &Tx<'_>, limit: usize) -> Result<Vec<QuarantinedEntry>, StoreError> {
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

fn read_quarantined_entry(row: &Row<'_>) -> rusqlite::Result<QuarantinedEntry> {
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
        QuarantinedEntry::DIRT
    } else {
        QuarantinedEntry::ORPHAN
    };

    Ok(QuarantinedEntry {
        at_ms: row.get(0)?,
        place: row.get(2)?,
        entry: format!("record {record}, due at {due_ms}"),
        job: job_ref(row.get(5)?, row.get(6)?),
        why: reason,
    })
}

fn cancelled_error(error: tokio::task::JoinError) -> StoreError {
    StoreError::Unreachable(format!("the check was cancelled: {error}"))
}

/// The findings, without duplicates.
#[derive(Default)]
struct DoctorFindings {
    list: Vec<DoctorFinding>,
    reported: HashSet<(&'static str, String)>,
    /// The largest record id or place so far.
    max_sequence_number: u64,
}

impl DoctorFindings {
    fn add(&mut self, found: Vec<DoctorFinding>) {
        for finding in found {
            if self.reported.insert((finding.check, finding.place.clone())) {
                self.list.push(finding);
            }
        }
    }
}

/// Collects the findings of one transaction of the doctor, and tracks its repairs.
struct DoctorStepFindings {
    /// Whether the step repairs what it finds.
    repair: bool,
    findings: Vec<DoctorFinding>,
    inserter: WaitingJobInserter,
    max_sequence_number: u64,
}

impl DoctorStepFindings {
    /// Adds a finding. `repair_text` describes the repair, which the caller performs.
    fn report(
        &mut self,
        check: &str,
        place: impl Into<String>,
        message: impl Into<String>,
        repair_text: &str,
    ) -> Result<(), StoreError> {
        let repaired = self.repair.then(|| repair_text.to_owned());
        let finding = DoctorFinding::new(check, place.into(), message.into(), repaired)
            .ok_or_else(|| StoreError::refused(format!("unknown finding {check}")))?;

        self.findings.push(finding);
        Ok(())
    }

    fn track_sequence_number(&mut self, number: u64) {
        self.max_sequence_number = self.max_sequence_number.max(number);
    }
}

/// Moves rows of a table into quarantine.
fn quarantine_rows(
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
