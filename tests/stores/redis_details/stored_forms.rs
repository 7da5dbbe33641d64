//! The migration of forms that earlier releases stored, and that no recorded store has.

use hourhand_core::job::{ConcurrencyKey, JobState, Mark, NewJob, facts};
use hourhand_core::steps::stored::bucket;
use hourhand_redis::{MigrationStart, RedisMigration};
use hourhand_store::{
    EnqueueDisposition, EnqueueJobs, FindJobs, HandlerStateStore, IdRetention,
    JobIdReservationStore, RepairStore, SettleReply, Settlement,
};
use redis::Commands;

use conformance::fixture::*;
use conformance::fixtures::redis::{RedisFixture, key};
use conformance::old_records;

const FIRST_RECORD: &str = "00000000000001";

fn netstrings(events: &[&str]) -> String {
    let netstring = |event: &&str| format!("{}:{},", event.len(), event.replace('|', "\x1f"));
    events.iter().map(netstring).collect()
}

/// Gives the store the number of layout 1, and begins its migration.
async fn begin(fixture: &RedisFixture) -> RedisMigration {
    let mut client = fixture.client();
    let sequence: String = client.get(key("seq")).expect("a sequence");
    let () = client
        .set(key("seq"), sequence.trim_start_matches("3:"))
        .expect("set");
    let () = client.hset(key("meta"), "layout", 1).expect("set");

    let migration = fixture.migration();
    let start = migration.begin().await;
    assert!(matches!(start, Ok(MigrationStart::Begun(_))), "{start:?}");
    migration
}

async fn migrate(fixture: &RedisFixture) {
    let migration = begin(fixture).await;
    migration.finish(drop).await.expect("a migration");
    assert_eq!(migration.begin().await, Ok(MigrationStart::NotNeeded));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_version_0_3_has_requeued_gets_the_time_of_its_completion() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let id = enqueue_one(store, &job_with_id("a", "one")).await;
    let note = "its result of 5000 bytes was not kept";
    let completed = format!("R1|1000|500|1|r|h|completed||{note}; not enqueued: a/b");
    let events = netstrings(&[&completed, "E0|2000|requeued|||"]);
    let past = format!("w 0 5 0 2 {FIRST_RECORD} 0 0 0 s 1 2\n0:,{events}");
    let () = fixture
        .client()
        .hset(key("past"), FIRST_RECORD, past)
        .expect("set");

    migrate(&fixture).await;

    let seen = view(store, &id).await;
    assert_eq!(
        seen.history[2].completion.dropped_result_reason.as_deref(),
        Some(note)
    );
    assert_eq!(seen.job.completed_us(), 1_500);
    assert_eq!(seen.marks.get(Mark::RequeuedAt), 2_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_version_0_6_marked_as_free_names_its_job_until_another_takes_it() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let first = hand.claim_one("a").await;
    let end = Settlement {
        id_memory: IdRetention {
            age_ms: 1,
            ..IdRetention::default()
        },
        ..settlement(&first, completed(b"first"))
    };
    hand.settle_all(&[end]).await;
    pass(store, 2).await;
    let marked = format!("0{:014}", first.lease.record);
    let () = fixture
        .client()
        .hset(key("ids"), "a/x", marked)
        .expect("set");

    migrate(&fixture).await;

    assert_eq!(state(store, &id("x")).await, JobState::Completed);
    assert_eq!(store.kept_ids(None, &id("x")).await, Ok(vec![]));
    assert_eq!(store.doctor(false).await, Ok(vec![]));

    enqueue_one(store, &job_with_id("a", "x")).await;
    assert_eq!(state(store, &id("x")).await, JobState::Ready);
    let earlier = view(store, &id(&format!("x~{}", first.lease.record))).await;
    assert_eq!(earlier.result.as_deref(), Some(&b"first"[..]));
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_keeps_its_job_and_whether_that_has_started() {
    for (zero, expected) in [("", JobState::Running), ("0", JobState::Ready)] {
        let fixture = RedisFixture::start().await;
        let store = fixture.store();
        let id = enqueue_one(store, &job_with_id("a", "with - spaces 1")).await;
        let mut hand = ManualRunner::new(store, "s");
        let claimed = hand.claim_one("a").await;

        let mut client = fixture.client();
        let lease: String = client.hget(key("running"), FIRST_RECORD).expect("a lease");
        let mut fields = Vec::from_iter(lease.splitn(10, ' ').map(str::to_owned));
        fields.remove(8);
        fields[7].insert_str(0, zero);
        let () = client
            .hset(key("running"), FIRST_RECORD, fields.join(" "))
            .expect("set");

        migrate(&fixture).await;

        assert_eq!(state(store, &id).await, expected);
        assert_eq!(store.doctor(false).await, Ok(vec![]));
        assert_eq!(
            hand.settle_all(&[settlement(&claimed, dead())]).await,
            [SettleReply::Done]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_on_its_way_to_another_shard_gets_its_marks() {
    const POST: &str = r"
        local more = cmsgpack.pack(ARGV[1], { [''] = '1' })
        redis.call('ZADD', KEYS[1], ARGV[2], ARGV[2] .. ' 0 M ' .. #more .. '\n' .. more .. 'the record')";
    const NUMBER: &str = "1799400000000001";

    let entry_with = async |past: String, is_migrated: bool| {
        let fixture = RedisFixture::start().await;
        enqueue_one(fixture.store(), &job("a")).await;
        let mut client = fixture.client();
        let post = redis::Script::new(POST);
        let () = post
            .key(key("outbox"))
            .arg(past)
            .arg(NUMBER)
            .invoke(&mut client)
            .expect("an entry");

        if is_migrated {
            migrate(&fixture).await;
        }
        let entries: Vec<Vec<u8>> = client
            .zrangebyscore(key("outbox"), NUMBER, NUMBER)
            .expect("entries");
        entries
    };

    let header = format!("w 1 5 0 2 {FIRST_RECORD} 0 0 0 s 1");
    let old = format!(
        "{header} 001\n0:,{}",
        netstrings(&["R1|9|5|1|r|h|retry|error|no"])
    );
    let new = format!(
        "{header} 1 attempt_ended_us=14,attempt_started_us=9,ran,retrying_since_us=14,started,tried\n0:,{}",
        netstrings(&["R1|9|5|1|r|h|retry|error|||||no"])
    );
    assert_eq!(entry_with(old, true).await, entry_with(new, false).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_that_begins_again_converts_nothing_twice() {
    const JOBS: u64 = 700;
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let mut client = fixture.client();
    let mut ids = Vec::new();
    for record in 1..=JOBS {
        ids.push(enqueue_one(store, &job("a")).await);
        let events = netstrings(&["R1|9|5|1|r|h|retry|error|no"]);
        let past = format!("w 1 5 0 2 {record:014} 0 0 0 s 1 001\n0:,{events}");
        let () = client
            .hset(key("past"), format!("{record:014}"), past)
            .expect("set");
    }

    let interrupted = begin(&fixture).await;
    let (entries, mut read) = tokio::sync::mpsc::unbounded_channel();
    tokio::select! {
        _ = interrupted.finish(|count| entries.send(count).expect("a receiver")) => panic!("the migration has one step"),
        () = async {
            // Pasts are the first entries that it reads here.
            while read.recv().await.expect("a sender") == 0 {}
        } => {}
    }

    let migration = fixture.migration();
    assert_eq!(migration.begin().await, Ok(MigrationStart::Begun(2 * JOBS)));
    migration.finish(drop).await.expect("a migration");

    for id in ids {
        let seen = store.find(None, &id).await.expect("an answer").remove(0);
        assert_eq!(seen.error.expect("a failure").message, "no");
        assert_eq!(
            seen.marks.to_string(),
            "attempt_ended_us=14,attempt_started_us=9,ran,retrying_since_us=14,started,tried"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finished_job_that_version_0_1_listed_under_its_queue_moves_to_its_kind() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let in_shop = NewJob {
        queue: name("shop"),
        ..job("a")
    };
    let id = enqueue_one(store, &in_shop).await;
    let mut runner = ManualRunner::new(store, "s");
    let mut request = runner.request(&["a"], 1);
    request.lanes[0].lane.queue = name("shop");
    let claimed = runner.send(request).await.jobs.remove(0);
    runner.settle_all(&[settlement(&claimed, dead())]).await;

    let mut client = fixture.client();
    let bytes: u64 = client.hget(key("sizes"), "shop:a:d").expect("a size");
    let left_behind = format!("{FIRST_RECORD}:7:9");
    let () = redis::pipe()
        .rename(key("done:shop:a:d"), key("done:shop:d"))
        .hdel(key("sizes"), "shop:a:d")
        .hset(key("sizes"), "shop:d", bytes)
        .zadd(key("done:shop:a:c"), left_behind, 1)
        .hset(key("sizes"), "shop:a:c", 7)
        .exec(&mut client)
        .expect("the old form");

    migrate(&fixture).await;

    assert_eq!(client.zcard(key("done:shop:a:d")), Ok(1));
    assert_eq!(state(store, &id).await, JobState::Dead);
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remembered_id_without_a_summary_keeps_and_an_old_cancel_gives_way() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();

    for (text, summary, expected) in [
        ("of 0.6", "", EnqueueDisposition::Kept),
        (
            "cancelled",
            " 1000.0.0123456789abcdef",
            EnqueueDisposition::Created,
        ),
    ] {
        let entry = format!("~x 1 9000000000000{summary}");
        let () = fixture
            .client()
            .hset(key("ids"), format!("a/{text}"), entry)
            .expect("set");

        let spooled = NewJob {
            age_ms: 60_000,
            ..job_with_id("a", text)
        };
        let replies = store.enqueue(&[spooled]).await.expect("an answer");
        assert_eq!(replies[0].disposition, expected, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_without_a_record_gets_one() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    for batch in ["night", "night 2"] {
        let mut member = job("a");
        facts::set(&mut member.meta, facts::META_BATCH, batch.to_owned());
        enqueue_one(store, &member).await;
    }
    let gates = key("gates").replacen(':', ":keyed:", 1);
    let mut client = fixture.client();
    let () = client.del(&gates).expect("removed");

    migrate(&fixture).await;

    assert_eq!(client.hlen(&gates), Ok(2));
    assert_eq!(
        client.hget(&gates, "rb/night 2"),
        Ok("o 0 0 0 0".to_owned())
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_records_of_early_versions_are_converted() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let with_meta = NewJob {
        meta: vec![("shop".to_owned(), "1".to_owned())],
        ..job_with_id("a", "waits")
    };
    enqueue_one(store, &with_meta).await;
    let events = old_records::EVENT_KEYS.map(|key| (key, old_records::EVENT));
    for (key, value) in events
        .into_iter()
        .chain([(old_records::INBOX_KEY, old_records::INBOX)])
    {
        store
            .set_state(&bucket(), key, value.as_bytes())
            .await
            .expect("an entry");
    }

    let mut client = fixture.client();
    let record: String = client.hget(key("jobs"), FIRST_RECORD).expect("a record");
    let old_record = record.replace(r#"[["shop","1"]]"#, old_records::META);
    assert_ne!(old_record, record);
    let () = redis::pipe()
        .hset(key("jobs"), FIRST_RECORD, old_record)
        .hset(
            key("all").replacen(':', ":schedules:", 1),
            "nightly",
            format!("1 - {}", old_records::SCHEDULE),
        )
        .hset(key("meta"), "canaries", old_records::CANARIES)
        .hset(key("meta"), "canaries_version", 1)
        .exec(&mut client)
        .expect("the old forms");

    // The second migration finds all of them converted.
    for _ in 0..2 {
        migrate(&fixture).await;
        old_records::assert_converted(store).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_last_job_that_has_started_is_freed_from_its_batch() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let last_job = |id| job_with_id("a", id).with_key(ConcurrencyKey::AfterBatch(id));
    enqueue_one(store, &last_job("started")).await;
    let mut runner = ManualRunner::new(store, "s");
    let claimed = runner.claim_one("a").await;
    runner.settle(&claimed, retry(60_000)).await;
    enqueue_one(store, &last_job("waiting")).await;

    let mut client = fixture.client();
    let record: String = client.hget(key("jobs"), FIRST_RECORD).expect("a record");
    let old = record.replace("\u{1e}b\u{1f}", "\u{1f}");
    assert_ne!(old, record);
    let () = client.hset(key("jobs"), FIRST_RECORD, old).expect("set");

    migrate(&fixture).await;

    assert_eq!(client.hget(key("jobs"), FIRST_RECORD), Ok(record));
    let waiting = job_ref("a", "waiting");
    assert_eq!(
        store.awaited_batch(&waiting).await,
        Ok(Some("waiting".to_owned()))
    );
}
