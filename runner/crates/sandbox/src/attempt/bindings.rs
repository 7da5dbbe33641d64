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
