//! Leases, and what becomes of the jobs of a lost runner.

use hourhand_core::effects::{HandlerEffects, StateEffects};
use hourhand_core::job::{DueTime, JobState, Mark, NewJob};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::{
    ChangeJobs, ClaimJobs, CountJobs, FindJobs, HandlerStateStore, JobChangeOutcome, ListedLease,
    LostRunner, RecallAction, ReclaimCounts, ReclaimJobs, Retention, RunnerSessionStore,
    SettleReply, Settlement, Store,
};

use crate::fixture::*;

pub async fn reclaim_all(store: &dyn Store) -> ReclaimCounts {
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaim answers")
}

pub async fn every_lease_is_listed<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &vec![job("a"); 1_200]).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut expected = Vec::new();
    for _ in 0..6 {
        expected.extend(hand.claim(&["a"], 200).await.into_iter().map(|c| c.lease));
    }
    let seen: Vec<_> = leases(store)
        .await
        .into_iter()
        .map(|seen| seen.lease)
        .collect();
    expected.sort_unstable_by_key(|lease| lease.record);
    assert_eq!(seen, expected);
    assert_eq!(leases(store).await[0].lane, lane("a"));
}

pub async fn a_kill_during_a_stop_is_no_crash<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let with_attempts = |kind, max_attempts| NewJob {
        max_attempts: Some(max_attempts),
        ..job(kind)
    };
    let jobs = [
        with_attempts("harmless", 1),
        with_attempts("writes", 1),
        with_attempts("sends", 4),
    ];
    let ids = enqueue_all(store, &jobs).await;

    for kills in 1..=4 {
        let mut runner = ManualRunner::new(store, &format!("killed{kills}"));
        let harmless = runner.claim(&["harmless", "writes"], 2).await;
        runner.claim_one("sends").await;
        let lost = LostRunner {
            kinds_with_receipts: [name("writes")].into(),
            was_stopping: true,
            restartable_tokens: harmless.iter().map(|job| job.lease.token).collect(),
        };
        let all = leases(store).await;
        store
            .reclaim(&all, None, KEEP, &lost)
            .await
            .expect("a reclaim");

        let mut found = Vec::new();
        for id in &ids {
            let view = view(store, id).await;
            found.push((view.state, view.attempt, view.crashes));
        }
        assert!(view(store, &ids[1]).await.marks.has(Mark::Unconfirmed));
        let state_of_sender = if kills < 4 {
            JobState::Ready
        } else {
            JobState::Dead
        };
        assert_eq!(
            found,
            [
                (JobState::Ready, 0, 0),
                (JobState::Ready, 0, 0),
                (state_of_sender, kills, 0)
            ]
        );
    }

    let history = view(store, &ids[2]).await.history;
    assert_eq!(
        history.last().expect("an event").message.as_deref(),
        Some("its runner was killed during its grace period in its last attempt")
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_crash_uses_an_attempt_and_keeps_the_place<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 4]).await;
    let mut lost = ManualRunner::new(store, "lost");
    lost.heartbeat().await;
    let claimed = lost.claim(&["a"], 2).await;
    assert_eq!(
        reclaim_all(store).await,
        ReclaimCounts {
            ready: 2,
            lost_attempts: attempts_of_a(2),
            ..ReclaimCounts::default()
        }
    );
    assert_eq!(
        lost.settle(&claimed[0], completed(b"")).await,
        SettleReply::Stale,
        "too late"
    );
    let view = view(store, &ids[0]).await;
    assert_eq!(
        (view.state, view.attempt, view.crashes),
        (JobState::Ready, 1, 1)
    );
    assert_eq!(view.error.map(|e| e.reason), Some(FailureReason::Lost));
    assert_eq!(
        view.history.last().map(|e| e.event.as_str()),
        Some("reclaimed")
    );
    assert_eq!(view.runner.as_deref(), Some("host:lost"));
    let mut hand = ManualRunner::new(store, "s");
    let again = hand.claim(&["a"], 4).await;
    let order: Vec<_> = again.iter().map(|c| c.job.id.clone()).collect();
    assert_eq!(order, ids, "back in their places");
    assert_eq!(
        again
            .iter()
            .map(|c| (c.attempt, c.crashes))
            .collect::<Vec<_>>(),
        [(2, 1), (2, 1), (1, 0), (1, 0)]
    );
    assert_eq!(
        store.counts().await.expect("counts").queues[0].failed_total,
        2
    );
}

pub async fn late_settle_counts_if_the_job_was_not_reclaimed<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    hand.heartbeat().await;
    let claimed = hand.claim_one("a").await;
    store.end_session(&hand.session).await.expect("ended");
    hand.complete(&claimed).await;
    assert_eq!(state(store, &id).await, JobState::Completed);
    assert_eq!(reclaim_all(store).await, ReclaimCounts::default());
}

pub async fn a_session_that_is_back_keeps_its_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &vec![job("a"); 2]).await;
    let mut hand = ManualRunner::new(store, "s");
    let beat = hand.heartbeat().await.beat;
    hand.claim(&["a"], 1).await;
    let held = leases(store).await;
    let stale = Ok(ReclaimCounts {
        stale: 1,
        ..ReclaimCounts::default()
    });
    assert_eq!(
        store.reclaim(&held, Some(beat), KEEP, CRASHED).await,
        stale,
        "a claim that takes jobs is a sign of life"
    );
    let beat = hand.heartbeat().await.beat;
    hand.heartbeat().await;
    assert_eq!(
        store.reclaim(&held, Some(beat), KEEP, CRASHED).await,
        stale,
        "it came back after somebody had looked"
    );
    assert_eq!(
        store.reclaim(&held, Some(0), KEEP, CRASHED).await,
        stale,
        "it was not registered when somebody looked"
    );
    let beat = hand.heartbeat().await.beat;
    let taken = Ok(ReclaimCounts {
        ready: 1,
        lost_attempts: attempts_of_a(1),
        ..ReclaimCounts::default()
    });
    assert_eq!(store.reclaim(&held, Some(beat), KEEP, CRASHED).await, taken);
    hand.claim(&["a"], 1).await;
    fixture.lose_session(&hand.session).await;
    assert_eq!(
        store
            .reclaim(&leases(store).await, Some(0), KEEP, CRASHED)
            .await,
        taken,
        "it is not registered"
    );
}

pub async fn a_reclaim_of_an_old_lease_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s1");
    let first = hand.claim_one("a").await;
    let old: Vec<ListedLease> = leases(store).await;
    hand.settle(&first, retry(0)).await;
    assert_eq!(
        store.reclaim(&old, None, KEEP, CRASHED).await,
        Ok(ReclaimCounts {
            stale: 1,
            ..ReclaimCounts::default()
        })
    );
    let second = hand.claim_one("a").await;
    assert_eq!(
        store.reclaim(&old, None, KEEP, CRASHED).await,
        Ok(ReclaimCounts {
            stale: 1,
            ..ReclaimCounts::default()
        })
    );
    assert_eq!((second.attempt, second.crashes), (2, 0));
    assert_eq!(state(store, &id).await, JobState::Running);
}

pub async fn the_third_crash_is_a_poison_pills_last<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(100),
            ..job("a")
        },
    )
    .await;
    for crash in 1..=3u32 {
        let claimed = ManualRunner::new(store, &format!("s{crash}"))
            .claim_one("a")
            .await;
        assert_eq!(claimed.crashes, crash - 1);
        let reclaimed = reclaim_all(store).await;
        assert_eq!(
            (reclaimed.ready, reclaimed.dead),
            if crash < 3 { (1, 0) } else { (0, 1) }
        );
    }
    let view = view(store, &id).await;
    assert_eq!(
        (view.state, view.crashes, view.attempt),
        (JobState::Dead, 3, 3)
    );
    assert_eq!(view.error.map(|e| e.reason), Some(FailureReason::Lost));
    assert_eq!(
        ManualRunner::new(store, "s").claim(&["a"], 1).await.len(),
        0
    );
}

pub async fn a_crash_in_the_last_attempt_is_the_end<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(1),
            ..job("a")
        },
    )
    .await;
    let claimed = ManualRunner::new(store, "s").claim_one("a").await;
    assert_eq!(claimed.max_attempts, 1);
    assert_eq!(
        reclaim_all(store).await,
        ReclaimCounts {
            dead: 1,
            lost_attempts: attempts_of_a(1),
            ..ReclaimCounts::default()
        }
    );
    assert_eq!(state(store, &id).await, JobState::Dead);
}

pub async fn a_job_that_was_only_held_is_given_back_unharmed<B: Fixture>(fixture: B) {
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
    assert_eq!(hand.prefetch(&["a"], 1).await.len(), 1);
    assert_eq!(
        reclaim_all(store).await,
        ReclaimCounts {
            ready: 1,
            ..ReclaimCounts::default()
        }
    );
    let after = view(store, &id).await;
    assert_eq!(
        (after.attempt, after.crashes, after.due_ms),
        (0, 0, before.due_ms)
    );
    assert_eq!(after.history, before.history);
    assert_eq!(hand.prefetch(&["a"], 1).await[0].attempt, 1);
}

pub async fn a_claim_takes_at_most_one_suspected_poison_pill<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(
        store,
        &vec![
            NewJob {
                max_attempts: Some(100),
                ..job("a")
            };
            3
        ],
    )
    .await;
    for crash in 0..2 {
        let request = ManualRunner::new(store, "s").request(&["a"], 10);
        let mut hand = ManualRunner::new(store, &format!("lost{crash}"));
        assert_eq!(
            hand.send(request).await.jobs.len(),
            3,
            "jobs with one crash run freely"
        );
        assert_eq!(reclaim_all(store).await.ready, 3);
    }
    let healthy = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut request = hand.request(&["a"], 10);
    request.suspect = false;
    let claimed = hand.send(request).await;
    assert_eq!(
        claimed.jobs.iter().map(|c| &c.job.id).collect::<Vec<_>>(),
        [&healthy]
    );
    assert_eq!(
        claimed.next_due_ms, None,
        "what may not be claimed wakes nobody"
    );
    let request = hand.request(&["a"], 10);
    let claimed = hand.send(request).await;
    assert_eq!(
        (claimed.jobs.len(), claimed.jobs[0].crashes),
        (1, 2),
        "one suspect, although three wait"
    );
    hand.settle(&claimed.jobs[0], Outcome::Released { message: None })
        .await;
    let request = hand.request(&["a"], 10);
    let claimed = hand.send(request).await;
    assert_eq!(
        claimed.jobs.len(),
        1,
        "a suspect that was given back stays one"
    );
    assert_eq!(claimed.jobs[0].crashes, 2);
    let counts = store.counts().await.expect("counts");
    assert_eq!(counts.queues[0].ready, 2, "suspects that wait are counted");
    hand.settle(&claimed.jobs[0], retry(0)).await;
    let request = hand.request(&["a"], 10);
    let crashes: Vec<u32> = hand
        .send(request)
        .await
        .jobs
        .iter()
        .map(|c| c.crashes)
        .collect();
    assert_eq!(
        crashes,
        [2, 0],
        "one that has failed in order runs beside the next suspect"
    );
}

pub async fn crashes_count_in_a_row<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(100),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let crash = async |after: u32| {
        assert_eq!(
            ManualRunner::new(store, "lost")
                .claim_one("a")
                .await
                .crashes,
            after
        );
        assert_eq!(
            reclaim_all(store).await,
            ReclaimCounts {
                ready: 1,
                lost_attempts: attempts_of_a(1),
                ..ReclaimCounts::default()
            }
        );
    };
    store.expect_state(&name("a"));
    let conflict = {
        let state = StateEffects {
            reads: vec![("k".to_owned(), 7)],
            ..StateEffects::unbounded(name("b"))
        };
        Some(Box::new(HandlerEffects {
            children: Vec::new(),
            state: Some(state),
        }))
    };
    let mut hand = ManualRunner::new(store, "s");
    for (outcome, effects) in [
        (retry(0), None),
        (Outcome::Snoozed { delay_ms: 0 }, None),
        (completed(b""), conflict),
    ] {
        crash(0).await;
        crash(1).await;
        let claimed = hand.claim_one("a").await;
        assert_eq!(claimed.crashes, 2);
        hand.settle(
            &claimed,
            Outcome::Released {
                message: Some("no room".to_owned()),
            },
        )
        .await;
        assert_eq!(
            view(store, &id).await.crashes,
            2,
            "a run without an outcome tells nothing"
        );
        let claimed = hand.claim_one("a").await;
        hand.settle_all(&[Settlement {
            effects,
            ..settlement(&claimed, outcome.clone())
        }])
        .await;
        let after = view(store, &id).await;
        assert_eq!(
            (after.state, after.crashes),
            (JobState::Ready, 0),
            "after {outcome:?}"
        );
        assert_eq!(
            after.attempt, 3,
            "{outcome:?}: only the retry and the crashes before it have used any"
        );
    }
    crash(0).await;
    let claimed = hand.claim_one("a").await;
    hand.complete(&claimed).await;
    assert_eq!(
        view(store, &id).await.crashes,
        1,
        "what has ended keeps what it had at its last run"
    );
}

pub async fn a_cancelled_job_does_not_come_back<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(
        store,
        &[
            job_with_id("a", "1"),
            job_with_id("a", "2"),
            job_with_id("a", "3"),
        ],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 3).await;
    let refs: Vec<_> = ["1", "2", "3"].map(|text| job_ref("a", text)).to_vec();
    assert_eq!(
        store.cancel(&refs, KEEP).await,
        Ok(vec![JobChangeOutcome::Asked; 3])
    );
    let pulse = hand.heartbeat().await;
    assert_eq!(pulse.recalls.len(), 3);
    assert!(
        pulse
            .recalls
            .iter()
            .all(|r| r.action == RecallAction::Cancel)
    );
    assert_eq!(
        ManualRunner::new(store, "other").heartbeat().await.recalls,
        vec![],
        "only its own"
    );
    hand.settle(&claimed[0], retry(0)).await;
    hand.settle(&claimed[1], completed(b"")).await;
    assert_eq!(
        reclaim_all(store).await,
        ReclaimCounts {
            cancelled: 1,
            lost_attempts: attempts_of_a(1),
            ..ReclaimCounts::default()
        }
    );
    assert_eq!(
        state(store, &ids[0]).await,
        JobState::Cancelled,
        "it had failed when it heard"
    );
    assert_eq!(
        state(store, &ids[1]).await,
        JobState::Completed,
        "it was done before it heard"
    );
    assert_eq!(
        state(store, &ids[2]).await,
        JobState::Cancelled,
        "its runner never heard"
    );
    assert_eq!(hand.heartbeat().await.recalls, vec![]);
    assert_eq!(hand.claim(&["a"], 3).await.len(), 0);
}

pub async fn an_old_recall_does_not_touch_a_new_lease<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(SOON_MS),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let held = hand.prefetch(&["a"], 1).await.remove(0);
    assert_eq!(
        store.reschedule(&job_ref("a", "x"), DueTime::NOW).await,
        Ok(JobChangeOutcome::Asked)
    );
    let recalls = hand.heartbeat().await.recalls;
    assert_eq!(
        (recalls.len(), recalls[0].action, recalls[0].token),
        (1, RecallAction::Release, held.lease.token)
    );
    let back = Settlement {
        run: None,
        ..settlement(&held, Outcome::Released { message: None })
    };
    hand.settle_all(&[back]).await;
    assert_eq!(hand.heartbeat().await.recalls, vec![]);
    assert_eq!(
        store.reschedule(&job_ref("a", "x"), DueTime::NOW).await,
        Ok(JobChangeOutcome::Done)
    );
    hand.claim_one("a").await;
    assert_eq!(hand.heartbeat().await.recalls, vec![]);
}

pub async fn a_dead_letter_of_a_lost_runner_follows_retention<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(1),
            ..job("a")
        },
    )
    .await;
    ManualRunner::new(store, "s").claim_one("a").await;
    let nothing = Retention {
        age_ms: Some(0),
        count: None,
        bytes: None,
    };
    assert_eq!(
        store
            .reclaim(&leases(store).await, None, nothing, CRASHED)
            .await
            .map(|r| r.dead),
        Ok(1)
    );
    assert_eq!(store.find(None, &id).await, Ok(vec![]));
}

pub async fn leases_and_lanes_of_another_namespace_are_not_listed<B: Fixture>(fixture: B) {
    let ours = fixture.open("ours").await;
    let theirs = fixture.open("theirs").await;
    enqueue_one(&ours, &job("a")).await;
    enqueue_one(&theirs, &job("b")).await;
    ManualRunner::new(&theirs, "s").claim_one("b").await;

    assert_eq!(leases(&ours).await, []);
    assert_eq!(ours.lanes().await.expect("lanes"), [lane("a")]);
}
