//! The data of one running job. The functions that it may call are in `capabilities`.

use std::collections::BTreeMap;
use std::sync::Arc;

use hourhand_core::clock::Monotonic;
use wasmtime::component::Resource;
use wasmtime_wasi::p2::bindings::io::poll::HostPollable;
use wasmtime_wasi::p2::bindings::io::streams::HostInputStream;
use wasmtime_wasi::p2::{DynInputStream, DynPollable};
use wasmtime_wasi::{WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtxView, WasiHttpView};

use super::activity::GuestActivity;
use super::command::WasiCommandIo;
use super::direct::GuestHeap;
use super::log::JobLog;
use super::preview1::DirectoryListing;
use super::stop::StopSignal;
use super::time_spent::TimeSpent;
use super::wasi_context::LazyWasiContext;
use crate::capabilities::AttemptCapabilityData;
use crate::capabilities::files::thread_pools::OpenFiles;
use crate::journal::SeededRng;
use crate::limits::host_usage::HostResourceUsage;
use crate::limits::limiter::JobMemoryLimiter;
use crate::limits::ticker::EpochTickGuard;
use crate::module::load::HandlerModule;

/// The data in the wasmtime store of one attempt.
pub(crate) struct GuestInstanceData {
    /// WASI, with the table of the resources that the host holds for the guest.
    pub(crate) wasi: LazyWasiContext,
    pub(crate) memory: JobMemoryLimiter,
    pub(crate) usage: HostResourceUsage,
    pub(crate) open_files: Option<OpenFiles>,
    /// Directories that a plain program is listing, by their descriptors.
    pub(crate) listings: BTreeMap<i32, DirectoryListing>,
    pub(crate) activity: Arc<GuestActivity>,
    pub(crate) tick_guard: EpochTickGuard,
    /// Set when the guest has ended.
    pub(crate) time_spent: TimeSpent,
    pub(crate) stop: StopSignal,
    pub(crate) log: Arc<JobLog>,
    pub(crate) panic: Option<GuestPanicReport>,
    pub(crate) capabilities: AttemptCapabilityData,
    /// The end of the grace period of a cancelled guest that has called `is-cancelled`.
    pub(crate) cancel_grace_end: Option<Monotonic>,
    pub(crate) module: HandlerModule,
    pub(crate) command: Option<WasiCommandIo>,
    /// The seeded random generator of a plain program, if its attempt is recorded or replayed.
    pub(crate) rng: Option<SeededRng>,
    /// The heap of a directly run handler. Set only while the handler may call the host.
    pub(crate) heap: Option<Arc<GuestHeap>>,
    subscriptions: Vec<SharedStreamPollable>,
}

/// The one pollable of an input stream, and the number of handles that the guest has to it.
struct SharedStreamPollable {
    stream: u32,
    pollable: u32,
    handles: usize,
}

/// The report of the guest's panic hook. The last one counts.
#[derive(Debug)]
pub(crate) struct GuestPanicReport {
    pub(crate) message: String,
    pub(crate) file: String,
    pub(crate) line: u32,
}

/// The parts of a [`GuestInstanceData`] that enforce the limits of an attempt.
pub(crate) struct AttemptLimiters {
    pub(crate) memory: JobMemoryLimiter,
    pub(crate) usage: HostResourceUsage,
    pub(crate) open_files: Option<OpenFiles>,
    pub(crate) activity: Arc<GuestActivity>,
    pub(crate) tick_guard: EpochTickGuard,
    pub(crate) stop: StopSignal,
    pub(crate) log: Arc<JobLog>,
}

impl GuestInstanceData {
    pub(crate) fn new(
        module: &HandlerModule,
        limiters: AttemptLimiters,
        wasi: LazyWasiContext,
        capabilities: AttemptCapabilityData,
        command: Option<WasiCommandIo>,
    ) -> Self {
        let AttemptLimiters {
            memory,
            usage,
            open_files,
            activity,
            tick_guard,
            stop,
            log,
        } = limiters;

        Self {
            wasi,
            memory,
            usage,
            open_files,
            listings: BTreeMap::new(),
            activity,
            tick_guard,
            time_spent: TimeSpent::default(),
            stop,
            log,
            panic: None,
            capabilities,
            cancel_grace_end: None,
            module: module.clone(),
            command,
            rng: None,
            heap: None,
            subscriptions: Vec::new(),
        }
    }

    /// A pollable for `stream`. The JavaScript interpreter requests one before each read, and drops
    /// none. So all handles for a stream share one resource, and only the store's limit on handles
    /// bounds their number.
    pub(crate) fn subscribe(
        &mut self,
        stream: Resource<DynInputStream>,
    ) -> wasmtime::Result<Resource<DynPollable>> {
        let stream_id = stream.rep();
        for subscription in &mut self.subscriptions {
            if subscription.stream == stream_id {
                subscription.handles += 1;
                return Ok(Resource::new_own(subscription.pollable));
            }
        }

        let pollable = HostInputStream::subscribe(self.wasi.ctx().table, stream)?;
        self.subscriptions.push(SharedStreamPollable {
            stream: stream_id,
            pollable: pollable.rep(),
            handles: 1,
        });
        Ok(pollable)
    }

    /// Drops a handle to any pollable, and with the last handle the pollable itself.
    pub(crate) fn drop_pollable(&mut self, pollable: u32) -> wasmtime::Result<()> {
        let shared_index = self
            .subscriptions
            .iter()
            .position(|subscription| subscription.pollable == pollable);
        if let Some(index) = shared_index {
            let subscription = &mut self.subscriptions[index];
            subscription.handles -= 1;
            if subscription.handles > 0 {
                return Ok(());
            }
            self.subscriptions.swap_remove(index);
        }

        HostPollable::drop(self.wasi.ctx().table, Resource::new_own(pollable))
    }

    /// The file name of the handler's manifest.
    pub(crate) fn manifest_file(&self) -> String {
        self.capabilities
            .grants()
            .manifest_file_for(self.module.name())
    }
}

impl WasiView for GuestInstanceData {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        self.wasi.ctx()
    }
}

impl WasiHttpView for GuestInstanceData {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        let http = &mut self.capabilities.http;
        WasiHttpCtxView {
            ctx: &mut http.context,
            table: self.wasi.ctx().table,
            hooks: &mut http.hooks,
        }
    }
}
