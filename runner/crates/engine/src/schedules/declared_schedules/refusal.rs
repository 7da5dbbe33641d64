//! Refuses the expressions in files that only stored schedules may have.

use hourhand_handlers::schedule::ScheduleRecord;
use hourhand_store::StoredSchedule;

use super::DeclaredScheduleSyncer;
use crate::schedules::heartbeat_data::ScheduleInFileOrStore;

impl DeclaredScheduleSyncer {
    /// Treats such an entry like one with an error, unless the store has its expression.
    pub(super) fn refuse_new_entries(&mut self, records: &[(&StoredSchedule, ScheduleRecord)]) {
        for (name, declared) in &mut self.entries {
            let Some(entry) = declared else { continue };
            let Some(reason) = entry.schedule.ambiguous_weekday() else {
                continue;
            };

            let is_stored = records.iter().any(|(stored, record)| {
                stored.name == *name && record.schedule.cron == entry.schedule.cron
            });
            if !is_stored {
                let error = format!("{}: {name}: {reason}", entry.file);
                if self
                    .errors
                    .insert(name.to_string(), error.clone())
                    .is_none()
                {
                    tracing::error!(schedule = %name, error, "a new schedule is refused, and doesn't fire");
                }
                *declared = None;
            }
        }

        self.heartbeat_data
            .report_errors(ScheduleInFileOrStore::File, self.errors.clone());
    }
}
