//! Ends the schedules that other runners have declared, once this runner has taken their place.
//!
//! Without a *successor*, a schedule stays, because its runners may just be down.

use std::collections::BTreeSet;

use hourhand_core::clock::wall_ms;
use hourhand_handlers::schedule::{ScheduleFileDeclaration, ScheduleOrigin, ScheduleRecord};
use hourhand_store::{Store, StoreError, StoredSchedule};

use super::{
    DeclaredScheduleSyncer, FleetStateForScheduleSync, IsStoppingBySession, ScheduleSyncDiff,
    read_sessions,
};

/// For this long after its start, a successor counts as the replacement of older runners, in milliseconds.
const ROLLOUT_MS: u64 = 300_000;
/// Any other successor waits this long for a schedule's runners to restart, in milliseconds.
const ORPHAN_GRACE_MS: u64 = 60_000;

/// What this runner is to the runners of a schedule that its own files don't have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Relation {
    Unrelated,
    Successor,
    /// A successor that has only just started, after all of them.
    Replacement,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    /// Compare again as soon as one of its runners stops.
    Watch,
    /// Record that its runners are gone.
    MarkOrphaned,
    Warn,
    Remove,
}

/// `orphaned_ms` is how long ago the schedule was marked as orphaned.
fn decide(relation: Relation, has_active_runner: bool, orphaned_ms: Option<u64>) -> Decision {
    match (relation, has_active_runner, orphaned_ms) {
        (Relation::Replacement, true, _) => Decision::Watch,
        (_, true, _) => Decision::Keep,
        (Relation::Replacement, false, _) => Decision::Remove,
        (_, false, None) => Decision::MarkOrphaned,
        (_, false, Some(..ORPHAN_GRACE_MS)) => Decision::Keep,
        (Relation::Successor, false, _) => Decision::Remove,
        (Relation::Unrelated, false, _) => Decision::Warn,
    }
}

impl DeclaredScheduleSyncer {
    /// Whether this runner has the file of a schedule that its own files don't have. Another application may have a file of
    /// that name too, so this runner must also serve the schedule's jobs, or another kind of its module.
    pub(super) fn is_successor(
        &self,
        record: &ScheduleRecord,
        declared: &ScheduleFileDeclaration,
    ) -> bool {
        let file = &declared.file;
        let has_file = self.files.contains(file) && !self.unreadable.contains(file);
        let shares_kind = declared
            .kinds
            .iter()
            .any(|kind| self.served.handler(kind).is_some());

        has_file && (shares_kind || self.served.serves_lane(&record.lane()))
    }

    fn relation_to(&self, record: &ScheduleRecord, declared: &ScheduleFileDeclaration) -> Relation {
        let started_ms = self.this_runner.started_ms;
        let is_newest = declared
            .upheld
            .iter()
            .all(|runner| runner.started_ms < started_ms);

        if !self.is_successor(record, declared) {
            Relation::Unrelated
        } else if is_newest && wall_ms() < started_ms + ROLLOUT_MS {
            Relation::Replacement
        } else {
            Relation::Successor
        }
    }

    /// Whether a runner has begun to stop whose schedules this one will end. Makes no call unless there are such runners.
    pub(super) async fn has_predecessor_stopped(
        &self,
        store: &dyn Store,
    ) -> Result<bool, StoreError> {
        if self.predecessors.is_empty() {
            return Ok(false);
        }

        let active = active_sessions(&read_sessions(store).await?);
        Ok(!self.predecessors.is_subset(&active))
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
        let mut active = active_sessions(&context.sessions);
        active.retain(|session| {
            declared
                .upheld
                .iter()
                .any(|runner| runner.session == *session)
        });

        let orphaned_ms = declared
            .left_ms
            .map(|left_ms| now_ms.saturating_sub(left_ms));

        match decide(
            self.relation_to(record, declared),
            !active.is_empty(),
            orphaned_ms,
        ) {
            Decision::Keep => {}
            Decision::Watch => self.predecessors.extend(active),
            Decision::MarkOrphaned => {
                let orphaned = ScheduleRecord {
                    origin: ScheduleOrigin::Declared(ScheduleFileDeclaration {
                        left_ms: Some(now_ms),
                        ..declared.clone()
                    }),
                    ..record.clone()
                };
                diff.changes.push(orphaned.record_only_change(stored));
            }
            Decision::Warn => {
                if self.warned.insert(name.clone()) {
                    tracing::warn!(schedule = %name, file = declared.file, "no live runner declares a schedule: it stays");
                }
            }
            Decision::Remove => {
                diff.changes.push(record.drop_from_files(stored, now_ms));
                diff.removed.push(name.clone());
            }
        }
    }
}

/// The sessions of the runners that have not begun to stop.
fn active_sessions(sessions: &IsStoppingBySession) -> BTreeSet<String> {
    let active = sessions.iter().filter(|(_, is_stopping)| !**is_stopping);
    active.map(|(session, _)| session.clone()).collect()
}
