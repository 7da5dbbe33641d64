//! The schedules of a store, with those that are broken: in the store, or in the files of live runners.

use std::collections::HashMap;

use hourhand_core::names::Name;
use hourhand_fleet::report::RejectedSchedule;
use hourhand_fleet::runners;
use hourhand_fleet::schedules::error_reason;
use hourhand_fleet::schedules::slot_jobs::refresh_record;
use hourhand_handlers::schedule::{SCHEDULES_FILE, ScheduleOrigin, ScheduleRecord};
use hourhand_store::{QueueSelection, Store, StoreError};

use super::{UnreadableSchedules, no_such_schedule};
use crate::json::schedule_out::BrokenSchedule;
use crate::operate::exit::ActionError;

/// Schedules in order of name, and the store's clock.
pub struct ValidAndBrokenSchedules {
    pub schedules: Vec<(Name, ScheduleRecord)>,
    pub broken: Vec<BrokenSchedule>,
    pub now_ms: u64,
}

impl ValidAndBrokenSchedules {
    pub async fn read_all(store: &dyn Store) -> Result<Self, StoreError> {
        let all = super::read_all(store).await?;
        Self::with_broken_schedules(store, all.schedules, all.unreadable, all.now_ms).await
    }

    /// Reads the schedule with this name, and the errors that concern it.
    pub async fn read_named(store: &dyn Store, name: &Name) -> Result<Self, StoreError> {
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        let mut schedules = Vec::new();
        let mut unreadable = Vec::new();

        for stored in store.schedules_named(std::slice::from_ref(name)).await? {
            match ScheduleRecord::from_stored(&stored) {
                Ok(record) if record.is_removed() => {}
                Ok(record) => {
                    let record = refresh_record(store, name, record, now_ms).await?;
                    schedules.push((stored.name, record));
                }
                Err(error) => unreadable.push((stored.name, error)),
            }
        }

        // A schedule without a record may be in a rejected file.
        let may_be_in_file = schedules
            .iter()
            .all(|(_, record)| is_in_schedules_file(record))
            && unreadable.is_empty();
        let mut listed = Self::with_broken_schedules(store, schedules, unreadable, now_ms).await?;
        listed.broken.retain(|broken| {
            broken.name == name.as_str() || broken.name == SCHEDULES_FILE && may_be_in_file
        });
        Ok(listed)
    }

    async fn with_broken_schedules(
        store: &dyn Store,
        schedules: Vec<(Name, ScheduleRecord)>,
        unreadable: UnreadableSchedules,
        now_ms: u64,
    ) -> Result<Self, StoreError> {
        let mut broken = broken_in_store(&schedules, unreadable);

        let runners = match runners::read_live(store).await {
            // This user may have the permission for schedules only.
            Err(StoreError::Refused { .. }) => Vec::new(),
            runners => runners?,
        };
        for runner in runners {
            for rejected in runner.report.unwrap_or_default().schedules {
                let RejectedSchedule {
                    name,
                    error,
                    is_stored,
                } = rejected;

                let same_problem = broken.iter_mut().find(|other| {
                    other.name == name
                        && (other.error == error || is_stored && other.runner.is_none())
                });
                if let Some(same_problem) = same_problem {
                    same_problem.runners.push(runner.info.name.clone());
                    continue;
                }

                let fires = !is_stored
                    && schedules.iter().any(|(stored_name, record)| {
                        let is_affected = stored_name.as_str() == name
                            || name == SCHEDULES_FILE && is_in_schedules_file(record);
                        is_affected && record.fires_after(now_ms)
                    });
                let runners = vec![runner.info.name.clone()];
                broken.push(BrokenSchedule {
                    name,
                    error,
                    runner: runners.first().cloned(),
                    runners,
                    fires,
                });
            }
        }

        broken.sort_by(|a, b| a.name.cmp(&b.name));
        broken.dedup();
        Ok(Self {
            schedules,
            broken,
            now_ms,
        })
    }

    /// The record of [`read_named`](Self::read_named).
    ///
    /// # Errors
    /// When there is none, or it can't be read. The message has the reason if one is known.
    pub fn record(&self, name: &Name) -> Result<&ScheduleRecord, ActionError> {
        match (self.schedules.first(), self.broken.first()) {
            (Some((_, record)), _) => Ok(record),
            (None, Some(broken)) if broken.runner.is_none() => {
                Err(ActionError::failed(broken.error.clone()))
            }
            (None, Some(broken)) => {
                Err(no_such_schedule(name).with_appended_line(&broken.to_string()))
            }
            (None, None) => Err(no_such_schedule(name)),
        }
    }
}

/// The stored schedules whose record, cron expression or time zone this version can't read.
fn broken_in_store(
    schedules: &[(Name, ScheduleRecord)],
    unreadable: UnreadableSchedules,
) -> Vec<BrokenSchedule> {
    let broken_schedule = |name: Name, error| BrokenSchedule {
        name: name.into(),
        error,
        runner: None,
        runners: Vec::new(),
        fires: false,
    };

    let mut broken = Vec::new();
    for (name, error) in unreadable {
        broken.push(broken_schedule(name, error_reason(error)));
    }

    // Parsing is the slowest part of a long list, and many schedules share their times.
    let mut parse_errors = HashMap::new();
    for (name, ScheduleRecord { schedule, .. }) in schedules {
        let parse_error = parse_errors
            .entry((&schedule.cron, &schedule.tz))
            .or_insert_with(|| schedule.times().err());
        if let Some(error) = parse_error {
            broken.push(broken_schedule(name.clone(), error.to_string()));
        }
    }
    broken
}

fn is_in_schedules_file(record: &ScheduleRecord) -> bool {
    matches!(&record.origin, ScheduleOrigin::Declared(declared) if declared.file == SCHEDULES_FILE)
}
