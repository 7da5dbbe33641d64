//! Keeps apart deployments whose URLs differ only in the database number. Some services accept SELECT and ignore it, so a
//! staging runner on `/2` would take the jobs of production on `/1`.
//!
//! The first program that enqueues or sends a heartbeat stores its number in `meta`. A connection with another number then
//! tests whether both numbers lead to the same keys. If they don't, the data was moved or restored, and gets the new number.
//! Only a write can tell, because a real server may have a copy of the data under both. A test that fails changes nothing.

use std::sync::Arc;

use hourhand_store::StoreError;
use hourhand_store::checks::random_text;
use redis::Cmd;

use super::errors::refusal;
use super::login::{Answer, log_in};
use super::stream::Endpoint;
use super::traffic::Traffic;
use super::{Repeat, SharedConnection};
use crate::format::keys::Keys;
use crate::work::enqueue::ONCE_SECONDS;

/// The field of the key `meta` that holds the number.
const FIELD: &str = "database";

/// Writes the key of the test. As a script, it also works on a full server.
const WRITE: &str =
    "#!lua flags=allow-oom\nreturn redis.call('SET', KEYS[1], 'same', 'EX', ARGV[1])";

/// The command that reads the stored number.
pub(super) fn question(keys: &Keys) -> Cmd {
    redis::cmd("HGET")
        .arg(keys.global("meta"))
        .arg(FIELD)
        .clone()
}

/// Checks the reply to [`question`] against the number in the URL.
///
/// # Errors
/// [`StoreError::Refused`] if the keys belong to another number, and the server's error if it can't be tested for now.
pub(super) async fn check(
    answer: &Answer,
    server: &Endpoint,
    keys: &Keys,
    place: &str,
    opening: &Arc<Traffic>,
) -> Result<(), StoreError> {
    // Later calls report a missing permission, or foreign data.
    let Ok(stored) = answer else { return Ok(()) };
    let own = server.info.redis_settings().db();
    let stored = stored.parse::<i64>().ok();
    if stored == Some(own) {
        return Ok(());
    }
    if let Some(other) = stored {
        let key = keys.once(&random_text(20)?);
        let probe = [
            redis::cmd("EVAL")
                .arg(WRITE)
                .arg(1)
                .arg(&key)
                .arg(ONCE_SECONDS)
                .clone(),
            redis::cmd("SELECT").arg(other).clone(),
            redis::cmd("GET").arg(&key).clone(),
            question(keys),
        ];
        match &*log_in(server, place, opening, &probe).await?.answers {
            [Ok(_), Ok(_), Ok(found), _] if found == "same" => {
                return Err(StoreError::Refused(format!(
                    "{place}: this server has the same keys under every database number, and the namespace {} belongs to \
                     database {other}. For separate jobs, set another `namespace`. For the same jobs, end the URL with \
                     /{other}, or release them from that number with `redis-cli HDEL '{}' {FIELD}`",
                    keys.namespace(),
                    keys.global("meta")
                )));
            }
            [Ok(_), Ok(_), Ok(_), _] => {}
            [_, Err(reason), ..] if reason.contains("out of range") => {}
            // These errors pass, and the connection could then take the jobs of the other number.
            [Err(reason), Ok(_), _, theirs]
                if theirs == answer
                    && ["MISCONF", "NOREPLICAS"]
                        .iter()
                        .any(|code| reason.starts_with(code)) =>
            {
                return Err(refusal(reason, place));
            }
            _ => return Ok(()),
        }
    }
    *keys.database_to_store.lock() = Some(own);
    Ok(())
}

impl SharedConnection {
    /// Stores the database number, if the data lacks it, and gives the store its name: a copy knows a backup by that, also one
    /// from before the first runner. Call it after a write, so that reading commands leave no keys.
    pub(crate) async fn store_database(&self) {
        let Some(number) = self.keys.database_to_store.lock().take() else {
            return;
        };
        let mut set = redis::cmd("HSET");
        set.arg(self.keys.global("meta")).arg(FIELD).arg(number);
        // After a failure, the next connection finds the number missing again.
        self.command(&set, Repeat::Never).await.ok();
        if let Ok(name) = random_text(20) {
            let mut set = redis::cmd("HSETNX");
            self.command(
                set.arg(self.keys.global("meta")).arg("store_id").arg(name),
                Repeat::Never,
            )
            .await
            .ok();
        }
    }
}
