//! Tests of a job's HTTP requests without a guest, as a guest with concurrent requests would see them.

mod bounds;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock;
use http::Request;
use http_body_util::{BodyExt, Empty};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use wasmtime_wasi::p2::StreamError;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody};

use super::body::GuestRequestBody;
use super::client::HttpLeaseGate;
use super::job_requests::{AttemptHttpTracker, RequestTimeouts};
use super::network::PooledHttpClient;
use super::wasi::relay_request;
use crate::attempt::activity::GuestActivity;
use crate::capabilities::gateway::RecordReplayGateway;
use crate::grants::{Grants, HttpGrant, HttpScheme, OriginPattern};
use crate::{AttemptGrantsAndServices, JobLog};

type WasiResponseResult = Result<http::Response<WasiBody>, Error>;

async fn listener() -> (TcpListener, u16) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

pub(super) fn job_context(
    port: u16,
    change: impl FnOnce(&mut HttpGrant),
) -> Arc<AttemptHttpTracker> {
    handler_context("test", &PooledHttpClient::new(None, None), port, change)
}

/// The request state of a job of `handler` that is allowed to send to `port`.
fn handler_context(
    handler: &str,
    network: &Arc<PooledHttpClient>,
    port: u16,
    change: impl FnOnce(&mut HttpGrant),
) -> Arc<AttemptHttpTracker> {
    let origin = OriginPattern {
        scheme: HttpScheme::Http,
        host: "127.0.0.1".to_owned(),
        port,
    };
    let mut http = HttpGrant {
        allow: vec![origin],
        private: vec!["127.0.0.0/8".parse().unwrap()],
        ..HttpGrant::default()
    };
    change(&mut http);

    let access = AttemptGrantsAndServices {
        grants: Arc::new(Grants {
            http,
            ..Grants::default()
        }),
        ..AttemptGrantsAndServices::default()
    };
    let deadline = clock::monotonic() + Duration::from_secs(60);
    let lease_gate = Arc::new(HttpLeaseGate::new(None));
    let log = Arc::new(JobLog::new(64 << 10));
    Arc::new(AttemptHttpTracker::new(
        lease_gate,
        RecordReplayGateway::new(access, network),
        format!("{handler}.toml"),
        GuestActivity::until(deadline),
        log,
    ))
}

fn start_post(
    job: &Arc<AttemptHttpTracker>,
    port: u16,
    body: WasiBody,
) -> oneshot::Receiver<WasiResponseResult> {
    start_request(job, "POST", &format!("http://127.0.0.1:{port}/"), body)
}

fn start_request(
    job: &Arc<AttemptHttpTracker>,
    method: &str,
    url: &str,
    body: WasiBody,
) -> oneshot::Receiver<WasiResponseResult> {
    let request = Request::builder().method(method).uri(url);
    let request = request
        .body(GuestRequestBody::new(body, Handle::current()))
        .unwrap();
    let (answered, answer) = oneshot::channel();
    tokio::spawn(relay_request(Arc::clone(job), request, None, answered));
    answer
}

fn empty_body() -> WasiBody {
    Empty::<Bytes>::new()
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Reads a request's head, and returns it in lower case.
async fn read_head(stream: &mut TcpStream) -> String {
    let mut read = Vec::new();
    while !read.ends_with(b"\r\n\r\n") {
        read.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(read).unwrap().to_ascii_lowercase()
}

#[tokio::test]
async fn a_connection_beyond_the_limit_waits_until_another_is_closed() {
    let (listener, port) = listener().await;
    let job = job_context(port, |grant| grant.connections_max = 1);
    let first = start_post(&job, port, empty_body());
    let (mut one, _) = listener.accept().await.unwrap();
    let second = start_post(&job, port, empty_body());
    read_head(&mut one).await;
    one.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
        .await
        .unwrap();
    let first = first.await.unwrap().unwrap();

    // The first response's head has arrived but its body hasn't, so its connection still counts.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    let waiting = tokio::time::timeout(Duration::from_millis(50), listener.accept());
    assert!(
        waiting.await.is_err(),
        "a second connection beside the first"
    );

    drop(first);
    let (mut two, _) = listener.accept().await.unwrap();
    read_head(&mut two).await;
    two.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(second.await.unwrap().unwrap().status(), 204);
}

#[tokio::test]
async fn waiting_for_a_connection_fails_at_the_job_timeout() {
    let (listener, port) = listener().await;
    let deadline = clock::monotonic() + Duration::from_millis(100);
    let base = job_context(port, |grant| grant.connections_max = 1);
    let lease_gate = Arc::clone(&base.lease_gate);
    let log = Arc::new(JobLog::new(1_000));
    let job = Arc::new(AttemptHttpTracker::new(
        lease_gate,
        Arc::clone(&base.gateway),
        String::new(),
        GuestActivity::until(deadline),
        Arc::clone(&log),
    ));

    let permit = job.acquire_connection().await.ok().expect("free");
    let answer = start_post(&job, port, empty_body()).await.unwrap();
    assert!(
        matches!(answer, Err(Error::ConnectionLimitReached)),
        "{answer:?}"
    );
    assert!(log.text().contains("1 connections"), "{}", log.text());
    drop((permit, listener));
}

/// A body as a guest writes it.
fn guest_body() -> (HostOutgoingBody, WasiBody) {
    let (host, body) = HostOutgoingBody::new(StreamContext::Request, None, 1, 1_024);
    (host, body.boxed_unsync())
}

/// Writes chunks as a guest does, and checks that they are consumed.
async fn write_all(body: &mut HostOutgoingBody, pieces: usize) {
    let mut stream = body.take_output_stream().unwrap();
    for _ in 0..pieces {
        loop {
            match stream.check_write() {
                Ok(0) => stream.ready().await,
                Ok(_) => break,
                Err(StreamError::Closed) => panic!("nobody takes the body any more"),
                Err(error) => panic!("{error}"),
            }
        }
        stream.write(Bytes::from_static(&[b'x'; 1_024])).unwrap();
    }
}

#[tokio::test]
async fn the_body_of_a_failed_request_is_still_consumed() {
    let (listener, port) = listener().await;
    // Denied.
    let (mut host, body) = guest_body();
    let denied = start_post(&job_context(port, |grant| grant.allow.clear()), port, body)
        .await
        .unwrap();
    assert!(matches!(denied, Err(Error::HttpRequestDenied)));
    write_all(&mut host, 100).await;

    // Nothing listens on the port.
    drop(listener);
    let (mut host, body) = guest_body();
    let refused = start_post(&job_context(port, |_| {}), port, body)
        .await
        .unwrap();
    assert!(matches!(refused, Err(Error::ConnectionRefused)));
    write_all(&mut host, 100).await;
}

#[tokio::test]
async fn a_response_before_the_end_of_the_request_is_delivered() {
    let (listener, port) = listener().await;
    let (mut host, body) = guest_body();
    let answer = start_post(&job_context(port, |_| {}), port, body);

    let (mut stream, _) = listener.accept().await.unwrap();
    read_head(&mut stream).await;
    stream
        .write_all(b"HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno")
        .await
        .unwrap();

    let response = answer.await.unwrap().unwrap();
    assert_eq!(response.status(), 413);
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        "no"
    );
    write_all(&mut host, 100).await;
}

/// The framing headers of a request head.
fn framing_headers(head: &str) -> Vec<&str> {
    let frames =
        |line: &&str| line.starts_with("content-length") || line.starts_with("transfer-encoding");
    head.lines().filter(frames).collect()
}

/// The head of a request with this method and body, as the server gets it; the answer is 204.
async fn sent_head(method: &str, body: WasiBody) -> String {
    let (listener, port) = listener().await;
    let answer = start_request(
        &job_context(port, |_| {}),
        method,
        &format!("http://127.0.0.1:{port}/"),
        body,
    );

    let (mut stream, _) = listener.accept().await.unwrap();
    let head = read_head(&mut stream).await;
    stream
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(answer.await.unwrap().unwrap().status(), 204);
    head
}

#[tokio::test]
async fn only_post_put_and_patch_send_content_length_zero() {
    for method in ["POST", "PUT", "PATCH"] {
        assert_eq!(
            framing_headers(&sent_head(method, empty_body()).await),
            ["content-length: 0"],
            "{method}"
        );
        let (host, body) = guest_body();
        host.finish(None).unwrap();
        assert_eq!(
            framing_headers(&sent_head(method, body).await),
            ["content-length: 0"],
            "{method}, opened and ended"
        );
    }

    for method in ["GET", "HEAD", "DELETE", "OPTIONS"] {
        assert_eq!(
            framing_headers(&sent_head(method, empty_body()).await),
            [""; 0],
            "{method}"
        );
    }
}

#[tokio::test]
async fn a_body_of_unknown_length_arrives_whatever_the_method() {
    for method in ["GET", "HEAD", "DELETE", "POST"] {
        let (listener, port) = listener().await;
        let (mut host, body) = guest_body();
        let answer = start_request(
            &job_context(port, |_| {}),
            method,
            &format!("http://127.0.0.1:{port}/"),
            body,
        );
        write_all(&mut host, 2).await;
        host.finish(None).unwrap();

        let (mut stream, _) = listener.accept().await.unwrap();
        assert_eq!(
            framing_headers(&read_head(&mut stream).await),
            ["transfer-encoding: chunked"],
            "{method}"
        );
        let mut sent = Vec::new();
        while !sent.ends_with(b"\r\n0\r\n\r\n") {
            sent.push(stream.read_u8().await.unwrap());
        }
        assert_eq!(
            sent.iter().filter(|byte| **byte == b'x').count(),
            2_048,
            "{method}"
        );

        stream
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .await
            .unwrap();
        assert_eq!(answer.await.unwrap().unwrap().status(), 204);
    }
}

#[tokio::test]
async fn a_get_with_an_empty_body_has_no_framing_headers() {
    let (host, body) = guest_body();
    host.finish(None).unwrap();
    assert_eq!(framing_headers(&sent_head("GET", body).await), [""; 0]);
    let (host, body) = guest_body();
    host.abort();
    assert_eq!(
        framing_headers(&sent_head("GET", body).await),
        [""; 0],
        "dropped without a word"
    );
}

#[tokio::test]
async fn a_late_body_of_a_get_is_logged_and_not_sent() {
    let (listener, port) = listener().await;
    let job = job_context(port, |_| {});
    let (mut host, body) = guest_body();
    let answer = start_request(&job, "GET", &format!("http://127.0.0.1:{port}/"), body);

    let (mut stream, _) = listener.accept().await.unwrap();
    assert_eq!(framing_headers(&read_head(&mut stream).await), [""; 0]);
    stream
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(answer.await.unwrap().unwrap().status(), 204);
    assert_eq!(job.log().text(), "");

    write_all(&mut host, 1).await;
    while !job
        .log()
        .text()
        .contains("the body of a GET has to begin within 250 ms")
    {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_post_whose_body_is_dropped_unfinished_is_never_a_whole_one() {
    let (listener, port) = listener().await;
    let (host, body) = guest_body();
    host.abort();
    let answer = start_request(
        &job_context(port, |_| {}),
        "POST",
        &format!("http://127.0.0.1:{port}/"),
        body,
    );

    let (mut stream, _) = listener.accept().await.unwrap();
    let mut sent = Vec::new();
    stream.read_to_end(&mut sent).await.unwrap();
    let sent = String::from_utf8(sent).unwrap();
    assert!(
        !sent.contains("content-length") && !sent.ends_with("0\r\n\r\n"),
        "{sent}"
    );
    answer.await.unwrap().unwrap_err();
}

#[tokio::test]
async fn dropping_a_request_closes_its_connection() {
    let (listener, port) = listener().await;
    let answer = start_post(&job_context(port, |_| {}), port, empty_body());
    let (mut stream, _) = listener.accept().await.unwrap();
    read_head(&mut stream).await;
    drop(answer);
    assert_eq!(stream.read(&mut [0; 10]).await.unwrap(), 0);
}

#[tokio::test]
async fn ambiguous_framing_is_refused() {
    let (listener, port) = listener().await;
    let job = job_context(port, |_| {});
    for headers in [
        &[("content-length", "1"), ("content-length", "2")][..],
        &[("transfer-encoding", "chunked")],
    ] {
        let mut request = Request::builder().uri(format!("http://127.0.0.1:{port}/"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request
            .body(GuestRequestBody::new(empty_body(), Handle::current()))
            .unwrap();

        let (answered, answer) = oneshot::channel();
        relay_request(Arc::clone(&job), request, None, answered).await;
        assert!(matches!(
            answer.await.unwrap(),
            Err(Error::HttpProtocolError)
        ));
    }
    drop(listener);
}

#[test]
fn the_smallest_timeout_applies_and_zero_is_refused() {
    let job = job_context(1, |grant| grant.timeout_ms = 5_000);
    let timeouts_for = |ms: Option<u64>| {
        let timeout = ms.map(Duration::from_millis);
        let options = RequestOptions {
            connect_timeout: timeout,
            first_byte_timeout: timeout,
            between_bytes_timeout: None,
        };
        job.timeouts(Some(options)).map_err(|error| error.reason)
    };

    let five = Duration::from_secs(5);
    let small = Duration::from_secs(1);
    assert_eq!(
        timeouts_for(Some(1_000)),
        Ok(RequestTimeouts {
            connect: small,
            first_byte: small,
            between_bytes: five
        })
    );
    assert_eq!(
        timeouts_for(Some(600_000)),
        Ok(RequestTimeouts {
            connect: five,
            first_byte: five,
            between_bytes: five
        })
    );
    assert_eq!(
        timeouts_for(None),
        Ok(RequestTimeouts {
            connect: five,
            first_byte: five,
            between_bytes: five
        })
    );
    assert!(timeouts_for(Some(0)).unwrap_err().contains("timeout of 0"));
}
