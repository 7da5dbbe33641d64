//! Counts of runs by minute.

use std::sync::Arc;
use std::time::Duration;

use hourhand_store::records::minutes::{BUCKETS, MINUTE_KINDS_MAX, OTHERS, REPORT_MAX};
use hourhand_store::store_view::StoreStatsCache;
use hourhand_store::{
    KindMinuteCounts, MINUTES_KEPT, MinuteCountStore, RepairStore, SessionId, Store, StoreError,
};

use crate::fixture::*;

const HANDLER: &str = "0123456789ab";

fn session(text: &str) -> SessionId {
    SessionId(text.into())
}

async fn this_minute(store: &dyn Store) -> u64 {
    store.counts().await.expect("counts").now_ms / 60_000
}

/// So many completed runs.
fn runs(minute: u64, kind: &str, count: u64) -> KindMinuteCounts {
    let mut runs = KindMinuteCounts::new(minute, kind, HANDLER);
    runs.outcomes[0] = count;
    (runs.start_delay[0], runs.run[BUCKETS - 1]) = (count, count);
    runs
}

/// What the store has from a minute on, by minute and kind.
async fn since(store: &dyn Store, minute: u64) -> Vec<KindMinuteCounts> {
    let mut all = store
        .minute_counts_since(minute)
        .await
        .expect("counts of runs");
    assert!(
        all.is_sorted_by_key(|kind| kind.minute),
        "in order of minute"
    );
    all.sort_by(|a, b| (a.minute, &a.kind, &a.handler).cmp(&(b.minute, &b.kind, &b.handler)));
    all
}

/// Whether a text is anywhere in the store.
pub(crate) async fn holds<B: Fixture>(fixture: &B, text: &str) -> bool {
    let contents = String::from_utf8_lossy(&fixture.contents().await).into_owned();
    // SQLite's texts are shown as lists of bytes.
    let bytes = format!("{:?}", text.as_bytes());
    contents.contains(text) || contents.contains(bytes.trim_matches(['[', ']']))
}

pub async fn runs_of_all_sessions_are_added_up_and_a_repeat_adds_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    assert_eq!(since(store, 0).await, []);
    let now = this_minute(store).await;
    let (one, two) = (session("one"), session("two"));
    let mut other = KindMinuteCounts::new(now, "mail", "ba9876543210");
    other.outcomes = [0, 1, 2, 3, 4, 5, 1 << 50];
    let held = KindMinuteCounts {
        handler: String::new(),
        ..runs(now, "mail", 1)
    };
    let first = [
        runs(now - 1, "mail", 3),
        runs(now, "mail", 5),
        other.clone(),
        held.clone(),
    ];
    assert_eq!(store.add_minute_counts(&one, 1, &first).await, Ok(()));
    assert_eq!(
        store.add_minute_counts(&one, 1, &first).await,
        Ok(()),
        "the same call again, after a lost reply"
    );
    assert_eq!(
        since(store, 0).await,
        [
            first[0].clone(),
            held.clone(),
            first[1].clone(),
            other.clone()
        ]
    );

    assert_eq!(
        store
            .add_minute_counts(&two, 1, &[runs(now, "mail", 10), runs(now, "a.b", 1)])
            .await,
        Ok(())
    );
    assert_eq!(
        store
            .add_minute_counts(&one, 2, &[runs(now, "mail", 100), runs(now, "mail", 1_000)])
            .await,
        Ok(())
    );
    assert_eq!(
        store
            .add_minute_counts(&one, 2, &[runs(now, "mail", 7)])
            .await,
        Ok(()),
        "a repeat"
    );
    assert_eq!(
        store.add_minute_counts(&one, 3, &[]).await,
        Ok(()),
        "nothing new"
    );
    let current = [runs(now, "a.b", 1), held, runs(now, "mail", 1_115), other];
    assert_eq!(since(store, now).await, current);
    assert_eq!(since(store, now - 1).await.len(), 5);
    assert_eq!(since(store, now + 5).await, []);
    assert_eq!(since(store, u64::MAX).await, []);

    let elsewhere = fixture.open("other").await;
    assert_eq!(since(&elsewhere, 0).await, [], "another namespace");
    assert_eq!(
        elsewhere
            .add_minute_counts(&one, 1, &[runs(now, "mail", 1)])
            .await,
        Ok(())
    );
    assert_eq!(since(store, now).await, current);
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn of_many_kinds_in_a_minute_the_last_are_counted_together<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = this_minute(store).await;
    let of = |number: usize| runs(now, &format!("kind{number}"), 1);
    for report in 0..4 {
        let kinds: Vec<KindMinuteCounts> = (0..100).map(|kind| of(100 * report + kind)).collect();
        assert_eq!(
            store
                .add_minute_counts(&session("s"), 1 + report as u64, &kinds)
                .await,
            Ok(())
        );
    }
    assert_eq!(
        store
            .add_minute_counts(&session("s"), 5, &[of(0), of(999)])
            .await,
        Ok(())
    );
    let kinds = since(store, now).await;
    assert_eq!(kinds.len(), MINUTE_KINDS_MAX + 1);
    let find = |name: &str| {
        kinds
            .iter()
            .find(|kind| kind.kind == name)
            .expect("it is counted")
    };
    assert_eq!((find("kind0").runs(), find("kind299").runs()), (2, 1));
    assert_eq!(
        *find(OTHERS),
        KindMinuteCounts {
            handler: String::new(),
            ..runs(now, OTHERS, 101)
        }
    );
}

pub async fn counts_of_old_minutes_go<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = this_minute(store).await;
    let report = [
        runs(now - MINUTES_KEPT, "old", 1),
        // The test may take more than a minute on a busy machine.
        runs(now + 2 - MINUTES_KEPT, "kept", 1),
        runs(now, "now", 1),
        runs(now + 30, "ahead", 1),
    ];
    assert_eq!(
        store.add_minute_counts(&session("s"), 1, &report).await,
        Ok(())
    );
    assert_eq!(since(store, 0).await, report[1..3]);
    for (kind, is_kept) in [
        ("old", false),
        ("kept", true),
        ("now", true),
        ("ahead", false),
    ] {
        assert_eq!(
            holds(&fixture, &format!("{kind} {HANDLER}")).await,
            is_kept,
            "{kind}"
        );
    }
    if fixture.pass_time((MINUTES_KEPT + 1) * 60_000).await {
        assert_eq!(since(store, 0).await, []);
        let next = [runs(this_minute(store).await, "next", 1)];
        assert_eq!(
            store.add_minute_counts(&session("s"), 2, &next).await,
            Ok(())
        );
        assert_eq!(since(store, 0).await, next);
        assert!(!holds(&fixture, &format!("now {HANDLER}")).await);
    }
}

pub async fn viewers_share_a_reading_and_earlier_minutes_are_read_once<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = this_minute(store).await;
    let runs_of = |count| {
        [
            runs(now - 60, "mail", count),
            runs(now - 5, "mail", count),
            runs(now, "mail", count),
        ]
    };
    assert_eq!(
        store.add_minute_counts(&session("s"), 1, &runs_of(1)).await,
        Ok(())
    );
    let view = StoreStatsCache::new(Arc::new(fixture.open(NAMESPACE).await));
    let began = hourhand_core::clock::monotonic();
    let first = view.last_hour().await.expect("read");
    assert_eq!(first.counts, runs_of(1)[1..], "an hour has 60 minutes");
    assert!((now..now + 2).contains(&first.minute), "{first:?}");

    assert_eq!(
        store.add_minute_counts(&session("s"), 2, &runs_of(1)).await,
        Ok(())
    );
    let second = loop {
        let read = view.last_hour().await.expect("read");
        if !Arc::ptr_eq(&first, &read) {
            break read;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert!(
        began.elapsed() >= Duration::from_secs(1),
        "it is read once a second"
    );
    assert_eq!(
        second.counts,
        [runs(now - 5, "mail", 1), runs(now, "mail", 2)]
    );
}

pub async fn a_report_against_the_rules_is_refused<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now = this_minute(store).await;
    let good = runs(now, "mail", 1);
    let with =
        |kind: &str, handler: &str| vec![good.clone(), KindMinuteCounts::new(now, kind, handler)];
    for bad in [
        with("a b", ""),
        with("a\n", ""),
        with("", ""),
        with("a", "-"),
        with("a", "0123456789abc"),
        vec![good.clone(); REPORT_MAX + 1],
    ] {
        let refused = store.add_minute_counts(&session("s"), 1, &bad).await;
        assert!(
            matches!(refused, Err(StoreError::Invalid(_))),
            "{refused:?}"
        );
    }
    let refused = store
        .add_minute_counts(&session("a b"), 1, std::slice::from_ref(&good))
        .await;
    assert!(
        matches!(refused, Err(StoreError::Invalid(_))),
        "{refused:?}"
    );
    assert_eq!(since(store, 0).await, []);
    assert_eq!(
        store
            .add_minute_counts(&session("s"), 1, &vec![good; REPORT_MAX])
            .await,
        Ok(())
    );
    assert_eq!(
        since(store, 0).await,
        [runs(now, "mail", REPORT_MAX as u64)]
    );
}
