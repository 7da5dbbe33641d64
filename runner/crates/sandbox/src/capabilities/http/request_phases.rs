//! The phases of a request that the guest's own thread drives. Bodies pass in pieces, so the host
//! never holds a large one.

use std::borrow::Cow;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hourhand_core::clock::{self, Monotonic};
use http::header::CONTENT_LENGTH;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri};
use hyper::body::Frame;
use tokio::runtime::Handle;
use wasmtime_wasi_http::{DEFAULT_FORBIDDEN_HEADERS, Error};

use super::body::{self, BodySender, GuestRequestBody};
use super::job_requests::HttpMemoryReservation;
use super::network::content_length;
use super::request_error::HttpRequestError;
use super::send::{self, ResponseBody};
use super::target::AUTHORITY_BYTES_MAX;
use super::{FIELDS_BYTES_MAX, METHOD_BYTES_MAX, PATH_BYTES_MAX, WasiHttpSendHooks};
use crate::attempt::bindings::hourhand::job::http::{self as wit, Fault};

/// The longest piece of a body, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// What a header field counts in addition to its name and value, in bytes. The SDK checks with the same number.
const FIELD_OVERHEAD_BYTES: usize = 72;

#[derive(Clone, Copy)]
pub(super) struct RequestDeadline {
    at: Monotonic,
    /// The timeout that the guest has set, for the error message.
    duration: Duration,
}

/// How the bytes of a header's value pass as text.
#[derive(Clone, Copy)]
pub(super) enum HttpHeaderCharset {
    Utf8,
    Latin1,
}

pub(super) enum RequestPhase {
    Sending(RequestWriter),
    Receiving(Box<ResponseReader>),
}

pub(super) struct ResponseReader {
    body: ResponseBody,
    /// What the last piece has left of a chunk.
    rest: Bytes,
}

pub(super) struct RequestWriter {
    response: BoxFuture<'static, Result<Response<ResponseBody>, HttpRequestError>>,
    /// `None` if the request has its whole body.
    rest: Option<UnwrittenBody>,
    _reservation: HttpMemoryReservation,
}

/// The part of a request's body that the guest has yet to write.
struct UnwrittenBody {
    sender: BodySender,
    bytes_left: u64,
}

pub(super) fn request_deadline(request: &wit::Request) -> Option<RequestDeadline> {
    let duration = Duration::from_nanos(request.timeout_ns?);
    Some(RequestDeadline {
        at: clock::monotonic() + duration,
        duration,
    })
}

impl RequestWriter {
    /// Checks a request. Also returns the piece of its body that is still to be written.
    pub(super) fn begin(
        hooks: &mut WasiHttpSendHooks,
        mut request: wit::Request,
        encoding: HttpHeaderCharset,
    ) -> Result<(Self, Vec<u8>), Fault> {
        let mut first_piece = std::mem::take(&mut request.body);
        let bytes_left = request.body_length.unwrap_or(0);
        let head = parse_head(request, encoding)?;

        let job = Arc::clone(&hooks.requests().job);
        if let Some(code) = job.refuse_early(head.method(), 0) {
            return Err(guest_fault(&HttpRequestError::new(code, "")));
        }

        check_piece(&first_piece, bytes_left)?;
        let is_whole_body = first_piece.len() as u64 == bytes_left;
        let (rest, body) = if is_whole_body {
            let bytes = Bytes::from(std::mem::take(&mut first_piece));
            (
                None,
                GuestRequestBody::from_bytes(bytes, hooks.io_runtime()),
            )
        } else {
            let (sender, body) = body::channel(None);
            let rest = UnwrittenBody { sender, bytes_left };
            (Some(rest), GuestRequestBody::new(body, hooks.io_runtime()))
        };

        let reservation = job.reserve_for_request(&head);
        let request = head.map(|()| body);
        let writer = Self {
            response: Box::pin(send::send(job, Box::new(request), None)),
            rest,
            _reservation: reservation,
        };
        Ok((writer, first_piece))
    }

    /// Adds a piece to the body. Returns the response unless the next piece is due, and leaves the
    /// next phase in `next`.
    pub(super) async fn advance(
        mut self,
        piece: Vec<u8>,
        encoding: HttpHeaderCharset,
        next: &mut Option<RequestPhase>,
    ) -> Result<Option<wit::Response>, Fault> {
        let Some(response) = self.write(piece).await? else {
            *next = Some(RequestPhase::Sending(self));
            return Ok(None);
        };

        let (head, body) = response.into_parts();
        let mut body = ResponseReader {
            body,
            rest: Bytes::new(),
        };
        let (piece, has_more) = body.next_piece().await?;
        *next = has_more.then(|| RequestPhase::Receiving(Box::new(body)));

        Ok(Some(wit::Response {
            status: head.status.as_u16(),
            headers: header_lines(&head.headers, encoding),
            body: piece,
            has_more,
        }))
    }

    /// Checks a piece before the host keeps it.
    pub(super) fn check_next_piece(&self, piece: &[u8]) -> Result<(), Fault> {
        let bytes_left = self.rest.as_ref().map_or(0, |rest| rest.bytes_left);
        check_piece(piece, bytes_left)
    }

    /// Writes a piece of the body. Returns the response, or `None` if the next piece is due.
    async fn write(&mut self, piece: Vec<u8>) -> Result<Option<Response<ResponseBody>>, Fault> {
        let Some(UnwrittenBody { sender, bytes_left }) = &mut self.rest else {
            return (&mut self.response)
                .await
                .map(Some)
                .map_err(|error| guest_fault(&error));
        };

        check_piece(&piece, *bytes_left)?;
        *bytes_left -= piece.len() as u64;

        let written = async {
            let is_wanted = sender.send(Some(Ok(Frame::data(piece.into())))).await;
            if is_wanted && *bytes_left > 0 {
                return;
            }

            // Ends the body. From here on, only the response ends the wait.
            sender.send(None).await;
            std::future::pending().await
        };

        tokio::select! {
            biased;
            response = &mut self.response => response.map(Some).map_err(|error| guest_fault(&error)),
            () = written => Ok(None),
        }
    }
}

fn check_piece(piece: &[u8], bytes_left: u64) -> Result<(), Fault> {
    let bytes = piece.len();
    let max = bytes_left.min(PIECE_BYTES as u64);
    if bytes as u64 <= max {
        return Ok(());
    }
    Err(Fault::Invalid(format!(
        "a piece of its body has {bytes} bytes, expected at most {max}"
    )))
}

impl ResponseReader {
    /// The next piece, and whether more may follow. All but the last are full, so that a replay gets the same ones.
    pub(super) async fn next_piece(&mut self) -> Result<(Vec<u8>, bool), Fault> {
        let mut piece = Vec::new();
        loop {
            let room = PIECE_BYTES - piece.len();
            let length = self.rest.len().min(room);
            piece.extend_from_slice(&self.rest.split_to(length));
            if piece.len() == PIECE_BYTES {
                return Ok((piece, true));
            }

            let Some(frame) = self
                .body
                .next_frame()
                .await
                .map_err(|error| guest_fault(&error))?
            else {
                return Ok((piece, false));
            };
            self.rest = frame.into_data().unwrap_or_default();
        }
    }
}

/// Awaits `future` until the request's deadline.
pub(super) async fn with_deadline<T>(
    deadline: Option<RequestDeadline>,
    future: Pin<&mut impl Future<Output = Result<T, Fault>>>,
) -> Result<T, Fault> {
    let Some(RequestDeadline { at, duration }) = deadline else {
        return future.await;
    };

    let late = || Fault::TimedOut(format!("not done within {} ms", duration.as_millis()));
    tokio::time::timeout_at(at.into(), future)
        .await
        .unwrap_or_else(|_| Err(late()))
}

/// Polls `future` inside the runtime `io`, for a guest whose own runtime has no sockets.
pub(super) async fn with_io_runtime<F: Future>(
    io: Option<&Handle>,
    mut future: Pin<&mut F>,
) -> F::Output {
    poll_fn(|cx| {
        let _entered = io.map(Handle::enter);
        future.as_mut().poll(cx)
    })
    .await
}

/// Checks the head of a request by the rules of `wasi:http`.
fn parse_head(request: wit::Request, encoding: HttpHeaderCharset) -> Result<Request<()>, Fault> {
    fn parse<S: AsRef<str>, T: TryFrom<S>>(
        text: S,
        bytes_max: usize,
        what: &str,
    ) -> Result<T, Fault> {
        if text.as_ref().len() <= bytes_max
            && let Ok(parsed) = T::try_from(text)
        {
            return Ok(parsed);
        }
        Err(Fault::Invalid(format!("{what} cannot be sent")))
    }

    let mut head = Request::new(());
    *head.headers_mut() = parse_headers(&request.headers, encoding)?;
    match request.body_length {
        Some(bytes) => drop(head.headers_mut().insert(CONTENT_LENGTH, bytes.into())),
        None if content_length(head.headers()).is_none_or(|bytes| bytes == 0) => {}
        None => {
            return Err(Fault::Invalid(
                "there is no body of the Content-Length that it says".to_owned(),
            ));
        }
    }
    *head.method_mut() = parse(request.method.as_str(), METHOD_BYTES_MAX, "its method")?;

    let scheme = if request.https {
        Scheme::HTTPS
    } else {
        Scheme::HTTP
    };
    let authority: Authority = parse(request.authority, AUTHORITY_BYTES_MAX, "its host and port")?;
    let path: PathAndQuery = parse(request.path, PATH_BYTES_MAX, "its path and query")?;
    *head.uri_mut() = Uri::builder()
        .scheme(scheme)
        .authority(authority)
        .path_and_query(path)
        .build()
        .map_err(|_| Fault::Invalid("the URL is not valid".to_owned()))?;
    Ok(head)
}

fn parse_headers(
    headers: &[(String, String)],
    encoding: HttpHeaderCharset,
) -> Result<HeaderMap, Fault> {
    let bytes: usize = headers
        .iter()
        .map(|(name, value)| name.len() + value.len() + FIELD_OVERHEAD_BYTES)
        .sum();
    if bytes > FIELDS_BYTES_MAX {
        let reason =
            format!("its header fields count {bytes} bytes, expected at most {FIELDS_BYTES_MAX}");
        return Err(Fault::Invalid(reason));
    }

    // With room for the headers that the runner adds.
    let mut fields = HeaderMap::with_capacity(headers.len() + 4);
    for (name, value) in headers {
        let invalid = || Fault::Invalid(format!("{name:?} and its value are no header field"));
        let (Ok(field), Some(value)) = (HeaderName::try_from(name), encoding.encode(value)) else {
            return Err(invalid());
        };
        if DEFAULT_FORBIDDEN_HEADERS.contains(&field) {
            return Err(Fault::Invalid(format!(
                "the header {name} is the runner's to say"
            )));
        }

        let is_length = field == CONTENT_LENGTH;
        let is_repeated = fields.append(field, value);
        if is_length && (is_repeated || content_length(&fields).is_none()) {
            return Err(invalid());
        }
    }
    Ok(fields)
}

/// The fields of a response, without those that are about the connection.
fn header_lines(headers: &HeaderMap, encoding: HttpHeaderCharset) -> String {
    let mut lines = String::with_capacity(256);
    for (name, value) in headers {
        if !DEFAULT_FORBIDDEN_HEADERS.contains(name) {
            lines.extend([name.as_str(), ":", &encoding.decode(value.as_bytes()), "\n"]);
        }
    }
    lines
}

impl HttpHeaderCharset {
    fn encode(self, text: &str) -> Option<HeaderValue> {
        match self {
            Self::Latin1 if !text.is_ascii() => {
                let bytes: Option<Vec<u8>> =
                    text.chars().map(|letter| letter.try_into().ok()).collect();
                bytes?.try_into().ok()
            }
            _ => text.as_bytes().try_into().ok(),
        }
    }

    fn decode(self, bytes: &[u8]) -> Cow<'_, str> {
        match self {
            Self::Latin1 if !bytes.is_ascii() => bytes.iter().copied().map(char::from).collect(),
            _ => String::from_utf8_lossy(bytes),
        }
    }
}

/// A failure in the words that the guest gets. The job's log has the details.
fn guest_fault(error: &HttpRequestError) -> Fault {
    let (kind, message): (fn(String) -> Fault, &str) = match &error.code {
        Error::HttpRequestDenied => (
            Fault::Denied,
            "denied: the job's log says what its manifest lacks",
        ),
        Error::InternalError(Some(reason)) => (Fault::Limit, reason),
        Error::ConnectionLimitReached
        | Error::HttpRequestBodySize(_)
        | Error::HttpResponseBodySize(_) => (Fault::Limit, &error.reason),
        Error::ConnectionTimeout => (Fault::TimedOut, "no connection in time"),
        Error::ConnectionReadTimeout => (Fault::TimedOut, "the server does not answer in time"),
        Error::DnsError { .. } | Error::DestinationNotFound => {
            (Fault::Connection, "the name does not resolve")
        }
        Error::DestinationUnavailable | Error::DestinationIpUnroutable => {
            (Fault::Connection, "out of reach")
        }
        Error::ConnectionRefused => (Fault::Connection, "connection refused"),
        Error::ConnectionTerminated => (Fault::Connection, "the connection broke"),
        Error::TlsCertificateError => (
            Fault::Connection,
            "its certificate is not one to be trusted for this name",
        ),
        Error::HttpRequestUriInvalid => (Fault::Invalid, "the URL is not valid"),
        Error::HttpRequestMethodInvalid => (Fault::Invalid, "the method is not allowed"),
        Error::ConfigurationError => (
            Fault::Invalid,
            "it cannot be sent as it is: the job's log says why",
        ),
        Error::HttpResponseIncomplete => (Fault::Response, &error.reason),
        Error::HttpResponseHeaderSectionSize(_) => {
            (Fault::Response, "the response's header fields are too many")
        }
        Error::HttpProtocolError => (Fault::Response, &error.reason),
        _ => (Fault::Connection, &error.reason),
    };
    kind(message.to_owned())
}
