//! Sends one HTTP request to a runner.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client as ConnectionPool, Error as PoolError};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use serde_json::Value;

use crate::InvalidArgument;
use crate::outcomes::message_with_sources;

type BoxError = Box<dyn Error + Send + Sync>;

/// Shorter than a try, so that a missing connection isn't taken for a lost response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Load balancers drop idle connections without notice, often after a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct Transport {
    /// Without a slash at its end.
    pub(super) url: String,
    authorization: HeaderValue,
    pool: Pool,
}

/// Only `https` touches rustls, so a program that doesn't use it needs no crypto provider and no certificates.
#[derive(Debug)]
enum Pool {
    Plain(ConnectionPool<HttpConnector, Full<Bytes>>),
    Tls(ConnectionPool<HttpsConnector<HttpConnector>, Full<Bytes>>),
}

pub(super) struct Response {
    pub(super) status: u16,
    /// `null` for a body that isn't JSON, such as a proxy's page.
    pub(super) json: Value,
    pub(super) retry_after: Duration,
}

/// Why a request got no response.
pub(super) struct NoResponse {
    pub(super) stage: FailedStage,
    pub(super) reason: String,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum FailedStage {
    Connect,
    /// The server's certificate or protocol is wrong.
    Tls,
    /// The runner may have got the request.
    Exchange,
}

impl Response {
    pub(super) fn json_if_success(&self) -> Option<&Value> {
        (self.status < 300).then_some(&self.json)
    }
}

impl Transport {
    /// Its errors show neither argument, because the token may be in the wrong place.
    pub(super) fn new(url: &str, token: &str) -> Result<Self, InvalidArgument> {
        let invalid = |message: &str| InvalidArgument(message.to_owned());
        let url = parse_url(url.trim()).ok_or_else(|| {
            invalid("url or HOURHAND_URL: expected http(s)://HOST[:PORT][/PREFIX], without a user or a query")
        })?;
        let authorization = bearer_header(token.trim()).ok_or_else(|| {
            invalid(
                "token or HOURHAND_TOKEN: expected the one word that `hourhand token add` prints",
            )
        })?;

        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut builder = ConnectionPool::builder(TokioExecutor::new());
        builder
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_timer(TokioTimer::new());

        let pool = if url.scheme_str() == Some("https") {
            let tls = tls_settings().map_err(|error| {
                InvalidArgument(format!(
                    "cannot set up TLS: {error}: install ca-certificates, or set SSL_CERT_FILE"
                ))
            })?;
            Pool::Tls(builder.build(HttpsConnector::from((tcp, tls))))
        } else {
            Pool::Plain(builder.build(tcp))
        };

        Ok(Self {
            url: url.to_string().trim_end_matches('/').to_owned(),
            authorization,
            pool,
        })
    }

    /// `age` is the time since the first try, so that a repeat doesn't enqueue a job again that was cancelled since.
    pub(super) async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        age: Option<Duration>,
        timeout: Duration,
    ) -> Result<Response, NoResponse> {
        match tokio::time::timeout(timeout, self.exchange(method, path, body, age)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(NoResponse {
                stage: failed_stage(&error),
                reason: message_with_sources(&*error),
            }),
            Err(_) => Err(NoResponse {
                stage: FailedStage::Exchange,
                reason: format!("timeout after {timeout:.1?}"),
            }),
        }
    }

    async fn exchange(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        age: Option<Duration>,
    ) -> Result<Response, BoxError> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header(AUTHORIZATION, &self.authorization);
        if method == Method::POST {
            // Some proxies reject a POST without a length, even an empty one.
            request = request.header(CONTENT_LENGTH, body.len());
        }
        if let Some(age) = age {
            request = request.header("Hourhand-Age", age.as_millis().to_string());
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }

        let request = request.body(Full::new(body))?;
        let response = match &self.pool {
            Pool::Plain(pool) => pool.request(request).await?,
            Pool::Tls(pool) => pool.request(request).await?,
        };
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;

        Ok(Response {
            status: head.status.as_u16(),
            json: serde_json::from_slice(&body.to_bytes()).unwrap_or_default(),
            retry_after: retry_after(&head.headers).unwrap_or_default(),
        })
    }
}

fn parse_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let authority = url.authority()?;

    let is_http = matches!(url.scheme_str()?, "http" | "https");
    let has_invalid_port = authority.as_str() != authority.host() && authority.port().is_none();
    let has_extras = text.contains(['@', '?', '#']);
    (is_http && !has_invalid_port && !has_extras).then_some(url)
}

fn bearer_header(token: &str) -> Option<HeaderValue> {
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return None;
    }

    let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn tls_settings() -> Result<ClientConfig, BoxError> {
    // rustls can't choose by itself if another crate has turned on a second provider.
    #[cfg(feature = "tls-ring")]
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        #[allow(
            deprecated,
            reason = "aws-lc-rs takes minutes longer to build, and `tls-from-app` can use it"
        )]
        let ring = rustls::crypto::ring::default_provider();
        let builder = ClientConfig::builder_with_provider(ring.into())
            .with_safe_default_protocol_versions()?;
        return Ok(builder.with_native_roots()?.with_no_client_auth());
    }

    #[allow(
        deprecated,
        reason = "only this call finds the provider that the application's features select"
    )]
    let builder = ClientConfig::builder();
    Ok(builder.with_native_roots()?.with_no_client_auth())
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

fn failed_stage(error: &BoxError) -> FailedStage {
    match error.downcast_ref::<PoolError>() {
        Some(error) if error.is_connect() && is_tls_error(error) => FailedStage::Tls,
        Some(error) if error.is_connect() => FailedStage::Connect,
        _ => FailedStage::Exchange,
    }
}

fn is_tls_error(error: &(dyn Error + 'static)) -> bool {
    // The `source` of an `io::Error` skips the error that it wraps.
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return error.get_ref().is_some_and(|wrapped| is_tls_error(wrapped));
    }

    error.is::<rustls::Error>() || error.source().is_some_and(is_tls_error)
}
