//! Stores logs and progress of jobs. Writing them requires the job's lease. The column `attempt` holds the log number:
//! see `runner/crates/store/src/work/logs.rs`.

use async_trait::async_trait;
use hourhand_core::effects::StoredProgress;
use hourhand_store::checks::check_logs;
use hourhand_store::history::{JobProgressWithLease, LeaseSessionAndToken};
use hourhand_store::work::logs::{number_for, opening_after};
use hourhand_store::{AttemptLog, JobLogStore, JobRef, LogWrite, SettleReply, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::Tx;
use crate::operate::ids::find_record;

/// The logs of this many last attempts are kept.
const ATTEMPTS_KEPT: u32 = 20;

#[async_trait]
impl JobLogStore for SqliteStore {
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<SettleReply>, StoreError> {
        if logs.is_empty() {
            return Ok(Vec::new());
        }
        check_logs(logs)?;

        let logs = logs.to_vec();
        self.database
            .write(NeedsFsync::No, move |tx| {
                logs.iter().map(|log| write_log(tx, log)).collect()
            })
            .await
    }

    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        let job = job.clone();
        self.database
            .read(move |tx| match find_record(tx, &job)? {
                Some(record) => load_logs(tx, record),
                None => Ok(Vec::new()),
            })
            .await
    }
}

/// The logs of a job, the oldest first.
pub(crate) fn load_logs(tx: &Tx<'_>, record: u64) -> Result<Vec<AttemptLog>, StoreError> {
    tx.rows(
        "SELECT attempt, text FROM logs WHERE record = ?1 ORDER BY attempt",
        [record],
        |row| Ok(AttemptLog::kept(row.get(0)?, row.get(1)?)),
    )
}

/// Writes one log. A write without the lease is rejected, but not counted as stale: the settlement that follows is counted.
fn write_log(tx: &Tx<'_>, log: &LogWrite) -> Result<SettleReply, StoreError> {
    let lease = &log.lease;
    if !tx.has_lease(lease)? {
        return Ok(SettleReply::Stale);
    }

    let latest = latest_log_number(tx, lease.record)?;
    let number = number_for(latest, log.attempt);
    let is_first_after_requeue = number > latest && opening_after(latest).is_none();
    if is_first_after_requeue {
        // The log replaces the empty row that marks the requeue.
        tx.exec(
            "DELETE FROM logs WHERE record = ?1 AND attempt = ?2",
            (lease.record, latest),
        )?;
    }

    tx.exec(
        "INSERT OR REPLACE INTO logs VALUES (?1, ?2, ?3)",
        (lease.record, number, &log.text),
    )?;
    tx.exec(
        "DELETE FROM logs WHERE record = ?1 AND attempt <= \
         (SELECT attempt FROM logs WHERE record = ?1 ORDER BY attempt DESC LIMIT 1 OFFSET ?2)",
        (lease.record, ATTEMPTS_KEPT),
    )?;

    if let Some(progress) = &log.progress {
        let seen = StoredProgress {
            percent: progress.percent,
            message: progress.message.clone(),
            attempt: log.attempt,
            at_us: tx.now_us,
        };
        let by = LeaseSessionAndToken {
            session: lease.session.to_string(),
            token: lease.token,
        };
        save_progress(tx, lease.record, &JobProgressWithLease { by, seen })?;
    }
    Ok(SettleReply::Done)
}

/// The number of a job's last log; 0 without any.
fn latest_log_number(tx: &Tx<'_>, record: u64) -> Result<u64, StoreError> {
    tx.number("SELECT max(attempt) FROM logs WHERE record = ?1", [record])
}

/// Marks a requeue or a new step with an empty row, so that later attempts get higher log numbers.
pub(crate) fn start_log_series(tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
    let Some(opening) = opening_after(latest_log_number(tx, record)?) else {
        return Ok(());
    };
    tx.exec("INSERT INTO logs VALUES (?1, ?2, '')", (record, opening))
        .map(drop)
}

/// The progress that a job has reported last.
pub(crate) fn load_progress(
    tx: &Tx<'_>,
    record: u64,
) -> Result<Option<JobProgressWithLease>, StoreError> {
    tx.row(
        "SELECT session, token, percent, message, attempt, at_us FROM progress WHERE record = ?1",
        [record],
        |row| {
            let by = LeaseSessionAndToken {
                session: row.get(0)?,
                token: row.get(1)?,
            };
            let seen = StoredProgress {
                percent: row.get(2)?,
                message: row.get(3)?,
                attempt: row.get(4)?,
                at_us: row.get(5)?,
            };
            Ok(JobProgressWithLease { by, seen })
        },
    )
}

pub(crate) fn save_progress(
    tx: &Tx<'_>,
    record: u64,
    reported: &JobProgressWithLease,
) -> Result<(), StoreError> {
    let JobProgressWithLease { by, seen } = reported;
    tx.exec(
        "INSERT OR REPLACE INTO progress (record, attempt, session, token, at_us, percent, message) \
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
        (record, seen.attempt, &by.session, by.token, seen.at_us, seen.percent, &seen.message),
    )
    .map(drop)
}

/// Removes the progress of earlier runs when a job is reclaimed. They may have had the same attempt number, and nothing
/// else distinguishes them after the reclaim.
pub(crate) fn delete_progress_of_other_leases(
    tx: &Tx<'_>,
    record: u64,
    session: &str,
    token: u64,
) -> Result<(), StoreError> {
    tx.exec(
        "DELETE FROM progress WHERE record = ?1 AND (session <> ?2 OR token <> ?3)",
        (record, session, token),
    )
    .map(drop)
}
