//! HTTP requests of guests, only to targets that their grants allow. The SDKs send them through `host.rs` or
//! `concurrent.rs`, and all other modules through `wasi.rs`.
//!
//! The HTTP client is our own. It normalises the target, compares it with the grants, resolves its name once, checks the
//! address and connects to that address. So neither a second lookup nor another notation bypasses the check. Requests
//! end with the job. The jobs of one handler share connections and TLS sessions; two handlers never do.

mod address;
mod answers;
mod body;
mod client;
mod concurrent;
pub(crate) mod connect;
pub(crate) mod grant;
mod host;
mod job_requests;
pub(crate) mod log;
mod network;
pub(crate) mod origin;
mod own_client;
pub(crate) mod probe;
mod request_error;
mod send;
mod span;
mod steps;
mod target;
pub(crate) mod waits;
mod wasi;
pub(crate) mod webhook;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use hourhand_core::clock::Monotonic;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use wasmtime_wasi_http::WasiHttpCtx;

use crate::Format;
use crate::attempt::log::JobLog;
use crate::capabilities::Linkers;
use crate::capabilities::outside::Outside;
use crate::limits::host_usage::Held;
use crate::module::load::Module;

pub(crate) use client::Client;
pub use connect::proxy::{NoProxy, Proxy};
pub use connect::resolve::Resolver;
use job_requests::JobRequests;
pub use network::HttpConnections;
pub(crate) use network::Network;
pub use own_client::OwnClient;

/// The maximum memory of one set of header fields, in bytes.
const FIELDS_BYTES_MAX: usize = 32 << 10;
/// The longest method of a request, and its longest path with query, in bytes.
const METHOD_BYTES_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 16 << 10;
/// The most that a guest may write of a body at once, in bytes.
const WRITE_BYTES_MAX: usize = 16 << 10;
/// The memory of a body that a guest writes: one chunk is queued while another is written.
pub(crate) const BODY_BYTES: usize = 2 * WRITE_BYTES_MAX;

pub(crate) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    host::link(linkers)?;
    concurrent::link(linkers)?;
    wasi::link(linkers)
}

pub(crate) struct GuestHttp {
    pub(crate) context: WasiHttpCtx,
    pub(crate) hooks: Hooks,
    /// What became of the request, if the handler is a webhook.
    pub(crate) delivery: Option<webhook::Delivery>,
    current: host::Current,
    concurrent: concurrent::Concurrent,
}

/// Replaces the HTTP client of wasmtime-wasi-http with ours.
pub(crate) struct Hooks {
    client: Arc<Client>,
    /// The I/O runtime, for a guest with directories: it runs in the runtime of its file calls, which has no sockets.
    io: Option<Handle>,
    outside: Arc<Outside>,
    module: Module,
    deadline: Monotonic,
    log: Arc<JobLog>,
    /// Created at the first request: most jobs send none.
    calls: Option<StartedRequests>,
    pub(super) step_gate: StepGate,
}

struct StartedRequests {
    job: Arc<JobRequests>,
    /// One task for each request of `wasi:http`. Dropping the set aborts them.
    tasks: JoinSet<()>,
}

/// Denies requests of `wasi:http` while a handler with steps is outside a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StepGate {
    /// The handler has no steps, or is inside one.
    Open,
    /// The handler is outside a step.
    Closed,
    /// The handler has tried a request outside a step. The hook can't trap, so the attempt fails later.
    Violated,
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
            step_gate: StepGate::Open,
        };
        Self {
            context,
            hooks,
            delivery: None,
            current: host::Current::default(),
            concurrent: concurrent::Concurrent::default(),
        }
    }

    /// Memory and connections that its requests hold.
    pub(crate) fn held(&self) -> Held {
        let Some(requests) = &self.hooks.calls else {
            return Held::default();
        };

        let is_webhook = self.hooks.module.format() == Format::Webhook;
        let has_single_request = is_webhook || self.current.is_under_way();
        let connections_min = self.concurrent.open().max(has_single_request.into());
        requests.job.held(connections_min)
    }

    /// The message of the last denial, with the missing line of the manifest.
    pub(crate) fn denied(&self) -> Option<String> {
        self.hooks.calls.as_ref()?.job.denied()
    }
}

impl Hooks {
    fn io(&self) -> Handle {
        self.io.clone().unwrap_or_else(|| self.client.io())
    }

    fn calls(&mut self) -> &mut StartedRequests {
        self.calls.get_or_insert_with(|| {
            let manifest = self.outside.grants.manifest_of(self.module.name());
            let job = JobRequests::new(
                Arc::clone(&self.client),
                Arc::clone(&self.outside),
                manifest,
                self.deadline,
                Arc::clone(&self.log),
            );

            StartedRequests {
                job: Arc::new(job),
                tasks: JoinSet::new(),
            }
        })
    }
}
