//! Enqueues and claims that wait for replicas. After the script, WAIT on the same connection
//! returns how many replicas have its writes.
//!
//! WAIT blocks all later calls on its connection, so enqueues, of which many can wait at once, have
//! a connection of their own.
//!
//! Without the `wait_replicas` setting, they wait for one replica while the primary has a spare one.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_store::{StoreError, StoreErrorCause};
use redis::{FromRedisValue, Pipeline, Value};
use tokio::time::timeout;

use super::calls::{LostReplyStatus, ReplyWithConnection, byte_slices};
use super::errors::store_error;
use super::{IdempotentScriptCall, ResendPolicy, SharedConnection};
use crate::RedisStore;
use crate::format::scripts::LuaScript;
use crate::shards::ShardWritePreconditions;

/// How long replicas may take to acknowledge, in milliseconds. A healthy replica needs less.
const WAIT_TIMEOUT_MS: u64 = 1_000;
/// Extra time for the reply to WAIT to cross the network.
const WAIT_REPLY_MARGIN: Duration = Duration::from_millis(500);
/// The items before the jobs in the reply of lua/work/claim.lua.
const CLAIM_HEADER_ITEMS: usize = 4;

/// With fewer replicas, waiting by default would stop enqueues as soon as one server fails.
const REPLICAS_FOR_DEFAULT_WAIT: usize = 2;

/// The size of an enqueue, which decides its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SingleOrBulkEnqueue {
    /// May use the low-latency connection.
    OneJob,
    Bulk,
}

impl SingleOrBulkEnqueue {
    pub(crate) fn for_job_count(count: usize) -> Self {
        if count == 1 { Self::OneJob } else { Self::Bulk }
    }
}

/// The number of replicas that must have an enqueue, and the connection.
pub(crate) struct ReplicaWaiter {
    /// The `wait_replicas` setting, if it is set.
    configured: Option<u32>,
    connection: SharedConnection,
}

impl ReplicaWaiter {
    /// `None` if enqueues never wait for replicas.
    pub(crate) fn new(configured: Option<u32>, connection: &SharedConnection) -> Option<Self> {
        (configured != Some(0)).then(|| Self {
            configured,
            connection: connection.second_connection(),
        })
    }

    /// As [`SharedConnection::alive_until`].
    pub(crate) fn alive_until(&self, max_silence: Duration) -> Monotonic {
        self.connection.alive_until(max_silence)
    }

    /// The number of replicas, if the settings name one.
    pub(crate) fn configured(&self) -> Option<u32> {
        self.configured
    }

    /// Whether the error of WAIT can be ignored, because the server or the user's permissions rule
    /// out waiting, and the settings don't ask for it.
    fn excuses(&self, error: &StoreError) -> bool {
        self.configured.is_none() && matches!(error, StoreError::Refused { .. })
    }
}

impl RedisStore {
    /// The waiter, if writes must reach a replica now.
    async fn active_replica_waiter(&self) -> Result<Option<&ReplicaWaiter>, StoreError> {
        let Some(waiter) = self.replicas.as_deref() else {
            return Ok(None);
        };

        let is_active = waiter.configured.is_some()
            || self.connection.online_replicas().await? >= REPLICAS_FOR_DEFAULT_WAIT;
        Ok(is_active.then_some(waiter))
    }

    /// Runs a script that enqueues, and waits for replicas if that is configured. `reply_key`
    /// stores the reply for a retry. The low-latency connection may change that key.
    pub(crate) async fn run_enqueue(
        &self,
        call: IdempotentScriptCall<'_>,
        reply_key: &mut String,
        size: SingleOrBulkEnqueue,
    ) -> Result<Value, StoreError> {
        let reply = self.run_guarded(call, reply_key, size).await?;
        // Nil means that nothing was written.
        if reply != Value::Nil {
            self.connection.store_database_number().await;
        }
        Ok(reply)
    }

    async fn run_guarded(
        &self,
        call: IdempotentScriptCall<'_>,
        reply_key: &mut String,
        size: SingleOrBulkEnqueue,
    ) -> Result<Value, StoreError> {
        let Some(guard) = &self.guard else {
            return self.run_and_wait(call, reply_key, size).await;
        };

        let [meta, reserved] = ShardWritePreconditions::keys(&self.keys);
        let keys = [call.keys, &[&meta, &reserved]].concat();
        let args = [call.args, &[guard.argument()]].concat();
        let guarded_call = IdempotentScriptCall {
            keys: &keys,
            args: &args,
            ..call
        };

        self.run_and_wait(guarded_call, reply_key, size).await
    }

    async fn run_and_wait(
        &self,
        call: IdempotentScriptCall<'_>,
        reply_key: &mut String,
        size: SingleOrBulkEnqueue,
    ) -> Result<Value, StoreError> {
        let IdempotentScriptCall { script, args, .. } = call;
        let Some(replicas) = self.active_replica_waiter().await? else {
            if size == SingleOrBulkEnqueue::OneJob {
                return self.connection.run_small_script(call, reply_key).await;
            }
            let keys = call.keys_with_reply_key(reply_key);
            return self
                .connection
                .run_script(script, &keys, args, ResendPolicy::Once)
                .await;
        };

        let deadline = replicas.connection.deadline();
        let keys = call.keys_with_reply_key(reply_key);
        let args = byte_slices(args);
        let lost_reply = LostReplyStatus::NoReplyLost;
        let script_reply = replicas
            .connection
            .run_script_until(
                script,
                byte_slices(&keys),
                &args,
                ResendPolicy::Once,
                deadline,
                lost_reply,
            )
            .await?;
        if script_reply.value == Value::Nil {
            // Nothing was written.
            return Ok(script_reply.value);
        }

        replicas.wait(&script_reply, reply_key).await?;
        Ok(script_reply.value)
    }

    /// Runs a script that claims. If enqueues wait for replicas, its jobs start only once a replica
    /// has them. Otherwise a failover could lose a job that has written, and free its id for a
    /// repeated enqueue.
    pub(crate) async fn run_claim(
        &self,
        script: &LuaScript,
        keys: &[&str],
        args: &[&[u8]],
    ) -> Result<Value, StoreError> {
        let waiter = self.active_replica_waiter().await?;
        let connection = &self.connection;
        let deadline = connection.deadline();
        let lost_reply = LostReplyStatus::NoReplyLost;
        let script_reply = connection
            .run_script_until(
                script,
                byte_slices(keys),
                args,
                ResendPolicy::Never,
                deadline,
                lost_reply,
            )
            .await?;

        let has_jobs =
            matches!(&script_reply.value, Value::Array(items) if items.len() > CLAIM_HEADER_ITEMS);
        let Some(waiter) = waiter.filter(|_| has_jobs) else {
            return Ok(script_reply.value);
        };
        if connection.is_unreplicated_primary(&script_reply).await {
            return Ok(script_reply.value);
        }

        // A failover promotes the replica with the most data. Waiting for more would stop all jobs
        // while one is down.
        let mut wait = redis::pipe();
        wait.cmd("WAIT").arg(1).arg(WAIT_TIMEOUT_MS);
        let reason = match connection
            .send_on_same_connection(&script_reply, &wait)
            .await
        {
            Ok(0_u32) => format!(
                "{}: look at the replicas (INFO replication)",
                connection.label()
            ),
            Err(error) if waiter.excuses(&error) => return Ok(script_reply.value),
            // The user of a runner that enqueues nothing may lack the permission, which the doctor
            // reports.
            Err(error) if !error.is_caused_by(StoreErrorCause::Permission) => {
                error.text().to_owned()
            }
            _ => return Ok(script_reply.value),
        };

        // The runner releases the jobs, as after a lost reply.
        Err(StoreError::Unreplicated(format!(
            "with wait_replicas, jobs start only once a replica confirms them: {reason}"
        )))
    }
}

impl SharedConnection {
    /// Sends commands on the connection of a script, so that they reach the same server. Only one
    /// has a reply.
    async fn send_on_same_connection<T: FromRedisValue>(
        &self,
        script_reply: &ReplyWithConnection,
        pipe: &Pipeline,
    ) -> Result<T, StoreError> {
        let mut connection = script_reply.connection.clone();
        let cancel_guard = self.guard_call(script_reply.connection_number);
        let time_limit = Duration::from_millis(WAIT_TIMEOUT_MS) + WAIT_REPLY_MARGIN;
        let reply = match timeout(time_limit, pipe.query_async::<(T,)>(&mut connection)).await {
            Ok(reply) => reply.map_err(|error| store_error(&error, self.label())),
            Err(_) => Err(StoreError::Unreachable("no answer in time".to_owned())),
        };
        cancel_guard.disarm();

        if reply.as_ref().is_err_and(StoreError::is_passing) {
            self.disconnect_if_current(script_reply.connection_number)
                .await;
        }
        let (value,) = reply?;
        Ok(value)
    }

    /// Whether the primary has no replica, and no `min-replicas-to-write` that asks for one.
    async fn is_unreplicated_primary(&self, script_reply: &ReplyWithConnection) -> bool {
        const SIGNS_OF_REPLICATION: [&str; 3] =
            ["state=online", "min_slaves_good_slaves:", "role:slave"];

        let mut pipe = redis::pipe();
        pipe.cmd("INFO").arg("replication");
        let Ok(info) = self
            .send_on_same_connection::<String>(script_reply, &pipe)
            .await
        else {
            return false;
        };

        !SIGNS_OF_REPLICATION.iter().any(|sign| info.contains(sign))
    }
}

impl ReplicaWaiter {
    /// Waits until the required number of replicas have the script's writes.
    async fn wait(
        &self,
        script_reply: &ReplyWithConnection,
        reply_key: &str,
    ) -> Result<(), StoreError> {
        let required = self.configured.unwrap_or(1);
        let mut pipe = redis::pipe();

        // WAIT covers only the writes of its own connection. A retried script may write nothing,
        // because the first call wrote the jobs on an earlier connection. So always write once more
        // here: WAIT then covers the jobs too.
        pipe.cmd("EXPIRE")
            .arg(reply_key)
            .arg(crate::work::enqueue::REPLY_TTL_SECONDS)
            .ignore();
        pipe.cmd("WAIT").arg(required).arg(WAIT_TIMEOUT_MS);

        let detail = match self
            .connection
            .send_on_same_connection::<u32>(script_reply, &pipe)
            .await
        {
            Ok(confirmed) if confirmed >= required => return Ok(()),
            Ok(confirmed) => {
                format!(
                    "only {confirmed} of {required} replicas have it after {WAIT_TIMEOUT_MS} ms"
                )
            }
            Err(error) if self.excuses(&error) => return Ok(()),
            Err(error @ StoreError::Refused { .. }) => {
                return Err(self.wait_refused_error(required, error.text()));
            }
            Err(error) => format!(
                "whether {required} replicas have it is not known: {}",
                error.text()
            ),
        };

        let label = self.connection.label();
        Err(StoreError::Unreplicated(format!(
            "{label} has taken it, but {detail}: a failover may lose it"
        )))
    }

    /// The error for a rejected WAIT. A retry does not help: an operator must grant the permission,
    /// or turn off waiting for replicas.
    fn wait_refused_error(&self, required: u32, reason: &str) -> StoreError {
        let message = format!(
            "{} has taken it, but cannot be asked whether {required} replicas have it: {reason}; waiting for replicas needs \
             the commands EXPIRE and WAIT: set wait_replicas to 0 if the server withholds them",
            self.connection.label()
        );
        StoreError::caused_by(StoreErrorCause::AfterWrite, message)
    }
}
