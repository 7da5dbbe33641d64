//! What expressions mean, as a table: a new version of the parser may not change it.

use super::*;

fn ms(time: &str) -> u64 {
    units::parse_timestamp_ms(time).expect(time)
}

fn times(cron: &str, tz: &str) -> ScheduleTimes {
    ScheduleTimes::parse(cron, tz).unwrap_or_else(|error| panic!("{cron} {tz}: {error}"))
}

/// The first slots after a time, as they are in UTC.
fn slots(cron: &str, tz: &str, from: &str, count: usize) -> Vec<String> {
    let times = times(cron, tz);
    let mut at = ms(from);
    let next = || {
        at = times.slot_after(at)?;
        Some(
            units::rfc3339(at)
                .replace(":00.000Z", "Z")
                .replace(".000Z", "Z"),
        )
    };
    std::iter::from_fn(next).take(count).collect()
}

#[test]
fn expressions_yield_the_expected_slots() {
    let new_york = "America/New_York";
    for (cron, tz, from, expected) in [
        (
            "every day",
            new_york,
            "2026-01-01T12:00:00Z",
            "2026-01-02T05:00Z 2026-01-03T05:00Z",
        ),
        // The hour from 01:00 comes twice.
        (
            "15 0-23 * * *",
            new_york,
            "2026-11-01T05:00:00Z",
            "2026-11-01T05:15Z 2026-11-01T06:15Z 2026-11-01T07:15Z",
        ),
        // Clocks go forward: a fixed time in the gap counts right after it, and others go on in real time.
        (
            "30 2 * * *",
            new_york,
            "2026-03-08T06:59:50Z",
            "2026-03-08T07:00Z 2026-03-09T06:30Z",
        ),
        (
            "*/15 * * * *",
            new_york,
            "2026-03-08T06:44:50Z",
            "2026-03-08T06:45Z 2026-03-08T07:00Z 2026-03-08T07:15Z",
        ),
        // Clocks go back: a fixed time that comes twice counts once.
        (
            "30 1 * * *",
            new_york,
            "2026-11-01T04:00:00Z",
            "2026-11-01T05:30Z 2026-11-02T06:30Z",
        ),
        (
            "0 1,13 * * *",
            new_york,
            "2026-11-01T04:00:00Z",
            "2026-11-01T05:00Z 2026-11-01T18:00Z",
        ),
        (
            "0 * * * *",
            new_york,
            "2026-11-01T04:30:00Z",
            "2026-11-01T05:00Z 2026-11-01T06:00Z 2026-11-01T07:00Z",
        ),
        (
            "0 6 * * 1",
            new_york,
            "2026-10-30T00:00:00Z",
            "2026-11-02T11:00Z 2026-11-09T11:00Z",
        ),
        (
            "0 6 * * MON",
            new_york,
            "2026-11-01T12:00:00Z",
            "2026-11-02T11:00Z 2026-11-09T11:00Z",
        ),
        (
            "59 1 * * *",
            "UTC",
            "2026-10-25T00:50:00Z",
            "2026-10-25T01:59Z",
        ),
        (
            "30 1 * * *",
            "Europe/London",
            "2026-10-25T00:00:00Z",
            "2026-10-25T00:30Z 2026-10-26T01:30Z",
        ),
        // Half an hour, a gap at midnight, and a day that never came.
        (
            "15 2 * * *",
            "Australia/Lord_Howe",
            "2026-10-03T12:00:00Z",
            "2026-10-03T15:30Z 2026-10-04T15:15Z",
        ),
        (
            "0 0 * * *",
            "America/Santiago",
            "2026-09-05T12:00:00Z",
            "2026-09-06T04:00Z 2026-09-07T03:00Z",
        ),
        (
            "0 12 * * *",
            "Pacific/Apia",
            "2011-12-29T12:00:00Z",
            "2011-12-29T22:00Z 2011-12-30T10:00Z 2011-12-30T22:00Z",
        ),
        // Weekdays, and both day fields.
        (
            "0 9 * * 1",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-03T09:00Z",
        ),
        (
            "0 9 * * 0",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-02T09:00Z",
        ),
        (
            "0 9 * * 7",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-02T09:00Z",
        ),
        (
            "0 9 * * SUN",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-02T09:00Z",
        ),
        (
            "0 9 * * 1-5",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-03T09:00Z 2026-08-04T09:00Z 2026-08-05T09:00Z 2026-08-06T09:00Z 2026-08-07T09:00Z 2026-08-10T09:00Z",
        ),
        (
            "@weekly",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-02T00:00Z 2026-08-09T00:00Z",
        ),
        (
            "0 9 1 * 1",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-01T09:00Z 2026-08-03T09:00Z 2026-08-10T09:00Z",
        ),
        (
            "0 9 1 * +1",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2027-02-01T09:00Z",
        ),
        (
            "0 0 15-21 3 5",
            "UTC",
            "2027-01-01T00:00:00Z",
            "2027-03-05T00:00Z 2027-03-12T00:00Z 2027-03-15T00:00Z",
        ),
        (
            "0 0 L * *",
            "UTC",
            "2027-02-01T00:00:00Z",
            "2027-02-28T00:00Z 2027-03-31T00:00Z",
        ),
        (
            "0 0 15W * *",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-14T00:00Z",
        ),
        (
            "0 0 * * 5#2",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-14T00:00Z 2026-09-11T00:00Z",
        ),
        (
            "0 0 * * 5L",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-28T00:00Z",
        ),
        (
            "0 0 29 2 *",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2028-02-29T00:00Z",
        ),
        (
            "0 0 31 4,5 *",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2027-05-31T00:00Z",
        ),
        // Others.
        (
            "*/20 0 0 * * *",
            "UTC",
            "2026-08-01T00:00:00Z",
            "2026-08-01T00:00:20Z 2026-08-01T00:00:40Z 2026-08-02T00:00Z",
        ),
        (
            "@every 30s",
            new_york,
            "2026-08-01T00:00:01Z",
            "2026-08-01T00:00:30Z 2026-08-01T00:01Z",
        ),
        (
            "@every 1h30m",
            "UTC",
            "1970-01-01T00:00:00Z",
            "1970-01-01T01:30Z 1970-01-01T03:00Z",
        ),
        (
            "@daily",
            "Asia/Calcutta",
            "2026-08-01T00:00:00Z",
            "2026-08-01T18:30Z",
        ),
        (
            "@hourly",
            "EST5EDT",
            "2026-08-01T00:00:00Z",
            "2026-08-01T01:00Z",
        ),
        (
            "2026-12-31 18:00",
            new_york,
            "2026-08-01T00:00:00Z",
            "2026-12-31T23:00Z",
        ),
        (
            "2026-12-31T18:00:07+02:00",
            new_york,
            "2026-08-01T00:00:00Z",
            "2026-12-31T16:00:07Z",
        ),
    ] {
        let expected: Vec<&str> = expected.split(' ').collect();
        assert_eq!(
            slots(cron, tz, from, expected.len()),
            expected,
            "{cron} {tz}"
        );
    }

    assert_eq!(
        slots("2026-12-31 18:00", "UTC", "2026-12-31T18:00:00Z", 1),
        Vec::<String>::new(),
        "it has passed"
    );
}

#[test]
fn invalid_expression_or_zone_names_the_key() {
    let long = ",".repeat(64 << 10);
    for (cron, tz, part) in [
        ("", "UTC", "cron: expected an expression"),
        (
            "* * * *",
            "UTC",
            "5 fields (minute, hour, day, month, weekday), or 6 with seconds first, got 4",
        ),
        ("* * * * * * *", "UTC", "got 7"),
        ("every 2 months", "UTC", "seconds, minutes, hours or days"),
        ("every 1M", "UTC", "seconds, minutes, hours or days"),
        ("PT15M", "UTC", r#""every 30 minutes""#),
        ("15s", "UTC", r#""every 15s""#),
        ("Every day at 04:02", "UTC", r#""2 4 * * *" every day"#),
        ("every hour at minute 50", "UTC", r#""50 * * * *""#),
        ("60 * * * *", "UTC", "cron: minute: expected 0 to 59"),
        ("*/0 * * * *", "UTC", "cron: minute: "),
        ("0 24 * * *", "UTC", "cron: hour: expected 0 to 23"),
        ("0 0 32 * *", "UTC", "cron: day of the month: "),
        ("0 0 1 13 *", "UTC", "cron: month: "),
        ("0 0 1 * 8", "UTC", "cron: weekday: "),
        ("60 * * * * *", "UTC", "cron: second: "),
        ("0 0 30 2 *", "UTC", "names a date that never comes"),
        ("0 0 31 4 *", "UTC", "never comes"),
        ("0 0 31 2,4,6 *", "UTC", "never comes"),
        ("0 0 1--100000000 * *", "UTC", "cron: day of the month: "),
        (&long, "UTC", "at most 256 bytes"),
        ("@reboot", "UTC", "expected @yearly"),
        ("@every", "UTC", "@every: expected a duration"),
        ("@every 500ms", "UTC", "whole seconds, from 1s"),
        ("@every 2y", "UTC", "to 366d"),
        ("@every 30", "UTC", "it needs a unit"),
        ("2026-02-30 18:00", "UTC", "expected a time such as"),
        ("1969-12-31 18:00", "UTC", "before 1970"),
        (
            "@daily",
            "Amerca/New_York",
            "tz: expected a time zone such as Europe/Berlin or UTC, got \"Amerca/New_York\": did you mean America/New_York?",
        ),
        ("@daily", "Berlin", "did you mean Europe/Berlin?"),
        ("@daily", "Etc/Unknown", "tz: expected a time zone"),
        (
            "2026-12-31 18:00[Asia/Tokyo]",
            "UTC",
            "expected a time such as",
        ),
        ("@daily", "", "tz: expected a time zone"),
        ("@daily", "+02:00", "tz: expected a time zone"),
        ("@daily", &long, "tz: expected a time zone"),
    ] {
        let ScheduleFieldError {
            key,
            message: error,
        } = ScheduleTimes::parse(cron, tz).expect_err(cron);
        let error = format!("{key}: {error}");
        assert!(error.contains(part) && error.len() < 500, "{cron}: {error}");
    }
}

#[test]
fn forward_and_backward_searches_find_the_same_slots() {
    // xorshift64 with a fixed seed.
    let mut state: u64 = 0x2545_F491_4F6C_DD1D;
    let mut random = |below: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % below
    };

    let zones = [
        "UTC",
        "America/New_York",
        "Europe/Berlin",
        "Australia/Lord_Howe",
        "America/Santiago",
        "Pacific/Apia",
    ];
    let hours = ["*", "*/2", "0", "1,2", "2", "0-3"];

    for _ in 0..2_000 {
        let zone = zones[random(6) as usize];
        let cron = match random(3) {
            0 => format!("{} {} * * *", random(60), hours[random(6) as usize]),
            1 => format!(
                "*/{} {} * * {}",
                1 + random(59),
                hours[random(6) as usize],
                random(7)
            ),
            _ => format!(
                "{} {} {} * *",
                random(60),
                hours[random(6) as usize],
                1 + random(28)
            ),
        };
        let times = times(&cron, zone);
        // Near a clock change in every other case.
        let from = match random(2) {
            0 => ms("2026-03-07T00:00:00Z") + random(31 * 86_400_000),
            _ => ms("2026-09-01T00:00:00Z") + random(70 * 86_400_000),
        };

        let slot = times.slot_after(from).expect("a slot");
        assert!(slot > from, "{cron} {zone} {from}");
        assert_eq!(
            times.slot_at_or_before(slot),
            Some(slot),
            "{cron} {zone} {from}"
        );
        let before = times.slot_at_or_before(slot - 1).expect("a slot before");
        assert!(
            before <= from && times.slot_after(before) == Some(slot),
            "{cron} {zone} {from}: {before} {slot}"
        );
    }
}

#[test]
fn expressions_have_descriptions_and_warnings() {
    let now = ms("2026-12-24T12:00:00Z");
    for (cron, tz, description, expected_warning) in [
        ("0 2 * * *", "UTC", "at 02:00", ""),
        ("0 */2 * * *", "UTC", "at minute 0 of every 2 hours", ""),
        ("0 9 * * 1-5", "UTC", "at 09:00, on Monday", ""),
        ("*/15 * * * *", "America/New_York", "every 15 minutes", ""),
        ("@every 90s", "UTC", "every 90s", ""),
        (
            "0 9 1 * 1",
            "UTC",
            "",
            "fires on days that match either of them",
        ),
        ("0 9 1 * +1", "UTC", "", ""),
        ("* 0 * * *", "UTC", "", "in every minute"),
        (
            "30 2 * * *",
            "Europe/Berlin",
            "at 02:30",
            "there is no 02:30 on 2027-03-28 in Europe/Berlin, because clocks go forward: it fires at 03:00",
        ),
        (
            "2027-03-28 02:30",
            "Europe/Berlin",
            "",
            "there is no 02:30 on 2027-03-28 in Europe/Berlin, because clocks go forward: it fires at 03:30",
        ),
        (
            "2027-10-31 02:30",
            "Europe/Berlin",
            "",
            "02:30 comes twice on 2027-10-31",
        ),
        ("2027-10-31T02:30:00+01:00", "Europe/Berlin", "", ""),
        (
            "30 1 * * *",
            "America/New_York",
            "",
            "01:30 comes twice on 2027-11-07",
        ),
        ("0 3 * * *", "Europe/Berlin", "", ""),
        ("*/45 * * * *", "UTC", "", "write @every 45m"),
        ("0 */7 * * *", "UTC", "", "write @every 7h"),
        ("0 */6 * * *", "UTC", "", ""),
        ("* 0 2 * * *", "UTC", "", "in every second"),
    ] {
        let times = times(cron, tz);
        assert!(
            times.describe().contains(description),
            "{cron}: {}",
            times.describe()
        );

        let warnings = times.warnings(now, None).join("\n");
        assert!(
            if expected_warning.is_empty() {
                warnings.is_empty()
            } else {
                warnings.contains(expected_warning)
            },
            "{cron}: {warnings}"
        );
    }

    assert_eq!(
        times("@daily", "europe/berlin").format_local(now),
        "Thu 2026-12-24 13:00:00 +01:00"
    );
}

#[test]
fn every_name_of_windows_has_a_zone() {
    for line in include_str!("windows_zones.txt").lines().skip(1) {
        let (windows, zone) = line.split_once('=').expect(line);
        assert_eq!(times("@daily", windows).zone(), zone);
    }
}

#[test]
fn a_long_zone_and_a_long_stored_expression_are_refused_by_their_size() {
    let ScheduleFieldError { key, message } =
        ScheduleTimes::parse("@daily", &*"x".repeat(3_000_000)).unwrap_err();
    assert_eq!(
        (key, &*message),
        (
            "tz",
            "expected a time zone such as Europe/Berlin or UTC, got 3000000 bytes"
        )
    );

    let refused = ScheduleTimes::parse_stored(&format!("{}1 * * * *", "1,".repeat(200)), "UTC")
        .unwrap_err()
        .to_string();
    assert!(
        refused.ends_with("of at most 256 bytes, got 409 bytes"),
        "{refused}"
    );
}
