//! One HTTP/1.1 connection. The request that uses it does its I/O, without a task of its own. Dropping it closes it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use super::stream::{MaybeTlsStream, SentBytesDeliveryStatus, SharedSocketStream};
use super::upload::NetworkRequestBody;
use crate::capabilities::http::connect::PooledConnectionRouteKey;
use crate::capabilities::http::job_requests::AttemptHttpTracker;

/// The maximum size of a response head, in bytes. Also the size of the read-ahead buffer for the body.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of header fields in a response.
const FIELDS_MAX: usize = 128;
/// How long a request that has crossed the server's close waits for the reset. No event reports the
/// reset, so the request polls for it.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
const RESET_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A server that closes after each response without announcing it does so within this time.
const UNANNOUNCED_CLOSE_WINDOW: Duration = Duration::from_millis(30);
/// The longest pause in an upload after its response. Some servers neither read on nor close.
const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) struct HttpConnection {
    pub(super) route: PooledConnectionRouteKey,
    /// Whether its last request had a body.
    pub(super) had_body: bool,
    sender: http1::SendRequest<NetworkRequestBody>,
    /// Reads and writes; `None` once the connection is over.
    driver: Option<http1::Connection<TokioIo<SharedSocketStream>, NetworkRequestBody>>,
    stream: SharedSocketStream,
    /// The bytes written before the present request.
    written_before: u64,
    /// Its server is known to keep connections open.
    pub(super) is_trusted: bool,
    opened_at: Monotonic,
    pub(super) idle_since: Monotonic,
    /// When it stops taking requests.
    expires_at: Monotonic,
}

impl HttpConnection {
    pub(super) async fn new(
        route: PooledConnectionRouteKey,
        stream: MaybeTlsStream,
    ) -> hyper::Result<Box<Self>> {
        let stream = SharedSocketStream::new(stream);
        let (sender, driver) = http1::Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .max_headers(FIELDS_MAX)
            // The server has acted on the request, so an untidy header must not hide its status.
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(stream.clone()))
            .await?;

        let now = clock::monotonic();
        Ok(Box::new(Self {
            route,
            had_body: false,
            sender,
            driver: Some(driver),
            stream,
            written_before: 0,
            is_trusted: false,
            opened_at: now,
            idle_since: now,
            expires_at: now,
        }))
    }

    /// Queues a request. The future sends it, and waits for the head of its response.
    pub(super) fn send(
        &mut self,
        request: Request<NetworkRequestBody>,
    ) -> impl Future<Output = hyper::Result<Response<Incoming>>> {
        self.written_before = self.stream.written_bytes();
        request
            .body()
            .begin(super::content_length(request.headers()));
        let response = self.sender.send_request(request);
        self.drive(response)
    }

    /// Sends what an early response has left of the request. False if the server closes, or the upload stalls.
    pub(super) async fn send_rest(
        &mut self,
        job: &AttemptHttpTracker,
        upload: &NetworkRequestBody,
    ) -> bool {
        while self.has_unsent(upload) {
            let pause_max = UPLOAD_PAUSE_MAX.min(job.time_left() / 2);
            if !self.send_more(upload, pause_max).await {
                break;
            }
        }
        !self.has_unsent(upload)
    }

    fn has_unsent(&self, upload: &NetworkRequestBody) -> bool {
        !upload.is_fully_taken() || self.stream.has_unsent()
    }

    /// Sends more of the request for at most `timeout`. Returns whether any bytes were sent.
    async fn send_more(&mut self, upload: &NetworkRequestBody, timeout: Duration) -> bool {
        let written_before = self.stream.written_bytes();
        let sent = poll_fn(|cx| {
            self.poll_driver(cx);
            let can_send_more =
                self.has_unsent(upload) && self.driver.is_some() && !self.stream.has_ended();
            if can_send_more && self.stream.written_bytes() == written_before {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        });

        tokio::time::timeout(timeout, sent).await.is_ok()
            && self.stream.written_bytes() > written_before
    }

    /// Does the connection's I/O until `future` is ready.
    pub(super) async fn drive<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| {
            self.poll_driver(cx);
            let polled = future.as_mut().poll(cx);
            if polled.is_pending() {
                self.stream.acknowledge();
            }
            polled
        })
        .await
    }

    fn poll_driver(&mut self, cx: &mut Context<'_>) {
        // The request or its body reports a failure.
        if let Some(driver) = &mut self.driver
            && Pin::new(driver).poll(cx).is_ready()
        {
            self.driver = None;
        }
    }

    /// Whether the server had closed the connection before any of the request arrived, which then had no effect. Its
    /// close proves that only together with the reset that the request causes, a round trip later.
    pub(super) async fn has_lost_the_request(&self) -> bool {
        let deadline = clock::monotonic() + RESET_TIMEOUT;
        while self.stream.delivery_after(self.written_before) == SentBytesDeliveryStatus::InTransit
            && clock::monotonic() < deadline
        {
            tokio::time::sleep(RESET_POLL_INTERVAL).await;
        }

        self.stream.delivery_after(self.written_before) == SentBytesDeliveryStatus::Lost
    }

    /// Ends an exchange whose response was read. Returns whether another one can follow within `idle_max`.
    pub(super) fn become_idle(&mut self, idle_max: Duration) -> bool {
        self.idle_since = clock::monotonic();
        self.expires_at = (self.opened_at + self.route.keep_alive).min(self.idle_since + idle_max);
        self.is_ready() && !self.stream.has_unsent()
    }

    /// Waits until it shows whether the server keeps this idle connection open.
    pub(super) async fn stays_open(&mut self) -> bool {
        let deadline = self.idle_since + UNANNOUNCED_CLOSE_WINDOW;
        let closed = poll_fn(|cx| {
            self.poll_driver(cx);
            if self.driver.is_none() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });

        tokio::time::timeout_at(deadline.into(), closed)
            .await
            .is_err()
            && self.is_usable()
    }

    /// Whether an idle connection can take a request. It cannot if the server has closed it or sent extra bytes.
    pub(super) fn is_usable(&mut self) -> bool {
        self.is_ready() && self.stream.has_nothing_to_read()
    }

    /// hyper is ready once the request is written and the response is read, unless the server has asked for a close.
    fn is_ready(&mut self) -> bool {
        self.poll_driver(&mut Context::from_waker(Waker::noop()));
        self.driver.is_some() && self.sender.is_ready() && clock::monotonic() < self.expires_at
    }
}
