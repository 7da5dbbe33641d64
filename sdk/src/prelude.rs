//! What almost every handler uses: `use hourhand_sdk::prelude::*;`.
//!
//! Its `log` is the SDK's [module](crate::log). If your crate also depends on the `log` crate, choose one of the two:
//! `use hourhand_sdk::log;` or `use ::log;`.

pub use crate::log::{self, Level};
#[cfg(not(target_family = "wasm"))]
pub use crate::testing::{Answer, Outcome, SqlAnswer, TestHost};
pub use crate::{
    Context, Due, Failure, FailureExt, Handler, HttpError, Priority, Raw, Refused, SqlError, days,
    handler, hours, milliseconds, minutes, seconds,
};
pub use serde::{Deserialize, Serialize};
