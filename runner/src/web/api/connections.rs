//! Listens, and serves each connection.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::patient::Patient;
use super::{Api, Certificate, REQUESTS_MAX};
use crate::config::http::HttpAddress;

/// Connections at once. More are closed.
const CONNECTIONS_MAX: usize = 1_024;
/// How long a client may take for the head of its next request, and for the handshake of TLS.
const HEAD_WITHIN: Duration = Duration::from_secs(30);
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// The pause before another try to listen: an older runner may still have the port.
const LISTEN_AGAIN: Duration = Duration::from_secs(2);
/// How long requests may take to end after a stop.
const STOP_WITHIN: Duration = Duration::from_secs(2);

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Serves these routes until `stop` resolves, and lets requests end. Once it listens, `opened` gets the URL; without
/// one, for a socket in the file system.
pub async fn serve(
    (api, router): (Arc<Api>, Router),
    address: HttpAddress,
    certificate: Option<Certificate>,
    opened: impl FnOnce(Option<String>),
    stop: impl Future<Output = ()>,
) {
    let mut stop = std::pin::pin!(stop);
    let listener = tokio::select! {
        listener = listen(&address) => listener,
        () = &mut stop => return,
    };
    let scheme = if certificate.is_some() { "https" } else { "http" };
    tracing::info!(address = %listener.address(&address), scheme, "the HTTP API is open");
    opened(listener.reached_at().map(|at| format!("{scheme}://{at}")));
    let certificate = certificate.map(Arc::new);
    let service = TowerToHyperService::new(router);
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_WITHIN).half_close(true);
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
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
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(place) = Arc::clone(&connections).try_acquire_owned() else { continue };
        let (http, service, certificate) = (http.clone(), service.clone(), certificate.clone());
        tokio::spawn(async move {
            let _place = place;
            let stream: Box<dyn Stream> = match certificate {
                None => stream,
                Some(certificate) => {
                    let shaken = timeout(HANDSHAKE_WITHIN, certificate.acceptor().accept(stream)).await;
                    let Ok(Ok(stream)) = shaken else { return };
                    Box::new(stream)
                }
            };
            // A client that goes away is no fault of ours.
            let _ = http.serve_connection(TokioIo::new(Patient::new(stream)), service).await;
        });
    }
    let all = api.requests.acquire_many(REQUESTS_MAX as u32);
    let _ = timeout(STOP_WITHIN, all).await;
}

impl Listener {
    /// Where it really listens: the system chooses port 0.
    fn address(&self, wanted: &HttpAddress) -> String {
        match self {
            Self::Tcp(listener) => {
                listener.local_addr().map_or_else(|_| wanted.to_string(), |at| at.to_string())
            }
            Self::Unix(_) => wanted.to_string(),
        }
    }

    /// The address at which a browser on this machine reaches it.
    fn reached_at(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok().map(reached_here),
            Self::Unix(_) => None,
        }
    }

    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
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
pub(crate) fn reached_here(mut address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    address
}

/// Tries until it has the address. The runner does not depend on that.
async fn listen(address: &HttpAddress) -> Listener {
    let mut warned = false;
    loop {
        let error = match try_listen(address).await {
            Ok(listener) => return listener,
            Err(error) => error,
        };
        if !std::mem::replace(&mut warned, true) {
            let hint = match error.kind() {
                ErrorKind::AddrInUse => {
                    "another program has it: this runner takes it over once it is free, or choose another with --http"
                }
                _ => "choose another with --http",
            };
            tracing::warn!(%address, %error, hint, "the HTTP API is closed; jobs run as usual");
        }
        sleep(LISTEN_AGAIN).await;
    }
}

async fn try_listen(address: &HttpAddress) -> io::Result<Listener> {
    match address {
        HttpAddress::Tcp(address) => TcpListener::bind(address).await.map(Listener::Tcp),
        HttpAddress::Unix(path) => {
            remove_unused(path).await?;
            UnixListener::bind(path).map(Listener::Unix)
        }
    }
}

/// Removes a socket that an ended process has left.
async fn remove_unused(path: &Path) -> io::Result<()> {
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && UnixStream::connect(path).await.is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused) {
        std::fs::remove_file(path)?;
    }
    Ok(())
}
