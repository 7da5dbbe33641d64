//! Ends the schedules that other runners have declared, once this runner has taken their place.
//!
//! Without a *successor*, a schedule stays, because its runners may just be down.

use hourhand_handlers::schedule::{
    SCHEDULES_FILE, ScheduleFileDeclaration, ScheduleOrigin, ScheduleRecord,
};
use hourhand_store::{Store, StoreError, StoredSchedule};

use super::{DeclaredScheduleSyncer, FleetStateForScheduleSync, ScheduleSyncDiff, read_sessions};

/// A successor that is older than a schedule's runners waits this long for them to restart, in milliseconds.
const ORPHAN_GRACE_MS: u64 = 60_000;

impl DeclaredScheduleSyncer {
    /// Whether this runner has the file of a schedule that its own files lack. Other applications have a `schedules.toml`
    /// too, so that counts only if this runner serves the schedule's jobs.
    pub(super) fn is_successor(
        &self,
        record: &ScheduleRecord,
        declared: &ScheduleFileDeclaration,
    ) -> bool {
        let file = &declared.file;
        let has_file = self.files.contains(file) && !self.unreadable.contains(file);

        has_file && (file != SCHEDULES_FILE || self.served.serves_lane(&record.lane()))
    }

    /// Whether a runner has begun to stop whose schedules this one will end. Makes no call unless there are such runners.
    pub(super) async fn has_predecessor_stopped(
        &self,
        store: &dyn Store,
    ) -> Result<bool, StoreError> {
        if self.predecessors.is_empty() {
            return Ok(false);
        }

        let sessions = read_sessions(store).await?;
        let has_stopped = |session| sessions.get(session).is_none_or(|is_stopping| *is_stopping);
        Ok(self.predecessors.iter().any(has_stopped))
    }

    /// Handles a schedule that only the files of other runners have.
    pub(super) fn compare_with_others(
        &mut self,
        diff: &mut ScheduleSyncDiff,
        stored: &StoredSchedule,
        record: &ScheduleRecord,
        declared: &ScheduleFileDeclaration,
        context: &FleetStateForScheduleSync,
    ) {
        let name = &stored.name;
        let now_ms = context.heartbeat.now_ms;
        let is_successor = self.is_successor(record, declared);

        let running: Vec<_> = declared
            .upheld
            .iter()
            .filter(|runner| context.sessions.get(&runner.session) == Some(&false))
            .map(|runner| runner.session.clone())
            .collect();
        let is_newer = declared
            .upheld
            .iter()
            .all(|runner| runner.started_ms < self.this_runner.started_ms);
        if !running.is_empty() {
            if is_successor && is_newer {
                self.predecessors.extend(running);
            }
            return;
        }

        let is_grace_over = declared
            .left_ms
            .is_some_and(|left_ms| now_ms >= left_ms + ORPHAN_GRACE_MS);
        if is_successor && (is_newer || is_grace_over) {
            diff.changes.push(record.drop_from_files(stored, now_ms));
            diff.removed.push(name.clone());
        } else if declared.left_ms.is_none() {
            let origin = ScheduleOrigin::Declared(ScheduleFileDeclaration {
                left_ms: Some(now_ms),
                ..declared.clone()
            });
            let orphaned = ScheduleRecord {
                origin,
                ..record.clone()
            };
            diff.changes.push(orphaned.record_only_change(stored));
        } else if is_grace_over && self.warned.insert(name.clone()) {
            tracing::warn!(schedule = %name, file = declared.file, "no live runner declares a schedule: it stays");
        }
    }

    /// Whether a removed schedule's file had its times under another name, which this runner's files lack. After the rollback
    /// of a rename, those times have fired already.
    pub(super) fn was_renamed(
        &self,
        removed: &ScheduleRecord,
        all_records: &[(&StoredSchedule, ScheduleRecord)],
    ) -> bool {
        all_records.iter().any(|(stored, other)| {
            !self.entries.contains_key(&stored.name)
                && other.has_same_times(removed)
                && file_of(other) == file_of(removed)
        })
    }
}

fn file_of(record: &ScheduleRecord) -> Option<&str> {
    match &record.origin {
        ScheduleOrigin::Declared(declared) => Some(&declared.file),
        ScheduleOrigin::Added { .. } => None,
    }
}
