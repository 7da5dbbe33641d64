//! Sends one request over the network, on an idle connection of its route or on a new one.
//!
//! A server may close an idle connection while a request is on its way. The request is then sent again on a new one, but
//! only if that is harmless: it only reads, or it is certain that the server has not acted on it.

mod connection;
mod download;
mod gzip;
mod head;
mod pool;
mod reuse;
pub(super) mod stream;
#[cfg(test)]
mod tests;
mod upload;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::request::Parts;
use http::{Request, Response, StatusCode};
use hyper::body::{Body as _, Incoming};
use wasmtime_wasi_http::Error;

use self::connection::HttpConnection;
pub(super) use self::download::NetworkResponseBody;
use self::gzip::GzipDecoder;
pub(super) use self::head::content_length;
use self::pool::HttpConnectionPool;
use self::reuse::ConnectionReuseCheck;
use self::upload::{NetworkRequestBody, RESEND_BYTES_MAX};
use super::body::GuestRequestBody;
use super::connect::proxy::HttpProxy;
use super::connect::resolve::DnsResolver;
use super::connect::{HttpConnector, PooledConnectionRouteKey};
use super::job_requests::{AttemptHttpTracker, RequestTimeouts};
use super::log::{HttpExchangeRecorder, has_effect};
use super::request_error::HttpRequestError;
use super::target::RequestTarget;
use super::webhook::WebhookSignature;
use crate::limits::kernel;

/// The maximum number of idle connections. They also take at most an eighth of the files that the process may open.
const IDLE_CONNECTIONS_MAX: u64 = 512;
/// A request with a longer body gets a new connection, because it could not be kept to be sent again.
const REUSING_BYTES_MAX: u64 = RESEND_BYTES_MAX as u64 / 2;

/// The handle of the network, which all jobs share. A request needs it to connect.
pub(crate) struct PooledHttpClient {
    connector: HttpConnector,
    pool: Arc<HttpConnectionPool>,
    opened: AtomicU64,
    reused: AtomicU64,
    resumed: AtomicU64,
}

/// The connections of handlers' HTTP requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HttpConnectionStats {
    /// Connections that were opened since the start.
    pub opened: u64,
    /// Requests that took an idle connection.
    pub reused: u64,
    /// Opened connections that resumed a TLS session.
    pub resumed: u64,
    /// Connections that wait for a request now.
    pub idle: u64,
}

/// A response whose body is still arriving on this connection.
type ResponseWithConnection = (Response<Incoming>, Box<HttpConnection>);

impl PooledHttpClient {
    /// `None` uses the resolver of this machine.
    pub(crate) fn new(
        resolver: Option<Arc<dyn DnsResolver>>,
        proxy: Option<HttpProxy>,
    ) -> Arc<Self> {
        Arc::new(Self {
            connector: HttpConnector::new(resolver, proxy),
            pool: HttpConnectionPool::new(
                IDLE_CONNECTIONS_MAX.min(kernel::job_files_max() / 4) as usize
            ),
            opened: AtomicU64::new(0),
            reused: AtomicU64::new(0),
            resumed: AtomicU64::new(0),
        })
    }

    pub(crate) fn connection_stats(&self) -> HttpConnectionStats {
        HttpConnectionStats {
            opened: self.opened.load(Relaxed),
            reused: self.reused.load(Relaxed),
            resumed: self.resumed.load(Relaxed),
            idle: self.pool.len() as u64,
        }
    }

    /// Sends a request, and waits for the head of its response.
    pub(super) async fn send(
        &self,
        job: &Arc<AttemptHttpTracker>,
        target: &RequestTarget,
        request: Box<Request<GuestRequestBody>>,
        timeouts: RequestTimeouts,
        exchange: Option<HttpExchangeRecorder>,
    ) -> Result<Response<NetworkResponseBody>, HttpRequestError> {
        let route = PooledConnectionRouteKey::for_request(job, target)?;
        let permit = job.acquire_connection().await?;

        let (mut head, mut body) = request.into_parts();
        head::prepare(job, target, &mut head)?;
        let accepts_gzip = head::accept_gzip(&mut head);
        head::add_framing_headers(job, &mut head, &mut body).await;
        let length = content_length(&head.headers);
        let has_body = match length {
            Some(bytes) => bytes > 0,
            None => !body.is_end_stream(),
        };
        let reuse_check = ConnectionReuseCheck::for_request(&head, has_body);
        let upload = NetworkRequestBody::new(body, job, exchange);

        let idle = match length {
            Some(bytes) if bytes > REUSING_BYTES_MAX => None,
            _ if !has_effect(&head.method) => self.pool.take(&route),
            _ => self.pool.take_trusted(&route).await,
        };
        let answer = match idle {
            Some(connection) => {
                self.send_on_idle(job, connection, &head, &upload, timeouts)
                    .await?
            }
            None => None,
        };
        let (mut response, mut connection) = match answer {
            Some(answer) => answer,
            // Boxed, because a handshake has much state, which every waiting job would carry.
            None => Box::pin(self.send_on_new(job, route, head, &upload, timeouts)).await?,
        };

        if !job.count_fields(response.headers()) {
            return Err(job.receive_limit_error());
        }

        connection.had_body = reuse_check.has_body;
        let idle_max = reuse_check.idle_max(&response);
        let is_empty = response.body().is_end_stream();
        let gzip = if accepts_gzip && !is_empty {
            GzipDecoder::from_headers(response.headers_mut())
        } else {
            None
        };

        // Handlers stop writing when they see a response. But a stream in both directions may wait for its head.
        let is_duplex = length.is_none() && response.body().size_hint().exact().is_none();
        let must_send_rest = response.status().is_success() && !is_duplex;
        if must_send_rest && !connection.send_rest(job, &upload).await {
            job.log_partly_sent_body(target);
        }

        let mut response = response.map(|incoming| NetworkResponseBody {
            incoming,
            connection: Some(connection),
            pool: Arc::clone(&self.pool),
            idle_max,
            chunk_timeout: timeouts.between_bytes,
            gzip,
            counted_gzip_bytes: 0,
            permit: (!is_empty).then(|| Arc::new(permit)),
        });
        if is_empty {
            response.body_mut().release_connection();
        }
        Ok(response)
    }

    /// `None` if the request has to be sent again on a new connection.
    async fn send_on_idle(
        &self,
        job: &AttemptHttpTracker,
        mut connection: Box<HttpConnection>,
        head: &Parts,
        upload: &NetworkRequestBody,
        timeouts: RequestTimeouts,
    ) -> Result<Option<ResponseWithConnection>, HttpRequestError> {
        self.reused.fetch_add(1, Relaxed);
        upload.start_buffering();
        let sent = send_on_connection(job, &mut connection, head.clone(), upload, timeouts).await;

        let may_resend = match &sent {
            // Some servers send a 408 before they close an idle connection.
            Ok(response) if response.status() == StatusCode::REQUEST_TIMEOUT => {
                connection.has_lost_the_request().await
            }
            Ok(response) => {
                connection.had_body && reuse::refuses_request_line(response, &head.method)
            }
            Err(HttpRequestError {
                code: Error::ConnectionTerminated,
                ..
            }) => {
                self.pool.distrust(&connection.route);
                !has_effect(&head.method) || connection.has_lost_the_request().await
            }
            Err(_) => false,
        };

        if may_resend && upload.rewind() {
            return Ok(None);
        }
        upload.stop_buffering();
        Ok(Some((sent?, connection)))
    }

    async fn send_on_new(
        &self,
        job: &AttemptHttpTracker,
        route: PooledConnectionRouteKey,
        head: Parts,
        upload: &NetworkRequestBody,
        timeouts: RequestTimeouts,
    ) -> Result<ResponseWithConnection, HttpRequestError> {
        let connect_timeout = timeouts.connect.min(job.time_left());
        let stream = self.connector.open(&route, connect_timeout).await;
        let stream = stream.map_err(|error| HttpRequestError {
            is_unsent: true,
            ..error
        })?;

        self.opened.fetch_add(1, Relaxed);
        self.resumed.fetch_add(stream.is_resumed().into(), Relaxed);
        let connection = HttpConnection::new(route, stream).await;
        let mut connection =
            connection.map_err(|error| HttpRequestError::from_head_error(&error))?;
        let response = send_on_connection(job, &mut connection, head, upload, timeouts).await?;
        Ok((response, connection))
    }
}

/// Sends the request and waits for the head of the response.
async fn send_on_connection(
    job: &AttemptHttpTracker,
    connection: &mut HttpConnection,
    mut head: Parts,
    upload: &NetworkRequestBody,
    timeouts: RequestTimeouts,
) -> Result<Response<Incoming>, HttpRequestError> {
    if has_effect(&head.method) {
        job.activity.mark_sent();
    }

    let timeout = timeouts.first_byte.min(job.time_left());
    if let Some(signature) = head.extensions.remove::<WebhookSignature>() {
        signature.add_to(&mut head.headers, timeout);
    }

    let response = tokio::select! {
        biased;
        response = connection.send(Request::from_parts(head, upload.clone())) => response,
        () = upload.wait_until_stalled(timeout) => {
            let reason = format!("no response within {} ms", timeout.as_millis());
            return Err(HttpRequestError::new(Error::ConnectionReadTimeout, &reason));
        }
    };

    response.map_err(|error| {
        if upload.is_over_limit() {
            job.send_limit_error()
        } else {
            HttpRequestError::from_head_error(&error)
        }
    })
}
