//! Timestamps as text, which is how modules send them and how SQLite stores them.

use jiff::Timestamp;
use jiff::civil::Date;

/// The length of `2026-01-02`.
const DATE_END: usize = 10;
/// The length of `2026-01-02 03:04`.
const MINUTES_END: usize = 16;
/// Enough for a fraction, an offset and the name of a zone.
const BYTES_MAX: usize = 80;

/// A date with a time of day, such as `2026-01-02 03:04` or `2026-01-02T03:04:05.678+08:00`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimestampText<'a> {
    /// All but the zone.
    local: &'a str,
    /// The byte between the date and the time of day.
    separator: u8,
    has_seconds: bool,
    /// The digits after the point.
    fraction: &'a str,
    /// Empty, or `Z` or an offset with all that follows.
    zone: &'a str,
}

impl<'a> TimestampText<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (minutes, rest) = text.split_at_checked(MINUTES_END)?;
        let is_time = matches_pattern(minutes, "0000-00-00 00:00")
            || matches_pattern(minutes, "0000-00-00T00:00");
        if !is_time || text.len() > BYTES_MAX {
            return None;
        }

        let zone = rest.trim_start_matches(|c: char| matches!(c, ':' | '.' | '0'..='9'));
        let seconds = &rest[..rest.len() - zone.len()];
        let is_zone = zone.is_empty() || zone.trim_start().starts_with(['Z', '+', '-']);

        is_zone.then(|| Self {
            local: &text[..text.len() - zone.len()],
            separator: text.as_bytes()[DATE_END],
            has_seconds: !seconds.is_empty(),
            fraction: seconds.split_once('.').map_or("", |(_, digits)| digits),
            zone,
        })
    }

    pub(crate) fn has_zone(&self) -> bool {
        !self.zone.is_empty()
    }

    /// Whether its offset is zero, if it has one.
    pub(crate) fn is_in_utc(&self) -> bool {
        !self.zone.contains(|c| matches!(c, '1'..='9'))
    }

    /// A time without a zone is in UTC, as in SQLite's functions.
    pub(crate) fn timestamp(&self) -> Option<Timestamp> {
        // Prisma writes a space before the offset, and Go also writes words after it.
        let offset = self.zone.split_whitespace().next().unwrap_or("Z");

        format!("{}{offset}", self.local).parse().ok()
    }

    /// Whether texts of these two forms sort as their times do.
    pub(crate) fn sorts_with(&self, other: &Self) -> bool {
        // Django and Rails leave out a fraction of zero. Before a zone, that would compare the zone with a point.
        let omits_zero = |shorter: &Self, longer: &Self| {
            shorter.zone.is_empty()
                && shorter.fraction.is_empty()
                && longer.fraction.contains(|digit| digit != '0')
        };
        let has_aligned_fraction = self.fraction.len() == other.fraction.len()
            || omits_zero(self, other)
            || omits_zero(other, self);

        self.separator == other.separator
            && self.has_seconds == other.has_seconds
            && self.zone == other.zone
            && has_aligned_fraction
    }
}

/// Whether the text is a date, such as `2026-01-02`.
pub(crate) fn is_date(text: &str) -> bool {
    matches_pattern(text, "0000-00-00") && text.parse::<Date>().is_ok()
}

/// In `pattern`, each `0` stands for any digit.
fn matches_pattern(text: &str, pattern: &str) -> bool {
    let fits =
        |(byte, expected): (u8, u8)| byte == expected || expected == b'0' && byte.is_ascii_digit();

    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_one_time_have_one_timestamp() {
        let expected = "2026-01-02T03:04:05.5Z".parse().ok();

        for text in [
            "2026-01-02 03:04:05.5",
            "2026-01-02T03:04:05.500000Z",
            "2026-01-02 03:04:05.500 +00:00",
            "2026-01-01T22:04:05.5-05:00",
            "2026-01-01 22:04:05.5 -0500 EST m=+0.1",
            "2026-01-02T04:04:05.5+01:00[Europe/Berlin]",
        ] {
            assert_eq!(
                TimestampText::parse(text).unwrap().timestamp(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_date_or_a_time_with_trailing_text_is_not_parsed() {
        for text in [
            "2026-01-02",
            "2026-01-02 03:04:05 at home",
            "2026-01-02 03:04:0é",
        ] {
            assert_eq!(TimestampText::parse(text), None, "{text}");
        }
    }

    #[test]
    fn only_aligned_forms_sort_together() {
        for (one, other, expected) in [
            ("2026-01-02 03:04:05", "1999-12-31 00:00:00.123456", true),
            ("2026-01-02T03:04:05.000Z", "1999-12-31T00:00:00.123Z", true),
            ("2026-01-02T03:04:05Z", "1999-12-31T00:00:00.123Z", false),
            ("2026-01-02 03:04:05", "1999-12-31 00:00:00.000000", false),
            ("2026-01-02 03:04:05", "1999-12-31 00:00", false),
            ("2026-01-02T03:04:05", "1999-12-31 00:00:00", false),
            (
                "2026-01-02 03:04:05+08:00",
                "1999-12-31 00:00:00+00:00",
                false,
            ),
        ] {
            let one = TimestampText::parse(one).unwrap();
            let other = TimestampText::parse(other).unwrap();

            assert_eq!(one.sorts_with(&other), expected, "{one:?}");
        }
    }
}
