//! Claiming: order, fair shares, exactness, and never early.

use std::collections::HashSet;

use hourhand_core::job::{DueTime, JobState, NewJob, Priority};
use hourhand_core::names::JobId;
use hourhand_store::{
    BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, CLAIM_LANES_MAX, ClaimJobs, ClaimReply, ClaimRequest,
    CountJobs, Lane, LaneClaimRequest, SessionId, Store, StoreError,
};

use crate::fixture::*;

pub async fn jobs_of_one_millisecond_are_claimed_in_the_order_of_their_enqueue<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let at = enqueue_and_due(store).await + 300;
    let jobs = vec![
        NewJob {
            due: DueTime::At(at),
            ..job("a")
        };
        3_000
    ];
    let expected = enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut got = vec![hand.claim_when_due("a").await.job.id];
    loop {
        let some = hand.claim(&["a"], 157).await;
        if some.is_empty() {
            break;
        }
        got.extend(some.into_iter().map(|c| c.job.id));
    }
    assert_eq!(got, expected);
}

/// Enqueues a job of another kind for its due time, which is the store's clock.
async fn enqueue_and_due(store: &dyn Store) -> u64 {
    store.enqueue(&[job("clock")]).await.expect("taken")[0].due_ms
}

pub async fn a_claim_removes_exactly_what_it_returns<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let expected = enqueue_all(store, &vec![job("a"); 20]).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut got: Vec<JobId> = Vec::new();
    for ask in [1, 7, 0, 3, BATCH_MAX] {
        let before = got.len();
        let request = hand.request(&["a"], ask);
        let claimed = hand.send(request).await;
        assert!(claimed.jobs.len() <= ask);
        got.extend(claimed.jobs.into_iter().map(|c| c.job.id));
        let counts = store.counts().await.expect("counts");
        assert_eq!(counts.queues[0].ready as usize, 20 - got.len());
        assert_eq!(counts.queues[0].running as usize, got.len());
        assert_eq!(
            claimed.next_due_ms.is_some(),
            got.len() < 20,
            "after {before} and {ask} more"
        );
    }
    assert_eq!(got, expected);
}

/// Claims 20 times while jobs fall due every 10 ms, and returns the replies.
async fn claims_while_jobs_fall_due<B: Fixture>(fixture: &B) -> Vec<ClaimReply> {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..20)
        .map(|i| NewJob {
            due: DueTime::In(i * 10),
            ..job("a")
        })
        .collect();
    enqueue_all(store, &jobs).await;

    let mut hand = ManualRunner::new(store, "s");
    let mut replies = Vec::new();
    for _ in 0..20 {
        let request = hand.request(&["a"], BATCH_MAX);
        let claimed = hand.send(request).await;
        if let Some(due_ms) = claimed.next_due_ms {
            let wait_us = (due_ms * 1_000).saturating_sub(claimed.now_us);
            tokio::time::sleep(std::time::Duration::from_micros(wait_us / 2)).await;
        }
        replies.push(claimed);
    }
    replies
}

pub async fn nothing_is_claimed_before_its_due_time<B: Fixture>(fixture: B) {
    let mut previous_claim_us = 0;

    for claimed in claims_while_jobs_fall_due(&fixture).await {
        for job in &claimed.jobs {
            assert!(
                job.due_ms * 1_000 <= claimed.now_us,
                "{} at {}",
                job.due_ms,
                claimed.now_us
            );
        }
        if let Some(due_ms) = claimed.next_due_ms {
            assert!(
                due_ms * 1_000 > previous_claim_us,
                "a job that was due before the claim is left"
            );
        }
        previous_claim_us = claimed.now_us;
    }
}

pub async fn a_claim_leaves_nothing_that_is_due_by_its_own_clock<B: Fixture>(fixture: B) {
    for claimed in claims_while_jobs_fall_due(&fixture).await {
        if let Some(due_ms) = claimed.next_due_ms {
            assert!(
                due_ms * 1_000 > claimed.now_us,
                "{due_ms} is left at {}",
                claimed.now_us
            );
        }
    }
}

pub async fn prefetch_claims_only_jobs_due_within_the_look_ahead<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = [0, SOON_MS, SOON_MS + 1_000, 3_600_000]
        .map(|ms| NewJob {
            due: DueTime::In(ms),
            ..job("a")
        })
        .to_vec();
    let ids = enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    let request = ClaimRequest {
        ahead_max: 1,
        look_ahead_ms: LOOK_AHEAD_MS,
        ..hand.request(&["a"], 5)
    };
    let claimed = hand.send(request).await;
    let got: Vec<&JobId> = claimed.jobs.iter().map(|c| &c.job.id).collect();
    assert_eq!(
        got,
        [&ids[0], &ids[1]],
        "those that are due first, then one ahead"
    );
    assert_eq!(
        hand.prefetch(&["a"], 10).await.len(),
        1,
        "the last is out of reach"
    );
    assert_eq!(
        state(store, &ids[1]).await,
        JobState::Scheduled,
        "a held job has not started"
    );
    assert_eq!(state(store, &ids[0]).await, JobState::Running);
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        (counts.queues[0].running, counts.queues[0].scheduled),
        (1, 3)
    );
}

pub async fn priorities_are_strict_over_all_lanes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    use Priority::*;
    let mut jobs = Vec::new();
    for (kind, priority) in [
        ("a", Low),
        ("b", Normal),
        ("a", High),
        ("b", Low),
        ("a", Normal),
        ("b", High),
    ] {
        jobs.push(NewJob {
            priority,
            ..job(kind)
        });
    }
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut got = hand.claim(&["a", "b"], 4).await;
    got.extend(hand.claim(&["a", "b"], 4).await);
    let priorities: Vec<Priority> = got.iter().map(|c| c.job.priority).collect();
    assert_eq!(priorities, [High, High, Normal, Normal, Low, Low]);
}

pub async fn a_retry_keeps_its_priority<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            priority: Priority::High,
            ..job("a")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let high = hand.claim_one("a").await;
    enqueue_all(store, &vec![job("a"); 3]).await;
    hand.settle(&high, retry(0)).await;
    assert_eq!(hand.claim_one("a").await.job.id, high.job.id);
}

pub async fn lanes_give_their_quotas_and_fill_the_rest_in_equal_parts<B: Fixture>(fixture: B) {
    const KINDS: [&str; 4] = ["few", "a", "nothing", "b"];
    let store = fixture.store();
    for (kind, count) in [("few", 3), ("a", 200), ("b", 200)] {
        enqueue_all(store, &vec![job(kind); count]).await;
    }
    let urgent = NewJob {
        priority: Priority::High,
        ..job("b")
    };
    enqueue_all(store, &vec![urgent; 4]).await;

    let mut runner = ManualRunner::new(store, "s");
    for (quotas, due_max, expected) in [
        // Urgent jobs go first, whatever their quota.
        ([0, 10, 0, 0], 10, [0, 6, 0, 4]),
        ([1, 2, 0, 7], 10, [1, 2, 0, 7]),
        ([0, 0, 0, 1], 1, [0, 0, 0, 1]),
        ([20, 2, 20, 8], 50, [2, 21, 0, 27]),
        ([0, 0, 9, 0], 9, [0, 5, 0, 4]),
        ([0, 8, 0, 8], 10, [0, 8, 0, 2]),
    ] {
        let mut request = runner.request(&KINDS, due_max);
        for (claim, quota) in request.lanes.iter_mut().zip(quotas) {
            claim.quota = quota;
        }

        let jobs = runner.send(request).await.jobs;
        let count_of = |kind| jobs.iter().filter(|job| job.lane == lane(kind)).count();
        assert_eq!(KINDS.map(count_of), expected, "{quotas:?}");
    }
}

pub async fn large_payloads_of_one_lane_leave_room_for_the_next_lane<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let large = NewJob {
        payload: vec![b'x'; BATCH_PAYLOAD_BYTES_MAX * 2 / 3].into(),
        ..job("large")
    };
    for new in [&large, &large, &job("small")] {
        enqueue_one(store, new).await;
    }

    let jobs = ManualRunner::new(store, "s")
        .claim(&["large", "small"], 10)
        .await;
    let kinds = Vec::from_iter(jobs.iter().map(|claimed| claimed.job.kind.as_str()));
    assert_eq!(kinds, ["large", "small"]);
}

pub async fn jobs_below_the_lowest_priority_of_a_claim_stay<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");

    for kinds in [&["a"][..], &["b", "c"]] {
        let jobs = Priority::ALL.map(|priority| NewJob {
            priority,
            ..job(kinds[0])
        });
        enqueue_all(store, &jobs).await;

        let request = ClaimRequest {
            lowest_priority: Priority::Normal,
            ..runner.request(kinds, 10)
        };
        let reply = runner.send(request).await;
        let priorities = Vec::from_iter(reply.jobs.iter().map(|claimed| claimed.job.priority));
        assert_eq!(priorities, [Priority::High, Priority::Normal]);
        assert!(reply.heads[0].due_ms.is_some());
    }
}

pub async fn a_claim_tells_which_lanes_have_jobs_of_other_priorities<B: Fixture>(fixture: B) {
    let store = fixture.store();
    for (kind, priority) in [
        ("high", Priority::High),
        ("normal", Priority::Normal),
        ("low", Priority::Low),
    ] {
        let later = NewJob {
            priority,
            due: DueTime::In(3_600_000),
            ..job(kind)
        };
        enqueue_all(store, &[job(kind), job(kind), later]).await;
    }

    let mut runner = ManualRunner::new(store, "s");
    // A claim from one lane may take another path.
    for kinds in [
        &["high", "normal", "low"][..],
        &["high"],
        &["normal"],
        &["low"],
    ] {
        let request = runner.request(kinds, 1);
        let heads = runner.send(request).await.heads;
        for (kind, head) in kinds.iter().zip(heads) {
            assert!(head.due_ms.is_some());
            assert_eq!(
                head.may_have_other_priorities,
                *kind != "normal",
                "{kind} of {kinds:?}"
            );
        }
    }
}

/// The same request with new tokens.
fn next_of(hand: &mut ManualRunner<'_>, request: &ClaimRequest) -> ClaimRequest {
    ClaimRequest {
        lanes: request.lanes.clone(),
        ..hand.request(&[], request.due_max)
    }
}

pub async fn of_a_bounded_kind_no_more_are_claimed_and_no_more_are_waited_for<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let urgent = NewJob {
        priority: Priority::High,
        ..job("bounded")
    };
    let side = NewJob {
        queue: name("side"),
        ..job("bounded")
    };
    let later = NewJob {
        due: DueTime::In(SOON_MS),
        ..job("bounded")
    };
    enqueue_all(
        store,
        &[
            vec![urgent; 2],
            vec![side; 5],
            vec![later; 3],
            vec![job("free"); 20],
        ]
        .concat(),
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let mut request = hand.request(&["bounded", "free"], 10);
    request.lanes.insert(
        0,
        LaneClaimRequest::new(
            Lane {
                queue: name("side"),
                kind: name("bounded"),
            },
            5,
        ),
    );
    let bounded = |request: &ClaimRequest, max| {
        let mut request = request.clone();
        let of_kind = request
            .lanes
            .iter_mut()
            .filter(|of| of.lane.kind.as_str() == "bounded");
        of_kind.for_each(|of| of.kind_max = Some(max));
        request
    };
    let count = |jobs: &[hourhand_store::ClaimedJob]| {
        jobs.iter()
            .filter(|c| c.job.kind.as_str() == "bounded")
            .count()
    };

    // The limit applies over all lanes and priorities, and the others get the rest.
    let claimed = hand.send(bounded(&request, 3)).await;
    assert_eq!((claimed.jobs.len(), count(&claimed.jobs)), (10, 3));
    assert!(
        claimed
            .next_due_ms
            .is_some_and(|due_ms| due_ms * 1_000 <= claimed.now_us),
        "of the other kind"
    );
    // A kind without room is skipped.
    let closed = ClaimRequest {
        due_max: 20,
        ..bounded(&next_of(&mut hand, &request), 0)
    };
    let claimed = hand.send(closed).await;
    assert_eq!(
        (
            claimed.jobs.len(),
            count(&claimed.jobs),
            claimed.next_due_ms
        ),
        (13, 0, None)
    );
    // Prefetched jobs count too.
    let ahead = ClaimRequest {
        ahead_max: 5,
        look_ahead_ms: LOOK_AHEAD_MS,
        ..bounded(&next_of(&mut hand, &request), 5)
    };
    let claimed = hand.send(ahead).await;
    assert_eq!(
        (claimed.jobs.len(), claimed.next_due_ms),
        (5, None),
        "four that are due, one ahead"
    );
    // With more room, the answer has the due time of what is left.
    let again = bounded(&next_of(&mut hand, &request), 5);
    let claimed = hand.send(again).await;
    assert_eq!(claimed.jobs.len(), 0);
    assert!(
        claimed
            .next_due_ms
            .is_some_and(|due_ms| due_ms * 1_000 > claimed.now_us)
    );
}

pub async fn no_job_has_more_attempts_than_the_cap<B: Fixture>(fixture: B) {
    let store = fixture.store();
    for max_attempts in [Some(2), Some(900), None] {
        enqueue_one(
            store,
            &NewJob {
                max_attempts,
                ..job("a")
            },
        )
        .await;
    }
    let mut hand = ManualRunner::new(store, "s");
    let mut request = hand.request(&["a"], 10);
    (request.lanes[0].max_attempts, request.lanes[0].attempts_cap) = (9, Some(3));
    let claimed = hand.send(request).await.jobs;
    assert_eq!(
        claimed.iter().map(|c| c.max_attempts).collect::<Vec<_>>(),
        [2, 3, 3]
    );
    assert_eq!(
        view(store, &claimed[1].job.id).await.max_attempts,
        3,
        "the lease holds the effective value"
    );
}

pub async fn claim_ignores_unrequested_lanes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let other = enqueue_one(store, &job("other")).await;
    enqueue_one(
        store,
        &NewJob {
            queue: name("side"),
            ..job("a")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a"], 10);
    let claimed = hand.send(request).await;
    assert_eq!((claimed.jobs.len(), claimed.next_due_ms), (0, None));
    assert_eq!(
        state(store, &other).await,
        JobState::Ready,
        "a job without a handler is nobody's failure"
    );
}

pub async fn two_sessions_never_get_the_same_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let expected: HashSet<JobId> = enqueue_all(store, &vec![job("a"); 300])
        .await
        .into_iter()
        .collect();
    let drain = |session: String| async move {
        let mut hand = ManualRunner::new(store, &session);
        let mut got = Vec::new();
        loop {
            let some = hand.claim(&["a"], 11).await;
            if some.is_empty() {
                return got;
            }
            got.extend(some.into_iter().map(|c| c.job.id));
        }
    };
    let (a, b, c) = tokio::join!(
        drain("s1".to_owned()),
        drain("s2".to_owned()),
        drain("s3".to_owned())
    );
    let all: Vec<JobId> = [a, b, c].concat();
    assert_eq!(all.len(), 300);
    assert_eq!(all.into_iter().collect::<HashSet<_>>(), expected);
}

pub async fn the_jobs_own_attempts_count_before_the_handlers<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(2),
            ..job("a")
        },
    )
    .await;
    let without = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut request = hand.request(&["a"], 10);
    request.lanes[0].max_attempts = 9;
    let claimed = hand.send(request).await.jobs;
    assert_eq!(
        claimed.iter().map(|c| c.max_attempts).collect::<Vec<_>>(),
        [2, 9]
    );
    assert_eq!(
        view(store, &without).await.max_attempts,
        9,
        "the lease holds the effective value"
    );
}

pub async fn tokens_count_up_from_the_first<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &vec![job("a"); 3]).await;
    let mut hand = ManualRunner::new(store, "s");
    let request = ClaimRequest {
        first_token: 1_000_000_007,
        ..hand.request(&["a"], 5)
    };
    let tokens: Vec<u64> = hand
        .send(request)
        .await
        .jobs
        .iter()
        .map(|c| c.lease.token)
        .collect();
    assert_eq!(tokens, [1_000_000_007, 1_000_000_008, 1_000_000_009]);
}

pub async fn a_claim_against_the_rules_is_refused<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let many = LaneClaimRequest::new(lane("a"), 1);
    let bad = [
        ClaimRequest {
            due_max: BATCH_MAX + 1,
            ..hand.request(&["a"], 1)
        },
        ClaimRequest {
            ahead_max: BATCH_MAX + 1,
            ..hand.request(&["a"], 1)
        },
        ClaimRequest {
            lanes: vec![many; CLAIM_LANES_MAX + 1],
            ..hand.request(&[], 1)
        },
        ClaimRequest {
            session: SessionId("two words".into()),
            ..hand.request(&["a"], 1)
        },
    ];
    for request in bad {
        assert!(
            matches!(store.claim(&request).await, Err(StoreError::Invalid(_))),
            "{request:?}"
        );
    }
    let nothing = ClaimRequest {
        lanes: vec![],
        ..hand.request(&[], 1)
    };
    assert_eq!(
        store.claim(&nothing).await.expect("an empty claim").jobs,
        vec![]
    );
}

pub async fn sixty_four_lanes_fit_one_claim<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let kinds: Vec<String> = (0..CLAIM_LANES_MAX).map(|i| format!("k{i}")).collect();
    let jobs: Vec<NewJob> = kinds.iter().flat_map(|kind| vec![job(kind); 3]).collect();
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    let lanes = kinds
        .iter()
        .map(|kind| {
            LaneClaimRequest::new(
                Lane {
                    queue: name(kind),
                    kind: name(kind),
                },
                5,
            )
        })
        .collect();
    let request = ClaimRequest {
        lanes,
        ..hand.request(&[], 100)
    };
    let claimed = hand.send(request).await.jobs;
    assert_eq!(claimed.len(), 100);
    let first: HashSet<&str> = claimed[..64].iter().map(|c| c.job.kind.as_str()).collect();
    assert_eq!(first.len(), 64, "each lane has its turn before any has two");
}

pub async fn claim_reports_jobs_that_did_not_fit<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let waiting = [
        ("a", Priority::High),
        ("b", Priority::High),
        ("c", Priority::Normal),
        ("d", Priority::Normal),
        ("e", Priority::Low),
    ];
    let jobs = waiting.map(|(kind, priority)| NewJob {
        priority,
        ..job(kind)
    });
    enqueue_all(store, &jobs).await;

    let kinds = waiting.map(|(kind, _)| kind);
    let mut left = HashSet::from(kinds);
    let mut hand = ManualRunner::new(store, "s");
    while !left.is_empty() {
        let request = hand.request(&kinds, 1);
        let reply = hand.send(request).await;
        assert_eq!(reply.jobs.len(), 1);
        assert!(left.remove(reply.jobs[0].job.kind.as_str()));

        // A lane without jobs may count as due too, while one of several shards has not been asked.
        for (index, kind) in kinds.iter().enumerate() {
            let due_ms = reply.heads[index].due_ms;
            let is_due = due_ms.is_some_and(|ms| ms * 1_000 <= reply.now_us);
            assert!(is_due || !left.contains(kind), "{kind}: {due_ms:?}");
        }
    }
}

pub async fn claim_takes_the_earliest_due_job_first<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs = [30_000, 10_000, 20_000].map(|ms| NewJob {
        due: DueTime::At(ms),
        ..job("a")
    });
    enqueue_all(store, &jobs).await;

    let mut hand = ManualRunner::new(store, "s");
    for due_ms in [10_000, 20_000, 30_000] {
        assert_eq!(hand.claim_one("a").await.due_ms, due_ms);
    }
}
