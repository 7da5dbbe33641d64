//! Scans large hashes and sets in bounded steps.

use hourhand_store::StoreError;
use redis::{Cmd, Value};

use super::reply::{ArrayReplyReader, into_text};
use crate::RedisStore;
use crate::connection::ResendPolicy;

/// Most bytes of records that one script reads, assuming that every record is as large as the
/// largest.
const STEP_BYTES_MAX: u64 = 4 << 20;
/// The cursor that starts a scan. Redis returns it again at the end.
pub(crate) const SCAN_START: &str = "0";

/// What a step through a hash returns of each entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashScanMode {
    /// The field alone.
    Names,
    /// The field, the size of the record, and the record up to its payload.
    Records,
}

impl RedisStore {
    /// Runs a command that only reads, and returns the items of its reply.
    pub(crate) async fn query_items(&self, cmd: &Cmd) -> Result<ArrayReplyReader, StoreError> {
        let reply = self.connection.run_command(cmd, ResendPolicy::Once).await?;
        ArrayReplyReader::new(reply)
    }

    /// Runs one step of a scan. Returns the next cursor, `None` at the end, and the items.
    pub(crate) async fn scan_step(
        &self,
        cmd: &Cmd,
    ) -> Result<(Option<String>, ArrayReplyReader), StoreError> {
        let reply = self.connection.run_command(cmd, ResendPolicy::Once).await?;
        parse_scan_reply(reply)
    }

    /// One step through a hash; the values stay in Redis. Returns the next cursor, `None` at the
    /// end, and the entries.
    pub(crate) async fn scan_global_hash(
        &self,
        name: &str,
        cursor: &str,
        count: usize,
        mode: HashScanMode,
    ) -> Result<(Option<String>, ArrayReplyReader), StoreError> {
        let keys = [self.keys.global(name)];
        let count = count.to_string();
        let mode = match mode {
            HashScanMode::Names => "names",
            HashScanMode::Records => "records",
        };
        let args = [cursor, &count, mode];

        let reply = self
            .connection
            .run_script(&self.scripts.scan, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut items = ArrayReplyReader::new(reply)?;
        Ok((read_cursor(&mut items)?, items))
    }

    /// How many records of the largest size one script may read, from 1 to `max`.
    pub(crate) async fn records_per_step(&self, max: usize) -> Result<usize, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("meta")).arg("record_max");
        let reply = self
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;
        let largest_record_bytes = into_text(reply)?.parse().unwrap_or(1).max(1);

        let count = usize::try_from(STEP_BYTES_MAX / largest_record_bytes).unwrap_or(max);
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
fn read_cursor(reply: &mut ArrayReplyReader) -> Result<Option<String>, StoreError> {
    let cursor = reply.next_text()?;
    Ok((cursor != SCAN_START).then_some(cursor))
}

/// Parses a reply of SCAN, SSCAN, HSCAN or ZSCAN: the next cursor, `None` at the end, and the
/// items.
pub(crate) fn parse_scan_reply(
    reply: Value,
) -> Result<(Option<String>, ArrayReplyReader), StoreError> {
    let mut reply = ArrayReplyReader::new(reply)?;
    let next_cursor = read_cursor(&mut reply)?;
    Ok((next_cursor, reply.next_list()?))
}
