//! Enqueues and claims that wait for replicas. After the script, WAIT on the same connection returns how many replicas
//! have its writes.
//!
//! WAIT blocks all later calls on its connection, so enqueues, of which many can wait at once, have a connection of their own.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_store::{Cause, StoreError};
use redis::{FromRedisValue, Pipeline, Value};
use tokio::time::timeout;

use super::calls::{Sent, words};
use super::errors::store_error;
use super::{OnceCall, Repeat, SharedConnection};
use crate::RedisStore;
use crate::format::scripts::Script;
use crate::shards::Guard;

/// How long replicas may take to acknowledge, in milliseconds. A healthy replica needs less.
const PATIENCE_MS: u64 = 1_000;
/// Extra time for the reply to WAIT to cross the network.
const REPLY_PATIENCE: Duration = Duration::from_millis(500);
/// The items before the jobs in the reply of lua/work/claim.lua.
const BEFORE_JOBS: usize = 4;

/// The number of replicas that must have an enqueue, and the connection.
pub(crate) struct Replicas {
    wanted: u32,
    connection: SharedConnection,
}

impl Replicas {
    /// `None` if enqueues wait for no replicas.
    pub(crate) fn new(wanted: u32, connection: &SharedConnection) -> Option<Self> {
        (wanted > 0).then(|| Self {
            wanted,
            connection: connection.beside(),
        })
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
        self.run_and_wait(
            OnceCall {
                keys: &keys,
                args: &args,
                ..call
            },
            once,
            is_small,
        )
        .await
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
            return self
                .connection
                .script(script, &call.keys_with(once), args, Repeat::Once)
                .await;
        };
        let deadline = replicas.connection.deadline();
        let sent = replicas
            .connection
            .run(
                script,
                words(&call.keys_with(once)),
                &words(args),
                Repeat::Once,
                deadline,
                false,
            )
            .await?;
        if sent.value == Value::Nil {
            // Nothing was written.
            return Ok(sent.value);
        }
        replicas.wait(&sent, once).await?;
        Ok(sent.value)
    }

    /// Runs a script that claims. If enqueues wait for replicas, its jobs start only once a replica has them. Otherwise a
    /// failover could lose a job that has written, and free its id for a repeated enqueue.
    pub(crate) async fn run_claim(
        &self,
        script: &Script,
        keys: &[String],
        args: &[String],
    ) -> Result<Value, StoreError> {
        let connection = &self.connection;
        let sent = connection
            .run(
                script,
                words(keys),
                &words(args),
                Repeat::Never,
                connection.deadline(),
                false,
            )
            .await?;
        let has_jobs = matches!(&sent.value, Value::Array(items) if items.len() > BEFORE_JOBS);
        if self.replicas.is_none() || !has_jobs || connection.works_alone(&sent).await {
            return Ok(sent.value);
        }
        // A failover promotes the replica with the most data. Waiting for more would stop all jobs while one is down.
        let why = match connection
            .after(&sent, redis::pipe().cmd("WAIT").arg(1).arg(PATIENCE_MS))
            .await
        {
            Ok(0_u32) => format!(
                "{}: look at the replicas (INFO replication)",
                connection.place()
            ),
            // The user of a runner that enqueues nothing may lack the permission, which the doctor reports.
            Err(error) if !error.is_caused_by(Cause::Permission) => error.text().to_owned(),
            _ => return Ok(sent.value),
        };
        // The runner releases the jobs, as after a lost reply.
        Err(StoreError::Unreplicated(format!(
            "with wait_replicas, jobs start only once a replica confirms them: {why}"
        )))
    }
}

impl SharedConnection {
    /// Sends commands on the connection of a script, so that they reach the same server. Only one has a reply.
    async fn after<T: FromRedisValue>(
        &self,
        sent: &Sent,
        pipe: &Pipeline,
    ) -> Result<T, StoreError> {
        let (mut connection, unanswered) = (sent.connection.clone(), self.unanswered(sent.number));
        let patience = Duration::from_millis(PATIENCE_MS) + REPLY_PATIENCE;
        let reply = match timeout(patience, pipe.query_async::<(T,)>(&mut connection)).await {
            Ok(reply) => reply.map_err(|error| store_error(&error, self.place())),
            Err(_) => Err(StoreError::Unreachable("no answer in time".to_owned())),
        };
        unanswered.over();
        if reply.as_ref().is_err_and(StoreError::is_passing) {
            self.forget(sent.number).await;
        }
        Ok(reply?.0)
    }

    /// Whether the primary has no replica, and no `min-replicas-to-write` that asks for one.
    async fn works_alone(&self, sent: &Sent) -> bool {
        let info = self
            .after::<String>(sent, redis::pipe().cmd("INFO").arg("replication"))
            .await;
        info.is_ok_and(|info| {
            !["state=online", "min_slaves_good_slaves:", "role:slave"]
                .iter()
                .any(|it| info.contains(it))
        })
    }
}

impl Replicas {
    async fn wait(&self, sent: &Sent, once: &str) -> Result<(), StoreError> {
        let (mut pipe, wanted) = (redis::pipe(), self.wanted);
        // WAIT covers only the writes of its own connection. A retried script may write nothing, because the first call
        // wrote the jobs on an earlier connection. So always write once more here: WAIT then covers the jobs too.
        pipe.cmd("EXPIRE")
            .arg(once)
            .arg(crate::work::enqueue::ONCE_SECONDS)
            .ignore();
        pipe.cmd("WAIT").arg(wanted).arg(PATIENCE_MS);
        let how = match self.connection.after::<u32>(sent, &pipe).await {
            Ok(have) if have >= wanted => return Ok(()),
            Ok(have) => format!("only {have} of {wanted} replicas have it after {PATIENCE_MS} ms"),
            Err(error @ StoreError::Refused(_)) => return Err(self.never_known(error.text())),
            Err(error) => format!(
                "whether {wanted} replicas have it is not known: {}",
                error.text()
            ),
        };
        let place = self.connection.place();
        Err(StoreError::Unreplicated(format!(
            "{place} has taken it, but {how}: a failover may lose it"
        )))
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
}
