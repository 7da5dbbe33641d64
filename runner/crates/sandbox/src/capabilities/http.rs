//! HTTP requests of guests (`wasi:http`), only to targets that their grants allow.
//!
//! The HTTP client is our own. It normalises the target, compares it with the grants, resolves its name once, checks the
//! address and connects to that address. So neither a second lookup nor another notation bypasses the check. Requests
//! run on the I/O threads, because guests may occupy the guest threads. Requests end with the job. Jobs share neither
//! connections nor TLS sessions.

mod address;
mod answers;
mod body;
mod client;
pub(crate) mod grant;
mod host;
mod job_requests;
pub(crate) mod log;
mod network;
pub(crate) mod origin;
mod request_error;
mod send;
mod target;

#[cfg(test)]
mod tests;

use std::future::Future;
use std::sync::Arc;

use hourhand_core::clock::Monotonic;
use http::Request;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpCtx, WasiHttpHooks};

use crate::attempt::log::JobLog;
use crate::capabilities::outside::Outside;
use crate::limits::host_usage::Held;
use crate::module::load::Module;

pub(crate) use client::Client;
pub(crate) use host::link;
use job_requests::JobRequests;
pub(crate) use network::Network;
pub use network::resolve::Resolver;

/// The maximum memory of one set of header fields, in bytes.
const FIELDS_BYTES_MAX: usize = 32 << 10;
/// The most that a guest may write of a body at once, in bytes.
const WRITE_BYTES_MAX: usize = 16 << 10;
/// The memory of a body that a guest writes: one chunk is queued while another is written.
pub(crate) const BODY_BYTES: usize = 2 * WRITE_BYTES_MAX;

pub(crate) struct GuestHttp {
    pub(crate) context: WasiHttpCtx,
    pub(crate) hooks: Hooks,
}

/// Replaces the HTTP client of wasmtime-wasi-http with ours.
pub(crate) struct Hooks {
    client: Arc<Client>,
    /// Where requests run; `None` for the current runtime. A guest with directories runs in the runtime of its file
    /// calls.
    io: Option<Handle>,
    outside: Arc<Outside>,
    module: Module,
    deadline: Monotonic,
    log: Arc<JobLog>,
    /// Created at the first request: most jobs send none.
    calls: Option<(Arc<JobRequests>, JoinSet<()>)>,
}

impl GuestHttp {
    pub(crate) fn new(
        client: &Arc<Client>,
        outside: &Arc<Outside>,
        module: &Module,
        deadline: Monotonic,
        log: &Arc<JobLog>,
    ) -> Self {
        let mut context = WasiHttpCtx::new();
        context.set_field_size_limit(FIELDS_BYTES_MAX);
        let hooks = Hooks {
            client: Arc::clone(client),
            io: (!outside.grants.dirs.is_empty()).then(|| client.io()),
            outside: Arc::clone(outside),
            module: module.clone(),
            deadline,
            log: Arc::clone(log),
            calls: None,
        };
        Self { context, hooks }
    }

    /// Memory and connections that its requests hold.
    pub(crate) fn held(&self) -> Held {
        self.hooks.calls.as_ref().map_or_else(Held::default, |(calls, _)| calls.held())
    }

    /// The message of the last denial, with the missing line of the manifest.
    pub(crate) fn denied(&self) -> Option<String> {
        self.hooks.calls.as_ref().and_then(|(calls, _)| calls.denied())
    }
}

impl Hooks {
    fn calls(&mut self) -> &mut (Arc<JobRequests>, JoinSet<()>) {
        self.calls.get_or_insert_with(|| {
            let (client, log) = (Arc::clone(&self.client), Arc::clone(&self.log));
            let manifest = format!("{}.toml", self.module.name());
            let calls = JobRequests::new(client, Arc::clone(&self.outside), manifest, self.deadline, log);
            (Arc::new(calls), JoinSet::new())
        })
    }
}

/// The result for the guest: the response, and a future that the library needs and that does nothing here.
type Sent = dyn Future<Output = Result<(http::Response<WasiBody>, Box<Beside>), Error>> + Send;
type Beside = dyn Future<Output = Result<(), Error>> + Send;

impl WasiHttpHooks for Hooks {
    /// The client sets the Host header itself.
    fn set_host_header(&mut self) -> bool {
        false
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        WRITE_BYTES_MAX
    }

    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _processed: Box<Beside>,
    ) -> Box<Sent> {
        let io = self.io.clone().unwrap_or_else(|| self.client.io());
        let (answered, answer) = oneshot::channel();
        let (calls, running) = self.calls();
        // Removes requests that have ended.
        while running.try_join_next().is_some() {}
        if let Some(code) = calls.refused_unseen(request.method(), running.len()) {
            return Box::new(async { Err(code) });
        }
        let held = calls.hold(&request);
        let request = request.map(|body| body::Outgoing::new(body, io.clone()));
        let sent = send::send(Arc::clone(calls), request, options, answered);
        running.spawn_on(async move { (sent.await, held).0 }, &io);
        Box::new(async move {
            let response = answer.await.unwrap_or(Err(Error::ConnectionTerminated))?;
            let nothing: Box<Beside> = Box::new(async { Ok(()) });
            Ok((response, nothing))
        })
    }
}
