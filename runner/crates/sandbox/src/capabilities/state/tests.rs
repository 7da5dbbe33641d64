//! Tests of the state buffer against an in-memory bucket.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::effects::{
    JobProgress, STATE_BYTES_MAX, STATE_ENTRIES_MAX, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX,
    StateChange, StateSnapshot, StateValue,
};
use hourhand_core::names::Name;
use parking_lot::Mutex;

use super::host::HandlerStateBuffer;
use super::read::READS_MAX;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::capabilities::gateway::RecordReplayGateway;
use crate::capabilities::http::PooledHttpClient;
use crate::grants::StateGrant;
use crate::{AttemptGrantsAndServices, HostServiceError, HostServices};

/// An in-memory bucket that records which keys are read.
#[derive(Default)]
struct MockBucket {
    entries: HashMap<String, (Vec<u8>, u64)>,
    keys_read: Mutex<Vec<String>>,
    is_unavailable: bool,
}

#[async_trait]
impl HostServices for MockBucket {
    async fn read_state(
        &self,
        _bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError> {
        self.keys_read.lock().extend(keys.iter().cloned());
        if self.is_unavailable {
            return Err(HostServiceError("away".to_owned()));
        }

        let value = |key: &String| {
            let (value, version) = self.entries.get(key)?.clone();
            Some(StateValue {
                value: value.into(),
                version,
            })
        };
        Ok(StateSnapshot {
            values: keys.iter().map(value).collect(),
            entries: self.entries.len() as u64,
            bytes: self
                .entries
                .iter()
                .map(|(key, (value, _))| (key.len() + value.len()) as u64)
                .sum(),
        })
    }

    fn progress(&self, _progress: JobProgress) {}
}

struct StateFixture {
    gateway: Arc<RecordReplayGateway>,
    bucket: Arc<MockBucket>,
    buffer: HandlerStateBuffer,
}

fn gateway_to(bucket: Arc<MockBucket>) -> Arc<RecordReplayGateway> {
    RecordReplayGateway::new(
        AttemptGrantsAndServices {
            services: Some(bucket),
            ..AttemptGrantsAndServices::default()
        },
        &PooledHttpClient::new(None, None),
    )
}

fn fixture(entries: &[(&str, &str)]) -> StateFixture {
    let entries = entries
        .iter()
        .enumerate()
        .map(|(n, (key, value))| ((*key).to_owned(), (value.as_bytes().to_vec(), n as u64 + 1)));
    let bucket = Arc::new(MockBucket {
        entries: entries.collect(),
        ..MockBucket::default()
    });
    let grant = StateGrant {
        bucket: Name::new("b").unwrap(),
        entries_max: 3,
        bytes_max: 100,
    };

    StateFixture {
        gateway: gateway_to(Arc::clone(&bucket)),
        bucket,
        buffer: HandlerStateBuffer::new(grant),
    }
}

impl StateFixture {
    async fn get(&mut self, key: &str) -> Result<Option<String>, Refusal> {
        let value = self.buffer.get(key, &self.gateway).await?;
        Ok(value.map(|bytes| String::from_utf8(bytes).unwrap()))
    }

    async fn set(&mut self, key: &str, value: &str) -> Result<(), Refusal> {
        self.buffer
            .set(key, value.as_bytes().to_vec(), &self.gateway)
            .await
    }

    async fn add(&mut self, key: &str, by: i64) -> Result<i64, Refusal> {
        self.buffer.increment(key, by, &self.gateway).await
    }

    async fn delete(&mut self, key: &str) -> Result<(), Refusal> {
        self.buffer.delete(key, &self.gateway).await
    }
}

fn set(value: &str) -> StateChange {
    StateChange::Set(Bytes::copy_from_slice(value.as_bytes()))
}

fn is_limit<T>(answer: &Result<T, Refusal>) -> bool {
    matches!(answer, Err(Refusal::Limit(_)))
}

#[tokio::test]
async fn entries_are_fetched_once_and_reads_see_own_changes() {
    let mut fixture = fixture(&[("a", "1"), ("b", "2")]);
    assert_eq!(fixture.get("a").await.unwrap().as_deref(), Some("1"));
    assert_eq!(fixture.get("a").await.unwrap().as_deref(), Some("1"));
    fixture.set("b", "x").await.unwrap();
    assert_eq!(fixture.get("b").await.unwrap().as_deref(), Some("x"));
    fixture.delete("b").await.unwrap();
    assert_eq!(fixture.get("b").await.unwrap(), None);
    assert_eq!(fixture.get("none").await.unwrap(), None);
    assert_eq!(*fixture.bucket.keys_read.lock(), ["a", "b", "none"]);

    let effects = fixture.buffer.into_effects();
    // An entry that was written before it was read is not in the read set.
    assert_eq!(effects.reads, [("a".to_owned(), 1), ("none".to_owned(), 0)]);
    assert_eq!(effects.changes, [("b".to_owned(), StateChange::Delete)]);
}

#[tokio::test]
async fn an_increment_does_not_count_as_a_read() {
    let mut fixture = fixture(&[("n", "40"), ("text", "4 0"), ("padded", "007")]);
    fixture.buffer.grant.entries_max = 10;
    assert_eq!(
        (
            fixture.add("n", 1).await.unwrap(),
            fixture.add("n", 1).await.unwrap()
        ),
        (41, 42)
    );
    assert_eq!(fixture.add("new", -1).await.unwrap(), -1);
    assert!(matches!(
        fixture.add("text", 1).await,
        Err(Refusal::Invalid(_))
    ));
    assert_eq!(fixture.add("padded", 1).await.unwrap(), 8);
    assert!(matches!(
        fixture.add("n", i64::MAX).await,
        Err(Refusal::Invalid(_))
    ));
    fixture.set("text", "1").await.unwrap();
    assert_eq!(fixture.add("text", 1).await.unwrap(), 2);
    fixture.delete("padded").await.unwrap();
    assert_eq!(fixture.add("padded", 5).await.unwrap(), 5);
    assert_eq!(fixture.get("new").await.unwrap().as_deref(), Some("-1"));

    let effects = fixture.buffer.into_effects();
    assert_eq!(effects.reads, [("new".to_owned(), 0)]);
    let wanted = [
        ("n", StateChange::Add(2)),
        ("new", StateChange::Add(-1)),
        ("padded", set("5")),
        ("text", set("2")),
    ];
    assert_eq!(
        effects.changes,
        wanted.map(|(key, change)| (key.to_owned(), change))
    );
}

#[tokio::test]
async fn a_bucket_keeps_its_bounds_and_one_that_is_full_may_shrink() {
    let mut fixture = fixture(&[("a", "1"), ("b", "2")]);
    fixture.set("c", "3").await.unwrap();
    assert!(is_limit(&fixture.set("d", "4").await));
    assert!(is_limit(&fixture.add("d", 1).await));
    assert!(is_limit(&fixture.set("c", &"x".repeat(100)).await));
    assert_eq!(
        fixture.get("c").await.unwrap().as_deref(),
        Some("3"),
        "what was refused changed nothing"
    );
    fixture.delete("a").await.unwrap();
    fixture.set("d", "4").await.unwrap();
    assert_eq!(fixture.buffer.into_effects().changes.len(), 3);
}

#[tokio::test]
async fn keys_values_and_their_number_are_bounded() {
    let mut fixture = fixture(&[]);
    for key in ["", "a\nb", &"x".repeat(STATE_KEY_BYTES_MAX + 1)] {
        assert!(
            matches!(fixture.get(key).await, Err(Refusal::Invalid(_))),
            "{key:?}"
        );
    }

    assert!(is_limit(
        &fixture
            .set("a", &"x".repeat(STATE_VALUE_BYTES_MAX + 1))
            .await
    ));
    let both = fixture
        .set(&"k".repeat(1 << 20), &"x".repeat(STATE_VALUE_BYTES_MAX + 1))
        .await;
    assert!(matches!(both, Err(Refusal::Limit(text)) if text.len() < 2 * STATE_KEY_BYTES_MAX));

    for n in 0..STATE_ENTRIES_MAX {
        fixture.get(&n.to_string()).await.unwrap();
    }
    assert!(is_limit(&fixture.get("one more").await));
    fixture.get("7").await.unwrap();
}

#[tokio::test]
async fn buffered_bytes_are_bounded() {
    let mut fixture = fixture(&[]);
    fixture.buffer.grant = StateGrant {
        bytes_max: u64::MAX,
        entries_max: u64::MAX,
        ..fixture.buffer.grant
    };
    let large = "x".repeat(STATE_VALUE_BYTES_MAX);
    let fit = STATE_BYTES_MAX / STATE_VALUE_BYTES_MAX;
    for n in 0..fit {
        fixture.set(&n.to_string(), &large).await.unwrap();
    }

    assert!(is_limit(&fixture.set("one more", &large).await));
    fixture.set("0", "").await.unwrap();
    fixture.set("one more", &large).await.unwrap();
}

#[tokio::test]
async fn reads_of_an_unavailable_store_are_bounded() {
    let mut fixture = fixture(&[]);
    fixture.gateway = gateway_to(Arc::new(MockBucket {
        is_unavailable: true,
        ..MockBucket::default()
    }));
    for _ in 0..READS_MAX {
        assert!(
            matches!(fixture.get("a").await, Err(Refusal::Unavailable(text)) if text == "away")
        );
    }
    assert!(is_limit(&fixture.get("a").await));
    assert!(fixture.buffer.into_effects().is_empty());
}
