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

pub use self::verifier::{Policy, Trusted, is_readable, signature_algorithm};
use crate::clock::{Monotonic, monotonic};

/// How long the CA certificates are cached. A runner outlives certificates, so it rereads them,
/// which takes some milliseconds.
const KNOWN_FOR: Duration = Duration::from_secs(10);

static KNOWN: Mutex<Option<(Trust, Monotonic)>> = Mutex::new(None);
/// Held while the CA certificates are read.
static READING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The trusted certificates, and the settings that follow from them.
#[derive(Clone)]
struct Trust {
    trusted: Trusted,
    config: Arc<ClientConfig>,
}

/// The settings of a new connection, without session resumption. The `Arc` stays the same while the
/// trusted certificates do, because rustls resumes a session only with the verifier that began it.
///
/// # Errors
/// When this machine has no CA certificates. The message has the remedy.
pub async fn config() -> Result<Arc<ClientConfig>, String> {
    Ok(trust().await?.config)
}

/// The certificates that this machine trusts, for a connection with its own [`Policy`].
///
/// # Errors
/// Those of [`config`].
pub async fn trusted() -> Result<Trusted, String> {
    Ok(trust().await?.trusted)
}

async fn trust() -> Result<Trust, String> {
    let read_cache = || KNOWN.lock().clone();
    let stale = match read_cache() {
        Some((trust, loaded_at)) if loaded_at.elapsed() < KNOWN_FOR => return Ok(trust),
        Some((trust, _)) => Some(trust),
        None => None,
    };

    // One task rereads the certificates, while the others keep using the cached ones.
    let _reload_guard = match (READING.try_lock(), stale.clone()) {
        (Ok(guard), _) => guard,
        (Err(_), Some(stale)) => return Ok(stale),
        (Err(_), None) => {
            let guard = READING.lock().await;
            if let Some((trust, _)) = read_cache() {
                return Ok(trust);
            }
            guard
        }
    };

    let previous = read_cache().map(|(trust, _)| trust);
    let loaded = spawn_blocking(|| read(previous))
        .await
        .unwrap_or_else(|error| Err(error.to_string()));

    // Keep the cached certificates after an error: the files may be missing briefly while they are
    // replaced.
    let trust = loaded.or_else(|error| stale.ok_or(error))?;
    *KNOWN.lock() = Some((trust.clone(), monotonic()));
    Ok(trust)
}

/// The certificates that [`config`] trusts, for a library that makes its own settings.
///
/// # Errors
/// Those of [`config`].
pub async fn authorities() -> Result<Arc<[CertificateDer<'static>]>, String> {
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
fn read(last: Option<Trust>) -> Result<Trust, String> {
    let mut native = rustls_native_certs::load_native_certs();
    native
        .certs
        .sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
    if let Some(last) = last.filter(|last| *last.trusted.listed == *native.certs) {
        return Ok(last);
    }

    let Some(trusted) = Trusted::new(native.certs.into()) else {
        let errors: String = native
            .errors
            .iter()
            .map(|error| format!(" ({error})"))
            .collect();
        return Err(format!(
            "this machine has no CA certificates{errors}: install ca-certificates, or name a file of them in SSL_CERT_FILE"
        ));
    };

    let mut config = Policy::Web(trusted.clone()).client()?.with_no_client_auth();
    // Callers must not share TLS sessions. A caller that resumes sessions copies the configuration,
    // and adds its own session store.
    config.resumption = Resumption::disabled();
    Ok(Trust {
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
        let Ok(first) = read(None) else { return };
        let again = read(Some(first.clone())).unwrap();
        assert!(Arc::ptr_eq(&first.config, &again.config));

        let mut fewer = first.clone();
        fewer.trusted.listed = first.trusted.listed[1..].into();
        assert!(!Arc::ptr_eq(
            &first.config,
            &read(Some(fewer)).unwrap().config
        ));
    }
}
