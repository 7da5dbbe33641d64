//! The parsers of what users send or type: jobs, durations and times, schedules, and URLs of stores.

use hourhand_admin::json::schedule_out;
use hourhand_config::StoreUrl;
use hourhand_handlers::schedule::ScheduleTimes;
use hourhand_input::job_in;
use hourhand_util::units;

use crate::{NOW_MS, Target, USUAL, text};

pub(crate) const JOBS: Target = Target {
    parse: |input| {
        job_in::parse(input, NOW_MS, "fuzz")
            .map(drop)
            .map_err(String::from)
    },
    texts: &[
        r#"{"kind":"a","queue":"q","id":"i","on_conflict":"replace","priority":"high","timeout":"3s","max_attempts":2,"delay":"1h30m","expires_in":"2h","id_until":"5m","at_latest":"1d","meta":{«"k§":"v",»"k":"v"},"payload":{"n":[1,2.5]}}"#,
        r#"{"kind":"a","at":"2030-01-01T09:00:00+02:00","ordering_key":"k","batch":"b","payload_base64":"«AAAA»"}"#,
        r#"{"kind":"a","limit_key":"k","traceparent":"00-«0af7651916cd43dd»-b7ad6b7169203331-01"}"#,
        r#"{"kind":"a","after_batch":"b«b»","meta":{"hourhand.expires_in":"1000","hourhand.depth":"2"}}"#,
        r#"{"kind":"a","payload":«[»1«]»}"#,
        r#"{"kind":"a","meta":{"k«k»":1,"hourhand.«k»":"«v»"}}"#,
        r#"{"kind":"a","delay":"1«0»s"}"#,
        r#"{"kind":"a","expires_in":"«9»"}"#,
        r#"{«"key§":1,»"kind":"a"}"#,
        r#""«text»""#,
    ],
    words: &[
        "hourhand.",
        "\"id\":\"i\",",
        "\"meta\":",
        "started",
        "ended",
        "reschedule",
        "100y",
        "9999-12-31T23:59:59Z",
    ],
    bytes_max: 4 << 20,
    ..USUAL
};

pub(crate) const NDJSON: Target = Target {
    parse: |input| {
        hourhand_commands::jobs::enqueue::lines::count_jobs(input, NOW_MS)
            .map(drop)
            .map_err(|error| error.message)
    },
    texts: &[
        "«{\"kind\":\"a\",\"id\":\"§\",\"delay\":\"3s\",\"payload\":\"}\\\"\"}\r\n\n»",
        "\u{feff}[«{\"kind\":\"a\",\"payload\":[{}]},\n»{\"kind\":\"b\"}]\n",
        "{\n  \"kind\": \"a\",\n  \"payload\": [\n«    {},\n»    1\n  ]\n}\n",
        "[{\"kind\":\"a\"},{\"kind\":\"a\",\"payload\":\"«}»\"}]",
        "{\"kind\":\"a\"}\n«\n»{\"kind\":“a”}",
        "«[\n»",
    ],
    files: &[b"\xff\xfe{\0\"\0k\0i\0n\0d\0\"\0:\0\"\0a\0\"\0}\0\n\0"],
    // Beyond the longest job.
    bytes_max: 5 << 20,
    micros: 30,
    ..USUAL
};

pub(crate) const UNITS: Target = Target {
    parse: |input| {
        let text = text(input)?;
        let answers = [
            units::parse_delay_ms(text),
            units::parse_due_time_ms(text, NOW_MS),
            units::parse_size_bytes(text),
            units::parse_limit(text, units::parse_whole_number).map(Option::unwrap_or_default),
        ];
        if let Ok(ms) = answers[1] {
            assert_eq!(
                units::parse_timestamp_ms(&units::rfc3339(ms)),
                Ok(ms),
                "a time reads back"
            );
        }
        let refusals: Vec<String> = answers
            .iter()
            .filter_map(|answer| answer.as_ref().err())
            .map(ToString::to_string)
            .collect();
        if refusals.len() < answers.len() {
            Ok(())
        } else {
            Err(refusals.join("\n"))
        }
    },
    texts: &[
        "1y2w3d4h5m6.5s7ms",
        "1.5GiB",
        "2030-12-01T09:00:00.«1»Z",
        "2030-06-30 23:59:59+02:00",
        "9999-12-31T23:59:59-23:00",
        "@1800000000",
        "1e«9»d",
        "«9»",
    ],
    words: &["none", "ms", "y", "KB", "T", "Z", "[UTC]", "e"],
    bytes_max: 4 << 20,
    ..USUAL
};

/// An expression, and a zone in the second line.
pub(crate) const CRON: Target = Target {
    parse: |input| {
        let text = text(input)?;
        let (expression, zone) = text.split_once('\n').unwrap_or((text, "UTC"));
        let times = ScheduleTimes::parse(expression, zone).map_err(|error| error.message)?;
        let next = times.slot_after(NOW_MS);
        assert!(
            next.is_none_or(|next| next > NOW_MS)
                && times
                    .slot_at_or_before(NOW_MS)
                    .is_none_or(|last| last <= NOW_MS)
        );
        let stored =
            ScheduleTimes::parse_stored(expression.trim(), times.zone()).expect("it was accepted");
        assert_eq!(
            stored.slot_after(NOW_MS),
            next,
            "a stored schedule has the same times"
        );
        _ = (
            times.describe(),
            times.warnings(NOW_MS, None),
            next.map(|next| times.format_local(next)),
        );
        Ok(())
    },
    texts: &[
        "*/15 0-8/2,«9,»23 1,15 JAN-JUN MON-FRI\nEurope/Berlin",
        "30 2 * * *\nAmerica/New_York",
        "5 */7 * L * *\nAustralia/Lord_Howe",
        "0 0 29 2 +5#2\nPacific/Apia",
        "0 0 15W * 5L",
        "@every 1h30m",
        "@weekly\nberlin«in»",
        "2030-03-31 02:30\nEurope/Berlin",
    ],
    words: &[
        "L", "W", "LW", "#5", "?", "SUN", "FEB", "31", "/0", "-7", "@daily", "@reboot", " * ",
    ],
    ..USUAL
};

pub(crate) const SCHEDULES: Target = Target {
    parse: |input| {
        let (name, wanted) = schedule_out::parse_schedule_request(input)?;
        wanted
            .parse(&name)
            .map(drop)
            .map_err(|wrong| wrong.to_string())
    },
    texts: &[
        r#"{"name":"n","cron":"0 2 * * *","tz":"Europe/Berlin","kind":"k","queue":"q","missed":"all","overlap":"skip","jitter":"30s","until":"2030-01-01 00:00","payload":[«1,»1]}"#,
        r#"{"name":"n","cron":"@daily","tz":"UTC«x»"}"#,
        r#"{"name":"n","cron":"@daily","missed":"once«x»"}"#,
        r#"{"name":"n","cron":"@daily","until":"2030-01-01T00:00:00.«0»Z"}"#,
        r#"{"name":"n","cron":"@daily« »","«key»":1}"#,
    ],
    bytes_max: 4 << 20,
    ..USUAL
};

/// The URLs are only parsed, never opened.
pub(crate) const STORE_URLS: Target = Target {
    parse: |input| {
        let url = StoreUrl::new(text(input)?)?;
        _ = (url.to_string(), url.has_secret());
        Ok(())
    },
    texts: &[
        "redis://user:p%40ss«word»@one.invalid:6379/2?protocol=resp3",
        "rediss://[2001:db8::1]:6380",
        "redis+sentinel://u:p@«s§.invalid:26379,»s.invalid/main/1?sentinel_user=u&sentinel_password=«secret»",
        "rediss+cluster://:«secret»@«n§.invalid,»[2001:db8::2]:7000",
        "redis://one.invalid«\\»",
        "sqlite://«dir/»hourhand.db",
    ],
    words: &[
        "://",
        "+cluster",
        "+sentinel",
        "#insecure",
        "?",
        "&",
        "%ff",
        "xn--",
    ],
    // Each host of a URL has a copy of the password.
    memory: 2_000,
    micros: 100,
    bytes_max: 32 << 10,
    ..USUAL
};
