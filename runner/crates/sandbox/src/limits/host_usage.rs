//! Accounts for the host memory used on behalf of a job: header fields, bodies, connections, jobs to enqueue, state,
//! output and log. This memory counts as the job's own.
//!
//! Each object that a guest can create is small or has a limit of its own, but a guest can create many. So their sum
//! counts against `--memory-total` and, beyond 1 MiB, against the job's own limit. Open files and connections count
//! against half of the process's limit.
//!
//! - The sum is taken after [`CALLS_PER_RECOUNT`] host calls, and after each call that may add much.
//! - Jobs that can hold next to nothing are not counted ([`needs_accounting`]).
//! - Not in the sum: up to 1 MiB between two counts, the arguments of the current call, the stack of a slot, and the
//!   file names of a very large directory while a component lists it.

use std::any::Any;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::sync::Arc;

use http::HeaderMap;
use wasmtime::Error;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::WasiView;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, DynPollable, IoError, Network, ReaddirIterator,
};
use wasmtime_wasi_http::p2::body::{HostFutureTrailers, HostIncomingBody, HostOutgoingBody};
use wasmtime_wasi_http::p2::types::{
    HostFutureIncomingResponse, HostIncomingRequest, HostIncomingResponse, HostOutgoingRequest,
    HostOutgoingResponse, HostResponseOutparam,
};
use wasmtime_wasi_http::{FieldMap, RequestOptions};

use super::limiter::{HostMemoryLimitError, OpenFileBudget, RunnerOpenFileLimitError};
use crate::attempt::guest::GuestInstanceData;
use crate::attempt::preview1::DirectoryListing;
use crate::capabilities::AttemptCapabilityData;
use crate::capabilities::http::BODY_BYTES;
use crate::module::load::{HandlerEntryPoint, HandlerModule};

/// The number of host calls between two recounts. A call that can add more than 64 KiB triggers a recount at once.
const CALLS_PER_RECOUNT: u32 = 16;
/// The cost of any object: its place in the table, and its handle.
const OBJECT_BYTES: usize = 256;
/// The read-ahead or write buffer of a file stream, in bytes. Other streams have no buffer.
const STREAM_BYTES: usize = 64 << 10;
/// The estimated size of a directory listing with a few hundred files. wasmtime-wasi doesn't expose how many entries it has read.
const LISTING_BYTES: usize = 64 << 10;
/// The overhead of a header field in addition to its name and value, in bytes.
const FIELD_BYTES: usize = 96;
/// The largest reply of a host call that is not counted, in bytes.
const UNCOUNTED_REPLY_BYTES: u64 = 64 << 10;

pub(crate) struct HostResourceUsage {
    is_counted: bool,
    /// The size of the largest reply so far: see [`reserve_reply_buffer`].
    reply_bytes: u64,
    calls_since_recount: u32,
    connections: usize,
    files: u64,
    files_wanted: u64,
    file_budget: Arc<OpenFileBudget>,
}

impl HostResourceUsage {
    /// `file_budget` counts the open files of all jobs. `is_counted` comes from [`needs_accounting`].
    pub(crate) fn new(file_budget: Arc<OpenFileBudget>, is_counted: bool) -> Self {
        Self {
            is_counted,
            reply_bytes: 0,
            calls_since_recount: 0,
            connections: 0,
            files: 0,
            files_wanted: 0,
            file_budget,
        }
    }

    /// Triggers a recount after the current host call, which may allocate a lot.
    pub(crate) fn request_recount(&mut self) {
        self.calls_since_recount = CALLS_PER_RECOUNT;
    }

    /// The peak number of files that the job had open or tried to open.
    pub(crate) fn files_wanted(&self) -> u64 {
        self.files_wanted
    }

    /// Charges the job's open files and connections to the budget of all jobs.
    fn set_open_files(&mut self, files: usize) -> wasmtime::Result<()> {
        let files = (files + self.connections) as u64;
        let max = self.file_budget.cap();
        if files == self.files {
            return Ok(());
        }

        if files > max {
            // The job would exceed the limit even if it ran alone, so it fails instead of being released.
            return Err(Error::msg(format!(
                "it has {files} files open, and all jobs together may have {max} (ulimit -n)"
            )));
        }

        self.files_wanted = self.files_wanted.max(files);
        if files > self.files && !self.file_budget.try_take(files - self.files) {
            return Err(RunnerOpenFileLimitError.into());
        }
        self.file_budget.release(self.files.saturating_sub(files));
        self.files = files;
        Ok(())
    }
}

impl Drop for HostResourceUsage {
    fn drop(&mut self) {
        self.file_budget.release(self.files);
    }
}

/// Whether a job can use more host memory than its log and a few small objects. Accounting has a small cost per job, and
/// most jobs don't need it.
pub(crate) fn needs_accounting(
    module: &HandlerModule,
    capabilities: &AttemptCapabilityData,
) -> bool {
    capabilities.may_use_much_host_memory()
        || module.imports_http()
        || !matches!(
            module.entry_point(),
            HandlerEntryPoint::Component(_) | HandlerEntryPoint::Direct(_)
        )
}

/// Counts a buffer of `bytes` that the host fills for a reply. The largest one stays counted until
/// the attempt ends: the host keeps the buffer for as long as the guest's allocator runs, and the
/// guest decides how long that is.
pub(crate) fn reserve_reply_buffer(
    state: &mut GuestInstanceData,
    bytes: u64,
) -> wasmtime::Result<()> {
    if bytes > state.usage.reply_bytes.max(UNCOUNTED_REPLY_BYTES) {
        let growth = bytes - state.usage.reply_bytes;
        let host_bytes = state.memory.host_bytes().saturating_add(growth);
        set_host_memory(state, host_bytes)?;
        state.usage.reply_bytes = bytes;
    }
    Ok(())
}

/// Runs after each host call. Ends a job that uses too many host resources.
pub(crate) fn enforce_after_host_call(state: &mut GuestInstanceData) -> wasmtime::Result<()> {
    if !state.usage.is_counted {
        return Ok(());
    }

    let files = match &mut state.open_files {
        Some(open_files) => open_files.sync_with_table(state.wasi.ctx().table),
        None => 0,
    };
    state.usage.calls_since_recount += 1;
    if state.usage.calls_since_recount < CALLS_PER_RECOUNT {
        return state.usage.set_open_files(files);
    }

    state.usage.calls_since_recount = 0;
    recount(state, files)
}

/// Sums up the host's memory and connections for the job, and charges them to its limits.
fn recount(state: &mut GuestInstanceData, files: usize) -> wasmtime::Result<()> {
    let mut objects = match LazyCell::get_mut(&mut state.wasi) {
        Some(wasi) => ResourceTableUsage::measure(wasi.ctx().table),
        None => ResourceTableUsage::default(),
    };
    if state.open_files.is_some() {
        objects.bytes += objects.streams * STREAM_BYTES;
    }
    let held = state.capabilities.host_resources();
    let stdout_bytes = state
        .command
        .as_ref()
        .map_or(0, |command| command.result_bytes());
    let listing_bytes: usize = state
        .listings
        .values()
        .map(DirectoryListing::host_bytes)
        .sum();
    let total_bytes = objects.bytes + held.bytes + stdout_bytes + listing_bytes + state.log.bytes();

    state.usage.connections = held.connections;
    state.usage.set_open_files(files)?;
    set_host_memory(state, total_bytes as u64 + state.usage.reply_bytes)
}

fn set_host_memory(state: &mut GuestInstanceData, bytes: u64) -> wasmtime::Result<()> {
    if state.memory.try_set_host_bytes(bytes) {
        Ok(())
    } else {
        Err(HostMemoryLimitError.into())
    }
}

#[derive(Default)]
struct ResourceTableUsage {
    bytes: usize,
    streams: usize,
    /// Header maps that are already counted. Several objects may share one.
    counted_headers: HashSet<*const HeaderMap>,
}

/// The bytes that an object holds; `None` for an object of another type.
type ResourceSizeFn = fn(&mut ResourceTableUsage, &dyn Any) -> Option<usize>;

/// Every resource that a guest can get. A test compares the list with `wit/`. After an upgrade of
/// wasmtime, also compare the Rust types with the `with` maps in the bindings of wasmtime-wasi and
/// wasmtime-wasi-http: an object of an unlisted type counts only as [`OBJECT_BYTES`].
const RESOURCE_SIZES: &[(&str, ResourceSizeFn)] = &[
    ("wasi:io/poll.pollable", |_, object| {
        object.is::<DynPollable>().then_some(0)
    }),
    ("wasi:io/streams.input-stream", |objects, object| {
        object.downcast_ref::<DynInputStream>()?;
        objects.streams += 1;
        Some(0)
    }),
    ("wasi:io/streams.output-stream", |objects, object| {
        object.downcast_ref::<DynOutputStream>()?;
        objects.streams += 1;
        Some(0)
    }),
    ("wasi:io/error.error", |_, object| {
        object.is::<IoError>().then_some(0)
    }),
    ("wasi:filesystem/types.descriptor", |_, object| {
        object.is::<Descriptor>().then_some(0)
    }),
    (
        "wasi:filesystem/types.directory-entry-stream",
        |_, object| object.is::<ReaddirIterator>().then_some(LISTING_BYTES),
    ),
    ("wasi:http/types.fields", |objects, object| {
        Some(objects.count_headers_once(object.downcast_ref::<FieldMap>()?))
    }),
    ("wasi:http/types.outgoing-request", |objects, object| {
        let request = object.downcast_ref::<HostOutgoingRequest>()?;
        let texts = [&request.authority, &request.path_with_query]
            .into_iter()
            .flatten();
        Some(objects.count_headers_once(&request.headers) + texts.map(String::len).sum::<usize>())
    }),
    ("wasi:http/types.outgoing-body", |_, object| {
        object.is::<HostOutgoingBody>().then_some(BODY_BYTES)
    }),
    ("wasi:http/types.outgoing-response", |objects, object| {
        Some(objects.count_headers_once(&object.downcast_ref::<HostOutgoingResponse>()?.headers))
    }),
    (
        "wasi:http/types.future-incoming-response",
        |objects, object| {
            let response = object.downcast_ref::<HostFutureIncomingResponse>()?;
            let HostFutureIncomingResponse::Ready(Ok((response, _))) = response else {
                return Some(0);
            };
            Some(objects.count_headers_once(response.headers()))
        },
    ),
    ("wasi:http/types.incoming-response", |objects, object| {
        Some(objects.count_headers_once(&object.downcast_ref::<HostIncomingResponse>()?.headers))
    }),
    // The received part of the body is counted with its connection.
    ("wasi:http/types.incoming-body", |_, object| {
        object.is::<HostIncomingBody>().then_some(0)
    }),
    ("wasi:http/types.future-trailers", |objects, object| {
        let trailers = object.downcast_ref::<HostFutureTrailers>()?;
        let HostFutureTrailers::Done(Ok(Some(trailers))) = trailers else {
            return Some(0);
        };
        Some(objects.count_headers_once(trailers))
    }),
    ("wasi:http/types.request-options", |_, object| {
        object.is::<RequestOptions>().then_some(0)
    }),
    // Guests serve no requests.
    ("wasi:http/types.incoming-request", |_, object| {
        object.is::<HostIncomingRequest>().then_some(0)
    }),
    ("wasi:http/types.response-outparam", |_, object| {
        object.is::<HostResponseOutparam>().then_some(0)
    }),
    ("wasi:sockets/network.network", |_, object| {
        object.is::<Network>().then_some(0)
    }),
    // Guests never get other sockets or terminals.
];

impl ResourceTableUsage {
    fn measure(table: &mut ResourceTable) -> Self {
        let mut objects = Self::default();
        for object in table.iter_mut() {
            let content_bytes = RESOURCE_SIZES
                .iter()
                .find_map(|(_, measure)| measure(&mut objects, object));
            objects.bytes += OBJECT_BYTES + content_bytes.unwrap_or(0);
        }
        objects
    }

    /// The size of header fields, unless another object has counted them already.
    fn count_headers_once(&mut self, fields: &HeaderMap) -> usize {
        if fields.is_empty() || !self.counted_headers.insert(std::ptr::from_ref(fields)) {
            return 0;
        }
        fields_bytes(fields)
    }
}

/// The size of header fields.
pub(crate) fn fields_bytes(fields: &HeaderMap) -> usize {
    fields
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + FIELD_BYTES)
        .sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use wit_parser::{Function, FunctionKind, Resolve, Type, TypeDefKind, TypeOwner};

    use super::*;
    use crate::module::world;

    /// Functions outside resources that take texts or lists, and where the memory for them is counted.
    const CALLS: &[(&str, &str)] = &[
        ("hourhand:job/crypto.pbkdf2-block", "nothing is kept"),
        ("hourhand:job/crypto.rsa-sign", "nothing is kept"),
        ("hourhand:job/crypto.rsa-verify", "nothing is kept"),
        ("hourhand:job/host.log", "the job's log"),
        (
            "hourhand:job/host.report-panic",
            "the last one is kept, and cut",
        ),
        (
            "hourhand:job/host.progress",
            "the last one is kept, and cut",
        ),
        ("hourhand:job/host.secret", "nothing is kept"),
        (
            "hourhand:job/http.send",
            "the request under way, with its connection",
        ),
        (
            "hourhand:job/http.write",
            "the request under way, with its connection",
        ),
        ("hourhand:job/jobs.enqueue", "the jobs that it enqueues"),
        (
            "hourhand:job/requests.start",
            "the open requests, with their connections",
        ),
        (
            "hourhand:job/requests.write",
            "the open requests, with their connections",
        ),
        ("hourhand:job/sql.run", "the largest statement or answer"),
        ("hourhand:job/state.get", "the state in its hands"),
        ("hourhand:job/state.set", "the state in its hands"),
        ("hourhand:job/state.delete", "the state in its hands"),
        ("hourhand:job/state.increment", "the state in its hands"),
        ("hourhand:job/steps.begin", "one name is kept"),
        ("hourhand:job/steps.call", "the jobs that it enqueues"),
        ("hourhand:job/steps.end", "ends the attempt"),
        ("hourhand:job/steps.fail", "ends the attempt"),
        ("hourhand:job/steps.sleep", "one name is kept"),
        ("hourhand:job/steps.wait", "one name is kept"),
        ("hourhand:job/steps.wait-any", "20 names are kept"),
        ("hourhand:job/steps.changed", "1,000 names are kept"),
        ("wasi:io/poll.poll", "the list has a bound of its own"),
        (
            "wasi:sockets/ip-name-lookup.resolve-addresses",
            "refused: sockets reach nothing",
        ),
    ];
    /// Resources that a guest never gets.
    const UNREACHABLE_RESOURCES: &[&str] = &[
        "wasi:cli/terminal-input.terminal-input",
        "wasi:cli/terminal-output.terminal-output",
        "wasi:sockets/ip-name-lookup.resolve-address-stream",
        "wasi:sockets/tcp.tcp-socket",
        "wasi:sockets/udp.udp-socket",
        "wasi:sockets/udp.incoming-datagram-stream",
        "wasi:sockets/udp.outgoing-datagram-stream",
    ];

    fn takes_a_list(resolve: &Resolve, function: &Function) -> bool {
        fn has_list(resolve: &Resolve, ty: &Type) -> bool {
            let Type::Id(id) = ty else {
                return *ty == Type::String;
            };
            match &resolve.types[*id].kind {
                TypeDefKind::List(_) => true,
                TypeDefKind::Type(ty) | TypeDefKind::Option(ty) => has_list(resolve, ty),
                TypeDefKind::Record(record) => record
                    .fields
                    .iter()
                    .any(|field| has_list(resolve, &field.ty)),
                TypeDefKind::Tuple(tuple) => tuple.types.iter().any(|ty| has_list(resolve, ty)),
                TypeDefKind::Variant(variant) => variant
                    .cases
                    .iter()
                    .filter_map(|case| case.ty.as_ref())
                    .any(|ty| has_list(resolve, ty)),
                _ => false,
            }
        }
        function
            .params
            .iter()
            .any(|param| has_list(resolve, &param.ty))
    }

    #[test]
    fn every_importable_resource_and_function_is_accounted_for() {
        let mut resources = BTreeSet::new();
        let mut calls = BTreeSet::new();
        for resolve in world::all_importable() {
            let name = |id| {
                let name = resolve.id_of(id).expect("an interface with a name");
                name.split('@').next().unwrap_or_default().to_owned()
            };
            for (_, ty) in &resolve.types {
                if let (TypeDefKind::Resource, TypeOwner::Interface(owner), Some(own)) =
                    (&ty.kind, ty.owner, &ty.name)
                {
                    resources.insert(format!("{}.{own}", name(owner)));
                }
            }

            for (id, interface) in &resolve.interfaces {
                let free = interface
                    .functions
                    .values()
                    .filter(|f| f.kind == FunctionKind::Freestanding);
                let name = name(id);
                // Interfaces that a module exports, or that the host does not call.
                if !["hourhand:job/handler", "wasi:http/incoming-handler"].contains(&name.as_str())
                {
                    calls.extend(
                        free.filter(|f| takes_a_list(resolve, f))
                            .map(|f| format!("{name}.{}", f.name)),
                    );
                }
            }
        }

        let priced = RESOURCE_SIZES
            .iter()
            .map(|(name, _)| *name)
            .chain(UNREACHABLE_RESOURCES.iter().copied());
        assert_eq!(resources, priced.map(str::to_owned).collect());
        assert_eq!(
            calls,
            CALLS.iter().map(|(name, _)| (*name).to_owned()).collect()
        );
    }
}
