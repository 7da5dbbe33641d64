//! What all parts of Hourhand share: jobs, names, outcomes and the clock. Programs use it through
//! the crate `hourhand`.

pub mod aliases;
pub mod backoff;
pub mod call_stack;
pub mod clock;
pub mod cpu_usage;
pub mod effects;
pub mod hex;
pub mod job;
pub mod names;
pub mod outbox;
pub mod outcome;
pub mod steps;
pub mod throttled;
pub mod tls;
pub mod troubles;
pub mod words;

/// Converts an error into its message, so that it fits `impl Into<String>`, and `?` works in a
/// function that only reports text.
#[macro_export]
macro_rules! error_into_string {
    ($error:ty) => {
        impl From<$error> for String {
            fn from(error: $error) -> Self {
                error.to_string()
            }
        }
    };
}

/// The target of the lines that handlers write to the runner's log.
pub const HANDLER_LOG_TARGET: &str = "handler";
