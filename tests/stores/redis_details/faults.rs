//! The Redis store when Redis or the network fails.
//!
//! Each test has its own server, with a proxy in front of it for faults of the network.

#![allow(clippy::print_stdout, reason = "figures of a test")]

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::{MarkChanges, NewJob, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Outcome;
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_store::{
    ClaimJobs, ClaimRequest, ClaimedJob, CountJobs, EnqueueDisposition, EnqueueJobs, ExamineStore,
    HandlerStateStore, IdRetention, Lane, LaneClaimRequest, ManageQueues, PruneJobs, RepairStore,
    Retention, RetentionInForce, RunnerSessionStore, SessionId, SettleJobs, SettleReply,
    Settlement, Store, StoreError, WakeSignal, WakeSignalSource,
};

use crate::record::{PAYLOAD, damage_record};
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;

pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

pub(crate) fn connect(url: &str) -> RedisStore {
    connect_with(url, RedisOptions::default())
}

pub(crate) fn connect_with(url: &str, options: RedisOptions) -> RedisStore {
    RedisStore::connect(url, &name("faults"), options).expect("a URL")
}

pub(crate) fn job(kind: &str) -> NewJob {
    NewJob::new(name(kind))
}

fn job_with_id(kind: &str, id: &str) -> NewJob {
    NewJob {
        id: Some(id.parse().expect("an id")),
        ..job(kind)
    }
}

pub(crate) fn claim_of(
    kind: &str,
    session: &str,
    first_token: u64,
    due_max: usize,
) -> ClaimRequest {
    ClaimRequest {
        session: SessionId(session.into()),
        lanes: vec![LaneClaimRequest::new(
            Lane {
                queue: name(kind),
                kind: name(kind),
            },
            5,
        )],
        lowest_priority: Priority::Low,
        due_max,
        ahead_max: 0,
        look_ahead_ms: 0,
        suspect: true,
        first_token,
        beat: 0,
    }
}

pub(crate) fn completed(job: &ClaimedJob) -> Settlement {
    Settlement {
        marks: MarkChanges::default(),
        lease: job.lease.clone(),
        lane: Lane {
            queue: job.job.queue.clone(),
            kind: job.job.kind.clone(),
        },
        outcome: Outcome::Completed { result: None },
        run: None,
        retention: Retention {
            age_ms: None,
            count: None,
            bytes: None,
        },
        id_memory: IdRetention::default(),
        effects: None,
        receipt: job.receipt.clone(),
        cpu: None,
    }
}

/// Repeats a call until it succeeds. A permanent error fails the test.
async fn until_ok<T, F: AsyncFnMut() -> Result<T, StoreError>>(mut call: F) -> T {
    let until = monotonic() + PATIENCE;
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) if error.is_passing() && monotonic() < until => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("no success in time: {error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_cache_that_is_flushed_all_the_time_fails_no_call() {
    let server = RedisServer::start();
    let store = connect(&server.url());
    let stop = Arc::new(AtomicBool::new(false));
    let flusher = {
        let (stop, mut client) = (stop.clone(), server.client());
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let _: () = redis::cmd("SCRIPT")
                    .arg("FLUSH")
                    .query(&mut client)
                    .expect("flushed");
                std::thread::sleep(Duration::from_millis(20));
            }
        })
    };
    let (mut expected, mut got) = (HashSet::new(), HashSet::new());
    for round in 0..300 {
        let enqueued = store
            .enqueue(&vec![job("a"); 3])
            .await
            .expect("every enqueue is taken");
        expected.extend(enqueued.into_iter().map(|e| e.id));
        let claimed = store
            .claim(&claim_of("a", "s", round * 10, 10))
            .await
            .expect("every claim is answered");
        let settlements: Vec<Settlement> = claimed.jobs.iter().map(completed).collect();
        let settled = store
            .settle(&settlements)
            .await
            .expect("every settle is answered");
        assert!(settled.iter().all(|s| *s == SettleReply::Done));
        got.extend(claimed.jobs.into_iter().map(|c| c.job.id));
    }
    stop.store(true, Ordering::Relaxed);
    flusher.join().expect("the flusher ended");
    assert_eq!(got, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_are_killed_lose_nothing_and_double_nothing() {
    let server = RedisServer::start();
    let store = connect(&server.url());
    let mut client = server.client();
    let mut acknowledged: Vec<JobId> = Vec::new();
    for i in 0..200 {
        if i % 10 == 0 {
            let _: u32 = redis::cmd("CLIENT")
                .arg("KILL")
                .arg("TYPE")
                .arg("normal")
                .arg("SKIPME")
                .arg("yes")
                .query(&mut client)
                .expect("killed");
        }
        let enqueued = store
            .enqueue(&[job("a")])
            .await
            .expect("an enqueue is sent again by itself");
        acknowledged.push(enqueued[0].id.clone());
    }
    let mut claimed = Vec::new();
    while claimed.len() < acknowledged.len() {
        let token = claimed.len() as u64;
        claimed.extend(
            until_ok(async || store.claim(&claim_of("a", "s", token, 50)).await)
                .await
                .jobs,
        );
    }
    let ids: Vec<JobId> = claimed.iter().map(|c| c.job.id.clone()).collect();
    assert_eq!(ids, acknowledged, "what was acknowledged is there once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enqueue_whose_reply_was_lost_is_one_job() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.port()).await;
    let store = connect(&proxy.url());
    store
        .enqueue(&[job("warm")])
        .await
        .expect("the script is known now");
    proxy.lose_next_reply();
    let enqueued = store
        .enqueue(&[job("a"), job("a")])
        .await
        .expect("sent again by itself");
    assert!(proxy.lost() > 0, "a reply was lost");
    assert!(
        enqueued
            .iter()
            .all(|e| e.disposition == EnqueueDisposition::Created),
        "{enqueued:?}"
    );
    let claimed = store
        .claim(&claim_of("a", "s", 1, 10))
        .await
        .expect("claimed")
        .jobs;
    let ids: Vec<&JobId> = claimed.iter().map(|c| &c.job.id).collect();
    assert_eq!(
        ids,
        enqueued.iter().map(|e| &e.id).collect::<Vec<_>>(),
        "the answer is the first one's"
    );

    proxy.lose_next_reply();
    let with_id = NewJob {
        id: Some(JobId::new("x").expect("an id")),
        ..job("b")
    };
    let enqueued = store
        .enqueue(&[with_id])
        .await
        .expect("sent again by itself");
    assert_eq!(enqueued[0].disposition, EnqueueDisposition::Created);

    // Jobs of two lanes go to the other script.
    store
        .enqueue(&[job("warm"), job("b")])
        .await
        .expect("that script is known now");
    proxy.lose_next_reply();
    let enqueued = store
        .enqueue(&[job("c"), job("d")])
        .await
        .expect("sent again by itself");
    let claimed = store
        .claim(&claim_of("c", "s", 20, 10))
        .await
        .expect("claimed")
        .jobs;
    assert_eq!(
        claimed.iter().map(|c| &c.job.id).collect::<Vec<_>>(),
        [&enqueued[0].id]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_after_a_lost_reply_does_not_say_that_nothing_was_done() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.port()).await;
    let store = connect(&proxy.url());
    store
        .enqueue(&[job("warm")])
        .await
        .expect("the script is known now");
    let tell = |words: &'static [&'static str]| {
        let mut client = server.client();
        move || {
            redis::cmd(words[0])
                .arg(&words[1..])
                .exec(&mut client)
                .expect("done")
        }
    };
    let limits: [(_, &[_], &[_]); 2] = [
        (
            "full",
            &["CONFIG", "SET", "maxmemory", "1"],
            &["CONFIG", "SET", "maxmemory", "0"],
        ),
        (
            "read-only",
            &["REPLICAOF", "127.0.0.1", "1"],
            &["REPLICAOF", "NO", "ONE"],
        ),
    ];
    // The connection for single jobs opens in the background.
    let mut client = server.client();
    let mut opened = || {
        let list: String = redis::cmd("CLIENT")
            .arg("LIST")
            .query(&mut client)
            .expect("the connections");
        list.matches(" cmd=eval").count()
    };
    while opened() < 2 {
        store.enqueue(&[job("warm")]).await.expect("enqueued");
        store
            .enqueue(&[job("warm"), job("warm")])
            .await
            .expect("enqueued");
    }
    for (kind, refuse, allow) in limits {
        let mut allow = tell(allow);
        store
            .enqueue(&[job("warm")])
            .await
            .expect("the connection is open now");
        proxy.lose_next_reply_and(tell(refuse));
        let error = store
            .enqueue(&[job(kind)])
            .await
            .expect_err("its repeat is refused");
        assert!(
            matches!(error, StoreError::Unreachable(_)),
            "it was taken, as it turns out: {error:?}"
        );
        allow();
        let claimed = until_ok(async || store.claim(&claim_of(kind, "s", 1, 10)).await)
            .await
            .jobs;
        assert_eq!(claimed.len(), 1, "the first was done");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwritten_counter_is_named_in_the_error_and_nothing_is_written() {
    let server = RedisServer::start();
    let store = connect(&server.url());
    store.enqueue(&[job("a")]).await.expect("taken");
    let seq = "faults:{0}:seq";
    let kept: String = redis::cmd("GETSET")
        .arg(seq)
        .arg("foreign")
        .query(&mut server.client())
        .expect("a number");
    for error in [
        store.enqueue(&[job("a")]).await.expect_err("no number"),
        store
            .set_state(&name("b"), "k", b"v")
            .await
            .map(drop)
            .expect_err("no number"),
    ] {
        let StoreError::Refused { message: text, .. } = &error else {
            panic!("{error:?}")
        };
        assert!(text.contains("faults:{0}:seq is not ours"), "{text}");
    }
    let _: () = redis::cmd("SET")
        .arg(seq)
        .arg(kept)
        .query(&mut server.client())
        .expect("back");
    store.enqueue(&[job("a")]).await.expect("taken");
    assert_eq!(store.counts().await.expect("counts").queues[0].ready, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_job_lane_or_index_blocks_no_others() {
    let server = RedisServer::start();
    let store = connect(&server.url());
    let mut client = server.client();
    store
        .enqueue(&[job_with_id("a", "cut"), job_with_id("a", "good")])
        .await
        .expect("taken");
    let cut = JobId::new("cut").expect("an id");
    damage_record(&mut client, "faults:{0}:jobs", &cut, |fields| {
        fields.truncate(PAYLOAD)
    });
    let claimed = store
        .claim(&claim_of("a", "s", 1, 10))
        .await
        .expect("claimed");
    assert_eq!(
        claimed
            .jobs
            .iter()
            .map(|job| job.job.id.as_str())
            .collect::<Vec<_>>(),
        ["good"]
    );
    assert_eq!(claimed.damaged, 1);

    let _: () = redis::cmd("SADD")
        .arg("faults:{0}:lanes")
        .arg("junk")
        .arg("no name:a")
        .query(&mut client)
        .expect("added");
    assert_eq!(store.lanes().await.expect("lanes").len(), 1);

    let _: () = redis::cmd("SET")
        .arg("faults:{0}:done:b:c")
        .arg("x")
        .query(&mut client)
        .expect("set");
    let _: () = redis::cmd("SADD")
        .arg("faults:{0}:lanes")
        .arg("b:b")
        .query(&mut client)
        .expect("added");
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("the other lanes are pruned");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_settle_whose_reply_was_lost_is_done_once() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.port()).await;
    let store = connect(&proxy.url());
    for retention in [
        Retention {
            age_ms: None,
            count: None,
            bytes: None,
        },
        Retention {
            age_ms: Some(0),
            count: None,
            bytes: None,
        },
    ] {
        store.enqueue(&[job("a")]).await.expect("taken");
        let claimed = store
            .claim(&claim_of("a", "s", 1, 10))
            .await
            .expect("claimed")
            .jobs;
        // A stale one, so that the server knows the script, and the lost answer is that of the settle itself.
        let stale = Settlement {
            lease: hourhand_store::Lease {
                token: 99,
                ..claimed[0].lease.clone()
            },
            ..completed(&claimed[0])
        };
        assert_eq!(store.settle(&[stale]).await, Ok(vec![SettleReply::Stale]));
        proxy.lose_next_reply();
        let late = Settlement {
            lease: hourhand_store::Lease {
                token: 98,
                ..claimed[0].lease.clone()
            },
            ..completed(&claimed[0])
        };
        assert_eq!(
            store.settle(&[late]).await,
            Ok(vec![SettleReply::Stale]),
            "counted once, as the total shows"
        );
        let settlement = Settlement {
            retention,
            ..completed(&claimed[0])
        };
        proxy.lose_next_reply();
        let settled = store
            .settle(std::slice::from_ref(&settlement))
            .await
            .expect("sent again by itself");
        assert_eq!(settled, [SettleReply::Done], "{retention:?}");
    }
    assert!(proxy.lost() >= 4);
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        (
            counts.queues[0].completed_total,
            counts.queues[0].running,
            counts.stale_total
        ),
        (2, 0, 4)
    );
}

pub(crate) fn runner() -> hourhand_store::RunnerInfo {
    hourhand_store::RunnerInfo {
        name: "r".to_owned(),
        host: "h".to_owned(),
        pid: 1,
        version: "0".to_owned(),
        started_ms: 0,
        concurrency: 1,
        running: 0,
        held: 0,
        kinds: vec![],
        stopping: false,
        restartable_tokens: Vec::new(),
        queues: Vec::new(),
        broken: Vec::new(),
        reports: None,
        share: None,
        loading: false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_keeps_acknowledged_jobs() {
    let mut server = RedisServer::start_with_aof();
    let store = connect(&server.url());
    let mut wakes = store.wakes();
    assert_eq!(wakes.recv().await, Some(WakeSignal::Missed));
    let mut acknowledged = HashSet::new();
    for _ in 0..20 {
        acknowledged.extend(
            store
                .enqueue(&vec![job("a"); 50])
                .await
                .expect("taken")
                .into_iter()
                .map(|e| e.id),
        );
    }
    let claimed = store
        .claim(&claim_of("a", "s", 1, 10))
        .await
        .expect("claimed")
        .jobs;
    server.restart();
    let settlements: Vec<Settlement> = claimed.iter().map(completed).collect();
    let settled = until_ok(async || store.settle(&settlements).await).await;
    assert!(
        settled.iter().all(|s| *s == SettleReply::Done),
        "leases survive"
    );
    let again = tokio::time::timeout(PATIENCE, async {
        loop {
            if wakes.recv().await == Some(WakeSignal::Missed) {
                break;
            }
        }
    });
    again
        .await
        .expect("the listener came back and says that it missed something");
    let counts = until_ok(async || store.counts().await).await;
    assert_eq!(
        (counts.queues[0].ready, counts.queues[0].completed),
        (990, 10)
    );
    assert_eq!(counts.queues[0].enqueued_total as usize, acknowledged.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_opened_while_redis_is_down_connects_once_redis_starts() {
    let mut server = RedisServer::start();
    let url = server.url();
    server.kill();
    let store = connect(&url);
    let mut wakes = store.wakes();
    match store.enqueue(&[job("a")]).await {
        Err(StoreError::NotReady { message: text, .. }) => {
            assert!(text.contains("no server listens there"), "{text}")
        }
        other => panic!("expected no connection, got {other:?}"),
    }
    server.restart();
    until_ok(async || store.enqueue(&[job("a")]).await).await;
    assert_eq!(
        tokio::time::timeout(PATIENCE, wakes.recv()).await,
        Ok(Some(WakeSignal::Missed))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_at_its_memory_limit_takes_no_jobs_but_outcomes() {
    let server = RedisServer::start_with(&["--maxmemory-policy", "noeviction"]);
    let store = connect(&server.url());
    store.enqueue(&vec![job("a"); 100]).await.expect("taken");
    let claimed = store
        .claim(&claim_of("a", "s", 1, 50))
        .await
        .expect("claimed")
        .jobs;
    let mut client = server.client();
    let _: () = redis::cmd("CONFIG")
        .arg("SET")
        .arg("maxmemory")
        .arg("1mb")
        .query(&mut client)
        .expect("set");
    for _ in 0..3 {
        match store.enqueue(&[job("a")]).await {
            Err(StoreError::Full(text)) => assert!(text.contains("memory"), "{text}"),
            other => panic!("expected a full store, got {other:?}"),
        }
    }
    let settlements: Vec<Settlement> = claimed.iter().map(completed).collect();
    assert!(
        store
            .settle(&settlements)
            .await
            .expect("outcomes are taken")
            .iter()
            .all(|s| *s == SettleReply::Done)
    );
    assert_eq!(
        store
            .claim(&claim_of("a", "s", 100, 50))
            .await
            .expect("claims work")
            .jobs
            .len(),
        50
    );
    store
        .heartbeat(&SessionId("s".into()), &runner(), None, 0, &[])
        .await
        .expect("heartbeats work");
    store.pause(&name("a")).await.expect("pausing works");
    store
        .pause(&name("b"))
        .await
        .expect("pausing works before the first job");
    store.resume(&name("b")).await.expect("resuming works");
    assert!(store.counts().await.expect("counting works").queues[0].paused);
    let other =
        RedisStore::connect(&server.url(), &name("other"), RedisOptions::default()).expect("a URL");
    assert_eq!(
        other.identity().await.expect("a first contact works").len(),
        20
    );
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("cleaning up works");
    store
        .purge_step(&name("a"), None)
        .await
        .expect("cleaning up works");
    let _: () = redis::cmd("CONFIG")
        .arg("SET")
        .arg("maxmemory")
        .arg("0")
        .query(&mut client)
        .expect("set");
    store
        .enqueue(&[job("a")])
        .await
        .expect("there is room again");
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        (counts.queues[0].enqueued_total, counts.queues[0].completed),
        (101, 50)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_server_is_not_ready_and_then_is() {
    let server = RedisServer::start_with(&["--busy-reply-threshold", "100"]);
    let store = connect(&server.url());
    store.enqueue(&[job("a")]).await.expect("taken");
    let port = server.port();
    let blocker = std::thread::spawn(move || {
        let client = redis::Client::open(format!("redis://127.0.0.1:{port}")).expect("a URL");
        let mut connection = client.get_connection().expect("connected");
        let busy: redis::RedisResult<()> = redis::cmd("EVAL")
            .arg("while true do end")
            .arg(0)
            .query(&mut connection);
        assert!(busy.is_err(), "it was ended");
    });
    let busy = tokio::time::timeout(PATIENCE, async {
        loop {
            if let Err(error) = store.counts().await {
                return error;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let error = busy.await.expect("an error in time");
    assert!(
        matches!(&error, StoreError::NotReady { message: text, .. } if text.contains("BUSY")),
        "{error:?}"
    );
    let killed: redis::RedisResult<()> =
        redis::cmd("SCRIPT").arg("KILL").query(&mut server.client());
    killed.expect("the script is ended");
    blocker.join().expect("the blocker ended");
    let claimed = until_ok(async || store.claim(&claim_of("a", "s", 1, 5)).await)
        .await
        .jobs;
    assert_eq!(claimed.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loading_server_is_not_ready_and_then_is() {
    // A thousand keys of another program, each of which takes a millisecond to load.
    let mut server = RedisServer::start_with(&[
        "--key-load-delay",
        "1000",
        "--loading-process-events-interval-bytes",
        "1024",
    ]);
    let store = connect(&server.url());
    store.enqueue(&vec![job("a"); 200]).await.expect("taken");
    let mut client = server.client();
    let filler = "for i = 1, 1000 do redis.call('SET', 'filler' .. i, string.rep('x', 1000)) end";
    let _: () = redis::cmd("EVAL")
        .arg(filler)
        .arg(0)
        .query(&mut client)
        .expect("filled");
    let _: () = redis::cmd("SAVE").query(&mut client).expect("saved");
    drop(client);
    server.respawn();
    let (mut loading, until) = (0, monotonic() + 3 * PATIENCE);
    let claimed = loop {
        match store.claim(&claim_of("a", "s", 1, 5)).await {
            // No call came while it loaded.
            Ok(_) if loading == 0 => server.respawn(),
            Ok(claimed) => break claimed.jobs,
            Err(StoreError::NotReady { message: text, .. }) => {
                loading += usize::from(text.contains("LOADING"))
            }
            Err(error) if error.is_passing() => {}
            Err(error) => panic!("loading passes, but: {error}"),
        }
        assert!(
            monotonic() < until,
            "it is seen loading, and then is loaded"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    assert_eq!(claimed.len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn database_numbers_share_no_jobs() {
    let server = RedisServer::start();
    let base = format!("redis://127.0.0.1:{}", server.port());
    connect(&format!("{base}/3"))
        .enqueue(&[job("a")])
        .await
        .expect("taken");
    assert_eq!(
        connect(&base).counts().await.expect("counts").queues,
        vec![]
    );
    assert_eq!(
        connect(&format!("{base}/3"))
            .counts()
            .await
            .expect("counts")
            .queues
            .len(),
        1
    );
    let beyond = connect(&format!("{base}/99")).counts().await;
    assert!(
        matches!(beyond, Err(StoreError::Refused { .. })),
        "{beyond:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_with_less_patience_leaves_no_dead_connection_to_the_next() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.port()).await;
    // So long that only the caller gives up.
    let options = RedisOptions {
        call_timeout: 4 * PATIENCE,
        ..RedisOptions::default()
    };
    let store = connect_with(&proxy.url(), options);
    store.enqueue(&[job("a")]).await.expect("taken");
    proxy.freeze();
    let given_up = tokio::time::timeout(Duration::from_millis(100), store.counts()).await;
    assert!(given_up.is_err(), "nothing passes");
    proxy.thaw_for_new_connections();
    let counts = tokio::time::timeout(PATIENCE, store.counts())
        .await
        .expect("by a new connection");
    assert_eq!(counts.expect("an answer").queues[0].ready, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_open_connection_is_noticed() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.port()).await;
    let timeouts = Duration::from_millis(400);
    let options = RedisOptions {
        call_timeout: timeouts,
        connect_timeout: timeouts,
        ..RedisOptions::default()
    };
    let store = connect_with(&proxy.url(), options);
    until_ok(async || store.enqueue(&[job_with_id("a", "x")]).await).await;
    let mut wakes = store.wakes();
    assert_eq!(wakes.recv().await, Some(WakeSignal::Missed));
    proxy.freeze();
    let silent = tokio::time::timeout(PATIENCE, store.counts())
        .await
        .expect("the deadline ends the call");
    assert!(
        matches!(silent, Err(StoreError::Unreachable(_))),
        "{silent:?}"
    );
    // Open connections stay dead; only new ones get through.
    proxy.thaw_for_new_connections();
    let counts = until_ok(async || store.counts().await).await;
    assert_eq!(counts.queues[0].ready, 1);
    assert_eq!(
        tokio::time::timeout(PATIENCE, wakes.recv()).await,
        Ok(Some(WakeSignal::Missed)),
        "the listener asked and left"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_not_ready() {
    let primary = RedisServer::start();
    let port = primary.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    let store = connect(&replica.url());
    let refused = store.enqueue(&[job("a")]).await;
    assert!(
        matches!(&refused, Err(StoreError::NotReady { message: text, .. }) if text.contains("is a replica") && text.contains("primary")),
        "{refused:?}"
    );
    assert!(store.counts().await.is_ok(), "a replica may be looked at");
    let _: () = redis::cmd("REPLICAOF")
        .arg("NO")
        .arg("ONE")
        .query(&mut replica.client())
        .expect("promoted");
    until_ok(async || store.enqueue(&[job("a")]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_follows_when_the_server_was_demoted_without_a_word() {
    let (server, other) = (RedisServer::start(), RedisServer::start());
    let store = connect(&server.url());
    store.enqueue(&[job("a")]).await.expect("taken");
    let mut wakes = store.wakes();
    assert_eq!(wakes.recv().await, Some(WakeSignal::Missed));
    let mut client = server.client();
    let mut replicate = |host: &str, port: &str| {
        let _: () = redis::cmd("REPLICAOF")
            .arg(host)
            .arg(port)
            .query(&mut client)
            .expect("obeyed");
    };
    // This closes no connection, but no signals are published there any more.
    replicate("127.0.0.1", &other.port().to_string());
    let refused = store.enqueue(&[job("a")]).await;
    assert!(
        matches!(refused, Err(StoreError::NotReady { .. })),
        "{refused:?}"
    );
    replicate("NO", "ONE");
    until_ok(async || store.enqueue(&[job("b")]).await).await;
    let heard = tokio::time::timeout(PATIENCE, wakes.recv()).await;
    assert!(
        matches!(heard, Ok(Some(WakeSignal::Missed | WakeSignal::Due { .. }))),
        "{heard:?}"
    );
    let missed = async { while wakes.recv().await.expect("a wake") != WakeSignal::Missed {} };
    if heard != Ok(Some(WakeSignal::Missed)) {
        tokio::time::timeout(PATIENCE, missed)
            .await
            .expect("it listens again");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enqueue_that_waits_for_replicas_keeps_no_other_call_waiting() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let options = RedisOptions {
        wait_replicas: Some(1),
        ..RedisOptions::default()
    };
    let store = connect_with(&primary.url(), options);
    let is_waiting = || {
        let info: String = redis::cmd("INFO")
            .arg("clients")
            .query(&mut primary.client())
            .expect("a text");
        info.contains("\nblocked_clients:1")
    };
    // There is no replica to wait for. The enqueue is repeated until another call begins and ends within its wait.
    let (mut is_overtaken, until) = (false, monotonic() + 3 * PATIENCE);
    while !is_overtaken {
        assert!(monotonic() < until, "other calls wait for the enqueue");
        let (jobs, started) = ([job_with_id("a", "x")], monotonic());
        let others = async {
            while !is_overtaken {
                let was_waiting = is_waiting();
                store.counts().await.expect("counts");
                is_overtaken = was_waiting && is_waiting();
            }
            std::future::pending().await
        };
        let refused =
            tokio::select! { refused = store.enqueue(&jobs) => refused, never = others => never };
        assert!(
            matches!(&refused, Err(StoreError::Unreplicated(text)) if text.contains("0 of 1")),
            "{refused:?}"
        );
        assert!(
            started.elapsed() >= Duration::from_millis(900),
            "{:?}",
            started.elapsed()
        );
    }
    assert_eq!(
        store.counts().await.expect("counts").queues[0].ready,
        1,
        "the primary has taken it"
    );

    let port = primary.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    // A repeat changes nothing, and is acknowledged once the replica has the first one's writes.
    let repeated = until_ok(async || store.enqueue(&[job_with_id("a", "x")]).await).await;
    assert_eq!(repeated[0].disposition, EnqueueDisposition::Kept);
    let there: u64 = redis::cmd("HLEN")
        .arg("faults:{0}:jobs")
        .query(&mut replica.client())
        .expect("a count");
    assert_eq!(there, 1);
    let plain = connect(&primary.url());
    for (store, what) in [
        (&plain, "an enqueue"),
        (&store, "one that a replica has too"),
    ] {
        let mut spans: Vec<Duration> = Vec::new();
        for _ in 0..100 {
            let started = monotonic();
            store.enqueue(&[job("a")]).await.expect("taken");
            spans.push(started.elapsed());
        }
        spans.sort();
        println!("{what}: p50 {:?}, p99 {:?}", spans[50], spans[98]);
    }
    let there: u64 = redis::cmd("HLEN")
        .arg("faults:{0}:jobs")
        .query(&mut replica.client())
        .expect("a count");
    assert_eq!(there, 201, "whatever was acknowledged is there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evicting_server_is_warned_about() {
    let server = RedisServer::start_with(&["--maxmemory-policy", "allkeys-lru"]);
    let warnings = connect(&server.url()).warnings().await.expect("warnings");
    assert!(
        warnings
            .iter()
            .any(|w| w.contains("allkeys-lru") && w.contains("noeviction")),
        "{warnings:?}"
    );
    let quiet = RedisServer::start_with_aof();
    assert_eq!(connect(&quiet.url()).warnings().await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_calls_share_two_connections() {
    let server = RedisServer::start();
    let store = connect(&server.url());
    let calls = (0..50).map(|_| {
        let store = store.clone();
        tokio::spawn(async move { store.enqueue(&[job("a")]).await.map(drop) })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.expect("it ended").expect("taken");
    }
    // One for single enqueues, one at a time, and one for all else. The former is opened in the background.
    let (mut ours, until) = (0, monotonic() + PATIENCE);
    while ours != 2 {
        let clients: String = redis::cmd("CLIENT")
            .arg("LIST")
            .query(&mut server.client())
            .expect("clients");
        ours = clients
            .lines()
            .filter(|line| !line.contains("cmd=client"))
            .count();
        assert!(ours <= 2 && monotonic() < until, "{clients}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sequence_below_zero_refuses_jobs_until_the_doctor_repairs_it() {
    let server = RedisServer::start();
    redis::cmd("SET")
        .arg("faults:{0}:seq")
        .arg(-1)
        .exec(&mut server.client())
        .expect("set");
    let store = connect(&server.url());
    let error = store.enqueue(&[job("a")]).await.expect_err("refused");
    assert!(error.to_string().contains("faults:{0}:seq"), "{error}");
    assert_eq!(
        redis::cmd("HLEN")
            .arg("faults:{0}:jobs")
            .query(&mut server.client()),
        Ok(0)
    );
    store.doctor(true).await.expect("repaired");
    assert_eq!(
        store.enqueue(&[job("a")]).await.expect("accepted")[0].disposition,
        EnqueueDisposition::Created
    );
}
