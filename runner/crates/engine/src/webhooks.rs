//! Webhook handlers: jobs that the runner sends to an application's server.

pub(crate) mod attempt;
pub(crate) mod key;
pub(crate) mod origins;
pub(crate) mod rule;
