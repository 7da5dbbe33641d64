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
mod request_phases;
mod send;
mod span;
mod target;
pub(crate) mod waits;
mod wasi;
pub(crate) mod webhook;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use wasmtime_wasi_http::WasiHttpCtx;

use crate::HandlerFileFormat;
use crate::attempt::activity::GuestActivity;
use crate::attempt::log::JobLog;
use crate::capabilities::HostLinkers;
use crate::capabilities::gateway::RecordReplayGateway;
use crate::limits::held_resources::HeldHostResources;
use crate::module::load::HandlerModule;

pub(crate) use client::HttpLeaseGate;
pub use connect::proxy::{HttpProxy, ProxyBypassList};
pub use connect::resolve::DnsResolver;
use job_requests::AttemptHttpTracker;
pub use network::HttpConnectionStats;
pub(crate) use network::PooledHttpClient;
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
    pub(crate) hooks: WasiHttpSendHooks,
    /// What became of the request, if the handler is a webhook.
    pub(crate) delivery: Option<webhook::WebhookDeliveryStatus>,
    current: host::GuestSerialHttpRequest,
    concurrent: concurrent::GuestOpenHttpRequests,
}

/// Replaces the HTTP client of wasmtime-wasi-http with ours.
pub(crate) struct WasiHttpSendHooks {
    lease_gate: Arc<HttpLeaseGate>,
    /// The I/O runtime, for a guest with directories: it runs in the runtime of its file calls, which has no sockets.
    io_runtime: Option<Handle>,
    gateway: Arc<RecordReplayGateway>,
    module: HandlerModule,
    activity: Arc<GuestActivity>,
    log: Arc<JobLog>,
    /// Created at the first request: most jobs send none.
    requests: Option<HttpContextAndTasks>,
    pub(super) step_check: HttpOutsideStepCheck,
}

struct HttpContextAndTasks {
    job: Arc<AttemptHttpTracker>,
    /// One task for each request of `wasi:http`; `None` before the first. Dropping the set aborts them.
    tasks: Option<JoinSet<()>>,
}

/// Denies requests of `wasi:http` while a handler with steps is outside a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HttpOutsideStepCheck {
    /// The handler has no steps, or is inside one.
    Allowed,
    /// The handler is outside a step.
    Forbidden,
    /// The handler has tried a request outside a step. The hook can't trap, so the attempt fails later.
    Violated,
}

impl GuestHttpState {
    pub(crate) fn new(
        lease_gate: &Arc<HttpLeaseGate>,
        gateway: &Arc<RecordReplayGateway>,
        module: &HandlerModule,
        activity: &Arc<GuestActivity>,
        log: &Arc<JobLog>,
    ) -> Self {
        let mut context = WasiHttpCtx::new();
        context.set_field_size_limit(FIELDS_BYTES_MAX);

        let hooks = WasiHttpSendHooks {
            lease_gate: Arc::clone(lease_gate),
            io_runtime: (!gateway.grants.dirs.is_empty()).then(|| lease_gate.io_runtime()),
            gateway: Arc::clone(gateway),
            module: module.clone(),
            activity: Arc::clone(activity),
            log: Arc::clone(log),
            requests: None,
            step_check: HttpOutsideStepCheck::Allowed,
        };
        Self {
            context,
            hooks,
            delivery: None,
            current: host::GuestSerialHttpRequest::default(),
            concurrent: concurrent::GuestOpenHttpRequests::default(),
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

    /// The message of the last request that exceeded a limit on counts or bytes.
    pub(crate) fn last_limit_refusal(&self) -> Option<String> {
        self.hooks.requests.as_ref()?.job.last_limit_refusal()
    }

    /// Why a repeat after a conflict has failed, if one of its requests differed from those of the earlier run.
    pub(crate) fn changed_request(&self) -> Option<String> {
        self.hooks.requests.as_ref()?.job.changed_request()
    }
}

impl WasiHttpSendHooks {
    fn io_runtime(&self) -> Handle {
        self.io_runtime
            .clone()
            .unwrap_or_else(|| self.lease_gate.io_runtime())
    }

    fn requests(&mut self) -> &mut HttpContextAndTasks {
        self.requests.get_or_insert_with(|| {
            let manifest = self.gateway.grants.manifest_file_for(self.module.name());
            let job = AttemptHttpTracker::new(
                Arc::clone(&self.lease_gate),
                Arc::clone(&self.gateway),
                manifest,
                Arc::clone(&self.activity),
                Arc::clone(&self.log),
            );

            HttpContextAndTasks {
                job: Arc::new(job),
                tasks: None,
            }
        })
    }
}
