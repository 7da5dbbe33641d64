//! The host functions of `hourhand:job/http`: one request at a time. A small request takes one call.

use std::pin::pin;

use super::request_phases::{
    HttpHeaderCharset, RequestDeadline, RequestPhase, RequestWriter, request_deadline,
    with_deadline, with_io_runtime,
};
use crate::attempt::bindings::hourhand::job::http::{self as wit, Fault};
use crate::attempt::direct::{record, variant};
use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::HostLinkers;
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

pub(super) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    linkers.add("http", "send", send_request)?;
    linkers.add("http", "write", write_body)?;
    linkers.add("http", "read", read_body)
}

/// The request that a guest has in progress.
#[derive(Default)]
pub(super) struct GuestSerialHttpRequest {
    phase: Option<RequestPhase>,
    deadline: Option<RequestDeadline>,
}

impl GuestSerialHttpRequest {
    pub(super) fn is_in_progress(&self) -> bool {
        self.phase.is_some()
    }
}

/// The response; `None` if the request needs the next piece of its body.
type HttpSendResult = Result<Option<wit::Response>, Fault>;

async fn send_request(
    guest: &mut GuestInstanceData,
    (request,): (wit::Request,),
) -> wasmtime::Result<HttpSendResult> {
    let http = &mut guest.capabilities.http;
    http.current.phase = None;
    if !request.is_redirect {
        http.current.deadline = request_deadline(&request);
    }

    let (writer, first_piece) =
        match RequestWriter::begin(&mut http.hooks, request, HttpHeaderCharset::Utf8) {
            Ok(begun) => begun,
            Err(fault) => return Ok(Err(fault)),
        };
    http.current.phase = Some(RequestPhase::Sending(writer));

    // Counts the connection now, because the call may take long.
    guest.usage.request_recount();
    host_usage::enforce_after_host_call(guest)?;
    write_body(guest, (first_piece,)).await
}

async fn write_body(
    guest: &mut GuestInstanceData,
    (piece,): (Vec<u8>,),
) -> wasmtime::Result<HttpSendResult> {
    let http = &mut guest.capabilities.http;
    let GuestSerialHttpRequest { phase, deadline } = &mut http.current;
    let Some(RequestPhase::Sending(writer)) = phase.take() else {
        return Ok(Err(Fault::Invalid(
            "no request waits for its body".to_owned(),
        )));
    };

    let answer = pin!(writer.advance(piece, HttpHeaderCharset::Utf8, phase));
    let timed = pin!(with_deadline(*deadline, answer));
    Ok(with_io_runtime(http.hooks.io_runtime.as_ref(), timed).await)
}

async fn read_body(
    guest: &mut GuestInstanceData,
    (): (),
) -> wasmtime::Result<Result<(Vec<u8>, bool), Fault>> {
    let http = &mut guest.capabilities.http;
    let Some(RequestPhase::Receiving(mut body)) = http.current.phase.take() else {
        return Ok(Err(Fault::Invalid(
            "no response has more to read".to_owned(),
        )));
    };

    let piece = {
        let piece = pin!(body.next_piece());
        let timed = pin!(with_deadline(http.current.deadline, piece));
        with_io_runtime(http.hooks.io_runtime.as_ref(), timed).await
    };

    let has_more = matches!(piece, Ok((_, true)));
    http.current.phase = has_more.then(|| RequestPhase::Receiving(body));
    Ok(piece)
}
