//! A purge unblocks none of its jobs, wherever it stops.

use hourhand_core::job::{ConcurrencyKey, NewJob};
use hourhand_store::{FleetLimits, ManageQueues, Store};

use crate::fixture::*;
use crate::work::keys::{at_once, claim_with, ids, limited, ordered};

fn limits() -> FleetLimits {
    FleetLimits {
        key: at_once(1),
        ..FleetLimits::default()
    }
}

/// Fills the queue `ship` with blocked jobs of that kind. No runner serves the kind `charge`. Returns how many jobs wait.
async fn fill(store: &dyn Store, hand: &mut ManualRunner<'_>) -> u64 {
    let charge = || NewJob {
        queue: name("ship"),
        ..job("charge")
    };
    let mut jobs = vec![charge().in_batch("inner")];
    let keys = Vec::from_iter((0..90).map(|key| format!("order-{key}")));
    jobs.extend(
        keys.iter()
            .map(|key| charge().with_key(ConcurrencyKey::Ordering(key))),
    );
    let charges = enqueue_all(store, &jobs).await.len();

    enqueue_all(
        store,
        &[
            ordered("ship", "retries", "long"),
            limited("ship", "runs", "one"),
        ],
    )
    .await;
    let holders = claim_with(hand, "ship", limits()).await;
    assert_eq!(ids(&holders), ["retries", "runs"]);
    hand.settle(&holders[0], retry(3_600_000)).await;

    let mut jobs = vec![
        job("ship")
            .with_key(ConcurrencyKey::AfterBatch("inner"))
            .in_batch("outer"),
    ];
    for key in keys.iter().cycle().take(270) {
        jobs.extend(
            [key.as_str(), "long"].map(|key| job("ship").with_key(ConcurrencyKey::Ordering(key))),
        );
    }
    jobs.extend(
        [
            ConcurrencyKey::Limit("one"),
            ConcurrencyKey::AfterBatch("outer"),
        ]
        .map(|key| job("ship").with_key(key)),
    );
    for some in jobs.chunks(250) {
        enqueue_all(store, some).await;
    }
    (charges + 1 + jobs.len()) as u64
}

pub async fn a_purge_unblocks_none_of_its_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let step = async || {
        store
            .purge_step(&name("ship"), None)
            .await
            .expect("purged")
            .jobs
    };
    let mut hand = ManualRunner::new(store, "s");
    let all = fill(store, &mut hand).await;
    let mut removed = 0;
    while removed < all {
        let more = step().await;
        assert!((1..all).contains(&more), "{more} after {removed} of {all}");
        removed += more;
        assert_eq!(
            ids(&claim_with(&mut hand, "ship", limits()).await),
            [""; 0],
            "after {removed} of {all}"
        );
    }
    assert_eq!((removed, step().await), (all, 0));
}
