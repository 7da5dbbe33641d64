//! The HTTP requests and responses in a journal: records them, and finds the response for a replayed request.

use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::effects::JOURNAL_BYTES_MAX;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde::{Deserialize, Serialize};

use crate::journal::{JournalRecorder, RecordedBytes};

/// The maximum number of HTTP requests in a journal.
const REQUESTS_MAX: usize = 1_000;

/// Whether a request counts as sent, so that a job must not repeat it for free: all but GET and HEAD.
pub(super) fn has_effect(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD)
}

/// An HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedRequest {
    /// Its method.
    pub method: String,
    /// Its URL.
    pub url: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: RecordedBytes,
}

impl RecordedRequest {
    pub(crate) fn summary(&self) -> String {
        format!("{} {}", self.method, self.url)
    }

    /// Whether only the first part of its body was sent.
    fn is_truncated(&self) -> bool {
        let length = self
            .header("content-length")
            .and_then(|length| length.parse::<usize>().ok());
        length.is_some_and(|length| self.body.bytes().len() < length)
    }

    fn has_effect(&self) -> bool {
        Method::from_bytes(self.method.as_bytes()).is_ok_and(|method| has_effect(&method))
    }

    /// Without the header that names the run's span, which differs in each run.
    fn without_trace(mut self) -> Self {
        self.headers.retain(|(name, _)| name != "traceparent");
        self
    }

    fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(other, _)| other == name)?;
        Some(value)
    }

    /// The name of the first header that `other` lacks, or has with another value. Skips
    /// Content-Length, because the bodies are compared themselves.
    fn first_header_not_in(&self, other: &Self) -> Option<&str> {
        for field @ (name, _) in &self.headers {
            if name != "content-length" && !other.headers.contains(field) {
                return Some(name);
            }
        }
        None
    }

    /// Describes the first difference from `other`; `None` if the requests match.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        if self.summary() != other.summary() {
            return Some(format!("{}, then {}", self.summary(), other.summary()));
        }

        // A server may respond or fail before it has read the whole body, so a truncated body matches as a prefix.
        let body = self.body.bytes();
        let other_body = other.body.bytes();
        let matches_as_prefix = self.is_truncated() && other_body.starts_with(&body)
            || other.is_truncated() && body.starts_with(&other_body);
        if body != other_body && !matches_as_prefix {
            return Some(format!(
                "{}: {}, then {}",
                self.summary(),
                self.body.preview(),
                other.body.preview()
            ));
        }

        let name = self
            .first_header_not_in(other)
            .or_else(|| other.first_header_not_in(self))?;
        let old = self.header(name).unwrap_or("none");
        let new = other.header(name).unwrap_or("none");
        Some(format!(
            "{}: header {name}: {old}, then {new}",
            self.summary()
        ))
    }
}

/// The name of an error code, and a message. Journals store them as a pair.
pub(crate) type RecordedHttpError = (String, String);

/// The recorded response to an HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedResponse {
    /// The status; 0 if there was no response.
    status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: RecordedBytes,
    /// Why the response is missing or its body is incomplete.
    pub(crate) failure: Option<RecordedHttpError>,
    /// The run ended before the response did.
    unfinished: bool,
}

impl RecordedResponse {
    fn into_replayed(self) -> ReplayedResponse {
        if self.status == 0 {
            return match self.failure {
                Some(failure) => ReplayedResponse::Failure(failure),
                None => ReplayedResponse::Stalled,
            };
        }

        let end = match self.failure {
            Some(failure) => ResponseBodyEnding::Failed(failure),
            None if self.unfinished => ResponseBodyEnding::Stalled,
            None => ResponseBodyEnding::Complete,
        };

        let mut response = Response::new(self.body.bytes());
        *response.status_mut() = StatusCode::from_u16(self.status).unwrap_or_default();
        for (name, value) in self.headers {
            if let Ok(name) = HeaderName::try_from(name)
                && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
            {
                response.headers_mut().append(name, value);
            }
        }
        ReplayedResponse::Response(response, end)
    }
}

/// The bodies of one request and its response, as far as they have been transferred.
#[derive(Debug, Default)]
struct ExchangeBodies {
    sent: Vec<u8>,
    received: Vec<u8>,
}

/// The HTTP requests of a run, and their responses.
#[derive(Debug, Default)]
pub(crate) struct HttpExchangeJournal {
    requests: Vec<RecordedRequest>,
    responses: Vec<RecordedResponse>,
    bodies: Vec<ExchangeBodies>,
    /// The requests and responses of the journal, or of the runs before a repeat. Each is taken out when it is replayed.
    recorded: Vec<Option<(RecordedRequest, RecordedResponse)>>,
}

impl HttpExchangeJournal {
    /// The log of a replay, which answers requests with these responses.
    pub(crate) fn replay(requests: &[RecordedRequest], responses: Vec<RecordedResponse>) -> Self {
        Self {
            recorded: requests.iter().cloned().zip(responses).map(Some).collect(),
            ..Self::default()
        }
    }

    /// The log of a repeat. It has the requests with an effect of this run, and those of earlier runs that this one left out.
    pub(crate) fn repeat(&self) -> Self {
        let (requests, responses) = self.with_bodies();
        let left_out = self.recorded.iter().flatten().cloned();
        let sent = requests
            .into_iter()
            .zip(responses)
            .chain(left_out)
            .filter(|(request, _)| request.has_effect())
            .map(|(request, response)| Some((request.without_trace(), response)));

        Self {
            recorded: sent.collect(),
            ..Self::default()
        }
    }

    /// In a repeat: the method of a request that an earlier run has sent, and this one hasn't made.
    pub(crate) fn left_out_method(&self) -> Option<String> {
        let (request, _) = self.recorded.iter().flatten().next()?;
        Some(request.method.clone())
    }

    /// All requests and responses, with their bodies.
    pub(crate) fn with_bodies(&self) -> (Vec<RecordedRequest>, Vec<RecordedResponse>) {
        let mut requests = self.requests.clone();
        let mut responses = self.responses.clone();

        for ((request, response), bodies) in
            requests.iter_mut().zip(&mut responses).zip(&self.bodies)
        {
            request.body = RecordedBytes::from_bytes(&bodies.sent);
            response.body = RecordedBytes::from_bytes(&bodies.received);
        }
        (requests, responses)
    }

    /// The index of the first recorded request that matches and has not been replayed.
    fn find_unused(&self, matches: impl Fn(&RecordedRequest) -> bool) -> Option<usize> {
        self.recorded.iter().position(|exchange| {
            exchange
                .as_ref()
                .is_some_and(|(request, _)| matches(request))
        })
    }
}

/// How the body of a response ends.
pub(super) enum ResponseBodyEnding<Failure> {
    /// It is complete.
    Complete,
    /// The body fails partway.
    Failed(Failure),
    /// The body stalls forever.
    Stalled,
}

/// A response replayed from a journal.
pub(super) enum ReplayedResponse {
    Response(Response<Bytes>, ResponseBodyEnding<RecordedHttpError>),
    Failure(RecordedHttpError),
    /// The recorded run ended before a response arrived.
    Stalled,
}

/// One HTTP request in the log.
#[derive(Clone)]
pub(super) struct HttpExchangeRecorder {
    recorder: Arc<JournalRecorder>,
    index: usize,
}

impl HttpExchangeRecorder {
    /// Records the start of a request; `None` after [`REQUESTS_MAX`].
    pub(super) fn begin(
        recorder: &Arc<JournalRecorder>,
        method: &Method,
        url: String,
        headers: &HeaderMap,
    ) -> Option<Self> {
        let mut http = recorder.http.lock();
        if http.requests.len() >= REQUESTS_MAX {
            // Marks the journal as too large.
            recorder.count_bytes(JOURNAL_BYTES_MAX);
            return None;
        }

        http.requests.push(RecordedRequest {
            method: method.to_string(),
            url,
            headers: header_pairs(headers),
            body: RecordedBytes::default(),
        });
        http.responses.push(RecordedResponse {
            unfinished: true,
            ..RecordedResponse::default()
        });
        http.bodies.push(ExchangeBodies::default());

        Some(Self {
            recorder: Arc::clone(recorder),
            index: http.requests.len() - 1,
        })
    }

    pub(super) fn record_sent(&self, bytes: &[u8]) {
        if self.recorder.count_bytes(bytes.len()) {
            let mut http = self.recorder.http.lock();
            http.bodies[self.index].sent.extend_from_slice(bytes);
        }
    }

    pub(super) fn record_response_head(&self, status: StatusCode, headers: &HeaderMap) {
        let mut http = self.recorder.http.lock();
        let response = &mut http.responses[self.index];
        response.status = status.as_u16();
        response.headers = header_pairs(headers);
    }

    pub(super) fn record_received(&self, bytes: &[u8]) {
        if self.recorder.count_bytes(bytes.len()) {
            let mut http = self.recorder.http.lock();
            http.bodies[self.index].received.extend_from_slice(bytes);
        }
    }

    /// Records the end of the exchange, with an error code and a message if it failed.
    pub(super) fn record_end(&self, failure: Option<RecordedHttpError>) {
        let mut http = self.recorder.http.lock();
        let response = &mut http.responses[self.index];
        response.failure = failure;
        response.unfinished = false;
        drop(http);

        self.learn_hidden_values();
    }

    /// Shows the scrubber the bodies as they are now, so that it hides their values.
    pub(super) fn learn_hidden_values(&self) {
        let ExchangeBodies { sent, received } = &self.recorder.http.lock().bodies[self.index];
        self.recorder.scrubber().learn_hidden_values(sent);
        self.recorder.scrubber().learn_hidden_values(received);
    }

    /// Records that the guest dropped the response before its end, without waiting for more.
    pub(super) fn record_abandoned(&self) {
        let reason = "the recorded attempt did not read the rest of this response";
        self.record_end(Some((
            "HttpResponseIncomplete".to_owned(),
            reason.to_owned(),
        )));
    }

    /// In a repeat: whether an earlier run has sent a request that this run has not made yet.
    pub(super) fn has_earlier_requests_left(&self) -> bool {
        self.recorder.http.lock().find_unused(|_| true).is_some()
    }

    /// In a repeat: the response of an earlier run to the same request, whose complete body is `body`.
    pub(super) fn earlier_response(&self, body: &[u8]) -> Option<ReplayedResponse> {
        let mut http = self.recorder.http.lock();
        let request = RecordedRequest {
            body: RecordedBytes::from_bytes(body),
            ..http.requests[self.index].clone().without_trace()
        };

        let index = http.find_unused(|earlier| earlier.difference(&request).is_none())?;
        let (_, response) = http.recorded[index].take()?;
        let received = response.body.bytes();
        self.recorder.count_bytes(received.len());
        http.bodies[self.index].received = received.to_vec();
        http.responses[self.index] = response.clone();
        Some(response.into_replayed())
    }

    /// The recorded response to this request, whose body must be complete. Another version may send other requests, or
    /// in another order. So this takes the first unused response with the same method, URL and body, or else with the
    /// same method and URL.
    pub(super) fn replay_response(&self) -> ReplayedResponse {
        let mut http = self.recorder.http.lock();
        let sent = RecordedBytes::from_bytes(&http.bodies[self.index].sent);
        let scrubber = self.recorder.scrubber();
        let request = scrubber.redact_request(RecordedRequest {
            body: sent,
            ..http.requests[self.index].clone()
        });

        // The recorded URL may lack marks: an earlier version wrote it, or the manifest hides more.
        let has_same_target = |recorded: &RecordedRequest| {
            recorded.method == request.method && scrubber.redacted(&recorded.url) == request.url
        };
        let index = http
            .find_unused(|recorded| has_same_target(recorded) && recorded.body == request.body)
            .or_else(|| http.find_unused(has_same_target));
        if index != Some(self.index) {
            self.recorder.waits.lock().abandon_recorded_order();
        }

        let Some((_, response)) = index.and_then(|index| http.recorded[index].take()) else {
            let reason = format!(
                "the recorded attempt got no answer to {} {}",
                request.method, request.url
            );
            self.recorder.note_missing(reason.clone());
            return ReplayedResponse::Failure(("DestinationNotFound".to_owned(), reason));
        };

        http.bodies[self.index].received = response.body.bytes().to_vec();
        http.responses[self.index] = response.clone();
        response.into_replayed()
    }
}

fn header_pairs(headers: &HeaderMap) -> Vec<(String, String)> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    headers
        .iter()
        .map(|(name, value)| (name.to_string(), text(value)))
        .collect()
}
