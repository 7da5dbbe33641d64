//! Turns a failed attempt to connect into an error message with advice for the operator. No call
//! was sent to the store, so none took effect.

use std::io;

use hourhand_store::{StoreError, StoreErrorCause};

use super::errors::error_from_line;

/// The stage at which an attempt to connect failed, and why.
#[derive(Debug)]
pub(crate) enum ConnectError {
    /// The host name did not resolve.
    UnknownHost(io::Error),
    /// The host did not accept a connection.
    Refused(io::Error),
    /// The TLS handshake failed.
    Tls(io::Error),
    /// No certificate can be verified: this machine has no CA certificates, or the host name is
    /// invalid.
    Unverifiable(String),
    /// The server closed the connection before its first answer.
    Closed(io::Error),
    /// The server sent this error, and then closed the connection.
    ClosedWithError(String),
    /// The server closed the connection without an error, and expects TLS.
    TlsRequired,
    /// The first bytes of a reply that does not come from Redis.
    NotRedis(Vec<u8>),
}

/// The advice for a URL whose scheme doesn't match the server's use of TLS.
const USE_TLS_ADVICE: &str = "it expects TLS: begin its URL with rediss instead of redis";
const USE_PLAIN_ADVICE: &str =
    "the server answers without TLS: begin its URL with redis instead of rediss";

impl ConnectError {
    /// The error for the caller. `label` is host, port and database, never the password.
    /// `is_announced` is true if the address came from a sentinel or a cluster node.
    pub(crate) fn to_store_error(&self, label: &str, is_announced: bool) -> StoreError {
        let advice = if is_announced {
            "wait for the failover; if the server is up, correct the address that it announces"
        } else {
            "correct host and port in the store's URL"
        };

        match self {
            Self::UnknownHost(error) => {
                let error = error.to_string();
                let reason = error
                    .strip_prefix("failed to lookup address information: ")
                    .unwrap_or(&error);
                StoreError::not_ready(format!(
                    "{label}: the host name has no address here ({reason}): look at this machine's DNS, or {advice}"
                ))
            }
            Self::Refused(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                StoreError::not_ready(format!(
                    "{label}: no server listens there (connection refused): start it, or {advice}"
                ))
            }
            Self::Refused(error) => StoreError::not_ready(format!(
                "{label}: no way to the server ({error}): look at the network and firewalls, or {advice}"
            )),
            Self::Tls(error) => tls_store_error(error, label),
            Self::Unverifiable(reason) => {
                StoreError::caused_by(StoreErrorCause::Login, tls_failure_message(label, reason))
            }
            Self::Closed(error) => StoreError::not_ready(format!(
                "{label} accepted the connection and closed it without an answer ({error}): look at the server's log; a \
                 proxy without a server behind it does so too"
            )),
            Self::ClosedWithError(reason) => error_from_line(reason, label),
            Self::TlsRequired => StoreError::refused(format!("{label}: {USE_TLS_ADVICE}")),
            // Not a permanent error: the peer may be a proxy whose server is restarting.
            Self::NotRedis(bytes) => StoreError::not_ready(format!(
                "{label} is no Redis server: {}; {advice}",
                describe_other_server(bytes)
            )),
        }
    }

    /// Whether a TLS server answered, and only its certificate was refused.
    pub(crate) fn is_certificate_error(&self) -> bool {
        let Self::Tls(error) = self else { return false };
        matches!(
            rustls_error(error),
            Some(rustls::Error::InvalidCertificate(_))
        )
    }

    /// Whether the server's certificate was refused because it is for another name.
    pub(crate) fn is_wrong_name(&self) -> bool {
        use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
        let Self::Tls(error) = self else { return false };
        matches!(
            rustls_error(error),
            Some(rustls::Error::InvalidCertificate(
                NotValidForName | NotValidForNameContext { .. }
            ))
        )
    }
}

fn tls_failure_message(label: &str, reason: &str) -> String {
    format!("{label}: TLS failed: {reason}")
}

fn tls_store_error(error: &io::Error, label: &str) -> StoreError {
    use rustls::{AlertDescription, Error};

    let refused = |reason: String| StoreError::refused(tls_failure_message(label, &reason));
    let locked_out = |reason: String| {
        StoreError::caused_by(StoreErrorCause::Login, tls_failure_message(label, &reason))
    };

    match rustls_error(error) {
        Some(Error::InvalidMessage(_)) => refused(USE_PLAIN_ADVICE.to_owned()),
        Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => refused(
            "it accepts only clients that identify themselves by TLS, and Hourhand cannot: set `tls-auth-clients no` there"
                .to_owned(),
        ),
        Some(cause @ Error::InvalidCertificate(reason)) => {
            locked_out(format!("{cause}: {}", hourhand_core::tls::remedy(reason)))
        }
        Some(cause @ (Error::NoCertificatesPresented | Error::InvalidCertRevocationList(_))) => {
            locked_out(cause.to_string())
        }
        Some(cause) => refused(cause.to_string()),
        // A server that has reached `maxclients` closes the connection before the TLS handshake.
        None if is_closed_by_peer(error) => StoreError::not_ready(format!(
            "{label} closed the connection instead of beginning with TLS: it has as many clients as it accepts \
             (maxclients), or speaks no TLS"
        )),
        None => refused(error.to_string()),
    }
}

/// Whether the other side has ended the connection.
pub(crate) fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
    )
}

/// The error of the TLS library, if it is one.
pub(crate) fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes a server that is not Redis, by the first bytes of its reply.
fn describe_other_server(bytes: &[u8]) -> String {
    const CHARS_SHOWN: usize = 60;

    let text = String::from_utf8_lossy(bytes);
    let line = text.lines().next().unwrap_or_default();
    let shown: String = line
        .chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .take(CHARS_SHOWN)
        .collect();

    if line.starts_with("HTTP/") {
        format!("a web server answers ({shown})")
    } else if line.starts_with("SSH-") {
        format!("an SSH server answers ({shown})")
    } else {
        format!("it answers {shown:?}")
    }
}

#[cfg(test)]
mod tests {
    use rustls::{CertificateError, Error, InvalidMessage};

    use super::*;

    #[test]
    fn connect_errors_are_classified_and_name_the_fix() {
        let tls =
            |error: Error| ConnectError::Tls(io::Error::new(io::ErrorKind::InvalidData, error));
        let end = || io::Error::from(io::ErrorKind::UnexpectedEof);
        for (error, passing, locked_out, part) in [
            (
                ConnectError::UnknownHost(io::Error::other("no such name")),
                true,
                false,
                "DNS",
            ),
            (
                ConnectError::Refused(io::ErrorKind::ConnectionRefused.into()),
                true,
                false,
                "no server listens",
            ),
            (
                ConnectError::Refused(io::ErrorKind::HostUnreachable.into()),
                true,
                false,
                "firewalls",
            ),
            (ConnectError::Closed(end()), true, false, "log"),
            (
                ConnectError::ClosedWithError("ERR max number of clients reached".to_owned()),
                true,
                false,
                "maxclients",
            ),
            (
                ConnectError::ClosedWithError(
                    "DENIED Redis is running in protected mode.".to_owned(),
                ),
                false,
                false,
                "requirepass",
            ),
            (ConnectError::Tls(end()), true, false, "maxclients"),
            (
                ConnectError::TlsRequired,
                false,
                false,
                "rediss instead of redis",
            ),
            (
                tls(Error::InvalidMessage(InvalidMessage::InvalidContentType)),
                false,
                false,
                "redis instead of rediss",
            ),
            (
                tls(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
                false,
                true,
                "SSL_CERT_FILE",
            ),
            (
                tls(Error::InvalidCertificate(CertificateError::Expired)),
                false,
                true,
                "renew it",
            ),
            (
                ConnectError::Unverifiable("install some".to_owned()),
                false,
                true,
                "install some",
            ),
            (
                ConnectError::NotRedis(b"HTTP/1.1 400 Bad Request\r\n".to_vec()),
                true,
                false,
                "a web server",
            ),
            (
                ConnectError::NotRedis(b"J\0\0\0\x0a8.0.36".to_vec()),
                true,
                false,
                "it answers",
            ),
        ] {
            let error = error.to_store_error("redis://h:6379/0", false);
            assert_eq!(
                (error.is_passing(), error.is_locked_out()),
                (passing, locked_out),
                "{error}"
            );
            assert!(!error.is_unsure(), "nothing was sent: {error}");
            assert!(
                error.text().contains("redis://h:6379/0") && error.text().contains(part),
                "{error}"
            );
        }
    }
}
