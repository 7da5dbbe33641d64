//! Tracks the HTTP requests of one job: limits, usage and denials.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use http::{HeaderMap, Method, Request};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wasmtime_wasi_http::{Error, RequestOptions};

use crate::attempt::log::JobLog;
use crate::capabilities::outside::Outside;
use crate::grants::HttpGrant;
use crate::limits::host_usage::{Held, fields_bytes};

use super::BODY_BYTES;
use super::client::Client;
use super::request_error::RequestError;
use super::target::Target;

/// The maximum number of requests in progress per job, with or without a connection.
const RUNNING_MAX: usize = 256;
/// How many requests over the limit take the normal path and are logged. Later ones are refused at once.
const REFUSED_MAX: u32 = 16;
/// The memory of an open connection: unread response chunks and the read-ahead buffer.
const CONNECTION_BYTES: usize = 256 << 10;
/// How many allowed targets a denial message lists.
const SHOWN_MAX: usize = 10;
/// The overhead of a header field in addition to its name and value, in bytes.
const FIELD_BYTES: usize = 64;

pub(crate) struct JobRequests {
    pub(super) client: Arc<Client>,
    pub(super) outside: Arc<Outside>,
    /// The file name of the handler's manifest.
    pub(super) manifest: String,
    deadline: Monotonic,
    log: Arc<JobLog>,
    requests: AtomicU32,
    /// Requests over the limit.
    refused: AtomicU32,
    /// Memory of requests in progress, in bytes.
    held: AtomicUsize,
    sent: AtomicU64,
    received: AtomicU64,
    connections: Arc<Semaphore>,
    denied: Mutex<Option<String>>,
}

/// The timeouts of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Times {
    /// From the name lookup to the end of the TLS handshake.
    pub(super) connect: Duration,
    /// From the last byte of the request to the end of the response's head.
    pub(super) first_byte: Duration,
    /// Between two chunks of the response.
    pub(super) between_bytes: Duration,
}

impl JobRequests {
    pub(super) fn new(
        client: Arc<Client>,
        outside: Arc<Outside>,
        manifest: String,
        deadline: Monotonic,
        log: Arc<JobLog>,
    ) -> Self {
        let connections_max = outside.grants.http.connections_max.max(1) as usize;
        let connections = Arc::new(Semaphore::new(connections_max));

        Self {
            client,
            outside,
            manifest,
            deadline,
            log,
            requests: AtomicU32::new(0),
            refused: AtomicU32::new(0),
            held: AtomicUsize::new(0),
            sent: AtomicU64::new(0),
            received: AtomicU64::new(0),
            connections,
            denied: Mutex::new(None),
        }
    }

    pub(super) fn log(&self) -> &JobLog {
        &self.log
    }

    pub(super) fn grant(&self) -> &HttpGrant {
        &self.outside.grants.http
    }

    pub(super) fn denied(&self) -> Option<String> {
        self.denied.lock().clone()
    }

    /// Logs why a request failed. A denial is also recorded, to explain a later failure of the job.
    pub(super) fn note(&self, method: &Method, target: Option<&Target>, error: &RequestError) {
        let destination = match target {
            Some(target) => target.origin().to_string(),
            None => "a request".to_owned(),
        };
        let line = format!("http: {method} {destination}: {}", error.why);

        self.log.line("WARN", &line);
        if error.denied {
            *self.denied.lock() = Some(line);
        }
    }

    pub(super) fn note_cut_body(&self, target: &Target) {
        let line = format!(
            "http: {} answered 2xx, but has read only a part of the body",
            target.origin()
        );
        self.log.line("WARN", &line);
    }

    /// Logs that a body began too late and was not sent.
    pub(super) fn note_late_body(&self, method: &Method, timeout: Duration) {
        let ms = timeout.as_millis();
        let line =
            format!("http: the body of a {method} has to begin within {ms} ms, and was not sent");
        self.log.line("WARN", &line);
    }

    /// Counts the memory of a request until the result is dropped.
    pub(super) fn hold<T>(self: &Arc<Self>, request: &Request<T>) -> HeldBytes {
        self.hold_bytes(fields_bytes(request.headers()) + request.uri().path().len() + BODY_BYTES)
    }

    /// Counts memory until the result is dropped.
    pub(super) fn hold_bytes(self: &Arc<Self>, bytes: usize) -> HeldBytes {
        let mut reservation = HeldBytes {
            job: Arc::clone(self),
            bytes: 0,
        };
        reservation.add(bytes);
        reservation
    }

    /// The memory and connections in use. `connections_min` counts those that are about to be used.
    pub(super) fn held(&self, connections_min: usize) -> Held {
        let connections_max = self.grant().connections_max.max(1) as usize;
        let connections = connections_max
            .saturating_sub(self.connections.available_permits())
            .max(connections_min);

        Held {
            bytes: self.held.load(Relaxed) + connections * CONNECTION_BYTES,
            connections,
        }
    }

    pub(super) fn count_request(&self) -> Result<(), RequestError> {
        let max = self.grant().requests_max;
        if self.requests.fetch_add(1, Relaxed) < max {
            return Ok(());
        }
        self.requests.fetch_sub(1, Relaxed);

        let refusals = self.refused.fetch_add(1, Relaxed) + 1;
        if refusals == REFUSED_MAX {
            self.log.line(
                "WARN",
                "http: one more refusal for the number of requests is logged, and no \
                               further ones",
            );
        }
        Err(self.too_many_requests())
    }

    fn too_many_requests(&self) -> RequestError {
        let max = self.grant().requests_max;
        RequestError::limit(format!(
            "an attempt may send at most {max} requests (`requests` in [allow.http_limits])"
        ))
    }

    /// Refuses a request at once if too many are in progress or over the limit. Only the first refusals are logged.
    pub(super) fn refused_unseen(&self, method: &Method, running: usize) -> Option<Error> {
        let refused = self.refused.load(Relaxed);
        if running >= RUNNING_MAX {
            let reason = format!("an attempt may have at most {RUNNING_MAX} requests in progress");
            let error = RequestError::new(Error::ConnectionLimitReached, &reason);
            if refused < REFUSED_MAX {
                self.refused.fetch_add(1, Relaxed);
                self.note(method, None, &error);
            }
            return Some(error.code);
        }

        let is_at_limit = self.requests.load(Relaxed) >= self.grant().requests_max;
        (is_at_limit && refused >= REFUSED_MAX).then(|| self.too_many_requests().code)
    }

    /// The denial for a target that is not allowed. It names the missing line of the manifest.
    pub(super) fn not_allowed(&self, target: &Target) -> RequestError {
        let allowed = &self.grant().allow;
        let mut targets: Vec<String> = allowed
            .iter()
            .take(SHOWN_MAX)
            .map(|origin| format!("\"{origin}\""))
            .collect();
        if allowed.len() > SHOWN_MAX {
            targets.push("...".to_owned());
        }
        targets.push(format!("\"{}\"", target.origin()));

        let file = &self.manifest;
        let line = targets.join(", ");
        RequestError::denied(format!(
            "not allowed; to allow it, write into {file}: [allow] http = [{line}]"
        ))
    }

    /// Counts bytes of a request body. Returns false once the limit is exceeded.
    pub(super) fn count_sent(&self, bytes: usize) -> bool {
        count(&self.sent, bytes, self.grant().sent_bytes_max)
    }

    /// Counts bytes of a response body. Returns false once the limit is exceeded.
    pub(super) fn count_received(&self, bytes: usize) -> bool {
        count(&self.received, bytes, self.grant().received_bytes_max)
    }

    /// Counts header fields as bytes of a response. Returns false once the limit is exceeded.
    pub(super) fn count_fields(&self, fields: &HeaderMap) -> bool {
        let bytes = fields
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len() + FIELD_BYTES)
            .sum();
        self.count_received(bytes)
    }

    pub(super) fn sent_too_much(&self) -> RequestError {
        let max = self.grant().sent_bytes_max;
        let reason = format!(
            "an attempt may send at most {max} bytes in request bodies (`sent` in [allow.http_limits])"
        );
        RequestError::new(Error::HttpRequestBodySize(Some(max)), &reason)
    }

    pub(super) fn received_too_much(&self) -> RequestError {
        let max = self.grant().received_bytes_max;
        let reason = format!(
            "an attempt may receive at most {max} bytes in responses (`received` in [allow.http_limits])"
        );
        RequestError::new(Error::HttpResponseBodySize(Some(max)), &reason)
    }

    /// Waits for a permit to open one of the job's connections.
    pub(super) async fn connection(&self) -> Result<OwnedSemaphorePermit, RequestError> {
        let permit = Arc::clone(&self.connections).acquire_owned();
        match tokio::time::timeout(self.remaining(), permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => {
                let max = self.grant().connections_max.max(1);
                let reason = format!(
                    "an attempt may have at most {max} connections, and none was closed in time: read \
                     each response to its end, or drop it"
                );
                Err(RequestError::new(Error::ConnectionLimitReached, &reason))
            }
        }
    }

    /// The time until the job's timeout.
    pub(super) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(clock::monotonic())
    }

    /// The timeouts that the guest set, capped at the grant's timeout.
    pub(super) fn times(&self, options: Option<RequestOptions>) -> Result<Times, RequestError> {
        let options = options.unwrap_or_default();
        let max = Duration::from_millis(self.grant().timeout_ms.max(1));
        let capped = |requested: Option<Duration>| match requested {
            Some(Duration::ZERO) => Err(RequestError::new(
                Error::ConfigurationError,
                "a timeout of 0 leaves no time for the request",
            )),
            Some(requested) => Ok(requested.min(max)),
            None => Ok(max),
        };

        Ok(Times {
            connect: capped(options.connect_timeout)?,
            first_byte: capped(options.first_byte_timeout)?,
            between_bytes: capped(options.between_bytes_timeout)?,
        })
    }
}

/// Host memory that counts as the job's until this is dropped.
pub(super) struct HeldBytes {
    job: Arc<JobRequests>,
    bytes: usize,
}

impl HeldBytes {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.job.held.fetch_add(bytes, Relaxed);
        self.bytes += bytes;
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.job.held.fetch_sub(self.bytes, Relaxed);
    }
}

fn count(counter: &AtomicU64, bytes: usize, max: u64) -> bool {
    let bytes = bytes as u64;
    counter.fetch_add(bytes, Relaxed).saturating_add(bytes) <= max
}
