//! Reads the parts of a URL. Errors quote no value, because any part of a malformed URL may be the password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::percent_decode_str;

use super::aliases::{canonical_parameter, is_tls_switch};
use super::{
    ChannelBinding, Password, PostgresUrlOptions, ServerConnectOptions, ServerHost, SqlDialect,
    SslMode, TargetSessionAttrs, TlsOptions,
};

const ENCODING_ADVICE: &str =
    "in a name or a password, write @ as %40, / as %2F, ? as %3F, & as %26 and % as %25";
const COMMON_PARAMETERS: &str =
    "host port socket user password dbname sslmode sslrootcert sslcert sslkey connect_timeout";
const POSTGRES_PARAMETERS: &str = "application_name channel_binding options schema search_path pgbouncer target_session_attrs sslnegotiation";

const POSTGRES_DEFAULT_PORT: u16 = 5432;
const MYSQL_DEFAULT_PORT: u16 = 3306;
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The decoded parts of a URL, by the parameter names above.
type UrlParameters = BTreeMap<&'static str, String>;

/// How the parameters of a URL are encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UrlQueryStringEncoding {
    /// A plus sign is a plus sign, as in libpq.
    Percent,
    /// A plus sign is a space, as in SQLAlchemy and JDBC.
    WebForm,
}

pub(super) fn sqlite_path(text: &str) -> Result<PathBuf, String> {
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

    match query_pairs(query).find(|(name, value)| canonical_parameter(name, value).is_some()) {
        Some((name, _)) => Err(format!(
            "the URL's parameter {name} is not supported for a file: remove it"
        )),
        None => Ok(path.into()),
    }
}

/// For Prisma, a relative path starts in the project, or before version 7 in its directory `prisma`.
pub(super) fn prisma_sqlite_path(text: &str) -> Result<PathBuf, String> {
    let path = sqlite_path(text)?;
    let legacy_path = Path::new("prisma").join(&path);
    if legacy_path == path || !legacy_path.exists() {
        return Ok(path);
    }

    if path.exists() {
        return Err(format!(
            "both {} and {} exist: give the whole path",
            path.display(),
            legacy_path.display()
        ));
    }
    Ok(std::path::absolute(&legacy_path).unwrap_or(legacy_path))
}

/// Parses the part of a server's URL after `://`.
pub(super) fn server(
    dialect: SqlDialect,
    text: &str,
    encoding: UrlQueryStringEncoding,
) -> Result<ServerConnectOptions, String> {
    let mut parts = split_url(dialect, text, encoding)?;
    parts.retain(|_, value| !value.is_empty());

    let host_list = parts.remove("host").unwrap_or_default();
    let port_list = parts.remove("port").unwrap_or_default();
    let hosts: Vec<_> = host_list.split(',').collect();
    let ports: Vec<_> = port_list.split(',').collect();
    if hosts.len() > 1 && dialect == SqlDialect::Mysql {
        return Err("expected one host for MySQL, found a list".into());
    }
    if ports.len() > 1 && ports.len() != hosts.len() {
        return Err(format!(
            "expected one port, or one for each host: {ENCODING_ADVICE}"
        ));
    }

    let mut servers = hosts
        .iter()
        .zip(ports.iter().cycle())
        .map(|(host, port)| single_server(dialect, parts.clone(), host, port));
    let first = servers.next().ok_or("expected a host")??;
    Ok(ServerConnectOptions {
        other_hosts: servers.collect::<Result<_, _>>()?,
        ..first
    })
}

/// Combines one host and port of the URL's list with the parameters that all hosts share.
fn single_server(
    dialect: SqlDialect,
    mut parts: UrlParameters,
    host: &str,
    port: &str,
) -> Result<ServerConnectOptions, String> {
    let port = parse_port(dialect, port)?;
    let host = parse_host(dialect, parts.remove("socket"), host, port)?;
    let tls = tls_options(&mut parts, &host)?;

    // The clients of both servers also fall back to `USER`.
    let Some(user) = parts.remove("user").or_else(|| std::env::var("USER").ok()) else {
        return Err(format!(
            "expected a user, as in {}://USER:PASSWORD@HOST/DATABASE",
            dialect.as_str()
        ));
    };

    Ok(ServerConnectOptions {
        tls,
        host,
        port,
        user,
        password: parts.remove("password").map(Password),
        database: parts.remove("dbname"),
        connect_timeout: connect_timeout(&parts)?,
        other_hosts: Vec::new(),
        postgres: postgres_options(parts)?,
    })
}

fn parse_port(dialect: SqlDialect, text: &str) -> Result<u16, String> {
    match text.parse() {
        _ if text.is_empty() && dialect == SqlDialect::Postgres => Ok(POSTGRES_DEFAULT_PORT),
        _ if text.is_empty() => Ok(MYSQL_DEFAULT_PORT),
        Ok(port @ 1..) => Ok(port),
        _ => Err(format!(
            "expected a host, and a port from 1 to 65535: {ENCODING_ADVICE}"
        )),
    }
}

fn parse_host(
    dialect: SqlDialect,
    socket: Option<String>,
    host: &str,
    port: u16,
) -> Result<ServerHost, String> {
    let is_postgres = dialect == SqlDialect::Postgres;
    let socket_path = match (socket.as_deref(), host) {
        (Some(path), _) => path,
        (None, "") if is_postgres => "/var/run/postgresql",
        (None, "") => return Err("expected a host, or the parameter socket".into()),
        (None, path) if path.starts_with('/') => path,
        (None, host) => return Ok(ServerHost::Tcp(host.to_owned())),
    };

    let is_directory = is_postgres && !socket_path.contains(".s.PGSQL.");
    let mut socket_file = PathBuf::from(socket_path);
    if is_directory {
        socket_file.push(format!(".s.PGSQL.{port}"));
    }
    Ok(ServerHost::Socket(socket_file))
}

fn connect_timeout(parts: &UrlParameters) -> Result<Option<Duration>, String> {
    let Some(text) = parts.get("connect_timeout") else {
        return Ok(None);
    };

    match text.parse::<u16>() {
        // 0 would wait forever, and hold up the checks of the database.
        Ok(0) => Ok(Some(CONNECT_TIMEOUT_MAX)),
        Ok(seconds) => Ok(Some(
            Duration::from_secs(seconds.into()).min(CONNECT_TIMEOUT_MAX),
        )),
        Err(_) => Err("expected whole seconds for connect_timeout".into()),
    }
}

fn postgres_options(mut parts: UrlParameters) -> Result<PostgresUrlOptions, String> {
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    let targets = [
        ("any", TargetSessionAttrs::Any),
        ("read-write", TargetSessionAttrs::ReadWrite),
        ("read-only", TargetSessionAttrs::ReadOnly),
        ("primary", TargetSessionAttrs::Primary),
        ("standby", TargetSessionAttrs::Standby),
        ("prefer-standby", TargetSessionAttrs::PreferStandby),
    ];
    let schema = parts
        .remove("schema")
        .map(|schema| format!("\"{}\"", schema.replace('"', "\"\"")));

    Ok(PostgresUrlOptions {
        application_name: parts.remove("application_name"),
        channel_binding: parse_choice(&parts, "channel_binding", &bindings)?.unwrap_or_default(),
        options: parts.remove("options"),
        search_path: schema.or(parts.remove("search_path")),
        target: parse_choice(&parts, "target_session_attrs", &targets)?.unwrap_or_default(),
        is_pooled: parse_choice(&parts, "pgbouncer", &[("true", true), ("false", false)])?,
    })
}

fn query_pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// The hosts and the ports of `a:1,[b]:2`, each as a list with commas.
fn hosts_and_ports(list: &str) -> [String; 2] {
    let (hosts, ports): (Vec<_>, Vec<_>) = list.split(',').map(split_host_and_port).unzip();
    [hosts.join(","), ports.join(",")]
}

fn split_host_and_port(text: &str) -> (&str, &str) {
    let bracketed = text.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    match bracketed {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => text.split_once(':').unwrap_or((text, "")),
    }
}

/// Decodes `user:password@hosts/database?query`. The query overrides the other parts.
fn split_url(
    dialect: SqlDialect,
    text: &str,
    encoding: UrlQueryStringEncoding,
) -> Result<UrlParameters, String> {
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    // Otherwise a password with a slash would become a host and a database, which are shown.
    if database.contains('@') || query.contains('@') {
        return Err(format!(
            "expected @ only before the host: {ENCODING_ADVICE}"
        ));
    }

    let (login, host_list) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let [host, port] = hosts_and_ports(host_list);

    let mut parts = UrlParameters::new();
    for (name, value) in [
        ("user", user),
        ("password", password),
        ("host", &host),
        ("port", &port),
        ("dbname", database),
    ] {
        parts.insert(name, percent_decode(value)?);
    }

    add_query_parameters(&mut parts, dialect, query, encoding)?;
    Ok(parts)
}

fn add_query_parameters(
    parts: &mut UrlParameters,
    dialect: SqlDialect,
    query: &str,
    encoding: UrlQueryStringEncoding,
) -> Result<(), String> {
    let mut supported: Vec<_> = COMMON_PARAMETERS.split(' ').collect();
    if dialect == SqlDialect::Postgres {
        supported.extend(POSTGRES_PARAMETERS.split(' '));
    }

    let mut follows_password = false;
    let mut listed_hosts = Vec::new();
    let mut tls_modes = Vec::new();

    for (given, value) in query_pairs(query) {
        let value = match encoding {
            UrlQueryStringEncoding::WebForm => percent_decode(&value.replace('+', " "))?,
            UrlQueryStringEncoding::Percent => percent_decode(value)?,
        };
        // Prisma's template has it for every database.
        if dialect == SqlDialect::Mysql && (given, &*value) == ("schema", "public") {
            continue;
        }
        let Some((name, value)) = canonical_parameter(given, &value) else {
            continue;
        };
        let Some(&name) = supported.iter().find(|known| **known == name) else {
            return Err(unsupported_parameter(given, follows_password, &supported));
        };

        follows_password |= name == "password";
        if name == "sslmode" {
            tls_modes.push((given, value.to_owned()));
        }

        // SQLAlchemy repeats `host` for a list. In libpq, the last one applies, and has no port.
        let has_port = value.matches(':').count() == 1 && !value.starts_with('/');
        let is_list_entry =
            has_port || encoding == UrlQueryStringEncoding::WebForm && !value.contains(':');
        if name == "host" && is_list_entry {
            listed_hosts.push(value.to_owned());
        } else {
            parts.insert(name, value.into());
        }
    }
    check_tls_modes_agree(&tls_modes)?;

    if !listed_hosts.is_empty() {
        let [hosts, ports] = hosts_and_ports(&listed_hosts.join(","));
        parts.insert("host", hosts);
        if ports.contains(|c| c != ',') {
            parts.insert("port", ports);
        }
    }
    Ok(())
}

/// The error message. A name that follows the password is hidden, because it may be a part of it.
fn unsupported_parameter(name: &str, follows_password: bool, supported: &[&str]) -> String {
    let shown_name = if follows_password {
        "after the password"
    } else {
        name
    };
    let remedy = if name.to_ascii_lowercase().contains("zone") {
        ", and set time_zone in hourhand.toml".to_owned()
    } else {
        format!(" (supported: {})", supported.join(", "))
    };

    format!(
        "the URL's parameter {shown_name} is not supported: if jobs can do without it, remove it{remedy}"
    )
}

/// `modes` has each parameter that sets the TLS mode, with that mode. Among libpq's spellings the
/// last one applies. Other clients have other rules, so their switches must not conflict.
fn check_tls_modes_agree(modes: &[(&str, String)]) -> Result<(), String> {
    for (name, mode) in modes {
        if is_tls_switch(name) && modes.iter().any(|(_, other)| other != mode) {
            return Err(format!(
                "expected one mode of TLS, got {name} and another one: keep only sslmode"
            ));
        }
    }
    Ok(())
}

fn tls_options(parts: &mut UrlParameters, host: &ServerHost) -> Result<TlsOptions, String> {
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

    // In Prisma's URLs, `sslcert` is the certificate of the authority.
    let is_prisma_style = !parts.contains_key("sslkey") && !parts.contains_key("sslrootcert");
    let root_parameter = if is_prisma_style {
        "sslcert"
    } else {
        "sslrootcert"
    };
    let root = parts.remove(root_parameter);
    let is_system = root.as_deref() == Some("system");

    let mode = match (host, parse_choice(parts, "sslmode", &SslMode::NAMES)?) {
        (ServerHost::Socket(_), _) => SslMode::Disable,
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

    let client_identity = match (parts.remove("sslcert"), parts.remove("sslkey")) {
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

    let negotiations = [("postgres", false), ("direct", true)];
    let is_direct = parse_choice(parts, "sslnegotiation", &negotiations)?.unwrap_or_default();
    if is_direct && mode < SslMode::Require && matches!(host, ServerHost::Tcp(_)) {
        return Err("sslnegotiation=direct needs sslmode=require, or a stronger one".into());
    }

    let is_mode_implicit = mode == SslMode::VerifyFull && !parts.contains_key("sslmode");
    Ok(TlsOptions {
        mode,
        authorities: root.filter(|_| !is_system).map(PathBuf::from),
        client_identity,
        is_mode_implicit,
        is_direct,
    })
}

fn is_loopback(host: &ServerHost) -> bool {
    let ServerHost::Tcp(host) = host else {
        return false;
    };
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Looks up the value of the parameter `name` in `choices`. `None` if the URL lacks the parameter.
fn parse_choice<T: Copy>(
    parts: &UrlParameters,
    name: &str,
    choices: &[(&str, T)],
) -> Result<Option<T>, String> {
    let Some(value) = parts.get(name) else {
        return Ok(None);
    };
    if let Some((_, chosen)) = choices.iter().find(|(word, _)| word == value) {
        return Ok(Some(*chosen));
    }

    let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
    Err(format!(
        "expected one of these for {name}: {}",
        words.join(", ")
    ))
}

/// Undoes percent-encoding. A plus sign stays, as in libpq.
fn percent_decode(text: &str) -> Result<String, String> {
    // The decoder would keep a stray percent sign.
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let has_valid_escapes = text.split('%').skip(1).all(has_digits);

    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if has_valid_escapes && !decoded.contains('\0') => Ok(decoded.into_owned()),
        _ => Err(format!(
            "expected two hexadecimal digits after each %, for UTF-8 without zero bytes: {ENCODING_ADVICE}"
        )),
    }
}
