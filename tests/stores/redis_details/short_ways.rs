//! lua/work/claim_lane.lua and lua/work/complete.lua are short ways for most calls. They answer and write what lua/work/claim.lua and
//! lua/work/settle.lua do.

use hourhand_core::job::{ConcurrencyKey, DueTime, NewJob, Priority};
use hourhand_core::outcome::Outcome;
use hourhand_redis::{LuaScriptMutation, RedisOptions, RedisStore};
use hourhand_store::{
    ClaimJobs, ClaimRequest, ClaimedJob, EnqueueJobs, Lane, LaneClaimRequest, ManageQueues,
    ReclaimJobs, Retention, SettleJobs, Settlement,
};

use conformance::fixture::*;
use conformance::fixtures::redis::{RedisFixture, faults, key};
use conformance::random::XorshiftRng;

/// The times at which there are steps, in seconds since 1970.
const TIMES: [u64; 6] = [
    1_796_000_000,
    1_796_000_001,
    1_796_000_002,
    1_796_000_005,
    1_796_000_060,
    1_796_010_000,
];
/// With 40 steps, one seed in 8,000 claims too few jobs.
const STEPS: usize = 50;

pub(crate) fn edit(file: &str, find: &str, replace: &str) -> LuaScriptMutation {
    LuaScriptMutation {
        file: file.to_owned(),
        find: find.to_owned(),
        replace: replace.to_owned(),
    }
}

pub(crate) fn without_short_ways() -> Vec<LuaScriptMutation> {
    let leave = |file| {
        edit(
            file,
            "--- @include",
            "if KEYS then return nil end\n--- @include",
        )
    };
    ["enqueue_plain", "claim_lane", "complete"]
        .map(leave)
        .to_vec()
}

/// A store at a fixed time, with these changes of its scripts.
pub(crate) fn at(fixture: &RedisFixture, time: u64, edits: Vec<LuaScriptMutation>) -> RedisStore {
    let clock = format!("{{ '{time}', '123456' }}");
    let mut script_edits = [faults(), edits].concat();
    script_edits.extend(
        ["enqueue_plain", "includes/clock"].map(|file| edit(file, "redis.call('TIME')", &clock)),
    );
    // lua/work/settle.lua leaves some of many jobs over a limit to a later call, and lua/work/trim.lua removes them.
    script_edits.push(edit("includes/trimming", "2 * added + 10", "CHUNK"));
    fixture.connect_with(RedisOptions {
        script_edits,
        ..RedisOptions::default()
    })
}

/// What is in a store, without what is random.
pub(crate) async fn comparable(fixture: &RedisFixture) -> String {
    let all = String::from_utf8_lossy(&fixture.contents().await).into_owned();
    let once = key("once:");
    let lines = all.lines().filter(|line| !line.starts_with(&once));
    let mut text = String::new();
    for line in lines {
        // The name of the store is random too.
        let name = line
            .split_once("\"store_id\" \"")
            .and_then(|(_, rest)| rest.split('"').next());
        let line = name.map_or_else(|| line.to_owned(), |name| line.replace(name, ""));
        let mut parts = line.split("\\u{1f}\\u{1e}");
        text.extend(parts.next());
        // The random part of a generated id.
        parts.for_each(|part| text.push_str(part.get(5..).unwrap_or(part)));
        text.push('\n');
    }
    text
}

fn random_job(random: &mut XorshiftRng, lanes: &[Lane], may_have_key: bool) -> NewJob {
    let lane = &lanes[random.below(lanes.len())];
    let job = NewJob {
        due: DueTime::In(random.pick(&[0, 0, 0, 700, 1_500, 4_000])),
        priority: random.pick(&[
            Priority::Normal,
            Priority::Normal,
            Priority::Normal,
            Priority::High,
            Priority::Low,
        ]),
        max_attempts: random.pick(&[None, None, Some(2)]),
        id: random
            .once_in(3)
            .then(|| id(&format!("mine/{}", random.below(30)))),
        payload: vec![b'x'; random.below(40)].into(),
        queue: lane.queue.clone(),
        ..job(lane.kind.as_str())
    };
    match random.below(6) {
        0 if may_have_key => job.with_key(ConcurrencyKey::Ordering(random.pick(&["x", "y"]))),
        1 if may_have_key => job.in_batch("b"),
        _ => job,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_and_completion_fast_paths_match_the_general_paths() {
    compare(&[lane("a")], false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_short_ways_answer_and_write_the_same_beside_jobs_with_keys() {
    compare(&[lane("a")], true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_paths_match_the_general_paths_across_lanes() {
    let in_shared_queue = Lane {
        queue: name("a"),
        kind: name("c"),
    };
    compare(&[lane("a"), lane("b"), in_shared_queue], true).await;
}

async fn compare(lanes: &[Lane], has_keys: bool) {
    let mut random = XorshiftRng::seeded();
    let fixtures = [RedisFixture::start().await, RedisFixture::start().await];
    let mut held: Vec<[ClaimedJob; 2]> = Vec::new();
    let mut token = 1;
    for time in TIMES {
        let stores = [
            at(&fixtures[0], time, Vec::new()),
            at(&fixtures[1], time, without_short_ways()),
        ];
        for store in &stores {
            ManualRunner::new(store, "s").heartbeat().await;
            store.lanes().await.expect("lanes");
        }
        for _ in 0..STEPS {
            match random.below(12) {
                0..=3 => {
                    let jobs: Vec<NewJob> = (0..=random.below(3))
                        .map(|_| random_job(&mut random, lanes, has_keys))
                        .collect();
                    for store in &stores {
                        store.enqueue(&jobs).await.expect("taken");
                    }
                }
                4..=6 => {
                    let (due_max, ahead_max) = (random.below(5), random.below(3));
                    let request = ClaimRequest {
                        lanes: lanes
                            .iter()
                            .map(|lane| LaneClaimRequest::new(lane.clone(), 5))
                            .collect(),
                        ahead_max,
                        look_ahead_ms: random.below(2_000) as u64,
                        suspect: !random.once_in(4),
                        first_token: token,
                        ..ManualRunner::new(&stores[0], "s").request(&[], due_max)
                    };
                    token += (due_max + ahead_max) as u64;
                    let [one, other] = [&stores[0], &stores[1]].map(|store| store.claim(&request));
                    let [one, other] = [one.await.expect("claimed"), other.await.expect("claimed")];
                    assert_eq!(
                        (&one.heads, one.beat, one.damaged),
                        (&other.heads, other.beat, other.damaged)
                    );
                    assert_eq!(one.jobs.len(), other.jobs.len(), "{request:?}");
                    held.extend(
                        one.jobs
                            .into_iter()
                            .zip(other.jobs)
                            .map(|(one, other)| [one, other]),
                    );
                }
                7..=9 if !held.is_empty() => {
                    let most = 1 + random.below(held.len().min(4));
                    let done = held.split_off(held.len() - most);
                    let ends = [
                        completed(b""),
                        completed(b"fine"),
                        completed(b""),
                        retry(0),
                        dead(),
                    ];
                    let ends: Vec<Outcome> = done.iter().map(|_| random.pick(&ends)).collect();
                    let retention = random.pick(&[
                        KEEP,
                        Retention {
                            count: Some(3),
                            ..KEEP
                        },
                        Retention {
                            age_ms: Some(900_000),
                            ..KEEP
                        },
                        Retention {
                            bytes: Some(900),
                            ..KEEP
                        },
                    ]);
                    for (place, store) in stores.iter().enumerate() {
                        let settlements = done.iter().zip(&ends);
                        let settlements: Vec<Settlement> = settlements
                            .map(|(jobs, end)| Settlement {
                                retention,
                                ..settlement(&jobs[place], end.clone())
                            })
                            .collect();
                        store.settle(&settlements).await.expect("settled");
                    }
                }
                10 if !held.is_empty() => {
                    // After two crashes, a job is a suspect.
                    let lost = held.swap_remove(random.below(held.len()));
                    for (store, job) in stores.iter().zip(&lost) {
                        let leases = leases(store).await;
                        let lease = leases
                            .into_iter()
                            .find(|seen| seen.lease.record == job.lease.record);
                        store
                            .reclaim(&[lease.expect("a lease")], None, KEEP, CRASHED)
                            .await
                            .expect("taken back");
                    }
                }
                _ => {
                    let pauses = random.once_in(3);
                    for store in &stores {
                        if pauses {
                            store.pause(&name("a")).await
                        } else {
                            store.resume(&name("a")).await
                        }
                        .expect("done");
                    }
                }
            }
            let [one, other] = [
                comparable(&fixtures[0]).await,
                comparable(&fixtures[1]).await,
            ];
            for (one, other) in one.lines().zip(other.lines()) {
                assert_eq!(one, other);
            }
            assert_eq!(one.len(), other.len());
        }
    }
    assert!(token > 100, "jobs were claimed");
    for fixture in &fixtures {
        assert_eq!(fixture.audit().await, Vec::<String>::new());
    }
}
