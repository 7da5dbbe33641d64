//! The settings of the store. Its URL may have a password, which [`StoreUrl`] keeps out of every message.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_redis::RedisUrl;
use hourhand_sqlite::Durability;
use hourhand_store::IdRetention;
use hourhand_util::problems::truncate_middle;
use hourhand_util::secret_source::{SecretReadError, SecretSource};
use hourhand_util::units;
use {hourhand_redis as redis, hourhand_sqlite as sqlite};

use crate::reader::SettingsReader;
use crate::values::parse_switch;
use crate::{SettingLayers, ValidationErrors, unclear_store};

/// The default store: a file in the working directory.
pub const STORE_DEFAULT: &str = "sqlite://hourhand.db";

/// The URL of an embedded store.
const SQLITE_FORM: &str = "sqlite://path";
/// The URL of a Redis server.
const REDIS_FORM: &str = "redis://host:port/db or rediss://host:port/db";
/// The URL of Redis sentinels.
const SENTINEL_FORM: &str = "redis+sentinel://host:port,host:port/master-name/db";
/// The URL of the nodes of a cluster.
const CLUSTER_FORM: &str = "redis+cluster://host:port,host:port";
/// The maximum number of replicas that an enqueue may wait for.
const REPLICAS_MAX: u32 = 100;

/// Why the URL of a store is invalid. No message has its user or password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreUrlError {
    #[error("expected {SQLITE_FORM}, {REDIS_FORM}, {SENTINEL_FORM} or {CLUSTER_FORM}, got {shown}")]
    UnknownScheme { shown: String },
    #[error("expected {form}, got {shown}: {problem}")]
    Malformed {
        form: &'static str,
        shown: String,
        problem: &'static str,
    },
    #[error("expected a regular file, got {0}: put the URL into one, or into HOURHAND_STORE")]
    NotAFile(String),
    #[error(transparent)]
    UnreadableFile(#[from] SecretReadError),
    #[error(
        "expected a whole URL in the file, such as redis://USER:PASSWORD@HOST:PORT, got other text"
    )]
    NoUrlInFile,
}

hourhand_core::error_into_string!(StoreUrlError);

/// The URL of a store. Printing it hides user and password.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreUrl {
    text: String,
    /// The file of an embedded store.
    file: Option<PathBuf>,
    /// The file that has the URL.
    source: Option<SecretSource>,
    /// The URL for connections to Redis, which picks up rotated credentials from `source`.
    pub redis: RedisUrl,
}

impl StoreUrl {
    /// Whether it names a Redis Cluster.
    pub fn is_cluster(&self) -> bool {
        self.text
            .split_once("://")
            .is_some_and(|(scheme, _)| scheme.ends_with("+cluster"))
    }

    /// Parses a URL. White space at either end is no part of it.
    ///
    /// # Errors
    /// When it is no URL of a store. The message never has user or password.
    pub fn new(text: &str) -> Result<Self, StoreUrlError> {
        let text = text.trim();
        let shown = truncate_middle(format!("{:?}", redact_url(text)));

        let (form, checked_path) = match text.split_once("://") {
            Some(("sqlite", "")) => (SQLITE_FORM, Err("there is no path")),
            Some(("sqlite", _)) => (SQLITE_FORM, sqlite::path_of(text).map(Some)),
            Some(("redis" | "rediss", "")) => (REDIS_FORM, Err("there is no host")),
            Some(("redis" | "rediss", _)) => (REDIS_FORM, redis::check_url(text).map(|()| None)),
            Some(("redis+sentinel" | "rediss+sentinel", _)) => {
                (SENTINEL_FORM, redis::check_url(text).map(|()| None))
            }
            Some(("redis+cluster" | "rediss+cluster", _)) => {
                (CLUSTER_FORM, redis::check_url(text).map(|()| None))
            }
            _ => {
                return Err(StoreUrlError::UnknownScheme { shown });
            }
        };
        let file = checked_path.map_err(|problem| StoreUrlError::Malformed {
            form,
            shown,
            problem,
        })?;

        Ok(Self {
            text: text.to_owned(),
            file,
            source: None,
            redis: RedisUrl::new(text, || None),
        })
    }

    /// Parses a URL, or with `@FILE` the URL in a file. Each new connection to Redis reads that file again.
    fn from_setting(text: &str) -> Result<Self, StoreUrlError> {
        let Some(path) = text.strip_prefix('@') else {
            return Self::new(text);
        };
        if Path::new(path)
            .metadata()
            .is_ok_and(|metadata| !metadata.is_file())
        {
            return Err(StoreUrlError::NotAFile(path.to_owned()));
        }

        let source = SecretSource::File(path.into());
        let url = Self {
            source: Some(source.clone()),
            ..Self::read(&source)?
        };

        let original = url.clone();
        let read_current_url = move || Some(original.reread().ok()?.text);
        Ok(Self {
            redis: RedisUrl::new(&url.text, read_current_url),
            ..url
        })
    }

    fn read(source: &SecretSource) -> Result<Self, StoreUrlError> {
        // In a part of a URL, the password cannot be found, so the message quotes nothing.
        Self::new(&source.read()?).map_err(|_| StoreUrlError::NoUrlInFile)
    }

    /// The URL that its file has now, or else the same URL. Blocking.
    ///
    /// # Errors
    /// When the file has no URL of a store.
    pub fn reread(&self) -> Result<Self, StoreUrlError> {
        match &self.source {
            Some(source) => Self::read(source),
            None => Ok(self.clone()),
        }
    }

    /// The whole URL with its password, to connect.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// The file of an embedded store; `None` for Redis.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Whether it has a user or a password.
    pub fn has_secret(&self) -> bool {
        self.display_text() != self.text
    }

    /// A path never has a password, whatever characters it has.
    fn display_text(&self) -> String {
        if self.file.is_some() {
            self.text.clone()
        } else {
            redact_url(&self.text)
        }
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display_text())
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreUrl({})", self.display_text())
    }
}

/// `text` without possible secrets: everything before the last `@`, the query and the fragment. Without `://`
/// everything after the scheme is hidden, as the end of a password cannot be found.
pub fn redact_url(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return redact_malformed_url(text);
    };

    // With several hosts, the query may have another password, with any characters.
    let has_several_hosts = scheme.ends_with("+sentinel") || scheme.ends_with("+cluster");
    let query_has_at_sign = rest
        .split_once('?')
        .is_some_and(|(_, query)| query.contains('@'));
    if has_several_hosts && query_has_at_sign {
        return format!("{scheme}://***");
    }

    let without_login = match rest.rsplit_once('@') {
        Some((_, host)) => format!("***@{host}"),
        None => rest.to_owned(),
    };
    let mut shown = match without_login.find(['?', '#']) {
        Some(delimiter) => format!("{}***", &without_login[..=delimiter]),
        None => without_login,
    };

    if has_several_hosts {
        // In a mistyped URL the query may be part of the path or the hosts.
        shown = mask_from_unexpected_char(&shown);
        if shown.contains("password") {
            return format!("{scheme}://***");
        }
    }
    format!("{scheme}://{shown}")
}

/// Hides possible secrets in a text without `://`. A `host:port` stays visible.
fn redact_malformed_url(text: &str) -> String {
    let is_port = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_digit());

    match text.split_once(':') {
        Some((scheme, rest)) if !is_port(rest) => format!("{scheme}:***"),
        _ if text.contains('@') => "***".to_owned(),
        _ => text.to_owned(),
    }
}

/// Hosts and path, up to the first character that no URL with several hosts has.
fn mask_from_unexpected_char(rest: &str) -> String {
    let path_start = rest.find('/').unwrap_or(rest.len());
    let is_expected = |index: usize, c: char| {
        let is_host_punctuation = index < path_start && "*@:,[]%".contains(c);
        c.is_ascii_alphanumeric() || "._/-".contains(c) || is_host_punctuation
    };

    match rest
        .char_indices()
        .find(|&(index, c)| !is_expected(index, c))
    {
        Some((index, c)) if !['?', '#'].contains(&c) => format!("{}***", &rest[..index]),
        _ => rest.to_owned(),
    }
}

/// The settings of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreSettings {
    /// Its URL.
    pub url: StoreUrl,
    /// The namespace in it.
    pub namespace: Name,
    /// What an enqueued job survives in an embedded store. Redis has its own settings for that.
    pub durability: Durability,
    /// How many replicas of Redis must have a job before it counts as enqueued. `None` adapts to the server.
    pub wait_replicas: Option<u32>,
    /// Whether the user accepts a Redis that is set up to lose jobs.
    pub accept_lossy_redis: bool,
    /// How long ids of finished jobs are remembered, and how many.
    pub id_memory: IdRetention,
    /// The lease of the runner that opens it.
    pub lease: Option<Duration>,
}

impl StoreSettings {
    /// Reads the settings of the store.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(layers: &SettingLayers) -> Result<Self, ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let store = read(&mut reader);
        reader.problems.into_result(store)
    }

    /// Reads the settings of the two stores in `--from` and `--to`.
    ///
    /// # Errors
    /// When a setting or a URL is wrong.
    pub fn resolve_for_copy(
        layers: &SettingLayers,
        from: &str,
        to: &str,
    ) -> Result<(Self, Self), ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let namespace = reader.get_or_default("namespace", parse_namespace);
        let durability = reader.get_or_default("durability", parse_durability);
        let accept_lossy_redis = reader.get_or_default("accept_lossy_redis", parse_switch);
        let id_memory = read_id_retention(&mut reader);

        let mut parse_url = |flag: &str, text: &str| match StoreUrl::from_setting(text) {
            Ok(url) => Some(url),
            Err(message) => {
                reader.problems.push(format!("{flag}: {message}"));
                None
            }
        };
        let urls = parse_url("--from", from).zip(parse_url("--to", to));

        let mut reject_flag = |key: &'static str, reason: &str| {
            if reader.is_set_by_flag(key) {
                reader
                    .problems
                    .push(format!("--{key}: store copy {reason}"));
            }
        };
        reject_flag("store", "has --from and --to instead");
        let copies_into_redis = urls.as_ref().is_some_and(|(_, to)| to.file().is_none());
        if copies_into_redis {
            reject_flag("durability", "copies into no embedded store");
        }

        let (from, to) = reader
            .problems
            .into_result(urls)?
            .expect("without a problem there are two");
        let settings = |url| Self {
            url,
            namespace: namespace.clone(),
            durability,
            wait_replicas: Some(0),
            accept_lossy_redis,
            id_memory,
            lease: None,
        };
        Ok((settings(from), settings(to)))
    }

    /// The absolute path of an embedded store's file, if it does not exist. If that is unknown, opening it will show
    /// the reason.
    pub fn missing_file(&self) -> Option<PathBuf> {
        let file = std::path::absolute(self.url.file()?).ok()?;
        matches!(file.try_exists(), Ok(false)).then_some(file)
    }
}

pub(super) fn read(reader: &mut SettingsReader<'_>) -> StoreSettings {
    let problems_before = reader.problems.0.len();
    let url = reader.get_or_default("store", StoreUrl::from_setting);
    if let Some(problem) = unclear_store::find_problem(reader.layers) {
        reader.problems.push(problem);
    }
    let is_store_known = reader.problems.0.len() == problems_before;

    let settings = StoreSettings {
        url,
        namespace: reader.get_or_default("namespace", parse_namespace),
        durability: reader.get_or_default("durability", parse_durability),
        wait_replicas: reader.get("wait_replicas", parse_replicas),
        accept_lossy_redis: reader.get_or_default("accept_lossy_redis", parse_switch),
        id_memory: read_id_retention(reader),
        lease: None,
    };

    // After such a problem, `settings` has the default store, which the user didn't ask for.
    if is_store_known && let Some(problem) = unsupported_setting_problem(reader, &settings) {
        reader.problems.push(problem);
    }
    settings
}

/// The problem of a setting that this kind of store does not have.
fn unsupported_setting_problem(
    reader: &SettingsReader<'_>,
    settings: &StoreSettings,
) -> Option<String> {
    let StoreSettings {
        url, wait_replicas, ..
    } = settings;
    let store_origin = reader
        .origin("store")
        .unwrap_or_else(|| "default".to_owned());

    if url.file().is_none() {
        let origin = reader.origin("durability")?;
        return Some(format!(
            "{origin}: only the embedded store (sqlite://path) has it, and the store is {url} (by {store_origin}): Redis is told \
             by its own settings, appendonly and appendfsync"
        ));
    }

    if matches!(wait_replicas, None | Some(0)) {
        return None;
    }
    let origin = reader.origin("wait_replicas")?;
    Some(format!(
        "{origin}: only a Redis store has replicas, and the store is {url} (by {store_origin}): the embedded store is told by \
         durability what an acknowledged job survives"
    ))
}

fn read_id_retention(reader: &mut SettingsReader<'_>) -> IdRetention {
    IdRetention {
        age_ms: reader.get_or_default("id_memory_age", units::parse_duration_ms),
        bytes: reader.get_or_default("id_memory_bytes", units::parse_size_bytes),
    }
}

fn parse_namespace(text: &str) -> Result<Name, String> {
    Name::new(text).map_err(|error| error.to_string())
}

fn parse_replicas(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|number| *number <= REPLICAS_MAX);
    number.ok_or_else(|| {
        format!("expected a whole number of replicas from 0 to {REPLICAS_MAX}, got {text:?}")
    })
}

fn parse_durability(text: &str) -> Result<Durability, String> {
    text.parse()
        .map_err(|_| format!("expected full or normal, got {text:?}"))
}
