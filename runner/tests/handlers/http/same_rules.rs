//! The SDK's `TestHost` refuses the requests that a runner refuses, and sends what it sends: one handler sends each of
//! them as a module in the sandbox, and natively.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_sandbox::{AttemptGrantsAndServices, HostServiceError, HttpMock};
use hourhand_sdk::testing::{Answer, TestHost};
use serde_json::{Value, json};

use super::support::{grants, start_with};

#[allow(
    dead_code,
    unexpected_cfgs,
    reason = "a module has more than its handler, and its own features"
)]
#[path = "../../../../guest-examples/fixtures/fetch/src/lib.rs"]
mod native;

/// Header fields of all answers. The second is the runner's own, which no handler sees.
const FIELDS: [(&str, &str); 2] = [("x-from", "a test"), ("connection", "close")];

/// Answers everything, in place of the network.
struct Always;

#[async_trait]
impl HttpMock for Always {
    async fn answer(
        &self,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, HostServiceError> {
        let response = FIELDS
            .iter()
            .fold(http::Response::builder(), |response, (k, v)| {
                response.header(*k, *v)
            });
        response
            .body(request.into_body())
            .map_err(|error| HostServiceError(error.to_string()))
    }
}

/// Sends each request in both worlds, and says which are refused.
async fn both_say_the_same(asks: Vec<(Value, bool)>) {
    let mut grants = grants(&["http://*.example", "http://[::1]:8080"], &["::1/128"]);
    grants.http.requests_max = 1_000;
    let offer = AttemptGrantsAndServices {
        grants: Arc::new(grants),
        http_mock: Some(Arc::new(Always)),
        ..AttemptGrantsAndServices::default()
    };
    let all: Vec<&Value> = asks.iter().map(|(ask, _)| ask).collect();
    let ran = start_with(offer, &json!(all), 20_000).end().await;
    let host = TestHost::new().http(|request| {
        let answer = FIELDS
            .iter()
            .fold(Answer::new(200), |answer, (k, v)| answer.header(*k, *v));
        answer.body(request.body.clone())
    });
    let natively: Value = host.run::<native::fetch>(json!(all).to_string()).result();
    for (n, (ask, is_taken)) in asks.iter().enumerate() {
        let ask: String = ask.to_string().chars().take(300).collect();
        let [in_sandbox, natively] = [&ran.got()[n], &natively[n]].map(|got| {
            let mut got = got.clone();
            got["text"].take();
            got
        });
        assert_eq!(in_sandbox, natively, "{ask}: {}", ran.log);
        let end = if *is_taken {
            ("status", json!(200))
        } else {
            ("error", json!("Invalid"))
        };
        assert_eq!(natively[end.0], end.1, "{ask}: {natively}");
    }
}

fn with_field(name: &str, value: &str) -> Value {
    json!({"url": "http://a.example/", "headers": [[name, value]]})
}

#[tokio::test]
async fn header_fields_are_refused_alike() {
    let runners = [
        "Host",
        "Connection",
        "Keep-Alive",
        "Transfer-Encoding",
        "Upgrade",
        "HTTP2-Settings",
        "Proxy-Connection",
        "Proxy-Authenticate",
        "Proxy-Authorization",
    ];
    let mut asks: Vec<(Value, bool)> = runners.map(|name| (with_field(name, "x"), false)).into();
    let length = |lengths: &[&str], body: Option<&str>| {
        let fields: Vec<_> = lengths
            .iter()
            .map(|length| ["Content-Length", length])
            .collect();
        json!({"method": "POST", "url": "http://a.example/", "headers": fields, "body": body})
    };
    // A field costs a runner 72 bytes beside its text.
    let all_bytes = |rest: usize| with_field("x", &"y".repeat((32 << 10) - 1 - 72 + rest));
    // As much as fits beside the length of a body.
    let mut with_body = with_field("x", &"y".repeat((32 << 10) - 1 - 3 * 72));
    with_body["body"] = json!("abc");
    asks.extend([
        (with_field("TE", "trailers"), true),
        (with_field("x!#$%&'*+-.^_`|~9", ""), true),
        (with_field("", "x"), false),
        (with_field("a b", "x"), false),
        (with_field("a:b", "x"), false),
        (with_field("\u{e9}", "x"), false),
        (with_field("x", "a\tb \u{e9}"), true),
        (with_field("x", "a\r\nHost: b"), false),
        (with_field("x", "a\nb"), false),
        (with_field("x", "a\0b"), false),
        (with_field("x", "a\u{7f}b"), false),
        (all_bytes(0), true),
        (all_bytes(1), false),
        (with_body, true),
        (length(&["99"], Some("abc")), true),
        (length(&["abc"], Some("abc")), false),
        (length(&[""], Some("abc")), false),
        (length(&["+3"], Some("abc")), false),
        (length(&["3", "3"], Some("abc")), false),
        (length(&["0"], None), true),
        (length(&["3"], None), false),
    ]);
    both_say_the_same(asks).await;
}

#[tokio::test]
async fn methods_and_urls_are_refused_alike() {
    let method = |name: &str| json!({"method": name, "url": "http://a.example/"});
    let url = |url: &str| json!({"url": url});
    // Four labels of 61 letters with their dots, and `example`: two bytes too many.
    let long = format!("{}example", format!("{}.", "l".repeat(61)).repeat(4));
    both_say_the_same(vec![
        (method("PURGE"), true),
        (method(&"M".repeat(64)), true),
        (method(&"M".repeat(65)), false),
        (method("GE T"), false),
        (method(""), false),
        (method("TRACE"), false),
        (method("CONNECT"), false),
        (url("http://A.Example.:80/x y?z=\u{e9}#f"), true),
        (url("http://[::1]:8080/"), true),
        (url("http://a.example:/"), true),
        (url(&format!("http://{}.example/", "l".repeat(63))), true),
        (url(&format!("http://{}.example/", "l".repeat(64))), false),
        (url(&format!("http://{}/", &long[2..])), true),
        (url(&format!("http://{long}/")), false),
        (url(&format!("http://{}example/", "a.".repeat(260))), false),
        (url("http://a..example/"), false),
        (url("http://256.256.256.256/"), false),
        (url("http://1.2.3.4.5/"), false),
        (url("http://a.0x4/"), false),
        (url("http://0x.example/"), true),
        (url("http://[::1/"), false),
        (url("http://[::1%25eth0]/"), false),
        (url("http://[a.example]/"), false),
        (url("http://[::1]x:80/"), false),
        (url("http://a.example:0/"), false),
        (url("http://a.example:65536/"), false),
        (url("http://a.example:x/"), false),
        (url("http://user:hunter2@a.example/"), false),
        (url("user:hunter2@a.example/"), false),
        (url("ftp://a.example/"), false),
        (
            url(&format!("http://a.example/{}", "p".repeat((16 << 10) - 1))),
            true,
        ),
        (
            url(&format!("http://a.example/{}", "p".repeat(16 << 10))),
            false,
        ),
        (json!({"url": "http://a.example/", "timeout_ms": 0}), false),
    ])
    .await;
}
