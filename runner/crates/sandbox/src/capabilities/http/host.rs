//! The host functions of `hourhand:job/http`, which the SDK calls. A small request takes one call.
//!
//! The guest's own thread does the work, one request at a time. Bodies pass in pieces, so the host never holds a large one.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hourhand_core::clock::{self, Monotonic};
use http::header::CONTENT_LENGTH;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Frame;
use tokio::runtime::Handle;
use wasmtime_wasi_http::{DEFAULT_FORBIDDEN_HEADERS, Error};

use super::body::{self, Outgoing, Pieces};
use super::job_requests::HeldBytes;
use super::network::length;
use super::request_error::RequestError;
use super::send::{self, ResponseBody};
use super::target::AUTHORITY_BYTES_MAX;
use super::{FIELDS_BYTES_MAX, METHOD_BYTES_MAX, PATH_BYTES_MAX};
use crate::attempt::bindings::hourhand::job::http::{self as wit, Fault};
use crate::attempt::direct::{record, variant};
use crate::attempt::guest::GuestState;
use crate::capabilities::Linkers;
use crate::limits::host_usage;

record!(wit::Request { method, https, authority, path, headers, body_length, body, timeout_ns, is_redirect });
record!(wit::Response { status, headers, body, has_more });
variant!(wit::Fault { Denied(why), Invalid(why), Limit(why), TimedOut(why), Connection(why), Response(why) });

/// The longest piece of a body, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// What a header field counts in addition to its name and value, in bytes. The SDK checks with the same number.
const FIELD_BYTES: usize = 72;

pub(super) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    linkers.add("http", "send", send)?;
    linkers.add("http", "write", write)?;
    linkers.add("http", "read", read)
}

/// The request that a guest has under way.
#[derive(Default)]
pub(super) struct Current {
    step: Option<Step>,
    /// When its timeout ends, and how long that is.
    timeout: Option<(Monotonic, Duration)>,
}

enum Step {
    Sending(Sending),
    Receiving(Box<Receiving>),
}

struct Receiving {
    body: ResponseBody,
    /// What the last piece has left of a chunk.
    rest: Bytes,
}

struct Sending {
    response: BoxFuture<'static, Result<Response<ResponseBody>, RequestError>>,
    /// Takes the body's pieces, and how many bytes are still to come; `None` if the request has all of it.
    rest: Option<(Pieces, u64)>,
    _held: HeldBytes,
}

impl Current {
    pub(super) fn is_under_way(&self) -> bool {
        self.step.is_some()
    }
}

type Answer = Result<Option<wit::Response>, Fault>;

async fn send(guest: &mut GuestState, (request,): (wit::Request,)) -> wasmtime::Result<Answer> {
    let first = match begin(guest, request) {
        Ok(first) => first,
        Err(fault) => return Ok(Err(fault)),
    };
    // Counts the connection now, because the call may take long.
    guest.usage.count_soon();
    host_usage::after_call(guest)?;
    write(guest, (first,)).await
}

/// Makes the request the current one. Returns the piece of its body that is still to be written.
fn begin(guest: &mut GuestState, mut request: wit::Request) -> Result<Vec<u8>, Fault> {
    let http = &mut guest.capabilities.http;
    http.current.step = None;
    if !request.is_redirect {
        let timeout = request.timeout_ns.map(Duration::from_nanos);
        http.current.timeout = timeout.map(|span| (clock::monotonic() + span, span));
    }
    let (head, mut first) = (head(&request)?, std::mem::take(&mut request.body));
    let job = Arc::clone(&http.hooks.calls().0);
    if let Some(code) = job.refused_unseen(head.method(), 0) {
        return Err(fault(&RequestError::new(code, "")));
    }
    let bytes = request.body_length.unwrap_or(0);
    check_piece(&first, bytes)?;
    let (rest, body) = if first.len() as u64 == bytes {
        let whole = Full::new(Bytes::from(std::mem::take(&mut first)));
        (None, whole.map_err(|never| match never {}).boxed_unsync())
    } else {
        let (pieces, body) = body::in_pieces(None);
        (Some((pieces, bytes)), body)
    };
    let _held = job.hold(&head);
    let request = head.map(|()| Outgoing::new(body, http.hooks.io()));
    let response = Box::pin(send::send(job, request, None));
    http.current.step = Some(Step::Sending(Sending { response, rest, _held }));
    Ok(first)
}

async fn write(guest: &mut GuestState, (piece,): (Vec<u8>,)) -> wasmtime::Result<Answer> {
    let http = &mut guest.capabilities.http;
    let Current { step, timeout } = &mut http.current;
    let Some(Step::Sending(mut sending)) = step.take() else {
        return Ok(Err(Fault::Invalid("no request waits for its body".to_owned())));
    };
    let answer = pin!(async {
        let Some(response) = sending.write(piece).await? else {
            *step = Some(Step::Sending(sending));
            return Ok(None);
        };
        let (head, body) = response.into_parts();
        let mut body = Receiving { body, rest: Bytes::new() };
        let (piece, has_more) = body.piece().await?;
        *step = has_more.then(|| Step::Receiving(Box::new(body)));
        let (status, headers) = (head.status.as_u16(), lines(&head.headers));
        Ok(Some(wit::Response { status, headers, body: piece, has_more }))
    });
    Ok(wait(http.hooks.io.as_ref(), *timeout, answer).await)
}

async fn read(guest: &mut GuestState, (): ()) -> wasmtime::Result<Result<(Vec<u8>, bool), Fault>> {
    let http = &mut guest.capabilities.http;
    let Some(Step::Receiving(mut body)) = http.current.step.take() else {
        return Ok(Err(Fault::Invalid("no response has more to read".to_owned())));
    };
    let piece = wait(http.hooks.io.as_ref(), http.current.timeout, pin!(body.piece())).await;
    http.current.step = matches!(piece, Ok((_, true))).then(|| Step::Receiving(body));
    Ok(piece)
}

impl Sending {
    /// Adds a piece to the body. Returns the response, or `None` when the request can take the next piece.
    async fn write(&mut self, piece: Vec<u8>) -> Result<Option<Response<ResponseBody>>, Fault> {
        let Some((pieces, left)) = &mut self.rest else {
            return (&mut self.response).await.map(Some).map_err(|error| fault(&error));
        };
        check_piece(&piece, *left)?;
        *left -= piece.len() as u64;
        let written = async {
            let is_wanted = pieces.send(Some(Ok(Frame::data(piece.into())))).await;
            if is_wanted && *left > 0 {
                return;
            }
            pieces.send(None).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            response = &mut self.response => response.map(Some).map_err(|error| fault(&error)),
            () = written => Ok(None),
        }
    }
}

fn check_piece(piece: &[u8], left: u64) -> Result<(), Fault> {
    let (bytes, max) = (piece.len(), left.min(PIECE_BYTES as u64));
    if bytes as u64 <= max {
        return Ok(());
    }
    Err(Fault::Invalid(format!("a piece of its body has {bytes} bytes, expected at most {max}")))
}

impl Receiving {
    /// The next piece, and whether more may follow. All but the last are full, so that a replay gets the same ones.
    async fn piece(&mut self) -> Result<(Vec<u8>, bool), Fault> {
        let mut piece = Vec::new();
        loop {
            piece.extend_from_slice(&self.rest.split_to(self.rest.len().min(PIECE_BYTES - piece.len())));
            if piece.len() == PIECE_BYTES {
                return Ok((piece, true));
            }
            let Some(frame) = self.body.frame().await.map_err(|error| fault(&error))? else {
                return Ok((piece, false));
            };
            self.rest = frame.into_data().unwrap_or_default();
        }
    }
}

/// Waits for a step until the request's timeout. `io` replaces a runtime that has no sockets.
async fn wait<T>(
    io: Option<&Handle>,
    timeout: Option<(Monotonic, Duration)>,
    step: Pin<&mut impl Future<Output = Result<T, Fault>>>,
) -> Result<T, Fault> {
    let mut in_time = pin!(async {
        let Some((end, span)) = timeout else { return step.await };
        let late = || Fault::TimedOut(format!("not done within {} ms", span.as_millis()));
        tokio::time::timeout_at(end.into(), step).await.unwrap_or_else(|_| Err(late()))
    });
    poll_fn(|cx| {
        let _entered = io.map(Handle::enter);
        in_time.as_mut().poll(cx)
    })
    .await
}

/// Checks the head of a request by the rules of `wasi:http`.
fn head(request: &wit::Request) -> Result<Request<()>, Fault> {
    fn parsed<'a, T: TryFrom<&'a str>>(text: &'a str, bytes_max: usize, what: &str) -> Result<T, Fault> {
        let parsed = (text.len() <= bytes_max).then(|| T::try_from(text).ok()).flatten();
        parsed.ok_or_else(|| Fault::Invalid(format!("{what} cannot be sent")))
    }
    let mut head = Request::new(());
    *head.headers_mut() = fields(&request.headers)?;
    match request.body_length {
        Some(bytes) => drop(head.headers_mut().insert(CONTENT_LENGTH, bytes.into())),
        None if length(head.headers()).is_none_or(|bytes| bytes == 0) => {}
        None => return Err(Fault::Invalid("there is no body of the Content-Length that it says".to_owned())),
    }
    *head.method_mut() = parsed::<Method>(&request.method, METHOD_BYTES_MAX, "its method")?;
    *head.uri_mut() = Uri::builder()
        .scheme(if request.https { Scheme::HTTPS } else { Scheme::HTTP })
        .authority(parsed::<Authority>(&request.authority, AUTHORITY_BYTES_MAX, "its host and port")?)
        .path_and_query(parsed::<PathAndQuery>(&request.path, PATH_BYTES_MAX, "its path and query")?)
        .build()
        .map_err(|_| Fault::Invalid("the URL is not valid".to_owned()))?;
    Ok(head)
}

fn fields(headers: &[(String, String)]) -> Result<HeaderMap, Fault> {
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len() + FIELD_BYTES).sum();
    if bytes > FIELDS_BYTES_MAX {
        let why = format!("its header fields count {bytes} bytes, expected at most {FIELDS_BYTES_MAX}");
        return Err(Fault::Invalid(why));
    }
    // With room for the runner's own.
    let mut fields = HeaderMap::with_capacity(headers.len() + 4);
    for (name, value) in headers {
        let invalid = || Fault::Invalid(format!("{name:?} and its value are no header field"));
        let (Ok(field), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
        else {
            return Err(invalid());
        };
        if DEFAULT_FORBIDDEN_HEADERS.contains(&field) {
            return Err(Fault::Invalid(format!("the header {name} is the runner's to say")));
        }
        let is_length = field == CONTENT_LENGTH;
        let is_repeated = fields.append(field, value);
        if is_length && (is_repeated || length(&fields).is_none()) {
            return Err(invalid());
        }
    }
    Ok(fields)
}

/// The fields of a response, without those that are about the connection.
fn lines(headers: &HeaderMap) -> String {
    let mut lines = String::with_capacity(256);
    for (name, value) in headers.iter().filter(|(name, _)| !DEFAULT_FORBIDDEN_HEADERS.contains(name)) {
        lines.extend([name.as_str(), ":", &String::from_utf8_lossy(value.as_bytes()), "\n"]);
    }
    lines
}

/// A failure in the words that the guest gets. The job's log has the details.
fn fault(error: &RequestError) -> Fault {
    let (kind, words): (fn(String) -> Fault, &str) = match &error.code {
        Error::HttpRequestDenied => (Fault::Denied, "denied: the job's log says what its manifest lacks"),
        Error::InternalError(Some(why)) => (Fault::Limit, why),
        Error::ConnectionLimitReached => (Fault::Limit, "no connection was free in time"),
        Error::HttpRequestBodySize(_) => (Fault::Limit, "too many bytes sent"),
        Error::HttpResponseBodySize(_) => (Fault::Limit, "too many bytes received"),
        Error::ConnectionTimeout => (Fault::TimedOut, "no connection in time"),
        Error::ConnectionReadTimeout => (Fault::TimedOut, "the server does not answer in time"),
        Error::DnsError { .. } | Error::DestinationNotFound => {
            (Fault::Connection, "the name does not resolve")
        }
        Error::DestinationUnavailable | Error::DestinationIpUnroutable => (Fault::Connection, "out of reach"),
        Error::ConnectionRefused => (Fault::Connection, "connection refused"),
        Error::ConnectionTerminated => (Fault::Connection, "the connection broke"),
        Error::TlsCertificateError => {
            (Fault::Connection, "its certificate is not one to be trusted for this name")
        }
        Error::HttpRequestUriInvalid => (Fault::Invalid, "the URL is not valid"),
        Error::HttpRequestMethodInvalid => (Fault::Invalid, "the method is not allowed"),
        Error::ConfigurationError => (Fault::Invalid, "it cannot be sent as it is: the job's log says why"),
        Error::HttpResponseIncomplete => (Fault::Response, "the response ends in the middle"),
        Error::HttpResponseHeaderSectionSize(_) => {
            (Fault::Response, "the response's header fields are too many")
        }
        Error::HttpProtocolError => (Fault::Response, "what came is no HTTP"),
        _ => (Fault::Connection, &error.why),
    };
    kind(words.to_owned())
}
