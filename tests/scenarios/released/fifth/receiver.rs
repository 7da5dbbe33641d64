//! The application's receiver of webhooks, behind a proxy that answers 502 when the receiver crashes.

use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use serde_json::{Value, json};

use crate::released::workflows::completed;

/// The receiver crashes on a job with this payload.
const CRASH: &str = "crash";

pub(super) fn reply(request: &ReceivedRequest) -> MockReply {
    // The receiver rejects each request without a signature, such as a probe. Any outcome shows that it is up.
    if request.header("webhook-signature").is_none() {
        let headers = vec![("Hourhand-Outcome", "unavailable".to_owned())];
        return MockReply::Plain(401, headers, Vec::new());
    }

    let job = job_of(request);
    let text = job["payload"].as_str().expect("a text");
    if text == CRASH {
        return MockReply::status(502);
    }
    completed(&json!(format!("{text} in attempt {}", job["attempt"])))
}

/// The release has sent the job `crashing` once without counting an attempt. So a probe comes first, and the next 502 uses the job's
/// only attempt.
pub(super) fn assert_no_second_free_request(receiver: &MockHttpServer) {
    let requests = receiver.requests();

    let probe = &requests[0];
    assert_eq!(probe.method, "POST");
    assert!(probe.body.is_empty(), "{probe:?}");
    assert!(probe.header("hourhand-probe").is_some(), "{probe:?}");
    assert_eq!(probe.header("webhook-signature"), None);

    let crashes = requests
        .iter()
        .filter(|request| job_of(request)["payload"] == CRASH);
    assert_eq!(crashes.count(), 1);
}

/// Null for a probe.
fn job_of(request: &ReceivedRequest) -> Value {
    serde_json::from_slice(&request.body).unwrap_or_default()
}
