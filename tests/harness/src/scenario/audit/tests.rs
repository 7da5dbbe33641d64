//! Tests of the audit: the histories that it must accept, and the violations that it must find.

use serde_json::json;

use super::*;
use crate::random::SeededRng;
use crate::scenario::ledger::JobMix;

struct AuditFixture {
    dir: tempfile::TempDir,
    ledger: JobLedger,
    records: Vec<Value>,
}

impl AuditFixture {
    /// One job with a delay of 100 ms, which has completed with the nonce `n1`.
    fn new(outcome: EnqueueOutcome) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let ledger = JobLedger::new(dir.path().join("ledger"));

        let mut request = JobRequest::draw(
            &mut SeededRng::new(1),
            "a".to_owned(),
            JobMix {
                varied: false,
                ..JobMix::default()
            },
        );
        request.delay_ms = 100;
        request.sent_us = 1_000_000;
        request.answered_us = 1_010_000;
        request.outcome = outcome;
        ledger.record_requests([request]);

        let result = json!({"key": "a", "nonce": "n1"}).to_string();
        let payload = json!({"key": "a"}).to_string();
        let records =
            vec![json!({"id": "i", "state": "completed", "payload": payload, "result": result})];

        Self {
            dir,
            ledger,
            records,
        }
    }

    fn ran(&self, attempt: u32, start_us: u64, nonce: &str, end: &str) {
        let path = self
            .dir
            .path()
            .join("ledger")
            .join(format!("a~{attempt}~0.1~{start_us}~{nonce}~i"));
        std::fs::write(path, end).expect("written");
    }

    /// Its first run ended at 1.2 s and its second began at 60 s. The history has this event of this attempt.
    fn ran_twice(event: &str, attempt: u32) -> Self {
        let mut fixture = Self::new(EnqueueOutcome::Acknowledged);
        fixture.ran(1, 1_100_000, "n0", "done 1200000");
        fixture.ran(2, 60_000_000, "n1", "done 60100000");
        fixture.records[0]["history"] = json!([{"event": event, "attempt": attempt}]);
        fixture
    }

    /// The job has a child, with a run for each of these ids and starts. The store has those that are `stored`.
    fn with_children(ends: u32, children: &[(&str, u64, bool)]) -> Self {
        let mut fixture = Self::new(EnqueueOutcome::Acknowledged);
        let request = JobRequest {
            has_child: true,
            ..fixture.ledger.requests().remove(0)
        };
        std::fs::remove_dir(fixture.ledger.dir()).expect("removed");
        fixture.ledger = JobLedger::new(fixture.dir.path().join("ledger"));
        fixture.ledger.record_requests([request]);

        for n in 0..ends {
            let start_us = 1_100_000 + u64::from(ends - 1 - n) * 50_000_000;
            fixture.ran(
                1,
                start_us,
                &format!("n{}", n + 1),
                &format!("done {}", start_us + 1),
            );
        }

        for (id, start_us, stored) in children {
            let path = fixture
                .ledger
                .dir()
                .join(format!("a+~1~0.1~{start_us}~{id}~{id}"));
            std::fs::write(path, format!("done {}", start_us + 1)).expect("written");

            let payload = json!({"key": "a+"}).to_string();
            let result = json!({"nonce": id}).to_string();
            let record =
                json!({"id": id, "state": "completed", "payload": payload, "result": result});
            if *stored {
                fixture.records.push(record);
            }
        }

        fixture
    }

    /// Adds jobs that ran on a runner in this interval. The store has their results, or has failed them as lost.
    fn others_ran(
        &mut self,
        count: usize,
        runner: &str,
        (start_us, end_us): (u64, u64),
        stored: bool,
    ) {
        for _ in 0..count {
            let key = format!("b{}", self.records.len());
            self.ledger.record_requests([JobRequest {
                key: key.clone(),
                ..self.ledger.requests().remove(0)
            }]);

            let path = self
                .ledger
                .dir()
                .join(format!("{key}~1~{runner}~{start_us}~{key}~{key}"));
            std::fs::write(path, format!("done {end_us}")).expect("written");

            let payload = json!({"key": key}).to_string();
            let result = json!({"nonce": key}).to_string();
            let record = if stored {
                json!({"id": key, "payload": payload, "state": "completed", "result": result})
            } else {
                json!({"id": key, "payload": payload, "state": "dead", "error": {"reason": "lost"}, "crashes": 3})
            };
            self.records.push(record);
        }
    }

    fn fault(&self, runner: &str, at_us: u64) {
        self.ledger
            .record_runner_fault(runner, at_us, at_us + 10_000);
    }

    #[track_caller]
    fn fails_with(&self, part: &str) {
        let (_, violations) = compare(&self.ledger, &self.records, OVERTAKEN_MAX);
        assert!(
            violations.iter().any(|text| text.contains(part)),
            "{violations:?}"
        );
    }
}

#[test]
fn a_job_that_ran_once_balances_and_one_that_is_missing_does_not() {
    let mut fixture = AuditFixture::new(EnqueueOutcome::Acknowledged);
    fixture.ran(1, 1_100_000, "n1", "done 1200000");
    assert_eq!(audit(&fixture.ledger, &fixture.records).completed, 1);

    let record = fixture.records.pop().expect("a record");
    fixture.fails_with("a was taken and is not there");
    fixture.ledger.record_data_loss(1_010_001, 1_020_000);
    fixture.fails_with("a was taken and is not there");

    fixture.ledger.record_data_loss(1_010_000, 1_020_000);
    assert_eq!(audit(&fixture.ledger, &fixture.records).forgotten, 1);

    fixture.records.extend([record.clone(), record]);
    fixture.fails_with("a is there twice");
}

#[test]
fn a_second_run_needs_a_fault_of_its_runner_while_the_first_was_under_way() {
    let fixture = AuditFixture::new(EnqueueOutcome::Acknowledged);
    fixture.ran(1, 1_100_000, "n0", "");
    fixture.ran(2, 5_000_000, "n1", "done 5100000");
    fixture.fails_with("a ran again without a reason");

    fixture
        .ledger
        .record_runner_fault("0.2", 1_150_000, 1_160_000);
    fixture.fails_with("a ran again without a reason");
    fixture
        .ledger
        .record_runner_fault("0.1", 900_000, 1_000_000);
    fixture.fails_with("a ran again without a reason");

    fixture
        .ledger
        .record_runner_fault("0.1", 1_150_000, 1_160_000);
    assert_eq!(audit(&fixture.ledger, &fixture.records).reruns, 1);
}

#[test]
fn an_outcome_may_wait_however_long_for_a_fault_of_its_runner_that_comes_before_the_second_run() {
    let fixture = AuditFixture::ran_twice("reclaimed", 1);
    fixture.fails_with("a ran again without a reason");
    for (runner, at_us) in [("0.2", 1_300_000), ("0.1", 60_000_001)] {
        fixture.fault(runner, at_us);
        fixture.fails_with("a ran again without a reason");
    }

    fixture.fault("0.1", 50_000_000);
    assert_eq!(audit(&fixture.ledger, &fixture.records).reruns, 1);
}

#[test]
fn a_kill_does_not_excuse_a_run_whose_outcome_was_stored_or_whose_job_was_released() {
    for (event, attempt) in [("completed", 1), ("released", 1), ("reclaimed", 2)] {
        let fixture = AuditFixture::ran_twice(event, attempt);
        fixture.fault("0.1", 1_200_001);
        fixture.fails_with("a ran again without a reason");
    }
}

#[test]
fn a_kill_does_not_excuse_a_runner_that_left_an_outcome_behind_and_wrote_later_ones() {
    let mut fixture = AuditFixture::ran_twice("reclaimed", 1);
    fixture.fault("0.1", 1_500_000);

    let later = (1_300_000, 1_400_000);
    fixture.others_ran(OVERTAKEN_MAX, "0.1", later, true);
    // None of these shows that the runner had got past the outcome before the fault.
    fixture.others_ran(1, "0.2", later, true);
    fixture.others_ran(1, "0.1", later, false);
    fixture.others_ran(1, "0.1", (1_150_000, 1_400_000), true);
    fixture.others_ran(1, "0.1", (1_300_000, 1_600_000), true);
    let (summary, violations) = compare(&fixture.ledger, &fixture.records, OVERTAKEN_MAX);
    assert_eq!((summary.reruns, violations), (1, Vec::<String>::new()));

    fixture.others_ran(1, "0.1", later, true);
    fixture.fails_with("a ran again without a reason");
}

#[test]
fn a_cut_excuses_only_older_jobs_whose_end_it_may_have_taken() {
    let fixture = AuditFixture::ran_twice("enqueued", 0);
    fixture.ledger.record_data_loss(800_000, 900_000);
    fixture.fails_with("a ran again without a reason");
    fixture.ledger.record_ended("i", 30_000_000);
    fixture.ledger.record_data_loss(30_000_000, 31_000_000);
    fixture.fails_with("a ran again without a reason");
    fixture.ledger.record_data_loss(29_000_000, 31_000_000);
    assert_eq!(audit(&fixture.ledger, &fixture.records).reruns, 1);
}

#[test]
fn a_parent_has_a_second_child_only_after_a_cut_and_a_second_end_however_late() {
    for is_first_stored in [true, false] {
        // The store lists the first child last.
        let children = [("c2", 60_000_000, true), ("c1", 1_300_000, is_first_stored)];
        let fixture = AuditFixture::with_children(2, &children);
        fixture.fault("0.1", 1_100_000);
        fixture.fails_with("a+ has the ids");
        fixture.ledger.record_data_loss(1_050_000, 1_400_000);
        assert_eq!(audit(&fixture.ledger, &fixture.records).extra_children, 1);

        let fixture = AuditFixture::with_children(1, &children);
        fixture.ledger.record_data_loss(1_050_000, 1_400_000);
        fixture.fails_with("a+ has the ids");
    }
}

#[test]
fn an_early_run_one_that_never_ended_and_one_that_was_refused_are_found() {
    let fixture = AuditFixture::new(EnqueueOutcome::Acknowledged);
    fixture.ran(1, 1_099_000, "n1", "done 1200000");
    fixture.fails_with("a ran 1000 us early");

    let fixture = AuditFixture::new(EnqueueOutcome::Acknowledged);
    fixture.ran(1, 1_100_000, "n1", "");
    fixture.fails_with("a is completed with");

    let fixture = AuditFixture::new(EnqueueOutcome::Rejected);
    fixture.ran(1, 1_100_000, "n1", "done 1200000");
    fixture.fails_with("a was refused and is \"completed\"");

    let mut fixture = AuditFixture::new(EnqueueOutcome::Ambiguous);
    fixture.records.clear();
    assert_eq!(audit(&fixture.ledger, &fixture.records).ambiguous, 1);
    fixture.ran(1, 1_100_000, "n1", "done 1200000");
    fixture.fails_with("a is not there, but it ran");
}

#[test]
fn a_stepped_clock_is_the_one_that_counts() {
    let fixture = AuditFixture::new(EnqueueOutcome::Acknowledged);
    let request = JobRequest {
        delay_ms: 1_000,
        ..fixture.ledger.requests().remove(0)
    };

    // It is due at 2 s.
    let is_early = |(from_us, to_us), offset_us, start_us| {
        let mut audit = LedgerAudit {
            clock_steps: vec![ClockStep {
                from_us,
                to_us,
                offset_us,
            }],
            ..LedgerAudit::new(&fixture.ledger, &[], &[], 0)
        };

        let run = RecordedRun {
            key: String::new(),
            attempt: 1,
            runner: String::new(),
            nonce: String::new(),
            id: String::new(),
            start_us,
            end: None,
        };
        audit.check_never_early(&request, &[run]);
        !audit.violations.is_empty()
    };

    let soon = (1_100_000, 1_101_000);
    assert!(is_early(soon, -5_000_000, 6_900_000), "set back: it waits");
    assert!(!is_early(soon, -5_000_000, 7_000_000));

    assert!(
        !is_early(soon, 3_600_000_000, 1_100_000),
        "set forward: it is due at once"
    );
    assert!(is_early(soon, 3_600_000_000, 1_099_000));

    assert!(
        !is_early((1_100_000, 2_000_000), -5_000_000, 4_000_000),
        "it may have been claimed before the step"
    );
}
