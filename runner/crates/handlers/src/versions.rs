//! Versions of handlers: their history, the kept copies, pins and candidates.

pub mod candidate;
pub mod history;
pub(crate) mod history_file;
pub(crate) mod kept_versions;
pub(crate) mod pinned_version;
pub mod pins;
pub(crate) mod restore;
pub mod version;
