//! How data is laid out in Redis, and the form of the calls and replies of scripts.

pub(crate) mod arguments;
pub(crate) mod keyed_lanes;
pub(crate) mod keys;
pub(crate) mod lanes;
pub(crate) mod layout;
pub(crate) mod record;
pub(crate) mod reply;
pub(crate) mod scan;
pub(crate) mod scripts;
