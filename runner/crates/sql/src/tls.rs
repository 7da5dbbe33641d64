//! TLS to PostgreSQL, with the meanings that libpq gives to `sslmode`.

use std::path::Path;
use std::sync::Arc;

use hourhand_core::tls::{self, CertificatePolicy, TrustedCertificates};
use ring::digest;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, Error, InconsistentKeys};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::address::{SslMode, TlsOptions};

/// The largest file of certificates.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// The prefix of the object identifiers of RSA signatures, 1.2.840.113549.1.1.
const RSA_OID_PREFIX: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";
/// The same for ECDSA with SHA-2, 1.2.840.10045.4.3.
const ECDSA_OID_PREFIX: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x03";

/// Encrypts connections to one host.
#[derive(Clone)]
pub(crate) struct PostgresTlsConnector {
    inner: TlsConnector,
    name: ServerName<'static>,
    /// Whether the handshake begins without a request for it.
    pub(crate) is_direct: bool,
}

impl PostgresTlsConnector {
    /// Reads the files that the URL names.
    pub(crate) async fn new(settings: &TlsOptions, host: &str) -> Result<Self, String> {
        let builder = verification_policy(settings).await?.client()?;
        let mut config = match &settings.client_identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let identity = read_identity(certificate, key, builder.crypto_provider()).await?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        if settings.is_direct {
            config.alpn_protocols.push(b"postgresql".to_vec());
        }

        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| "the host has no valid name for TLS")?;
        Ok(Self {
            inner: Arc::new(config).into(),
            name,
            is_direct: settings.is_direct,
        })
    }

    /// Does the handshake. The error has the remedy.
    pub(crate) async fn connect(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
        let error = match self.inner.connect(self.name.clone(), stream).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };

        let remedy = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => "add sslrootcert=FILE to the URL, with the certificate of the server's authority",
            Some(Error::InvalidCertificate(reason)) => tls::remedy(reason),
            _ => return Err(format!("TLS failed: {error}")),
        };
        Err(format!("TLS failed: {error}: {remedy}"))
    }
}

/// Which certificates of the server are accepted.
async fn verification_policy(settings: &TlsOptions) -> Result<CertificatePolicy, String> {
    let checks_name = settings.mode == SslMode::VerifyFull;
    let path = match &settings.authorities {
        Some(path) => path,
        None if checks_name => return Ok(CertificatePolicy::NameOrSubject(tls::trusted().await?)),
        None => return Ok(CertificatePolicy::Any),
    };

    let certificates = read_pem("sslrootcert", path).await?;
    let Some(trusted) = TrustedCertificates::new(certificates.into()) else {
        return Err(format!(
            "cannot use sslrootcert {}: it has no usable certificate",
            path.display()
        ));
    };

    if checks_name {
        Ok(CertificatePolicy::NameOrSubject(trusted))
    } else {
        Ok(CertificatePolicy::AnyName(trusted))
    }
}

/// Reads the client's certificate and key.
async fn read_identity(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let unusable = |error| format!("cannot use sslcert with sslkey: {error}");
    let key = read_pem::<PrivateKeyDer>("sslkey", key)
        .await?
        .swap_remove(0);
    let key = provider
        .key_provider
        .load_private_key(key)
        .map_err(unusable)?;
    let identity = CertifiedKey::new(read_pem("sslcert", certificate).await?, key);

    // Only the server must be able to read the certificate, which may be of X.509 version 1.
    match identity.keys_match() {
        Err(error @ Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(unusable(error)),
        _ => Ok(identity),
    }
}

/// The items of a PEM file: at least one.
async fn read_pem<T: PemObject>(parameter: &str, path: &Path) -> Result<Vec<T>, String> {
    let unusable = |reason| format!("cannot use {parameter} {}: {reason}", path.display());

    let file = path.to_owned();
    let bytes =
        tokio::task::spawn_blocking(move || hourhand_util::file::read(&file, FILE_BYTES_MAX))
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| unusable(error.to_string()))?;

    match T::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>() {
        Ok(items) if !items.is_empty() => Ok(items),
        _ => Err(unusable("expected PEM without a passphrase".to_owned())),
    }
}

/// The hash of the server's certificate for channel binding (RFC 5929), if its signature names a known hash.
pub(crate) fn channel_binding_hash(stream: &TlsStream<TcpStream>) -> Option<Vec<u8>> {
    let (_, connection) = stream.get_ref();
    let certificate = connection.peer_certificates()?.first()?;
    if !tls::is_readable(certificate) {
        return None;
    }

    let algorithm = tls::signature_algorithm(certificate)?;
    let rsa = algorithm.strip_prefix(RSA_OID_PREFIX);
    let ecdsa = algorithm.strip_prefix(ECDSA_OID_PREFIX);

    // The last byte names the hash. The RFC replaces MD5 (4) and SHA-1 (5) with SHA-256.
    let hash = match (rsa, ecdsa) {
        (Some([4 | 5 | 11]), _) | (_, Some([2])) => &digest::SHA256,
        (Some([12]), _) | (_, Some([3])) => &digest::SHA384,
        (Some([13]), _) | (_, Some([4])) => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}
