//! HTTP requests of a real guest to real servers: allowed requests arrive, and all others reach no server, in whatever
//! notation.

mod caps;
mod defaults;
mod denied;
mod ends;
mod pooling;
mod proxy;
mod reached;
mod same_rules;
mod script;
mod support;
