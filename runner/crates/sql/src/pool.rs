//! The connection pool of one database. The oldest attempt gets the next free connection, so that
//! attempts with several statements finish, however many others wait.
//!
//! If several kinds share the pool, its last connection goes only to a kind that has none. So one slow kind can't block the others.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::driver::{AttemptConnectionOptions, CONNECT_TIMEOUT, DriverConnection, DriverQuery};
use crate::receipts::Receipt;
use crate::{DatabaseOutage, ResultSet, SqlDriverError};

/// How long a connection may be unused. Firewalls and load balancers drop silent ones after some minutes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the pool stays smaller after the server has refused a further connection.
const SHRUNK_FOR: Duration = Duration::from_secs(10);

/// A smaller pool reserves no connection.
const CONNECTIONS_FOR_RESERVE_MIN: usize = 8;

/// The time for which [`PoolUsage::recent_returns`] counts.
const RECENT_RETURNS_WINDOW: Duration = Duration::from_millis(20);

/// The use of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PoolUsage {
    /// Connections that exist.
    pub open: usize,
    /// Connections that are in use, or are being made.
    pub busy: usize,
    /// Attempts that wait for one.
    pub waiting: usize,
    /// The most connections at this time.
    pub max: usize,
    /// How many of those are only for kinds that have no connection.
    pub reserve: usize,
    /// How many connections were returned to the pool in the last 20 ms.
    pub recent_returns: usize,
}

pub(crate) struct ConnectionPool {
    state: Mutex<PoolState>,
}

struct PoolState {
    max: usize,
    /// A lower limit, and when it ends.
    temporary_max: Option<(usize, Monotonic)>,
    /// The first failure to connect since a connection last came back.
    connect_failure: Option<(DatabaseOutage, Monotonic)>,
    open: usize,
    /// The [`ConnectionPoolSlot`]s that exist.
    busy: usize,
    /// The kind of each of those slots that a job has.
    busy_kinds: Vec<Name>,
    is_shared: bool,
    /// Unused connections, and since when. The last one is used first, so that surplus ones grow old.
    idle: Vec<(Box<dyn DriverConnection>, Monotonic)>,
    waiting: BTreeMap<PoolWaiterRank, PoolWaiter>,
    wait_counter: u64,
    /// When connections have come back, the earliest first.
    returns: VecDeque<Monotonic>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PoolWaiterRank {
    rank: u64,
    /// Makes the key unique.
    sequence: u64,
}

struct PoolWaiter {
    /// `None` for the runner's own statements.
    kind: Option<Name>,
    sender: oneshot::Sender<ConnectionPoolSlot>,
}

/// Removes a waiter from the queue when its future is dropped.
struct PoolWaiterGuard<'a> {
    pool: &'a ConnectionPool,
    key: PoolWaiterRank,
}

impl Drop for PoolWaiterGuard<'_> {
    fn drop(&mut self) {
        self.pool.state.lock().waiting.remove(&self.key);
    }
}

impl PoolState {
    fn forget_old_returns(&mut self, now: Monotonic) {
        while let Some(&returned_at) = self.returns.front()
            && now.saturating_duration_since(returned_at) > RECENT_RETURNS_WINDOW
        {
            self.returns.pop_front();
        }
    }

    fn return_connection(&mut self, connection: Box<dyn DriverConnection>) {
        let now = monotonic();
        self.connect_failure = None;
        self.forget_old_returns(now);
        self.returns.push_back(now);
        self.idle.push((connection, now));
    }

    /// Records that a connection in use is closed.
    fn record_closed(&mut self) {
        self.open -= 1;
        self.connect_failure = None;
    }

    fn close_oldest_idle(&mut self, count: usize) {
        self.open -= count;
        for (connection, _) in self.idle.drain(..count) {
            tokio::spawn(close(connection));
        }
    }

    /// Takes a free slot for the first waiter that may have it.
    fn take_slot_for_next_waiter(&mut self) -> Option<PoolWaiter> {
        let free = self.current_max().saturating_sub(self.busy);
        if free == 0 {
            return None;
        }

        let is_reserved = free <= self.reserve();
        let may_have_it = |waiter: &PoolWaiter| match &waiter.kind {
            Some(kind) if is_reserved => !self.busy_kinds.contains(kind),
            _ => true,
        };
        let (&key, _) = self
            .waiting
            .iter()
            .find(|(_, waiter)| may_have_it(waiter))?;

        let waiter = self.waiting.remove(&key)?;
        self.busy += 1;
        self.busy_kinds.extend(waiter.kind.clone());
        Some(waiter)
    }

    fn free_slot(&mut self, kind: Option<&Name>) {
        self.busy -= 1;
        if let Some(index) = self.busy_kinds.iter().position(|busy| Some(busy) == kind) {
            self.busy_kinds.swap_remove(index);
        }
    }

    fn reserve(&self) -> usize {
        usize::from(self.is_shared && self.current_max() >= CONNECTIONS_FOR_RESERVE_MIN)
    }

    fn current_max(&self) -> usize {
        match self.temporary_max {
            Some((lower_max, until)) if monotonic() < until => lower_max,
            _ => self.max,
        }
    }
}

impl ConnectionPool {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        let state = Mutex::new(PoolState {
            max,
            temporary_max: None,
            connect_failure: None,
            open: 0,
            busy: 0,
            busy_kinds: Vec::new(),
            is_shared: false,
            idle: Vec::new(),
            waiting: BTreeMap::new(),
            wait_counter: 0,
            returns: VecDeque::new(),
        });
        Arc::new(Self { state })
    }

    pub(crate) fn usage(&self) -> PoolUsage {
        let mut state = self.state.lock();
        state.forget_old_returns(monotonic());

        PoolUsage {
            open: state.open,
            busy: state.busy,
            waiting: state.waiting.len(),
            max: state.current_max(),
            reserve: state.reserve(),
            recent_returns: state.returns.len(),
        }
    }

    pub(crate) fn set_shared(self: &Arc<Self>, is_shared: bool) {
        self.state.lock().is_shared = is_shared;
        self.serve_waiters();
    }

    /// Limits the pool to the connections that it has, for a while. Returns their number; 0 changes nothing.
    pub(crate) fn shrink(&self, outage: &DatabaseOutage) -> usize {
        let mut state = self.state.lock();
        state.temporary_max = (state.open > 0).then(|| (state.open, monotonic() + SHRUNK_FOR));
        if state.open > 0 && state.connect_failure.is_none() {
            state.connect_failure = Some((outage.clone(), monotonic()));
        }
        state.open
    }

    /// Why no connection can be made, if none of those in use has come back for a while. They may all hang, as behind a
    /// pooler whose server is down.
    pub(crate) fn outage_if_stuck(&self) -> Option<DatabaseOutage> {
        let state = self.state.lock();
        let (outage, since) = state.connect_failure.as_ref()?;

        let has_connections_in_use = state.open > state.idle.len();
        let is_stuck = has_connections_in_use && since.elapsed() > CONNECT_TIMEOUT;
        is_stuck.then(|| outage.clone())
    }

    /// Waits for the right to use one connection. The lowest rank is served first.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        rank: u64,
        kind: Option<&Name>,
    ) -> ConnectionPoolSlot {
        let (sender, receiver) = oneshot::channel();
        let _waiting = {
            let mut state = self.state.lock();
            state.wait_counter += 1;
            let key = PoolWaiterRank {
                rank,
                sequence: state.wait_counter,
            };
            let kind = kind.cloned();
            state.waiting.insert(key, PoolWaiter { kind, sender });
            PoolWaiterGuard { pool: self, key }
        };

        self.serve_waiters();
        receiver
            .await
            .expect("a sender leaves the queue with a seat, or with its receiver")
    }

    /// Gives free slots to the waiters, in the order of their ranks.
    fn serve_waiters(self: &Arc<Self>) {
        loop {
            let Some(waiter) = self.state.lock().take_slot_for_next_waiter() else {
                return;
            };

            let slot = ConnectionPoolSlot::empty(Arc::clone(self), waiter.kind);
            // If the receiver is gone, the dropped slot goes to the next waiter.
            drop(waiter.sender.send(slot));
        }
    }

    /// Closes the connections that have been unused for too long.
    pub(crate) fn close_expired(&self) {
        let mut state = self.state.lock();
        let count = state
            .idle
            .partition_point(|(_, since)| since.elapsed() > IDLE_TIMEOUT);
        state.close_oldest_idle(count);
    }

    pub(crate) fn close_all_idle(&self) {
        let mut state = self.state.lock();
        let count = state.idle.len();
        state.close_oldest_idle(count);
    }
}

async fn close(connection: Box<dyn DriverConnection>) {
    drop(tokio::time::timeout(CONNECT_TIMEOUT, connection.close()).await);
}

/// The right to use one connection. Dropping it returns a clean connection to the pool, and closes any other.
pub(crate) struct ConnectionPoolSlot {
    pool: Arc<ConnectionPool>,
    kind: Option<Name>,
    connection: Option<Box<dyn DriverConnection>>,
    /// No call is running, and no transaction or session is open.
    is_clean: bool,
    pub(crate) options: AttemptConnectionOptions,
}

impl ConnectionPoolSlot {
    fn empty(pool: Arc<ConnectionPool>, kind: Option<Name>) -> Self {
        Self {
            pool,
            kind,
            connection: None,
            is_clean: true,
            options: AttemptConnectionOptions::default(),
        }
    }

    /// See [`DriverConnection::has_sent`].
    pub(crate) fn has_sent(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.has_sent())
    }

    /// Keeps a clean connection, or takes an idle one from the pool. False if there is none.
    pub(crate) async fn try_reuse(&mut self) -> bool {
        while !(self.is_clean && self.is_usable()) {
            self.disconnect().await;
            let Some((connection, _)) = self.pool.state.lock().idle.pop() else {
                return false;
            };
            self.connection = Some(connection);
        }
        true
    }

    /// Takes a new connection, after [`Self::try_reuse`] has found none.
    pub(crate) fn set_connection(&mut self, connection: Box<dyn DriverConnection>) {
        self.pool.state.lock().open += 1;
        self.connection = Some(connection);
    }

    pub(crate) fn is_usable(&mut self) -> bool {
        self.connection
            .as_mut()
            .is_some_and(|connection| connection.is_usable())
    }

    /// See [`DriverConnection::has_incomplete_rollback`].
    pub(crate) fn has_incomplete_rollback(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.has_incomplete_rollback())
    }

    /// Marks the slot as dirty, and returns its connection with the slot's options applied.
    fn begin_call(&mut self) -> Result<&mut Box<dyn DriverConnection>, SqlDriverError> {
        self.is_clean = false;
        let is_usable = self.is_usable();

        match &mut self.connection {
            Some(connection) if is_usable => {
                connection.set_options(&self.options);
                Ok(connection)
            }
            _ => Err(SqlDriverError::ConnectionLost(
                "the connection was closed".to_owned(),
            )),
        }
    }

    pub(crate) async fn run_in_session(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        let answer = self.begin_call()?.run_in_session(query, is_read_only).await;
        self.close_idle_if_lost(answer)
    }

    pub(crate) async fn check_commit(&mut self) -> Result<(), SqlDriverError> {
        self.begin_call()?.check_commit().await
    }

    pub(crate) async fn run_standalone(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        let answer = self.begin_call()?.run_standalone(query, is_read_only).await;
        self.is_clean = true;
        self.close_idle_if_lost(answer)
    }

    pub(crate) async fn poll(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<Option<i64>, SqlDriverError> {
        let answer = self.begin_call()?.poll(query).await;
        self.is_clean = true;
        answer
    }

    pub(crate) async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        let answer = self.begin_call()?.begin(receipt, first).await;
        self.close_idle_if_lost(answer)
    }

    pub(crate) async fn run(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        self.begin_call()?.run(query).await
    }

    pub(crate) async fn keep_alive(&mut self) -> Result<(), SqlDriverError> {
        self.begin_call()?.keep_alive().await
    }

    pub(crate) async fn commit(
        &mut self,
        outcome: Option<(Receipt<'_>, &[u8])>,
    ) -> Result<(), SqlDriverError> {
        let answer = self.begin_call()?.commit(outcome).await;
        self.is_clean = true;
        answer
    }

    pub(crate) async fn rollback(&mut self) -> Result<(), SqlDriverError> {
        self.begin_call()?.rollback().await?;
        self.is_clean = true;
        Ok(())
    }

    pub(crate) async fn check(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        let answer = self.begin_call()?.check(receipts).await;
        self.is_clean = true;
        self.close_idle_if_lost(answer)
    }

    /// If a connection is found broken when its use begins, the unused ones are probably broken too, as after a restart.
    fn close_idle_if_lost<T>(
        &self,
        answer: Result<T, SqlDriverError>,
    ) -> Result<T, SqlDriverError> {
        if let Err(SqlDriverError::ConnectionLost(_)) = answer {
            self.pool.close_all_idle();
        }
        answer
    }

    /// Closes the connection if a call was left running, or a transaction open.
    pub(crate) async fn disconnect_if_dirty(&mut self) {
        if !self.is_clean {
            self.disconnect().await;
        }
    }

    /// Closes the connection, which ends its statement and its transaction.
    pub(crate) async fn disconnect(&mut self) {
        self.is_clean = true;
        if let Some(connection) = self.connection.take() {
            self.pool.state.lock().record_closed();
            close(connection).await;
        }
    }
}

impl Drop for ConnectionPoolSlot {
    fn drop(&mut self) {
        let is_reusable = self.is_clean && self.is_usable();
        let pool = Arc::clone(&self.pool);
        let mut state = self.pool.state.lock();

        if let Some(connection) = self.connection.take() {
            if is_reusable {
                state.return_connection(connection);
            } else {
                state.record_closed();
                if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                    drop(state);
                    // The slot stays taken until the server has ended the statement.
                    let slot = Self::empty(pool, self.kind.take());
                    runtime.spawn(async move {
                        close(connection).await;
                        drop(slot);
                    });
                    return;
                }
            }
        }

        state.free_slot(self.kind.as_ref());
        drop(state);
        pool.serve_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn the_lowest_rank_gets_the_next_slot_and_a_dropped_wait_loses_none() {
        let pool = ConnectionPool::new(1);
        let mut cx = Context::from_waker(Waker::noop());
        let Poll::Ready(first) = pin!(pool.acquire(5, None)).poll(&mut cx) else {
            panic!("a seat is free")
        };

        let mut late = pin!(pool.acquire(9, None));
        let mut gone = Box::pin(pool.acquire(1, None));
        let mut early = pin!(pool.acquire(2, None));
        for wait in [late.as_mut(), gone.as_mut(), early.as_mut()] {
            assert!(wait.poll(&mut cx).is_pending());
        }

        assert_eq!(
            pool.usage(),
            PoolUsage {
                open: 0,
                busy: 1,
                waiting: 3,
                max: 1,
                reserve: 0,
                recent_returns: 0
            }
        );

        drop(first);
        drop(gone);
        assert!(late.as_mut().poll(&mut cx).is_pending());
        assert!(early.poll(&mut cx).is_ready());
        assert!(late.poll(&mut cx).is_ready());
        assert_eq!(
            pool.usage(),
            PoolUsage {
                open: 0,
                busy: 0,
                waiting: 0,
                max: 1,
                reserve: 0,
                recent_returns: 0
            }
        );
    }

    #[test]
    fn the_last_connection_of_a_shared_pool_goes_only_to_a_kind_that_has_none() {
        let slow = Name::new("slow").unwrap();
        let quick = Name::new("quick").unwrap();

        for (max, is_shared, expected) in
            [(10, true, (9, 1)), (10, false, (10, 0)), (7, true, (7, 0))]
        {
            let pool = ConnectionPool::new(max);
            pool.set_shared(is_shared);
            let take_all = |kind: &Name| {
                let mut cx = Context::from_waker(Waker::noop());
                let mut slots = Vec::new();
                while let Poll::Ready(slot) = pin!(pool.acquire(1, Some(kind))).poll(&mut cx) {
                    slots.push(slot);
                }
                slots
            };

            let of_slow = take_all(&slow);
            for _ in 0..2 {
                assert_eq!((of_slow.len(), take_all(&quick).len()), expected);
            }
        }
    }
}
