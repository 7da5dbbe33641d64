//! Sends batches to the collector, one at a time, and retries as the specification of OTLP asks.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::Trouble;
use hourhand_sandbox::OwnClient;
use http::Request;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use url::Position;

use super::otlp;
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
    /// When the last warning was logged, and how many spans were dropped until then.
    warned: Option<(Monotonic, u64)>,
}

/// Why a request has failed.
struct Failure {
    why: String,
    /// The least pause before a retry; `None` if there must be none.
    retry_after: Option<Duration>,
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
            warned: None,
        }
    }

    /// Runs until the queue is closed, and empty or past its deadline.
    pub(super) async fn run(mut self) {
        let queue = Arc::clone(&self.queue);
        let sent = async {
            while let Some(batch) = queue.next().await {
                self.export(batch).await;
                if self.warned.is_none_or(|(at, _)| at.elapsed() >= WARN_EVERY) {
                    self.warn();
                }
            }
        };
        tokio::select! {
            () = sent => {}
            () = async { tokio::time::sleep_until(queue.closed().await.into()).await } => {
                let waiting: u64 = std::iter::from_fn(|| queue.pop()).map(|batch| batch.spans).sum();
                queue.counts.dropped.fetch_add(self.sending + waiting, Relaxed);
                self.failure.get_or_insert_with(|| "the runner stopped before the collector answered".to_owned());
            }
        }
        self.warn();
    }

    async fn export(&mut self, Batch { json, spans }: Batch) {
        let body = Bytes::from([self.head.as_bytes(), &json, otlp::TAIL].concat());
        drop(json);
        self.sending = spans;
        let mut pauses = PAUSES.into_iter().map(Duration::from_secs);
        let dropped = loop {
            let Failure { why, retry_after } = match self.post(body.clone()).await {
                Ok((0, _)) => break 0,
                Ok((rejected, why)) => {
                    self.failure = Some(format!(
                        "the collector rejected a part of the spans{}",
                        self.quoted(&why)
                    ));
                    break rejected.min(spans);
                }
                Err(failure) => failure,
            };
            self.failure = Some(why);
            let Some((least, pause)) = retry_after
                .zip(pauses.next())
                .filter(|_| !self.queue.is_closed())
            else {
                break spans;
            };
            let jitter = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            let pause = least.max(pause.mul_f64(1.0 - jitter / 2.0));
            // A runner that stops tries once more, at once.
            let _ = tokio::time::timeout(pause, self.queue.closed()).await;
        };
        self.sending = 0;
        self.queue
            .counts
            .exported
            .fetch_add(spans - dropped, Relaxed);
        self.queue.counts.dropped.fetch_add(dropped, Relaxed);
    }

    /// Returns how many spans the collector has rejected, and why.
    async fn post(&self, body: Bytes) -> Result<(u64, String), Failure> {
        let Settings {
            url,
            headers,
            timeout,
            ..
        } = &self.settings;
        let request = Request::post(&url[..Position::AfterQuery]).body(body);
        let mut request = request.map_err(|error| Failure {
            why: error.to_string(),
            retry_after: None,
        })?;
        *request.headers_mut() = headers.clone();
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let response = self.client.send(request, *timeout).await;
        let response = response.map_err(|mut why| {
            // A server of gRPC answers in HTTP/2, or just closes the connection.
            if why.contains("invalid HTTP version") || url.port() == Some(4317) {
                why = format!("{why}: this may be a port for gRPC: {WRONG_PORT}");
            }
            Failure {
                why,
                retry_after: Some(Duration::ZERO),
            }
        })?;
        let status = response.status();
        if status.is_success() {
            if response.body().trim_ascii_start().starts_with(b"<") {
                let why =
                    format!("expected an answer of a collector, got a web page: {WRONG_PORT}");
                return Err(Failure {
                    why,
                    retry_after: None,
                });
            }
            return Ok(otlp::rejected(response.body()));
        }
        let seconds: Option<u64> = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let asked = Duration::from_secs(seconds.unwrap_or(0).min(RETRY_AFTER_MAX));
        let advice = match status.as_u16() {
            401 | 403 => ": check OTEL_EXPORTER_OTLP_HEADERS",
            300..=399 | 404 | 405 => ": check OTEL_EXPORTER_OTLP_ENDPOINT",
            415 => ": it must accept OTLP as JSON",
            _ => &self.quoted(&String::from_utf8_lossy(response.body())),
        };
        Err(Failure {
            why: format!("the collector answered {status}{advice}"),
            retry_after: matches!(status.as_u16(), 429 | 502 | 503 | 504).then_some(asked),
        })
    }

    /// The start of a text of the collector, after a colon.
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
        let (dropped, failure) = (self.queue.counts.dropped.load(Relaxed), self.failure.take());
        let spans = dropped - self.warned.map_or(0, |(_, before)| before);
        if spans > 0 {
            let error = failure
                .as_deref()
                .unwrap_or("the collector is too slow, and the queue was full");
            tracing::warn!(spans, error, "spans were dropped");
            Trouble::Traces.recur("export", error);
            self.warned = Some((monotonic(), dropped));
        }
    }
}
