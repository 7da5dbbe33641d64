//! Receives wake-up signals: a separate Pub/Sub connection that subscribes to the channel on which
//! the scripts publish.
//!
//! Signals may be lost during a reconnect, and when the receiver is too slow. [`Wake::Missed`]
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
use hourhand_core::troubles::Trouble;
use hourhand_store::{Lane, SessionId, Wake, WakeSignals};
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use redis::{Msg, RedisError};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{sleep, timeout};

use crate::RedisStore;
use crate::connection::connect::nothing_more;
use crate::connection::login::log_in;
use crate::format::keys::listed_lane;

/// Most signals that are buffered for the receiver. After an overflow, the receiver checks all
/// lanes anyway.
const WAITING_MAX: usize = 1_024;
/// How often a silent connection is checked with PING, and how long the answer may take.
const PING_AFTER: Duration = Duration::from_secs(60);
const PING_PATIENCE: Duration = Duration::from_secs(5);
/// The delay between attempts to connect doubles from the first value up to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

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

impl WakeSignals for RedisStore {
    fn wakes(&self) -> mpsc::Receiver<Wake> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        tokio::spawn(listen(self.clone(), sender));
        receiver
    }

    fn tell_heads(&self, are_wanted: bool) {
        self.tells_heads.store(are_wanted, Relaxed);
    }

    fn tells_heads_of(&self, lane: &Lane) -> bool {
        self.tells_heads.load(Relaxed) && !self.has_keys_in(lane)
    }
}

/// Subscribes and passes signals on, and reconnects with backoff, until the receiver is dropped.
async fn listen(store: RedisStore, sender: mpsc::Sender<Wake>) {
    let mut delay = PAUSE_MIN;
    let mut has_warned = false;
    let mut call_reconnects = store.connection.renewals();
    let mut heartbeat_reconnects = store.heartbeats.renewals();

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
                delay = PAUSE_MIN;
                has_warned = false;
                tokio::select! {
                    () = relay(&store, sink, stream, &sender) => {}
                    Ok(()) = call_reconnects.changed() => {}
                    Ok(()) = heartbeat_reconnects.changed() => {}
                }
            }
            Ok(Err(SubscribeError::Denied(error))) => {
                Trouble::StoreCalls.begin("wake-ups", &error);
                if !has_warned {
                    has_warned = true;
                    warn_of_refusal(&store, &error);
                }
            }
            Ok(Err(SubscribeError::Unavailable)) | Err(_) => {}
        }

        // Signals may be lost from now on. If the channel is full, the receiver looks at all lanes
        // anyway.
        if let Err(TrySendError::Closed(_)) = sender.try_send(Wake::Missed) {
            return;
        }
        tokio::select! {
            () = sender.closed() => return,
            () = sleep(delay) => delay = (delay * 2).min(PAUSE_MAX),
        }
    }
}

/// Connects, and subscribes to the channel of wake-ups.
async fn subscribe(store: &RedisStore) -> Result<(PubSubSink, PubSubStream), SubscribeError> {
    let Ok(server) = store.connection.server().await else {
        return Err(SubscribeError::Unavailable);
    };
    let Ok(logged_in) = log_in(&server, store.connection.label(), &Arc::default(), &[]).await
    else {
        return Err(SubscribeError::Unavailable);
    };

    let pubsub = PubSub::new(&nothing_more(), logged_in.stream).await?;
    let (mut sink, stream) = pubsub.split();
    sink.subscribe(store.keys.wake_channel()).await?;

    Trouble::StoreCalls.end("wake-ups");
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
async fn relay(
    store: &RedisStore,
    mut sink: PubSubSink,
    mut stream: PubSubStream,
    sender: &mpsc::Sender<Wake>,
) {
    let mut has_missed_signals = true;
    loop {
        if has_missed_signals {
            // Wait for room in the channel: until the receiver has `Missed`, other signals don't
            // matter.
            if sender.send(Wake::Missed).await.is_err() {
                return;
            }
            has_missed_signals = false;
        }

        let message = tokio::select! {
            () = sender.closed() => return,
            message = timeout(PING_AFTER, stream.next()) => message,
        };
        match message {
            Ok(Some(message)) => has_missed_signals = !hand_on(store, &message, sender),
            Ok(None) => return,
            Err(_) => match timeout(PING_PATIENCE, sink.ping::<redis::Value>()).await {
                Ok(Ok(_)) => {}
                _ => return,
            },
        }
    }
}

/// Parses a message and passes its signal to the receiver. Returns false if the channel was full.
fn hand_on(store: &RedisStore, message: &Msg, sender: &mpsc::Sender<Wake>) -> bool {
    let wake = match read_wake(message.get_payload_bytes()) {
        None => return true,
        Some(Wake::Due { lane, due_ms }) => {
            store.learn_lanes([&lane]);
            Wake::Due {
                lane: lane.served(),
                due_ms,
            }
        }
        Some(Wake::Heads(mut heads)) => {
            // Drop the heads of lanes that also have a keyed lane, whose jobs may become due
            // earlier.
            heads.retain(|(lane, _)| !store.has_keys_in(lane));
            Wake::Heads(heads)
        }
        Some(wake) => wake,
    };

    !matches!(sender.try_send(wake), Err(TrySendError::Full(_)))
}

/// Parses `due <queue>:<kind> <due_ms>`, `heads` with a lane and a due time or `-` for each,
/// `recall <session>`, or `shards <version>` of a new map. Unknown signals are skipped.
fn read_wake(payload: &[u8]) -> Option<Wake> {
    let text = std::str::from_utf8(payload).ok()?;
    let mut words = text.split(' ');

    match (words.next()?, words.next()?) {
        ("due", lane) => Some(Wake::Due {
            lane: listed_lane(lane.as_bytes())?,
            due_ms: words.next()?.parse().ok()?,
        }),
        ("shards", _) => Some(Wake::Missed),
        ("heads", first) => {
            let mut heads = Vec::new();
            let mut lane = Some(first);
            while let Some(name) = lane {
                let next_ms = match words.next()? {
                    "-" => None,
                    due_ms => Some(due_ms.parse().ok()?),
                };
                heads.push((listed_lane(name.as_bytes())?, next_ms));
                lane = words.next();
            }
            Some(Wake::Heads(heads))
        }
        ("recall", session) => Some(Wake::Recall(SessionId(session.into()))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_of_others_are_left_out() {
        assert!(matches!(
            read_wake(b"due q:k 17"),
            Some(Wake::Due { due_ms: 17, .. })
        ));
        assert_eq!(
            read_wake(b"recall s1"),
            Some(Wake::Recall(SessionId("s1".into())))
        );
        let lane = |queue: &str| Lane {
            queue: queue.parse().expect("a name"),
            kind: "k".parse().expect("a name"),
        };
        assert_eq!(
            read_wake(b"heads q:k 17 r:k -"),
            Some(Wake::Heads(vec![(lane("q"), Some(17)), (lane("r"), None)]))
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
            assert_eq!(read_wake(odd), None);
        }
    }
}
