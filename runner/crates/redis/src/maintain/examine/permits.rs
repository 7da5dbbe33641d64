//! Checks the Redis user's ACL permissions with one script, so that a missing one is found before a call fails.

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
    pub(super) async fn refusals(&self, server: &Server) -> Result<Vec<Finding>, StoreError> {
        let place = self.connection.place();
        let channel = self.keys.wake_channel();
        let mut args: Vec<&str> = vec![&channel];
        let [on_key, on_nothing] = OF_REPLICAS;
        let waits = self.replicas_wanted() > 0;
        args.extend(ON_KEYS);
        args.extend(OF_GATES);
        args.extend(OF_REPLAYS);
        args.extend(waits.then_some(on_key));
        args.push("");
        args.extend(ON_NOTHING);
        args.extend(waits.then_some(on_nothing));
        args.push("");
        args.extend(ON_CHANNEL);
        let keys = [self.keys.global("seq")];
        let mut refused = Vec::new();
        match self
            .connection
            .script(&self.scripts.check_permissions, &keys, &args, Repeat::Once)
            .await
        {
            Ok(reply) => {
                let mut items = Items::of(reply)?;
                while !items.is_empty() {
                    refused.push(items.text()?);
                }
            }
            // The user may not run scripts, or may not use the key.
            Err(error) if error.is_caused_by(Cause::Permission) => {
                if self.look(redis::cmd("GET").arg(keys[0])).await? != Looked::Denied {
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
        let mut found = judge(&refused, self.keys.namespace().as_str(), place, server);
        if found.is_empty() {
            found.extend(self.refused_beside(server).await?);
        }
        // With no replica to wait for, WAIT returns at once.
        if waits && self.look(redis::cmd("WAIT").arg(0).arg(1)).await? == Looked::Unknown {
            let message =
                "it has no command WAIT, which wait_replicas needs: no enqueue is acknowledged";
            found.push(Finding::around(
                "replication",
                Severity::Error,
                place,
                message,
                "set wait_replicas to 0",
            ));
        }
        Ok(found)
    }

    /// Checks access to the keys of gates, API tokens, schedules, journals and run counts. These keys have other prefixes
    /// than the keys of jobs, and a user's ACL may cover only the jobs.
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
        let answers = [
            (
                gates,
                self.connection
                    .command(&self.keys.gates_question(), Repeat::Once)
                    .await
                    .map(drop),
            ),
            (tokens, self.tokens().await.map(drop)),
            (schedules, self.schedules_due().await.map(drop)),
            // Any minute will do: the permission is the same for all.
            (minutes, self.runs_since(u64::MAX).await.map(drop)),
            (
                journals,
                self.connection
                    .command(&self.keys.journals_question(), Repeat::Once)
                    .await
                    .map(drop),
            ),
        ];
        let mut found = Vec::new();
        for ((keys, consequence), answer) in answers {
            match answer {
                Err(error) if error.is_caused_by(Cause::Permission) => found.push(Finding::around(
                    "access",
                    Severity::Warning,
                    self.connection.place(),
                    format!("this user may not use the key {keys}: {consequence}"),
                    server.grant(&format!("'~{keys}'")),
                )),
                answer => answer?,
            }
        }
        Ok(found)
    }
}

/// The finding about refused commands.
fn judge(refused: &[String], namespace: &str, place: &str, server: &Server) -> Vec<Finding> {
    let is = |command: &str, list: &[&str]| list.contains(&command);
    let mut found = Vec::new();
    if ON_KEYS
        .iter()
        .all(|command| refused.iter().any(|known| known == command))
    {
        // The reply doesn't show whether the permission for the keys or for the commands is missing.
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
    let mut tell = |severity, what: &str, list: Vec<&str>| {
        if !list.is_empty() {
            let names: Vec<String> = list.iter().map(|name| name.to_lowercase()).collect();
            let grants: Vec<String> = names.iter().map(|name| format!("+{name}")).collect();
            let channels = if list.iter().any(|c| is(c, &ON_CHANNEL)) {
                format!(" '&{namespace}:*'")
            } else {
                String::new()
            };
            found.push(Finding::around(
                "access",
                severity,
                place,
                format!("this user may not {what}: {}", names.join(", ")),
                server.grant(&format!("{}{channels}", grants.join(" "))),
            ));
        }
    };
    let of = |list: &dyn Fn(&str) -> bool| {
        refused
            .iter()
            .map(String::as_str)
            .filter(|c| list(c))
            .collect()
    };
    let beside = |c: &str| {
        is(c, &OF_THE_DOCTOR)
            || is(c, &ON_CHANNEL)
            || is(c, &OF_REPLICAS)
            || is(c, &OF_GATES)
            || is(c, &OF_REPLAYS)
    };
    tell(Severity::Error, "do what jobs need", of(&|c| !beside(c)));
    tell(
        Severity::Error,
        "wait for replicas, as wait_replicas asks",
        of(&|c| is(c, &OF_REPLICAS)),
    );
    tell(
        Severity::Warning,
        "give jobs keys, or limit kinds over all runners",
        of(&|c| is(c, &OF_GATES)),
    );
    tell(
        Severity::Warning,
        "read journals for replays",
        of(&|c| is(c, &OF_REPLAYS)),
    );
    tell(
        Severity::Warning,
        "do what the doctor needs",
        of(&|c| is(c, &OF_THE_DOCTOR)),
    );
    tell(
        Severity::Warning,
        "signal that jobs have come, so they may start up to a second late",
        of(&|c| is(c, &ON_CHANNEL)),
    );
    found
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
        let found = judge(&refused, "shop", "there", &server);
        let said: Vec<_> = found
            .iter()
            .map(|f| (f.severity, f.fix.as_deref().unwrap_or_default()))
            .filter_map(|(severity, fix)| Some((severity, fix.split_once(" # then")?.0)))
            .collect();
        assert_eq!(
            said,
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
        let found = judge(&all, "shop", "there", &server);
        assert_eq!(found.len(), 1);
        assert!(found[0].message.contains("the keys shop:*"), "{found:?}");
        assert_eq!(judge(&[], "shop", "there", &server), []);
    }
}
