//! Parses and normalises the target of a request, using only its URI.
//!
//! Names and addresses are normalised first, as browsers do it: case, percent signs, other scripts, decimal, octal and
//! hexadecimal addresses. So one text is compared with the grants, resolved, connected to, and named in TLS and in the
//! Host header.

use std::fmt;
use std::net::IpAddr;

use http::Uri;

use crate::grants::{HttpGrant, HttpScheme, OriginPattern};

use super::address;
use super::origin::{LABEL_BYTES_MAX, NAME_BYTES_MAX};

/// The maximum length of the authority (host and port) that a guest may set, in bytes. A name may be percent-encoded.
pub(super) const AUTHORITY_BYTES_MAX: usize = 512;

/// Scheme, host and port of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RequestTarget {
    pub(super) scheme: HttpScheme,
    pub(super) host: TargetHost,
    pub(super) port: u16,
    /// The host as grants name it.
    host_text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TargetHost {
    /// In lower case and ASCII, without a final dot.
    Name(String),
    Address(IpAddr),
}

/// As in a URL: an IPv6 address has brackets.
impl fmt::Display for TargetHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(IpAddr::V6(v6)) => write!(f, "[{v6}]"),
            Self::Address(address) => write!(f, "{address}"),
        }
    }
}

impl RequestTarget {
    /// Parses the target of an absolute URI.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(super) fn from_uri(uri: &Uri) -> Result<Self, String> {
        let authority = uri.authority().map_or("", http::uri::Authority::as_str);
        if authority.len() > AUTHORITY_BYTES_MAX {
            let length = authority.len();
            return Err(format!(
                "its host and port have {length} bytes, expected at most {AUTHORITY_BYTES_MAX}"
            ));
        }

        let scheme = match uri.scheme_str() {
            Some("http") => HttpScheme::Http,
            Some("https") => HttpScheme::Https,
            _ => return Err("the scheme is http or https".to_owned()),
        };
        if authority.contains('@') {
            return Err(
                "a URL has no user name and no password: put credentials into a header".to_owned(),
            );
        }

        let (host, port) = split_authority(authority)?;
        let host = match url::Host::parse(host) {
            Ok(url::Host::Domain(name)) => TargetHost::Name(checked_name(name)?),
            Ok(url::Host::Ipv4(address)) => TargetHost::Address(address.into()),
            Ok(url::Host::Ipv6(address)) => TargetHost::Address(address::canonical(address.into())),
            Err(error) => return Err(format!("its host is not valid: {error}")),
        };
        let host_text = match &host {
            TargetHost::Name(name) => name.clone(),
            TargetHost::Address(address) => address.to_string(),
        };

        Ok(Self {
            scheme,
            host,
            port: port.unwrap_or(scheme.default_port()),
            host_text,
        })
    }

    /// The target in the form of the grants.
    pub(super) fn origin(&self) -> OriginPattern {
        OriginPattern {
            scheme: self.scheme,
            host: self.host_text.clone(),
            port: self.port,
        }
    }

    pub(super) fn is_allowed(&self, grant: &HttpGrant) -> bool {
        grant.allow.iter().any(|origin| self.matches(origin))
    }

    /// Whether `origin` allows it.
    pub(super) fn matches(&self, origin: &OriginPattern) -> bool {
        origin.allows(self.scheme, &self.host_text, self.port)
    }

    /// The value of the Host header.
    pub(super) fn host_header(&self) -> String {
        let host = self.host.to_string();
        if self.port == self.scheme.default_port() {
            host
        } else {
            format!("{host}:{}", self.port)
        }
    }
}

/// The error for an invalid port. It doesn't quote the input, which might be a password.
fn invalid_port_error() -> String {
    "its port is not valid: expected 1 to 65535".to_owned()
}

/// The host (with its brackets) and port of an authority without user information.
fn split_authority(authority: &str) -> Result<(&str, Option<u16>), String> {
    let host_end = if authority.starts_with('[') {
        authority
            .find(']')
            .map(|at| at + 1)
            .ok_or("its host lacks a ]")?
    } else {
        authority.find(':').unwrap_or(authority.len())
    };
    let (host, rest) = authority.split_at(host_end);

    let port = match rest.strip_prefix(':') {
        None if rest.is_empty() => None,
        Some("") => None,
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => match digits.parse() {
            Ok(0) | Err(_) => return Err(invalid_port_error()),
            Ok(port) => Some(port),
        },
        _ => return Err(invalid_port_error()),
    };
    Ok((host, port))
}

fn checked_name(mut name: String) -> Result<String, String> {
    if name.ends_with('.') {
        name.pop();
    }

    let labels_fit = name
        .split('.')
        .all(|label| (1..=LABEL_BYTES_MAX).contains(&label.len()));
    if labels_fit && name.len() <= NAME_BYTES_MAX {
        Ok(name)
    } else {
        Err("its host is not a valid name".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(uri: &str) -> Result<RequestTarget, String> {
        RequestTarget::from_uri(&uri.parse().map_err(|e| format!("no URI: {e}"))?)
    }

    fn grant(allow: &[(HttpScheme, &str, u16)]) -> HttpGrant {
        let origin = |&(scheme, host, port): &(HttpScheme, &str, u16)| OriginPattern {
            scheme,
            host: host.to_owned(),
            port,
        };
        HttpGrant {
            allow: allow.iter().map(origin).collect(),
            ..HttpGrant::default()
        }
    }

    fn allowed(grant: &HttpGrant, uri: &str) -> bool {
        target(uri).is_ok_and(|target| target.is_allowed(grant))
    }

    const API: (HttpScheme, &str, u16) = (HttpScheme::Https, "api.example.com", 443);

    /// Each of these is the allowed target in another notation.
    #[test]
    fn an_allowed_host_matches_in_every_notation() {
        let grant = grant(&[API]);
        for uri in [
            "https://api.example.com/",
            "https://api.example.com:443/x?y=z",
            "https://api.example.com:/",
            "https://API.Example.COM/",
            "HTTPS://api.example.com/",
            "https://api.example.com./",
            "https://api.example.com.:443/",
        ] {
            assert!(allowed(&grant, uri), "{uri}");
        }
    }

    /// One test for each URL that is not the allowed target.
    macro_rules! elsewhere {
        ($($name:ident: $uri:literal,)+) => {
            $(#[test]
            fn $name() {
                assert!(!allowed(&grant(&[API]), $uri), $uri);
            })+
        };
    }

    elsewhere! {
        another_scheme: "http://api.example.com/",
        another_scheme_at_the_port: "http://api.example.com:443/",
        another_port: "https://api.example.com:8443/",
        another_port_that_begins_alike: "https://api.example.com:4430/",
        a_suffix_of_somebody_else: "https://api.example.com.evil.test/",
        a_prefix_of_somebody_else: "https://evilapi.example.com/",
        a_name_below: "https://x.api.example.com/",
        a_name_above: "https://example.com/",
        its_name_as_user: "https://api.example.com@evil.test/",
        its_name_as_user_with_password: "https://api.example.com:443@evil.test/",
        a_user_at_the_right_host: "https://user:password@api.example.com/",
        an_empty_user: "https://@api.example.com/",
        its_name_in_the_path: "https://evil.test/api.example.com",
        its_name_in_the_query: "https://evil.test/?https://api.example.com",
        a_look_alike: "https://xn--pi-7kc.example.com/",
        two_dots: "https://api.example.com../",
        a_percent_sign_that_ends_the_host: "https://evil.test%2f.api.example.com/",
        port_zero: "https://api.example.com:0/",
        a_port_that_wraps_around: "https://api.example.com:65979/",
        a_port_with_a_sign: "https://api.example.com:+443/",
        no_host: "https://:443/",
    }

    #[test]
    fn every_notation_of_an_address_is_normalised() {
        let grant = grant(&[(HttpScheme::Http, "127.0.0.1", 80)]);
        for uri in [
            "http://127.0.0.1/",
            "http://127.0.0.1./",
            "http://2130706433/",
            "http://0x7f000001/",
            "http://0x7f.0.0.1/",
            "http://0177.0.0.1/",
            "http://017700000001/",
            "http://127.1/",
            "http://127.0.1/",
            "http://[::ffff:127.0.0.1]/",
            "http://[::ffff:7f00:1]/",
        ] {
            let target = target(uri).unwrap();
            assert_eq!(
                target.host,
                TargetHost::Address("127.0.0.1".parse().unwrap()),
                "{uri}"
            );
            assert!(target.is_allowed(&grant), "{uri}");
            assert_eq!(target.host_header(), "127.0.0.1", "{uri}");
        }
        assert!(!allowed(&grant, "http://[::1]/") && !allowed(&grant, "http://[::127.0.0.1]/"));
    }

    #[test]
    fn an_ipv6_address_has_one_text() {
        let grant = grant(&[(HttpScheme::Http, "2001:db8::1", 8080)]);
        for uri in [
            "http://[2001:db8::1]:8080/",
            "http://[2001:DB8:0:0:0::1]:8080/",
        ] {
            assert!(allowed(&grant, uri), "{uri}");
            assert_eq!(target(uri).unwrap().host_header(), "[2001:db8::1]:8080");
        }
        let other_text = super::tests::grant(&[(HttpScheme::Http, "2001:DB8:0::1", 8080)]);
        assert!(
            allowed(&other_text, "http://[2001:db8::1]:8080/"),
            "also where the grant has another"
        );
        assert!(target("http://[fe80::1%25eth0]/").is_err(), "no zones");
        assert!(target("http://[::1/").is_err());
        assert!(target("http://[::1]x:80/").is_err());
    }

    #[test]
    fn a_star_stands_for_names_below_and_for_no_address() {
        let grant = grant(&[
            (HttpScheme::Https, "*.example.com", 443),
            (HttpScheme::Http, "*.0.0.1", 80),
        ]);
        assert!(
            allowed(&grant, "https://a.example.com/")
                && allowed(&grant, "https://a.b.example.com/")
        );
        for uri in [
            "https://example.com/",
            "https://.example.com/",
            "https://evilexample.com/",
            "http://127.0.0.1/",
        ] {
            assert!(!allowed(&grant, uri), "{uri}");
        }
    }

    #[test]
    fn names_in_other_scripts_are_compared_in_punycode() {
        let grant = grant(&[(HttpScheme::Https, "xn--bcher-kva.example", 443)]);
        assert!(allowed(&grant, "https://xn--bcher-kva.example/"));
        assert!(allowed(&grant, "https://XN--BCHER-KVA.Example/"));
        for uri in [
            "https://bucher.example/",
            "https://bücher.example/",
            "https://b%C3%BCcher.example/",
        ] {
            assert!(
                !allowed(&grant, uri),
                "{uri}: no URI has other characters in its host"
            );
        }
    }

    #[test]
    fn invalid_target_names_the_reason_but_no_password() {
        let error_for = |uri: &str| target(uri).unwrap_err();
        assert!(error_for("ftp://example.com/").contains("http or https"));
        assert!(error_for("https://a:b@example.com/").contains("put credentials into a header"));
        assert!(error_for("https://example.com:70000/").contains("65535"));
        for uri in [
            "https://user:hunter2@example.com/",
            "https://user:hunter2/",
            "https://user:2222222/",
            "https://user:0/",
        ] {
            let error = error_for(uri);
            assert!(
                !error.contains("hunter2") && !error.contains("2222222"),
                "{uri}: {error}"
            );
        }
        let long = error_for(&format!("https://{}/", "a".repeat(513)));
        assert_eq!(
            long,
            "its host and port have 513 bytes, expected at most 512"
        );
        assert!(!error_for(&format!("https://{}/", "a".repeat(512))).contains("expected at most"));
    }
}
