//! One turn of a runner at the outbox table.
//!
//! On a server, the turn is one transaction, which has a lock of the server. A transaction of SQLite would stop the
//! application's writes while the store is called. So there the lock is on a file, and only the last writes have one.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use hourhand_core::outbox::RowResult;

use super::text::{after, in_state, seqs};
use super::{Row, Session, State, bytes, numbers};
use crate::{Address, Error, Settings, Trouble, Value};

/// The rows that one statement changes, apart from those of a batch.
const PAGE: usize = 1_000;
/// The longest reason of a refusal, in bytes.
pub(super) const ERROR_BYTES_MAX: usize = 1_000;

/// The right to send rows. Its changes count once it [ends](Self::end).
pub struct Drain {
    session: Session,
    _file: Option<File>,
    idle_timeout: Duration,
    /// When it began, in milliseconds since 1970 on the database's clock.
    pub began_ms: u64,
}

impl Drain {
    pub(super) async fn begin(
        mut session: Session,
        settings: &Settings,
    ) -> Result<Option<Self>, Error> {
        let down = |why| Error::Unavailable(Trouble::down(why));
        let (file, answer) = match settings.address().map_err(down)? {
            Address::Sqlite(path) => {
                let Some(file) = lock_beside(&path).map_err(down)? else {
                    return Ok(None);
                };
                (Some(file), session.read(&session.text.lock()).await?)
            }
            _ => (None, session.write(&session.text.lock(), &[]).await?),
        };
        let [1, now_ms] = numbers(&answer)[..] else {
            return session.commit().await.map(|()| None);
        };
        Ok(Some(Self {
            session,
            _file: file,
            idle_timeout: settings.idle_timeout,
            began_ms: now_ms.unsigned_abs(),
        }))
    }

    /// Call it before each write to the store. It fails if the server has ended the transaction for being idle, as after
    /// this runner was frozen: another may have sent later rows by now.
    pub async fn hold(&mut self) -> Result<(), Error> {
        if self
            .session
            .used
            .is_some_and(|used| used.elapsed() > self.idle_timeout / 4)
        {
            self.session.read("select 1").await?;
        }
        Ok(())
    }

    /// The first waiting rows. A row with a lower number may still be committed later.
    pub async fn waiting(&mut self, limit: usize) -> Result<Vec<Row>, Error> {
        self.session
            .rows(&in_state(State::Waiting, None), limit)
            .await
    }

    /// A page of the rows after `seq`, in order: the sent cancels and reschedules, and the waiting rows after `waiting_seq`.
    pub async fn later(&mut self, seq: i64, waiting_seq: i64) -> Result<Vec<Row>, Error> {
        let which = format!(
            "case state when 0 then seq > {waiting_seq} else state <> 2 and action <> 'enqueue' end"
        );
        self.session.rows(&after(seq, &which), PAGE).await
    }

    /// The rows with these numbers.
    pub async fn numbered(&mut self, numbers: &[i64]) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        for page in numbers.chunks(PAGE) {
            rows.extend(
                self.session
                    .rows(&self.session.text.among(page), PAGE)
                    .await?,
            );
        }
        Ok(rows)
    }

    /// The highest number of a row.
    pub async fn last_row(&mut self) -> Result<i64, Error> {
        Ok(self
            .session
            .read("select max(seq) from hourhand_outbox")
            .await?
            .number()
            .unwrap_or(0))
    }

    /// Reads all of a row's job, or more than `bytes_max` of it.
    pub async fn complete(&mut self, row: &mut Row, bytes_max: usize) -> Result<(), Error> {
        if row.is_cut {
            let mut answer = self
                .session
                .read(&self.session.text.job(row.seq, bytes_max + 1))
                .await?;
            row.job = answer.values.pop().map(bytes).unwrap_or_default();
            row.is_cut = row.job.len() > bytes_max;
        }
        Ok(())
    }

    /// Marks rows as sent at this time. Without a result, they keep the one that they have.
    ///
    /// If a resend `needs_result` and the table lacks that column, the word goes into `error`.
    pub async fn mark_sent(
        &mut self,
        rows: &[i64],
        at_ms: u64,
        result: Option<RowResult>,
        needs_result: bool,
    ) -> Result<(), Error> {
        let mut set = format!("state = 1, sent_at = {}", self.session.text.time(at_ms));
        if let Some(result) = result {
            let word = result.as_str();
            let has_column = self.session.has_result;

            match result
                .why_ignored()
                .or((needs_result && !has_column).then_some(word))
            {
                Some(text) => set += &format!(", error = '{text}'"),
                None => set += ", error = null",
            }
            if has_column {
                set += &format!(", result = '{word}'");
            }
        }
        self.update(&set, rows, &[]).await
    }

    /// Marks a row as refused.
    pub async fn refuse(&mut self, row: i64, why: &str) -> Result<(), Error> {
        // Every encoding of a database has ASCII, and PostgreSQL takes no zero byte.
        let plain = |c: char| {
            if matches!(c, ' '..='~') {
                c.to_string()
            } else {
                c.escape_unicode().to_string()
            }
        };
        let mut text: String = why.chars().take(ERROR_BYTES_MAX).map(plain).collect();
        text.truncate(ERROR_BYTES_MAX);
        let set = format!(
            "state = 2, sent_at = null, error = {}",
            self.session.text.placeholder()
        );
        self.update(&set, &[row], &[Value::Text(text)]).await
    }

    /// Whether a row was sent after this time.
    pub async fn has_sent_after(&mut self, ms: u64) -> Result<bool, Error> {
        let which = format!(
            "sent_at > {} and state + 0 = 1 order by sent_at",
            self.session.text.time(ms)
        );
        Ok(self
            .session
            .read(&seqs(&which, 1))
            .await?
            .number()
            .is_some())
    }

    /// Lets the rows that were sent after this time wait again. They keep `sent_at`. Returns their number.
    pub async fn rewind(&mut self, after_ms: u64) -> Result<u64, Error> {
        let lost = format!(
            "sent_at > {} and state + 0 = 1",
            self.session.text.time(after_ms)
        );
        // The sums leave the server only the index of times.
        let first = format!("select min(seq - 1) from hourhand_outbox where {lost}");
        let Some(mut cursor) = self.session.read(&first).await?.number() else {
            return Ok(0);
        };
        let mut count = 0;
        loop {
            let rows = numbers(
                &self
                    .session
                    .read(&seqs(&after(cursor, &lost), PAGE))
                    .await?,
            );
            let Some(last) = rows.last() else {
                return Ok(count);
            };
            cursor = *last;
            self.update("state = 0", &rows, &[]).await?;
            count += rows.len() as u64;
        }
    }

    /// Deletes a page of the rows that were sent more than `keep` ago. Returns whether there may be more.
    pub async fn delete_old(&mut self, keep: Duration) -> Result<bool, Error> {
        let mut first_open = i64::MAX;
        for state in [State::Refused, State::Waiting] {
            let first = numbers(&self.session.read(&seqs(&in_state(state, None), 1)).await?);
            first_open = first.into_iter().fold(first_open, i64::min);
        }
        let old = self
            .session
            .text
            .sent_before(self.began_ms.saturating_sub(keep.as_millis() as u64));
        let select = format!(
            "select seq, action <> 'enqueue' from hourhand_outbox where {old} limit {PAGE}"
        );
        let (mut held, mut gone) = (Vec::new(), Vec::new());
        for row in numbers(&self.session.read(&select).await?).chunks_exact(2) {
            (if row[1] == 1 && row[0] > first_open {
                &mut held
            } else {
                &mut gone
            })
            .push(row[0]);
        }
        gone.extend(numbers(
            &self
                .session
                .read(&seqs(&format!("state = 3 and seq < {first_open}"), PAGE))
                .await?,
        ));
        self.update(
            &format!("state = {}, sent_at = null", State::Held as u8),
            &held,
            &[],
        )
        .await?;
        self.change(&self.session.text.delete(&gone), &gone, &[])
            .await?;
        Ok(held.len() + gone.len() >= PAGE)
    }

    /// Commits, and lets another runner have a turn.
    pub async fn end(mut self) -> Result<(), Error> {
        self.session.commit().await
    }

    /// Ends the turn without its changes, and keeps the connection.
    pub async fn give_up(mut self) {
        self.session.roll_back().await;
    }

    async fn update(&mut self, set: &str, rows: &[i64], parameters: &[Value]) -> Result<(), Error> {
        self.change(&self.session.text.update(set, rows), rows, parameters)
            .await
    }

    async fn change(
        &mut self,
        statement: &str,
        rows: &[i64],
        parameters: &[Value],
    ) -> Result<(), Error> {
        if rows.is_empty() {
            return Ok(());
        }
        // Rows that stay as they are would be read without end.
        match self.session.write(statement, parameters).await?.changed {
            0 => Err(Error::Invalid(
                "an update or a delete has changed no row: remove triggers and policies from the table"
                    .into(),
            )),
            _ => Ok(()),
        }
    }
}

/// Locks a file beside a SQLite database. Closing the database's own file would release all its locks in this process.
fn lock_beside(database: &Path) -> Result<Option<File>, String> {
    let mut path = database
        .canonicalize()
        .unwrap_or_else(|_| database.to_owned())
        .into_os_string();
    path.push("-outbox-lock");
    let cannot = |error| format!("cannot lock {}: {error}", path.display());
    // Another user may have made it.
    let file = File::open(&path)
        .or_else(|_| File::options().append(true).create(true).open(&path))
        .map_err(cannot)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(cannot(error)),
    }
}
