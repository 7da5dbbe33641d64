//! Checks that each schedule is readable, and that the index of schedules has its correct wake-up time.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_store::StoreError;

use super::Doctor;
use crate::connection::Repeat;
use crate::format::reply::Items;
use crate::format::scan::step_of;
use crate::records::schedules::read;

/// Schedules in one step.
const STEP: usize = 1_000;

impl Doctor<'_> {
    pub(super) async fn look_at_schedules(&mut self) -> Result<(), StoreError> {
        match self.compare_schedules().await {
            // This user may lack the permission for schedules, which other jobs don't need.
            Err(StoreError::Refused(_)) => Ok(()),
            compared => compared,
        }
    }

    async fn compare_schedules(&mut self) -> Result<(), StoreError> {
        // Schedules may change during the scan, so report only the faults that a second scan finds too.
        let first = self.wrong_times().await?;
        if first.is_empty() {
            return Ok(());
        }
        let second = self.wrong_times().await?;
        let [all, due] = self.store.keys.schedules();
        for (name, wanted) in first
            .into_iter()
            .filter(|(name, wanted)| second.get(name) == Some(wanted))
        {
            let Wrong::Time(wanted) = wanted else {
                self.add(
                    "bad-schedule",
                    format!("{all} {name}"),
                    "it cannot be read, and never fires",
                    None,
                )?;
                continue;
            };
            let mut cmd = redis::cmd(if wanted.is_some() { "ZADD" } else { "ZREM" });
            cmd.arg(&due);
            if let Some(ms) = wanted {
                cmd.arg(ms);
            }
            cmd.arg(&name);
            let mut repaired = None;
            if self.repair {
                self.store.connection.command(&cmd, Repeat::Once).await?;
                repaired = Some("corrected its time in the index".to_owned());
            }
            let message = "its time in the index is not its own: it may never fire";
            self.add("bad-schedule", format!("{due} {name}"), message, repaired)?;
        }
        if self.repair {
            self.store.change_schedules_meta().await?;
        }
        Ok(())
    }

    /// The faults of schedules and of their index entries, by schedule name.
    async fn wrong_times(&self) -> Result<BTreeMap<String, Wrong>, StoreError> {
        let [all, due] = self.store.keys.schedules();
        let mut cmd = redis::cmd("ZRANGE");
        cmd.arg(&due).arg(0).arg(-1).arg("WITHSCORES");
        let mut items = Items::of(self.store.connection.command(&cmd, Repeat::Once).await?)?;
        let mut listed = BTreeMap::new();
        while !items.is_empty() {
            let (name, ms) = (items.text()?, items.text()?);
            listed.insert(name, ms.parse::<f64>().ok().map(|ms| ms as u64));
        }
        let mut wrong = BTreeMap::new();
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let mut cmd = redis::cmd("HSCAN");
            cmd.arg(&all).arg(from).arg("COUNT").arg(STEP);
            let (next, mut items) =
                step_of(self.store.connection.command(&cmd, Repeat::Once).await?)?;
            while !items.is_empty() {
                let (name, text) = (items.text()?, items.text()?);
                let there = listed.remove(&name).flatten();
                match Name::new(&name).ok().and_then(|name| read(name, &text)) {
                    None => drop(wrong.insert(name, Wrong::Unreadable)),
                    Some(known) if known.wake_ms == there => {}
                    Some(known) => drop(wrong.insert(name, Wrong::Time(known.wake_ms))),
                }
            }
            cursor = next;
        }
        wrong.extend(listed.into_keys().map(|name| (name, Wrong::Time(None))));
        Ok(wrong)
    }
}

/// A fault of a schedule.
#[derive(Debug, PartialEq, Eq)]
enum Wrong {
    Unreadable,
    /// The index has a wrong time. This is the right one; `None` if the schedule must not be in the index.
    Time(Option<u64>),
}
