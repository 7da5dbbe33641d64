//! Sends batches to the collector, one at a time, and retries as the specification of OTLP asks.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::Trouble;
use hourhand_sandbox::OwnClient;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use http::{Request, Response};
use url::Position;

use super::otlp::{self, RejectedSpans};
use super::queue::{Batch, SpanQueue};
use super::settings::Settings;

/// The longest pause before each retry, in seconds. Jitter takes up to half of it away.
const PAUSES: [u64; 5] = [1, 2, 4, 8, 16];
/// The longest `Retry-After` that is followed, in seconds.
const RETRY_AFTER_MAX: u64 = 300;
/// The time between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The most that a warning quotes of the collector's answer, in bytes.
const QUOTE_BYTES_MAX: usize = 300;
const OTLP_GRPC_PORT: u16 = 4317;
const WRONG_PORT: &str =
    "check that OTEL_EXPORTER_OTLP_ENDPOINT has the port for OTLP over HTTP, usually 4318";

pub(super) struct Exporter {
    client: OwnClient,
    settings: Settings,
    /// What precedes the spans in each request.
    head: String,
    queue: Arc<SpanQueue>,
    /// The spans of the batch that is being sent.
    sending: u64,
    /// The last failure since the last warning.
    failure: Option<String>,
    warned_at: Option<Monotonic>,
    /// The total of dropped spans at the last warning.
    dropped_at_warning: u64,
}

/// Why a request has failed.
struct Failure {
    why: String,
    /// The minimum delay before a retry; `None` if the request must not be retried.
    retry_after: Option<Duration>,
}

impl Failure {
    fn permanent(reason: String) -> Self {
        Self {
            why: reason,
            retry_after: None,
        }
    }
}

impl Exporter {
    pub(super) fn new(
        client: OwnClient,
        settings: Settings,
        head: String,
        queue: Arc<SpanQueue>,
    ) -> Self {
        Self {
            client,
            settings,
            head,
            queue,
            sending: 0,
            failure: None,
            warned_at: None,
            dropped_at_warning: 0,
        }
    }

    /// Runs until the queue is closed, and empty or past its deadline.
    pub(super) async fn run(mut self) {
        let queue = Arc::clone(&self.queue);
        let export_all = async {
            while let Some(batch) = queue.next().await {
                self.export(batch).await;
                if self.warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    self.warn();
                }
            }
        };
        let deadline_passed = async {
            let deadline = queue.closed().await;
            tokio::time::sleep_until(deadline.into()).await;
        };

        tokio::select! {
            () = export_all => {}
            () = deadline_passed => self.drop_unsent_spans(),
        }
        self.warn();
    }

    /// Empties the queue, and counts its spans and those of the interrupted request as dropped.
    fn drop_unsent_spans(&mut self) {
        let mut unsent = self.sending;
        while let Some(batch) = self.queue.pop() {
            unsent += batch.spans;
        }

        self.queue.counts.dropped.fetch_add(unsent, Relaxed);
        self.failure
            .get_or_insert_with(|| "the runner stopped before the collector answered".to_owned());
    }

    /// Sends a batch, and counts its spans as exported or dropped.
    async fn export(&mut self, Batch { json, spans }: Batch) {
        let body = Bytes::from([self.head.as_bytes(), &json, otlp::TAIL].concat());
        drop(json);

        self.sending = spans;
        let dropped = self.post_with_retries(body, spans).await;
        self.sending = 0;

        let counts = &self.queue.counts;
        counts.exported.fetch_add(spans - dropped, Relaxed);
        counts.dropped.fetch_add(dropped, Relaxed);
    }

    /// Returns how many of the body's `spans` are lost.
    async fn post_with_retries(&mut self, body: Bytes, spans: u64) -> u64 {
        let mut backoffs = PAUSES.into_iter().map(Duration::from_secs);

        loop {
            let failure = match self.post(body.clone()).await {
                Ok(rejected) if rejected.count == 0 => return 0,
                Ok(rejected) => {
                    let quote = self.quoted(&rejected.reason);
                    self.failure =
                        Some(format!("the collector rejected a part of the spans{quote}"));
                    return rejected.count.min(spans);
                }
                Err(failure) => failure,
            };
            self.failure = Some(failure.why);

            let (Some(min_delay), Some(backoff)) = (failure.retry_after, backoffs.next()) else {
                return spans;
            };
            if self.queue.is_closed() {
                return spans;
            }

            let jitter = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            let delay = min_delay.max(backoff.mul_f64(1.0 - jitter / 2.0));
            // A runner that stops tries once more, at once.
            let _ = tokio::time::timeout(delay, self.queue.closed()).await;
        }
    }

    /// Sends one request to the collector.
    async fn post(&self, body: Bytes) -> Result<RejectedSpans, Failure> {
        let Settings {
            url,
            headers,
            timeout,
            ..
        } = &self.settings;
        let request = Request::post(&url[..Position::AfterQuery]).body(body);
        let mut request = request.map_err(|error| Failure::permanent(error.to_string()))?;
        *request.headers_mut() = headers.clone();
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));

        let response = self.client.send(request, *timeout).await;
        let response = response.map_err(|mut reason| {
            // A server of gRPC answers in HTTP/2, or just closes the connection.
            if reason.contains("invalid HTTP version") || url.port() == Some(OTLP_GRPC_PORT) {
                reason = format!("{reason}: this may be a port for gRPC: {WRONG_PORT}");
            }
            Failure {
                why: reason,
                retry_after: Some(Duration::ZERO),
            }
        })?;
        self.interpret_response(&response)
    }

    fn interpret_response(&self, response: &Response<Bytes>) -> Result<RejectedSpans, Failure> {
        let status = response.status();
        if status.is_success() {
            let is_html = response.body().trim_ascii_start().starts_with(b"<");
            if is_html {
                return Err(Failure::permanent(format!(
                    "expected an answer of a collector, got a web page: {WRONG_PORT}"
                )));
            }
            return Ok(otlp::rejected(response.body()));
        }

        let is_retryable = matches!(status.as_u16(), 429 | 502 | 503 | 504);
        let seconds: Option<u64> = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let retry_after = Duration::from_secs(seconds.unwrap_or(0).min(RETRY_AFTER_MAX));

        let advice = match status.as_u16() {
            401 | 403 => ": check OTEL_EXPORTER_OTLP_HEADERS",
            300..=399 | 404 | 405 => ": check OTEL_EXPORTER_OTLP_ENDPOINT",
            415 => ": it must accept OTLP as JSON",
            _ => &self.quoted(&String::from_utf8_lossy(response.body())),
        };

        Err(Failure {
            why: format!("the collector answered {status}{advice}"),
            retry_after: is_retryable.then_some(retry_after),
        })
    }

    /// The start of a text from the collector, without secrets and after a colon.
    fn quoted(&self, text: &str) -> String {
        let text = self
            .settings
            .scrub()
            .message(text.trim().to_owned(), QUOTE_BYTES_MAX);
        if text.is_empty() {
            text
        } else {
            format!(": {text}")
        }
    }

    /// Logs the spans that were dropped since the last warning.
    fn warn(&mut self) {
        let dropped = self.queue.counts.dropped.load(Relaxed);
        let failure = self.failure.take();
        let spans = dropped - self.dropped_at_warning;
        if spans == 0 {
            return;
        }

        let error = failure
            .as_deref()
            .unwrap_or("the collector is too slow, and the queue was full");
        tracing::warn!(spans, error, "spans were dropped");
        Trouble::Traces.recur("export", error);

        self.warned_at = Some(monotonic());
        self.dropped_at_warning = dropped;
    }
}
