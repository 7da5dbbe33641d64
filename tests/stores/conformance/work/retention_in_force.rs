//! A prune applies the limits that are in force to stored jobs.

use hourhand_core::job::facts::set_awaited;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::outcome::Outcome;
use hourhand_store::{JobListQuery, KindRetention, PruneJobs, Retention, RetentionInForce, Store};

use super::retention_dead::end;
use crate::fixture::*;

const HOUR_MS: u64 = 3_600_000;

fn age(age_ms: u64) -> Retention {
    Retention {
        age_ms: Some(age_ms),
        ..KEEP
    }
}

/// Prunes as a runner does that serves only the kind `served`, with these limits for all states.
async fn prune_with(store: &dyn Store, retention: Retention) {
    let limits = KindRetention {
        finished: retention,
        dead: retention,
    };
    let in_force =
        RetentionInForce::new(move |lane| (lane.kind.as_str() == "served").then_some(limits));

    pass(store, 2).await;
    while store.prune(&in_force).await.expect("pruned").more {}
}

/// The stored jobs of a kind in a state.
async fn stored(store: &dyn Store, kind: &str, state: JobState) -> Vec<JobView> {
    let mut query = JobListQuery {
        kind: Some(name(kind)),
        states: vec![state],
        limit: 1_000,
        ..JobListQuery::default()
    };

    let mut jobs = Vec::new();
    loop {
        let page = store.list(&query).await.expect("a page");
        jobs.extend(page.items);
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            return jobs;
        }
    }
}

async fn dates(store: &dyn Store, state: JobState) -> Vec<Option<u64>> {
    let jobs = stored(store, "served", state).await;
    jobs.iter().map(|job| job.kept_until_ms).collect()
}

pub async fn a_shorter_age_removes_stored_jobs_of_its_kind_but_no_dead_letter<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    end(store, "served", 3, completed(b""), age(9 * HOUR_MS)).await;
    end(store, "served", 2, Outcome::Cancelled, KEEP).await;
    end(store, "served", 2, dead(), age(9 * HOUR_MS)).await;
    end(store, "other", 4, completed(b""), age(9 * HOUR_MS)).await;
    let before = dates(store, JobState::Completed).await;
    let of_dead_letters = dates(store, JobState::Dead).await;
    assert_eq!(dates(store, JobState::Cancelled).await, [None, None]);

    prune_with(store, age(HOUR_MS)).await;
    let earlier: Vec<_> = before
        .iter()
        .map(|date| Some(date.expect("a date") - 8 * HOUR_MS))
        .collect();
    assert_eq!(dates(store, JobState::Completed).await, earlier);
    assert_eq!(fixture.audit().await, Vec::<String>::new());

    prune_with(store, age(1)).await;
    assert_eq!(dates(store, JobState::Completed).await, []);
    assert_eq!(dates(store, JobState::Cancelled).await, []);
    assert_eq!(dates(store, JobState::Dead).await, of_dead_letters);
    assert_eq!(stored(store, "other", JobState::Completed).await.len(), 4);

    // A command with other settings has ended this one.
    end(store, "served", 1, Outcome::Cancelled, KEEP).await;
    prune_with(store, age(1)).await;
    assert_eq!(dates(store, JobState::Cancelled).await, []);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_longer_age_saves_all_stored_jobs_however_many_are_past_their_dates<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    end(store, "served", 2_100, completed(b""), age(1)).await;
    end(store, "served", 5, dead(), age(1)).await;

    prune_with(store, age(HOUR_MS)).await;
    let in_an_hour = dates(store, JobState::Dead).await;
    assert_eq!(in_an_hour.iter().flatten().count(), 5);

    // A runner that doesn't serve the kind goes by the new dates.
    let pruned = store.prune(&RetentionInForce::default()).await;
    assert_eq!(pruned.expect("pruned").jobs, 0);

    prune_with(store, KEEP).await;
    assert_eq!(dates(store, JobState::Completed).await, [None; 2_100]);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_lower_count_or_size_removes_the_oldest_stored_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    end(store, "served", 1_200, completed(b""), KEEP).await;
    end(store, "other", 30, completed(b""), KEEP).await;
    pass(store, 2).await;
    end(store, "served", 5, completed(b"newest"), KEEP).await;

    let twenty = Retention {
        count: Some(20),
        ..KEEP
    };
    prune_with(store, twenty).await;
    let left = stored(store, "served", JobState::Completed).await;
    assert_eq!(left.len(), 20);
    assert_eq!(left.iter().filter(|job| job.result.is_some()).count(), 5);

    let one_byte = Retention {
        bytes: Some(1),
        ..KEEP
    };
    prune_with(store, one_byte).await;
    assert_eq!(dates(store, JobState::Completed).await, []);
    assert_eq!(stored(store, "other", JobState::Completed).await.len(), 30);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_awaited_job_outlasts_a_limit_of_zero<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut awaited = job_with_id("served", "awaited");
    set_awaited(&mut awaited);
    enqueue_all(store, &[awaited, job("served")]).await;
    let mut hand = ManualRunner::new(store, "finisher");
    for claimed in hand.claim(&["served"], 2).await {
        hand.settle_with_retention(&claimed, completed(b""), age(HOUR_MS))
            .await;
    }
    let date_ms = view(store, &id("awaited"))
        .await
        .kept_until_ms
        .expect("a date");

    let none = Retention {
        count: Some(0),
        ..KEEP
    };
    prune_with(store, none).await;
    assert_eq!(
        dates(store, JobState::Completed).await,
        [Some(date_ms - HOUR_MS + 120_000)]
    );
}
