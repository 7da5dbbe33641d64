use std::collections::HashSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_core::clock::HostClock;
use hourhand_core::job::{DueTime, OnConflict};
use hourhand_core::names::Name;
use tempfile::TempDir;

use super::fake::{FakeStore, FakeStoreBehaviour};
use super::*;

mod lost;

/// Clocks that are set by hand, in milliseconds.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl HostClock for ManualClock {
    fn wall_us(&self) -> u64 {
        self.boot_us()
    }
    fn boot_us(&self) -> u64 {
        self.0.load(Relaxed) * 1_000
    }
    fn boot_id(&self) -> &str {
        "this boot"
    }
}

struct ClientFixture {
    store: Arc<FakeStore>,
    client: Client,
    spool: Spool,
    clock: Arc<ManualClock>,
    _dir: TempDir,
}

impl ClientFixture {
    fn new(behaviour: FakeStoreBehaviour, spool_capacity: u64) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let clock = Arc::new(ManualClock::default());
        let options = SpoolOptions {
            jobs: spool_capacity,
            clock: clock.clone(),
            ..SpoolOptions::default()
        };
        let spool = Spool::new(&dir.path().join("spool"), options);

        let store = Arc::new(FakeStore::new(behaviour));
        let client = Client::from_enqueue_store(store.clone());
        client.set_spool(Some(spool.clone()));
        Self {
            store,
            client,
            spool,
            clock,
            _dir: dir,
        }
    }

    async fn expect_spooled(&self, job: NewJob) -> SpooledJob {
        match self.client.enqueue(&[job]).await.expect("taken").remove(0) {
            AcceptedJob::Spooled(spooled) => spooled,
            other => panic!("expected it in the spool, got {other:?}"),
        }
    }

    async fn expect_stored(&self, job: NewJob) -> EnqueueReply {
        match self.client.enqueue(&[job]).await.expect("taken").remove(0) {
            AcceptedJob::Stored(stored) => stored,
            other => panic!("expected it in the store, got {other:?}"),
        }
    }

    async fn drain(&self) -> SpoolDrainSummary {
        self.client.drain(None, false).await.expect("drained")
    }
}

fn job(payload: &str) -> NewJob {
    NewJob {
        payload: payload.to_owned().into(),
        ..NewJob::new(Name::new("k").expect("a name"))
    }
}

fn with_id(payload: &str, id: &str, on_conflict: OnConflict) -> NewJob {
    NewJob {
        id: Some(JobId::new(id).expect("an id")),
        on_conflict,
        ..job(payload)
    }
}

#[tokio::test]
async fn spooled_jobs_are_sent_before_new_ones_with_their_ids_and_ages() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    let mut ids = Vec::new();
    for (n, payload) in ["1", "2", "3"].into_iter().enumerate() {
        fixture.clock.0.store(n as u64 * 1_000, Relaxed);
        let spooled = fixture
            .expect_spooled(NewJob {
                due: DueTime::In(60_000),
                ..job(payload)
            })
            .await;
        assert_eq!(
            (spooled.position, &*spooled.why),
            (n as u64 + 1, "the store is unavailable (no room)")
        );
        ids.push(spooled.id);
    }

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.clock.0.store(10_000, Relaxed);
    let stored = fixture.expect_stored(job("4")).await;
    assert_eq!(stored.disposition, EnqueueDisposition::Created);
    assert_eq!(fixture.store.payloads(), ["1", "2", "3", "4"]);

    let jobs = fixture.store.jobs.lock().clone();
    assert_eq!(
        jobs[..3]
            .iter()
            .map(|job| job.id.clone().expect("an id"))
            .collect::<Vec<_>>(),
        ids
    );
    assert_eq!(
        jobs.iter().map(|job| job.age_ms).collect::<Vec<_>>(),
        [10_000, 9_000, 8_000, 0]
    );
    assert_eq!(
        jobs[0].due,
        DueTime::In(60_000),
        "its delay counts from its acceptance"
    );
    assert_eq!(fixture.spool.list(0, 10).expect("a list"), []);
}

#[tokio::test]
async fn the_hidden_keys_of_copied_metadata_are_dropped() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Up, 100);
    let own = vec![("a".to_owned(), "b".to_owned())];
    let mut copied = NewJob {
        meta: own.clone(),
        ..job("2")
    };
    facts::set_awaited(&mut copied);
    facts::set_request(&mut copied, "1f.2e");
    for key in [facts::META_COMPLETED, facts::META_UNSURE] {
        copied.meta.push((key.to_owned(), "5".to_owned()));
    }
    assert_eq!(facts::check_given(&copied.meta, &[]), Ok(()));

    fixture
        .client
        .enqueue(&[job("1"), copied])
        .await
        .expect("taken");
    let stored = Vec::from_iter(fixture.store.jobs.lock().iter().map(|job| job.meta.clone()));
    assert_eq!(stored, [Vec::new(), own]);
}

#[tokio::test]
async fn a_stored_job_resets_the_failure_count_even_if_nothing_was_drained() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    fixture
        .expect_spooled(NewJob {
            kind: Name::new("invalid").expect("a name"),
            ..job("bad")
        })
        .await;
    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.expect_stored(job("x")).await;
    assert_eq!(fixture.spool.rest("fake").expect("counts").aside, 1);
    assert_eq!(fixture.spool.outlook("fake").expect("known").failures, 0);
}

#[tokio::test]
async fn jobs_that_go_one_by_one_stop_when_the_time_is_over() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    let mut jobs = ["1", "2", "bad", "4", "5", "6", "7"].map(job);
    jobs[2].kind = Name::new("invalid").expect("a name");
    fixture.client.enqueue(&jobs).await.expect("spooled");

    // The first batch has one job. The second has two, of which one is invalid, so they are sent
    // one by one. Time runs out during the valid one.
    fixture.store.set_behaviour(FakeStoreBehaviour::SlowAt(3));
    let drained = fixture
        .client
        .drain(Some(monotonic() + Duration::from_millis(900)), false)
        .await;
    // On a busy machine, the time is over earlier.
    let SpoolDrainSummary {
        sent: sent @ 0..=2,
        set_aside: 0,
        left: true,
    } = drained.expect("drained")
    else {
        panic!("it went on after its time: {:?}", fixture.store.payloads());
    };
    assert_eq!(fixture.store.payloads(), ["1", "2"][..sent as usize]);

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    assert_eq!(
        fixture.drain().await,
        SpoolDrainSummary {
            sent: 6 - sent,
            set_aside: 1,
            left: false
        }
    );
}

#[tokio::test]
async fn a_store_that_is_back_within_the_second_needs_no_spool() {
    for job in [
        job("x"),
        with_id("x", "x", OnConflict::Reject),
        with_id("x", "x", OnConflict::Replace),
    ] {
        let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenUp, 100);
        let stored = fixture.expect_stored(job).await;
        assert_eq!(
            stored.disposition,
            EnqueueDisposition::Created,
            "it is no repeat of somebody else's"
        );
        assert_eq!(fixture.store.payloads(), ["x"]);
        assert!(!fixture.spool.exists());
    }
}

#[tokio::test]
async fn permanently_refused_jobs_are_set_aside_and_block_no_others() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Up, 100);
    fixture
        .store
        .insert(&[with_id("theirs", "x", OnConflict::Keep)])
        .expect("taken");

    fixture.store.set_behaviour(FakeStoreBehaviour::Full);
    fixture.expect_spooled(job("1")).await;
    fixture
        .expect_spooled(with_id("mine", "x", OnConflict::Reject))
        .await;
    fixture
        .expect_spooled(NewJob {
            kind: Name::new("invalid").expect("a name"),
            ..job("bad")
        })
        .await;
    fixture.expect_spooled(job("2")).await;

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    assert_eq!(
        fixture.drain().await,
        SpoolDrainSummary {
            sent: 2,
            set_aside: 2,
            left: false
        }
    );
    assert_eq!(fixture.store.payloads(), ["theirs", "1", "2"]);

    let aside: Vec<_> = fixture
        .spool
        .list(0, 10)
        .expect("a list")
        .into_iter()
        .map(|e| e.aside)
        .collect();
    let reject = "x exists in queue k and is ready: not enqueued, because on_conflict is reject";
    assert_eq!(
        aside,
        [Some(reject.to_owned()), Some("not that".to_owned())]
    );
    assert_eq!(
        fixture.drain().await,
        SpoolDrainSummary::default(),
        "they stay aside"
    );
    assert_eq!(fixture.spool.rest("fake").expect("counts").aside, 2);

    assert_eq!(
        fixture.spool.delete(None, "x", false),
        Ok(SpoolDeleteOutcome::Deleted(1))
    );
    assert_eq!(
        fixture.spool.delete(None, "x", false),
        Ok(SpoolDeleteOutcome::NotFound)
    );
}

#[tokio::test]
async fn after_five_failures_the_store_is_not_asked_for_half_a_minute() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    let store_calls = || fixture.store.calls.load(Relaxed);
    for n in 1..=5 {
        fixture.expect_spooled(job("x")).await;
        assert_eq!(store_calls(), n);
    }

    let spooled = fixture.expect_spooled(job("x")).await;
    assert_eq!((store_calls(), spooled.position), (5, 6));
    assert!(spooled.why.contains("five times"), "{}", spooled.why);

    // The pause also applies to another client of the same spool.
    let other = Client::from_enqueue_store(fixture.store.clone());
    other.set_spool(Some(fixture.spool.clone()));
    other.enqueue(&[job("x")]).await.expect("spooled");
    assert_eq!(store_calls(), 5);

    fixture.clock.0.store(29_999, Relaxed);
    fixture.expect_spooled(job("x")).await;
    assert_eq!(store_calls(), 5);
    fixture.clock.0.store(30_000, Relaxed);
    fixture.expect_spooled(job("x")).await;
    fixture.expect_spooled(job("x")).await;
    assert_eq!(store_calls(), 6, "one try, and then another rest");

    fixture.clock.0.store(60_000, Relaxed);
    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.expect_stored(job("x")).await;
    fixture.store.set_behaviour(FakeStoreBehaviour::Full);
    let before = store_calls();
    for n in 1..=5 {
        fixture.expect_spooled(job("x")).await;
        assert_eq!(store_calls() - before, n, "counted again");
    }

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.drain().await;
    fixture.expect_stored(job("x")).await;
}

#[tokio::test]
async fn a_full_spool_rejects_the_whole_call() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 2);
    let error = fixture
        .client
        .enqueue(&[job("1"), job("2"), job("3")])
        .await
        .expect_err("all or none");
    assert!(
        matches!(
            &error,
            EnqueueError::Neither {
                spool: SpoolError::Full(_),
                unsure: false,
                ..
            }
        ),
        "{error}"
    );
    assert!(error.to_string().contains("spool_jobs"), "{error}");
    assert_eq!(fixture.spool.list(0, 10).expect("a list"), []);

    fixture
        .client
        .enqueue(&[job("1"), job("2")])
        .await
        .expect("room for two");
    fixture.store.set_behaviour(FakeStoreBehaviour::Silent);
    let error = fixture.client.enqueue(&[job("3")]).await.expect_err("full");
    assert!(
        matches!(error, EnqueueError::Neither { unsure: false, .. }),
        "only those before it were sent: {error}"
    );

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.drain().await;
    assert_eq!(fixture.store.payloads(), ["1", "2"]);
}

#[tokio::test]
async fn a_full_spool_after_a_lost_reply_reports_that_the_job_may_be_stored() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenFull, 0);
    let error = fixture.client.enqueue(&[job("1")]).await.expect_err("full");
    assert!(error.is_unsure(), "{error}");
}

#[tokio::test]
async fn a_job_is_spooled_after_a_second_without_a_reply() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Silent, 100);
    let started_at = monotonic();
    let spooled = fixture
        .expect_spooled(with_id("x", "x", OnConflict::Reject))
        .await;
    let waited = monotonic().duration_since(started_at);
    assert!(waited >= Duration::from_millis(900), "{waited:?}");
    assert!(
        spooled.why.contains("no answer from fake within 1 s"),
        "{}",
        spooled.why
    );

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.drain().await;
    assert_eq!(fixture.store.payloads(), ["x"]);
}

#[tokio::test]
async fn refused_and_invalid_jobs_are_not_spooled() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Refuses, 100);
    let error = fixture
        .client
        .enqueue(&[job("1")])
        .await
        .expect_err("refused");
    assert_eq!(
        error,
        EnqueueError::Store(StoreError::refused("not you".to_owned()))
    );
    assert!(!fixture.spool.exists());

    fixture.store.set_behaviour(FakeStoreBehaviour::Full);
    fixture.expect_spooled(job("1")).await;
    fixture.store.set_behaviour(FakeStoreBehaviour::Refuses);
    let error = fixture
        .client
        .enqueue(&[job("2")])
        .await
        .expect_err("refused");
    assert!(
        matches!(error, EnqueueError::Store(StoreError::Refused { .. })),
        "{error}"
    );

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.expect_stored(job("3")).await;
    assert_eq!(fixture.store.payloads(), ["1", "3"]);

    let invalid = NewJob {
        max_attempts: Some(0),
        ..job("x")
    };
    fixture.store.set_behaviour(FakeStoreBehaviour::Full);
    let error = fixture
        .client
        .enqueue(&[invalid])
        .await
        .expect_err("invalid");
    assert!(
        matches!(error, EnqueueError::Store(StoreError::Invalid(_))),
        "{error}"
    );
}

#[tokio::test]
async fn new_jobs_join_the_spool_while_another_process_drains() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    fixture.expect_spooled(job("1")).await;
    fixture.store.set_behaviour(FakeStoreBehaviour::Up);

    let other = fixture
        .spool
        .drainer("fake")
        .expect("a lock")
        .expect("free");
    assert_eq!(
        fixture.client.drain(None, false).await,
        Err(DrainError::Busy)
    );
    let spooled = fixture.expect_spooled(job("2")).await;
    assert_eq!(
        (spooled.position, &*spooled.why),
        (2, "another process is draining the jobs before it")
    );

    drop(other);
    fixture.drain().await;
    assert_eq!(fixture.store.payloads(), ["1", "2"]);
}

#[tokio::test]
async fn hundreds_of_jobs_of_any_size_are_drained_in_order() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 10_000);
    let sent: Vec<String> = (0..400)
        .map(|n| {
            format!(
                "{n} {}",
                "x".repeat(if n % 40 == 0 { 200 << 10 } else { 10 })
            )
        })
        .collect();
    for some in sent.chunks(100) {
        let jobs: Vec<NewJob> = some.iter().map(|payload| job(payload)).collect();
        let ready = prepare::with_ids(&jobs).expect("ids");
        fixture
            .spool
            .append("fake", &ready, false, false)
            .expect("room");
    }

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    assert_eq!(fixture.drain().await.sent, 400);
    assert!(fixture.store.payloads() == sent, "in order, whole");
    let ids: HashSet<_> = fixture
        .store
        .jobs
        .lock()
        .iter()
        .map(|job| job.id.clone())
        .collect();
    assert_eq!(ids.len(), 400);
}

#[tokio::test]
async fn without_a_spool_the_caller_gets_the_stores_error() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    fixture.client.set_spool(None);
    let error = fixture
        .client
        .enqueue(&[with_id("1", "x", OnConflict::Keep)])
        .await
        .expect_err("full");
    assert_eq!(
        error,
        EnqueueError::Store(StoreError::Full("no room".to_owned()))
    );
    assert!(!fixture.spool.exists());
    assert_eq!(fixture.drain().await, SpoolDrainSummary::default());
}

#[tokio::test]
async fn jobs_for_another_address_are_sent_only_by_a_foreign_drain() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Up, 100);
    let ready = prepare::with_ids(&[job("other")]).expect("ids");
    fixture
        .spool
        .append("elsewhere", &ready, false, false)
        .expect("room");
    fixture.expect_stored(job("mine")).await;
    assert_eq!(fixture.drain().await.sent, 0);
    let rest = fixture.spool.rest("fake").expect("counts");
    assert_eq!(
        (rest.waiting, rest.others),
        (0, vec![("elsewhere".to_owned(), 1)])
    );

    let theirs = fixture
        .spool
        .drainer("elsewhere")
        .expect("a lock")
        .expect("free");
    assert_eq!(
        fixture.client.drain(None, true).await,
        Err(DrainError::Busy),
        "its own drain is at it"
    );

    drop(theirs);
    assert_eq!(
        fixture
            .client
            .drain(None, true)
            .await
            .expect("drained")
            .sent,
        1
    );
    assert_eq!(fixture.store.payloads(), ["mine", "other"]);
}

#[tokio::test]
async fn a_job_that_the_store_refuses_for_now_holds_up_no_other() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    let foreign = || {
        let name = Name::new("foreign").expect("a name");
        NewJob {
            kind: name.clone(),
            queue: name,
            ..job("held")
        }
    };

    fixture.expect_spooled(job("1")).await;
    // One call for all, because five failed calls would pause the requests to the store.
    fixture
        .client
        .enqueue(&vec![foreign(); 5])
        .await
        .expect("spooled");
    fixture.expect_spooled(job("2")).await;

    fixture.store.set_behaviour(FakeStoreBehaviour::RefusesSome);
    fixture.expect_stored(job("3")).await;
    assert_eq!(fixture.store.payloads(), ["1", "2", "3"], "in their order");
    assert_eq!(
        fixture.spool.rest("fake").expect("counts").waiting,
        5,
        "they wait for somebody who mends what is wrong"
    );
    let error = fixture
        .client
        .drain(None, false)
        .await
        .expect_err("refused");
    assert!(
        matches!(&error, DrainError::Store(StoreError::Refused { message: text, .. }) if text.contains("not ours")),
        "{error}"
    );

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.drain().await;
    assert_eq!(fixture.store.payloads()[3..], ["held"; 5]);
}

#[tokio::test]
async fn a_slow_store_with_a_live_connection_does_not_time_out() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Distant, 100);
    fixture.expect_stored(job("1")).await;
    assert_eq!(
        (fixture.store.payloads(), fixture.spool.exists()),
        (vec!["1".to_owned()], false)
    );
}
