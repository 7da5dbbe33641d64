//! Finds text that PostgreSQL would take for another value, because of the type of its placeholder.

use postgres_protocol::Oid;

use super::values::JSONS;
use crate::time_text::TimestampText;
use crate::{SqlDriverError, SqlValue};

const TIMESTAMP: Oid = 1114;

/// Text that a placeholder of one type misreads.
#[derive(Clone, Copy)]
enum Misreading {
    /// JSON takes `123` for a number.
    JsonScalar,
    /// `timestamp` drops the offset.
    Offset,
    /// `timestamp` takes a time in UTC for a local one.
    UtcAsLocal,
}

impl Misreading {
    fn of(value: &SqlValue, is_outside_utc: bool) -> Option<Self> {
        let SqlValue::Text(text) = value else {
            return None;
        };
        let text = text.trim();
        if text.parse::<f64>().is_ok() || ["true", "false", "null"].contains(&text) {
            return Some(Self::JsonScalar);
        }

        let time = TimestampText::parse(text).filter(TimestampText::has_zone)?;
        if !time.is_in_utc() {
            return Some(Self::Offset);
        }
        is_outside_utc.then_some(Self::UtcAsLocal)
    }

    fn applies_to(self, placeholder: Oid) -> bool {
        match self {
            Self::JsonScalar => JSONS.contains(&placeholder),
            Self::Offset | Self::UtcAsLocal => placeholder == TIMESTAMP,
        }
    }

    fn message(self, number: usize) -> String {
        match self {
            Self::JsonScalar => format!(
                "parameter {number} is a string that JSON would take for a number, a boolean or null: write \
                 to_jsonb(${number}::text) to keep it a string, or ${number}::text::jsonb if it is JSON"
            ),
            Self::Offset => format!(
                "parameter {number} has an offset, which a timestamp without a zone would drop: write ${number}::timestamptz \
                 to convert it to the session's zone"
            ),
            Self::UtcAsLocal => format!(
                "parameter {number} is in UTC, but this session's now() gives a timestamp without a zone local times. If the \
                 column holds local times, write ${number}::timestamptz. If it holds UTC, set time_zone = \"UTC\" for the database"
            ),
        }
    }
}

/// Whether [`check`] can fail, so that a commit must wait for it.
pub(super) fn is_possible(parameters: &[SqlValue], is_outside_utc: bool) -> bool {
    parameters
        .iter()
        .any(|value| Misreading::of(value, is_outside_utc).is_some())
}

/// Checks parameters against the types that the server has resolved for their placeholders.
pub(super) fn check(
    parameters: &[SqlValue],
    types: &[Oid],
    is_outside_utc: bool,
) -> Result<(), SqlDriverError> {
    for (index, (value, placeholder)) in parameters.iter().zip(types).enumerate() {
        if let Some(misreading) = Misreading::of(value, is_outside_utc)
            && misreading.applies_to(*placeholder)
        {
            return Err(SqlDriverError::WrongValue(misreading.message(index + 1)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_its_placeholder_would_change_is_refused() {
        const JSONB: Oid = 3802;
        const TEXT: Oid = 25;
        const TIMESTAMPTZ: Oid = 1184;

        for (text, placeholder, is_outside_utc, is_refused) in [
            ("123", JSONB, false, true),
            ("null", JSONB, false, true),
            ("123", TEXT, false, false),
            ("{\"a\": 1}", JSONB, false, false),
            ("2026-01-02T10:00:00+08:00", TIMESTAMP, false, true),
            ("2026-01-02 10:00:00-05", TIMESTAMP, false, true),
            ("2026-01-02T10:00:00+08:00", TIMESTAMPTZ, true, false),
            ("2026-01-02T10:00:00.5+00:00", TIMESTAMP, false, false),
            ("2026-01-02T10:00:00Z", TIMESTAMP, false, false),
            ("2026-01-02T10:00:00Z", TIMESTAMP, true, true),
            ("2026-01-02 10:00:00", TIMESTAMP, true, false),
        ] {
            let parameters = [SqlValue::Text(text.to_owned())];
            let checked = check(&parameters, &[placeholder], is_outside_utc);
            assert_eq!(checked.is_err(), is_refused, "{text} for {placeholder}");
        }
    }
}
