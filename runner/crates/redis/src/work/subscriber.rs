//! Receives wake-up signals: a separate Pub/Sub connection that subscribes to the channel on which
//! the scripts publish.
//!
//! Signals may be lost during a reconnect, and when the receiver is too slow. [`WakeSignal::Missed`]
//! follows each time.
//!
//! A dead connection is found by the kernel's TCP keepalive, which costs the server nothing, and by
//! a PING every minute. A server that is no longer the primary may stay connected and silent
//! forever. So the subscriber also reconnects whenever the store's own connections have done so.
//!
//! If the Redis user lacks permission for the channel, a warning is logged once. The runner then
//! polls for jobs, and the subscriber keeps retrying.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::{Lane, SessionId, WakeSignal, WakeSignalSource};
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use redis::{Msg, RedisError};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{sleep, timeout};

use crate::RedisStore;
use crate::connection::connect::no_handshake_settings;
use crate::connection::login::log_in;
use crate::format::keys::parse_lane;

/// Most signals that are buffered for the receiver. After an overflow, the receiver checks all
/// lanes anyway.
const BUFFERED_SIGNALS_MAX: usize = 1_024;
/// How often a silent connection is checked with PING, and how long the answer may take.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between attempts to connect doubles from the first value up to the second.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(100);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(1);

enum SubscribeError {
    /// The Redis user lacks the permission for the channel.
    Denied(RedisError),
    /// Any other failure. The runner's own calls fail for the same reason, and report it.
    Unavailable,
}

impl From<RedisError> for SubscribeError {
    fn from(error: RedisError) -> Self {
        if error.code() == Some("NOPERM") {
            Self::Denied(error)
        } else {
            Self::Unavailable
        }
    }
}

impl WakeSignalSource for RedisStore {
    fn wakes(&self) -> mpsc::Receiver<WakeSignal> {
        let (sender, receiver) = mpsc::channel(BUFFERED_SIGNALS_MAX);
        tokio::spawn(listen(self.clone(), sender));
        receiver
    }

    fn tell_heads(&self, are_wanted: bool) {
        self.publishes_due_times.store(are_wanted, Relaxed);
    }

    fn tells_heads_of(&self, lane: &Lane) -> bool {
        self.publishes_due_times.load(Relaxed) && !self.has_keyed_lane(lane)
    }
}

/// Subscribes and passes signals on, and reconnects with backoff, until the receiver is dropped.
async fn listen(store: RedisStore, sender: mpsc::Sender<WakeSignal>) {
    let mut delay = RECONNECT_DELAY_MIN;
    let mut has_warned = false;
    let mut call_reconnects = store.connection.watch_reconnects();
    let mut heartbeat_reconnects = store.heartbeat_connection.watch_reconnects();

    loop {
        // Mark these as seen before connecting, so that no later reconnect is missed.
        call_reconnects.mark_unchanged();
        heartbeat_reconnects.mark_unchanged();
        let connected = tokio::select! {
            () = sender.closed() => return,
            connected = timeout(store.connection.connect_timeout(), subscribe(&store)) => connected,
        };

        match connected {
            Ok(Ok((sink, stream))) => {
                delay = RECONNECT_DELAY_MIN;
                has_warned = false;
                tokio::select! {
                    () = forward_signals(&store, sink, stream, &sender) => {}
                    Ok(()) = call_reconnects.changed() => {}
                    Ok(()) = heartbeat_reconnects.changed() => {}
                }
            }
            Ok(Err(SubscribeError::Denied(error))) => {
                RunnerProblemKind::StoreCalls.begin("wake-ups", &error);
                if !has_warned {
                    has_warned = true;
                    warn_of_refusal(&store, &error);
                }
            }
            Ok(Err(SubscribeError::Unavailable)) | Err(_) => {}
        }

        // Signals may be lost from now on. If the channel is full, the receiver looks at all lanes
        // anyway.
        if let Err(TrySendError::Closed(_)) = sender.try_send(WakeSignal::Missed) {
            return;
        }
        tokio::select! {
            () = sender.closed() => return,
            () = sleep(delay) => delay = (delay * 2).min(RECONNECT_DELAY_MAX),
        }
    }
}

/// Connects, and subscribes to the channel of wake-ups.
async fn subscribe(store: &RedisStore) -> Result<(PubSubSink, PubSubStream), SubscribeError> {
    let Ok(server) = store.connection.current_endpoint().await else {
        return Err(SubscribeError::Unavailable);
    };
    let Ok(logged_in) = log_in(&server, store.connection.label(), &Arc::default(), &[]).await
    else {
        return Err(SubscribeError::Unavailable);
    };

    let pubsub = PubSub::new(&no_handshake_settings(), logged_in.stream).await?;
    let (mut sink, stream) = pubsub.split();
    sink.subscribe(store.keys.wake_channel()).await?;

    RunnerProblemKind::StoreCalls.end("wake-ups");
    Ok((sink, stream))
}

fn warn_of_refusal(store: &RedisStore, error: &RedisError) {
    tracing::warn!(
        store = store.connection.label(),
        channel = store.keys.wake_channel(),
        "the Redis user may not subscribe to wake-ups, so jobs may start up to a second late ({error}): \
         grant it the channel with ACL SETUSER <user> &{}:*",
        store.keys.namespace(),
    );
}

/// Passes signals on until the connection or the receiver ends.
async fn forward_signals(
    store: &RedisStore,
    mut sink: PubSubSink,
    mut stream: PubSubStream,
    sender: &mpsc::Sender<WakeSignal>,
) {
    let mut has_missed_signals = true;
    loop {
        if has_missed_signals {
            // Wait for room in the channel: until the receiver has `Missed`, other signals don't
            // matter.
            if sender.send(WakeSignal::Missed).await.is_err() {
                return;
            }
            has_missed_signals = false;
        }

        let message = tokio::select! {
            () = sender.closed() => return,
            message = timeout(PING_INTERVAL, stream.next()) => message,
        };
        match message {
            Ok(Some(message)) => has_missed_signals = !try_forward(store, &message, sender),
            Ok(None) => return,
            Err(_) => match timeout(PING_TIMEOUT, sink.ping::<redis::Value>()).await {
                Ok(Ok(_)) => {}
                _ => return,
            },
        }
    }
}

/// Parses a message and passes its signal to the receiver. Returns false if the channel was full.
fn try_forward(store: &RedisStore, message: &Msg, sender: &mpsc::Sender<WakeSignal>) -> bool {
    let signal = match parse_signal(message.get_payload_bytes()) {
        None => return true,
        Some(WakeSignal::Due { lane, due_ms }) => {
            store.remember_keyed_lanes([&lane]);
            WakeSignal::Due {
                lane: lane.served(),
                due_ms,
            }
        }
        Some(WakeSignal::Heads(mut due_times)) => {
            // Drop the due times of lanes that also have a keyed lane, whose jobs may become due
            // earlier.
            due_times.retain(|(lane, _)| !store.has_keyed_lane(lane));
            WakeSignal::Heads(due_times)
        }
        Some(signal) => signal,
    };

    !matches!(sender.try_send(signal), Err(TrySendError::Full(_)))
}

/// Parses `due <queue>:<kind> <due_ms>`, `heads` with a lane and a due time or `-` for each,
/// `recall <session>`, or `shards <version>` of a new map. Unknown signals are skipped.
fn parse_signal(payload: &[u8]) -> Option<WakeSignal> {
    let text = std::str::from_utf8(payload).ok()?;
    let mut words = text.split(' ');

    match (words.next()?, words.next()?) {
        ("due", lane) => Some(WakeSignal::Due {
            lane: parse_lane(lane.as_bytes())?,
            due_ms: words.next()?.parse().ok()?,
        }),
        ("shards", _) => Some(WakeSignal::Missed),
        ("heads", first) => {
            let mut due_times = Vec::new();
            let mut lane = Some(first);
            while let Some(name) = lane {
                let next_ms = match words.next()? {
                    "-" => None,
                    due_ms => Some(due_ms.parse().ok()?),
                };
                due_times.push((parse_lane(name.as_bytes())?, next_ms));
                lane = words.next();
            }
            Some(WakeSignal::Heads(due_times))
        }
        ("recall", session) => Some(WakeSignal::Recall(SessionId(session.into()))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_parsed_and_malformed_ones_skipped() {
        assert!(matches!(
            parse_signal(b"due q:k 17"),
            Some(WakeSignal::Due { due_ms: 17, .. })
        ));
        assert_eq!(
            parse_signal(b"recall s1"),
            Some(WakeSignal::Recall(SessionId("s1".into())))
        );
        let lane = |queue: &str| Lane {
            queue: queue.parse().expect("a name"),
            kind: "k".parse().expect("a name"),
        };
        assert_eq!(
            parse_signal(b"heads q:k 17 r:k -"),
            Some(WakeSignal::Heads(vec![
                (lane("q"), Some(17)),
                (lane("r"), None)
            ]))
        );

        for odd in [
            &b"heads q:k"[..],
            b"heads q 17",
            b"heads q:k 17 r:k",
            b"due q 17",
            b"due q:k",
            b"due q:k x",
            b"",
            b"hello",
            b"\xff x",
        ] {
            assert_eq!(parse_signal(odd), None);
        }
    }
}
