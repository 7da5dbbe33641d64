//! The commands that create, try and deploy handlers, and those that measure this machine.

pub mod bench;
pub mod database;
pub mod deploy;
pub mod dev;
pub mod handler;
pub mod init;
mod new_files;
pub mod plan;
