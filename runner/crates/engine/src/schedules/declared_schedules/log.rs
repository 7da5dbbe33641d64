//! Logs the changes of declared schedules, and settings that may surprise.

use std::collections::BTreeMap;

use hourhand_core::clock::wall_ms;
use hourhand_core::names::Name;
use hourhand_handlers::schedule::Schedule;

use super::{Compared, Entry};

/// Warns of the new and changed schedules whose settings work against each other, or whose times may surprise.
pub(super) fn log_surprises(
    told: &BTreeMap<Name, Option<Entry>>,
    before: &BTreeMap<Name, Option<Entry>>,
) {
    let new = told
        .iter()
        .filter(|(name, entry)| before.get(*name) != Some(*entry));
    let new = new.filter_map(|(name, entry)| Some((name, &entry.as_ref()?.schedule)));
    for (name, why) in new
        .clone()
        .filter_map(|(name, new)| Some((name, new.surprise()?)))
        .take(10)
    {
        tracing::warn!(schedule = %name, why, "the settings of a schedule work against each other");
    }
    let of_times = |schedule: &Schedule| {
        Some(
            schedule
                .times()
                .ok()?
                .surprises(wall_ms(), schedule.until_ms),
        )
    };
    let surprises =
        new.filter_map(|(name, new)| Some((name, of_times(new).filter(|all| !all.is_empty())?)));
    for (name, why) in surprises.take(100) {
        tracing::warn!(schedule = %name, why = why.join("; "), "a schedule may fire at unexpected times");
    }
}

pub(super) fn log_changes(
    Compared {
        added,
        changed,
        removed,
        ..
    }: &Compared,
) {
    let mut names = added.iter().chain(changed).chain(removed).peekable();
    if names.peek().is_some() {
        let first: Vec<&str> = names.take(10).map(Name::as_str).collect();
        tracing::info!(
            added = added.len(),
            changed = changed.len(),
            removed = removed.len(),
            names = first.join(","),
            "schedules follow the files of this runner"
        );
    }
}
