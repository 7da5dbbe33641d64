//! What shows only inside Redis: the number of calls for an answer, and foreign data under the name of an index.

use std::time::Duration;

use hourhand_core::effects::{HandlerEffects, StateChange, StateEffects};
use hourhand_core::job::{ConcurrencyKey, DueTime, NewJob};
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_store::{
    ApiTokenStore, CanaryStore, ChangeJobs, ClaimJobs, CountJobs, EnqueueJobs, ExportJobs,
    FindJobs, FindingSeverity, HandlerStateStore, JobChange, JobListQuery, JobLogStore, JobRef,
    JournalStore, KindMinuteCounts, ManageQueues, MinuteCountStore, PruneJobs, ReclaimJobs,
    RepairStore, Retention, RetentionInForce, RunnerSessionStore, SessionId, SettleJobs,
    SettleReply, Settlement, Store, StoreError, StoredApiToken, StoredJournal,
};

use redis::Commands;

use crate::record::{OPTIONS, damage_record};
use conformance::fixture::*;
use conformance::fixtures::redis::{RedisFixture, key};
use conformance::work::commit::{children, committing, parent};

/// Calls of scripts and reads of whole sets until now.
fn calls(fixture: &RedisFixture) -> u64 {
    let stats: String = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut fixture.client())
        .expect("statistics");
    let of = |command: &str| {
        let line = stats
            .lines()
            .find_map(|line| line.strip_prefix(&format!("cmdstat_{command}:calls=")));
        line.and_then(|line| line.split(',').next()?.parse::<u64>().ok())
            .unwrap_or(0)
    };
    of("evalsha") + of("smembers") + of("hscan")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_over_hundreds_of_lanes_costs_few_calls() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let kinds: Vec<String> = (0..320).map(|i| format!("kind{i}")).collect();
    let jobs: Vec<NewJob> = kinds.iter().flat_map(|kind| vec![job(kind); 3]).collect();
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    for some in kinds.chunks(64) {
        let some: Vec<&str> = some.iter().map(String::as_str).collect();
        let claimed = hand.claim(&some, 64).await;
        let settlements: Vec<Settlement> = claimed
            .iter()
            .map(|c| settlement(c, completed(b"")))
            .collect();
        hand.settle_all(&settlements).await;
    }

    let mut query = JobListQuery {
        limit: 10,
        ..JobListQuery::default()
    };
    store.list(&query).await.expect("the scripts are known now");
    let before = calls(&fixture);
    let page = store.list(&query).await.expect("a page");
    assert_eq!(page.items.len(), 10, "as many as were asked for");
    assert!(
        calls(&fixture) - before <= 7,
        "one for the lanes, 5 for 1280 indexes, one for the jobs"
    );

    query.kind = Some(name("kind1"));
    let before = calls(&fixture);
    let of_kind = list_all(store, &query).await;
    assert_eq!(of_kind.len(), 3);
    assert!(of_kind.iter().all(|view| view.job.kind == name("kind1")));
    assert!(
        calls(&fixture) - before <= 7,
        "nobody else's jobs are read: {}",
        calls(&fixture) - before
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_that_are_read_in_vain_do_not_shorten_a_page() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let of = |kind: &str| NewJob {
        queue: name("mixed"),
        ..job(kind)
    };
    let jobs: Vec<NewJob> = (0..240)
        .map(|i| of(if i % 40 == 0 { "rare" } else { "common" }))
        .collect();
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    let lanes = ["rare", "common"].map(|kind| {
        hourhand_store::LaneClaimRequest::new(
            hourhand_store::Lane {
                queue: name("mixed"),
                kind: name(kind),
            },
            1,
        )
    });
    let request = hourhand_store::ClaimRequest {
        lanes: lanes.to_vec(),
        ..hand.request(&[], 240)
    };
    let claimed = hand.send(request).await.jobs;
    let settlements: Vec<Settlement> = claimed.iter().map(|c| settlement(c, dead())).collect();
    hand.settle_all(&settlements).await;
    let query = JobListQuery {
        kind: Some(name("rare")),
        states: vec![hourhand_core::job::JobState::Dead],
        limit: 4,
        ..JobListQuery::default()
    };
    let page = store.list(&query).await.expect("a page");
    assert_eq!(
        page.items.len(),
        4,
        "the others of the queue were passed over"
    );
    let rest = store
        .list(&JobListQuery {
            cursor: page.cursor,
            ..query
        })
        .await
        .expect("a page");
    assert_eq!((rest.items.len(), rest.cursor), (2, None));
    assert!(rest.items.iter().all(|view| !page.items.contains(view)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_data_in_place_of_an_index_stops_no_other_lane() {
    for index in ["due:b:b:h", "due:b:b:n", "due:b:b:l"] {
        check_claim_with_foreign_data_in(index).await;
    }
}

async fn check_claim_with_foreign_data_in(index: &str) {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let ids = enqueue_all(store, &[job("a"), job("c")]).await;
    let _: () = fixture.client().set(key(index), "foreign").expect("set");
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a", "b", "c"], 10);
    let claimed = hand.send(request).await;
    assert_eq!(
        claimed.jobs.iter().map(|c| &c.job.id).collect::<Vec<_>>(),
        ids.iter().collect::<Vec<_>>()
    );
    assert_eq!((claimed.damaged, claimed.next_due_ms), (1, None), "{index}");
    let kept: String = fixture.client().get(key(index)).expect("a string");
    assert_eq!(kept, "foreign", "what is not ours is left alone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_with_words_that_are_no_utf_8_runs_like_any_other() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let with_source = |source: &str| NewJob {
        source: source.to_owned(),
        ..job("a")
    };
    let ids = enqueue_all(
        store,
        &[
            with_source("first"),
            with_source("Mueller"),
            with_source("last"),
        ],
    )
    .await;
    damage_record(&mut fixture.client(), &key("jobs"), &ids[1], |fields| {
        // The only option is the source, which is now in Latin-1.
        fields[OPTIONS] = b"sM\xfcller".to_vec();
    });
    let seen = store.find(None, &ids[1]).await.expect("found");
    assert_eq!(seen[0].job.source, "M\u{fffd}ller");
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 10).await;
    assert_eq!(
        claimed.iter().map(|job| &job.job.id).collect::<Vec<_>>(),
        ids.iter().collect::<Vec<_>>()
    );
    for job in &claimed {
        assert_eq!(hand.settle(job, completed(b"")).await, SettleReply::Done);
    }
}

/// A child, and a change of a bucket.
fn effects() -> HandlerEffects {
    let changes = vec![("k".to_owned(), StateChange::Set("v".into()))];
    let state = Some(StateEffects {
        changes,
        ..StateEffects::unbounded(name("b"))
    });
    HandlerEffects {
        children: vec![job_with_id("child", "x")],
        state,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_data_anywhere_stops_a_commit_before_it_writes() {
    for (foreign, is_of_one_run) in [
        ("due:child:child:h", true),
        ("due:child:child:n", true),
        ("due:child:child:l", true),
        ("state:b", true),
        ("due:parent:parent:n", false),
        ("done:parent:c", false),
        ("holdings", false),
        ("buckets", false),
        ("lanes", false),
        ("ids", false),
        ("totals", false),
        ("memory", false),
    ] {
        let fixture = RedisFixture::start().await;
        let store = fixture.store();
        enqueue_all(
            store,
            &[job_with_id("parent", "p"), job_with_id("parent", "q")],
        )
        .await;
        let mut hand = ManualRunner::new(store, "s");
        let claimed = hand.claim(&["parent"], 2).await;
        let _: () = fixture.client().del(key(foreign)).expect("removed");
        let _: () = fixture.client().set(key(foreign), "foreign").expect("set");
        let before = fixture.contents().await;
        // The first of them alone would succeed.
        let plain = committing(
            &claimed[0],
            HandlerEffects {
                children: vec![job_with_id("other", "y")],
                state: None,
            },
        );
        let batch = [plain, committing(&claimed[1], effects())];
        let refused = store.settle(&batch).await;
        let Err(StoreError::Refused { message, .. }) = &refused else {
            panic!("{foreign}: {refused:?}");
        };
        assert!(
            message.contains(&key(foreign)) || !is_of_one_run,
            "the error names the key: {message}"
        );
        assert!(
            fixture.contents().await == before,
            "{foreign}: something was written"
        );
        if is_of_one_run {
            let [good, bad] = batch;
            assert_eq!(
                hand.settle_all(&[good]).await,
                [SettleReply::Done],
                "{foreign}: the other is not at fault"
            );

            let _: () = fixture.client().del(key(foreign)).expect("removed");
            assert_eq!(
                hand.settle_all(&[bad]).await,
                [SettleReply::Done],
                "{foreign}: the job has waited for the repair"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_of_state_that_cannot_be_read_counts_as_none() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let (hand, claimed) = parent(store, "p").await;
    store.set_state(&name("b"), "n", b"1").await.expect("set");
    let _: () = fixture
        .client()
        .hset(key("state:b"), "n", "foreign")
        .expect("set");
    let changes = vec![("n".to_owned(), StateChange::Add(5))];
    let state = Some(StateEffects {
        changes,
        ..StateEffects::unbounded(name("b"))
    });
    let effects = HandlerEffects {
        children: Vec::new(),
        state,
    };
    assert_eq!(
        hand.settle_all(&[committing(&claimed, effects)]).await,
        [SettleReply::Done]
    );
    let found = store
        .read_state(&name("b"), &["n".to_owned()])
        .await
        .expect("read")
        .values
        .remove(0);
    assert_eq!(found.map(|found| found.value), Some("5".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_of_no_name_is_an_error_and_not_the_end_of_a_copy() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    for bucket in ["a", "z"] {
        store
            .set_state(&name(bucket), "k", b"v")
            .await
            .expect("set");
    }
    let _: () = fixture
        .client()
        .zadd(key("buckets"), "no name", 0)
        .expect("set");
    let mut cursor = None;
    let told = loop {
        match store.export(cursor).await {
            Ok(page) => cursor = Some(page.cursor.expect("the bucket z was left out")),
            Err(error) => break error,
        }
    };
    assert!(
        matches!(&told, StoreError::Refused { message: text, .. } if text.contains("no name")),
        "{told:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_written_although_there_is_no_memory_left() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let (hand, claimed) = parent(store, "p").await;
    let mut client = fixture.client();
    for (setting, value) in [("maxmemory-policy", "noeviction"), ("maxmemory", "1mb")] {
        let _: () = redis::cmd("CONFIG")
            .arg("SET")
            .arg(setting)
            .arg(value)
            .query(&mut client)
            .expect("set");
    }
    assert!(matches!(
        store.enqueue(&[job("a")]).await,
        Err(StoreError::Full(_))
    ));
    assert!(matches!(store.takes_jobs().await, Err(StoreError::Full(_))));
    assert!(matches!(
        store.set_state(&name("b"), "k", b"v").await,
        Err(StoreError::Full(_))
    ));
    assert_eq!(
        store.change_canaries(0, "{}").await,
        Ok(Some(1)),
        "an abort or a rollback still works"
    );
    assert_eq!(
        hand.settle_all(&[committing(&claimed, effects())]).await,
        [SettleReply::Done]
    );
    assert_eq!(
        view(store, &id("x")).await.state,
        hourhand_core::job::JobState::Ready
    );
    assert_eq!(
        store.delete_state(&name("b"), "k").await,
        Ok(true),
        "what frees memory is never refused"
    );
    let _: () = redis::cmd("CONFIG")
        .arg("SET")
        .arg("maxmemory")
        .arg("0")
        .query(&mut client)
        .expect("set");
}

/// The answers of all verbs that need no job in flight.
async fn every_verb(store: &RedisStore) -> Vec<(&'static str, Option<StoreError>)> {
    let (session, a, k) = (SessionId("s".into()), name("a"), job_ref("a", "waits"));
    let mut hand = ManualRunner::new(store, "s");
    let list = JobListQuery {
        limit: 10,
        ..JobListQuery::default()
    };
    let jobs = std::slice::from_ref(&k);
    vec![
        ("identity", store.identity().await.err()),
        ("lanes", store.lanes().await.err()),
        (
            "enqueue",
            store.enqueue(&[job_with_id("a", "new")]).await.err(),
        ),
        ("claim", store.claim(&hand.request(&["a"], 1)).await.err()),
        (
            "heartbeat",
            store
                .heartbeat(&session, &info(&session), None, 0, &[lane("a")])
                .await
                .err(),
        ),
        ("sessions", store.sessions().await.err()),
        ("leases", store.leases(None).await.err()),
        (
            "prune",
            store.prune(&RetentionInForce::default()).await.err(),
        ),
        ("counts", store.counts().await.err()),
        ("list", store.list(&list).await.err()),
        ("find", store.find(Some(&a), &id("waits")).await.err()),
        ("logs", store.logs(&k).await.err()),
        (
            "read_state",
            store.read_state(&a, &["k".to_owned()]).await.err(),
        ),
        ("set_state", store.set_state(&a, "k", b"v").await.err()),
        ("state_page", store.state_page(&a, None).await.err()),
        ("buckets", store.buckets(None).await.err()),
        ("delete_state", store.delete_state(&a, "k").await.err()),
        ("pause", store.pause(&a).await.err()),
        ("resume", store.resume(&a).await.err()),
        ("reschedule", store.reschedule(&k, DueTime::NOW).await.err()),
        (
            "requeue",
            store.change(jobs, JobChange::Requeue, "").await.err(),
        ),
        (
            "cancel",
            store.cancel(jobs, Retention::FINISHED).await.err(),
        ),
        ("delete", store.delete(jobs).await.err()),
        ("purge", store.purge_step(&a, None).await.err()),
        ("end_session", store.end_session(&session).await.err()),
        ("export_source", store.export_source().await.err()),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_for_foreign_data_names_the_key_and_what_to_do() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let mut client = fixture.client();
    // All keys that a verb may use, except where claims quarantine what they find.
    let globals = "seq jobs past running recalls ids memory lanes paused totals sizes sessions holders logs meta buckets \
                   holdings state:a due:a:a:n done:a:x";
    for rest in globals.split_whitespace() {
        let _: () = redis::cmd("FLUSHALL").query(&mut client).expect("flushed");
        enqueue_all(
            store,
            &[job_with_id("a", "waits"), job_with_id("a", "other")],
        )
        .await;
        let _: () = client.del(key(rest)).expect("removed");
        // Of a type that none of our keys has.
        let _: () = redis::cmd("XADD")
            .arg(key(rest))
            .arg("*")
            .arg("f")
            .arg("v")
            .query(&mut client)
            .expect("set");
        let refused: Vec<_> = every_verb(store)
            .await
            .into_iter()
            .filter_map(|(verb, e)| Some((verb, e?)))
            .collect();
        assert!(!refused.is_empty(), "{rest} stops nothing");
        for (verb, error) in refused {
            let text = error.to_string();
            let named = text.contains(&format!("key {} is not ours", key(rest)));
            assert!(
                named && text.contains("doctor --repair"),
                "{rest}, {verb}: {text}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_a_newer_layout_is_refused_before_anything_is_written() {
    let fixture = RedisFixture::start().await;
    let works = fixture.store();
    enqueue_all(works, &[job_with_id("a", "waits")]).await;
    assert_eq!(fixture.client().hget(key("meta"), "layout"), Ok(3));
    let _: () = fixture
        .client()
        .hset(key("meta"), "layout", 4)
        .expect("set");
    let before = fixture.contents().await;
    let starts = fixture.connect_with(RedisOptions::default());
    // A running one notices with its next heartbeat.
    let session = SessionId("s".into());
    let beat = works
        .heartbeat(&session, &info(&session), None, 0, &[])
        .await;
    assert!(matches!(beat, Err(StoreError::Refused { .. })), "{beat:?}");
    for store in [&starts, works] {
        for (verb, error) in every_verb(store).await {
            let told = match error {
                Some(StoreError::Refused { message: text, .. }) => text,
                other => panic!("{verb}: {other:?}"),
            };
            let both = ["layout 4,", "up to 3:"];
            assert!(
                both.iter().all(|number| told.contains(number)),
                "{verb}: {told}"
            );
        }
    }
    assert!(fixture.contents().await == before, "something was written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_among_foreign_keys_is_bounded_and_reports_the_cutoff() {
    let fixture = RedisFixture::start().await;
    enqueue_all(fixture.store(), &[job("a"), job("b")]).await;
    let mut client = fixture.client();
    let fill = "for i = 1, 20000 do redis.call('SET', 'other:' .. i, i) end";
    let _: () = redis::cmd("EVAL")
        .arg(fill)
        .arg(0)
        .query(&mut client)
        .expect("filled");
    let _: () = client.set(key("odd"), "x").expect("set");
    let hasty = fixture.connect_with(RedisOptions {
        names_within: Duration::ZERO,
        ..RedisOptions::default()
    });
    let found = hasty.doctor(false).await.expect("the doctor looks");
    let words: Vec<_> = found.iter().map(|f| (f.check, f.severity)).collect();
    assert_eq!(
        words,
        [("not-looked-at", FindingSeverity::Warning)],
        "{found:#?}"
    );
    // Listed lanes and jobs are checked in any case, with everything that belongs to them.
    let _: () = client.set(key("due:b:b:h"), "foreign").expect("set");
    let _: u32 = client
        .zadd(key("due:a:a:l"), "00000000004444", 1)
        .expect("added");
    let found = hasty.doctor(false).await.expect("the doctor looks");
    assert!(
        found
            .iter()
            .any(|f| f.check == "wrong-type" && f.place.ends_with("due:b:b:h")),
        "{found:#?}"
    );
    let _: u32 = client.del(key("due:b:b:h")).expect("removed");
    let found = hasty.doctor(false).await.expect("the doctor looks");
    assert!(
        found.iter().any(|f| f.check == "orphan-entry"),
        "{found:#?}"
    );
    let patient = fixture
        .store()
        .doctor(false)
        .await
        .expect("the doctor looks");
    assert!(
        patient.iter().any(|f| f.check == "unknown-name"),
        "{patient:#?}"
    );
    assert!(
        patient.iter().all(|f| f.check != "not-looked-at"),
        "{patient:#?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_erased_namespace_leaves_no_key() {
    let fixture = RedisFixture::start().await;
    let (store, other) = (fixture.store(), fixture.open("fixture2").await);
    for store in [store, &other] {
        enqueue_one(store, &job("a")).await;
        enqueue_one(store, &job("a").with_key(ConcurrencyKey::Ordering("k"))).await;
        let token = StoredApiToken {
            name: name("shop"),
            record: "{}".to_owned(),
        };
        assert_eq!(store.add_token(&token).await, Ok(true));
        let minute = store.counts().await.expect("counts").now_ms / 60_000;
        let runs = KindMinuteCounts::new(minute, "a", "");
        assert_eq!(
            store
                .add_minute_counts(&SessionId("s".into()), 1, &[runs])
                .await,
            Ok(())
        );
    }
    store.erase().await.expect("erased");
    let keys: Vec<String> = fixture.client().keys("*").expect("keys");
    assert!(
        !keys.is_empty() && keys.iter().all(|key| key.starts_with("fixture2:")),
        "{keys:?}"
    );
    assert_eq!(other.tokens().await.expect("tokens").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_of_runs_expire_and_foreign_data_in_their_place_is_moved_aside() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let minute = store.counts().await.expect("counts").now_ms / 60_000;
    let minute_key = |minute: u64| format!("fixture:minutes:{{0}}:{minute}");
    let count = async |number| {
        let runs = [0, 60].map(|ago| KindMinuteCounts::new(minute - ago, "a", ""));
        store
            .add_minute_counts(&SessionId("s".into()), number, &runs)
            .await
    };
    assert_eq!(count(1).await, Ok(()));
    for (ago, minutes_left) in [(0, 68..=70), (60, 8..=10)] {
        let left: u64 = fixture
            .client()
            .ttl(minute_key(minute - ago))
            .expect("it expires");
        assert!(minutes_left.contains(&left.div_ceil(60)), "{ago}: {left} s");
    }
    let mut client = fixture.client();
    let _: () = client.del(minute_key(minute)).expect("removed");
    let _: () = client.sadd(minute_key(minute), "foreign").expect("added");
    for refused in [count(2).await, store.minute_counts_since(0).await.map(drop)] {
        assert!(
            matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains(&minute_key(minute))),
            "{refused:?}"
        );
    }
    let found = store.doctor(true).await.expect("looked");
    assert_eq!(
        found
            .iter()
            .map(|finding| finding.check)
            .collect::<Vec<_>>(),
        ["wrong-type"]
    );
    assert_eq!(count(3).await, Ok(()));
    assert_eq!(
        store
            .minute_counts_since(0)
            .await
            .expect("counts of runs")
            .len(),
        2
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_data_in_the_place_of_tokens_is_named_and_moved_aside() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let _: () = fixture
        .client()
        .set("fixture:tokens", "foreign")
        .expect("set");
    let token = StoredApiToken {
        name: name("shop"),
        record: "{}".to_owned(),
    };
    for refused in [
        store.tokens().await.map(drop),
        store.add_token(&token).await.map(drop),
    ] {
        assert!(
            matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains("fixture:tokens")),
            "{refused:?}"
        );
    }
    let found = store.doctor(true).await.expect("looked");
    assert_eq!(
        found
            .iter()
            .map(|finding| finding.check)
            .collect::<Vec<_>>(),
        ["wrong-type"]
    );
    assert_eq!(store.add_token(&token).await, Ok(true));
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journals_that_an_earlier_version_wrote_are_removed_by_one_prune_after_their_jobs() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let ids: Vec<String> = (0..1_200).map(|n| format!("j{n}")).collect();
    let jobs: Vec<NewJob> = ids.iter().map(|id| job_with_id("a", id)).collect();
    enqueue_all(store, &jobs).await;
    let places: Vec<JobRef> = ids.iter().map(|id| job_ref("a", id)).collect();
    let at_ms = store.counts().await.expect("counts").now_ms;
    for place in &places {
        let journal = StoredJournal {
            attempt: 1,
            at_ms,
            journal: b"given".as_slice().into(),
        };
        assert_eq!(store.copy_journal(place, &journal).await, Ok(true));
    }
    // An earlier version lists no journals.
    let (mut client, [all, age]) = (
        fixture.client(),
        ["all", "age"].map(|key| format!("{NAMESPACE}:journals:{{0}}:{key}")),
    );
    let mut lists: Vec<String> = client.hkeys(&all).expect("fields");
    lists.retain(|field| !field.contains(':'));
    assert_eq!(
        (client.hdel(&all, &lists), client.zrem(&age, &lists)),
        (Ok(1_200), Ok(1_200))
    );
    // The first step finds none that stays. Later ones find some among the others.
    let (stay, go): (Vec<_>, Vec<_>) = places
        .into_iter()
        .enumerate()
        .partition(|(n, _)| *n >= 600 && n % 100 == 0);
    let go: Vec<JobRef> = go.into_iter().map(|(_, place)| place).collect();
    for some in go.chunks(hourhand_store::BATCH_MAX) {
        store.delete(some).await.expect("deleted");
    }
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    let left: usize = client.hlen(&all).expect("a count");
    assert_eq!(left, stay.len());
}

/// Early versions requeue jobs without listing their lane.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_lists_an_unlisted_lane_that_has_jobs() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_one(store, &job("child")).await;
    let (hand, claimed) = parent(store, "p").await;
    let mut client = fixture.client();
    let removed: u32 = client.srem(key("lanes"), "child:child").expect("removed");
    assert_eq!(removed, 1);

    let effects = children(&[job_with_id("child", "x")]);
    hand.settle_all(&[committing(&claimed, effects)]).await;
    let is_listed: bool = client
        .sismember(key("lanes"), "child:child")
        .expect("an answer");
    assert!(is_listed);
}
