//! The HTTP bodies of those steps of a deploy that have no type of their own. The command and the routes share them.

use hourhand_handlers::release::FileHash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A part of a file of a deploy.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Part {
    pub hash: FileHash,
    /// A multiple of 262144.
    pub offset: u64,
    /// 262144 bytes, or the rest of the file.
    #[schemars(extend("contentEncoding" = "base64"))]
    pub data_base64: String,
}

/// The answer to an uploaded part.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PartWritten {
    pub bytes: usize,
}

/// The request to advance a deploy.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// Switch even if no live runner has loaded the release.
    #[serde(default)]
    pub checked: bool,
}

/// The answer to abandoning a deploy.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployGivenUp")]
pub struct GivenUp {
    /// The number of the release if it had already become current, else `null`.
    pub release: Option<u64>,
}
