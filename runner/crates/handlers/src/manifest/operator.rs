//! The operator's settings for all handlers: the tables `[ceiling]` and `[secrets]` of `hourhand.toml`.
//!
//! Manifests can grant anything that the limits do not exclude. There are three exceptions: private networks, variables
//! of the runner and directories are only available if they are listed here.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hourhand_core::job::MAX_ATTEMPTS_MAX;
use hourhand_sandbox::grants::{EnqueueRule, HttpRule, SecretText, StateRule, private_networks};
use hourhand_util::document::Item;
use hourhand_util::problems::Problems;
use hourhand_util::text;
use ipnet::IpNet;

use super::{CONCURRENCY_MAX, allow, secret};

const EXPECTED_PATH: &str = "expected an absolute path without . and .. in it, such as /run/secrets/key";
/// The largest secret, in bytes.
const SECRET_BYTES_MAX: usize = 64 << 10;
/// The largest file with a secret, in bytes: in UTF-16, with a byte order mark and a line end.
pub const SECRET_FILE_BYTES_MAX: u64 = 2 * SECRET_BYTES_MAX as u64 + 6;

/// The operator's limits for any handler. `None` is no limit.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OperatorLimits {
    /// Wall time of an attempt, in milliseconds.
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
    /// Private networks that HTTP requests may reach.
    pub private: Vec<IpNet>,
    /// Variables of the runner that manifests may pass on.
    pub env: Vec<String>,
    /// Directories that manifests may grant, including their subdirectories.
    pub dirs: Vec<PathBuf>,
    /// Limits of what manifests grant.
    pub allow: AllowLimits,
}

/// The table `[ceiling.allow]`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AllowLimits {
    /// Targets and limits of HTTP requests.
    pub http: HttpRule,
    /// Names of secrets that manifests may use.
    pub secrets: Option<Vec<String>>,
    /// State: whether it is allowed, entries, and bytes.
    pub state: StateRule,
    /// Jobs that handlers may enqueue.
    pub enqueue: EnqueueRule,
}

/// The source of a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretSource {
    /// This variable of the runner's environment. A final line break is not part of the secret.
    Variable(String),
    /// This file. A final line break is not part of the secret.
    File(PathBuf),
}

/// The settings as they were written, before secrets are read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OperatorSettings {
    /// Limits for any handler.
    pub limits: OperatorLimits,
    /// Secrets by name, each with the location of its key for messages.
    pub secrets: BTreeMap<String, (SecretSource, String)>,
}

/// The operator's settings with secrets and variables resolved.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Operator {
    /// Limits for any handler.
    pub limits: OperatorLimits,
    /// Secrets by name. The value is `None` for commands that run no jobs.
    pub secrets: BTreeMap<String, Option<SecretText>>,
    /// Variables that the limits allow and that are set.
    pub environment: BTreeMap<String, String>,
    /// For replays: whether a placeholder is used for each missing secret.
    pub stands_in: bool,
}

impl OperatorSettings {
    /// Resolves secrets and variables. `variable` looks up an environment variable, and `read` reads a file.
    ///
    /// # Errors
    /// All secrets that cannot be read. Messages contain no values.
    pub fn resolve(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        read: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
    ) -> Result<Operator, Problems> {
        let (operator, problems) = self.resolve_some(variable, read);
        problems.or(operator)
    }

    /// Like `resolve`, but returns the secrets that could be read together with the errors of the others.
    pub fn resolve_some(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        read: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
    ) -> (Operator, Problems) {
        let mut problems = Problems::default();
        let mut operator = self.without_secrets(&variable);
        for (name, (source, origin)) in &self.secrets {
            let found = match source {
                SecretSource::Variable(of) => {
                    variable(of).ok_or_else(|| format!("the variable {of} is not set, or not UTF-8"))
                }
                SecretSource::File(path) => match read(path) {
                    Ok(bytes) => text::decoded(&bytes)
                        .map(without_line_end)
                        .map_err(|message| format!("{}: {message}", path.display())),
                    Err(error) if error.kind() == std::io::ErrorKind::FileTooLarge => {
                        Err(format!("it is too large, expected at most {SECRET_BYTES_MAX} bytes"))
                    }
                    Err(error) => Err(format!("cannot read {}: {error}", path.display())),
                },
            };
            let found = found.and_then(|text| match text.len() {
                0 => Err("it is empty".to_owned()),
                len if len > SECRET_BYTES_MAX => {
                    Err(format!("it has {len} bytes, expected at most {SECRET_BYTES_MAX}"))
                }
                _ => Ok(text),
            });
            match found {
                Ok(text) => _ = operator.secrets.insert(name.clone(), Some(SecretText(text))),
                Err(message) => problems.push(format!("{origin}: {message}")),
            }
        }
        (operator, problems)
    }

    /// Like `resolve`, for commands that run no jobs: secrets have their names but no values.
    pub fn without_secrets(&self, variable: impl Fn(&str) -> Option<String>) -> Operator {
        let environment = self.limits.env.iter();
        let environment = environment.filter_map(|name| Some((name.clone(), variable(name)?))).collect();
        let secrets = self.secrets.keys().map(|name| (name.clone(), None)).collect();
        Operator { limits: self.limits.clone(), secrets, environment, stands_in: false }
    }
}

impl Operator {
    /// Resolves the links in directories with `real`. A directory that is missing stays as it is.
    pub fn with_real_dirs(mut self, real: impl Fn(&Path) -> std::io::Result<PathBuf>) -> Self {
        for dir in &mut self.limits.dirs {
            if let Ok(found) = real(dir) {
                *dir = found;
            }
        }
        self
    }
}

/// Strips one trailing line break (LF, CRLF or CR).
fn without_line_end(mut text: String) -> String {
    let rest = text.strip_suffix('\n').unwrap_or(&text);
    let bytes = rest.strip_suffix('\r').unwrap_or(rest).len();
    text.truncate(bytes);
    text
}

/// Reads the table `[ceiling]`.
pub fn read_limits(item: Item<'_>) -> Option<OperatorLimits> {
    let keys = item.keys("a table, as in [ceiling]")?;
    let limits = OperatorLimits {
        timeout_ms: keys.take("timeout", super::read_timeout),
        memory_bytes: keys.take("memory", super::read_memory),
        output_bytes: keys.take("output", super::read_output),
        log_bytes: keys.take("logs", super::read_logs),
        concurrency: keys.take("concurrency", |item| item.whole_u32(1..=CONCURRENCY_MAX)),
        attempts: keys.take("attempts", |item| item.whole_u32(1..=MAX_ATTEMPTS_MAX)),
        private: keys.take("private", private_networks).unwrap_or_default(),
        env: keys
            .take("env", |item| {
                item.list("a list of variables of the runner", |entry| {
                    allow::variable(&entry, entry.text("the name of a variable in quotes")?)
                })
            })
            .unwrap_or_default(),
        dirs: keys
            .take("dirs", |item| {
                item.list("a list of directories", |entry| {
                    entry.parsed("a directory in quotes", allow::absolute)
                })
            })
            .unwrap_or_default(),
        allow: keys.take("allow", read_allow).unwrap_or_default(),
    };
    keys.end();
    Some(limits)
}

fn read_allow(item: Item<'_>) -> Option<AllowLimits> {
    let keys = item.keys("a table, as in [ceiling.allow]")?;
    let allow = AllowLimits {
        http: HttpRule::read(&keys),
        secrets: keys.take("secrets", |item| {
            item.list("a list of names of secrets", |entry| {
                secret::name(&entry, entry.text("the name of a secret in quotes")?)
            })
        }),
        state: StateRule::of_ceiling(&keys),
        enqueue: EnqueueRule::of_ceiling(&keys),
    };
    keys.end();
    Some(allow)
}

/// Reads the table `[secrets]`.
pub fn read_secrets(item: Item<'_>) -> Option<BTreeMap<String, (SecretSource, String)>> {
    const WHAT: &str = "{ env = \"VARIABLE\" } or { file = \"/path\" }";
    let keys = item.keys("a table, as in [secrets]")?;
    let secrets = keys.each(|key, entry| {
        let name = secret::name(&entry, key)?;
        let keys = entry.keys(WHAT)?;
        let variable =
            keys.take("env", |item| allow::variable(&item, item.text("the name of a variable in quotes")?));
        let file = keys.take("file", |item| {
            // Not quoted: the value may be the secret itself.
            let absolute = |text: &str| allow::absolute(text).map_err(|_| EXPECTED_PATH.to_owned());
            item.parsed("an absolute path", absolute)
        });
        let said = ["env", "file"].into_iter().filter(|key| keys.item(key).is_some()).count();
        keys.end();
        if said != 1 {
            return entry
                .wrong(&format!("expected {WHAT}, got {}", if said == 0 { "neither" } else { "both" }));
        }
        let source = variable.map(SecretSource::Variable).or(file.map(SecretSource::File))?;
        Some((name, (source, entry.origin())))
    });
    Some(secrets.into_iter().collect())
}
