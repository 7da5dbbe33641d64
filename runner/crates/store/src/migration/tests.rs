use super::*;

/// A history of events whose fields are separated by `|`, and whose summaries are enclosed in `^`.
fn history(events: &[&str]) -> Vec<u8> {
    let netstrings = events.iter().map(|event| {
        let text = event.replace('|', "\u{1f}").replace('^', "\u{1e}");
        format!("{}:{text},", text.len())
    });
    netstrings.collect::<String>().into_bytes()
}

fn waiting(crashes: u32, history: &[u8]) -> OldPast<'_> {
    OldPast {
        end: None,
        crashes,
        session: "-",
        marks: None,
        history,
    }
}

#[test]
fn the_numbers_of_an_attempt_get_fields() {
    for (old, new) in [
        (
            "R1|50|7|3|r|h|retry|error|a|b",
            "R1|50|7|3|r|h|retry|error|||||a|b",
        ),
        (
            "R1|0050|0007|00|r|h|retry|error|no",
            "R1|50|7|0|r|h|retry|error|300|10|||no",
        ),
        (
            "R1|50|7|3|r|h|completed|^[1]^+cpu=12,3+warnings=2|",
            "R1|50|7|3|r|h|completed||12|3|2|[1]|",
        ),
        (
            "R1|50|7|3|r|h|completed||warnings in its log: 4",
            "R1|50|7|3|r|h|completed||||4||warnings in its log: 4",
        ),
        (
            "R1|50|7|3|r|h|completed||its result of 9",
            "R1|50|7|3|r|h|completed|unkept|||||its result of 9",
        ),
        (
            "R1|50|7|3|r|h|snoozed|step|step \"a\"",
            "R1|50|7|3|r|h|step||||||step \"a\"",
        ),
        ("E1|50|requeued|||", "E1|50|requeued|||"),
        ("R1|damaged", "R1|damaged"),
    ] {
        let converted = waiting(0, &history(&[old])).convert().history;
        assert_eq!(
            converted.escape_ascii().to_string(),
            history(&[new]).escape_ascii().to_string()
        );
    }
}

#[test]
fn the_words_of_a_history_become_marks() {
    let lost = "E1|10|reclaimed|r|lost|its runner went away; it may have committed";
    let cancelling = "E1|11|cancelling|||";
    let failed = "R2|20|1|0|r|h|retry|error|no";
    let completed = "R2|20|1|0|r|h|completed||";
    let step = "R1|5|1|0|r|h|snoozed|step|step \"a\"";
    let mismatch = "R1|6|1|0|r|h|retry|permanent|x (the code doesn't match the stored steps)";
    let unanswered = "R1|5|1|0|r|h|snoozed||may have run: POST";
    let rejected = "R1|6|1|0|r|h|snoozed||POST: 429";
    let on_candidate = "R1|5|1|0|r|h|retry|error|x (on a candidate: the stable version retries it)";

    for (crashes, events, expected) in [
        (0, &["E0|5|rescheduled|||"][..], "rescheduled_us=5"),
        (
            0,
            &["E0|5|rescheduled|||by outbox:shop row 7"],
            "rescheduled_us=5",
        ),
        (
            0,
            &["E0|5|rescheduled|||by http:shop"],
            "rescheduled_directly_us=5,rescheduled_us=5",
        ),
        (0, &["E0|5|edited|||"], "edited_us=5"),
        (
            0,
            &["E0|5|cancelled|||by store copy"],
            "cancelled_by_copy,cancelled_us=5",
        ),
        (
            1,
            &[lost],
            "attempt_ended_us=10,lost,ran,retrying_since_us=10,started,tried,unconfirmed",
        ),
        (
            1,
            &[lost, cancelling],
            "attempt_ended_us=10,cancelling,lost,ran,retrying_since_us=10,started,tried,unconfirmed",
        ),
        (
            0,
            &[lost, cancelling, failed],
            "attempt_ended_us=21,attempt_started_us=20,lost,ran,retrying_since_us=10,started,tried",
        ),
        (
            0,
            &[lost, completed, "E0|30|requeued|||"],
            "attempt_ended_us=10,completed_us=21,ran,requeued_us=30,retried,started",
        ),
        (
            0,
            &[on_candidate],
            "attempt_ended_us=6,attempt_started_us=5,extra_attempt,ran,retrying_since_us=6,started,tried",
        ),
        (
            0,
            &[failed, step, mismatch],
            "attempt_ended_us=7,attempt_started_us=6,mismatches,ran,retrying_since_us=7,started",
        ),
        (
            0,
            &[on_candidate, unanswered, rejected],
            "attempt_ended_us=7,attempt_started_us=6,extra_attempt,free_failures=2,may_have_run,ran,rejections,snoozed,started,tried",
        ),
    ] {
        let history = history(events);
        assert_eq!(
            waiting(crashes, &history).convert().marks.to_string(),
            expected,
            "{events:?}"
        );
    }
}

#[test]
fn a_failure_names_its_step() {
    let failure = "R1|5|1|0|r|h|retry|error|step \"charge\": no";
    let history = history(&[failure]);
    let step = Step {
        name: "charge".to_owned(),
        ..Step::default()
    };

    let marks = waiting(0, &history).convert().marks;
    assert_eq!(marks.get(Mark::FailedStep), step.identity());

    let then_lost = self::history(&[failure, "E2|10|reclaimed|r|lost|its runner went away"]);
    assert!(!waiting(1, &then_lost).convert().marks.has(Mark::FailedStep));
}

#[test]
fn a_schedule_with_settings_of_jobs_gets_its_holder_too() {
    let record = r#"{"with_job_settings":{"queue":"q","started_ms":0}}"#;
    let converted = convert_schedule("a", record).expect("a change");

    assert!(converted.starts_with(r#"{"with_job_settings":{"#));
    assert!(converted.contains(r#""id":"a@1970-01-01T00:00:00Z""#));
    assert_eq!(convert_schedule("a", &converted), None);
}

#[test]
fn stored_marks_outrank_the_history() {
    let history = history(&["R1|5|1|0|r|h|released||the database is down"]);
    let past = OldPast {
        session: "\u{1e}\u{1e}abc",
        marks: Some(OldMarks {
            has_run: true,
            has_started: false,
            was_requeued: false,
        }),
        ..waiting(0, &history)
    };

    let converted = past.convert();
    assert_eq!(converted.session, "abc");
    assert_eq!(
        converted.marks.to_string(),
        "attempt_ended_us=6,attempt_started_us=5,conflicts=2,ran,tried"
    );
}

#[test]
fn a_full_history_may_have_dropped_a_completion() {
    let mut events = vec!["R1|20|1|0|r|h|completed||", "E0|30|requeued|||"];
    let completion = |events: &[&str]| {
        waiting(0, &history(events))
            .convert()
            .completion_before_requeue
    };
    let expected = |may_be_outdated| {
        Some(EarlierCompletion {
            at_us: 21,
            may_be_outdated,
        })
    };
    assert_eq!(completion(&events), expected(false));

    events.resize(EVENTS_KEPT, "R1|40|1|0|r|h|snoozed||");
    assert_eq!(completion(&events), expected(true));
}

#[test]
fn a_full_history_may_have_dropped_a_requeue() {
    let may_be_requeued = |count| {
        let history = history(&vec!["R1|40|1|0|r|h|snoozed||"; count]);
        waiting(0, &history)
            .convert()
            .marks
            .has(Mark::MayBeRequeued)
    };

    assert!(!may_be_requeued(EVENTS_KEPT - 1));
    assert!(may_be_requeued(EVENTS_KEPT));
}

#[test]
fn promotions_that_have_lost_their_manifests_are_dropped() {
    let record = r#"{"kinds":{"a":{"stable":"1","candidate":"1","state":"promoted","count":{}}},"promoted":{"a":[
        {"stable":"1","candidate":"1"},{"stable":"1","candidate":"1","stable_manifest":"m"},{"stable":"1","candidate":"2"}]}}"#;
    let converted: serde_json::Value =
        serde_json::from_str(&convert_canaries(record).expect("a record")).unwrap();

    assert_eq!(converted["kinds"], serde_json::json!({}));
    assert_eq!(converted["promoted"]["a"][0]["stable_manifest"], "m");
    assert_eq!(converted["promoted"]["a"].as_array().unwrap().len(), 2);
}
