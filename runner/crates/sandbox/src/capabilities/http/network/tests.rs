//! What no server can bring about at will: a close that crosses a request, and a full pool.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http_body_util::BodyExt;
use tokio::runtime::Handle;

use super::*;
use crate::capabilities::http::tests::job_context;

struct TransportFixture {
    listener: TcpListener,
    job: Arc<AttemptHttpTracker>,
    route: PooledConnectionRouteKey,
    network: Arc<PooledHttpClient>,
}

impl TransportFixture {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let job = job_context(port, |_| {});
        let target =
            RequestTarget::from_uri(&format!("http://127.0.0.1:{port}/").parse().unwrap()).unwrap();
        let route = PooledConnectionRouteKey::for_request(&job, &target)
            .ok()
            .expect("allowed");
        Self {
            listener,
            job,
            route,
            network: PooledHttpClient::new(None, None),
        }
    }

    /// An idle connection, and the server's end of it.
    async fn idle_connection(&self) -> (Box<HttpConnection>, TcpStream) {
        let stream = self
            .network
            .connector
            .open(&self.route, Duration::from_secs(60))
            .await;
        let mut connection = HttpConnection::new(self.route.clone(), stream.ok().expect("open"))
            .await
            .unwrap();
        assert!(connection.become_idle(Duration::from_secs(60)));
        (connection, self.listener.accept().unwrap().0)
    }

    /// Sends a POST. Returns its body if that is ready to be sent again.
    async fn post(&self, connection: Box<HttpConnection>) -> Result<Option<Bytes>, String> {
        let (head, ()) = Request::post("/")
            .header(CONTENT_LENGTH, 3)
            .body(())
            .unwrap()
            .into_parts();
        let body = GuestRequestBody::from_bytes(Bytes::from("pay"), Handle::current());
        let upload = NetworkRequestBody::new(body, &self.job, None);
        let timeouts = self.job.timeouts(None).ok().expect("the default");

        match self
            .network
            .send_on_idle(&self.job, connection, &head, &upload, timeouts)
            .await
        {
            Ok(None) => Ok(Some(upload.collect().await.unwrap().to_bytes())),
            Ok(Some(_)) => Ok(None),
            Err(error) => Err(error.reason),
        }
    }
}

// The runtime of these tests learns of the close only when the test waits, which is after the request is written.

#[tokio::test]
async fn a_post_that_crosses_the_close_is_sent_again() {
    let fixture = TransportFixture::new();
    let (connection, server) = fixture.idle_connection().await;
    drop(server);
    assert_eq!(fixture.post(connection).await, Ok(Some("pay".into())));
}

#[tokio::test]
async fn a_post_that_crosses_the_notice_of_a_timeout_is_sent_again() {
    let fixture = TransportFixture::new();
    let (connection, mut server) = fixture.idle_connection().await;
    server
        .write_all(b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\n\r\n")
        .unwrap();
    drop(server);
    assert_eq!(fixture.post(connection).await, Ok(Some("pay".into())));
}

#[tokio::test]
async fn a_post_is_not_sent_again_if_the_server_has_only_stopped_writing() {
    let fixture = TransportFixture::new();
    let (connection, server) = fixture.idle_connection().await;
    server.shutdown(Shutdown::Write).unwrap();
    assert_eq!(fixture.post(connection).await.ok(), None);
}

#[tokio::test]
async fn a_post_that_the_server_has_read_is_not_sent_again_however_it_ends() {
    for end in ["close", "reset", "408"] {
        let fixture = TransportFixture::new();
        let (connection, mut server) = fixture.idle_connection().await;
        let served = std::thread::spawn(move || {
            // A close with unread bytes is a reset.
            let mut request = vec![0; if end == "reset" { 10 } else { 1_000 }];
            assert!(server.read(&mut request).unwrap() >= 10);
            if end == "408" {
                server
                    .write_all(b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n")
                    .unwrap();
            }
        });

        let sent = fixture.post(connection).await;
        served.join().unwrap();
        assert_eq!(sent.ok(), (end == "408").then_some(None), "{end}");
    }
}

#[tokio::test]
async fn a_post_waits_for_a_close_until_the_server_has_kept_a_connection_open() {
    let fixture = TransportFixture::new();
    let pool = HttpConnectionPool::new(9);
    let put = async |is_just_answered| {
        let (mut connection, server) = fixture.idle_connection().await;
        if is_just_answered {
            connection.idle_since += Duration::from_secs(600);
        }
        pool.put(connection);
        server
    };

    let server = put(true).await;
    let (taken, ()) =
        tokio::join!(biased; pool.take_trusted(&fixture.route), async { drop(server) });
    assert!(taken.is_none());
    for is_just_answered in [false, true] {
        let _server = put(is_just_answered).await;
        assert!(pool.take_trusted(&fixture.route).await.is_some());
    }
}

#[tokio::test]
async fn a_full_pool_closes_the_connection_that_has_been_idle_the_longest() {
    let fixture = TransportFixture::new();
    let pool = HttpConnectionPool::new(2);
    let mut servers = Vec::new();
    for _ in 0..3 {
        let (connection, server) = fixture.idle_connection().await;
        pool.put(connection);
        servers.push(server);
    }

    assert_eq!(pool.len(), 2);
    assert_eq!(servers[0].read(&mut [0]).unwrap(), 0);
}
