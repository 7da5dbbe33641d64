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

use crate::HandlerFileFormat;
use crate::attempt::log::JobLog;
use crate::capabilities::HostLinkers;
use crate::capabilities::gateway::IoGateway;
use crate::limits::host_usage::HeldHostResources;
use crate::module::load::HandlerModule;

pub(crate) use client::SharedHttpClient;
pub use connect::proxy::{HttpProxy, ProxyBypassList};
pub use connect::resolve::DnsResolver;
use job_requests::JobHttpContext;
pub use network::HttpConnectionStats;
pub(crate) use network::HttpTransport;
pub use origin::HttpSettingError;
pub use own_client::{HttpSendError, RunnerHttpClient};

/// The maximum memory of one set of header fields, in bytes.
const FIELDS_BYTES_MAX: usize = 32 << 10;
/// The longest method of a request, and its longest path with query, in bytes.
const METHOD_BYTES_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 16 << 10;
/// The most that a guest may write of a body at once, in bytes.
const WRITE_BYTES_MAX: usize = 16 << 10;
/// The memory of a body that a guest writes: one chunk is queued while another is written.
pub(crate) const BODY_BYTES: usize = 2 * WRITE_BYTES_MAX;

pub(crate) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    host::link(linkers)?;
    concurrent::link(linkers)?;
    wasi::link(linkers)
}

pub(crate) struct GuestHttpState {
    pub(crate) context: WasiHttpCtx,
    pub(crate) hooks: HttpHooks,
    /// What became of the request, if the handler is a webhook.
    pub(crate) delivery: Option<webhook::WebhookDelivery>,
    current: host::CurrentRequest,
    concurrent: concurrent::ConcurrentRequests,
}

/// Replaces the HTTP client of wasmtime-wasi-http with ours.
pub(crate) struct HttpHooks {
    client: Arc<SharedHttpClient>,
    /// The I/O runtime, for a guest with directories: it runs in the runtime of its file calls, which has no sockets.
    io_runtime: Option<Handle>,
    outside: Arc<IoGateway>,
    module: HandlerModule,
    deadline: Monotonic,
    log: Arc<JobLog>,
    /// Created at the first request: most jobs send none.
    requests: Option<StartedRequests>,
    pub(super) step_gate: StepGate,
}

struct StartedRequests {
    job: Arc<JobHttpContext>,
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

impl GuestHttpState {
    pub(crate) fn new(
        lease_gate: &Arc<SharedHttpClient>,
        gateway: &Arc<IoGateway>,
        module: &HandlerModule,
        deadline: Monotonic,
        log: &Arc<JobLog>,
    ) -> Self {
        let mut context = WasiHttpCtx::new();
        context.set_field_size_limit(FIELDS_BYTES_MAX);

        let hooks = HttpHooks {
            client: Arc::clone(lease_gate),
            io_runtime: (!gateway.grants.dirs.is_empty()).then(|| lease_gate.io_runtime()),
            outside: Arc::clone(gateway),
            module: module.clone(),
            deadline,
            log: Arc::clone(log),
            requests: None,
            step_gate: StepGate::Open,
        };
        Self {
            context,
            hooks,
            delivery: None,
            current: host::CurrentRequest::default(),
            concurrent: concurrent::ConcurrentRequests::default(),
        }
    }

    /// Memory and connections that its requests hold.
    pub(crate) fn host_resources(&self) -> HeldHostResources {
        let Some(requests) = &self.hooks.requests else {
            return HeldHostResources::default();
        };

        let is_webhook = self.hooks.module.format() == HandlerFileFormat::Webhook;
        let has_single_request = is_webhook || self.current.is_in_progress();
        let connections_min = self.concurrent.open_count().max(has_single_request.into());
        requests.job.host_resources(connections_min)
    }

    /// The message of the last denial, with the missing line of the manifest.
    pub(crate) fn last_denial(&self) -> Option<String> {
        self.hooks.requests.as_ref()?.job.last_denial()
    }
}

impl HttpHooks {
    fn io_runtime(&self) -> Handle {
        self.io_runtime
            .clone()
            .unwrap_or_else(|| self.client.io_runtime())
    }

    fn requests(&mut self) -> &mut StartedRequests {
        self.requests.get_or_insert_with(|| {
            let manifest = self.outside.grants.manifest_file_for(self.module.name());
            let job = JobHttpContext::new(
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
