//! Deployed handlers: their manifests, versions and requests.

pub(crate) mod canaries;
pub(crate) mod canary_rule;
pub(crate) mod deploys;
pub(crate) mod http;
pub(crate) mod manifest;
pub(crate) mod manifest_reach;
pub(crate) mod promotions;
pub(crate) mod proxy;
pub(crate) mod reload;
pub(crate) mod reload_files;
pub(crate) mod replays;
pub(crate) mod scrubbing;
pub(crate) mod soak_handlers;
pub(crate) mod tls;
mod webhooks;
