//! What a handler may reach beyond its own memory. Each capability is a directory:
//!
//! - `grant.rs` reads its keys of the manifest, and applies the operator's ceiling.
//! - `host.rs` has its host functions and their limits. [`HostLinkers`] links them for every kind of handler.
//! - Its calls to the outside go through [`RecordReplayGateway::call`].

mod crypto;
pub(crate) mod files;
pub(crate) mod gateway;
mod host;
pub(crate) mod http;
pub(crate) mod jobs;
mod linkers;
pub(crate) mod sql;
pub(crate) mod state;
pub(crate) mod steps;

use std::sync::Arc;

use hourhand_core::effects::HandlerEffects;

use self::gateway::RecordReplayGateway;
use self::http::{GuestHttpState, HttpOutsideStepCheck};
use self::jobs::ChildJobBuffer;
use self::linkers::HostFunctionName;
use self::sql::endpoint::PostgresEndpoint;
use self::state::HandlerStateBuffer;
use crate::GuestJob;
use crate::grants::Grants;
use crate::limits::held_resources::HeldHostResources;

pub(crate) use linkers::HostLinkers;

/// Host calls of one attempt, without those of the log. One more traps the guest.
pub const HOST_CALLS_MAX: u64 = 10_000_000;

/// The guest has made too many host calls.
#[derive(Debug, thiserror::Error)]
#[error("more than {HOST_CALLS_MAX} host calls in one attempt")]
pub(crate) struct TooManyHostCallsError;

/// Adds the host functions of all capabilities.
pub(crate) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    crypto::link(linkers)?;
    host::link(linkers)?;
    http::link(linkers)?;
    jobs::link(linkers)?;
    sql::link(linkers)?;
    state::link(linkers)?;
    steps::link(linkers)
}

/// What the capabilities keep for one attempt.
pub(crate) struct AttemptCapabilityData {
    gateway: Arc<RecordReplayGateway>,
    host_calls: u64,
    /// The last refusal for lack of a grant.
    last_denial: Option<String>,
    /// The last refusal for a limit.
    last_limit_refusal: Option<String>,
    pub(crate) http: GuestHttpState,
    /// `None` without a grant.
    jobs: Option<Box<ChildJobBuffer>>,
    /// `None` until the first access.
    state: Option<Box<HandlerStateBuffer>>,
    /// `None` until a driver connects.
    postgres_endpoint: Option<Box<PostgresEndpoint>>,
    /// `None` for a handler without steps.
    steps: Option<Box<steps::WorkflowStepCursor>>,
}

impl AttemptCapabilityData {
    pub(crate) fn new(
        gateway: Arc<RecordReplayGateway>,
        mut http: GuestHttpState,
        job: &GuestJob,
    ) -> Self {
        let may_enqueue = gateway.grants.enqueue.is_some();
        let jobs = may_enqueue.then(|| Box::new(ChildJobBuffer::for_parent(job)));

        let steps = steps::WorkflowStepCursor::for_job(job);
        if steps.is_some() {
            http.hooks.step_check = HttpOutsideStepCheck::Forbidden;
        }

        Self {
            gateway,
            host_calls: 0,
            last_denial: None,
            last_limit_refusal: None,
            http,
            jobs,
            state: None,
            postgres_endpoint: None,
            steps,
        }
    }

    /// In a repeat: the method of a request that an earlier run has sent, and this one hasn't made.
    pub(crate) fn left_out_method(&self) -> Option<String> {
        let recorder = self.gateway.recorder().filter(|it| !it.is_replay())?;
        recorder.http.lock().left_out_method()
    }

    pub(crate) fn grants(&self) -> &Grants {
        &self.gateway.grants
    }

    /// Whether a grant lets the attempt use much host memory. Objects of `wasi:http` need no grant.
    pub(crate) fn may_use_much_host_memory(&self) -> bool {
        let grants = self.grants();
        !grants.dirs.is_empty()
            || !grants.http.allow.is_empty()
            || grants.enqueue.is_some()
            || grants.state.is_some()
    }

    pub(crate) fn host_resources(&self) -> HeldHostResources {
        let mut held = self.http.host_resources();
        held.bytes += self.jobs.as_ref().map_or(0, |jobs| jobs.bytes());
        held.bytes += self.state.as_ref().map_or(0, |state| state.bytes());
        held
    }

    /// The last denial. A denied HTTP request takes precedence over other denials.
    pub(crate) fn last_denial(&self) -> Option<String> {
        self.http.last_denial().or_else(|| self.last_denial.clone())
    }

    /// The last refusal for a limit on counts or bytes, with the same precedence.
    pub(crate) fn last_limit_refusal(&self) -> Option<String> {
        let of_request = self.http.last_limit_refusal();
        of_request.or_else(|| self.last_limit_refusal.clone())
    }

    /// Takes the jobs and state to commit with the job's completion; `None` if there are none.
    pub(crate) fn take_effects(&mut self) -> Option<Box<HandlerEffects>> {
        let enqueued_jobs = self.jobs.take();
        let state_buffer = self.state.take();

        let effects = HandlerEffects {
            children: enqueued_jobs
                .map(|jobs| jobs.into_jobs())
                .unwrap_or_default(),
            state: state_buffer.map(|buffer| buffer.into_effects()),
        };
        (!effects.is_empty()).then(|| Box::new(effects))
    }

    /// Counts a host call. Traps if the rules of steps or the limit of calls forbid it.
    fn admit_call(&mut self, name: HostFunctionName) -> wasmtime::Result<()> {
        if let Some(steps) = &self.steps {
            steps.admit_host_call(name.interface, name.function)?;
        }

        self.host_calls += 1;
        if self.host_calls > HOST_CALLS_MAX {
            self.last_limit_refusal = Some(TooManyHostCallsError.to_string());
            return Err(TooManyHostCallsError.into());
        }
        Ok(())
    }
}
