//! Lets modules import `wasi:http`.

use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi_http::p2::bindings::http::types::{self, ErrorCode, HostOutgoingRequest as _, Method};
use wasmtime_wasi_http::{Error, WasiHttpCtxView, WasiHttpView};

use crate::attempt::guest::GuestState;
use crate::capabilities::Linkers;

use super::target::AUTHORITY_BYTES_MAX;

const TYPES: &str = "wasi:http/types@0.2.12";
/// The longest method of a request, and its longest path with query, in bytes.
const METHOD_BYTES_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 16 << 10;

/// Adds `wasi:http`, which only components can import.
pub(crate) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    let linker = &mut linkers.component;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    linker.allow_shadowing(true);
    let shadowed = shadow(linker);
    linker.allow_shadowing(false);
    shadowed
}

/// Replaces some functions of wasmtime-wasi-http.
fn shadow(linker: &mut Linker<GuestState>) -> wasmtime::Result<()> {
    let mut types = linker.instance(TYPES)?;
    // The library's version downcasts to a type that our bodies don't fail with, so it never finds a code. A guest
    // couldn't distinguish an oversized response from a truncated one.
    types.func_wrap("http-error-code", error_code)?;
    // The library keeps texts of any length for as long as the request lives. That memory counts against no limit, and
    // a request needs no grant until it is sent. Schemes have at most 64 bytes in any case.
    types.func_wrap("[method]outgoing-request.set-method", set_method)?;
    let texts: [(_, _, Setter); 2] = [
        ("set-authority", AUTHORITY_BYTES_MAX, |view, request, text| view.set_authority(request, text)),
        ("set-path-with-query", PATH_BYTES_MAX, |view, request, text| {
            view.set_path_with_query(request, text)
        }),
    ];
    for (name, bytes_max, set) in texts {
        let set = move |mut store: StoreContextMut<'_, GuestState>,
                        (request, text): (Request, Option<String>)| {
            if text.as_ref().is_some_and(|text| text.len() > bytes_max) {
                return Ok((Err(()),));
            }
            Ok((set(&mut store.data_mut().http(), request, text)?,))
        };
        types.func_wrap(&format!("[method]outgoing-request.{name}"), set)?;
    }
    Ok(())
}

type Request = Resource<types::OutgoingRequest>;
/// Sets a string field of a request. Returns whether the value was accepted.
type Setter = fn(&mut WasiHttpCtxView<'_>, Request, Option<String>) -> wasmtime::Result<Result<(), ()>>;

fn set_method(
    mut store: StoreContextMut<'_, GuestState>,
    (request, method): (Request, Method),
) -> wasmtime::Result<(Result<(), ()>,)> {
    if matches!(&method, Method::Other(name) if name.len() > METHOD_BYTES_MAX) {
        return Ok((Err(()),));
    }
    Ok((store.data_mut().http().set_method(request, method)?,))
}

/// The HTTP error code of a failed stream.
fn error_code(
    mut store: StoreContextMut<'_, GuestState>,
    (error,): (Resource<wasmtime::Error>,),
) -> wasmtime::Result<(Option<ErrorCode>,)> {
    let view = store.data_mut().http();
    let error = view.table.get(&error)?;
    let code = error.downcast_ref::<ErrorCode>().cloned();
    Ok((code.or_else(|| error.downcast_ref::<Error>().and_then(named)),))
}

/// The code for a failure of a body; `None` for failures that only requests have.
fn named(error: &Error) -> Option<ErrorCode> {
    match error {
        Error::ConnectionReadTimeout => Some(ErrorCode::ConnectionReadTimeout),
        Error::DestinationUnavailable => Some(ErrorCode::DestinationUnavailable),
        Error::HttpResponseIncomplete => Some(ErrorCode::HttpResponseIncomplete),
        Error::HttpResponseBodySize(size) => Some(ErrorCode::HttpResponseBodySize(*size)),
        Error::HttpProtocolError => Some(ErrorCode::HttpProtocolError),
        _ => None,
    }
}
