//! Deployed handlers: their manifests, versions and requests.

pub(crate) mod canaries;
pub(crate) mod canary_counts;
mod canary_modules;
mod canary_record;
mod canary_rule;
mod deploy_command;
mod deploy_fleet;
pub(crate) mod deploys;
mod fleet_versions;
mod from_store;
pub(crate) mod http;
pub(crate) mod manifest;
pub(crate) mod manifest_reach;
mod odd_servers;
pub(crate) mod promotions;
pub(crate) mod proxy;
mod release_files;
mod release_rules;
mod release_turns;
pub(crate) mod reload;
pub(crate) mod reload_files;
pub(crate) mod replays;
mod rollouts;
pub(crate) mod scrubbing;
pub(crate) mod soak_handlers;
pub(crate) mod tls;
mod webhooks;
