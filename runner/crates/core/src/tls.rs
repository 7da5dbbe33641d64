//! TLS configuration that trusts this machine's certificate authorities, for the store and for the requests of handlers. It
//! honours `SSL_CERT_FILE` and `SSL_CERT_DIR`, so that a company can add its own authority.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::{ClientConfig, RootCertStore};
use tokio::task::spawn_blocking;

use crate::clock::{Monotonic, monotonic};

/// How long the CA certificates are cached. A runner outlives certificates, so it rereads them, which takes some milliseconds.
const KNOWN_FOR: Duration = Duration::from_secs(10);

static KNOWN: Mutex<Option<(Arc<ClientConfig>, Monotonic)>> = Mutex::new(None);
/// Held while the CA certificates are read.
static READING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The settings of a new connection.
///
/// # Errors
/// When this machine has no CA certificates. The message has the remedy.
pub async fn config() -> Result<Arc<ClientConfig>, String> {
    let known = || KNOWN.lock().clone();
    let last = match known() {
        Some((config, read)) if read.elapsed() < KNOWN_FOR => return Ok(config),
        last => last.map(|(config, _)| config),
    };
    // One task rereads the certificates, while the others keep using the cached ones.
    let _reading = match (READING.try_lock(), last.clone()) {
        (Ok(reading), _) => reading,
        (Err(_), Some(last)) => return Ok(last),
        (Err(_), None) => {
            let reading = READING.lock().await;
            if let Some((config, _)) = known() {
                return Ok(config);
            }
            reading
        }
    };
    let found = spawn_blocking(read).await.unwrap_or_else(|error| Err(error.to_string()));
    // Keep the cached certificates after an error: the files may be missing briefly while they are replaced.
    let config = found.or_else(|error| last.ok_or(error))?;
    *KNOWN.lock() = Some((Arc::clone(&config), monotonic()));
    Ok(config)
}

fn read() -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    if roots.add_parsable_certificates(found.certs).0 == 0 {
        let errors: String = found.errors.iter().map(|error| format!(" ({error})")).collect();
        return Err(format!(
            "this machine has no CA certificates{errors}: install ca-certificates, or name a file of them in SSL_CERT_FILE"
        ));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    // Jobs must not share TLS sessions.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
