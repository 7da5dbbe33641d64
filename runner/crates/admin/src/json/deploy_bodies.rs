//! The HTTP bodies of those steps of a deploy that have no type of their own. The command and the routes share them.

use std::collections::BTreeMap;

use hourhand_handlers::release::FileHash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A part of a file of a deploy.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Part")]
pub struct UploadFileChunkRequest {
    pub hash: FileHash,
    /// A multiple of 262144.
    pub offset: u64,
    /// 262144 bytes, or the rest of the file.
    #[schemars(extend("contentEncoding" = "base64"))]
    pub data_base64: String,
}

/// The answer to an uploaded part.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PartWritten")]
pub struct UploadFileChunkResponse {
    pub bytes: usize,
}

/// The request to advance a deploy.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Advance")]
pub struct ReleaseSwitchOptions {
    /// Switch even if no live runner has loaded the release.
    #[serde(default)]
    pub checked: bool,
    /// Don't switch: stop at the stage `ready`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hold: bool,
    /// For each of these modules, the percentage of jobs that its candidate runs from the switch on, 1 to 100.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub canaries: BTreeMap<String, u8>,
}

/// The answer to abandoning a deploy.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployGivenUp")]
pub struct DiscardPendingDeployResponse {
    /// The number of the release if it had already become current, else `null`.
    pub release: Option<u64>,
}
