//! Converts the schedules, the canaries and the inboxes of workflows, by the rules that both stores share.

use hourhand_core::steps::inbox::InboxPosition;
use hourhand_core::steps::stored::bucket;
use hourhand_store::StoreError;
use hourhand_store::migration::{convert_canaries, convert_schedule};
use hourhand_store::stored_events::StoredEventKey;
use redis::{Cmd, Value};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::scan::{SCAN_START, scan_command};

const ENTRIES_PER_STEP: usize = 500;

impl RedisStore {
    pub(super) async fn migrate_schedules(&self) -> Result<(), StoreError> {
        let [schedules, _due] = self.keys.schedules();
        let mut next_cursor = Some(SCAN_START.to_owned());

        while let Some(cursor) = next_cursor {
            let scan = scan_command("HSCAN", &schedules, &cursor, ENTRIES_PER_STEP);
            let mut entries;
            (next_cursor, entries) = self.scan_step(&scan).await?;

            while !entries.is_empty() {
                let name = entries.next_text()?;
                if let Some(entry) = convert_schedule_entry(&name, &entries.next_bytes()?) {
                    let args = ["put_schedule".into(), name.into(), entry.into()];
                    self.run_migration_script(&args).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn migrate_canaries(&self) -> Result<(), StoreError> {
        let stored = self
            .read_field(self.keys.global("meta"), "canaries")
            .await?;
        let text = stored.and_then(|bytes| String::from_utf8(bytes).ok());

        if let Some(record) = text.as_deref().and_then(convert_canaries) {
            let args = ["put_canaries".into(), record.into()];
            self.run_migration_script(&args).await?;
        }
        Ok(())
    }

    pub(super) async fn migrate_inboxes(&self) -> Result<(), StoreError> {
        let runs = self.keys.state(&bucket());
        let mut next_cursor = Some(SCAN_START.to_owned());

        while let Some(cursor) = next_cursor {
            // The pattern leaves out the steps, which are most of the bytes.
            let mut scan = scan_command("HSCAN", &runs, &cursor, ENTRIES_PER_STEP);
            scan.arg("MATCH").arg("*[^@]@[^@]*");
            let mut entries;
            (next_cursor, entries) = self.scan_step(&scan).await?;

            while !entries.is_empty() {
                let key = entries.next_text()?;
                let entry = entries.next_bytes()?;
                if let Some(event) = StoredEventKey::parse(&key)
                    && !event.has_id()
                {
                    self.list_event(&runs, &event, &entry).await?;
                }
            }
        }
        Ok(())
    }

    async fn list_event(
        &self,
        runs: &str,
        event: &StoredEventKey,
        entry: &[u8],
    ) -> Result<(), StoreError> {
        let inbox_key = event.inbox_key();
        let inbox = self.read_field(runs, &inbox_key).await?;
        let (version, value) = split_state_entry(entry);
        let inbox_value = inbox.as_deref().map(|inbox| split_state_entry(inbox).1);

        if let Some(listed) = event.listed_in(value, inbox_value, InboxPosition::Oldest) {
            let args = [
                "put_inbox".into(),
                inbox_key.into(),
                [version, &listed].concat(),
            ];
            self.run_migration_script(&args).await?;
        }
        Ok(())
    }

    async fn read_field(&self, key: &str, field: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let get = Cmd::hget(key, field);
        match self
            .connection
            .run_command(&get, ResendPolicy::Once)
            .await?
        {
            Value::BulkString(bytes) => Ok(Some(bytes)),
            _ => Ok(None),
        }
    }
}

/// `None` if the entry needs no change, or is damaged.
fn convert_schedule_entry(name: &str, entry: &[u8]) -> Option<String> {
    let (version, rest) = std::str::from_utf8(entry).ok()?.split_once(' ')?;
    let (wake_ms, record) = rest.split_once(' ')?;

    let converted = convert_schedule(name, record)?;
    Some(format!("{version} {wake_ms} {converted}"))
}

/// The version with the space behind it, and the value.
fn split_state_entry(entry: &[u8]) -> (&[u8], &[u8]) {
    let space = entry.iter().position(|byte| *byte == b' ');
    entry.split_at(space.map_or(0, |index| index + 1))
}
