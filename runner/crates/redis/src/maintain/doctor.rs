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
use hourhand_store::{
    DoctorFinding, FindingSeverity, JobRef, Lane, QuarantinedEntry, RepairStore, StoreError,
};

use self::names::LaneIndexKey;
use crate::RedisStore;
use crate::connection::{KEYS_MAX, NO_ARGUMENTS, ResendPolicy};
use crate::format::record::{RECORD_ID_DIGITS, parse_record, record_id_text};
use crate::format::reply::{ArrayReplyReader, into_bytes, unexpected_data};
use crate::format::scripts::LuaScript;

mod counters;
mod jobs;
mod names;
mod schedules;
mod state;

/// Keys, entries or fields in one step.
const STEP_ITEMS: usize = 100;
/// How often the jobs are counted again because a lane was added meanwhile.
const JOB_COUNT_TRIES: usize = 5;

#[async_trait]
impl RepairStore for RedisStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<DoctorFinding>, StoreError> {
        let mut doctor = DoctorRun {
            store: self,
            repair,
            findings: Vec::new(),
            checked_keys: HashSet::new(),
            reported: HashSet::new(),
            lanes: BTreeSet::new(),
            indexes: Vec::new(),
            buckets: BTreeSet::new(),
            sequence_max: 0,
            record_bytes_max: 0,
        };

        doctor.check_all_keys().await?;
        if !doctor.has_unrepaired_key_type() {
            doctor.check_lanes().await?;
            doctor.check_index_entries().await?;
            doctor.check_leases().await?;
            doctor.check_records().await?;
            doctor.check_job_references().await?;
            doctor.check_counters().await?;
            doctor.check_state().await?;
            doctor.check_schedules().await?;
            doctor.check_sequence().await?;
        }

        let is_warning = |finding: &DoctorFinding| finding.severity == FindingSeverity::Warning;
        if doctor.findings.iter().all(is_warning) {
            doctor.check_job_count().await?;
        }
        Ok(doctor.findings)
    }

    async fn set_aside(&self, max: usize) -> Result<Vec<QuarantinedEntry>, StoreError> {
        let mut quarantined = Vec::new();
        for (key, reason) in [
            ("orphans", QuarantinedEntry::ORPHAN),
            ("malformed", QuarantinedEntry::DIRT),
        ] {
            let mut cmd = redis::cmd("ZREVRANGE");
            cmd.arg(self.keys.global(key))
                .arg(0)
                .arg(max.saturating_sub(1))
                .arg("WITHSCORES");
            let mut items = self.query_items(&cmd).await?;

            while !items.is_empty() {
                let text = items.next_text()?;
                let at_ms = items.next_score()?.unwrap_or(0);

                // The member has three parts: the index that the entry came from, its score, and
                // the entry itself.
                let mut words = text.splitn(3, ' ');
                let place = words.next().unwrap_or_default().to_owned();
                let entry = words.nth(1).unwrap_or_default().to_owned();
                quarantined.push(QuarantinedEntry {
                    at_ms,
                    place,
                    job: self.job_of_index_entry(&entry).await?,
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
    async fn job_of_index_entry(&self, entry: &str) -> Result<Option<JobRef>, StoreError> {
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
        cmd.arg(self.keys.global("jobs"))
            .arg(record_id_text(record));
        let reply = self
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;

        let parsed = parse_record(record, &into_bytes(reply)?);
        Ok(parsed.map(|(job, _)| JobRef {
            queue: job.queue,
            id: job.id,
        }))
    }
}

/// The state of one run of the doctor on a namespace.
struct DoctorRun<'a> {
    store: &'a RedisStore,
    repair: bool,
    findings: Vec<DoctorFinding>,
    /// The checked keys: SCAN may return one twice.
    checked_keys: HashSet<Vec<u8>>,
    /// The check and the place of each finding so far: SCAN may return an entry twice.
    reported: HashSet<(&'static str, String)>,
    /// The lanes with valid names.
    lanes: BTreeSet<Lane>,
    /// The existing indexes.
    indexes: Vec<LaneIndexKey>,
    /// The buckets of state that have entries.
    buckets: BTreeSet<Name>,
    /// The largest record id or state version seen so far.
    sequence_max: u64,
    /// The largest record so far, in bytes.
    record_bytes_max: u64,
}

impl DoctorRun<'_> {
    /// Whether a key still has the wrong type. Further checks would fail on that key.
    fn has_unrepaired_key_type(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.check == "wrong-type" && finding.repaired.is_none())
    }

    /// Adds a finding, unless it is a duplicate.
    fn add_finding(&mut self, finding: DoctorFinding) {
        if self.reported.insert((finding.check, finding.place.clone())) {
            self.findings.push(finding);
        }
    }

    fn report(
        &mut self,
        check: &str,
        place: impl Into<String>,
        message: impl Into<String>,
        repaired: Option<String>,
    ) -> Result<(), StoreError> {
        let finding = DoctorFinding::new(check, place.into(), message.into(), repaired);
        self.add_finding(finding.ok_or_else(|| unexpected_data("an unknown finding"))?);
        Ok(())
    }

    /// Runs a script that returns findings, and adds them.
    async fn run_check_script(
        &mut self,
        script: &LuaScript,
        mut keys: Vec<String>,
        args: &[Vec<u8>],
    ) -> Result<(), StoreError> {
        keys.push(self.store.keys.quarantine());
        // Safe to retry: a second run finds only the faults that the first did not repair. The
        // first run's repairs then go unreported.
        let reply = self
            .store
            .connection
            .run_script(script, &keys, args, ResendPolicy::Once)
            .await?;

        let mut items = ArrayReplyReader::new(reply)?;
        while !items.is_empty() {
            let check = items.next_text()?;
            let place = items.next_text()?;
            let message = items.next_text()?;
            let repaired = items.next_optional_text()?;
            self.report(&check, place, message, repaired)?;
        }
        Ok(())
    }

    /// The repair flag, `1` or `0`: the first argument of a script that may repair.
    fn repair_argument(&self) -> Vec<u8> {
        u8::from(self.repair).to_string().into_bytes()
    }

    /// Checks that the stored sequence number and maximum record size are not below those in use.
    async fn check_sequence(&mut self) -> Result<(), StoreError> {
        let args = [
            self.repair_argument(),
            self.sequence_max.to_string().into_bytes(),
            self.record_bytes_max.to_string().into_bytes(),
        ];
        let keys = self.store.keys.globals().to_vec();

        self.run_check_script(&self.store.scripts.check_sequence, keys, &args)
            .await
    }

    /// Checks that there are as many index entries and leases as job records. This holds only if no
    /// other check found an error.
    async fn check_job_count(&mut self) -> Result<(), StoreError> {
        for _ in 0..JOB_COUNT_TRIES {
            let mut keys = self.store.keys.globals().to_vec();
            let lanes = self.store.all_lanes().await?;
            keys.extend(
                lanes
                    .iter()
                    .flat_map(|lane| self.store.keys.due_indexes(lane)),
            );
            for lane in lanes.iter() {
                keys.extend(self.store.keys.finished_indexes(lane));
            }
            if keys.len() > KEYS_MAX {
                return Ok(());
            }

            let script = &self.store.scripts.count_jobs;
            let reply = self
                .store
                .connection
                .run_script(script, &keys, NO_ARGUMENTS, ResendPolicy::Once)
                .await?;
            let mut items = ArrayReplyReader::new(reply)?;
            let records: u64 = items.next_number()?;
            let places: u64 = items.next_number()?;
            let lane_count: u64 = items.next_number()?;

            let have_lanes_changed = lane_count != lanes.len() as u64;
            if have_lanes_changed {
                continue;
            }

            if records != places {
                let message = format!("{records} jobs have {places} places in indexes and leases");
                self.report("count", "jobs", message, None)?;
            }
            return Ok(());
        }
        Ok(())
    }
}
