//! Real servers and proxies on free ports.

pub(crate) mod append_only_file;
pub mod cluster;
pub mod connect_proxy;
pub mod database;
pub mod fake_redis;
pub mod mock_http;
pub mod order_service;
pub mod proxy;
pub mod proxy_group;
pub mod redis_admin;
pub mod redis_server;
pub mod sentinel;
