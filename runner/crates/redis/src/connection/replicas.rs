//! Enqueues that wait for replicas. After the script, WAIT on the same connection returns how many replicas have its
//! writes.
//!
//! WAIT blocks all later calls on its connection, so these enqueues have a connection of their own.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_store::{Cause, StoreError};
use redis::Value;
use tokio::time::timeout;

use super::calls::{Sent, words};
use super::errors::store_error;
use super::{OnceCall, Repeat, SharedConnection, left};
use crate::RedisStore;
use crate::shards::Guard;

/// How long replicas may take to acknowledge, in milliseconds. A healthy replica needs less.
const PATIENCE_MS: u64 = 1_000;
/// Extra time for the reply to WAIT to cross the network.
const REPLY_PATIENCE: Duration = Duration::from_millis(500);

/// The number of replicas that must have an enqueue, and the connection.
pub(crate) struct Replicas {
    wanted: u32,
    connection: SharedConnection,
}

impl Replicas {
    /// `None` if enqueues wait for no replicas.
    pub(crate) fn new(wanted: u32, connection: &SharedConnection) -> Option<Self> {
        (wanted > 0).then(|| Self { wanted, connection: connection.beside() })
    }

    /// As [`SharedConnection::alive_until`].
    pub(crate) fn alive_until(&self, silence: Duration) -> Monotonic {
        self.connection.alive_until(silence)
    }

    /// The number of replicas.
    pub(crate) fn wanted(&self) -> u32 {
        self.wanted
    }
}

impl RedisStore {
    /// Runs a script that enqueues, and waits for replicas if that is configured. `once` is the key that stores the reply
    /// for a retry. A small call (one job) may use the lone connection, which may change `once`.
    pub(crate) async fn run_enqueue(
        &self,
        call: OnceCall<'_>,
        once: &mut String,
        is_small: bool,
    ) -> Result<Value, StoreError> {
        let Some(guard) = &self.guard else {
            let reply = self.run_and_wait(call, once, is_small).await?;
            // Nil means that nothing was written.
            if reply != Value::Nil {
                self.connection.store_database().await;
            }
            return Ok(reply);
        };
        let [meta, reserved] = Guard::keys(&self.keys);
        let keys = [call.keys, &[&meta, &reserved]].concat();
        let args = [call.args, &[guard.argument()]].concat();
        self.run_and_wait(OnceCall { keys: &keys, args: &args, ..call }, once, is_small).await
    }

    async fn run_and_wait(
        &self,
        call: OnceCall<'_>,
        once: &mut String,
        is_small: bool,
    ) -> Result<Value, StoreError> {
        let OnceCall { script, args, .. } = call;
        let Some(replicas) = self.replicas.as_deref() else {
            if is_small {
                return self.connection.small_script(call, once).await;
            }
            return self.connection.script(script, &call.keys_with(once), args, Repeat::Once).await;
        };
        let deadline = replicas.connection.deadline();
        let sent = replicas
            .connection
            .run(script, words(&call.keys_with(once)), &words(args), Repeat::Once, deadline, false)
            .await?;
        if sent.value == Value::Nil {
            // Nothing was written.
            return Ok(sent.value);
        }
        // On a slow network the script may have used all of the time.
        let left = left(deadline).max(Duration::from_millis(PATIENCE_MS) + REPLY_PATIENCE);
        replicas.wait(&sent, once, left).await?;
        Ok(sent.value)
    }
}

impl Replicas {
    async fn wait(&self, sent: &Sent, once: &str, left: Duration) -> Result<(), StoreError> {
        let patience_ms = PATIENCE_MS.min(left.saturating_sub(REPLY_PATIENCE).as_millis() as u64).max(1);
        let mut pipe = redis::pipe();
        // WAIT covers only the writes of its own connection. A retried script may write nothing, because the first call
        // wrote the jobs on an earlier connection. So always write once more here: WAIT then covers the jobs too.
        pipe.cmd("EXPIRE").arg(once).arg(crate::work::enqueue::ONCE_SECONDS).ignore();
        pipe.cmd("WAIT").arg(self.wanted).arg(patience_ms);
        let mut connection = sent.connection.clone();
        let call = pipe.query_async::<(u32,)>(&mut connection);
        let unanswered = self.connection.unanswered(sent.number);
        let waited = timeout(Duration::from_millis(patience_ms) + REPLY_PATIENCE, call).await;
        unanswered.over();
        let why = match waited {
            Ok(Ok((have,))) if have >= self.wanted => return Ok(()),
            Ok(Ok((have,))) => {
                return Err(self.too_few(&format!(
                    "only {have} of {} replicas have it after {patience_ms} ms",
                    self.wanted
                )));
            }
            Ok(Err(error)) => {
                let error = store_error(&error, self.connection.place());
                if matches!(error, StoreError::Refused(_)) {
                    self.connection.forget(sent.number).await;
                    return Err(self.never_known(error.text()));
                }
                error.text().to_owned()
            }
            Err(_) => "no answer in time".to_owned(),
        };
        self.connection.forget(sent.number).await;
        Err(self.too_few(&format!("whether {} replicas have it is not known: {why}", self.wanted)))
    }

    /// The error for a rejected WAIT. A retry does not help: an operator must grant the permission, or turn off waiting for
    /// replicas.
    fn never_known(&self, why: &str) -> StoreError {
        let message = format!(
            "{} has taken it, but cannot be asked whether {} replicas have it: {why}; waiting for replicas needs \
             the commands EXPIRE and WAIT: set wait_replicas to 0 if the server withholds them",
            self.connection.place(),
            self.wanted
        );
        StoreError::caused_by(Cause::AfterWrite, StoreError::Refused, &message)
    }

    fn too_few(&self, how: &str) -> StoreError {
        StoreError::Unreplicated(format!(
            "{} has taken it, but {how}: a failover may lose it",
            self.connection.place()
        ))
    }
}
