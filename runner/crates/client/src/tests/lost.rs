//! After a lost reply, no job is stored twice, and the latest replacement wins.

use super::super::fake::RUNNING;
use super::*;

#[tokio::test]
async fn a_job_whose_reply_was_lost_is_stored_once_with_any_on_conflict() {
    for on_conflict in [
        OnConflict::Keep,
        OnConflict::Replace,
        OnConflict::Reschedule,
        OnConflict::Reject,
    ] {
        let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenFull, 100);
        // Another client's job arrives in between. The repeat must not change the order.
        fixture
            .expect_spooled(with_id("mine", "x", on_conflict))
            .await;
        fixture.store.set_behaviour(FakeStoreBehaviour::Up);
        fixture
            .store
            .insert(&[with_id("theirs", "y", OnConflict::Keep)])
            .expect("taken");
        assert_eq!(
            fixture.drain().await,
            SpoolDrainSummary {
                sent: 1,
                ..SpoolDrainSummary::default()
            },
            "{on_conflict:?}"
        );
        assert_eq!(
            fixture.store.payloads(),
            ["mine", "theirs"],
            "{on_conflict:?}"
        );
    }
}

#[tokio::test]
async fn a_job_without_an_id_whose_reply_was_lost_is_stored_once() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenFull, 100);
    fixture.expect_spooled(job("no id")).await;
    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    fixture.drain().await;
    assert_eq!(fixture.store.payloads(), ["no id"]);
}

#[tokio::test]
async fn of_two_replacements_in_one_call_the_later_one_counts_after_a_lost_reply_too() {
    let both = [
        with_id("v1", "x", OnConflict::Replace),
        with_id("v2", "x", OnConflict::Replace),
    ];
    let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenFull, 100);
    fixture.client.enqueue(&both).await.expect("spooled");
    assert_eq!(fixture.store.payloads(), ["v2"]);
    fixture
        .store
        .insert(&[with_id("theirs", "y", OnConflict::Keep)])
        .expect("taken");

    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    assert_eq!(
        fixture.drain().await,
        SpoolDrainSummary {
            sent: 2,
            ..SpoolDrainSummary::default()
        }
    );
    assert_eq!(
        fixture.store.payloads(),
        ["v2", "theirs"],
        "neither came again"
    );

    let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenUp, 100);
    fixture.client.enqueue(&both).await.expect("stored");
    assert_eq!(fixture.store.payloads(), ["v2"]);

    // The later one was sent, and the earlier one was not.
    let fixture = ClientFixture::new(FakeStoreBehaviour::Up, 100);
    let [v1, v2] = &prepare::with_ids(&both).expect("ids")[..] else {
        panic!("two")
    };
    fixture
        .spool
        .append("fake", std::slice::from_ref(v1), false, false)
        .expect("room");
    fixture
        .spool
        .append("fake", std::slice::from_ref(v2), true, false)
        .expect("room");
    fixture
        .store
        .insert(std::slice::from_ref(v2))
        .expect("taken");
    assert_eq!(fixture.drain().await.sent, 2);
    assert_eq!(fixture.store.payloads(), ["v2"]);
}

#[tokio::test]
async fn a_link_that_is_too_slow_for_a_batch_is_drained_all_the_same() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
    let policies = [OnConflict::Replace, OnConflict::Keep, OnConflict::Reject];
    let jobs: Vec<NewJob> = (0..20)
        .map(|n| with_id(&n.to_string(), &n.to_string(), policies[n % 3]))
        .collect();
    fixture.client.enqueue(&jobs).await.expect("spooled");

    fixture
        .store
        .set_behaviour(FakeStoreBehaviour::LosesBatchReplies);
    assert_eq!(
        fixture.drain().await,
        SpoolDrainSummary {
            sent: 20,
            ..SpoolDrainSummary::default()
        }
    );
    assert!(
        fixture
            .store
            .payloads()
            .into_iter()
            .eq((0..20).map(|n| n.to_string())),
        "in order, each once"
    );
    assert_eq!(fixture.spool.list(0, 10).expect("a list"), []);
}

#[tokio::test]
async fn a_reschedule_that_may_have_been_done_is_not_set_aside() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::Up, 100);
    fixture
        .expect_stored(with_id("theirs", "x", OnConflict::Keep))
        .await;
    fixture
        .store
        .set_behaviour(FakeStoreBehaviour::LosesReplyThenFull);
    fixture
        .expect_spooled(with_id("", "x", OnConflict::Reschedule))
        .await;

    // It was due, and runs.
    fixture.store.jobs.lock()[0].payload = RUNNING.into();
    fixture
        .expect_spooled(with_id("", "x", OnConflict::Reschedule))
        .await;
    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    let drained = fixture.drain().await;
    assert_eq!(
        drained,
        SpoolDrainSummary {
            sent: 1,
            set_aside: 1,
            left: false
        },
        "the second never was there"
    );

    // A drain into a full store has stored nothing, so it must leave no mark on the row.
    fixture.store.set_behaviour(FakeStoreBehaviour::Full);
    fixture
        .expect_spooled(with_id("", "x", OnConflict::Reschedule))
        .await;
    assert!(matches!(
        fixture.client.drain(None, false).await,
        Err(DrainError::Store(StoreError::Full(_)))
    ));
    fixture.store.set_behaviour(FakeStoreBehaviour::Up);
    assert_eq!(
        fixture.drain().await,
        SpoolDrainSummary {
            set_aside: 1,
            ..SpoolDrainSummary::default()
        }
    );
}

#[tokio::test]
async fn a_refusal_after_a_lost_reply_leaves_open_what_became_of_the_jobs() {
    let fixture = ClientFixture::new(FakeStoreBehaviour::LosesReplyThenRefuses, 100);
    let error = fixture
        .client
        .enqueue(&[job("1")])
        .await
        .expect_err("refused");
    assert!(error.is_unsure(), "{error}");
    assert!(
        error
            .to_string()
            .contains("an answer was lost, and now: store refused: not you"),
        "{error}"
    );
    assert_eq!(fixture.store.payloads(), ["1"]);
}

#[tokio::test]
async fn a_drain_that_dies_after_the_stores_answer_is_repeated_without_harm() {
    for on_conflict in [OnConflict::Keep, OnConflict::Reject, OnConflict::Replace] {
        let fixture = ClientFixture::new(FakeStoreBehaviour::Full, 100);
        for id in ["a", "b", "c"] {
            fixture.expect_spooled(with_id(id, id, on_conflict)).await;
        }

        // The reply is lost, and the drain ends without recording a result.
        fixture
            .store
            .set_behaviour(FakeStoreBehaviour::LosesReplyThenFull);
        let died = fixture.client.drain(None, false).await;
        assert!(
            matches!(died, Err(DrainError::Store(StoreError::Unreachable(_)))),
            "{died:?}"
        );
        assert_eq!(fixture.store.payloads(), ["a"], "a drain begins with one");

        fixture
            .store
            .insert(&[with_id("theirs", "y", OnConflict::Keep)])
            .expect("taken");
        fixture.store.set_behaviour(FakeStoreBehaviour::Up);
        assert_eq!(
            fixture.drain().await,
            SpoolDrainSummary {
                sent: 3,
                ..SpoolDrainSummary::default()
            }
        );
        assert_eq!(
            fixture.store.payloads(),
            ["a", "theirs", "b", "c"],
            "a is where it was"
        );
    }
}
