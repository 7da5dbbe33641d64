//! Scans and checks all index entries, leases, job records, and the other data of jobs.

use hourhand_store::{Lane, StoreError};

use super::{Doctor, STEP};
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::{lane_in, parse_record_id, read_lease, read_record};
use crate::format::scan::{SCAN_START, Walk, scan_command};

/// Entries in one step of a hash with values of unknown size.
const FEW: usize = 50;

/// One item for lua/maintain/examine.lua. An unreadable item has no lane.
struct Item {
    /// `entry`, `lease` or `record`.
    what: &'static str,
    lane: Option<Lane>,
    /// The index's position among the lane's keys, or a record id.
    which: String,
    /// An index entry, or the value that was read.
    seen: Vec<u8>,
}

impl Doctor<'_> {
    /// Checks that each index entry belongs in its index.
    pub(super) async fn look_at_entries(&mut self) -> Result<(), StoreError> {
        let step_size = self.store.jobs_in_a_step(STEP).await?;

        for index in self.indexes.clone() {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let cmd = scan_command("ZSCAN", &index.key, &from, step_size);
                let (next, mut reply) = self.store.scan_step(&cmd).await?;

                let mut items = Vec::with_capacity(reply.len() / 2);
                while !reply.is_empty() {
                    let member = reply.bytes()?.to_vec();
                    let _score = reply.value()?;
                    items.push(Item {
                        what: "entry",
                        lane: Some(index.lane.clone()),
                        which: index.part.to_string(),
                        seen: member,
                    });
                }

                self.examine(&items, step_size).await?;
                cursor = next;
            }
        }
        Ok(())
    }

    pub(super) async fn look_at_leases(&mut self) -> Result<(), StoreError> {
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", self.store.keys.global("running"), &from, STEP);
            let (next, mut reply) = self.store.scan_step(&cmd).await?;

            let mut items = Vec::with_capacity(reply.len() / 2);
            while !reply.is_empty() {
                let record_id = reply.text()?;
                let value = reply.bytes()?.to_vec();
                let lane = read_lease(&value).map(|lease| Lane {
                    queue: lease.queue,
                    kind: lease.kind,
                });
                items.push(Item {
                    what: "lease",
                    lane,
                    which: record_id,
                    seen: value,
                });
            }

            self.examine(&items, STEP).await?;
            cursor = next;
        }
        Ok(())
    }

    /// Checks that each job has an index entry or a lease, and can be found by its id.
    pub(super) async fn look_at_records(&mut self) -> Result<(), StoreError> {
        let step_size = self.store.jobs_in_a_step(STEP).await?;
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let (next, mut reply) = self
                .store
                .walk("jobs", &from, step_size, Walk::Records)
                .await?;

            let mut items = Vec::with_capacity(reply.len() / 3);
            while !reply.is_empty() {
                let record_id = reply.text()?;
                let record_bytes: u64 = reply.number()?;
                let value = reply.bytes()?.to_vec();
                self.record_max = self.record_max.max(record_bytes);

                let mut lane = None;
                if let Some(record) = parse_record_id(&record_id)
                    && read_record(record, &value).is_some()
                {
                    self.order_max = self.order_max.max(record);
                    lane = lane_in(&value);
                }
                items.push(Item {
                    what: "record",
                    lane,
                    which: record_id,
                    seen: value,
                });
            }

            self.examine(&items, step_size).await?;
            cursor = next;
        }
        Ok(())
    }

    /// Checks the entries of the hashes `past`, `logs`, `recalls` and `ids`.
    pub(super) async fn look_at_belongings(&mut self) -> Result<(), StoreError> {
        for (name, step_size) in [
            ("past", FEW),
            ("logs", FEW),
            ("recalls", STEP),
            ("ids", STEP),
        ] {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let (next, mut reply) =
                    self.store.walk(name, &from, step_size, Walk::Names).await?;
                let mut fields = Vec::with_capacity(reply.len());
                while !reply.is_empty() {
                    fields.push(reply.bytes()?.to_vec());
                }

                for chunk in fields.chunks(STEP) {
                    let mut args = vec![self.mends(), name.into()];
                    args.extend_from_slice(chunk);
                    let keys = self.store.keys.globals().to_vec();
                    self.ask(&self.store.scripts.check_references, keys, &args)
                        .await?;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    /// Checks the items with lua/maintain/examine.lua, and adds its findings.
    async fn examine(&mut self, items: &[Item], step_size: usize) -> Result<(), StoreError> {
        for chunk in items.chunks(step_size) {
            let lanes =
                Lanes::of(chunk.iter().filter_map(|item| item.lane.clone())).with_namesakes();

            let mut args = vec![self.mends()];
            push_lanes(&mut args, &lanes);
            for item in chunk {
                let lane_number = item.lane.as_ref().map_or(0, |lane| lanes.number(lane));
                args.extend([
                    item.what.into(),
                    lane_number.to_string().into(),
                    item.which.clone().into_bytes(),
                    item.seen.clone(),
                ]);
            }

            let keys = self.store.lane_keys(&lanes);
            self.ask(&self.store.scripts.examine, keys, &args).await?;
        }
        Ok(())
    }
}
