//! Checks the name and type of every key with Hourhand's prefix, and the list of lanes.

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::{DoctorFinding, FindingSeverity, Lane, StoreError};
use redis::Value;

use super::{DoctorRun, STEP_ITEMS};
use crate::connection::{NO_ARGUMENTS, ResendPolicy};
use crate::format::keys::{ParsedRedisKeyName, RedisKeyNames, lane_of_size_counter, parse_lane};
use crate::format::reply::{ArrayReplyReader, into_number, into_text, unexpected_data};
use crate::format::scan::{SCAN_START, scan_command, scan_keys_command};

/// Keys in one step. SCAN goes through the keys of other programs too.
const SCAN_COUNT: usize = 1_000;
/// How many names are tried for a quarantined key.
const QUARANTINE_NAME_TRIES: usize = 1_000;

/// An index: its key, its lane, and its position among that lane's keys, from 1.
#[derive(Debug, Clone)]
pub(super) struct LaneIndexKey {
    pub(super) key: String,
    pub(super) lane: Lane,
    pub(super) position: usize,
}

impl DoctorRun<'_> {
    /// Checks the keys of the listed lanes and buckets. Then it scans the whole database for more
    /// keys with our prefix. Other programs may have millions of keys there, so the scan has a time
    /// limit.
    pub(super) async fn check_all_keys(&mut self) -> Result<(), StoreError> {
        let deadline = monotonic() + self.store.key_scan_timeout;

        self.check_optional_keys().await?;
        self.check_listed_keys().await?;
        self.scan_for_unlisted_keys(deadline).await
    }

    /// Checks the keys of tokens, counts of runs, schedules, journals and gates.
    async fn check_optional_keys(&mut self) -> Result<(), StoreError> {
        let keys = &self.store.keys;
        let groups = [
            vec![keys.tokens()],
            self.store.minute_keys().await?,
            keys.schedules().to_vec(),
            keys.journals().to_vec(),
            keys.gate_keys().to_vec(),
        ];

        for group in groups {
            match self.check_keys(&to_byte_keys(&group)).await {
                // This user may lack the permission for the group, which jobs without keys don't
                // need.
                Ok(()) | Err(StoreError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn scan_for_unlisted_keys(&mut self, deadline: Monotonic) -> Result<(), StoreError> {
        let mut cursor = Some(SCAN_START.to_owned());
        let mut scanned = 0;

        while let Some(from) = cursor {
            if monotonic() >= deadline {
                return self.report_incomplete_scan(scanned).await;
            }

            let cmd = scan_keys_command(&self.store.keys.pattern(), &from, SCAN_COUNT);
            let (next, mut items) = self.store.scan_step(&cmd).await?;
            let mut keys = Vec::with_capacity(items.len());
            while !items.is_empty() {
                keys.push(items.next_bytes()?.to_vec());
            }
            for step in keys.chunks(STEP_ITEMS) {
                self.check_keys(step).await?;
            }

            cursor = next;
            scanned += SCAN_COUNT;
        }
        Ok(())
    }

    /// Checks the global keys, and the keys of the lanes and buckets that the global keys list.
    async fn check_listed_keys(&mut self) -> Result<(), StoreError> {
        let keys = &self.store.keys;
        self.check_keys(&to_byte_keys(keys.job_keys())).await?;
        if self.has_unrepaired_key_type() {
            return Ok(());
        }

        for (command, name) in [("SSCAN", "lanes"), ("HSCAN", "sizes"), ("ZSCAN", "buckets")] {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let cmd = scan_command(command, keys.global(name), &from, SCAN_COUNT);
                let (next, mut items) = self.store.scan_step(&cmd).await?;

                let mut listed_keys = Vec::new();
                while !items.is_empty() {
                    let member = items.next_bytes()?;
                    if name != "lanes" {
                        let _value_or_score = items.next_value()?;
                    }
                    listed_keys.extend(keys_of_member(keys, name, &member).unwrap_or_default());
                }

                for step in to_byte_keys(&listed_keys).chunks(STEP_ITEMS) {
                    self.check_keys(step).await?;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    async fn report_incomplete_scan(&mut self, scanned: usize) -> Result<(), StoreError> {
        let dbsize = redis::cmd("DBSIZE");
        let reply = self
            .store
            .connection
            .run_command(&dbsize, ResendPolicy::Once)
            .await?;
        let key_count: usize = into_number(reply)?;

        self.add_finding(DoctorFinding::around(
            "not-looked-at",
            FindingSeverity::Warning,
            format!("keys {}", self.store.keys.pattern()),
            format!(
                "{} of the {key_count} keys in this database were checked for unlisted names of ours in {} s",
                scanned.min(key_count),
                self.store.key_scan_timeout.as_secs_f32()
            ),
            "give Hourhand a database or a server of its own",
        ));
        Ok(())
    }

    async fn check_keys(&mut self, keys: &[Vec<u8>]) -> Result<(), StoreError> {
        let keys: Vec<&Vec<u8>> = keys
            .iter()
            .filter(|key| !self.checked_keys.contains(*key))
            .collect();
        if keys.is_empty() {
            return Ok(());
        }

        let script = &self.store.scripts.key_types;
        let reply = self
            .store
            .connection
            .run_script(script, &keys, NO_ARGUMENTS, ResendPolicy::Once)
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        for key in keys {
            let redis_type = items.next_text()?;
            let expires = items.next_number::<u8>()? > 0;

            // The key may have been deleted since SCAN returned it.
            if redis_type != "none" && self.checked_keys.insert(key.clone()) {
                self.check_key(key, &redis_type, expires).await?;
            }
        }
        Ok(())
    }

    /// Reports a key with a wrong type or name, and quarantines it in repair mode. Remembers a
    /// valid bucket or index for later checks.
    async fn check_key(
        &mut self,
        key: &[u8],
        redis_type: &str,
        expires: bool,
    ) -> Result<(), StoreError> {
        let key_kind = self.store.keys.classify(key);
        let (check, message) = match key_kind.expected_type() {
            Some(expected) if expected != redis_type => (
                "wrong-type",
                format!("it is a {redis_type}: expected a {expected}"),
            ),
            None if key_kind == ParsedRedisKeyName::Unknown => {
                let place = format!("key {}", String::from_utf8_lossy(key));
                self.add_finding(DoctorFinding::stranger(
                    place,
                    format!("no {redis_type} of ours has this name"),
                ));
                return Ok(());
            }
            _ if key_kind == ParsedRedisKeyName::StoredReply && !expires => (
                "unknown-name",
                "the answer to an old call never expires".to_owned(),
            ),
            _ => {
                if let ParsedRedisKeyName::State(bucket) = key_kind {
                    self.buckets.insert(bucket);
                } else {
                    self.indexes.extend(as_lane_index(key_kind, key));
                }
                return Ok(());
            }
        };

        let mut repaired = None;
        if self.repair {
            repaired = self.quarantine_key(key, redis_type, expires).await?;
            if repaired.is_none() {
                // The key changed or vanished before the repair, so there is nothing to report.
                return Ok(());
            }
        }

        let place = format!("key {}", String::from_utf8_lossy(key));
        self.report(check, place, message, repaired)
    }

    /// Moves a key into quarantine, unless it has changed since it was checked. Returns a message
    /// with its new name.
    async fn quarantine_key(
        &self,
        key: &[u8],
        redis_type: &str,
        expires: bool,
    ) -> Result<Option<String>, StoreError> {
        let expires = u8::from(expires).to_string();
        for suffix in 0..QUARANTINE_NAME_TRIES {
            let new_name = self.store.keys.quarantined_name(key, suffix);
            let keys = [key, &new_name];
            let args = [redis_type, &expires];
            let script = &self.store.scripts.quarantine_key;
            let reply = self
                .store
                .connection
                .run_script(script, &keys, &args, ResendPolicy::Never)
                .await?;

            match into_text(reply)?.as_str() {
                "moved" => {
                    let new_name = String::from_utf8_lossy(&new_name);
                    return Ok(Some(format!("moved to {new_name}")));
                }
                "gone" => return Ok(None),
                // The name is taken.
                _ => {}
            }
        }
        Err(unexpected_data("too many quarantined keys"))
    }

    /// Checks that every listed lane is valid. Otherwise every call that lists lanes fails.
    pub(super) async fn check_lanes(&mut self) -> Result<(), StoreError> {
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let cmd = scan_command("SSCAN", self.store.keys.global("lanes"), &from, SCAN_COUNT);
            let (next, mut items) = self.store.scan_step(&cmd).await?;

            while !items.is_empty() {
                let member = items.next_bytes()?.to_vec();
                if let Some(lane) = parse_lane(&member) {
                    self.lanes.insert(lane);
                } else {
                    self.report_invalid_lane(&member).await?;
                }
            }
            cursor = next;
        }
        Ok(())
    }

    async fn report_invalid_lane(&mut self, member: &[u8]) -> Result<(), StoreError> {
        let shown = String::from_utf8_lossy(member).into_owned();
        let repaired = if self.repair {
            let mut pipe = redis::pipe();
            pipe.atomic();
            pipe.cmd("HSET")
                .arg(self.store.keys.quarantine())
                .arg(format!("lanes {shown}"))
                .arg(member);
            pipe.cmd("SREM")
                .arg(self.store.keys.global("lanes"))
                .arg(member);

            let mut connection = self.store.connection.open_dedicated().await?;
            self.store
                .connection
                .with_call_timeout(pipe.query_async::<Value>(&mut connection))
                .await?;
            Some("quarantined".to_owned())
        } else {
            None
        };

        self.report(
            "bad-lane",
            format!("lane {shown}"),
            "expected queue:kind",
            repaired,
        )
    }
}

/// The keys that belong to a member of the global key `buckets`, `sizes` or `lanes`. `None` if the
/// member names no bucket or lane.
fn keys_of_member(keys: &RedisKeyNames, global: &str, member: &[u8]) -> Option<Vec<String>> {
    let member_text = std::str::from_utf8(member).ok()?;

    match global {
        "buckets" => Some(vec![keys.state(&Name::new(member_text).ok()?)]),
        // With many lanes, idle ones are not listed.
        "sizes" => Some(
            keys.finished_indexes(&lane_of_size_counter(member_text)?)
                .to_vec(),
        ),
        _ => {
            let lane = parse_lane(member)?;
            let mut indexes = keys.due_indexes(&lane).to_vec();
            indexes.extend(keys.finished_indexes(&lane));
            Some(indexes)
        }
    }
}

fn to_byte_keys(keys: &[String]) -> Vec<Vec<u8>> {
    keys.iter().map(|key| key.as_bytes().to_vec()).collect()
}

/// Returns the index with this key; `None` if the key is no due or finished index.
fn as_lane_index(key_kind: ParsedRedisKeyName, key: &[u8]) -> Option<LaneIndexKey> {
    let (lane, position) = match key_kind {
        ParsedRedisKeyName::DueIndex(lane, position)
        | ParsedRedisKeyName::FinishedIndex(lane, position) => (lane, position),
        _ => return None,
    };
    Some(LaneIndexKey {
        key: String::from_utf8(key.to_vec()).ok()?,
        lane,
        position,
    })
}
