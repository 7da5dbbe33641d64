//! The host functions of cryptography. They are deterministic and do no I/O, so they need no grant
//! and no journal.

use std::ops::RangeInclusive;

use ring::rsa::{KeyPair, KeyPairComponents, PublicKeyComponents};
use ring::{hmac, rand, signature as rsa};

use super::HostLinkers;
use crate::attempt::checkpoint;
use crate::attempt::guest::GuestInstanceData;

/// A call of `ring` can't be interrupted. This bounds its input, and `ring` bounds the size of a key.
const INPUT_BYTES_MAX: usize = 1 << 20;
/// The RSA keys with which `ring` verifies signatures.
const MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;
const EXPONENT_BYTES_MAX: usize = 4;

/// The outer error traps the guest. The inner one is returned to the guest.
type CryptoHostCallResult<T> = wasmtime::Result<Result<T, String>>;
type Bytes = Vec<u8>;

pub(super) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    linkers.add("crypto", "rsa-sign", sign)?;
    linkers.add("crypto", "rsa-verify", verify)?;
    linkers.add("crypto", "pbkdf2-block", pbkdf2_block)
}

/// Checks the input's size, and picks the algorithm for SHA-256, SHA-384, SHA-512 or SHA-1, in this order.
fn select_algorithm<T: Copy>(hash: &str, bytes: usize, algorithms: &[T]) -> Result<T, String> {
    if bytes > INPUT_BYTES_MAX {
        return Err(format!(
            "expected an input of at most {INPUT_BYTES_MAX} bytes, got {bytes}"
        ));
    }

    let names = &["sha256", "sha384", "sha512", "sha1"][..algorithms.len()];
    match names.iter().position(|name| *name == hash) {
        Some(index) => Ok(algorithms[index]),
        None => Err(format!(
            "expected one of the hashes {names:?}, got {hash:.20}"
        )),
    }
}

async fn sign(
    _: &mut GuestInstanceData,
    (hash, key, message): (String, Vec<Bytes>, Bytes),
) -> CryptoHostCallResult<Bytes> {
    Ok(rsa_sign(&hash, &key, &message))
}

/// Signs with PKCS #1 v1.5. `key` has the components of a private key.
fn rsa_sign(hash: &str, key: &[Bytes], message: &[u8]) -> Result<Bytes, String> {
    let paddings = [
        &rsa::RSA_PKCS1_SHA256,
        &rsa::RSA_PKCS1_SHA384,
        &rsa::RSA_PKCS1_SHA512,
    ];
    let padding = select_algorithm(hash, message.len(), &paddings)?;

    let invalid_key =
        |reason: &str| format!("expected a private RSA key of 2048, 3072 or 4096 bits: {reason}");
    let [n, e, d, p, q, dp, dq, qi] = key else {
        return Err(invalid_key("it has no private part"));
    };
    let public_key = PublicKeyComponents { n, e };
    let parts = KeyPairComponents {
        public_key,
        d,
        p,
        q,
        dP: dp,
        dQ: dq,
        qInv: qi,
    };
    let pair = KeyPair::from_components(&parts).map_err(|error| invalid_key(&error.to_string()))?;

    let mut signature = vec![0; pair.public().modulus_len()];
    pair.sign(padding, &rand::SystemRandom::new(), message, &mut signature)
        .map_err(|_| invalid_key("its numbers don't match"))?;
    Ok(signature)
}

async fn verify(
    _: &mut GuestInstanceData,
    (hash, key, message, signature): (String, Vec<Bytes>, Bytes, Bytes),
) -> CryptoHostCallResult<bool> {
    Ok(rsa_verify(&hash, &key, &message, &signature))
}

/// Whether a PKCS #1 v1.5 signature is valid. `key` begins with the modulus and the exponent.
fn rsa_verify(hash: &str, key: &[Bytes], message: &[u8], signature: &[u8]) -> Result<bool, String> {
    use rsa::{RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512};

    let paddings = [
        &RSA_PKCS1_2048_8192_SHA256,
        &RSA_PKCS1_2048_8192_SHA384,
        &RSA_PKCS1_2048_8192_SHA512,
    ];
    let padding = select_algorithm(hash, message.len(), &paddings)?;

    match key {
        // `ring` would report any other key as a wrong signature.
        [n, e, ..] if MODULUS_BYTES.contains(&n.len()) && e.len() <= EXPONENT_BYTES_MAX => {
            let public_key = PublicKeyComponents { n, e };
            Ok(public_key.verify(padding, message, signature).is_ok())
        }
        _ => Err(
            "expected an RSA key of 2048 to 8192 bits, with an exponent of at most 32 bits"
                .to_owned(),
        ),
    }
}

/// Unlike `ring::pbkdf2`, this loop can stop at a deadline, and lets other jobs run.
async fn pbkdf2_block(
    guest: &mut GuestInstanceData,
    call: (String, Bytes, Bytes, u32),
) -> CryptoHostCallResult<Bytes> {
    use hmac::{HMAC_SHA1_FOR_LEGACY_USE_ONLY as HMAC_SHA1, HMAC_SHA256, HMAC_SHA384, HMAC_SHA512};

    let (hash, password, salt, iterations) = call;
    let algorithms = [HMAC_SHA256, HMAC_SHA384, HMAC_SHA512, HMAC_SHA1];
    let key = match select_algorithm(&hash, password.len() + salt.len(), &algorithms) {
        Ok(algorithm) => hmac::Key::new(algorithm, &password),
        Err(reason) => return Ok(Err(reason)),
    };

    let mut last_mac = hmac::sign(&key, &salt);
    let mut block = last_mac.as_ref().to_vec();
    for _ in 1..iterations {
        last_mac = hmac::sign(&key, last_mac.as_ref());
        for (sum, byte) in block.iter_mut().zip(last_mac.as_ref()) {
            *sum ^= byte;
        }
        checkpoint::stop_or_yield(guest).await?;
    }
    Ok(Ok(block))
}
