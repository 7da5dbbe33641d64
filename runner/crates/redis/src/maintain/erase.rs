//! Deletes all keys of a benchmark's namespace, which no other program uses.
//!
//! Only `bench` calls this. It is not a method of `Store`, so no command can delete a deployment by
//! mistake.

use hourhand_store::StoreError;

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::scan::{SCAN_START, scan_keys_command};

/// Keys in one step. SCAN goes through the keys of other programs too.
const SCAN_COUNT: usize = 1_000;

impl RedisStore {
    /// Deletes everything in this namespace, waiting jobs too. Returns the number of keys.
    ///
    /// # Errors
    /// When the store is unavailable or refuses. Keys that were deleted before stay deleted.
    pub async fn erase(&self) -> Result<u64, StoreError> {
        let mut deleted = 0;
        let keys = &self.keys;

        for pattern in [
            keys.pattern(),
            keys.gates_pattern(),
            keys.tokens(),
            keys.minutes_pattern(),
            keys.schedules_pattern(),
            keys.journals_pattern(),
        ] {
            deleted += self.delete_matching_keys(pattern).await?;
        }
        Ok(deleted)
    }

    /// Deletes the replies that are stored for retries. No call may be in flight.
    ///
    /// # Errors
    /// As [`erase`](Self::erase).
    pub async fn forget_answers(&self) -> Result<u64, StoreError> {
        self.delete_matching_keys(self.keys.reply_key("*")).await
    }

    async fn delete_matching_keys(&self, pattern: String) -> Result<u64, StoreError> {
        let mut cursor = Some(SCAN_START.to_owned());
        let mut deleted = 0;

        while let Some(from) = cursor {
            let scan = scan_keys_command(&pattern, &from, SCAN_COUNT);
            let (next, mut items) = self.scan_step(&scan).await?;

            if !items.is_empty() {
                // UNLINK frees the memory of large keys in the background.
                let mut unlink = redis::cmd("UNLINK");
                while !items.is_empty() {
                    unlink.arg(&items.next_bytes()?[..]);
                    deleted += 1;
                }
                self.connection
                    .run_command(&unlink, ResendPolicy::Once)
                    .await?;
            }
            cursor = next;
        }
        Ok(deleted)
    }
}
