//! Webhook handlers: jobs that the runner sends to an application's server.

mod attempt;
mod hooks;
mod key;
pub(crate) mod origins;
mod rule;
