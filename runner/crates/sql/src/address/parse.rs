//! Reads the parts of a URL. Errors quote no value, because any part of a malformed URL may be the password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::percent_decode_str;

use super::spellings::{is_switch_of_tls, translate};
use super::{
    ChannelBinding, Dialect, Host, Password, PostgresOptions, Server, SslMode, Target, Tls,
};

const ENCODE: &str =
    "in a name or a password, write @ as %40, / as %2F, ? as %3F, & as %26 and % as %25";
const FOR_BOTH: &str =
    "host port socket user password dbname sslmode sslrootcert sslcert sslkey connect_timeout";
const FOR_POSTGRES: &str = "application_name channel_binding options schema search_path pgbouncer target_session_attrs sslnegotiation";

/// Decoded values, by the names above.
type Parts = BTreeMap<&'static str, String>;

pub(super) fn file(text: &str) -> Result<PathBuf, String> {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    if path.is_empty() || path.starts_with(":memory:") || path.starts_with("file:") {
        return Err("expected the path of a file, as in sqlite:shop.db".into());
    }
    if path.contains("%kernel.") {
        return Err(
            "%kernel.project_dir% is not expanded: write the whole path, as in sqlite:/srv/app/var/app.db"
                .into(),
        );
    }
    match pairs(query).find(|(name, value)| translate(name, value).is_some()) {
        Some((name, _)) => Err(format!(
            "the URL's parameter {name} is not supported for a file: remove it"
        )),
        None => Ok(path.into()),
    }
}

/// For Prisma, a relative path starts in the project, or before version 7 in its directory `prisma`.
pub(super) fn file_of_prisma(text: &str) -> Result<PathBuf, String> {
    let path = file(text)?;
    match Path::new("prisma").join(&path) {
        older if older == path || !older.exists() => Ok(path),
        older if path.exists() => Err(format!(
            "both {} and {} exist: give the whole path",
            path.display(),
            older.display()
        )),
        older => Ok(std::path::absolute(&older).unwrap_or(older)),
    }
}

/// Parses what follows `://`. `is_form` is true for SQLAlchemy and JDBC, whose parameters are encoded like a web form.
pub(super) fn server(dialect: Dialect, text: &str, is_form: bool) -> Result<Server, String> {
    let mut parts = split(dialect, text, is_form)?;
    parts.retain(|_, value| !value.is_empty());
    let [hosts, ports] = ["host", "port"].map(|name| parts.remove(name).unwrap_or_default());
    let (hosts, ports): (Vec<_>, Vec<_>) = (hosts.split(',').collect(), ports.split(',').collect());
    if hosts.len() > 1 && dialect == Dialect::Mysql {
        return Err("expected one host for MySQL, found a list".into());
    } else if ports.len() > 1 && ports.len() != hosts.len() {
        return Err(format!("expected one port, or one for each host: {ENCODE}"));
    }
    let mut all = hosts
        .iter()
        .zip(ports.iter().cycle())
        .map(|(host, port)| one(dialect, parts.clone(), host, port));
    let first = all.next().ok_or("expected a host")??;
    Ok(Server {
        others: all.collect::<Result<_, _>>()?,
        ..first
    })
}

fn one(dialect: Dialect, mut parts: Parts, host: &str, port: &str) -> Result<Server, String> {
    let is_postgres = dialect == Dialect::Postgres;
    let port = match port.parse() {
        _ if port.is_empty() && is_postgres => 5432,
        _ if port.is_empty() => 3306,
        Ok(port @ 1..) => port,
        _ => {
            return Err(format!(
                "expected a host, and a port from 1 to 65535: {ENCODE}"
            ));
        }
    };
    let socket = |path: &str| match PathBuf::from(path) {
        directory if is_postgres && !path.contains(".s.PGSQL.") => {
            Host::Socket(directory.join(format!(".s.PGSQL.{port}")))
        }
        file => Host::Socket(file),
    };
    let host = match (parts.remove("socket"), host) {
        (Some(path), _) => socket(&path),
        (None, "") if is_postgres => socket("/var/run/postgresql"),
        (None, "") => return Err("expected a host, or the parameter socket".into()),
        (None, path) if path.starts_with('/') => socket(path),
        (None, host) => Host::Tcp(host.to_owned()),
    };
    let example = || {
        format!(
            "expected a user, as in {}://USER:PASSWORD@HOST/DATABASE",
            dialect.as_str()
        )
    };
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    let targets = [
        ("any", Target::Any),
        ("read-write", Target::ReadWrite),
        ("read-only", Target::ReadOnly),
        ("primary", Target::Primary),
        ("standby", Target::Standby),
        ("prefer-standby", Target::PreferStandby),
    ];
    let seconds = parts
        .get("connect_timeout")
        .map(|seconds| seconds.parse::<u16>())
        .transpose();
    let schema = parts
        .remove("schema")
        .map(|schema| format!("\"{}\"", schema.replace('"', "\"\"")));
    Ok(Server {
        tls: tls(&mut parts, &host)?,
        host,
        port,
        // As in the clients of both servers.
        user: parts
            .remove("user")
            .or_else(|| std::env::var("USER").ok())
            .ok_or_else(example)?,
        password: parts.remove("password").map(Password),
        database: parts.remove("dbname"),
        // 0 would wait forever, and hold up the checks of the database.
        connect_timeout: match seconds.map_err(|_| "expected whole seconds for connect_timeout")? {
            None => None,
            Some(0 | 61..) => Some(Duration::from_secs(60)),
            Some(seconds) => Some(Duration::from_secs(seconds.into())),
        },
        others: Vec::new(),
        postgres: PostgresOptions {
            application_name: parts.remove("application_name"),
            channel_binding: choice(&parts, "channel_binding", &bindings)?.unwrap_or_default(),
            options: parts.remove("options"),
            search_path: schema.or(parts.remove("search_path")),
            target: choice(&parts, "target_session_attrs", &targets)?.unwrap_or_default(),
            is_pooled: choice(&parts, "pgbouncer", &[("true", true), ("false", false)])?,
        },
    })
}

fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// The hosts and the ports of `a:1,[b]:2`, each as a list with commas.
fn hosts_and_ports(places: &str) -> [String; 2] {
    let (hosts, ports): (Vec<_>, Vec<_>) = places
        .split(',')
        .map(|place| {
            match place
                .strip_prefix('[')
                .and_then(|rest| rest.split_once(']'))
            {
                Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
                None => place.split_once(':').unwrap_or((place, "")),
            }
        })
        .unzip();
    [hosts.join(","), ports.join(",")]
}

fn split(dialect: Dialect, text: &str, is_form: bool) -> Result<Parts, String> {
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    // Otherwise a password with a slash would become a host and a database, which are shown.
    if database.contains('@') || query.contains('@') {
        return Err(format!("expected @ only before the host: {ENCODE}"));
    }
    let (login, places) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let [host, port] = hosts_and_ports(places);
    let mut parts = Parts::new();
    for (name, value) in [
        ("user", user),
        ("password", password),
        ("host", &host),
        ("port", &port),
        ("dbname", database),
    ] {
        parts.insert(name, decode(value)?);
    }
    let known = FOR_BOTH.split(' ').chain(
        FOR_POSTGRES
            .split(' ')
            .filter(|_| dialect == Dialect::Postgres),
    );
    let (mut follows_password, mut listed, mut modes) = (false, Vec::new(), Vec::new());
    for (given, value) in pairs(query) {
        let value = decode(&if is_form {
            value.replace('+', " ")
        } else {
            value.to_owned()
        })?;
        // Prisma's template has it for every database.
        if dialect == Dialect::Mysql && (given, &*value) == ("schema", "public") {
            continue;
        }
        let Some((name, value)) = translate(given, &value) else {
            continue;
        };
        let Some(name) = known.clone().find(|known| *known == name) else {
            let which = if follows_password {
                "after the password"
            } else {
                given
            };
            let remedy = match given.to_ascii_lowercase().contains("zone") {
                true => ", and set time_zone in hourhand.toml".to_owned(),
                false => format!(" (supported: {})", known.collect::<Vec<_>>().join(", ")),
            };
            return Err(format!(
                "the URL's parameter {which} is not supported: if jobs can do without it, remove it{remedy}"
            ));
        };
        follows_password |= name == "password";
        modes.extend((name == "sslmode").then(|| (given, value.to_owned())));
        // SQLAlchemy repeats the parameter for a list. In libpq, the last one counts, and has no port.
        let has_port = value.matches(':').count() == 1 && !value.starts_with('/');
        if name == "host" && (has_port || is_form && !value.contains(':')) {
            listed.push(value.to_owned());
        } else {
            parts.insert(name, value.into());
        }
    }
    // In libpq's spellings the last one counts. Other clients have other rules.
    if let Some((switch, _)) = modes
        .iter()
        .find(|(given, mode)| is_switch_of_tls(given) && modes.iter().any(|other| other.1 != *mode))
    {
        return Err(format!(
            "expected one mode of TLS, got {switch} and another one: keep only sslmode"
        ));
    }
    if !listed.is_empty() {
        let [hosts, ports] = hosts_and_ports(&listed.join(","));
        parts.insert("host", hosts);
        parts.extend(ports.contains(|c| c != ',').then_some(("port", ports)));
    }
    Ok(parts)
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
    // Prisma's sslcert is the authority's.
    let is_of_prisma = !parts.contains_key("sslkey") && !parts.contains_key("sslrootcert");
    let root = parts.remove(if is_of_prisma {
        "sslcert"
    } else {
        "sslrootcert"
    });
    let is_system = root.as_deref() == Some("system");
    let mode = match (host, choice(parts, "sslmode", &SslMode::NAMES)?) {
        (Host::Socket(_), _) => SslMode::Disable,
        (_, None) if root.is_none() && is_loopback(host) => SslMode::Prefer,
        (_, None | Some(SslMode::VerifyFull)) => SslMode::VerifyFull,
        // Anybody can get a certificate of a public authority, so only its name proves something.
        _ if is_system => return Err("sslrootcert=system needs sslmode=verify-full".into()),
        (_, Some(SslMode::VerifyCa)) if root.is_none() => {
            return Err(
                "sslmode=verify-ca needs the authority's certificate: add sslrootcert=FILE".into(),
            );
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
    let is_direct = choice(
        parts,
        "sslnegotiation",
        &[("postgres", false), ("direct", true)],
    )?
    .unwrap_or_default();
    if is_direct && mode < SslMode::Require && matches!(host, Host::Tcp(_)) {
        return Err("sslnegotiation=direct needs sslmode=require, or a stronger one".into());
    }
    let is_default = mode == SslMode::VerifyFull && !parts.contains_key("sslmode");
    Ok(Tls {
        mode,
        authorities: root.filter(|_| !is_system).map(PathBuf::from),
        identity,
        is_default,
        is_direct,
    })
}

fn is_loopback(host: &Host) -> bool {
    let Host::Tcp(host) = host else { return false };
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn choice<T: Copy>(parts: &Parts, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
    let Some(value) = parts.get(name) else {
        return Ok(None);
    };
    let found = choices
        .iter()
        .find(|(word, _)| word == value)
        .map(|(_, choice)| Some(*choice));
    let words = || {
        choices
            .iter()
            .map(|(word, _)| *word)
            .collect::<Vec<_>>()
            .join(", ")
    };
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
