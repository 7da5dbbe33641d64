//! Parses HTTP dates (RFC 9110, 5.6.7), in the current format and the two obsolete ones.

use std::time::{Duration, SystemTime};

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// `None` for an invalid date, or one before 1970. `now` decides the century of a two-digit year.
pub(super) fn parse(text: &str, now: SystemTime) -> Option<SystemTime> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let (year, month, day, time) = match words[..] {
        // Sun, 06 Nov 1994 08:49:37 GMT
        [_, day, month, year, time, "GMT"] => (parse_in_range(year, 1970, 9999)?, month, day, time),
        // Sunday, 06-Nov-94 08:49:37 GMT (RFC 850)
        [_, date, time, "GMT"] => {
            let (day, rest) = date.split_once('-')?;
            let (month, year) = rest.split_once('-')?;
            (
                with_century(parse_in_range(year, 0, 99)?, now)?,
                month,
                day,
                time,
            )
        }
        // Sun Nov  6 08:49:37 1994 (asctime)
        [_, month, day, time, year] => (parse_in_range(year, 1970, 9999)?, month, day, time),
        _ => return None,
    };

    let month = MONTHS.iter().position(|name| *name == month)? as u64 + 1;
    let day = parse_in_range(day, 1, 31)?;
    let second_of_day = parse_second_of_day(time)?;

    let seconds = days_since_epoch(year, month, day) * 86_400 + second_of_day;
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
}

/// Converts a time such as `08:49:37` to seconds since midnight.
fn parse_second_of_day(time: &str) -> Option<u64> {
    let mut parts = time.split(':');
    let hour = parse_in_range(parts.next()?, 0, 23)?;
    let minute = parse_in_range(parts.next()?, 0, 59)?;
    let second = parse_in_range(parts.next()?, 0, 60)?;
    if parts.next().is_some() {
        return None;
    }

    Some(hour * 3_600 + minute * 60 + second)
}

/// The last year that ends in these two digits and is at most 50 years ahead; `None` before 1970.
fn with_century(digits: u64, now: SystemTime) -> Option<u64> {
    const YEAR_SECONDS: u64 = 31_556_952;

    let since_epoch = now.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    let this_year = 1970 + since_epoch.as_secs() / YEAR_SECONDS;
    let max_year = this_year + 50;

    let year = max_year - (max_year - digits) % 100;
    (year >= 1970).then_some(year)
}

fn parse_in_range(digits: &str, min: u64, max: u64) -> Option<u64> {
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }

    let value = digits.parse().ok()?;
    (min..=max).contains(&value).then_some(value)
}

/// The days from 1970-01-01 to a date of the Gregorian calendar.
fn days_since_epoch(year: u64, month: u64, day: u64) -> u64 {
    /// The days from 0000-03-01 to 1970-01-01.
    const EPOCH_DAYS: u64 = 719_468;

    // Years begin in March here, so that a leap day is the last day of its year.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };

    let days_before_year = year * 365 + year / 4 - year / 100 + year / 400;
    // From March on, each five months have 153 days.
    let days_before_month = (month * 153 + 2) / 5;
    days_before_year + days_before_month + day - 1 - EPOCH_DAYS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a date to seconds since 1970, with the clock at the end of 2026.
    fn seconds(text: &str) -> Option<u64> {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_000_000);
        parse(text, now).map(|time| {
            time.duration_since(SystemTime::UNIX_EPOCH)
                .unwrap()
                .as_secs()
        })
    }

    #[test]
    fn dates_are_read_in_all_three_forms() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
            "Sun Nov 06 08:49:37 1994",
        ] {
            assert_eq!(seconds(text), Some(784_111_777), "{text}");
        }
        assert_eq!(seconds("Thu, 01 Jan 1970 00:00:00 GMT"), Some(0));
        assert_eq!(
            seconds("Thu, 29 Feb 2024 23:59:59 GMT"),
            Some(1_709_251_199)
        );
        assert_eq!(seconds("Thu Feb 29 23:59:59 2024"), Some(1_709_251_199));
    }

    #[test]
    fn a_year_of_two_digits_is_at_most_fifty_years_ahead() {
        let year = |digits: &str| seconds(&format!("Friday, 01-Jan-{digits} 00:00:00 GMT"));
        assert_eq!(year("27"), seconds("Fri, 01 Jan 2027 00:00:00 GMT"));
        assert_eq!(year("76"), seconds("Fri, 01 Jan 2076 00:00:00 GMT"));
        assert_eq!(year("77"), seconds("Fri, 01 Jan 1977 00:00:00 GMT"));
        assert_eq!(
            parse("Friday, 01-Jan-50 00:00:00 GMT", SystemTime::UNIX_EPOCH),
            None,
            "no year before 1970"
        );
    }

    #[test]
    fn malformed_dates_are_rejected() {
        for text in [
            "",
            "0",
            "Sun, 06 Nov 1994 08:49:37",
            "Sun, 06 Nov 1994 08:49:37 CET",
            "Sun, 32 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 24:49:37 GMT",
            "Sun, +6 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-1994 08:49:37 GMT",
            "Sunday, 06-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 94",
            "Sun Nov  6 08:49 1994",
        ] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }
}
