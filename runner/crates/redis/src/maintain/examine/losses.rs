//! Decides whether a server is set up to lose jobs. Does no IO.
//!
//! A new store is refused on such a server, and a store in use reports it. A server that doesn't
//! answer a question gets the benefit of the doubt.

use super::server::RedisServerInfo;

/// The first version that is known to replay its append-only file whatever the default user may do.
const REDIS_REPLAYS_SINCE: (u32, u32) = (8, 6);

/// The line of redis.conf that keeps the default user's rights, and lets no client log in as it.
pub(super) const DISABLED_DEFAULT_USER: &str = "user default off ~* &* +@all";

pub(super) const CANNOT_REPLAY: &str = "its default user may not write, so a restart drops all jobs since the last rewrite of its \
     append-only file";
pub(super) const DROPPED_WRITES: &str =
    "it has rejected commands since its start, probably writes in its append-only file";
pub(super) const RECOVER_DROPPED_WRITES: &str = "don't run BGREWRITEAOF yet, because the file may still have those jobs. Stop \
     the runners, and follow \"After Redis has dropped writes\" in docs/operate/backup.md";

/// Whether it deletes any key when its memory is full.
pub(super) fn evicts_jobs(server: &RedisServerInfo) -> bool {
    server.has_memory_limit() && server.eviction_policy().starts_with("allkeys")
}

/// Whether it has the only copy of the jobs in memory. A server on this machine is left to the
/// user, so that a stock Redis serves for development.
pub(super) fn is_unprotected(server: &RedisServerInfo) -> bool {
    server.is_remote
        && server.info("aof_enabled") == Some("0")
        && server.info("role") == Some("master")
        && server.info_number("connected_slaves") == Some(0)
        && !server.is_memory_db()
}

/// Whether it checks the writes of scripts against the default user's rights when it loads its
/// append-only file, and drops those that fail: redis/redis#14541 and valkey-io/valkey#3983.
pub(crate) fn replays_as_default_user(server: &RedisServerInfo) -> bool {
    // Valkey reports Redis 7.2, whatever its own version is.
    let is_affected = server
        .redis_version()
        .is_some_and(|version| version < REDIS_REPLAYS_SINCE);

    is_affected && server.info("aof_enabled") == Some("1")
}

pub(super) fn cannot_replay(server: &RedisServerInfo) -> bool {
    replays_as_default_user(server) && server.denies_default_user
}

/// Whether it may have skipped writes when it loaded its append-only file, which still has them.
pub(super) fn has_dropped_writes(server: &RedisServerInfo) -> bool {
    server.info("aof_enabled") == Some("1")
        && server.info_number("aof_rewrites") == Some(0)
        && server.info_number("unexpected_error_replies") > Some(0)
}

/// Why no store is created on the server at `place`, with the remedy. `None` for a sound server.
pub(crate) fn refusal(server: &RedisServerInfo, place: &str) -> Option<String> {
    let mut reasons = Vec::new();
    let mut conf_lines = Vec::new();

    if evicts_jobs(server) {
        reasons.push("it evicts keys when its memory is full");
        conf_lines.push("`maxmemory-policy noeviction`");
    }
    if is_unprotected(server) {
        reasons.push("it has neither an append-only file nor a replica");
        conf_lines.push("`appendonly yes`");
    }
    let default_user_line = format!("`{DISABLED_DEFAULT_USER}`");
    if cannot_replay(server) {
        reasons.push(CANNOT_REPLAY);
        conf_lines.push(&default_user_line);
    }
    if reasons.is_empty() {
        return None;
    }

    let mut message = format!(
        "{place} would lose jobs, so no store is created there: {}. Put {} into its redis.conf and restart it, or use \
         another server. To accept the risk instead, write accept_lossy_redis = \"on\" into hourhand.toml",
        reasons.join(", and "),
        conf_lines.join(" and ")
    );
    if has_dropped_writes(server) {
        message +=
            &format!(". If you had a store there: {DROPPED_WRITES}; {RECOVER_DROPPED_WRITES}");
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::super::server::RestrictedCommandReply::{Available, Denied};
    use super::*;

    const STOCK: &str = "redis_version:7.0.15 role:master connected_slaves:0 aof_enabled:0 aof_rewrites:0 maxmemory:0 \
        maxmemory_policy:noeviction unexpected_error_replies:0";

    /// A stock server with these changes to its INFO.
    fn server(changes: &str) -> RedisServerInfo {
        let info = format!("{STOCK} {changes}").replace(' ', "\n");
        RedisServerInfo::from_replies(Available(info), Denied)
    }

    #[track_caller]
    fn assert_refusal(server: &RedisServerInfo, remedy: Option<&str>) {
        match (refusal(server, "there"), remedy) {
            (None, None) => {}
            (Some(message), Some(remedy)) => assert!(message.contains(remedy), "{message}"),
            (message, _) => panic!("expected {remedy:?}, got {message:?} for {server:?}"),
        }
    }

    #[test]
    fn only_a_limit_with_an_allkeys_policy_evicts_jobs() {
        for (changes, remedy) in [
            ("", None),
            ("maxmemory:9", None),
            ("maxmemory_policy:allkeys-lru", None),
            ("maxmemory:9 maxmemory_policy:volatile-lru", None),
            (
                "maxmemory:9 maxmemory_policy:allkeys-lfu",
                Some("noeviction"),
            ),
        ] {
            assert_refusal(&server(changes), remedy);
        }
    }

    #[test]
    fn a_server_on_another_machine_needs_a_file_or_a_replica() {
        for (changes, remedy) in [
            ("", Some("`appendonly yes`")),
            ("aof_enabled:1", None),
            ("connected_slaves:1", None),
            ("os:MemoryDB", None),
            (
                "maxmemory:9 maxmemory_policy:allkeys-lru",
                Some("`maxmemory-policy noeviction` and `appendonly yes`"),
            ),
        ] {
            let mut server = server(changes);
            server.is_remote = true;
            assert_refusal(&server, remedy);
        }

        let mut silent = RedisServerInfo::from_replies(Denied, Denied);
        silent.is_remote = true;
        assert_refusal(&silent, None);
    }

    #[test]
    fn a_default_user_without_rights_harms_only_older_servers_with_a_file() {
        for (changes, remedy) in [
            ("", None),
            ("aof_enabled:1", Some(DISABLED_DEFAULT_USER)),
            (
                "aof_enabled:1 redis_version:8.4.0",
                Some(DISABLED_DEFAULT_USER),
            ),
            ("aof_enabled:1 redis_version:8.6.0", None),
            ("aof_enabled:1 redis_version:10.0.0", None),
            (
                "aof_enabled:1 unexpected_error_replies:7",
                Some("don't run BGREWRITEAOF"),
            ),
        ] {
            let mut server = server(changes);
            server.denies_default_user = true;
            assert_refusal(&server, remedy);
        }
    }
}
