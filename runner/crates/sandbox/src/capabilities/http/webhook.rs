//! The request of a webhook handler: where it goes, its signature by Standard Webhooks, and its response.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use bytes::Bytes;
use hourhand_core::clock;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Builder;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri};
use ring::hmac;
use wasmtime_wasi_http::{Error, RequestOptions};

use super::body::GuestRequestBody;
use super::request_error::HttpRequestError;
use super::send::{self, ResponseBody};
use super::target::RequestTarget;
use super::{PATH_BYTES_MAX, address};
use crate::HttpSettingError;
use crate::attempt::guest::GuestInstanceData;
use crate::grants::{HttpGrant, OriginPattern, SecretGrant, SecretText};
use crate::limits::host_usage;

/// The shortest signing key, in bytes.
const KEY_BYTES_MIN: usize = 16;
/// The shortest value in a query that counts as a secret, in bytes.
const TOKEN_BYTES_MIN: usize = 16;
/// How long a webhook may take to connect. Its timeout begins after that.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// What became of a webhook's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookDeliveryStatus {
    /// The application has answered, and its answer decides about the job.
    Answered,
    /// The same, with a status that servers and proxies send under too much load.
    Overloaded,
    /// The receiver had no free slot, and has run nothing.
    Busy,
    /// No connection came about.
    Unsent,
    /// The receiver takes no jobs now, or something in front of it has rejected the request.
    Rejected,
    /// The `Hourhand-Outcome` that the manifest requires has not come, and the function may have started.
    Unknown,
    /// The connection ended without an answer, and the manifest requires no `Hourhand-Outcome`.
    Dropped,
    /// No answer came within the job's timeout, or within that of a proxy.
    TimedOut,
}

impl WebhookDeliveryStatus {
    /// What became of a request without a response; `None` if the error is not about the receiver.
    fn from_error(error: &HttpRequestError, webhook: &WebhookEndpointSettings) -> Option<Self> {
        if error.is_denied {
            return None;
        }
        if error.is_unsent {
            return Some(Self::Unsent);
        }

        match error.code {
            Error::ConnectionReadTimeout => Some(Self::TimedOut),
            // With TLS 1.3, a server refuses a client's certificate after the handshake.
            Error::ConnectionTerminated
            | Error::HttpProtocolError
            | Error::TlsAlertReceived { .. } => {
                if webhook.requires_outcome {
                    Some(Self::Unknown)
                } else {
                    Some(Self::Dropped)
                }
            }
            _ => None,
        }
    }
}

/// What an answer means: a value of the header `Hourhand-Outcome`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WebhookOutcomeHeader {
    Completed,
    Retry,
    Permanent,
    Snooze,
    Busy,
    Unavailable,
}

impl WebhookOutcomeHeader {
    pub(crate) fn from_response(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        Some(match headers.get("hourhand-outcome")?.as_bytes() {
            b"completed" if status.is_success() => Self::Completed,
            // A framework can fail after the header is set, for example at its commit.
            b"completed" | b"retry" => Self::Retry,
            b"permanent" => Self::Permanent,
            b"snooze" => Self::Snooze,
            b"busy" => Self::Busy,
            b"unavailable" => Self::Unavailable,
            _ => return None,
        })
    }
}

/// 524 is Cloudflare's form of 504.
pub(crate) fn is_proxy_timeout(status: StatusCode) -> bool {
    matches!(status.as_u16(), 504 | 524)
}

/// The URL of a webhook.
#[derive(Debug, Clone, PartialEq)]
pub struct WebhookUrl {
    uri: Uri,
    /// Its scheme, host and port.
    pub origin: OriginPattern,
}

impl WebhookUrl {
    /// Parses an absolute URL.
    ///
    /// # Errors
    /// What is wrong with it. The message doesn't quote the URL, which may contain a token.
    pub fn parse(text: &str) -> Result<Self, HttpSettingError> {
        let invalid = |reason: &str| {
            HttpSettingError(format!(
                "expected a URL such as \"https://shop.example.com/jobs\": {reason}"
            ))
        };
        let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'#';
        if text.len() > PATH_BYTES_MAX || !text.bytes().all(is_plain) {
            return Err(invalid(
                "it may have 16 KiB; percent-encode spaces, # and characters beyond ASCII",
            ));
        }

        let uri: Uri = text.parse().map_err(|error| invalid(&format!("{error}")))?;
        let origin = RequestTarget::from_uri(&uri)
            .map_err(|reason| invalid(&reason))?
            .origin();
        if origin.host.contains('*') {
            return Err(invalid("its host is one name, without *"));
        }
        Ok(Self { uri, origin })
    }

    /// Whether its host is an address that this grant doesn't reach. A name is checked only at each request.
    pub fn is_denied_by(&self, http: &HttpGrant) -> bool {
        let private = if http.reaches_private(&self.origin) {
            &http.private[..]
        } else {
            &[]
        };
        self.origin
            .host
            .parse()
            .is_ok_and(|host| address::denial_reason(host, private).is_some())
    }

    /// The long values of its query as secrets for the scrubber, because they may be tokens. Short ones may be ordinary words.
    pub fn query_secrets(&self, name: &str) -> impl Iterator<Item = SecretGrant> {
        let pairs = self.uri.query().unwrap_or_default().split('&');
        let values = pairs.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
        values
            .filter(|value| value.len() >= TOKEN_BYTES_MIN)
            .map(|value| SecretGrant {
                name: name.to_owned(),
                value: SecretText(value.to_owned()),
                readable: false,
                injections: Vec::new(),
            })
    }
}

/// Without the query, which may contain a token.
impl std::fmt::Display for WebhookUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.origin, self.uri.path())
    }
}

/// What a webhook handler posts its jobs to.
#[derive(Debug, Clone, PartialEq)]
pub struct WebhookEndpointSettings {
    /// The URL.
    pub url: WebhookUrl,
    /// Further headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The secrets that sign each request. Commands that send nothing have none.
    pub secrets: Vec<SecretText>,
    /// Whether only an answer with `Hourhand-Outcome` is the application's.
    pub requires_outcome: bool,
    /// A fixed limit of parallel requests to its origin.
    pub parallel: Option<u32>,
}

impl WebhookEndpointSettings {
    /// The headers that the runner sets.
    pub const HEADERS: [&str; 6] = [
        "content-type",
        "hourhand-deadline",
        "traceparent",
        "webhook-id",
        "webhook-signature",
        "webhook-timestamp",
    ];

    /// The signing key in a secret.
    ///
    /// # Errors
    /// What the secret is instead, without its value.
    pub fn signing_key(secret: &SecretText) -> Result<Vec<u8>, HttpSettingError> {
        let invalid = |got: &str| {
            HttpSettingError(format!(
                "expected whsec_ and at least {KEY_BYTES_MIN} bytes in base64, got {got}: make one with \
                 `echo whsec_$(openssl rand -base64 32)`"
            ))
        };

        let text = secret
            .0
            .trim()
            .strip_prefix("whsec_")
            .ok_or_else(|| invalid("a secret without whsec_"))?;
        let key = BASE64_STANDARD_NO_PAD
            .decode(text.trim_end_matches('='))
            .map_err(|_| invalid("other text after whsec_"))?;

        if key.len() < KEY_BYTES_MIN {
            return Err(invalid("a shorter key"));
        }
        Ok(key)
    }

    /// What the requests of jobs and probes have in common.
    pub(super) fn request_head(&self, body_bytes: usize) -> Builder {
        let mut head = Request::post(&self.url.uri)
            .header(CONTENT_TYPE, "application/json")
            .header(CONTENT_LENGTH, body_bytes);
        for (name, value) in &self.headers {
            head = head.header(name, value.as_bytes());
        }
        head
    }

    fn signature(&self, id: &str, body: &[u8]) -> WebhookSignature {
        let unix_seconds = clock::wall_ms() / 1_000;
        let sign = |key: Vec<u8>| {
            let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &key));
            mac.update(format!("{id}.{unix_seconds}.").as_bytes());
            mac.update(body);
            format!("v1,{}", BASE64_STANDARD.encode(mac.sign()))
        };

        let signatures: Vec<String> = self
            .secrets
            .iter()
            .flat_map(Self::signing_key)
            .map(sign)
            .collect();
        WebhookSignature {
            unix_seconds,
            list: signatures.join(" "),
        }
    }
}

/// An extension of a request. Only the network turns it into headers, so no journal has a valid signature.
#[derive(Clone)]
pub(super) struct WebhookSignature {
    unix_seconds: u64,
    list: String,
}

impl WebhookSignature {
    /// Also adds the deadline of a request that is sent now.
    pub(super) fn add_to(self, headers: &mut HeaderMap, timeout: Duration) {
        let deadline_ms = clock::wall_ms() + timeout.as_millis() as u64;
        headers.insert("hourhand-deadline", deadline_ms.into());
        headers.insert("webhook-timestamp", self.unix_seconds.into());
        if let Ok(list) = HeaderValue::try_from(self.list) {
            headers.insert("webhook-signature", list);
        }
    }
}

/// The POST that delivers one job.
pub(crate) struct WebhookRequest<'a> {
    pub(crate) webhook: &'a WebhookEndpointSettings,
    pub(crate) id: &'a str,
    pub(crate) traceparent: Option<&'a str>,
    pub(crate) body: Bytes,
    pub(crate) timeout: Duration,
}

/// The body of a response, as far as it was read.
pub(crate) struct WebhookResponseBody {
    pub(crate) bytes: Vec<u8>,
    /// Why the rest is missing.
    pub(crate) truncation_reason: Option<String>,
}

impl WebhookRequest<'_> {
    /// Sends the request, and reads at most `bytes_max` of the response's body. Once the status has come, no failure
    /// hides it. The inner error is why no response came, and the outer one a limit of the runner or the timeout.
    pub(crate) async fn send(
        self,
        guest: &mut GuestInstanceData,
        bytes_max: usize,
    ) -> wasmtime::Result<Result<Response<WebhookResponseBody>, String>> {
        let hooks = &mut guest.capabilities.http.hooks;
        let job = Arc::clone(&hooks.requests().job);
        let io = hooks.io_runtime();
        let _reservation = job.reserve_bytes(self.body.len());
        guest.usage.request_recount();
        host_usage::enforce_after_host_call(guest)?;

        let mut request = self
            .webhook
            .request_head(self.body.len())
            .header("webhook-id", self.id)
            .extension(self.webhook.signature(self.id, &self.body));
        if let Some(traceparent) = self.traceparent {
            request = request.header("traceparent", traceparent.as_bytes());
        }
        let request = request.body(GuestRequestBody::from_bytes(self.body, io))?;

        let options = RequestOptions {
            connect_timeout: Some(CONNECT_TIMEOUT),
            first_byte_timeout: Some(self.timeout),
            between_bytes_timeout: None,
        };
        let (head, mut body) = match send::send(Arc::clone(&job), Box::new(request), Some(options))
            .await
        {
            Ok(response) => response.into_parts(),
            Err(error) => {
                let delivery = WebhookDeliveryStatus::from_error(&error, self.webhook);
                guest.capabilities.http.delivery = delivery;

                // The job's timeout has the same reason as that of a module. `http_limits` may have a shorter one.
                let is_job_timeout = self.timeout <= Duration::from_millis(job.grant().timeout_ms);
                if delivery == Some(WebhookDeliveryStatus::TimedOut) && is_job_timeout {
                    return Err(wasmtime::Trap::Interrupt.into());
                }
                return Ok(Err(error.reason));
            }
        };

        let mut bytes = Vec::new();
        let timeout = job.time_left().min(self.timeout);
        let reading = read_body(&mut body, &mut bytes, bytes_max);
        let truncation_reason = match tokio::time::timeout(timeout, reading).await {
            Ok(result) => result.err(),
            Err(_) => Some("it did not end within the job's timeout".to_owned()),
        };
        body.abandon();

        Ok(Ok(Response::from_parts(
            head,
            WebhookResponseBody {
                bytes,
                truncation_reason,
            },
        )))
    }
}

async fn read_body(
    body: &mut ResponseBody,
    bytes: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<(), String> {
    while let Some(frame) = body.next_frame().await.map_err(|error| error.reason)? {
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        if bytes.len() > bytes_max {
            bytes.truncate(bytes_max);
            return Err(format!("it is over the output limit of {bytes_max} bytes"));
        }
    }
    Ok(())
}
