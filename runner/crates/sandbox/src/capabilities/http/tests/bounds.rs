//! Tests that the memory and work a malicious guest can cause in the host are bounded.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use http_body_util::BodyExt;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use wasmtime_wasi_http::Error;

use super::{
    WasiResponseResult, empty_body, handler_context, job_context, listener, read_head,
    start_request,
};
use crate::capabilities::http::connect::LOOKUPS_OF_HANDLER_MAX;
use crate::capabilities::http::connect::resolve::DnsResolver;
use crate::capabilities::http::network::PooledHttpClient;
use crate::capabilities::http::target::RequestTarget;
use crate::grants::{HttpScheme, OriginPattern};

/// Accepts the next connection and sends `response`.
async fn serve_once(listener: &TcpListener, response: &str) {
    let (mut stream, _) = listener.accept().await.unwrap();
    read_head(&mut stream).await;
    stream.write_all(response.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn an_unread_response_keeps_its_connection_permit_unless_it_is_empty() {
    let (listener, port) = listener().await;
    let job = job_context(port, |grant| grant.connections_max = 1);
    let url = format!("http://127.0.0.1:{port}/");
    let get = || start_request(&job, "GET", &url, empty_body());

    // A response that is kept but has no body to read.
    let empty = get();
    serve_once(&listener, "HTTP/1.1 204 No Content\r\n\r\n").await;
    let _empty = empty.await.unwrap().unwrap();

    // A response that has fully arrived but is unread.
    let first = get();
    serve_once(&listener, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab").await;
    let first = first.await.unwrap().unwrap();
    let second = get();
    let waiting = tokio::time::timeout(Duration::from_millis(50), listener.accept());
    assert!(
        waiting.await.is_err(),
        "a second connection beside an unread response"
    );

    let mut body = first.into_body();
    assert_eq!(
        body.frame().await.unwrap().unwrap().into_data().unwrap(),
        "ab"
    );
    assert!(body.frame().await.is_none());
    serve_once(&listener, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nc").await;
    let second = second.await.unwrap().unwrap();

    // Dropped unread.
    let third = get();
    drop(second);
    serve_once(&listener, "HTTP/1.1 204 No Content\r\n\r\n").await;
    assert_eq!(third.await.unwrap().unwrap().status(), 204);
    drop(body);
}

#[tokio::test]
async fn heads_count_as_received() {
    let (listener, port) = listener().await;
    // A name of one byte, a value of three and 64 more are 68.
    let job = job_context(port, |grant| grant.received_bytes_max = 2 * 68);
    let url = format!("http://127.0.0.1:{port}/");
    let mut ends = Vec::new();
    for _ in 0..3 {
        let asked = start_request(&job, "GET", &url, empty_body());
        serve_once(&listener, "HTTP/1.1 204 No Content\r\nx: abc\r\n\r\n").await;
        ends.push(
            asked
                .await
                .unwrap()
                .map(|response| response.status().as_u16()),
        );
    }

    assert!(
        matches!(
            ends[..],
            [
                Ok(204),
                Ok(204),
                Err(Error::HttpResponseBodySize(Some(136)))
            ]
        ),
        "the third is one too many: {ends:?}"
    );
}

#[tokio::test]
async fn trailers_count_as_received() {
    let (listener, port) = listener().await;
    let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x\r\n\r\n";
    let head_bytes = ("transfer-encodingchunked".len() + 64 + "trailerx".len() + 64) as u64;
    for (spare, fits) in [(68, true), (67, false)] {
        let job = job_context(port, |grant| grant.received_bytes_max = head_bytes + spare);
        let asked = start_request(
            &job,
            "GET",
            &format!("http://127.0.0.1:{port}/"),
            empty_body(),
        );
        serve_once(&listener, &format!("{head}0\r\nx: abc\r\n\r\n")).await;
        let body = asked.await.unwrap().unwrap().into_body().collect().await;
        match body {
            Ok(body) => assert!(fits && body.trailers().is_some_and(|fields| fields["x"] == "abc")),
            Err(error) => assert!(
                !fits && matches!(error, Error::HttpResponseBodySize(_)),
                "{error:?}"
            ),
        }
    }
}

/// Resolves every name to the loopback address. Lookups of `stuck.test` block until the gate opens.
#[derive(Debug)]
struct GatedResolver {
    open: Semaphore,
    begun: AtomicUsize,
}

#[async_trait]
impl DnsResolver for GatedResolver {
    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if host == "stuck.test" {
            self.begun.fetch_add(1, SeqCst);
            let _open = self.open.acquire().await.map_err(io::Error::other)?;
        }
        Ok(vec![Ipv4Addr::LOCALHOST.into()])
    }
}

#[tokio::test]
async fn a_handler_whose_names_never_resolve_holds_up_no_other() {
    let (listener, port) = listener().await;
    let gate = Arc::new(GatedResolver {
        open: Semaphore::new(0),
        begun: AtomicUsize::new(0),
    });
    let resolver: Arc<dyn DnsResolver> = gate.clone();
    let network = PooledHttpClient::new(Some(resolver), None);
    let origin = |host: &str| OriginPattern {
        scheme: HttpScheme::Http,
        host: host.to_owned(),
        port,
    };
    let job = |handler: &str, timeout_ms: u64| {
        handler_context(handler, &network, port, |grant| {
            grant.allow = vec![origin("stuck.test"), origin("fine.test")];
            grant.timeout_ms = timeout_ms;
        })
    };
    let stuck = format!("http://stuck.test:{port}/");
    let fine = format!("http://fine.test:{port}/");

    // Each attempt gives up, but its lookups keep running.
    for _ in 0..3 {
        let job = job("bad", 10);
        let asked: Vec<_> = (0..6)
            .map(|_| start_request(&job, "GET", &stuck, empty_body()))
            .collect();
        for asked in asked {
            let answer: WasiResponseResult = asked.await.unwrap();
            assert!(
                matches!(answer, Err(Error::ConnectionTimeout)),
                "{answer:?}"
            );
        }
    }
    assert_eq!(
        gate.begun.load(SeqCst),
        LOOKUPS_OF_HANDLER_MAX,
        "those without a waiter count"
    );

    let answered = start_request(&job("good", 10_000), "GET", &fine, empty_body());
    serve_once(&listener, "HTTP/1.1 204 No Content\r\n\r\n").await;
    assert_eq!(answered.await.unwrap().unwrap().status(), 204);

    // Finished lookups no longer count against the limit.
    gate.open.add_permits(1);
    let answered = start_request(&job("bad", 10_000), "GET", &fine, empty_body());
    serve_once(&listener, "HTTP/1.1 204 No Content\r\n\r\n").await;
    assert_eq!(answered.await.unwrap().unwrap().status(), 204);
}

/// Resolves every name to the loopback address after 900 ms. It signals the start of each look-up.
#[derive(Debug, Default)]
struct SlowResolver(tokio::sync::Notify);

#[async_trait]
impl DnsResolver for SlowResolver {
    async fn resolve(&self, _host: &str) -> io::Result<Vec<IpAddr>> {
        self.0.notify_one();
        tokio::time::sleep(Duration::from_millis(900)).await;
        Ok(vec![Ipv4Addr::LOCALHOST.into()])
    }
}

#[tokio::test]
async fn the_look_up_the_connection_and_tls_share_one_timeout() {
    // Accepts connections but never starts the TLS handshake.
    let (silent, port) = listener().await;
    let slow = Arc::new(SlowResolver::default());
    let network = PooledHttpClient::new(Some(slow.clone()), None);
    assert!(
        hourhand_core::tls::config().await.is_ok(),
        "this machine has certificates, which take a moment to read"
    );
    let job = handler_context("test", &network, port, |grant| {
        grant.allow = vec![OriginPattern {
            scheme: HttpScheme::Https,
            host: "slow.test".to_owned(),
            port,
        }];
        grant.timeout_ms = 1_000;
    });

    let mut answer = start_request(
        &job,
        "GET",
        &format!("https://slow.test:{port}/"),
        empty_body(),
    );
    slow.0.notified().await;
    // The request's timer began before this one, so it fires first. A timer that began after the look-up would not.
    tokio::time::sleep(Duration::from_millis(1_010)).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }

    let answer = answer.try_recv();
    assert!(
        matches!(answer, Ok(Err(Error::ConnectionTimeout))),
        "{answer:?}"
    );
    drop(silent);
}

#[tokio::test]
async fn trace_and_connect_are_refused() {
    let (listener, port) = listener().await;
    let job = job_context(port, |_| {});
    for method in ["TRACE", "CONNECT"] {
        let answer = start_request(
            &job,
            method,
            &format!("http://127.0.0.1:{port}/"),
            empty_body(),
        )
        .await
        .unwrap();
        assert!(
            matches!(answer, Err(Error::HttpRequestMethodInvalid)),
            "{method}: {answer:?}"
        );
    }
    drop(listener);
}

#[test]
fn a_denial_lists_at_most_ten_allowed_targets() {
    let named = |allowed: u16| {
        let job = job_context(1, |grant| {
            let origin = |n| OriginPattern {
                scheme: HttpScheme::Http,
                host: format!("h{n}.test"),
                port: 80,
            };
            grant.allow = (1..=allowed).map(origin).collect();
        });
        let target = RequestTarget::from_uri(&"https://other.test/".parse().unwrap()).unwrap();
        job.not_allowed_error(&target).reason
    };

    assert!(
        named(10).ends_with(r#""http://h9.test", "http://h10.test", "https://other.test"]"#),
        "{}",
        named(10)
    );
    assert!(
        named(11).ends_with(r#""http://h10.test", ..., "https://other.test"]"#),
        "{}",
        named(11)
    );
}

#[test]
fn too_many_requests_in_progress_are_refused_with_bounded_logging() {
    let job = job_context(1, |_| {});
    assert!(job.refuse_early(&Method::GET, 255).is_none());
    for _ in 0..20 {
        let refused = job.refuse_early(&Method::GET, 256);
        assert!(
            matches!(refused, Some(Error::ConnectionLimitReached)),
            "{refused:?}"
        );
    }
    assert_eq!(
        job.log().text().matches("256 requests in progress").count(),
        16
    );
    assert!(
        job.refuse_early(&Method::GET, 255).is_none(),
        "there is room again"
    );
}
