//! Keys of jobs, and limits over all runners.

use std::collections::BTreeMap;

use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimJobs, ClaimRequest, ClaimedJob, CountJobs, EnqueueJobs, FindJobs, FleetLimits,
    JobChange, JobCountWithOldestTime, JobKeyAssignment, JobListQuery, Lane, LaneBacklog,
    LaneClaimRequest, ManageQueues, QueueAndLaneCounts, QueueSelection, ReclaimJobs, Retention,
    SettleReply, StartRateLimit, ThroughputLimits, WakeSignalSource,
};

use crate::fixture::*;
use crate::work::offer::restored;

pub fn ordered(kind: &str, text: &str, key: &str) -> NewJob {
    job_with_id(kind, text).with_key(ConcurrencyKey::Ordering(key))
}

pub fn limited(kind: &str, text: &str, key: &str) -> NewJob {
    job_with_id(kind, text).with_key(ConcurrencyKey::Limit(key))
}

pub fn ids(jobs: &[ClaimedJob]) -> Vec<&str> {
    jobs.iter().map(|job| job.job.id.as_str()).collect()
}

/// Claims up to ten jobs of a kind with these limits.
pub async fn claim_with(
    hand: &mut ManualRunner<'_>,
    kind: &str,
    fleet: FleetLimits,
) -> Vec<ClaimedJob> {
    let lanes = vec![LaneClaimRequest {
        fleet: Some(fleet),
        ..LaneClaimRequest::new(lane(kind), 5)
    }];
    let request = ClaimRequest {
        lanes,
        ..hand.request(&[], 10)
    };
    hand.send(request).await.jobs
}

pub fn at_once(most: u32) -> ThroughputLimits {
    ThroughputLimits {
        concurrency: Some(most),
        rate: None,
    }
}

pub async fn jobs_of_an_ordering_key_run_one_at_a_time_in_order<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = store.counts().await.expect("counts").now_ms;
    let late = NewJob {
        due: DueTime::At(now - 1),
        ..ordered("a", "second", "7")
    };
    let early = NewJob {
        due: DueTime::At(now - 5_000),
        age_ms: 10_000,
        ..ordered("a", "first", "7")
    };
    let other_kind = NewJob {
        queue: name("a"),
        ..ordered("b", "fourth", "7")
    };
    enqueue_all(
        store,
        &[
            late,
            early,
            ordered("a", "third", "7"),
            ordered("a", "other", "8"),
            job_with_id("a", "plain"),
        ],
    )
    .await;
    enqueue_one(store, &other_kind).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 10).await;
    let mut got = ids(&claimed);
    got.sort_unstable();
    assert_eq!(got, ["first", "other", "plain"]);
    assert_eq!(hand.claim(&["a"], 10).await, []);
    let mut running = claimed
        .into_iter()
        .find(|job| job.job.id.as_str() == "first")
        .expect("it runs");
    for next in ["second", "third"] {
        hand.complete(&running).await;
        let mut claimed = hand.claim(&["a"], 10).await;
        assert_eq!(ids(&claimed), [next]);
        running = claimed.remove(0);
    }
    let lanes = vec![LaneClaimRequest::new(
        hourhand_store::Lane {
            queue: name("a"),
            kind: name("b"),
        },
        5,
    )];
    let request = ClaimRequest {
        lanes,
        ..hand.request(&[], 10)
    };
    assert_eq!(
        hand.send(request.clone()).await.jobs,
        [],
        "an ordering key belongs to its queue, whatever the kind"
    );
    hand.complete(&running).await;
    let request = ClaimRequest {
        first_token: hand.request(&[], 1).first_token,
        ..request
    };
    assert_eq!(ids(&hand.send(request).await.jobs), ["fourth"]);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_job_that_has_run_keeps_its_ordering_key_until_its_end<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[ordered("a", "one", "7"), ordered("a", "two", "7")]).await;
    let mut hand = ManualRunner::new(store, "s");
    let one = hand.claim_one("a").await;
    assert_eq!(hand.settle(&one, retry(60_000)).await, SettleReply::Done);
    assert_eq!(hand.claim(&["a"], 10).await, [], "it waits for its retry");
    assert_eq!(
        store
            .reschedule(&job_ref("a", "one"), DueTime::In(120_000))
            .await,
        Ok(hourhand_store::JobChangeOutcome::Done)
    );
    assert_eq!(hand.claim(&["a"], 10).await, [], "still");
    assert_eq!(
        store.reschedule(&job_ref("a", "one"), DueTime::NOW).await,
        Ok(hourhand_store::JobChangeOutcome::Done)
    );
    let one = hand.claim_one("a").await;
    assert_eq!(one.job.id, id("one"));
    assert_eq!(
        hand.settle(&one, Outcome::Snoozed { delay_ms: 60_000 })
            .await,
        SettleReply::Done
    );
    assert_eq!(hand.claim(&["a"], 10).await, [], "it sleeps");
    store
        .cancel(&[job_ref("a", "one")], KEEP)
        .await
        .expect("cancelled");
    assert_eq!(ids(&hand.claim(&["a"], 10).await), ["two"]);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_job_that_never_ran_holds_no_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let soon = NewJob {
        due: DueTime::In(SOON_MS),
        ..ordered("a", "soon", "7")
    };
    enqueue_all(
        store,
        &[
            soon,
            NewJob {
                due: DueTime::In(SOON_MS + 1_000),
                ..ordered("a", "later", "7")
            },
        ],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let held = hand.prefetch(&["a"], 10).await;
    assert_eq!(ids(&held), ["soon"]);
    assert_eq!(hand.prefetch(&["a"], 10).await, []);
    let back = hourhand_store::Settlement {
        run: None,
        ..settlement(&held[0], Outcome::Released { message: None })
    };
    assert_eq!(hand.settle_all(&[back]).await, [SettleReply::Done]);
    store
        .reschedule(&job_ref("a", "soon"), DueTime::In(3_600_000))
        .await
        .expect("moved");
    assert_eq!(ids(&hand.prefetch(&["a"], 10).await), ["later"]);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_dead_letter_lets_the_next_job_go_or_keeps_the_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    for (kind, dead_keeps_key) in [("a", false), ("b", true)] {
        let limits = FleetLimits {
            dead_keeps_key,
            ..FleetLimits::default()
        };
        enqueue_all(
            store,
            &[ordered(kind, "one", "7"), ordered(kind, "two", "7")],
        )
        .await;
        let one = claim_with(&mut hand, kind, limits).await.remove(0);
        assert_eq!(hand.settle(&one, dead()).await, SettleReply::Done);
        let next = claim_with(&mut hand, kind, limits).await;
        if !dead_keeps_key {
            assert_eq!(ids(&next), ["two"]);
            continue;
        }
        assert_eq!(next, []);
        let QueueAndLaneCounts {
            counts,
            backlogs,
            waiting,
        } = store
            .count_lanes(QueueSelection::One(&name(kind)))
            .await
            .expect("counts");
        let lane = Lane {
            queue: name(kind),
            kind: name(kind),
        };
        assert_eq!(waiting.0, [(lane, 1)].into());
        let LaneBacklog {
            overdue,
            blocked,
            new_dead,
        } = backlogs.0[&Lane {
            queue: name(kind),
            kind: name(kind),
        }];
        let due_ms = store
            .find(Some(&name(kind)), &id("two"))
            .await
            .expect("found")[0]
            .due_ms;
        assert_eq!(
            (overdue, blocked, new_dead.jobs),
            (
                JobCountWithOldestTime::default(),
                JobCountWithOldestTime::new(1, Some(due_ms)),
                1
            )
        );
        assert!(
            (Some(due_ms)..=Some(counts.now_ms)).contains(&new_dead.since_ms),
            "{new_dead:?}"
        );
        store
            .change(&[job_ref(kind, "one")], JobChange::Requeue, "")
            .await
            .expect("requeued");
        let one = claim_with(&mut hand, kind, limits).await.remove(0);
        assert_eq!(one.job.id, id("one"), "it still has its key");
        assert_eq!(hand.settle(&one, dead()).await, SettleReply::Done);
        assert_eq!(claim_with(&mut hand, kind, limits).await, []);
        store
            .delete(&[job_ref(kind, "one")])
            .await
            .expect("deleted");
        let two = claim_with(&mut hand, kind, limits).await.remove(0);
        assert_eq!(two.job.id, id("two"));
        enqueue_one(store, &ordered(kind, "three", "7")).await;
        let none = Retention {
            age_ms: Some(0),
            ..KEEP
        };
        assert_eq!(
            hand.settle_with_retention(&two, dead(), none).await,
            SettleReply::Done
        );
        assert_eq!(
            claim_with(&mut hand, kind, limits).await,
            [],
            "retention spares it while a job waits"
        );
        store
            .delete(&[job_ref(kind, "two")])
            .await
            .expect("deleted");
        assert_eq!(ids(&claim_with(&mut hand, kind, limits).await), ["three"]);
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_crash_keeps_the_key_and_frees_the_place<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[ordered("a", "one", "7"), ordered("a", "two", "7")]).await;
    enqueue_all(store, &[limited("b", "one", "7"), limited("b", "two", "7")]).await;
    let limits = FleetLimits {
        kind: at_once(1),
        key: at_once(1),
        dead_keeps_key: false,
    };
    let mut lost = ManualRunner::new(store, "lost");
    assert_eq!(ids(&claim_with(&mut lost, "a", limits).await), ["one"]);
    assert_eq!(ids(&claim_with(&mut lost, "b", limits).await), ["one"]);
    let mut hand = ManualRunner::new(store, "s");
    for kind in ["a", "b"] {
        assert_eq!(claim_with(&mut hand, kind, limits).await, []);
    }
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    for kind in ["a", "b"] {
        assert_eq!(
            ids(&claim_with(&mut hand, kind, limits).await),
            ["one"],
            "{kind}"
        );
        assert_eq!(claim_with(&mut hand, kind, limits).await, []);
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_job_that_comes_while_another_runs_waits<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let limits = FleetLimits {
        key: at_once(1),
        ..FleetLimits::default()
    };
    let mut hand = ManualRunner::new(store, "s");
    let of_a = [ordered("a", "one", "7"), ordered("a", "two", "7")];
    let of_b = [limited("b", "one", "7"), limited("b", "two", "7")];
    for (kind, [first, second]) in [("a", of_a), ("b", of_b)] {
        enqueue_one(store, &first).await;
        let one = claim_with(&mut hand, kind, limits).await.remove(0);
        enqueue_one(store, &second).await;
        assert_eq!(claim_with(&mut hand, kind, limits).await, [], "{kind}");
        hand.complete(&one).await;
        assert_eq!(
            ids(&claim_with(&mut hand, kind, limits).await),
            ["two"],
            "{kind}"
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn limits_of_a_key_hold_for_each_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..12)
        .map(|n| limited("a", &format!("{n}"), ["x", "y", "z"][n % 3]))
        .collect();
    enqueue_all(store, &jobs).await;
    let limits = FleetLimits {
        key: at_once(2),
        ..FleetLimits::default()
    };
    let mut hands = [ManualRunner::new(store, "s"), ManualRunner::new(store, "t")];
    let mut running = Vec::new();
    for hand in &mut hands {
        for _ in 0..4 {
            running.extend(claim_with(hand, "a", limits).await);
        }
    }
    let mut by_key: BTreeMap<&str, u32> = BTreeMap::new();
    running.iter().for_each(|job| {
        *by_key
            .entry(job.job.key().expect("a key").as_str())
            .or_default() += 1
    });
    assert_eq!(by_key, BTreeMap::from([("x", 2), ("y", 2), ("z", 2)]));
    assert_eq!(
        hands[0].settle(&running[0], retry(60_000)).await,
        SettleReply::Done
    );
    let next = claim_with(&mut hands[1], "a", limits).await;
    assert_eq!(next.len(), 1, "a job that waits for its retry has no place");
    assert_eq!(next[0].job.key(), running[0].job.key());
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn limits_of_a_kind_hold_over_all_queues<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let elsewhere = NewJob {
        queue: name("other"),
        ..job_with_id("a", "elsewhere")
    };
    enqueue_all(
        store,
        &[
            job_with_id("a", "one"),
            job_with_id("a", "two"),
            ordered("a", "three", "7"),
            elsewhere,
        ],
    )
    .await;
    let limits = FleetLimits {
        kind: at_once(2),
        ..FleetLimits::default()
    };
    let other = LaneClaimRequest {
        fleet: Some(limits),
        ..LaneClaimRequest::new(
            hourhand_store::Lane {
                queue: name("other"),
                kind: name("a"),
            },
            5,
        )
    };
    let mut hand = ManualRunner::new(store, "s");
    let running = claim_with(&mut hand, "a", limits).await;
    assert_eq!(running.len(), 2);
    let request = ClaimRequest {
        lanes: vec![other],
        ..hand.request(&[], 10)
    };
    let claimed = hand.send(request.clone()).await;
    assert_eq!(claimed.jobs, []);
    assert!(
        claimed.heads[0]
            .due_ms
            .is_some_and(|at| at * 1_000 > claimed.now_us),
        "it is worth no look at once"
    );
    let mut wakes = store.wakes();
    while wakes.recv().await != Some(hourhand_store::WakeSignal::Missed) {}
    hand.complete(&running[0]).await;
    let lane = request.lanes[0].lane.clone();
    loop {
        match wakes.recv().await.expect("a signal") {
            hourhand_store::WakeSignal::Due { lane: free, .. } if free == lane => break,
            _ => {}
        }
    }
    let request = ClaimRequest {
        first_token: hand.request(&[], 1).first_token,
        ..request
    };
    assert_eq!(ids(&hand.send(request).await.jobs), ["elsewhere"]);
    assert_eq!(claim_with(&mut hand, "a", limits).await, []);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_rate_spreads_starts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..40)
        .map(|_| job("a"))
        .chain((0..6).map(|_| job("b").with_key(ConcurrencyKey::Limit("7"))))
        .collect();
    enqueue_all(store, &jobs).await;
    let rate = |interval_us, burst| ThroughputLimits {
        concurrency: None,
        rate: Some(StartRateLimit { interval_us, burst }),
    };
    let of_kind = FleetLimits {
        kind: rate(20_000, 3),
        ..FleetLimits::default()
    };
    let of_key = FleetLimits {
        key: rate(50_000, 1),
        ..FleetLimits::default()
    };
    let mut hand = ManualRunner::new(store, "s");
    for (kind, limits, most, interval_us, burst) in
        [("a", of_kind, 20, 20_000, 3), ("b", of_key, 5, 50_000, 1)]
    {
        let mut starts = Vec::new();
        while starts.len() < most {
            let lanes = vec![LaneClaimRequest {
                fleet: Some(limits),
                ..LaneClaimRequest::new(lane(kind), 5)
            }];
            let request = ClaimRequest {
                lanes,
                ..hand.request(&[], 10)
            };
            let claimed = hand.send(request).await;
            starts.extend(claimed.jobs.iter().map(|_| claimed.now_us));
            if claimed.jobs.is_empty() {
                let at_us = claimed.next_due_ms.expect("more wait") * 1_000;
                assert!(
                    at_us > claimed.now_us && at_us <= claimed.now_us + interval_us + 1_000,
                    "{kind}"
                );
            }
        }
        let at_once = starts.iter().filter(|start| **start == starts[0]).count() as u64;
        assert_eq!(at_once, burst, "{kind}: after a rest");
        for (n, start) in starts.iter().enumerate() {
            let within = starts[n..]
                .iter()
                .filter(|other| **other - start < 200_000)
                .count() as u64;
            assert!(
                within <= 200_000 / interval_us + burst,
                "{kind}: {within} starts in 200 ms"
            );
        }
    }
}

pub async fn removing_the_first_job_of_a_key_unblocks_the_next<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let soon = |text: &str| NewJob {
        due: DueTime::In(SOON_MS),
        ..ordered("a", text, "7")
    };
    enqueue_all(store, &["1", "2", "3", "4", "5", "6"].map(soon)).await;
    store
        .cancel(&[job_ref("a", "1")], KEEP)
        .await
        .expect("cancelled");
    store.delete(&[job_ref("a", "2")]).await.expect("deleted");
    store
        .reschedule(&job_ref("a", "3"), DueTime::In(7_200_000))
        .await
        .expect("moved");
    let moved = NewJob {
        on_conflict: OnConflict::Reschedule,
        due: DueTime::In(3_600_000),
        ..ordered("a", "4", "7")
    };
    let replaced = NewJob {
        on_conflict: OnConflict::Replace,
        due: DueTime::In(SOON_MS / 2),
        ..ordered("a", "5", "8")
    };
    enqueue_all(store, &[moved, replaced]).await;
    let held = hand.prefetch(&["a"], 10).await;
    assert_eq!(ids(&held), ["5", "6"], "one of each key");
    store
        .change(&[job_ref("a", "3")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(hand.claim(&["a"], 10).await, []);
    hand.complete(&held[1]).await;
    let three = hand.claim(&["a"], 10).await;
    assert_eq!(ids(&three), ["3"]);
    store.purge_step(&name("a"), None).await.expect("purged");
    hand.complete(&three[0]).await;
    assert_eq!(hand.prefetch(&["a"], 10).await, []);
    enqueue_one(store, &ordered("a", "new", "7")).await;
    assert_eq!(ids(&hand.claim(&["a"], 10).await), ["new"]);
    let changed = store
        .change(&[job_ref("a", "3")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(changed, [hourhand_store::JobChangeOutcome::Done]);
    assert_eq!(
        hand.claim(&["a"], 10).await,
        [],
        "it waits behind the new one"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn many_jobs_behind_a_key_are_in_nobodys_way<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let crowd: Vec<NewJob> = (0..2_000)
        .map(|_| job("a").with_key(ConcurrencyKey::Ordering("crowd")))
        .collect();
    enqueue_all(store, &crowd).await;
    let mut hand = ManualRunner::new(store, "s");
    let first = hand.claim_one("a").await;
    for n in 0..20 {
        let id = enqueue_one(
            store,
            &job("a").with_key(ConcurrencyKey::Ordering(&n.to_string())),
        )
        .await;
        let claimed = hand.claim(&["a"], 10).await;
        assert_eq!(ids(&claimed), [id.as_str()]);
        hand.complete(&claimed[0]).await;
    }
    hand.complete(&first).await;
    assert_eq!(hand.claim(&["a"], 10).await.len(), 1);
    assert_eq!(state(store, &first.job.id).await, JobState::Completed);
}

pub async fn blocked_job_names_its_blocker<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(
        store,
        &[
            ordered("a", "one", "7"),
            ordered("a", "two", "7"),
            job_with_id("a", "plain"),
        ],
    )
    .await;
    enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(60_000),
            ..ordered("a", "later", "7")
        },
    )
    .await;
    let blocked_by = async |text: &str| {
        view(store, &id(text))
            .await
            .blocked
            .map(|blocked| blocked.by)
    };
    let counts = async || {
        let counts = store.counts().await.expect("counts").queues.remove(0);
        (
            counts.scheduled,
            counts.ready,
            counts.blocked,
            counts.running,
            counts.kinds.len(),
        )
    };
    assert_eq!(
        (blocked_by("one").await, blocked_by("two").await),
        (None, Some(Some(id("one"))))
    );
    assert_eq!(counts().await, (1, 2, 1, 0, 1));
    let mut hand = ManualRunner::new(store, "s");
    assert_eq!(hand.claim(&["a"], 10).await.len(), 2);
    assert_eq!(
        (blocked_by("two").await, blocked_by("later").await),
        (Some(Some(id("one"))), None)
    );
    assert_eq!(counts().await, (1, 0, 1, 2, 1));
    for (words, expected) in [
        (vec!["blocked"], vec!["two"]),
        (vec!["ready"], vec![]),
        (vec!["scheduled", "BLOCKED"], vec!["two", "later"]),
    ] {
        let query = JobListQuery {
            limit: 10,
            ..JobListQuery::default()
        }
        .in_states(words)
        .expect("states");
        let listed = list_all(store, &query).await;
        assert_eq!(
            listed
                .iter()
                .map(|view| view.job.id.as_str())
                .collect::<Vec<_>>(),
            expected
        );
    }
    assert!(JobListQuery::default().in_states(["locked"]).is_err());
}

pub async fn a_claimed_job_may_get_a_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(
        store,
        &[job_with_id("a", "one"), job("a"), job_with_id("a", "three")],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let mut claimed = hand.claim(&["a"], 10).await;
    store
        .cancel(&[job_ref("a", "three")], KEEP)
        .await
        .expect("asked");
    for job in &mut claimed {
        job.job = job.job.clone();
        job.job
            .meta
            .push(("hourhand.limit_key".to_owned(), "7".to_owned()));
    }
    let unkeyed: Vec<JobKeyAssignment> = claimed
        .iter()
        .map(|job| JobKeyAssignment {
            job: job.clone(),
            rate: None,
        })
        .collect();
    assert_eq!(
        store.give_keys(&unkeyed).await,
        Ok(2),
        "one is to be cancelled"
    );
    assert_eq!(
        hand.settle(&claimed[0], completed(b"")).await,
        SettleReply::Stale
    );
    let limits = FleetLimits {
        key: at_once(1),
        ..FleetLimits::default()
    };
    let again = claim_with(&mut hand, "a", limits).await;
    assert_eq!(ids(&again), ["one"]);
    assert_eq!(
        (again[0].attempt, again[0].job.key(), &again[0].job.payload),
        (1, Some(ConcurrencyKey::Limit("7")), &claimed[0].job.payload)
    );
    assert_eq!(claim_with(&mut hand, "a", limits).await, []);
    hand.complete(&again[0]).await;
    assert_eq!(
        claim_with(&mut hand, "a", limits).await[0].job.id,
        claimed[1].job.id
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn keys_against_the_rules_are_refused<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let both = {
        let mut both = ordered("a", "1", "7");
        both.meta
            .push(("hourhand.limit_key".to_owned(), "8".to_owned()));
        both
    };
    let long = job(&"k".repeat(127)).with_key(ConcurrencyKey::Limit("7"));
    for wrong in [
        ordered("a", "1", ""),
        ordered("a", "1", &"é".repeat(101)),
        ordered("a", "1", "a\nb"),
        both,
        long,
        job("a.-"),
    ] {
        let refused = store.enqueue(&[wrong]).await;
        assert!(
            matches!(refused, Err(hourhand_store::StoreError::Invalid(_))),
            "{refused:?}"
        );
    }
    assert_eq!(store.lanes().await, Ok(Vec::new()));
    enqueue_one(store, &ordered(&"k".repeat(126), "1", &"k".repeat(200))).await;
}

pub async fn a_lost_job_gets_its_key_back<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[ordered("a", "one", "7"), limited("b", "one", "7")]).await;
    let limits = FleetLimits {
        key: at_once(1),
        ..FleetLimits::default()
    };
    let mut hand = ManualRunner::new(store, "s");
    hand.heartbeat().await;
    let lanes = ["a", "b"].map(|kind| LaneClaimRequest {
        fleet: Some(limits),
        ..LaneClaimRequest::new(lane(kind), 5)
    });
    let request = ClaimRequest {
        lanes: lanes.to_vec(),
        ..hand.request(&[], 10)
    };
    let jobs = hand.send(request).await.jobs;
    assert_eq!(jobs.len(), 2);
    fixture.restore(&[]).await;
    enqueue_all(store, &[ordered("a", "two", "7"), limited("b", "two", "7")]).await;
    let jobs = restored(store, &jobs).await;
    hand.heartbeat().await;
    for kind in ["a", "b"] {
        assert_eq!(claim_with(&mut hand, kind, limits).await, [], "{kind}");
    }
    for job in &jobs {
        hand.complete(job).await;
    }
    for kind in ["a", "b"] {
        assert_eq!(
            ids(&claim_with(&mut hand, kind, limits).await),
            ["two"],
            "{kind}"
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn changed_key_limits_apply_to_the_next_claim<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let rate = |interval_us| FleetLimits {
        key: ThroughputLimits {
            concurrency: None,
            rate: Some(StartRateLimit {
                interval_us,
                burst: 1,
            }),
        },
        ..FleetLimits::default()
    };
    enqueue_all(store, &["1", "2", "3"].map(|text| limited("a", text, "7"))).await;
    enqueue_all(store, &["1", "2", "3"].map(|text| limited("b", text, "7"))).await;
    let mut hand = ManualRunner::new(store, "s");
    assert_eq!(
        claim_with(&mut hand, "a", rate(3_600_000_000)).await.len(),
        1
    );
    assert_eq!(
        claim_with(&mut hand, "a", rate(3_600_000_000)).await,
        [],
        "the next in an hour"
    );
    let many = FleetLimits {
        key: at_once(3),
        ..FleetLimits::default()
    };
    assert_eq!(claim_with(&mut hand, "b", many).await.len(), 1);
    assert_eq!(
        claim_with(&mut hand, "a", FleetLimits::default())
            .await
            .len(),
        1,
        "no rate any more"
    );
    let one = FleetLimits {
        key: at_once(1),
        ..FleetLimits::default()
    };
    assert_eq!(
        claim_with(&mut hand, "a", one).await,
        [],
        "two have a lease"
    );
    assert_eq!(
        claim_with(&mut hand, "b", many).await.len(),
        1,
        "each kind has its own limits"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn reserved_metadata_names_in_a_payload_have_no_effect<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let payload =
        br#"{"n":["hourhand.batch","a\"b"],"m":["hourhand.after_batch","x"],"o":"hourhand.ordering_key"}"#;
    let odd = |text: &str| NewJob {
        payload: payload.to_vec().into(),
        ..job_with_id("a", text)
    };
    enqueue_all(
        store,
        &[
            odd("plain"),
            odd("in-order").with_key(ConcurrencyKey::Ordering("7")),
            odd("part").in_batch("b"),
        ],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 5).await;
    assert_eq!(claimed.len(), 3);
    for job in &claimed {
        hand.complete(job).await;
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_replaced_retry_keeps_its_ordering_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[ordered("a", "one", "7"), ordered("a", "two", "7")]).await;
    let mut hand = ManualRunner::new(store, "s");
    let one = hand.claim_one("a").await;
    hand.settle(&one, retry(SOON_MS)).await;

    let replacement = NewJob {
        due: DueTime::In(SOON_MS),
        on_conflict: OnConflict::Replace,
        ..ordered("a", "one", "7")
    };
    enqueue_one(store, &replacement).await;
    assert_eq!(hand.claim(&["a"], 10).await, []);
}

pub async fn a_requeued_job_starts_when_no_other_job_has_a_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[ordered("a", "one", "7")]).await;
    let mut hand = ManualRunner::new(store, "s");
    let one = hand.claim_one("a").await;
    hand.complete(&one).await;

    store
        .change(&[job_ref("a", "one")], JobChange::Requeue, "")
        .await
        .expect("verdicts");

    assert_eq!(ids(&hand.claim(&["a"], 10).await), ["one"]);
}

pub async fn a_completion_frees_a_key_that_a_dead_letter_would_keep<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let limits = FleetLimits {
        dead_keeps_key: true,
        ..FleetLimits::default()
    };
    enqueue_all(store, &[ordered("a", "one", "7"), ordered("a", "two", "7")]).await;
    let mut hand = ManualRunner::new(store, "s");
    let one = claim_with(&mut hand, "a", limits).await.remove(0);

    hand.complete(&one).await;
    assert_eq!(ids(&claim_with(&mut hand, "a", limits).await), ["two"]);
}
