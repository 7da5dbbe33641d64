//! The failure of a request: an error code for the guest, and a message for the log.

use std::error::Error as _;
use std::io;

use wasmtime_wasi_http::Error;

use super::log::RecordedHttpError;

pub(super) const NEEDS_HTTP_1: &str = "expected HTTP/1.1: if the server speaks only HTTP/2, turn on HTTP/1.1 there, or put a proxy in front of it";

/// The failure of a request or a response.
pub(crate) struct HttpRequestError {
    pub(super) code: Error,
    pub(super) reason: String,
    /// The request is not allowed.
    pub(super) is_denied: bool,
    /// No connection came about, so the server has seen nothing of the request.
    pub(super) is_unsent: bool,
}

impl HttpRequestError {
    pub(super) fn new(code: Error, reason: &str) -> Self {
        Self {
            code,
            reason: reason.to_owned(),
            is_denied: false,
            is_unsent: false,
        }
    }

    pub(super) fn denied(reason: String) -> Self {
        Self {
            code: Error::HttpRequestDenied,
            reason,
            is_denied: true,
            is_unsent: false,
        }
    }

    /// The job has reached a limit. WASI has no code for most of them, only a text.
    pub(super) fn limit(reason: String) -> Self {
        Self {
            code: Error::InternalError(Some(reason.clone())),
            reason,
            is_denied: false,
            is_unsent: false,
        }
    }

    /// Whether the attempt has used up its requests or bytes. The code decides, because a journal keeps only that.
    pub(super) fn is_limit(&self) -> bool {
        matches!(
            self.code,
            Error::InternalError(_)
                | Error::HttpRequestBodySize(_)
                | Error::HttpResponseBodySize(_)
        )
    }

    /// The runner has lost contact with its store, so another runner may have reclaimed the job.
    pub(super) fn store_unreachable() -> Self {
        let reason = "the runner is out of touch with its store: requests of its jobs are stopped";
        Self::new(Error::DestinationUnavailable, reason)
    }

    pub(super) fn from_connect_error(error: &io::Error) -> Self {
        let code = match error.kind() {
            io::ErrorKind::ConnectionRefused => Error::ConnectionRefused,
            io::ErrorKind::TimedOut => Error::ConnectionTimeout,
            io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => {
                Error::DestinationIpUnroutable
            }
            _ => Error::DestinationUnavailable,
        };
        Self::new(code, &error.to_string())
    }

    /// Rebuilds a failure recorded in a journal.
    pub(super) fn from_recorded(failure: &RecordedHttpError) -> Self {
        let (code, reason) = failure;
        Self {
            is_denied: code == "HttpRequestDenied",
            ..Self::new(parse_error_code(code, reason), reason)
        }
    }

    /// The failure as a journal records it: the name of the code, and the message.
    pub(super) fn to_recorded(&self) -> RecordedHttpError {
        let code = format!("{:?}", self.code);
        let name = code
            .split(|c: char| !c.is_ascii_alphanumeric())
            .next()
            .unwrap_or_default();
        (name.to_owned(), self.reason.clone())
    }

    /// A failure before the response's head was complete.
    ///
    /// Only hyper's text shows a wrong version. If its test fails after an upgrade, see
    /// `Parse::Version` in hyper's `error.rs`. The trace exporter reads the same text.
    pub(super) fn from_head_error(error: &hyper::Error) -> Self {
        let code = if error.is_parse_too_large() {
            Error::HttpResponseHeaderSectionSize(None)
        } else if error.is_parse() && error.to_string().contains("HTTP version") {
            return Self::new(
                Error::HttpProtocolError,
                &format!("{error}: {NEEDS_HTTP_1}"),
            );
        } else if error.is_parse() {
            Error::HttpProtocolError
        } else {
            Error::ConnectionTerminated
        };

        super::connect::tls::explain_error(error)
            .unwrap_or_else(|| Self::new(code, &message_with_cause(error)))
    }

    /// A failure within the response's body.
    pub(super) fn from_body_error(error: &hyper::Error) -> Self {
        Self::new(
            Error::HttpResponseIncomplete,
            &format!(
                "the response ends in the middle: {}",
                message_with_cause(error)
            ),
        )
    }
}

/// Parses the name of an error code. Covers only the codes that our requests fail with.
fn parse_error_code(name: &str, reason: &str) -> Error {
    match name {
        "DnsError" => Error::DnsError {
            rcode: Some("name not resolved".to_owned()),
            info_code: None,
        },
        "DestinationNotFound" => Error::DestinationNotFound,
        "DestinationUnavailable" => Error::DestinationUnavailable,
        "DestinationIpUnroutable" => Error::DestinationIpUnroutable,
        "ConnectionRefused" => Error::ConnectionRefused,
        "ConnectionTerminated" => Error::ConnectionTerminated,
        "ConnectionTimeout" => Error::ConnectionTimeout,
        "ConnectionReadTimeout" => Error::ConnectionReadTimeout,
        "ConnectionLimitReached" => Error::ConnectionLimitReached,
        "TlsProtocolError" => Error::TlsProtocolError,
        "TlsCertificateError" => Error::TlsCertificateError,
        "TlsAlertReceived" => Error::TlsAlertReceived {
            alert_id: None,
            alert_message: None,
        },
        "HttpRequestDenied" => Error::HttpRequestDenied,
        "HttpRequestUriInvalid" => Error::HttpRequestUriInvalid,
        "HttpRequestBodySize" => Error::HttpRequestBodySize(None),
        "HttpResponseIncomplete" => Error::HttpResponseIncomplete,
        "HttpResponseHeaderSectionSize" => Error::HttpResponseHeaderSectionSize(None),
        "HttpResponseBodySize" => Error::HttpResponseBodySize(None),
        "HttpProtocolError" => Error::HttpProtocolError,
        "ConfigurationError" => Error::ConfigurationError,
        _ => Error::InternalError(Some(reason.to_owned())),
    }
}

/// The texts of an error and of its cause.
fn message_with_cause(error: &hyper::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}
