//! The URL of a database.

mod parse;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;

use hourhand_core::spelled;

spelled! {
    /// The kind of a database.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Dialect {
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
pub enum Address {
    /// `postgres://` or `postgresql://`.
    Postgres(Server),
    /// `mysql://` or `mariadb://`.
    Mysql(Server),
    /// `sqlite:PATH`.
    Sqlite(PathBuf),
}

/// A database server, and the login. `Display` shows where it listens.
#[derive(Debug, Clone, PartialEq)]
pub struct Server {
    pub(crate) host: Host,
    pub(crate) port: u16,
    pub(crate) user: String,
    pub(crate) password: Option<Password>,
    pub(crate) database: Option<String>,
    pub(crate) tls: Tls,
    /// The defaults, for MySQL.
    pub(crate) postgres: PostgresOptions,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Host {
    /// A name or an IP address, without brackets.
    Tcp(String),
    /// The file of a Unix socket.
    Socket(PathBuf),
}

#[derive(Clone, PartialEq)]
pub(crate) struct Password(pub(crate) String);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tls {
    /// `Disable` on a Unix socket. Never `Require` with `authorities`: that is `VerifyCa`.
    pub(crate) mode: SslMode,
    /// A PEM file of the only authorities that count. Without it, those of this machine count. `VerifyCa` always has it.
    pub(crate) authorities: Option<PathBuf>,
    /// The PEM files of the client's certificate and of its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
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
pub(crate) struct PostgresOptions {
    pub(crate) application_name: Option<String>,
    pub(crate) channel_binding: ChannelBinding,
    /// Arguments for the server's process, such as `-c search_path=shop`.
    pub(crate) options: Option<String>,
    /// The only schema of the search path.
    pub(crate) schema: Option<String>,
    /// Whether the URL declares a pooler.
    pub(crate) is_pooled: bool,
}

/// Whether a login by SCRAM proves that both ends see the same TLS connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ChannelBinding {
    Disable,
    #[default]
    Prefer,
    Require,
}

impl Address {
    /// Parses a URL.
    ///
    /// # Errors
    /// What was expected. The message does not quote the password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.trim().split_once(':').unwrap_or_default();
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            ("postgres" | "postgresql" | "postgis", Some(rest)) => {
                parse::server(Dialect::Postgres, rest).map(Self::Postgres)
            }
            ("mysql" | "mariadb" | "mysql2" | "trilogy", Some(rest)) => {
                parse::server(Dialect::Mysql, rest).map(Self::Mysql)
            }
            ("sqlite" | "sqlite3", path) => parse::file(path.unwrap_or(rest)).map(Self::Sqlite),
            _ => Err("expected a URL that starts with postgres://, mysql://, mariadb:// or sqlite:".into()),
        }
    }

    /// The kind of database.
    pub fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(_) => Dialect::Postgres,
            Self::Mysql(_) => Dialect::Mysql,
            Self::Sqlite(_) => Dialect::Sqlite,
        }
    }

    /// The `sslmode` that applies, as libpq names it. `None` for a file.
    pub fn ssl_mode(&self) -> Option<&'static str> {
        let (Self::Postgres(server) | Self::Mysql(server)) = self else { return None };
        SslMode::NAMES.iter().find(|(_, mode)| *mode == server.tls.mode).map(|(name, _)| *name)
    }

    /// Whether the URL has a password.
    pub fn has_password(&self) -> bool {
        matches!(self, Self::Postgres(server) | Self::Mysql(server) if server.password.is_some())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = match self {
            Self::Sqlite(path) => return write!(f, "sqlite:{}", path.display()),
            Self::Postgres(server) | Self::Mysql(server) => server,
        };
        let (scheme, user) = (self.dialect().as_str(), &server.user);
        let database = server.database.as_deref().unwrap_or_default();
        match server.host {
            Host::Tcp(_) => write!(f, "{scheme}://{user}@{server}/{database}"),
            Host::Socket(_) => write!(f, "{scheme}://{user}@/{database}?socket={server}"),
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Tcp(host) if host.contains(':') => write!(f, "[{host}]:{}", self.port),
            Host::Tcp(host) => write!(f, "{host}:{}", self.port),
            Host::Socket(path) => path.display().fmt(f),
        }
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
