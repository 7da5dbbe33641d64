//! Records a switch of the serving release as an event.

use std::collections::BTreeSet;

use hourhand_handlers::release::{Release, ReleaseDiff, files};
use hourhand_store::Store;

use crate::events::{self, FleetEventRecord, FleetEventType};

/// Records an event if a write has replaced the current release. `source` has made the write; a ramp has none.
pub async fn record_release_switch(
    store: &dyn Store,
    before: Option<&Release>,
    after: Option<&Release>,
    source: Option<&str>,
) {
    let Some(after) = after else {
        return;
    };
    if before.is_some_and(|before| before.number == after.number) {
        return;
    }

    let mut text = format!("release {}: {}", after.number, after.what);
    if let Some(message) = &after.message {
        text.push_str(&format!(" \"{message}\""));
    }

    let releases: Vec<_> = before.into_iter().chain([after]).collect();
    let mut changed_kinds = BTreeSet::new();
    if let Ok(sets) = files::read_sets(store, &releases).await {
        let changes = ReleaseDiff::between(before, after, &sets);
        text.push_str(&format!(" ({})", changes.summary()));

        let changed_modules = [
            changes.added,
            changes.changed,
            changes.removed,
            changes.candidates,
        ]
        .concat();
        let modules = releases
            .iter()
            .filter_map(|release| release.modules(&sets))
            .flatten();
        for (name, module) in modules {
            if changed_modules.contains(&name) {
                changed_kinds.extend(module.kinds);
            }
        }
    }

    let mut event = FleetEventRecord::new(FleetEventType::Release, after.number.to_string(), text);
    event.by = source.map(actor_from_source);
    if !after.what.is_rollback() {
        event.kinds = Vec::from_iter(changed_kinds);
    }
    events::record_or_warn(store, event).await;
}

/// How events name the source that releases and canaries store: `http:TOKEN` or `cli:USER@HOST`.
fn actor_from_source(source: &str) -> String {
    match source.strip_prefix("http:") {
        Some(token) => format!("token {token}"),
        None => source.trim_start_matches("cli:").to_owned(),
    }
}
