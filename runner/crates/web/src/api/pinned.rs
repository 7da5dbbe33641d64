//! Certificate pinning for clients of this machine's own API.

use std::sync::Arc;

use hourhand_config::http::TlsFiles;
use hourhand_core::tls::CertificatePolicy;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_rustls::TlsConnector;

/// A TLS connector that accepts only this certificate.
///
/// # Errors
/// When its file cannot be read.
pub fn connector(files: &TlsFiles) -> Result<TlsConnector, String> {
    let certificate = CertificateDer::from_pem_file(&files.certificate)
        .map_err(|error| format!("{}: {error}", files.certificate.display()))?;
    let config = CertificatePolicy::Pinned(certificate)
        .client()?
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}
