//! A removal of many jobs unblocks none of them, wherever it stops.

use hourhand_admin::operate::bulk::change_all;
use hourhand_admin::operate::search::{WAITING, Wanted};
use hourhand_core::job::{Key, NewJob};
use hourhand_store::{Change, FleetLimits, ListQuery, Retention, Store};

use crate::conformance::fixture::*;
use crate::conformance::work::keys::{at_once, claim_with, ids, limited, ordered};

fn limits() -> FleetLimits {
    FleetLimits { key: at_once(1), ..FleetLimits::default() }
}

/// Fills the queue `ship` with blocked jobs of that kind. No runner serves the kind `charge`. Returns how many jobs wait.
async fn fill(store: &dyn Store, hand: &mut Hand<'_>) -> u64 {
    let charge = || NewJob { queue: name("ship"), ..job("charge") };
    let mut jobs = vec![charge().in_batch("inner")];
    let keys = Vec::from_iter((0..90).map(|key| format!("order-{key}")));
    jobs.extend(keys.iter().map(|key| charge().with_key(Key::Ordering(key))));
    let charges = enqueue_all(store, &jobs).await.len();

    enqueue_all(store, &[ordered("ship", "retries", "long"), limited("ship", "runs", "one")]).await;
    let holders = claim_with(hand, "ship", limits()).await;
    assert_eq!(ids(&holders), ["retries", "runs"]);
    hand.settle(&holders[0], retry(3_600_000)).await;

    let mut jobs = vec![job("ship").with_key(Key::AfterBatch("inner")).in_batch("outer")];
    for key in keys.iter().cycle().take(270) {
        jobs.extend([key.as_str(), "long"].map(|key| job("ship").with_key(Key::Ordering(key))));
    }
    jobs.extend([Key::Limit("one"), Key::AfterBatch("outer")].map(|key| job("ship").with_key(key)));
    for some in jobs.chunks(250) {
        enqueue_all(store, some).await;
    }
    (charges + 1 + jobs.len()) as u64
}

/// Calls `step` until it has removed all jobs, and claims after each call.
async fn starts_nothing(store: &dyn Store, step: impl AsyncFn() -> u64) {
    let mut hand = Hand::new(store, "s");
    let all = fill(store, &mut hand).await;
    let mut removed = 0;
    while removed < all {
        let more = step().await;
        assert!((1..all).contains(&more), "{more} after {removed} of {all}");
        removed += more;
        assert_eq!(ids(&claim_with(&mut hand, "ship", limits()).await), [""; 0], "after {removed} of {all}");
    }
    assert_eq!((removed, step().await), (all, 0));
}

/// Stops a change of all waiting jobs after its first call of the store.
async fn first_step(store: &dyn Store, change: Change) -> u64 {
    let query = ListQuery { states: WAITING.to_vec(), ..ListQuery::default() };
    let (counts, ended) =
        change_all(store, change, "", (query, &Wanted::default()), |_| true, |counts| counts.done == 0).await;
    ended.expect("the store answers");
    counts.done
}

pub(crate) async fn a_purge_unblocks_none_of_its_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    starts_nothing(store, async || store.purge(&name("ship")).await.expect("purged").0).await;
}

pub(crate) async fn a_bulk_delete_unblocks_none_of_its_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    starts_nothing(store, async || first_step(store, Change::Delete).await).await;
}

pub(crate) async fn a_bulk_cancel_unblocks_none_of_its_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    starts_nothing(store, async || first_step(store, Change::Cancel(Retention::FINISHED)).await).await;
}
