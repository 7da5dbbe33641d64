//! Lets modules import `wasi:http`. A guest may compute while such a request is under way, so it runs on the I/O threads.

use std::sync::Arc;

use http::Response;
use tokio::sync::oneshot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource, ResourceType};
use wasmtime_wasi::p2::DynPollable;
use wasmtime_wasi_http::p2::bindings::http::types::{
    self, ErrorCode, HostOutgoingRequest as _, Method,
};
use wasmtime_wasi_http::{
    Error, RequestOptions, WasiBody, WasiHttpCtxView, WasiHttpHooks, WasiHttpView,
};

use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::HostLinkers;

use super::body::{self, GuestRequestBody};
use super::job_requests::AttemptHttpTracker;
use super::request_error::HttpRequestError;
use super::send::send;
use super::target::AUTHORITY_BYTES_MAX;
use super::{
    HttpContextAndTasks, HttpOutsideStepCheck, METHOD_BYTES_MAX, PATH_BYTES_MAX, WRITE_BYTES_MAX,
    WasiHttpSendHooks,
};

// The interfaces whose functions are overridden. After an upgrade of wasmtime, set the version to
// that in the `wit` directory of wasmtime-wasi-http, and compare each override with its original.
const TYPES: &str = "wasi:http/types@0.2.12";
const STREAMS: &str = "wasi:io/streams@0.2.12";
const POLL: &str = "wasi:io/poll@0.2.12";

/// Adds `wasi:http`, which only components can import.
pub(super) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    let linker = &mut linkers.component;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    linker.allow_shadowing(true);
    let shadowed = override_wasi_functions(linker);
    linker.allow_shadowing(false);
    shadowed
}

/// The result for the guest: the response, and a future that the library needs and that does nothing here.
type ResponseFuture =
    dyn Future<Output = Result<(Response<WasiBody>, Box<BackgroundIoFuture>), Error>> + Send;
type BackgroundIoFuture = dyn Future<Output = Result<(), Error>> + Send;

impl WasiHttpHooks for WasiHttpSendHooks {
    /// The client sets the Host header itself.
    fn set_host_header(&mut self) -> bool {
        false
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        WRITE_BYTES_MAX
    }

    fn send_request(
        &mut self,
        request: http::Request<WasiBody>,
        options: Option<RequestOptions>,
        _processed: Box<BackgroundIoFuture>,
    ) -> Box<ResponseFuture> {
        if self.step_check != HttpOutsideStepCheck::Allowed {
            self.step_check = HttpOutsideStepCheck::Violated;
            return Box::new(async { Err(Error::HttpRequestDenied) });
        }

        let io = self.io_runtime();
        let (reply, receiver) = oneshot::channel();
        let HttpContextAndTasks { job, tasks } = self.requests();
        let tasks = tasks.get_or_insert_default();
        // Removes requests that have ended.
        while tasks.try_join_next().is_some() {}
        if let Some(code) = job.refuse_early(request.method(), tasks.len()) {
            return Box::new(async { Err(code) });
        }

        let reservation = job.reserve_for_request(&request);
        let request = request.map(|body| GuestRequestBody::new(body, io.clone()));
        let sent = relay_request(Arc::clone(job), request, options, reply);
        let task = async move {
            sent.await;
            drop(reservation);
        };
        tasks.spawn_on(task, &io);

        Box::new(async move {
            let response = receiver.await.unwrap_or(Err(Error::ConnectionTerminated))?;
            let nothing: Box<BackgroundIoFuture> = Box::new(async { Ok(()) });
            Ok((response, nothing))
        })
    }
}

/// Sends `request` and passes the response to the guest. The request ends when the guest drops the
/// receiver of `reply`, or the body.
pub(super) async fn relay_request(
    job: Arc<AttemptHttpTracker>,
    request: http::Request<GuestRequestBody>,
    options: Option<RequestOptions>,
    mut reply: oneshot::Sender<Result<Response<WasiBody>, Error>>,
) {
    let response = tokio::select! {
        biased;
        () = reply.closed() => return,
        response = send(job, Box::new(request), options) => response,
    };
    let (head, mut source) = match response {
        Ok(response) => response.into_parts(),
        // The guest may have dropped the receiver.
        Err(error) => return drop(reply.send(Err(error.code))),
    };

    let (sender, body) = body::channel(source.connection_permit());
    if reply.send(Ok(Response::from_parts(head, body))).is_err() {
        return;
    }

    let relayed = async {
        while let Some(frame) = source.next_frame().await? {
            if frame.data_ref().is_none_or(|data| !data.is_empty()) {
                source.drive(sender.send(Some(Ok(frame)))).await?;
            }
        }
        Ok::<_, HttpRequestError>(())
    };
    let relayed = tokio::select! {
        biased;
        was_guest_waiting = sender.wait_until_dropped() => {
            // If the guest was waiting, the journal records the response as unfinished.
            if was_guest_waiting {
                drop(source);
            } else {
                source.abandon();
            }
            return;
        }
        relayed = relayed => relayed,
    };
    drop(source);

    let end = match relayed {
        Ok(()) => None,
        Err(error) => Some(Err(error.code)),
    };
    sender.send(end).await;
}

/// Replaces some functions of wasmtime-wasi-http, and those by which a guest waits for a body.
fn override_wasi_functions(linker: &mut Linker<GuestInstanceData>) -> wasmtime::Result<()> {
    linker
        .instance(STREAMS)?
        .func_wrap("[method]input-stream.subscribe", |mut store, (stream,)| {
            Ok((store.data_mut().subscribe(stream)?,))
        })?;
    linker.instance(POLL)?.resource(
        "pollable",
        ResourceType::host::<DynPollable>(),
        |mut store, rep| store.data_mut().drop_pollable(rep),
    )?;

    let mut types = linker.instance(TYPES)?;
    // The library's version downcasts to a type that our bodies don't fail with, so it never finds a code. A guest
    // couldn't distinguish an oversized response from a truncated one.
    types.func_wrap("http-error-code", error_code)?;

    // The library keeps texts of any length for as long as the request lives. That memory counts against no limit, and
    // a request needs no grant until it is sent. Schemes have at most 64 bytes in any case.
    types.func_wrap("[method]outgoing-request.set-method", set_method)?;

    let mut limit_setter = |name: &str, bytes_max: usize, set: RequestFieldSetter| {
        let set =
            move |mut store: StoreContextMut<'_, GuestInstanceData>,
                  (request, text): (WasiOutgoingRequestHandle, Option<String>)| {
                if text.as_ref().is_some_and(|text| text.len() > bytes_max) {
                    return Ok((Err(()),));
                }
                Ok((set(&mut store.data_mut().http(), request, text)?,))
            };
        types.func_wrap(&format!("[method]outgoing-request.{name}"), set)
    };
    limit_setter(
        "set-authority",
        AUTHORITY_BYTES_MAX,
        |view, request, text| view.set_authority(request, text),
    )?;
    limit_setter(
        "set-path-with-query",
        PATH_BYTES_MAX,
        |view, request, text| view.set_path_with_query(request, text),
    )
}

type WasiOutgoingRequestHandle = Resource<types::OutgoingRequest>;
/// Sets a string field of a request. Returns whether the value was accepted.
type RequestFieldSetter = fn(
    &mut WasiHttpCtxView<'_>,
    WasiOutgoingRequestHandle,
    Option<String>,
) -> wasmtime::Result<Result<(), ()>>;

fn set_method(
    mut store: StoreContextMut<'_, GuestInstanceData>,
    (request, method): (WasiOutgoingRequestHandle, Method),
) -> wasmtime::Result<(Result<(), ()>,)> {
    if matches!(&method, Method::Other(name) if name.len() > METHOD_BYTES_MAX) {
        return Ok((Err(()),));
    }
    Ok((store.data_mut().http().set_method(request, method)?,))
}

/// The HTTP error code of a failed stream.
fn error_code(
    mut store: StoreContextMut<'_, GuestInstanceData>,
    (error,): (Resource<wasmtime::Error>,),
) -> wasmtime::Result<(Option<ErrorCode>,)> {
    let view = store.data_mut().http();
    let error = view.table.get(&error)?;
    let code = error.downcast_ref::<ErrorCode>().cloned();
    Ok((code.or_else(|| error.downcast_ref::<Error>().and_then(body_error_code)),))
}

/// The code for a failure of a body; `None` for failures that only requests have.
fn body_error_code(error: &Error) -> Option<ErrorCode> {
    match error {
        Error::ConnectionReadTimeout => Some(ErrorCode::ConnectionReadTimeout),
        Error::DestinationUnavailable => Some(ErrorCode::DestinationUnavailable),
        Error::HttpResponseIncomplete => Some(ErrorCode::HttpResponseIncomplete),
        Error::HttpResponseBodySize(size) => Some(ErrorCode::HttpResponseBodySize(*size)),
        Error::HttpProtocolError => Some(ErrorCode::HttpProtocolError),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With another version in its name, an override would define a new interface instead.
    #[test]
    fn overridden_functions_exist_in_the_linked_wasi_version() {
        let mut linker = Linker::<GuestInstanceData>::new(&wasmtime::Engine::default());
        wasmtime_wasi::p2::add_to_linker_async(&mut linker).unwrap();
        wasmtime_wasi_http::p2::add_only_http_to_linker_async(&mut linker).unwrap();

        for (interface, name) in [
            (STREAMS, "[method]input-stream.subscribe"),
            (POLL, "pollable"),
            (TYPES, "http-error-code"),
        ] {
            // Without shadowing, only a name that exists is refused.
            let defined = linker
                .instance(interface)
                .and_then(|mut instance| instance.func_wrap(name, |_, ()| Ok(())));
            assert!(defined.is_err(), "wasmtime has no {name} in {interface}");
        }
    }
}
