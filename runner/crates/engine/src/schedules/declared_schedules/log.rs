//! Logs the changes of declared schedules, and settings that may surprise.

use std::collections::BTreeMap;

use hourhand_core::clock::wall_ms;
use hourhand_core::names::Name;
use hourhand_handlers::schedule::Schedule;

use super::{ScheduleFromFile, ScheduleSyncDiff};

const SETTINGS_WARNINGS_MAX: usize = 10;
const TIME_WARNINGS_MAX: usize = 100;
const LOGGED_NAMES_MAX: usize = 10;

/// Warns of the new and changed schedules whose settings work against each other, or whose times may surprise.
pub(super) fn log_schedule_warnings(
    entries: &BTreeMap<Name, Option<ScheduleFromFile>>,
    before: &BTreeMap<Name, Option<ScheduleFromFile>>,
) {
    let changed = entries
        .iter()
        .filter(|(name, entry)| before.get(*name) != Some(*entry))
        .filter_map(|(name, entry)| Some((name, &entry.as_ref()?.schedule)));

    let conflicting = changed
        .clone()
        .filter_map(|(name, schedule)| Some((name, schedule.settings_warning()?)));
    for (name, why) in conflicting.take(SETTINGS_WARNINGS_MAX) {
        tracing::warn!(schedule = %name, why, "the settings of a schedule work against each other");
    }

    let unexpected = changed.filter_map(|(name, schedule)| Some((name, time_warnings(schedule)?)));
    for (name, why) in unexpected.take(TIME_WARNINGS_MAX) {
        tracing::warn!(schedule = %name, why, "a schedule may fire at unexpected times");
    }
}

/// All warnings about the times at which a schedule fires, in one line.
fn time_warnings(schedule: &Schedule) -> Option<String> {
    let times = schedule.times().ok()?;
    let warnings = times.warnings(wall_ms(), schedule.until_ms);

    (!warnings.is_empty()).then(|| warnings.join("; "))
}

pub(super) fn log_changes(diff: &ScheduleSyncDiff) {
    let names = diff.added.iter().chain(&diff.changed).chain(&diff.removed);
    let first_names: Vec<&str> = names.take(LOGGED_NAMES_MAX).map(Name::as_str).collect();
    if first_names.is_empty() {
        return;
    }

    tracing::info!(
        added = diff.added.len(),
        changed = diff.changed.len(),
        removed = diff.removed.len(),
        names = first_names.join(","),
        "schedules follow the files of this runner"
    );
}
