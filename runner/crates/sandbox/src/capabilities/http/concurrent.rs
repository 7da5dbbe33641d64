//! The host functions of `hourhand:job/requests`: several open requests, which advance while the guest waits.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::steps::{Encoding, Sending, Step, Timeout, in_time, timeout_of, with_sockets};
use super::waits::Turn;
use crate::attempt::bindings::hourhand::job::http::{Fault, Request};
use crate::attempt::bindings::hourhand::job::requests::{self as wit, Event};
use crate::attempt::direct::variant;
use crate::attempt::guest::GuestState;
use crate::capabilities::Linkers;

variant!(wit::Event { Writable, Response(response), Piece(piece), Failed(fault) });

pub(super) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    linkers.add_sync("requests", "open-max", |guest, ()| Ok((open_max(guest),)))?;
    linkers.add("requests", "start", start)?;
    linkers.add("requests", "write", write)?;
    linkers.add("requests", "wait", wait)?;
    linkers.add("requests", "abort", abort)
}

/// The open requests of a guest. The one whose last event is oldest comes first, so none starves.
#[derive(Default)]
pub(super) struct Concurrent {
    running: Vec<Open<Running>>,
    /// They wait for a piece of their body.
    writable: Vec<Open<Sending>>,
    last_number: u32,
}

struct Open<T> {
    number: u32,
    timeout: Timeout,
    state: T,
}

/// Ends with an event, and the step after it.
type Running = BoxFuture<'static, (Event, Option<Step>)>;

impl Concurrent {
    pub(super) fn open(&self) -> usize {
        self.running.len() + self.writable.len()
    }

    fn run(&mut self, number: u32, timeout: Timeout, step: Step, piece: Vec<u8>) {
        let state = Box::pin(async move {
            let mut next = None;
            let event = in_time(timeout, pin!(take_step(step, piece, &mut next))).await;
            (event.unwrap_or_else(Event::Failed), next)
        });
        self.running.push(Open {
            number,
            timeout,
            state,
        });
    }

    fn poll(&mut self, admits: impl Fn(u32) -> bool, cx: &mut Context<'_>) -> Poll<(u32, Event)> {
        let mut held = None;
        for place in 0..self.running.len() {
            let request = &mut self.running[place];
            let Poll::Ready((event, next)) = request.state.as_mut().poll(cx) else {
                continue;
            };
            if !admits(request.number) {
                request.state = Box::pin(std::future::ready((event, next)));
                held = Some(request.number);
                continue;
            }
            let Open {
                number, timeout, ..
            } = self.running.remove(place);
            match next {
                Some(Step::Sending(state)) => self.writable.push(Open {
                    number,
                    timeout,
                    state,
                }),
                Some(receiving) => self.run(number, timeout, receiving, Vec::new()),
                None => {}
            }
            return Poll::Ready((number, event));
        }
        // A later request may have made the replay leave the recorded order.
        if held.is_some_and(admits) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

async fn take_step(step: Step, piece: Vec<u8>, next: &mut Option<Step>) -> Result<Event, Fault> {
    match step {
        Step::Sending(sending) => Ok(sending
            .advance(piece, Encoding::Latin1, next)
            .await?
            .map_or(Event::Writable, Event::Response)),
        Step::Receiving(mut body) => {
            let (piece, has_more) = body.piece().await?;
            *next = has_more.then_some(Step::Receiving(body));
            Ok(Event::Piece((piece, has_more)))
        }
    }
}

fn open_max(guest: &GuestState) -> u32 {
    guest.capabilities.grants().http.connections_max.max(1)
}

async fn start(
    guest: &mut GuestState,
    (request,): (Request,),
) -> wasmtime::Result<Result<u32, Fault>> {
    let (max, timeout) = (open_max(guest), timeout_of(&request));
    let http = &mut guest.capabilities.http;
    if http.concurrent.open() >= max as usize {
        return Ok(Err(Fault::Limit(format!(
            "an attempt may have at most {max} open requests"
        ))));
    }
    Ok(
        Sending::begin(&mut http.hooks, request, Encoding::Latin1).map(|(sending, first)| {
            let open = &mut http.concurrent;
            open.last_number += 1;
            open.run(open.last_number, timeout, Step::Sending(sending), first);
            open.last_number
        }),
    )
}

async fn write(
    guest: &mut GuestState,
    (number, piece): (u32, Vec<u8>),
) -> wasmtime::Result<Result<(), Fault>> {
    let open = &mut guest.capabilities.http.concurrent;
    let Some(place) = open
        .writable
        .iter()
        .position(|request| request.number == number)
    else {
        return Ok(Err(Fault::Invalid(format!(
            "request {number} does not wait for its body"
        ))));
    };
    let Open {
        timeout,
        state: sending,
        ..
    } = open.writable.remove(place);
    Ok(sending
        .check(&piece)
        .map(|()| open.run(number, timeout, Step::Sending(sending), piece)))
}

async fn wait(
    guest: &mut GuestState,
    (timeout_ns,): (Option<u64>,),
) -> wasmtime::Result<Option<(u32, Event)>> {
    let http = &mut guest.capabilities.http;
    if timeout_ns.is_none() && http.concurrent.running.is_empty() {
        return Ok(None);
    }
    let has_requests = !http.concurrent.running.is_empty();
    let log = guest
        .capabilities
        .outside
        .recorder()
        .filter(|_| has_requests)
        .map(|it| &it.waits);
    let timeout_ms = timeout_ns.map(|ns| ns.div_ceil(1_000_000));
    let turn = log.map_or(Turn::Any, |log| {
        log.lock().next_turn(timeout_ms, |number| {
            http.concurrent.running.iter().any(|it| it.number == number)
        })
    });
    let admits = |number| log.is_none_or(|log| log.lock().admits(turn, number));
    let timeout = async {
        match timeout_ns {
            // A timer would take a millisecond.
            Some(0) => tokio::task::yield_now().await,
            Some(ns) => tokio::time::sleep(Duration::from_nanos(ns)).await,
            None => std::future::pending().await,
        }
    };
    let event = pin!(async {
        tokio::select! {
            biased;
            event = poll_fn(|cx| http.concurrent.poll(admits, cx)) => Some(event),
            () = timeout => None,
        }
    });
    let event = with_sockets(http.hooks.io.as_ref(), event).await;
    if let Some(log) = log {
        log.lock()
            .record(timeout_ms, event.as_ref().map(|(number, _)| *number));
    }
    Ok(event)
}

async fn abort(guest: &mut GuestState, (number,): (u32,)) {
    let open = &mut guest.capabilities.http.concurrent;
    open.running.retain(|request| request.number != number);
    open.writable.retain(|request| request.number != number);
    guest.usage.count_soon();
}
