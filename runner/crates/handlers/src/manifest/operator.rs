//! The operator's settings for all handlers: the tables `[ceiling]`, `[secrets]` and `[databases]` of `hourhand.toml`.
//!
//! Manifests can grant anything that the limits do not exclude. There are three exceptions: private networks, variables
//! of the runner and directories are only available if they are listed here.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hourhand_core::job::MAX_ATTEMPTS_MAX;
use hourhand_core::names::Name;
use hourhand_sandbox::grants::{
    EnqueueAllowSettings, HttpAllowSettings, SecretText, SqlAllowSettings, StateAllowSettings,
    private_networks,
};
use hourhand_sql::{DatabaseSettings, UrlSource};
use hourhand_util::document::LocatedTomlValue;
use hourhand_util::problems::ValidationErrors;
use hourhand_util::secret_source::{self, SecretSource};
use ipnet::IpNet;

pub use super::databases::read_databases;
use super::{CONCURRENCY_MAX, read_variable_name, secret};

/// How many former values of a secret are still scrubbed.
const FORMER_VALUES_MAX: usize = 3;

/// The operator's limits for any handler. `None` is no limit.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OperatorLimits {
    /// Timeout of an attempt, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// Memory of a job, in bytes; 128 MiB when `None`. The sandbox's pool is made for this size and cannot grow while
    /// the runner runs.
    pub memory_bytes: Option<u64>,
    /// The size limit of a job's result, in bytes.
    pub output_bytes: Option<u64>,
    /// The size limit of an attempt's log, in bytes.
    pub log_bytes: Option<u64>,
    /// Jobs of one kind at once on one runner.
    pub concurrency: Option<u32>,
    /// The cap on attempts. It also applies to jobs that set their own number.
    pub attempts: Option<u32>,
    /// Private networks that HTTP requests may reach. Without the list, modules reach none, and webhooks the usual ones.
    pub private_networks: Option<Vec<IpNet>>,
    /// Variables of the runner that manifests may pass on.
    pub env: Vec<String>,
    /// Directories that manifests may grant, including their subdirectories.
    pub dirs: Vec<PathBuf>,
    /// Limits of what manifests grant.
    pub allow: OperatorGrantLimits,
}

/// The table `[ceiling.allow]`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OperatorGrantLimits {
    /// Targets and limits of HTTP requests.
    pub http: HttpAllowSettings,
    /// Names of secrets that manifests may use.
    pub secrets: Option<Vec<String>>,
    /// State: whether it is allowed, entries, and bytes.
    pub state: StateAllowSettings,
    /// Jobs that handlers may enqueue.
    pub enqueue: EnqueueAllowSettings,
    /// The highest access level for each database.
    pub sql: SqlAllowSettings,
}

/// The settings as they were written, before secrets are read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OperatorSettings {
    /// Limits for any handler.
    pub limits: OperatorLimits,
    /// Secrets by name, each with the location of its key for messages.
    pub secrets: BTreeMap<String, (SecretSource, String)>,
    /// Databases by name.
    pub databases: BTreeMap<Name, Arc<DatabaseSettings>>,
}

/// The operator's settings with secrets and variables resolved.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RuntimeOperatorSettings {
    /// Limits for any handler.
    pub limits: OperatorLimits,
    /// Secrets by name. The value is `None` for commands that run no jobs.
    pub secrets: BTreeMap<String, Option<SecretText>>,
    /// The values that secrets had before a rotation, the newest first.
    pub former_secrets: BTreeMap<String, Vec<SecretText>>,
    /// Variables that the limits allow and that are set.
    pub environment: BTreeMap<String, String>,
    /// For replays: whether a placeholder is used for each missing secret.
    pub uses_placeholders: bool,
    /// Databases by name.
    pub databases: BTreeMap<Name, Arc<DatabaseSettings>>,
    /// For tests and checks of handlers: a database need not be in `databases`, and no grant has its settings.
    pub is_offline: bool,
    /// For a command that only checks handlers: a variable with a URL need not be set.
    pub runs_no_jobs: bool,
    /// Whether the handlers come from the store.
    pub is_for_releases: bool,
    /// For a version that a deploy has accepted before: a variable that it read during its build only causes a note.
    pub allows_early_reads: bool,
}

impl OperatorSettings {
    /// Resolves secrets and environment variables.
    ///
    /// # Errors
    /// All secrets that cannot be read. Messages contain no values.
    pub fn resolve(
        &self,
        get_env: impl Fn(&str) -> Option<String>,
        read_file: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
    ) -> Result<RuntimeOperatorSettings, ValidationErrors> {
        let (operator, problems) = self.resolve_partially(get_env, read_file);
        problems.into_result(operator)
    }

    /// Like `resolve`, but returns the secrets that could be read together with the errors of the others.
    pub fn resolve_partially(
        &self,
        get_env: impl Fn(&str) -> Option<String>,
        read_file: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
    ) -> (RuntimeOperatorSettings, ValidationErrors) {
        let mut problems = ValidationErrors::default();
        let mut operator = self.without_secrets(&get_env);

        for (name, (source, location)) in &self.secrets {
            match source.read_with(&get_env, &read_file) {
                Ok(text) => {
                    operator
                        .secrets
                        .insert(name.clone(), Some(SecretText(text)));
                }
                Err(message) => problems.push(format!("{location}: {message}")),
            }
        }

        (operator, problems)
    }

    /// Like `resolve`, for commands that run no jobs: secrets have their names but no values.
    pub fn without_secrets(
        &self,
        get_env: impl Fn(&str) -> Option<String>,
    ) -> RuntimeOperatorSettings {
        let environment = self
            .limits
            .env
            .iter()
            .filter_map(|name| Some((name.clone(), get_env(name)?)))
            .collect();
        let secrets = self
            .secrets
            .keys()
            .map(|name| (name.clone(), None))
            .collect();

        RuntimeOperatorSettings {
            limits: self.limits.clone(),
            secrets,
            environment,
            databases: self.databases.clone(),
            ..RuntimeOperatorSettings::default()
        }
    }

    /// A problem for each variable with the URL of a database that `[ceiling] env` would pass to handlers.
    pub fn exposed_url_problems(&self) -> impl Iterator<Item = String> {
        self.databases.values().filter_map(|database| match &database.url {
            UrlSource::Secret(SecretSource::Variable(name)) if self.limits.env.contains(name) => Some(format!(
                "ceiling.env: expected no variable with the URL of a database, got {name}, which databases.{}.url \
                 reads: remove it, or handlers could read the password",
                database.name
            )),
            _ => None,
        })
    }
}

impl RuntimeOperatorSettings {
    /// Replaces the value of a secret, and keeps the old value for scrubbing.
    pub fn with_secret(mut self, name: &str, value: SecretText) -> Self {
        if let Some(Some(old)) = self.secrets.insert(name.to_owned(), Some(value)) {
            let former = self.former_secrets.entry(name.to_owned()).or_default();
            former.insert(0, old.without_line_end());
            former.truncate(FORMER_VALUES_MAX);
        }
        self
    }

    /// The settings for handlers from the store. Their webhooks reach only the private networks
    /// that the operator lists.
    pub fn for_releases(&self) -> Self {
        Self {
            is_for_releases: true,
            allows_early_reads: true,
            ..self.clone()
        }
    }

    /// Resolves the symlinks in the allowed directories. A missing directory stays as it is.
    pub fn with_canonical_dirs(
        mut self,
        canonicalize: impl Fn(&Path) -> std::io::Result<PathBuf>,
    ) -> Self {
        for dir in &mut self.limits.dirs {
            if let Ok(canonical) = canonicalize(dir) {
                *dir = canonical;
            }
        }
        self
    }
}

/// Reads the table `[ceiling]`.
pub fn read_limits(item: LocatedTomlValue<'_>) -> Option<OperatorLimits> {
    let keys = item.table_reader("a table, as in [ceiling]")?;
    let limits = OperatorLimits {
        timeout_ms: keys.take("timeout", super::read_timeout),
        memory_bytes: keys.take("memory", super::read_memory_limit),
        output_bytes: keys.take("output", super::read_output_limit),
        log_bytes: keys.take("logs", super::read_log_limit),
        concurrency: keys.take("concurrency", |item| item.whole_u32(1..=CONCURRENCY_MAX)),
        attempts: keys.take("attempts", |item| item.whole_u32(1..=MAX_ATTEMPTS_MAX)),
        private_networks: keys.take("private", private_networks),
        env: keys
            .take("env", |item| {
                item.list("a list of variables of the runner", read_variable_name)
            })
            .unwrap_or_default(),
        dirs: keys
            .take("dirs", |item| {
                item.list("a list of directories", |entry| {
                    entry.parsed("a directory in quotes", secret_source::parse_absolute_path)
                })
            })
            .unwrap_or_default(),
        allow: keys.take("allow", read_grant_limits).unwrap_or_default(),
    };
    keys.report_unknown_keys();

    Some(limits)
}

fn read_grant_limits(item: LocatedTomlValue<'_>) -> Option<OperatorGrantLimits> {
    let keys = item.table_reader("a table, as in [ceiling.allow]")?;
    let allow = OperatorGrantLimits {
        http: HttpAllowSettings::read(&keys),
        secrets: keys.take("secrets", |item| {
            item.list("a list of names of secrets", secret::read_name)
        }),
        state: StateAllowSettings::from_ceiling(&keys),
        enqueue: EnqueueAllowSettings::from_ceiling(&keys),
        sql: SqlAllowSettings::from_ceiling(&keys),
    };
    keys.report_unknown_keys();

    Some(allow)
}

/// Reads the table `[secrets]`.
pub fn read_secrets(
    item: LocatedTomlValue<'_>,
) -> Option<BTreeMap<String, (SecretSource, String)>> {
    let keys = item.table_reader("a table, as in [secrets]")?;
    let secrets = keys.read_entries(|key, entry| {
        let name = secret::validate_name(&entry, key)?;
        let source = SecretSource::parse(entry)?;
        Some((name, (source, entry.origin())))
    });
    Some(secrets.into_iter().collect())
}
