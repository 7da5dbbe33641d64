//! Allowed requests arrive as the guest wrote them.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_sandbox::grants::{SecretGrant, SecretHeader, SecretText};
use hourhand_sandbox::{AttemptGrantsAndServices, HostServiceError, HttpMock};
use parking_lot::Mutex;
use serde_json::json;

use crate::http::support::{get, grants, name, origin, run, start_with};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};

const LOOPBACK: &[&str] = &["127.0.0.0/8"];

#[tokio::test]
async fn a_request_arrives_as_it_was_meant_and_its_response_comes_back() {
    let server = MockHttpServer::start(|seen| {
        let headers = vec![
            ("X-Answer", "yes".to_owned()),
            ("Keep-Alive", "timeout=5".to_owned()),
        ];
        MockReply::Plain(201, headers, seen.body.iter().rev().copied().collect())
    });
    name("api.test", &[&["127.0.0.1"]]);
    let at = format!("http://api.test:{}", server.port());
    let asks = json!([{
        "method": "PATCH",
        "url": format!("{at}/a b/http://other.test/?q=\u{fc}#part"),
        "headers": [["X-One", "1"], ["Content-Type", "text/plain"]],
        "body": "abc",
    }]);
    let ran = run(&grants(&[&at], LOOPBACK), asks).await;
    let got = ran.got();
    assert_eq!(
        (&got[0]["status"], &got[0]["body"]),
        (&json!(201), &json!("cba"))
    );
    let headers = got[0]["headers"].as_array().unwrap();
    assert!(headers.contains(&json!(["x-answer", "yes"])));
    assert!(
        !headers.iter().any(|pair| pair[0] == "keep-alive"),
        "of the connection, and not the guest's: {headers:?}"
    );
    let seen = &server.requests()[0];
    assert_eq!(
        (seen.method.as_str(), seen.body.as_slice()),
        ("PATCH", &b"abc"[..])
    );
    assert_eq!(
        seen.target, "/a%20b/http://other.test/?q=%C3%BC",
        "in origin form"
    );
    assert_eq!(
        seen.header("host"),
        Some(format!("api.test:{}", server.port()).as_str())
    );
    assert_eq!(seen.header("x-one"), Some("1"));
    assert_eq!(seen.header("content-length"), Some("3"));
    assert_eq!(seen.header("connection"), None);
    assert_eq!(
        seen.headers.iter().filter(|(key, _)| key == "host").count(),
        1
    );
    assert_eq!(ran.log, "");
}

#[tokio::test]
async fn various_methods_and_empty_chunked_or_large_bodies_pass_through() {
    let server = MockHttpServer::start(|seen| {
        match seen.method.as_str() {
        "HEAD" => MockReply::Raw(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n".to_vec()),
        "DELETE" => MockReply::Raw(b"HTTP/1.1 204 No Content\r\n\r\n".to_vec()),
        "PUT" => MockReply::text(seen.body.len().to_string()),
        "POST" => MockReply::Raw(
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-T: 1\r\n\r\n".to_vec(),
        ),
        _ => MockReply::Plain(200, Vec::new(), vec![b'y'; 5_000_000]),
    }
    });
    let at = server.url("/");
    let asks = json!([
        {"method": "HEAD", "url": at}, {"method": "DELETE", "url": at}, {"method": "PUT", "url": at, "body_bytes": 2_000_000},
        {"method": "POST", "url": at, "body": ""}, {"url": at}, {"method": "PURGE", "url": at},
    ]);
    let got = run(&grants(&[at.trim_end_matches('/')], LOOPBACK), asks)
        .await
        .got();
    assert_eq!(
        (&got[0]["status"], &got[0]["bytes"]),
        (&json!(200), &json!(0))
    );
    assert_eq!(got[1]["status"], 204);
    assert_eq!(got[2]["body"], "2000000");
    assert_eq!(got[3]["body"], "abc");
    assert_eq!(got[4]["bytes"], 5_000_000);
    assert_eq!(server.requests()[5].method, "PURGE");
}

#[tokio::test]
async fn redirects_are_the_guest_s_to_follow_and_credentials_stay_with_their_target() {
    let last = MockHttpServer::start(|seen| {
        MockReply::text(seen.header("authorization").unwrap_or("none"))
    });
    let to = last.url("/last");
    let first = MockHttpServer::start(move |seen| match seen.target.as_str() {
        "/loop" => MockReply::redirect("/loop"),
        "/see" => MockReply::Plain(303, vec![("Location", "/auth".to_owned())], Vec::new()),
        "/auth" => MockReply::text(format!(
            "{} {}",
            seen.method,
            seen.header("authorization").unwrap_or("none")
        )),
        _ => MockReply::redirect(to.clone()),
    });
    let (a, b) = (first.url(""), last.url(""));
    let ask = |path: &str, redirects: u32| {
        json!({"method": "POST", "url": format!("{a}{path}"), "redirects": redirects, "body": "x",
               "headers": [["Authorization", "Bearer mine"]]})
    };
    let asks = json!([ask("/", 0), ask("/", 1), ask("/see", 1), ask("/loop", 4)]);
    let got = run(&grants(&[&a, &b], LOOPBACK), asks).await.got();
    assert_eq!(got[0]["status"], 307, "not unless it asks");
    assert_eq!(got[1]["body"], "none", "not to somebody else");
    assert_eq!(last.requests()[0].body, b"x", "method and body stay");
    assert_eq!(got[2]["body"], "GET Bearer mine", "to the same target");
    assert_eq!(got[3]["error"], "Response");
    assert_eq!(
        first
            .requests()
            .iter()
            .filter(|seen| seen.target == "/loop")
            .count(),
        5
    );
}

#[tokio::test]
async fn a_secret_goes_into_its_header_for_its_target_and_nowhere_else() {
    let other = MockHttpServer::start(|_| MockReply::text("other"));
    let to = other.url("/");
    let server = MockHttpServer::start(move |seen| match seen.target.as_str() {
        "/away" => MockReply::redirect(to.clone()),
        _ => MockReply::text("ok"),
    });
    let (a, b) = (server.url(""), other.url(""));
    let mut grants = grants(&[&a, &b], LOOPBACK);
    grants.secrets = vec![SecretGrant {
        name: "api_key".to_owned(),
        value: SecretText("s3cret".to_owned()),
        readable: false,
        injections: vec![SecretHeader {
            to: origin(&a),
            header: "authorization".to_owned(),
            format: "Bearer {}".to_owned(),
        }],
    }];
    let mine = json!([["Authorization", "mine"], ["AUTHORIZATION", "too"]]);
    let asks = json!([
        {"url": format!("{a}/"), "headers": mine}, {"url": format!("{b}/"), "headers": mine},
        {"url": format!("{a}/away"), "redirects": 1},
    ]);
    let ran = run(&grants, asks).await;
    let seen = server.requests();
    let said: Vec<&str> = seen[0]
        .headers
        .iter()
        .filter(|(key, _)| key == "authorization")
        .map(|(_, value)| value.as_str())
        .collect();
    assert_eq!(
        said,
        ["Bearer s3cret"],
        "in place of what the guest has put there"
    );
    assert_eq!(seen[1].header("authorization"), Some("Bearer s3cret"));
    assert_eq!(other.requests()[0].header("authorization"), Some("mine"));
    assert_eq!(
        other.requests()[1].header("authorization"),
        None,
        "not along with a redirect"
    );
    assert!(!ran.got().to_string().contains("s3cret") && !ran.log.contains("s3cret"));

    // A secret that does not fit into a header is named, but not shown.
    grants.secrets[0].value = SecretText("two\nlines".to_owned());
    let ran = get(&grants, &a).await;
    assert_eq!(ran.error(), "Invalid");
    assert!(
        ran.log.contains("the secret api_key") && !ran.log.contains("lines"),
        "{}",
        ran.log
    );
}

#[test]
fn a_module_that_sends_no_requests_imports_nothing_for_it() {
    let imports_http = |example: &str| {
        let module = std::fs::read(hourhand_harness::guests::guest(example)).unwrap();
        let mut imports = wasmparser::Parser::new(0)
            .parse_all(&module)
            .filter_map(|payload| match payload {
                Ok(wasmparser::Payload::ImportSection(imports)) => Some(imports.into_imports()),
                _ => None,
            });
        imports
            .next()
            .unwrap()
            .any(|import| import.unwrap().module.contains("http"))
    };
    assert!(imports_http("fetch") && !imports_http("echo"));
}

/// Answers instead of the network, and keeps the requests.
#[derive(Default)]
struct Fixture(Mutex<Vec<String>>);

#[async_trait]
impl HttpMock for Fixture {
    async fn answer(
        &self,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, HostServiceError> {
        let text = String::from_utf8_lossy(request.body()).into_owned();
        self.0
            .lock()
            .push(format!("{} {} {text}", request.method(), request.uri()));
        match request.uri().path() {
            "/none" => Err(HostServiceError(
                "the fixture has no answer for /none".to_owned(),
            )),
            _ => Ok(http::Response::builder()
                .status(203)
                .header("x-from", "fixture")
                .body("hi".into())
                .unwrap()),
        }
    }
}

#[tokio::test]
async fn http_fixtures_answer_only_allowed_requests() {
    let fixture = Arc::new(Fixture::default());
    let answers: Arc<dyn HttpMock> = fixture.clone();
    let grants = Arc::new(grants(&["https://api.test"], &[]));
    let offer = AttemptGrantsAndServices {
        grants,
        http_mock: Some(answers),
        ..AttemptGrantsAndServices::default()
    };
    let asks = json!([
        {"method": "PUT", "url": "https://API.test/x?y", "body": "abc"}, {"url": "https://api.test/none"},
        {"url": "https://other.test/"},
    ]);
    let ran = start_with(offer, &asks, 20_000).end().await;
    let got = ran.got();
    assert_eq!(
        (&got[0]["status"], &got[0]["body"]),
        (&json!(203), &json!("hi"))
    );
    assert_eq!(
        (&got[1]["error"], &got[2]["error"]),
        (&json!("Connection"), &json!("Denied"))
    );
    assert!(
        ran.log.contains("the fixture has no answer for /none"),
        "{}",
        ran.log
    );
    assert_eq!(
        *fixture.0.lock(),
        ["PUT https://api.test/x?y abc", "GET https://api.test/none "]
    );
}
