//! lua/work/enqueue_lane.lua is a short way for most enqueues. It answers and writes what lua/enqueue.lua does.

use hourhand_core::job::{ConcurrencyKey, DELAY_MS_MAX, DueTime, NewJob, OnConflict, Priority};
use hourhand_store::EnqueueReply;

use crate::short_ways::{at, comparable, edit, without_short_ways};
use conformance::fixture::*;
use conformance::fixtures::redis::RedisFixture;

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
            false,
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
        (vec![a(), job("b")], false),
        (vec![a().with_key(ConcurrencyKey::Ordering("x"))], false),
        (vec![a().in_batch("b")], false),
        (vec![a(); 250], true),
        // From now on, generated ids are compared with chosen ones.
        (vec![named("99-ab3de")], false),
        (vec![named("one"), a()], false),
        (vec![named("two")], true),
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
    for (jobs, is_usual) in calls() {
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
