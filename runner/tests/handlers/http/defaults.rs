//! What the runner adds to requests, and how it unpacks responses. Both kinds of modules get the same.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;

use super::script::{OK, Server, both, run};

fn packed(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn in_gzip(body: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

#[tokio::test]
async fn a_request_names_the_runner_unless_the_handler_names_itself() {
    for module in both() {
        let server = Server::first(OK);
        server.ask(&module, json!({})).await;
        server
            .ask(&module, json!({"headers": [["User-Agent", "shop/1"]]}))
            .await;
        assert_eq!(
            server.seen(0).header("user-agent"),
            Some(concat!("hourhand/", env!("CARGO_PKG_VERSION")))
        );
        assert_eq!(server.seen(1).header("user-agent"), Some("shop/1"));
    }
}

#[tokio::test]
async fn gzip_is_unpacked_and_the_connection_serves_again() {
    let long: Vec<u8> = (0..200_000_u32)
        .flat_map(|n| n.to_string().into_bytes())
        .collect();
    let cases = [
        (packed(b"hello"), 5, "hello"),
        (
            [packed(b"two "), packed(b"members")].concat(),
            11,
            "two members",
        ),
        (packed(b""), 0, ""),
        (
            [packed(b"padded"), b"\n\0\0".to_vec()].concat(),
            6,
            "padded",
        ),
        (packed(&long), long.len(), "0123456789101112"),
    ];
    for module in both() {
        for (body, bytes, begins) in &cases {
            let server = Server::first(in_gzip(body));
            let got = server.ask(&module, json!({})).await;
            assert_eq!(
                (&got["bytes"], &got["headers"]),
                (&json!(bytes), &json!([])),
                "{}",
                got["text"]
            );
            assert!(got["body"].as_str().unwrap().starts_with(begins));
            server.ask(&module, json!({})).await;
            assert_eq!(
                (
                    server.seen(0).header("accept-encoding"),
                    server.connections()
                ),
                (Some("gzip"), vec![0, 0])
            );
        }
    }
}

#[tokio::test]
async fn a_handler_that_names_an_encoding_or_a_range_gets_the_bytes_as_they_come() {
    for module in both() {
        for header in [["accept-encoding", "gzip"], ["range", "bytes=0-"]] {
            let got = Server::first(in_gzip(&packed(b"hello")))
                .ask(&module, json!({"headers": [header]}))
                .await;
            assert_eq!(got["bytes"], packed(b"hello").len());
            assert_eq!(got["headers"][0], json!(["content-encoding", "gzip"]));
        }
    }
}

#[tokio::test]
async fn the_limit_counts_unpacked_bytes_or_packed_ones_if_they_are_more() {
    // Both headers count too.
    let head_bytes = |body: &[u8]| {
        "content-encodinggzipcontent-length".len() + body.len().to_string().len() + 128
    };
    let (zeros, nothing) = (packed(&vec![0; 1 << 20]), packed(b"").repeat(100));
    for module in both() {
        for (body, counted) in [(&zeros, 1 << 20), (&nothing, nothing.len())] {
            for (spare, error) in [(counted, None), (counted - 1, Some("Limit"))] {
                let server = Server::first(in_gzip(body));
                let mut grants = server.grants();
                grants.http.received_bytes_max = (head_bytes(body) + spare) as u64;
                let got = run(&module, &grants, &json!([{"url": server.url()}]))
                    .await
                    .got();
                assert_eq!(got[0]["error"].as_str(), error, "{spare}");
            }
        }
    }
}

#[tokio::test]
async fn damaged_gzip_is_no_response() {
    let whole = packed(b"hello, hello");
    let mut changed = whole.clone();
    changed[whole.len() - 6] ^= 1;
    for module in both() {
        for body in [
            &whole[..whole.len() - 4],
            &whole[..14],
            &whole[..5],
            &changed,
            b"plain text, no gzip",
        ] {
            let server = Server::first(in_gzip(body));
            let ran = run(&module, &server.grants(), &json!([{"url": server.url()}])).await;
            assert_eq!(ran.error(), "Response", "{body:?}");
            assert!(ran.log.contains("gzip is damaged"), "{}", ran.log);
        }
    }

    // `wasi:http` has only codes, but the SDK's error has the cause too.
    let [with_sdk, _] = both();
    let server = Server::first(in_gzip(&changed));
    let ran = run(&with_sdk, &server.grants(), &json!([{"url": server.url()}])).await;
    assert!(ran.got().to_string().contains("gzip is damaged"));
}

#[tokio::test]
async fn both_kinds_of_modules_get_the_same_answers_and_errors() {
    let answer =
        "HTTP/1.1 201 Made\r\nX-A: 1\r\nKeep-Alive: timeout=5\r\nContent-Length: 2\r\n\r\nok";
    let server = Server::start(move |_, _, stream| super::script::say(stream, answer));
    let url = server.url();
    let asks = json!([
        {"url": url, "method": "PROPFIND", "headers": [["x-a", "\u{fc}"], ["x-a", ""]]},
        {"url": url, "method": "POST", "body": "abc", "headers": [["content-length", "9"]]},
        {"url": url, "headers": [["content-length", "00"]]},
        {"url": url, "headers": [["content-length", "0"], ["content-length", "0"]]},
        {"url": url, "headers": [["Host", "other"]]},
        {"url": url, "headers": [["a b", "c"]]},
        {"url": url, "headers": [["a", "b\r\nc: d"]]},
        {"url": url, "method": "TRACE"},
        {"url": url, "method": "M".repeat(65)},
        {"url": format!("{url}/{}", "p".repeat(17_000))},
        {"url": url, "timeout_ms": u64::MAX},
        {"url": url, "method": "POST", "body_bytes": 17 << 20},
        {"url": "http://other.test/"},
    ]);
    let [now, released] = both();
    let mut grants = server.grants();
    grants.http.sent_bytes_max = 16 << 20;
    let mut now = run(&now, &grants, &asks).await.got();
    let mut released = run(&released, &grants, &asks).await.got();
    assert_eq!(now[0]["status"], 201);

    // `wasi:http` has only a code for the large body, so its error can't name the limit.
    assert!(now[11]["text"].take().to_string().contains("`sent`"));
    released[11]["text"].take();
    assert_eq!(now, released);
}
