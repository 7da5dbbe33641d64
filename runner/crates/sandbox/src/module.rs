//! From the bytes of a module to compiled code: checks, wrapping, compiling and the cache.

pub(crate) mod cache;
pub(crate) mod check;
pub(crate) mod code;
pub(crate) mod code_store;
pub(crate) mod compile;
pub(crate) mod compile_process;
pub(crate) mod development;
pub(crate) mod file_type;
pub(crate) mod format;
pub(crate) mod handler_metadata;
pub(crate) mod hash;
pub(crate) mod image;
pub(crate) mod inspect;
pub(crate) mod load;
pub(crate) mod module_info;
mod newer_sdk;
pub(crate) mod return_checks;
pub(crate) mod script;
pub(crate) mod sections;
pub(crate) mod shipped;
pub(crate) mod size_limits;
pub(crate) mod snapshot;
pub(crate) mod stack_pointer;
mod unsupported;
pub(crate) mod warnings;
pub(crate) mod world;
pub(crate) mod wrap;
