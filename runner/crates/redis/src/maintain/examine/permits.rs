//! Checks the Redis user's ACL permissions with one script, so that a missing one is found before a
//! call fails.

use std::collections::BTreeMap;

use hourhand_store::{ApiTokens, Cause, Finding, MinuteCounts, Schedules, Severity, StoreError};

use super::server::{Looked, Server};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::reply::Items;

/// The commands on keys in scripts and calls.
const ON_KEYS: [&str; 36] = [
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
    "ZRANGE",
    "ZRANGEBYSCORE",
    "ZREM",
    "ZREMRANGEBYRANK",
    "ZREVRANGE",
    "ZSCAN",
    "ZSCORE",
];
/// More commands for jobs with keys, and for limits over all runners.
const OF_GATES: [&str; 3] = ["HRANDFIELD", "ZLEXCOUNT", "ZRANGEBYLEX"];
/// More commands to read journals.
const OF_REPLAYS: [&str; 1] = ["ZMSCORE"];
/// More commands for enqueues that wait for replicas, one with a key and one without.
const OF_REPLICAS: [&str; 2] = ["EXPIRE", "WAIT"];
/// Commands without keys.
const ON_NOTHING: [&str; 4] = ["TIME", "SCAN", "MULTI", "EXEC"];
/// The commands on the channel of wake-ups.
const ON_CHANNEL: [&str; 2] = ["PUBLISH", "SUBSCRIBE"];
/// Commands that only the doctor uses. Runners work without them.
const OF_THE_DOCTOR: [&str; 9] = [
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
    pub(super) async fn refusals(&self, server: &Server) -> Result<Vec<Finding>, StoreError> {
        let place = self.connection.label();
        let channel = self.keys.wake_channel();
        let waits_for_replicas = self.replicas_wanted() > 0;

        let keys = [self.keys.global("seq")];
        let args = commands_to_check(&channel, waits_for_replicas);
        let reply = self
            .connection
            .script(&self.scripts.check_permissions, &keys, &args, Repeat::Once)
            .await;

        let mut refused = Vec::new();
        match reply {
            Ok(reply) => {
                let mut items = Items::of(reply)?;
                while !items.is_empty() {
                    refused.push(items.text()?);
                }
            }
            // The user may not run scripts, or may not use the key.
            Err(error) if error.is_caused_by(Cause::Permission) => {
                let get_reply = self.look(redis::cmd("GET").arg(keys[0])).await?;
                if get_reply != Looked::Denied {
                    let message = format!("this user may not run scripts: {}", error.text());
                    let fix =
                        server.grant(&format!("+eval +evalsha '~{}:*'", self.keys.namespace()));
                    return Ok(vec![Finding::around(
                        "access",
                        Severity::Error,
                        place,
                        message,
                        fix,
                    )]);
                }
                refused = ON_KEYS.map(str::to_owned).to_vec();
            }
            Err(StoreError::Refused(_)) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        }

        let mut findings = judge(&refused, self.keys.namespace().as_str(), place, server);
        if findings.is_empty() {
            findings.extend(self.refused_beside(server).await?);
        }

        // With no replica to wait for, WAIT returns at once.
        if waits_for_replicas
            && self.look(redis::cmd("WAIT").arg(0).arg(1)).await? == Looked::Unknown
        {
            let message =
                "it has no command WAIT, which wait_replicas needs: no enqueue is acknowledged";
            findings.push(Finding::around(
                "replication",
                Severity::Error,
                place,
                message,
                "set wait_replicas to 0",
            ));
        }
        Ok(findings)
    }

    /// Checks access to the keys of gates, API tokens, schedules, journals and run counts. These
    /// keys have other prefixes than the keys of jobs, and a user's ACL may cover only the jobs.
    async fn refused_beside(&self, server: &Server) -> Result<Vec<Finding>, StoreError> {
        let tokens = (
            self.keys.tokens(),
            "the HTTP API of its runners accepts no token",
        );
        let schedules = (
            self.keys.schedules_pattern(),
            "its runners fire no schedules",
        );
        let minutes = (
            self.keys.minutes(),
            "charts don't show what its runners did",
        );
        let journals = (
            self.keys.journals_pattern(),
            "its runners record no attempts for replays",
        );
        let gates = (
            self.keys.gates_pattern(),
            "jobs can't have keys, and kinds no limits over all runners",
        );

        let try_probe = async |probe: redis::Cmd| {
            self.connection
                .command(&probe, Repeat::Once)
                .await
                .map(drop)
        };
        let probes = [
            (gates, try_probe(self.keys.gates_question()).await),
            (tokens, self.tokens().await.map(drop)),
            (schedules, self.schedules_due().await.map(drop)),
            // Any minute will do: the permission is the same for all.
            (minutes, self.runs_since(u64::MAX).await.map(drop)),
            (journals, try_probe(self.keys.journals_question()).await),
        ];

        let mut findings = Vec::new();
        for ((keys, consequence), result) in probes {
            match result {
                Err(error) if error.is_caused_by(Cause::Permission) => {
                    findings.push(Finding::around(
                        "access",
                        Severity::Warning,
                        self.connection.label(),
                        format!("this user may not use the key {keys}: {consequence}"),
                        server.grant(&format!("'~{keys}'")),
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
    let [expire, wait] = OF_REPLICAS;
    let mut args = vec![channel];

    args.extend(ON_KEYS);
    args.extend(OF_GATES);
    args.extend(OF_REPLAYS);
    args.extend(waits_for_replicas.then_some(expire));
    args.push("");

    args.extend(ON_NOTHING);
    args.extend(waits_for_replicas.then_some(wait));
    args.push("");

    args.extend(ON_CHANNEL);
    args
}

/// The feature that needs a command, in the order of the findings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CommandPurpose {
    Jobs,
    Replicas,
    Gates,
    Replays,
    Doctor,
    WakeUps,
}

impl CommandPurpose {
    fn for_command(command: &str) -> Self {
        if OF_REPLICAS.contains(&command) {
            Self::Replicas
        } else if OF_GATES.contains(&command) {
            Self::Gates
        } else if OF_REPLAYS.contains(&command) {
            Self::Replays
        } else if OF_THE_DOCTOR.contains(&command) {
            Self::Doctor
        } else if ON_CHANNEL.contains(&command) {
            Self::WakeUps
        } else {
            Self::Jobs
        }
    }

    fn severity_if_refused(self) -> Severity {
        match self {
            Self::Jobs | Self::Replicas => Severity::Error,
            Self::Gates | Self::Replays | Self::Doctor | Self::WakeUps => Severity::Warning,
        }
    }

    /// Completes the sentence "this user may not …".
    fn activity(self) -> &'static str {
        match self {
            Self::Jobs => "do what jobs need",
            Self::Replicas => "wait for replicas, as wait_replicas asks",
            Self::Gates => "give jobs keys, or limit kinds over all runners",
            Self::Replays => "read journals for replays",
            Self::Doctor => "do what the doctor needs",
            Self::WakeUps => "signal that jobs have come, so they may start up to a second late",
        }
    }
}

/// One finding for each feature that has refused commands, with the ACL rules that grant them.
fn judge(refused: &[String], namespace: &str, place: &str, server: &Server) -> Vec<Finding> {
    let is_refused = |command: &&str| refused.iter().any(|name| name == command);
    if ON_KEYS.iter().all(is_refused) {
        // The reply doesn't show whether the permission for the keys or for the commands is
        // missing.
        let message = format!(
            "this user may not use the keys {namespace}:*, or none of the commands on them"
        );
        let grants = ON_KEYS
            .map(|command| format!(" +{}", command.to_lowercase()))
            .concat();
        let fix = server.grant(&format!("'~{namespace}:*'{grants}"));
        return vec![Finding::around(
            "access",
            Severity::Error,
            place,
            message,
            fix,
        )];
    }

    let mut by_purpose: BTreeMap<CommandPurpose, Vec<String>> = BTreeMap::new();
    for command in refused {
        let purpose = CommandPurpose::for_command(command);
        by_purpose
            .entry(purpose)
            .or_default()
            .push(command.to_lowercase());
    }

    let mut findings = Vec::new();
    for (purpose, names) in by_purpose {
        let grants: Vec<String> = names.iter().map(|name| format!("+{name}")).collect();
        let mut rules = grants.join(" ");
        if purpose == CommandPurpose::WakeUps {
            rules += &format!(" '&{namespace}:*'");
        }

        let activity = purpose.activity();
        let message = format!("this user may not {activity}: {}", names.join(", "));
        findings.push(Finding::around(
            "access",
            purpose.severity_if_refused(),
            place,
            message,
            server.grant(&rules),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_refused_is_named_with_the_rule_that_grants_it() {
        let server = Server::read(Looked::Denied, Looked::Denied);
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
        let findings = judge(&refused, "shop", "there", &server);
        let fixes: Vec<_> = findings
            .iter()
            .map(|f| (f.severity, f.fix.as_deref().unwrap_or_default()))
            .filter_map(|(severity, fix)| Some((severity, fix.split_once(" # then")?.0)))
            .collect();
        assert_eq!(
            fixes,
            [
                (Severity::Error, "redis-cli ACL SETUSER <user> +hset +time"),
                (
                    Severity::Error,
                    "redis-cli ACL SETUSER <user> +expire +wait"
                ),
                (Severity::Warning, "redis-cli ACL SETUSER <user> +zlexcount"),
                (Severity::Warning, "redis-cli ACL SETUSER <user> +scan"),
                (
                    Severity::Warning,
                    "redis-cli ACL SETUSER <user> +publish '&shop:*'"
                ),
            ]
        );
        let all: Vec<String> = ON_KEYS.map(str::to_owned).to_vec();
        let findings = judge(&all, "shop", "there", &server);
        assert_eq!(findings.len(), 1);
        assert!(
            findings[0].message.contains("the keys shop:*"),
            "{findings:?}"
        );
        assert_eq!(judge(&[], "shop", "there", &server), []);
    }
}
