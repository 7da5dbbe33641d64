//! Releases: sets of handlers that runners take from the store.
//!
//! | question | file |
//! |---|---|
//! | What is a set, and which files of a directory are part of it? | `set`, `upload` |
//! | What is a release? | `record` |
//! | Which release does a command make, and where does a rollback go? | `change` |
//! | How are files kept in the store? | `files` |
//! | Who may deploy? | `signature` |
//! | How does a release get into a runner? | `contents`, `load` |

mod change;
mod contents;
mod diff;
pub mod files;
pub(crate) mod load;
mod record;
mod set;
mod signature;
mod upload;

pub use change::{ReleaseChangeError, ReleaseChangeRequest, total_bytes};
pub use contents::{
    FetchedRelease, LocalFileLookup, ReleaseFetchError, ReleaseFetcher, UnreadableReleasePart,
};
pub use diff::ReleaseDiff;
pub use load::{CompiledRelease, ReleaseContents, ReleaseModuleFiles, check_contents};
pub use record::{
    ModuleSourceSetIds, NamedFilesByHash, PENDING_RELEASE_LEASE_MS, PendingRelease, RELEASES_KEPT,
    Release, ReleaseAction, ReleaseCanaryCandidate, ReleaseHistory,
};
pub use set::{
    FileHash, FileHashAndSize, HandlerSetIndex, HandlerSetsById, INDEX_BYTES_MAX,
    InvalidReleaseError, MODULES_MAX, ModuleIndexEntry,
};
pub use signature::{
    DeployPrivateKey, DeployPublicKey, DeploySignature, DeploySignatureError, check_signature,
};
pub use upload::HandlerSetUpload;
