//! The cases that need a runner: jobs one after the other, a cancellation, a real server, and replays.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::{MANIFEST, table};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::waiting::eventually;

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

pub(super) fn check(here: &Hourhand) {
    let web = MockHttpServer::start(|seen| match seen.target.as_str() {
        "/silent" => MockReply::Stall(Vec::new()),
        "/cut" => {
            MockReply::Raw(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n0123456789".to_vec())
        }
        _ => MockReply::Plain(200, Vec::new(), seen.body.clone()),
    });
    here.manifest(
        "cases",
        &MANIFEST.replace("http = [", &format!("http = ['{}', ", web.url(""))),
    );
    let _runner = here.runner(&[]);
    each_job_has_its_own_chance_time_and_memory(here);
    requests_reach_a_real_server(here, &web);
    a_cancelled_job_cleans_up(here);
    for id in ["fresh-1", "echoed"] {
        let replay = here.json(&["job", "replay", id]);
        assert_eq!(
            (&replay["same"], &replay["replayed"]["outcome"]),
            (&json!(true), &json!("completed"))
        );
    }
}

fn result_of(here: &Hourhand, job: &Value) -> Value {
    fs::write(here.dir.path().join("job.ndjson"), job.to_string()).expect("a file");
    here.ok(&["enqueue", "--ndjson", "job.ndjson"]);
    let job = here.job_in(job["id"].as_str().expect("an id"), "completed");
    serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON")
}

/// All jobs of a module in TypeScript or Python begin with the same snapshot of its memory.
fn each_job_has_its_own_chance_time_and_memory(here: &Hourhand) {
    let mut seen = BTreeSet::new();
    for id in ["fresh-1", "fresh-2", "fresh-3"] {
        let result = result_of(
            here,
            &json!({"kind": "fresh", "id": id, "traceparent": TRACEPARENT}),
        );
        let ended = hourhand_core::clock::wall_ms();
        for random in result["random"].as_array().expect("a list") {
            assert!(
                seen.insert(random.to_string()),
                "{random} came twice: {result}"
            );
        }
        assert_eq!(
            (&result["jobs"], &result["traceparent"]),
            (&json!(1), &json!(TRACEPARENT))
        );
        let [enqueued, now, deadline, remaining] =
            ["enqueued_ms", "now_ms", "deadline_ms", "remaining_ms"]
                .map(|key| result[key].as_u64().expect("milliseconds"));
        // The deadline is 10 min after the start, and the handler read the clock again for the remaining time.
        let times = [
            enqueued,
            deadline - 600_000,
            now,
            deadline - remaining,
            ended + 1,
        ];
        assert!(times.is_sorted(), "{times:?}: {result}");
    }
}

fn requests_reach_a_real_server(here: &Hourhand, web: &MockHttpServer) {
    let send = |id: &str, payload| {
        result_of(
            here,
            &json!({"kind": "request", "id": id, "payload": payload}),
        )
    };
    let body = &table::large()[..150_000];
    let echoed = send(
        "echoed",
        json!({"method": "POST", "url": web.url("/"), "body": body}),
    );
    assert!(echoed["body"] == body, "{:.600}", echoed.to_string());
    assert_eq!(
        send(
            "silent",
            json!({"url": web.url("/silent"), "timeout_ms": 50})
        )["fault"],
        "timed-out"
    );
    assert_eq!(
        send("cut", json!({"url": web.url("/cut")}))["fault"],
        "response"
    );
}

fn a_cancelled_job_cleans_up(here: &Hourhand) {
    here.ok(&["enqueue", "until_cancelled", "--id", "long"]);
    eventually("the job waits", || {
        (here.job("long")["progress"]["message"] == "waiting").then_some(())
    });
    here.ok(&["job", "cancel", "long"]);
    here.job_in("long", "cancelled");
    eventually("it has cleaned up", || {
        here.ok(&["job", "logs", "long"])
            .contains("cleaned up")
            .then_some(())
    });
}
