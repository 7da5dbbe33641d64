//! The operator's proxy: its address, the targets that bypass it, and the tunnel (`CONNECT`) through it.

use std::fmt;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use url::Url;
use wasmtime_wasi_http::Error;

use crate::HttpSettingError;
use crate::capabilities::http::origin::OriginPattern;
use crate::capabilities::http::request_error::HttpRequestError;
use crate::capabilities::http::target::TargetHost;
use crate::grants::SecretText;

/// The maximum size of the head of a proxy's answer, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The length of a status line up to the end of its code, as in `HTTP/1.1 200`.
const STATUS_PREFIX_BYTES: usize = 12;

/// An HTTP proxy for outgoing requests. It is printed without its user and password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpProxy {
    pub(super) host: TargetHost,
    pub(super) port: u16,
    /// The value of `Proxy-Authorization`.
    authorization: Option<SecretText>,
    /// The targets that are reached without it.
    pub bypass: ProxyBypassList,
    /// Whether it gets the name of a target. Otherwise it gets the address that the runner has checked.
    pub resolves_names: bool,
}

/// Names and networks that are reached without the proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyBypassList {
    /// Each stands for itself and for the names below it.
    names: Vec<String>,
    networks: Vec<IpNet>,
}

impl HttpProxy {
    /// Parses `http://[USER:PASSWORD@]HOST[:PORT]`.
    ///
    /// # Errors
    /// What is wrong with it. The message has no part of the text, which may hold a password.
    pub fn parse(text: &str) -> Result<Self, HttpSettingError> {
        let invalid = |got: &str| {
            HttpSettingError(format!(
                "expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, got {got}"
            ))
        };
        const ESCAPE: &str = "in a password, write # / ? as %23 %2F %3F";
        const SCHEME: &str = "http://";

        let has_scheme = text
            .get(..SCHEME.len())
            .is_some_and(|scheme| scheme.eq_ignore_ascii_case(SCHEME));
        if !has_scheme {
            return Err(invalid("a text that doesn't begin with http://"));
        }

        let url = Url::parse(text)
            .map_err(|error| invalid(&format!("another text ({error}); {ESCAPE}")))?;
        if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            return Err(invalid(&format!("a URL with a path or a query; {ESCAPE}")));
        }

        let host = match url.host().ok_or_else(|| invalid("no host"))? {
            url::Host::Domain(name) => TargetHost::Name(name.to_owned()),
            url::Host::Ipv4(address) => TargetHost::Address(address.into()),
            url::Host::Ipv6(address) => TargetHost::Address(address.into()),
        };
        let port = url
            .port_or_known_default()
            .filter(|port| *port > 0)
            .ok_or_else(|| invalid("port 0"))?;

        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let authorization = (login != ":").then(|| {
            let decoded: Vec<u8> = percent_decode_str(&login).collect();
            SecretText(format!("Basic {}", STANDARD.encode(decoded)))
        });

        Ok(Self {
            host,
            port,
            authorization,
            bypass: ProxyBypassList::default(),
            resolves_names: false,
        })
    }

    /// Asks the proxy on `stream` for a tunnel to this host and port.
    pub(super) async fn open_tunnel(
        &self,
        stream: &mut TcpStream,
        destination: &str,
    ) -> Result<(), HttpRequestError> {
        let mut request = format!("CONNECT {destination} HTTP/1.1\r\nHost: {destination}\r\n");
        if let Some(SecretText(authorization)) = &self.authorization {
            request.push_str(&format!("Proxy-Authorization: {authorization}\r\n"));
        }
        request.push_str("\r\n");

        stream
            .write_all(request.as_bytes())
            .await
            .map_err(|error| self.error(&format!("failed: {error}")))?;

        let reason = match read_status(stream)
            .await
            .map_err(|reason| self.error(&reason))?
        {
            200..=299 => return Ok(()),
            // Some proxies answer 401.
            status @ (401 | 407) if self.authorization.is_some() => {
                format!(
                    "rejects the user and password ({status}): correct them in the setting proxy"
                )
            }
            407 => "requires a login (407): add USER:PASSWORD@ to the setting proxy".to_owned(),
            403 if !self.resolves_names => format!(
                "forbids {destination} (403): allow it there, or set proxy_resolves = \"on\" if the proxy allows only names"
            ),
            403 => format!("forbids {destination} (403): allow it there"),
            status => format!("answered {status} when asked for a connection to {destination}"),
        };
        Err(self.error(&reason))
    }

    /// A failure that names the proxy.
    pub(super) fn error(&self, reason: &str) -> HttpRequestError {
        HttpRequestError::new(
            Error::DestinationUnavailable,
            &format!("the proxy {self} {reason}"),
        )
    }
}

impl fmt::Display for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}:{}", self.host, self.port)
    }
}

impl ProxyBypassList {
    /// Parses names, addresses and networks with commas between them.
    ///
    /// # Errors
    /// The first entry that is none of these.
    pub fn parse(text: &str) -> Result<Self, HttpSettingError> {
        let mut list = Self::default();
        let entries = text.split(',').map(str::trim);
        for entry in entries.filter(|entry| !entry.is_empty()) {
            let network = entry
                .parse()
                .or_else(|_| entry.parse::<IpAddr>().map(IpNet::from));
            if let Ok(network) = network {
                list.networks.push(network);
                continue;
            }

            let name = entry
                .strip_prefix("*.")
                .or_else(|| entry.strip_prefix('.'))
                .unwrap_or(entry);
            match OriginPattern::parse(&format!("http://{name}")) {
                Ok(origin) if !name.contains([':', '*']) => list.names.push(origin.host),
                _ => {
                    return Err(HttpSettingError(format!(
                        "expected names and networks without ports, such as example.com,10.0.0.0/8, got {entry:?}"
                    )));
                }
            }
        }
        Ok(list)
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        let subdomain_of = |listed: &String| name.strip_suffix(listed.as_str());
        self.names
            .iter()
            .filter_map(subdomain_of)
            .any(|rest| rest.is_empty() || rest.ends_with('.'))
    }

    /// Loopback always bypasses the proxy. It would lead to the proxy's machine, which no grant means.
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        address.is_loopback()
            || self
                .networks
                .iter()
                .any(|network| network.contains(&address))
    }
}

/// Reads the head of the proxy's answer, and returns its status.
async fn read_status(stream: &mut TcpStream) -> Result<u16, String> {
    const NO_HTTP: &str =
        "doesn't answer like an HTTP proxy: check host and port in the setting proxy";
    let mut head = Vec::new();
    let mut buffer = [0; 1024];

    loop {
        let read = stream
            .read(&mut buffer)
            .await
            .map_err(|error| format!("failed: {error}"))?;
        if read == 0 {
            return Err("closed the connection without an answer".to_owned());
        }
        head.extend_from_slice(&buffer[..read]);

        if let Some(prefix) = head.get(..STATUS_PREFIX_BYTES) {
            let status = parse_status(prefix).ok_or(NO_HTTP)?;
            let is_success = (200..300).contains(&status);
            // The server behind a tunnel sends nothing first, so no bytes follow the head.
            let is_complete = head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n");
            if !is_success || is_complete {
                return Ok(status);
            }
        }

        if head.len() > HEAD_BYTES_MAX {
            return Err(format!(
                "sent an answer whose head has more than {HEAD_BYTES_MAX} bytes"
            ));
        }
    }
}

/// The code in the first [`STATUS_PREFIX_BYTES`] of a status line.
fn parse_status(prefix: &[u8]) -> Option<u16> {
    let [_minor_version, _space, digits @ ..] = prefix.strip_prefix(b"HTTP/1.")? else {
        return None;
    };
    str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_has_names_with_those_below_them_and_networks() {
        let bypass =
            ProxyBypassList::parse("A.test, .b.test,*.c.test,192.0.2.0/25,2001:db8::1").unwrap();
        assert!(
            ["a.test", "x.y.a.test", "b.test", "x.c.test"]
                .iter()
                .all(|name| bypass.has_name(name))
        );
        assert!(
            !["xa.test", "test", "a.test.org"]
                .iter()
                .any(|name| bypass.has_name(name))
        );
        let has = |address: &&str| bypass.has_address(address.parse().unwrap());
        assert!(
            ["192.0.2.127", "2001:db8::1", "127.0.0.1", "::1"]
                .iter()
                .all(has)
        );
        assert!(!["192.0.2.128", "2001:db8::2"].iter().any(has));
        assert!(
            ["*", "a.test:80", "192.0.2.0/33", "a b"]
                .iter()
                .all(|text| ProxyBypassList::parse(text).is_err())
        );
    }

    #[test]
    fn a_proxy_is_printed_without_its_login() {
        let proxy = HttpProxy::parse("http://me:hunter2@[::1]").unwrap();
        assert_eq!(proxy.to_string(), "http://[::1]:80");
        assert!(format!("{proxy:?}").contains("authorization: Some(***)"));
    }

    #[test]
    fn a_login_is_decoded_and_keeps_a_stray_percent_sign() {
        let sent = HttpProxy::parse("http://me:a%2fb%+1%zz%@[::1]")
            .unwrap()
            .authorization
            .unwrap();
        assert_eq!(
            sent.0,
            format!("Basic {}", STANDARD.encode("me:a/b%+1%zz%"))
        );
    }
}
