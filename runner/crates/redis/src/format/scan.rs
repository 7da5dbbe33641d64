//! Scans large hashes and sets in bounded steps.

use hourhand_store::StoreError;
use redis::{Cmd, Value};

use super::reply::{Items, text};
use crate::RedisStore;
use crate::connection::Repeat;

/// Most bytes of records that one script reads, assuming that every record is as large as the
/// largest.
const STEP_BYTES: u64 = 4 << 20;
/// The cursor that starts a scan. Redis returns it again at the end.
pub(crate) const SCAN_START: &str = "0";

/// What a step through a hash returns of each entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Walk {
    /// The field alone.
    Names,
    /// The field, the size of the record, and the record up to its payload.
    Records,
}

impl RedisStore {
    /// Runs a command that only reads, and returns the items of its reply.
    pub(crate) async fn query_items(&self, cmd: &Cmd) -> Result<Items, StoreError> {
        let reply = self.connection.command(cmd, Repeat::Once).await?;
        Items::of(reply)
    }

    /// Runs one step of a scan. Returns the next cursor, `None` at the end, and the items.
    pub(crate) async fn scan_step(&self, cmd: &Cmd) -> Result<(Option<String>, Items), StoreError> {
        let reply = self.connection.command(cmd, Repeat::Once).await?;
        step_of(reply)
    }

    /// One step through a hash; the values stay in Redis. Returns the next cursor, `None` at the
    /// end, and the entries.
    pub(crate) async fn walk(
        &self,
        name: &str,
        cursor: &str,
        count: usize,
        mode: Walk,
    ) -> Result<(Option<String>, Items), StoreError> {
        let keys = [self.keys.global(name)];
        let count = count.to_string();
        let mode = match mode {
            Walk::Names => "names",
            Walk::Records => "records",
        };
        let args = [cursor, &count, mode];

        let reply = self
            .connection
            .script(&self.scripts.scan, &keys, &args, Repeat::Once)
            .await?;
        let mut items = Items::of(reply)?;
        Ok((read_cursor(&mut items)?, items))
    }

    /// How many records of the largest size one script may read, from 1 to `max`.
    pub(crate) async fn jobs_in_a_step(&self, max: usize) -> Result<usize, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("meta")).arg("record_max");
        let reply = self.connection.command(&cmd, Repeat::Once).await?;
        let largest_record_bytes = text(reply)?.parse().unwrap_or(1).max(1);

        let count = usize::try_from(STEP_BYTES / largest_record_bytes).unwrap_or(max);
        Ok(count.clamp(1, max))
    }
}

/// One step of SSCAN, HSCAN or ZSCAN, for about `count` entries.
pub(crate) fn scan_command(command: &str, key: &str, cursor: &str, count: usize) -> Cmd {
    let mut scan = redis::cmd(command);
    scan.arg(key).arg(cursor).arg("COUNT").arg(count);
    scan
}

/// One step of SCAN, through about `count` keys of the whole database.
pub(crate) fn scan_keys_command(pattern: &str, cursor: &str, count: usize) -> Cmd {
    let mut scan = redis::cmd("SCAN");
    scan.arg(cursor).arg("MATCH").arg(pattern);
    scan.arg("COUNT").arg(count);
    scan
}

/// `None` at the end of the scan.
fn read_cursor(reply: &mut Items) -> Result<Option<String>, StoreError> {
    let cursor = reply.text()?;
    Ok((cursor != SCAN_START).then_some(cursor))
}

/// Parses a reply of SCAN, SSCAN, HSCAN or ZSCAN: the next cursor, `None` at the end, and the
/// items.
pub(crate) fn step_of(reply: Value) -> Result<(Option<String>, Items), StoreError> {
    let mut reply = Items::of(reply)?;
    let next_cursor = read_cursor(&mut reply)?;
    Ok((next_cursor, reply.list()?))
}
