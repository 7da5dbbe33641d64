//! Stores journals of attempts. Writing one requires the job's lease, and they are deleted with the job's record.

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_store::records::journals::{JOURNAL_MS_MAX, check_journals};
use hourhand_store::{JobRef, JournalStore, JournalWrite, SettleReply, StoreError, StoredJournal};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::Tx;
use crate::operate::ids::find_record;
use crate::tables::finish::update_retained_size;
use crate::tables::rows::JobRow;

/// Old journals that one call removes.
const DELETIONS_MAX: u32 = 500;

#[async_trait]
impl JournalStore for SqliteStore {
    async fn write_journals(
        &self,
        journals: &[JournalWrite],
    ) -> Result<Vec<SettleReply>, StoreError> {
        check_journals(journals)?;
        let journals = journals.to_vec();
        self.database
            .write(NeedsFsync::No, move |tx| {
                journals
                    .iter()
                    .map(|write| write_if_leased(tx, write))
                    .collect()
            })
            .await
    }

    async fn copy_journal(
        &self,
        job: &JobRef,
        journal: &StoredJournal,
    ) -> Result<bool, StoreError> {
        let job = job.clone();
        let journal = journal.clone();

        self.database
            .write(NeedsFsync::No, move |tx| {
                let Some(record) = find_record(tx, &job)? else {
                    return Ok(false);
                };

                insert_journal(tx, record, &journal)?;
                if let Some(job) = JobRow::load(tx, record)? {
                    update_retained_size(tx, &job, &mut job.past_or_new())?;
                }
                Ok(true)
            })
            .await
    }

    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError> {
        let job = job.clone();
        self.database
            .read(move |tx| match find_record(tx, &job)? {
                Some(record) => load_journal(tx, record, attempt),
                None => Ok(None),
            })
            .await
    }
}

/// The journal of this attempt, or the latest one, unless it has expired.
fn load_journal(
    tx: &Tx<'_>,
    record: u64,
    attempt: Option<u32>,
) -> Result<Option<StoredJournal>, StoreError> {
    let sql = "SELECT attempt, at_ms, journal FROM journals WHERE record = ?1 AND attempt = ifnull(?2, attempt) \
               AND at_ms > ?3 ORDER BY at_ms DESC, attempt DESC LIMIT 1";
    let cutoff_ms = tx.now_ms.saturating_sub(JOURNAL_MS_MAX);

    tx.row(sql, (record, attempt, cutoff_ms), |row| {
        let journal = Bytes::from(row.get::<_, Vec<u8>>(2)?);
        Ok(StoredJournal {
            attempt: row.get(0)?,
            at_ms: row.get(1)?,
            journal,
        })
    })
}

fn write_if_leased(tx: &Tx<'_>, write: &JournalWrite) -> Result<SettleReply, StoreError> {
    if !tx.has_lease(&write.lease)? {
        return Ok(SettleReply::Stale);
    }

    let stored = StoredJournal {
        attempt: write.attempt,
        at_ms: tx.now_ms,
        journal: write.journal.clone(),
    };
    insert_journal(tx, write.lease.record, &stored)?;
    Ok(SettleReply::Done)
}

fn insert_journal(tx: &Tx<'_>, record: u64, stored: &StoredJournal) -> Result<(), StoreError> {
    check_free_space(tx, stored.journal.len() as u64)?;
    tx.exec(
        "INSERT OR REPLACE INTO journals VALUES (?1, ?2, ?3, ?4)",
        (record, stored.attempt, stored.at_ms, &stored.journal[..]),
    )
    .map(drop)
}

/// Removes journals that are too old, up to a bound.
pub(crate) fn delete_old_journals(tx: &Tx<'_>) -> Result<(), StoreError> {
    tx.exec(
        "DELETE FROM journals WHERE rowid IN \
         (SELECT rowid FROM journals WHERE at_ms <= ?1 ORDER BY at_ms LIMIT ?2)",
        (tx.now_ms.saturating_sub(JOURNAL_MS_MAX), DELETIONS_MAX),
    )
    .map(drop)
}
