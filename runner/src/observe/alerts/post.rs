//! One call of the webhook. No error has its URL.

use std::time::Duration;

use hourhand_core::clock::wall_ms;
use hourhand_core::tls;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ring::hmac;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use url::Url;

use super::message::Message;
use crate::config::alerts::Webhook;

/// How long one try may take.
const WITHIN: Duration = Duration::from_secs(5);
/// The pauses between the tries.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Sends a message, in three tries.
///
/// # Errors
/// Why the last one failed.
pub(super) async fn deliver(webhook: &Webhook, message: &Message) -> Result<(), String> {
    let body = Bytes::from(message.body());
    let mut pauses = PAUSES.into_iter();
    loop {
        let sent = tokio::time::timeout(WITHIN, post(webhook, body.clone())).await;
        let Err(error) = sent.unwrap_or_else(|_| Err(format!("no answer within {} s", WITHIN.as_secs())))
        else {
            return Ok(());
        };
        match pauses.next() {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return Err(without_host(&error, &webhook.url)),
        }
    }
}

/// Errors of TLS have the host's name, which may be a secret too.
fn without_host(error: &str, url: &Url) -> String {
    error.replace(url.host_str().unwrap_or_default(), "***")
}

async fn post(webhook: &Webhook, body: Bytes) -> Result<(), String> {
    let url = &webhook.url;
    // The address of an IPv6 host stands in brackets.
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_or_known_default().unwrap_or_default();
    let stream = TcpStream::connect((host, port)).await.map_err(|error| error.to_string())?;
    let request = request(webhook, body).map_err(|error| error.to_string())?;
    let status = if url.scheme() == "https" {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let tls = TlsConnector::from(tls::config().await?).connect(name, stream).await;
        exchange(tls.map_err(|error| format!("TLS: {error}"))?, request).await
    } else {
        exchange(stream, request).await
    };
    match status.map_err(|error| error.to_string())? {
        status if status.is_success() => Ok(()),
        status if status.is_redirection() => Err(format!(
            "it answered {status}, and redirects are not followed: set alert_webhook to the new URL"
        )),
        status => Err(format!("it answered {status}")),
    }
}

fn request(webhook: &Webhook, body: Bytes) -> http::Result<Request<Full<Bytes>>> {
    let url = &webhook.url;
    let host = url.host_str().unwrap_or_default();
    let host = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = Request::post(format!("{}{query}", url.path()))
        .header(HOST, host)
        .header(CONNECTION, "close")
        .header(USER_AGENT, concat!("hourhand/", env!("CARGO_PKG_VERSION")))
        .header(CONTENT_TYPE, "application/json");
    if let Some(secret) = &webhook.secret {
        let time = (wall_ms() / 1_000).to_string();
        request = request
            .header("webhook-signature", signature(&secret.0, &time, &body))
            .header("webhook-timestamp", time);
    }
    request.body(Full::new(body))
}

/// HMAC-SHA256 of the time, a dot and the body, in hex digits, as the example handler `webhook` signs.
fn signature(secret: &str, time: &str, body: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, &[time.as_bytes(), b".", body].concat());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The status of the answer. Its body is not read.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
) -> hyper::Result<StatusCode> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The connection ends with this call.
    let mut driver = JoinSet::new();
    driver.spawn(connection);
    Ok(sender.send_request(request).await?.status())
}
