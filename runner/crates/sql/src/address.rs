//! The URL of a database.

mod aliases;
mod parse;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use hourhand_core::spelled;

use self::parse::UrlQueryStringEncoding;
use crate::DatabaseSettingError;

spelled! {
    /// The kind of a database.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum SqlDialect {
        /// PostgreSQL.
        Postgres = "postgres",
        /// MySQL and MariaDB.
        Mysql = "mysql",
        /// A SQLite file.
        Sqlite = "sqlite",
    }
}

/// A parsed URL. Neither `Debug` nor `Display` shows its password.
#[derive(Debug, Clone, PartialEq)]
pub enum DatabaseUrl {
    /// `postgres://` or `postgresql://`.
    Postgres(ServerConnectOptions),
    /// `mysql://` or `mariadb://`.
    Mysql(ServerConnectOptions),
    /// `sqlite:PATH`.
    Sqlite(PathBuf),
}

/// Where a database is, without credentials.
pub struct DatabaseHostAndName<'a> {
    /// A host name, or the path of a socket.
    pub host: String,
    pub port: Option<u16>,
    pub database: Option<&'a str>,
}

/// A database server, and the login. `Display` shows where it listens.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerConnectOptions {
    pub(crate) host: ServerHost,
    pub(crate) port: u16,
    pub(crate) user: String,
    pub(crate) password: Option<Password>,
    pub(crate) database: Option<String>,
    pub(crate) tls: TlsOptions,
    /// For MySQL, these keep their defaults.
    pub(crate) postgres: PostgresUrlOptions,
    pub(crate) connect_timeout: Option<Duration>,
    /// The remaining hosts, if the URL lists several.
    pub(crate) other_hosts: Vec<ServerConnectOptions>,
}

impl ServerConnectOptions {
    /// The hosts to try, in groups: a connection goes to the first group in which one answers.
    pub(crate) fn host_groups(&self) -> Vec<Vec<Self>> {
        let targets = match self.postgres.target {
            TargetSessionAttrs::PreferStandby => {
                vec![TargetSessionAttrs::Standby, TargetSessionAttrs::Any]
            }
            target => vec![target],
        };

        let mut groups = Vec::new();
        for target in targets {
            let hosts = std::iter::once(self).chain(&self.other_hosts);
            groups.push(hosts.map(|host| host.single_host(target)).collect());
        }
        groups
    }

    /// This host with another target, and without the other hosts of its list.
    fn single_host(&self, target: TargetSessionAttrs) -> Self {
        Self {
            postgres: PostgresUrlOptions {
                target,
                ..self.postgres.clone()
            },
            other_hosts: Vec::new(),
            ..self.clone()
        }
    }

    /// The host name or socket path, the port, and the name of the database.
    pub fn location(&self) -> DatabaseHostAndName<'_> {
        let (host, port) = match &self.host {
            ServerHost::Tcp(host) => (host.clone(), Some(self.port)),
            ServerHost::Socket(path) => (path.display().to_string(), None),
        };
        DatabaseHostAndName {
            host,
            port,
            database: self.database.as_deref(),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ServerHost {
    /// A name or an IP address, without brackets.
    Tcp(String),
    /// The file of a Unix socket.
    Socket(PathBuf),
}

#[derive(Clone, PartialEq)]
pub(crate) struct Password(pub(crate) String);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TlsOptions {
    /// `Disable` on a Unix socket. Never `Require` with `authorities`: that is `VerifyCa`.
    pub(crate) mode: SslMode,
    /// A PEM file with the only trusted authorities. Without it, the system's are trusted.
    /// `VerifyCa` always has this file.
    pub(crate) authorities: Option<PathBuf>,
    /// The PEM files of the client's certificate and of its key.
    pub(crate) client_identity: Option<(PathBuf, PathBuf)>,
    /// Whether the mode is `VerifyFull` only because the URL names none.
    pub(crate) is_mode_implicit: bool,
    /// `sslnegotiation=direct`.
    pub(crate) is_direct: bool,
}

/// As in libpq, from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SslMode {
    Disable,
    /// TLS only if the server rejects a login without it.
    Allow,
    /// TLS if the server has it.
    Prefer,
    /// TLS with any certificate.
    Require,
    /// TLS with a certificate of a trusted authority.
    VerifyCa,
    /// The certificate must also have the host's name.
    VerifyFull,
}

impl SslMode {
    const NAMES: [(&str, Self); 6] = [
        ("disable", Self::Disable),
        ("allow", Self::Allow),
        ("prefer", Self::Prefer),
        ("require", Self::Require),
        ("verify-ca", Self::VerifyCa),
        ("verify-full", Self::VerifyFull),
    ];
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PostgresUrlOptions {
    pub(crate) application_name: Option<String>,
    pub(crate) channel_binding: ChannelBinding,
    /// Arguments for the server's process, such as `-c search_path=shop`.
    pub(crate) options: Option<String>,
    pub(crate) search_path: Option<String>,
    pub(crate) target: TargetSessionAttrs,
    /// Whether a pooler may give each transaction another session. `None` if the URL doesn't declare that.
    pub(crate) is_pooled: Option<bool>,
}

/// The kind of server that the URL asks for with `target_session_attrs`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TargetSessionAttrs {
    #[default]
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

impl TargetSessionAttrs {
    /// Why a server with these properties does not match the target, if it doesn't.
    pub(crate) fn mismatch_reason(
        self,
        is_standby: bool,
        is_read_only: bool,
    ) -> Option<&'static str> {
        match self {
            Self::ReadWrite if is_read_only => {
                Some("it is read-only, and target_session_attrs is read-write")
            }
            Self::ReadOnly if !is_read_only => {
                Some("it takes writes, and target_session_attrs is read-only")
            }
            Self::Primary if is_standby => {
                Some("it is a standby, and target_session_attrs is primary")
            }
            Self::Standby if !is_standby => {
                Some("it is no standby, and target_session_attrs asks for one")
            }
            _ => None,
        }
    }
}

/// Whether a login by SCRAM proves that both ends see the same TLS connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ChannelBinding {
    Disable,
    #[default]
    Prefer,
    Require,
}

impl DatabaseUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// What was expected. The message does not quote the password.
    pub fn parse(text: &str) -> Result<Self, DatabaseSettingError> {
        let text = text.trim();
        let after_jdbc = text.strip_prefix("jdbc:");
        let (scheme, rest) = after_jdbc
            .unwrap_or(text)
            .split_once(':')
            .unwrap_or_default();

        // SQLAlchemy appends its driver to the scheme, and Doctrine prefixes it.
        let scheme = scheme.to_ascii_lowercase();
        let (scheme, has_driver) = match scheme.split_once('+') {
            Some((scheme, _driver)) => (scheme, true),
            None => (scheme.as_str(), false),
        };
        let scheme = ["pdo-", "pdo_"]
            .iter()
            .find_map(|pdo| scheme.strip_prefix(pdo))
            .unwrap_or(scheme);
        let encoding = if has_driver || after_jdbc.is_some() {
            UrlQueryStringEncoding::WebForm
        } else {
            UrlQueryStringEncoding::Percent
        };

        let url = match (scheme, rest.strip_prefix("//")) {
            ("postgres" | "postgresql" | "postgis" | "pgsql", Some(rest)) => {
                parse::server(SqlDialect::Postgres, rest, encoding).map(Self::Postgres)
            }
            ("mysql" | "mariadb" | "mysql2" | "mysqli" | "trilogy", Some(rest)) => {
                parse::server(SqlDialect::Mysql, rest, encoding).map(Self::Mysql)
            }
            ("sqlite", Some(path)) if has_driver => {
                parse::sqlite_path(path.strip_prefix('/').unwrap_or(path)).map(Self::Sqlite)
            }
            ("sqlite" | "sqlite3", path) => {
                parse::sqlite_path(path.unwrap_or(rest)).map(Self::Sqlite)
            }
            ("file", path) => parse::prisma_sqlite_path(path.unwrap_or(rest)).map(Self::Sqlite),
            _ => Err(
                "expected a URL that starts with postgres://, mysql://, mariadb:// or sqlite:"
                    .into(),
            ),
        };
        url.map_err(DatabaseSettingError)
    }

    /// The kind of database.
    pub fn dialect(&self) -> SqlDialect {
        match self {
            Self::Postgres(_) => SqlDialect::Postgres,
            Self::Mysql(_) => SqlDialect::Mysql,
            Self::Sqlite(_) => SqlDialect::Sqlite,
        }
    }

    /// Its server, or the first of a list. `None` for a file.
    pub fn server(&self) -> Option<&ServerConnectOptions> {
        match self {
            Self::Postgres(server) | Self::Mysql(server) => Some(server),
            Self::Sqlite(_) => None,
        }
    }

    /// The `sslmode` that applies, as libpq names it. `None` for a file.
    pub fn ssl_mode(&self) -> Option<&'static str> {
        let server = self.server()?;
        SslMode::NAMES
            .iter()
            .find(|(_, mode)| *mode == server.tls.mode)
            .map(|(name, _)| *name)
    }

    /// Whether the URL has a password.
    pub fn has_password(&self) -> bool {
        self.server()
            .is_some_and(|server| server.password.is_some())
    }
}

impl fmt::Display for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = match self {
            Self::Sqlite(path) => return write!(f, "sqlite:{}", path.display()),
            Self::Postgres(server) | Self::Mysql(server) => server,
        };

        let scheme = self.dialect().as_str();
        let user = &server.user;
        let database = server.database.as_deref().unwrap_or_default();
        let others: String = server
            .other_hosts
            .iter()
            .map(|other| format!(",{other}"))
            .collect();

        match server.host {
            ServerHost::Tcp(_) => write!(f, "{scheme}://{user}@{server}{others}/{database}"),
            ServerHost::Socket(_) => {
                write!(f, "{scheme}://{user}@/{database}?socket={server}{others}")
            }
        }
    }
}

impl fmt::Display for ServerConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            ServerHost::Tcp(host) if host.contains(':') => write!(f, "[{host}]:{}", self.port),
            ServerHost::Tcp(host) => write!(f, "{host}:{}", self.port),
            ServerHost::Socket(path) => path.display().fmt(f),
        }
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
