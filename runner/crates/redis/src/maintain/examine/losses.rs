//! Decides whether a server is set up to lose jobs. Does no IO.
//!
//! A new store is refused on such a server, and a store in use reports it. A server that doesn't
//! answer a question gets the benefit of the doubt.

use super::server::RedisServerInfo;

/// The first version that is known to replay its append-only file whatever the default user may do.
const REDIS_REPLAYS_SINCE: (u32, u32) = (8, 6);

pub(super) const CANNOT_REPLAY: &str = "its default user may not write, so a restart drops all jobs since the last rewrite of its \
     append-only file";
/// This line keeps the user's rights, and lets no client log in as that user.
pub(super) const RESTORE_DEFAULT_USER: &str = "replace the `user default` line of redis.conf or the aclfile with `user default \
     off ~* &* +@all`, and restart Redis";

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

/// Whether it may have skipped writes when it loaded its append-only file, which hasn't been rewritten since.
pub(super) fn has_dropped_writes(server: &RedisServerInfo) -> bool {
    server.info("aof_enabled") == Some("1")
        && server.info_number("aof_rewrites") == Some(0)
        && server.info_number("unexpected_error_replies") > Some(0)
}

/// Why the store on the server at `place` must wait, if a restart with another default user would bring back its jobs.
/// Any write before that would reuse their numbers, and the file would then have two histories.
pub(crate) fn pending_recovery(server: &RedisServerInfo, place: &str) -> Option<String> {
    // A file whose end was cut off gives one error, and a client can have caused one denial.
    let errors = server.info_number("unexpected_error_replies").unwrap_or(0);
    let denials = server
        .info("errorstat_NOPERM")
        .and_then(|line| line.strip_prefix("count=")?.parse().ok());
    let were_all_denied = errors > 1 && denials >= Some(errors);

    let is_recoverable =
        has_dropped_writes(server) && replays_as_default_user(server) && were_all_denied;

    is_recoverable.then(|| {
        format!(
            "{place} has dropped writes at its start, because its default user may not write. Its append-only file still \
             has them, so don't run BGREWRITEAOF: {RESTORE_DEFAULT_USER}. First read \"After Redis has dropped writes\" in \
             docs/operate/backup.md"
        )
    })
}

/// Why no store is created on the server at `place`, with the remedy. `None` for a sound server.
pub(crate) fn refusal(server: &RedisServerInfo, place: &str) -> Option<String> {
    let mut faults = Vec::new();

    if evicts_jobs(server) {
        faults.push(
            "it evicts keys when its memory is full: put `maxmemory-policy noeviction` into redis.conf, and restart Redis"
                .to_owned(),
        );
    }
    // A restart with only the line in redis.conf would ignore the snapshot, and leave the server empty.
    if is_unprotected(server) {
        faults.push(
            "it has neither an append-only file nor a replica: run `redis-cli CONFIG SET appendonly yes`, and only then \
             put `appendonly yes` into redis.conf"
                .to_owned(),
        );
    }
    if cannot_replay(server) {
        faults.push(format!("{CANNOT_REPLAY}: {RESTORE_DEFAULT_USER}"));
    }
    if faults.is_empty() {
        return None;
    }

    Some(format!(
        "{place} would lose jobs, so no store is created there; {}. To accept the risk instead, write \
         accept_lossy_redis = \"on\" into hourhand.toml",
        faults.join("; ")
    ))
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
                Some("restart Redis; it has neither"),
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
            ("aof_enabled:1", Some(RESTORE_DEFAULT_USER)),
            (
                "aof_enabled:1 redis_version:8.4.0",
                Some(RESTORE_DEFAULT_USER),
            ),
            ("aof_enabled:1 redis_version:8.6.0", None),
            ("aof_enabled:1 redis_version:10.0.0", None),
        ] {
            let mut server = server(changes);
            server.denies_default_user = true;
            assert_refusal(&server, remedy);
        }
    }

    #[test]
    fn a_store_waits_only_while_a_restart_would_bring_back_its_writes() {
        let dropped = "aof_enabled:1 unexpected_error_replies:7 errorstat_NOPERM:count=7";

        for (changes, waits) in [
            (dropped.to_owned(), true),
            (format!("{dropped} aof_rewrites:1"), false),
            (format!("{dropped} redis_version:8.8.0"), false),
            (format!("{dropped} unexpected_error_replies:0"), false),
            (format!("{dropped} unexpected_error_replies:1"), false),
            (format!("{dropped} errorstat_NOPERM:count=1"), false),
            ("aof_enabled:1 unexpected_error_replies:1".to_owned(), false),
        ] {
            let reason = pending_recovery(&server(&changes), "there");
            assert_eq!(reason.is_some(), waits, "{changes}");
        }
    }
}
