//! Text that has the form of a time. Modules send their times so, and SQLite stores them so.

use jiff::Timestamp;
use jiff::civil::Date;

/// The length of `2026-01-02`.
const DATE_END: usize = 10;
/// The length of `2026-01-02 03:04:05`.
const SECONDS_END: usize = 19;
/// Enough for a fraction, an offset and the name of a zone.
const BYTES_MAX: usize = 80;

/// A date with a time of day, such as `2026-01-02 03:04:05` or `2026-01-02T03:04:05.678+08:00`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeText<'a> {
    text: &'a str,
    /// The byte between the date and the time of day.
    separator: u8,
    /// With its point, or empty.
    fraction: &'a str,
    /// `Z`, an offset, or empty.
    zone: &'a str,
}

impl<'a> TimeText<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (whole_seconds, rest) = text.split_at_checked(SECONDS_END)?;
        let is_time = has_form(whole_seconds, "0000-00-00 00:00:00")
            || has_form(whole_seconds, "0000-00-00T00:00:00");
        if !is_time || text.len() > BYTES_MAX {
            return None;
        }

        let zone = rest.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
        let fraction = &rest[..rest.len() - zone.len()];
        let is_zone = zone.is_empty() || zone.trim_start().starts_with(['Z', '+', '-']);

        is_zone.then(|| Self {
            text,
            separator: text.as_bytes()[DATE_END],
            fraction,
            zone,
        })
    }

    /// A time without a zone is in UTC, as in SQLite's functions.
    pub(crate) fn timestamp(&self) -> Option<Timestamp> {
        let local = &self.text[..SECONDS_END + self.fraction.len()];
        // Prisma writes a space before the offset.
        let zone = match self.zone.trim_start() {
            "" => "Z",
            zone => zone,
        };

        format!("{local}{zone}").parse().ok()
    }

    /// Whether texts of these two forms sort as their times do.
    pub(crate) fn sorts_with(&self, other: &Self) -> bool {
        // A zone that follows a shorter fraction would be compared with a digit.
        let has_aligned_fraction =
            self.zone.is_empty() || self.fraction.len() == other.fraction.len();

        self.separator == other.separator && self.zone == other.zone && has_aligned_fraction
    }
}

/// Whether the text is a date, such as `2026-01-02`.
pub(crate) fn is_date(text: &str) -> bool {
    has_form(text, "0000-00-00") && text.parse::<Date>().is_ok()
}

/// In `form`, each `0` stands for any digit.
fn has_form(text: &str, form: &str) -> bool {
    let fits =
        |(byte, expected): (u8, u8)| byte == expected || expected == b'0' && byte.is_ascii_digit();

    text.len() == form.len() && text.bytes().zip(form.bytes()).all(fits)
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
            "2026-01-02T04:04:05.5+01:00[Europe/Berlin]",
        ] {
            assert_eq!(
                TimeText::parse(text).unwrap().timestamp(),
                expected,
                "{text}"
            );
        }
        for text in [
            "2026-01-02",
            "2026-01-02 03:04:05 at home",
            "2026-01-02 03:04:0é",
        ] {
            assert_eq!(TimeText::parse(text), None, "{text}");
        }
    }

    #[test]
    fn only_aligned_forms_sort_together() {
        for (one, other, expected) in [
            ("2026-01-02 03:04:05", "1999-12-31 00:00:00.123456", true),
            ("2026-01-02T03:04:05.000Z", "1999-12-31T00:00:00.123Z", true),
            ("2026-01-02T03:04:05Z", "1999-12-31T00:00:00.123Z", false),
            ("2026-01-02T03:04:05", "1999-12-31 00:00:00", false),
            (
                "2026-01-02 03:04:05+08:00",
                "1999-12-31 00:00:00+00:00",
                false,
            ),
        ] {
            let one = TimeText::parse(one).unwrap();
            let other = TimeText::parse(other).unwrap();

            assert_eq!(one.sorts_with(&other), expected, "{one:?}");
        }
    }
}
