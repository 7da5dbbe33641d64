//! Reads the parts of a URL. Errors quote no value, because any part of a malformed URL may be the password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use super::{ChannelBinding, Dialect, Host, Password, PostgresOptions, Server, SslMode, Tls};

const ENCODE: &str = "in a name or a password, write @ as %40, / as %2F, ? as %3F, & as %26 and % as %25";
const FOR_BOTH: [&str; 10] =
    ["host", "port", "socket", "user", "password", "dbname", "sslmode", "sslrootcert", "sslcert", "sslkey"];
const FOR_POSTGRES: [&str; 5] = ["application_name", "channel_binding", "options", "schema", "pgbouncer"];

/// Decoded values, by the names above.
type Parts = BTreeMap<&'static str, String>;

pub(super) fn file(path: &str) -> Result<PathBuf, String> {
    if path.is_empty() || path.starts_with(":memory:") || path.starts_with("file:") || path.contains('?') {
        return Err("expected the path of a file without parameters, as in sqlite:shop.db".into());
    }
    Ok(path.into())
}

/// Parses what follows `://`.
pub(super) fn server(dialect: Dialect, text: &str) -> Result<Server, String> {
    let mut parts = split(dialect, text)?;
    parts.retain(|_, value| !value.is_empty());
    let is_postgres = dialect == Dialect::Postgres;
    let port = match parts.remove("port").map(|port| port.parse()) {
        None if is_postgres => 5432,
        None => 3306,
        Some(Ok(port @ 1..)) => port,
        Some(_) => return Err(format!("expected one host, and a port from 1 to 65535: {ENCODE}")),
    };
    let socket = |path: &str| match PathBuf::from(path) {
        directory if is_postgres && !path.contains(".s.PGSQL.") => {
            Host::Socket(directory.join(format!(".s.PGSQL.{port}")))
        }
        file => Host::Socket(file),
    };
    let host = match (parts.remove("socket"), parts.remove("host")) {
        (Some(path), _) => socket(&path),
        (None, Some(path)) if path.starts_with('/') => socket(&path),
        (None, Some(host)) if host.contains(',') => return Err("expected one host, found a list".into()),
        (None, Some(host)) => Host::Tcp(host),
        (None, None) if is_postgres => socket("/var/run/postgresql"),
        (None, None) => return Err("expected a host, or the parameter socket".into()),
    };
    let example = || format!("expected a user, as in {}://USER:PASSWORD@HOST/DATABASE", dialect.as_str());
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    Ok(Server {
        tls: tls(&mut parts, &host)?,
        host,
        port,
        user: parts.remove("user").ok_or_else(example)?,
        password: parts.remove("password").map(Password),
        database: parts.remove("dbname"),
        postgres: PostgresOptions {
            application_name: parts.remove("application_name"),
            channel_binding: choice(&parts, "channel_binding", &bindings)?.unwrap_or_default(),
            options: parts.remove("options"),
            schema: parts.remove("schema"),
            is_pooled: choice(&parts, "pgbouncer", &[("true", true), ("false", false)])?.unwrap_or_default(),
        },
    })
}

fn split(dialect: Dialect, text: &str) -> Result<Parts, String> {
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    // Otherwise a password with a slash would become a host and a database, which are shown.
    if database.contains('@') || query.contains('@') {
        return Err(format!("expected @ only before the host: {ENCODE}"));
    }
    let (login, place) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (host, port) = match place.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => place.split_once(':').unwrap_or((place, "")),
    };
    let mut parts = Parts::new();
    for (name, value) in
        [("user", user), ("password", password), ("host", host), ("port", port), ("dbname", database)]
    {
        parts.insert(name, decode(value)?);
    }
    let known = FOR_BOTH.iter().chain(FOR_POSTGRES.iter().filter(|_| dialect == Dialect::Postgres));
    let mut follows_password = false;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (given, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = decode(value)?;
        let Some((name, value)) = translate(given, &value) else { continue };
        let Some(name) = known.clone().find(|known| **known == name) else {
            let which = if follows_password { "after the password" } else { given };
            let known = known.copied().collect::<Vec<_>>().join(", ");
            return Err(format!(
                "the URL's parameter {which} is not supported: remove it (supported: {known})"
            ));
        };
        follows_password |= *name == "password";
        parts.insert(name, value.into());
    }
    Ok(parts)
}

/// Translates the spellings of other clients. `None` for a parameter that asks for what the drivers always do.
fn translate<'a>(name: &'a str, value: &'a str) -> Option<(&'a str, &'a str)> {
    Some(match (name, value.to_ascii_lowercase().as_str()) {
        ("encoding" | "charset" | "client_encoding", "utf8" | "utf-8" | "utf8mb4" | "unicode")
        | ("reconnect", "true") => return None,
        ("ssl", "true") | ("sslaccept", "strict") => ("sslmode", "verify-full"),
        ("sslaccept", "accept_invalid_certs") => ("sslmode", "require"),
        ("ssl", "false") => ("sslmode", "disable"),
        ("ssl-mode" | "ssl_mode" | "sslMode", _) => ("sslmode", value),
        ("ssl-ca" | "ssl_ca" | "sslca", _) => ("sslrootcert", value),
        ("ssl-cert" | "ssl_cert", _) => ("sslcert", value),
        ("ssl-key" | "ssl_key", _) => ("sslkey", value),
        ("unix_socket", _) => ("socket", value),
        _ => (name, value),
    })
}

fn tls(parts: &mut Parts, host: &Host) -> Result<Tls, String> {
    if let Some(mode) = parts.get_mut("sslmode") {
        *mode = match mode.to_ascii_lowercase().replace('_', "-").as_str() {
            "disabled" => "disable",
            "preferred" => "prefer",
            "required" | "no-verify" => "require",
            "verify-identity" => "verify-full",
            other => other,
        }
        .into();
    }
    let root = parts.remove("sslrootcert");
    let is_system = root.as_deref() == Some("system");
    let mode = match (host, choice(parts, "sslmode", &SslMode::NAMES)?) {
        (Host::Socket(_), _) => SslMode::Disable,
        (_, None) if root.is_none() && is_loopback(host) => SslMode::Prefer,
        (_, None | Some(SslMode::VerifyFull)) => SslMode::VerifyFull,
        // Anybody can get a certificate of a public authority, so only its name proves something.
        _ if is_system => return Err("sslrootcert=system needs sslmode=verify-full".into()),
        (_, Some(SslMode::VerifyCa)) if root.is_none() => {
            return Err("sslmode=verify-ca needs the authority's certificate: add sslrootcert=FILE".into());
        }
        (_, Some(SslMode::Require)) if root.is_some() => SslMode::VerifyCa,
        (_, Some(mode)) => mode,
    };
    let identity = match (parts.remove("sslcert"), parts.remove("sslkey")) {
        (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
        (None, None) => None,
        _ => {
            return Err(
                "expected both sslcert and sslkey, which identify the client: the certificate of the \
                        server's authority belongs in sslrootcert"
                    .into(),
            );
        }
    };
    Ok(Tls { mode, authorities: root.filter(|_| !is_system).map(PathBuf::from), identity })
}

fn is_loopback(host: &Host) -> bool {
    let Host::Tcp(host) = host else { return false };
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn choice<T: Copy>(parts: &Parts, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
    let Some(value) = parts.get(name) else { return Ok(None) };
    let found = choices.iter().find(|(word, _)| word == value).map(|(_, choice)| Some(*choice));
    let words = || choices.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
    found.ok_or_else(|| format!("expected one of these for {name}: {}", words()))
}

/// Undoes percent-encoding. A plus sign stays, as in libpq.
fn decode(text: &str) -> Result<String, String> {
    // The decoder would keep a stray percent sign.
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if text.split('%').skip(1).all(has_digits) && !decoded.contains('\0') => {
            Ok(decoded.into_owned())
        }
        _ => Err(format!(
            "expected two hexadecimal digits after each %, for UTF-8 without zero bytes: {ENCODE}"
        )),
    }
}
