//! The host functions of `hourhand:job/requests`: several open requests, which advance while the guest waits.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::clock::monotonic;
use parking_lot::Mutex;

use super::request_phases::{
    HttpHeaderCharset, RequestDeadline, RequestPhase, RequestWriter, request_deadline,
    with_deadline, with_io_runtime,
};
use super::waits::{HttpResponseOrderJournal, ReplayedHttpWakeCause};
use crate::attempt::bindings::hourhand::job::http::{Fault, Request};
use crate::attempt::bindings::hourhand::job::requests::{self as wit, Event};
use crate::attempt::direct::variant;
use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::HostLinkers;

variant!(wit::Event { Writable, Response(response), Piece(piece), Failed(fault) });

pub(super) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    linkers.add_sync("requests", "open-max", |guest, ()| {
        Ok((open_requests_max(guest),))
    })?;
    linkers.add("requests", "start", start_request)?;
    linkers.add("requests", "write", write_body)?;
    linkers.add("requests", "wait", wait_for_event)?;
    linkers.add("requests", "abort", abort_request)
}

/// The open requests of a guest. The one whose last event is oldest comes first, so none starves.
#[derive(Default)]
pub(super) struct GuestOpenHttpRequests {
    running: Vec<OpenRequest<RequestEventFuture>>,
    /// The requests that wait for the next piece of their body.
    writable: Vec<OpenRequest<RequestWriter>>,
    last_number: u32,
}

struct OpenRequest<T> {
    number: u32,
    deadline: Option<RequestDeadline>,
    state: T,
}

/// Resolves to the next event of a request, and the phase that follows it.
type RequestEventFuture = BoxFuture<'static, (Event, Option<RequestPhase>)>;

impl GuestOpenHttpRequests {
    pub(super) fn open_count(&self) -> usize {
        self.running.len() + self.writable.len()
    }

    fn start_phase(
        &mut self,
        number: u32,
        deadline: Option<RequestDeadline>,
        phase: RequestPhase,
        piece: Vec<u8>,
    ) {
        let state = Box::pin(async move {
            let mut next = None;
            let event =
                with_deadline(deadline, pin!(advance_request(phase, piece, &mut next))).await;
            (event.unwrap_or_else(Event::Failed), next)
        });

        self.running.push(OpenRequest {
            number,
            deadline,
            state,
        });
    }

    fn is_running(&self, number: u32) -> bool {
        self.running.iter().any(|request| request.number == number)
    }

    /// Whether the request that ended a recorded wait is sure to end this one, by its own timeout at the latest.
    fn is_sure_to_end(&self, expected_end: ReplayedHttpWakeCause) -> bool {
        let mut with_deadline = self
            .running
            .iter()
            .filter(|request| request.deadline.is_some());
        with_deadline.any(|request| expected_end == ReplayedHttpWakeCause::Request(request.number))
    }

    /// The next event that `admits` accepts. A repeat gets the events in the order of the run before it.
    async fn next_event(
        &mut self,
        log: Option<&Mutex<HttpResponseOrderJournal>>,
        admits: impl Fn(u32) -> bool + Copy,
        timeout_ns: Option<u64>,
    ) -> (u32, Event) {
        let before_timer = timeout_ns.map(|ns| monotonic() + Duration::from_nanos(ns / 2));

        while let Some(log) = log {
            let awaited = log
                .lock()
                .awaited_request(|it| self.is_running(it), before_timer);
            let Some((awaited, until)) = awaited else {
                break;
            };

            let in_order = poll_fn(|cx| self.poll_next_event(|number| number == awaited, cx));
            match tokio::time::timeout_at(until.into(), in_order).await {
                Ok(event) => return event,
                Err(_) => log.lock().stop_awaiting(awaited),
            }
        }
        poll_fn(|cx| self.poll_next_event(admits, cx)).await
    }

    /// Polls for the next event, and returns it with its request's number. An event of a request that
    /// `admits` rejects is kept for a later poll, so that a replay sees the recorded order.
    fn poll_next_event(
        &mut self,
        admits: impl Fn(u32) -> bool,
        cx: &mut Context<'_>,
    ) -> Poll<(u32, Event)> {
        let mut deferred = None;
        for index in 0..self.running.len() {
            let request = &mut self.running[index];
            let Poll::Ready((event, next)) = request.state.as_mut().poll(cx) else {
                continue;
            };

            if !admits(request.number) {
                request.state = Box::pin(std::future::ready((event, next)));
                deferred = Some(request.number);
                continue;
            }

            let OpenRequest {
                number, deadline, ..
            } = self.running.remove(index);
            match next {
                Some(RequestPhase::Sending(state)) => self.writable.push(OpenRequest {
                    number,
                    deadline,
                    state,
                }),
                Some(receiving) => self.start_phase(number, deadline, receiving, Vec::new()),
                None => {}
            }
            return Poll::Ready((number, event));
        }

        // A later request may have made the replay leave the recorded order.
        if deferred.is_some_and(admits) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

async fn advance_request(
    phase: RequestPhase,
    piece: Vec<u8>,
    next: &mut Option<RequestPhase>,
) -> Result<Event, Fault> {
    match phase {
        RequestPhase::Sending(writer) => {
            match writer
                .advance(piece, HttpHeaderCharset::Latin1, next)
                .await?
            {
                Some(response) => Ok(Event::Response(response)),
                None => Ok(Event::Writable),
            }
        }
        RequestPhase::Receiving(mut body) => {
            let (piece, has_more) = body.next_piece().await?;
            *next = has_more.then_some(RequestPhase::Receiving(body));
            Ok(Event::Piece((piece, has_more)))
        }
    }
}

fn open_requests_max(guest: &GuestInstanceData) -> u32 {
    guest.capabilities.grants().http.connections_max.max(1)
}

async fn start_request(
    guest: &mut GuestInstanceData,
    (request,): (Request,),
) -> wasmtime::Result<Result<u32, Fault>> {
    let max = open_requests_max(guest);
    let deadline = request_deadline(&request);
    let http = &mut guest.capabilities.http;
    if http.concurrent.open_count() >= max as usize {
        return Ok(Err(Fault::Limit(format!(
            "an attempt may have at most {max} open requests (`connections` in [allow.http_limits])"
        ))));
    }

    let (writer, first_piece) =
        match RequestWriter::begin(&mut http.hooks, request, HttpHeaderCharset::Latin1) {
            Ok(begun) => begun,
            Err(fault) => return Ok(Err(fault)),
        };

    let requests = &mut http.concurrent;
    requests.last_number += 1;
    let number = requests.last_number;
    requests.start_phase(number, deadline, RequestPhase::Sending(writer), first_piece);
    Ok(Ok(number))
}

async fn write_body(
    guest: &mut GuestInstanceData,
    (number, piece): (u32, Vec<u8>),
) -> wasmtime::Result<Result<(), Fault>> {
    let requests = &mut guest.capabilities.http.concurrent;
    let Some(index) = requests
        .writable
        .iter()
        .position(|request| request.number == number)
    else {
        return Ok(Err(Fault::Invalid(format!(
            "request {number} does not wait for its body"
        ))));
    };

    let OpenRequest {
        deadline,
        state: writer,
        ..
    } = requests.writable.remove(index);
    if let Err(fault) = writer.check_next_piece(&piece) {
        return Ok(Err(fault));
    }

    requests.start_phase(number, deadline, RequestPhase::Sending(writer), piece);
    Ok(Ok(()))
}

async fn wait_for_event(
    guest: &mut GuestInstanceData,
    (timeout_ns,): (Option<u64>,),
) -> wasmtime::Result<Option<(u32, Event)>> {
    let http = &mut guest.capabilities.http;
    let has_requests = !http.concurrent.running.is_empty();
    if timeout_ns.is_none() && !has_requests {
        return Ok(None);
    }

    // A replay ends each wait with the request that ended the recorded wait.
    let log = match guest.capabilities.gateway.recorder() {
        Some(recorder) if has_requests => Some(&recorder.waits),
        _ => None,
    };
    let timeout_ms = timeout_ns.map(|ns| ns.div_ceil(1_000_000));
    let is_running = |number| http.concurrent.is_running(number);
    let expected_end = match log {
        Some(log) => log.lock().next_expected_end(timeout_ms, is_running),
        None => ReplayedHttpWakeCause::Any,
    };
    let admits = |number| log.is_none_or(|log| log.lock().admits(expected_end, number));

    // A replay skips the time that responses took, so a request's timeout can come later than it did.
    let timeout_ns = timeout_ns.filter(|_| !http.concurrent.is_sure_to_end(expected_end));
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
            event = http.concurrent.next_event(log, admits, timeout_ns) => Some(event),
            () = timeout => None,
        }
    });
    let event = with_io_runtime(http.hooks.io_runtime.as_ref(), event).await;

    if let Some(log) = log {
        let ended_by = event.as_ref().map(|(number, _)| *number);
        log.lock().record(timeout_ms, ended_by);
    }
    Ok(event)
}

async fn abort_request(guest: &mut GuestInstanceData, (number,): (u32,)) {
    let requests = &mut guest.capabilities.http.concurrent;
    requests.running.retain(|request| request.number != number);
    requests.writable.retain(|request| request.number != number);
    guest.usage.request_recount();
}
