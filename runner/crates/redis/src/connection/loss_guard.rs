//! Keeps a store off a server that would lose its jobs. It checks new connections, so that it covers every command and
//! program.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_store::StoreError;

use super::OpenedConnection;
use super::errors::store_error;
use crate::format::keys::RedisKeyNames;
use crate::maintain::examine::losses;
use crate::maintain::examine::server::{RedisServerInfo, RestrictedCommandReply};

/// Shared by all connections of a store.
pub(crate) struct JobLossGuard {
    accepts_loss: bool,
    /// The first connection sets this, so that a store in use goes on even if its server is emptied.
    may_be_empty: AtomicBool,
}

impl JobLossGuard {
    pub(crate) fn new(accepts_loss: bool, may_be_empty: bool) -> Self {
        Self {
            accepts_loss,
            may_be_empty: AtomicBool::new(may_be_empty),
        }
    }

    /// # Errors
    /// [`StoreError::NotReady`] while the server has dropped writes that can be recovered, [`StoreError::Refused`] for a new
    /// store on a server that would lose it, or the error of a connection that fails.
    pub(super) async fn check(
        &self,
        opened: &OpenedConnection,
        keys: &RedisKeyNames,
        label: &str,
    ) -> Result<(), StoreError> {
        if self.accepts_loss {
            return Ok(());
        }

        let mut server =
            RedisServerInfo::from_info(&opened.handshake.info, opened.traffic.is_remote());
        if let Some(reason) = losses::pending_recovery(&server, label) {
            return Err(StoreError::not_ready(reason));
        }

        if opened.handshake.is_store_missing && !self.may_be_empty.load(Relaxed) {
            if losses::replays_as_default_user(&server) {
                let dry_run = RedisServerInfo::default_user_command(keys);
                let result = dry_run.query_async(&mut opened.connection.clone()).await;
                let result = result.map_err(|error| store_error(&error, label));
                server.record_default_user(&RestrictedCommandReply::from_result(result)?);
            }
            if let Some(refusal) = losses::refusal(&server, label) {
                return Err(StoreError::refused(refusal));
            }
        }

        self.may_be_empty.store(true, Relaxed);
        Ok(())
    }
}
