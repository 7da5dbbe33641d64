//! The connections to one database. The attempt that began first gets the next free one, so that attempts with several
//! statements end, however many others wait.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::driver::{CONNECT_TIME_MAX, Caller, Connection, Query};
use crate::receipts::Receipt;
use crate::{Error, Rows, Trouble};

/// How long a connection may be unused. Firewalls and load balancers drop silent ones after some minutes.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// How long the pool stays smaller after the server has refused a further connection.
const SHRUNK_FOR: Duration = Duration::from_secs(10);

/// The time for which [`Usage::pace`] counts.
const PACE_TIME: Duration = Duration::from_millis(20);

/// The use of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Connections that exist.
    pub open: usize,
    /// Connections that are in use, or are being made.
    pub busy: usize,
    /// Attempts that wait for one.
    pub waiting: usize,
    /// The most connections at this time.
    pub max: usize,
    /// How often a connection has come back in the last 20 ms.
    pub pace: usize,
}

pub(crate) struct Pool(Mutex<State>);

struct State {
    max: usize,
    /// A lower limit, and when it ends.
    shrunk: Option<(usize, Monotonic)>,
    /// The first failure to connect since a connection last came back.
    refused: Option<(Trouble, Monotonic)>,
    open: usize,
    /// The [`Seat`]s that exist.
    busy: usize,
    /// Unused connections, and since when. The last one is used first, so that surplus ones grow old.
    idle: Vec<(Box<dyn Connection>, Monotonic)>,
    /// By rank, and by a number that makes the key unique.
    waiting: BTreeMap<(u64, u64), oneshot::Sender<Seat>>,
    waits: u64,
    /// When connections have come back, the earliest first.
    returns: VecDeque<Monotonic>,
}

impl State {
    fn pace(&mut self, now: Monotonic) -> usize {
        while self
            .returns
            .pop_front_if(|at| now.saturating_duration_since(*at) > PACE_TIME)
            .is_some()
        {}
        self.returns.len()
    }

    /// Notes that a connection in use is closed.
    fn forget_one(&mut self) {
        (self.open, self.refused) = (self.open - 1, None);
    }

    fn max(&self) -> usize {
        self.shrunk
            .filter(|(_, until)| monotonic() < *until)
            .map_or(self.max, |(max, _)| max)
    }
}

impl Pool {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        let (idle, waiting) = (Vec::new(), BTreeMap::new());
        Arc::new(Self(Mutex::new(State {
            max,
            shrunk: None,
            refused: None,
            open: 0,
            busy: 0,
            idle,
            waiting,
            waits: 0,
            returns: VecDeque::new(),
        })))
    }

    pub(crate) fn usage(&self) -> Usage {
        let mut state = self.0.lock();
        let pace = state.pace(monotonic());
        Usage {
            open: state.open,
            busy: state.busy,
            waiting: state.waiting.len(),
            max: state.max(),
            pace,
        }
    }

    /// Limits the pool to the connections that it has, for a while. Returns their number; 0 changes nothing.
    pub(crate) fn shrink(&self, why: &Trouble) -> usize {
        let mut state = self.0.lock();
        state.shrunk = (state.open > 0).then(|| (state.open, monotonic() + SHRUNK_FOR));
        if state.open > 0 && state.refused.is_none() {
            state.refused = Some((why.clone(), monotonic()));
        }
        state.open
    }

    /// Why no connection can be made, if none of those in use has come back for a while. They may all hang, as behind a
    /// pooler whose server is down.
    pub(crate) fn stuck(&self) -> Option<Trouble> {
        let state = self.0.lock();
        let (why, since) = state
            .refused
            .as_ref()
            .filter(|_| state.open > state.idle.len())?;
        (since.elapsed() > CONNECT_TIME_MAX).then(|| why.clone())
    }

    /// Waits for the right to use one connection. The lowest rank is served first.
    pub(crate) async fn seat(self: &Arc<Self>, rank: u64) -> Seat {
        /// Leaves the queue when the future is dropped.
        struct Waiting<'a>(&'a Pool, (u64, u64));
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.0.lock().waiting.remove(&self.1);
            }
        }
        let (sender, receiver) = oneshot::channel();
        let _waiting = {
            let mut state = self.0.lock();
            state.waits += 1;
            let key = (rank, state.waits);
            state.waiting.insert(key, sender);
            Waiting(self, key)
        };
        self.serve();
        receiver
            .await
            .expect("a sender leaves the queue with a seat, or with its receiver")
    }

    /// Gives free seats to those who wait.
    fn serve(self: &Arc<Self>) {
        loop {
            let mut state = self.0.lock();
            let is_free = state.busy < state.max();
            let Some((_, sender)) = is_free.then(|| state.waiting.pop_first()).flatten() else {
                return;
            };
            state.busy += 1;
            drop(state);
            // If the receiver is gone, the dropped seat goes to the next one.
            drop(sender.send(Seat::empty(Arc::clone(self))));
        }
    }

    /// Disconnects the connections that have been unused for too long, or `all` unused ones.
    pub(crate) fn close_idle(&self, all: bool) {
        let mut state = self.0.lock();
        let count = state
            .idle
            .partition_point(|(_, since)| all || since.elapsed() > IDLE_MAX);
        state.open -= count;
        for (connection, _) in state.idle.drain(..count) {
            tokio::spawn(close(connection));
        }
    }
}

async fn close(connection: Box<dyn Connection>) {
    drop(tokio::time::timeout(CONNECT_TIME_MAX, connection.close()).await);
}

/// The right to use one connection. Dropping it returns a clean connection to the pool, and closes any other.
pub(crate) struct Seat {
    pool: Arc<Pool>,
    connection: Option<Box<dyn Connection>>,
    /// No call is running, and no transaction or session is open.
    is_clean: bool,
    pub(crate) caller: Caller,
}

impl Seat {
    fn empty(pool: Arc<Pool>) -> Self {
        Self {
            pool,
            connection: None,
            is_clean: true,
            caller: Caller::default(),
        }
    }

    /// See [`Connection::has_sent`].
    pub(crate) fn has_sent(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.has_sent())
    }

    /// Makes sure that it has a clean connection, if it or the pool has one.
    pub(crate) async fn reuse(&mut self) -> bool {
        while !(self.is_clean && self.is_usable()) {
            self.disconnect().await;
            let Some((connection, _)) = self.pool.0.lock().idle.pop() else {
                return false;
            };
            self.connection = Some(connection);
        }
        true
    }

    /// Takes a new connection, after [`Self::reuse`] has found none.
    pub(crate) fn put(&mut self, connection: Box<dyn Connection>) {
        self.pool.0.lock().open += 1;
        self.connection = Some(connection);
    }

    pub(crate) fn is_usable(&mut self) -> bool {
        self.connection
            .as_mut()
            .is_some_and(|connection| connection.is_usable())
    }

    /// The connection, for a call after which it is not clean.
    fn connection(&mut self) -> Result<&mut Box<dyn Connection>, Error> {
        self.is_clean = false;
        let is_usable = self.is_usable();
        let closed = || Error::Broken("the connection was closed".to_owned());
        let connection = self
            .connection
            .as_mut()
            .filter(|_| is_usable)
            .ok_or_else(closed)?;
        connection.serve(&self.caller);
        Ok(connection)
    }

    pub(crate) async fn in_session(
        &mut self,
        query: Query<'_>,
        is_read_only: bool,
    ) -> Result<Rows, Error> {
        let answer = self.connection()?.in_session(query, is_read_only).await;
        self.note(answer)
    }

    pub(crate) async fn try_commit(&mut self) -> Result<(), Error> {
        self.connection()?.try_commit().await
    }

    pub(crate) async fn alone(
        &mut self,
        query: Query<'_>,
        is_read_only: bool,
    ) -> Result<Rows, Error> {
        let answer = self.connection()?.alone(query, is_read_only).await;
        self.is_clean = true;
        self.note(answer)
    }

    pub(crate) async fn poll(&mut self, query: Query<'_>) -> Result<Option<i64>, Error> {
        let answer = self.connection()?.poll(query).await;
        self.is_clean = true;
        answer
    }

    pub(crate) async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        let answer = self.connection()?.begin(receipt, first).await;
        self.note(answer)
    }

    pub(crate) async fn run(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        self.connection()?.run(query).await
    }

    pub(crate) async fn commit(
        &mut self,
        outcome: Option<(Receipt<'_>, &[u8])>,
    ) -> Result<(), Error> {
        let answer = self.connection()?.commit(outcome).await;
        self.is_clean = true;
        answer
    }

    pub(crate) async fn rollback(&mut self) -> Result<(), Error> {
        self.connection()?.rollback().await?;
        self.is_clean = true;
        Ok(())
    }

    pub(crate) async fn check(&mut self, receipts: bool) -> Result<(), Error> {
        let answer = self.connection()?.check(receipts).await;
        self.is_clean = true;
        self.note(answer)
    }

    /// If a connection is found broken when its use begins, the unused ones are probably broken too, as after a restart.
    fn note<T>(&self, answer: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Broken(_)) = answer {
            self.pool.close_idle(true);
        }
        answer
    }

    /// Closes the connection if a call was left running, or a transaction open.
    pub(crate) async fn clean_up(&mut self) {
        if !self.is_clean {
            self.disconnect().await;
        }
    }

    /// Closes the connection, which ends its statement and its transaction.
    pub(crate) async fn disconnect(&mut self) {
        self.is_clean = true;
        if let Some(connection) = self.connection.take() {
            self.pool.0.lock().forget_one();
            close(connection).await;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let is_kept = self.is_clean && self.is_usable();
        let (pool, mut state) = (Arc::clone(&self.pool), self.pool.0.lock());
        if let Some(connection) = self.connection.take() {
            if is_kept {
                state.refused = None;
                let now = monotonic();
                state.pace(now);
                state.returns.push_back(now);
                state.idle.push((connection, now));
            } else {
                state.forget_one();
                if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                    drop(state);
                    // The seat stays taken until the server has ended the statement.
                    let seat = Self::empty(pool);
                    runtime.spawn(async move { (close(connection).await, seat).0 });
                    return;
                }
            }
        }
        state.busy -= 1;
        drop(state);
        pool.serve();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn the_lowest_rank_gets_the_next_seat_and_a_dropped_wait_loses_none() {
        let (pool, mut cx) = (Pool::new(1), Context::from_waker(Waker::noop()));
        let Poll::Ready(first) = pin!(pool.seat(5)).poll(&mut cx) else {
            panic!("a seat is free")
        };
        let (mut late, mut gone, mut early) = (
            pin!(pool.seat(9)),
            Box::pin(pool.seat(1)),
            pin!(pool.seat(2)),
        );
        for wait in [late.as_mut(), gone.as_mut(), early.as_mut()] {
            assert!(wait.poll(&mut cx).is_pending());
        }
        assert_eq!(
            pool.usage(),
            Usage {
                open: 0,
                busy: 1,
                waiting: 3,
                max: 1,
                pace: 0
            }
        );
        drop(first);
        drop(gone);
        assert!(late.as_mut().poll(&mut cx).is_pending());
        assert!(early.poll(&mut cx).is_ready());
        assert!(late.poll(&mut cx).is_ready());
        assert_eq!(
            pool.usage(),
            Usage {
                open: 0,
                busy: 0,
                waiting: 0,
                max: 1,
                pace: 0
            }
        );
    }
}
