//! Connects to one server, and checks that the scripts can run there.

use std::sync::Arc;

use hourhand_store::{StoreError, StoreErrorCause};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, RedisConnectionInfo};

use super::database;
use super::errors::{SUPPORTED_SERVERS, error_from_line, store_error};
use super::login::{HandshakeReply, LoggedInStream, log_in};
use super::stream::ServerEndpoint;
use super::traffic::TrafficMonitor;
use crate::format::keys::{RedisKeyNames, ServerMode};
use crate::format::layout;
use crate::maintain::examine::server::RedisServerInfo;

/// The oldest major version of Redis that runs our scripts. They need script flags and errors as
/// tables.
const VERSION_MIN: u32 = 7;

/// Servers that report a recent Redis version but can't run the scripts. Each is recognised by its
/// own field in INFO.
const INCOMPATIBLE_SERVERS: [(&str, &str); 1] = [("dragonfly_version:", "Dragonfly")];

/// The number of [`probe_commands`].
const PROBE_COUNT: usize = 9;
/// The positions of some of them.
const STORE_PROBE: usize = 4;
const INFO_PROBE: usize = 5;
const DATABASE_PROBE: usize = 6;
const SEQUENCE_PROBE: usize = 7;
const SHARDS_PROBE: usize = 8;

/// A connection, and its traffic.
pub(crate) type MonitoredConnection = (MultiplexedConnection, Arc<TrafficMonitor>);

/// What the replies to [`probe_commands`] show.
#[derive(Debug)]
pub(crate) struct HandshakeFacts {
    /// Whether the namespace is known to have no store yet.
    pub(crate) is_store_missing: bool,
    /// The reply to INFO. It is empty if the user may not ask.
    pub(crate) info: String,
}

/// Settings that make the client library skip its own handshake, because the connection is already
/// logged in.
pub(crate) fn no_handshake_settings() -> RedisConnectionInfo {
    RedisConnectionInfo::default().set_skip_set_lib_name()
}

/// Connects without checking the server: for a sentinel, or for a server that was already checked.
pub(crate) async fn connect_unchecked(
    server: &ServerEndpoint,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
) -> Result<MonitoredConnection, StoreError> {
    let logged_in = log_in(server, label, connect_traffic, &[]).await?;
    into_multiplexed(logged_in, label).await
}

/// Turns a logged-in stream into a multiplexed connection without timeouts. The caller has its own
/// deadlines. The library's timeouts would fail single calls but keep a dead connection.
async fn into_multiplexed(
    logged_in: LoggedInStream,
    label: &str,
) -> Result<MonitoredConnection, StoreError> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None);
    let settings = no_handshake_settings();
    let connecting = MultiplexedConnection::new_with_config(&settings, logged_in.stream, config);
    let (connection, driver) = connecting
        .await
        .map_err(|error| store_error(&error, label))?;

    // The driver task ends when the last clone of the connection is dropped.
    tokio::spawn(driver);
    Ok((connection, logged_in.traffic))
}

/// A connection to a server that can run the scripts and has data of a known layout.
///
/// # Errors
/// When the server is unavailable or unsupported. Without this check, the scripts would fail one by
/// one.
pub(crate) async fn connect_checked(
    server: &ServerEndpoint,
    keys: &RedisKeyNames,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
) -> Result<(MonitoredConnection, HandshakeFacts), StoreError> {
    let logged_in = open_checked_stream(server, keys, label, connect_traffic).await?;
    let facts = handshake_facts(&logged_in);
    Ok((into_multiplexed(logged_in, label).await?, facts))
}

/// Like [`connect_checked`], but returns the plain stream, for one caller at a time.
///
/// # Errors
/// As [`connect_checked`].
pub(crate) async fn open_checked_stream(
    server: &ServerEndpoint,
    keys: &RedisKeyNames,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
) -> Result<LoggedInStream, StoreError> {
    let logged_in = log_in(server, label, connect_traffic, &probe_commands(keys)).await?;

    check_probe_replies(&logged_in, keys, label, ServerMode::Standalone)?;
    let database_reply = &logged_in.replies[DATABASE_PROBE];
    database::check(database_reply, server, keys, label, connect_traffic).await?;

    Ok(logged_in)
}

/// Like [`connect_checked`], but also checks that the server is a primary, standalone or in a cluster.
///
/// # Errors
/// As [`connect_checked`], and [`StoreError::NotReady`] when it is a replica.
pub(crate) async fn connect_to_primary(
    server: &ServerEndpoint,
    keys: &RedisKeyNames,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
    mode: ServerMode,
) -> Result<(MonitoredConnection, HandshakeFacts), StoreError> {
    let mut commands = probe_commands(keys).to_vec();
    if mode == ServerMode::Cluster {
        commands.push(redis::cmd("CLUSTER").arg("INFO").clone());
    }
    let logged_in = log_in(server, label, connect_traffic, &commands).await?;

    check_probe_replies(&logged_in, keys, label, mode)?;
    // A cluster has only database 0, but its store gets an id together with that number.
    if keys.is_home_shard() {
        let database_reply = &logged_in.replies[DATABASE_PROBE];
        database::check(database_reply, server, keys, label, connect_traffic).await?;
    }

    if let Some(replication) = permitted_info(&logged_in.replies[INFO_PROBE], label)?
        && info_field(replication, "role:").is_some_and(|role| role != "master")
    {
        return Err(StoreError::not_ready(format!("{label} is a replica")));
    }

    // A primary that is cut off from its cluster may still answer reads after a replica has
    // replaced it.
    if let Some(Ok(cluster_info)) = logged_in.replies.get(PROBE_COUNT)
        && cluster_info.contains("cluster_state:fail")
    {
        return Err(StoreError::not_ready(format!(
            "{label} has no contact to most of its cluster"
        )));
    }

    let facts = handshake_facts(&logged_in);
    Ok((into_multiplexed(logged_in, label).await?, facts))
}

/// The commands that each new connection sends first.
fn probe_commands(keys: &RedisKeyNames) -> [Cmd; PROBE_COUNT] {
    [
        info_command("server"),
        Cmd::hget(keys.global("meta"), "layout"),
        keys.gates_permission_probe(),
        keys.journals_permission_probe(),
        // A server that evicts may have kept only one of them.
        redis::cmd("EXISTS")
            .arg(keys.global("meta"))
            .arg(keys.global("jobs"))
            .clone(),
        RedisServerInfo::info_command(),
        database::read_command(keys),
        Cmd::get(keys.global("seq")),
        Cmd::hget(keys.global("meta"), "shards"),
    ]
}

fn handshake_facts(logged_in: &LoggedInStream) -> HandshakeFacts {
    HandshakeFacts {
        is_store_missing: logged_in.replies[STORE_PROBE].as_deref() == Ok("0"),
        info: logged_in.replies[INFO_PROBE].clone().unwrap_or_default(),
    }
}

pub(super) fn info_command(section: &str) -> Cmd {
    let mut info = redis::cmd("INFO");
    info.arg(section);
    info
}

/// The reply to INFO. `None` if the Redis user lacks permission for INFO, which running jobs
/// doesn't need.
fn permitted_info<'a>(
    reply: &'a HandshakeReply,
    label: &str,
) -> Result<Option<&'a str>, StoreError> {
    match reply {
        Ok(info) => Ok(Some(info)),
        Err(reason) if reason.starts_with("NOPERM ") => Ok(None),
        Err(reason) => Err(error_from_line(reason, label)),
    }
}

/// Checks the replies to [`probe_commands`], and that the database was selected. Stores whether the user
/// may use gates and journals.
fn check_probe_replies(
    logged_in: &LoggedInStream,
    keys: &RedisKeyNames,
    label: &str,
    mode: ServerMode,
) -> Result<(), StoreError> {
    let [info, layout, gates, journals, ..] = &*logged_in.replies else {
        return Ok(());
    };
    if let Some(info) = permitted_info(info, label)? {
        check_server(info, label, mode)?;
    }

    logged_in.check_database(label)?;
    check_layout(layout, &logged_in.replies, keys, label)?;

    let is_denied =
        |reply: &HandshakeReply| matches!(reply, Err(reason) if reason.starts_with("NOPERM "));
    keys.set_gates_permitted(!is_denied(gates));
    keys.set_journals_permitted(!is_denied(journals));
    Ok(())
}

/// Rejects data with another layout, and shards that these keys don't reach.
///
/// # Errors
/// What to do about that, or the server's error if it is not ready.
fn check_layout(
    in_meta: &HandshakeReply,
    replies: &[HandshakeReply],
    keys: &RedisKeyNames,
    label: &str,
) -> Result<(), StoreError> {
    let in_meta = stored_text(in_meta, label)?;
    let sequence = stored_text(&replies[SEQUENCE_PROBE], label)?;
    if let Some(found) = layout::other_layout(in_meta, sequence) {
        let error = layout::mismatch_error(label, found);
        if !(keys.accepts_older_layout && error.is_caused_by(StoreErrorCause::OlderFormat)) {
            return Err(error);
        }
    }

    let shard_map_version = stored_text(&replies[SHARDS_PROBE], label)?;
    if keys.shard().is_none()
        && shard_map_version
            .parse()
            .is_ok_and(|version: u64| version > 0)
    {
        return Err(StoreError::refused(format!(
            "{label} holds a namespace with shards: expected the URL of its cluster (redis+cluster://), and in a Rust program \
             `ClusterStore` instead of `RedisStore`"
        )));
    }
    Ok(())
}

/// The value that a probe has read. It is empty after a missing permission, or another program's data in our key: later
/// calls will report those.
fn stored_text<'a>(reply: &'a HandshakeReply, label: &str) -> Result<&'a str, StoreError> {
    match reply {
        Ok(text) => Ok(text),
        Err(reason) => match error_from_line(reason, label) {
            StoreError::Refused { .. } => Ok(""),
            error => Err(error),
        },
    }
}

/// Checks the server's product, version and mode in its reply to INFO.
fn check_server(info: &str, label: &str, mode: ServerMode) -> Result<(), StoreError> {
    let refused = |reason: String| Err(StoreError::refused(format!("{label} {reason}")));

    for (name, server) in INCOMPATIBLE_SERVERS {
        if let Some(version) = info_field(info, name) {
            return refused(format!(
                "is {server} {version}, which cannot run Hourhand's scripts: {SUPPORTED_SERVERS}"
            ));
        }
    }

    let version = info_field(info, "redis_version:").unwrap_or_default();
    let major = version
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok());
    if major.is_none_or(|major| major < VERSION_MIN) {
        return refused(format!("runs Redis {version:?}: {SUPPORTED_SERVERS}"));
    }

    // Valkey calls this field `server_mode`.
    match info_field(info, "redis_mode:").or_else(|| info_field(info, "server_mode:")) {
        Some("cluster") if mode == ServerMode::Standalone => {
            let scheme = if label.starts_with("rediss") { "rediss" } else { "redis" };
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

fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_of_wrong_product_version_or_mode_is_refused() {
        for (info, expected) in [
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
            let result = check_server(info, "redis://h:6379/0", ServerMode::Standalone);
            match (result, expected) {
                (Ok(()), None) => {}
                (Err(StoreError::Refused { message, .. }), Some(part)) => {
                    assert!(
                        message.starts_with("redis://h:6379/0 ") && message.contains(part),
                        "{message}"
                    );
                }
                (other, _) => panic!("{info:?}: {other:?}"),
            }
        }
    }
}
