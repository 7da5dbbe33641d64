//! The host functions of `hourhand:job/http`: one request at a time. A small request takes one call.

use std::pin::pin;

use super::steps::{Encoding, Sending, Step, Timeout, in_time, timeout_of, with_sockets};
use crate::attempt::bindings::hourhand::job::http::{self as wit, Fault};
use crate::attempt::direct::{record, variant};
use crate::attempt::guest::GuestState;
use crate::capabilities::Linkers;
use crate::limits::host_usage;

record!(wit::Request {
    method,
    https,
    authority,
    path,
    headers,
    body_length,
    body,
    timeout_ns,
    is_redirect
});
record!(wit::Response {
    status,
    headers,
    body,
    has_more
});
variant!(wit::Fault {
    Denied(reason),
    Invalid(reason),
    Limit(reason),
    TimedOut(reason),
    Connection(reason),
    Response(reason)
});

pub(super) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    linkers.add("http", "send", send)?;
    linkers.add("http", "write", write)?;
    linkers.add("http", "read", read)
}

/// The request that a guest has in progress.
#[derive(Default)]
pub(super) struct Current {
    step: Option<Step>,
    timeout: Option<Timeout>,
}

impl Current {
    pub(super) fn is_under_way(&self) -> bool {
        self.step.is_some()
    }
}

/// The response; `None` if the request needs the next piece of its body.
type Answer = Result<Option<wit::Response>, Fault>;

async fn send(guest: &mut GuestState, (request,): (wit::Request,)) -> wasmtime::Result<Answer> {
    let http = &mut guest.capabilities.http;
    http.current.step = None;
    if !request.is_redirect {
        http.current.timeout = timeout_of(&request);
    }

    let (sending, first_piece) = match Sending::begin(&mut http.hooks, request, Encoding::Utf8) {
        Ok(begun) => begun,
        Err(fault) => return Ok(Err(fault)),
    };
    http.current.step = Some(Step::Sending(sending));

    // Counts the connection now, because the call may take long.
    guest.usage.count_soon();
    host_usage::after_call(guest)?;
    write(guest, (first_piece,)).await
}

async fn write(guest: &mut GuestState, (piece,): (Vec<u8>,)) -> wasmtime::Result<Answer> {
    let http = &mut guest.capabilities.http;
    let Current { step, timeout } = &mut http.current;
    let Some(Step::Sending(sending)) = step.take() else {
        return Ok(Err(Fault::Invalid(
            "no request waits for its body".to_owned(),
        )));
    };

    let answer = pin!(sending.advance(piece, Encoding::Utf8, step));
    let timed = pin!(in_time(*timeout, answer));
    Ok(with_sockets(http.hooks.io.as_ref(), timed).await)
}

async fn read(guest: &mut GuestState, (): ()) -> wasmtime::Result<Result<(Vec<u8>, bool), Fault>> {
    let http = &mut guest.capabilities.http;
    let Some(Step::Receiving(mut body)) = http.current.step.take() else {
        return Ok(Err(Fault::Invalid(
            "no response has more to read".to_owned(),
        )));
    };

    let piece = {
        let piece = pin!(body.piece());
        let timed = pin!(in_time(http.current.timeout, piece));
        with_sockets(http.hooks.io.as_ref(), timed).await
    };

    let has_more = matches!(piece, Ok((_, true)));
    http.current.step = has_more.then(|| Step::Receiving(body));
    Ok(piece)
}
