//! The key pair of a token, which follows from its secret.
//!
//! The store has only the public key. So every runner can check what was signed with a token, and a
//! reader of the store can sign nothing.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use sha2::{Digest, Sha256};

fn derive_key_pair(secret: &str) -> Option<Ed25519KeyPair> {
    // The prefix keeps the seed apart from the hash of the secret, which the store has.
    Ed25519KeyPair::from_seed_unchecked(&Sha256::digest(format!("hourhand key:{secret}"))).ok()
}

/// The public key, for the token's record.
pub(super) fn public_key(secret: &str) -> Option<String> {
    Some(BASE64.encode(derive_key_pair(secret)?.public_key()))
}

pub(crate) fn sign(secret: &str, text: &str) -> Option<String> {
    Some(BASE64.encode(derive_key_pair(secret)?.sign(text.as_bytes())))
}

pub(crate) fn is_valid_signature(public: &str, text: &str, signature: &str) -> bool {
    let (Ok(public), Ok(signature)) = (BASE64.decode(public), BASE64.decode(signature)) else {
        return false;
    };
    UnparsedPublicKey::new(&ED25519, public)
        .verify(text.as_bytes(), &signature)
        .is_ok()
}
