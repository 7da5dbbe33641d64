//! Connects to one server, and checks that the scripts can run there.

use std::sync::Arc;

use hourhand_store::StoreError;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, RedisConnectionInfo};

use super::database;
use super::errors::{SUPPORTED, refusal, store_error};
use super::login::{Answer, LoggedIn, log_in};
use super::stream::Endpoint;
use super::traffic::Traffic;
use crate::format::keys::Keys;
use crate::format::layout;

/// The oldest major version of Redis that runs our scripts. They need script flags and errors as tables.
const VERSION_MIN: u32 = 7;

/// Servers that report a recent Redis version but can't run the scripts. Each is recognised by its own field in INFO.
const LOOKALIKES: [(&str, &str); 1] = [("dragonfly_version:", "Dragonfly")];

/// The number of [`questions`].
const ASKED: usize = 5;

/// A connection, and its traffic.
pub(crate) type Connected = (MultiplexedConnection, Arc<Traffic>);

/// Settings that make the client library skip its own handshake, because the connection is already logged in.
pub(crate) fn nothing_more() -> RedisConnectionInfo {
    RedisConnectionInfo::default().set_skip_set_lib_name()
}

/// Connects without checking the server: for a sentinel, or for a server that was already checked.
pub(crate) async fn connect(
    server: &Endpoint,
    place: &str,
    opening: &Arc<Traffic>,
) -> Result<Connected, StoreError> {
    multiplexed(log_in(server, place, opening, &[]).await?, place).await
}

/// Turns a logged-in stream into a multiplexed connection without timeouts. The caller has its own deadlines. The library's
/// timeouts would fail single calls but keep a dead connection.
async fn multiplexed(logged_in: LoggedIn, place: &str) -> Result<Connected, StoreError> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None);
    let settings = nothing_more();
    let connecting = MultiplexedConnection::new_with_config(&settings, logged_in.stream, config);
    let (connection, driver) = connecting
        .await
        .map_err(|error| store_error(&error, place))?;
    // The driver task ends when the last clone of the connection is dropped.
    tokio::spawn(driver);
    Ok((connection, logged_in.traffic))
}

/// A connection to a server that can run the scripts and has data of a known layout.
///
/// # Errors
/// When the server is unavailable or unsupported. Without this check, the scripts would fail one by one.
pub(crate) async fn dial(
    server: &Endpoint,
    keys: &Keys,
    place: &str,
    opening: &Arc<Traffic>,
) -> Result<Connected, StoreError> {
    multiplexed(dial_lone(server, keys, place, opening).await?, place).await
}

/// Like [`dial`], but returns the plain stream, for one caller at a time.
///
/// # Errors
/// As [`dial`].
pub(crate) async fn dial_lone(
    server: &Endpoint,
    keys: &Keys,
    place: &str,
    opening: &Arc<Traffic>,
) -> Result<LoggedIn, StoreError> {
    let logged_in = log_in(server, place, opening, &questions(keys)).await?;
    check(&logged_in, keys, place, false)?;
    database::check(&logged_in.answers[ASKED - 1], server, keys, place, opening).await?;
    Ok(logged_in)
}

/// Like [`dial`], but also checks that the server is a primary, standalone or in a cluster.
///
/// # Errors
/// As [`dial`], and [`StoreError::NotReady`] when it is a replica.
pub(crate) async fn dial_primary(
    server: &Endpoint,
    keys: &Keys,
    place: &str,
    opening: &Arc<Traffic>,
    in_cluster: bool,
) -> Result<Connected, StoreError> {
    let mut questions = questions(keys).to_vec();
    questions.push(info("replication"));
    if in_cluster {
        questions.push(redis::cmd("CLUSTER").arg("INFO").clone());
    }
    let logged_in = log_in(server, place, opening, &questions).await?;
    check(&logged_in, keys, place, in_cluster)?;
    if !in_cluster {
        database::check(&logged_in.answers[ASKED - 1], server, keys, place, opening).await?;
    }
    let role = logged_in
        .answers
        .get(ASKED)
        .map(|answer| readable(answer, place))
        .transpose()?
        .flatten();
    match role.and_then(|info| field(info, "role:")) {
        Some(role) if role != "master" => {
            Err(StoreError::NotReady(format!("{place} is a replica")))
        }
        // A primary that is cut off from its cluster may still answer reads after a replica has replaced it.
        _ if matches!(logged_in.answers.get(ASKED + 1), Some(Ok(state)) if state.contains("cluster_state:fail")) => {
            Err(StoreError::NotReady(format!(
                "{place} has no contact to most of its cluster"
            )))
        }
        _ => multiplexed(logged_in, place).await,
    }
}

/// The commands that each new connection sends first. The last one asks for the database number.
fn questions(keys: &Keys) -> [Cmd; ASKED] {
    [
        info("server"),
        layout::question(keys),
        keys.gates_question(),
        keys.journals_question(),
        database::question(keys),
    ]
}

fn info(section: &str) -> Cmd {
    let mut info = redis::cmd("INFO");
    info.arg(section);
    info
}

/// The reply to INFO. `None` if the Redis user lacks permission for INFO, which running jobs doesn't need.
fn readable<'a>(answer: &'a Answer, place: &str) -> Result<Option<&'a str>, StoreError> {
    match answer {
        Ok(info) => Ok(Some(info)),
        Err(reason) if reason.starts_with("NOPERM ") => Ok(None),
        Err(reason) => Err(refusal(reason, place)),
    }
}

/// Checks the replies to [`questions`], and that the database was selected. Stores whether the user may use gates and journals.
fn check(
    logged_in: &LoggedIn,
    keys: &Keys,
    place: &str,
    in_cluster: bool,
) -> Result<(), StoreError> {
    let [info, layout, gates, journals, ..] = &*logged_in.answers else {
        return Ok(());
    };
    if let Some(info) = readable(info, place)? {
        check_server(info, place, in_cluster)?;
    }
    logged_in.check_database(place)?;
    layout::check(layout, keys, place)?;
    let is_permitted = |answer: &Answer| {
        !answer
            .as_ref()
            .is_err_and(|reason| reason.starts_with("NOPERM "))
    };
    keys.learn_gates(is_permitted(gates));
    keys.learn_journals(is_permitted(journals));
    Ok(())
}

/// Checks the server's product, version and mode in its reply to INFO.
fn check_server(info: &str, place: &str, in_cluster: bool) -> Result<(), StoreError> {
    let refused = |why: String| Err(StoreError::Refused(format!("{place} {why}")));
    for (name, server) in LOOKALIKES {
        if let Some(version) = field(info, name) {
            return refused(format!(
                "is {server} {version}, which cannot run Hourhand's scripts: {SUPPORTED}"
            ));
        }
    }
    let version = field(info, "redis_version:").unwrap_or_default();
    let major = version
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok());
    if major.is_none_or(|major| major < VERSION_MIN) {
        return refused(format!("runs Redis {version:?}: {SUPPORTED}"));
    }
    // Valkey calls this field `server_mode`.
    match field(info, "redis_mode:").or_else(|| field(info, "server_mode:")) {
        Some("cluster") if !in_cluster => {
            let scheme = if place.starts_with("rediss") { "rediss" } else { "redis" };
            refused(format!(
                "is a node of a cluster: begin the store's URL with {scheme}+cluster instead of {scheme}"
            ))
        }
        Some("sentinel") => refused(
            "is a sentinel: expected the port of a server, or the URL redis+sentinel://host:port/master-name"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_judged_by_its_own_kind() {
        for (info, wanted) in [
            ("redis_version:7.0.15\r\nredis_mode:standalone\r\n", None),
            (
                "redis_version:7.2.4\r\nserver_name:valkey\r\nvalkey_version:8.1.0\r\nserver_mode:standalone\r\n",
                None,
            ),
            (
                "redis_version:7.2.4\r\nvalkey_version:8.1.0\r\nserver_mode:cluster\r\n",
                Some("node of a cluster"),
            ),
            (
                "redis_version:7.2.4\r\nvalkey_version:8.1.0\r\nserver_mode:sentinel\r\n",
                Some("is a sentinel"),
            ),
            (
                "redis_version:7.0.0\r\nredis_mode:cluster\r\n",
                Some("node of a cluster"),
            ),
            (
                "redis_version:7.4.0\r\ndragonfly_version:df-v1.27.1\r\nredis_mode:standalone\r\n",
                Some("is Dragonfly df-v1.27.1"),
            ),
            (
                "redis_version:6.3.4\r\nredis_mode:standalone\r\n",
                Some("runs Redis \"6.3.4\""),
            ),
            ("", Some("expected Redis 7.0 or newer, or Valkey")),
        ] {
            match (check_server(info, "redis://h:6379/0", false), wanted) {
                (Ok(()), None) => {}
                (Err(StoreError::Refused(said)), Some(part)) => {
                    assert!(
                        said.starts_with("redis://h:6379/0 ") && said.contains(part),
                        "{said}"
                    );
                }
                (other, _) => panic!("{info:?}: {other:?}"),
            }
        }
    }
}
