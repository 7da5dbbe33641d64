//! Tokens of the HTTP API.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::records::tokens::{check_token, too_many_tokens};
use hourhand_store::{ApiTokenStore, StoreError, StoredApiToken, TOKENS_MAX};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::Tx;

#[async_trait]
impl ApiTokenStore for SqliteStore {
    async fn tokens(&self) -> Result<Vec<StoredApiToken>, StoreError> {
        self.database.read(load_tokens).await
    }

    async fn add_token(&self, token: &StoredApiToken) -> Result<bool, StoreError> {
        check_token(token)?;
        let token = token.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| insert_token(tx, &token))
            .await
    }

    async fn revoke_token(&self, name: &Name) -> Result<bool, StoreError> {
        let name = name.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let deleted = tx.exec(
                    "DELETE FROM tokens WHERE ns = ?1 AND name = ?2",
                    (tx.ns, name.as_str()),
                )?;
                Ok(deleted > 0)
            })
            .await
    }
}

fn load_tokens(tx: &Tx<'_>) -> Result<Vec<StoredApiToken>, StoreError> {
    let rows = tx.rows(
        "SELECT name, record FROM tokens WHERE ns = ?1 ORDER BY name",
        [tx.ns],
        |row| Ok((row.get::<_, String>(0)?, row.get(1)?)),
    )?;

    // Skip tokens with an invalid name: the API could not refer to such a token, so it must not accept it either.
    let token = |(name, record): (String, String)| {
        Some(StoredApiToken {
            name: Name::new(&name).ok()?,
            record,
        })
    };
    Ok(rows.into_iter().filter_map(token).collect())
}

/// Stores a token. Returns false if another token has its name. Repeating a call succeeds again.
fn insert_token(tx: &Tx<'_>, token: &StoredApiToken) -> Result<bool, StoreError> {
    let name = token.name.as_str();
    let record = &token.record;
    let stored = tx.row(
        "SELECT record FROM tokens WHERE ns = ?1 AND name = ?2",
        (tx.ns, name),
        |row| row.get::<_, String>(0),
    )?;
    if let Some(stored) = stored {
        return Ok(stored == *record);
    }

    let token_count = tx.number("SELECT count(*) FROM tokens WHERE ns = ?1", [tx.ns])?;
    if token_count >= TOKENS_MAX as u64 {
        return Err(too_many_tokens());
    }
    check_free_space(tx, record.len() as u64)?;

    tx.exec(
        "INSERT INTO tokens (ns, name, record) VALUES (?1, ?2, ?3)",
        (tx.ns, name, record),
    )?;
    Ok(true)
}
