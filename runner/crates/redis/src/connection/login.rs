//! The handshake on a new connection: logs in, selects the database, and sends the caller's first commands, in one round trip.
//!
//! The client library can log in too. But it reduces the server's error to a few generic kinds, and misses an error that
//! the server sends just before it closes the connection.

use std::io;
use std::sync::Arc;

use hourhand_store::StoreError;
use redis::{Cmd, RedisConnectionInfo};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::errors::{refusal, wrong_login};
use super::no_connection::{NoConnection, cause, is_end};
use super::stream::{self, Endpoint, Stream};
use super::traffic::Traffic;

/// The reply to a handshake command: a text, or the server's error.
pub(crate) type Answer = Result<String, String>;

/// Most bytes of a reply. A longer one does not come from Redis.
const ANSWER_MAX: u64 = 1 << 20;
/// How many bytes of a non-Redis reply are kept for the error message.
const SHOWN: usize = 120;

/// The name and version that CLIENT LIST shows for this client. Servers before Redis 7.2 don't support CLIENT SETINFO.
const NAMES: [(&str, &str); 2] = [
    ("LIB-NAME", "hourhand"),
    ("LIB-VER", env!("CARGO_PKG_VERSION")),
];

/// A connection that is logged in and has tried to select its database.
pub(crate) struct LoggedIn {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) traffic: Arc<Traffic>,
    /// Why the server did not select the database of the URL.
    no_database: Option<String>,
    /// One reply for each of the caller's commands.
    pub(crate) answers: Vec<Answer>,
}

/// Connects, logs in, and sends the commands in `questions`, whose replies must be texts.
///
/// # Errors
/// When there is no connection, or the server refuses each login of the URL's versions.
pub(crate) async fn log_in(
    server: &Endpoint,
    place: &str,
    opening: &Arc<Traffic>,
    questions: &[Cmd],
) -> Result<LoggedIn, StoreError> {
    let mut refused = None;
    for (version, login) in server.url.logins(server.is_guide) {
        match log_in_as(&login, server, place, opening, questions).await {
            Err(error) if error.is_locked_out() => refused = Some(error),
            Ok(logged_in) if !server.url.knows(&version) => {
                server.url.renew(&version);
                return Ok(logged_in);
            }
            Ok(logged_in) if refused.is_some() => {
                server.url.note_fallback();
                return Ok(logged_in);
            }
            done => return done,
        }
    }
    Err(refused.unwrap_or_else(|| wrong_login(place, "")))
}

async fn log_in_as(
    settings: &RedisConnectionInfo,
    server: &Endpoint,
    place: &str,
    opening: &Arc<Traffic>,
    questions: &[Cmd],
) -> Result<LoggedIn, StoreError> {
    let auth = settings.password().map(|password| {
        let mut auth = redis::cmd("AUTH");
        auth.arg(settings.username()).arg(password);
        auth
    });
    let names = NAMES.map(|(what, value)| {
        redis::cmd("CLIENT")
            .arg("SETINFO")
            .arg(what)
            .arg(value)
            .clone()
    });
    // Every server starts in database 0, and sentinels don't support SELECT.
    let select = (settings.db() != 0).then(|| redis::cmd("SELECT").arg(settings.db()).clone());
    let (logs_in, selects) = (auth.is_some(), select.is_some());
    let commands: Vec<Cmd> = auth
        .into_iter()
        .chain(select)
        .chain(names)
        .chain(questions.iter().cloned())
        .collect();

    let traffic = Traffic::within(opening);
    let failed = |error: NoConnection| error.error(place, !server.url_hosts.is_empty());
    let stream = stream::open(server, &traffic).await.map_err(failed)?;
    let (stream, answers) = match exchange(stream, &commands).await {
        Ok(done) => done,
        Err(NoConnection::Closed(_)) if stream::speaks_tls(&server.info).await => {
            return Err(failed(NoConnection::WantsTls));
        }
        Err(error) => return Err(failed(error)),
    };
    let mut answers = answers.into_iter();
    if logs_in && let Some(Err(reason)) = answers.next() {
        return Err(no_login(&reason, place));
    }
    let no_database = if selects {
        answers.next().and_then(Result::err)
    } else {
        None
    };
    let answers = answers.skip(NAMES.len()).collect();
    Ok(LoggedIn {
        stream,
        traffic,
        no_database,
        answers,
    })
}

impl LoggedIn {
    /// # Errors
    /// When the server did not select the database of the URL. The reply to another handshake command may show why: a
    /// cluster has only database 0.
    pub(crate) fn check_database(&self, place: &str) -> Result<(), StoreError> {
        match &self.no_database {
            None => Ok(()),
            Some(reason) if reason.starts_with("ERR ") => Err(StoreError::Refused(format!(
                "{place}: the server does not have this database ({reason}): end the URL with a lower number or without \
                 one, and keep deployments apart with `namespace`"
            ))),
            Some(reason) if reason.starts_with("NOPERM ") => Err(StoreError::Refused(format!(
                "{place}: this user may not choose a database: `redis-cli ACL SETUSER <user> +select`, or end the URL \
                 without a number"
            ))),
            Some(reason) => Err(refusal(reason, place)),
        }
    }
}

fn no_login(reason: &str, place: &str) -> StoreError {
    if reason.contains("without any password configured") {
        return wrong_login(
            place,
            ": the server has no password, and the URL has one: remove it from the URL, or set \
             `requirepass` there",
        );
    }
    if reason.starts_with("ERR unknown command") {
        return wrong_login(
            place,
            ": it has no command AUTH; its settings may have renamed it",
        );
    }
    refusal(reason, place)
}

/// Sends the commands, and reads an answer for each.
async fn exchange(
    stream: Box<dyn Stream>,
    commands: &[Cmd],
) -> Result<(Box<dyn Stream>, Vec<Answer>), NoConnection> {
    let mut stream = BufReader::new(stream);
    let packed: Vec<u8> = commands.iter().flat_map(Cmd::get_packed_command).collect();
    // Ignore write errors: the server may have sent an error message and closed the connection already. The reads below
    // return that message, or fail if there is none.
    let _ = stream.write_all(&packed).await;
    let _ = stream.flush().await;
    let mut answers: Vec<Answer> = Vec::with_capacity(commands.len());
    while answers.len() < commands.len() {
        match answer(&mut stream).await {
            Ok(answer) => answers.push(answer),
            Err(NoConnection::Closed(end)) => {
                return Err(match answers.pop() {
                    Some(Err(reason)) => NoConnection::Dismissed(reason),
                    _ => NoConnection::Closed(end),
                });
            }
            Err(error) => return Err(error),
        }
    }
    match stream.buffer() {
        [] => Ok((stream.into_inner(), answers)),
        more => Err(NoConnection::Foreign(more.to_vec())),
    }
}

/// Reads one reply of a type that handshake commands return: simple string, error, integer or bulk string.
async fn answer(stream: &mut BufReader<Box<dyn Stream>>) -> Result<Answer, NoConnection> {
    let first = stream.fill_buf().await.map_err(broken)?;
    if !matches!(first.first(), None | Some(b'+' | b'-' | b':' | b'$')) {
        return Err(NoConnection::Foreign(
            first[..first.len().min(SHOWN)].to_vec(),
        ));
    }
    let mut line = Vec::new();
    (&mut *stream)
        .take(ANSWER_MAX)
        .read_until(b'\n', &mut line)
        .await
        .map_err(broken)?;
    if line.last() != Some(&b'\n') {
        return Err(broken(io::ErrorKind::UnexpectedEof.into()));
    }
    let text = String::from_utf8_lossy(&line[1..]).trim_end().to_owned();
    match line[0] {
        b'-' => Ok(Err(text)),
        b'$' if text == "-1" => Ok(Ok(String::new())),
        b'$' => {
            let size = text.parse::<u64>().ok().filter(|size| *size <= ANSWER_MAX);
            let size = size.ok_or(NoConnection::Foreign(line))?;
            let mut body = vec![0; size as usize + 2];
            stream.read_exact(&mut body).await.map_err(broken)?;
            Ok(Ok(String::from_utf8_lossy(&body).trim_end().to_owned()))
        }
        _ => Ok(Ok(text)),
    }
}

/// Classifies an IO error during the handshake. With TLS 1.3 a server may reject a client even after the TLS handshake.
fn broken(error: io::Error) -> NoConnection {
    match cause(&error) {
        Some(_) => NoConnection::Tls(error),
        None if is_end(&error) => NoConnection::Closed(error),
        None => NoConnection::Refused(error),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    /// Runs the handshake against a server that sends these bytes and closes the connection.
    async fn met(bytes: &[u8]) -> Result<Vec<Answer>, NoConnection> {
        let (ours, mut theirs) = duplex(1 << 10);
        theirs.write_all(bytes).await.expect("room");
        drop(theirs);
        let questions = [redis::cmd("INFO"), redis::cmd("HGET")];
        exchange(Box::new(ours), &questions)
            .await
            .map(|(_, answers)| answers)
    }

    #[tokio::test]
    async fn the_reason_is_read_although_the_connection_is_closed() {
        let two = met(b"$4\r\na\r\nb\r\n$-1\r\n").await.expect("two answers");
        assert_eq!(two, [Ok("a\r\nb".to_owned()), Ok(String::new())]);
        let refused = met(b"-NOAUTH Authentication required.\r\n+OK\r\n")
            .await
            .expect("two answers");
        assert_eq!(
            refused[0],
            Err("NOAUTH Authentication required.".to_owned())
        );
        let last = met(b"-ERR max number of clients reached\r\n").await;
        assert!(
            matches!(&last, Err(NoConnection::Dismissed(reason)) if reason.starts_with("ERR max")),
            "{last:?}"
        );
        for cut in [&b""[..], b"+OK\r\n", b"$9\r\nab", b"+O"] {
            assert!(
                matches!(met(cut).await, Err(NoConnection::Closed(_))),
                "{cut:?}"
            );
        }
        for foreign in [
            &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..],
            b"$x\r\n",
            b"$99999999\r\n",
            b"+1\r\n+2\r\n+3\r\n",
        ] {
            assert!(
                matches!(met(foreign).await, Err(NoConnection::Foreign(_))),
                "{foreign:?}"
            );
        }
    }
}
