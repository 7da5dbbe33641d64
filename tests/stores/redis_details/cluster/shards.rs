//! What only a namespace with shards has: the map, ids over several shards, the outbox, and shards that lose data.
//!
//! Of three shards, queue `a` is in shard 2, `b` in 1 and `c` in 0.

use hourhand_core::job::{DueTime, JobState, NewJob, OnConflict, Priority};
use hourhand_redis::{ClusterStore, LuaScriptMutation, RedisOptions, RedisStore};
use hourhand_store::{
    ChangeJobs, ClaimJobs, ClaimRequest, CountJobs, EnqueueDisposition, EnqueueJobs, ExportJobs,
    FleetLimits, HandlerStateStore, IdRetention, JobChangeOutcome, JobLogStore, JobRestoreOutcome,
    LogWrite, ManageQueues, RepairStore, RestoreJobs, SettleJobs, SettleReply, Settlement, Store,
    StoreError, WakeSignalSource,
};

use redis::Commands;

use conformance::fixture::*;
use conformance::fixtures::cluster::{ClusterFixture, connect};
use conformance::work::commit::{children, committing};
use conformance::work::keys::{at_once, claim_with, ids, ordered};

pub(super) type Three = ClusterFixture<3>;

/// The waiting jobs of each shard, and the entries of all outboxes.
pub(super) async fn waiting(store: &ClusterStore) -> (Vec<u64>, u64) {
    let shards = store.sharding().await.expect("shards").items;
    (
        shards.iter().map(|shard| shard.waiting).collect(),
        shards.iter().map(|shard| shard.outbox).sum(),
    )
}

/// A program that dies at this place of a script.
fn dying(fixture: &Three, file: &str, at: &str) -> ClusterStore {
    edited(fixture, file, at, &format!("error('died') {at}"))
}

fn edited(fixture: &Three, file: &str, find: &str, replace: &str) -> ClusterStore {
    let edit = LuaScriptMutation {
        file: file.to_owned(),
        find: find.to_owned(),
        replace: replace.to_owned(),
    };
    connect(
        &fixture.cluster,
        NAMESPACE,
        RedisOptions {
            script_edits: vec![edit],
            ..RedisOptions::default()
        },
    )
}

pub(super) async fn assert_sound(fixture: &Three) {
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(fixture.store().doctor(false).await, Ok(Vec::new()));
}

#[tokio::test]
async fn shards_without_jobs_get_no_calls_but_know_which_queues_are_paused() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, "other", RedisOptions::default());
    store.pause(&name("a")).await.expect("paused");
    store.set_shards(16).await.expect("each tag is in its slot");
    store.set_shards(3).await.expect("set");
    let node = &fixture.shards[2];
    let _: () = redis::cmd("CONFIG")
        .arg("RESETSTAT")
        .query(&mut node.client())
        .expect("reset");
    enqueue_one(&store, &job_with_id("b", "x")).await;
    let mut hand = ManualRunner::new(&store, "s");
    hand.heartbeat().await;
    let claimed = hand.claim_one("b").await;
    hand.complete(&claimed).await;
    store.counts().await.expect("counts");
    let calls: String = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut node.client())
        .expect("statistics");
    assert!(
        !calls.contains("cmdstat_eval") && !calls.contains("cmdstat_h"),
        "{calls}"
    );

    enqueue_one(&store, &job("a")).await;
    assert_eq!(
        (waiting(&store).await, hand.claim(&["a"], 1).await),
        ((vec![0, 0, 1], 0), vec![])
    );
    store.resume(&name("a")).await.expect("resumed");
    hand.claim_one("a").await;

    let url = fixture.cluster.lock().url();
    let alone = RedisStore::connect(&url, &name("other"), RedisOptions::default()).expect("a URL");
    let refusal = alone
        .enqueue(&[job("a")])
        .await
        .expect_err("it would see only shard 0");
    assert!(
        refusal.text().contains("holds a namespace with shards"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_with_other_maps_or_keys_make_one_job_of_an_id() {
    let fixture = Three::start().await;
    let store = fixture.store();
    let stale = connect(&fixture.cluster, NAMESPACE, RedisOptions::default());
    for n in 0..300 {
        let text = format!("order-{n}");
        let (plain, keyed) = ([job_with_id("a", &text)], [ordered("a", &text, "key")]);
        let changed = async {
            store.set_buckets(&name("a"), n % 3 + 1).await.expect("set");
            store
                .enqueue(if n % 2 == 0 { &plain } else { &keyed })
                .await
        };
        let late = async {
            // It begins at each step of the other one.
            for _ in 0..n % 11 {
                stale.identity().await.expect("an answer");
            }
            stale.enqueue(&plain).await
        };
        let answers =
            <[_; 2]>::from(tokio::join!(changed, late)).map(|it| it.expect("taken")[0].disposition);
        assert!(
            answers.contains(&EnqueueDisposition::Created)
                && answers.contains(&EnqueueDisposition::Kept),
            "{n}: {answers:?}"
        );
    }
    let (jobs, _) = waiting(store).await;
    assert!(
        jobs.iter().sum::<u64>() == 300 && !jobs.contains(&0),
        "{jobs:?}"
    );
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn children_arrive_once_and_in_order_wherever_their_relay_dies() {
    let fixture = Three::start().await;
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let texts: Vec<String> = (0..600).map(|n| format!("child-{n}")).collect();
    let effects = children(
        &texts
            .iter()
            .map(|text| job_with_id("b", text))
            .collect::<Vec<_>>(),
    );
    enqueue_one(store, &job_with_id("a", "parent")).await;
    let completion = [committing(&hand.claim_one("a").await, effects)];

    let before_arrival = dying(&fixture, "arrive", "local OUTBOX");
    assert_eq!(
        before_arrival.settle(&completion).await,
        Ok(vec![SettleReply::Done])
    );
    assert_eq!(waiting(store).await, (vec![0, 0, 0], 600));
    let found = before_arrival.doctor(false).await.expect("findings");
    assert!(
        found[0].message.starts_with("jobs wait in its outbox"),
        "{found:?}"
    );

    let after_arrival = dying(&fixture, "read_outbox", "redis.call('ZREM', OUTBOX");
    assert_eq!(
        after_arrival.settle(&completion).await,
        Ok(vec![SettleReply::Done])
    );
    assert_eq!(waiting(store).await, (vec![0, 600, 0], 600));
    // Its id is free again, and would go to another shard: neither keeps it from arriving twice.
    assert_eq!(
        after_arrival.delete(&[job_ref("b", "child-0")]).await,
        Ok(vec![JobChangeOutcome::Done])
    );
    store.set_shards(1).await.expect("set");

    hand.heartbeat().await;
    let is_relayed = async { while waiting(store).await.1 > 0 {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), is_relayed)
        .await
        .expect("a heartbeat relays it");
    let claimed = [
        hand.claim(&["b"], 250).await,
        hand.claim(&["b"], 250).await,
        hand.claim(&["b"], 250).await,
    ];
    assert_eq!(ids(&claimed.concat()), texts[1..]);
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn a_finished_child_keeps_its_id_when_its_relay_is_repeated() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    let leaves_entries = edited(
        &fixture,
        "read_outbox",
        "'ZREM', OUTBOX",
        "'ZMSCORE', OUTBOX",
    );
    let child = "child";
    enqueue_one(store, &job("a")).await;
    let completion = [committing(
        &hand.claim_one("a").await,
        children(&[job_with_id("b", child)]),
    )];
    assert_eq!(
        leaves_entries.settle(&completion).await,
        Ok(vec![SettleReply::Done])
    );
    // Runners free the generated ids of children at their end.
    let id_memory = IdRetention {
        age_ms: 0,
        ..IdRetention::default()
    };
    let mut other = ManualRunner::new(&leaves_entries, "other");
    let claimed = other.claim_one("b").await;
    other
        .settle_all(&[Settlement {
            id_memory,
            ..settlement(&claimed, completed(b""))
        }])
        .await;
    store.set_shards(1).await.expect("set");
    assert_eq!(waiting(store).await, (vec![0, 0, 0], 1));

    assert!(hand.claim(&["b"], 1).await.is_empty());
    assert_eq!(waiting(store).await, (vec![0, 0, 0], 0));
    assert_eq!(state(store, &id(child)).await, JobState::Completed);

    // A new child in another shard does take the id.
    enqueue_one(store, &job("a")).await;
    let parent = hand.claim_one("a").await;
    hand.settle_all(&[committing(&parent, children(&[job_with_id("b", child)]))])
        .await;
    assert_eq!(waiting(store).await, (vec![1, 0, 0], 0));
    assert_eq!(state(store, &id(child)).await, JobState::Ready);
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn a_job_of_a_kind_with_limits_moves_to_shard_0_with_all_that_it_has() {
    let fixture = Three::start().await;
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let first = enqueue_one(
        store,
        &NewJob {
            priority: Priority::Low,
            payload: b"\0\x1f\xff"[..].into(),
            ..job("a")
        },
    )
    .await;
    let claimed = hand.claim_one("a").await;
    let log = LogWrite {
        lease: claimed.lease.clone(),
        attempt: 1,
        text: "tried".to_owned(),
        progress: None,
    };
    store.write_logs(&[log]).await.expect("written");
    hand.settle(&claimed, retry(0)).await;
    let before = view(store, &first).await;
    store.set_buckets(&name("a"), 3).await.expect("set");
    let jobs: Vec<NewJob> = (0..30)
        .map(|n| job_with_id("a", &format!("j{n}")))
        .collect();
    enqueue_all(store, &jobs).await;

    let limits = FleetLimits {
        kind: at_once(2),
        ..FleetLimits::default()
    };
    let dies = dying(&fixture, "arrive", "local OUTBOX");
    assert_eq!(
        claim_with(&mut ManualRunner::new(&dies, "t"), "a", limits)
            .await
            .len(),
        2
    );
    assert!(waiting(store).await.1 > 1, "the others are on their way");
    let again = store.enqueue(&jobs).await.expect("taken");
    assert!(
        again
            .iter()
            .all(|answer| answer.disposition == EnqueueDisposition::Kept),
        "{again:?}"
    );

    assert_eq!(claim_with(&mut hand, "a", limits).await, []);
    assert_eq!(waiting(store).await, (vec![29, 0, 0], 0));
    assert_eq!(view(store, &first).await, before);
    assert_eq!(
        store
            .logs(&job_ref("a", first.as_str()))
            .await
            .expect("logs")[0]
            .text,
        "tried"
    );
    assert_eq!(
        store.counts().await.expect("counts").queues[0].enqueued_total,
        31
    );
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn a_shard_that_loses_its_data_gets_back_the_map_the_pauses_and_the_jobs_in_flight() {
    let fixture = Three::start().await;
    let store = fixture.store();
    store.identity().await.expect("a name");
    enqueue_all(
        store,
        &[
            job_with_id("a", "x"),
            job_with_id("b", "y"),
            job_with_id("b", "z"),
        ],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let beat = hand.heartbeat().await.beat;
    let jobs = [hand.claim_one("a").await, hand.claim_one("b").await];
    hand.complete(&jobs[1]).await;
    store.delete(&[job_ref("b", "y")]).await.expect("deleted");

    store.pause(&name("a")).await.expect("paused");
    fixture.shards[2].restore(&[]).await;
    hand.heartbeat_after(beat).await;
    let request = ClaimRequest {
        beat,
        ..hand.request(&["b"], 1)
    };
    assert_eq!(
        hand.send(request).await.jobs,
        [],
        "nothing is claimed before the runner knows"
    );
    let pulse = hand.heartbeat_after(beat).await;
    assert_eq!(
        pulse.beat_before,
        Some(0),
        "it is reported until the runner knows"
    );
    let offered = store.offer(&jobs).await.expect("answers");
    assert!(
        matches!(
            offered[..],
            [
                JobRestoreOutcome::Restored { .. },
                JobRestoreOutcome::Kept { .. }
            ]
        ),
        "{offered:?}"
    );
    assert_eq!(state(store, &id("x")).await, JobState::Running);
    let request = ClaimRequest {
        beat: pulse.beat,
        ..hand.request(&["b"], 2)
    };
    assert_eq!(ids(&hand.send(request).await.jobs), ["z"]);

    fixture.shards[0].restore(&[]).await;
    let fresh = connect(&fixture.cluster, NAMESPACE, RedisOptions::default());
    assert_eq!(
        fresh.doctor(false).await.expect("findings")[0].check,
        "shards"
    );
    for shard in &fixture.shards {
        assert_eq!(
            shard.client().smembers(shard.key("paused")),
            Ok(["a".to_owned()])
        );
    }
    assert_eq!(state(&fresh, &id("x")).await, JobState::Running);
}

#[tokio::test]
async fn invalid_input_reaches_no_shard_and_a_shard_that_refuses_makes_the_call_unsure() {
    let fixture = Three::start().await;
    let store = fixture.store();
    let refusal = store
        .enqueue(&[
            job("a"),
            NewJob {
                due: DueTime::At(1 << 52),
                ..job("b")
            },
        ])
        .await;
    assert!(
        matches!(&refusal, Err(StoreError::Invalid(text)) if text.starts_with("job 1: ")),
        "{refusal:?}"
    );
    assert_eq!(waiting(store).await, (vec![0, 0, 0], 0));

    let (jobs, shard) = (
        [job_with_id("a", "x"), job_with_id("b", "y")],
        &fixture.shards[1],
    );
    shard.write_foreign_data().await;
    assert!(
        !store
            .enqueue(&jobs[1..])
            .await
            .expect_err("refused")
            .is_unsure()
    );
    assert!(
        store
            .enqueue(&jobs)
            .await
            .expect_err("half of it")
            .is_unsure()
    );
    let _: () = shard.client().del(shard.key("totals")).expect("removed");
    enqueue_all(store, &jobs).await;
    assert_eq!(waiting(store).await, (vec![0, 1, 1], 0));
}

#[tokio::test]
async fn a_full_node_refuses_whole_calls_and_only_those_with_jobs_for_it() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, "other", RedisOptions::default());
    enqueue_one(&store, &job_with_id("a", "paid")).await;
    store
        .cancel(&[job_ref("a", "paid")], KEEP)
        .await
        .expect("cancelled");
    fixture.open("other").await;
    let _: () = redis::cmd("CONFIG")
        .arg(&["SET", "maxmemory", "1"])
        .query(&mut fixture.shards[0].client())
        .expect("set");

    assert!(
        enqueue_one(&store, &job("a")).await.as_str().ends_with('2'),
        "it learns of shard 2"
    );
    let replaces = NewJob {
        on_conflict: OnConflict::Replace,
        ..job_with_id("a", "paid")
    };
    let refusal = store.enqueue(&[job("b"), replaces]).await;
    assert!(matches!(refusal, Err(StoreError::Full(_))), "{refusal:?}");
    assert_eq!(waiting(&store).await, (vec![0, 0, 1], 0));
    assert_eq!(state(&store, &id("paid")).await, JobState::Cancelled);
}

#[tokio::test]
async fn a_shard_that_refuses_or_lacks_replicas_holds_up_no_other_jobs_of_an_outbox() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    enqueue_all(store, &vec![job("c"); 3]).await;
    let mut completions = Vec::new();
    for parent in hand.claim(&["c"], 3).await {
        let child = |n: usize| job_with_id(["a", "b"][n % 2], &format!("{}.{n}", parent.job.id));
        completions.push(committing(
            &parent,
            children(&(0..300).map(child).collect::<Vec<_>>()),
        ));
    }
    // Shard 1 refuses, and shard 2 has no replica.
    let (mut node, index) = (
        fixture.shards[1].client(),
        fixture.shards[1].key("due:b:b:n"),
    );
    let _: () = node.set(&index, "foreign").expect("set");
    let careful = connect(
        &fixture.cluster,
        NAMESPACE,
        RedisOptions {
            wait_replicas: Some(1),
            ..RedisOptions::default()
        },
    );
    careful.settle(&completions).await.expect("settled");
    assert_eq!(waiting(store).await, (vec![0, 0, 450], 900));
    store
        .lanes()
        .await
        .expect("it relays without waiting for replicas");
    assert_eq!(waiting(store).await, (vec![0, 0, 450], 450));
    let _: () = node.del(&index).expect("removed");
    assert_sound(&fixture).await;
    assert_eq!(waiting(store).await, (vec![0, 450, 450], 0));
}

#[tokio::test]
async fn a_runner_takes_backlogs_of_different_shards_by_priority() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    let _wakes = store.wakes();
    for (queue, priority) in ["b", "c", "a"].into_iter().zip(Priority::ALL) {
        enqueue_all(
            store,
            &vec![
                NewJob {
                    priority,
                    ..job(queue)
                };
                10
            ],
        )
        .await;
    }
    let (mut beat, mut taken) = (0, Vec::new());
    for n in 0..30 {
        if n % 3 == 0 {
            beat = hand.heartbeat_after(beat).await.beat;
        }
        let request = ClaimRequest {
            beat,
            ..hand.request(&["a", "b", "c"], 1)
        };
        taken.push(hand.send(request).await.jobs[0].job.priority);
    }
    assert!(taken.is_sorted(), "{taken:?}");
}

#[tokio::test]
async fn generated_ids_of_moved_jobs_are_forgotten_before_chosen_ones() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    store.expect_state(&name("a"));
    let made = enqueue_all(store, &[job("a"), job_with_id("a", "paid")])
        .await
        .remove(0);
    for claimed in hand.claim(&["a"], 2).await {
        hand.complete(&claimed).await;
        store
            .delete(&[job_ref("a", claimed.job.id.as_str())])
            .await
            .expect("deleted");
    }
    let home = &fixture.shards[0];
    assert_eq!(
        home.client().zrange(home.key("made"), 0, -1),
        Ok([format!("a/{made}")])
    );
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn a_child_whose_id_is_reserved_in_its_own_shard_arrives_in_shard_0() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    enqueue_all(store, &[job("a"), job("b"), ordered("b", "x", "key")]).await;
    store.purge_step(&name("b"), None).await.expect("purged");
    let parent = hand.claim_one("a").await;
    hand.settle_all(&[committing(&parent, children(&[job_with_id("b", "x")]))])
        .await;
    assert_eq!(waiting(store).await, (vec![1, 0, 0], 0));
}

#[tokio::test]
async fn the_repeat_of_an_event_waits_behind_it_in_shard_0() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, NAMESPACE, RedisOptions::default());
    let event_and_repeat = |run: &str| {
        ["first", "second"].map(|payload| {
            let job = NewJob {
                payload: payload.into(),
                ..NewJob::new(name("a"))
            };
            job.into_event(&id(run), "paid").expect("an event")
        })
    };

    store
        .enqueue(&event_and_repeat("direct"))
        .await
        .expect("answers");

    let mut hand = ManualRunner::new(&store, "s");
    enqueue_one(&store, &job("b")).await;
    let sender = hand.claim_one("b").await;
    hand.settle_all(&[committing(&sender, children(&event_and_repeat("relayed")))])
        .await;

    assert_eq!(waiting(&store).await, (vec![4, 0, 0], 0));
    for holder in ["direct@paid", "relayed@paid"] {
        let repeat = view(&store, &id(holder)).await.job;
        assert_eq!(repeat.payload, "second");
        assert_eq!(repeat.follows().count(), 1);
    }
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn the_first_job_gives_the_store_the_id_by_which_a_copy_recognises_its_backup() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, "other", RedisOptions::default());

    enqueue_one(&store, &job("a")).await;

    let source = store.export_source().await.expect("a source");
    assert_eq!(source.name, Some(store.identity().await.expect("an id")));
}
