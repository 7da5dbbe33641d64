//! Checks the reserved keys in the metadata of a new job.

use super::{
    HIDDEN_BYTES_MAX, META_AT_LATEST, META_DEADLINE, META_ID_UNTIL, MetaKeyAccess, MetaValueType,
    PREFIX, RESERVED_KEYS, find_reserved_key, is_hidden, visible_bytes,
};
use crate::job::{DELAY_MS_MAX, META_BYTES_MAX, deadline, id_until, key};
use crate::names::{JobId, quote_truncated};
use crate::outbox::OutboxRowId;
use crate::steps::event::{check_event_id, check_event_name};

impl MetaValueType {
    /// Checks a value of this type.
    ///
    /// # Errors
    /// A message with the expected format and the actual text.
    pub fn check(self, text: &str) -> Result<(), String> {
        let number = text.parse::<u64>().ok();
        match self {
            Self::Key => key::check(text),
            Self::Batch => key::check_batch(text),
            Self::Delay => {
                let is_valid = number.is_some_and(|ms| ms <= DELAY_MS_MAX);
                ensure_valid(is_valid, "milliseconds, at most 100 years", text)
            }
            Self::Deadline => deadline::check(text),
            Self::IdUntil => id_until::check(text),
            Self::Milliseconds => ensure_valid(number.is_some(), "milliseconds", text),
            Self::Microseconds => ensure_valid(number.is_some(), "microseconds", text),
            Self::Count => ensure_valid(text.parse::<u32>().is_ok(), "a whole number", text),
            Self::Instant => {
                let is_valid = text.parse::<jiff::Timestamp>().is_ok();
                ensure_valid(is_valid, "an instant such as 2026-12-01T09:00:00Z", text)
            }
            Self::JobId => JobId::new(text)
                .map(drop)
                .map_err(|error| error.to_string()),
            Self::EventName => Ok(check_event_name(text)?),
            Self::EventId => Ok(check_event_id(text)?),
            Self::OutboxRow => {
                ensure_valid(OutboxRowId::parse(text).is_some(), "SEQ/CREATED", text)
            }
            Self::Records => {
                let is_valid = text.split(' ').all(|record| record.parse::<u64>().is_ok());
                ensure_valid(is_valid, "numbers", text)
            }
            Self::Json => {
                let is_valid = serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
                ensure_valid(is_valid, "JSON", text)
            }
            Self::Text => Ok(()),
        }
    }
}

/// Checks the metadata that a program or a handler gives to a new job. A handler may pass on what
/// its own job has: that is `inherited`. Hidden keys pass, because [`accept_given`] drops them.
///
/// Stores don't call this: they also take the jobs that Hourhand makes, and those that earlier
/// versions accepted.
///
/// # Errors
/// When a reserved key is unknown, has a wrong value, or is for Hourhand alone. The message begins
/// with the key.
pub fn check_given(
    meta: &[(String, String)],
    inherited: &[(String, String)],
) -> Result<(), String> {
    for pair @ (name, value) in meta.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        if inherited.contains(pair) {
            continue;
        }

        let definition = find_reserved_key(name).ok_or_else(|| unknown_key_error(name))?;
        match definition.access {
            MetaKeyAccess::Anyone => definition
                .value_type
                .check(value)
                .map_err(|error| format!("{name}: {error}"))?,
            MetaKeyAccess::Hourhand => {
                return Err(format!("{name}: only Hourhand sets this key: leave it out"));
            }
            MetaKeyAccess::Hidden => {}
        }
    }
    Ok(())
}

/// Like [`check_given`], and drops the hidden keys: they are facts of the job from which the
/// metadata was copied.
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

/// Checks the values of the time limits that the stores themselves parse.
pub(crate) fn check_time_keys(meta: &[(String, String)]) -> Result<(), String> {
    for pair @ (name, _) in meta {
        if [META_ID_UNTIL, META_AT_LATEST, META_DEADLINE].contains(&name.as_str()) {
            check_given(std::slice::from_ref(pair), &[])?;
        }
    }
    Ok(())
}

/// Hidden facts have room of their own, so that a job with the largest metadata gets them too.
pub(crate) fn check_size(meta: &[(String, String)]) -> Result<(), String> {
    let bytes: usize = meta
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if bytes <= META_BYTES_MAX {
        return Ok(());
    }

    let counted = visible_bytes(meta).max(bytes - HIDDEN_BYTES_MAX);
    if counted > META_BYTES_MAX {
        return Err(format!(
            "meta of {counted} bytes: expected at most {META_BYTES_MAX}"
        ));
    }
    Ok(())
}

fn unknown_key_error(name: &str) -> String {
    let allowed_keys: Vec<&str> = RESERVED_KEYS
        .iter()
        .filter(|definition| definition.access == MetaKeyAccess::Anyone)
        .map(|definition| definition.key)
        .collect();

    format!(
        "{}: keys that begin with {PREFIX:?} are reserved: choose another key, or one of {}",
        quote_truncated(name),
        allowed_keys.join(", ")
    )
}

pub(crate) fn ensure_valid(is_valid: bool, expected: &str, text: &str) -> Result<(), String> {
    if is_valid {
        Ok(())
    } else {
        Err(format!(
            "expected {expected}, got {}",
            quote_truncated(text)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::facts::*;

    fn meta_with(name: &str, value: &str) -> Vec<(String, String)> {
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
            assert_eq!(check_given(&meta_with(name, good), &[]), Ok(()));
            let refused = check_given(&meta_with(name, bad), &[]).expect_err(name);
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
            let meta = meta_with(name, "x");
            assert!(check_given(&meta, &[]).expect_err(name).contains(name));
            assert!(check_given(&meta, &meta_with(name, "y")).is_err());
            assert_eq!(check_given(&meta, &meta), Ok(()));
        }
        assert_eq!(check_given(&meta_with("hourhand", "x"), &[]), Ok(()));
    }

    #[test]
    fn the_manual_has_every_key() {
        let page = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../docs/reference/job-rules.md"
        ));
        let page = page.expect("the page");

        for definition in RESERVED_KEYS
            .iter()
            .filter(|definition| definition.access != MetaKeyAccess::Hidden)
        {
            let name = definition.key;
            let row = page
                .lines()
                .find(|line| line.starts_with('|') && line.contains(&format!("`{name}`")));
            let last_cell = if definition.access == MetaKeyAccess::Hourhand {
                "| Hourhand |"
            } else {
                "| anyone |"
            };
            assert!(
                row.is_some_and(|row| row.ends_with(last_cell)),
                "{name}: {row:?}"
            );
        }
    }
}
