//! Settings, checked and with their defaults, in one struct for each part of the program.
//!
//! All problems are reported together, each as `origin: expected X, got Y`. [`settings`] declares the settings,
//! [`layers`] finds them, and [`machine`] has the defaults that depend on the machine. No message has the password of a
//! store: see [`store`].

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_handlers::manifest::OperatorSettings;
use hourhand_sandbox::HttpProxy;
use hourhand_store::{LEASE_MIN, Retention};
pub use hourhand_util::problems::ValidationErrors;
use hourhand_util::units::{self, parse_limit, parse_whole_number};

pub mod alerts;
pub mod deploy;
pub mod http;
pub mod layers;
pub mod log;
pub mod machine;
pub mod proxy;
mod reader;
pub mod settings;
pub mod setup;
pub mod spool;
pub mod store;
#[cfg(test)]
mod tests;
mod unclear_store;
mod values;

pub use alerts::AlertSettings;
pub use deploy::{DeploySettings, HandlerSource};
pub use http::HttpSettings;
pub use layers::SettingLayers;
pub use log::{LogFormat, LogSettings};
use machine::MachineInfo;
use reader::SettingsReader;
pub use spool::SpoolSettings;
pub use store::{StoreSettings, StoreUrl, StoreUrlError};
use values::{
    parse_concurrency, parse_cores, parse_dir, parse_dir_or_off, parse_duration_within,
    parse_memory_total, parse_names, parse_percent, parse_runner_name, parse_switch,
};

/// The default namespace.
pub const NAMESPACE_DEFAULT: &str = "hourhand";

/// How long finished jobs are kept (rule 14).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionSettings {
    /// Completed and cancelled jobs.
    pub finished: Retention,
    /// Dead letters.
    pub dead: Retention,
}

impl RetentionSettings {
    /// The retention for a job that a command or a request cancels. The runners that serve its kind apply their limits later.
    pub fn for_cancels(self) -> Retention {
        self.finished.without_size_limits()
    }
}

impl Default for RetentionSettings {
    fn default() -> Self {
        Self {
            finished: Retention::FINISHED,
            dead: Retention::DEAD,
        }
    }
}

/// The settings of a runner.
#[derive(Debug, Clone, PartialEq)]
pub struct RunnerSettings {
    /// The store.
    pub store: StoreSettings,
    /// Where the handlers come from, and the settings of releases.
    pub deploy: DeploySettings,
    /// The handlers directory.
    pub handlers: PathBuf,
    /// Time between two scans of the handlers directory.
    pub handlers_scan: Duration,
    /// Whether file events start a scan.
    pub handlers_events: bool,
    /// How long to wait for the manifest of a new module, or for the module of a new manifest; the default if `None`.
    pub handlers_pairing_timeout: Option<Duration>,
    /// Name of this runner in records and lists. It need not be unique.
    pub name: String,
    /// Name of this machine.
    pub host: String,
    /// Jobs that run at once.
    pub concurrency: u32,
    /// Time without a heartbeat after which other runners take over the jobs.
    pub lease: Duration,
    /// Time that running jobs have to finish after SIGTERM.
    pub grace: Duration,
    /// Kinds to run; all with a handler if `None`.
    pub kinds: Option<BTreeSet<Name>>,
    /// Queues to take jobs from; all if `None`.
    pub queues: Option<BTreeSet<Name>>,
    /// The largest percentage of the fleet's jobs that this runner takes.
    pub share: u8,
    /// Whether to stop once no job is left to run.
    pub until_idle: bool,
    /// How long finished jobs are kept.
    pub retention: RetentionSettings,
    /// Whether development builds get their looser limits. Only `dev` sets it.
    pub allows_development_builds: bool,
    /// Whether schedules get their jobs. Only `dev` turns it off.
    pub fires_schedules: bool,
    /// How many jobs compute at once.
    pub cores: usize,
    /// Memory of all running jobs together, in bytes.
    pub memory_bytes_total: u64,
    /// Directory of compiled handlers; `None` to keep none.
    pub cache_dir: Option<PathBuf>,
    /// Directory of the locks of this machine's runners.
    pub state_dir: PathBuf,
    /// The spool.
    pub spool: SpoolSettings,
    /// The HTTP API.
    pub http: HttpSettings,
    /// The proxy for the requests of handlers.
    pub proxy: Option<HttpProxy>,
    /// What it watches for, and where it reports.
    pub alerts: AlertSettings,
    /// Operator limits, secrets and databases for all handlers.
    pub operator: OperatorSettings,
}

impl RunnerSettings {
    /// Reads the settings of a runner.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(
        layers: &SettingLayers,
        machine: &MachineInfo,
    ) -> Result<Self, ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let lease = reader.get_or_default("lease", |text| {
            parse_duration_within(text, LEASE_MIN.as_secs()..=3_600)
        });
        let state_dir = read_state_dir(&mut reader, machine);
        let name = reader
            .get("name", parse_runner_name)
            .unwrap_or_else(|| machine.runner_name());
        let proxy = proxy::read(&mut reader);

        let settings = Self {
            store: StoreSettings {
                lease: Some(lease),
                ..store::read(&mut reader)
            },
            deploy: deploy::read_for_runner(&mut reader),
            handlers: reader.get_or_default("handlers", parse_dir),
            handlers_scan: reader.get_or_default("handlers_scan", |text| {
                parse_duration_within(text, 1..=3_600)
            }),
            handlers_events: reader.get_or_default("handlers_events", parse_switch),
            handlers_pairing_timeout: None,
            alerts: alerts::read(&mut reader, &name, proxy.clone()),
            proxy,
            name,
            host: machine.host.clone(),
            concurrency: reader.get_or_default("concurrency", parse_concurrency),
            lease,
            grace: reader.get_or_default("grace", |text| parse_duration_within(text, 0..=86_400)),
            kinds: reader.get("kinds", parse_names),
            queues: reader.get("queues", parse_names),
            share: reader.get_or_default("share", parse_percent),
            until_idle: false,
            retention: read_retention(&mut reader),
            allows_development_builds: false,
            fires_schedules: true,
            cores: reader.get("cores", parse_cores).unwrap_or(machine.cores),
            memory_bytes_total: reader
                .get("memory_total", parse_memory_total)
                .unwrap_or(machine.memory_bytes / 2),
            cache_dir: read_cache_dir(&mut reader, machine),
            spool: spool::read(&mut reader, &state_dir),
            http: http::read(&mut reader),
            state_dir,
            operator: layers.operator().clone(),
        };

        reader.problems.into_result(settings)
    }

    /// The handlers directory; `None` if the handlers come from the store.
    pub fn handlers_dir(&self) -> Option<&Path> {
        (!self.deploy.is_from_store()).then_some(&self.handlers)
    }

    /// Takes the handlers from this directory, whatever source is configured: for a command's own runner.
    pub fn use_directory(&mut self, dir: PathBuf) {
        self.deploy.source = HandlerSource::Directory;
        self.handlers = dir;
    }
}

/// All problems of all settings, even of those that a command does not use, so that a user can fix them at once.
pub fn all_problems(layers: &SettingLayers, machine: &MachineInfo) -> ValidationErrors {
    let log = LogSettings::resolve(layers, "", LogFormat::Text).err();
    let run = RunnerSettings::resolve(layers, machine).err();

    // Both lists begin with the problems of the file.
    let mut distinct = Vec::new();
    for problem in log.into_iter().chain(run).flat_map(|problems| problems.0) {
        if !distinct.contains(&problem) {
            distinct.push(problem);
        }
    }
    ValidationErrors(distinct)
}

/// The directories of handlers and of their compiled code.
pub struct HandlerDirs {
    pub handlers: PathBuf,
    pub cache_dir: Option<PathBuf>,
}

/// The directories of handlers and of compiled handlers, for a command without a store.
///
/// # Errors
/// When a setting is wrong.
pub fn resolve_handler_dirs(
    layers: &SettingLayers,
    machine: &MachineInfo,
) -> Result<HandlerDirs, ValidationErrors> {
    let mut reader = SettingsReader::new(layers);
    let handlers = reader.get_or_default("handlers", parse_dir);
    let cache_dir = read_cache_dir(&mut reader, machine);
    reader.problems.into_result(HandlerDirs {
        handlers,
        cache_dir,
    })
}

/// The settings of this machine's HTTP API.
pub struct LocalApiSettings {
    pub http: HttpSettings,
    /// The state directory of the runner, which has the local token.
    pub state_dir: PathBuf,
}

/// Where the HTTP API is, and the state directory of its runner, for a command that calls it.
///
/// # Errors
/// When a setting is wrong.
pub fn resolve_http(
    layers: &SettingLayers,
    machine: &MachineInfo,
) -> Result<LocalApiSettings, ValidationErrors> {
    let mut reader = SettingsReader::new(layers);
    let http = http::read(&mut reader);
    let state_dir = read_state_dir(&mut reader, machine);
    reader
        .problems
        .into_result(LocalApiSettings { http, state_dir })
}

/// Whether no other user can reach the cache and state directories, whatever their modes.
///
/// # Errors
/// When this setting is wrong. Other settings are not checked.
pub fn resolve_private_volumes(layers: &SettingLayers) -> Result<bool, ValidationErrors> {
    let Some(found) = layers.find("private_volumes") else {
        return Ok(false);
    };
    parse_switch(&found.text)
        .map_err(|reason| ValidationErrors::one(format!("{}: {reason}", found.origin)))
}

/// How long finished jobs are kept, for a command that cancels jobs.
///
/// # Errors
/// When a setting is wrong.
pub fn resolve_retention(layers: &SettingLayers) -> Result<RetentionSettings, ValidationErrors> {
    let mut reader = SettingsReader::new(layers);
    let retention = read_retention(&mut reader);
    reader.problems.into_result(retention)
}

fn read_cache_dir(reader: &mut SettingsReader<'_>, machine: &MachineInfo) -> Option<PathBuf> {
    reader
        .get("cache_dir", parse_dir_or_off)
        .unwrap_or_else(|| Some(machine.cache_dir.clone()))
}

fn read_state_dir(reader: &mut SettingsReader<'_>, machine: &MachineInfo) -> PathBuf {
    reader
        .get("state_dir", parse_dir)
        .unwrap_or_else(|| machine.state_dir.clone())
}

fn read_retention(reader: &mut SettingsReader<'_>) -> RetentionSettings {
    let age = |text: &str| parse_limit(text, units::parse_duration_ms);
    let bytes = |text: &str| parse_limit(text, units::parse_size_bytes);
    let count = |text: &str| parse_limit(text, parse_whole_number);

    RetentionSettings {
        finished: Retention {
            age_ms: reader.get_or_default("completed_age", age),
            count: reader.get_or_default("completed_count", count),
            bytes: reader.get_or_default("completed_bytes", bytes),
        },
        dead: Retention {
            age_ms: reader.get_or_default("dead_age", age),
            count: reader.get_or_default("dead_count", count),
            bytes: reader.get_or_default("dead_bytes", bytes),
        },
    }
}
