//! TLS to PostgreSQL, with the meanings that libpq gives to `sslmode`.

use std::path::Path;
use std::sync::Arc;

use hourhand_core::tls::{self, Policy, Trusted};
use ring::digest;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, Error, InconsistentKeys};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::address::{SslMode, Tls};

/// The largest file of certificates.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Encrypts connections to one host.
#[derive(Clone)]
pub(crate) struct Connector {
    inner: TlsConnector,
    name: ServerName<'static>,
    /// Whether the handshake begins without a request for it.
    pub(crate) is_direct: bool,
}

impl Connector {
    /// Reads the files that the URL names.
    pub(crate) async fn new(settings: &Tls, host: &str) -> Result<Self, String> {
        let checks_name = settings.mode == SslMode::VerifyFull;
        let policy = match &settings.authorities {
            Some(path) => {
                let trusted =
                    Trusted::new(read("sslrootcert", path).await?.into()).ok_or_else(|| {
                        format!(
                            "cannot use sslrootcert {}: it has no usable certificate",
                            path.display()
                        )
                    })?;
                if checks_name {
                    Policy::NameOrSubject(trusted)
                } else {
                    Policy::AnyName(trusted)
                }
            }
            None if checks_name => Policy::NameOrSubject(tls::trusted().await?),
            None => Policy::Any,
        };
        let builder = policy.client()?;
        let mut config = match &settings.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = read::<PrivateKeyDer>("sslkey", key).await?.swap_remove(0);
                let unusable = |why| format!("cannot use sslcert with sslkey: {why}");
                let key = builder
                    .crypto_provider()
                    .key_provider
                    .load_private_key(key)
                    .map_err(unusable)?;
                let identity = CertifiedKey::new(read("sslcert", certificate).await?, key);
                // Only the server must be able to read the certificate, which may be of X.509 version 1.
                if let Err(why @ Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) =
                    identity.keys_match()
                {
                    return Err(unusable(why));
                }
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        config
            .alpn_protocols
            .extend(settings.is_direct.then(|| b"postgresql".to_vec()));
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
        self.inner.connect(self.name.clone(), stream).await.map_err(|error| {
            let remedy = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                )) => "add sslrootcert=FILE to the URL, with the certificate of the server's authority",
                Some(Error::InvalidCertificate(why)) => tls::remedy(why),
                _ => return format!("TLS failed: {error}"),
            };
            format!("TLS failed: {error}: {remedy}")
        })
    }
}

/// The items of a PEM file: at least one.
async fn read<T: PemObject>(parameter: &str, path: &Path) -> Result<Vec<T>, String> {
    let (file, unusable) = (path.to_owned(), |why| {
        format!("cannot use {parameter} {}: {why}", path.display())
    });
    let bytes =
        tokio::task::spawn_blocking(move || hourhand_util::file::read(&file, FILE_BYTES_MAX)).await;
    let bytes = bytes
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| unusable(error.to_string()))?;
    let items = T::pem_slice_iter(&bytes)
        .collect::<Result<Vec<_>, _>>()
        .ok()
        .filter(|items| !items.is_empty());
    items.ok_or_else(|| unusable("expected PEM without a passphrase".to_owned()))
}

/// The hash of the server's certificate for channel binding (RFC 5929), if its signature names a known hash.
pub(crate) fn end_point(stream: &TlsStream<TcpStream>) -> Option<Vec<u8>> {
    let certificate = stream
        .get_ref()
        .1
        .peer_certificates()?
        .first()
        .filter(|it| tls::is_readable(it))?;
    let rsa =
        tls::signature_algorithm(certificate)?.strip_prefix(b"\x2a\x86\x48\x86\xf7\x0d\x01\x01");
    let ecdsa =
        tls::signature_algorithm(certificate)?.strip_prefix(b"\x2a\x86\x48\xce\x3d\x04\x03");
    let hash = match (rsa, ecdsa) {
        (Some([4 | 5 | 11]), _) | (_, Some([2])) => &digest::SHA256,
        (Some([12]), _) | (_, Some([3])) => &digest::SHA384,
        (Some([13]), _) | (_, Some([4])) => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}
