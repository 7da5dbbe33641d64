//! Heartbeats: what they send and return.

use hourhand_core::job::{DueTime, NewJob, Priority};
use hourhand_store::{
    CLAIM_LANES_MAX, EnqueueJobs, Lane, ManageQueues, RunnerSessionStore, SessionId, StoreError,
};

use crate::fixture::*;
use crate::work::reclaim::reclaim_all;

pub async fn a_heartbeat_shows_every_session<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let (one, two) = (
        ManualRunner::new(store, "s1"),
        ManualRunner::new(store, "s2"),
    );
    let first = one.heartbeat().await;
    assert_eq!(first.sessions.len(), 1);
    two.heartbeat().await;
    let second = one.heartbeat().await;
    assert_eq!(second.sessions.len(), 2);
    let beat_of = |pulse: &hourhand_store::HeartbeatReply, name: &str| {
        pulse
            .sessions
            .iter()
            .find(|s| &*s.session.0 == name)
            .map(|s| s.beat)
    };
    assert_ne!(
        beat_of(&first, "s1"),
        beat_of(&second, "s1"),
        "each heartbeat changes the beat"
    );
    assert!(second.now_us >= first.now_us && first.now_us > 1_600_000_000_000_000);
    let third = two.heartbeat().await;
    assert_eq!(
        beat_of(&second, "s1"),
        beat_of(&third, "s1"),
        "and nothing else does"
    );
    let seen = store.sessions().await.expect("sessions");
    assert_eq!(
        seen.iter()
            .find(|s| s.session == one.session)
            .and_then(|s| s.info.clone()),
        Some(info(&one.session))
    );
    let report = serde_json::value::to_raw_value(&["any", "JSON"]).expect("a report");
    store
        .heartbeat(&one.session, &info(&one.session), Some(&report), 0, &[])
        .await
        .expect("a pulse");
    let reports = store.registered().await.expect("sessions").reports;
    let reports: Vec<_> = reports
        .iter()
        .map(|(session, report)| (session, report.get()))
        .collect();
    assert_eq!(reports, [(&one.session, report.get())]);
    let heard = store
        .heartbeat(&two.session, &info(&two.session), None, 0, &[])
        .await
        .expect("a pulse");
    assert_eq!(
        Vec::from_iter(
            heard
                .reports
                .iter()
                .map(|(session, report)| (session, report.get()))
        ),
        reports
    );
    store.end_session(&one.session).await.expect("ended");
    assert_eq!(store.sessions().await.expect("sessions").len(), 1);
}

pub async fn heartbeat_returns_the_next_due_time_of_its_lanes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let told =
        |pulse: hourhand_store::HeartbeatReply| (pulse.next_due_ms, pulse.leased, pulse.lanes);
    assert_eq!(
        told(hand.heartbeat().await),
        (None, false, 0),
        "there is nothing"
    );
    let due = |ms| NewJob {
        due: DueTime::In(ms),
        ..job("a")
    };
    let due_of = |job: NewJob| async move { store.enqueue(&[job]).await.expect("taken")[0].due_ms };
    due_of(job("elsewhere")).await;
    assert_eq!(
        told(hand.heartbeat().await),
        (None, false, 1),
        "not in its lanes"
    );
    let later = due_of(due(60_000)).await;
    assert_eq!(told(hand.heartbeat().await), (Some(later), false, 2));
    let sooner = due_of(NewJob {
        priority: Priority::Low,
        ..due(30_000)
    })
    .await;
    assert_eq!(
        told(hand.heartbeat().await),
        (Some(sooner), false, 2),
        "of any priority"
    );
    let ready = due_of(job("a")).await;
    assert_eq!(told(hand.heartbeat().await), (Some(ready), false, 2));
    store.pause(&name("a")).await.expect("paused");
    assert_eq!(
        told(hand.heartbeat().await),
        (None, false, 2),
        "nobody may claim it"
    );
    store.resume(&name("a")).await.expect("resumed");
    for _ in 0..2 {
        assert_eq!(hand.claim(&["a"], 1).await.len(), 1);
        assert_eq!(
            told(hand.heartbeat().await),
            (Some(sooner), true, 2),
            "somebody has it"
        );
        reclaim_all(store).await;
    }
    assert_eq!(
        told(hand.heartbeat().await),
        (Some(ready), false, 2),
        "suspects are claimed too"
    );

    let beat = |lanes: Vec<Lane>| async move {
        let session = SessionId("s".into());
        store
            .heartbeat(&session, &info(&session), None, 0, &lanes)
            .await
    };
    let many: Vec<Lane> = (0..CLAIM_LANES_MAX)
        .map(|n| lane(&format!("l{n}")))
        .collect();
    assert_eq!(
        beat(many.clone()).await.map(|pulse| pulse.next_due_ms),
        Ok(None),
        "lanes that do not exist"
    );
    let over = beat(many.into_iter().chain([lane("a")]).collect()).await;
    assert!(
        matches!(&over, Err(StoreError::Invalid(text)) if text.contains("65 lanes")),
        "{over:?}"
    );
}

pub async fn a_session_is_known_by_its_leases_alone<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &vec![job("a"); 2]).await;
    let mut lost = ManualRunner::new(store, "lost");
    let claimed = lost.claim(&["a"], 2).await;
    let observer = ManualRunner::new(store, "observer");
    let knows = |pulse: hourhand_store::HeartbeatReply| {
        pulse.sessions.iter().any(|s| &*s.session.0 == "lost")
    };
    assert!(
        knows(observer.heartbeat().await),
        "it holds leases but never beat"
    );
    lost.heartbeat().await;
    fixture.lose_session(&lost.session).await;
    assert!(
        knows(observer.heartbeat().await),
        "its registration was deleted"
    );
    lost.complete(&claimed[0]).await;
    assert!(knows(observer.heartbeat().await));
    lost.complete(&claimed[1]).await;
    assert!(!knows(observer.heartbeat().await), "nothing is left of it");
}
