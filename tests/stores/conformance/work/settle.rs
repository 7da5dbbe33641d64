//! Settling: tokens, attempts, and the effect of each outcome.

use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::job::{DueTime, JobState, NewJob};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::{
    ChangeJobs, ClaimedJob, CountJobs, EnqueueJobs, JobChange, JobChangeOutcome, JobLogStore, Lane,
    RepairStore, SettleJobs, SettleReply, Settlement, Store, StoreError,
};

use crate::fixture::*;

pub async fn a_stale_token_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s1");
    let mut claimed = hand.claim_one("a").await;
    let before = view(store, &id("x")).await;
    let other = ManualRunner::new(store, "s2");
    let lease = claimed.lease.clone();
    for forged_lease in [
        forged(&lease),
        hourhand_store::Lease {
            session: other.session.clone(),
            ..lease.clone()
        },
    ] {
        claimed.lease = forged_lease;
        for outcome in [
            completed(b"x"),
            retry(0),
            dead(),
            Outcome::Snoozed { delay_ms: 0 },
            Outcome::Cancelled,
        ] {
            assert_eq!(hand.settle(&claimed, outcome).await, SettleReply::Stale);
        }
    }
    assert_eq!(view(store, &id("x")).await, before);
    assert_eq!(store.counts().await.expect("counts").stale_total, 10);
    claimed.lease = lease;
    hand.complete(&claimed).await;
}

pub async fn a_token_from_before_a_retry_is_stale<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let first = hand.claim_one("a").await;
    hand.settle(&first, retry(0)).await;
    let second = hand.claim_one("a").await;
    hand.settle(&second, retry(0)).await;
    let third = hand.claim_one("a").await;
    assert_eq!(
        hand.settle(&first, completed(b"")).await,
        SettleReply::Stale
    );
    assert_eq!(state(store, &id("x")).await, JobState::Running);
    assert_eq!(third.attempt, 3);
    hand.complete(&third).await;
}

pub async fn a_settle_whose_reply_was_lost_is_done_again<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let outcomes = [
        completed(b"r"),
        retry(60_000),
        dead(),
        Outcome::Snoozed { delay_ms: 60_000 },
        Outcome::Released {
            message: Some("stopping".to_owned()),
        },
        Outcome::Cancelled,
    ];
    let mut hand = ManualRunner::new(store, "s");
    for (i, outcome) in outcomes.into_iter().enumerate() {
        let id = enqueue_one(store, &job(&format!("k{i}"))).await;
        let claimed = hand.claim_one(&format!("k{i}")).await;
        assert_eq!(
            hand.settle(&claimed, outcome.clone()).await,
            SettleReply::Done
        );
        let once = view(store, &id).await;
        assert_eq!(
            hand.settle(&claimed, outcome.clone()).await,
            SettleReply::Done,
            "{outcome:?}"
        );
        assert_eq!(
            view(store, &id).await,
            once,
            "the second changes nothing: {outcome:?}"
        );
    }
    let counts = store.counts().await.expect("counts");
    assert_eq!(counts.stale_total, 0);
    let completed: u64 = counts.queues.iter().map(|q| q.completed_total).sum();
    let failed: u64 = counts.queues.iter().map(|q| q.failed_total).sum();
    assert_eq!((completed, failed), (1, 2), "nothing is counted twice");
}

pub async fn a_held_job_given_back_twice_is_done_twice<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(SOON_MS),
            ..job("a")
        },
    )
    .await;
    let before = view(store, &id).await;
    let mut hand = ManualRunner::new(store, "s");
    let held = hand.prefetch(&["a"], 1).await.remove(0);
    let back = Settlement {
        run: None,
        ..settlement(&held, Outcome::Released { message: None })
    };
    assert_eq!(
        hand.settle_all(std::slice::from_ref(&back)).await,
        [SettleReply::Done]
    );
    assert_eq!(
        hand.settle_all(std::slice::from_ref(&back)).await,
        [SettleReply::Done]
    );
    let after = view(store, &id).await;
    assert_eq!(
        (after.state, after.attempt, after.due_ms),
        (JobState::Scheduled, 0, before.due_ms)
    );
    assert_eq!(
        after.history, before.history,
        "a held job that is given back leaves no event"
    );
}

pub async fn a_batch_of_settlements_is_answered_one_by_one<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 4]).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 4).await;
    let mut batch: Vec<Settlement> = [completed(b"1"), retry(60_000), dead(), completed(b"4")]
        .into_iter()
        .zip(&claimed)
        .map(|(o, c)| settlement(c, o))
        .collect();
    batch[1].lease = forged(&batch[1].lease);
    batch.push(batch[3].clone());
    use SettleReply::{Done, Stale};
    assert_eq!(
        hand.settle_all(&batch).await,
        [Done, Stale, Done, Done, Done]
    );
    let mut states = Vec::new();
    for id in &ids {
        states.push(state(store, id).await);
    }
    assert_eq!(
        states,
        [
            JobState::Completed,
            JobState::Running,
            JobState::Dead,
            JobState::Completed
        ]
    );
    assert_eq!(store.settle(&[]).await, Ok(vec![]));
}

pub async fn a_completion_that_is_in_a_call_twice_counts_once<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &vec![job("a"); 2]).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 2).await;
    let twice = settlement(&claimed[0], completed(b"1"));
    let batch = [
        twice.clone(),
        settlement(&claimed[1], completed(b"2")),
        twice,
    ];
    assert_eq!(hand.settle_all(&batch).await, [SettleReply::Done; 3]);
    let counts = store.counts().await.expect("counts").queues.remove(0);
    assert_eq!((counts.completed_total, counts.running), (2, 0));
    assert_eq!(
        count_by_state(store, "a").await.get(&JobState::Completed),
        Some(&2)
    );
}

pub async fn a_settlement_of_another_lane_is_refused<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[job("a"), job("a")]).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 2).await;
    let wrong = Lane {
        queue: name("a"),
        kind: name("b"),
    };
    let batch = [
        settlement(&claimed[0], completed(b"")),
        Settlement {
            lane: wrong,
            ..settlement(&claimed[1], retry(0))
        },
    ];
    assert!(matches!(
        store.settle(&batch).await,
        Err(StoreError::Invalid(_))
    ));
    assert_eq!(
        count_by_state(store, "a").await.get(&JobState::Running),
        Some(&2),
        "nothing of the batch was done"
    );
}

pub async fn retries_snoozes_and_releases_keep_their_place<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 6]).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 3).await;
    hand.settle(&claimed[2], Outcome::Released { message: None })
        .await;
    hand.settle(
        &claimed[0],
        Outcome::Released {
            message: Some("stopping".to_owned()),
        },
    )
    .await;
    hand.settle(&claimed[1], Outcome::Released { message: None })
        .await;
    let again: Vec<_> = hand
        .claim(&["a"], 6)
        .await
        .into_iter()
        .map(|c| c.job.id)
        .collect();
    assert_eq!(again, ids, "released jobs are where they were");

    let at = store.enqueue(&[job("clock")]).await.expect("taken")[0].due_ms + 200;
    let ids = enqueue_all(
        store,
        &vec![
            NewJob {
                due: DueTime::At(at),
                ..job("b")
            };
            4
        ],
    )
    .await;
    let mut got = vec![hand.claim_when_due("b").await];
    got.extend(hand.claim(&["b"], 3).await);
    let settlements: Vec<Settlement> = [3, 1, 0, 2]
        .into_iter()
        .map(|i| {
            settlement(
                &got[i],
                if i % 2 == 0 {
                    retry(50)
                } else {
                    Outcome::Snoozed { delay_ms: 50 }
                },
            )
        })
        .collect();
    hand.settle_all(&settlements).await;
    let mut order = vec![hand.claim_when_due("b").await.job.id];
    order.extend(hand.claim(&["b"], 3).await.into_iter().map(|c| c.job.id));
    assert_eq!(
        order, ids,
        "settled in one call they are due in one millisecond, in the order of their enqueue"
    );
}

pub async fn a_snooze_and_a_release_use_no_attempt<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(3),
            ..job("a")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    // Snoozed five times, fails twice, then succeeds: only the failures and the last attempt count.
    for _ in 0..5 {
        let claimed = hand.claim_when_due("a").await;
        assert_eq!(claimed.attempt, 1);
        hand.settle(&claimed, Outcome::Snoozed { delay_ms: 1 })
            .await;
    }
    for attempt in 1..=2 {
        let claimed = hand.claim_when_due("a").await;
        assert_eq!(claimed.attempt, attempt);
        hand.settle(&claimed, retry(1)).await;
        let released = hand.claim_when_due("a").await;
        assert_eq!(released.attempt, attempt + 1);
        hand.settle(
            &released,
            Outcome::Released {
                message: Some("no memory".to_owned()),
            },
        )
        .await;
        assert_eq!(view(store, &id).await.attempt, attempt);
    }
    let last = hand.claim_when_due("a").await;
    assert_eq!((last.attempt, last.max_attempts), (3, 3));
    hand.settle(&last, completed(b"done")).await;
    let view = view(store, &id).await;
    let told = |word: &str| view.history.iter().filter(|e| e.event == word).count();
    assert_eq!(
        (view.state, view.attempt, view.error.is_none()),
        (JobState::Completed, 3, true)
    );
    assert_eq!(
        (
            told("started"),
            told("snoozed"),
            told("retry"),
            told("released"),
            told("completed")
        ),
        (10, 5, 2, 2, 1)
    );
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        (
            counts.queues[0].failed_total,
            counts.queues[0].completed_total
        ),
        (2, 1)
    );
}

pub async fn a_release_keeps_the_due_time<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job("a")).await;
    let due_ms = view(store, &id).await.due_ms;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    hand.settle(&claimed, Outcome::Released { message: None })
        .await;
    assert_eq!(view(store, &id).await.due_ms, due_ms);
}

pub async fn a_retry_waits_its_delay<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a"], 1);
    let claimed = hand.send(request).await;
    hand.settle(&claimed.jobs[0], retry(60_000)).await;
    let view = view(store, &id).await;
    assert_eq!((view.state, view.attempt), (JobState::Scheduled, 1));
    assert!(view.due_ms >= claimed.now_us / 1_000 + 60_000);
    let error = view.error.expect("why the last attempt failed");
    assert_eq!(
        (error.reason, error.message.as_str(), error.attempt),
        (FailureReason::Error, "not yet", 1)
    );
    assert_eq!(hand.claim(&["a"], 1).await.len(), 0);
}

pub async fn the_record_tells_the_last_run<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    let run = settlement(&claimed, completed(b"\x00\x1f:,\n\xff"))
        .run
        .expect("a run");
    hand.settle(&claimed, completed(b"\x00\x1f:,\n\xff")).await;
    let view = view(store, &id).await;
    assert_eq!(
        view.result.as_deref(),
        Some(&b"\x00\x1f:,\n\xff"[..]),
        "a result is bytes too"
    );
    assert_eq!(view.started_us, Some(run.started_us));
    assert_eq!(view.ended_us, Some(run.started_us + run.duration_us));
    assert_eq!(
        (view.lateness_us, view.runner, view.handler),
        (Some(250), Some(run.runner), Some(run.handler))
    );
    let events: Vec<&str> = view.history.iter().map(|e| e.event.as_str()).collect();
    assert_eq!(events, ["enqueued", "started", "completed"]);
}

pub async fn each_attempt_keeps_its_cpu_usage<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let exact = CpuUsage {
        cpu_us: 1_234,
        core_wait_us: 567,
    };

    for (job_id, attempts) in [
        ("plain", vec![completed(b"")]),
        ("retried", vec![retry(0), completed(b"")]),
        ("dead", vec![dead()]),
    ] {
        enqueue_one(store, &job_with_id("a", job_id)).await;
        let mut expected = Vec::new();

        for outcome in attempts {
            let claimed = hand.claim_one("a").await;
            let started_us = settle_with_cpu_usage(store, &claimed, outcome, exact).await;
            expected.push((started_us, exact));

            let shown = view(store, &id(job_id)).await;
            assert_eq!(shown.started_us, Some(started_us));
            assert_eq!(shown.ended_us, Some(started_us + 2_000));
            assert_eq!(shown.lateness_us, Some(250));
            assert_eq!(shown.cpu, Some(exact));
            assert_eq!(shown.error.is_none(), shown.state == JobState::Completed);
            assert!(shown.job.meta.is_empty());
        }

        let history = view(store, &id(job_id)).await.history;
        let found: Vec<_> = history
            .iter()
            .filter_map(|event| Some((event.at_us, event.cpu?)))
            .collect();
        assert_eq!(found, expected, "{job_id}");
    }
}

/// Returns the start of the attempt, which differs for each attempt of a job.
async fn settle_with_cpu_usage(
    store: &dyn Store,
    claimed: &ClaimedJob,
    outcome: Outcome,
    usage: CpuUsage,
) -> u64 {
    let mut measured = settlement(claimed, outcome);
    measured.cpu = Some(usage);
    let run = measured.run.as_mut().expect("a run");
    run.started_us += u64::from(claimed.attempt);
    let started_us = run.started_us;

    let replies = store.settle(&[measured]).await;
    assert_eq!(replies.expect("an answer"), [SettleReply::Done]);
    started_us
}

pub async fn messages_of_any_kind_survive<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    let message = "line 1\nline 2\t\u{1f}\u{1e}12:é, \"q\" 😀".to_owned();
    hand.settle(
        &claimed,
        Outcome::Dead {
            reason: FailureReason::Panic,
            message: message.clone(),
        },
    )
    .await;
    let view = view(store, &id).await;
    let error = view.error.expect("an error");
    assert_eq!(
        (error.reason, error.message),
        (FailureReason::Panic, message)
    );
}

pub async fn history_keeps_the_first_ten_and_the_last_forty<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(1_000),
            ..job("a")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let mut all = vec!["enqueued 0".to_owned()];
    for attempt in 1..=80 {
        let claimed = hand.claim_one("a").await;
        assert_eq!(claimed.attempt, attempt);
        hand.settle(&claimed, retry(0)).await;
        all.extend([format!("started {attempt}"), format!("retry {attempt}")]);
        if attempt % 20 == 0 {
            let told: Vec<String> = view(store, &id)
                .await
                .history
                .iter()
                .map(|e| format!("{} {}", e.event, e.attempt))
                .collect();
            let expected = if all.len() <= 50 {
                all.clone()
            } else {
                [&all[..10], &all[all.len() - 40..]].concat()
            };
            assert_eq!(told, expected, "after {attempt} attempts");
        }
    }
}

pub async fn claim_and_job_view_include_max_attempts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(1),
            ..job("a")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    assert_eq!((claimed.attempt, claimed.max_attempts), (1, 1));
    hand.settle(&claimed, dead()).await;
    let view = view(store, &id).await;
    assert_eq!((view.state, view.max_attempts), (JobState::Dead, 1));
}

pub async fn logs_after_a_requeue_come_behind_those_before_it<B: Fixture>(fixture: B) {
    let (store, to) = (fixture.store(), fixture.open("target").await);
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(100),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let x = job_ref("a", "x");
    let mut hand = ManualRunner::new(store, "s");
    let mut run = async |text: String, outcome: Outcome| {
        let claimed = hand.claim_one("a").await;
        let (lease, attempt) = (claimed.lease.clone(), claimed.attempt);
        for text in ["half".to_owned(), text] {
            let log = hourhand_store::LogWrite {
                lease: lease.clone(),
                attempt,
                text,
                progress: None,
            };
            assert_eq!(store.write_logs(&[log]).await, Ok(vec![SettleReply::Done]));
        }
        hand.settle(&claimed, outcome).await;
    };
    let seen = async |store: &dyn Store| {
        let logs = store.logs(&job_ref("a", "x")).await.expect("logs");
        logs.into_iter()
            .map(|log| (log.life, log.attempt, log.text))
            .collect::<Vec<_>>()
    };
    for attempt in 1..=25 {
        let outcome = if attempt < 25 { retry(0) } else { dead() };
        run(format!("old {attempt}"), outcome).await;
    }
    let old = |attempt: u32| (1, attempt, format!("old {attempt}"));
    // Twice, without a log in between.
    for _ in 0..2 {
        assert_eq!(
            store
                .change(std::slice::from_ref(&x), JobChange::Requeue, "")
                .await,
            Ok(vec![JobChangeOutcome::Done])
        );
        assert_eq!(
            seen(store).await,
            (6..=25).map(old).collect::<Vec<_>>(),
            "the old ones stay"
        );
        assert_eq!(
            store.cancel(std::slice::from_ref(&x), KEEP).await,
            Ok(vec![JobChangeOutcome::Done])
        );
    }
    assert_eq!(
        store
            .change(std::slice::from_ref(&x), JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    crate::maintain::copy::copy(store, &to).await;
    assert_eq!(seen(&to).await, seen(store).await);
    run("new 1".to_owned(), dead()).await;
    let mut expected: Vec<_> = (7..=25).map(old).collect();
    expected.push((2, 1, "new 1".to_owned()));
    assert_eq!(
        seen(store).await,
        expected,
        "the oldest went, and nothing else"
    );
    // The same attempt again.
    assert_eq!(
        store
            .change(std::slice::from_ref(&x), JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    run("newer 1".to_owned(), completed(b"")).await;
    expected.remove(0);
    expected.push((3, 1, "newer 1".to_owned()));
    assert_eq!(seen(store).await, expected);
    let mut there = ManualRunner::new(&to, "t");
    let claimed = there.claim_one("a").await;
    let (lease, text) = (claimed.lease.clone(), "there".to_owned());
    let log = hourhand_store::LogWrite {
        lease,
        attempt: 1,
        text,
        progress: None,
    };
    assert_eq!(to.write_logs(&[log]).await, Ok(vec![SettleReply::Done]));
    assert_eq!(
        seen(&to).await.pop(),
        Some((2, 1, "there".to_owned())),
        "a copy knows of the requeue"
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(store.delete(&[x]).await, Ok(vec![JobChangeOutcome::Done]));
    assert_eq!(
        fixture.audit().await,
        Vec::<String>::new(),
        "nothing is left of the deleted one"
    );
}

pub async fn logs_need_the_lease_and_belong_to_their_attempt<B: Fixture>(fixture: B) {
    use hourhand_store::LogWrite;
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(100),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let write = |lease: &hourhand_store::Lease, attempt, text: &str| LogWrite {
        lease: lease.clone(),
        attempt,
        text: text.to_owned(),
        progress: None,
    };
    let mut old = None;
    for attempt in 1..=25u32 {
        let claimed = hand.claim_one("a").await;
        let logs = [
            write(&claimed.lease, attempt, "half"),
            write(&forged(&claimed.lease), attempt, "forged"),
        ];
        assert_eq!(
            store.write_logs(&logs).await,
            Ok(vec![SettleReply::Done, SettleReply::Stale])
        );
        let whole = [write(
            &claimed.lease,
            attempt,
            &format!("all of {attempt}\n"),
        )];
        assert_eq!(store.write_logs(&whole).await, Ok(vec![SettleReply::Done]));
        hand.settle(&claimed, retry(0)).await;
        old = Some(claimed.lease);
    }
    let late = write(&old.expect("a lease"), 25, "too late");
    assert_eq!(
        store.write_logs(&[late]).await,
        Ok(vec![SettleReply::Stale]),
        "after the attempt has ended"
    );
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        counts.stale_total, 0,
        "late settlements are counted, and each comes after a late log"
    );
    let logs = store.logs(&job_ref("a", "x")).await.expect("logs");
    let attempts: Vec<u32> = logs.iter().map(|log| log.attempt).collect();
    assert_eq!(
        attempts,
        (6..=25).collect::<Vec<u32>>(),
        "the last 20 attempts"
    );
    assert_eq!(logs[19].text, "all of 25\n");
    assert_eq!(
        store.delete(&[job_ref("a", "x")]).await.map(|v| v.len()),
        Ok(1)
    );
    assert_eq!(store.logs(&job_ref("a", "x")).await, Ok(vec![]));
    enqueue_one(store, &job_with_id("a", "x")).await;
    assert_eq!(
        store.logs(&job_ref("a", "x")).await,
        Ok(vec![]),
        "a job of the same id starts clean"
    );
    assert_eq!(store.logs(&job_ref("a", "nothing")).await, Ok(vec![]));
    assert_eq!(
        fixture.audit().await,
        Vec::<String>::new(),
        "nothing is left of the deleted one"
    );
}

pub async fn a_job_cancelled_while_it_runs_is_not_retried<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let running = hand.claim_one("a").await;

    store
        .cancel(&[job_ref("a", "x")], KEEP)
        .await
        .expect("requested");
    hand.settle(&running, retry(0)).await;
    assert_eq!(state(store, &id("x")).await, JobState::Cancelled);
}
