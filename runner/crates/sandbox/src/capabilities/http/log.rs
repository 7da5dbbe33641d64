//! The HTTP requests and responses in a journal: records them, and finds the response for a replayed request.

use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::effects::JOURNAL_BYTES_MAX;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde::{Deserialize, Serialize};

use crate::journal::{Blob, Recorder};

/// The maximum number of HTTP requests in a journal.
const REQUESTS_MAX: usize = 1_000;

/// An HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedRequest {
    /// Its method.
    pub method: String,
    /// Its URL.
    pub url: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Blob,
}

impl RecordedRequest {
    pub(crate) fn line(&self) -> String {
        format!("{} {}", self.method, self.url)
    }

    /// Whether only the first part of its body was sent.
    fn is_in_part(&self) -> bool {
        let length = self
            .headers
            .iter()
            .find(|(name, _)| name == "content-length");
        let length = length.and_then(|(_, length)| length.parse::<usize>().ok());
        length.is_some_and(|length| self.body.bytes().len() < length)
    }

    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        if self.line() != other.line() {
            return Some(format!("{}, then {}", self.line(), other.line()));
        }
        // A server may respond or fail before it has read the whole body, so a truncated body matches as a prefix.
        let (was, now) = (self.body.bytes(), other.body.bytes());
        let in_part = self.is_in_part() && now.starts_with(&was)
            || other.is_in_part() && was.starts_with(&now);
        if was != now && !in_part {
            return Some(format!(
                "{}: {}, then {}",
                self.line(),
                self.body.shown(),
                other.body.shown()
            ));
        }
        // Content-Length is skipped, because the bodies were already compared.
        let differs = |(field, in_other): &(&(String, String), &Vec<(String, String)>)| {
            field.0 != "content-length" && !in_other.contains(field)
        };
        let here = self.headers.iter().map(|field| (field, &other.headers));
        let there = other.headers.iter().map(|field| (field, &self.headers));
        let ((name, _), _) = here.chain(there).find(differs)?;
        let of = |headers: &[(String, String)]| {
            headers
                .iter()
                .find(|(other, _)| other == name)
                .map_or("none".to_owned(), |(_, value)| value.clone())
        };
        let (was, now) = (of(&self.headers), of(&other.headers));
        Some(format!("{}: header {name}: {was}, then {now}", self.line()))
    }
}

/// The recorded response to an HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedResponse {
    /// The status; 0 if there was no response.
    status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Blob,
    /// Why the response is missing or its body is incomplete: an error code and a message.
    pub(crate) failure: Option<(String, String)>,
    /// The run ended before the response did.
    unfinished: bool,
}

/// The HTTP requests of a run, and their responses.
#[derive(Debug, Default)]
pub(crate) struct HttpLog {
    asked: Vec<RecordedRequest>,
    answers: Vec<RecordedResponse>,
    /// The sent and the received body of each request.
    bodies: Vec<(Vec<u8>, Vec<u8>)>,
    /// The journal's requests and responses. Each is taken out when it is replayed.
    known: Vec<Option<(RecordedRequest, RecordedResponse)>>,
}

impl HttpLog {
    /// The log of a replay, which answers requests with these responses.
    pub(crate) fn replay(requests: &[RecordedRequest], responses: Vec<RecordedResponse>) -> Self {
        Self {
            known: requests.iter().cloned().zip(responses).map(Some).collect(),
            ..Self::default()
        }
    }

    /// All requests and responses, with their bodies.
    pub(crate) fn complete(&self) -> (Vec<RecordedRequest>, Vec<RecordedResponse>) {
        let (mut asked, mut answers) = (self.asked.clone(), self.answers.clone());
        for ((asked, answer), (sent, received)) in
            asked.iter_mut().zip(&mut answers).zip(&self.bodies)
        {
            (asked.body, answer.body) = (Blob::of(sent), Blob::of(received));
        }
        (asked, answers)
    }
}

/// How the body of a response ends.
pub(super) enum BodyEnd<Failure> {
    /// It is complete.
    Whole,
    /// The body fails partway.
    Failed(Failure),
    /// The body stalls forever.
    Never,
}

/// A response replayed from a journal.
pub(super) enum Played {
    /// A response.
    Response(Response<Bytes>, BodyEnd<(String, String)>),
    /// The request failed, with this error code and message.
    Failure(String, String),
    /// The recorded run ended before a response arrived.
    Never,
}

/// One HTTP request in the log.
#[derive(Clone)]
pub(super) struct Exchange {
    recorder: Arc<Recorder>,
    place: usize,
}

impl Exchange {
    /// Records the start of a request; `None` after [`REQUESTS_MAX`].
    pub(super) fn begin(
        recorder: &Arc<Recorder>,
        method: &Method,
        url: String,
        headers: &HeaderMap,
    ) -> Option<Self> {
        let mut http = recorder.http.lock();
        if http.asked.len() >= REQUESTS_MAX {
            recorder.count(JOURNAL_BYTES_MAX);
            return None;
        }
        let (method, headers) = (method.to_string(), texts(headers));
        http.asked.push(RecordedRequest {
            method,
            url,
            headers,
            body: Blob::default(),
        });
        http.answers.push(RecordedResponse {
            unfinished: true,
            ..RecordedResponse::default()
        });
        http.bodies.push(<(Vec<u8>, Vec<u8>)>::default());
        Some(Self {
            recorder: Arc::clone(recorder),
            place: http.asked.len() - 1,
        })
    }

    pub(super) fn sent(&self, bytes: &[u8]) {
        if self.recorder.count(bytes.len()) {
            self.recorder.http.lock().bodies[self.place]
                .0
                .extend_from_slice(bytes);
        }
    }

    pub(super) fn responded(&self, status: StatusCode, headers: &HeaderMap) {
        let mut http = self.recorder.http.lock();
        let answer = &mut http.answers[self.place];
        (answer.status, answer.headers) = (status.as_u16(), texts(headers));
    }

    pub(super) fn received(&self, bytes: &[u8]) {
        if self.recorder.count(bytes.len()) {
            self.recorder.http.lock().bodies[self.place]
                .1
                .extend_from_slice(bytes);
        }
    }

    /// Records the end of the exchange, with an error code and a message if it failed.
    pub(super) fn ended(&self, failure: Option<(String, String)>) {
        let mut http = self.recorder.http.lock();
        let answer = &mut http.answers[self.place];
        (answer.failure, answer.unfinished) = (failure, false);
        drop(http);
        self.learn();
    }

    /// Shows the scrubber the bodies as they are now, so that it hides their values.
    pub(super) fn learn(&self) {
        let (sent, received) = &self.recorder.http.lock().bodies[self.place];
        self.recorder.scrub().learn(sent);
        self.recorder.scrub().learn(received);
    }

    /// Records that the guest dropped the response before its end, without waiting for more.
    pub(super) fn left(&self) {
        let why = "the recorded attempt did not read the rest of this response";
        self.ended(Some(("HttpResponseIncomplete".to_owned(), why.to_owned())));
    }

    /// The recorded response to this request, whose body must be complete. Another version may send other requests, or
    /// in another order. So this takes the first unused response with the same method, URL and body, or else with the
    /// same method and URL.
    pub(super) fn answer(&self) -> Played {
        let mut http = self.recorder.http.lock();
        let sent = Blob::of(&http.bodies[self.place].0);
        let scrub = self.recorder.scrub();
        let now = scrub.request(RecordedRequest {
            body: sent,
            ..http.asked[self.place].clone()
        });
        let is_like = |known: &Option<(RecordedRequest, RecordedResponse)>| {
            // The recorded URL may lack marks: an earlier version wrote it, or the manifest hides more by now.
            known
                .as_ref()
                .is_some_and(|(it, _)| it.method == now.method && scrub.marked(&it.url) == now.url)
        };
        let is_same = |known: &Option<(RecordedRequest, RecordedResponse)>| {
            is_like(known)
                && known
                    .as_ref()
                    .is_some_and(|(asked, _)| asked.body == now.body)
        };
        let place = http
            .known
            .iter()
            .position(is_same)
            .or_else(|| http.known.iter().position(is_like));
        if place != Some(self.place) {
            self.recorder.waits.lock().leave_order();
        }
        let Some((_, answer)) = place.and_then(|place| http.known[place].take()) else {
            let why = format!(
                "the recorded attempt got no answer to {} {}",
                now.method, now.url
            );
            self.recorder.note_missing(why.clone());
            return Played::Failure("DestinationNotFound".to_owned(), why);
        };
        http.bodies[self.place].1 = answer.body.bytes().to_vec();
        http.answers[self.place] = answer.clone();
        match (answer.status, answer.failure) {
            (0, Some((code, why))) => Played::Failure(code, why),
            (0, None) => Played::Never,
            (status, failure) => {
                let end = match failure {
                    Some(failure) => BodyEnd::Failed(failure),
                    None if answer.unfinished => BodyEnd::Never,
                    None => BodyEnd::Whole,
                };
                let mut response = Response::new(answer.body.bytes());
                *response.status_mut() = StatusCode::from_u16(status).unwrap_or_default();
                for (name, value) in answer.headers {
                    if let (Ok(name), Ok(value)) = (
                        HeaderName::try_from(name),
                        HeaderValue::from_bytes(value.as_bytes()),
                    ) {
                        response.headers_mut().append(name, value);
                    }
                }
                Played::Response(response, end)
            }
        }
    }
}

fn texts(headers: &HeaderMap) -> Vec<(String, String)> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    headers
        .iter()
        .map(|(name, value)| (name.to_string(), text(value)))
        .collect()
}
