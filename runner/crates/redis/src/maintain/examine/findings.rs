//! Derives findings from a server's replies to INFO and CONFIG. Does no IO.

use hourhand_store::{DoctorFinding, FindingSeverity};

use super::losses;
use super::server::{PersistenceMode, RedisServerInfo};

/// With less free memory than this percentage, new jobs will soon be rejected.
const FREE_MEMORY_PERCENT_MIN: u64 = 10;
/// The doctor warns when more than this percentage of `maxclients` is in use.
const CLIENTS_PERCENT_MAX: u64 = 90;
/// With more AOF rewrites per hour than this, the server does little else. The rate counts only
/// from `REWRITES_MIN` rewrites on.
const REWRITES_PER_HOUR_MAX: f64 = 60.0;
const REWRITES_MIN: u64 = 10;
/// A replica that has been silent for more than this many seconds counts as lagging.
const REPLICA_LAG_S_MAX: u64 = 10;

/// The findings about the server at `place`. `wait_replicas` and `accepts_loss` are the store's
/// settings.
pub(super) fn check_server(
    server: &RedisServerInfo,
    place: &str,
    wait_replicas: u32,
    has_sentinels: bool,
    accepts_loss: bool,
) -> Vec<DoctorFinding> {
    let mut findings = FindingCollector {
        place,
        accepts_loss,
        list: Vec::new(),
    };

    if let Some(rules) = server.missing_acl_rules() {
        findings.warning(
            "access",
            "this user may not read the server's settings, so some checks were skipped",
            server.advice_to_grant(rules),
        );
    }

    check_role(server, &mut findings);
    check_replicas(server, wait_replicas.into(), has_sentinels, &mut findings);
    check_persistence(server, &mut findings);
    check_replay(server, &mut findings);
    check_disk_failures(server, &mut findings);
    check_eviction(server, &mut findings);
    check_free_memory(server, &mut findings);
    check_client_count(server, &mut findings);

    findings.list
}

struct FindingCollector<'a> {
    place: &'a str,
    accepts_loss: bool,
    list: Vec<DoctorFinding>,
}

impl FindingCollector<'_> {
    /// A set-up on which no new store is created. It is an error, unless the user accepts it.
    fn loss(&mut self, check: &'static str, message: impl Into<String>, fix: impl Into<String>) {
        if self.accepts_loss {
            self.warning(check, message, fix);
        } else {
            self.error(check, message, fix);
        }
    }

    fn warning(&mut self, check: &'static str, message: impl Into<String>, fix: impl Into<String>) {
        self.list.push(DoctorFinding::around(
            check,
            FindingSeverity::Warning,
            self.place,
            message,
            fix,
        ));
    }

    fn error(&mut self, check: &'static str, message: impl Into<String>, fix: impl Into<String>) {
        self.list.push(DoctorFinding::around(
            check,
            FindingSeverity::Error,
            self.place,
            message,
            fix,
        ));
    }
}

fn check_role(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    if server.info("role") == Some("slave") {
        let primary = match (server.info("master_host"), server.info("master_port")) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            _ => "its primary".to_owned(),
        };
        findings.error(
            "replica",
            format!("it is a replica of {primary}: nothing can be written there"),
            format!("name the primary in --store: redis://{primary}"),
        );
    }
}

fn check_replicas(
    server: &RedisServerInfo,
    wait_replicas: u64,
    has_sentinels: bool,
    findings: &mut FindingCollector<'_>,
) {
    let Some(connected) = server.info_number("connected_slaves") else {
        return;
    };

    // A cluster may be meant to have no replicas. The offset is -1 unless the node was promoted.
    let was_replicated = connected > 0 || server.info_number("second_repl_offset").is_some();
    let fails_over =
        has_sentinels || (server.info_number("cluster_enabled") == Some(1) && was_replicated);
    let min_to_write = server.setting_number("min-replicas-to-write").unwrap_or(0);
    let up_to_date = server
        .info_number("min_slaves_good_slaves")
        .unwrap_or(min_to_write);

    if up_to_date < min_to_write {
        findings.error(
            "replication",
            format!(
                "it refuses writes: it needs {min_to_write} replicas that are up to date, and has {up_to_date}"
            ),
            format!(
                "bring the replicas back; or {}",
                server.advice_to_set("min-replicas-to-write", "<fewer>")
            ),
        );
    } else if connected < wait_replicas {
        findings.error(
            "replication",
            format!(
                "enqueues wait for {wait_replicas} replicas, and it has {connected}: none is acknowledged"
            ),
            "bring the replicas back, or lower wait_replicas",
        );
    } else if let Some(lag_s) = server
        .replica_lag_s()
        .filter(|lag| *lag > REPLICA_LAG_S_MAX)
    {
        findings.warning(
            "replication",
            format!(
                "a replica has been silent for {lag_s} s: a failover to it would lose newer jobs"
            ),
            "look at the replica and at the network to it (INFO replication)",
        );
    } else if fails_over && connected == wait_replicas.max(min_to_write) {
        findings.warning(
            "replication",
            format!("it has no replica to spare ({connected} connected): enqueues stop if one more server fails"),
            "bring back or add a replica: keep more of them than wait_replicas and min-replicas-to-write",
        );
    }
}

fn check_persistence(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    let enable_aof = if server.is_managed_service() {
        "turn on the append-only file in the settings of the service, or add a replica with automatic failover".to_owned()
    } else {
        server.advice_to_set("appendonly", "yes")
    };

    match server.persistence() {
        None => {}
        Some(_) if losses::is_unprotected(server) => findings.loss(
            "persistence",
            "it has neither an append-only file nor a replica: a restart can lose all jobs",
            enable_aof,
        ),
        Some(PersistenceMode::NoAppendOnlyFile) if server.is_persisted_by_service() => {}
        Some(PersistenceMode::None) => findings.warning(
            "persistence",
            "it keeps no append-only file and no snapshots: a restart loses all jobs",
            enable_aof,
        ),
        Some(PersistenceMode::NoAppendOnlyFile) => findings.warning(
            "persistence",
            "it keeps no append-only file: a restart loses the jobs since its last snapshot, or all",
            enable_aof,
        ),
        Some(PersistenceMode::Snapshots) => findings.warning(
            "persistence",
            "it keeps snapshots but no append-only file: a restart loses the jobs since the last one, and runs those again \
             that have ended since",
            enable_aof,
        ),
        Some(PersistenceMode::AppendOnly) => {
            if server.setting("appendfsync") == Some("no") {
                findings.warning(
                    "persistence",
                    "the system decides when to write (appendfsync no): a power cut loses up to half a minute of jobs",
                    server.advice_to_set("appendfsync", "everysec"),
                );
            } else if server.setting("no-appendfsync-on-rewrite") == Some("yes") {
                findings.warning(
                    "persistence",
                    "while it rewrites its append-only file or saves a snapshot, the system decides when to write \
                     (no-appendfsync-on-rewrite yes): a power cut then loses up to half a minute of jobs",
                    server.advice_to_set("no-appendfsync-on-rewrite", "no"),
                );
            }
            check_aof_rewrites(server, findings);
        }
    }
}

fn check_replay(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    if losses::has_dropped_writes(server) {
        findings.error(
            "dropped-writes",
            "it probably skipped writes when it loaded its append-only file",
            "before you rewrite that file, follow \"After Redis has dropped writes\" in docs/operate/backup.md",
        );
    }

    if losses::cannot_replay(server) {
        findings.loss(
            "aof-replay",
            losses::CANNOT_REPLAY,
            losses::RESTORE_DEFAULT_USER,
        );
    }
}

fn check_aof_rewrites(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    if server.setting("auto-aof-rewrite-percentage") == Some("0") {
        findings.warning(
            "aof-rewrite",
            "its append-only file is never rewritten (auto-aof-rewrite-percentage 0): it grows until the disk is full",
            format!("{}; or run BGREWRITEAOF daily", server.advice_to_set("auto-aof-rewrite-percentage", "100")),
        );
    }

    let rewrites = server.info_number("aof_rewrites").unwrap_or(0);
    if let Some(per_hour) = server.rewrites_per_hour()
        && rewrites >= REWRITES_MIN
        && per_hour > REWRITES_PER_HOUR_MAX
    {
        findings.warning(
            "aof-rewrite",
            format!(
                "its append-only file was rewritten {rewrites} times, {per_hour:.0} an hour: each is a fork and a copy of \
                 all data, which makes calls late"
            ),
            server.advice_to_set("auto-aof-rewrite-min-size", "1gb"),
        );
    }
}

fn check_disk_failures(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    const ADVICE: &str = "look at the server's log and its disk: space, permissions, faults";

    for (field, problem) in [
        (
            "aof_last_write_status",
            "it cannot write its append-only file, and refuses new jobs until it can",
        ),
        (
            "aof_last_bgrewrite_status",
            "the last rewrite of its append-only file failed: the file grows",
        ),
    ] {
        if server.info(field) == Some("err") {
            findings.error("disk", format!("{problem} ({field}:err)"), ADVICE);
        }
    }

    if server.info("rdb_last_bgsave_status") == Some("err") {
        const FAILED: &str = "its last snapshot failed (rdb_last_bgsave_status:err)";
        if server.setting("save") == Some("") {
            // Redis refuses writes after a failed snapshot only if it makes snapshots by itself.
            findings.warning(
                "disk",
                format!("{FAILED}; it makes none by itself (save \"\")"),
                ADVICE,
            );
        } else {
            let refuses_writes = server.setting("stop-writes-on-bgsave-error") != Some("no");
            let consequence = if refuses_writes {
                ", and it refuses new jobs until one succeeds"
            } else {
                ""
            };
            findings.error("disk", format!("{FAILED}{consequence}"), ADVICE);
        }
    }
}

fn check_eviction(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    let policy = server.eviction_policy();
    if policy == "noeviction" {
        return;
    }

    let fix = format!(
        "{}; caches belong into another Redis",
        server.advice_to_set("maxmemory-policy", "noeviction")
    );
    let message = format!("it evicts keys when its memory is full (maxmemory-policy {policy})");

    if policy.starts_with("volatile") {
        // These policies evict only keys with a TTL. The keys of jobs have none, but the replies
        // stored for retries do.
        findings.warning(
            "eviction",
            format!(
                "{message}: jobs stay, but answers that make a repeated enqueue safe can vanish"
            ),
            fix,
        );
    } else if losses::evicts_jobs(server) {
        findings.loss("eviction", format!("{message}: jobs can vanish"), fix);
    } else {
        findings.warning(
            "eviction",
            format!("{message}: jobs can vanish; it has no maxmemory yet"),
            fix,
        );
    }
}

fn check_free_memory(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    const MIB: u64 = 1 << 20;

    let Some((total, free)) = server.total_and_free_memory() else {
        return;
    };
    if free >= total / 100 * FREE_MEMORY_PERCENT_MIN {
        return;
    }

    let total_mib = total / MIB;
    let free_mib = free / MIB;
    if !server.has_memory_limit() {
        findings.warning(
            "memory",
            format!("{free_mib} MiB are left of {total_mib} MiB (the machine's memory): without memory new jobs are refused"),
            "give the machine more memory, or keep finished jobs for a shorter time",
        );
        return;
    }

    let fix = format!(
        "{}; or keep finished jobs for a shorter time",
        server.advice_to_raise("maxmemory")
    );
    if free == 0 && server.eviction_policy() == "noeviction" {
        let message = format!(
            "it has reached its memory limit (maxmemory {total_mib} MiB): new jobs are refused"
        );
        findings.error("memory", message, fix);
    } else if server.eviction_policy().starts_with("volatile") {
        let message = format!(
            "{free_mib} MiB are left of {total_mib} MiB (maxmemory): it takes new jobs as long as it can evict keys with a TTL"
        );
        let fix = format!(
            "move caches into another Redis, or {}",
            server.advice_to_raise("maxmemory")
        );
        findings.warning("memory", message, fix);
    } else {
        let message = format!(
            "{free_mib} MiB are left of {total_mib} MiB (maxmemory): without memory new jobs are refused"
        );
        findings.warning("memory", message, fix);
    }
}

fn check_client_count(server: &RedisServerInfo, findings: &mut FindingCollector<'_>) {
    let (Some(in_use), Some(max)) = (
        server.info_number("connected_clients"),
        server.clients_max(),
    ) else {
        return;
    };

    if in_use * 100 > max * CLIENTS_PERCENT_MAX {
        findings.warning(
            "clients",
            format!(
                "{in_use} of {max} connections are in use: at the limit, runners can't connect"
            ),
            format!(
                "{}; or find out which clients have so many (CLIENT LIST)",
                server.advice_to_raise("maxclients")
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::server::RestrictedCommandReply;
    use super::*;

    /// A server without findings.
    const INFO: &str = "# Server\r\nredis_version:7.0.15\r\nuptime_in_seconds:36000\r\nmaxclients:10000\r\n\
        connected_clients:12\r\nused_memory:1000000\r\nused_memory_rss:2000000\r\ntotal_system_memory:1000000000\r\n\
        maxmemory:100000000\r\nmaxmemory_policy:noeviction\r\nmem_not_counted_for_evict:0\r\naof_enabled:1\r\n\
        aof_rewrites:40\r\naof_last_write_status:ok\r\naof_last_bgrewrite_status:ok\r\nrdb_last_bgsave_status:ok\r\n\
        role:master\r\nconnected_slaves:1\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=1,lag=1\r\n";
    const SETTINGS: &str = "appendfsync everysec,save 3600 1,auto-aof-rewrite-percentage 100";

    /// The findings about a server that differs from the good one by these lines.
    fn findings_with(info: &[&str], settings: &[&str]) -> Vec<(&'static str, &'static str)> {
        severities_and_checks(&server_with(info, settings))
    }

    fn server_with(info: &[&str], settings: &[&str]) -> RedisServerInfo {
        let mut info_text = INFO.to_owned();
        for change in info.iter().filter(|change| !change.is_empty()) {
            info_text.push_str(change);
            info_text.push_str("\r\n");
        }
        let pairs = SETTINGS
            .split(',')
            .chain(settings.iter().copied())
            .filter(|text| !text.is_empty());
        let pairs = pairs.map(|text| text.split_once(' ').unwrap_or((text, "")));
        let pairs = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        RedisServerInfo::from_replies(
            RestrictedCommandReply::Available(info_text),
            RestrictedCommandReply::Available(pairs),
        )
    }

    fn severities_and_checks(server: &RedisServerInfo) -> Vec<(&'static str, &'static str)> {
        let findings = check_server(server, "there", 1, false, false);
        assert!(
            findings
                .iter()
                .all(|f| f.fix.as_ref().is_some_and(|fix| !fix.is_empty())),
            "{findings:?}"
        );
        let severity = |finding: &DoctorFinding| match finding.severity {
            FindingSeverity::Error => "error",
            FindingSeverity::Warning => "warning",
        };
        findings
            .iter()
            .map(|finding| (severity(finding), finding.check))
            .collect()
    }

    #[test]
    fn a_sound_server_has_no_findings() {
        assert_eq!(findings_with(&[], &[]), []);
        assert_eq!(findings_with(&["maxmemory:0"], &["appendfsync always"]), []);
    }

    #[test]
    fn a_full_cache_is_not_blamed_on_finished_jobs() {
        let server = server_with(
            &["maxmemory_policy:volatile-lru", "used_memory:100000001"],
            &[],
        );
        let findings = check_server(&server, "there", 1, false, false);
        let memory = findings
            .iter()
            .find(|finding| finding.check == "memory")
            .unwrap();

        assert!(memory.message.contains("it takes new jobs"), "{memory:?}");
        assert!(
            memory.fix.as_ref().unwrap().starts_with("move caches"),
            "{memory:?}"
        );
    }

    #[test]
    fn each_fault_has_its_severity_and_check() {
        type Case = (&'static str, &'static str, (&'static str, &'static str));
        let cases: [Case; 25] = [
            (
                "aof_rewrites:0\r\nunexpected_error_replies:7",
                "",
                ("error", "dropped-writes"),
            ),
            ("aof_enabled:0", "save", ("warning", "persistence")),
            ("aof_enabled:0", "save 60 1", ("warning", "persistence")),
            ("", "appendfsync no", ("warning", "persistence")),
            (
                "",
                "auto-aof-rewrite-percentage 0",
                ("warning", "aof-rewrite"),
            ),
            ("aof_rewrites:601", "", ("warning", "aof-rewrite")),
            ("aof_last_write_status:err", "", ("error", "disk")),
            ("aof_last_bgrewrite_status:err", "", ("error", "disk")),
            ("rdb_last_bgsave_status:err", "save 60 1", ("error", "disk")),
            ("rdb_last_bgsave_status:err", "save", ("warning", "disk")),
            ("maxmemory_policy:allkeys-lru", "", ("error", "eviction")),
            ("maxmemory_policy:volatile-ttl", "", ("warning", "eviction")),
            (
                "maxmemory_policy:allkeys-lfu\r\nmaxmemory:0",
                "",
                ("warning", "eviction"),
            ),
            (
                "",
                "no-appendfsync-on-rewrite yes",
                ("warning", "persistence"),
            ),
            ("used_memory:95000000", "", ("warning", "memory")),
            ("used_memory:100000001", "", ("error", "memory")),
            (
                "maxmemory:0\r\nused_memory_rss:950000000",
                "",
                ("warning", "memory"),
            ),
            (
                "role:slave\r\nmaster_host:h\r\nmaster_port:1",
                "",
                ("error", "replica"),
            ),
            ("role:slave", "", ("error", "replica")),
            (
                "min_slaves_good_slaves:0",
                "min-replicas-to-write 1",
                ("error", "replication"),
            ),
            (
                "slave1:ip=10.0.0.3,port=1,state=online,offset=1,lag=11",
                "",
                ("warning", "replication"),
            ),
            ("connected_slaves:0", "", ("error", "replication")),
            ("connected_clients:9001", "", ("warning", "clients")),
            (
                "connected_clients:9999",
                "maxclients 1",
                ("warning", "clients"),
            ),
            (
                "uptime_in_seconds:30\r\naof_rewrites:10",
                "",
                ("warning", "aof-rewrite"),
            ),
        ];
        for (info, setting, wanted) in cases {
            assert_eq!(
                findings_with(&[info], &[setting]),
                [wanted],
                "{info:?} {setting:?}"
            );
        }
    }

    #[test]
    fn values_just_within_the_limits_have_no_findings() {
        for (info, setting) in [
            ("aof_rewrites:600", ""),
            ("aof_rewrites:1\r\nunexpected_error_replies:7", ""),
            ("uptime_in_seconds:30\r\naof_rewrites:9", ""),
            ("used_memory:90000000", ""),
            (
                "used_memory:95000000\r\nmem_not_counted_for_evict:10000000",
                "",
            ),
            ("connected_clients:9000", ""),
            ("min_slaves_good_slaves:1", "min-replicas-to-write 1"),
        ] {
            assert_eq!(
                findings_with(&[info], &[setting]),
                [],
                "{info:?} {setting:?}"
            );
        }
    }

    #[test]
    fn only_denied_info_causes_an_access_warning() {
        assert_eq!(
            severities_and_checks(&RedisServerInfo::from_replies(
                RestrictedCommandReply::Denied,
                RestrictedCommandReply::Denied
            )),
            [("warning", "access")]
        );
        assert_eq!(
            severities_and_checks(&RedisServerInfo::from_replies(
                RestrictedCommandReply::Available(INFO.to_owned()),
                RestrictedCommandReply::Unsupported
            )),
            []
        );
        assert_eq!(
            severities_and_checks(&RedisServerInfo::from_replies(
                RestrictedCommandReply::Available(INFO.to_owned()),
                RestrictedCommandReply::Denied
            )),
            []
        );
    }

    #[test]
    fn persistence_advice_differs_for_managed_services() {
        let fixes = |info: &str, settings| {
            let server = RedisServerInfo::from_replies(
                RestrictedCommandReply::Available(format!("{INFO}aof_enabled:0\r\n{info}")),
                settings,
            );
            let found = check_server(&server, "there", 0, false, false);
            assert!(
                found
                    .iter()
                    .all(|f| f.message.contains("since its last snapshot, or all")),
                "{found:?}"
            );
            found.into_iter().filter_map(|f| f.fix).collect::<String>()
        };
        for hidden in [
            RestrictedCommandReply::Unsupported,
            RestrictedCommandReply::Available(Vec::new()),
        ] {
            assert!(
                fixes("connected_slaves:0", hidden.clone())
                    .ends_with("add a replica with automatic failover")
            );
            assert_eq!(fixes("connected_slaves:1", hidden.clone()), "");
            assert_eq!(
                fixes("connected_slaves:0\r\nos:Amazon MemoryDB", hidden),
                ""
            );
        }
        assert_eq!(
            fixes("", RestrictedCommandReply::Denied),
            "set appendonly to yes in redis.conf, or in the settings of the service"
        );
    }
}
