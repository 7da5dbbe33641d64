//! TLS configuration that trusts this machine's certificate authorities, for the store, databases
//! and the requests of handlers. It honours `SSL_CERT_FILE` and `SSL_CERT_DIR`, so that a company
//! can add its own authority.

mod verifier;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, ClientConfig};
use tokio::task::spawn_blocking;

pub use self::verifier::{
    CertificatePolicy, TrustedCertificates, is_readable, signature_algorithm,
};
use crate::clock::{Monotonic, monotonic};

/// How long the CA certificates are cached. A runner outlives certificates, so it rereads them,
/// which takes some milliseconds.
const CACHE_TTL: Duration = Duration::from_secs(10);

static TRUST_CACHE: Mutex<Option<(SystemTrustStore, Monotonic)>> = Mutex::new(None);
/// Held while the CA certificates are read.
static RELOAD_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Why the TLS settings of a client cannot be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsSetupError {
    #[error(
        "this machine has no CA certificates{errors}: install ca-certificates, or name a file of them in SSL_CERT_FILE"
    )]
    NoAuthorities { errors: String },
    #[error("{0}")]
    LoadInterrupted(String),
    #[error("{0}")]
    NoSafeVersion(String),
}

crate::error_into_string!(TlsSetupError);

/// The trusted certificates, and the settings that follow from them.
#[derive(Clone)]
struct SystemTrustStore {
    trusted: TrustedCertificates,
    config: Arc<ClientConfig>,
}

/// The settings of a new connection, without session resumption. The `Arc` stays the same while the
/// trusted certificates do, because rustls resumes a session only with the verifier that began it.
///
/// # Errors
/// When this machine has no CA certificates. The message has the remedy.
pub async fn config() -> Result<Arc<ClientConfig>, TlsSetupError> {
    Ok(cached_trust_store().await?.config)
}

/// The certificates that this machine trusts, for a connection with its own [`CertificatePolicy`].
///
/// # Errors
/// Those of [`config`].
pub async fn trusted() -> Result<TrustedCertificates, TlsSetupError> {
    Ok(cached_trust_store().await?.trusted)
}

async fn cached_trust_store() -> Result<SystemTrustStore, TlsSetupError> {
    let read_cache = || TRUST_CACHE.lock().clone();
    let stale = match read_cache() {
        Some((trust, loaded_at)) if loaded_at.elapsed() < CACHE_TTL => return Ok(trust),
        Some((trust, _)) => Some(trust),
        None => None,
    };

    // One task rereads the certificates, while the others keep using the cached ones.
    let _reload_guard = match (RELOAD_LOCK.try_lock(), stale.clone()) {
        (Ok(guard), _) => guard,
        (Err(_), Some(stale)) => return Ok(stale),
        (Err(_), None) => {
            let guard = RELOAD_LOCK.lock().await;
            if let Some((trust, _)) = read_cache() {
                return Ok(trust);
            }
            guard
        }
    };

    let previous = read_cache().map(|(trust, _)| trust);
    let loaded = spawn_blocking(|| load_trust_store(previous))
        .await
        .unwrap_or_else(|error| Err(TlsSetupError::LoadInterrupted(error.to_string())));

    // Keep the cached certificates after an error: the files may be missing briefly while they are
    // replaced.
    let trust = loaded.or_else(|error| stale.ok_or(error))?;
    *TRUST_CACHE.lock() = Some((trust.clone(), monotonic()));
    Ok(trust)
}

/// The certificates that [`config`] trusts, for a library that makes its own settings.
///
/// # Errors
/// Those of [`config`].
pub async fn authorities() -> Result<Arc<[CertificateDer<'static>]>, TlsSetupError> {
    Ok(trusted().await?.listed)
}

/// What to do about a server's certificate that was refused.
pub fn remedy(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "add its authority to those that this machine trusts, or name a file with it in SSL_CERT_FILE"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "name the server as its certificate does in subjectAltName, or issue one with this name there"
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            "renew it, and look at this machine's clock"
        }
        _ => "issue it again, as X.509 version 3 with the server's name in subjectAltName",
    }
}

/// Reads the trusted certificates. Returns `last` if they are unchanged.
fn load_trust_store(last: Option<SystemTrustStore>) -> Result<SystemTrustStore, TlsSetupError> {
    let mut native = rustls_native_certs::load_native_certs();
    native
        .certs
        .sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
    if let Some(last) = last.filter(|last| *last.trusted.listed == *native.certs) {
        return Ok(last);
    }

    let Some(trusted) = TrustedCertificates::new(native.certs.into()) else {
        let errors: String = native
            .errors
            .iter()
            .map(|error| format!(" ({error})"))
            .collect();
        return Err(TlsSetupError::NoAuthorities { errors });
    };

    let mut config = CertificatePolicy::Web(trusted.clone())
        .client()?
        .with_no_client_auth();
    // Callers must not share TLS sessions. A caller that resumes sessions copies the configuration,
    // and adds its own session store.
    config.resumption = Resumption::disabled();
    Ok(SystemTrustStore {
        trusted,
        config: Arc::new(config),
    })
}

/// The cryptography of every TLS client and server.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc takes minutes to compile"
)]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_stay_the_same_until_the_certificates_change() {
        // A machine without authorities has no settings.
        let Ok(first) = load_trust_store(None) else {
            return;
        };
        let again = load_trust_store(Some(first.clone())).unwrap();
        assert!(Arc::ptr_eq(&first.config, &again.config));

        let mut fewer = first.clone();
        fewer.trusted.listed = first.trusted.listed[1..].into();
        assert!(!Arc::ptr_eq(
            &first.config,
            &load_trust_store(Some(fewer)).unwrap().config
        ));
    }
}
