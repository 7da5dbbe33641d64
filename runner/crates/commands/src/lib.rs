//! The commands on jobs, runners and stores, and what all commands share: their context, input and output.

pub mod binary;
pub mod context;
pub mod in_process_runner;
pub mod input;
pub mod jobs;
pub mod local;
pub mod no_op;
pub mod print;
pub mod runners;
pub mod service;
pub mod stop;
pub mod stores;
