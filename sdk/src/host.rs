//! Routes a handler's calls to the runner in WebAssembly, or to the test host in native code.
//!
//! Both sides have functions of the same names, so a new function of `wit/job.wit` needs no line here.

use std::time::SystemTime;

#[cfg(not(target_family = "wasm"))]
pub(crate) use crate::testing::{async_host::AsyncHost, jobs, recorder::*, state, steps};
#[cfg(target_family = "wasm")]
pub(crate) use crate::{
    bindings::hourhand::job::{jobs, state, steps},
    guest::*,
    http::async_host::AsyncHost,
    http::exchange as http,
    sql::exchange::exchange as sql,
};

/// The system's time, unless a test has set another.
pub(crate) fn now() -> SystemTime {
    #[cfg(not(target_family = "wasm"))]
    if let Some(time) = mocked_time() {
        return time;
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the one place of the SDK that reads the clock"
    )]
    SystemTime::now()
}
