//! Ed25519 signatures of sets.
//!
//! A private key is PKCS#8 in PEM, as `openssl genpkey -algorithm ed25519` writes it. A public key is one line: the middle
//! line of `openssl pkey -pubout`.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::set::FileHash;

/// The DER before the 32 bytes of a private key, and of a public key (RFC 8410).
const PRIVATE_DER_PREFIX: &[u8] =
    b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_DER_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const SIGNATURE_BYTES: usize = 64;
const KEY_BYTES: usize = 32;
const PEM_BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const PEM_END: &str = "-----END PRIVATE KEY-----";

/// Why a set cannot be signed, or its signature is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeploySignatureError {
    #[error("the system gave no random numbers")]
    NoRandomness,
    #[error(
        "expected an Ed25519 private key in PEM without a password, as \
         `openssl genpkey -algorithm ed25519` writes it"
    )]
    InvalidPrivateKey,
    #[error("set {} is signed by another key: deploy its directory with --sign and a key of deploy_keys", .0.short())]
    UnknownSigner(FileHash),
    #[error("set {} has no signature: deploy its directory with --sign and a key of deploy_keys", .0.short())]
    Unsigned(FileHash),
}

hourhand_core::error_into_string!(DeploySignatureError);

/// The signed text. Its prefix keeps a signature for another purpose from counting.
fn signed_message(set: &FileHash) -> String {
    format!("hourhand set {set}")
}

/// A key that signs sets.
pub struct DeployPrivateKey(Ed25519KeyPair);

impl DeployPrivateKey {
    /// The PEM text of a new key.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn generate() -> Result<String, DeploySignatureError> {
        let mut seed = [0; KEY_BYTES];
        SystemRandom::new()
            .fill(&mut seed)
            .map_err(|_| DeploySignatureError::NoRandomness)?;

        Ok(format!(
            "{PEM_BEGIN}\n{}\n{PEM_END}\n",
            BASE64.encode([PRIVATE_DER_PREFIX, &seed].concat())
        ))
    }

    /// Parses a PEM text.
    ///
    /// # Errors
    /// What was expected. The message has no part of the text.
    pub fn from_pem(pem: &str) -> Result<Self, DeploySignatureError> {
        Self::decode_pem(pem).ok_or(DeploySignatureError::InvalidPrivateKey)
    }

    fn decode_pem(pem: &str) -> Option<Self> {
        let (_, rest) = pem.split_once(PEM_BEGIN)?;
        let (body, _) = rest.split_once(PEM_END)?;
        let der = BASE64
            .decode(String::from_iter(body.split_whitespace()))
            .ok()?;

        Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der)
            .ok()
            .map(Self)
    }

    /// The key that checks its signatures.
    pub fn public(&self) -> DeployPublicKey {
        DeployPublicKey(self.0.public_key().as_ref().to_vec())
    }

    /// Signs the set with this id.
    pub fn sign(&self, set: &FileHash) -> DeploySignature {
        let signed = self.0.sign(signed_message(set).as_bytes());
        DeploySignature(BASE64.encode([signed.as_ref(), self.0.public_key().as_ref()].concat()))
    }
}

/// A key of the setting `deploy_keys`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeployPublicKey(Vec<u8>);

impl FromStr for DeployPublicKey {
    type Err = String;

    /// The error has no part of the text, which may be a private key.
    fn from_str(text: &str) -> Result<Self, String> {
        let der = BASE64.decode(text.trim()).unwrap_or_default();
        let got = match der.strip_prefix(PUBLIC_DER_PREFIX) {
            Some(key) if key.len() == KEY_BYTES => return Ok(Self(key.to_vec())),
            _ if der.starts_with(PRIVATE_DER_PREFIX) || text.contains(PEM_BEGIN) => "a private key",
            _ => "another text",
        };
        Err(format!(
            "expected a public Ed25519 key, 60 characters that begin with MCowBQYDK2Vw, got {got}"
        ))
    }
}

impl fmt::Display for DeployPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode([PUBLIC_DER_PREFIX, &self.0].concat()))
    }
}

/// The signature of a set, in base64: its 64 bytes, and then the 32 of the public key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub struct DeploySignature(String);

impl DeploySignature {
    /// The public key inside the signature, unverified. Only [`check_signature`] proves anything.
    pub(super) fn signer(&self) -> DeployPublicKey {
        DeployPublicKey(self.bytes().split_off(SIGNATURE_BYTES))
    }

    fn bytes(&self) -> Vec<u8> {
        BASE64.decode(&self.0).unwrap_or_default()
    }
}

impl TryFrom<String> for DeploySignature {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let signature = Self(text);
        if signature.bytes().len() != SIGNATURE_BYTES + KEY_BYTES {
            return Err("expected a signature with its public key, 96 bytes in base64");
        }

        Ok(signature)
    }
}

/// Checks that one of `keys` has signed a set. Without keys, every set passes.
///
/// # Errors
/// Why the set is refused.
pub fn check_signature(
    keys: &[DeployPublicKey],
    set: &FileHash,
    signature: Option<&DeploySignature>,
) -> Result<(), DeploySignatureError> {
    let mut bytes = signature.map(DeploySignature::bytes).unwrap_or_default();
    bytes.truncate(SIGNATURE_BYTES);

    let has_signed = |key: &DeployPublicKey| {
        UnparsedPublicKey::new(&ED25519, &key.0)
            .verify(signed_message(set).as_bytes(), &bytes)
            .is_ok()
    };
    if keys.is_empty() || keys.iter().any(has_signed) {
        return Ok(());
    }

    match signature {
        Some(_) => Err(DeploySignatureError::UnknownSigner(set.clone())),
        None => Err(DeploySignatureError::Unsigned(set.clone())),
    }
}
