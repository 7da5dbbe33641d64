//! Reads and changes the state of handlers: the Rust side of lua/records/state_read.lua,
//! lua/records/state_change.lua and lua/records/state_delete.lua. Also lists
//! buckets and entries for operators.

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::effects::{
    StateBucketSummary, StateChange, StateEffects, StateEntry, StateSnapshot, StateValue,
};
use hourhand_core::names::Name;
use hourhand_store::checks::{check_state_entry, check_state_keys};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::{HandlerStateStore, Page, StoreError};
use redis::Value;

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::{ArrayReplyReader, into_number, unexpected_data};
use crate::format::scan::{SCAN_START, scan_command};

/// Buckets of a page.
const PAGE_BUCKETS: usize = 500;
/// Entries of a page. Each may be large.
const PAGE_ENTRIES: usize = 50;
/// Entries that one step deletes.
const ENTRIES_PER_DELETE: usize = 50;

/// Adds the arguments that lua/includes/commit_state.lua reads.
pub(crate) fn push_reads_and_changes(args: &mut Vec<Vec<u8>>, state: &StateEffects) {
    args.push(state.reads.len().to_string().into());
    for (key, version) in &state.reads {
        args.extend([key.as_bytes().to_vec(), version.to_string().into()]);
    }

    args.push(state.changes.len().to_string().into());
    for (key, change) in &state.changes {
        let (letter, value) = match change {
            StateChange::Set(value) => ("s", value.to_vec()),
            StateChange::Delete => ("d", Vec::new()),
            StateChange::Add(by) => ("a", by.to_string().into()),
        };
        args.extend([key.as_bytes().to_vec(), letter.into(), value]);
    }
}

/// Parses an entry of lua/includes/state.lua: version, space, value.
pub(crate) fn parse_state_value(bytes: &Bytes) -> Option<StateValue> {
    let space = bytes.iter().position(|byte| *byte == b' ')?;
    let version = std::str::from_utf8(&bytes[..space]).ok()?.parse().ok()?;
    Some(StateValue {
        version,
        value: bytes.slice(space + 1..),
    })
}

/// Parses the size of a bucket: `entries bytes`.
pub(crate) fn parse_bucket_size(text: &str) -> Option<(u64, u64)> {
    let (entries, bytes) = text.split_once(' ')?;
    Some((entries.parse().ok()?, bytes.parse().ok()?))
}

#[async_trait]
impl HandlerStateStore for RedisStore {
    fn expect_state(&self, _kind: &Name) {
        // Without shards, each job is where the state is.
    }

    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, StoreError> {
        check_state_keys(keys)?;

        let mut args = vec![bucket.as_str()];
        args.extend(keys.iter().map(String::as_str));
        let script = &self.scripts.state_read;
        let script_keys = [
            self.keys.global("holdings").to_owned(),
            self.keys.state(bucket),
        ];
        let reply = self
            .connection
            .run_script(script, &script_keys, &args, ResendPolicy::Once)
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        let entries = items.next_number()?;
        let bytes = items.next_number()?;
        let mut values = Vec::with_capacity(keys.len());
        for _ in keys {
            values.push(parse_state_value(&items.next_bytes()?));
        }

        Ok(StateSnapshot {
            values,
            entries,
            bytes,
        })
    }

    async fn buckets(
        &self,
        cursor: Option<String>,
    ) -> Result<Page<StateBucketSummary>, StoreError> {
        let after = match &cursor {
            Some(name) => Some(Name::new(name).map_err(|_| invalid_cursor(name))?),
            None => None,
        };
        let mut names = self.bucket_names(after.as_ref(), PAGE_BUCKETS).await?;

        let mut buckets: Vec<Name> = Vec::with_capacity(names.len());
        let is_page_full = names.len() == PAGE_BUCKETS;
        while !names.is_empty() {
            buckets.extend(Name::new(&names.next_text()?).ok());
        }
        if buckets.is_empty() {
            return Ok(Page {
                items: Vec::new(),
                cursor: None,
            });
        }

        let mut cmd = redis::cmd("HMGET");
        cmd.arg(self.keys.global("holdings"));
        for bucket in &buckets {
            cmd.arg(bucket.as_str());
        }
        let mut sizes = self.query_items(&cmd).await?;

        let mut items = Vec::with_capacity(buckets.len());
        let cursor = match buckets.last() {
            Some(last) if is_page_full => Some(last.to_string()),
            _ => None,
        };
        for bucket in buckets {
            // The bucket may have been emptied meanwhile.
            if let Some((entries, bytes)) = parse_bucket_size(&sizes.next_text()?) {
                items.push(StateBucketSummary {
                    bucket,
                    entries,
                    bytes,
                });
            }
        }
        Ok(Page { items, cursor })
    }

    async fn state_page(
        &self,
        bucket: &Name,
        cursor: Option<String>,
    ) -> Result<Page<StateEntry>, StoreError> {
        let from = cursor.as_deref().unwrap_or(SCAN_START);
        if from.parse::<u64>().is_err() {
            return Err(invalid_cursor(from));
        }

        let cmd = scan_command("HSCAN", &self.keys.state(bucket), from, PAGE_ENTRIES);
        let (cursor, mut fields) = self.scan_step(&cmd).await?;

        let mut items = Vec::with_capacity(fields.len() / 2);
        while !fields.is_empty() {
            let key = fields.next_text()?;
            let value = fields.next_bytes()?;
            // A damaged entry is skipped. The doctor reports it.
            items.extend(parse_state_value(&value).map(|found| StateEntry { key, found }));
        }
        Ok(Page { items, cursor })
    }

    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError> {
        check_state_entry(key, value)?;

        let change = StateChange::Set(Bytes::copy_from_slice(value));
        let effects = StateEffects {
            changes: vec![(key.to_owned(), change)],
            ..StateEffects::unbounded(bucket.clone())
        };
        // Safe to retry: a second run sets the same value again.
        into_number(self.write_state(&effects, ResendPolicy::Once).await?)
    }

    async fn change_state(&self, effects: &StateEffects) -> Result<bool, StoreError> {
        effects.validate().map_err(StoreError::Invalid)?;

        // No retry: a second run would report a conflict with the first.
        let reply = self.write_state(effects, ResendPolicy::Never).await?;
        Ok(reply != Value::Nil)
    }

    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError> {
        check_state_keys(&[key])?;

        let args = [bucket.as_str(), key];
        let script = &self.scripts.state_delete;
        // No retry: a second run would report the entry as missing.
        let reply = self
            .connection
            .run_script(
                script,
                &self.bucket_keys(bucket),
                &args,
                ResendPolicy::Never,
            )
            .await?;
        Ok(ArrayReplyReader::new(reply)?.next_number::<u64>()? > 0)
    }

    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError> {
        let step = ENTRIES_PER_DELETE.to_string();
        let args = [bucket.as_str(), "", &step];
        let script = &self.scripts.state_delete;
        let reply = self
            .connection
            .run_script(
                script,
                &self.bucket_keys(bucket),
                &args,
                ResendPolicy::Never,
            )
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        let deleted: u64 = items.next_number()?;
        let remaining: u64 = items.next_number()?;
        Ok((deleted, remaining > 0))
    }
}

impl RedisStore {
    /// Runs lua/records/state_change.lua.
    async fn write_state(
        &self,
        effects: &StateEffects,
        resend: ResendPolicy,
    ) -> Result<Value, StoreError> {
        let keys = self.bucket_keys(&effects.bucket);
        let mut args = vec![
            effects.bucket.as_str().into(),
            effects.entries_max.to_string().into(),
            effects.bytes_max.to_string().into(),
        ];
        push_reads_and_changes(&mut args, effects);

        let script = &self.scripts.state_change;
        self.connection
            .run_script(script, &keys, &args, resend)
            .await
    }

    /// The first `limit` names of buckets that sort after `after`.
    async fn bucket_names(
        &self,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<ArrayReplyReader, StoreError> {
        let from = match after {
            Some(bucket) => format!("({bucket}"),
            None => "-".to_owned(),
        };

        let mut cmd = redis::cmd("ZRANGE");
        cmd.arg(self.keys.global("buckets"));
        cmd.arg(from).arg("+").arg("BYLEX");
        cmd.arg("LIMIT").arg(0).arg(limit);
        self.query_items(&cmd).await
    }

    /// The next bucket in order of name.
    pub(crate) async fn next_bucket(
        &self,
        bucket: Option<&Name>,
    ) -> Result<Option<Name>, StoreError> {
        let mut names = self.bucket_names(bucket, 1).await?;
        if names.is_empty() {
            return Ok(None);
        }

        // An invalid name is an error: returning `None` would silently end the iteration early.
        let text = names.next_text()?;
        Name::new(&text)
            .map(Some)
            .map_err(|error| unexpected_data(&format!("a bucket's name: {error}")))
    }

    /// The keys that every shard has, and the bucket's entries.
    fn bucket_keys(&self, bucket: &Name) -> Vec<String> {
        let mut keys = self.keys.globals().to_vec();
        keys.push(self.keys.state(bucket));
        keys
    }
}
