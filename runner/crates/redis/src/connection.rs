//! The shared connection to Redis.
//!
//! It is opened at its first use, and again after a failure. Every call has a deadline, which is
//! extended while data is being transferred (`traffic`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use redis::RedisError;
use redis::aio::MultiplexedConnection;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::connection::connect::dial;
use crate::connection::errors::store_error;
use crate::connection::primary::Finder;
use crate::connection::stream::Endpoint;
use crate::connection::traffic::{Traffic, in_time};
use crate::format::keys::Keys;

pub(crate) mod address;
mod calls;
pub(crate) mod cluster_address;
pub(crate) mod connect;
mod database;
pub(crate) mod errors;
mod foreign_data;
pub(crate) mod login;
mod lone;
pub(crate) mod no_connection;
pub(crate) mod primary;
pub(crate) mod replicas;
pub(crate) mod sentinel_address;
pub(crate) mod slot;
pub(crate) mod stream;
pub(crate) mod traffic;
pub(crate) mod url;

pub(super) use calls::{KEYS_MAX, NO_ARGUMENTS, Repeat};
use lone::Lone;
pub(super) use lone::OnceCall;

/// How to reach the server.
#[derive(Clone)]
pub(super) enum Target {
    /// At a fixed address.
    One(Arc<Endpoint>),
    /// At the primary's address, which is looked up from sentinels or cluster nodes.
    Found(Arc<Finder>),
}

/// A new connection.
pub(super) struct Opened {
    pub(super) connection: MultiplexedConnection,
    pub(super) traffic: Arc<Traffic>,
    /// For more connections to the same server.
    pub(super) address: Arc<Endpoint>,
    /// The primary's host and port, if a sentinel or a cluster node reported them.
    pub(super) server: Option<String>,
}

/// A handle to the shared connection, for one call.
pub(super) struct ConnectionHandle {
    /// Counts up with each reconnect. See [`SharedConnection::forget`].
    number: u64,
    connection: MultiplexedConnection,
    traffic: Arc<Traffic>,
}

/// One connection, shared by all callers.
pub(super) struct SharedConnection {
    target: Target,
    /// The URL without user and password, for messages.
    label: String,
    keys: Arc<Keys>,
    call_timeout: Duration,
    connect_timeout: Duration,
    live: Arc<Mutex<Live>>,
    /// A second connection, for one small call at a time.
    lone: Arc<Lone>,
    /// Notifies watchers of each reconnect, with the new connection's number.
    renewals: watch::Sender<u64>,
    /// The other connection's number at the last call of [`Self::follow`].
    followed: AtomicU64,
    /// Connections up to this number may be dead: a caller gave up waiting on one.
    doubted: AtomicU64,
    /// The traffic of the newest connection, or of the one that is being opened.
    newest: parking_lot::Mutex<Arc<Traffic>>,
    /// Whether this connection logs a change of the primary. Only one of a store's connections
    /// does.
    logs_failovers: bool,
}

/// The live connection and its number. A caller that saw an old one fail must not drop a newer one.
#[derive(Default)]
struct Live {
    number: u64,
    connection: Option<(MultiplexedConnection, Arc<Traffic>)>,
    /// The primary's address from the last lookup.
    server: Option<String>,
    /// When the primary was last looked up.
    asked: Option<Monotonic>,
}

/// While there are calls, a sentinel is asked for the primary this often. After a failover, the old
/// primary accepts writes for some seconds more, and loses them when it becomes a replica.
const ASK_EVERY: Duration = Duration::from_secs(1);

impl SharedConnection {
    /// Does not connect. `label` is the URL without user and password, for messages.
    pub(super) fn new(
        target: Target,
        label: String,
        keys: Arc<Keys>,
        call_timeout: Duration,
        connect_timeout: Duration,
        logs_failovers: bool,
    ) -> Self {
        Self {
            target,
            label,
            keys,
            call_timeout,
            connect_timeout,
            live: Arc::default(),
            lone: Arc::default(),
            renewals: watch::Sender::new(0),
            followed: AtomicU64::new(0),
            doubted: AtomicU64::new(0),
            newest: parking_lot::Mutex::default(),
            logs_failovers,
        }
    }

    /// The time until which the server counts as alive, if it may take `max_silence` to reply.
    pub(super) fn alive_until(&self, max_silence: Duration) -> Monotonic {
        let newest = Arc::clone(&self.newest.lock());
        newest.alive_until(max_silence)
    }

    pub(super) fn label(&self) -> &str {
        &self.label
    }

    pub(super) fn has_sentinels(&self) -> bool {
        matches!(&self.target, Target::Found(finder) if finder.may_be_behind())
    }

    /// Changes after each reconnect. The server may be another one then, so separate connections
    /// should reconnect too.
    pub(super) fn renewals(&self) -> watch::Receiver<u64> {
        self.renewals.subscribe()
    }

    /// Drops this connection if the `other` connection to the same store has `failed`, or has
    /// reconnected since the last call. This connection is then probably dead, or leads to the
    /// wrong server. Does not wait.
    pub(super) fn follow(&self, other: &Self, failed: bool) {
        let other_number = *other.renewals.borrow();
        let has_reconnected = self.followed.swap(other_number, Relaxed) != other_number;

        if has_reconnected || failed {
            self.let_go();
        }
    }

    /// Drops the connection, so that the next call reconnects. Does nothing if its lock is held.
    pub(super) fn let_go(&self) {
        if let Ok(mut state) = self.live.try_lock() {
            state.connection = None;
        }
    }

    /// A second connection with the same settings.
    pub(super) fn beside(&self) -> Self {
        let logs_failovers = false;

        Self::new(
            self.target.clone(),
            self.label.clone(),
            Arc::clone(&self.keys),
            self.call_timeout,
            self.connect_timeout,
            logs_failovers,
        )
    }

    /// The deadline of a call that begins now.
    pub(super) fn deadline(&self) -> Monotonic {
        monotonic() + self.call_timeout
    }

    /// The address of the current server; with sentinels or a cluster, of the primary.
    pub(super) async fn server(&self) -> Result<Arc<Endpoint>, StoreError> {
        match &self.target {
            Target::One(address) => Ok(Arc::clone(address)),
            Target::Found(_) => self
                .within(self.connect_timeout, self.open())
                .await
                .map(|opened| opened.address),
        }
    }

    /// Marks a call as in flight on the connection with this number.
    pub(super) fn unanswered(&self, number: u64) -> Unanswered<'_> {
        Unanswered {
            doubted: &self.doubted,
            number,
        }
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    async fn connection(&self, deadline: Monotonic) -> Result<ConnectionHandle, StoreError> {
        // Fast path: the connection nearly always exists, and this is much cheaper than preparing
        // an attempt to connect.
        if let Ok(mut state) = self.live.try_lock()
            && let Some(usable) = self.usable(&mut state)
        {
            return Ok(usable);
        }

        let time_limit = left(deadline).min(self.connect_timeout);
        let connecting = async {
            let mut state = self.live.lock().await;
            if let Some(usable) = self.usable(&mut state) {
                return Ok(usable);
            }

            let opened = self.open().await?;
            *self.newest.lock() = Arc::clone(&opened.traffic);
            state.take(&opened, self.logs_failovers.then_some(&self.label));

            if state.number > 1 {
                self.renewals.send_replace(state.number);
            }
            Ok(ConnectionHandle {
                number: state.number,
                connection: opened.connection,
                traffic: opened.traffic,
            })
        };

        self.within(time_limit, Box::pin(connecting)).await
    }

    /// The open connection, unless it may be dead.
    fn usable(&self, state: &mut Live) -> Option<ConnectionHandle> {
        if state.number <= self.doubted.load(Relaxed) {
            return None;
        }

        let (connection, traffic) = state.connection.clone()?;
        self.look_around(state);

        Some(ConnectionHandle {
            number: state.number,
            connection,
            traffic,
        })
    }

    /// A separate connection for the caller. It does not reconnect.
    pub(super) async fn apart(&self) -> Result<MultiplexedConnection, StoreError> {
        self.within(self.connect_timeout, self.open())
            .await
            .map(|opened| opened.connection)
    }

    async fn within<T>(
        &self,
        time_limit: Duration,
        connecting: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let deadline = monotonic() + time_limit;
        let alive_until = || self.alive_until(time_limit);

        match in_time(deadline, alive_until, connecting).await {
            Some(result) => result,
            None => Err(self.no_connection(time_limit)),
        }
    }

    /// Runs a call on a separate connection, with the usual call timeout.
    pub(super) async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<T, RedisError>>,
    ) -> Result<T, StoreError> {
        match timeout(self.call_timeout, call).await {
            Ok(result) => result.map_err(|error| store_error(&error, &self.label)),
            Err(_) => Err(self.no_answer()),
        }
    }

    /// Periodically asks a sentinel whether the primary has changed, and drops the connection if
    /// so. The check runs in the background, so no call waits for it.
    fn look_around(&self, state: &mut Live) {
        let (Target::Found(finder), Some(server)) = (&self.target, &state.server) else {
            return;
        };

        let now = monotonic();
        let is_recent = |checked_at| now.duration_since(checked_at) < ASK_EVERY;
        if !finder.may_be_behind() || state.asked.is_some_and(is_recent) {
            return;
        }
        state.asked = Some(now);

        let number = state.number;
        let server = server.clone();
        let finder = Arc::clone(finder);
        let state = Arc::clone(&self.live);
        tokio::spawn(async move {
            if finder.name_another_than(&server).await {
                state.lock().await.forget(number);
            }
        });
    }

    /// Boxed, which keeps the futures of all calls small, and quick to compile.
    fn open(&self) -> BoxFuture<'_, Result<Opened, StoreError>> {
        Box::pin(async move {
            let connect_traffic = Arc::<Traffic>::default();
            *self.newest.lock() = Arc::clone(&connect_traffic);

            match &self.target {
                Target::One(address) => {
                    let (connection, traffic) =
                        dial(address, &self.keys, &self.label, &connect_traffic).await?;
                    Ok(Opened {
                        connection,
                        traffic,
                        address: Arc::clone(address),
                        server: None,
                    })
                }
                Target::Found(finder) => {
                    finder
                        .open(
                            &self.keys,
                            &self.label,
                            self.connect_timeout,
                            &connect_traffic,
                        )
                        .await
                }
            }
        })
    }

    /// Drops the live connection if it still has this number.
    pub(super) async fn forget(&self, number: u64) {
        self.live.lock().await.forget(number);
    }

    fn no_answer(&self) -> StoreError {
        StoreError::Unreachable(format!(
            "no answer from {} within {} s: the server or the network may be overloaded",
            self.label,
            self.call_timeout.as_secs_f32()
        ))
    }

    /// The error for a connect timeout. Nothing was sent to the store, so the call had no effect.
    fn no_connection(&self, time_limit: Duration) -> StoreError {
        let label = &self.label;
        let seconds = time_limit.as_secs_f32().ceil();
        let was_accepted = self.newest.lock().is_connected();

        let message = if !was_accepted {
            format!(
                "no connection to {label} within {seconds} s: look at host and port in the store's URL, and whether a firewall \
                 is in the way"
            )
        } else if label.starts_with("rediss") {
            // A Redis without TLS may read the TLS hello as an incomplete command, and wait for the
            // rest.
            format!(
                "{label} accepts connections, but has not answered within {seconds} s: it is overloaded, or has no TLS. If it has \
                 none, begin its URL with redis instead of rediss"
            )
        } else {
            format!(
                "{label} accepts connections, but has not answered within {seconds} s: it is overloaded, stopped, or no Redis \
                 server"
            )
        };
        StoreError::NotReady(message)
    }
}

/// A drop guard for a call in flight. It is dropped only if the caller cancels the call, after a
/// timeout of its own. The connection may then be dead, and this is the only sign of it.
pub(super) struct Unanswered<'a> {
    doubted: &'a AtomicU64,
    number: u64,
}

impl Unanswered<'_> {
    /// Disarms the guard: the call has ended, successfully or not.
    pub(super) fn over(self) {
        std::mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.doubted.fetch_max(self.number, Relaxed);
    }
}

impl Live {
    /// Stores a new connection. Logs a change of the primary if `label` is given.
    fn take(&mut self, opened: &Opened, label: Option<&String>) {
        self.number += 1;
        self.connection = Some((opened.connection.clone(), Arc::clone(&opened.traffic)));

        if let (Some(from), Some(to), Some(label)) = (&self.server, &opened.server, label)
            && from != to
        {
            tracing::info!(store = label, from, to, "the primary has changed");
        }

        self.server.clone_from(&opened.server);
        self.asked = Some(monotonic());
    }

    fn forget(&mut self, number: u64) {
        if self.number == number {
            self.connection = None;
        }
    }
}

/// The time until a deadline.
pub(super) fn left(deadline: Monotonic) -> Duration {
    deadline.saturating_duration_since(monotonic())
}
