//! The table `hourhand_receipts`. A row shows that a job has written, and has the job's outcome.

use std::sync::Arc;

use crate::{
    Database, DatabaseAccess, DatabaseAttemptVerdict, DatabaseOutage, DatabaseRegistry, SqlDialect,
    SqlDriverError, SqlValue, TransactionAccessMode,
};

/// The largest outcome in a receipt, in bytes.
pub(crate) const OUTCOME_BYTES_MAX: usize = 64 << 20;
/// The receipts that one statement lists or deletes.
const PAGE_SIZE: usize = 500;

/// Identifies a job in all its attempts: a SHA-256 hash.
pub type ReceiptKey = [u8; 32];

/// A receipt without its outcome.
#[derive(Debug, Clone, Copy)]
pub struct Receipt<'a> {
    /// The column `job_key`.
    pub key: &'a ReceiptKey,
    /// The column `job`, which names the job in ASCII.
    pub job: &'a str,
}

/// A random key, so that checks do not wait for each other.
pub(crate) fn random_key() -> ReceiptKey {
    ring::rand::generate(&ring::rand::SystemRandom::new())
        .map(|key| key.expose())
        .unwrap_or_default()
}

/// The statements that create the table.
pub fn schema(dialect: SqlDialect) -> &'static str {
    match dialect {
        SqlDialect::Postgres => {
            "create table hourhand_receipts (
  job_key    bytea primary key,
  job        text not null,
  outcome    bytea,
  written_at timestamptz not null default now()
);
create index hourhand_receipts_written_at on hourhand_receipts (written_at);
"
        }
        SqlDialect::Mysql => {
            "create table hourhand_receipts (
  job_key    binary(32) primary key,
  job        text not null,
  outcome    longblob,
  written_at timestamp not null default current_timestamp,
  index hourhand_receipts_written_at (written_at)
) engine = InnoDB, character set = utf8mb4;
"
        }
        SqlDialect::Sqlite => {
            "create table hourhand_receipts (
  job_key    blob primary key,
  job        text not null,
  outcome    blob,
  written_at text not null default current_timestamp
);
create index hourhand_receipts_written_at on hourhand_receipts (written_at);
"
        }
    }
}

/// The outage for a table that is missing, or that the user may not use. `reason` is the server's
/// message.
pub(crate) fn unusable_table(reason: impl std::fmt::Display) -> DatabaseOutage {
    let message = format!(
        "cannot use the table hourhand_receipts: {reason}: create it as `hourhand database schema NAME` prints it; the \
         runner must be allowed to select, insert, update and delete"
    );
    DatabaseOutage {
        min_access: DatabaseAccess::Write,
        message,
    }
}

pub(crate) fn outcome_too_large(bytes: usize) -> String {
    format!(
        "nothing was written, because the job's result and new jobs take {bytes} bytes in its receipt: expected at \
         most 64 MiB"
    )
}

fn placeholder(dialect: SqlDialect, number: usize) -> String {
    if dialect == SqlDialect::Postgres {
        format!("${number}")
    } else {
        "?".to_owned()
    }
}

/// Reads the outcome for a key.
pub(crate) fn select_outcome_sql(dialect: SqlDialect) -> String {
    format!(
        "select outcome from hourhand_receipts where job_key = {}",
        placeholder(dialect, 1)
    )
}

/// Deletes the receipt with a key and an outcome. Another attempt may have replaced it meanwhile.
pub(crate) fn delete_sql(dialect: SqlDialect) -> String {
    let key = placeholder(dialect, 1);
    let outcome = placeholder(dialect, 2);
    format!("delete from hourhand_receipts where job_key = {key} and outcome = {outcome}")
}

/// The key that a job had at its first attempt, for a job whose key can change. An extra row with
/// the key `alias` stores it in the column `outcome`.
///
/// # Errors
/// Why the job cannot start.
pub async fn first_key(
    databases: &DatabaseRegistry,
    database: &Arc<Database>,
    alias: &ReceiptKey,
    current: Receipt<'_>,
) -> Result<ReceiptKey, DatabaseAttemptVerdict> {
    if let Some(outage) = database.outage(DatabaseAccess::Write) {
        return Err(DatabaseAttemptVerdict::wait_out(database, &outage));
    }
    let dialect = database
        .dialect()
        .map_err(|outage| DatabaseAttemptVerdict::report_outage(database, &outage))?;

    let insert = match dialect {
        SqlDialect::Postgres => "values ($1, $2, $3) on conflict do nothing",
        SqlDialect::Mysql => "values (?, ?, ?) on duplicate key update job = job",
        SqlDialect::Sqlite => "values (?, ?, ?) on conflict do nothing",
    };
    let insert = format!("insert into hourhand_receipts (job_key, job, outcome) {insert}");
    let row = [
        SqlValue::Bytes(alias.to_vec()),
        SqlValue::Text(current.job.to_owned()),
        SqlValue::Bytes(current.key.to_vec()),
    ];
    let to_verdict = |error| DatabaseAttemptVerdict::from_receipt_error(database, error);
    database
        .query(databases, &insert, &row, TransactionAccessMode::ReadWrite)
        .await
        .map_err(to_verdict)?;

    let mut rows = database
        .query(
            databases,
            &select_outcome_sql(dialect),
            &row[..1],
            TransactionAccessMode::ReadOnly,
        )
        .await
        .map_err(to_verdict)?;
    match rows.values.pop() {
        Some(SqlValue::Bytes(stored_key)) => Ok(stored_key.try_into().unwrap_or(*current.key)),
        _ => Ok(*current.key),
    }
}

/// The columns `job_key` and `job` of a receipt.
pub struct ReceiptRow {
    pub key: Vec<u8>,
    pub job: String,
}

/// Lists and deletes the receipts that are older than `keep_receipts`.
pub struct OldReceiptPruner<'a> {
    databases: &'a DatabaseRegistry,
    database: &'a Database,
    dialect: SqlDialect,
    /// The condition in SQL.
    expiry_condition: String,
}

impl<'a> OldReceiptPruner<'a> {
    /// A pruner for one database.
    ///
    /// # Errors
    /// When its URL cannot be read.
    pub fn new(
        databases: &'a DatabaseRegistry,
        database: &'a Database,
    ) -> Result<Self, SqlDriverError> {
        let dialect = database.dialect().map_err(SqlDriverError::Unavailable)?;
        let seconds = database.settings().keep_receipts.as_secs();
        let expiry_condition = match dialect {
            SqlDialect::Postgres => format!("written_at < now() - interval '{seconds} seconds'"),
            SqlDialect::Mysql => format!("written_at < now() - interval {seconds} second"),
            SqlDialect::Sqlite => format!("written_at < datetime('now', '-{seconds} seconds')"),
        };

        Ok(Self {
            databases,
            database,
            dialect,
            expiry_condition,
        })
    }

    /// The key and `job` of the oldest receipts whose `job` begins with `prefix`, after `skipped` rows.
    ///
    /// # Errors
    /// Those of a driver.
    pub async fn page(
        &self,
        prefix: &str,
        skipped: usize,
    ) -> Result<Vec<ReceiptRow>, SqlDriverError> {
        let text = format!(
            "select job_key, job from hourhand_receipts where {} and substr(job, 1, {}) = {} \
             order by written_at, job_key limit {PAGE_SIZE} offset {skipped}",
            self.expiry_condition,
            prefix.chars().count(),
            placeholder(self.dialect, 1)
        );
        let parameters = [SqlValue::Text(prefix.to_owned())];
        let rows = self
            .database
            .query(
                self.databases,
                &text,
                &parameters,
                TransactionAccessMode::ReadOnly,
            )
            .await?;

        let receipt = |row: &[SqlValue]| match row {
            [SqlValue::Bytes(key), SqlValue::Text(job)] => Ok(ReceiptRow {
                key: key.clone(),
                job: job.clone(),
            }),
            _ => Err(SqlDriverError::Unavailable(unusable_table(
                "job_key or job has another type",
            ))),
        };
        rows.values.chunks(2).map(receipt).collect()
    }

    /// Deletes the expired receipts among `keys`, which must not be empty. Returns their number.
    ///
    /// # Errors
    /// Those of a driver.
    pub async fn delete(&self, keys: Vec<Vec<u8>>) -> Result<u64, SqlDriverError> {
        let placeholders: Vec<String> = (1..=keys.len())
            .map(|number| placeholder(self.dialect, number))
            .collect();
        let text = format!(
            "delete from hourhand_receipts where job_key in ({}) and {}",
            placeholders.join(", "),
            self.expiry_condition
        );

        let keys: Vec<SqlValue> = keys.into_iter().map(SqlValue::Bytes).collect();
        let deleted = self
            .database
            .query(
                self.databases,
                &text,
                &keys,
                TransactionAccessMode::ReadWrite,
            )
            .await?;
        Ok(deleted.changed)
    }
}
