//! The IO of the handlers directory: scans, events of the file system, and the threads that load.

pub(crate) mod compile_queue;
mod load_batch;
pub(crate) mod loader;
pub(crate) mod module_path;
mod network;
pub(crate) mod path_state;
pub(crate) mod read;
pub(crate) mod scan;
pub(crate) mod strays;
pub mod watch;
pub(crate) mod writers;
