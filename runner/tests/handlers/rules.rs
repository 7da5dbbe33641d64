//! The rules of canaries and releases. They need no store and no runner.

mod canary_record;
#[allow(clippy::print_stdout, reason = "the figures of the simulations")]
mod canary_rule;
mod release_rollbacks;
mod release_rules;
