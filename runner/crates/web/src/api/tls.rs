//! TLS of the API. A renewed certificate is taken without a restart.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hourhand_config::http::TlsFiles;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::RunnerProblemKind;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

/// How often the files are checked for a renewed certificate.
const RELOAD_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Why the certificate or the key of the API cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsFilesError(pub(crate) String);

hourhand_core::error_into_string!(TlsFilesError);

/// A certificate with its key, from files.
pub struct ServerCertificate {
    files: TlsFiles,
    loaded: Mutex<LoadedTlsConfig>,
}

struct LoadedTlsConfig {
    config: Arc<ServerConfig>,
    modified_at: Option<SystemTime>,
    checked_at: Monotonic,
}

impl ServerCertificate {
    /// # Errors
    /// When the files cannot be read, or do not belong together.
    pub fn load(files: &TlsFiles) -> Result<Self, TlsFilesError> {
        let loaded = LoadedTlsConfig {
            config: load_server_config(files).map_err(TlsFilesError)?,
            modified_at: last_modified(files),
            checked_at: monotonic(),
        };
        Ok(Self {
            files: files.clone(),
            loaded: Mutex::new(loaded),
        })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let mut loaded = self.loaded.lock();
        if monotonic().saturating_duration_since(loaded.checked_at) >= RELOAD_CHECK_INTERVAL {
            loaded.checked_at = monotonic();
            self.reload_if_modified(&mut loaded);
        }
        TlsAcceptor::from(Arc::clone(&loaded.config))
    }

    fn reload_if_modified(&self, loaded: &mut LoadedTlsConfig) {
        let modified_at = last_modified(&self.files);
        if modified_at == loaded.modified_at {
            RunnerProblemKind::Api.end("certificate");
            return;
        }

        let config = load_server_config(&self.files);
        RunnerProblemKind::Api.set("certificate", config.as_ref().err());
        match config {
            Ok(config) => {
                loaded.config = config;
                loaded.modified_at = modified_at;
            }
            Err(error) => tracing::warn!(
                error,
                "the new certificate of the API cannot be used: the old one stays"
            ),
        }
    }
}

fn last_modified(files: &TlsFiles) -> Option<SystemTime> {
    let modified_at = |path: &Path| {
        std::fs::metadata(path)
            .and_then(|metadata| metadata.modified())
            .ok()
    };
    modified_at(&files.certificate).max(modified_at(&files.key))
}

fn load_server_config(files: &TlsFiles) -> Result<Arc<ServerConfig>, String> {
    let TlsFiles { certificate, key } = files;
    let file_error = |path: &Path, error: &dyn Display| format!("{}: {error}", path.display());

    let chain =
        CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain = chain.map_err(|error| file_error(certificate, &error))?;
    if chain.is_empty() {
        return Err(file_error(
            certificate,
            &"expected a certificate in PEM, got none",
        ));
    }
    let private_key = PrivateKeyDer::from_pem_file(key).map_err(|error| file_error(key, &error))?;

    let provider = hourhand_core::tls::provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_no_client_auth()
        .with_single_cert(chain, private_key)
        .map_err(|error| file_error(certificate, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
