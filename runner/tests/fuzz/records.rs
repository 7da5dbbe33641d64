//! The parsers of what a store holds. Another program, or damage, may have written anything there.

use hourhand_admin::json::schedule_out::ScheduleDetailsOut;
use hourhand_core::names::Name;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::schedule::ScheduleRecord;
use hourhand_redis::{RawJobData, read_view};
use hourhand_sandbox::{Journal, JournalRecorder, SecretScrubber};
use hourhand_store::maintain::copy::SequenceNumberMap;
use hourhand_store::records::minutes::StoredMinuteCounts;
use hourhand_store::{SessionId, SessionSnapshot, StoredApiToken, StoredSchedule};

use crate::{NOW_MS, Target, USUAL, text};

fn name() -> Name {
    Name::new("n").expect("a name")
}

fn readable(is_readable: bool) -> Result<(), String> {
    if is_readable {
        Ok(())
    } else {
        Err("unreadable".to_owned())
    }
}

/// Record, lease, progress and past of a job in Redis, with `|` between them. The embedded store has the same events.
pub(crate) const JOBS: Target = Target {
    parse: |input| {
        let mut parts = input.splitn(4, |byte| *byte == b'|');
        let [record, lease, progress, past] = [(); 4].map(|()| parts.next().unwrap_or_default());
        readable(
            read_view(
                7,
                RawJobData {
                    record,
                    past,
                    lease,
                    runner: "r",
                    progress,
                    name: "",
                },
                NOW_MS,
            )
            .is_some(),
        )
    },
    texts: &[
        "5\x1fq\x1fk\x1fid\x1f12345678\x1f100\x1fph\x1et3000\x1em[«[\"k§\",\"v\"],»[\"k\",\"v\"]]\x1escli\x1fpayload\
         |s 3 1 5 0 1700000000000 7 1700000000001 m q k n 40 id|s 3 1 1700000000000000 50 half|",
        "\x1fq\x1f\x1f\x1eabc\x1f1\x1f\x1f\x1f|||d 2 5 0 1 7 90 0 0 s 3 2\n2:ok,\
         «31:R1\x1f9\x1f2\x1f3\x1fr\x1fh\x1ffailed\x1ftimeout\x1fm-m,24:E1\x1f99\x1freclaimed\x1fr\x1flost\x1fm,»",
        "\x1fq\x1f\x1fi\x1f1\x1f\x1f\x1f|||c 1 5 0 1 7 90 0 0 - 0 1\n0:,\
         «19:E1\x1f99\x1fcancelling\x1f\x1f\x1f,»«15:R1\x1f1\x1f2\x1f3\x1fr\x1fh\x1f\x1f\x1f,»",
        "\x1fq\x1f\x1fi\x1f3w5e11264sgsf\x1f1\x1f\x1f|s 3 1 5 0 1 7 18446744073709551615 m q k n 40 i",
    ],
    words: &["\x1f", "\x1e", "|", "3w5e11264sgsf", ".-"],
    ..USUAL
};

/// A heartbeat, or the counts of a minute.
pub(crate) const RUNNERS: Target = Target {
    parse: |input| {
        let seen = SessionSnapshot::heard(SessionId("s".into()), 1, NOW_MS, text(input)?);
        let minute = StoredMinuteCounts::read(1, text(input)?);
        _ = (seen.lease(), minute.text());
        readable(seen.info.is_some() || !minute.into_kinds().is_empty())
    },
    texts: &[
        r#"{"name":"h:7","host":"h","pid":7,"version":"0.2.0","started_ms":1,"concurrency":128,"running":2,"held":1,"kinds":[«"k§",»"k"],"stopping":false,"share":50,"lease_ms":5000}"#,
        "s1 4 s2 9\n«k§ 0123456789ab 0:5 1:2 30:7\n»k c3 0:1 120:1\n",
        "\n«k c1\n»",
    ],
    // A line of a minute has hundreds of counters.
    memory: 600,
    micros: 100,
    ..USUAL
};

pub(crate) const SCHEDULES: Target = Target {
    parse: |input| {
        let stored = StoredSchedule {
            name: name(),
            version: 1,
            wake_ms: None,
            record: text(input)?.to_owned(),
        };
        let record = ScheduleRecord::from_stored(&stored).map_err(|error| error.to_string())?;
        _ = ScheduleDetailsOut::new(&stored.name, &record, NOW_MS);
        record
            .advance(&stored.name, 1, NOW_MS, None)
            .map(drop)
            .map_err(|error| error.to_string())
    },
    texts: &[
        r#"{"cron":"0 * * * *","tz":"Europe/Berlin","kind":"k","queue":"q","payload":"p","missed":"all","overlap":"skip","jitter_ms":1000,"until_ms":1900000000000,"origin":{"added":{"by":"cli"}},"paused":false,"settled_ms":1799999000000,"looked_ms":1799999000000,"waiting":[«1800000000000,»1800003600000],"last":{"slot_ms":1,"ended_ms":2,"state":"dead"}}"#,
        r#"{"cron":"@every 1m","tz":"UTC","kind":"k","queue":"q","settled_ms":1800000000000,"origin":{"declared":{"file":"f","runner":"r","upheld":[{"session":"s","runner":"r","home":"h","file_ms":1,"started_ms":2}]}},"newer":«[»«]»}"#,
        r#"{"cron":"«1,»1 * * * *","tz":"UTC","kind":"k","queue":"q","origin":{"added":{"by":""}},"settled_ms":1799999000000}"#,
        r#"{"cron":"@daily","tz":"UTC","kind":"k","queue":"q","origin":{"added":{"by":""}},"settled_ms":1,"jitter_ms":18446744073709551615}"#,
        r#"{"settled_ms":"«x»"}"#,
    ],
    ..USUAL
};

pub(crate) const CANARIES: Target = Target {
    parse: |input| {
        let canaries = CanariesRecord::parse(text(input)?).map_err(|error| error.to_string())?;
        for canary in canaries.kinds.values() {
            assert!(canary.percent() <= 100);
        }
        assert_eq!(
            CanariesRecord::parse(&canaries.to_json()),
            Ok(canaries),
            "a record reads back"
        );
        Ok(())
    },
    texts: &[
        r#"{"kinds":{"k":{"stable":"aa","candidate":"bb","state":"running","ramp":{"steps":[1,100],"dwell_ms":1000},"step":0,"since_ms":1,"count":{"number":1,"minute":2,"sides":{"stable":{"runs":9,"failed":1,"duration":[«4,»5]},"candidate":{"runs":1,"failed":0}},"usual":[3,4],"before":{"stable":{"runs":0,"failed":0},"candidate":{"runs":0,"failed":0}}},"events":[{"at_ms":1,"candidate":"bb","what":"started","percent":1,"why":"w"}]}},"tried":{«"k§":["cc"],»"k":[]}}"#,
        r#"{"kinds":"«x»"}"#,
    ],
    micros: 30,
    ..USUAL
};

pub(crate) const TOKENS: Target = Target {
    parse: |input| {
        readable(hourhand_web::api::is_readable_token(&StoredApiToken {
            name: name(),
            record: text(input)?.to_owned(),
        }))
    },
    texts: &[
        r#"{"roles":["enqueue","read"],"queues":[«"q§",»"q"],"payloads":true,"sha256":"00ff","created_ms":1,"created_by":"cli"}"#,
        r#"{"with_kinds":{"roles":["enqueue"],"kinds":[«"k§",»"k"],"sha256":"","created_ms":1,"created_by":""}}"#,
    ],
    words: &["\"admin\""],
    ..USUAL
};

/// The numbers that a copy's target keeps.
pub(crate) const COPIES: Target = Target {
    parse: |input| {
        let stretches = SequenceNumberMap::read(text(input)?);
        assert_eq!(
            SequenceNumberMap::read(&stretches.text()),
            stretches,
            "a record reads back"
        );
        _ = stretches.number_in_source(stretches.place(50));
        Ok(())
    },
    texts: &["100 10 0 «1§ 20 »100 500", "1 60 18446744073709551615"],
    ..USUAL
};

pub(crate) const JOURNALS: Target = Target {
    parse: |input| {
        let journal = Journal::read(input)?;
        _ = (
            journal.version(),
            journal.guest_job(),
            journal.outputs.summary(),
        );
        _ = JournalRecorder::replay(&journal, SecretScrubber::default());
        assert_eq!(
            Journal::read(&journal.to_bytes()),
            Ok(journal),
            "a journal reads back"
        );
        Ok(())
    },
    texts: &[
        r#"{"format":1,"module":"ab","duration_us":1,"memory_bytes":2,"left_out":[],"job":{"id":"1","kind":"k","queue":"q","attempt":1,"max_attempts":5,"enqueued_ms":1,"due_ms":2,"meta":[["k","v"]],"facts":[],"payload":{"base64":"/w=="},"run":[1,"s",2]},"given":{"seed":"00ff","deadline_ms":3,"wall":[«4,»4],"monotonic":[5],"answers":[«{"status":200,"headers":[],"body":"b","failure":null,"unfinished":false},»{"status":0,"headers":[],"body":"","failure":null,"unfinished":true}],"state":[{"key":"n","value":"1","version":1,"entries":1,"bytes":2}]},"did":{"end":"completed","reason":null,"message":null,"after_ms":null,"result":"r","requests":[«{"method":"GET","url":"http://a.test/§","headers":[],"body":""},»{"method":"PUT","url":"","headers":[],"body":""}],"jobs":[{"kind":"k","queue":"q","id":"2","payload":"","how":[]}],"state":[["n",{"added":1}]]}}"#,
        r#"{"job":{"payload":«[»«]»}}"#,
        r#"{"format":"«x»"}"#,
    ],
    micros: 30,
    ..USUAL
};
