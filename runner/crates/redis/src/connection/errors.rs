//! Classifies errors from Redis: what happens to the connection, and which error the caller gets.

use hourhand_store::{StoreError, StoreErrorCause};
use redis::{ErrorKind, RedisError, ServerError};

use crate::format::layout;

/// The meaning of an error for its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorRecovery {
    /// The server has not cached the script: send its full text.
    SendScriptBody,
    /// The connection is fine.
    KeepConnection,
    /// The server is not, or no longer, the right one. The next call reconnects, which after a
    /// failover leads to the new primary.
    Reconnect,
    /// In a cluster, our slot has moved or is moving to another node. The call did not run, and can
    /// be sent again.
    Redirected,
    /// The connection broke. The call may or may not have taken effect.
    ConnectionLost,
}

/// Error codes of a server that is not a usable primary, or is still starting.
const RECONNECT_CODES: [&str; 7] = [
    "READONLY",
    "LOADING",
    "MASTERDOWN",
    "UNBLOCKED",
    "CLUSTERDOWN",
    "NOREPLICAS",
    "NOMASTERLINK",
];
/// Error codes of a node whose slots are migrating. A script gets TRYAGAIN while only some of its
/// keys are on the node, even if the other keys simply don't exist.
const REDIRECT_CODES: [&str; 3] = ["MOVED", "ASK", "TRYAGAIN"];
/// Error codes of a busy server. The connection is fine.
const BUSY_CODES: [&str; 3] = ["BUSY", "MISCONF", "EXECABORT"];
/// The error code that a script returns when the data has another layout, whose number follows.
const LAYOUT_CODE: &str = "HOURHAND_LAYOUT";
/// Error codes that an operator must act on. Until then, reconnecting doesn't help.
const REFUSED_CODES: [&str; 6] = [
    "WRONGPASS",
    "NOAUTH",
    "NOPERM",
    "NOPROTO",
    "DENIED",
    LAYOUT_CODE,
];

/// How servers reject a call for its size. A retry gets the same error, and the server may close
/// the connection.
const TOO_LARGE_MESSAGES: [&str; 3] = [
    "Protocol error: invalid multibulk length",
    "Protocol error: invalid bulk length",
    "max request size exceeded",
];

/// The servers that Hourhand works with.
pub(crate) const SUPPORTED_SERVERS: &str = "expected Redis 7.0 or newer, or Valkey";

/// The advice for one of our keys that holds another program's data.
pub(crate) const FOREIGN_DATA_ADVICE: &str =
    "`hourhand doctor --repair` quarantines it; the program that wrote it needs another prefix";

/// Whether Redis rejected a command because a key has the wrong type. The error doesn't name the
/// key.
pub(crate) fn is_foreign_data(error: &RedisError) -> bool {
    error.code() == Some("WRONGTYPE")
}

fn is_too_large(detail: &str) -> bool {
    TOO_LARGE_MESSAGES
        .iter()
        .any(|text| detail.starts_with(text))
}

/// Inside a script, a missing permission has the code ERR, with one of these two messages.
fn is_denied_in_script(detail: &str) -> bool {
    detail.starts_with("The user executing the script can't")
        || detail.starts_with("ACL failure in script")
}

pub(crate) fn recovery_for(error: &RedisError) -> ErrorRecovery {
    let Some(error) = first_server_error(error) else {
        return ErrorRecovery::ConnectionLost;
    };

    match error.code() {
        "NOSCRIPT" => ErrorRecovery::SendScriptBody,
        code if REDIRECT_CODES.contains(&code) => ErrorRecovery::Redirected,
        code if RECONNECT_CODES.contains(&code) || REFUSED_CODES.contains(&code) => {
            ErrorRecovery::Reconnect
        }
        "ERR" if is_too_large(error.details().unwrap_or_default()) => ErrorRecovery::Reconnect,
        _ => ErrorRecovery::KeepConnection,
    }
}

/// The error for the caller. `label` is host, port and database, never the password.
pub(crate) fn store_error(error: &RedisError, label: &str) -> StoreError {
    if let Some(error) = first_server_error(error) {
        return error_from_code(error.code(), error.details().unwrap_or_default(), label);
    }

    if error.kind() == ErrorKind::Parse {
        // A reply may also have been cut off, so a repeat may help.
        return StoreError::Unreachable(format!(
            "{label} does not answer like Redis: {}",
            one_line(error)
        ));
    }

    StoreError::Unreachable(format!(
        "{label} closed the connection before its answer came ({}): it may have been restarted",
        one_line(error)
    ))
}

/// The error that the server returned, if any. For a transaction, this is the error that aborted
/// it.
fn first_server_error(error: &RedisError) -> Option<ServerError> {
    let errors = error.clone().into_server_errors()?;
    let (_, first) = errors.first()?;
    Some(first.clone())
}

/// The error for the caller when the server refused a command with this line.
pub(crate) fn error_from_line(line: &str, label: &str) -> StoreError {
    let (code, detail) = line.split_once(' ').unwrap_or((line, ""));
    error_from_code(code, detail, label)
}

/// Translates an error code of Redis or of our scripts into an error with advice for the operator.
fn error_from_code(code: &str, detail: &str, label: &str) -> StoreError {
    use StoreError::{Full, Invalid};

    // Cut off the command's arguments, which Redis appends and which may contain a password.
    let detail = strip_script_location(detail)
        .split(", with args beginning with")
        .next()
        .unwrap_or_default();

    match code {
        "HOURHAND_INVALID" => Invalid(invalid_job_message(detail)),
        "HOURHAND_WRONGTYPE" => {
            StoreError::refused(format!("{label}: key {detail}; {FOREIGN_DATA_ADVICE}"))
        }
        "HOURHAND_ELSEWHERE" => shard_changed_error(label),
        LAYOUT_CODE => layout::mismatch_error(label, detail.split(' ').next().unwrap_or_default()),
        "WRONGTYPE" => StoreError::refused(format!(
            "{label}: a key of ours holds foreign data: {detail}; `hourhand doctor` finds it"
        )),
        "OOM" => Full(format!(
            "{label} has reached its memory limit (maxmemory), and takes no new jobs: raise it, or keep finished jobs for a \
             shorter time"
        )),
        "NOAUTH" => {
            let fix = if label.starts_with("sentinel ") {
                "end the store's URL with ?sentinel_password=PASSWORD"
            } else {
                "write :PASSWORD@ before the host in the store's URL"
            };
            let message = format!("{label} wants a password: {fix}");
            StoreError::caused_by(StoreErrorCause::Login, message)
        }
        "WRONGPASS" => login_error(label, &format!(" in the store's URL ({detail})")),
        "NOPERM" | "ERR" if code == "NOPERM" || is_denied_in_script(detail) => {
            let message = format!(
                "{label}: the user lacks a permission ({code} {detail}): `hourhand doctor` names the rule that grants it"
            );
            StoreError::caused_by(StoreErrorCause::Permission, message)
        }
        "DENIED" => StoreError::refused(format!(
            "{label} is in protected mode: without a password it accepts clients of its own machine alone. Set `requirepass` \
             there, and write the password into the URL: redis://:PASSWORD@host:port"
        )),
        "ERR" if detail.starts_with("max number of clients") => StoreError::not_ready(format!(
            "{label} has as many clients as it accepts (maxclients): raise the number, or end clients that nobody needs \
             (`redis-cli CLIENT LIST`)"
        )),
        "ERR" if is_too_large(detail) => Invalid(format!(
            "{label} accepts no call of this size ({detail}): use smaller payloads, or enqueue fewer jobs at once"
        )),
        "ERR" if detail.contains("compiling script") => StoreError::refused(format!(
            "{label} cannot run Hourhand's scripts ({detail}): {SUPPORTED_SERVERS}"
        )),
        "ERR" if is_unknown_command(detail) => StoreError::refused(format!(
            "{label} has a command disabled or renamed that Hourhand needs ({detail}): remove its `rename-command` line from \
             redis.conf, or ask your provider to allow it"
        )),
        "READONLY" => StoreError::not_ready(format!(
            "{label} is a replica, which takes no writes: expected the primary, or its sentinels \
             (redis+sentinel://host:port/master-name)"
        )),
        "LOADING" => StoreError::not_ready(format!(
            "{label} is still loading its data (LOADING): wait until it has"
        )),
        "BUSY" => StoreError::not_ready(format!(
            "{label} is busy with a long script (BUSY): wait, or end the script (`redis-cli SCRIPT KILL`)"
        )),
        "MISCONF" => StoreError::not_ready(format!(
            "{label} cannot save its data, and takes no writes until it can: look at its log and its disk (MISCONF)"
        )),
        "NOREPLICAS" => StoreError::not_ready(format!(
            "{label} takes no writes without enough replicas (NOREPLICAS): bring them back, or lower \
             `min-replicas-to-write`"
        )),
        "MASTERDOWN" => StoreError::not_ready(format!(
            "{label} is a replica that has lost its primary (MASTERDOWN): expected the primary, or its sentinels"
        )),
        "CLUSTERDOWN" => StoreError::not_ready(format!(
            "{label}: CLUSTERDOWN {detail}; another node may have failed: `redis-cli CLUSTER NODES` lists all"
        )),
        code if REDIRECT_CODES.contains(&code) => {
            let message = format!(
                "{label}: the slot of Hourhand's keys is moving to another node ({code}). If this lasts, the move was \
                 interrupted: `redis-cli --cluster check HOST:PORT` shows that, and `redis-cli --cluster fix HOST:PORT` ends it"
            );
            StoreError::caused_by(StoreErrorCause::SlotMoving, message)
        }
        code if RECONNECT_CODES.contains(&code) || BUSY_CODES.contains(&code) => {
            StoreError::not_ready(format!("{label}: {code} {detail}"))
        }
        code => StoreError::refused(format!("{label}: {code} {detail}")),
    }
}

/// The later forms are for a command inside a script. The server's version was checked at the login.
fn is_unknown_command(detail: &str) -> bool {
    detail.starts_with("unknown command")
        || detail.contains("command called from script")
        || detail.contains("Invalid command passed to")
}

/// The error for a rejected login. `rest` ends the sentence.
pub(crate) fn login_error(label: &str, rest: &str) -> StoreError {
    let message = format!("{label} does not accept the user name or password{rest}");
    StoreError::caused_by(StoreErrorCause::Login, message)
}

/// The error for a call that lua/includes/guard.lua rejected.
pub(crate) fn shard_changed_error(label: &str) -> StoreError {
    let message = format!("{label}: the shard of these jobs has just changed");
    StoreError::caused_by(StoreErrorCause::ShardChanged, message)
}

/// Strips the source location from a script's error: ` script: <sha>, on @user_script:<line>.`
fn strip_script_location(detail: &str) -> &str {
    detail
        .rsplit_once(" script: ")
        .map_or(detail, |(text, _)| text)
}

/// The library's message in one line. A server that is not Redis may answer with several.
fn one_line(error: &RedisError) -> String {
    error
        .to_string()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

/// Turns a script's `index message` into `job index: message`, with the caller's index.
fn invalid_job_message(detail: &str) -> String {
    match detail.split_once(' ') {
        Some((index, message)) if index.parse::<usize>().is_ok() => {
            format!("job {index}: {message}")
        }
        _ => detail.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_reply(text: &str) -> RedisError {
        let line = format!("-{text}\r\n");
        let value = redis::parse_redis_value(line.as_bytes()).expect("an answer");
        value.extract_error().expect_err("an error")
    }

    #[test]
    fn unusable_primary_causes_a_reconnect_and_a_temporary_error() {
        for text in [
            "READONLY You can't write against a read only replica.",
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
            "NOREPLICAS Not enough good replicas to write.",
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
            "LOADING Redis is loading the dataset in memory",
            "CLUSTERDOWN The cluster is down",
            "NOMASTERLINK Can't SYNC while not connected with my master",
        ] {
            let error = error_reply(text);
            assert_eq!(recovery_for(&error), ErrorRecovery::Reconnect, "{text}");
            let translated = store_error(&error, "redis://h:6379/0");
            assert!(
                matches!(&translated, StoreError::NotReady { message, .. } if message.contains("redis://h:6379/0")),
                "{translated:?}"
            );
        }
    }

    #[test]
    fn while_our_slot_moves_calls_are_sent_again() {
        for text in [
            "TRYAGAIN Multiple keys request during rehashing of slot",
            "MOVED 13907 127.0.0.1:6381",
            "ASK 13907 127.0.0.1:6381",
        ] {
            assert_eq!(
                recovery_for(&error_reply(text)),
                ErrorRecovery::Redirected,
                "{text}"
            );
            assert!(
                store_error(&error_reply(text), "redis+cluster://h:6379").is_passing(),
                "{text}"
            );
        }
    }

    #[test]
    fn busy_or_full_server_keeps_its_connection() {
        for text in [
            "OOM command not allowed when used memory > 'maxmemory'.",
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk.",
            "BUSY Redis is busy running a script.",
            "EXECABORT Transaction discarded because of previous errors.",
        ] {
            let error = error_reply(text);
            assert_eq!(
                recovery_for(&error),
                ErrorRecovery::KeepConnection,
                "{text}"
            );
            assert!(
                store_error(&error, "redis://h:6379/0").is_passing(),
                "{text}"
            );
        }
    }

    #[test]
    fn unknown_script_is_sent_in_full() {
        assert_eq!(
            recovery_for(&error_reply("NOSCRIPT No matching script.")),
            ErrorRecovery::SendScriptBody
        );
    }

    #[test]
    fn missing_permission_causes_a_reconnect() {
        assert_eq!(
            recovery_for(&error_reply("NOPERM this user has no permissions")),
            ErrorRecovery::Reconnect
        );
    }

    #[test]
    fn only_login_errors_count_as_locked_out() {
        for text in [
            "NOAUTH Authentication required.",
            "WRONGPASS invalid username-password pair",
        ] {
            let translated = store_error(&error_reply(text), "redis://h:6379/0");
            assert!(
                translated.is_locked_out() && translated.text().contains("password"),
                "{translated:?}"
            );
        }
        for text in [
            "HOURHAND_WRONGTYPE hourhand:{0}:q:password_reset:ready holds a string, expected a zset",
            "NOPERM this user has no permissions to access the channel certificate_password",
        ] {
            let translated = store_error(&error_reply(text), "redis://h:6379/0");
            assert!(
                matches!(translated, StoreError::Refused { .. }) && !translated.is_locked_out(),
                "{translated:?}"
            );
        }
    }

    #[test]
    fn missing_permission_is_recognised_in_a_script_but_not_in_a_key_name() {
        let in_script = "ERR The user executing the script can't run this command or subcommand";
        assert!(
            error_from_line(in_script, "redis://h:6379/0")
                .is_caused_by(StoreErrorCause::Permission)
        );
        let foreign =
            "HOURHAND_WRONGTYPE hourhand:{0}:q:NOPERM:ready holds a string, expected a zset";
        assert!(
            !error_from_line(foreign, "redis://h:6379/0").is_caused_by(StoreErrorCause::Permission)
        );
    }

    #[test]
    fn script_location_is_stripped_from_errors() {
        let raised = "0 invalid id script: 1f2e, on @user_script:54.";
        assert_eq!(
            invalid_job_message(strip_script_location(raised)),
            "job 0: invalid id"
        );
        assert_eq!(strip_script_location("a plain answer"), "a plain answer");
    }
}
