//! The record of canaries, and the journals of attempts.

use hourhand_store::{
    CanaryStore, ChangeJobs, JournalStore, JournalWrite, PruneJobs, RepairStore, RetentionInForce,
    SettleReply, StoreError, StoredCanaries,
};

use crate::fixture::*;

pub async fn the_record_of_canaries_changes_once_from_each_version<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let stored = |version, record: &str| {
        Ok(StoredCanaries {
            version,
            record: record.to_owned(),
        })
    };
    assert_eq!(store.canaries().await, stored(0, ""));
    assert_eq!(store.change_canaries(0, "{\"é\":1}").await, Ok(Some(1)));
    assert_eq!(
        store.change_canaries(0, "{\"é\":1}").await,
        Ok(Some(1)),
        "the same call again, after a lost reply"
    );
    assert_eq!(
        store.change_canaries(0, "{}").await,
        Ok(None),
        "somebody else was faster"
    );
    assert_eq!(store.canaries().await, stored(1, "{\"é\":1}"));
    assert_eq!(store.change_canaries(1, "{}").await, Ok(Some(2)));
    let long = store.change_canaries(2, &"x".repeat((1 << 20) + 1)).await;
    assert!(matches!(long, Err(StoreError::Invalid(_))), "{long:?}");
    assert_eq!(fixture.open("other").await.canaries().await, stored(0, ""));
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_heartbeat_tells_the_version_of_the_canaries<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let hand = ManualRunner::new(store, "s");
    assert_eq!(hand.heartbeat().await.canaries, 0);
    store.change_canaries(0, "{}").await.expect("changed");
    assert_eq!(hand.heartbeat().await.canaries, 1);
}

pub async fn a_journal_needs_the_lease_and_goes_with_its_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let job = job_with_id("a", "one");
    enqueue_one(store, &job).await;
    let place = job_ref("a", "one");
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    let write = |lease: &hourhand_store::Lease, attempt, journal: &'static [u8]| JournalWrite {
        lease: lease.clone(),
        attempt,
        journal: journal.into(),
    };
    assert_eq!(store.journal(&place, None).await, Ok(None));
    assert_eq!(
        store
            .write_journals(&[write(&forged(&claimed.lease), 1, b"no")])
            .await,
        Ok(vec![SettleReply::Stale])
    );
    assert_eq!(
        store
            .write_journals(&[write(&claimed.lease, 1, b"\0first\n\xff")])
            .await,
        Ok(vec![SettleReply::Done])
    );
    hand.settle(&claimed, retry(0)).await;
    let again = hand.claim_when_due("a").await;
    assert_eq!(
        store
            .write_journals(&[write(&claimed.lease, 1, b"late")])
            .await,
        Ok(vec![SettleReply::Stale])
    );
    assert_eq!(
        store
            .write_journals(&[write(&again.lease, 2, b"second")])
            .await,
        Ok(vec![SettleReply::Done])
    );
    hand.settle(&again, dead()).await;

    let journal = async |attempt| {
        let journal = store.journal(&place, attempt).await.expect("read");
        journal.map(|journal| (journal.attempt, journal.journal.to_vec()))
    };
    assert_eq!(
        journal(None).await,
        Some((2, b"second".to_vec())),
        "the last one"
    );
    assert_eq!(journal(Some(1)).await, Some((1, b"\0first\n\xff".to_vec())));
    assert_eq!(journal(Some(3)).await, None);
    let stored = store
        .journal(&place, Some(1))
        .await
        .expect("read")
        .expect("a journal");
    assert_eq!(store.doctor(false).await, Ok(vec![]));

    let other = fixture.open("other").await;
    assert_eq!(
        other.copy_journal(&place, &stored).await,
        Ok(false),
        "there is no such job"
    );
    enqueue_one(&other, &job).await;
    assert_eq!(other.copy_journal(&place, &stored).await, Ok(true));
    assert_eq!(other.journal(&place, None).await, Ok(Some(stored)));

    store
        .delete(std::slice::from_ref(&place))
        .await
        .expect("deleted");
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    assert_eq!(journal(None).await, None);
    enqueue_one(store, &job).await;
    assert_eq!(journal(None).await, None, "the new job has none");
}
