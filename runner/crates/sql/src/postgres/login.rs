//! Connects, negotiates TLS and logs in. A cancel request goes the same way.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::BytesMut;
use hourhand_util::happy_eyeballs::{self, HEAD_START};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    self, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream, lookup_host};

use super::wire::{PostgresMessageReader, PostgresMessageStream, protocol_error, tags};
use crate::address::{ChannelBinding, ServerConnectOptions, ServerHost, SslMode};
use crate::tls::{PostgresTlsConnector, channel_binding_hash};

/// Finds a dead server within half a minute, and keeps firewalls from dropping an idle connection.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// How to reach the server process of a connection.
pub(super) struct BackendCancelHandle {
    endpoint: ServerEndpoint,
    /// A pooler invents its own process ids.
    pub(super) process_id: i32,
    secret: i32,
}

enum ServerEndpoint {
    Socket(PathBuf),
    Tcp(SocketAddr, Option<PostgresTlsConnector>),
}

/// An open stream to the server, before the login.
struct ConnectedTransport {
    wire: PostgresMessageStream,
    endpoint: ServerEndpoint,
    /// The hash of the server's certificate, for channel binding.
    certificate_hash: Option<Vec<u8>>,
}

/// Why a login failed.
struct LoginError {
    message: String,
    /// Whether it might succeed with TLS instead of without, or the other way round.
    may_depend_on_tls: bool,
}

impl<T: ToString> From<T> for LoginError {
    fn from(reason: T) -> Self {
        Self {
            message: reason.to_string(),
            may_depend_on_tls: false,
        }
    }
}

pub(super) fn application_name(server: &ServerConnectOptions) -> &str {
    server
        .postgres
        .application_name
        .as_deref()
        .unwrap_or("hourhand")
}

/// Returns a connection that is ready for statements. With `sslmode=allow` or `prefer`, a failed
/// login may be repeated with the opposite use of TLS.
pub(super) async fn log_in(
    server: &ServerConnectOptions,
) -> Result<(PostgresMessageStream, BackendCancelHandle), String> {
    let mode = server.tls.mode;
    let first = match log_in_once(server, mode >= SslMode::Prefer).await {
        Err(first)
            if first.may_depend_on_tls && matches!(mode, SslMode::Allow | SslMode::Prefer) =>
        {
            first.message
        }
        result => return result.map_err(|failure| failure.message),
    };

    log_in_once(server, mode == SslMode::Allow)
        .await
        .map_err(|second| match second.message {
            second if second == first => first,
            second if mode == SslMode::Allow => format!("{first}; with TLS: {second}"),
            second => format!("{first}; without TLS: {second}"),
        })
}

async fn log_in_once(
    server: &ServerConnectOptions,
    wants_tls: bool,
) -> Result<(PostgresMessageStream, BackendCancelHandle), LoginError> {
    let ConnectedTransport {
        mut wire,
        endpoint,
        certificate_hash,
    } = open_transport(server, wants_tls).await?;

    let parameters = [
        ("user", Some(server.user.as_str())),
        ("database", server.database.as_deref()),
        ("application_name", Some(application_name(server))),
        ("client_encoding", Some("UTF8")),
        ("options", server.postgres.options.as_deref()),
    ];
    let given = parameters
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    frontend::startup_message(given, &mut wire.output)?;
    authenticate(&mut wire, server, certificate_hash).await?;

    let mut backend = BackendCancelHandle {
        endpoint,
        process_id: 0,
        secret: 0,
    };
    loop {
        match next_message(&mut wire).await? {
            (tags::BACKEND_KEY, key) => {
                let mut key = PostgresMessageReader(&key);
                backend.process_id = key.read_u32()?.cast_signed();
                backend.secret = key.read_u32()?.cast_signed();
            }
            (tags::READY_FOR_QUERY, _) => return Ok((wire, backend)),
            _ => return Err(protocol_error().into()),
        }
    }
}

/// Connects to the server's socket or port, and negotiates TLS.
async fn open_transport(
    server: &ServerConnectOptions,
    wants_tls: bool,
) -> Result<ConnectedTransport, LoginError> {
    let host = match &server.host {
        ServerHost::Tcp(host) => host.as_str(),
        ServerHost::Socket(path) => {
            let stream = UnixStream::connect(path).await?;
            return Ok(ConnectedTransport {
                wire: PostgresMessageStream::new(Box::new(stream)),
                endpoint: ServerEndpoint::Socket(path.clone()),
                certificate_hash: None,
            });
        }
    };

    let addresses = lookup_host((host, server.port)).await?.collect();
    let stream = happy_eyeballs::connect_first(addresses, HEAD_START, TcpStream::connect).await;
    let mut stream =
        stream.map_err(|last| last.unwrap_or_else(|| ErrorKind::AddrNotAvailable.into()))?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    let peer = stream.peer_addr()?;

    if wants_tls && (server.tls.is_direct || ask_for_tls(&mut stream).await?) {
        let connector = PostgresTlsConnector::new(&server.tls, host).await?;
        let stream = connector
            .connect(stream)
            .await
            .map_err(|message| LoginError {
                message,
                may_depend_on_tls: true,
            })?;
        return Ok(ConnectedTransport {
            certificate_hash: channel_binding_hash(&stream),
            wire: PostgresMessageStream::new(Box::new(stream)),
            endpoint: ServerEndpoint::Tcp(peer, Some(connector)),
        });
    }

    if server.tls.mode >= SslMode::Require {
        return Err(
            "the server has no TLS: turn it on there, or add sslmode=disable to the URL".into(),
        );
    }
    Ok(ConnectedTransport {
        wire: PostgresMessageStream::new(Box::new(stream)),
        endpoint: ServerEndpoint::Tcp(peer, None),
        certificate_hash: None,
    })
}

/// Asks whether the server supports TLS. Reads exactly one byte, so that nothing unencrypted can pass
/// for a part of the encrypted stream.
async fn ask_for_tls(stream: &mut TcpStream) -> Result<bool, LoginError> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await?;
    match stream.read_u8().await {
        Ok(b'S') => Ok(true),
        Ok(b'N') => Ok(false),
        Ok(_) => Err(protocol_error().into()),
        Err(_) => Err("the server closed the connection".into()),
    }
}

/// The next message, unless it is an error.
async fn next_message(wire: &mut PostgresMessageStream) -> Result<(u8, BytesMut), LoginError> {
    let (tag, body) = wire.read_message().await?;
    if tag != tags::ERROR {
        return Ok((tag, body));
    }

    let (error, _) = PostgresMessageReader(&body).into_error();
    // 28000 comes from pg_hba.conf, and 08P01 from PgBouncer.
    Err(LoginError {
        may_depend_on_tls: matches!(&*error.sqlstate, "28000" | "08P01"),
        message: error.to_string(),
    })
}

/// Sends the output. Returns the number of the server's next request, and its data.
async fn next_auth_request(
    wire: &mut PostgresMessageStream,
) -> Result<(u32, BytesMut), LoginError> {
    wire.flush().await?;
    let (tags::AUTHENTICATION, mut body) = next_message(wire).await? else {
        return Err(protocol_error().into());
    };

    let code = PostgresMessageReader(&body).read_u32()?;
    let data = body.split_off(size_of::<u32>());
    Ok((code, data))
}

async fn authenticate(
    wire: &mut PostgresMessageStream,
    server: &ServerConnectOptions,
    binding: Option<Vec<u8>>,
) -> Result<(), LoginError> {
    const DONE: u32 = 0;
    const CLEARTEXT: u32 = 3;
    const MD5: u32 = 5;
    const SASL: u32 = 10;

    let (method, data) = next_auth_request(wire).await?;
    let offers_binding = method == SASL
        && data[..]
            .split(|byte| *byte == 0)
            .any(|offered| offered == SCRAM_SHA_256_PLUS.as_bytes());
    let (mechanism, binding) = match (server.postgres.channel_binding, binding) {
        (ChannelBinding::Disable, _) | (ChannelBinding::Prefer, None) => {
            (SCRAM_SHA_256, sasl::ChannelBinding::unsupported())
        }
        (_, Some(hash)) if offers_binding => (
            SCRAM_SHA_256_PLUS,
            sasl::ChannelBinding::tls_server_end_point(hash),
        ),
        (ChannelBinding::Prefer, Some(_)) => (SCRAM_SHA_256, sasl::ChannelBinding::unrequested()),
        (ChannelBinding::Require, _) => {
            return Err(
                "channel_binding=require needs TLS and a login by SCRAM-SHA-256-PLUS, which this connection \
                        does not offer"
                    .into(),
            );
        }
    };

    let password = server
        .password
        .as_ref()
        .map(|password| password.0.as_bytes());
    let password = password.ok_or("the server asks for a password, and the URL has none");
    match method {
        DONE => return Ok(()),
        CLEARTEXT => frontend::password_message(password?, &mut wire.output)?,
        MD5 => {
            let password = password?;
            let salt = PostgresMessageReader(&data).read_u32()?.to_be_bytes();
            let hash = md5_hash(server.user.as_bytes(), password, salt);
            frontend::password_message(hash.as_bytes(), &mut wire.output)?;
        }
        SASL => {
            authenticate_with_scram(wire, mechanism, ScramSha256::new(password?, binding)).await?
        }
        _ => {
            return Err(
                "the server's login method is not supported: use scram-sha-256, md5, password or cert".into(),
            );
        }
    }

    match next_auth_request(wire).await? {
        (DONE, _) => Ok(()),
        _ => Err(protocol_error().into()),
    }
}

async fn authenticate_with_scram(
    wire: &mut PostgresMessageStream,
    mechanism: &str,
    mut scram: ScramSha256,
) -> Result<(), LoginError> {
    const CONTINUE: u32 = 11;
    const FINAL: u32 = 12;
    frontend::sasl_initial_response(mechanism, scram.message(), &mut wire.output)?;
    let (CONTINUE, challenge) = next_auth_request(wire).await? else {
        return Err(protocol_error().into());
    };

    // Hashing the password takes milliseconds.
    let mut scram =
        tokio::task::spawn_blocking(move || scram.update(&challenge).map(|()| scram)).await??;
    frontend::sasl_response(scram.message(), &mut wire.output)?;
    let (FINAL, proof) = next_auth_request(wire).await? else {
        return Err(protocol_error().into());
    };
    Ok(scram.finish(&proof)?)
}

impl BackendCancelHandle {
    /// Asks the server to end the running statement. Returns when the server has the request, or cannot get it.
    pub(super) async fn cancel(&self) -> Option<()> {
        let mut wire = PostgresMessageStream::new(match &self.endpoint {
            ServerEndpoint::Socket(path) => Box::new(UnixStream::connect(path).await.ok()?),
            ServerEndpoint::Tcp(peer, None) => Box::new(TcpStream::connect(peer).await.ok()?),
            ServerEndpoint::Tcp(peer, Some(connector)) => {
                let mut stream = TcpStream::connect(peer).await.ok()?;
                if !connector.is_direct {
                    ask_for_tls(&mut stream).await.ok()?;
                }
                Box::new(connector.connect(stream).await.ok()?)
            }
        });

        frontend::cancel_request(self.process_id, self.secret, &mut wire.output);
        wire.flush().await.ok()?;
        // The server answers by closing. PgBouncer drops a request whose connection ends earlier.
        wire.read_header().await.ok().map(drop)
    }
}
