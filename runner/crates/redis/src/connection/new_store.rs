//! Refuses to create a store on a server that would lose its jobs.
//!
//! The first connection of a process decides, so that every command and program is covered. Later
//! connections aren't checked: a store in use goes on, even if its server was emptied.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_store::StoreError;
use redis::{Cmd, Value};

use super::OpenedConnection;
use super::errors::store_error;
use crate::format::keys::RedisKeyNames;
use crate::maintain::examine::losses;
use crate::maintain::examine::server::{RedisServerInfo, RestrictedCommandReply};

/// Shared by all connections of a store.
pub(crate) struct NewStoreGuard {
    has_passed: AtomicBool,
}

impl NewStoreGuard {
    pub(crate) fn new(is_waived: bool) -> Self {
        Self {
            has_passed: AtomicBool::new(is_waived),
        }
    }

    /// # Errors
    /// [`StoreError::Refused`] with the remedy, or the error of a connection that fails.
    pub(super) async fn check(
        &self,
        opened: &OpenedConnection,
        keys: &RedisKeyNames,
        label: &str,
    ) -> Result<(), StoreError> {
        if !self.has_passed.load(Relaxed) && opened.handshake.is_store_missing {
            let server = read_server(opened, keys, label).await?;
            if let Some(refusal) = losses::refusal(&server, label) {
                return Err(StoreError::refused(refusal));
            }
        }

        self.has_passed.store(true, Relaxed);
        Ok(())
    }
}

async fn read_server(
    opened: &OpenedConnection,
    keys: &RedisKeyNames,
    label: &str,
) -> Result<RedisServerInfo, StoreError> {
    let info = try_command(opened, &RedisServerInfo::info_command(), label).await?;
    let mut server = RedisServerInfo::from_info(info)?;
    server.is_remote = opened.traffic.is_remote();

    if losses::replays_as_default_user(&server) {
        let dry_run = RedisServerInfo::default_user_command(keys);
        server.record_default_user(&try_command(opened, &dry_run, label).await?);
    }
    Ok(server)
}

async fn try_command(
    opened: &OpenedConnection,
    cmd: &Cmd,
    label: &str,
) -> Result<RestrictedCommandReply<Value>, StoreError> {
    let result = cmd.query_async(&mut opened.connection.clone()).await;
    RestrictedCommandReply::from_result(result.map_err(|error| store_error(&error, label)))
}
