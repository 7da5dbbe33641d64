//! TLS for requests.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, Error};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use wasmtime_wasi_http::Error as HttpError;

use crate::capabilities::http::request_error::RequestError;
use crate::capabilities::http::target::{Host, Target};

/// The TLS settings of a request.
///
/// # Errors
/// Why TLS is not possible.
pub(super) async fn config() -> Result<Arc<ClientConfig>, RequestError> {
    let config = hourhand_core::tls::config().await;
    let config = config.map_err(|why| RequestError::new(HttpError::TlsCertificateError, &why))?;
    let mut config = ClientConfig::clone(&config);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Starts TLS over `stream`, and checks the certificate for the target.
pub(super) async fn handshake(
    config: Arc<ClientConfig>,
    target: &Target,
    stream: TcpStream,
) -> Result<TlsStream<TcpStream>, RequestError> {
    let name = match &target.host {
        Host::Address(address) => ServerName::from(*address),
        Host::Name(name) => ServerName::try_from(name.clone()).map_err(|_| {
            RequestError::new(HttpError::HttpRequestUriInvalid, "no certificate can be valid for this name")
        })?,
    };
    TlsConnector::from(config).connect(name, stream).await.map_err(|error| explained(&error))
}

fn explained(error: &io::Error) -> RequestError {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let code = match tls {
        Some(Error::InvalidCertificate(_)) => HttpError::TlsCertificateError,
        Some(Error::AlertReceived(alert)) => HttpError::TlsAlertReceived {
            alert_id: Some(u8::from(*alert)),
            alert_message: Some(format!("{alert:?}")),
        },
        Some(_) => HttpError::TlsProtocolError,
        None => HttpError::ConnectionTerminated,
    };
    RequestError::new(code, &format!("TLS: {error}"))
}
