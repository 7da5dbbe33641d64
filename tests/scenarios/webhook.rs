//! A webhook handler posts its jobs to an application.

use std::sync::atomic::{AtomicBool, Ordering};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use serde_json::{Value, json};

use crate::STORE;

const SECRET: &str = "whsec_YSBtYWRlLXVwIGtleSBvZiB0aGUgdGVzdHM=";

#[test]
fn a_failed_request_is_retried_with_the_same_webhook_id() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let has_failed = AtomicBool::new(false);
    let application = MockHttpServer::start(move |_| {
        if has_failed.swap(true, Ordering::SeqCst) {
            MockReply::text("closed")
        } else {
            MockReply::status(500)
        }
    });
    here.settings("[secrets]\nshop = { env = 'SHOP_SECRET' }\n");
    let url = application.url("/jobs");
    here.manifest(
        "close",
        &format!(
            "timeout = '10m'\nretry.base = '10ms'\nwebhook = {{ url = '{url}', secret = 'shop', require_outcome = false }}\n"
        ),
    );
    let _runner = here.runner_with(&[], &[("SHOP_SECRET", SECRET)]);

    here.ok(&["enqueue", "close", r#"{"id": 7}"#, "--id=order-7"]);
    let job = here.job_in("order-7", "completed");
    assert_eq!(job["result"], "closed");
    assert_eq!(job["attempt"], 2);

    let [first, second] = application.requests().try_into().expect("two requests");
    let body: Value = serde_json::from_slice(&second.body).unwrap();
    assert_eq!(body["payload"], json!({"id": 7}));
    assert!(first.header("webhook-id").is_some(), "{first:?}");
    assert_eq!(first.header("webhook-id"), second.header("webhook-id"));
}
