//! Secrets, ids and signatures of Standard Webhooks.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hmac::{Hmac, KeyInit, Mac};
use hourhand_sdk::prelude::*;
use sha2::Sha256;

/// The bytes of the key. A secret is `whsec_` and base64. Without the prefix it is base64 too, as in the standard's libraries.
pub(crate) fn key(secret: &str) -> Result<Vec<u8>, Failure> {
    let secret = secret.trim();
    let key = BASE64_STANDARD
        .decode(secret.strip_prefix("whsec_").unwrap_or(secret))
        .ok()
        .filter(|key| !key.is_empty());
    // A retry, so that no event is lost while the operator repairs the secret.
    key.ok_or_else(|| {
        Failure::retry(
            "the secret webhook_key: expected whsec_ and base64, got another text: \
             make one with `echo whsec_$(openssl rand -base64 32)`",
        )
    })
}

/// The job's id, percent-encoded. A dot would make the signed text ambiguous, and receivers disagree about headers that aren't ASCII.
pub(crate) fn message_id(job_id: &str) -> String {
    let encoded = |byte: u8| match byte {
        b'!'..=b'~' if !b".%".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    job_id.bytes().map(encoded).collect()
}

/// The value of `Webhook-Signature`.
pub(crate) fn signature(
    key: &[u8],
    id: &str,
    timestamp: &str,
    body: &str,
) -> Result<String, Failure> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key)?;
    for part in [id, ".", timestamp, ".", body] {
        mac.update(part.as_bytes());
    }
    Ok(format!(
        "v1,{}",
        BASE64_STANDARD.encode(mac.finalize().into_bytes())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_base64_with_or_without_its_prefix() {
        for secret in ["whsec_aHVzaA==", "aHVzaA==", "whsec_aHVzaA==\n"] {
            assert_eq!(key(secret), Ok(b"hush".to_vec()), "{secret}");
        }
        for secret in ["", "whsec_", "a key that both know", "whsec_aHVzaA"] {
            assert!(
                matches!(key(secret), Err(Failure::Retry { .. })),
                "{secret}"
            );
        }
    }

    #[test]
    fn an_id_is_ascii_without_dots() {
        assert_eq!(message_id("order-7/paid"), "order-7/paid");
        assert_eq!(message_id("é 1.5%"), "%C3%A9%201%2E5%25");
    }
}
