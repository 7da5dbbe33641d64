//! The limits of retention count everything that a kind keeps: logs, journals, and jobs with and without a key.

use hourhand_core::effects::HandlerEffects;
use hourhand_core::job::{JobState, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimedJob, CountJobs, FindJobs, JobAmendment, JobChange, JobChangeOutcome,
    JobListQuery, JobLogStore, JournalStore, JournalWrite, LogWrite, ManageQueues, RepairStore,
    Retention, SettleReply, Settlement, Store, StoredJournal,
};

use super::commit::children;
use super::keys::ordered;
use crate::fixture::*;

/// The size of a log or journal. A record is much smaller.
const LARGE: usize = 10_000;
/// Room for four of them.
const FOUR: Retention = Retention {
    bytes: Some(45_000),
    ..KEEP
};

async fn log(store: &dyn Store, job: &ClaimedJob) -> SettleReply {
    let text = "é".repeat(LARGE / 2);
    let write = LogWrite {
        lease: job.lease.clone(),
        attempt: job.attempt,
        text,
        progress: None,
    };
    store.write_logs(&[write]).await.expect("an answer")[0]
}

async fn journal(store: &dyn Store, job: &ClaimedJob) -> SettleReply {
    let write = JournalWrite {
        lease: job.lease.clone(),
        attempt: job.attempt,
        journal: vec![0; LARGE].into(),
    };
    store.write_journals(&[write]).await.expect("an answer")[0]
}

async fn claimed(hand: &mut ManualRunner<'_>, job: &NewJob) -> ClaimedJob {
    // Lists are in the order of the milliseconds in which jobs end.
    pass(hand.store, 1).await;
    enqueue_one(hand.store, job).await;
    hand.claim_one(job.kind.as_str()).await
}

/// The ids of a kind's jobs in a state, sorted.
async fn kept(store: &dyn Store, kind: &str, state: JobState) -> Vec<String> {
    let query = JobListQuery {
        kind: Some(name(kind)),
        states: vec![state],
        limit: 1_000,
        ..JobListQuery::default()
    };
    let mut ids: Vec<String> = list_all(store, &query)
        .await
        .iter()
        .map(|view| view.job.id.to_string())
        .collect();
    ids.sort();
    ids
}

async fn assert_whole<B: Fixture>(fixture: &B) {
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(fixture.store().doctor(false).await, Ok(vec![]));
}

/// The ways in which a settlement ends a job: a name, the outcome, its effects, and the state afterwards.
fn ends() -> [(&'static str, Outcome, Option<Box<HandlerEffects>>, JobState); 4] {
    [
        ("plain", completed(b""), None, JobState::Completed),
        (
            "parent",
            completed(b""),
            Some(Box::new(children(&[job_with_id("child", "c")]))),
            JobState::Completed,
        ),
        ("dead", dead(), None, JobState::Dead),
        ("stopped", Outcome::Cancelled, None, JobState::Cancelled),
    ]
}

pub async fn logs_and_journals_count_in_the_bytes_however_a_job_ends<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    for (kind, outcome, effects, state) in ends() {
        for n in 0..7 {
            let job = claimed(&mut hand, &job_with_id(kind, &n.to_string())).await;
            let written = if n % 2 == 0 {
                log(store, &job).await
            } else {
                journal(store, &job).await
            };
            assert_eq!(written, SettleReply::Done);
            let end = Settlement {
                retention: FOUR,
                effects: effects.clone(),
                ..settlement(&job, outcome.clone())
            };
            hand.settle_all(&[end]).await;
            let late = [log(store, &job).await, journal(store, &job).await];
            assert_eq!(
                late,
                [SettleReply::Stale; 2],
                "nothing is added after the end"
            );
        }
        assert_eq!(
            kept(store, kind, state).await,
            ["3", "4", "5", "6"],
            "{kind}"
        );
    }
    assert_whole(&fixture).await;
}

pub async fn all_attempts_count_also_after_a_requeue_and_an_edit<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let first = claimed(&mut hand, &job_with_id("a", "old")).await;
    log(store, &first).await;
    journal(store, &first).await;
    hand.settle(&first, retry(0)).await;
    let second = hand.claim_when_due("a").await;
    journal(store, &second).await;
    hand.settle_with_retention(&second, dead(), FOUR).await;
    let old = job_ref("a", "old");
    assert_eq!(
        store
            .change(std::slice::from_ref(&old), JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    // This log is a second one, and this journal replaces that of the first attempt.
    let again = hand.claim_when_due("a").await;
    log(store, &again).await;
    journal(store, &again).await;
    hand.settle_with_retention(&again, dead(), FOUR).await;
    assert_eq!(
        store
            .amend(
                &old,
                &JobAmendment {
                    priority: None,
                    payload: Some("mended".into()),
                    requeue: false,
                    meta: Vec::new()
                },
                ""
            )
            .await,
        Ok(JobChangeOutcome::Done)
    );

    let small = claimed(&mut hand, &job_with_id("a", "small")).await;
    hand.settle_with_retention(&small, dead(), FOUR).await;
    assert_eq!(kept(store, "a", JobState::Dead).await, ["old", "small"]);
    let fifth = claimed(&mut hand, &job_with_id("a", "with-log")).await;
    log(store, &fifth).await;
    hand.settle_with_retention(&fifth, dead(), FOUR).await;
    assert_eq!(
        kept(store, "a", JobState::Dead).await,
        ["small", "with-log"]
    );
    assert_whole(&fixture).await;
}

pub async fn a_copied_journal_counts_once_for_its_finished_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let mut end = async |text: &str| {
        let job = claimed(&mut hand, &job_with_id("a", text)).await;
        hand.settle_with_retention(&job, completed(b""), FOUR).await;
        kept(store, "a", JobState::Completed).await
    };
    let copy = async |attempt| {
        let at_ms = store.counts().await.expect("counts").now_ms;
        let journal = StoredJournal {
            attempt,
            at_ms,
            journal: vec![0; LARGE].into(),
        };
        assert_eq!(
            store.copy_journal(&job_ref("a", "1"), &journal).await,
            Ok(true)
        );
    };
    end("1").await;
    for attempt in [1, 2, 3, 4, 4] {
        copy(attempt).await;
    }
    assert_eq!(end("2").await, ["1", "2"]);
    copy(5).await;
    assert_whole(&fixture).await;
    assert_eq!(end("3").await, ["2", "3"]);
    assert_whole(&fixture).await;
}

/// The audit finds a log or journal without a job. No prune runs here.
pub async fn logs_and_journals_go_in_the_step_that_removes_their_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let mut run = async |kind: &str, outcome: Outcome, retention: Retention| {
        let job = claimed(&mut hand, &job_with_id(kind, "x")).await;
        assert_eq!(
            [log(store, &job).await, journal(store, &job).await],
            [SettleReply::Done; 2]
        );
        hand.settle_with_retention(&job, outcome, retention).await;
        job_ref(kind, "x")
    };
    run(
        "unkept",
        completed(b""),
        Retention {
            age_ms: Some(0),
            ..KEEP
        },
    )
    .await;
    let deleted = [
        run("finished", dead(), KEEP).await,
        run("waiting", retry(60_000), KEEP).await,
    ];
    assert_eq!(
        store.delete(&deleted).await,
        Ok(vec![JobChangeOutcome::Done; 2])
    );
    run("purged", retry(60_000), KEEP).await;
    store
        .purge_step(&name("purged"), None)
        .await
        .expect("purged");
    assert_eq!(store.find(None, &id("x")).await, Ok(vec![]));

    let replaced = run("replaced", retry(60_000), KEEP).await;
    pass(store, 2).await;
    enqueue_one(
        store,
        &NewJob {
            on_conflict: OnConflict::Replace,
            ..job_with_id("replaced", "x")
        },
    )
    .await;
    assert_eq!(
        (
            store.logs(&replaced).await,
            store.journal(&replaced, None).await
        ),
        (Ok(vec![]), Ok(None))
    );
    assert_eq!(
        store.delete(&[replaced]).await,
        Ok(vec![JobChangeOutcome::Done])
    );
    assert_whole(&fixture).await;
}

pub async fn one_large_job_pushes_out_many_small_ones_at_once<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_all(store, &vec![job("a"); 200]).await;
    let small = hand.claim(&["a"], 200).await;
    hand.settle_all(
        &small
            .iter()
            .map(|job| settlement(job, dead()))
            .collect::<Vec<_>>(),
    )
    .await;
    let large = claimed(&mut hand, &job("a")).await;
    log(store, &large).await;
    hand.settle_with_retention(
        &large,
        dead(),
        Retention {
            bytes: Some(2 * LARGE as u64),
            ..KEEP
        },
    )
    .await;
    // A small job counts more than 200 bytes, and the large one leaves less than `LARGE`.
    let left = kept(store, "a", JobState::Dead).await.len();
    assert!((2..=2 * LARGE / 200).contains(&left), "{left} are left");
    assert_whole(&fixture).await;
}

pub async fn a_job_over_the_limit_by_itself_loses_its_logs_and_journals_and_nothing_else<
    B: Fixture,
>(
    fixture: B,
) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    // Room for a log, but not for a journal too.
    let retention = Retention {
        bytes: Some(15_000),
        ..KEEP
    };
    for (kind, outcome, effects, state) in ends() {
        for text in ["fits", "large", "small"] {
            let job = claimed(&mut hand, &job_with_id(kind, text)).await;
            if text != "small" {
                log(store, &job).await;
            }
            if text == "large" {
                journal(store, &job).await;
            }
            let end = Settlement {
                retention,
                effects: effects.clone(),
                ..settlement(&job, outcome.clone())
            };
            hand.settle_all(&[end]).await;
        }
        assert_eq!(
            kept(store, kind, state).await,
            ["fits", "large", "small"],
            "{kind}"
        );
        let large = job_ref(kind, "large");
        assert_eq!(
            (store.logs(&large).await, store.journal(&large, None).await),
            (Ok(vec![]), Ok(None))
        );
        assert_eq!(
            store
                .logs(&job_ref(kind, "fits"))
                .await
                .map(|logs| logs.len()),
            Ok(1),
            "{kind}"
        );
    }
    assert_whole(&fixture).await;
}

pub async fn jobs_with_and_without_a_key_share_the_limits_of_their_kind<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    for (limit, retention) in [
        (
            "count",
            Retention {
                count: Some(4),
                ..KEEP
            },
        ),
        ("bytes", FOUR),
    ] {
        for (way, outcome, effects, state) in ends() {
            let kind = format!("{limit}-{way}");
            for (n, has_key) in [false, true, true, false, true, false, false, true]
                .into_iter()
                .enumerate()
            {
                let text = n.to_string();
                let job = if has_key {
                    ordered(&kind, &text, &text)
                } else {
                    job_with_id(&kind, &text)
                };
                let job = claimed(&mut hand, &job).await;
                log(store, &job).await;
                let end = Settlement {
                    retention,
                    effects: effects.clone(),
                    ..settlement(&job, outcome.clone())
                };
                hand.settle_all(&[end]).await;
                let newest: Vec<String> =
                    (n.saturating_sub(3)..=n).map(|n| n.to_string()).collect();
                assert_eq!(kept(store, &kind, state).await, newest, "{kind}");
            }
        }
    }
    assert_whole(&fixture).await;
}
