//! Every setting, declared once.
//!
//! A setting's row defines its flag (`--completed-age`) with its line of `--help`, its variable
//! (`HOURHAND_COMPLETED_AGE`), its key in `hourhand.toml` (`completed_age`) and its default. The
//! other modules of [`config`](super) read the values, for a runner into
//! [`RunnerSettings`](super::RunnerSettings). `make reference` writes the rows into
//! docs/reference/settings.md.

use crate::NAMESPACE_DEFAULT;
use crate::store::STORE_DEFAULT;

/// A setting.
#[derive(Debug, PartialEq, Eq)]
pub struct SettingDeclaration {
    /// Its name in `hourhand.toml`.
    pub key: &'static str,
    /// The placeholder for its value in `--help`.
    pub value_name: &'static str,
    /// The default as a user would write it; in words where it depends on the machine or the command.
    pub default: &'static str,
    /// Which commands have a flag for it: `handler list`; all commands for [`ALL_COMMANDS`].
    pub commands: &'static [&'static str],
    /// Its line of `--help`.
    pub help: &'static str,
}

/// Settings that stand together in `--help`.
pub struct SettingsHelpSection {
    /// The heading; none for a command's own flags.
    pub heading: Option<&'static str>,
    /// The settings, in this order.
    pub settings: &'static [SettingDeclaration],
}

/// Every command: subcommands inherit the flags of the binary itself.
pub const ALL_COMMANDS: &[&str] = &[""];
const RUN: &[&str] = &["run"];
const API: &[&str] = &["run", "api", "dashboard"];
const SERVERS: &[&str] = &["run", "dashboard"];
const ENQUEUE: &[&str] = &["enqueue", "send"];
const JOB_RUNNERS: &[&str] = &["run", "dev", "bench"];
const WATCHERS: &[&str] = &["run", "watch"];
const ALERT_SENDERS: &[&str] = &["run", "watch", "alerts test"];
const SPOOL_USERS: &[&str] = &["run", "enqueue", "send"];
const SPOOL_DIR_USERS: &[&str] = &[
    "run",
    "enqueue",
    "send",
    "spool list",
    "spool drain",
    "spool delete",
];
const VERSIONS: &[&str] = &[
    "run",
    "handler versions",
    "handler rollback",
    "handler pin",
    "handler unpin",
];
const HANDLERS: &[&str] = &[
    "run",
    "handler build",
    "handler list",
    "handler versions",
    "handler rollback",
    "handler pin",
    "handler unpin",
];

/// The default directory of the handlers, in the working directory.
pub const HANDLERS_DEFAULT: &str = "handlers";

/// The placeholder for a list of names.
const LIST: &str = "A,B";

/// All settings: key, value, default, commands and help of each.
#[rustfmt::skip]
pub static SECTIONS: [SettingsHelpSection; 8] = [
    SettingsHelpSection {
        heading: None,
        settings: &[
            row("handlers", "DIR", HANDLERS_DEFAULT, HANDLERS,
                "Directory of the handlers"),
            row("handlers_scan", "DURATION", "2s", RUN,
                "Time between two scans of the handlers directory, 1s to 1h"),
            row("handlers_events", "SWITCH", "on", RUN,
                "Scan the handlers directory as soon as a file changes: on or off"),
            row("concurrency", "N", "128", JOB_RUNNERS,
                "Jobs that run at once, 1 to 4096"),
            row("lease", "DURATION", "5s", RUN,
                "Time without a heartbeat after which other runners take over the jobs, 1s to 1h"),
            row("grace", "DURATION", "35s", RUN,
                "Time that running jobs have to finish after SIGTERM, up to 1d"),
            row("kinds", LIST, "all that have a handler", RUN,
                "Run only jobs of these kinds"),
            row("queues", LIST, "all", RUN,
                "Run only jobs of these queues"),
            row("share", "PERCENT", "100", RUN,
                "Largest percentage of the fleet's jobs that this runner takes while others are live, 1 to \
                 100"),
            row("name", "NAME", "host:pid", RUN,
                "Name of this runner in records, lists and alerts, up to 128 bytes"),
            row("handler_log", "LEVEL", "off", RUN,
                "Level from which the log lines of handlers also go to the runner's log (off, error, warn, info, debug, trace)"),
            row("cores", "N", "those of the machine, or the cgroup's limit", RUN,
                "Cores that this runner can count on, 1 to 1024"),
            row("memory_total", "SIZE", "half of the machine's or cgroup's memory", RUN,
                "Memory of all running jobs together, including what the runner holds for them; at least \
                 16MiB"),
            row("cache_dir", "DIR", "hourhand in the user's cache directory", VERSIONS,
                "Directory of compiled handlers and their last versions, or off. No other user may be able \
                 to change it"),
            row("state_dir", "DIR", "hourhand in the user's state directory", API,
                "Directory for the locks of this machine's runners, the token of `hourhand api`, and the \
                 spool"),
            row("private_volumes", "SWITCH", "off", RUN,
                "Skip the check of owners and modes of cache_dir and state_dir: on or off. Turn it on only \
                 if no other user can reach them, as in a pod"),
            row("wait_replicas", "N", "1 with two or more replicas, else 0", ENQUEUE,
                "Redis only: replicas that must have a job before it counts as enqueued, 0 to 100"),
            row("accept_lossy_redis", "SWITCH", "off", RUN,
                "Create and use a store on a Redis that is set up to lose jobs, such as a cache: on or off"),
        ],
    },
    SettingsHelpSection {
        heading: Some("Releases"),
        settings: &[
            row("handlers_from", "SOURCE", "directory", HANDLERS,
                "Where the handlers come from: `directory`, or `store` for the releases of `hourhand \
                 deploy`. With `store`, anyone who can write to the store can run code"),
            row("deploy_keys", LIST, "none, no signature is needed", RUN,
                "Load only releases that are signed with one of these public Ed25519 keys"),
            row("deploy_bytes", "SIZE", "256MiB", RUN,
                "Maximum size of all releases in the store, 64KiB to 16GiB"),
        ],
    },
    SettingsHelpSection {
        heading: Some("Retention"),
        settings: &[
            row("completed_age", "DURATION", "7d", RUN,
                "How long completed and cancelled jobs are kept; `none` means no limit"),
            row("completed_count", "N", "10000", RUN,
                "How many completed and cancelled jobs of a kind in a queue are kept; `none` means no limit"),
            row("completed_bytes", "SIZE", "64MiB", RUN,
                "How many bytes of completed and cancelled jobs of a kind in a queue are kept; `none` means no limit"),
            row("dead_age", "DURATION", "30d", RUN,
                "How long dead letters are kept; `none` means no limit"),
            row("dead_count", "N", "none", RUN,
                "How many dead letters of a kind in a queue are kept; `none` means no limit"),
            row("dead_bytes", "SIZE", "none", RUN,
                "How many bytes of dead letters of a kind in a queue are kept; `none` means no limit"),
            row("id_memory_age", "DURATION", "12h", RUN,
                "How long the id of a finished job stays taken, whether or not its record is kept"),
            row("id_memory_bytes", "SIZE", "64MiB", RUN,
                "Space for the ids of jobs that retention has removed. Beyond that, generated ids are \
                 dropped first, then the oldest"),
        ],
    },
    SettingsHelpSection {
        heading: Some("Alerts"),
        settings: &[
            row("alert_after", "DURATION", "30s", WATCHERS,
                "How long a problem may last before an alert, 1s to 1d, or off"),
            row("alert_webhook", "URL", "none, alerts are only logged", ALERT_SENDERS,
                "Where alerts are posted as JSON; for an Alertmanager cluster, URL,URL; @FILE reads the value from a file"),
            row("alert_format", "FORMAT", "hourhand", ALERT_SENDERS,
                "Format of alerts: hourhand, text, slack, teams, google_chat, feishu, dingtalk, wecom, pagerduty or alertmanager"),
            row("alert_secret", "TEXT", "none", ALERT_SENDERS,
                "Secret that signs alerts. For pagerduty it is the integration key, and for alertmanager \
                 USER:PASSWORD or a token; @FILE reads it from a file"),
        ],
    },
    SettingsHelpSection {
        heading: Some("Proxy"),
        settings: &[
            row("proxy", "URL", "none", ALERT_SENDERS,
                "HTTP proxy for handlers, alerts and traces: http://[USER:PASSWORD@]HOST:PORT, or off; \
                 @FILE reads the URL from a file"),
            row("no_proxy", LIST, "loopback only", ALERT_SENDERS,
                "Domains, with their subdomains, and networks that are reached without the proxy, such as \
                 example.com,10.0.0.0/8. Loopback never uses the proxy"),
            row("proxy_resolves", "SWITCH", "off", WATCHERS,
                "Send host names to the proxy instead of checked addresses: on or off. With `on`, the proxy \
                 must refuse private addresses"),
        ],
    },
    SettingsHelpSection {
        heading: Some("Spool"),
        settings: &[
            row("spool", "SWITCH", "off", SPOOL_USERS,
                "Keep jobs on this machine while the store is unavailable: on or off. A runner with `on` \
                 also sends them to the store later"),
            row("spool_dir", "DIR", "spool in the state directory", SPOOL_DIR_USERS,
                "Directory of the spool. A runner with this setting drains it, unless `spool` is set to off"),
            row("spool_jobs", "N", "100000", SPOOL_USERS,
                "Maximum number of jobs in the spool, 1 to 100000000"),
            row("spool_bytes", "SIZE", "256MiB", SPOOL_USERS,
                "Maximum size of all jobs in the spool, 1KiB to 1TiB"),
        ],
    },
    SettingsHelpSection {
        heading: Some("HTTP API"),
        settings: &[
            row("http", "ADDRESS", "127.0.0.1:7676", API,
                "Where the HTTP API listens: address and port, unix:PATH, or off"),
            row("http_hosts", LIST, "none", SERVERS,
                "Host names by which programs call the API, besides localhost, this machine's name and any IP address"),
            row("http_cert", "FILE", "none", API,
                "Certificate of the API in PEM, for TLS"),
            row("http_key", "FILE", "none", API,
                "Private key of http_cert in PEM"),
            row("http_plain", "SWITCH", "off", SERVERS,
                "Serve other machines without TLS, behind a proxy that provides TLS: on or off"),
            row("http_rate", "N", "2000", SERVERS,
                "Rate limit of each token in requests/s, 1 to 1000000"),
        ],
    },
    SettingsHelpSection {
        heading: Some("Flags of every command"),
        settings: &[
            row("store", "URL", STORE_DEFAULT, ALL_COMMANDS,
                "Where the jobs are: sqlite://path, redis://host:port/db, rediss://..., with sentinels \
                 redis+sentinel://host:port,host:port/master-name/db, or in a cluster \
                 redis+cluster://host:port,host:port; @FILE reads it from a file"),
            row("durability", "LEVEL", "full", ALL_COMMANDS,
                "SQLite only: what an enqueued job survives: full (a power cut) or normal (a crash)"),
            row("namespace", "NAME", NAMESPACE_DEFAULT, ALL_COMMANDS,
                "Namespace in the store: deployments in different ones don't see each other"),
            row("log", "LEVEL", "info for `run` and `watch`, off for `handler`, error for `bench` and `plan`, else warn", ALL_COMMANDS,
                "Level of the log on stderr (off, error, warn, info, debug, trace), or directives such as \
                 hourhand=debug"),
            row("log_format", "FORMAT", "text", ALL_COMMANDS,
                "Format of log lines: text or json. --json makes it json for `run`, `watch` and `dev`"),
        ],
    },
];

const fn row(
    key: &'static str,
    value_name: &'static str,
    default: &'static str,
    commands: &'static [&'static str],
    help: &'static str,
) -> SettingDeclaration {
    SettingDeclaration {
        key,
        value_name,
        default,
        commands,
        help,
    }
}

/// All settings, in the order of `--help`.
pub fn all() -> impl Iterator<Item = &'static SettingDeclaration> {
    SECTIONS.iter().flat_map(|section| section.settings)
}

/// The setting of this key.
pub fn find(key: &str) -> Option<&'static SettingDeclaration> {
    all().find(|setting| setting.key == key)
}

/// All keys, in alphabetical order.
pub fn keys() -> Vec<&'static str> {
    let mut keys: Vec<&str> = all().map(|setting| setting.key).collect();
    keys.sort_unstable();
    keys
}

impl SettingDeclaration {
    /// Its flag.
    pub fn flag(&self) -> String {
        format!("--{}", self.key.replace('_', "-"))
    }

    /// Its environment variable.
    pub fn variable(&self) -> String {
        format!("HOURHAND_{}", self.key.to_ascii_uppercase())
    }

    /// Whether its value is a list of names.
    pub fn is_list(&self) -> bool {
        self.value_name == LIST
    }
}
