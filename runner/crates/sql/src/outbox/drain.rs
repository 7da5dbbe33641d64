//! Reads and changes the outbox table under a lock that one runner holds at a time.
//!
//! On a server, one transaction holds an advisory lock. A SQLite transaction would block the
//! application's writes during calls to the store. So there the lock is on a file, and only the
//! final writes have a transaction.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use hourhand_core::outbox::OutboxRowResult;

use super::owner::OwnerRow;
use super::statements::{after_seq, in_state, select_seqs};
use super::{OutboxRow, OutboxRowState, OutboxTableConnection, into_bytes, to_integers};
use crate::{DatabaseOutage, DatabaseSettings, DatabaseUrl, SqlDriverError, SqlValue};

/// The rows that one statement changes, apart from those of a batch.
const PAGE_SIZE: usize = 1_000;
/// The longest reason of a refusal, in bytes.
pub(super) const ERROR_BYTES_MAX: usize = 1_000;

/// The outbox table while this runner holds its lock. Changes take effect at [`Self::commit`].
pub struct LockedOutboxTable {
    pub(super) session: OutboxTableConnection,
    /// The row that notes the owner, if it was read and hasn't changed since.
    pub(super) owner_row: Option<OwnerRow>,
    _lock_file: Option<File>,
    idle_timeout: Duration,
    /// When the lock was taken, in milliseconds since 1970 on the database's clock.
    pub began_ms: u64,
}

impl LockedOutboxTable {
    /// Takes the lock. `None` if another runner holds it.
    pub(super) async fn begin(
        mut session: OutboxTableConnection,
        settings: &DatabaseSettings,
    ) -> Result<Option<Self>, SqlDriverError> {
        let unavailable = |reason| SqlDriverError::Unavailable(DatabaseOutage::total(reason));
        let url = settings
            .read_url()
            .map_err(|error| unavailable(error.to_string()))?;
        let (file, answer) = match url {
            DatabaseUrl::Sqlite(path) => {
                let Some(file) = try_lock_sibling_file(&path).map_err(unavailable)? else {
                    return Ok(None);
                };
                (Some(file), session.read(&session.sql.select_lock()).await?)
            }
            _ => (None, session.write(&session.sql.select_lock(), &[]).await?),
        };

        // The first column is 1 if this session has got the lock.
        let [1, now_ms] = to_integers(&answer)[..] else {
            session.commit().await?;
            return Ok(None);
        };
        Ok(Some(Self {
            session,
            owner_row: None,
            _lock_file: file,
            idle_timeout: settings.idle_timeout,
            began_ms: now_ms.unsigned_abs(),
        }))
    }

    /// Call it before each write to the store. It fails if the server has ended the transaction for being idle, as after
    /// this runner was frozen: another may have sent later rows by now.
    pub async fn confirm_lock(&mut self) -> Result<(), SqlDriverError> {
        if let Some(last_statement_at) = self.session.last_statement_at
            && last_statement_at.elapsed() > self.idle_timeout / 4
        {
            self.session.read("select 1").await?;
        }
        Ok(())
    }

    /// The first waiting rows. A row with a lower number may still be committed later.
    pub async fn waiting_rows(&mut self, limit: usize) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let condition = in_state(OutboxRowState::Waiting, None);
        if limit <= PAGE_SIZE {
            return self.session.select_rows(&condition, limit).await;
        }

        // One statement chooses all rows. Pages could see the end of a transaction without its beginning.
        let select = select_seqs(&condition, limit);
        let seqs = self.session.read_integers(&select).await?;

        let mut rows = self.rows_by_seq(&seqs).await?;
        rows.retain(|row| row.is_waiting);
        rows.sort_by_key(|row| row.seq);
        Ok(rows)
    }

    /// A page of the rows after `seq`, in order: the sent cancels and reschedules, and the waiting rows after `waiting_seq`.
    pub async fn rows_after(
        &mut self,
        seq: i64,
        waiting_seq: i64,
    ) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let condition = format!(
            "case state when 0 then seq > {waiting_seq} else state in (1, 3) and action <> 'enqueue' end"
        );
        self.session
            .select_rows(&after_seq(seq, &condition), PAGE_SIZE)
            .await
    }

    /// A page of the waiting cancels and reschedules after `seq`, in order.
    pub async fn waiting_changes_after(
        &mut self,
        seq: i64,
    ) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let condition = after_seq(seq, "state = 0 and action <> 'enqueue'");
        self.session.select_rows(&condition, PAGE_SIZE).await
    }

    /// The rows with these numbers.
    pub async fn rows_by_seq(&mut self, numbers: &[i64]) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let mut rows = Vec::new();
        for page in numbers.chunks(PAGE_SIZE) {
            let condition = self.session.sql.seq_in(page);
            rows.extend(self.session.select_rows(&condition, PAGE_SIZE).await?);
        }
        Ok(rows)
    }

    /// The highest number of a row.
    pub async fn last_seq(&mut self) -> Result<i64, SqlDriverError> {
        let select = "select max(seq) from hourhand_outbox";
        let answer = self.session.read(select).await?;
        Ok(answer.first_integer().unwrap_or(0))
    }

    /// Reads all of a row's job, or more than `bytes_max` of it.
    pub async fn read_full_job(
        &mut self,
        row: &mut OutboxRow,
        bytes_max: usize,
    ) -> Result<(), SqlDriverError> {
        if !row.is_truncated {
            return Ok(());
        }

        let select = self.session.sql.select_job(row.seq, bytes_max + 1);
        let mut answer = self.session.read(&select).await?;
        row.job = answer.values.pop().map(into_bytes).unwrap_or_default();
        row.is_truncated = row.job.len() > bytes_max;
        Ok(())
    }

    /// Marks rows as sent at this time. Without a result, they keep the one that they have.
    ///
    /// If the table lacks that column, and a resend `needs_result` or a cancel may have come too late, the word goes into `error`.
    pub async fn mark_sent(
        &mut self,
        rows: &[i64],
        at_ms: u64,
        result: Option<OutboxRowResult>,
        needs_result: bool,
    ) -> Result<(), SqlDriverError> {
        let mut set = format!(
            "state = 1, sent_at = {}",
            self.session.sql.timestamp_literal(at_ms)
        );
        if let Some(result) = result {
            let word = result.as_str();
            let has_column = self.session.has_result_column;
            let must_be_shown = needs_result || result == OutboxRowResult::Asked;
            let result_as_error = (must_be_shown && !has_column).then_some(word);

            match result.ignored_reason().or(result_as_error) {
                Some(text) => set += &format!(", error = '{text}'"),
                None => set += ", error = null",
            }
            if has_column {
                set += &format!(", result = '{word}'");
            }
        }
        self.update_rows(&set, rows, &[]).await
    }

    /// Marks a row as refused.
    pub async fn mark_refused(&mut self, row: i64, reason: &str) -> Result<(), SqlDriverError> {
        let text = escape_to_ascii(reason, ERROR_BYTES_MAX);
        let set = format!(
            "state = 2, sent_at = null, error = {}",
            self.session.sql.placeholder()
        );
        self.update_rows(&set, &[row], &[SqlValue::Text(text)])
            .await
    }

    /// Whether a row was sent after this time, even if it waits again.
    pub async fn has_sent_after(&mut self, ms: u64) -> Result<bool, SqlDriverError> {
        let condition = format!(
            "sent_at > {} order by sent_at",
            self.session.sql.timestamp_literal(ms)
        );
        let answer = self.session.read(&select_seqs(&condition, 1)).await?;
        Ok(answer.first_integer().is_some())
    }

    /// Lets the rows that were sent after this time wait again. They keep `sent_at`. Returns their number.
    pub async fn rewind(&mut self, after_ms: u64) -> Result<u64, SqlDriverError> {
        let lost = format!(
            "sent_at > {} and state + 0 = 1",
            self.session.sql.timestamp_literal(after_ms)
        );
        // The arithmetic on `state` and `seq` forces the planner to use the index on `sent_at`.
        let first = format!("select min(seq - 1) from hourhand_outbox where {lost}");
        let Some(mut cursor) = self.session.read(&first).await?.first_integer() else {
            return Ok(0);
        };

        let mut count = 0;
        loop {
            let select = select_seqs(&after_seq(cursor, &lost), PAGE_SIZE);
            let rows = self.session.read_integers(&select).await?;
            let Some(last) = rows.last() else {
                return Ok(count);
            };

            cursor = *last;
            self.update_rows("state = 0", &rows, &[]).await?;
            count += rows.len() as u64;
        }
    }

    /// Deletes a page of the rows that were sent more than `keep` ago. Returns whether there may be more.
    /// [Read the owner](Self::read_owner) first, so that its note stays.
    pub async fn delete_old(&mut self, keep: Duration) -> Result<bool, SqlDriverError> {
        let first_unsent = self.first_unsent_seq().await?;
        let cutoff_ms = self.began_ms.saturating_sub(keep.as_millis() as u64);
        let old = self.session.sql.sent_before(cutoff_ms);
        let select = format!(
            "select seq, action <> 'enqueue' from hourhand_outbox where {old} limit {PAGE_SIZE}"
        );

        // A cancel or a reschedule is held while it may apply to an earlier, unsent row.
        let mut to_hold = Vec::new();
        let mut to_delete = Vec::new();
        let integers = self.session.read_integers(&select).await?;
        let (rows, _) = integers.as_chunks();
        for &[seq, changes_a_job] in rows {
            if changes_a_job == 1 && seq > first_unsent {
                to_hold.push(seq);
            } else {
                to_delete.push(seq);
            }
        }

        let no_longer_held = select_seqs(&format!("state = 3 and seq < {first_unsent}"), PAGE_SIZE);
        to_delete.extend(self.session.read_integers(&no_longer_held).await?);

        let owner_only = select_seqs(&in_state(OutboxRowState::OwnerOnly, None), 1);
        to_delete.extend(self.session.read_integers(&owner_only).await?);
        self.spare_last_row(&mut to_delete).await?;

        let set_held = format!("state = {}, sent_at = null", OutboxRowState::Held as u8);
        self.update_rows(&set_held, &to_hold, &[]).await?;
        let delete = self.session.sql.delete(&to_delete);
        self.change_rows(&delete, &to_delete, &[]).await?;

        Ok(to_hold.len() + to_delete.len() >= PAGE_SIZE)
    }

    /// The lowest number of a refused or waiting row, or `i64::MAX`.
    async fn first_unsent_seq(&mut self) -> Result<i64, SqlDriverError> {
        let mut lowest = i64::MAX;
        for state in [OutboxRowState::Refused, OutboxRowState::Waiting] {
            let select = select_seqs(&in_state(state, None), 1);
            for seq in self.session.read_integers(&select).await? {
                lowest = lowest.min(seq);
            }
        }
        Ok(lowest)
    }

    /// Commits, and releases the lock.
    pub async fn commit(mut self) -> Result<(), SqlDriverError> {
        self.session.commit().await
    }

    /// Rolls back and releases the lock, but keeps the connection.
    pub async fn roll_back(mut self) {
        self.session.roll_back().await;
    }

    pub(super) async fn update_rows(
        &mut self,
        set: &str,
        rows: &[i64],
        parameters: &[SqlValue],
    ) -> Result<(), SqlDriverError> {
        self.change_rows(&self.session.sql.update(set, rows), rows, parameters)
            .await
    }

    async fn change_rows(
        &mut self,
        statement: &str,
        rows: &[i64],
        parameters: &[SqlValue],
    ) -> Result<(), SqlDriverError> {
        if rows.is_empty() {
            return Ok(());
        }

        self.owner_row.take_if(|row| rows.contains(&row.seq));

        // Rows that stay unchanged would be read again forever.
        match self.session.write(statement, parameters).await?.changed {
            0 => Err(SqlDriverError::Invalid(
                "an update or a delete has changed no row: remove triggers and policies from the table"
                    .into(),
            )),
            _ => Ok(()),
        }
    }
}

/// Every encoding of a database has ASCII, and PostgreSQL takes no zero byte.
pub(super) fn escape_to_ascii(text: &str, bytes_max: usize) -> String {
    let mut escaped = String::new();
    for c in text.chars().take(bytes_max) {
        if matches!(c, ' '..='~') {
            escaped.push(c);
        } else {
            escaped.extend(c.escape_unicode());
        }
    }

    escaped.truncate(bytes_max);
    escaped
}

/// Locks a file beside a SQLite database. Closing the database's own file would release all its locks in this process.
fn try_lock_sibling_file(database: &Path) -> Result<Option<File>, String> {
    let mut path = database
        .canonicalize()
        .unwrap_or_else(|_| database.to_owned())
        .into_os_string();
    path.push("-outbox-lock");
    let lock_error = |error| format!("cannot lock {}: {error}", path.display());

    // Opening for reading comes first, because another user may own the file.
    let file = File::open(&path)
        .or_else(|_| File::options().append(true).create(true).open(&path))
        .map_err(lock_error)?;

    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(lock_error(error)),
    }
}
