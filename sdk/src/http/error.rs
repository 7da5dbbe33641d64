//! The error of an HTTP request.

use std::error::Error;
use std::fmt;

/// Why a request has no usable response. With `?` it is a retry, like any error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HttpError {
    /// The manifest doesn't grant the request, or its address is private. The job's log names the
    /// missing grant. So does the job's record, if the attempt fails.
    Denied(String),
    /// The request is invalid. The message has the expected and the actual value.
    Invalid(String),
    /// The request exceeds the job's limit on requests, connections or bytes.
    Limit(String),
    /// The request timed out.
    TimedOut(String),
    /// The connection could not be opened, or broke.
    Connection(String),
    /// The response is not HTTP or is truncated, or there were too many redirects.
    Response(String),
    /// The status is not a success. See
    /// [`Response::error_unless_success`](super::Response::error_unless_success).
    Status {
        /// The status.
        status: u16,
        /// The request's method and origin, and the beginning of the response's body.
        message: String,
    },
    /// The body cannot be decoded as the requested type.
    Decode(String),
}

impl fmt::Display for HttpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denied(text)
            | Self::Invalid(text)
            | Self::Limit(text)
            | Self::TimedOut(text)
            | Self::Connection(text)
            | Self::Response(text)
            | Self::Decode(text)
            | Self::Status { message: text, .. } => f.write_str(text),
        }
    }
}

impl Error for HttpError {}
