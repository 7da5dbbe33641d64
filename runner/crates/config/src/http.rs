//! The settings of the HTTP API.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::reader::SettingsReader;
use crate::values::{is_off, parse_number_within, parse_switch};

/// Where the API is served, and to whom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpSettings {
    /// `None` to serve nothing.
    pub address: Option<HttpAddress>,
    /// Files with the certificate and its key, for TLS.
    pub tls: Option<TlsFiles>,
    /// Names that requests may be addressed to, beside this machine's own.
    pub hosts: BTreeSet<String>,
    /// The rate limit of each token, in requests/s.
    pub rate: u32,
}

/// An address to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpAddress {
    /// An address and a port.
    Tcp(SocketAddr),
    /// A socket in the file system.
    Unix(PathBuf),
}

/// PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by those that it depends on.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl HttpAddress {
    /// Whether only this machine can connect.
    fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().is_loopback(),
            Self::Unix(_) => true,
        }
    }
}

impl fmt::Display for HttpAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

pub(super) fn read(reader: &mut SettingsReader<'_>) -> HttpSettings {
    let address = reader.get_or_default("http", parse_address);
    let certificate = reader.get("http_cert", parse_file_path);
    let key = reader.get("http_key", parse_file_path);
    let allows_plain = reader.get_or_default("http_plain", parse_switch);
    let hosts = reader
        .get("http_hosts", parse_host_names)
        .unwrap_or_default();
    let rate = reader.get_or_default("http_rate", parse_rate);

    let tls = match (certificate, key) {
        (Some(certificate), Some(key)) => Some(TlsFiles { certificate, key }),
        (None, None) => None,
        (given, _) => {
            let (present, missing) = if given.is_some() {
                ("http_cert", "http_key")
            } else {
                ("http_key", "http_cert")
            };
            reader
                .problems
                .push(format!("{present}: expected {missing} beside it, got none"));
            None
        }
    };

    if let (Some(HttpAddress::Unix(_)), Some(_)) = (&address, &tls) {
        reader.problems.push(
            "http_cert: a socket in the file system has no TLS: leave http_cert and http_key out"
                .to_owned(),
        );
    }

    let must_be_local = tls.is_none() && !allows_plain;
    if must_be_local
        && let Some(address) = &address
        && !address.is_local()
    {
        reader.problems.push(format!(
            "http: other machines can reach {address}, and without TLS anyone on the way can read tokens and payloads: set \
             http_cert and http_key, or http_plain = on if a proxy before it has TLS"
        ));
    }

    HttpSettings {
        address,
        tls,
        hosts,
        rate,
    }
}

fn parse_address(text: &str) -> Result<Option<HttpAddress>, String> {
    if is_off(text) {
        return Ok(None);
    }
    if let Some(path) = text.strip_prefix("unix:").filter(|path| !path.is_empty()) {
        return Ok(Some(HttpAddress::Unix(PathBuf::from(path))));
    }

    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    match numeric.parse() {
        Ok(address) => Ok(Some(HttpAddress::Tcp(address))),
        Err(_) => Err(format!(
            "expected an address and a port such as 127.0.0.1:7676, unix:PATH or off, got {text:?}"
        )),
    }
}

fn parse_file_path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        Err("expected a file, got nothing".to_owned())
    } else {
        Ok(PathBuf::from(text))
    }
}

fn parse_host_names(text: &str) -> Result<BTreeSet<String>, String> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
    };

    let names: BTreeSet<String> = text
        .split(',')
        .map(|name| name.trim().to_lowercase())
        .collect();
    match names.iter().find(|name| !is_name(name)) {
        Some(wrong) => Err(format!(
            "expected names such as jobs.example.com without a port, got {wrong:?}"
        )),
        None => Ok(names),
    }
}

fn parse_rate(text: &str) -> Result<u32, String> {
    parse_number_within(text, 1..=1_000_000)
        .ok_or_else(|| format!("expected a number of requests from 1 to 1000000, got {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SettingLayers;

    /// The settings, or their problems.
    fn settings(variables: &[(&str, &str)]) -> Result<HttpSettings, String> {
        let variables = variables
            .iter()
            .map(|(key, value)| (format!("HOURHAND_{key}").into(), (*value).into()));
        let layers =
            SettingLayers::new(std::collections::BTreeMap::new(), variables).expect("UTF-8");
        let mut reader = SettingsReader::new(&layers);
        let settings = read(&mut reader);
        reader
            .problems
            .into_result(settings)
            .map_err(|problems| problems.to_string())
    }

    #[test]
    fn an_address_is_an_ip_with_a_port_or_a_socket_path_or_off() {
        let address =
            |text| settings(&[("HTTP", text)]).map(|http| http.address.map(|at| at.to_string()));
        assert_eq!(
            settings(&[]).map(|http| http.address),
            Ok(Some(HttpAddress::Tcp(([127, 0, 0, 1], 7676).into())))
        );

        for (text, shown) in [
            ("localhost:80", "127.0.0.1:80"),
            ("[::1]:80", "[::1]:80"),
            ("unix:/run/api.sock", "unix:/run/api.sock"),
        ] {
            assert_eq!(address(text), Ok(Some(shown.to_owned())));
        }
        assert_eq!(address("OFF"), Ok(None));

        for wrong in [
            "7676",
            ":7676",
            "127.0.0.1",
            "example.com:80",
            "unix:",
            "http://127.0.0.1:80",
        ] {
            assert!(
                address(wrong).is_err_and(|error| error.contains("expected an address and a port")),
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_public_address_needs_tls_or_http_plain() {
        let open = ("HTTP", "0.0.0.0:7676");
        assert!(settings(&[open]).is_err_and(|error| error.contains("http_plain = on")));
        assert_eq!(
            settings(&[open, ("HTTP_PLAIN", "on")]).map(|http| http.tls),
            Ok(None)
        );

        let files = TlsFiles {
            certificate: "c".into(),
            key: "k".into(),
        };
        let tls = [open, ("HTTP_CERT", "c"), ("HTTP_KEY", "k")];
        assert_eq!(settings(&tls).map(|http| http.tls), Ok(Some(files)));

        for (one, other) in [("HTTP_CERT", "http_key"), ("HTTP_KEY", "http_cert")] {
            assert!(
                settings(&[(one, "x")])
                    .is_err_and(|error| error.contains(&format!("expected {other} beside it")))
            );
        }
    }
}
