//! The doctor of the Redis store. It checks every job and every key with Hourhand's prefix, in bounded steps.
//!
//! A small script (lua/maintain/examine.lua and others) checks each possible fault, and repairs it if asked to. It reads the job,
//! its history, its lease and its index entries atomically. So the doctor can run while runners work, and never reports a
//! job that is merely changing state.
//!
//! Repairs run in an order in which no job can ever be claimed twice. Misplaced index entries are removed first, then
//! missing entries are restored, and counters are recounted last.

use std::collections::{BTreeSet, HashSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{Finding, JobRef, Lane, RepairStore, SetAside, Severity, StoreError};

use self::names::Index;
use crate::RedisStore;
use crate::connection::{KEYS_MAX, Repeat};
use crate::format::lanes::Lanes;
use crate::format::record::{read_record, rid_text};
use crate::format::reply::{Items, unexpected};
use crate::format::scripts::Script;

mod counters;
mod names;
mod schedules;
mod state;
mod walks;

/// Keys, entries or fields in one step.
const STEP: usize = 100;
/// How often the census is repeated because a lane was added meanwhile.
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
        if !doctor
            .found
            .iter()
            .any(|f| f.check == "wrong-type" && f.repaired.is_none())
        {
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
        if doctor
            .found
            .iter()
            .all(|finding| finding.severity == Severity::Warning)
        {
            doctor.take_census().await?;
        }
        Ok(doctor.found)
    }

    async fn set_aside(&self, most: usize) -> Result<Vec<SetAside>, StoreError> {
        let mut all = Vec::new();
        for (key, why) in [("orphans", SetAside::ORPHAN), ("dirt", SetAside::DIRT)] {
            let mut cmd = redis::cmd("ZREVRANGE");
            cmd.arg(self.keys.global(key))
                .arg(0)
                .arg(most.saturating_sub(1))
                .arg("WITHSCORES");
            let mut items = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
            while !items.is_empty() {
                let text = String::from_utf8_lossy(&items.bytes()?).into_owned();
                let at_ms = items.text()?.parse::<f64>().unwrap_or(0.0) as u64;
                // The member has three parts: the index that the entry came from, its score, and the entry itself.
                let mut words = text.splitn(3, ' ');
                let place = words.next().unwrap_or_default().to_owned();
                let entry = words.nth(1).unwrap_or_default().to_owned();
                all.push(SetAside {
                    at_ms,
                    place,
                    job: self.job_of(&entry).await?,
                    entry,
                    why,
                });
            }
        }
        all.sort_by_key(|aside| std::cmp::Reverse(aside.at_ms));
        all.truncate(most);
        Ok(all)
    }
}

impl RedisStore {
    /// The job whose record an entry of a due index names.
    async fn job_of(&self, entry: &str) -> Result<Option<JobRef>, StoreError> {
        // After a first attempt, an entry consists of the job's position in the order, its record id and its attempts.
        let digits = if entry.len() > 14 {
            entry.get(14..28)
        } else {
            Some(entry)
        };
        let Some(record) = digits.and_then(|digits| digits.parse::<u64>().ok()) else {
            return Ok(None);
        };
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.keys.global("jobs")).arg(rid_text(record));
        let text = Items::of(redis::Value::Array(vec![
            self.connection.command(&cmd, Repeat::Once).await?,
        ]))?
        .bytes()?;
        let job = read_record(record, &text).map(|(job, _)| job);
        Ok(job.map(|job| JobRef {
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
    /// The findings so far: SCAN may return an entry twice.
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
        keys: Vec<String>,
        args: &[Vec<u8>],
    ) -> Result<(), StoreError> {
        let mut keys = keys;
        keys.push(self.store.keys.quarantine());
        // Safe to retry: a second run finds only the faults that the first did not repair. The first run's repairs then go
        // unreported.
        let reply = self
            .store
            .connection
            .script(script, &keys, args, Repeat::Once)
            .await?;
        let mut items = Items::of(reply)?;
        while !items.is_empty() {
            let (check, place, message, repaired) =
                (items.text()?, items.text()?, items.text()?, items.text()?);
            self.add(
                &check,
                place,
                message,
                Some(repaired).filter(|text| !text.is_empty()),
            )?;
        }
        Ok(())
    }

    /// The repair flag, `1` or `0`: the first argument of a script that may repair.
    fn mends(&self) -> Vec<u8> {
        u8::from(self.repair).to_string().into_bytes()
    }

    async fn look_at_floors(&mut self) -> Result<(), StoreError> {
        let args = [
            self.mends(),
            self.order_max.to_string().into_bytes(),
            self.record_max.to_string().into_bytes(),
        ];
        self.ask(
            &self.store.scripts.check_sequence,
            self.store.keys.globals().to_vec(),
            &args,
        )
        .await
    }

    /// Checks that there are as many index entries and leases as job records. This holds only if no other check found an error.
    async fn take_census(&mut self) -> Result<(), StoreError> {
        for _ in 0..CENSUS_TRIES {
            let mut keys = self.store.keys.globals().to_vec();
            let lanes = self.store.all_lanes().await?;
            keys.extend(lanes.iter().flat_map(|lane| self.store.keys.due(lane)));
            let with_namesakes = Lanes::of(lanes.iter().cloned()).with_namesakes();
            keys.extend(
                with_namesakes
                    .list
                    .iter()
                    .flat_map(|lane| self.store.keys.done(lane)),
            );
            if keys.len() > KEYS_MAX {
                return Ok(());
            }
            let none: [&[u8]; 0] = [];
            let reply = self
                .store
                .connection
                .script(&self.store.scripts.count_jobs, &keys, &none, Repeat::Once)
                .await?;
            let mut items = Items::of(reply)?;
            let (records, places, known): (u64, u64, u64) =
                (items.number()?, items.number()?, items.number()?);
            if known == lanes.len() as u64 {
                if records != places {
                    let message =
                        format!("{records} jobs have {places} places in indexes and leases");
                    self.add("count", "jobs", message, None)?;
                }
                return Ok(());
            }
        }
        Ok(())
    }
}
