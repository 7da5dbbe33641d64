//! The [`Fixture`](crate::fixture::Fixture) of each store, and its audit.

pub mod cluster;
pub mod redis;
pub mod redis_audit;
pub mod sqlite;
pub mod sqlite_audit;
