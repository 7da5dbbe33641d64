//! Keeps apart deployments whose URLs differ only in the database number. Some services accept
//! SELECT and ignore it, so a staging runner on `/2` would take the jobs of production on `/1`.
//!
//! The first program that enqueues or sends a heartbeat stores its number in `meta`. A connection
//! with another number then tests whether both numbers lead to the same keys. If they don't, the
//! data was moved or restored, and gets the new number. Only a write can tell, because a real
//! server may have a copy of the data under both. A test that fails changes nothing.

use std::sync::Arc;

use hourhand_store::StoreError;
use hourhand_store::checks::random_text;
use redis::Cmd;

use super::errors::error_from_line;
use super::login::{HandshakeReply, log_in};
use super::stream::ServerEndpoint;
use super::traffic::TrafficMonitor;
use super::{ResendPolicy, SharedConnection};
use crate::format::keys::{RANDOM_TOKEN_LEN, RedisKeyNames};
use crate::work::enqueue::REPLY_TTL_SECONDS;

/// The field of the key `meta` that holds the number.
const DATABASE_FIELD: &str = "database";

/// Writes the key of the test. As a script, it also works on a full server.
const WRITE_PROBE_KEY: &str =
    "#!lua flags=allow-oom\nreturn redis.call('SET', KEYS[1], 'same', 'EX', ARGV[1])";

/// The command that reads the stored number.
pub(super) fn read_command(keys: &RedisKeyNames) -> Cmd {
    redis::cmd("HGET")
        .arg(keys.global("meta"))
        .arg(DATABASE_FIELD)
        .clone()
}

/// Checks the reply to [`read_command`] against the number in the URL.
///
/// # Errors
/// [`StoreError::Refused`] if the keys belong to another number, and the server's error if it can't
/// be tested for now.
pub(super) async fn check(
    reply: &HandshakeReply,
    server: &ServerEndpoint,
    keys: &RedisKeyNames,
    label: &str,
    connect_traffic: &Arc<TrafficMonitor>,
) -> Result<(), StoreError> {
    // Later calls report a missing permission, or foreign data.
    let Ok(stored) = reply else { return Ok(()) };
    let own = server.info.redis_settings().db();
    let stored = stored.parse::<i64>().ok();
    if stored == Some(own) {
        return Ok(());
    }

    if let Some(other) = stored {
        let probe = shared_keys_probe(keys, other)?;

        match &*log_in(server, label, connect_traffic, &probe)
            .await?
            .replies
        {
            [Ok(_), Ok(_), Ok(value), _] if value == "same" => {
                return Err(StoreError::refused(format!(
                    "{label}: this server has the same keys under every database number, and the namespace {} belongs to \
                     database {other}. For separate jobs, set another `namespace`. For the same jobs, end the URL with \
                     /{other}, or release them from that number with `redis-cli HDEL '{}' {DATABASE_FIELD}`",
                    keys.namespace(),
                    keys.global("meta")
                )));
            }
            // The other database is separate, or doesn't exist: the data was moved or restored.
            [Ok(_), Ok(_), Ok(_), _] => {}
            [_, Err(reason), ..] if reason.contains("out of range") => {}
            [_, Err(reason), ..] if reason.contains("cluster mode") => {}
            // Once the server accepts writes again, this connection could take the jobs of the
            // other number.
            [Err(reason), Ok(_), _, other_reply]
                if other_reply == reply && is_temporary_write_error(reason) =>
            {
                return Err(error_from_line(reason, label));
            }
            _ => return Ok(()),
        }
    }

    *keys.database_to_store.lock() = Some(own);
    Ok(())
}

/// Commands that write a key, select the `other` database, and read that key and the stored number
/// there.
fn shared_keys_probe(keys: &RedisKeyNames, other: i64) -> Result<[Cmd; 4], StoreError> {
    let key = keys.random_reply_key()?;
    let mut write = redis::cmd("EVAL");
    write
        .arg(WRITE_PROBE_KEY)
        .arg(1)
        .arg(&key)
        .arg(REPLY_TTL_SECONDS);

    Ok([
        write,
        redis::cmd("SELECT").arg(other).clone(),
        redis::cmd("GET").arg(&key).clone(),
        read_command(keys),
    ])
}

fn is_temporary_write_error(reason: &str) -> bool {
    reason.starts_with("MISCONF") || reason.starts_with("NOREPLICAS")
}

impl SharedConnection {
    /// Stores the database number, if the data lacks it, and gives the store its id. A copy
    /// recognises a backup by that id, also a backup from before the first runner. Call this after
    /// a write, so that reading commands leave no keys.
    pub(crate) async fn store_database_number(&self) {
        let Some(number) = self.keys.database_to_store.lock().take() else {
            return;
        };

        let mut set = redis::cmd("HSET");
        set.arg(self.keys.global("meta"))
            .arg(DATABASE_FIELD)
            .arg(number);
        // After a failure, the next connection finds the number missing again.
        self.run_command(&set, ResendPolicy::Never).await.ok();

        if let Ok(name) = random_text(RANDOM_TOKEN_LEN) {
            let mut set = redis::cmd("HSETNX");
            set.arg(self.keys.global("meta")).arg("store_id").arg(name);
            self.run_command(&set, ResendPolicy::Never).await.ok();
        }
    }
}
