//! The HTTP bodies of those steps of a deploy that have no type of their own. The command and the routes share them.

use hourhand_handlers::release::FileHash;
use serde::{Deserialize, Serialize};

/// A part of a file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    pub hash: FileHash,
    pub offset: u64,
    pub data_base64: String,
}

/// The answer to a [`Part`].
#[derive(Serialize, Deserialize)]
pub struct PartWritten {
    pub bytes: usize,
}

/// The request to advance.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// Whether the switch may be made although no runner has loaded the release.
    #[serde(default)]
    pub checked: bool,
}

/// The answer to giving up.
#[derive(Serialize, Deserialize)]
pub struct GivenUp {
    /// The number of the release, if the switch came first.
    pub release: Option<u64>,
}
