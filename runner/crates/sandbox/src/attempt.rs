//! One attempt of a job in a fresh instance, from its start to its outcome.

pub(crate) mod activity;
mod backtrace;
pub(crate) mod bindings;
pub(crate) mod checkpoint;
pub(crate) mod classify;
pub(crate) mod command;
pub(crate) mod direct;
mod error_cause;
pub(crate) mod exceeded_limit;
pub(crate) mod guest;
pub(crate) mod imports;
pub(crate) mod log;
pub(crate) mod missing_feature;
pub(crate) mod output;
pub(crate) mod preview1;
mod random;
pub(crate) mod run;
pub(crate) mod script;
mod stack_overflow;
pub(crate) mod stop;
mod time_slices;
pub(crate) mod time_spent;
mod wasi_context;
pub(crate) mod webhook;
