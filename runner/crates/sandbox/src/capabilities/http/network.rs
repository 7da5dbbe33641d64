//! Sends one request over the network: resolves the name once, checks the address, and connects to that address.

pub(super) mod resolve;
mod tls;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, Uri, Version};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use wasmtime_wasi_http::Error;

use self::resolve::{Resolver, SystemResolver};
use super::address;
use super::body::{Begins, Counted, Outgoing};
use super::job_requests::{JobRequests, Times};
use super::log::Exchange;
use super::origin::Scheme;
use super::request_error::RequestError;
use super::target::{Host, Target};

/// The maximum number of addresses tried per name.
const ADDRESSES_MAX: usize = 8;
/// The maximum size of a response head, in bytes. Also the size of the read-ahead buffer for the body.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of header fields in a response.
const FIELDS_MAX: usize = 128;
/// How long a request's head waits for the guest to begin or end its body.
const BODY_BEGINS: Duration = Duration::from_millis(250);

/// The maximum number of concurrent DNS lookups per handler. The global limit is far higher, so a handler whose names
/// never resolve delays only its own jobs.
pub(super) const LOOKUPS_OF_HANDLER_MAX: usize = 8;

/// The handle of the network, which all jobs share. A request needs it to connect.
pub(crate) struct Network {
    resolver: Arc<dyn Resolver>,
    /// The lookup semaphore of each handler that has lookups in progress.
    lookups: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Network {
    /// `None` uses the resolver of this machine.
    pub(crate) fn new(resolver: Option<Arc<dyn Resolver>>) -> Arc<Self> {
        let resolver = resolver.unwrap_or_else(|| Arc::new(SystemResolver::new()));
        Arc::new(Self { resolver, lookups: Mutex::default() })
    }

    /// Resolves a name.
    ///
    /// # Errors
    /// Why it has no addresses.
    async fn resolve(&self, handler: &str, name: &str) -> io::Result<Vec<IpAddr>> {
        let turn = self.lookups_of(handler).acquire_owned().await.map_err(io::Error::other)?;
        let (resolver, name) = (Arc::clone(&self.resolver), name.to_owned());
        // A lookup can't be cancelled. It outlives its request and holds its permit until it ends.
        let looked_up = tokio::spawn(async move {
            let found = resolver.resolve(&name).await;
            drop(turn);
            found
        });
        looked_up.await.map_err(io::Error::other)?
    }

    fn lookups_of(&self, handler: &str) -> Arc<Semaphore> {
        let mut all = self.lookups.lock();
        if let Some(turns) = all.get(handler).and_then(Weak::upgrade) {
            return turns;
        }
        all.retain(|_, turns| turns.strong_count() > 0);
        let turns = Arc::new(Semaphore::new(LOOKUPS_OF_HANDLER_MAX));
        all.insert(handler.to_owned(), Arc::downgrade(&turns));
        turns
    }
}

/// Sends a request, and waits for the head of its response.
pub(super) async fn send(
    network: &Network,
    job: &Arc<JobRequests>,
    target: &Target,
    request: Request<Outgoing>,
    times: Times,
    noted: Option<Exchange>,
) -> Result<(Response<Incoming>, Connection), RequestError> {
    if let Host::Address(address) = target.host {
        // Checked before any wait: the address does not change.
        reachable(job, target, &[address])?;
    }
    let turn = job.connection().await?;
    let within = times.connect.min(job.remaining());
    // Connect and TLS handshake share one timeout.
    let until = clock::monotonic() + within;
    let (stream, tls) = tokio::time::timeout_at(until.into(), connect(network, job, target, within))
        .await
        .unwrap_or_else(|_| Err(no_connection(within)))?;
    let request = prepared(job, target, request)?;
    let (response, connection) = match tls {
        Some(config) => {
            let stream = tokio::time::timeout_at(until.into(), tls::handshake(config, target, stream))
                .await
                .unwrap_or_else(|_| Err(no_connection(within)))?;
            exchange(job, stream, request, times, noted).await?
        }
        None => exchange(job, stream, request, times, noted).await?,
    };
    if !job.count_fields(response.headers()) {
        return Err(job.received_too_much());
    }
    Ok((response, Connection { _driver: connection, turn: Arc::new(turn) }))
}

/// An open connection of the job. It closes when this is dropped. Its permit is released once the response body has also
/// been read or dropped.
pub(super) struct Connection {
    _driver: Driver,
    pub(super) turn: Arc<OwnedSemaphorePermit>,
}

/// The task that drives the I/O of a connection. It is aborted when this is dropped.
struct Driver(JoinHandle<()>);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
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
    network: &Network,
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
        Host::Name(name) => network.resolve(&job.manifest, name).await.map_err(|error| {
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
    for secret in &job.outside.grants.secrets {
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
