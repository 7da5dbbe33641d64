//! Checks that each schedule is readable, and that the index of schedules has its correct wake-up
//! time.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_store::StoreError;

use super::DoctorRun;
use crate::connection::ResendPolicy;
use crate::format::scan::{SCAN_START, scan_command};
use crate::records::schedules::parse_schedule;

/// Schedules in one step.
const SCHEDULES_PER_STEP: usize = 1_000;

impl DoctorRun<'_> {
    pub(super) async fn check_schedules(&mut self) -> Result<(), StoreError> {
        match self.report_schedule_faults().await {
            // This user may lack the permission for schedules, which other jobs don't need.
            Err(StoreError::Refused { .. }) => Ok(()),
            result => result,
        }
    }

    async fn report_schedule_faults(&mut self) -> Result<(), StoreError> {
        // Schedules may change during the scan, so report only the faults that a second scan finds
        // too.
        let first_scan = self.find_schedule_faults().await?;
        if first_scan.is_empty() {
            return Ok(());
        }
        let second_scan = self.find_schedule_faults().await?;

        let [hash_key, index_key] = self.store.keys.schedules();
        for (name, fault) in first_scan {
            if second_scan.get(&name) != Some(&fault) {
                continue;
            }

            match fault {
                ScheduleFault::Unreadable => {
                    let message = "it cannot be read, and never fires";
                    self.report("bad-schedule", format!("{hash_key} {name}"), message, None)?;
                }
                ScheduleFault::WrongIndexTime(wake_ms) => {
                    self.report_index_time(&index_key, &name, wake_ms).await?
                }
            }
        }

        if self.repair {
            self.store.recompute_next_schedule_wake().await?;
        }
        Ok(())
    }

    /// Reports a wrong time in the index of schedules. In repair mode, sets that time to `wake_ms`,
    /// or removes the entry.
    async fn report_index_time(
        &mut self,
        index_key: &str,
        name: &str,
        wake_ms: Option<u64>,
    ) -> Result<(), StoreError> {
        let mut repaired = None;
        if self.repair {
            let cmd = match wake_ms {
                Some(ms) => redis::cmd("ZADD").arg(index_key).arg(ms).arg(name).clone(),
                None => redis::cmd("ZREM").arg(index_key).arg(name).clone(),
            };
            self.store
                .connection
                .run_command(&cmd, ResendPolicy::Once)
                .await?;
            repaired = Some("corrected its time in the index".to_owned());
        }

        let place = format!("{index_key} {name}");
        let message = "its time in the index is not its own: it may never fire";
        self.report("bad-schedule", place, message, repaired)
    }

    /// The faults of schedules and of their index entries, by schedule name.
    async fn find_schedule_faults(&self) -> Result<BTreeMap<String, ScheduleFault>, StoreError> {
        let [hash_key, index_key] = self.store.keys.schedules();
        let mut cmd = redis::cmd("ZRANGE");
        cmd.arg(&index_key).arg(0).arg(-1).arg("WITHSCORES");
        let mut items = self.store.query_items(&cmd).await?;
        let mut index_times = BTreeMap::new();
        while !items.is_empty() {
            let name = items.next_text()?;
            index_times.insert(name, items.next_score()?);
        }

        // By name, because HSCAN may return an entry twice.
        let mut schedules = BTreeMap::new();
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", &hash_key, &from, SCHEDULES_PER_STEP);
            let (next, mut items) = self.store.scan_step(&cmd).await?;
            while !items.is_empty() {
                let name = items.next_text()?;
                let text = items.next_text()?;
                let schedule = Name::new(&name)
                    .ok()
                    .and_then(|name| parse_schedule(name, &text));
                schedules.insert(name, schedule.map(|schedule| schedule.wake_ms));
            }
            cursor = next;
        }

        let mut faults = BTreeMap::new();
        for (name, wake_time) in schedules {
            let index_ms = index_times.remove(&name).flatten();
            let fault = match wake_time {
                None => ScheduleFault::Unreadable,
                Some(wake_ms) if wake_ms == index_ms => continue,
                Some(wake_ms) => ScheduleFault::WrongIndexTime(wake_ms),
            };
            faults.insert(name, fault);
        }

        // The remaining index entries have no schedule.
        for name in index_times.into_keys() {
            faults.insert(name, ScheduleFault::WrongIndexTime(None));
        }
        Ok(faults)
    }
}

/// A fault of a schedule.
#[derive(Debug, PartialEq, Eq)]
enum ScheduleFault {
    Unreadable,
    /// The index has a wrong time. This is the right one; `None` if the schedule must not be in the
    /// index.
    WrongIndexTime(Option<u64>),
}
