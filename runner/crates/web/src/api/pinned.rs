//! Certificate pinning for clients of this machine's own API.

use std::sync::Arc;

use hourhand_config::http::TlsFiles;
use hourhand_core::tls::CertificatePolicy;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_rustls::TlsConnector;

use super::TlsFilesError;

/// A TLS connector that accepts only this certificate.
///
/// # Errors
/// When its file cannot be read.
pub fn connector(files: &TlsFiles) -> Result<TlsConnector, TlsFilesError> {
    let certificate = CertificateDer::from_pem_file(&files.certificate)
        .map_err(|error| TlsFilesError(format!("{}: {error}", files.certificate.display())))?;
    let config = CertificatePolicy::Pinned(certificate)
        .client()
        .map_err(|error| TlsFilesError(error.to_string()))?
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}
