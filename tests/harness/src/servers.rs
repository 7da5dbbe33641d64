//! Real servers and proxies on free ports.

pub mod at_redis;
pub mod cluster;
pub mod database;
pub mod links;
pub mod orders;
pub mod proxy;
pub mod redis_server;
pub mod sentinel;
pub mod stand_in;
pub mod tunnel;
pub mod web;
