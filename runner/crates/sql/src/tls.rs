//! TLS to PostgreSQL, with the meanings that libpq gives to `sslmode`.

use std::path::Path;
use std::sync::Arc;

use hourhand_core::tls;
use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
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
}

impl Connector {
    /// Reads the files that the URL names.
    pub(crate) async fn new(settings: &Tls, host: &str) -> Result<Self, String> {
        let authority = match &settings.authorities {
            Some(path) => {
                let verifier = tls::verifier(Some(read("sslrootcert", path).await?)).await;
                Some(verifier.map_err(|why| format!("cannot use sslrootcert {}: {why}", path.display()))?)
            }
            None if settings.mode == SslMode::VerifyFull => Some(tls::verifier(None).await?),
            None => None,
        };
        let provider = hourhand_core::tls::provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { authority, checks_name: settings.mode == SslMode::VerifyFull, algorithms };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match &settings.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = read::<PrivateKeyDer>("sslkey", key).await?.swap_remove(0);
                let config = builder.with_client_auth_cert(read("sslcert", certificate).await?, key);
                config.map_err(|why| format!("cannot use sslcert with sslkey: {why}"))?
            }
        };
        let name = ServerName::try_from(host.to_owned()).map_err(|_| "the host has no valid name for TLS")?;
        Ok(Self { inner: Arc::new(config).into(), name })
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
    let (file, unusable) =
        (path.to_owned(), |why| format!("cannot use {parameter} {}: {why}", path.display()));
    let bytes = tokio::task::spawn_blocking(move || hourhand_util::file::read(&file, FILE_BYTES_MAX)).await;
    let bytes =
        bytes.unwrap_or_else(|error| Err(error.into())).map_err(|error| unusable(error.to_string()))?;
    let items =
        T::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>().ok().filter(|items| !items.is_empty());
    items.ok_or_else(|| unusable("expected PEM without a passphrase".to_owned()))
}

/// The hash of the server's certificate for channel binding (RFC 5929), if its signature names a known hash.
pub(crate) fn end_point(stream: &TlsStream<TcpStream>) -> Option<Vec<u8>> {
    let certificate = stream.get_ref().1.peer_certificates()?.first().filter(|it| is_readable(it))?;
    let rsa = tls::signature_algorithm(certificate)?.strip_prefix(b"\x2a\x86\x48\x86\xf7\x0d\x01\x01");
    let ecdsa = tls::signature_algorithm(certificate)?.strip_prefix(b"\x2a\x86\x48\xce\x3d\x04\x03");
    let hash = match (rsa, ecdsa) {
        (Some([4 | 5 | 11]), _) | (_, Some([2])) => &digest::SHA256,
        (Some([12]), _) | (_, Some([3])) => &digest::SHA384,
        (Some([13]), _) | (_, Some([4])) => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

/// False for X.509 version 1, which `openssl x509 -req` writes by default before OpenSSL 3.2.
fn is_readable(certificate: &CertificateDer<'_>) -> bool {
    ParsedCertificate::try_from(certificate).is_ok()
}

#[derive(Debug)]
struct Verifier {
    /// Without it, any certificate is accepted.
    authority: Option<Arc<dyn ServerCertVerifier>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Where any certificate will do, its signature matters only for channel binding, which needs a readable one.
    fn skips_signature(&self, certificate: &CertificateDer<'_>) -> bool {
        self.authority.is_none() && !is_readable(certificate)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authority) = &self.authority else { return Ok(ServerCertVerified::assertion()) };
        match authority.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The name is checked last. Like libpq, `verify_name` also takes it from the subject.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
                if self.checks_name {
                    tls::verify_name(certificate, name)?;
                }
                Ok(ServerCertVerified::assertion())
            }
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.skips_signature(certificate) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.skips_signature(certificate) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
