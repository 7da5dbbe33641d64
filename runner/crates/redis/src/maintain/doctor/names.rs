//! Checks the name and type of every key with Hourhand's prefix, and the list of lanes.

use std::sync::Arc;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_store::{Finding, Lane, Severity, StoreError};
use redis::Value;

use super::{Doctor, STEP};
use crate::connection::Repeat;
use crate::format::keys::{KeyName, finished_lane, listed_lane};
use crate::format::lanes::Lanes;
use crate::format::reply::{Items, number, text, unexpected};
use crate::format::scan::step_of;

/// Keys in one step. SCAN goes through the keys of other programs too.
const SCAN_COUNT: usize = 1_000;
/// How many names are tried for a quarantined key.
const NAMES_MAX: usize = 1_000;

/// An index: its key, its lane, and its position among that lane's keys, from 1.
#[derive(Debug, Clone)]
pub(super) struct Index {
    pub(super) key: String,
    pub(super) lane: Lane,
    pub(super) part: usize,
}

impl Doctor<'_> {
    /// Checks the keys of the listed lanes and buckets. Then it scans the whole database for more keys with our prefix.
    /// Other programs may have millions of keys there, so the scan has a time limit.
    pub(super) async fn look_at_names(&mut self) -> Result<(), StoreError> {
        let until = monotonic() + self.store.names_within;
        let minutes = self
            .store
            .minute_keys()
            .await?
            .into_iter()
            .map(String::into_bytes)
            .collect();
        let schedules = self.store.keys.schedules().map(String::into_bytes).to_vec();
        let journals = self.store.keys.journals().map(String::into_bytes).to_vec();
        let gates = self
            .store
            .keys
            .of_gates()
            .iter()
            .map(|key| key.clone().into_bytes())
            .collect();
        for beside in [
            vec![self.store.keys.tokens().into_bytes()],
            minutes,
            schedules,
            journals,
            gates,
        ] {
            match self.look_at_keys(&beside).await {
                // This user may lack the permission for tokens, schedules, journals, gates and counts of runs, which
                // jobs without keys don't need.
                Ok(()) | Err(StoreError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.look_at_known_keys().await?;
        let (mut cursor, mut passed) = (Some("0".to_owned()), 0);
        while let Some(from) = cursor {
            if monotonic() >= until {
                return self.leave_names(passed).await;
            }
            let mut cmd = redis::cmd("SCAN");
            cmd.arg(from)
                .arg("MATCH")
                .arg(self.store.keys.pattern())
                .arg("COUNT")
                .arg(SCAN_COUNT);
            let (next, mut items) =
                step_of(self.store.connection.command(&cmd, Repeat::Once).await?)?;
            let mut keys = Vec::with_capacity(items.len());
            while !items.is_empty() {
                keys.push(items.bytes()?.to_vec());
            }
            for step in keys.chunks(STEP) {
                self.look_at_keys(step).await?;
            }
            (cursor, passed) = (next, passed + SCAN_COUNT);
        }
        Ok(())
    }

    async fn look_at_known_keys(&mut self) -> Result<(), StoreError> {
        let keys = Arc::clone(&self.store.keys);
        let globals: Vec<Vec<u8>> = keys
            .of_jobs()
            .iter()
            .map(|key| key.clone().into_bytes())
            .collect();
        self.look_at_keys(&globals).await?;
        if self
            .found
            .iter()
            .any(|finding| finding.check == "wrong-type" && finding.repaired.is_none())
        {
            return Ok(());
        }
        for (command, name) in [("SSCAN", "lanes"), ("HSCAN", "sizes"), ("ZSCAN", "buckets")] {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let mut cmd = redis::cmd(command);
                cmd.arg(keys.global(name))
                    .arg(from)
                    .arg("COUNT")
                    .arg(SCAN_COUNT);
                let (next, mut items) =
                    step_of(self.store.connection.command(&cmd, Repeat::Once).await?)?;
                let mut follow = Vec::new();
                while !items.is_empty() {
                    let member = items.bytes()?;
                    if name != "lanes" {
                        items.value()?;
                    }
                    if name == "buckets" {
                        let bucket = std::str::from_utf8(&member)
                            .ok()
                            .and_then(|text| Name::new(text).ok());
                        follow.extend(bucket.map(|bucket| keys.state(&bucket).into_bytes()));
                    } else if name == "sizes" {
                        // With many lanes, idle ones are not listed.
                        let lane = std::str::from_utf8(&member).ok().and_then(finished_lane);
                        follow.extend(
                            lane.iter()
                                .flat_map(|lane| keys.done(lane))
                                .map(String::into_bytes),
                        );
                    } else if let Some(lane) = listed_lane(&member) {
                        follow.extend(keys.due(&lane).map(String::into_bytes));
                        let lanes = Lanes::of([lane]).with_namesakes();
                        follow.extend(
                            lanes
                                .list
                                .iter()
                                .flat_map(|lane| keys.done(lane))
                                .map(String::into_bytes),
                        );
                    }
                }
                for step in follow.chunks(STEP) {
                    self.look_at_keys(step).await?;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    async fn leave_names(&mut self, passed: usize) -> Result<(), StoreError> {
        let all: usize = number(
            self.store
                .connection
                .command(&redis::cmd("DBSIZE"), Repeat::Once)
                .await?,
        )?;
        self.note(Finding::around(
            "not-looked-at",
            Severity::Warning,
            format!("keys {}", self.store.keys.pattern()),
            format!(
                "{} of the {all} keys in this database were checked for unlisted names of ours in {} s",
                passed.min(all),
                self.store.names_within.as_secs_f32()
            ),
            "give Hourhand a database or a server of its own",
        ));
        Ok(())
    }

    async fn look_at_keys(&mut self, keys: &[Vec<u8>]) -> Result<(), StoreError> {
        let keys: Vec<&Vec<u8>> = keys
            .iter()
            .filter(|key| !self.seen.contains(*key))
            .collect();
        if keys.is_empty() {
            return Ok(());
        }
        let none: [&[u8]; 0] = [];
        let reply = self
            .store
            .connection
            .script(&self.store.scripts.key_types, &keys, &none, Repeat::Once)
            .await?;
        let mut items = Items::of(reply)?;
        for key in keys {
            let (kind, passes) = (items.text()?, items.number::<u8>()? > 0);
            // The key may have been deleted since SCAN returned it.
            if kind != "none" && self.seen.insert(key.clone()) {
                self.look_at_key(key, &kind, passes).await?;
            }
        }
        Ok(())
    }

    async fn look_at_key(
        &mut self,
        key: &[u8],
        kind: &str,
        passes: bool,
    ) -> Result<(), StoreError> {
        let name = self.store.keys.read(key);
        let (check, message) = match name.expected_type() {
            Some(wanted) if wanted != kind => {
                ("wrong-type", format!("it is a {kind}: expected a {wanted}"))
            }
            None if name == KeyName::Unknown => {
                let place = format!("key {}", String::from_utf8_lossy(key));
                self.note(Finding::stranger(
                    place,
                    format!("no {kind} of ours has this name"),
                ));
                return Ok(());
            }
            _ if name == KeyName::Once && !passes => (
                "unknown-name",
                "the answer to an old call never expires".to_owned(),
            ),
            _ => {
                if let KeyName::State(bucket) = name {
                    self.buckets.insert(bucket);
                } else {
                    self.indexes.extend(index_of(name, key));
                }
                return Ok(());
            }
        };
        let repaired = if self.repair {
            Some(self.move_aside(key, kind, passes).await?)
        } else {
            None
        };
        // `Some(None)`: the key changed or vanished before the repair, so there is nothing to report.
        if repaired != Some(None) {
            let place = format!("key {}", String::from_utf8_lossy(key));
            self.add(check, place, message, repaired.flatten())?;
        }
        Ok(())
    }

    /// Moves a key into quarantine, unless it has changed since it was checked. Returns a message with its new name.
    async fn move_aside(
        &self,
        key: &[u8],
        kind: &str,
        passes: bool,
    ) -> Result<Option<String>, StoreError> {
        let passes = u8::from(passes).to_string();
        for again in 0..NAMES_MAX {
            let aside = self.store.keys.aside(key, again);
            let keys = [key, &aside];
            let args = [kind, &passes];
            let script = &self.store.scripts.quarantine_key;
            match text(
                self.store
                    .connection
                    .script(script, &keys, &args, Repeat::Never)
                    .await?,
            )?
            .as_str()
            {
                "moved" => {
                    return Ok(Some(format!(
                        "moved to {}",
                        String::from_utf8_lossy(&aside)
                    )));
                }
                "gone" => return Ok(None),
                _ => {}
            }
        }
        Err(unexpected("too many quarantined keys"))
    }

    /// Checks that every listed lane is valid. Otherwise every call that lists lanes fails.
    pub(super) async fn look_at_lanes(&mut self) -> Result<(), StoreError> {
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let mut cmd = redis::cmd("SSCAN");
            cmd.arg(self.store.keys.global("lanes"))
                .arg(from)
                .arg("COUNT")
                .arg(SCAN_COUNT);
            let (next, mut items) =
                step_of(self.store.connection.command(&cmd, Repeat::Once).await?)?;
            while !items.is_empty() {
                let member = items.bytes()?.to_vec();
                match listed_lane(&member) {
                    Some(lane) => drop(self.lanes.insert(lane)),
                    None => self.bad_lane(&member).await?,
                }
            }
            cursor = next;
        }
        Ok(())
    }

    async fn bad_lane(&mut self, member: &[u8]) -> Result<(), StoreError> {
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
            let mut connection = self.store.connection.apart().await?;
            self.store
                .connection
                .in_time(pipe.query_async::<Value>(&mut connection))
                .await?;
            Some("quarantined".to_owned())
        } else {
            None
        };
        self.add(
            "bad-lane",
            format!("lane {shown}"),
            "expected queue:kind",
            repaired,
        )
    }
}

/// Returns the index with this key; `None` if the key is no due or finished index.
fn index_of(name: KeyName, key: &[u8]) -> Option<Index> {
    let (lane, part) = match name {
        KeyName::Due(lane, part) | KeyName::Done(lane, part) => (lane, part),
        _ => return None,
    };
    Some(Index {
        key: String::from_utf8(key.to_vec()).ok()?,
        lane,
        part,
    })
}
