//! Versions of handlers: their history, the kept copies, pins, candidates and promotions.

pub mod candidate;
pub mod history;
pub(crate) mod history_file;
pub(crate) mod kept_versions;
pub(crate) mod new_version;
pub(crate) mod pinned_version;
pub mod pins;
pub(crate) mod promoted_version;
pub(crate) mod promotions;
pub(crate) mod restore;
pub mod rolled_back;
pub mod version;
