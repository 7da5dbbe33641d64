//! The state shared by the HTTP requests of all jobs: the I/O runtime, DNS lookups, and whether requests are allowed at
//! all. Connections are not shared.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use hourhand_core::clock::{BootTime, boot_time};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use super::network::resolve::{Resolver, SystemResolver};
use super::request_error::RequestError;

/// The maximum number of concurrent DNS lookups per handler. The global limit is far higher, so a handler whose names
/// never resolve delays only its own jobs.
pub(super) const LOOKUPS_OF_HANDLER_MAX: usize = 8;

pub(crate) struct Client {
    io: Option<Handle>,
    pub(super) resolver: Arc<dyn Resolver>,
    /// The lookup semaphore of each handler that has jobs or lookups in progress.
    lookups: Mutex<HashMap<String, Weak<Semaphore>>>,
    allowed: watch::Sender<Allowed>,
}

/// Whether requests are allowed, and until when.
#[derive(Debug, Clone, Copy)]
struct Allowed {
    open: bool,
    until: BootTime,
}

impl Client {
    pub(crate) fn new(io: Option<Handle>, resolver: Option<Arc<dyn Resolver>>) -> Self {
        Self {
            io,
            resolver: resolver.unwrap_or_else(|| Arc::new(SystemResolver::new())),
            lookups: Mutex::default(),
            allowed: watch::Sender::new(Allowed { open: true, until: BootTime::NEVER }),
        }
    }

    /// The runtime for requests. It is separate from the guests' runtime, where guests would delay them.
    pub(super) fn io(&self) -> Handle {
        self.io.clone().unwrap_or_else(Handle::current)
    }

    pub(super) fn lookups_of(&self, handler: &str) -> Arc<Semaphore> {
        let mut all = self.lookups.lock();
        if let Some(turns) = all.get(handler).and_then(Weak::upgrade) {
            return turns;
        }
        all.retain(|_, turns| turns.strong_count() > 0);
        let turns = Arc::new(Semaphore::new(LOOKUPS_OF_HANDLER_MAX));
        all.insert(handler.to_owned(), Arc::downgrade(&turns));
        turns
    }

    /// Allows requests until `until`, which may be in the past.
    pub(crate) fn allow_until(&self, until: BootTime) {
        let open = boot_time() < until;
        self.allowed
            .send_if_modified(|allowed| std::mem::replace(allowed, Allowed { open, until }).open != open);
    }

    /// Stops all requests if the deadline set by `allow_until` has passed.
    pub(crate) fn check_time(&self) {
        self.allowed.send_if_modified(|allowed| {
            let over = allowed.open && allowed.until <= boot_time();
            allowed.open &= !over;
            over
        });
    }

    /// Resolves when requests are stopped.
    pub(super) async fn stopped(&self) -> RequestError {
        // The machine may just have resumed from suspend.
        self.check_time();
        // The sender lives as long as `self`, so that there is always a result.
        let _ = self.allowed.subscribe().wait_for(|allowed| !allowed.open).await;
        RequestError::out_of_touch()
    }
}
