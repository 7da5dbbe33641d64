//! The number of the layout, which defines the Redis keys that exist and what they hold.
//!
//! A program checks it on each new connection, and a runner also with each heartbeat. It stands in `meta`, and before the
//! number of the sequence, where each script that creates jobs finds it (lua/includes/sequence.lua).

use hourhand_store::{StoreError, StoreErrorCause};

/// Any change of keys or values that the previous release would misread needs a higher number, here and in
/// lua/includes/limits.lua.
const LAYOUT: u64 = 3;
/// Stands in place of the number during a migration.
const MIGRATING: &str = "migrating";

/// The layout of a store that doesn't have this program's, by the field `layout` of `meta` and the key `seq`. Either may be empty.
pub(crate) fn other_layout<'a>(in_meta: &'a str, sequence: &'a str) -> Option<&'a str> {
    let in_sequence = match sequence.split_once(':') {
        Some((layout, _)) => layout,
        None if sequence.parse::<u64>().is_ok() => "1",
        None => "",
    };

    let is_other =
        |text: &&str| *text == MIGRATING || text.parse().is_ok_and(|number: u64| number != LAYOUT);
    [in_meta, in_sequence].into_iter().find(is_other)
}

/// The error for a store with another layout.
pub(crate) fn mismatch_error(label: &str, found: &str) -> StoreError {
    let problem = match found.parse::<u64>() {
        Ok(layout) if layout > LAYOUT => {
            return StoreError::refused(format!(
                "{label} holds data of layout {layout}, and this Hourhand knows layouts up to {LAYOUT}: use a newer Hourhand"
            ));
        }
        Ok(_) => "holds the data of an earlier version: stop its runners, back it up, and run",
        Err(_) => {
            "is being migrated: wait for the end. If the migration was interrupted, continue it with"
        }
    };
    StoreError::caused_by(
        StoreErrorCause::OlderFormat,
        format!("{label} {problem} `hourhand store migrate`"),
    )
}

/// The number of the sequence in the key `seq`; 0 if it is missing or damaged.
pub(crate) fn sequence_number(sequence: &str) -> u64 {
    let number = sequence.split_once(':').map(|(_, number)| number);
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}
