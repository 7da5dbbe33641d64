//! Stores the canaries of handlers, as one record in the namespace's row.

use async_trait::async_trait;
use hourhand_store::records::canaries::check_canaries;
use hourhand_store::{CanaryStore, StoreError, StoredCanaries};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::Tx;

#[async_trait]
impl CanaryStore for SqliteStore {
    async fn canaries(&self) -> Result<StoredCanaries, StoreError> {
        self.database.read(load_canaries).await
    }

    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
        check_canaries(record)?;
        let record = record.to_owned();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                compare_and_swap(tx, version, &record)
            })
            .await
    }
}

fn load_canaries(tx: &Tx<'_>) -> Result<StoredCanaries, StoreError> {
    let stored = tx.row(
        "SELECT canaries_version, canaries FROM namespaces WHERE ns = ?1",
        [tx.ns],
        |row| {
            Ok(StoredCanaries {
                version: row.get(0)?,
                record: row.get(1)?,
            })
        },
    )?;
    Ok(stored.unwrap_or_default())
}

/// Replaces the record if it still has `version`, and returns the new version. Repeating a
/// successful call succeeds again.
fn compare_and_swap(tx: &Tx<'_>, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
    let stored = load_canaries(tx)?;
    let is_repeat = stored.version == version + 1 && stored.record == record;
    if is_repeat {
        return Ok(Some(stored.version));
    }

    // This may use the disk's reserve, because an abort or a rollback must work in a full store.
    let changed = tx.exec(
        "UPDATE namespaces SET canaries = ?3, canaries_version = ?2 + 1 WHERE ns = ?1 AND canaries_version = ?2",
        (tx.ns, version, record),
    )?;
    Ok((changed > 0).then_some(version + 1))
}
