//! Gives keys to the jobs of kinds whose manifest names a payload field for them.
//!
//! Such jobs are claimed twice. The first claim takes them from their lane whatever the kind's limits, and they move to
//! the lane for keys. Only a claim from there starts them.

use std::collections::HashSet;

use hourhand_core::job::{Job, KEY_BYTES_MAX, Key};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_store::{ClaimedJob, FleetLimits, GetsKey, LaneClaim, Limits};
use serde_json::Value;

use crate::shared::served::Served;

/// Whether the jobs of a lane get their keys from their payloads. A kind may be too long for a lane for keys.
pub(crate) fn needs_keys(served: &Served, claim: &LaneClaim) -> bool {
    let has_from = || {
        served
            .handler(&claim.lane.kind)
            .is_some_and(|handler| handler.fleet.key_from.is_some())
    };
    claim.fleet.is_some() && has_from() && claim.lane.for_keys().is_for_keys()
}

/// The two lanes for a claim that takes only the jobs that have not been looked at for a key.
pub(crate) fn without_keys(claim: &LaneClaim) -> [LaneClaim; 2] {
    // With shards, `fleet` also brings the jobs into the shard that has the keys.
    let plain = LaneClaim {
        fleet: Some(FleetLimits::default()),
        kind_max: None,
        ..claim.clone()
    };
    [
        plain,
        LaneClaim {
            kind_max: Some(0),
            ..with_keys(claim)
        },
    ]
}

/// The lane for a claim that takes only the other jobs.
pub(crate) fn with_keys(claim: &LaneClaim) -> LaneClaim {
    LaneClaim {
        lane: claim.lane.for_keys(),
        ..claim.clone()
    }
}

/// Sets the key that a job's payload has, unless the job has one or is an event. Returns whether it did.
fn find_key(served: &Served, job: &mut Job) -> bool {
    let handler = served
        .handler(&job.kind)
        .filter(|_| job.key().is_none() && job.event().is_none());
    let key = handler.and_then(|handler| key_at(&job.payload, handler.fleet.key_from.as_deref()?));
    key.map(|key| Key::Limit(&key).put(&mut job.meta)).is_some()
}

/// The job with the key of its payload, if that has one.
pub(crate) fn with_its_key(served: &Served, mut claimed: ClaimedJob) -> GetsKey {
    find_key(served, &mut claimed.job);
    GetsKey {
        job: claimed,
        rate: None,
    }
}

/// Removes from `jobs` those that have passed the line of their key. A client that predates keys enqueues a job with a key
/// into the ordinary lane. And a job that had no key may have one after an edit, or under a new manifest.
pub(crate) fn take_misplaced(served: &Served, jobs: &mut Vec<ClaimedJob>) -> Vec<GetsKey> {
    let is_misplaced = |claimed: &mut ClaimedJob| match claimed.lane.is_for_keys() {
        true => find_key(served, &mut claimed.job),
        false => claimed.job.key().is_some(),
    };
    jobs.extract_if(.., is_misplaced)
        .map(|job| GetsKey { job, rate: None })
        .collect()
}

/// The kinds for which the log has said that ordering keys pass their limits for each key.
#[derive(Default)]
pub(crate) struct PassedLimits(HashSet<Name>);

impl PassedLimits {
    pub(crate) fn warn(&mut self, lanes: &[LaneClaim], jobs: &[ClaimedJob]) {
        let limited = lanes.iter().filter(|claim| {
            claim
                .fleet
                .is_some_and(|fleet| fleet.key != Limits::default())
        });
        for kind in limited.map(|claim| &claim.lane.kind) {
            let passes = |claimed: &&ClaimedJob| {
                claimed.job.kind == *kind && matches!(claimed.job.key(), Some(Key::Ordering(_)))
            };
            if let Some(claimed) = jobs.iter().find(passes)
                && self.0.insert(kind.clone())
            {
                tracing::warn!(%kind, job = %claimed.job.id, "the limits of [fleet.key] do not apply to jobs with an ordering key");
            }
        }
    }
}

/// The value at a JSON pointer in the payload, as text, truncated if long. `None` if it is missing, empty, `null`, an object or an array.
fn key_at(payload: &[u8], pointer: &str) -> Option<String> {
    let payload: Value = serde_json::from_slice(payload).ok()?;
    let text = match payload.pointer(pointer)? {
        Value::String(text) => text.replace(char::is_control, "?"),
        Value::Number(number) => number.to_string(),
        Value::Bool(is) => is.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => return None,
    };
    Some(capped(text, KEY_BYTES_MAX)).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_text_at_its_place() {
        let payload = r#"{"customer":{"id":9007199254740993,"name":"a\nb"},"tags":["x"],"none":null,"is":true}"#;
        for (pointer, key) in [
            ("/customer/id", Some("9007199254740993")),
            ("/customer/name", Some("a?b")),
            ("/tags/0", Some("x")),
            ("/is", Some("true")),
            ("/none", None),
            ("/tags", None),
            ("/nothing", None),
        ] {
            assert_eq!(
                key_at(payload.as_bytes(), pointer).as_deref(),
                key,
                "{pointer}"
            );
        }
        assert_eq!(key_at(b"no JSON", "/a"), None);
        assert_eq!(
            key_at(format!(r#"{{"a":"{}"}}"#, "k".repeat(500)).as_bytes(), "/a")
                .map(|key| key.len()),
            Some(200)
        );
    }
}
