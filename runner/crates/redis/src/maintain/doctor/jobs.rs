//! Scans and checks all index entries, leases, job records, and the other data of jobs.

use hourhand_store::{Lane, StoreError};

use super::{DoctorRun, STEP_ITEMS};
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::{lane_of_record, parse_lease, parse_record, parse_record_id};
use crate::format::scan::{HashScanMode, SCAN_START, scan_command};

/// Entries in one step of a hash with values of unknown size.
const LARGE_VALUES_PER_STEP: usize = 50;

/// One item for lua/maintain/examine.lua. An unreadable item has no lane.
struct DoctorCheckItem {
    /// `entry`, `lease` or `record`.
    category: &'static str,
    lane: Option<Lane>,
    /// The index's position among the lane's keys, or a record id.
    location: String,
    /// An index entry, or the value that was read.
    value: Vec<u8>,
}

impl DoctorRun<'_> {
    /// Checks that each index entry belongs in its index.
    pub(super) async fn check_index_entries(&mut self) -> Result<(), StoreError> {
        let step_size = self.store.records_per_step(STEP_ITEMS).await?;

        for index in self.indexes.clone() {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let cmd = scan_command("ZSCAN", &index.key, &from, step_size);
                let (next, mut reply) = self.store.scan_step(&cmd).await?;

                let mut items = Vec::with_capacity(reply.len() / 2);
                while !reply.is_empty() {
                    let member = reply.next_bytes()?.to_vec();
                    let _score = reply.next_value()?;
                    items.push(DoctorCheckItem {
                        category: "entry",
                        lane: Some(index.lane.clone()),
                        location: index.position.to_string(),
                        value: member,
                    });
                }

                self.examine_items(&items, step_size).await?;
                cursor = next;
            }
        }
        Ok(())
    }

    pub(super) async fn check_leases(&mut self) -> Result<(), StoreError> {
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let cmd = scan_command(
                "HSCAN",
                self.store.keys.global("running"),
                &from,
                STEP_ITEMS,
            );
            let (next, mut reply) = self.store.scan_step(&cmd).await?;

            let mut items = Vec::with_capacity(reply.len() / 2);
            while !reply.is_empty() {
                let record_id = reply.next_text()?;
                let value = reply.next_bytes()?.to_vec();
                let lane = parse_lease(&value).map(|lease| Lane {
                    queue: lease.queue,
                    kind: lease.kind,
                });
                items.push(DoctorCheckItem {
                    category: "lease",
                    lane,
                    location: record_id,
                    value,
                });
            }

            self.examine_items(&items, STEP_ITEMS).await?;
            cursor = next;
        }
        Ok(())
    }

    /// Checks that each job has an index entry or a lease, and can be found by its id.
    pub(super) async fn check_records(&mut self) -> Result<(), StoreError> {
        let step_size = self.store.records_per_step(STEP_ITEMS).await?;
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let (next, mut reply) = self
                .store
                .scan_global_hash("jobs", &from, step_size, HashScanMode::Records)
                .await?;

            let mut items = Vec::with_capacity(reply.len() / 3);
            while !reply.is_empty() {
                let record_id = reply.next_text()?;
                let record_bytes: u64 = reply.next_number()?;
                let value = reply.next_bytes()?.to_vec();
                self.record_bytes_max = self.record_bytes_max.max(record_bytes);

                let mut lane = None;
                if let Some(record) = parse_record_id(&record_id)
                    && parse_record(record, &value).is_some()
                {
                    self.sequence_max = self.sequence_max.max(record);
                    lane = lane_of_record(&value);
                }
                items.push(DoctorCheckItem {
                    category: "record",
                    lane,
                    location: record_id,
                    value,
                });
            }

            self.examine_items(&items, step_size).await?;
            cursor = next;
        }
        Ok(())
    }

    /// Checks the entries of the hashes `past`, `logs`, `recalls`, `ids`, `holds` and `members`.
    pub(super) async fn check_job_references(&mut self) -> Result<(), StoreError> {
        for (name, step_size) in [
            ("past", LARGE_VALUES_PER_STEP),
            ("logs", LARGE_VALUES_PER_STEP),
            ("recalls", STEP_ITEMS),
            ("ids", STEP_ITEMS),
            ("holds", STEP_ITEMS),
            ("members", STEP_ITEMS),
        ] {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let (next, mut reply) = self
                    .store
                    .scan_global_hash(name, &from, step_size, HashScanMode::Names)
                    .await?;
                let mut fields = Vec::with_capacity(reply.len());
                while !reply.is_empty() {
                    fields.push(reply.next_bytes()?.to_vec());
                }

                for chunk in fields.chunks(STEP_ITEMS) {
                    let mut args = vec![self.repair_argument(), name.into()];
                    args.extend_from_slice(chunk);
                    let keys = self.store.keys.globals().to_vec();
                    self.run_check_script(&self.store.scripts.check_references, keys, &args)
                        .await?;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    /// Checks the items with lua/maintain/examine.lua, and adds its findings.
    async fn examine_items(
        &mut self,
        items: &[DoctorCheckItem],
        step_size: usize,
    ) -> Result<(), StoreError> {
        for chunk in items.chunks(step_size) {
            let lanes = NumberedLanes::new(chunk.iter().filter_map(|item| item.lane.clone()));

            let mut args = vec![self.repair_argument()];
            push_lanes(&mut args, &lanes);
            for item in chunk {
                let lane_number = item.lane.as_ref().map_or(0, |lane| lanes.number(lane));
                args.extend([
                    item.category.into(),
                    lane_number.to_string().into(),
                    item.location.clone().into_bytes(),
                    item.value.clone(),
                ]);
            }

            let keys = self.store.lane_keys(&lanes);
            self.run_check_script(&self.store.scripts.examine, keys, &args)
                .await?;
        }
        Ok(())
    }
}
