//! The requests and timers that futures wait for.
//!
//! The loop owns them, and a future has only a [`Ticket`]. So futures are `Send`, and a request frees its connection even
//! while its future isn't polled. The loop depends only on the host's answers, so a replay takes the same turns.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::host::AsyncHost;
use crate::http::{HttpError, OutgoingRequest, Response};

thread_local! {
    static EVENT_LOOP: RefCell<EventLoop> = RefCell::default();
    /// [`free_connection`] while the loop runs. As a pointer, it keeps the loop out of modules without async code.
    static BEFORE_BLOCKING_REQUEST: Cell<Option<fn()>> = const { Cell::new(None) };
}

pub(crate) type TicketId = u64;

/// A response, and the part of its request's timeout that is left for a redirect.
pub(crate) type ExchangeResult = Result<(Response, Option<Duration>), HttpError>;

/// How a wait for the host has ended.
pub(crate) enum WaitEnd {
    Answered(TicketId, ExchangeResult),
    /// A part of a body has passed.
    #[cfg(target_family = "wasm")]
    Advanced,
    TimedOut,
}

#[derive(Default)]
struct EventLoop {
    host: AsyncHost,
    last_id: TicketId,
    /// The requests that wait for a connection, the oldest first.
    queued: BTreeMap<TicketId, Arc<OutgoingRequest>>,
    answers: BTreeMap<TicketId, ExchangeResult>,
    /// By their times on the host's monotonic clock.
    timers: BTreeSet<(Duration, TicketId)>,
    wakers: BTreeMap<TicketId, Waker>,
}

impl EventLoop {
    /// Opens queued requests while connections are free. Returns those that have failed at once.
    fn open_queued(&mut self) -> Vec<TicketId> {
        let mut failed = Vec::new();
        while self.host.has_free_connection()
            && let Some((id, request)) = self.queued.pop_first()
        {
            if let Err(error) = self.host.open(id, request) {
                self.answers.insert(id, Err(error));
                failed.push(id);
            }
        }
        failed
    }

    /// Waits for one event. Returns the request or the timer that has ended by it, if any.
    ///
    /// Responses go before overdue timers, because they may have arrived in time while the handler was blocked.
    fn wait(&mut self, wait_max: Option<Duration>) -> Option<TicketId> {
        let next_timer = self.timers.first().copied();
        let until_timer = next_timer.map(|(due, _)| due.saturating_sub(self.host.now()));
        let timeout = until_timer.into_iter().chain(wait_max).min();

        match self.host.wait(timeout) {
            WaitEnd::Answered(id, answer) => {
                self.answers.insert(id, answer);
                Some(id)
            }
            WaitEnd::TimedOut if timeout == until_timer => {
                self.timers.pop_first().map(|(_, id)| id)
            }
            _ => None,
        }
    }
}

/// Marks the loop as running until it is dropped.
pub(super) struct RunningLoop {
    outer: Option<fn()>,
}

pub(super) fn enter() -> RunningLoop {
    let outer = BEFORE_BLOCKING_REQUEST.replace(Some(free_connection));
    RunningLoop { outer }
}

impl Drop for RunningLoop {
    fn drop(&mut self) {
        BEFORE_BLOCKING_REQUEST.set(self.outer);
    }
}

fn is_running() -> bool {
    BEFORE_BLOCKING_REQUEST.get().is_some()
}

/// Whether a request or a timer has yet to end.
pub(super) fn has_work() -> bool {
    EVENT_LOOP.with_borrow(|state| {
        state.host.has_open_requests() || !state.queued.is_empty() || !state.timers.is_empty()
    })
}

/// Opens requests, waits for one event, and wakes the futures that can continue.
pub(super) fn turn(wait_max: Option<Duration>) {
    let mut ended = EVENT_LOOP.with_borrow_mut(EventLoop::open_queued);
    if ended.is_empty() && has_work() {
        ended.extend(EVENT_LOOP.with_borrow_mut(|state| state.wait(wait_max)));
    }
    wake(ended);
}

fn wake(ended: impl IntoIterator<Item = TicketId>) {
    for id in ended {
        if let Some(waker) = EVENT_LOOP.with_borrow_mut(|state| state.wakers.remove(&id)) {
            waker.wake();
        }
    }
}

/// Open requests don't advance during a blocking one. So if they have all connections, one of them must end first.
pub(crate) fn before_blocking_request() {
    if let Some(free_connection) = BEFORE_BLOCKING_REQUEST.get() {
        free_connection();
    }
}

fn free_connection() {
    while !EVENT_LOOP.with_borrow(|state| state.host.has_free_connection()) {
        wake(EVENT_LOOP.with_borrow_mut(|state| state.wait(None)));
    }
}

/// The time on the host's monotonic clock.
pub(super) fn now() -> Duration {
    EVENT_LOOP.with_borrow(|state| state.host.now())
}

pub(super) async fn sleep_until(due: Duration) {
    let ticket = Ticket::new(Some(due));
    let timer = (due, ticket.id);
    EVENT_LOOP.with_borrow_mut(|state| state.timers.insert(timer));

    ticket
        .wait_for(|state| (!state.timers.contains(&timer)).then_some(()))
        .await;
}

/// Sends one request as soon as a connection is free.
pub(crate) async fn exchange(request: Arc<OutgoingRequest>) -> ExchangeResult {
    let ticket = Ticket::new(None);
    EVENT_LOOP.with_borrow_mut(|state| state.queued.insert(ticket.id, request));

    ticket
        .wait_for(|state| state.answers.remove(&ticket.id))
        .await
}

/// A future's request or timer, which ends when this is dropped.
struct Ticket {
    id: TicketId,
    timer_due: Option<Duration>,
}

impl Ticket {
    fn new(timer_due: Option<Duration>) -> Self {
        assert!(
            is_running(),
            "another executor can't run the SDK's requests and timers: make the handler async, or use hourhand_sdk::task::block_on"
        );

        let id = EVENT_LOOP.with_borrow_mut(|state| {
            state.last_id += 1;
            state.last_id
        });
        Self { id, timer_due }
    }

    async fn wait_for<T>(&self, take_result: impl Fn(&mut EventLoop) -> Option<T>) -> T {
        poll_fn(|cx| {
            if let Some(result) = EVENT_LOOP.with_borrow_mut(&take_result) {
                return Poll::Ready(result);
            }
            EVENT_LOOP.with_borrow_mut(|state| state.wakers.insert(self.id, cx.waker().clone()));
            Poll::Pending
        })
        .await
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        EVENT_LOOP.with_borrow_mut(|state| {
            if let Some(due) = self.timer_due {
                state.timers.remove(&(due, self.id));
            }
            state.queued.remove(&self.id);
            state.host.abort(self.id);
            state.answers.remove(&self.id);

            // It is dropped after the borrow, because a waker can own other futures.
            state.wakers.remove(&self.id)
        });
    }
}
