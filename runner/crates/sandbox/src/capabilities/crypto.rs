//! The host functions of cryptography. They only compute, and always give the same answer, so they need no grant and no
//! journal.

use ring::rsa::{KeyPair, KeyPairComponents, PublicKeyComponents};
use ring::{hmac, rand, signature as rsa};

use super::Linkers;
use crate::attempt::checkpoint;
use crate::attempt::guest::GuestState;

/// A call of `ring` can't be interrupted. This bounds its input, and `ring` bounds the size of a key.
const INPUT_BYTES_MAX: usize = 1 << 20;

type Answer<T> = wasmtime::Result<Result<T, String>>;
type Bytes = Vec<u8>;

pub(super) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    linkers.add("crypto", "rsa-sign", sign)?;
    linkers.add("crypto", "rsa-verify", verify)?;
    linkers.add("crypto", "pbkdf2-block", pbkdf2_block)
}

/// Checks the input's size, and picks the algorithm for SHA-256, SHA-384, SHA-512 or SHA-1, in this order.
fn pick<T: Copy>(hash: &str, bytes: usize, algorithms: &[T]) -> Result<T, String> {
    if bytes > INPUT_BYTES_MAX {
        return Err(format!(
            "expected an input of at most {INPUT_BYTES_MAX} bytes, got {bytes}"
        ));
    }
    let names = &["sha256", "sha384", "sha512", "sha1"][..algorithms.len()];
    let algorithm = names
        .iter()
        .position(|name| *name == hash)
        .map(|index| algorithms[index]);
    algorithm.ok_or_else(|| format!("expected one of the hashes {names:?}, got {hash:.20}"))
}

async fn sign(
    _: &mut GuestState,
    (hash, key, message): (String, Vec<Bytes>, Bytes),
) -> Answer<Bytes> {
    let paddings = [
        &rsa::RSA_PKCS1_SHA256,
        &rsa::RSA_PKCS1_SHA384,
        &rsa::RSA_PKCS1_SHA512,
    ];
    Ok(pick(&hash, message.len(), &paddings).and_then(|padding| {
        let wrong =
            |why: &str| format!("expected a private RSA key of 2048, 3072 or 4096 bits: {why}");
        let [n, e, d, p, q, dp, dq, qi] = &key[..] else {
            return Err(wrong("it has no private part"));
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
        let pair = KeyPair::from_components(&parts).map_err(|error| wrong(&error.to_string()))?;
        let mut signature = vec![0; pair.public().modulus_len()];
        let signed = pair.sign(
            padding,
            &rand::SystemRandom::new(),
            &message,
            &mut signature,
        );
        signed
            .map(|()| signature)
            .map_err(|_| wrong("its numbers don't match"))
    }))
}

async fn verify(_: &mut GuestState, call: (String, Vec<Bytes>, Bytes, Bytes)) -> Answer<bool> {
    use rsa::{RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512};
    let (hash, key, message, signature) = call;
    let paddings = [
        &RSA_PKCS1_2048_8192_SHA256,
        &RSA_PKCS1_2048_8192_SHA384,
        &RSA_PKCS1_2048_8192_SHA512,
    ];
    Ok(
        pick(&hash, message.len(), &paddings).and_then(|padding| match &key[..] {
            // `ring` would report any other key as a wrong signature.
            [n, e, ..] if (256..=1024).contains(&n.len()) && e.len() <= 4 => {
                Ok(PublicKeyComponents { n, e }
                    .verify(padding, &message, &signature)
                    .is_ok())
            }
            _ => Err(
                "expected an RSA key of 2048 to 8192 bits, with an exponent of at most 32 bits"
                    .to_owned(),
            ),
        }),
    )
}

/// Unlike `ring::pbkdf2`, this loop can stop at a deadline, and lets other jobs run.
async fn pbkdf2_block(guest: &mut GuestState, call: (String, Bytes, Bytes, u32)) -> Answer<Bytes> {
    use hmac::{HMAC_SHA1_FOR_LEGACY_USE_ONLY as HMAC_SHA1, HMAC_SHA256, HMAC_SHA384, HMAC_SHA512};
    let (hash, password, salt, iterations) = call;
    let algorithms = [HMAC_SHA256, HMAC_SHA384, HMAC_SHA512, HMAC_SHA1];
    let key = match pick(&hash, password.len() + salt.len(), &algorithms) {
        Ok(algorithm) => hmac::Key::new(algorithm, &password),
        Err(why) => return Ok(Err(why)),
    };
    let mut last = hmac::sign(&key, &salt);
    let mut block = last.as_ref().to_vec();
    for _ in 1..iterations {
        last = hmac::sign(&key, last.as_ref());
        block
            .iter_mut()
            .zip(last.as_ref())
            .for_each(|(sum, byte)| *sum ^= byte);
        checkpoint::pass(guest).await?;
    }
    Ok(Ok(block))
}
