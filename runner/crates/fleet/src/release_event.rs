//! Records a switch of the serving release as an event.

use std::collections::BTreeSet;

use hourhand_handlers::release::{Changes, Release, files};
use hourhand_store::Store;

use crate::events::{self, Event, Sort};

/// Records an event if a write has replaced the current release. `source` has made the write; a ramp has none.
pub async fn note_switch(
    store: &dyn Store,
    before: Option<&Release>,
    after: Option<&Release>,
    source: Option<&str>,
) {
    let Some(after) = after.filter(|after| before.is_none_or(|it| it.number != after.number))
    else {
        return;
    };
    let both = Vec::from_iter(before.into_iter().chain([after]));
    let (mut text, mut kinds) = (
        format!("release {}: {}", after.number, after.what),
        BTreeSet::new(),
    );
    text.extend(
        after
            .message
            .iter()
            .map(|message| format!(" \"{message}\"")),
    );
    if let Ok(sets) = files::read_sets(store, &both).await {
        let changes = Changes::between(before, after, &sets);
        text.push_str(&format!(" ({})", changes.in_short()));
        let names = [
            changes.added,
            changes.changed,
            changes.removed,
            changes.candidates,
        ]
        .concat();
        let modules = both
            .iter()
            .filter_map(|release| release.modules(&sets))
            .flatten();
        kinds.extend(
            modules
                .filter(|(name, _)| names.contains(name))
                .flat_map(|(_, module)| module.kinds),
        );
    }
    let mut event = Event::new(Sort::Release, after.number.to_string(), text);
    event.by = source.map(operator_of);
    if !after.what.is_rollback() {
        event.kinds = Vec::from_iter(kinds);
    }
    events::note(store, event).await;
}

/// How events name the source that releases and canaries store: `http:TOKEN` or `cli:USER@HOST`.
fn operator_of(source: &str) -> String {
    match source.strip_prefix("http:") {
        Some(token) => format!("token {token}"),
        None => source.trim_start_matches("cli:").to_owned(),
    }
}
