//! Whole ramps are simulated in runner/tests/handlers/rules/canary_rule.rs.

use hourhand_store::records::minutes::CanaryAttemptEvent;

use super::*;
use crate::canary::{CanariesRecord, CanaryRamp, CanarySide, CanaryVersions};

const MINUTE: u64 = 60_000;
const START: u64 = 30_000_000 * MINUTE;
const USUAL: CanaryAttemptEvent = CanaryAttemptEvent::Completed {
    duration_us: 5_000,
    memory_bytes: 1 << 20,
};
const FAILED: CanaryAttemptEvent = CanaryAttemptEvent::Failed;

fn canary(steps: &[u8], dwell_ms: Option<u64>) -> Canary {
    let versions = CanaryVersions::from_modules("0".repeat(12), "1".repeat(12));
    let mut canary = Canary::new(
        versions,
        CanaryRamp {
            steps: steps.to_vec(),
            dwell_ms,
        },
        START,
        1,
    );
    canary.kinds = vec![Name::new("mail").unwrap()];
    canary
}

/// Builds the store's counts from numbers of runs: the stable version's, then the candidate's.
fn minutes(canary: &Canary, sides: [&[(u64, CanaryAttemptEvent)]; 2]) -> Vec<KindMinuteCounts> {
    let side_counts = |side: CanarySide| {
        let mut counts =
            KindMinuteCounts::new(canary.counts_since(), "mail", &canary.counter_name(side));
        for (times, count) in sides[side as usize] {
            for _ in 0..*times {
                counts.of_canary(*count);
            }
        }
        counts
    };
    vec![
        side_counts(CanarySide::Stable),
        side_counts(CanarySide::Candidate),
    ]
}

#[test]
fn a_ramp_goes_on_after_its_time_with_enough_jobs_and_ends_in_a_promotion() {
    let mut canary = canary(&[10, 100], Some(MINUTE));
    let even = minutes(
        &canary,
        [
            &[(1_782, USUAL), (18, FAILED)],
            &[(200, USUAL), (2, FAILED)],
        ],
    );

    assert_eq!(
        canary.judge(&even, START + MINUTE - 1, 3),
        CanaryChangeAfterJudging::Unchanged
    );
    assert_eq!(
        canary.judge(&even, START + MINUTE, 3),
        CanaryChangeAfterJudging::Decided
    );
    assert_eq!(
        (canary.percent(), canary.counter_name(CanarySide::Candidate)),
        (100, "c3".to_owned()),
        "counts begin again"
    );

    let alone = minutes(&canary, [&[], &[(200, USUAL)]]);
    assert_eq!(
        canary.judge(&alone, START + 2 * MINUTE, 4),
        CanaryChangeAfterJudging::Decided
    );
    assert_eq!(
        (canary.state, canary.percent()),
        (CanaryState::Promoted, 100)
    );

    let events: Vec<_> = canary
        .events
        .iter()
        .map(|event| (event.what, &*event.why))
        .collect();
    let raised = "no worse at 10 %: 2 of 202 on the candidate, 18 of 1800 on the stable version";
    let promoted = "no worse at 100 %: 0 of 200 on the candidate, 18 of 1800 on the stable version";
    assert_eq!(
        events,
        [
            (CanaryEventType::Raised, raised),
            (CanaryEventType::Promoted, promoted)
        ]
    );
}

#[test]
fn ramp_waits_with_too_few_jobs_and_records_each_reason_once() {
    let mut canary = canary(&[10, 100], Some(MINUTE));
    let few = minutes(&canary, [&[(2, USUAL)], &[(1, FAILED)]]);
    assert_eq!(
        canary.judge(&few, START + 3 * MINUTE, 2),
        CanaryChangeAfterJudging::Decided
    );
    let last = canary.events.last().unwrap();
    assert_eq!(last.what, CanaryEventType::Waiting);
    assert_eq!(
        last.why,
        "too few jobs to say: 0 of 1 runs on the candidate have completed, 200 are needed"
    );

    assert_eq!(
        canary.judge(&few, START + 4 * MINUTE, 3),
        CanaryChangeAfterJudging::Unchanged,
        "it is said once"
    );

    let others = minutes(&canary, [&[(99, USUAL)], &[(200, USUAL)]]);
    assert_eq!(
        canary.judge(&others, START + 5 * MINUTE, 3),
        CanaryChangeAfterJudging::Decided,
        "another reason is said too"
    );
    assert_eq!((canary.state, canary.percent()), (CanaryState::Running, 10));
}

#[test]
fn failures_snoozes_slow_jobs_and_memory_each_abort() {
    for (count, criterion) in [
        (FAILED, "jobs failed"),
        (CanaryAttemptEvent::Snoozed, "jobs snoozed"),
        (
            CanaryAttemptEvent::Completed {
                duration_us: 15_000,
                memory_bytes: 1,
            },
            "jobs took much longer than usual",
        ),
        (
            CanaryAttemptEvent::Completed {
                duration_us: 1,
                memory_bytes: 64 << 20,
            },
            "jobs used much more memory than usual",
        ),
    ] {
        let mut canary = canary(&[10], None);
        let minutes = minutes(&canary, [&[(180, USUAL)], &[(20, count)]]);

        assert_eq!(
            canary.judge(&minutes, START + 2, 3),
            CanaryChangeAfterJudging::Decided,
            "{criterion}"
        );
        assert_eq!((canary.state, canary.percent()), (CanaryState::Aborted, 0));
        let reason =
            format!("{criterion}: 20 of 20 on the candidate, 0 of 180 on the stable version");
        assert_eq!(canary.events.last().unwrap().why, reason);
    }
}

#[test]
fn counts_older_than_the_store_keeps_stay_in_the_record() {
    let mut canary = canary(&[10], None);
    let mut minutes = minutes(&canary, [&[(1, FAILED)], &[(1, USUAL)]]);
    let first = START / MINUTE;
    minutes[1].minute = first + 40;
    minutes.push(KindMinuteCounts {
        kind: "other".to_owned(),
        ..minutes[1].clone()
    });

    let seen = canary.step_totals(&minutes);
    assert_eq!(
        (seen.stable.runs, seen.stable.failed, seen.candidate.runs),
        (1, 1, 1)
    );

    assert_eq!(
        canary.judge(&minutes, START + 40 * MINUTE, 2),
        CanaryChangeAfterJudging::CountsUpdated
    );
    assert_eq!(canary.counts_since(), first + 37);
    assert_eq!(
        canary.step_totals(&minutes),
        seen,
        "nothing counts twice, and nothing is lost"
    );
}

#[test]
fn counts_of_version_0_2_are_read() {
    let sides = r#"{"stable":{"runs":9,"failed":2},"candidate":{"runs":1,"failed":0}}"#;
    let record = format!(
        r#"{{"kinds":{{"mail":{{"stable":"0","candidate":"1","state":"running","ramp":{{"steps":[10],"dwell_ms":null}},"step":0,
        "since_ms":1,"count":{{"number":2,"minute":1,"sides":{sides},"usual":[7,2],"before":{sides}}},"events":[]}}}}}}"#
    );
    let mut canary =
        CanariesRecord::parse(&hourhand_store::migration::convert_canaries(&record).unwrap())
            .unwrap()
            .kinds
            .into_values()
            .next()
            .unwrap();

    assert_eq!(
        canary.judge(&[], START, 3),
        CanaryChangeAfterJudging::CountsUpdated
    );
    assert_eq!(
        canary
            .step_totals(&[])
            .bad_and_total_runs(CanaryCriterion::Failed)
            .map(|runs| (runs.bad, runs.total)),
        [(4, 18), (0, 2)]
    );
}
