//! The state shared by the HTTP requests of all jobs: the I/O runtime, and whether requests are allowed at all.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use hourhand_core::clock::{BootTime, boot_time};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::request_error::RequestError;

pub(crate) struct Client {
    io: Option<Handle>,
    allowed: watch::Sender<Allowed>,
}

/// Whether requests are allowed, and until when.
#[derive(Debug, Clone, Copy)]
struct Allowed {
    open: bool,
    until: BootTime,
}

impl Client {
    pub(crate) fn new(io: Option<Handle>) -> Self {
        Self {
            io,
            allowed: watch::Sender::new(Allowed {
                open: true,
                until: BootTime::NEVER,
            }),
        }
    }

    /// The runtime for requests of `wasi:http`. It is separate from the guests' runtime, where guests would delay them.
    pub(super) fn io(&self) -> Handle {
        self.io.clone().unwrap_or_else(Handle::current)
    }

    /// Allows requests until `until`, which may be in the past.
    pub(crate) fn allow_until(&self, until: BootTime) {
        let is_allowed = boot_time() < until;
        self.allowed.send_if_modified(|permission| {
            let was_allowed = permission.open;
            *permission = Allowed {
                open: is_allowed,
                until,
            };
            was_allowed != is_allowed
        });
    }

    /// Stops all requests if the deadline set by `allow_until` has passed.
    pub(crate) fn check_time(&self) {
        self.allowed.send_if_modified(|permission| {
            let has_just_expired = permission.open && permission.until <= boot_time();
            if has_just_expired {
                permission.open = false;
            }
            has_just_expired
        });
    }

    /// Does a step of a request, unless requests are stopped before or meanwhile.
    pub(super) async fn unless_stopped<F: Future>(
        &self,
        mut step: Pin<&mut F>,
    ) -> Result<F::Output, RequestError> {
        let mut stopped = pin!(async {
            // The sender lives as long as `self`, so that there is always a result.
            let _ = self
                .allowed
                .subscribe()
                .wait_for(|permission| !permission.open)
                .await;
        });

        poll_fn(|cx| {
            // Reads the clock, because the machine may just have resumed from suspend.
            if boot_time() < self.allowed.borrow().until {
                if let Poll::Ready(output) = step.as_mut().poll(cx) {
                    return Poll::Ready(Ok(output));
                }
                ready!(stopped.as_mut().poll(cx));
            }
            Poll::Ready(Err(RequestError::out_of_touch()))
        })
        .await
    }
}
