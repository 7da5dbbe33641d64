//! TLS for requests: the settings and sessions of each handler, the handshake, and what its errors mean.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig, Error};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use wasmtime_wasi_http::Error as HttpError;

use super::PooledConnectionRouteKey;
use super::certificate::ClientCertificate;
use crate::capabilities::http::network::stream::CountingSocket;
use crate::capabilities::http::request_error::{HttpRequestError, NEEDS_HTTP_1};
use crate::capabilities::http::target::{RequestTarget, TargetHost};

/// The maximum number of session stores. The one that was unused for longest is dropped.
const SESSION_STORES_MAX: usize = 256;
/// The maximum number of sessions in one store. rustls keeps up to 8 for each server.
const SESSIONS_MAX: usize = 256;

/// The TLS settings of each handler and client certificate, with a session store of their own. A resumed session keeps
/// the client's identity, so no two of them may share a store.
#[derive(Default)]
pub(super) struct TlsConfigCache(Mutex<VecDeque<CachedTlsConfig>>);

struct CachedTlsConfig {
    handler: String,
    certificate: Option<ClientCertificate>,
    /// The settings of this machine that `config` is a copy of.
    base: Arc<ClientConfig>,
    config: Arc<ClientConfig>,
}

impl TlsConfigCache {
    /// The TLS settings of a route.
    ///
    /// # Errors
    /// Why TLS is not possible.
    pub(super) async fn for_route(
        &self,
        route: &PooledConnectionRouteKey,
    ) -> Result<Arc<ClientConfig>, HttpRequestError> {
        let base = hourhand_core::tls::config().await;
        let base = base.map_err(|reason| {
            HttpRequestError::new(HttpError::TlsCertificateError, &reason.to_string())
        })?;

        let mut entries = self.0.lock();
        let matches_route = |entry: &CachedTlsConfig| {
            entry.handler == route.handler && entry.certificate == route.certificate
        };
        let index = entries.iter().position(matches_route);
        let entry = match index.and_then(|index| entries.remove(index)) {
            Some(cached) if Arc::ptr_eq(&cached.base, &base) => cached,
            // Sessions end when the trusted authorities change.
            _ => CachedTlsConfig::new(route, base),
        };

        let config = Arc::clone(&entry.config);
        entries.push_front(entry);
        entries.truncate(SESSION_STORES_MAX);
        Ok(config)
    }
}

impl CachedTlsConfig {
    fn new(route: &PooledConnectionRouteKey, base: Arc<ClientConfig>) -> Self {
        let mut config = ClientConfig::clone(&base);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
        if let Some(certificate) = &route.certificate {
            config.client_auth_cert_resolver = certificate.resolver();
        }

        Self {
            handler: route.handler.clone(),
            certificate: route.certificate.clone(),
            base,
            config: Arc::new(config),
        }
    }
}

/// Starts TLS over `stream`, and checks the certificate for the target.
pub(super) async fn handshake(
    config: Arc<ClientConfig>,
    target: &RequestTarget,
    stream: CountingSocket,
) -> Result<Box<TlsStream<CountingSocket>>, HttpRequestError> {
    let name = match &target.host {
        TargetHost::Address(address) => ServerName::from(*address),
        TargetHost::Name(name) => ServerName::try_from(name.clone()).map_err(|_| {
            HttpRequestError::new(
                HttpError::HttpRequestUriInvalid,
                "no certificate can be valid for this name",
            )
        })?,
    };

    // In a task, because the job's own stack would keep each page that the cryptography touches. Dropping the set aborts it.
    let mut task = JoinSet::new();
    task.spawn(async move {
        Box::pin(TlsConnector::from(config).connect(name, stream))
            .await
            .map(Box::new)
    });
    let result = match task.join_next().await {
        Some(Ok(result)) => result,
        _ => Err(io::ErrorKind::Interrupted.into()),
    };

    result.map_err(|error| match explain_error(&error) {
        Some(tls_error) => tls_error,
        None => HttpRequestError::new(HttpError::ConnectionTerminated, &format!("TLS: {error}")),
    })
}

/// The failure with its remedy, if TLS has caused `error`. With TLS 1.3, a server rejects the client only after the
/// handshake, so the error of the first exchange can be one.
pub(in crate::capabilities::http) fn explain_error(
    error: &(dyn std::error::Error + 'static),
) -> Option<HttpRequestError> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    let tls: &Error =
        causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())?;

    let (code, remedy) = match tls {
        Error::InvalidCertificate(reason) => (
            HttpError::TlsCertificateError,
            Some(hourhand_core::tls::remedy(reason)),
        ),
        Error::AlertReceived(alert) => {
            let code = HttpError::TlsAlertReceived {
                alert_id: Some(u8::from(*alert)),
                alert_message: Some(format!("{alert:?}")),
            };
            (code, alert_remedy(*alert))
        }
        Error::InvalidMessage(_) => (
            HttpError::TlsProtocolError,
            Some("the server may have no TLS on this port: check scheme and port"),
        ),
        _ => (HttpError::TlsProtocolError, None),
    };

    let remedy = remedy
        .map(|remedy| format!(": {remedy}"))
        .unwrap_or_default();
    Some(HttpRequestError::new(code, &format!("TLS: {tls}{remedy}")))
}

fn alert_remedy(alert: AlertDescription) -> Option<&'static str> {
    use AlertDescription as Alert;
    Some(match alert {
        Alert::CertificateRequired => {
            "the server requires a client certificate: grant one in the manifest, as in \
             secrets.NAME = { to = \"https://HOST\", certificate = true }"
        }
        // TLS 1.2 has no alert of its own for a missing certificate.
        Alert::HandshakeFailure => {
            "the server requires a client certificate (allow.secrets with certificate = true), or has only \
             ciphers or keys that Hourhand doesn't support"
        }
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateExpired
        | Alert::CertificateUnknown
        | Alert::UnknownCA
        | Alert::AccessDenied => {
            "the server rejects the client certificate, or its absence: grant a valid one with its chain \
             (allow.secrets with certificate = true)"
        }
        Alert::NoApplicationProtocol => NEEDS_HTTP_1,
        Alert::ProtocolVersion => "the server needs TLS 1.2 or 1.3",
        _ => return None,
    })
}
