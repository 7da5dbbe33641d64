//! The replies of INFO and CONFIG, read once.

use std::collections::BTreeMap;

use hourhand_store::maintain::examination::DiagnosticValues;
use hourhand_store::{StoreError, StoreErrorCause};
use redis::{Cmd, Value};

use crate::format::keys::RedisKeyNames;

/// The reply to a command that the user may lack permission for, or that the server may not
/// support.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RestrictedCommandReply<T> {
    /// The answer.
    Available(T),
    /// The user lacks permission.
    Denied,
    /// The server does not support the command.
    Unsupported,
}

impl RestrictedCommandReply<Value> {
    /// # Errors
    /// The command's error, unless the server has rejected the command itself.
    pub(crate) fn from_result(result: Result<Value, StoreError>) -> Result<Self, StoreError> {
        match result {
            Ok(Value::Nil) => Ok(Self::Unsupported),
            Ok(reply) => Ok(Self::Available(reply)),
            Err(error) if error.is_caused_by(StoreErrorCause::Permission) => Ok(Self::Denied),
            Err(StoreError::Refused { .. }) => Ok(Self::Unsupported),
            Err(error) => Err(error),
        }
    }
}

impl<T> RestrictedCommandReply<T> {
    fn map<U>(self, convert: impl FnOnce(T) -> U) -> RestrictedCommandReply<U> {
        match self {
            Self::Available(reply) => RestrictedCommandReply::Available(convert(reply)),
            Self::Denied => RestrictedCommandReply::Denied,
            Self::Unsupported => RestrictedCommandReply::Unsupported,
        }
    }

    pub(super) fn try_map<U, E>(
        self,
        convert: impl FnOnce(T) -> Result<U, E>,
    ) -> Result<RestrictedCommandReply<U>, E> {
        match self {
            Self::Available(reply) => convert(reply).map(RestrictedCommandReply::Available),
            Self::Denied => Ok(RestrictedCommandReply::Denied),
            Self::Unsupported => Ok(RestrictedCommandReply::Unsupported),
        }
    }

    fn available(&self) -> Option<&T> {
        match self {
            Self::Available(reply) => Some(reply),
            Self::Denied | Self::Unsupported => None,
        }
    }
}

/// A server's INFO fields and CONFIG settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RedisServerInfo {
    info: RestrictedCommandReply<BTreeMap<String, String>>,
    settings: RestrictedCommandReply<BTreeMap<String, String>>,
    /// Whether the server is on another machine.
    pub(super) is_remote: bool,
    /// Whether its default user is known to lack the permission to write jobs.
    pub(super) denies_default_user: bool,
}

/// How data survives a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PersistenceMode {
    /// Not at all.
    None,
    /// Snapshots from time to time.
    Snapshots,
    /// A log of every change.
    AppendOnly,
    /// No append-only file, and the server doesn't report whether it takes snapshots.
    NoAppendOnlyFile,
}

impl RedisServerInfo {
    pub(crate) fn info_command() -> Cmd {
        redis::cmd("INFO").arg("default").clone()
    }

    /// A server of which only the reply to [`Self::info_command`] is known.
    pub(crate) fn from_info(info: &str, is_remote: bool) -> Self {
        let info = RestrictedCommandReply::Available(info.to_owned());
        Self {
            is_remote,
            ..Self::from_replies(info, RestrictedCommandReply::Denied)
        }
    }

    /// The command that asks whether the default user may write a job. It needs admin rights.
    pub(crate) fn default_user_command(keys: &RedisKeyNames) -> Cmd {
        let write = ["HSET", keys.global("jobs"), "field", "value"];
        redis::cmd("ACL")
            .arg("DRYRUN")
            .arg("default")
            .arg(&write)
            .clone()
    }

    /// Records the reply to [`Self::default_user_command`], which is `OK` or the reason against.
    pub(crate) fn record_default_user(&mut self, reply: &RestrictedCommandReply<Value>) {
        self.denies_default_user = reply.available().is_some_and(|reply| *reply != Value::Okay);
    }

    /// `info` is the reply of INFO, `settings` that of CONFIG GET.
    pub(super) fn from_replies(
        info: RestrictedCommandReply<String>,
        settings: RestrictedCommandReply<Vec<(String, String)>>,
    ) -> Self {
        let info = info.map(|text| {
            text.lines()
                .filter_map(|line| line.trim().split_once(':'))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        });
        let settings = settings.map(BTreeMap::from_iter);

        Self {
            info,
            settings,
            is_remote: false,
            denies_default_user: false,
        }
    }

    /// The ACL rules that this user lacks for INFO and CONFIG GET, quoted for a shell. CONFIG GET
    /// alone doesn't count: some services deny it to every user, and most checks need only INFO.
    pub(super) fn missing_acl_rules(&self) -> Option<&'static str> {
        match (&self.info, &self.settings) {
            (RestrictedCommandReply::Denied, RestrictedCommandReply::Denied) => {
                Some("+info '+config|get'")
            }
            (RestrictedCommandReply::Denied, _) => Some("+info"),
            _ => None,
        }
    }

    /// Whether this user can't read the settings, and so probably can't change them with CONFIG
    /// either.
    pub(super) fn hides_settings(&self) -> bool {
        self.setting("appendfsync").is_none()
    }

    /// Whether the server hides its settings from every user, as managed services do. With a denied
    /// CONFIG that is not known.
    pub(super) fn is_managed_service(&self) -> bool {
        self.hides_settings() && self.settings != RestrictedCommandReply::Denied
    }

    /// The advice on how to give the user these ACL rules.
    pub(super) fn advice_to_grant(&self, rules: &str) -> String {
        if self.is_managed_service() {
            format!("add {rules} to the user's access rules in the settings of the service")
        } else {
            format!("redis-cli ACL SETUSER <user> {rules} # then CONFIG REWRITE or ACL SAVE")
        }
    }

    /// The advice on how to change a setting.
    pub(super) fn advice_to_set(&self, name: &str, value: &str) -> String {
        if self.is_managed_service() {
            format!("set {name} to {value} in the settings of the service")
        } else if self.hides_settings() {
            format!("set {name} to {value} in redis.conf, or in the settings of the service")
        } else {
            format!("redis-cli CONFIG SET {name} {value}, and the same in redis.conf")
        }
    }

    /// The advice on how to raise a limit, which a service derives from the size that is rented.
    pub(super) fn advice_to_raise(&self, name: &str) -> String {
        if self.hides_settings() {
            format!("raise {name}, which at a service takes a larger size or plan")
        } else {
            self.advice_to_set(name, "<more>")
        }
    }

    /// Whether a service keeps the data in other ways than in an append-only file: on replicas, or
    /// in the transaction log of MemoryDB.
    pub(super) fn is_persisted_by_service(&self) -> bool {
        let has_replicas = self
            .info_number("connected_slaves")
            .is_some_and(|replicas| replicas > 0);

        self.is_managed_service() && (has_replicas || self.is_memory_db())
    }

    pub(super) fn is_memory_db(&self) -> bool {
        self.info("os").is_some_and(|os| os.contains("MemoryDB"))
    }

    /// The major and the minor version.
    pub(super) fn redis_version(&self) -> Option<(u32, u32)> {
        let mut parts = self.info("redis_version")?.split('.');
        let major = parts.next()?.parse().ok()?;
        let minor = parts.next()?.parse().ok()?;
        Some((major, minor))
    }

    /// A field of INFO.
    pub(super) fn info(&self, name: &str) -> Option<&str> {
        self.info.available()?.get(name).map(String::as_str)
    }

    /// A field of INFO that is a number.
    pub(super) fn info_number(&self, name: &str) -> Option<u64> {
        self.info(name)?.parse().ok()
    }

    /// A setting.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.available()?.get(name).map(String::as_str)
    }

    /// A setting that is a number.
    pub(super) fn setting_number(&self, name: &str) -> Option<u64> {
        self.setting(name)?.parse().ok()
    }

    pub(super) fn persistence(&self) -> Option<PersistenceMode> {
        Some(match (self.info("aof_enabled")?, self.setting("save")) {
            ("1", _) => PersistenceMode::AppendOnly,
            (_, None) => PersistenceMode::NoAppendOnlyFile,
            (_, Some("")) => PersistenceMode::None,
            (_, Some(_)) => PersistenceMode::Snapshots,
        })
    }

    /// Rewrites of the append-only file per hour, since the server's start.
    pub(super) fn rewrites_per_hour(&self) -> Option<f64> {
        let rewrites = self.info_number("aof_rewrites")?;
        let uptime_s = self.info_number("uptime_in_seconds")?;

        Some(rewrites as f64 * 3_600.0 / uptime_s.max(1) as f64)
    }

    pub(super) fn has_memory_limit(&self) -> bool {
        self.info_number("maxmemory").is_some_and(|limit| limit > 0)
    }

    pub(super) fn eviction_policy(&self) -> &str {
        self.info("maxmemory_policy").unwrap_or("noeviction")
    }

    /// The memory limit, and how much of it is free, in bytes. `None` if the server doesn't report
    /// them.
    pub(super) fn total_and_free_memory(&self) -> Option<(u64, u64)> {
        let used = self.info_number("used_memory")?;

        match self.info_number("maxmemory")? {
            0 => {
                let total = self
                    .info_number("total_system_memory")
                    .filter(|total| *total > 0)?;
                let resident = self
                    .info_number("used_memory_rss")
                    .unwrap_or(used)
                    .max(used);
                Some((total, total.saturating_sub(resident)))
            }
            limit => {
                let exempt = self.info_number("mem_not_counted_for_evict").unwrap_or(0);
                let counted = used.saturating_sub(exempt);
                Some((limit, limit.saturating_sub(counted)))
            }
        }
    }

    /// How long the slowest replica has been silent, in seconds.
    pub(super) fn replica_lag_s(&self) -> Option<u64> {
        let replicas = self.info.available()?.iter().filter(|(name, _)| {
            name.strip_prefix("slave")
                .is_some_and(|rest| rest.parse::<u32>().is_ok())
        });

        replicas
            .filter_map(|(_, replica)| {
                replica
                    .split(',')
                    .find_map(|part| part.strip_prefix("lag=")?.parse().ok())
            })
            .max()
    }

    /// Adds the useful values to the doctor's report.
    pub(super) fn add_diagnostic_values(&self, values: &mut DiagnosticValues) {
        let text = |name| self.info(name).map(str::to_owned);
        values.add_known("version", text("redis_version"));
        values.add_known("valkey_version", text("valkey_version"));
        values.add_known("up_s", self.info_number("uptime_in_seconds"));

        let persistence = self.persistence().map(|mode| match mode {
            PersistenceMode::None => "none",
            PersistenceMode::Snapshots => "snapshots",
            PersistenceMode::AppendOnly => "append-only file",
            PersistenceMode::NoAppendOnlyFile => "no append-only file",
        });
        values.add_known("persistence", persistence);
        values.add_known("settings", self.hides_settings().then_some("hidden"));
        values.add_known("appendfsync", self.setting("appendfsync"));
        values.add_known("snapshots", self.setting("save"));

        if self.info("aof_enabled") == Some("1") {
            values.add_known("aof_bytes", self.info_number("aof_current_size"));
            values.add_known("aof_base_bytes", self.info_number("aof_base_size"));
            values.add_known(
                "aof_rewrite_percentage",
                self.setting_number("auto-aof-rewrite-percentage"),
            );
            values.add_known(
                "aof_rewrite_min_bytes",
                self.setting_number("auto-aof-rewrite-min-size"),
            );
            values.add_known("aof_rewrites", self.info_number("aof_rewrites"));
            values.add_known("aof_rewrites_an_hour", self.rewrites_per_hour());
        }

        values.add_known("maxmemory_bytes", self.info_number("maxmemory"));
        values.add_known("maxmemory_policy", text("maxmemory_policy"));
        values.add_known("used_memory_bytes", self.info_number("used_memory"));
        values.add_known(
            "free_memory_bytes",
            self.total_and_free_memory().map(|(_, free)| free),
        );

        values.add_known("role", text("role"));
        values.add_known("replicas", self.info_number("connected_slaves"));
        values.add_known("replica_lag_s", self.replica_lag_s());
        values.add_known(
            "min_replicas_to_write",
            self.setting_number("min-replicas-to-write"),
        );

        values.add_known("clients", self.info_number("connected_clients"));
        values.add_known("clients_max", self.clients_max());
    }

    pub(super) fn clients_max(&self) -> Option<u64> {
        self.info_number("maxclients")
            .or_else(|| self.setting_number("maxclients"))
    }
}
