//! The SHA-256 hash that identifies a module and its compiled code.

use hourhand_core::hex;
use ring::digest::{SHA256, digest};

/// The hash of some bytes: 64 hex digits.
pub fn sha256_of(bytes: &[u8]) -> String {
    // On a processor without SHA instructions, ring is twice as fast as sha2.
    hex::encode(digest(&SHA256, bytes))
}
