//! Records of versions 0.2 to 0.4 that each store's migration converts. A test stores them in its own way, and migrates.

use hourhand_core::steps::inbox::EventInbox;
use hourhand_core::steps::stored::{WorkflowStateEntryHeader, bucket};
use hourhand_store::Store;
use serde_json::{Value, json};

use crate::fixture::{id, name, view};

/// The metadata of the job `waits`.
pub const META: &str = r#"[["hourhand.outbox_after","7/1700000000000000"],["hourhand.made_id","parent-"],["shop","1"]]"#;
/// The schedule `nightly`, whose job of this slot holds it.
pub const SCHEDULE: &str = r#"{"queue":"reports","started_ms":1700000000000}"#;
pub const CANARIES: &str = r#"{"kinds":{"mail":{"stable":"0","candidate":"1","count":{"number":2}}},"tried":{"mail":["9","1"]}}"#;
/// Events of two runs in the bucket of steps. The second run already has an inbox, from a later version.
pub const EVENT_KEYS: [&str; 2] = ["aa@paid", "bb@paid"];
pub const EVENT: &str = "{\"format\":1,\"queue\":\"a\",\"kind\":\"a\",\"id\":\"run\",\"record\":0,\"life_us\":0,\"sent_ms\":5}\n1";
pub const INBOX_KEY: &str = "bb@@inbox";
pub const INBOX: &str = "{\"format\":2,\"queue\":\"a\",\"kind\":\"a\",\"id\":\"run\",\"record\":0,\"life_us\":0}\n\
                         {\"events\":[{\"name\":\"sent\",\"id\":\"7\"}]}";

pub async fn assert_converted(store: &dyn Store) {
    let meta = view(store, &id("waits")).await.job.meta;
    assert_eq!(meta, [("shop".to_owned(), "1".to_owned())]);

    let schedules = store
        .schedules_named(&[name("nightly")])
        .await
        .expect("schedules");
    let schedule: Value = serde_json::from_str(&schedules[0].record).expect("JSON");
    let holder = json!({"queue": "reports", "id": "nightly@2023-11-14T22:13:20Z", "since_ms": 1_700_000_000_000_u64});
    assert_eq!(schedule["holder"], holder);

    let canaries = store.canaries().await.expect("canaries").record;
    let canaries: Value = serde_json::from_str(&canaries).expect("JSON");
    assert_eq!(canaries["kinds"]["mail"]["kinds"], json!(["mail"]));
    assert_eq!(
        canaries["earlier"]["mail"],
        json!([{"stable": "", "candidate": "9", "is_open": false}])
    );

    for (key, expected) in [("aa@@inbox", &["paid"][..]), (INBOX_KEY, &["paid", "sent"])] {
        let mut stored = store
            .read_state(&bucket(), &[key.to_owned()])
            .await
            .expect("state");
        let entry = stored.values.remove(0).expect("an inbox");
        let (header, body) = WorkflowStateEntryHeader::split(&entry.value).expect("a header");
        let inbox: EventInbox = serde_json::from_slice(body).expect("an inbox");

        let names = Vec::from_iter(inbox.unread(&[]).into_iter().map(|event| event.name));
        assert_eq!(header.id, id("run"));
        assert_eq!(names, expected);
    }
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}
