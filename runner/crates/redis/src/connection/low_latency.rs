//! A low-latency connection for one small call at a time, such as the enqueue of one job. The
//! caller itself writes the call and reads the reply. On the shared connection a background task
//! does both, which suits many calls but slows a single one by about a seventh.
//!
//! This connection is only an optimisation. It is opened in the background at the second small
//! call. While it is in use, being opened or broken, callers use the shared connection. A call
//! whose reply was lost here is also retried there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use hourhand_store::checks::random_text;
use parking_lot::Mutex;
use redis::{Cmd, RedisResult, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::calls::{LostReplyStatus, RESEND_WINDOW, byte_slices, script_command};
use super::{ConnectionTarget, ResendPolicy, SharedConnection};
use crate::connection::connect::open_checked_stream;
use crate::connection::stream::{ServerEndpoint, TransportStream};
use crate::format::keys::RANDOM_TOKEN_LEN;
use crate::format::scripts::LuaScript;

/// Initial size of the reply buffer in bytes: enough for the enqueue of one job.
const REPLY_CAPACITY: usize = 512;
/// The pause before the connection is reopened after a failure.
const REOPEN_DELAY: Duration = Duration::from_secs(30);

/// Skips the multiplexer's background task, and so serves one call at a time.
#[derive(Default)]
pub(super) struct LowLatencyConnection(Mutex<LowLatencyConnectionState>);

#[derive(Default)]
enum LowLatencyConnectionState {
    #[default]
    Unused,
    /// There has been one small call, which used the shared connection.
    UsedOnce,
    /// Idle. The number is that of the shared connection when this one was opened. When that
    /// connection is replaced, so is this one.
    Idle(IdleLowLatencyConnection, u64),
    /// In use, being opened, or broken, since this time. A cancelled call leaves this state in
    /// place, because the next call would otherwise read the cancelled call's reply.
    Unavailable(Monotonic),
}

/// An open connection.
struct IdleLowLatencyConnection {
    stream: Box<dyn TransportStream>,
    /// A random name, unique to this connection. It names the Redis key that keeps the last call's
    /// reply for a retry.
    name: String,
}

/// A call of a script that stores its reply, so that a retry gets the same reply.
#[derive(Clone, Copy)]
pub(crate) struct IdempotentScriptCall<'a> {
    pub(crate) script: &'a LuaScript,
    pub(crate) keys: &'a [&'a str],
    /// The index in `keys` that is reserved for the key of the stored reply.
    pub(crate) reply_key_index: usize,
    pub(crate) args: &'a [&'a [u8]],
}

impl IdempotentScriptCall<'_> {
    pub(crate) fn keys_with_reply_key<'a>(&'a self, reply_key: &'a str) -> Vec<&'a str> {
        let mut keys = self.keys.to_vec();
        keys[self.reply_key_index] = reply_key;
        keys
    }
}

/// The result of trying a call on the low-latency connection.
#[derive(Debug, PartialEq)]
pub(super) enum LowLatencyCallResult {
    /// The call was not sent.
    Unsent,
    /// The call was sent, and its reply was lost.
    ReplyLost,
    /// The server's reply, which may be an error.
    Answered(RedisResult<Value>),
}

impl LowLatencyConnection {
    /// Sends a call if this connection is idle. `build_command` gets the connection's name.
    pub(super) async fn try_call<
        F: Future<Output = Option<Box<dyn TransportStream>>> + Send + 'static,
    >(
        self: &Arc<Self>,
        build_command: impl FnOnce(&str) -> Cmd,
        shared_number: u64,
        time_limit: Duration,
        open: impl FnOnce() -> F,
    ) -> LowLatencyCallResult {
        let Some(mut idle) = self.take_or_start_opening(shared_number, open) else {
            return LowLatencyCallResult::Unsent;
        };

        let cmd = build_command(&idle.name);
        match timeout(time_limit, round_trip(&mut idle.stream, &cmd)).await {
            Ok(Ok(reply)) => {
                *self.0.lock() = LowLatencyConnectionState::Idle(idle, shared_number);
                LowLatencyCallResult::Answered(reply.extract_error())
            }
            _ => LowLatencyCallResult::ReplyLost,
        }
    }

    /// Takes the connection if it is idle. Otherwise starts to open it, if that is due.
    fn take_or_start_opening<
        F: Future<Output = Option<Box<dyn TransportStream>>> + Send + 'static,
    >(
        self: &Arc<Self>,
        shared_number: u64,
        open: impl FnOnce() -> F,
    ) -> Option<IdleLowLatencyConnection> {
        let now = monotonic();
        let mut state = self.0.lock();

        match std::mem::replace(&mut *state, LowLatencyConnectionState::Unavailable(now)) {
            LowLatencyConnectionState::Idle(idle, number) if number == shared_number => {
                return Some(idle);
            }
            LowLatencyConnectionState::Unused => *state = LowLatencyConnectionState::UsedOnce,
            LowLatencyConnectionState::Unavailable(since)
                if now.saturating_duration_since(since) < REOPEN_DELAY =>
            {
                *state = LowLatencyConnectionState::Unavailable(since)
            }
            LowLatencyConnectionState::UsedOnce
            | LowLatencyConnectionState::Idle(..)
            | LowLatencyConnectionState::Unavailable(_) => {
                let connection = Arc::clone(self);
                let connecting = open();
                tokio::spawn(async move {
                    if let (Some(stream), Ok(name)) =
                        (connecting.await, random_text(RANDOM_TOKEN_LEN))
                    {
                        *connection.0.lock() = LowLatencyConnectionState::Idle(
                            IdleLowLatencyConnection { stream, name },
                            shared_number,
                        );
                    }
                });
            }
        }
        None
    }
}

impl SharedConnection {
    /// Runs a small script call on the low-latency connection if that is free. Otherwise, or if the
    /// call fails there, it uses the shared connection. The script must be safe to retry, and must
    /// write nothing if it returns an error.
    ///
    /// The script stores its reply for a retry in `reply_key`. Calls on the low-latency connection
    /// share one such key, because a key for each call costs the server memory, and later the time
    /// to delete it. After a lost reply, `reply_key` is set to that shared key: the lost call may
    /// still arrive, and must find the reply of any later script for the same jobs.
    pub(crate) async fn run_small_script(
        &self,
        small_call: IdempotentScriptCall<'_>,
        reply_key: &mut String,
    ) -> Result<Value, StoreError> {
        let IdempotentScriptCall { script, args, .. } = small_call;
        let ConnectionTarget::Fixed(server) = &self.target else {
            let keys = small_call.keys_with_reply_key(reply_key);
            return self
                .run_script(script, &keys, args, ResendPolicy::Once)
                .await;
        };

        let number = self.get_or_connect(self.deadline()).await?.number;
        let mut connection_reply_key = String::new();
        let build_command = |connection_name: &str| {
            connection_reply_key = self.keys.reply_key(connection_name);
            let keys = small_call.keys_with_reply_key(&connection_reply_key);
            script_command("EVALSHA", &script.sha, &keys, args)
        };
        let open = || self.open_low_latency(server);
        // Half of the timeout is left for a retry on the shared connection.
        let time_limit = self.call_timeout / 2;

        let sent_at = monotonic();
        match self
            .low_latency
            .try_call(build_command, number, time_limit, open)
            .await
        {
            LowLatencyCallResult::Answered(Ok(value)) => Ok(value),
            LowLatencyCallResult::Answered(Err(_)) | LowLatencyCallResult::Unsent => {
                let keys = small_call.keys_with_reply_key(reply_key);
                self.run_script(script, &keys, args, ResendPolicy::Once)
                    .await
            }
            LowLatencyCallResult::ReplyLost => {
                // The shared connection leads to the same server and may be dead too. Reconnect
                // first, because the call is retried only once.
                self.disconnect_if_current(number).await;
                if monotonic().saturating_duration_since(sent_at) >= RESEND_WINDOW {
                    return Err(self.call_timeout_error());
                }

                *reply_key = connection_reply_key;
                let deadline = self.deadline();
                let keys = small_call.keys_with_reply_key(reply_key);
                let args = byte_slices(args);
                let lost_reply = LostReplyStatus::ReplyLost;

                let reply = self
                    .run_script_until(
                        script,
                        byte_slices(&keys),
                        &args,
                        ResendPolicy::Never,
                        deadline,
                        lost_reply,
                    )
                    .await?;
                Ok(reply.value)
            }
        }
    }

    /// Opens the low-latency connection, unless that takes too long.
    fn open_low_latency(
        &self,
        server: &Arc<ServerEndpoint>,
    ) -> impl Future<Output = Option<Box<dyn TransportStream>>> + Send + 'static {
        let server = Arc::clone(server);
        let label = self.label.clone();
        let connect_timeout = self.connect_timeout;
        let keys = Arc::clone(&self.keys);

        async move {
            let traffic = Arc::default();
            let connecting = open_checked_stream(&server, &keys, &label, &traffic);
            let logged_in = timeout(connect_timeout, connecting).await.ok()?.ok()?;
            Some(logged_in.stream)
        }
    }
}

/// # Errors
/// When the connection breaks, or the data received is not a Redis reply.
async fn round_trip(stream: &mut Box<dyn TransportStream>, cmd: &Cmd) -> RedisResult<Value> {
    stream.write_all(&cmd.get_packed_command()).await?;
    stream.flush().await?;

    let mut reply = Vec::with_capacity(REPLY_CAPACITY);
    loop {
        if stream.read_buf(&mut reply).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match redis::parse_redis_value(&reply) {
            // The reply is incomplete: read more.
            Err(error) if error.is_io_error() => {}
            whole => return whole,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn reply_to_ping(server: &mut DuplexStream, parts: &[&[u8]]) {
        let mut call = [0; 14];
        server.read_exact(&mut call).await.expect("a call");
        assert_eq!(&call, b"*1\r\n$4\r\nPING\r\n");
        for part in parts {
            server.write_all(part).await.expect("room");
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn calls_share_a_connection_one_after_the_other() {
        let (ours, mut server) = duplex(1 << 10);
        let connection = Arc::new(LowLatencyConnection::default());
        let ping = redis::cmd("PING");
        let none = || async { None };
        let ask = |time_limit| connection.try_call(|_| ping.clone(), 1, time_limit, none);
        assert_eq!(
            ask(TIMEOUT).await,
            LowLatencyCallResult::Unsent,
            "the first call takes the shared connection"
        );
        let open = || async { Some(Box::new(ours) as Box<dyn TransportStream>) };
        assert_eq!(
            connection
                .try_call(|_| ping.clone(), 1, TIMEOUT, open)
                .await,
            LowLatencyCallResult::Unsent,
            "and so does the second, while it is opened"
        );
        while !matches!(*connection.0.lock(), LowLatencyConnectionState::Idle(..)) {
            tokio::task::yield_now().await;
        }

        let whole: [&[u8]; 3] = [b"*2\r\n$1\r\n", b"a\r\n$1\r", b"\nb\r\n"];
        let (reply, ()) = tokio::join!(ask(TIMEOUT), reply_to_ping(&mut server, &whole));
        let ab = ["a", "b"].map(|text| Value::BulkString(text.into()));
        assert_eq!(
            reply,
            LowLatencyCallResult::Answered(Ok(Value::Array(ab.to_vec())))
        );

        let error = async {
            assert_eq!(
                ask(TIMEOUT).await,
                LowLatencyCallResult::Unsent,
                "it is in use"
            );
            reply_to_ping(&mut server, &[b"-NOSCRIPT no\r\n"]).await;
        };
        let (reply, ()) = tokio::join!(ask(TIMEOUT), error);
        let LowLatencyCallResult::Answered(Err(error)) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!(error.code(), Some("NOSCRIPT"));

        let (reply, ()) = tokio::join!(ask(TIMEOUT), reply_to_ping(&mut server, &[b"+PONG\r\n"]));
        let pong = Value::SimpleString("PONG".to_owned());
        assert_eq!(
            reply,
            LowLatencyCallResult::Answered(Ok(pong)),
            "an error does not end it"
        );

        assert_eq!(
            ask(Duration::from_millis(1)).await,
            LowLatencyCallResult::ReplyLost,
            "nothing answers"
        );
        assert_eq!(
            ask(TIMEOUT).await,
            LowLatencyCallResult::Unsent,
            "it is not used again"
        );
        assert_eq!(server.read(&mut [0; 14]).await.ok(), Some(14));
        assert_eq!(server.read(&mut [0; 14]).await.ok(), Some(0));
    }
}
