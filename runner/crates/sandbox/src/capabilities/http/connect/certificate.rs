//! Client certificates: secrets with which the runner identifies a handler to a server.

use std::fmt;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::HttpSettingError;
use crate::grants::secret_text::SecretText;

/// A certificate with its chain and its private key. It is never printed.
#[derive(Clone)]
pub struct ClientCertificate(Arc<CertifiedKey>);

impl ClientCertificate {
    /// Parses PEM with the certificate, then its chain, and anywhere its key.
    ///
    /// # Errors
    /// What the secret is instead. The message has no part of it.
    pub fn parse(SecretText(pem): &SecretText) -> Result<Self, HttpSettingError> {
        let invalid = |got: &str| HttpSettingError(got.to_owned());

        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let chain = chain.map_err(|_| invalid("damaged PEM, or an encrypted key"))?;
        let first = chain.first().ok_or_else(|| invalid("no certificate"))?;

        // Parsed like an authority's, because servers also accept certificates of X.509 version 1.
        let mut parsed = RootCertStore::empty();
        parsed
            .add(first.clone())
            .map_err(|_| invalid("a damaged certificate"))?;

        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
            .map_err(|_| invalid("no key, or an encrypted one"))?;
        let key = rustls::crypto::ring::sign::any_supported_type(&key).map_err(|_| {
            invalid("a key that is not RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
        let is_foreign_key = key
            .public_key()
            .is_some_and(|public| !public.ends_with(&parsed.roots[0].subject_public_key_info));
        if is_foreign_key {
            return Err(invalid(
                "a key that doesn't belong to the first certificate",
            ));
        }

        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }

    pub(super) fn resolver(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::new(SingleCertAndKey::from(Arc::clone(&self.0)))
    }
}

/// The certificate determines the key.
impl PartialEq for ClientCertificate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.cert == other.0.cert
    }
}

impl Eq for ClientCertificate {}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
