//! Retention and the memory of ids (rule 14).

use hourhand_core::job::{JobState, NewJob};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, CountJobs, EnqueueDisposition, EnqueueJobs, FindJobs, IdRetention, JobChange,
    JobChangeOutcome, JobListQuery, JobRef, PruneJobs, PruneProgress, RepairStore, Retention,
    RetentionInForce, SettleJobs, Settlement, Store,
};

use crate::fixture::*;

pub async fn prune_all(store: &dyn Store) -> PruneProgress {
    let mut total = PruneProgress::default();
    for _ in 0..1_000 {
        let pruned = store
            .prune(&RetentionInForce::default())
            .await
            .expect("prune answers");
        total.jobs += pruned.jobs;
        total.ids += pruned.ids;
        total.again_ms = pruned.again_ms;
        if !pruned.more {
            return total;
        }
    }
    panic!("prune never ends");
}

/// Runs `jobs` to their ends, in batches.
async fn finish_all(store: &dyn Store, jobs: &[NewJob], outcome: Outcome, retention: Retention) {
    let mut hand = ManualRunner::new(store, "finisher");
    for batch in jobs.chunks(100) {
        enqueue_all(store, batch).await;
        let kind = batch[0].kind.to_string();
        let claimed = hand.claim(&[&kind], 100).await;
        let settlements: Vec<Settlement> = claimed
            .iter()
            .map(|c| Settlement {
                retention,
                ..settlement(c, outcome.clone())
            })
            .collect();
        hand.settle_all(&settlements).await;
    }
}

async fn listed(store: &dyn Store, state: JobState) -> Vec<String> {
    let query = JobListQuery {
        states: vec![state],
        limit: 1_000,
        ..JobListQuery::default()
    };
    list_all(store, &query)
        .await
        .iter()
        .map(|view| view.job.id.to_string())
        .collect()
}

pub async fn an_age_of_zero_keeps_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let nothing = Retention {
        age_ms: Some(0),
        count: None,
        bytes: None,
    };
    finish_all(
        store,
        &[job_with_id("a", "x"), job("a")],
        completed(b"r"),
        nothing,
    )
    .await;
    assert_eq!(store.find(None, &id("x")).await, Ok(vec![]));
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        (counts.queues[0].completed, counts.queues[0].completed_total),
        (0, 2)
    );
    let again = store
        .enqueue(&[job_with_id("a", "x")])
        .await
        .expect("taken")
        .remove(0);
    assert_eq!(
        (again.disposition, again.state),
        (EnqueueDisposition::Kept, JobState::Completed),
        "its id is remembered"
    );
}

pub async fn a_count_keeps_the_newest<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..50).map(|i| job_with_id("a", &format!("{i}"))).collect();
    let three = Retention {
        count: Some(3),
        ..KEEP
    };
    finish_all(store, &jobs, completed(b""), three).await;
    finish_all(store, &[job_with_id("a", "50")], completed(b""), three).await;
    for _ in 0..20 {
        finish_all(store, &[job("b")], completed(b""), three).await;
    }
    let query = JobListQuery {
        queue: Some(name("a")),
        limit: 10,
        ..JobListQuery::default()
    };
    let kept: Vec<String> = list_all(store, &query)
        .await
        .iter()
        .map(|v| v.job.id.to_string())
        .collect();
    assert_eq!(kept, ["50", "49", "48"], "newest first");
    assert_eq!(
        store
            .counts()
            .await
            .expect("counts")
            .queues
            .iter()
            .map(|q| q.completed)
            .sum::<u64>(),
        6
    );
    let zero = Retention {
        count: Some(0),
        ..KEEP
    };
    finish_all(store, &[job_with_id("c", "z")], completed(b""), zero).await;
    assert_eq!(store.find(None, &id("z")).await, Ok(vec![]));
}

pub async fn a_limit_in_bytes_keeps_the_newest<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..20)
        .map(|i| NewJob {
            payload: vec![b'x'; 10_000].into(),
            ..job_with_id("a", &format!("{i}"))
        })
        .collect();
    for job in &jobs {
        finish_all(
            store,
            std::slice::from_ref(job),
            completed(b""),
            Retention {
                bytes: Some(45_000),
                ..KEEP
            },
        )
        .await;
    }
    assert_eq!(
        listed(store, JobState::Completed).await,
        ["19", "18", "17", "16"]
    );
    for id in ["16", "19"] {
        assert_eq!(
            store.delete(&[job_ref("a", id)]).await,
            Ok(vec![JobChangeOutcome::Done])
        );
    }
    finish_all(store, &jobs[..0], completed(b""), KEEP).await;
    let small = Retention {
        bytes: Some(45_000),
        ..KEEP
    };
    for i in 20..22 {
        let job = NewJob {
            payload: vec![b'x'; 10_000].into(),
            ..job_with_id("a", &format!("{i}"))
        };
        finish_all(store, &[job], completed(b""), small).await;
    }
    assert_eq!(
        listed(store, JobState::Completed).await,
        ["21", "20", "18", "17"],
        "what was deleted does not count"
    );
}

pub async fn prune_removes_only_expired_records<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let short = Retention {
        age_ms: Some(1),
        ..KEEP
    };
    finish_all(store, &[job_with_id("a", "long")], completed(b""), KEEP).await;
    finish_all(store, &vec![job("a"); 60], completed(b""), short).await;
    finish_all(store, &vec![job("b"); 60], dead(), short).await;
    finish_all(
        store,
        &[job_with_id("a", "late")],
        Outcome::Cancelled,
        Retention {
            age_ms: Some(60_000),
            ..KEEP
        },
    )
    .await;
    enqueue_one(store, &job_with_id("a", "waits")).await;
    let mut gone = 0;
    // Different ages within one queue may take several sweeps. Each is bounded.
    for _ in 0..100 {
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        gone += prune_all(store).await.jobs;
        if gone == 120 {
            break;
        }
    }
    assert_eq!(gone, 120);
    assert_eq!(prune_all(store).await.jobs, 0);
    for (text, expected) in [
        ("long", JobState::Completed),
        ("late", JobState::Cancelled),
        ("waits", JobState::Ready),
    ] {
        assert_eq!(state(store, &id(text)).await, expected, "{text}");
    }
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        counts
            .queues
            .iter()
            .map(|q| q.completed + q.dead + q.cancelled)
            .sum::<u64>(),
        2
    );
}

pub async fn prune_returns_the_time_of_the_next_expiry<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let aged = |age_ms| Retention {
        age_ms: Some(age_ms),
        ..KEEP
    };
    assert_eq!(prune_all(store).await.again_ms, None, "there is nothing");
    finish_all(store, &[job("a"), job("b")], completed(b""), KEEP).await;
    enqueue_one(store, &job("a")).await;
    assert_eq!(
        prune_all(store).await.again_ms,
        None,
        "nothing that is kept has an end"
    );
    let within = |again_ms: Option<u64>, hi: u64| {
        assert!(
            again_ms.is_some_and(|ms| ms <= hi && ms + 60_000 > hi),
            "in {again_ms:?} ms, of {hi}"
        );
    };
    // Remembered ids expire too.
    finish_all(store, &[job_with_id("c", "x")], completed(b""), aged(0)).await;
    within(
        prune_all(store).await.again_ms,
        IdRetention::default().age_ms,
    );
    // After one that never expires.
    finish_all(store, &[job("a")], completed(b""), aged(4_000_000)).await;
    within(prune_all(store).await.again_ms, 4_000_000);
    finish_all(store, &[job("b")], dead(), aged(2_000_000)).await;
    within(prune_all(store).await.again_ms, 2_000_000);
    finish_all(store, &vec![job("a"); 3], completed(b""), aged(1)).await;
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    assert_eq!(prune_all(store).await.jobs, 3);
    within(prune_all(store).await.again_ms, 2_000_000);
    assert_eq!(
        fixture
            .open("beside")
            .await
            .prune(&RetentionInForce::default())
            .await
            .map(|pruned| pruned.again_ms),
        Ok(None)
    );
    // More different ages than one call looks through, so it must continue.
    finish_all(store, &vec![job("a"); 300], completed(b""), KEEP).await;
    finish_all(store, &[job("a")], completed(b""), aged(1_000_000)).await;
    let again_ms = prune_all(store).await.again_ms;
    assert!(
        again_ms.is_some_and(|ms| ms <= 1_000_000),
        "in {again_ms:?} ms"
    );
}

pub async fn prune_leaves_other_namespaces_alone<B: Fixture>(fixture: B) {
    let (store, other) = (fixture.store(), fixture.open("beside").await);
    // Long enough that a busy machine settles the jobs before they expire.
    let retention = Retention {
        age_ms: Some(300),
        ..KEEP
    };
    // The other namespace's job expires first.
    for store in [&other as &dyn Store, store] {
        finish_all(store, &[job_with_id("a", "x")], completed(b""), retention).await;
    }
    let pruned = loop {
        match prune_all(store).await.jobs {
            0 => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            jobs => break jobs,
        }
    };
    assert_eq!(pruned, 1);
    assert_eq!(state(&other, &id("x")).await, JobState::Completed);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    let mut pruned = 0;
    while pruned == 0 {
        pruned = prune_all(&other).await.jobs;
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert_eq!(pruned, 1);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn prune_never_touches_a_job_that_came_back<B: Fixture>(fixture: B) {
    let store = fixture.store();
    finish_all(
        store,
        &[job_with_id("a", "x")],
        dead(),
        Retention {
            age_ms: Some(1),
            ..KEEP
        },
    )
    .await;
    assert_eq!(
        store
            .change(&[job_ref("a", "x")], JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    tokio::time::sleep(std::time::Duration::from_millis(3)).await;
    assert_eq!(prune_all(store).await.jobs, 0);
    assert_eq!(state(store, &id("x")).await, JobState::Ready);
}

pub async fn ids_with_zero_retention_evict_no_remembered_ids<B: Fixture>(fixture: B) {
    const CHILDREN: usize = 60;
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    // Room for a few ids. One record of each queue is kept, so that some ids are remembered at once and others when a
    // record is removed.
    let memory = IdRetention {
        bytes: 1_000,
        ..IdRetention::default()
    };
    for (text, age_ms) in [("u1", Some(0)), ("u2", None)] {
        enqueue_one(store, &job_with_id("a", text)).await;
        let claimed = hand.claim_one("a").await;
        let retention = Retention {
            age_ms,
            count: Some(1),
            ..KEEP
        };
        let ended = settlement(&claimed, completed(b""));
        assert_eq!(
            hand.settle_all(&[Settlement {
                retention,
                id_memory: memory,
                ..ended
            }])
            .await,
            [hourhand_store::SettleReply::Done]
        );
    }
    let children: Vec<NewJob> = (0..CHILDREN)
        .map(|n| job_with_id("child", &format!("42-abcdefghijkl-{n}")))
        .collect();
    enqueue_all(store, &children).await;
    let claimed = hand.claim(&["child"], CHILDREN).await;
    assert_eq!(claimed.len(), CHILDREN);
    for some in claimed.chunks(7) {
        let ended = some.iter().map(|claimed| Settlement {
            retention: Retention {
                count: Some(1),
                ..KEEP
            },
            id_memory: IdRetention {
                age_ms: 0,
                ..memory
            },
            ..settlement(claimed, completed(b""))
        });
        hand.settle_all(&ended.collect::<Vec<_>>()).await;
    }
    prune_all(store).await;
    for text in ["u1", "u2"] {
        let kept = store
            .enqueue(&[job_with_id("a", text)])
            .await
            .expect("answered")
            .remove(0);
        assert_eq!(
            (kept.disposition, kept.state),
            (EnqueueDisposition::Kept, JobState::Completed),
            "{text}"
        );
    }
    assert_eq!(
        count_by_state(store, "child")
            .await
            .get(&JobState::Completed),
        Some(&1)
    );
    let fresh = store
        .enqueue(&children[..1])
        .await
        .expect("answered")
        .remove(0);
    assert_eq!(
        fresh.disposition,
        EnqueueDisposition::Created,
        "nothing of them is remembered"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_finished_id_is_remembered_after_its_record<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let finish = async |hand: &mut ManualRunner<'_>, memory: IdRetention, outcome: Outcome| {
        let claimed = hand.claim_one("a").await;
        let short = Retention {
            age_ms: Some(0),
            ..KEEP
        };
        hand.settle_all(&[Settlement {
            retention: short,
            id_memory: memory,
            ..settlement(&claimed, outcome)
        }])
        .await;
    };
    let enqueued = store
        .enqueue(&[job_with_id("a", "x")])
        .await
        .expect("taken")
        .remove(0);
    finish(&mut hand, IdRetention::default(), dead()).await;
    let again = store
        .enqueue(&[job_with_id("a", "x")])
        .await
        .expect("answered")
        .remove(0);
    assert_eq!(
        (again.disposition, again.state, again.due_ms),
        (
            EnqueueDisposition::Conflict,
            JobState::Dead,
            enqueued.due_ms
        )
    );
    assert_eq!(
        store
            .change(&[job_ref("a", "x")], JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::NotFound]),
        "its record is gone"
    );

    enqueue_one(store, &job_with_id("a", "y")).await;
    finish(
        &mut hand,
        IdRetention {
            age_ms: 0,
            ..IdRetention::default()
        },
        completed(b""),
    )
    .await;
    let fresh = store
        .enqueue(&[job_with_id("a", "y")])
        .await
        .expect("taken")
        .remove(0);
    assert_eq!(
        fresh.disposition,
        EnqueueDisposition::Created,
        "a memory of 0 remembers nothing beyond the record"
    );
    finish(
        &mut hand,
        IdRetention {
            age_ms: 1,
            ..IdRetention::default()
        },
        completed(b""),
    )
    .await;
    tokio::time::sleep(std::time::Duration::from_millis(3)).await;
    let fresh = store
        .enqueue(&[job_with_id("a", "y")])
        .await
        .expect("taken")
        .remove(0);
    assert_eq!(
        fresh.disposition,
        EnqueueDisposition::Created,
        "its time is over, pruned or not"
    );
    prune_all(store).await;
    assert_eq!(
        state(store, &id("y")).await,
        JobState::Ready,
        "prune leaves the new job's id alone"
    );
    for (text, disposition, state) in [
        ("y", EnqueueDisposition::Kept, JobState::Ready),
        ("x", EnqueueDisposition::Conflict, JobState::Dead),
    ] {
        let kept = store
            .enqueue(&[job_with_id("a", text)])
            .await
            .expect("answered")
            .remove(0);
        assert_eq!(
            (kept.disposition, kept.state),
            (disposition, state),
            "{text}"
        );
    }
}

pub async fn the_memory_of_ids_is_bounded_in_bytes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let short = Retention {
        age_ms: Some(0),
        ..KEEP
    };
    for batch in 0..10 {
        let jobs: Vec<NewJob> = (0..100)
            .map(|i| job_with_id("a", &format!("job-number-{batch}-{i}")))
            .collect();
        enqueue_all(store, &jobs).await;
        let claimed = hand.claim(&["a"], 100).await;
        let id_memory = IdRetention {
            age_ms: 60_000,
            bytes: 20_000,
        };
        let settlements: Vec<Settlement> = claimed
            .iter()
            .map(|c| Settlement {
                retention: short,
                id_memory,
                ..settlement(c, completed(b""))
            })
            .collect();
        hand.settle_all(&settlements).await;
    }
    let mut remembered = 0;
    for batch in (0..10).rev() {
        for i in (0..100).rev() {
            let again = job_with_id("a", &format!("job-number-{batch}-{i}"));
            let known = store
                .enqueue(&[again])
                .await
                .expect("answered")
                .remove(0)
                .disposition
                == EnqueueDisposition::Kept;
            remembered += u32::from(known);
        }
    }
    assert!(
        (20..=200).contains(&remembered),
        "{remembered} ids of 20 bytes and more in 20,000 bytes"
    );
    let newest = store
        .enqueue(&[job_with_id("b", "z")])
        .await
        .expect("taken")
        .remove(0);
    assert_eq!(newest.disposition, EnqueueDisposition::Created);
}

pub async fn dead_letters_without_a_cap_all_stay<B: Fixture>(fixture: B) {
    let store = fixture.store();
    finish_all(store, &vec![job("a"); 10_050], dead(), Retention::DEAD).await;
    prune_all(store).await;
    assert_eq!(store.counts().await.expect("counts").queues[0].dead, 10_050);
    finish_all(
        store,
        &vec![job("a"); 100],
        dead(),
        Retention {
            count: Some(10_000),
            ..KEEP
        },
    )
    .await;
    for _ in 0..5 {
        finish_all(
            store,
            &[job("a")],
            dead(),
            Retention {
                count: Some(10_000),
                ..KEEP
            },
        )
        .await;
    }
    assert_eq!(store.counts().await.expect("counts").queues[0].dead, 10_000);
}

pub async fn a_deleted_job_leaves_nothing_to_count<B: Fixture>(fixture: B) {
    let store = fixture.store();
    finish_all(
        store,
        &[job_with_id("a", "x"), job_with_id("a", "y")],
        dead(),
        KEEP,
    )
    .await;
    enqueue_one(store, &job_with_id("a", "z")).await;
    let refs: Vec<JobRef> = ["x", "z", "nothing"]
        .map(|text| job_ref("a", text))
        .to_vec();
    let verdicts = store.delete(&refs).await;
    assert_eq!(
        verdicts,
        Ok(vec![
            JobChangeOutcome::Done,
            JobChangeOutcome::Done,
            JobChangeOutcome::NotFound
        ])
    );
    let counts = store.counts().await.expect("counts");
    assert_eq!((counts.queues[0].dead, counts.queues[0].ready), (1, 0));
    let fresh = store
        .enqueue(&[job_with_id("a", "z")])
        .await
        .expect("taken")
        .remove(0);
    assert_eq!(
        fresh.disposition,
        EnqueueDisposition::Created,
        "the id of a job that never finished is free"
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

/// Jobs can keep their ids for different times. The stores may write these in several steps.
pub async fn a_call_with_different_memories_of_ids_keeps_the_limit_of_the_kind<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    store.enqueue(&vec![job("a"); 60]).await.expect("taken");
    let jobs = ManualRunner::new(store, "s").claim(&["a"], 60).await;
    let settled: Vec<_> = (0..)
        .zip(&jobs)
        .map(|(n, claimed)| {
            let mut settlement = settlement(claimed, completed(b""));
            settlement.retention.count = Some(20);
            settlement.id_memory.age_ms += n;
            settlement
        })
        .collect();
    store.settle(&settled).await.expect("settled");
    assert_eq!(listed(store, JobState::Completed).await.len(), 20);
}
