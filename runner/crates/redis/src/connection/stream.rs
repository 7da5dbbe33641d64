//! Opens the transport to a server: TCP, TLS over TCP, or a Unix socket. Its traffic is monitored
//! (`traffic`).

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::select_ok;
use hourhand_core::tls;
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::SockRef;
use redis::{ConnectionAddr, ConnectionInfo};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio_rustls::TlsConnector;

use super::connect_error::ConnectError;
use super::traffic::{MonitoredStream, TrafficMonitor};
use super::url::RedisUrl;

/// Any transport.
pub(crate) trait TransportStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> TransportStream for T {}

/// A server's address and login.
pub(crate) struct ServerEndpoint {
    pub(crate) info: ConnectionInfo,
    /// The hosts in the store's URL, if one of them announced this server. Services announce their
    /// nodes by IP address, and have a certificate only for the name in the URL.
    pub(crate) url_hosts: Vec<String>,
    pub(crate) url: RedisUrl,
    /// Whether it is one of several hosts in the URL, which are asked for the primary.
    pub(crate) is_discovery_host: bool,
}

impl ServerEndpoint {
    pub(crate) fn new(info: ConnectionInfo, url: &RedisUrl) -> Self {
        Self {
            info,
            url_hosts: Vec::new(),
            url: url.clone(),
            is_discovery_host: false,
        }
    }
}

/// Opens a transport.
pub(crate) async fn open(
    server: &ServerEndpoint,
    traffic: &Arc<TrafficMonitor>,
) -> Result<Box<dyn TransportStream>, ConnectError> {
    let settings = server.info.tcp_settings();

    match server.info.addr() {
        ConnectionAddr::Tcp(host, port) => {
            Ok(Box::new(open_tcp(host, *port, settings, traffic).await?))
        }
        ConnectionAddr::TcpTls { host, port, .. } => {
            let mut opened = open_tls(host, *port, host, settings, traffic).await;

            // A server that was announced by IP address may have a certificate for a host in the
            // URL.
            for name in server.url_hosts.iter().filter(|name| *name != host) {
                let is_ip_address = host.parse::<IpAddr>().is_ok();
                if is_ip_address && opened.as_ref().is_err_and(ConnectError::is_wrong_name) {
                    opened = open_tls(host, *port, name, settings, traffic).await;
                }
            }
            opened
        }
        ConnectionAddr::Unix(path) => {
            let stream = UnixStream::connect(path)
                .await
                .map_err(ConnectError::Refused)?;
            Ok(Box::new(MonitoredStream::new(stream, traffic)))
        }
        _ => Err(ConnectError::Refused(io::ErrorKind::Unsupported.into())),
    }
}

/// Opens a TLS connection to a server whose certificate is valid for `name`.
async fn open_tls(
    host: &str,
    port: u16,
    name: &str,
    settings: &TcpSettings,
    traffic: &Arc<TrafficMonitor>,
) -> Result<Box<dyn TransportStream>, ConnectError> {
    let name = ServerName::try_from(name.to_owned()).map_err(|_| {
        ConnectError::Unverifiable("no certificate can be for this host name".to_owned())
    })?;
    let config = tls::config()
        .await
        .map_err(|error| ConnectError::Unverifiable(error.to_string()))?;
    let connector = TlsConnector::from(config);

    let tcp_stream = open_tcp(host, port, settings, traffic).await?;
    let tls_stream = connector
        .connect(name, tcp_stream)
        .await
        .map_err(ConnectError::Tls)?;
    Ok(Box::new(tls_stream))
}

/// Probes whether a server that the URL addresses without TLS expects TLS.
pub(crate) async fn speaks_tls(server: &ConnectionInfo) -> bool {
    let ConnectionAddr::Tcp(host, port) = server.addr() else {
        return false;
    };

    match open_tls(host, *port, host, server.tcp_settings(), &Arc::default()).await {
        Ok(_) => true,
        Err(error) => error.is_certificate_error(),
    }
}

/// Connects to all addresses of the host at once, and keeps the first connection that succeeds.
async fn open_tcp(
    host: &str,
    port: u16,
    settings: &TcpSettings,
    traffic: &Arc<TrafficMonitor>,
) -> Result<MonitoredStream<TcpStream>, ConnectError> {
    let addresses: Vec<_> = lookup_host((host, port))
        .await
        .map_err(ConnectError::UnknownHost)?
        .collect();
    if addresses.is_empty() {
        return Err(ConnectError::UnknownHost(io::Error::other(
            "the name has no address",
        )));
    }

    let attempts = addresses
        .into_iter()
        .map(|address| Box::pin(TcpStream::connect(address)));
    let (stream, _) = select_ok(attempts).await.map_err(ConnectError::Refused)?;

    apply_tcp_settings(&stream, settings).map_err(ConnectError::Refused)?;
    traffic.record_remote(is_remote(&stream).map_err(ConnectError::Refused)?);
    Ok(MonitoredStream::new(stream, traffic))
}

/// A connection to one of this machine's own addresses comes from that address.
fn is_remote(stream: &TcpStream) -> io::Result<bool> {
    let peer = stream.peer_addr()?.ip();
    Ok(!peer.to_canonical().is_loopback() && peer != stream.local_addr()?.ip())
}

fn apply_tcp_settings(stream: &TcpStream, settings: &TcpSettings) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(settings.nodelay())?;
    if let Some(keepalive) = settings.keepalive() {
        socket.set_tcp_keepalive(keepalive)?;
    }
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(settings.user_timeout())?;
    Ok(())
}
