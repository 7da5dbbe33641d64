//! The operator's settings for one database: a table `[databases.NAME]` of `hourhand.toml`.

use std::path::Path;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_util::secret_source::SecretSource;

use crate::Address;
use crate::outbox::Outbox;

/// The settings of one database.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The name that manifests use.
    pub name: Name,
    /// Where its URL is.
    pub url: UrlSource,
    /// The most connections of one runner; `None` for the default of its dialect.
    pub connections: Option<u32>,
    /// Whether a `write` attempt has a receipt, and so counts exactly once.
    pub receipts: bool,
    /// How long the receipt of a completed job is kept.
    pub keep_receipts: Duration,
    /// How long a transaction may wait for its next statement.
    pub idle_timeout: Duration,
    /// Whether runners drain its outbox table, and how.
    pub outbox: Option<Outbox>,
}

/// The source of a URL. It is read again for each new connection.
#[derive(Debug, Clone, PartialEq)]
pub enum UrlSource {
    /// The URL itself.
    Given(Box<Address>),
    /// A variable or a file.
    Secret(SecretSource),
}

impl UrlSource {
    /// A URL that is written in the settings file. A relative path of a SQLite file starts in `dir`.
    ///
    /// # Errors
    /// When it is invalid, or has a password. The message does not quote it.
    pub fn written(text: &str, dir: &Path) -> Result<Self, String> {
        let address = match Address::parse(text.trim())? {
            Address::Sqlite(path) => Address::Sqlite(dir.join(path)),
            address if address.has_password() => {
                return Err("expected a URL without a password, got one with a password: put the URL into a variable \
                            or a file, and write { env = \"VARIABLE\" } or { file = \"/path\" }"
                    .to_owned());
            }
            address => address,
        };
        Ok(Self::Given(Box::new(address)))
    }
}

impl Settings {
    /// The defaults.
    pub fn new(name: Name, url: UrlSource) -> Self {
        Self {
            name,
            url,
            connections: None,
            receipts: true,
            keep_receipts: Duration::from_secs(2 * 86_400),
            idle_timeout: Duration::from_secs(10),
            outbox: None,
        }
    }

    /// Reads the URL.
    ///
    /// # Errors
    /// When it is missing or invalid. The message does not quote it.
    pub fn address(&self) -> Result<Address, String> {
        let source = match &self.url {
            UrlSource::Given(address) => return Ok((**address).clone()),
            UrlSource::Secret(source) => source,
        };
        let text = source.read().map_err(|why| format!("cannot get the URL: {why}"))?;
        Address::parse(text.trim()).map_err(|why| match source {
            SecretSource::Variable(name) => format!("the variable {name}: {why}"),
            SecretSource::File(path) => format!("{}: {why}", path.display()),
        })
    }
}
