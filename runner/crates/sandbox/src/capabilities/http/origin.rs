//! Allowed targets of HTTP requests (origins): parsing them, matching requests, and comparing two of them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hourhand_core::spelled;

const EXPECTED_FORM: &str = "expected scheme, host and port, as in \"https://api.example.com\", \"http://127.0.0.1:8080\" or \
                        \"https://*.example.com\"";
/// The host that stands for every public host.
const ANY_HOST: &str = "*";
/// The port that stands for every port. No request has it.
const ANY_PORT: u16 = 0;
/// The maximum length of a DNS name and of one label, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 253;
pub(super) const LABEL_BYTES_MAX: usize = 63;
/// The longest input that an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 200;

spelled! {
    /// `http` or `https`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum HttpScheme {
        /// Without encryption.
        Http = "http",
        /// With TLS.
        Https = "https",
    }
}

/// An origin, a proxy, a client certificate, or the URL or key of a webhook is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HttpSettingError(pub(crate) String);

hourhand_core::error_into_string!(HttpSettingError);

impl HttpScheme {
    /// The default port.
    pub fn default_port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }
}

/// An allowed target: scheme, host and port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OriginPattern {
    /// The scheme.
    pub scheme: HttpScheme,
    /// A host name or address in lower case, without brackets. `*.example.com` stands for every name below
    /// `example.com`, but not for itself. `*` stands for every public host, by name or address.
    pub host: String,
    /// The port. With the host `*`, 0 stands for every port.
    pub port: u16,
}

impl OriginPattern {
    /// Parses a target. Refuses a path, a query or a user, and every notation of a host that another program might read
    /// differently.
    ///
    /// # Errors
    /// A message with the expected form, the input, and the fix.
    pub fn parse(text: &str) -> Result<Self, HttpSettingError> {
        let invalid = |reason: &str| {
            HttpSettingError(format!(
                "{EXPECTED_FORM}, got {}: {reason}",
                quote_masked(text)
            ))
        };

        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| invalid("it has no scheme"))?;
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => HttpScheme::Http,
            "https" => HttpScheme::Https,
            _ => return Err(invalid("the scheme is http or https")),
        };

        if rest.contains('@') {
            return Err(invalid("no user and password"));
        }
        if let Some(path_start) = rest.find(['/', '?', '#', '\\']) {
            let authority = &rest[..path_start];
            return Err(invalid(&format!(
                "no path and no query: write {}://{authority}",
                scheme.as_str()
            )));
        }

        if let Some(host) = rest.strip_suffix(":*") {
            return match host {
                ANY_HOST => Ok(Self {
                    scheme,
                    host: host.to_owned(),
                    port: ANY_PORT,
                }),
                _ => Err(invalid(
                    "the port is a number, except in https://*:* and http://*:*",
                )),
            };
        }

        let (host, port) =
            split_port(rest).ok_or_else(|| invalid("the port is a number from 1 to 65535"))?;
        let host = parse_host(host).map_err(|reason| invalid(&reason))?;
        Ok(Self {
            scheme,
            host,
            port: port.unwrap_or(scheme.default_port()),
        })
    }

    /// Whether it stands for every public host.
    pub fn is_any_host(&self) -> bool {
        self.host == ANY_HOST
    }

    /// Whether this origin matches every scheme, host and port that `other` matches. Which of them may have a private
    /// address is up to [`HttpGrant`](super::grant::HttpGrant).
    pub fn covers(&self, other: &Self) -> bool {
        let is_below = |suffix: &str| {
            let other = other.host.strip_prefix('*').unwrap_or(&other.host);
            other.len() > suffix.len() && other.ends_with(suffix)
        };

        self.scheme == other.scheme
            && self.has_port(other.port)
            && (self.host == other.host || self.host.strip_prefix('*').is_some_and(is_below))
    }

    /// Whether it allows requests to this scheme, host and port. `host` is in lower case, without brackets and without
    /// a final dot.
    pub fn allows(&self, scheme: HttpScheme, host: &str, port: u16) -> bool {
        let address = host.parse::<IpAddr>().ok();
        let matches_host = match self.host.strip_prefix('*') {
            Some("") => true,
            Some(suffix) => {
                address.is_none() && host.len() > suffix.len() && host.ends_with(suffix)
            }
            // An IPv6 address has several notations.
            None => self.host == host || (address.is_some() && self.host.parse().ok() == address),
        };

        matches_host && self.scheme == scheme && self.has_port(port)
    }

    fn has_port(&self, port: u16) -> bool {
        self.port == port || self.port == ANY_PORT
    }
}

impl fmt::Display for OriginPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.scheme.as_str();
        let host = &self.host;
        if host.contains(':') {
            write!(f, "{scheme}://[{host}]")?
        } else {
            write!(f, "{scheme}://{host}")?
        }

        match self.port {
            ANY_PORT => f.write_str(":*"),
            port if port == self.scheme.default_port() => Ok(()),
            port => write!(f, ":{port}"),
        }
    }
}

/// Quotes `text` for an error message: truncated, with user name and password masked.
fn quote_masked(text: &str) -> String {
    let text = match text.rfind('@') {
        Some(at) => {
            let user = text[..at].find("://").map_or(0, |scheme| scheme + 3);
            format!("{}***{}", &text[..user], &text[at..])
        }
        None => text.to_owned(),
    };
    format!(
        "{:?}",
        hourhand_core::outcome::capped(text, QUOTED_BYTES_MAX)
    )
}

/// Splits an authority into host and port; `None` if the port is invalid.
fn split_port(text: &str) -> Option<(&str, Option<u16>)> {
    // An address in brackets contains colons.
    let from = match text.rfind(']') {
        Some(end) => end + 1,
        None if text.starts_with('[') => return Some((text, None)),
        None => 0,
    };
    let Some(colon) = text[from..].find(':').map(|at| from + at) else {
        return Some((text, None));
    };

    let digits = &text[colon + 1..];
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let port: u16 = digits.parse().ok()?;
    (port > 0).then_some((&text[..colon], Some(port)))
}

fn parse_host(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("it has no host".to_owned());
    }
    if text == ANY_HOST {
        return Ok(text.to_owned());
    }

    if let Some(inner) = text.strip_prefix('[') {
        let address = inner
            .strip_suffix(']')
            .and_then(|inner| inner.parse::<Ipv6Addr>().ok());
        return address
            .map(|ip| ip.to_string())
            .ok_or_else(|| "what is in brackets is no address".to_owned());
    }
    if let Ok(address) = text.parse::<Ipv4Addr>() {
        return Ok(address.to_string());
    }

    if !text.is_ascii() {
        return Err("a host with other letters is written in its xn-- form".to_owned());
    }
    let lower = text.to_ascii_lowercase();
    let name = lower.strip_prefix("*.").unwrap_or(&lower);
    if name.contains('*') {
        return Err("a star stands for the first part alone, as in *.example.com".to_owned());
    }
    if name.ends_with('.') {
        return Err("no dot at the end".to_owned());
    }
    if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_dns_label) {
        return Err("that is no host name".to_owned());
    }

    let last_label = name.rsplit('.').next().unwrap_or_default();
    if is_number(last_label) {
        return Err("an address is written as four decimal numbers, as in 127.0.0.1".to_owned());
    }
    Ok(lower)
}

fn is_dns_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';

    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.bytes().all(is_allowed)
        && !label.starts_with('-')
        && !label.ends_with('-')
}

/// Whether a URL parser would read this label as a part of an IPv4 address.
fn is_number(label: &str) -> bool {
    match label.strip_prefix("0x") {
        Some(hex) => hex.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => label.bytes().all(|byte| byte.is_ascii_digit()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grants::intersect_grants;

    #[test]
    fn a_target_is_scheme_host_and_port() {
        for (text, expected) in [
            ("https://api.example.com", "https://api.example.com"),
            ("HTTPS://API.example.COM:443", "https://api.example.com"),
            ("http://127.0.0.1:8080", "http://127.0.0.1:8080"),
            ("http://[::1]:8080", "http://[::1]:8080"),
            ("http://[0:0:0:0:0:0:0:1]", "http://[::1]"),
            ("https://*.example.com", "https://*.example.com"),
            ("http://localhost:443", "http://localhost:443"),
            (
                "https://xn--bcher-kva.example",
                "https://xn--bcher-kva.example",
            ),
            ("http://my_host", "http://my_host"),
            ("https://*:443", "https://*"),
            ("http://*:8080", "http://*:8080"),
            ("https://*:*", "https://*:*"),
        ] {
            assert_eq!(
                OriginPattern::parse(text).map(|origin| origin.to_string()),
                Ok(expected.to_owned()),
                "{text}"
            );
        }
    }

    #[test]
    fn whatever_else_a_url_has_is_refused_with_the_reason() {
        for (text, reason) in [
            ("api.example.com", "no scheme"),
            ("ftp://api.example.com", "http or https"),
            ("https://api.example.com/", "write https://api.example.com"),
            ("https://api.example.com/v1", "no path"),
            ("https://api.example.com?x=1", "no path and no query"),
            ("https://a\\b", "no path"),
            (
                "https://user:hunter2@api.example.com",
                "no user and password",
            ),
            ("user:hunter2@api.example.com", "no scheme"),
            ("user:hunter2@https://api.example.com", "http or https"),
            ("https://", "no host"),
            ("https://:80", "no host"),
            ("https://a:0", "port is a number"),
            ("https://a:65536", "port is a number"),
            ("https://a:", "port is a number"),
            ("https://a:+80", "port is a number"),
            ("https://a:80:80", "port is a number"),
            ("https://[::1", "no address"),
            ("https://[::1%eth0]", "no address"),
            ("https://bücher.example", "xn--"),
            ("https://a.*.example.com", "the first part alone"),
            ("https://**", "the first part alone"),
            ("https://*:0", "port is a number"),
            ("https://a.b:*", "except in https://*:*"),
            ("https://*.a.b:*", "except in https://*:*"),
            ("https://*.", "no host name"),
            ("https://example.com.", "no dot at the end"),
            ("https://a..b", "no host name"),
            ("https://-a.b", "no host name"),
            ("https://a b", "no host name"),
            ("http://2130706433", "four decimal numbers"),
            ("http://0x7f000001", "four decimal numbers"),
            ("http://0177.0.0.1", "four decimal numbers"),
            ("http://127.1", "four decimal numbers"),
            ("http://*.0.0.1", "four decimal numbers"),
        ] {
            let message = OriginPattern::parse(text).unwrap_err().to_string();
            assert!(message.contains(reason), "{text}: {message}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn the_narrower_of_two_is_what_they_have_in_common() {
        let read = |text: &str| OriginPattern::parse(text).unwrap();
        let narrow = |a: &str, b: &str| {
            intersect_grants(&[read(a)], &[read(b)], OriginPattern::covers)
                .first()
                .map(OriginPattern::to_string)
        };
        for (a, b, both) in [
            ("https://a.b", "https://a.b", Some("https://a.b")),
            ("https://*.b.c", "https://a.b.c", Some("https://a.b.c")),
            ("https://a.b.c", "https://*.b.c", Some("https://a.b.c")),
            ("https://*.b.c", "https://*.a.b.c", Some("https://*.a.b.c")),
            ("https://*.b.c", "https://b.c", None),
            ("https://*.b.c", "https://ab.c", None),
            ("https://*.b.c", "https://xb.c", None),
            ("https://*", "https://*.b.c", Some("https://*.b.c")),
            ("https://*", "https://[::1]", Some("https://[::1]")),
            ("https://*", "https://a", Some("https://a")),
            ("https://*", "https://a.b:444", None),
            ("https://*", "http://*", None),
            ("https://*:*", "https://*:444", Some("https://*:444")),
            ("https://*:*", "https://a.b:444", Some("https://a.b:444")),
            ("https://a.b", "http://a.b", None),
            ("https://a.b", "https://a.b:444", None),
        ] {
            assert_eq!(narrow(a, b).as_deref(), both, "{a} and {b}");
            assert_eq!(narrow(b, a).as_deref(), both, "{b} and {a}");
        }
    }
}
