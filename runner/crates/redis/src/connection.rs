//! The shared connection to Redis.
//!
//! It is opened at its first use, and again after a failure. Every call has a deadline, which is
//! extended while data is being transferred (`traffic`).

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use redis::RedisError;
use redis::aio::MultiplexedConnection;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::connection::connect::{HandshakeFacts, connect_checked};
use crate::connection::errors::store_error;
use crate::connection::loss_guard::JobLossGuard;
use crate::connection::primary::PrimaryFinder;
use crate::connection::replica_count::ReplicaCount;
use crate::connection::stream::ServerEndpoint;
use crate::connection::traffic::{TrafficMonitor, with_extendable_deadline};
use crate::format::keys::RedisKeyNames;

pub(crate) mod address;
mod calls;
pub(crate) mod cluster_address;
pub(crate) mod connect;
pub(crate) mod connect_error;
mod database;
pub(crate) mod errors;
mod foreign_data;
pub(crate) mod login;
pub(crate) mod loss_guard;
mod low_latency;
pub(crate) mod primary;
mod replica_count;
pub(crate) mod replicas;
pub(crate) mod sentinel_address;
pub(crate) mod slot;
pub(crate) mod stream;
pub(crate) mod traffic;
pub(crate) mod url;

pub(super) use calls::{KEYS_MAX, NO_ARGUMENTS, ResendPolicy};
pub(super) use low_latency::IdempotentScriptCall;
use low_latency::LowLatencyConnection;

/// How to reach the server.
#[derive(Clone)]
pub(super) enum ConnectionTarget {
    /// At a fixed address.
    Fixed(Arc<ServerEndpoint>),
    /// At the primary's address, which is looked up from sentinels or cluster nodes.
    Discovered(Arc<PrimaryFinder>),
}

/// A new connection.
pub(super) struct OpenedConnection {
    pub(super) connection: MultiplexedConnection,
    pub(super) traffic: Arc<TrafficMonitor>,
    pub(super) handshake: HandshakeFacts,
    /// For more connections to the same server.
    pub(super) endpoint: Arc<ServerEndpoint>,
    /// The primary's host and port, if a sentinel or a cluster node reported them.
    pub(super) primary_address: Option<String>,
}

/// A handle to the shared connection, for one call.
pub(super) struct ConnectionHandle {
    /// Counts up with each reconnect. See [`SharedConnection::disconnect_if_current`].
    number: u64,
    connection: MultiplexedConnection,
    traffic: Arc<TrafficMonitor>,
}

impl ConnectionHandle {
    /// Whether the server is on another machine.
    pub(super) fn is_remote(&self) -> bool {
        self.traffic.is_remote()
    }
}

/// One connection, shared by all callers.
pub(super) struct SharedConnection {
    target: ConnectionTarget,
    /// The URL without user and password, for messages.
    label: String,
    keys: Arc<RedisKeyNames>,
    call_timeout: Duration,
    connect_timeout: Duration,
    state: Arc<Mutex<CurrentConnection>>,
    /// A second connection, for one small call at a time.
    low_latency: Arc<LowLatencyConnection>,
    /// Notifies watchers of each reconnect, with the new connection's number.
    reconnects: watch::Sender<u64>,
    /// The other connection's number at the last call of [`Self::disconnect_along_with`].
    followed_reconnect: AtomicU64,
    /// Connections up to this number may be dead: a caller gave up waiting on one.
    suspect_up_to: AtomicU64,
    /// The traffic of the newest connection, or of the one that is being opened.
    newest_traffic: parking_lot::Mutex<Arc<TrafficMonitor>>,
    /// Whether this connection logs a change of the primary. Only one of a store's connections
    /// does.
    logs_failovers: bool,
    loss_guard: Arc<JobLossGuard>,
    replica_count: ReplicaCount,
}

/// The live connection and its number. A caller that saw an old one fail must not drop a newer one.
#[derive(Default)]
struct CurrentConnection {
    number: u64,
    connection: Option<(MultiplexedConnection, Arc<TrafficMonitor>)>,
    /// The primary's address from the last lookup.
    primary_address: Option<String>,
    /// When the primary was last looked up.
    primary_checked_at: Option<Monotonic>,
}

/// While there are calls, a sentinel is asked for the primary this often. After a failover, the old
/// primary accepts writes for some seconds more, and loses them when it becomes a replica.
const PRIMARY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl SharedConnection {
    /// Does not connect. `label` is the URL without user and password, for messages.
    pub(super) fn new(
        target: ConnectionTarget,
        label: String,
        keys: Arc<RedisKeyNames>,
        call_timeout: Duration,
        connect_timeout: Duration,
        logs_failovers: bool,
        loss_guard: Arc<JobLossGuard>,
    ) -> Self {
        Self {
            target,
            label,
            keys,
            call_timeout,
            connect_timeout,
            state: Arc::default(),
            low_latency: Arc::default(),
            reconnects: watch::Sender::new(0),
            followed_reconnect: AtomicU64::new(0),
            suspect_up_to: AtomicU64::new(0),
            newest_traffic: parking_lot::Mutex::default(),
            logs_failovers,
            loss_guard,
            replica_count: ReplicaCount::default(),
        }
    }

    /// The time until which the server counts as alive, if it may take `max_silence` to reply.
    pub(super) fn alive_until(&self, max_silence: Duration) -> Monotonic {
        let newest = Arc::clone(&self.newest_traffic.lock());
        newest.alive_until(max_silence)
    }

    pub(super) fn label(&self) -> &str {
        &self.label
    }

    pub(super) fn has_sentinels(&self) -> bool {
        matches!(&self.target, ConnectionTarget::Discovered(finder) if finder.uses_sentinels())
    }

    /// Changes after each reconnect. The server may be another one then, so separate connections
    /// should reconnect too.
    pub(super) fn watch_reconnects(&self) -> watch::Receiver<u64> {
        self.reconnects.subscribe()
    }

    /// Drops this connection if the `other` connection to the same store has `failed`, or has
    /// reconnected since the last call. This connection is then probably dead, or leads to the
    /// wrong server. Does not wait.
    pub(super) fn disconnect_along_with(&self, other: &Self, failed: bool) {
        let other_number = *other.reconnects.borrow();
        let has_reconnected = self.followed_reconnect.swap(other_number, Relaxed) != other_number;

        if has_reconnected || failed {
            self.try_disconnect();
        }
    }

    /// Drops the connection, so that the next call reconnects. Does nothing if its lock is held.
    pub(super) fn try_disconnect(&self) {
        if let Ok(mut state) = self.state.try_lock() {
            state.connection = None;
        }
    }

    /// A second connection with the same settings.
    pub(super) fn second_connection(&self) -> Self {
        let logs_failovers = false;

        Self::new(
            self.target.clone(),
            self.label.clone(),
            Arc::clone(&self.keys),
            self.call_timeout,
            self.connect_timeout,
            logs_failovers,
            Arc::clone(&self.loss_guard),
        )
    }

    /// The deadline of a call that begins now.
    pub(super) fn deadline(&self) -> Monotonic {
        monotonic() + self.call_timeout
    }

    /// The address of the current server; with sentinels or a cluster, of the primary.
    pub(super) async fn current_endpoint(&self) -> Result<Arc<ServerEndpoint>, StoreError> {
        match &self.target {
            ConnectionTarget::Fixed(endpoint) => Ok(Arc::clone(endpoint)),
            ConnectionTarget::Discovered(_) => self
                .with_connect_timeout(self.connect_timeout, self.open())
                .await
                .map(|opened| opened.endpoint),
        }
    }

    /// Marks a call as in flight on the connection with this number.
    pub(super) fn guard_call(&self, number: u64) -> CancelledCallGuard<'_> {
        CancelledCallGuard {
            suspect_up_to: &self.suspect_up_to,
            number,
        }
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    async fn get_or_connect(&self, deadline: Monotonic) -> Result<ConnectionHandle, StoreError> {
        // Fast path: the connection nearly always exists, and this is much cheaper than preparing
        // an attempt to connect.
        if let Ok(mut state) = self.state.try_lock()
            && let Some(usable) = self.usable_connection(&mut state)
        {
            return Ok(usable);
        }

        let time_limit = time_until(deadline).min(self.connect_timeout);
        let connecting = async {
            let mut state = self.state.lock().await;
            if let Some(usable) = self.usable_connection(&mut state) {
                return Ok(usable);
            }

            let opened = self.open().await?;
            *self.newest_traffic.lock() = Arc::clone(&opened.traffic);
            self.replica_count.record(&opened.handshake.info);
            state.replace_connection(&opened, self.logs_failovers.then_some(&self.label));

            if state.number > 1 {
                self.reconnects.send_replace(state.number);
            }
            Ok(ConnectionHandle {
                number: state.number,
                connection: opened.connection,
                traffic: opened.traffic,
            })
        };

        self.with_connect_timeout(time_limit, Box::pin(connecting))
            .await
    }

    /// The open connection, unless it may be dead.
    fn usable_connection(&self, state: &mut CurrentConnection) -> Option<ConnectionHandle> {
        if state.number <= self.suspect_up_to.load(Relaxed) {
            return None;
        }

        let (connection, traffic) = state.connection.clone()?;
        self.check_for_failover(state);

        Some(ConnectionHandle {
            number: state.number,
            connection,
            traffic,
        })
    }

    /// A separate connection for the caller. It does not reconnect.
    pub(super) async fn open_dedicated(&self) -> Result<MultiplexedConnection, StoreError> {
        self.with_connect_timeout(self.connect_timeout, self.open())
            .await
            .map(|opened| opened.connection)
    }

    async fn with_connect_timeout<T>(
        &self,
        time_limit: Duration,
        connecting: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let deadline = monotonic() + time_limit;
        let alive_until = || self.alive_until(time_limit);

        match with_extendable_deadline(deadline, alive_until, connecting).await {
            Some(result) => result,
            None => Err(self.connect_timeout_error(time_limit)),
        }
    }

    /// Runs a call on a separate connection, with the usual call timeout.
    pub(super) async fn with_call_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, RedisError>>,
    ) -> Result<T, StoreError> {
        match timeout(self.call_timeout, call).await {
            Ok(result) => result.map_err(|error| store_error(&error, &self.label)),
            Err(_) => Err(self.call_timeout_error()),
        }
    }

    /// Periodically asks a sentinel whether the primary has changed, and drops the connection if
    /// so. The check runs in the background, so no call waits for it.
    fn check_for_failover(&self, state: &mut CurrentConnection) {
        let (ConnectionTarget::Discovered(finder), Some(server)) =
            (&self.target, &state.primary_address)
        else {
            return;
        };

        let now = monotonic();
        let is_recent = |checked_at| now.duration_since(checked_at) < PRIMARY_CHECK_INTERVAL;
        if !finder.uses_sentinels() || state.primary_checked_at.is_some_and(is_recent) {
            return;
        }
        state.primary_checked_at = Some(now);

        let number = state.number;
        let server = server.clone();
        let finder = Arc::clone(finder);
        let state = Arc::clone(&self.state);
        tokio::spawn(async move {
            if finder.reports_other_primary(&server).await {
                state.lock().await.disconnect_if_current(number);
            }
        });
    }

    /// Boxed, which keeps the futures of all calls small, and quick to compile.
    fn open(&self) -> BoxFuture<'_, Result<OpenedConnection, StoreError>> {
        Box::pin(async move {
            let connect_traffic = Arc::<TrafficMonitor>::default();
            *self.newest_traffic.lock() = Arc::clone(&connect_traffic);

            let opened = match &self.target {
                ConnectionTarget::Fixed(endpoint) => {
                    let ((connection, traffic), handshake) =
                        connect_checked(endpoint, &self.keys, &self.label, &connect_traffic)
                            .await?;
                    OpenedConnection {
                        connection,
                        traffic,
                        handshake,
                        endpoint: Arc::clone(endpoint),
                        primary_address: None,
                    }
                }
                ConnectionTarget::Discovered(finder) => {
                    finder
                        .open(
                            &self.keys,
                            &self.label,
                            self.connect_timeout,
                            &connect_traffic,
                        )
                        .await?
                }
            };

            self.loss_guard
                .check(&opened, &self.keys, &self.label)
                .await?;
            Ok(opened)
        })
    }

    /// Drops the live connection if it still has this number.
    pub(super) async fn disconnect_if_current(&self, number: u64) {
        self.state.lock().await.disconnect_if_current(number);
    }

    fn call_timeout_error(&self) -> StoreError {
        StoreError::Unreachable(format!(
            "no answer from {} within {} s: the server or the network may be overloaded",
            self.label,
            self.call_timeout.as_secs_f32()
        ))
    }

    /// The error for a connect timeout. Nothing was sent to the store, so the call had no effect.
    fn connect_timeout_error(&self, time_limit: Duration) -> StoreError {
        let label = &self.label;
        let seconds = time_limit.as_secs_f32().ceil();
        let was_accepted = self.newest_traffic.lock().is_connected();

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
        StoreError::not_ready(message)
    }
}

/// A drop guard for a call in flight. It is dropped only if the caller cancels the call, after a
/// timeout of its own. The connection may then be dead, and this is the only sign of it.
pub(super) struct CancelledCallGuard<'a> {
    suspect_up_to: &'a AtomicU64,
    number: u64,
}

impl CancelledCallGuard<'_> {
    /// Disarms the guard: the call has ended, successfully or not.
    pub(super) fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for CancelledCallGuard<'_> {
    fn drop(&mut self) {
        self.suspect_up_to.fetch_max(self.number, Relaxed);
    }
}

impl CurrentConnection {
    /// Stores a new connection. Logs a change of the primary if `label` is given.
    fn replace_connection(&mut self, opened: &OpenedConnection, label: Option<&String>) {
        self.number += 1;
        self.connection = Some((opened.connection.clone(), Arc::clone(&opened.traffic)));

        if let (Some(from), Some(to), Some(label)) =
            (&self.primary_address, &opened.primary_address, label)
            && from != to
        {
            tracing::info!(store = label, from, to, "the primary has changed");
        }

        self.primary_address.clone_from(&opened.primary_address);
        self.primary_checked_at = Some(monotonic());
    }

    fn disconnect_if_current(&mut self, number: u64) {
        if self.number == number {
            self.connection = None;
        }
    }
}

/// The time until a deadline.
pub(super) fn time_until(deadline: Monotonic) -> Duration {
    deadline.saturating_duration_since(monotonic())
}
