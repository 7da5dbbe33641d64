//! Listens, and serves each connection.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use hourhand_config::http::HttpAddress;
use hourhand_core::troubles::RunnerProblemKind;
use http::Request;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::client_stream::WatchedClientStream;
use super::connection_slots::{ConnectionSlot, ConnectionSlots};
use super::dispatch::RequestThreadDispatcher;
use super::{ApiState, LONG_POLLS_MAX, REQUESTS_MAX, ServerCertificate};

/// Largest head of a request, and largest read buffer of a connection, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// How long a client may take for the handshake of TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before another try to listen: an older runner may still have the port.
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(2);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long requests may take to end after a stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

enum SocketListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

trait AsyncByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncByteStream for T {}

/// The routes that [`serve`] answers, with their state.
pub struct ApiRouterAndRuntime {
    pub api: Arc<ApiState>,
    pub router: Router,
    /// The runtime on which the routes run. It must be that of another thread.
    pub route_runtime: Handle,
}

/// Serves these routes until `stop` resolves, and then lets requests end. `on_listening` gets the
/// URL, or `None` for a Unix socket.
pub async fn serve(
    service: ApiRouterAndRuntime,
    address: HttpAddress,
    certificate: Option<ServerCertificate>,
    on_listening: impl FnOnce(Option<String>),
    stop: impl Future<Output = ()>,
) {
    let ApiRouterAndRuntime {
        api,
        router,
        route_runtime,
    } = service;
    let mut stop = std::pin::pin!(stop);
    let listener = tokio::select! {
        listener = listen_with_retries(&address) => listener,
        () = &mut stop => return,
    };

    let scheme = if certificate.is_some() {
        "https"
    } else {
        "http"
    };
    tracing::info!(address = %listener.address(&address), scheme, "the HTTP API is open");
    on_listening(
        listener
            .browser_address()
            .map(|at| format!("{scheme}://{at}")),
    );

    let certificate = certificate.map(Arc::new);
    let dispatcher = RequestThreadDispatcher::new(router, route_runtime);
    let mut slots = ConnectionSlots::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => {
                // Too many open files, most likely.
                tracing::warn!(%error, "the HTTP API cannot accept a connection");
                RunnerProblemKind::Resources.recur("connections of the HTTP API", error);
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };

        let Some((slot, expired)) = slots.acquire() else {
            continue;
        };
        let served = serve_connection(stream, certificate.clone(), slot, dispatcher.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = expired => {}
            }
        });
    }

    drain_requests(&api).await;
}

/// Ends long polls, and waits a limited time for all requests to end.
async fn drain_requests(api: &ApiState) {
    api.stopping.send_replace(true);

    let all_permits = async {
        // In this order, because a request that begins to wait swaps its permit.
        let requests = api.request_permits.acquire_many(REQUESTS_MAX as u32).await;
        let long_polls = api
            .long_poll_permits
            .acquire_many(LONG_POLLS_MAX as u32)
            .await;
        (requests, long_polls)
    };
    let _ = timeout(SHUTDOWN_TIMEOUT, all_permits).await;
}

async fn serve_connection(
    stream: Box<dyn AsyncByteStream>,
    certificate: Option<Arc<ServerCertificate>>,
    slot: ConnectionSlot,
    dispatcher: RequestThreadDispatcher,
) {
    let stream: Box<dyn AsyncByteStream> = match certificate {
        None => stream,
        Some(certificate) => {
            let handshake = timeout(HANDSHAKE_TIMEOUT, certificate.acceptor().accept(stream)).await;
            let Ok(Ok(stream)) = handshake else { return };
            Box::new(stream)
        }
    };

    let (stream, disconnect) = WatchedClientStream::new(stream, slot.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(disconnect.clone());
        let busy = slot.mark_busy();
        let answer = dispatcher.clone().answer(request.map(Body::new));

        // The body owns the guard, so that a streamed answer keeps its connection busy.
        let keep_busy = move |error: axum::Error| {
            let _busy = &busy;
            error
        };
        async move { Ok::<_, Infallible>(answer.await.map(|body| body.map_err(keep_busy))) }
    });

    let mut http = http1::Builder::new();
    // hyper's timeout for a head would count the idle time before it.
    http.header_read_timeout(None).half_close(true);
    http.max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(HEAD_BYTES_MAX);
    // A client that disconnects is not an error of the server.
    let _ = http.serve_connection(TokioIo::new(stream), service).await;
}

impl SocketListener {
    /// The bound address, with the port that the system has chosen for port 0.
    fn address(&self, wanted: &HttpAddress) -> String {
        match self {
            Self::Tcp(listener) => listener
                .local_addr()
                .map_or_else(|_| wanted.to_string(), |at| at.to_string()),
            Self::Unix(_) => wanted.to_string(),
        }
    }

    /// The address at which a browser on this machine reaches it.
    fn browser_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok().map(loopback_if_unspecified),
            Self::Unix(_) => None,
        }
    }

    async fn accept(&self) -> io::Result<Box<dyn AsyncByteStream>> {
        Ok(match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // Answers are small.
                let _ = stream.set_nodelay(true);
                Box::new(stream)
            }
            Self::Unix(listener) => Box::new(listener.accept().await?.0),
        })
    }
}

/// The address on this machine of a server that listens on all addresses.
pub fn loopback_if_unspecified(mut address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    address
}

/// Retries until the address is bound. Jobs run meanwhile.
async fn listen_with_retries(address: &HttpAddress) -> SocketListener {
    let mut warned = false;
    loop {
        let listened = try_listen(address).await;
        // The runners of one machine may share an address.
        let trouble = listened
            .as_ref()
            .err()
            .filter(|error| error.kind() != ErrorKind::AddrInUse);
        RunnerProblemKind::Api.set("address", trouble);
        let error = match listened {
            Ok(listener) => return listener,
            Err(error) => error,
        };

        if !warned {
            warned = true;
            let hint = match error.kind() {
                ErrorKind::AddrInUse => {
                    "another program has it: this runner takes it over once it is free, or choose another with --http"
                }
                _ => "choose another with --http",
            };
            tracing::warn!(%address, %error, hint, "the HTTP API is closed; jobs run as usual");
        }
        sleep(LISTEN_RETRY_DELAY).await;
    }
}

async fn try_listen(address: &HttpAddress) -> io::Result<SocketListener> {
    match address {
        HttpAddress::Tcp(address) => TcpListener::bind(address).await.map(SocketListener::Tcp),
        HttpAddress::Unix(path) => {
            remove_stale_socket(path).await?;
            UnixListener::bind(path).map(SocketListener::Unix)
        }
    }
}

/// Removes a socket that an ended process has left.
async fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let is_socket =
        std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if !is_socket {
        return Ok(());
    }

    let is_stale = UnixStream::connect(path)
        .await
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if is_stale {
        std::fs::remove_file(path)?;
    }
    Ok(())
}
