//! The replies of INFO and CONFIG, read once.

use std::collections::BTreeMap;

use hourhand_store::maintain::examination::Facts;

/// The reply to a command that the user may lack permission for, or that the server may not support.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Looked<T> {
    /// The answer.
    There(T),
    /// The user lacks permission.
    Denied,
    /// The server does not support the command.
    Unknown,
}

impl<T> Looked<T> {
    fn as_ref(&self) -> Option<&T> {
        match self {
            Self::There(seen) => Some(seen),
            Self::Denied | Self::Unknown => None,
        }
    }
}

/// A server's INFO fields and CONFIG settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    info: Looked<BTreeMap<String, String>>,
    settings: Looked<BTreeMap<String, String>>,
}

/// How data survives a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Persistence {
    /// Not at all.
    None,
    /// Snapshots from time to time.
    Snapshots,
    /// A log of every change.
    AppendOnly,
    /// No append-only file, and the server doesn't report whether it takes snapshots.
    NoLog,
}

impl Server {
    /// `info` is the reply of INFO, `settings` that of CONFIG GET.
    pub(super) fn read(info: Looked<String>, settings: Looked<Vec<(String, String)>>) -> Self {
        let info = match info {
            Looked::There(text) => Looked::There(
                text.lines()
                    .filter_map(|line| line.trim().split_once(':'))
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
            ),
            Looked::Denied => Looked::Denied,
            Looked::Unknown => Looked::Unknown,
        };
        let settings = match settings {
            Looked::There(pairs) => Looked::There(pairs.into_iter().collect()),
            Looked::Denied => Looked::Denied,
            Looked::Unknown => Looked::Unknown,
        };
        Self { info, settings }
    }

    /// The ACL rules that this user lacks for INFO and CONFIG GET, quoted for a shell. CONFIG GET alone doesn't count: some
    /// services deny it to every user, and most checks need only INFO.
    pub(super) fn denied(&self) -> Option<&'static str> {
        match (&self.info, &self.settings) {
            (Looked::Denied, Looked::Denied) => Some("+info '+config|get'"),
            (Looked::Denied, _) => Some("+info"),
            _ => None,
        }
    }

    /// Whether this user can't read the settings, and so probably can't change them with CONFIG either.
    pub(super) fn hides_settings(&self) -> bool {
        self.setting("appendfsync").is_none()
    }

    /// Whether the server hides its settings from every user, as managed services do. With a denied CONFIG that is not known.
    pub(super) fn is_service(&self) -> bool {
        self.hides_settings() && self.settings != Looked::Denied
    }

    /// The advice on how to give the user these ACL rules.
    pub(super) fn grant(&self, rules: &str) -> String {
        match self.is_service() {
            true => {
                format!("add {rules} to the user's access rules in the settings of the service")
            }
            false => {
                format!("redis-cli ACL SETUSER <user> {rules} # then CONFIG REWRITE or ACL SAVE")
            }
        }
    }

    /// The advice on how to change a setting.
    pub(super) fn set(&self, name: &str, value: &str) -> String {
        match (self.is_service(), self.hides_settings()) {
            (true, _) => format!("set {name} to {value} in the settings of the service"),
            (_, true) => {
                format!("set {name} to {value} in redis.conf, or in the settings of the service")
            }
            _ => format!("redis-cli CONFIG SET {name} {value}, and the same in redis.conf"),
        }
    }

    /// The advice on how to raise a limit, which a service derives from the size that is rented.
    pub(super) fn raise(&self, name: &str) -> String {
        match self.hides_settings() {
            true => format!("raise {name}, which at a service takes a larger size or plan"),
            false => self.set(name, "<more>"),
        }
    }

    /// Whether a service keeps the data in other ways than in an append-only file: on replicas, or in the transaction log
    /// of MemoryDB.
    pub(super) fn is_kept_by_service(&self) -> bool {
        let has_replicas = self
            .number("connected_slaves")
            .is_some_and(|replicas| replicas > 0);
        self.is_service()
            && (has_replicas || self.info("os").is_some_and(|os| os.contains("MemoryDB")))
    }

    /// A field of INFO.
    pub(super) fn info(&self, name: &str) -> Option<&str> {
        self.info.as_ref()?.get(name).map(String::as_str)
    }

    /// A field of INFO that is a number.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.info(name)?.parse().ok()
    }

    /// A setting.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.as_ref()?.get(name).map(String::as_str)
    }

    /// A setting that is a number.
    pub(super) fn setting_number(&self, name: &str) -> Option<u64> {
        self.setting(name)?.parse().ok()
    }

    pub(super) fn persistence(&self) -> Option<Persistence> {
        Some(match (self.info("aof_enabled")?, self.setting("save")) {
            ("1", _) => Persistence::AppendOnly,
            (_, None) => Persistence::NoLog,
            (_, Some("")) => Persistence::None,
            (_, Some(_)) => Persistence::Snapshots,
        })
    }

    /// Rewrites of the append-only file per hour, since the server's start.
    pub(super) fn rewrites_an_hour(&self) -> Option<f64> {
        let (rewrites, up_s) = (
            self.number("aof_rewrites")?,
            self.number("uptime_in_seconds")?,
        );
        Some(rewrites as f64 * 3_600.0 / up_s.max(1) as f64)
    }

    /// The memory limit, and how much of it is free, in bytes. `None` if the server doesn't report them.
    pub(super) fn headroom(&self) -> Option<(u64, u64)> {
        let used = self.number("used_memory")?;
        match self.number("maxmemory")? {
            0 => {
                let all = self.number("total_system_memory").filter(|all| *all > 0)?;
                let resident = self.number("used_memory_rss").unwrap_or(used).max(used);
                Some((all, all.saturating_sub(resident)))
            }
            most => {
                let counted =
                    used.saturating_sub(self.number("mem_not_counted_for_evict").unwrap_or(0));
                Some((most, most.saturating_sub(counted)))
            }
        }
    }

    /// How long the slowest replica has been silent, in seconds.
    pub(super) fn replica_lag_s(&self) -> Option<u64> {
        let replicas = self.info.as_ref()?.iter().filter(|(name, _)| {
            name.strip_prefix("slave")
                .is_some_and(|rest| rest.parse::<u32>().is_ok())
        });
        replicas
            .filter_map(|(_, said)| {
                said.split(',')
                    .find_map(|part| part.strip_prefix("lag=")?.parse().ok())
            })
            .max()
    }

    /// Adds the useful values to the doctor's report.
    pub(super) fn tell(&self, facts: &mut Facts) {
        let text = |name| self.info(name).map(str::to_owned);
        facts.add_known("version", text("redis_version"));
        facts.add_known("valkey_version", text("valkey_version"));
        facts.add_known("up_s", self.number("uptime_in_seconds"));
        facts.add_known(
            "persistence",
            self.persistence().map(|kept| match kept {
                Persistence::None => "none",
                Persistence::Snapshots => "snapshots",
                Persistence::AppendOnly => "append-only file",
                Persistence::NoLog => "no append-only file",
            }),
        );
        facts.add_known("settings", self.hides_settings().then_some("hidden"));
        facts.add_known("appendfsync", self.setting("appendfsync"));
        facts.add_known("snapshots", self.setting("save"));
        if self.info("aof_enabled") == Some("1") {
            facts.add_known("aof_bytes", self.number("aof_current_size"));
            facts.add_known("aof_base_bytes", self.number("aof_base_size"));
            facts.add_known(
                "aof_rewrite_percentage",
                self.setting_number("auto-aof-rewrite-percentage"),
            );
            facts.add_known(
                "aof_rewrite_min_bytes",
                self.setting_number("auto-aof-rewrite-min-size"),
            );
            facts.add_known("aof_rewrites", self.number("aof_rewrites"));
            facts.add_known("aof_rewrites_an_hour", self.rewrites_an_hour());
        }
        facts.add_known("maxmemory_bytes", self.number("maxmemory"));
        facts.add_known("maxmemory_policy", text("maxmemory_policy"));
        facts.add_known("used_memory_bytes", self.number("used_memory"));
        facts.add_known("free_memory_bytes", self.headroom().map(|(_, free)| free));
        facts.add_known("role", text("role"));
        facts.add_known("replicas", self.number("connected_slaves"));
        facts.add_known("replica_lag_s", self.replica_lag_s());
        facts.add_known(
            "min_replicas_to_write",
            self.setting_number("min-replicas-to-write"),
        );
        facts.add_known("clients", self.number("connected_clients"));
        facts.add_known("clients_max", self.clients_max());
    }

    pub(super) fn clients_max(&self) -> Option<u64> {
        self.number("maxclients")
            .or_else(|| self.setting_number("maxclients"))
    }
}
