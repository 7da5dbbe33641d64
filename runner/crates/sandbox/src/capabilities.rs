//! What a handler may reach beyond its own memory, one capability a module.

pub(crate) mod files;
pub(crate) mod host;
pub(crate) mod http;
pub(crate) mod jobs;
pub(crate) mod outside;
pub(crate) mod state;
