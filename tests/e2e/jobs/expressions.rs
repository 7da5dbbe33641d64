//! Expressions and time zones as people write them for other schedulers: each is read right, or gets its cause named.

use std::fs;
use std::path::Path;

use hourhand_handlers::schedule::ScheduleTimes;
use serde_json::{Value, json};

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

/// Written, stored, and a part of the only warning.
const TAKEN: &[(&str, &str, &str)] = &[
    ("0  9 * * mon-fri", "0  9 * * mon-fri", ""),
    ("0 0/10 * * * ?", "0 */10 * * * ?", ""),
    ("7/20 /6 * * *", "7-59/20 */6 * * *", ""),
    (
        "0 21-3 * nov-feb fri-mon",
        "0 21-23,0-3 * NOV-DEC,JAN-FEB FRI-SUN,MON",
        "",
    ),
    ("0 21-5/2 29-2 * *", "0 21-23/2,1-5/2 29-31,1-2 * *", ""),
    ("0 8 * March monday-Thursday", "0 8 * MAR MON-THU", ""),
    ("0 8 * * 2/2", "0 8 * * 2-6/2", ""),
    ("0 8 ? * 2", "0 8 ? * 2", ""),
    ("0 0 8 * * 2", "0 0 8 * * 2", ""),
    ("0 0 8 ? * 0,6", "0 0 8 ? * 0,6", ""),
    ("0 0 8 ? * 1-7", "0 0 8 ? * 1-7", ""),
    (
        "0 0 8 * * */2",
        "0 0 8 * * */2",
        "Spring: write SUN,TUE,THU,SAT for the first, or SUN,MON,WED,FRI for",
    ),
    (
        "0 0 8 1 jan-dec/3 ?",
        "0 0 8 1 jan-dec/3 ?",
        "ignores a step after names: write JAN,APR,JUL,OCT,",
    ),
    (
        "0 0 8 1 NOV-APR/2 ?",
        "0 0 8 1 NOV-DEC/2,JAN-APR/2 ?",
        "write NOV,JAN,MAR,",
    ),
    (
        "0 0 8 1 DEC-FEB/2 ?",
        "0 0 8 1 DEC-DEC/2,FEB ?",
        "write DEC,FEB,",
    ),
    (
        "0 0 8 ? * MON-FRI/2 *",
        "0 0 8 ? * MON-FRI/2",
        "write MON,WED,FRI,",
    ),
    (
        "0 0 8 ? * FRI-TUE/2",
        "0 0 8 ? * FRI-SUN/2,TUE",
        "write SUN,FRI,TUE,",
    ),
    (
        "0 0 8 ? * MON#1,FRI",
        "0 0 8 ? * MON#1,FRI",
        "only one from a list with #",
    ),
    (
        "0 0 8 * JAN-DEC/3 MON#1,FRI",
        "0 0 8 * JAN-DEC/3 MON#1,FRI",
        "",
    ),
    ("0 8 ? * MON-FRI/2", "0 8 ? * MON-FRI/2", ""),
    ("0 0 8 ? * */2 *", "0 0 8 ? * SUN,TUE,THU,SAT", ""),
    ("0 0 8 ? * 6-3/2 *", "0 0 8 ? * SUN,FRI,TUE", ""),
    (
        "0 0 8 31W * ?",
        "0 0 8 31W * ?",
        "as in Quartz and unlike in Spring",
    ),
    ("0 0 8 ? * L", "0 0 8 ? * SAT", ""),
    (
        "0 0 8 1-7 * MON",
        "0 0 8 1-7 * MON",
        "either of them, unlike in Spring",
    ),
    ("0 8 */2 * MON", "0 8 */2 * MON", "unlike in a crontab"),
    ("0 0 8 ? 1/1 6L *", "0 0 8 ? */1 FRIL", ""),
    (
        "0 0 8 ? * 2/2 2100/3",
        "0 0 8 ? * MON,WED,FRI 2100-2199/3",
        "",
    ),
    ("cron(5 8 ? * 2-6 *)", "5 8 ? * MON-FRI", ""),
    ("5 8 ? * 7-1 *", "5 8 ? * SAT-SUN", ""),
    ("cron(5 8 LW * * 2100)", "0 5 8 LW * ? 2100", ""),
    ("rate(90 minutes)", "@every 90m", ""),
    ("5 seconds", "@every 5s", ""),
    ("every 30 minutes", "@every 30m", ""),
    ("every 15s", "@every 15s", ""),
    ("every 1h30m", "@every 1h30m", ""),
    ("every hour", "@every 1h", ""),
    ("Every 5 mins", "@every 5m", ""),
    ("@every 1 hour", "@every 1h", ""),
    ("0 12 $ * *", "0 12 L * *", ""),
    (
        "rate(7 days)",
        "@every 7d",
        "not from now as in Kubernetes and AWS",
    ),
    ("at(2100-01-02T03:04:05)", "2100-01-02T03:04:05", ""),
    ("CRON_TZ=Asia/Tokyo @midnight", "@midnight", ""),
    ("0 8 * * * Etc/GMT+8", "0 8 * * *", "is UTC-08:00"),
    ("TZ=EST 0 8 * * *", "0 8 * * *", "has no summer time"),
];

/// Expression, zone, and the end of the message.
const REFUSED: &[(&str, &str, &str)] = &[
    ("H/15 * * * *", "UTC", "write a number and set jitter"),
    (
        "30 2 * * 1-5 root curl http://ada:secret@db",
        "UTC",
        "of a crontab line, and check the name of a time zone",
    ),
    (
        "30 2 * * 0 backup",
        "UTC",
        "of a crontab line, and check the name of a time zone",
    ),
    (
        "0 8 * * MON-FRI 2100",
        "UTC",
        "write AWS's 6 fields in cron(…), or Quartz's 7",
    ),
    ("0 0 8 * * 2 *", "UTC", "need ? as the day or the weekday"),
    (
        "cron(0 8 ? * 0 *)",
        "UTC",
        "as in Quartz and AWS, or SUN to SAT, got \"0\"",
    ),
    (
        "cron(0 8 ? * 2 3000)",
        "UTC",
        "year: expected 1970 to 2199, got \"3000\"",
    ),
    (
        "0 8 */1 * MON",
        "UTC",
        "write a plain * for the field that doesn't matter",
    ),
    (
        "0 0 8 1 * */1",
        "UTC",
        "write a plain * for the field that doesn't matter",
    ),
    ("cron(0 8 1 * 2 *)", "UTC", "got values for both"),
    (
        "0 8 * * MON/2",
        "UTC",
        "write SUN,MON,WED,FRI or MON,WED,FRI",
    ),
    ("0 8 * * 1/2", "UTC", "write SUN,MON,WED,FRI or MON,WED,FRI"),
    ("0 8 * * TUE/2", "UTC", "write TUE,THU,SAT"),
    (
        "0 8 1 JAN/3 *",
        "UTC",
        "Quartz ignores a step after a name: write JAN,APR,JUL,OCT",
    ),
    (
        "0 8 L-2 * MON",
        "UTC",
        "for days that match both, got \"MON\"",
    ),
    ("0 8 L-30 2 *", "UTC", "names a date that never comes"),
    ("*/120 * * * *", "UTC", "write @every with a duration"),
    ("rate(2 weeks)", "UTC", "got \"rate(2 weeks)\""),
    (
        "TZ=Asia/Tokyo 0 8 * * *",
        "UTC",
        "Asia/Tokyo as in the expression, got UTC",
    ),
    (
        "@daily",
        "IST",
        "an abbreviation can stand for several zones, so name a city",
    ),
    (
        "0 0 8 ? * 2-6",
        "UTC",
        "means TUE-SAT here, as in cron and Spring, but MON-FRI in Quartz: write the names that you mean",
    ),
    (
        "0 0 8 ? * 6#3",
        "UTC",
        "SAT#3 here, as in cron and Spring, but FRI#3 in Quartz: write the names that you mean",
    ),
    (
        "0 0 8 ? * 6-2",
        "UTC",
        "but FRI-SAT,SUN-MON in Quartz: write the names that you mean",
    ),
    (
        "0 0 8 ? * 2-6/2",
        "UTC",
        "TUE,THU,SAT here, as in cron and Spring, but MON,WED,FRI in Quartz: write the names that you mean",
    ),
    ("@daily", "Europe/Munich", "got \"Europe/Munich\""),
    ("@daily", "Europe/Berlim", "did you mean Europe/Berlin?"),
];

#[test]
fn expressions_of_other_schedulers_are_translated_or_get_their_cause_on_every_way_in() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let tables = "[filed]\ncron = '0 0 8 * * */2'\ntz = 'India Standard Time'\nuntil = 2100-06-30\n\
                  [once]\ncron = 2100-06-30T08:00:00\nuntil = 2100-06-30T09:00:00+01:00\n";
    fs::write(here.handlers().join("schedules.toml"), tables).expect("written");
    let (runner, api) = runner_with_api(&here, &[]);
    let post = |body: Value| api.post("/v1/schedules", &body.to_string()).json();
    for (written, stored, warning) in TAKEN {
        let added = post(json!({"name": "s", "cron": written}));
        let warnings = added["warnings"]
            .as_array()
            .unwrap_or_else(|| panic!("{written}: {added}"));
        assert_eq!(
            warnings.len(),
            usize::from(!warning.is_empty()),
            "{written}: {added}"
        );
        assert!(
            warnings
                .iter()
                .all(|text| text.to_string().contains(warning)),
            "{written}: {added}"
        );
        let shown = api.get("/v1/schedules/s").json();
        assert_eq!(shown["cron"], *stored, "{written}");
        let again = post(json!({"name": "s", "cron": stored, "tz": shown["tz"]}));
        assert_eq!(
            (&again["result"], &again["warnings"]),
            (&json!("unchanged"), &added["warnings"]),
            "{written}"
        );
    }
    for (cron, tz, end) in REFUSED {
        let refused = post(json!({"name": "s", "cron": cron, "tz": tz}));
        let detail = refused["detail"].as_str().unwrap_or_default();
        assert!(
            detail.ends_with(end) && !detail.contains("secret"),
            "{cron} {tz}: {refused}"
        );
    }

    let warnings =
        here.json(&["cron", "add", "s", "0 0 8 * * */2", "--replace"])["warnings"].clone();
    assert_eq!(
        here.json(&["cron", "next", "0 0 8 * * */2"])["warnings"],
        warnings
    );
    let warning = warnings[0].as_str().expect("a warning");
    eventually("the runner logs the warning", || {
        runner.log().contains(warning).then_some(())
    });
    let shown = |name: &str| {
        let found = || {
            Some(api.get(&format!("/v1/schedules/{name}"))).filter(|answer| answer.status == 200)
        };
        eventually("the file is read", found).json()
    };
    let (filed, once) = (shown("filed"), shown("once"));
    assert_eq!(
        [&filed["tz"], &filed["until"]],
        ["Asia/Kolkata", "2100-06-30T18:29:59.000Z"]
    );
    assert_eq!(
        [&once["next"][0]["at"], &once["until"]],
        ["2100-06-30T08:00:00.000Z"; 2]
    );
}

#[test]
fn days_before_the_last_years_and_clock_changes_have_their_times() {
    let here = Hourhand::patient("sqlite://unused.db", &[]);
    for (cron, from, expected, warning) in [
        (
            "0 8 L-3 * *",
            "2024-01-29",
            "2024-02-26T08:00 2024-03-28T08:00 2024-04-27T08:00",
            "",
        ),
        (
            "0 */12 L-1W * *",
            "2024-03-01",
            "2024-03-29T00:00 2024-03-29T12:00 2024-04-29T00:00",
            "",
        ),
        (
            "0 8 L-2 * +FRI",
            "2024-01-01",
            "2024-03-29T08:00 2024-06-28T08:00",
            "",
        ),
        (
            "cron(0 8 ? 1 2#1 2025,2027)",
            "2024-01-01",
            "2025-01-06T08:00 2027-01-04T08:00",
            "",
        ),
        (
            "30 23 * * SAT America/Nuuk",
            "2024-03-29",
            "2024-03-31T01:00 2024-04-07T00:30",
            "it fires at 00:00",
        ),
        (
            "30 2-22/12 * * * Europe/Berlin",
            "2024-03-31",
            "2024-03-31T12:30",
            "that time is left out",
        ),
        (
            "30 2/12 * * * Europe/Berlin",
            "2024-10-27",
            "2024-10-27T00:30 2024-10-27T01:30",
            "fires both times",
        ),
    ] {
        let count = expected.split(' ').count().to_string();
        let next = here.json(&[
            "cron",
            "next",
            cron,
            "--from",
            &format!("{from}T00:00:00Z"),
            "-n",
            &count,
        ]);
        let items = next["items"].as_array().expect("times");
        let times: Vec<&str> = items
            .iter()
            .map(|item| &item["at"].as_str().expect("a time")[..16])
            .collect();
        assert_eq!(times.join(" "), expected, "{cron}");
        let first = next["warnings"][0].as_str().unwrap_or_default();
        assert!(
            first.contains(warning) && first.is_empty() == warning.is_empty(),
            "{cron}: {first}"
        );
    }
}

/// Missed times are searched backwards.
#[test]
fn a_search_backwards_finds_the_same_times_around_clock_changes() {
    for (zone, change) in [
        ("America/Nuuk", "2024-03-31T01:00:00Z"),
        ("America/Nuuk", "2024-10-27T01:00:00Z"),
        ("America/Havana", "2024-03-10T05:00:00Z"),
        ("America/Havana", "2024-11-03T05:00:00Z"),
    ] {
        let change_ms = change
            .parse::<jiff::Timestamp>()
            .expect("a time")
            .as_millisecond() as u64;
        for time in ["0,30 0,23", "*/30 0,23"] {
            for days in [
                "* * *", "* * SAT", "L-0 * *", "L-1 * *", "L-5 * *", "L-21 * *", "L-27 * *",
            ] {
                let times = ScheduleTimes::parse(&format!("{time} {days}"), zone).expect("valid");
                for from in (change_ms - 7_200_000..change_ms + 7_200_000).step_by(900_000) {
                    let (last, next) = (
                        times.slot_at_or_before(from).expect("a time"),
                        times.slot_after(from).expect("a time"),
                    );
                    assert!(last <= from && from < next, "{time} {days} {zone} {from}");
                    let found = [
                        times.slot_after(last),
                        times.slot_at_or_before(next),
                        times.slot_at_or_before(next - 1),
                    ];
                    assert_eq!(
                        found,
                        [next, next, last].map(Some),
                        "{time} {days} {zone} {from}"
                    );
                }
            }
        }
    }
}

/// Writes time zone data in which Abidjan, which is at UTC, is one hour behind.
fn write_zones(dir: &Path, version: &str) {
    // The header counts one type of time and 4 bytes of names. The type is its offset, no summer time, and its name.
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let block = [
        &b"TZif2"[..],
        &[0; 15],
        &counts,
        &(-3_600_i32).to_be_bytes(),
        b"\0\0-01\0",
    ]
    .concat();
    fs::create_dir_all(dir.join("Africa")).expect("created");
    fs::write(
        dir.join("Africa/Abidjan"),
        [&block[..], &block, b"\n<-01>1\n"].concat(),
    )
    .expect("written");
    fs::write(dir.join("tzdata.zi"), format!("# version {version}\n")).expect("written");
}

#[test]
fn newer_zones_of_the_system_count_and_a_time_that_they_move_runs_once() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let zones = tempfile::tempdir().expect("a directory");
    let with_zones = |args: &[&str]| -> Value {
        let output = here
            .command(args)
            .arg("--json")
            .env("TZDIR", zones.path())
            .output()
            .expect("it runs");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    here.ok(&["queue", "pause", "other"]);
    let from_system = format!("2999a, from {}", zones.path().display());
    for (version, offset, source) in [
        ("2001a", "+00:00", "built in"),
        ("2999a", "-01:00", &from_system),
    ] {
        write_zones(zones.path(), version);
        let next = with_zones(&["cron", "next", "@daily Africa/Abidjan"]);
        assert!(
            next["items"][0]["local"]
                .as_str()
                .is_some_and(|time| time.ends_with(offset)),
            "{next}"
        );
        let data = &with_zones(&["doctor"])["server"]["time_zones"];
        assert!(
            data.as_str().is_some_and(|data| data.ends_with(source)),
            "{data}"
        );
    }

    // The command plans the first time by the built-in data, and the runner the second by the newer data.
    let _runner = here.runner_with(&[], &[("TZDIR", zones.path().to_str().expect("text"))]);
    let slots = || {
        let slot = |job: &Value| {
            job["id"]
                .as_str()?
                .strip_prefix("s@")?
                .parse::<jiff::Timestamp>()
                .ok()
        };
        let jobs = here.all_jobs(&["--state", "scheduled,ready,running,completed"]);
        jobs.iter()
            .filter_map(slot)
            .map(|slot| slot.as_second())
            .collect::<Vec<i64>>()
    };
    let first = eventually("the schedule is added before its time", || {
        let first = hourhand_core::clock::wall_ms() as i64 / 1_000 + 3;
        let cron = format!(
            "{} {} {} * * * Africa/Abidjan",
            first % 60,
            first / 60 % 60,
            first / 3_600 % 24
        );
        here.ok(&["cron", "add", "s", &cron, "echo"]);
        slots().contains(&first).then_some(first)
    });
    let second = eventually("the next time is planned", || {
        slots().into_iter().find(|slot| *slot > first)
    });
    assert_eq!(second - first, 25 * 3_600);
}
