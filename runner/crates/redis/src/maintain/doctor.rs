//! The doctor of the Redis store. It checks every job and every key with Hourhand's prefix, in
//! bounded steps.
//!
//! A small script (lua/maintain/examine.lua and others) checks each possible fault, and repairs it
//! if asked to. It reads the job, its history, its lease and its index entries atomically. So the
//! doctor can run while runners work, and never reports a job that is merely changing state.
//!
//! Repairs run in an order in which no job can ever be claimed twice. Misplaced index entries are
//! removed first, then missing entries are restored, and counters are recounted last.

use std::collections::{BTreeSet, HashSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{Finding, JobRef, Lane, RepairStore, SetAside, Severity, StoreError};

use self::names::Index;
use crate::RedisStore;
use crate::connection::{KEYS_MAX, NO_ARGUMENTS, Repeat};
use crate::format::lanes::Lanes;
use crate::format::record::{RECORD_ID_DIGITS, read_record, rid_text};
use crate::format::reply::{Items, bytes, unexpected};
use crate::format::scripts::Script;

mod counters;
mod names;
mod schedules;
mod state;
mod walks;

/// Keys, entries or fields in one step.
const STEP: usize = 100;
/// How often the jobs are counted again because a lane was added meanwhile.
const CENSUS_TRIES: usize = 5;

#[async_trait]
impl RepairStore for RedisStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<Finding>, StoreError> {
        let mut doctor = Doctor {
            store: self,
            repair,
            found: Vec::new(),
            seen: HashSet::new(),
            known: HashSet::new(),
            lanes: BTreeSet::new(),
            indexes: Vec::new(),
            buckets: BTreeSet::new(),
            order_max: 0,
            record_max: 0,
        };

        doctor.look_at_names().await?;
        if !doctor.has_unrepaired_key_type() {
            doctor.look_at_lanes().await?;
            doctor.look_at_entries().await?;
            doctor.look_at_leases().await?;
            doctor.look_at_records().await?;
            doctor.look_at_belongings().await?;
            doctor.look_at_counters().await?;
            doctor.look_at_state().await?;
            doctor.look_at_schedules().await?;
            doctor.look_at_floors().await?;
        }

        let is_warning = |finding: &Finding| finding.severity == Severity::Warning;
        if doctor.found.iter().all(is_warning) {
            doctor.take_census().await?;
        }
        Ok(doctor.found)
    }

    async fn set_aside(&self, max: usize) -> Result<Vec<SetAside>, StoreError> {
        let mut quarantined = Vec::new();
        for (key, reason) in [("orphans", SetAside::ORPHAN), ("dirt", SetAside::DIRT)] {
            let mut cmd = redis::cmd("ZREVRANGE");
            cmd.arg(self.keys.global(key))
                .arg(0)
                .arg(max.saturating_sub(1))
                .arg("WITHSCORES");
            let mut items = self.query_items(&cmd).await?;

            while !items.is_empty() {
                let text = items.text()?;
                let at_ms = items.next_score()?.unwrap_or(0);

                // The member has three parts: the index that the entry came from, its score, and
                // the entry itself.
                let mut words = text.splitn(3, ' ');
                let place = words.next().unwrap_or_default().to_owned();
                let entry = words.nth(1).unwrap_or_default().to_owned();
                quarantined.push(SetAside {
                    at_ms,
                    place,
                    job: self.job_of(&entry).await?,
                    entry,
                    why: reason,
                });
            }
        }

        quarantined.sort_by_key(|item| std::cmp::Reverse(item.at_ms));
        quarantined.truncate(max);
        Ok(quarantined)
    }
}

impl RedisStore {
    /// The job whose record an entry of a due index names.
    async fn job_of(&self, entry: &str) -> Result<Option<JobRef>, StoreError> {
        // After a first attempt, an entry consists of the job's position in the order, its record
        // id and its attempts.
        let digits = if entry.len() > RECORD_ID_DIGITS {
            entry.get(RECORD_ID_DIGITS..2 * RECORD_ID_DIGITS)
        } else {
            Some(entry)
        };
        let Some(record) = digits.and_then(|digits| digits.parse::<u64>().ok()) else {
            return Ok(None);
        };

        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("jobs")).arg(rid_text(record));
        let reply = self.connection.command(&cmd, Repeat::Once).await?;

        let parsed = read_record(record, &bytes(reply)?);
        Ok(parsed.map(|(job, _)| JobRef {
            queue: job.queue,
            id: job.id,
        }))
    }
}

/// The state of one run of the doctor on a namespace.
struct Doctor<'a> {
    store: &'a RedisStore,
    repair: bool,
    found: Vec<Finding>,
    /// The checked keys: SCAN may return one twice.
    seen: HashSet<Vec<u8>>,
    /// The check and the place of each finding so far: SCAN may return an entry twice.
    known: HashSet<(&'static str, String)>,
    /// The lanes with valid names.
    lanes: BTreeSet<Lane>,
    /// The existing indexes.
    indexes: Vec<Index>,
    /// The buckets of state that have entries.
    buckets: BTreeSet<Name>,
    /// The largest record id or state version seen so far.
    order_max: u64,
    /// The largest record so far, in bytes.
    record_max: u64,
}

impl Doctor<'_> {
    /// Whether a key still has the wrong type. Further checks would fail on that key.
    fn has_unrepaired_key_type(&self) -> bool {
        self.found
            .iter()
            .any(|finding| finding.check == "wrong-type" && finding.repaired.is_none())
    }

    /// Adds a finding, unless it is a duplicate.
    fn note(&mut self, finding: Finding) {
        if self.known.insert((finding.check, finding.place.clone())) {
            self.found.push(finding);
        }
    }

    fn add(
        &mut self,
        check: &str,
        place: impl Into<String>,
        message: impl Into<String>,
        repaired: Option<String>,
    ) -> Result<(), StoreError> {
        let finding = Finding::new(check, place.into(), message.into(), repaired);
        self.note(finding.ok_or_else(|| unexpected("an unknown finding"))?);
        Ok(())
    }

    /// Runs a script that returns findings, and adds them.
    async fn ask(
        &mut self,
        script: &Script,
        mut keys: Vec<String>,
        args: &[Vec<u8>],
    ) -> Result<(), StoreError> {
        keys.push(self.store.keys.quarantine());
        // Safe to retry: a second run finds only the faults that the first did not repair. The
        // first run's repairs then go unreported.
        let reply = self
            .store
            .connection
            .script(script, &keys, args, Repeat::Once)
            .await?;

        let mut items = Items::of(reply)?;
        while !items.is_empty() {
            let check = items.text()?;
            let place = items.text()?;
            let message = items.text()?;
            let repaired = items.next_optional_text()?;
            self.add(&check, place, message, repaired)?;
        }
        Ok(())
    }

    /// The repair flag, `1` or `0`: the first argument of a script that may repair.
    fn mends(&self) -> Vec<u8> {
        u8::from(self.repair).to_string().into_bytes()
    }

    /// Checks that the stored sequence number and maximum record size are not below those in use.
    async fn look_at_floors(&mut self) -> Result<(), StoreError> {
        let args = [
            self.mends(),
            self.order_max.to_string().into_bytes(),
            self.record_max.to_string().into_bytes(),
        ];
        let keys = self.store.keys.globals().to_vec();

        self.ask(&self.store.scripts.check_sequence, keys, &args)
            .await
    }

    /// Checks that there are as many index entries and leases as job records. This holds only if no
    /// other check found an error.
    async fn take_census(&mut self) -> Result<(), StoreError> {
        for _ in 0..CENSUS_TRIES {
            let mut keys = self.store.keys.globals().to_vec();
            let lanes = self.store.all_lanes().await?;
            keys.extend(lanes.iter().flat_map(|lane| self.store.keys.due(lane)));
            for lane in &Lanes::of(lanes.iter().cloned()).with_namesakes().list {
                keys.extend(self.store.keys.done(lane));
            }
            if keys.len() > KEYS_MAX {
                return Ok(());
            }

            let script = &self.store.scripts.count_jobs;
            let reply = self
                .store
                .connection
                .script(script, &keys, NO_ARGUMENTS, Repeat::Once)
                .await?;
            let mut items = Items::of(reply)?;
            let records: u64 = items.number()?;
            let places: u64 = items.number()?;
            let lane_count: u64 = items.number()?;

            let have_lanes_changed = lane_count != lanes.len() as u64;
            if have_lanes_changed {
                continue;
            }

            if records != places {
                let message = format!("{records} jobs have {places} places in indexes and leases");
                self.add("count", "jobs", message, None)?;
            }
            return Ok(());
        }
        Ok(())
    }
}
