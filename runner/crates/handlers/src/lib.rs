//! Tracks which handler serves each kind: modules, their manifests, and their earlier versions.
//!
//! The handlers directory is the source of truth, and scans find its contents. If a new version fails to load, the
//! previous version keeps serving. Running jobs keep the [`Handler`] that they started with.
//!
//! | question | file |
//! |---|---|
//! | When is a changed module loaded? | `when_to_load`, `module_file` |
//! | Which version serves a kind? | `which_serves` |
//! | Which version runs a job? | `route` |
//! | What does a manifest grant, and what does the operator allow? | `manifest` |
//! | When do a module and its manifest begin to serve together? | `pairing` |
//! | What is remembered over a restart? | `history_file`, `kept_versions` |
//! | Where does `handler rollback` go? | `history` |
//! | Why does a rollback outlast its pin? | `rolled_back` |
//! | Which files have no effect? | `strays`, `without_effect` |
//! | Which schedules does the directory have? | `schedules_file` |
//! | What is a candidate? | `candidate` |
//! | When does a promoted candidate serve? | `promotions` |
//! | What is a pin? | `pins`, `pinned_version` |

pub mod canary;
mod directory;
pub mod files;
pub mod manifest;
pub mod patterns;
mod publish;
mod registry;
pub mod release;
pub mod route;
pub mod schedule;
pub mod schedules_file;
mod snapshot;
pub mod survey;
pub mod versions;
pub mod which_serves;

pub use directory::file_check::{
    HandlerCheckReport, check_file, check_inspected_file, kinds_if_placed_at, kinds_of_file,
    kinds_with_schedules,
};
pub use directory::manifest_file::manifest_beside;
pub use files::module_path::is_webhook;
pub use files::writers::is_open_for_writing;
pub use hourhand_sandbox::sha256_of;
pub use registry::{
    HandlerRegistry, HandlerRegistryConfig, OperatorConflictError, PAIRING_TIMEOUT,
    RegistryStartError,
};
pub use snapshot::{
    CandidateHandler, Handler, HandlerFileStatus, HandlerStatus, HandlersSnapshot, IgnoredFile,
    KindHandlerVersions, ModuleOnCanaryTrial, VersionPinStatus,
};
pub use versions::candidate::served_stem;
pub use versions::kept_versions::{CachedModuleVersion, HandlerVersionCache, VERSIONS_KEPT};

/// The largest module that a runner loads, in bytes.
const MODULE_BYTES_MAX: u64 = 72 << 20;
/// The number of hex digits of a hash that logs, listings and job records show.
const SHORT_HASH_LEN: usize = 12;
