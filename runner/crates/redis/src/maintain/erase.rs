//! Deletes all keys of a benchmark's namespace, which no other program uses.
//!
//! Only `bench` calls this. It is not a method of `Store`, so no command can delete a deployment by mistake.

use hourhand_store::StoreError;

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::scan::step_of;

/// Keys in one step. SCAN goes through the keys of other programs too.
const SCAN_COUNT: usize = 1_000;

impl RedisStore {
    /// Deletes everything in this namespace, waiting jobs too. Returns the number of keys.
    ///
    /// # Errors
    /// When the store is unavailable or refuses. Keys that were deleted before stay deleted.
    pub async fn erase(&self) -> Result<u64, StoreError> {
        let mut gone = 0;
        let keys = &self.keys;
        for pattern in [
            keys.pattern(),
            keys.tokens(),
            keys.minutes(),
            keys.schedules_pattern(),
            keys.journals_pattern(),
        ] {
            gone += self.unlink(pattern).await?;
        }
        Ok(gone)
    }

    /// Deletes the replies that are stored for retries. No call may be in flight.
    ///
    /// # Errors
    /// As [`erase`](Self::erase).
    pub async fn forget_answers(&self) -> Result<u64, StoreError> {
        self.unlink(self.keys.once("*")).await
    }

    async fn unlink(&self, pattern: String) -> Result<u64, StoreError> {
        let (mut cursor, mut gone) = (Some("0".to_owned()), 0);
        while let Some(from) = cursor {
            let mut scan = redis::cmd("SCAN");
            scan.arg(from)
                .arg("MATCH")
                .arg(&pattern)
                .arg("COUNT")
                .arg(SCAN_COUNT);
            let (next, mut items) = step_of(self.connection.command(&scan, Repeat::Once).await?)?;
            if !items.is_empty() {
                // UNLINK frees the memory of large keys in the background.
                let mut unlink = redis::cmd("UNLINK");
                while !items.is_empty() {
                    unlink.arg(&items.bytes()?[..]);
                    gone += 1;
                }
                self.connection.command(&unlink, Repeat::Once).await?;
            }
            cursor = next;
        }
        Ok(gone)
    }
}
