//! Checks the Redis user's ACL permissions with one script, so that a missing one is found before a
//! call fails.

use std::collections::BTreeMap;

use hourhand_store::{
    ApiTokenStore, DoctorFinding, FindingSeverity, MinuteCountStore, ScheduleStore, StoreError,
    StoreErrorCause,
};

use super::server::{RedisServerInfo, RestrictedCommandReply};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::ArrayReplyReader;

/// The commands on keys in scripts and calls.
const KEY_COMMANDS: [&str; 38] = [
    "GET",
    "SET",
    "TYPE",
    "PTTL",
    "RENAMENX",
    "HDEL",
    "HEXISTS",
    "HGET",
    "HGETALL",
    "HINCRBY",
    "HKEYS",
    "HLEN",
    "HMGET",
    "HSCAN",
    "HSET",
    "HSETNX",
    "HSTRLEN",
    "HVALS",
    "SADD",
    "SCARD",
    "SISMEMBER",
    "SMEMBERS",
    "SMISMEMBER",
    "SREM",
    "SSCAN",
    "WATCH",
    "ZADD",
    "ZCARD",
    "ZCOUNT",
    "ZLEXCOUNT",
    "ZRANGE",
    "ZRANGEBYLEX",
    "ZRANGEBYSCORE",
    "ZREM",
    "ZREMRANGEBYRANK",
    "ZREVRANGE",
    "ZSCAN",
    "ZSCORE",
];
/// More commands to read journals.
const JOURNAL_COMMANDS: [&str; 1] = ["ZMSCORE"];
/// More commands for enqueues that wait for replicas, one with a key and one without.
const REPLICA_COMMANDS: [&str; 2] = ["EXPIRE", "WAIT"];
/// Commands without keys.
const KEYLESS_COMMANDS: [&str; 4] = ["TIME", "SCAN", "MULTI", "EXEC"];
/// The commands on the channel of wake-ups.
const CHANNEL_COMMANDS: [&str; 2] = ["PUBLISH", "SUBSCRIBE"];
/// Commands that only the doctor uses. Runners work without them.
const DOCTOR_COMMANDS: [&str; 9] = [
    "SCAN",
    "SSCAN",
    "ZSCAN",
    "ZREVRANGE",
    "WATCH",
    "MULTI",
    "EXEC",
    "TYPE",
    "RENAMENX",
];

impl RedisStore {
    /// The findings about commands and keys that the Redis user may not use.
    pub(super) async fn permission_findings(
        &self,
        server: &RedisServerInfo,
    ) -> Result<Vec<DoctorFinding>, StoreError> {
        let place = self.connection.label();
        let channel = self.keys.wake_channel();
        let waits_for_replicas = self.required_replicas() > 0;

        let keys = [self.keys.global("seq")];
        let args = commands_to_check(&channel, waits_for_replicas);
        let reply = self
            .connection
            .run_script(
                &self.scripts.check_permissions,
                &keys,
                &args,
                ResendPolicy::Once,
            )
            .await;

        let mut refused = Vec::new();
        match reply {
            Ok(reply) => {
                let mut items = ArrayReplyReader::new(reply)?;
                while !items.is_empty() {
                    refused.push(items.next_text()?);
                }
            }
            // The user may not run scripts, or may not use the key.
            Err(error) if error.is_caused_by(StoreErrorCause::Permission) => {
                let get_reply = self.try_command(redis::cmd("GET").arg(keys[0])).await?;
                if get_reply != RestrictedCommandReply::Denied {
                    let message = format!("this user may not run scripts: {}", error.text());
                    let fix = server
                        .advice_to_grant(&format!("+eval +evalsha '~{}:*'", self.keys.namespace()));
                    return Ok(vec![DoctorFinding::around(
                        "access",
                        FindingSeverity::Error,
                        place,
                        message,
                        fix,
                    )]);
                }
                refused = KEY_COMMANDS.map(str::to_owned).to_vec();
            }
            Err(StoreError::Refused { .. }) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        }

        let mut findings =
            findings_for_refused(&refused, self.keys.namespace().as_str(), place, server);
        if findings.is_empty() {
            findings.extend(self.other_key_findings(server).await?);
        }

        // With no replica to wait for, WAIT returns at once.
        if waits_for_replicas
            && self.try_command(redis::cmd("WAIT").arg(0).arg(1)).await?
                == RestrictedCommandReply::Unsupported
        {
            let message =
                "it has no command WAIT, which wait_replicas needs: no enqueue is acknowledged";
            findings.push(DoctorFinding::around(
                "replication",
                FindingSeverity::Error,
                place,
                message,
                "set wait_replicas to 0",
            ));
        }
        Ok(findings)
    }

    /// Checks access to the keys of gates, API tokens, schedules, journals and run counts. These
    /// keys have other prefixes than the keys of jobs, and a user's ACL may cover only the jobs.
    async fn other_key_findings(
        &self,
        server: &RedisServerInfo,
    ) -> Result<Vec<DoctorFinding>, StoreError> {
        let tokens = (
            self.keys.tokens(),
            FindingSeverity::Warning,
            "the HTTP API of its runners accepts no token",
        );
        let schedules = (
            self.keys.schedules_pattern(),
            FindingSeverity::Warning,
            "its runners fire no schedules",
        );
        let minutes = (
            self.keys.minutes_pattern(),
            FindingSeverity::Warning,
            "charts don't show what its runners did",
        );
        let journals = (
            self.keys.journals_pattern(),
            FindingSeverity::Warning,
            "its runners record no attempts for replays",
        );
        let gates = (
            self.keys.gates_pattern(),
            FindingSeverity::Error,
            "it can only enqueue jobs without a key or a batch",
        );

        let try_probe = async |probe: redis::Cmd| {
            self.connection
                .run_command(&probe, ResendPolicy::Once)
                .await
                .map(drop)
        };
        let probes = [
            (gates, try_probe(self.keys.gates_permission_probe()).await),
            (tokens, self.tokens().await.map(drop)),
            (schedules, self.schedules_due().await.map(drop)),
            // Any minute will do: the permission is the same for all.
            (minutes, self.minute_counts_since(u64::MAX).await.map(drop)),
            (
                journals,
                try_probe(self.keys.journals_permission_probe()).await,
            ),
        ];

        let mut findings = Vec::new();
        for ((keys, severity, consequence), result) in probes {
            match result {
                Err(error) if error.is_caused_by(StoreErrorCause::Permission) => {
                    findings.push(DoctorFinding::around(
                        "access",
                        severity,
                        self.connection.label(),
                        format!("this user may not use the key {keys}: {consequence}"),
                        server.advice_to_grant(&format!("'~{keys}'")),
                    ))
                }
                result => result?,
            }
        }
        Ok(findings)
    }
}

/// The arguments of lua/maintain/check_permissions.lua: the channel, then the commands on a key,
/// without a key, and on the channel. An empty argument separates these three groups.
fn commands_to_check(channel: &str, waits_for_replicas: bool) -> Vec<&str> {
    let [expire, wait] = REPLICA_COMMANDS;
    let mut args = vec![channel];

    args.extend(KEY_COMMANDS);
    args.extend(JOURNAL_COMMANDS);
    args.extend(waits_for_replicas.then_some(expire));
    args.push("");

    args.extend(KEYLESS_COMMANDS);
    args.extend(waits_for_replicas.then_some(wait));
    args.push("");

    args.extend(CHANNEL_COMMANDS);
    args
}

/// The feature that needs a command, in the order of the findings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FeatureNeedingRedisCommand {
    Jobs,
    Replicas,
    Replays,
    Doctor,
    WakeUps,
}

impl FeatureNeedingRedisCommand {
    fn for_command(command: &str) -> Self {
        if REPLICA_COMMANDS.contains(&command) {
            Self::Replicas
        } else if JOURNAL_COMMANDS.contains(&command) {
            Self::Replays
        } else if DOCTOR_COMMANDS.contains(&command) {
            Self::Doctor
        } else if CHANNEL_COMMANDS.contains(&command) {
            Self::WakeUps
        } else {
            Self::Jobs
        }
    }

    fn severity_if_refused(self) -> FindingSeverity {
        match self {
            Self::Jobs | Self::Replicas => FindingSeverity::Error,
            Self::Replays | Self::Doctor | Self::WakeUps => FindingSeverity::Warning,
        }
    }

    /// Completes the sentence "this user may not …".
    fn activity(self) -> &'static str {
        match self {
            Self::Jobs => "do what jobs need",
            Self::Replicas => "wait for replicas, as wait_replicas asks",
            Self::Replays => "read recordings for replays",
            Self::Doctor => "do what the doctor needs",
            Self::WakeUps => "signal that jobs have come, so they may start up to a second late",
        }
    }
}

/// One finding for each feature that has refused commands, with the ACL rules that grant them.
fn findings_for_refused(
    refused: &[String],
    namespace: &str,
    place: &str,
    server: &RedisServerInfo,
) -> Vec<DoctorFinding> {
    let is_refused = |command: &&str| refused.iter().any(|name| name == command);
    if KEY_COMMANDS.iter().all(is_refused) {
        // The reply doesn't show whether the permission for the keys or for the commands is
        // missing.
        let message = format!(
            "this user may not use the keys {namespace}:*, or none of the commands on them"
        );
        let grants = KEY_COMMANDS
            .map(|command| format!(" +{}", command.to_lowercase()))
            .concat();
        let fix = server.advice_to_grant(&format!("'~{namespace}:*'{grants}"));
        return vec![DoctorFinding::around(
            "access",
            FindingSeverity::Error,
            place,
            message,
            fix,
        )];
    }

    let mut by_feature: BTreeMap<FeatureNeedingRedisCommand, Vec<String>> = BTreeMap::new();
    for command in refused {
        let feature = FeatureNeedingRedisCommand::for_command(command);
        by_feature
            .entry(feature)
            .or_default()
            .push(command.to_lowercase());
    }

    let mut findings = Vec::new();
    for (feature, names) in by_feature {
        let grants: Vec<String> = names.iter().map(|name| format!("+{name}")).collect();
        let mut rules = grants.join(" ");
        if feature == FeatureNeedingRedisCommand::WakeUps {
            rules += &format!(" '&{namespace}:*'");
        }

        let activity = feature.activity();
        let message = format!("this user may not {activity}: {}", names.join(", "));
        findings.push(DoctorFinding::around(
            "access",
            feature.severity_if_refused(),
            place,
            message,
            server.advice_to_grant(&rules),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_commands_are_reported_with_the_rule_that_grants_them() {
        let server = RedisServerInfo::from_replies(
            RestrictedCommandReply::Denied,
            RestrictedCommandReply::Denied,
        );
        let refused: Vec<String> = [
            "HSET",
            "EXPIRE",
            "TIME",
            "WAIT",
            "SCAN",
            "PUBLISH",
            "ZLEXCOUNT",
        ]
        .map(str::to_owned)
        .to_vec();
        let findings = findings_for_refused(&refused, "shop", "there", &server);
        let fixes: Vec<_> = findings
            .iter()
            .map(|f| (f.severity, f.fix.as_deref().unwrap_or_default()))
            .filter_map(|(severity, fix)| Some((severity, fix.split_once(" # then")?.0)))
            .collect();
        assert_eq!(
            fixes,
            [
                (
                    FindingSeverity::Error,
                    "redis-cli ACL SETUSER <user> +hset +time +zlexcount"
                ),
                (
                    FindingSeverity::Error,
                    "redis-cli ACL SETUSER <user> +expire +wait"
                ),
                (
                    FindingSeverity::Warning,
                    "redis-cli ACL SETUSER <user> +scan"
                ),
                (
                    FindingSeverity::Warning,
                    "redis-cli ACL SETUSER <user> +publish '&shop:*'"
                ),
            ]
        );
        let all: Vec<String> = KEY_COMMANDS.map(str::to_owned).to_vec();
        let findings = findings_for_refused(&all, "shop", "there", &server);
        assert_eq!(findings.len(), 1);
        assert!(
            findings[0].message.contains("the keys shop:*"),
            "{findings:?}"
        );
        assert_eq!(findings_for_refused(&[], "shop", "there", &server), []);
    }
}
