//! The hashes for S3's signatures. object_store's own providers need a C compiler for WebAssembly.

use hmac::{Hmac, KeyInit, Mac};
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use object_store::{Error, Result};
use sha2::{Digest, Sha256};

#[derive(Debug)]
pub(crate) struct RustCrypto;

struct Hasher<H> {
    state: H,
    output: [u8; 32],
}

impl CryptoProvider for RustCrypto {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        assert_eq!(algorithm, DigestAlgorithm::Sha256);
        let state = Sha256::new();
        Ok(Box::new(Hasher {
            state,
            output: [0; 32],
        }))
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        assert_eq!(algorithm, DigestAlgorithm::Sha256);
        let state = Hmac::<Sha256>::new_from_slice(secret).expect("a key can have any length");
        Ok(Box::new(Hasher {
            state,
            output: [0; 32],
        }))
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>> {
        let source = "this provider has no RSA, which only Google Cloud needs".into();
        Err(Error::NotSupported { source })
    }
}

impl DigestContext for Hasher<Sha256> {
    fn update(&mut self, data: &[u8]) {
        self.state.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.output = self.state.clone().finalize().into();
        Ok(&self.output)
    }
}

impl HmacContext for Hasher<Hmac<Sha256>> {
    fn update(&mut self, data: &[u8]) {
        self.state.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.output = self.state.clone().finalize().into_bytes().into();
        Ok(&self.output)
    }
}
