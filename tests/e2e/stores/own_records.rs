//! The runner's own records lie in reserved buckets: commands can't change them, and a copy brings only those that it must.

use hourhand_core::names::Name;
use serde_json::json;
use tokio::runtime::Runtime;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    no_command_changes_a_reserved_bucket_and_a_copy_brings_the_outbox_marks
}

/// The bucket, a key, the purpose in the refusal, and whether a copy brings the entry.
const ENTRIES: [(&str, &str, &str, bool); 6] = [
    (
        "hourhand.outbox",
        "shop/a",
        "the markers of outbox tables",
        true,
    ),
    ("hourhand.alerts", "12345678", "open alerts", false),
    ("hourhand.charts", "alerts/12345678", "charts", false),
    ("hourhand.releases", "ab/0", "releases", false),
    ("hourhand.links", "ab", "sign-in links", false),
    (OF_A_HANDLER, "key", "Hourhand's own records", true),
];
/// A handler of 0.3 may have used it, so it can be read.
const OF_A_HANDLER: &str = "hourhand.other";

fn no_command_changes_a_reserved_bucket_and_a_copy_brings_the_outbox_marks(on: StoreKind) {
    let (from, to) = (on.start(), StoreKind::Sqlite.start());
    from.initialize();
    let (here, io) = (
        Hourhand::new(&from.url(), &[]),
        Runtime::new().expect("a runtime"),
    );
    let name = |bucket| Name::new(bucket).expect("a name");
    for (bucket, key, purpose, _) in ENTRIES {
        let value = json!({format!("s/{bucket}"): {}}).to_string();
        io.block_on(async {
            from.open()
                .set_state(&name(bucket), key, value.as_bytes())
                .await
        })
        .expect("set");
        let writes = [
            &["delete", bucket, "--yes"][..],
            &["delete", bucket, key],
            &["set", bucket, key, "x"],
        ];
        let reads = [&["get", bucket, key][..], &["list", bucket]];
        for args in writes
            .into_iter()
            .chain(reads.into_iter().filter(|_| bucket != OF_A_HANDLER))
        {
            let refused = here.run(&[&["state"], args].concat());
            let has_reason = String::from_utf8_lossy(&refused.stderr)
                .contains(&format!("reserved for {purpose}"));
            assert!(
                refused.status.code() == Some(2) && has_reason,
                "{refused:?}"
            );
        }
    }
    here.ok(&["state", "set", "hourhand", "key", "x"]);
    let mut listed = here.json(&["state", "list"])["items"]
        .as_array()
        .expect("buckets")
        .clone();
    listed.sort_by_key(|bucket| bucket["bytes"].as_u64());
    assert_eq!(
        listed,
        [
            json!({"bucket": "hourhand", "entries": 1, "bytes": 4}),
            json!({"bucket": OF_A_HANDLER, "entries": 1, "bytes": 26})
        ]
    );
    assert_eq!(
        here.json(&["state", "get", OF_A_HANDLER, "key"])["value"],
        r#"{"s/hourhand.other":{}}"#
    );
    assert_eq!(
        here.json(&["state", "list", OF_A_HANDLER])["items"][0]["key"],
        "key"
    );

    let copy = here.run(&["store", "copy", "--from", &from.url(), "--to", &to.url()]);
    let notes = String::from_utf8_lossy(&copy.stderr);
    assert!(copy.status.success(), "{copy:?}");
    assert!(notes.contains("s/hourhand.alerts is open"), "{notes}");
    for (bucket, _, _, is_copied) in ENTRIES {
        let found = io
            .block_on(async { to.open().read_state(&name(bucket), &[]).await })
            .expect("read");
        assert_eq!(found.entries, u64::from(is_copied), "{bucket}");
    }
}
