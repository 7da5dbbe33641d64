//! Tokens of the HTTP API, as stores keep them.

use hourhand_core::names::Name;

use crate::StoreError;

/// Most tokens of a namespace.
pub const TOKENS_MAX: usize = 1_000;
/// Longest record, in bytes.
const RECORD_BYTES_MAX: usize = 4 << 10;

/// A token of the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredApiToken {
    /// Its name.
    pub name: Name,
    /// Its role, its queues and the hash of its secret, as JSON of at most 4 KiB. Only the API
    /// reads it.
    pub record: String,
}

/// Checks a token to add.
pub fn check_token(token: &StoredApiToken) -> Result<(), StoreError> {
    let bytes = token.record.len();
    if bytes > RECORD_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "record of {bytes} bytes for token {}: expected at most {RECORD_BYTES_MAX}",
            token.name
        )));
    }
    Ok(())
}

/// The error for exceeding [`TOKENS_MAX`].
pub fn too_many_tokens() -> StoreError {
    StoreError::refused(format!(
        "there are {TOKENS_MAX} tokens, which is the most: revoke those that are not in use"
    ))
}
