use hourhand_sqlite::{SqliteOptions, SqliteStore};
use tempfile::TempDir;

use super::*;
use crate::samples::{NOW, name};

fn store() -> (SqliteStore, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = SqliteStore::open(
        &dir.path().join("jobs.db"),
        &name("n"),
        SqliteOptions::default(),
    );
    (store.expect("a store"), dir)
}

/// Records the event `later_ms` after `NOW`, and returns the counts in the list.
async fn record_and_list_counts(
    store: &dyn Store,
    event: FleetEventRecord,
    later_ms: u64,
) -> Vec<u64> {
    record_at(store, event, NOW + later_ms)
        .await
        .expect("recorded");

    let events = list(store).await.expect("a list");
    events.iter().map(|event| event.count).collect()
}

#[tokio::test]
async fn close_repeats_of_one_subject_are_one_event() {
    let (store, _dir) = store();
    let pause = |who| FleetEventRecord::new(FleetEventType::Action, "pause", "paused").by(who);

    assert_eq!(record_and_list_counts(&store, pause("ada"), 0).await, [1]);
    assert_eq!(
        record_and_list_counts(&store, pause("ada").with_count(4), 600_000).await,
        [5]
    );
    assert_eq!(
        record_and_list_counts(&store, pause("bob").with_count(2), 600_001).await,
        [2, 5]
    );
    assert_eq!(
        record_and_list_counts(&store, pause("ada"), 1_200_001).await,
        [1, 2, 5]
    );
}

#[tokio::test]
async fn rare_refusals_do_not_add_up() {
    let (store, _dir) = store();
    for (later_ms, counts) in [(0, &[1][..]), (120_000, &[2]), (240_001, &[1, 2])] {
        let refusal = FleetEventRecord::new(FleetEventType::EnqueuesRefused, "400", "");
        assert_eq!(
            record_and_list_counts(&store, refusal, later_ms).await,
            counts
        );
    }
}

#[tokio::test]
async fn a_loss_counts_once_outlasts_a_flood_and_is_acknowledged_only_as_shown() {
    let (store, _dir) = store();
    let loss = |intact_ms| {
        FleetEventRecord::new(FleetEventType::DataLost, "store", "lost")
            .happened_after(NOW + intact_ms)
    };
    let oldest_id = async || {
        list(&store)
            .await
            .expect("a list")
            .pop()
            .expect("the oldest")
            .id
    };

    assert_eq!(record_and_list_counts(&store, loss(0), 5).await, [1]);
    assert_eq!(
        record_and_list_counts(&store, loss(1), 6).await,
        [1],
        "another runner"
    );

    let shown_id = oldest_id().await;
    assert_eq!(
        record_and_list_counts(&store, loss(7), 9_000_000).await,
        [2]
    );
    assert!(
        acknowledge(&store, &shown_id, "ada")
            .await
            .unwrap()
            .is_none()
    );

    for n in 1..=110 {
        let action = FleetEventRecord::new(FleetEventType::Action, n.to_string(), "");
        let counts = record_and_list_counts(&store, action, 9_000_000 + n).await;
        assert_eq!(
            (counts.len() as u64, counts.last()),
            (n.min(100) + 1, Some(&2))
        );
    }

    acknowledge(&store, &oldest_id().await, "ada")
        .await
        .expect("it is there");
    assert_eq!(
        record_and_list_counts(&store, loss(8), 9_001_000)
            .await
            .len(),
        101,
        "a runner that comes back late"
    );
    assert_eq!(
        record_and_list_counts(&store, loss(9_001_000), 9_002_000)
            .await
            .len(),
        102
    );
}
