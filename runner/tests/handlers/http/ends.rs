//! When a job ends or loses its permission, so do its HTTP requests.

use hourhand_core::clock::BootTime;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::AttemptStopReason;
use serde_json::json;

use crate::http::support::{get, grants, run, sandbox, start};
use crate::own_process::in_its_own_process;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};

const LOOPBACK: &[&str] = &["127.0.0.0/8"];

fn stalling() -> MockHttpServer {
    MockHttpServer::start(|seen| match seen.target.as_str() {
        "/body" => MockReply::Stall(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc".to_vec()),
        "/quick" => MockReply::text("ok"),
        _ => MockReply::Stall(Vec::new()),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_a_call_and_closes_its_connection() {
    let server = stalling();
    let grants = grants(&[&server.url("")], LOOPBACK);
    for (n, path) in ["/", "/body"].into_iter().enumerate() {
        let running = start(&grants, &json!([{"url": server.url(path)}]), 600_000);
        server.wait_for_requests(n + 1);
        running.stop.stop(AttemptStopReason::Release);
        assert!(matches!(
            running.end().await.end,
            SandboxOutcome::Released(_)
        ));
        server.wait_until_disconnected();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_s_time_out_ends_its_calls() {
    let server = stalling();
    let grants = grants(&[&server.url("")], LOOPBACK);
    let ran = start(
        &grants,
        &json!([{"url": server.url("/body"), "must": true}]),
        300,
    )
    .end()
    .await;
    // The request may see the end of the job's time before the job does.
    let reasons = [FailureReason::Timeout, FailureReason::Error];
    assert!(
        matches!(&ran.end, SandboxOutcome::Failed { reason, .. } if reasons.contains(reason)),
        "{:?}",
        ran.end
    );
    server.wait_until_disconnected();
}

/// Requests are stopped for all that share the sandbox.
#[test]
fn a_runner_that_is_out_of_touch_stops_calls_and_lets_them_be_made_again() {
    let test = "http::ends::a_runner_that_is_out_of_touch_stops_calls_and_lets_them_be_made_again";
    in_its_own_process(test, || {
        tokio::runtime::Runtime::new()
            .expect("a runtime")
            .block_on(calls_stop_and_go_on());
    });
}

async fn calls_stop_and_go_on() {
    let server = stalling();
    let grants = grants(&[&server.url("")], LOOPBACK);
    for (n, path) in ["/", "/body"].into_iter().enumerate() {
        let running = start(&grants, &json!([{"url": server.url(path)}]), 600_000);
        server.wait_for_requests(n + 1);
        sandbox().allow_requests_until(BootTime::default());
        let ran = running.end().await;
        assert_eq!(ran.error(), "Connection");
        assert!(ran.log.contains("out of touch"), "{}", ran.log);
        server.wait_until_disconnected();
        assert_eq!(
            get(&grants, &server.url("/quick")).await.error(),
            "Connection",
            "nor are new ones made"
        );
        sandbox().allow_requests_until(BootTime::NEVER);
    }
    assert_eq!(
        get(&grants, &server.url("/quick")).await.got()[0]["body"],
        "ok"
    );
    assert_eq!(server.requests().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_open_between_requests() {
    let server = MockHttpServer::start(|_| MockReply::text("ok"));
    let grants = grants(&[&server.url("")], LOOPBACK);
    let asks =
        json!([{"url": server.url("/")}, {"url": server.url("/")}, {"url": server.url("/")}]);
    assert_eq!(run(&grants, asks).await.got()[2]["status"], 200);
    assert_eq!(server.connections(), 3, "each request has its own");
    server.wait_until_disconnected();
}

#[tokio::test]
async fn hidden_values_of_a_request_without_a_response_get_marks() {
    const CARD: &str = "5555 6666 7777 8888";
    let silent = super::script::Server::first("");
    let closed = std::net::TcpListener::bind("127.0.0.2:0")
        .unwrap()
        .local_addr()
        .unwrap();
    for url in [silent.url(), format!("http://{closed}")] {
        let mut grants = grants(&[&url], &["127.0.0.0/8"]);
        grants.hidden_pointers = vec!["/card".to_owned()];
        let pay = json!({"url": url, "method": "POST", "body": json!({"card": CARD}).to_string(), "timeout_ms": 300});
        // Its error quotes the header's name.
        let fail = json!({"url": url, "headers": [[CARD, ""]], "must": true});
        let end = format!("{:?}", run(&grants, json!([pay, fail])).await.end);
        assert!(
            end.contains("(hidden)") && !end.contains("5555 6666"),
            "{end}"
        );
    }
}
