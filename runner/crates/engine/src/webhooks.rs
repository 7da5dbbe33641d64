//! Webhook handlers: jobs that the runner sends to an application's server.

mod attempt;
mod hooks;
pub(crate) mod origins;
mod rule;
