//! The handshake on a new connection: logs in, selects the database, and sends the caller's first
//! commands, in one round trip.
//!
//! The client library can log in too. But it reduces the server's error to a few generic kinds, and
//! misses an error that the server sends just before it closes the connection.

use std::io;
use std::sync::Arc;

use hourhand_store::StoreError;
use redis::{Cmd, RedisConnectionInfo};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::connect_error::{ConnectError, is_closed_by_peer, rustls_error};
use super::errors::{error_from_line, login_error};
use super::stream::{self, ServerEndpoint, TransportStream};
use super::traffic::TrafficMonitor;

/// The reply to a handshake command: a text, or the server's error.
pub(crate) type HandshakeReply = Result<String, String>;

/// Most bytes of a reply. A longer one does not come from Redis.
const REPLY_BYTES_MAX: u64 = 1 << 20;
/// How many bytes of a non-Redis reply are kept for the error message.
const FOREIGN_BYTES_SHOWN: usize = 120;

/// The name and version that CLIENT LIST shows for this client. Servers before Redis 7.2 don't
/// support CLIENT SETINFO.
const CLIENT_INFO: [(&str, &str); 2] = [
    ("LIB-NAME", "hourhand"),
    ("LIB-VER", env!("CARGO_PKG_VERSION")),
];

/// A connection that is logged in and has tried to select its database.
pub(crate) struct LoggedInStream {
    pub(crate) stream: Box<dyn TransportStream>,
    pub(crate) traffic: Arc<TrafficMonitor>,
    /// Why the server did not select the database of the URL.
    select_error: Option<String>,
    /// One reply for each of the caller's commands.
    pub(crate) replies: Vec<HandshakeReply>,
}

/// Connects, logs in, and sends the commands in `probes`, whose replies must be texts.
///
/// # Errors
/// When there is no connection, or the server refuses each login of the URL's versions.
pub(crate) async fn log_in(
    server: &ServerEndpoint,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
    probes: &[Cmd],
) -> Result<LoggedInStream, StoreError> {
    let mut last_rejection = None;

    for (version, login) in server.url.logins(server.is_discovery_host) {
        match log_in_as(&login, server, label, connect_traffic, probes).await {
            Err(error) if error.is_locked_out() => last_rejection = Some(error),
            Ok(logged_in) if !server.url.has_version(&version) => {
                server.url.renew(&version);
                return Ok(logged_in);
            }
            Ok(logged_in) if last_rejection.is_some() => {
                server.url.record_fallback();
                return Ok(logged_in);
            }
            result => return result,
        }
    }

    Err(last_rejection.unwrap_or_else(|| login_error(label, "")))
}

async fn log_in_as(
    settings: &RedisConnectionInfo,
    server: &ServerEndpoint,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
    probes: &[Cmd],
) -> Result<LoggedInStream, StoreError> {
    let auth = settings.password().map(|password| {
        let mut auth = redis::cmd("AUTH");
        auth.arg(settings.username()).arg(password);
        auth
    });
    let set_client_info = CLIENT_INFO.map(|(attribute, value)| {
        redis::cmd("CLIENT")
            .arg("SETINFO")
            .arg(attribute)
            .arg(value)
            .clone()
    });
    // Every server starts in database 0, and sentinels don't support SELECT.
    let select = (settings.db() != 0).then(|| redis::cmd("SELECT").arg(settings.db()).clone());

    let sends_auth = auth.is_some();
    let sends_select = select.is_some();
    let commands: Vec<Cmd> = auth
        .into_iter()
        .chain(select)
        .chain(set_client_info)
        .chain(probes.iter().cloned())
        .collect();

    let traffic = TrafficMonitor::reporting_to(connect_traffic);
    let is_announced = !server.url_hosts.is_empty();
    let to_store_error = |error: ConnectError| error.to_store_error(label, is_announced);
    let stream = stream::open(server, &traffic)
        .await
        .map_err(to_store_error)?;
    let (stream, replies) = match send_handshake(stream, &commands).await {
        Ok(result) => result,
        Err(ConnectError::Closed(_)) if stream::speaks_tls(&server.info).await => {
            return Err(to_store_error(ConnectError::TlsRequired));
        }
        Err(error) => return Err(to_store_error(error)),
    };

    let mut replies = replies.into_iter();
    if sends_auth && let Some(Err(reason)) = replies.next() {
        return Err(auth_error(&reason, label));
    }
    let select_error = if sends_select {
        replies.next().and_then(Result::err)
    } else {
        None
    };
    let replies = replies.skip(CLIENT_INFO.len()).collect();

    Ok(LoggedInStream {
        stream,
        traffic,
        select_error,
        replies,
    })
}

impl LoggedInStream {
    /// # Errors
    /// When the server did not select the database of the URL. The reply to another handshake
    /// command may show why: a cluster has only database 0.
    pub(crate) fn check_database(&self, label: &str) -> Result<(), StoreError> {
        match &self.select_error {
            None => Ok(()),
            Some(reason) if reason.starts_with("ERR ") => Err(StoreError::refused(format!(
                "{label}: the server does not have this database ({reason}): end the URL with a lower number or without \
                 one, and keep deployments apart with `namespace`"
            ))),
            Some(reason) if reason.starts_with("NOPERM ") => Err(StoreError::refused(format!(
                "{label}: this user may not choose a database: `redis-cli ACL SETUSER <user> +select`, or end the URL \
                 without a number"
            ))),
            Some(reason) => Err(error_from_line(reason, label)),
        }
    }
}

fn auth_error(reason: &str, label: &str) -> StoreError {
    if reason.contains("without any password configured") {
        return login_error(
            label,
            ": the server has no password, and the URL has one: remove it from the URL, or set \
             `requirepass` there",
        );
    }
    if reason.starts_with("ERR unknown command") {
        return login_error(
            label,
            ": it has no command AUTH; its settings may have renamed it",
        );
    }
    error_from_line(reason, label)
}

/// Sends the commands, and reads an answer for each.
async fn send_handshake(
    stream: Box<dyn TransportStream>,
    commands: &[Cmd],
) -> Result<(Box<dyn TransportStream>, Vec<HandshakeReply>), ConnectError> {
    let mut stream = BufReader::new(stream);
    let packed: Vec<u8> = commands.iter().flat_map(Cmd::get_packed_command).collect();

    // Ignore write errors: the server may have sent an error message and closed the connection
    // already. The reads below return that message, or fail if there is none.
    let _ = stream.write_all(&packed).await;
    let _ = stream.flush().await;

    let mut replies: Vec<HandshakeReply> = Vec::with_capacity(commands.len());
    while replies.len() < commands.len() {
        match read_reply(&mut stream).await {
            Ok(reply) => replies.push(reply),
            Err(ConnectError::Closed(end)) => {
                return Err(match replies.pop() {
                    Some(Err(reason)) => ConnectError::ClosedWithError(reason),
                    _ => ConnectError::Closed(end),
                });
            }
            Err(error) => return Err(error),
        }
    }

    match stream.buffer() {
        [] => Ok((stream.into_inner(), replies)),
        surplus => Err(ConnectError::NotRedis(surplus.to_vec())),
    }
}

/// Reads one reply of a type that handshake commands return: simple string, error, integer or bulk
/// string.
async fn read_reply(
    stream: &mut BufReader<Box<dyn TransportStream>>,
) -> Result<HandshakeReply, ConnectError> {
    let buffered = stream.fill_buf().await.map_err(classify_io_error)?;
    let may_be_redis = matches!(buffered.first(), None | Some(b'+' | b'-' | b':' | b'$'));
    if !may_be_redis {
        let shown = &buffered[..buffered.len().min(FOREIGN_BYTES_SHOWN)];
        return Err(ConnectError::NotRedis(shown.to_vec()));
    }

    let mut line = Vec::new();
    (&mut *stream)
        .take(REPLY_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await
        .map_err(classify_io_error)?;
    if line.last() != Some(&b'\n') {
        return Err(classify_io_error(io::ErrorKind::UnexpectedEof.into()));
    }

    let text = String::from_utf8_lossy(&line[1..]).trim_end().to_owned();
    match line[0] {
        b'-' => Ok(Err(text)),
        b'$' if text == "-1" => Ok(Ok(String::new())),
        b'$' => {
            let Ok(size @ ..=REPLY_BYTES_MAX) = text.parse::<u64>() else {
                return Err(ConnectError::NotRedis(line));
            };

            let mut body = vec![0; size as usize + "\r\n".len()];
            stream
                .read_exact(&mut body)
                .await
                .map_err(classify_io_error)?;
            Ok(Ok(String::from_utf8_lossy(&body).trim_end().to_owned()))
        }
        _ => Ok(Ok(text)),
    }
}

/// Classifies an IO error during the handshake. With TLS 1.3 a server may reject a client even
/// after the TLS handshake.
fn classify_io_error(error: io::Error) -> ConnectError {
    match rustls_error(&error) {
        Some(_) => ConnectError::Tls(error),
        None if is_closed_by_peer(&error) => ConnectError::Closed(error),
        None => ConnectError::Refused(error),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    /// Runs the handshake against a server that sends these bytes and closes the connection.
    async fn handshake_with(bytes: &[u8]) -> Result<Vec<HandshakeReply>, ConnectError> {
        let (ours, mut theirs) = duplex(1 << 10);
        theirs.write_all(bytes).await.expect("room");
        drop(theirs);
        let questions = [redis::cmd("INFO"), redis::cmd("HGET")];
        send_handshake(Box::new(ours), &questions)
            .await
            .map(|(_, answers)| answers)
    }

    #[tokio::test]
    async fn replies_are_read_although_the_connection_is_closed() {
        let two = handshake_with(b"$4\r\na\r\nb\r\n$-1\r\n")
            .await
            .expect("two answers");
        assert_eq!(two, [Ok("a\r\nb".to_owned()), Ok(String::new())]);
        let refused = handshake_with(b"-NOAUTH Authentication required.\r\n+OK\r\n")
            .await
            .expect("two answers");
        assert_eq!(
            refused[0],
            Err("NOAUTH Authentication required.".to_owned())
        );
        let last = handshake_with(b"-ERR max number of clients reached\r\n").await;
        assert!(
            matches!(&last, Err(ConnectError::ClosedWithError(reason)) if reason.starts_with("ERR max")),
            "{last:?}"
        );
    }

    #[tokio::test]
    async fn truncated_replies_count_as_a_closed_connection() {
        for cut in [&b""[..], b"+OK\r\n", b"$9\r\nab", b"+O"] {
            assert!(
                matches!(handshake_with(cut).await, Err(ConnectError::Closed(_))),
                "{cut:?}"
            );
        }
    }

    #[tokio::test]
    async fn malformed_or_surplus_replies_are_not_from_redis() {
        for foreign in [
            &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..],
            b"$x\r\n",
            b"$99999999\r\n",
            b"+1\r\n+2\r\n+3\r\n",
        ] {
            assert!(
                matches!(
                    handshake_with(foreign).await,
                    Err(ConnectError::NotRedis(_))
                ),
                "{foreign:?}"
            );
        }
    }
}
