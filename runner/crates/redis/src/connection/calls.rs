//! Sends scripts and commands on the shared connection, and retries them where that is safe.
//!
//! Scripts are called by digest, and sent in full if Redis has not cached them. The caller decides whether a call may be
//! retried after a lost reply.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::{Cause, StoreError};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};
use tokio::time::sleep;

use super::errors::{Consequence, consequence, is_foreign_data, store_error};
use super::traffic::{Traffic, in_time};
use super::{SharedConnection, foreign_data, left};
use crate::format::arguments::pack;
use crate::format::scripts::Script;

/// Whether a call may be sent again after its connection was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// Retry once: a second run does no harm.
    Once,
    /// Never retry: only the caller can find out whether the call took effect.
    Never,
}

/// A reply, and the connection on which it arrived.
pub(crate) struct Sent {
    pub(crate) value: Value,
    pub(crate) connection: MultiplexedConnection,
    /// The connection's number, for [`SharedConnection::forget`].
    pub(crate) number: u64,
}

/// A call whose reply was lost is retried only within this time after it was first sent. The scripts recognise a retry for
/// a little longer (lua/enqueue.lua).
pub(super) const REPEAT_WITHIN: Duration = Duration::from_secs(15);

/// The pause before a call is sent again after a cluster node redirected it. The call's slot is migrating to another node,
/// or has just migrated.
const MOVED_PAUSE: Duration = Duration::from_millis(20);

/// Most words of one call, with the command's name: the limit of ElastiCache Serverless. A script's arguments are packed
/// into one if there are more. Its keys can't be, so callers keep to [`KEYS_MAX`].
const WORDS_MAX: usize = 3_999;
/// The words before the keys of a script: the command, the script, and the number of keys.
const BEFORE_KEYS: usize = 3;
/// Most keys of one script. It also needs at least one, by which a service routes it.
pub(crate) const KEYS_MAX: usize = WORDS_MAX - BEFORE_KEYS - 1;

/// Keys or arguments of a script, as bytes.
pub(super) fn words(items: &[impl AsRef<[u8]>]) -> Vec<&[u8]> {
    items.iter().map(AsRef::as_ref).collect()
}

impl SharedConnection {
    /// Runs a script.
    ///
    /// The future is boxed and not generic. Otherwise the compiler checks and builds all of it again for each caller.
    pub(crate) fn script<'a>(
        &'a self,
        script: &'a Script,
        keys: &'a [impl AsRef<[u8]>],
        args: &'a [impl AsRef<[u8]>],
        repeat: Repeat,
    ) -> BoxFuture<'a, Result<Value, StoreError>> {
        self.script_of_words(script, words(keys), words(args), repeat)
    }

    fn script_of_words<'a>(
        &'a self,
        script: &'a Script,
        keys: Vec<&'a [u8]>,
        args: Vec<&'a [u8]>,
        repeat: Repeat,
    ) -> BoxFuture<'a, Result<Value, StoreError>> {
        Box::pin(async move {
            Ok(self
                .run(script, keys, &args, repeat, self.deadline(), false)
                .await?
                .value)
        })
    }

    /// Runs a script with a deadline. Returns the reply with its connection. `lost` is true if the call was sent before and
    /// its reply was lost.
    pub(crate) async fn run(
        &self,
        script: &Script,
        mut keys: Vec<&[u8]>,
        args: &[&[u8]],
        repeat: Repeat,
        deadline: Monotonic,
        mut lost: bool,
    ) -> Result<Sent, StoreError> {
        // Only a connection shows whether the user may use gates.
        if !self.keys.may_use_gates() {
            self.reach(deadline)
                .await
                .map_err(|error| after_loss(error, lost))?;
        }
        self.keys.withhold_gates(&mut keys);
        let keys = &keys;
        let packed = (BEFORE_KEYS + keys.len() + args.len() > WORDS_MAX)
            .then(|| (script.unpacking(), [pack(args)]));
        let script = packed.as_ref().map_or(script, |(script, _)| script);
        let call = |command, text| match &packed {
            Some((_, args)) => call(command, text, keys, args),
            None => call(command, text, keys, args),
        };
        let mut done = self
            .send(&call("EVALSHA", &script.sha), repeat, deadline, &mut lost)
            .await;
        if matches!(done, Err(Failed::NoScript)) {
            tracing::debug!(
                script = script.name,
                "the store does not know the script yet"
            );
            done = self
                .send(&call("EVAL", &script.body), repeat, deadline, &mut lost)
                .await;
        }
        match done {
            Ok(sent) => Ok(sent),
            Err(Failed::Foreign(error)) => {
                let error = self.named(keys.iter().copied(), error, deadline).await;
                Err(after_loss(error, lost))
            }
            Err(failed) => Err(failed.into_store(lost)),
        }
    }

    /// Runs a plain command.
    pub(crate) async fn command(&self, cmd: &Cmd, repeat: Repeat) -> Result<Value, StoreError> {
        let (deadline, mut lost) = (self.deadline(), false);
        match self.send(cmd, repeat, deadline, &mut lost).await {
            Ok(sent) => Ok(sent.value),
            Err(Failed::Foreign(error)) => Err(after_loss(
                self.named(foreign_data::words(cmd), error, deadline).await,
                lost,
            )),
            Err(failed) => Err(failed.into_store(lost)),
        }
    }

    /// The connection with its number. Connects if there is none, and waits while a slot moves.
    pub(crate) async fn reach(
        &self,
        deadline: Monotonic,
    ) -> Result<(u64, MultiplexedConnection, Arc<Traffic>), StoreError> {
        loop {
            match self.connection(deadline).await {
                Err(error)
                    if error.is_caused_by(Cause::SlotMoving) && left(deadline) > MOVED_PAUSE =>
                {
                    sleep(MOVED_PAUSE).await;
                }
                opened => return opened,
            }
        }
    }

    /// Sends a command. Sets `lost` if the connection broke before the reply arrived: the call may then have taken effect.
    async fn send(
        &self,
        cmd: &Cmd,
        mut repeat: Repeat,
        deadline: Monotonic,
        lost: &mut bool,
    ) -> Result<Sent, Failed> {
        let began = monotonic();
        loop {
            let (number, mut connection, traffic) =
                self.reach(deadline).await.map_err(Failed::Store)?;
            let unanswered = self.unanswered(number);
            let sent = traffic.send(size_of(cmd));
            let reply = cmd.query_async::<Value>(&mut connection);
            let reply = in_time(deadline, || traffic.alive_until(self.call_timeout), reply).await;
            unanswered.over();
            drop(sent);
            let Some(reply) = reply else {
                self.forget(number).await;
                return Err(Failed::Store(self.no_answer()));
            };
            let error = match reply {
                Ok(value) => {
                    return Ok(Sent {
                        value,
                        connection,
                        number,
                    });
                }
                Err(error) => error,
            };
            match consequence(&error) {
                Consequence::SendWhole => return Err(Failed::NoScript),
                Consequence::Keep if is_foreign_data(&error) => {
                    return Err(Failed::Foreign(store_error(&error, &self.place)));
                }
                Consequence::Keep => return Err(Failed::Store(store_error(&error, &self.place))),
                Consequence::Reconnect => {
                    self.forget(number).await;
                    return Err(Failed::Store(store_error(&error, &self.place)));
                }
                Consequence::Moved => {
                    if error.code() != Some("TRYAGAIN") {
                        self.forget(number).await;
                    }
                    // The node did not run the call, so sending it again is safe.
                    if left(deadline) <= MOVED_PAUSE {
                        return Err(Failed::Store(store_error(&error, &self.place)));
                    }
                    sleep(MOVED_PAUSE).await;
                }
                Consequence::Lost => {
                    *lost = true;
                    self.forget(number).await;
                    let is_late = monotonic().saturating_duration_since(began) >= REPEAT_WITHIN;
                    if repeat == Repeat::Never || is_late {
                        return Err(Failed::Store(store_error(&error, &self.place)));
                    }
                    repeat = Repeat::Never;
                }
            }
        }
    }
}

/// The command that runs a script.
pub(super) fn call(
    command: &str,
    script: &str,
    keys: &[impl AsRef<[u8]>],
    args: &[impl AsRef<[u8]>],
) -> Cmd {
    let words = keys
        .iter()
        .map(AsRef::as_ref)
        .chain(args.iter().map(AsRef::as_ref));
    let size = words.map(<[u8]>::len).sum::<usize>();
    let mut cmd = Cmd::with_capacity(
        keys.len() + args.len() + BEFORE_KEYS,
        size + script.len() + 16,
    );
    cmd.arg(command).arg(script).arg(keys.len());
    for key in keys {
        cmd.arg(key.as_ref());
    }
    for arg in args {
        cmd.arg(arg.as_ref());
    }
    cmd
}

/// Why a call returned no value.
enum Failed {
    NoScript,
    /// One of our keys has the wrong type (WRONGTYPE). The server's error doesn't name the key.
    Foreign(StoreError),
    Store(StoreError),
}

impl Failed {
    /// See [`after_loss`].
    fn into_store(self, lost: bool) -> StoreError {
        let error = match self {
            Self::Store(error) | Self::Foreign(error) => error,
            Self::NoScript => {
                StoreError::NotReady("the store forgets scripts as fast as it gets them".to_owned())
            }
        };
        after_loss(error, lost)
    }
}

/// If an earlier reply was `lost`, turns the retry's error into one that shows that the first call may have taken effect.
fn after_loss(error: StoreError, lost: bool) -> StoreError {
    match error {
        StoreError::NotReady(_) | StoreError::Full(_) | StoreError::Refused(_) if lost => {
            error.after_lost_reply()
        }
        _ => error,
    }
}

/// The bytes of a command's arguments.
fn size_of(cmd: &Cmd) -> usize {
    let word = |arg: redis::Arg<&[u8]>| match arg {
        redis::Arg::Simple(word) => word.len(),
        _ => 1,
    };
    cmd.args_iter().map(word).sum()
}
