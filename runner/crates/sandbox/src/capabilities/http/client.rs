//! The state shared by the HTTP requests of all jobs: the I/O runtime, and whether requests are allowed at all.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use hourhand_core::clock::{BootTime, boot_time};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::request_error::HttpRequestError;

/// Stops the HTTP requests of all jobs once the runner's lease may have expired. Also holds the
/// runtime for their I/O.
pub(crate) struct HttpLeaseGate {
    io: Option<Handle>,
    permission: watch::Sender<HttpAllowedUntil>,
}

/// Whether requests are allowed, and until when.
#[derive(Debug, Clone, Copy)]
struct HttpAllowedUntil {
    is_allowed: bool,
    until: BootTime,
}

impl HttpLeaseGate {
    pub(crate) fn new(io: Option<Handle>) -> Self {
        Self {
            io,
            permission: watch::Sender::new(HttpAllowedUntil {
                is_allowed: true,
                until: BootTime::NEVER,
            }),
        }
    }

    /// The runtime for requests of `wasi:http`. It is separate from the guests' runtime, where guests would delay them.
    pub(super) fn io_runtime(&self) -> Handle {
        self.io.clone().unwrap_or_else(Handle::current)
    }

    /// Allows requests until `until`, which may be in the past.
    pub(crate) fn allow_until(&self, until: BootTime) {
        let is_allowed = boot_time() < until;
        self.permission.send_if_modified(|permission| {
            let was_allowed = permission.is_allowed;
            *permission = HttpAllowedUntil { is_allowed, until };
            was_allowed != is_allowed
        });
    }

    /// Stops all requests if the deadline set by `allow_until` has passed.
    pub(crate) fn stop_if_expired(&self) {
        self.permission.send_if_modified(|permission| {
            let has_just_expired = permission.is_allowed && permission.until <= boot_time();
            if has_just_expired {
                permission.is_allowed = false;
            }
            has_just_expired
        });
    }

    /// Awaits a part of a request, unless requests are stopped before or meanwhile.
    pub(super) async fn unless_stopped<F: Future>(
        &self,
        mut future: Pin<&mut F>,
    ) -> Result<F::Output, HttpRequestError> {
        let mut stopped = pin!(async {
            // The sender lives as long as `self`, so that there is always a result.
            let _ = self
                .permission
                .subscribe()
                .wait_for(|permission| !permission.is_allowed)
                .await;
        });

        poll_fn(|cx| {
            // Reads the clock, because the machine may just have resumed from suspend.
            if boot_time() < self.permission.borrow().until {
                if let Poll::Ready(output) = future.as_mut().poll(cx) {
                    return Poll::Ready(Ok(output));
                }
                ready!(stopped.as_mut().poll(cx));
            }
            Poll::Ready(Err(HttpRequestError::store_unreachable()))
        })
        .await
    }
}
