//! A connection for one small call at a time, such as the enqueue of a job. The caller itself writes the call and reads
//! the reply. On the shared connection a task does both for all callers, which suits many calls, and slows a single one.
//!
//! Nothing depends on it. It is opened in the background at the second such call. While it is in use, being opened or
//! broken, callers take the shared connection, which is also where a call goes whose reply was lost here.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redis::{Cmd, ConnectionInfo, RedisResult, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{REPEAT_WITHIN, Repeat, SharedConnection, Target, call};
use crate::clock::{Monotonic, monotonic};
use crate::queue::StoreError;
use crate::queue::checks::random_text;
use crate::queue::redis::connect::dial_lone;
use crate::queue::redis::scripts::Script;
use crate::queue::redis::stream::Stream;

/// Room for the reply to an enqueue of one job, in bytes.
const REPLY: usize = 512;
/// After a failure it is opened again after so long.
const OPEN_AGAIN: Duration = Duration::from_secs(30);

/// See the module.
#[derive(Default)]
pub(super) struct Lone(Mutex<Line>);

#[derive(Default)]
enum Line {
    #[default]
    Unused,
    /// There was one call, which took the shared connection.
    UsedOnce,
    /// Opened beside the shared connection with this number. It ends with that one.
    Free(Free, u64),
    /// In use, being opened, or broken, since then. A call that is dropped leaves it so: the next one would get its
    /// reply.
    Away(Monotonic),
}

/// An open connection.
struct Free {
    stream: Box<dyn Stream>,
    /// Names the key in which the store keeps the answer to its last call for a repeat. No other connection has this name.
    name: String,
}

/// A call of a script that keeps its answer for a repeat.
#[derive(Clone, Copy)]
pub(in crate::queue::redis) struct OnceCall<'a> {
    pub(in crate::queue::redis) script: &'a Script,
    pub(in crate::queue::redis) keys: &'a [&'a str],
    /// The place among them that is left for the key of the answer.
    pub(in crate::queue::redis) once_at: usize,
    pub(in crate::queue::redis) args: &'a [&'a [u8]],
}

impl OnceCall<'_> {
    pub(in crate::queue::redis) fn keys_with<'a>(&'a self, once: &'a str) -> Vec<&'a str> {
        let mut keys = self.keys.to_vec();
        keys[self.once_at] = once;
        keys
    }
}

/// What became of a call.
#[derive(Debug, PartialEq)]
pub(super) enum Asked {
    /// It was not sent.
    Unsent,
    /// It was sent, and its reply is lost.
    Lost,
    /// The server's reply, which may be an error.
    Answered(RedisResult<Value>),
}

impl Lone {
    /// Sends a call that must be answered `within` this time. It is made with the name of the connection. `beside` is the
    /// number of the shared connection.
    pub(super) async fn ask<F: Future<Output = Option<Box<dyn Stream>>> + Send + 'static>(
        self: &Arc<Self>,
        call: impl FnOnce(&str) -> Cmd,
        beside: u64,
        within: Duration,
        open: impl FnOnce() -> F,
    ) -> Asked {
        let Some(mut free) = self.take(beside, open) else { return Asked::Unsent };
        let cmd = call(&free.name);
        match timeout(within, exchange(&mut free.stream, &cmd)).await {
            Ok(Ok(reply)) => {
                *self.0.lock() = Line::Free(free, beside);
                Asked::Answered(reply.extract_error())
            }
            _ => Asked::Lost,
        }
    }

    fn take<F: Future<Output = Option<Box<dyn Stream>>> + Send + 'static>(
        self: &Arc<Self>,
        beside: u64,
        open: impl FnOnce() -> F,
    ) -> Option<Free> {
        let now = monotonic();
        let mut line = self.0.lock();
        match std::mem::replace(&mut *line, Line::Away(now)) {
            Line::Free(free, number) if number == beside => return Some(free),
            Line::Unused => *line = Line::UsedOnce,
            Line::Away(since) if now.saturating_duration_since(since) < OPEN_AGAIN => {
                *line = Line::Away(since)
            }
            Line::UsedOnce | Line::Free(..) | Line::Away(_) => {
                let (lone, opening) = (Arc::clone(self), open());
                tokio::spawn(async move {
                    if let (Some(stream), Ok(name)) = (opening.await, random_text(20)) {
                        *lone.0.lock() = Line::Free(Free { stream, name }, beside);
                    }
                });
            }
        }
        None
    }
}

impl SharedConnection {
    /// Runs a script in a small call that may be repeated, and writes nothing if it returns an error. It takes the lone
    /// connection if that is free. What that does not answer, the shared one does.
    ///
    /// The script keeps its answer for a repeat in the key `once`. Calls on the lone connection share one such key,
    /// because a key for each call costs the server memory, and later the time to delete it. After a lost reply, `once`
    /// is that key: the lost call may still arrive, and must find the answer of any later script for the same jobs.
    pub(in crate::queue::redis) async fn small_script(
        &self,
        small: OnceCall<'_>,
        once: &mut String,
    ) -> Result<Value, StoreError> {
        let OnceCall { script, args, .. } = small;
        let Target::One(server) = &self.target else {
            return self.script(script, &small.keys_with(once), args, Repeat::Once).await;
        };
        let (number, ..) = self.connection(self.deadline()).await?;
        let mut lone_once = String::new();
        let cmd = |name: &str| {
            lone_once = self.keys.once(name);
            call("EVALSHA", &script.sha, &small.keys_with(&lone_once), args)
        };
        let began = monotonic();
        // The shared connection has the other half of the time.
        match self.lone.ask(cmd, number, self.call_timeout / 2, || self.opening_lone(server)).await {
            Asked::Answered(Ok(value)) => Ok(value),
            Asked::Answered(Err(_)) | Asked::Unsent => {
                self.script(script, &small.keys_with(once), args, Repeat::Once).await
            }
            Asked::Lost => {
                // It led to the same server, so the shared one may be dead too, and this call is repeated only once.
                self.forget(number).await;
                if monotonic().saturating_duration_since(began) >= REPEAT_WITHIN {
                    return Err(self.no_answer());
                }
                *once = lone_once;
                let deadline = self.deadline();
                self.run(script, &small.keys_with(once), args, Repeat::Never, deadline, true)
                    .await
                    .map(|sent| sent.value)
            }
        }
    }

    /// Opens the lone connection, unless that takes too long.
    fn opening_lone(
        &self,
        server: &Arc<ConnectionInfo>,
    ) -> impl Future<Output = Option<Box<dyn Stream>>> + Send + 'static {
        let (server, place, patience) = (Arc::clone(server), self.place.clone(), self.connect_timeout);
        let keys = Arc::clone(&self.keys);
        async move {
            let traffic = Arc::default();
            let opened = timeout(patience, dial_lone(&server, &keys, &place, &traffic)).await;
            opened.ok()?.ok().map(|logged_in| logged_in.stream)
        }
    }
}

/// # Errors
/// When the connection breaks, or what comes is no reply.
async fn exchange(stream: &mut Box<dyn Stream>, cmd: &Cmd) -> RedisResult<Value> {
    stream.write_all(&cmd.get_packed_command()).await?;
    stream.flush().await?;
    let mut reply = Vec::with_capacity(REPLY);
    loop {
        if stream.read_buf(&mut reply).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match redis::parse_redis_value(&reply) {
            // The reply goes on.
            Err(error) if error.is_io_error() => {}
            whole => return whole,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    async fn answer(server: &mut DuplexStream, parts: &[&[u8]]) {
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
        let (lone, ping) = (Arc::new(Lone::default()), redis::cmd("PING"));
        let none = || async { None };
        let ask = |within| lone.ask(|_| ping.clone(), 1, within, none);
        assert_eq!(ask(SOON).await, Asked::Unsent, "the first call takes the shared connection");
        let open = || async { Some(Box::new(ours) as Box<dyn Stream>) };
        assert_eq!(
            lone.ask(|_| ping.clone(), 1, SOON, open).await,
            Asked::Unsent,
            "and so does the second, while it is opened"
        );
        while !matches!(*lone.0.lock(), Line::Free(..)) {
            tokio::task::yield_now().await;
        }

        let whole: [&[u8]; 3] = [b"*2\r\n$1\r\n", b"a\r\n$1\r", b"\nb\r\n"];
        let (reply, ()) = tokio::join!(ask(SOON), answer(&mut server, &whole));
        let ab = ["a", "b"].map(|text| Value::BulkString(text.into()));
        assert_eq!(reply, Asked::Answered(Ok(Value::Array(ab.to_vec()))));

        let error = async {
            assert_eq!(ask(SOON).await, Asked::Unsent, "it is in use");
            answer(&mut server, &[b"-NOSCRIPT no\r\n"]).await;
        };
        let (reply, ()) = tokio::join!(ask(SOON), error);
        let Asked::Answered(Err(error)) = reply else { panic!("{reply:?}") };
        assert_eq!(error.code(), Some("NOSCRIPT"));

        let (reply, ()) = tokio::join!(ask(SOON), answer(&mut server, &[b"+PONG\r\n"]));
        let pong = Value::SimpleString("PONG".to_owned());
        assert_eq!(reply, Asked::Answered(Ok(pong)), "an error does not end it");

        assert_eq!(ask(Duration::from_millis(1)).await, Asked::Lost, "nothing answers");
        assert_eq!(ask(SOON).await, Asked::Unsent, "it is not used again");
        assert_eq!(server.read(&mut [0; 14]).await.ok(), Some(14));
        assert_eq!(server.read(&mut [0; 14]).await.ok(), Some(0));
    }
}
