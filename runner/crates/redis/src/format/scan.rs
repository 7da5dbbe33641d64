//! Scans large hashes and sets in bounded steps.

use hourhand_store::StoreError;
use redis::Value;

use super::reply::{Items, text};
use crate::RedisStore;
use crate::connection::Repeat;

/// Most bytes of records that one script reads, assuming that every record is as large as the largest.
const STEP_BYTES: u64 = 4 << 20;

/// What a step through a hash returns of each entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Walk {
    /// The field alone.
    Names,
    /// The field, the size of the record, and the record up to its payload.
    Records,
}

impl RedisStore {
    /// One step through a hash; the values stay in Redis. Returns the next cursor, `None` at the end, and the entries.
    pub(crate) async fn walk(
        &self,
        name: &str,
        from: &str,
        count: usize,
        what: Walk,
    ) -> Result<(Option<String>, Items), StoreError> {
        let keys = [self.keys.global(name)];
        let count = count.to_string();
        let what = match what {
            Walk::Names => "names",
            Walk::Records => "records",
        };
        let reply = self
            .connection
            .script(
                &self.scripts.scan,
                &keys,
                &[from, &count, what],
                Repeat::Once,
            )
            .await?;
        let mut items = Items::of(reply)?;
        let next = items.text()?;
        Ok(((next != "0").then_some(next), items))
    }

    /// How many records of the largest size one script may read, `most` at most.
    pub(crate) async fn jobs_in_a_step(&self, most: usize) -> Result<usize, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("meta")).arg("record_max");
        let largest = text(self.connection.command(&cmd, Repeat::Once).await?)?
            .parse()
            .unwrap_or(1)
            .max(1);
        Ok(usize::try_from(STEP_BYTES / largest)
            .unwrap_or(most)
            .clamp(1, most))
    }
}

/// Parses a reply of SCAN, SSCAN, HSCAN or ZSCAN: the next cursor, `None` at the end, and the items.
pub(crate) fn step_of(reply: Value) -> Result<(Option<String>, Items), StoreError> {
    let mut reply = Items::of(reply)?;
    let next = reply.text()?;
    Ok(((next != "0").then_some(next), reply.list()?))
}
