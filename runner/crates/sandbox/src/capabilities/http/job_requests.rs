//! Tracks the HTTP requests of one job: limits, usage and denials.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hourhand_core::clock;
use http::{HeaderMap, Method, Request};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wasmtime_wasi_http::{Error, RequestOptions};

use crate::attempt::activity::GuestActivity;
use crate::attempt::log::JobLog;
use crate::capabilities::gateway::RecordReplayGateway;
use crate::grants::HttpGrant;
use crate::limits::held_resources::HeldHostResources;
use crate::limits::host_usage::fields_bytes;

use super::BODY_BYTES;
use super::client::HttpLeaseGate;
use super::request_error::HttpRequestError;
use super::target::RequestTarget;

/// The maximum number of requests in progress per job, with or without a connection.
const RUNNING_MAX: usize = 256;
/// How many requests over the limit take the normal path and are logged. Later ones are refused at once.
const LOGGED_REFUSALS_MAX: u32 = 16;
/// The memory of an open connection: unread response chunks and the read-ahead buffer.
const CONNECTION_BYTES: usize = 256 << 10;
/// How many allowed targets a denial message lists.
const TARGETS_SHOWN_MAX: usize = 10;
/// The overhead of a header field in addition to its name and value, in bytes.
const FIELD_OVERHEAD_BYTES: usize = 64;

pub(crate) struct AttemptHttpTracker {
    pub(super) lease_gate: Arc<HttpLeaseGate>,
    pub(super) gateway: Arc<RecordReplayGateway>,
    /// The file name of the handler's manifest.
    pub(super) manifest: String,
    pub(super) activity: Arc<GuestActivity>,
    log: Arc<JobLog>,
    requests: AtomicU32,
    /// Requests over the limit.
    refused: AtomicU32,
    /// Memory of requests in progress, in bytes.
    reserved_bytes: AtomicUsize,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    connections: Arc<Semaphore>,
    last_denial: Mutex<Option<String>>,
    last_limit_refusal: Mutex<Option<String>>,
    /// In a repeat: the message about the first request that differed from those of the earlier run.
    changed_request: OnceLock<String>,
}

/// The timeouts of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestTimeouts {
    /// From the name lookup to the end of the TLS handshake.
    pub(super) connect: Duration,
    /// From the last byte of the request to the end of the response's head.
    pub(super) first_byte: Duration,
    /// Between two chunks of the response.
    pub(super) between_bytes: Duration,
}

impl AttemptHttpTracker {
    pub(super) fn new(
        lease_gate: Arc<HttpLeaseGate>,
        gateway: Arc<RecordReplayGateway>,
        manifest: String,
        activity: Arc<GuestActivity>,
        log: Arc<JobLog>,
    ) -> Self {
        let connections_max = gateway.grants.http.connections_max.max(1) as usize;
        let connections = Arc::new(Semaphore::new(connections_max));

        Self {
            lease_gate,
            gateway,
            manifest,
            activity,
            log,
            requests: AtomicU32::new(0),
            refused: AtomicU32::new(0),
            reserved_bytes: AtomicUsize::new(0),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            connections,
            last_denial: Mutex::new(None),
            last_limit_refusal: Mutex::new(None),
            changed_request: OnceLock::new(),
        }
    }

    pub(super) fn log(&self) -> &JobLog {
        &self.log
    }

    pub(super) fn grant(&self) -> &HttpGrant {
        &self.gateway.grants.http
    }

    pub(super) fn last_denial(&self) -> Option<String> {
        self.last_denial.lock().clone()
    }

    pub(super) fn last_limit_refusal(&self) -> Option<String> {
        self.last_limit_refusal.lock().clone()
    }

    pub(super) fn changed_request(&self) -> Option<String> {
        self.changed_request.get().cloned()
    }

    /// Refuses a request of a repeat that differs from those of the earlier run. That fails the attempt.
    pub(super) fn refuse_changed_request(
        &self,
        method: &Method,
        target: &RequestTarget,
    ) -> HttpRequestError {
        let reason = self.changed_request.get_or_init(|| {
            format!(
                "the job ran again after a conflict, and its {method} to {} differed from the first one, so it wasn't sent",
                target.origin()
            )
        });
        HttpRequestError::new(Error::HttpRequestDenied, reason)
    }

    /// After a changed request, a repeat sends nothing more.
    pub(super) fn check_no_request_has_changed(&self) -> Result<(), HttpRequestError> {
        match self.changed_request.get() {
            Some(reason) => Err(HttpRequestError::new(Error::HttpRequestDenied, reason)),
            None => Ok(()),
        }
    }

    pub(super) fn record_if_limit(&self, error: &HttpRequestError) {
        if error.is_limit() {
            *self.last_limit_refusal.lock() = Some(error.reason.clone());
        }
    }

    /// Logs why a request failed. A denial or a limit is also recorded, to explain a later failure of the job.
    pub(super) fn log_failure(
        &self,
        method: &Method,
        target: Option<&RequestTarget>,
        error: &HttpRequestError,
    ) {
        let destination = match target {
            Some(target) => target.origin().to_string(),
            None => "a request".to_owned(),
        };
        let line = format!("http: {method} {destination}: {}", error.reason);

        self.log.add_line("WARN", &line);
        self.record_if_limit(error);
        if error.is_denied {
            *self.last_denial.lock() = Some(line);
        }
    }

    pub(super) fn log_partly_sent_body(&self, target: &RequestTarget) {
        let line = format!(
            "http: {} answered 2xx, but has read only a part of the body",
            target.origin()
        );
        self.log.add_line("WARN", &line);
    }

    /// Logs that a body began too late and was not sent.
    pub(super) fn log_late_body(&self, method: &Method, timeout: Duration) {
        let ms = timeout.as_millis();
        let line =
            format!("http: the body of a {method} has to begin within {ms} ms, and was not sent");
        self.log.add_line("WARN", &line);
    }

    /// Counts the memory of a request until the result is dropped.
    pub(super) fn reserve_for_request<T>(
        self: &Arc<Self>,
        request: &Request<T>,
    ) -> HttpMemoryReservation {
        self.reserve_bytes(
            fields_bytes(request.headers()) + request.uri().path().len() + BODY_BYTES,
        )
    }

    /// Counts memory until the result is dropped.
    pub(super) fn reserve_bytes(self: &Arc<Self>, bytes: usize) -> HttpMemoryReservation {
        let mut reservation = HttpMemoryReservation {
            job: Arc::clone(self),
            bytes: 0,
        };
        reservation.add(bytes);
        reservation
    }

    /// The memory and connections in use. `connections_min` counts those that are about to be used.
    pub(super) fn host_resources(&self, connections_min: usize) -> HeldHostResources {
        let connections_max = self.grant().connections_max.max(1) as usize;
        let connections = connections_max
            .saturating_sub(self.connections.available_permits())
            .max(connections_min);

        HeldHostResources {
            bytes: self.reserved_bytes.load(Relaxed) + connections * CONNECTION_BYTES,
            connections,
        }
    }

    pub(super) fn count_request(&self) -> Result<(), HttpRequestError> {
        let max = self.grant().requests_max;
        if self.requests.fetch_add(1, Relaxed) < max {
            return Ok(());
        }
        self.requests.fetch_sub(1, Relaxed);

        let refusals = self.refused.fetch_add(1, Relaxed) + 1;
        if refusals == LOGGED_REFUSALS_MAX {
            self.log.add_line(
                "WARN",
                "http: one more refusal for the number of requests is logged, and no \
                               further ones",
            );
        }
        Err(self.request_limit_error())
    }

    fn request_limit_error(&self) -> HttpRequestError {
        let max = self.grant().requests_max;
        HttpRequestError::limit(format!(
            "an attempt may send at most {max} requests (`requests` in [allow.http_limits])"
        ))
    }

    /// Refuses a request at once if too many are in progress or over the limit. Only the first refusals are logged.
    pub(super) fn refuse_early(&self, method: &Method, running: usize) -> Option<Error> {
        let refused = self.refused.load(Relaxed);
        if running >= RUNNING_MAX {
            let reason = format!("an attempt may have at most {RUNNING_MAX} requests in progress");
            let error = HttpRequestError::new(Error::ConnectionLimitReached, &reason);
            if refused < LOGGED_REFUSALS_MAX {
                self.refused.fetch_add(1, Relaxed);
                self.log_failure(method, None, &error);
            }
            return Some(error.code);
        }

        let is_at_limit = self.requests.load(Relaxed) >= self.grant().requests_max;
        if !is_at_limit || refused < LOGGED_REFUSALS_MAX {
            return None;
        }

        let error = self.request_limit_error();
        self.record_if_limit(&error);
        Some(error.code)
    }

    /// The denial for a target that is not allowed. It names the missing line of the manifest.
    pub(super) fn not_allowed_error(&self, target: &RequestTarget) -> HttpRequestError {
        let allowed = &self.grant().allow;
        let mut targets: Vec<String> = allowed
            .iter()
            .take(TARGETS_SHOWN_MAX)
            .map(|origin| format!("\"{origin}\""))
            .collect();
        if allowed.len() > TARGETS_SHOWN_MAX {
            targets.push("...".to_owned());
        }
        targets.push(format!("\"{}\"", target.origin()));

        let file = &self.manifest;
        let line = targets.join(", ");
        HttpRequestError::denied(format!(
            "not allowed; to allow it, write into {file}: [allow] http = [{line}]"
        ))
    }

    /// Counts bytes of a request body. Returns false once the limit is exceeded.
    pub(super) fn count_sent(&self, bytes: usize) -> bool {
        add_and_check_limit(&self.sent_bytes, bytes, self.grant().sent_bytes_max)
    }

    /// Counts bytes of a response body. Returns false once the limit is exceeded.
    pub(super) fn count_received(&self, bytes: usize) -> bool {
        add_and_check_limit(&self.received_bytes, bytes, self.grant().received_bytes_max)
    }

    /// Counts header fields as bytes of a response. Returns false once the limit is exceeded.
    pub(super) fn count_fields(&self, fields: &HeaderMap) -> bool {
        let bytes = fields
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD_BYTES)
            .sum();
        self.count_received(bytes)
    }

    pub(super) fn send_limit_error(&self) -> HttpRequestError {
        let max = self.grant().sent_bytes_max;
        let reason = format!(
            "an attempt may send at most {max} bytes in request bodies (`sent` in [allow.http_limits])"
        );
        HttpRequestError::new(Error::HttpRequestBodySize(Some(max)), &reason)
    }

    pub(super) fn receive_limit_error(&self) -> HttpRequestError {
        let max = self.grant().received_bytes_max;
        let reason = format!(
            "an attempt may receive at most {max} bytes in responses (`received` in [allow.http_limits])"
        );
        HttpRequestError::new(Error::HttpResponseBodySize(Some(max)), &reason)
    }

    /// Waits for a permit to open one of the job's connections.
    pub(super) async fn acquire_connection(
        &self,
    ) -> Result<OwnedSemaphorePermit, HttpRequestError> {
        let permit = Arc::clone(&self.connections).acquire_owned();
        match tokio::time::timeout(self.time_left(), permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => {
                let max = self.grant().connections_max.max(1);
                let reason = format!(
                    "an attempt may have at most {max} connections (`connections` in [allow.http_limits]), and none was closed \
                     in time: read each response to its end, or drop it"
                );
                Err(HttpRequestError::new(
                    Error::ConnectionLimitReached,
                    &reason,
                ))
            }
        }
    }

    /// The time until the job's timeout.
    pub(super) fn time_left(&self) -> Duration {
        let deadline = self.activity.clock.deadline();
        deadline.saturating_duration_since(clock::monotonic())
    }

    /// The timeouts that the guest set, capped at the grant's timeout.
    pub(super) fn timeouts(
        &self,
        options: Option<RequestOptions>,
    ) -> Result<RequestTimeouts, HttpRequestError> {
        let options = options.unwrap_or_default();
        let max = Duration::from_millis(self.grant().timeout_ms.max(1));
        let capped = |requested: Option<Duration>| match requested {
            Some(Duration::ZERO) => Err(HttpRequestError::new(
                Error::ConfigurationError,
                "a timeout of 0 leaves no time for the request",
            )),
            Some(requested) => Ok(requested.min(max)),
            None => Ok(max),
        };

        Ok(RequestTimeouts {
            connect: capped(options.connect_timeout)?,
            first_byte: capped(options.first_byte_timeout)?,
            between_bytes: capped(options.between_bytes_timeout)?,
        })
    }
}

/// Host memory that counts as the job's until this is dropped.
pub(super) struct HttpMemoryReservation {
    job: Arc<AttemptHttpTracker>,
    bytes: usize,
}

impl HttpMemoryReservation {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.job.reserved_bytes.fetch_add(bytes, Relaxed);
        self.bytes += bytes;
    }
}

impl Drop for HttpMemoryReservation {
    fn drop(&mut self) {
        self.job.reserved_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

fn add_and_check_limit(counter: &AtomicU64, bytes: usize, max: u64) -> bool {
    let bytes = bytes as u64;
    counter.fetch_add(bytes, Relaxed).saturating_add(bytes) <= max
}
