//! Sends scripts and commands on the shared connection, and retries them where that is safe.
//!
//! Scripts are called by digest, and sent in full if Redis has not cached them. The caller decides
//! whether a call may be retried after a lost reply.

use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::{StoreError, StoreErrorCause};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};
use tokio::time::sleep;

use super::errors::{ErrorRecovery, is_foreign_data, recovery_for, store_error};
use super::traffic::with_extendable_deadline;
use super::{ConnectionHandle, SharedConnection, foreign_data, time_until};
use crate::format::arguments::pack;
use crate::format::scripts::LuaScript;

/// Whether a call may be sent again after its connection was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResendPolicy {
    /// Retry once: a second run does no harm.
    Once,
    /// Never retry: only the caller can find out whether the call took effect.
    Never,
}

/// Whether a call was sent before, without a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LostReplyStatus {
    NoReplyLost,
    /// The connection broke before the reply arrived, so the call may have taken effect.
    ReplyLost,
}

impl LostReplyStatus {
    /// After a lost reply, turns the retry's error into one that shows that the first call may
    /// have taken effect.
    fn adjust_error(self, error: StoreError) -> StoreError {
        let implies_no_effect = matches!(
            error,
            StoreError::NotReady { .. } | StoreError::Full(_) | StoreError::Refused { .. }
        );

        if self == Self::ReplyLost && implies_no_effect {
            error.after_lost_reply()
        } else {
            error
        }
    }
}

/// A reply, and the connection on which it arrived.
pub(crate) struct ReplyWithConnection {
    pub(crate) value: Value,
    pub(crate) connection: MultiplexedConnection,
    /// The connection's number, for [`SharedConnection::disconnect_if_current`].
    pub(crate) connection_number: u64,
}

/// A call whose reply was lost is retried only within this time after it was first sent. The
/// scripts recognise a retry for a little longer (lua/enqueue.lua).
pub(super) const RESEND_WINDOW: Duration = Duration::from_secs(15);

/// The pause before a call is sent again after a cluster node redirected it. The call's slot is
/// migrating to another node, or has just migrated.
const REDIRECT_DELAY: Duration = Duration::from_millis(20);
/// The least time that must be left for that.
const REDIRECT_TIME_MIN: Duration = Duration::from_secs(1);

/// Most words of one call, with the command's name: the limit of ElastiCache Serverless. A script's
/// arguments are packed into one if there are more. Its keys can't be, so callers keep to
/// [`KEYS_MAX`].
const WORDS_MAX: usize = 3_999;
/// The words before the keys of a script: the command, the script, and the number of keys.
const WORDS_BEFORE_KEYS: usize = 3;
/// Most keys of one script. It also needs at least one, by which a service routes it.
pub(crate) const KEYS_MAX: usize = WORDS_MAX - WORDS_BEFORE_KEYS - 1;
/// The arguments of a script that takes only keys.
pub(crate) const NO_ARGUMENTS: &[&str] = &[];

/// Keys or arguments of a script, as bytes.
pub(super) fn byte_slices(items: &[impl AsRef<[u8]>]) -> Vec<&[u8]> {
    items.iter().map(AsRef::as_ref).collect()
}

impl SharedConnection {
    /// Runs a script.
    ///
    /// The future is boxed and not generic. Otherwise the compiler checks and builds all of it
    /// again for each caller.
    pub(crate) fn run_script<'a>(
        &'a self,
        script: &'a LuaScript,
        keys: &'a [impl AsRef<[u8]>],
        args: &'a [impl AsRef<[u8]>],
        resend: ResendPolicy,
    ) -> BoxFuture<'a, Result<Value, StoreError>> {
        self.run_script_boxed(script, byte_slices(keys), byte_slices(args), resend)
    }

    fn run_script_boxed<'a>(
        &'a self,
        script: &'a LuaScript,
        keys: Vec<&'a [u8]>,
        args: Vec<&'a [u8]>,
        resend: ResendPolicy,
    ) -> BoxFuture<'a, Result<Value, StoreError>> {
        Box::pin(async move {
            let lost_reply = LostReplyStatus::NoReplyLost;
            let reply = self
                .run_script_until(script, keys, &args, resend, self.deadline(), lost_reply)
                .await?;
            Ok(reply.value)
        })
    }

    /// Runs a script with a deadline. Returns the reply with its connection.
    pub(crate) async fn run_script_until(
        &self,
        script: &LuaScript,
        mut keys: Vec<&[u8]>,
        args: &[&[u8]],
        resend: ResendPolicy,
        deadline: Monotonic,
        mut lost_reply: LostReplyStatus,
    ) -> Result<ReplyWithConnection, StoreError> {
        // Only a connection shows whether the user may use journals.
        self.ensure_connected(deadline)
            .await
            .map_err(|error| lost_reply.adjust_error(error))?;
        self.keys.mask_forbidden_journals(&mut keys);
        let keys = &keys;

        let has_too_many_words = WORDS_BEFORE_KEYS + keys.len() + args.len() > WORDS_MAX;
        let packed = has_too_many_words.then(|| (script.with_packed_arguments(), [pack(args)]));
        let script = match &packed {
            Some((unpacking_script, _)) => unpacking_script,
            None => script,
        };
        let build_command = |command, text| match &packed {
            Some((_, packed_args)) => script_command(command, text, keys, packed_args),
            None => script_command(command, text, keys, args),
        };

        let mut result = self
            .send(
                &build_command("EVALSHA", &script.sha),
                resend,
                deadline,
                &mut lost_reply,
            )
            .await;
        if matches!(result, Err(SendCommandError::NoScript)) {
            tracing::debug!(
                script = script.name,
                "the store does not know the script yet"
            );
            let with_body = build_command("EVAL", &script.body);
            result = self
                .send(&with_body, resend, deadline, &mut lost_reply)
                .await;
        }

        let error = match result {
            Ok(reply) => return Ok(reply),
            Err(SendCommandError::WrongType(error)) => {
                self.explain_wrong_type(keys.iter().copied(), error, deadline)
                    .await
            }
            Err(error) => error.into_store_error(),
        };
        Err(lost_reply.adjust_error(error))
    }

    /// Runs a plain command.
    pub(crate) async fn run_command(
        &self,
        cmd: &Cmd,
        resend: ResendPolicy,
    ) -> Result<Value, StoreError> {
        let deadline = self.deadline();
        let mut lost_reply = LostReplyStatus::NoReplyLost;

        let error = match self.send(cmd, resend, deadline, &mut lost_reply).await {
            Ok(reply) => return Ok(reply.value),
            Err(SendCommandError::WrongType(error)) => {
                self.explain_wrong_type(foreign_data::command_words(cmd), error, deadline)
                    .await
            }
            Err(error) => error.into_store_error(),
        };
        Err(lost_reply.adjust_error(error))
    }

    /// The connection with its number. Connects if there is none, and waits while a slot moves.
    pub(crate) async fn ensure_connected(
        &self,
        deadline: Monotonic,
    ) -> Result<ConnectionHandle, StoreError> {
        loop {
            match self.get_or_connect(deadline).await {
                Err(error)
                    if error.is_caused_by(StoreErrorCause::SlotMoving)
                        && has_time_to_follow_slot(deadline) =>
                {
                    sleep(REDIRECT_DELAY).await;
                }
                opened => return opened,
            }
        }
    }

    /// Sends a command, again after a redirect, and after a lost reply if `resend` allows that.
    /// Records a lost reply in `lost_reply`.
    async fn send(
        &self,
        cmd: &Cmd,
        mut resend: ResendPolicy,
        deadline: Monotonic,
        lost_reply: &mut LostReplyStatus,
    ) -> Result<ReplyWithConnection, SendCommandError> {
        let first_sent_at = monotonic();

        loop {
            let ConnectionHandle {
                number,
                mut connection,
                traffic,
            } = self
                .ensure_connected(deadline)
                .await
                .map_err(SendCommandError::Store)?;

            let cancel_guard = self.guard_call(number);
            let bytes_in_flight = traffic.record_send(argument_bytes(cmd));
            let reply = cmd.query_async::<Value>(&mut connection);
            let reply = with_extendable_deadline(
                deadline,
                || traffic.alive_until(self.call_timeout),
                reply,
            )
            .await;
            cancel_guard.disarm();
            drop(bytes_in_flight);

            let Some(reply) = reply else {
                self.disconnect_if_current(number).await;
                return Err(SendCommandError::Store(self.call_timeout_error()));
            };
            let error = match reply {
                Ok(value) => {
                    return Ok(ReplyWithConnection {
                        value,
                        connection,
                        connection_number: number,
                    });
                }
                Err(error) => error,
            };

            match recovery_for(&error) {
                ErrorRecovery::SendScriptBody => return Err(SendCommandError::NoScript),
                ErrorRecovery::KeepConnection if is_foreign_data(&error) => {
                    return Err(SendCommandError::WrongType(store_error(
                        &error,
                        &self.label,
                    )));
                }
                ErrorRecovery::KeepConnection => {
                    return Err(SendCommandError::Store(store_error(&error, &self.label)));
                }
                ErrorRecovery::Reconnect => {
                    self.disconnect_if_current(number).await;
                    return Err(SendCommandError::Store(store_error(&error, &self.label)));
                }
                ErrorRecovery::Redirected => {
                    if error.code() != Some("TRYAGAIN") {
                        self.disconnect_if_current(number).await;
                    }

                    // The node did not run the call, so sending it again is safe.
                    if !has_time_to_follow_slot(deadline) {
                        return Err(SendCommandError::Store(store_error(&error, &self.label)));
                    }
                    sleep(REDIRECT_DELAY).await;
                }
                ErrorRecovery::ConnectionLost => {
                    *lost_reply = LostReplyStatus::ReplyLost;
                    self.disconnect_if_current(number).await;

                    let is_late =
                        monotonic().saturating_duration_since(first_sent_at) >= RESEND_WINDOW;
                    if resend == ResendPolicy::Never || is_late {
                        return Err(SendCommandError::Store(store_error(&error, &self.label)));
                    }
                    resend = ResendPolicy::Never;
                }
            }
        }
    }
}

/// A try with less time could end in a timeout, which would hide that the slot is moving.
fn has_time_to_follow_slot(deadline: Monotonic) -> bool {
    time_until(deadline) > REDIRECT_TIME_MIN
}

/// The command that runs a script.
pub(super) fn script_command(
    command: &str,
    script: &str,
    keys: &[impl AsRef<[u8]>],
    args: &[impl AsRef<[u8]>],
) -> Cmd {
    /// Enough for the command's name and the number of keys.
    const SPARE_BYTES: usize = 16;

    let key_bytes: usize = keys.iter().map(|key| key.as_ref().len()).sum();
    let arg_bytes: usize = args.iter().map(|arg| arg.as_ref().len()).sum();
    let word_count = keys.len() + args.len() + WORDS_BEFORE_KEYS;
    let mut cmd = Cmd::with_capacity(
        word_count,
        key_bytes + arg_bytes + script.len() + SPARE_BYTES,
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
enum SendCommandError {
    NoScript,
    /// One of our keys has the wrong type (WRONGTYPE). The server's error doesn't name the key.
    WrongType(StoreError),
    Store(StoreError),
}

impl SendCommandError {
    fn into_store_error(self) -> StoreError {
        match self {
            Self::Store(error) | Self::WrongType(error) => error,
            Self::NoScript => StoreError::not_ready(
                "the store forgets scripts as fast as it gets them".to_owned(),
            ),
        }
    }
}

/// The bytes of a command's arguments.
fn argument_bytes(cmd: &Cmd) -> usize {
    let word = |arg: redis::Arg<&[u8]>| match arg {
        redis::Arg::Simple(word) => word.len(),
        _ => 1,
    };
    cmd.args_iter().map(word).sum()
}
