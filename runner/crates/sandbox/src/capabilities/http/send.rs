//! Sends one request: checks its target, resolves the name once, checks the address, and connects to that address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, Uri, Version};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::JoinHandle;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody};

use crate::grants::Scheme;
use crate::journal::{BodyEnd, Exchange};

use super::body::{self, Begins, Counted, Outgoing};
use super::job_requests::{JobRequests, Times};
use super::request_error::RequestError;
use super::target::{Host, Target};
use super::{address, answers, tls};

/// The maximum number of addresses tried per name.
const ADDRESSES_MAX: usize = 8;
/// The maximum size of a response head, in bytes. Also the size of the read-ahead buffer for the body.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of header fields in a response.
const FIELDS_MAX: usize = 128;
/// How long a request's head waits for the guest to begin or end its body.
const BODY_BEGINS: Duration = Duration::from_millis(250);

/// A response whose body is still arriving.
type Answer = Result<Response<WasiBody>, Error>;

/// Sends `request` and passes the response to the guest. Everything ends when the guest drops `answered`.
pub(super) async fn send(
    job: Arc<JobRequests>,
    request: Request<Outgoing>,
    options: Option<RequestOptions>,
    mut answered: oneshot::Sender<Answer>,
) {
    let method = request.method().clone();
    let (mut target, mut exchange) = (None, None);
    let answer = tokio::select! {
        biased;
        () = answered.closed() => return,
        fault = job.client.stopped() => Err(fault),
        answer = answer(&job, request, options, &mut target, &mut exchange) => answer,
    };
    if let (Err(fault), Some(exchange)) = (&answer, &exchange)
        && !job.remaining().is_zero()
    {
        exchange.ended(Some(fault.noted()));
    }
    match answer {
        Ok(answer) => {
            answer.pass_on(&job, answered, |fault| job.note(&method, target.as_ref(), fault)).await;
        }
        Err(fault) => {
            job.note(&method, target.as_ref(), &fault);
            // The guest may have dropped the receiver.
            let _ = answered.send(Err(fault.code));
        }
    }
}

/// The head of a response, and the source of its body.
enum Answered {
    Network {
        response: Response<Incoming>,
        between: Duration,
        connection: Connection,
        exchange: Option<Exchange>,
    },
    Instead(answers::Whole),
}

impl Answered {
    async fn pass_on(
        self,
        job: &JobRequests,
        answered: oneshot::Sender<Answer>,
        note: impl FnOnce(&RequestError),
    ) {
        match self {
            Self::Network { response, between, connection, exchange } => {
                let (head, incoming) = response.into_parts();
                // An unread body uses host memory, so it holds the connection permit. An empty body doesn't, because the
                // guest may never read it.
                let turn = (!incoming.is_end_stream()).then(|| Arc::clone(&connection.turn));
                let (pieces, body) = body::received(turn);
                if answered.send(Ok(Response::from_parts(head, body))).is_ok() {
                    pieces.pass_on(job, incoming, (between, exchange), job.client.stopped(), note).await;
                }
            }
            Self::Instead((response, end)) => {
                let (head, whole) = response.into_parts();
                let (pieces, body) = body::received(None);
                if answered.send(Ok(Response::from_parts(head, body))).is_ok() {
                    pieces.pass_whole(whole, end).await;
                }
            }
        }
    }
}

async fn answer(
    job: &Arc<JobRequests>,
    request: Request<Outgoing>,
    options: Option<RequestOptions>,
    found: &mut Option<Target>,
    noted: &mut Option<Exchange>,
) -> Result<Answered, RequestError> {
    job.count_request()?;
    let target =
        Target::of(request.uri()).map_err(|why| RequestError::new(Error::HttpRequestUriInvalid, &why))?;
    let target = &*found.insert(target);
    if !target.is_allowed(job.grant()) {
        return Err(job.not_allowed(target));
    }
    let times = job.times(options)?;
    check_framing(&request)?;
    if let Some(recorder) = &job.access.recorder {
        let url = answers::absolute(request.uri(), target)?.to_string();
        *noted = Exchange::begin(recorder, request.method(), url, request.headers());
        if recorder.is_replay() {
            let exchange =
                noted.as_ref().ok_or_else(|| RequestError::limit("too many requests".to_owned()))?;
            return answers::play(exchange, job, request).await.map(Answered::Instead);
        }
    }
    if let Some(answers) = &job.access.http_answers {
        let answer = answers::answer(&**answers, job, target, request).await?;
        return Ok(Answered::Instead((answer, BodyEnd::Whole)));
    }
    if let Host::Address(address) = target.host {
        // Checked before any wait: the address does not change.
        reachable(job, target, &[address])?;
    }
    let turn = job.connection().await?;
    let within = times.connect.min(job.remaining());
    // Connect and TLS handshake share one timeout.
    let until = clock::monotonic() + within;
    let (stream, tls) = tokio::time::timeout_at(until.into(), connect(job, target, within))
        .await
        .unwrap_or_else(|_| Err(no_connection(within)))?;
    let request = prepared(job, target, request)?;
    let (response, connection) = match tls {
        Some(config) => {
            let stream = tokio::time::timeout_at(until.into(), tls::handshake(config, target, stream))
                .await
                .unwrap_or_else(|_| Err(no_connection(within)))?;
            exchange(job, stream, request, times, noted.clone()).await?
        }
        None => exchange(job, stream, request, times, noted.clone()).await?,
    };
    if !job.count_fields(response.headers()) {
        return Err(job.received_too_much());
    }
    if let Some(exchange) = &noted {
        exchange.responded(response.status(), response.headers());
    }
    let connection = Connection { _driver: connection, turn: Arc::new(turn) };
    Ok(Answered::Network { response, between: times.between_bytes, connection, exchange: noted.clone() })
}

/// An open connection of the job. It closes when this is dropped. Its permit is released once the response body has also
/// been read or dropped.
struct Connection {
    _driver: Driver,
    turn: Arc<OwnedSemaphorePermit>,
}

/// The task that drives the I/O of a connection. It is aborted when this is dropped.
struct Driver(JoinHandle<()>);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Refuses requests that two servers could read differently, and methods that handlers may not use.
fn check_framing(request: &Request<Outgoing>) -> Result<(), RequestError> {
    if request.method() == Method::TRACE {
        let why = "TRACE is not allowed: the response would show secrets that the runner adds to requests";
        return Err(RequestError::new(Error::HttpRequestMethodInvalid, why));
    }
    if request.method() == Method::CONNECT {
        let why = "CONNECT is not allowed: handlers get no tunnels";
        return Err(RequestError::new(Error::HttpRequestMethodInvalid, why));
    }
    let headers = request.headers();
    if headers.get_all(CONTENT_LENGTH).iter().count() > 1 || headers.contains_key(TRANSFER_ENCODING) {
        let why = "it names its length twice, or in two ways";
        return Err(RequestError::new(Error::HttpProtocolError, why));
    }
    Ok(())
}

fn reachable(
    job: &JobRequests,
    target: &Target,
    addresses: &[IpAddr],
) -> Result<Vec<SocketAddr>, RequestError> {
    let mut refused = None;
    let mut allowed = Vec::new();
    for address in addresses.iter().copied().map(address::plain).take(ADDRESSES_MAX) {
        match address::refused(address, &job.grant().private) {
            None => allowed.push(SocketAddr::new(address, target.port)),
            Some(what) => refused = refused.or(Some((address, what))),
        }
    }
    match refused {
        Some((address, what)) if allowed.is_empty() => Err(private(address, what)),
        None if allowed.is_empty() => {
            Err(RequestError::new(Error::DestinationNotFound, "the name has no address"))
        }
        _ => Ok(allowed),
    }
}

fn private(address: IpAddr, what: &str) -> RequestError {
    let bits = if address.is_ipv4() { 32 } else { 128 };
    RequestError::denied(format!(
        "its address {address} is not public ({what}); an operator can allow it in hourhand.toml: \
         [ceiling] private = [\"{address}/{bits}\"]"
    ))
}

/// Connects to a checked address. Returns the TLS settings for `https`.
async fn connect(
    job: &JobRequests,
    target: &Target,
    within: Duration,
) -> Result<(TcpStream, Option<Arc<rustls::ClientConfig>>), RequestError> {
    let until = clock::monotonic() + within;
    let tls = match target.scheme {
        Scheme::Https => Some(tls::config().await?),
        Scheme::Http => None,
    };
    let addresses = match &target.host {
        Host::Address(address) => vec![*address],
        Host::Name(name) => job.resolve(name).await.map_err(|error| {
            let code = Error::DnsError { rcode: Some("name not resolved".to_owned()), info_code: None };
            RequestError::new(code, &format!("the name does not resolve: {error}"))
        })?,
    };
    let addresses = reachable(job, target, &addresses)?;
    let mut last = no_connection(within);
    for (n, address) in addresses.iter().enumerate() {
        // Split the remaining time, so that an unresponsive address leaves time for the others.
        let left = until.saturating_duration_since(clock::monotonic()) / (addresses.len() - n) as u32;
        match tokio::time::timeout(left, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                // Nagle's algorithm would delay small requests.
                let _ = stream.set_nodelay(true);
                return Ok((stream, tls));
            }
            Ok(Err(error)) => last = RequestError::connect(&error),
            Err(_) => last = no_connection(within),
        }
    }
    Err(last)
}

fn no_connection(within: Duration) -> RequestError {
    RequestError::new(Error::ConnectionTimeout, &format!("no connection within {} ms", within.as_millis()))
}

/// The request as it is sent: with the path alone, our Host header, and the secrets that the runner adds.
fn prepared(
    job: &JobRequests,
    target: &Target,
    request: Request<Outgoing>,
) -> Result<Request<Outgoing>, RequestError> {
    let (mut head, body) = request.into_parts();
    let path = head.uri.path();
    let path = if path.starts_with('/') { path } else { "/" };
    let path = match head.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let invalid = |_| RequestError::new(Error::HttpRequestUriInvalid, "its path is not valid");
    head.uri = Uri::builder().path_and_query(path).build().map_err(invalid)?;
    head.version = Version::HTTP_11;
    let host = HeaderValue::try_from(target.host_header())
        .map_err(|_| RequestError::new(Error::HttpRequestUriInvalid, "its host is not valid"))?;
    head.headers.insert(HOST, host);
    head.headers.remove(UPGRADE);
    // The connection is used once.
    head.headers.insert(CONNECTION, HeaderValue::from_static("close"));
    inject(job, target, &mut head.headers)?;
    Ok(Request::from_parts(head, body))
}

/// Adds the framing headers (Content-Length, Transfer-Encoding) that hyper omits. hyper writes no length for an empty
/// body, though servers expect one for most methods (RFC 9110, 8.6). It also drops a body of unknown length after GET
/// and HEAD.
async fn frame_body(job: &Arc<JobRequests>, head: &mut Parts, body: &mut Outgoing) {
    let has_mostly_one = match head.method {
        Method::POST | Method::PUT | Method::PATCH => true,
        Method::GET | Method::HEAD => false,
        _ => return,
    };
    if head.headers.contains_key(CONTENT_LENGTH) {
        return;
    }
    // Many guests open a body and write nothing.
    let begun = tokio::time::timeout(BODY_BEGINS, body.begins()).await;
    match (begun, has_mostly_one) {
        (Ok(Begins::Ended), true) => {
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        (Ok(Begins::Written), false) => {
            head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        // The guest is most likely waiting for the response and will never write. Nor will a guest that has dropped its body.
        (Err(_) | Ok(Begins::Dropped), false) => {
            let (job, method) = (Arc::clone(job), head.method.clone());
            body.leave(move || job.note_late_body(&method, BODY_BEGINS));
        }
        _ => {}
    }
}

/// Adds the secrets for this target. They replace headers that the guest has set.
fn inject(job: &JobRequests, target: &Target, headers: &mut HeaderMap) -> Result<(), RequestError> {
    for secret in &job.access.grants.secrets {
        for injection in secret.injections.iter().filter(|injection| target.is(&injection.to)) {
            let value = injection.format.replace("{}", &secret.value.0);
            let header = HeaderName::try_from(injection.header.as_str()).ok();
            let (Some(header), Ok(mut value)) = (header, HeaderValue::try_from(value)) else {
                // The value is never shown.
                let (name, header) = (&secret.name, &injection.header);
                let why = format!("the secret {name} does not fit into the header {header}");
                return Err(RequestError::new(Error::ConfigurationError, &why));
            };
            value.set_sensitive(true);
            headers.insert(header, value);
        }
    }
    Ok(())
}

/// Sends the request and waits for the head of the response.
async fn exchange(
    job: &Arc<JobRequests>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Outgoing>,
    times: Times,
    noted: Option<Exchange>,
) -> Result<(Response<Incoming>, Driver), RequestError> {
    let (mut head, mut body) = request.into_parts();
    frame_body(job, &mut head, &mut body).await;
    let (body, sending) = Counted::new(body, Arc::clone(job), noted);
    let handshake = http1::Builder::new()
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(FIELDS_MAX)
        .handshake(TokioIo::new(stream))
        .await;
    let (mut sender, connection) = handshake.map_err(|error| RequestError::exchange(&error))?;
    let driver = Driver(tokio::spawn(async move {
        // The task that waits for the response sees the failure.
        let _ = connection.await;
    }));
    let first_byte = times.first_byte.min(job.remaining());
    let response = tokio::select! {
        biased;
        response = sender.send_request(Request::from_parts(head, body)) => response,
        () = sending.stalled(first_byte) => {
            let why = format!("no response within {} ms", first_byte.as_millis());
            return Err(RequestError::new(Error::ConnectionReadTimeout, &why));
        }
    };
    match response {
        Ok(response) => Ok((response, driver)),
        Err(_) if sending.too_much() => Err(job.sent_too_much()),
        Err(error) => Err(RequestError::exchange(&error)),
    }
}
