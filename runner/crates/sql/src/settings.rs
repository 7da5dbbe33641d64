//! The operator's settings for one database: a table `[databases.NAME]` of `hourhand.toml`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_util::secret_source::SecretSource;

use crate::outbox::OutboxSettings;
use crate::{DatabaseSettingError, DatabaseUrl};

/// The settings of one database.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseSettings {
    /// The name that manifests use.
    pub name: Name,
    /// The source of the database's URL.
    pub url: UrlSource,
    /// The most connections of one runner; `None` for the default of its dialect.
    pub connections: Option<u32>,
    /// Whether a `write` attempt has a receipt, and so counts exactly once.
    pub receipts: bool,
    /// How long the receipt of a completed job is kept.
    pub keep_receipts: Duration,
    /// How long a transaction may wait for its next statement.
    pub idle_timeout: Duration,
    /// The time zone of its sessions; `None` for UTC in MySQL, and for the server's in PostgreSQL.
    pub time_zone: Option<SessionTimeZone>,
    /// Whether runners drain its outbox table, and how.
    pub outbox: Option<OutboxSettings>,
}

/// The setting `time_zone`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionTimeZone {
    /// The zone that the server gives to a new session.
    Server,
    /// An offset from UTC, such as `+08:00`.
    Offset(String),
    /// A name such as `Asia/Shanghai`. It has no quote and no backslash.
    Named(String),
}

impl SessionTimeZone {
    /// UTC.
    pub fn utc() -> Self {
        Self::Offset("+00:00".to_owned())
    }

    /// Reads the setting.
    ///
    /// # Errors
    /// What was expected.
    pub fn parse(text: &str) -> Result<Self, DatabaseSettingError> {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || "/_+-".contains(c);

        match text.to_ascii_lowercase().as_bytes() {
            b"server" => Ok(Self::Server),
            b"utc" => Ok(Self::utc()),
            [
                b'+' | b'-',
                b'0' | b'1',
                b'0'..=b'9',
                b':',
                b'0'..=b'5',
                b'0'..=b'9',
            ] => Ok(Self::Offset(text.into())),
            [b'a'..=b'z', ..] if text.contains('/') && text.chars().all(is_in_name) => {
                Ok(Self::Named(text.into()))
            }
            _ => Err(DatabaseSettingError(format!(
                "expected \"server\", \"UTC\", an offset such as \"+08:00\" or a name such as \"Asia/Shanghai\", got {text:?}"
            ))),
        }
    }
}

/// The source of a URL.
#[derive(Debug, Clone, PartialEq)]
pub enum UrlSource {
    /// The URL itself.
    Literal(Box<DatabaseUrl>),
    /// A variable or a file.
    Secret(SecretSource),
}

impl UrlSource {
    /// A URL that is written in the settings file. A relative path of a SQLite file starts in `dir`.
    ///
    /// # Errors
    /// When it is invalid, or has a password. The message does not quote it.
    pub fn parse_literal(text: &str, dir: &Path) -> Result<Self, DatabaseSettingError> {
        let url = match DatabaseUrl::parse(text.trim())? {
            DatabaseUrl::Sqlite(path) => DatabaseUrl::Sqlite(dir.join(path)),
            url if url.has_password() => {
                return Err(DatabaseSettingError("expected a URL without a password, got one with a password: put the URL into a variable \
                            or a file, and write { env = \"VARIABLE\" } or { file = \"/path\" }"
                    .to_owned()));
            }
            url => url,
        };
        Ok(Self::Literal(Box::new(url)))
    }
}

impl DatabaseSettings {
    /// The default of [`Self::idle_timeout`].
    pub const IDLE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

    /// The defaults.
    pub fn new(name: Name, url: UrlSource) -> Self {
        Self {
            name,
            url,
            connections: None,
            receipts: true,
            keep_receipts: Duration::from_secs(2 * 86_400),
            idle_timeout: Self::IDLE_TIMEOUT_DEFAULT,
            time_zone: None,
            outbox: None,
        }
    }

    /// These settings with the URL that their source has now.
    ///
    /// # Errors
    /// As [`read_url`](Self::read_url).
    pub fn with_resolved_url(&self) -> Result<Arc<Self>, DatabaseSettingError> {
        Ok(Arc::new(Self {
            url: UrlSource::Literal(Box::new(self.read_url()?)),
            ..self.clone()
        }))
    }

    /// Reads the URL.
    ///
    /// # Errors
    /// When it is missing or invalid. The message does not quote it.
    pub fn read_url(&self) -> Result<DatabaseUrl, DatabaseSettingError> {
        let source = match &self.url {
            UrlSource::Literal(url) => return Ok((**url).clone()),
            UrlSource::Secret(source) => source,
        };

        let text = source
            .read()
            .map_err(|reason| DatabaseSettingError(format!("cannot get the URL: {reason}")))?;
        DatabaseUrl::parse(text.trim()).map_err(|reason| match source {
            SecretSource::Variable(name) => {
                DatabaseSettingError(format!("the variable {name}: {reason}"))
            }
            SecretSource::File(path) => {
                DatabaseSettingError(format!("{}: {reason}", path.display()))
            }
        })
    }
}
