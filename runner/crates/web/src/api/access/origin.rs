//! Rejects DNS rebinding and cross-site requests, which a web page can send through a browser.

use std::collections::BTreeSet;
use std::net::IpAddr;

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, StatusCode};

use crate::api::{ApiError, header_text};

/// Checks the headers `Host`, `Origin` and `Sec-Fetch-Site`.
pub struct RequestOriginCheck {
    allowed_hosts: BTreeSet<String>,
}

impl RequestOriginCheck {
    pub(crate) fn new(host: &str, others: &BTreeSet<String>) -> Self {
        let own = ["localhost".to_owned(), host.to_lowercase()];
        Self {
            allowed_hosts: own.into_iter().chain(others.iter().cloned()).collect(),
        }
    }

    /// # Errors
    /// When the host name is not allowed, or the request comes from another site.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.check_host(headers)?;
        if is_same_site(headers) && is_same_origin(headers) {
            Ok(())
        } else {
            Err(cross_site_error())
        }
    }

    /// Like [`Self::check`], for a form of the dashboard. Its referrer policy makes browsers send
    /// `Origin: null`, so the form needs a CSRF token too.
    pub(crate) fn check_form(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.check_host(headers)?;

        let is_null_origin = header_text(headers, ORIGIN) == "null";
        if is_same_site(headers) && (is_null_origin || is_same_origin(headers)) {
            Ok(())
        } else {
            Err(cross_site_error())
        }
    }

    /// # Errors
    /// When the host name is not allowed.
    pub(crate) fn check_host(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let host = header_text(headers, HOST);
        let name = without_port(host).to_lowercase();

        // DNS rebinding needs a name, so any IP address is safe.
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        if !is_address && !self.allowed_hosts.contains(&name) {
            return Err(ApiError::new(
                StatusCode::MISDIRECTED_REQUEST,
                format!("{name:?} is no name of this API: list it in http_hosts if it should be"),
            ));
        }
        Ok(())
    }
}

/// Whether a proxy reports that the browser came by HTTPS. The first entry of a header is that of
/// the first proxy. A client that forges it only makes its own cookie stricter.
pub(crate) fn is_forwarded_https(headers: &HeaderMap) -> bool {
    let first_entry = |name| {
        header_text(headers, name)
            .split(',')
            .next()
            .unwrap_or_default()
    };

    let pairs = first_entry("forwarded")
        .split(';')
        .filter_map(|pair| pair.trim().split_once('='));
    let standard = pairs
        .filter(|(name, _)| name.eq_ignore_ascii_case("proto"))
        .map(|(_, value)| value);

    let mut protocols = standard.chain([first_entry("x-forwarded-proto")]);
    protocols.any(|protocol| {
        protocol
            .trim()
            .trim_matches('"')
            .eq_ignore_ascii_case("https")
    })
}

fn cross_site_error() -> ApiError {
    ApiError::forbidden("the request comes from a page of another site, which may not use this API")
}

fn is_same_site(headers: &HeaderMap) -> bool {
    matches!(
        header_text(headers, "sec-fetch-site"),
        "" | "same-origin" | "none"
    )
}

fn is_same_origin(headers: &HeaderMap) -> bool {
    let host = header_text(headers, HOST);
    match header_text(headers, ORIGIN).split_once("://") {
        Some((_, from)) => from.eq_ignore_ascii_case(host),
        None => !headers.contains_key(ORIGIN),
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) && !name.ends_with(':') => {
            name
        }
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn unknown_hosts_and_cross_site_requests_are_rejected() {
        let check =
            RequestOriginCheck::new("Web-1", &BTreeSet::from(["jobs.example.com".to_owned()]));
        let status = |headers: &[(&'static str, &'static str)]| {
            let mut map = HeaderMap::new();
            for (name, value) in headers {
                map.insert(*name, HeaderValue::from_static(value));
            }
            check.check(&map).map_err(|error| error.status.as_u16())
        };

        for host in [
            "127.0.0.1:7676",
            "localhost",
            "[::1]:7676",
            "10.0.0.7",
            "web-1:7676",
            "Jobs.example.com:443",
        ] {
            assert_eq!(status(&[("host", host)]), Ok(()), "{host}");
        }
        for host in [
            "evil.example",
            "evil.example:7676",
            "127.0.0.1.evil.example",
            "",
        ] {
            assert_eq!(status(&[("host", host)]), Err(421), "{host}");
        }

        let from = |name, value| status(&[("host", "127.0.0.1:7676"), (name, value)]);
        assert_eq!(from("origin", "http://127.0.0.1:7676"), Ok(()));
        assert_eq!(from("origin", "http://127.0.0.1:3000"), Err(403));
        assert_eq!(from("origin", "https://evil.example"), Err(403));
        assert_eq!(from("origin", "null"), Err(403));
        assert_eq!(
            (
                from("sec-fetch-site", "none"),
                from("sec-fetch-site", "same-origin")
            ),
            (Ok(()), Ok(()))
        );
        assert_eq!(
            (
                from("sec-fetch-site", "cross-site"),
                from("sec-fetch-site", "same-site")
            ),
            (Err(403), Err(403))
        );
    }
}
