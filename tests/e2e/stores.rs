//! Runners and commands on each kind of store, also while it is unavailable.

mod careless;
pub(crate) mod cluster;
pub(crate) mod contention;
pub(crate) mod data_lost;
pub(crate) mod embedded;
pub(crate) mod half_open;
pub(crate) mod lossy_redis;
mod managed;
pub(crate) mod month;
pub(crate) mod outages;
pub(crate) mod own_records;
mod protocol_python;
mod retention;
pub(crate) mod sentinel;
pub(crate) mod shards;
pub(crate) mod spooling;
pub(crate) mod spooling_runner;
pub(crate) mod tls;
