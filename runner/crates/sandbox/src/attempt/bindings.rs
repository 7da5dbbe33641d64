//! The generated types of `wit/job.wit`, and the call of a component's handler.
//!
//! The handler's argument is borrowed, so that a job's payload is copied only once, into the guest. The generated
//! `Host` traits are not used: `capabilities/linkers.rs` links the host functions.

#![allow(unreachable_pub, reason = "generated")]

wasmtime::component::bindgen!({
    path: "wit",
    world: "interpreter",
    ownership: Borrowing { duplicate_if_necessary: true },
    exports: { default: async },
    require_store_data_send: true,
});

/// What a handler returns: the job's result, or the failure that the handler reports.
pub(crate) type HandlerResult = Result<Vec<u8>, hourhand::job::types::Failure>;

/// What the handler returned, or the trap that ended it.
pub(super) type GuestCallResult = wasmtime::Result<HandlerResult>;

impl hourhand::job::types::Failure {
    /// A failure that is retried after `after_ms`, or else after the usual backoff.
    pub(super) fn retry(message: String, after_ms: Option<u64>) -> Self {
        Self::Retry(hourhand::job::types::Retry { message, after_ms })
    }
}
