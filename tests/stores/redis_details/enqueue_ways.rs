//! lua/work/enqueue_plain.lua is a short way for most enqueues. It answers and writes what lua/enqueue.lua does.

use hourhand_core::job::{ConcurrencyKey, DELAY_MS_MAX, DueTime, NewJob, OnConflict, Priority};
use hourhand_store::{BATCH_MAX, EnqueueJobs, EnqueueReply};

use crate::short_ways::{at, comparable, edit, without_short_ways};
use conformance::fixture::*;
use conformance::fixtures::redis::{RedisFixture, key};

const NOW_S: u64 = 1_796_000_000;
const NOW_MS: u64 = NOW_S * 1_000 + 123;

/// Calls, each with whether the short way takes it.
fn calls() -> Vec<(Vec<NewJob>, bool)> {
    let a = || job("a");
    let (named, due) = (|id| job_with_id("a", id), |due| NewJob { due, ..a() });
    let meta = vec![
        ("k\"".to_owned(), "\u{1f}\u{1e}\n\u{fc}".to_owned()),
        ("k".to_owned(), String::new()),
    ];
    let with_all = NewJob {
        priority: Priority::High,
        max_attempts: Some(3),
        timeout_ms: Some(1_000),
        traceparent: Some("00-1".to_owned()),
        source: "me".to_owned(),
        meta,
        ..a()
    };
    vec![
        (vec![due(DueTime::In(900))], true),
        // Only the second of these is due before all others.
        (vec![due(DueTime::In(950))], true),
        (vec![due(DueTime::In(990)), due(DueTime::In(800))], true),
        // Longer than any record before.
        (
            vec![NewJob {
                payload: vec![b'x'; 300].into(),
                ..a()
            }],
            true,
        ),
        (
            vec![NewJob {
                payload: b"\0\xff\x1f\r\n"[..].into(),
                ..a()
            }],
            true,
        ),
        (
            vec![
                with_all.clone(),
                NewJob {
                    timeout_ms: None,
                    ..with_all.clone()
                },
                with_all,
            ],
            true,
        ),
        (
            vec![NewJob {
                priority: Priority::Low,
                traceparent: Some(String::new()),
                ..a()
            }],
            true,
        ),
        (
            vec![
                a(),
                NewJob {
                    priority: Priority::Low,
                    ..a()
                },
            ],
            true,
        ),
        (
            [35, 36, 0, 60_000, 60_000, DELAY_MS_MAX]
                .map(|ms| due(DueTime::In(ms)))
                .to_vec(),
            true,
        ),
        (vec![a(), due(DueTime::At(0))], false),
        (
            [NOW_MS, NOW_MS + 1, NOW_MS + DELAY_MS_MAX]
                .map(|ms| due(DueTime::At(ms)))
                .to_vec(),
            true,
        ),
        (
            vec![a(), due(DueTime::At(NOW_MS + DELAY_MS_MAX + 1))],
            false,
        ),
        (vec![NewJob { age_ms: 3, ..a() }], false),
        (vec![named("order/17:close"), a(), named("\u{fc} x")], true),
        (vec![named("new"), named("order/17:close")], false),
        (vec![named("twice"), named("twice")], false),
        (vec![named("7~5")], false),
        (
            vec![NewJob {
                on_conflict: OnConflict::Reject,
                ..named("once")
            }],
            true,
        ),
        (
            vec![NewJob {
                on_conflict: OnConflict::Reject,
                ..named("once")
            }],
            false,
        ),
        (
            vec![NewJob {
                on_conflict: OnConflict::Replace,
                ..named("once")
            }],
            false,
        ),
        (
            vec![NewJob {
                queue: name("a"),
                ..job("b")
            }],
            true,
        ),
        (vec![job("b")], true),
        (vec![a(), job("b")], true),
        (vec![a().with_key(ConcurrencyKey::Ordering("x"))], false),
        (vec![a().in_batch("b")], false),
        (vec![a(); 250], true),
        // From now on, generated ids are compared with chosen ones.
        (vec![named("99-ab3de")], false),
        (vec![named("one"), a()], false),
        (vec![named("two")], true),
    ]
}

/// Calls with jobs of several lanes, each with whether the short way takes it.
fn calls_across_lanes() -> Vec<(Vec<NewJob>, bool)> {
    let delayed = |kind: &str, ms| NewJob {
        due: DueTime::In(ms),
        ..job(kind)
    };
    let in_queue = |queue: &str, job: NewJob| NewJob {
        queue: name(queue),
        ..job
    };
    let spread = |kinds: usize| -> Vec<NewJob> {
        (0..BATCH_MAX)
            .map(|n| job(&format!("k{}", n % kinds)))
            .collect()
    };

    vec![
        (
            vec![delayed("z", 500), delayed("x", 500), delayed("y", 500)],
            true,
        ),
        // Only `z` gets an earlier head.
        (
            vec![
                delayed("z", 600),
                delayed("y", 500),
                delayed("x", 501),
                delayed("z", 499),
            ],
            true,
        ),
        // Lanes share the counter of their queue.
        (
            vec![
                in_queue("q", job("y")),
                in_queue("p", job("x")),
                in_queue("q", job("x")),
            ],
            true,
        ),
        (
            vec![
                job_with_id("z", "first"),
                job("y"),
                job_with_id("x", "second"),
            ],
            true,
        ),
        // An unusual job in the last lane leaves the first lane unwritten.
        (vec![job("w"), job_with_id("z", "first")], false),
        (
            vec![
                job("w"),
                NewJob {
                    due: DueTime::At(0),
                    ..job("z")
                },
            ],
            false,
        ),
        (spread(30), true),
        (spread(BATCH_MAX), true),
    ]
}

/// An answer without the random part of its id.
fn comparable_answer(answer: &EnqueueReply) -> EnqueueReply {
    EnqueueReply {
        id: id(answer.id.as_str().split('-').next().expect("a part")),
        ..answer.clone()
    }
}

/// How often runners were signalled.
fn signals(fixture: &RedisFixture) -> String {
    let stats: String = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut fixture.client())
        .expect("statistics");
    let (_, calls) = stats.split_once("cmdstat_publish:").expect("a signal");
    calls.split(',').next().expect("a count").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enqueue_fast_path_matches_the_general_path() {
    compare(calls()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enqueue_fast_path_matches_the_general_path_across_lanes() {
    compare(calls_across_lanes()).await;
}

async fn compare(calls: Vec<(Vec<NewJob>, bool)>) {
    let (one, other) = (RedisFixture::start().await, RedisFixture::start().await);
    let no_long_way = edit(
        "enqueue",
        "local PROTOCOL,",
        "if KEYS then return { err = 'LEFT alone' } end local PROTOCOL,",
    );
    let (short, both) = (
        at(&one, NOW_S, vec![no_long_way]),
        at(&one, NOW_S, Vec::new()),
    );
    let long = at(&other, NOW_S, without_short_ways());
    for (jobs, is_usual) in calls {
        let mut answers = short.enqueue(&jobs).await;
        assert_eq!(answers.is_ok(), is_usual, "{jobs:?}: {answers:?}");
        if !is_usual {
            answers = both.enqueue(&jobs).await;
        }
        let [answers, wanted] = [answers, long.enqueue(&jobs).await].map(|answers| {
            answers.map(|all| all.iter().map(comparable_answer).collect::<Vec<_>>())
        });
        assert_eq!(answers, wanted, "{jobs:?}");
        assert_eq!(comparable(&one).await, comparable(&other).await, "{jobs:?}");
        assert_eq!(signals(&one), signals(&other), "{jobs:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_data_in_the_last_lane_leaves_all_lanes_unwritten() {
    let fixture = RedisFixture::start().await;
    let store = at(&fixture, NOW_S, Vec::new());
    store.enqueue(&[job("a")]).await.expect("enqueued");
    let _: () = redis::cmd("SET")
        .arg(key("due:z:z:n"))
        .arg("foreign")
        .query(&mut fixture.client())
        .expect("set");
    let before = comparable(&fixture).await;

    let answers = store.enqueue(&[job("a"), job("z")]).await;

    assert!(answers.is_err(), "{answers:?}");
    assert_eq!(comparable(&fixture).await, before);
}
