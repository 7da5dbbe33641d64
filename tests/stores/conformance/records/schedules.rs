//! Schedules, and the jobs of their slots.

use std::time::Duration;

use hourhand_core::job::{DueTime, JobState, JobView, NewJob};
use hourhand_core::names::JobId;
use hourhand_core::outcome::Outcome;
use hourhand_store::records::schedules::{AWAY_MS, SCHEDULE_BYTES_MAX, SCHEDULES_MAX};
use hourhand_store::{
    BATCH_MAX, Lane, RepairStore, ScheduleChange, ScheduleChangeOutcome, ScheduleContent,
    ScheduleStore, SettleReply, Settlement, Store, StoreError, StoredSchedule,
};

use crate::fixture::*;

/// A change that sets a schedule's record.
fn set(text: &str, version: u64, record: &str) -> ScheduleChange {
    let becomes = Some(ScheduleContent {
        wake_ms: None,
        record: record.to_owned(),
    });
    ScheduleChange {
        name: name(text),
        version,
        before_ms: None,
        becomes,
        withdrawn: Vec::new(),
        jobs: Vec::new(),
    }
}

/// The job of a slot.
fn slot(kind: &str, text: &str, due_ms: u64) -> NewJob {
    NewJob {
        due: DueTime::At(due_ms),
        ..job_with_id(kind, text)
    }
}

fn withdrawn(kind: &str, text: &str) -> (Lane, JobId) {
    (lane(kind), id(text))
}

async fn change(store: &dyn Store, change: ScheduleChange) -> ScheduleChangeOutcome {
    store
        .change_schedules(&[change])
        .await
        .expect("it answers")
        .remove(0)
}

/// The schedule with this name.
async fn known(store: &dyn Store, text: &str) -> Option<StoredSchedule> {
    store
        .schedules_named(&[name(text)])
        .await
        .expect("schedules")
        .pop()
}

async fn version(store: &dyn Store, text: &str) -> u64 {
    known(store, text).await.expect("the schedule").version
}

async fn all(store: &dyn Store) -> Vec<StoredSchedule> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let page = store.schedules(cursor).await.expect("schedules");
        all.extend(page.items);
        cursor = page.cursor;
        if cursor.is_none() {
            all.sort_by(|a, b| a.name.cmp(&b.name));
            all.dedup();
            return all;
        }
    }
}

async fn now_ms(store: &dyn Store) -> u64 {
    store.counts().await.expect("counts").now_ms
}

async fn find(store: &dyn Store, text: &str) -> Vec<JobView> {
    store.find(None, &id(text)).await.expect("find answers")
}

pub async fn a_schedule_and_its_jobs_change_in_one_step<B: Fixture>(fixture: B) {
    let store = fixture.store();
    assert_eq!(all(store).await, []);
    let later = now_ms(store).await + 3_600_000;
    let first = ScheduleChange {
        becomes: Some(ScheduleContent {
            wake_ms: Some(later),
            record: r#"{"é": " \u001f"}"#.to_owned(),
        }),
        jobs: vec![
            NewJob {
                payload: "one".into(),
                ..slot("a", "n@1", later)
            },
            slot("a", "n@2", later + 1),
        ],
        ..set("n", 0, "")
    };
    assert_eq!(
        change(store, first.clone()).await,
        ScheduleChangeOutcome::Done
    );
    let one = known(store, "n").await.expect("it is there");
    assert_eq!(
        (one.wake_ms, &*one.record),
        (Some(later), r#"{"é": " \u001f"}"#)
    );
    assert!(one.version > 0);
    let seen = view(store, &id("n@1")).await;
    assert_eq!(
        (seen.state, seen.due_ms, &seen.job.payload[..]),
        (JobState::Scheduled, later, &b"one"[..])
    );
    assert_eq!(
        change(store, first).await,
        ScheduleChangeOutcome::Stale,
        "it exists by now"
    );

    let next = ScheduleChange {
        withdrawn: vec![
            withdrawn("a", "n@1"),
            withdrawn("a", "n@2"),
            withdrawn("a", "n@none"),
            withdrawn("b", "n@1"),
        ],
        jobs: vec![NewJob {
            payload: "two".into(),
            ..slot("a", "n@1", later + 5)
        }],
        ..set("n", one.version, "{}")
    };
    assert_eq!(
        change(
            store,
            ScheduleChange {
                version: one.version + 1,
                ..next.clone()
            }
        )
        .await,
        ScheduleChangeOutcome::Stale
    );
    assert_eq!(
        change(store, next.clone()).await,
        ScheduleChangeOutcome::Done
    );
    assert_eq!(change(store, next).await, ScheduleChangeOutcome::Stale);
    let two = known(store, "n").await.expect("it is there");
    assert!(two.version > one.version);
    assert_eq!((two.wake_ms, &*two.record), (None, "{}"));
    let seen = view(store, &id("n@1")).await;
    assert_eq!(
        (seen.due_ms, &seen.job.payload[..]),
        (later + 5, &b"two"[..])
    );
    assert_eq!(find(store, "n@2").await, []);

    let other = fixture.open("other").await;
    assert_eq!(
        (all(&other).await, all(store).await),
        (vec![], vec![two.clone()])
    );
    let gone = ScheduleChange {
        becomes: None,
        withdrawn: vec![withdrawn("a", "n@1")],
        ..set("n", two.version, "")
    };
    assert_eq!(change(store, gone).await, ScheduleChangeOutcome::Done);
    assert_eq!(
        (all(store).await, find(store, "n@1").await),
        (vec![], vec![])
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_job_that_has_started_stays_when_its_schedule_goes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = now_ms(store).await;
    let jobs = ["runs", "waits"].map(|id| slot("a", id, now)).to_vec();
    assert_eq!(
        change(
            store,
            ScheduleChange {
                jobs,
                ..set("n", 0, "{}")
            }
        )
        .await,
        ScheduleChangeOutcome::Done
    );
    let mut hand = ManualRunner::new(store, "s");
    let (runs, waits) = (hand.claim_one("a").await, hand.claim_one("a").await);
    hand.settle(&waits, retry(60_000)).await;

    let jobs = ["runs", "waits"]
        .map(|id| slot("a", id, now + 50_000))
        .to_vec();
    let withdrawn = ["runs", "waits"].map(|id| withdrawn("a", id)).to_vec();
    let next = ScheduleChange {
        withdrawn,
        jobs,
        ..set("n", version(store, "n").await, "{}")
    };
    assert_eq!(change(store, next).await, ScheduleChangeOutcome::Done);
    assert_eq!(
        (
            state(store, &id("runs")).await,
            view(store, &id("waits")).await.attempt
        ),
        (JobState::Running, 1)
    );
    hand.complete(&runs).await;

    // So does one that had started and waits again without an attempt that counts.
    let jobs = vec![slot("b", "snoozed", now)];
    let next = ScheduleChange {
        jobs,
        ..set("n", version(store, "n").await, "{}")
    };
    assert_eq!(change(store, next).await, ScheduleChangeOutcome::Done);
    let snoozed = hand.claim_one("b").await;
    hand.settle(&snoozed, Outcome::Snoozed { delay_ms: 60_000 })
        .await;
    let next = ScheduleChange {
        withdrawn: vec![(lane("b"), id("snoozed"))],
        ..set("n", version(store, "n").await, "{}")
    };
    assert_eq!(change(store, next).await, ScheduleChangeOutcome::Done);
    assert_eq!(state(store, &id("snoozed")).await, JobState::Scheduled);

    // An ended job leaves its id to the next one.
    let jobs = vec![slot("a", "runs", now + 50_000)];
    let next = ScheduleChange {
        jobs,
        ..set("n", version(store, "n").await, "{}")
    };
    assert_eq!(change(store, next).await, ScheduleChangeOutcome::Done);
    assert_eq!(state(store, &id("runs")).await, JobState::Scheduled);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_change_that_comes_too_late_is_not_made<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = now_ms(store).await;
    let late = ScheduleChange {
        before_ms: Some(now),
        ..set("n", 0, "{}")
    };
    assert_eq!(
        change(store, late.clone()).await,
        ScheduleChangeOutcome::Stale
    );
    assert_eq!(all(store).await, []);
    let in_time = ScheduleChange {
        before_ms: Some(now + 3_600_000),
        ..late
    };
    assert_eq!(change(store, in_time).await, ScheduleChangeOutcome::Done);
}

pub async fn a_prefetched_job_of_a_schedule_is_recalled_first<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let soon = now_ms(store).await + SOON_MS;
    let jobs = vec![slot("a", "n@1", soon), slot("b", "n@2", soon)];
    assert_eq!(
        change(
            store,
            ScheduleChange {
                jobs,
                ..set("n", 0, "{}")
            }
        )
        .await,
        ScheduleChangeOutcome::Done
    );
    let mut hand = ManualRunner::new(store, "s");
    let held = hand.prefetch(&["a"], 1).await;
    assert_eq!(held.len(), 1);
    let gone = ScheduleChange {
        becomes: None,
        withdrawn: vec![withdrawn("a", "n@1"), withdrawn("b", "n@2")],
        ..set("n", version(store, "n").await, "")
    };
    assert_eq!(
        change(store, gone.clone()).await,
        ScheduleChangeOutcome::Held
    );
    assert_eq!(
        (all(store).await.len(), find(store, "n@2").await.len()),
        (1, 1),
        "nothing is written"
    );
    assert_eq!(hand.heartbeat().await.recalls.len(), 1);
    let back = Settlement {
        run: None,
        ..settlement(&held[0], Outcome::Released { message: None })
    };
    assert_eq!(hand.settle_all(&[back]).await, [SettleReply::Done]);
    assert_eq!(change(store, gone).await, ScheduleChangeOutcome::Done);
    assert_eq!(
        (find(store, "n@1").await, find(store, "n@2").await),
        (vec![], vec![])
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn heartbeat_returns_the_next_schedule_wake_time<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let hand = ManualRunner::new(store, "s");
    let beat = async || hand.heartbeat().await.schedules_ms;
    assert_eq!(beat().await, None);
    let now = now_ms(store).await;
    let wakes = |text: &str, wake_ms| ScheduleChange {
        becomes: Some(ScheduleContent {
            wake_ms,
            record: "{}".to_owned(),
        }),
        ..set(text, 0, "")
    };
    let times = [
        ("c", Some(now + 500_000)),
        ("b", Some(now - 1)),
        ("a", Some(now - 2)),
        ("never", None),
    ];
    let changes = times.map(|(text, wake_ms)| wakes(text, wake_ms));
    assert_eq!(
        store.change_schedules(&changes).await,
        Ok(vec![ScheduleChangeOutcome::Done; 4])
    );
    assert_eq!(beat().await, Some(now - 2));
    let due = store.schedules_due().await.expect("schedules");
    assert_eq!(
        due.iter().map(|due| due.name.as_str()).collect::<Vec<_>>(),
        ["a", "b"]
    );
    for schedule in due {
        let gone = ScheduleChange {
            becomes: None,
            ..set(schedule.name.as_str(), schedule.version, "")
        };
        assert_eq!(change(store, gone).await, ScheduleChangeOutcome::Done);
    }
    assert_eq!(beat().await, Some(now + 500_000));
    let asleep = set("c", version(store, "c").await, "{}");
    assert_eq!(change(store, asleep).await, ScheduleChangeOutcome::Done);
    assert_eq!(
        (beat().await, store.schedules_due().await),
        (None, Ok(vec![]))
    );
    assert_eq!(all(store).await.len(), 2);
}

pub async fn a_time_without_runners_is_known<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let hand = ManualRunner::new(store, "s");
    let before_ms = now_ms(store).await;
    let first = hand.heartbeat().await;
    let ever = first.away.expect("the first runner of all");
    assert!(
        ever.from_ms == 0 && (before_ms..=now_ms(store).await).contains(&ever.to_ms),
        "{ever:?} {first:?}"
    );
    assert_eq!(hand.heartbeat().await.away, Some(ever));
    if !fixture.pass_time(AWAY_MS + 500).await {
        tokio::time::sleep(Duration::from_millis(AWAY_MS + 500)).await;
    }
    let before_ms = now_ms(store).await;
    let back = ManualRunner::new(store, "other").heartbeat().await;
    let away = back.away.expect("a time without runners");
    assert!(
        away.from_ms >= ever.to_ms,
        "{away:?} is not merged with {ever:?}"
    );
    assert!(
        (before_ms..=now_ms(store).await).contains(&away.to_ms),
        "{away:?} {back:?}"
    );
    assert_eq!(hand.heartbeat().await.away, Some(away), "it stays known");
}

pub async fn changes_of_schedules_against_the_rules_are_refused<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = now_ms(store).await;
    let long = set("n", 0, &"x".repeat(SCHEDULE_BYTES_MAX + 1));
    let without_id = ScheduleChange {
        jobs: vec![job("a")],
        ..set("n", 0, "{}")
    };
    let bad = ScheduleChange {
        jobs: vec![NewJob {
            max_attempts: Some(0),
            ..slot("a", "x", now)
        }],
        ..set("n", 0, "{}")
    };
    for wrong in [long, without_id, bad] {
        let refused = store.change_schedules(&[set("fine", 0, "{}"), wrong]).await;
        assert!(
            matches!(refused, Err(StoreError::Invalid(_))),
            "{refused:?}"
        );
    }
    assert_eq!(store.change_schedules(&[]).await, Ok(vec![]));
    assert_eq!(all(store).await, []);
}

pub async fn ten_thousand_schedules_are_listed_and_there_is_a_limit<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let changes: Vec<_> = (0..SCHEDULES_MAX)
        .map(|n| set(&format!("s{n}"), 0, "{}"))
        .collect();
    for step in changes.chunks(BATCH_MAX) {
        let done = store.change_schedules(step).await.expect("it answers");
        assert!(
            done.iter()
                .all(|answer| *answer == ScheduleChangeOutcome::Done)
        );
    }
    assert_eq!(all(store).await.len(), SCHEDULES_MAX);
    let refused = store
        .change_schedules(&[
            set("s0", version(store, "s0").await, "[]"),
            set("more", 0, "{}"),
        ])
        .await;
    assert!(
        matches!(&refused, Err(StoreError::Invalid(text)) if text.contains("20000 schedules")),
        "{refused:?}"
    );
    assert_eq!(
        known(store, "s0").await.map(|known| known.record),
        Some("{}".to_owned()),
        "nothing is written"
    );
    assert_eq!(
        change(store, set("s1", version(store, "s1").await, "[]")).await,
        ScheduleChangeOutcome::Done
    );
}
