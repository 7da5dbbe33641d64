//! The calls out of a handler: to the runner in a module, and to the thread's test host natively.
//!
//! Both sides have functions of the same names, so a new function of `wit/job.wit` needs no line here.

use std::time::SystemTime;

#[cfg(not(target_family = "wasm"))]
pub(crate) use crate::testing::{jobs, recorder::*, state, steps};
#[cfg(target_family = "wasm")]
pub(crate) use crate::{
    bindings::hourhand::job::{jobs, state, steps},
    guest::*,
    http::exchange as http,
    sql::exchange::exchange as sql,
};

/// What time it is, for the handler.
pub(crate) fn now() -> SystemTime {
    #[cfg(not(target_family = "wasm"))]
    if let Some(time) = time_of_test() {
        return time;
    }
    #[allow(
        clippy::disallowed_methods,
        reason = "the one place of the SDK that reads the clock"
    )]
    SystemTime::now()
}
