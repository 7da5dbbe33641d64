//! Sends batches to the collector, one at a time, and retries as the specification of OTLP asks.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_sandbox::RunnerHttpClient;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use http::{Request, Response};
use url::Position;

use super::otlp::{self, RejectedSpans};
use super::queue::{SpanBatch, SpanQueue};
use super::settings::TraceExportSettings;

/// The longest pause before each retry, in seconds. Jitter takes up to half of it away.
const BACKOFF_SECONDS: [u64; 5] = [1, 2, 4, 8, 16];
/// The longest `Retry-After` that is followed, in seconds.
const RETRY_AFTER_SECONDS_MAX: u64 = 300;
/// The time between two warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// The most that a warning quotes of the collector's answer, in bytes.
const QUOTE_BYTES_MAX: usize = 300;
const OTLP_GRPC_PORT: u16 = 4317;
const WRONG_PORT_HINT: &str =
    "check that OTEL_EXPORTER_OTLP_ENDPOINT has the port for OTLP over HTTP, usually 4318";

pub(super) struct OtlpSpanExporter {
    client: RunnerHttpClient,
    settings: TraceExportSettings,
    /// What precedes the spans in each request.
    request_head: String,
    queue: Arc<SpanQueue>,
    /// The spans of the batch that is being sent.
    spans_in_flight: u64,
    /// The last failure since the last warning.
    last_failure: Option<String>,
    warned_at: Option<Monotonic>,
    /// The total of dropped spans at the last warning.
    dropped_at_warning: u64,
}

/// Why a request has failed.
struct SpanExportError {
    reason: String,
    /// The minimum delay before a retry; `None` if the request must not be retried.
    retry_after: Option<Duration>,
}

impl SpanExportError {
    fn permanent(reason: String) -> Self {
        Self {
            reason,
            retry_after: None,
        }
    }
}

impl OtlpSpanExporter {
    pub(super) fn new(
        client: RunnerHttpClient,
        settings: TraceExportSettings,
        request_head: String,
        queue: Arc<SpanQueue>,
    ) -> Self {
        Self {
            client,
            settings,
            request_head,
            queue,
            spans_in_flight: 0,
            last_failure: None,
            warned_at: None,
            dropped_at_warning: 0,
        }
    }

    /// Runs until the queue is closed, and empty or past its deadline.
    pub(super) async fn run(mut self) {
        let queue = Arc::clone(&self.queue);
        let export_all = async {
            while let Some(batch) = queue.next_batch().await {
                self.export(batch).await;
                if self
                    .warned_at
                    .is_none_or(|at| at.elapsed() >= WARN_INTERVAL)
                {
                    self.warn_of_dropped_spans();
                }
            }
        };
        let deadline_passed = async {
            let deadline = queue.wait_until_closed().await;
            tokio::time::sleep_until(deadline.into()).await;
        };

        tokio::select! {
            () = export_all => {}
            () = deadline_passed => self.drop_unsent_spans(),
        }
        self.warn_of_dropped_spans();
    }

    /// Empties the queue, and counts its spans and those of the interrupted request as dropped.
    fn drop_unsent_spans(&mut self) {
        let mut unsent = self.spans_in_flight;
        while let Some(batch) = self.queue.pop() {
            unsent += batch.spans;
        }

        self.queue.counts.dropped.fetch_add(unsent, Relaxed);
        self.last_failure
            .get_or_insert_with(|| "the runner stopped before the collector answered".to_owned());
    }

    /// Sends a batch, and counts its spans as exported or dropped.
    async fn export(&mut self, SpanBatch { json, spans }: SpanBatch) {
        let body = Bytes::from([self.request_head.as_bytes(), &json, otlp::REQUEST_TAIL].concat());
        drop(json);

        self.spans_in_flight = spans;
        let dropped = self.post_with_retries(body, spans).await;
        self.spans_in_flight = 0;

        let counts = &self.queue.counts;
        counts.exported.fetch_add(spans - dropped, Relaxed);
        counts.dropped.fetch_add(dropped, Relaxed);
    }

    /// Returns how many of the body's `spans` are lost.
    async fn post_with_retries(&mut self, body: Bytes, spans: u64) -> u64 {
        let mut backoffs = BACKOFF_SECONDS.into_iter().map(Duration::from_secs);

        loop {
            let failure = match self.post(body.clone()).await {
                Ok(rejected) if rejected.count == 0 => return 0,
                Ok(rejected) => {
                    let quote = self.quote_response(&rejected.reason);
                    self.last_failure =
                        Some(format!("the collector rejected a part of the spans{quote}"));
                    return rejected.count.min(spans);
                }
                Err(failure) => failure,
            };
            self.last_failure = Some(failure.reason);

            let (Some(min_delay), Some(backoff)) = (failure.retry_after, backoffs.next()) else {
                return spans;
            };
            if self.queue.is_closed() {
                return spans;
            }

            let jitter = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            let delay = min_delay.max(backoff.mul_f64(1.0 - jitter / 2.0));
            // A runner that stops tries once more, at once.
            let _ = tokio::time::timeout(delay, self.queue.wait_until_closed()).await;
        }
    }

    /// Sends one request to the collector.
    async fn post(&self, body: Bytes) -> Result<RejectedSpans, SpanExportError> {
        let TraceExportSettings {
            url,
            headers,
            timeout,
            ..
        } = &self.settings;
        let request = Request::post(&url[..Position::AfterQuery]).body(body);
        let mut request = request.map_err(|error| SpanExportError::permanent(error.to_string()))?;
        *request.headers_mut() = headers.clone();
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));

        let response = self.client.send(request, *timeout).await;
        let response = response.map_err(|error| {
            let mut reason = error.to_string();
            // A server of gRPC answers in HTTP/2, or just closes the connection.
            if reason.contains("invalid HTTP version") || url.port() == Some(OTLP_GRPC_PORT) {
                reason = format!("{reason}: this may be a port for gRPC: {WRONG_PORT_HINT}");
            }
            SpanExportError {
                reason,
                retry_after: Some(Duration::ZERO),
            }
        })?;
        self.interpret_response(&response)
    }

    fn interpret_response(
        &self,
        response: &Response<Bytes>,
    ) -> Result<RejectedSpans, SpanExportError> {
        let status = response.status();
        if status.is_success() {
            let is_html = response.body().trim_ascii_start().starts_with(b"<");
            if is_html {
                return Err(SpanExportError::permanent(format!(
                    "expected an answer of a collector, got a web page: {WRONG_PORT_HINT}"
                )));
            }
            return Ok(otlp::parse_rejected_spans(response.body()));
        }

        let is_retryable = matches!(status.as_u16(), 429 | 502 | 503 | 504);
        let seconds: Option<u64> = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let retry_after = Duration::from_secs(seconds.unwrap_or(0).min(RETRY_AFTER_SECONDS_MAX));

        let advice = match status.as_u16() {
            401 | 403 => ": check OTEL_EXPORTER_OTLP_HEADERS",
            300..=399 | 404 | 405 => ": check OTEL_EXPORTER_OTLP_ENDPOINT",
            415 => ": it must accept OTLP as JSON",
            _ => &self.quote_response(&String::from_utf8_lossy(response.body())),
        };

        Err(SpanExportError {
            reason: format!("the collector answered {status}{advice}"),
            retry_after: is_retryable.then_some(retry_after),
        })
    }

    /// The start of a text from the collector, without secrets and after a colon.
    fn quote_response(&self, text: &str) -> String {
        let text = self
            .settings
            .secret_scrubber()
            .redact_and_truncate(text.trim().to_owned(), QUOTE_BYTES_MAX);
        if text.is_empty() {
            text
        } else {
            format!(": {text}")
        }
    }

    /// Logs the spans that were dropped since the last warning.
    fn warn_of_dropped_spans(&mut self) {
        let dropped = self.queue.counts.dropped.load(Relaxed);
        let failure = self.last_failure.take();
        let spans = dropped - self.dropped_at_warning;
        if spans == 0 {
            return;
        }

        let error = failure
            .as_deref()
            .unwrap_or("the collector is too slow, and the queue was full");
        tracing::warn!(spans, error, "spans were dropped");
        RunnerProblemKind::Traces.recur("export", error);

        self.warned_at = Some(monotonic());
        self.dropped_at_warning = dropped;
    }
}
