//! Stores the canaries of handlers, as one record in the namespace's row.

use async_trait::async_trait;
use hourhand_store::records::canaries::check_canaries;
use hourhand_store::{Canaries, StoreError, StoredCanaries};

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::Tx;

#[async_trait]
impl Canaries for SqliteStore {
    async fn canaries(&self) -> Result<StoredCanaries, StoreError> {
        self.database.read(read).await
    }

    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
        check_canaries(record)?;
        let record = record.to_owned();
        self.database
            .write(Durable::Yes, move |tx| change(tx, version, &record))
            .await
    }
}

fn read(tx: &Tx<'_>) -> Result<StoredCanaries, StoreError> {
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

fn change(tx: &Tx<'_>, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
    let known = read(tx)?;
    if known.version == version + 1 && known.record == record {
        return Ok(Some(known.version));
    }
    // It may use the disk's reserve, because an abort or a rollback must work in a full store.
    let changed = tx.exec(
        "UPDATE namespaces SET canaries = ?3, canaries_version = ?2 + 1 WHERE ns = ?1 AND canaries_version = ?2",
        (tx.ns, version, record),
    )?;
    Ok((changed > 0).then_some(version + 1))
}
