//! Reads and changes the canaries of handlers, which are stored in fields of the `meta` hash.

use async_trait::async_trait;
use hourhand_store::records::canaries::check_canaries;
use hourhand_store::{CanaryStore, StoreError, StoredCanaries};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::into_text;

#[async_trait]
impl CanaryStore for RedisStore {
    async fn canaries(&self) -> Result<StoredCanaries, StoreError> {
        let mut cmd = redis::cmd("HMGET");
        cmd.arg(self.keys.global("meta"))
            .arg("canaries_version")
            .arg("canaries");
        let mut items = self.query_items(&cmd).await?;

        Ok(StoredCanaries {
            version: items.next_text()?.parse().unwrap_or(0),
            record: items.next_text()?,
        })
    }

    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
        check_canaries(record)?;

        let script = &self.scripts.change_canaries;
        let expected_version = version.to_string();
        let args = [expected_version.as_str(), record];
        let reply = self
            .connection
            .run_script(script, self.keys.job_keys(), &args, ResendPolicy::Once)
            .await?;

        Ok(into_text(reply)?.parse().ok())
    }
}
