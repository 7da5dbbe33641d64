//! Reads and changes the canaries of handlers, which are stored in fields of the `meta` hash.

use async_trait::async_trait;
use hourhand_store::records::canaries::check_canaries;
use hourhand_store::{Canaries, StoreError, StoredCanaries};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::reply::{Items, text};

#[async_trait]
impl Canaries for RedisStore {
    async fn canaries(&self) -> Result<StoredCanaries, StoreError> {
        let mut cmd = redis::cmd("HMGET");
        cmd.arg(self.keys.global("meta"))
            .arg("canaries_version")
            .arg("canaries");
        let mut items = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
        Ok(StoredCanaries {
            version: items.text()?.parse().unwrap_or(0),
            record: items.text()?,
        })
    }

    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
        check_canaries(record)?;
        let (script, known) = (&self.scripts.change_canaries, version.to_string());
        let reply = self
            .connection
            .script(
                script,
                self.keys.of_jobs(),
                &[known.as_str(), record],
                Repeat::Once,
            )
            .await?;
        Ok(text(reply)?.parse().ok())
    }
}
