//! The metadata that Hourhand reads itself: each key, its values, and who may set it. The keys that no
//! user sees are in [`hidden`](super::hidden).

use super::hidden::is_hidden;
use super::{DELAY_MS_MAX, deadline, id_until, key};
use crate::names::{JobId, shortened};
use crate::steps::event::check_event_name;

/// What all reserved keys begin with.
pub const PREFIX: &str = "hourhand.";

/// Metadata of a job with an ordering key. Jobs with the same one in a queue run one at a time, in order.
pub const META_ORDERING_KEY: &str = "hourhand.ordering_key";
/// Metadata of a job with a limit key. The manifest of its kind says how many jobs with the same one run at once, and how
/// fast they start.
pub const META_LIMIT_KEY: &str = "hourhand.limit_key";
/// Metadata of the jobs of a batch.
pub const META_BATCH: &str = "hourhand.batch";
/// Metadata of a job that starts once all jobs of a batch have ended.
pub const META_AFTER_BATCH: &str = "hourhand.after_batch";
/// Metadata key for a job's expiry, in milliseconds after it was accepted. A job that has not started by then ends as cancelled.
pub const META_EXPIRES: &str = "hourhand.expires_in";
/// Metadata key for the time after which no attempt starts: milliseconds after the job was accepted, or `@` and milliseconds since 1970.
pub const META_DEADLINE: &str = "hourhand.deadline";
/// Metadata key for how long the job's id is taken: `started`, `ended`, or a number of milliseconds.
pub const META_ID_UNTIL: &str = "hourhand.id_until";
/// Metadata key for the longest debounce, in milliseconds: how long enqueues with the same id may postpone the job.
pub const META_AT_LATEST: &str = "hourhand.at_latest";
/// The metadata key for a child's depth. A producer may set it, which can only shorten its own chain.
pub const META_DEPTH: &str = "hourhand.depth";
/// Metadata of a slot's job: the slot's time, with the offset of the schedule's zone. A producer may set it to run a handler
/// for another day. Without [`META_SCHEDULE`], only the handler reads it.
pub const META_SCHEDULED_FOR: &str = "hourhand.scheduled_for";
/// Metadata of a slot's job: the name of its schedule.
pub const META_SCHEDULE: &str = "hourhand.schedule";
/// Metadata that marks a slot's job to be skipped if an earlier one has not ended.
pub const META_OVERLAP: &str = "hourhand.overlap";
/// The meta key under which a child carries its parent: `queue/id`.
pub const META_PARENT: &str = "hourhand.parent";
/// Metadata of a child of a job with a receipt. It takes the place of the time of enqueue in the key of the child's own receipt.
pub const META_RECEIPT: &str = "hourhand.receipt";
/// Metadata of a job from an outbox table: `SEQ/CREATED`. It shows that a row has been sent, and takes the place of
/// the time of enqueue in the key of the job's receipt.
pub const META_OUTBOX_ROW: &str = "hourhand.outbox_row";
/// Metadata of a job that the dashboard of an earlier version made from another one: `queue/id`.
pub const META_EDITED_FROM: &str = "hourhand.edited_from";
/// Metadata of an event: the id of its run.
pub const META_TO: &str = "hourhand.to";
/// Metadata of an event: its name.
pub const META_EVENT: &str = "hourhand.event";

/// Metadata of the jobs of a bound token, and of all that they lead to: see [`BatchScope`](super::BatchScope).
pub const META_BATCHES: &str = "hourhand.batches";

/// Who may set a key.
enum SetBy {
    /// Programs and handlers, to a value that this function accepts.
    Anyone(fn(&str) -> Result<(), String>),
    Hourhand,
}

const RESERVED: [(&str, SetBy); 19] = [
    (META_ORDERING_KEY, SetBy::Anyone(key::check)),
    (META_LIMIT_KEY, SetBy::Anyone(key::check)),
    (META_BATCH, SetBy::Anyone(key::check_batch)),
    (META_AFTER_BATCH, SetBy::Anyone(key::check_batch)),
    (META_EXPIRES, SetBy::Anyone(expiry)),
    (META_DEADLINE, SetBy::Anyone(deadline::check)),
    (META_ID_UNTIL, SetBy::Anyone(id_until::check)),
    (META_AT_LATEST, SetBy::Anyone(milliseconds)),
    (META_DEPTH, SetBy::Anyone(depth)),
    (META_SCHEDULED_FOR, SetBy::Anyone(instant)),
    (
        META_TO,
        SetBy::Anyone(|id| JobId::new(id).map(drop).map_err(|error| error.to_string())),
    ),
    (META_EVENT, SetBy::Anyone(check_event_name)),
    (META_SCHEDULE, SetBy::Hourhand),
    (META_OVERLAP, SetBy::Hourhand),
    (META_PARENT, SetBy::Hourhand),
    (META_RECEIPT, SetBy::Hourhand),
    (META_OUTBOX_ROW, SetBy::Hourhand),
    (META_EDITED_FROM, SetBy::Hourhand),
    (META_BATCHES, SetBy::Hourhand),
];

/// All reserved keys.
pub fn keys() -> impl Iterator<Item = &'static str> {
    RESERVED.iter().map(|(name, _)| *name)
}

/// Checks the metadata that a program or a handler gives to a new job. A handler may pass on what its own job has:
/// that is `inherited`. Hidden keys pass, because [`accept_given`] drops them.
///
/// Stores don't call this: they also take the jobs that Hourhand makes, and those that earlier versions accepted.
///
/// # Errors
/// When a reserved key is unknown, has a wrong value, or is for Hourhand alone. The message begins with the key.
pub fn check_given(
    meta: &[(String, String)],
    inherited: &[(String, String)],
) -> Result<(), String> {
    for pair @ (name, value) in meta.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        match RESERVED.iter().find(|(known, _)| known == name) {
            _ if is_hidden(name) || inherited.contains(pair) => {}
            Some((_, SetBy::Anyone(check))) => {
                check(value).map_err(|error| format!("{name}: {error}"))?
            }
            Some((_, SetBy::Hourhand)) => {
                return Err(format!("{name}: only Hourhand sets this key: leave it out"));
            }
            None => return Err(unknown(name)),
        }
    }
    Ok(())
}

/// Like [`check_given`], and drops the hidden keys: they are facts of the job from which the metadata was copied.
///
/// # Errors
/// As [`check_given`].
pub fn accept_given(
    meta: &mut Vec<(String, String)>,
    inherited: &[(String, String)],
) -> Result<(), String> {
    meta.retain(|(name, _)| !is_hidden(name));
    check_given(meta, inherited)
}

/// Checks the times that the stores themselves read.
pub(super) fn check_stored(meta: &[(String, String)]) -> Result<(), String> {
    let mut read = meta.iter().filter(|(name, _)| {
        [META_ID_UNTIL, META_AT_LATEST, META_DEADLINE].contains(&name.as_str())
    });
    read.try_for_each(|pair| check_given(std::slice::from_ref(pair), &[]))
}

fn unknown(name: &str) -> String {
    let open = RESERVED
        .iter()
        .filter(|(_, by)| matches!(by, SetBy::Anyone(_)));
    let open: Vec<&str> = open.map(|(name, _)| *name).collect();
    format!(
        "{}: keys that begin with {PREFIX:?} are reserved: choose another key, or one of {}",
        shortened(name),
        open.join(", ")
    )
}

/// The value of a key; the first if there are several.
pub fn value<'a>(meta: &'a [(String, String)], name: &str) -> Option<&'a str> {
    meta.iter()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.as_str())
}

/// Sets a key, as the last pair.
pub fn set(meta: &mut Vec<(String, String)>, name: &str, value: String) {
    meta.retain(|(key, _)| key != name);
    meta.push((name.to_owned(), value));
}

pub(super) fn expect(is_valid: bool, expected: &str, text: &str) -> Result<(), String> {
    if is_valid {
        Ok(())
    } else {
        Err(format!("expected {expected}, got {}", shortened(text)))
    }
}

fn milliseconds(text: &str) -> Result<(), String> {
    expect(text.parse::<u64>().is_ok(), "milliseconds", text)
}

fn expiry(text: &str) -> Result<(), String> {
    expect(
        text.parse::<u64>().is_ok_and(|ms| ms <= DELAY_MS_MAX),
        "milliseconds, at most 100 years",
        text,
    )
}

fn depth(text: &str) -> Result<(), String> {
    expect(text.parse::<u32>().is_ok(), "a whole number", text)
}

fn instant(text: &str) -> Result<(), String> {
    expect(
        text.parse::<jiff::Timestamp>().is_ok(),
        "an instant such as 2026-12-01T09:00:00Z",
        text,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &str, value: &str) -> Vec<(String, String)> {
        vec![(name.to_owned(), value.to_owned())]
    }

    #[test]
    fn a_wrong_value_is_refused_with_its_key() {
        for (name, good, bad) in [
            (META_ORDERING_KEY, "order-7", ""),
            (META_LIMIT_KEY, "customer 7", "a\nb"),
            (META_BATCH, "import", "a\"b"),
            (META_AFTER_BATCH, "import", " import"),
            (META_EXPIRES, "600000", "10m"),
            (META_DEADLINE, "@1800000000000", "+5"),
            (META_ID_UNTIL, "ended", "for ever"),
            (META_AT_LATEST, "0", "-1"),
            (META_DEPTH, "3", "deep"),
            (META_SCHEDULED_FOR, "2026-12-25T02:00:00+01:00", "yesterday"),
        ] {
            assert_eq!(check_given(&one(name, good), &[]), Ok(()));
            let refused = check_given(&one(name, bad), &[]).expect_err(name);
            assert!(
                refused.starts_with(name) && refused.contains("expected"),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_key_of_hourhand_can_only_be_passed_on_unchanged() {
        for name in [
            META_SCHEDULE,
            META_OVERLAP,
            META_PARENT,
            META_EDITED_FROM,
            "hourhand.orderin_key",
        ] {
            let meta = one(name, "x");
            assert!(check_given(&meta, &[]).expect_err(name).contains(name));
            assert!(check_given(&meta, &one(name, "y")).is_err());
            assert_eq!(check_given(&meta, &meta), Ok(()));
        }
        assert_eq!(check_given(&one("hourhand", "x"), &[]), Ok(()));
    }

    #[test]
    fn the_manual_has_every_key() {
        let page = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../docs/guide/enqueuing.md"
        ));
        let page = page.expect("the page");
        for (name, by) in &RESERVED {
            let row = page
                .lines()
                .find(|line| line.starts_with('|') && line.contains(&format!("`{name}`")));
            let who = if matches!(by, SetBy::Hourhand) {
                "| Hourhand |"
            } else {
                "| anyone |"
            };
            assert!(row.is_some_and(|row| row.ends_with(who)), "{name}: {row:?}");
        }
    }
}
