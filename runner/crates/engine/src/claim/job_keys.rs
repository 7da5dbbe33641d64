//! Gives keys to the jobs of kinds whose manifest names a payload field for them.
//!
//! Such jobs are claimed twice. The first claim takes them from their lane whatever the kind's
//! limits, and they move to the lane for keys. Only a claim from there starts them.

use hourhand_core::job::{ConcurrencyKey, Job, KEY_BYTES_MAX};
use hourhand_core::outcome::capped;
use hourhand_store::{ClaimedJob, FleetLimits, JobKeyAssignment, LaneClaimRequest};
use serde_json::Value;

use crate::shared::served::ServedHandlers;

/// Whether the jobs of a lane get their keys from their payloads.
pub(crate) fn needs_keys(served: &ServedHandlers, claim: &LaneClaimRequest) -> bool {
    if claim.fleet.is_none() {
        return false;
    }

    let handler = served.handler(&claim.lane.kind);
    let has_key_field = handler.is_some_and(|handler| handler.fleet.key_from.is_some());
    // A kind's name may be too long to have a lane for keys.
    has_key_field && claim.lane.for_keys().is_for_keys()
}

/// The two lanes for a claim that takes only the jobs that have not been checked for a key.
pub(crate) fn unkeyed_lane_claims(claim: &LaneClaimRequest) -> [LaneClaimRequest; 2] {
    // With shards, `fleet` also brings the jobs into the shard that has the keys.
    let plain = LaneClaimRequest {
        fleet: Some(FleetLimits::default()),
        kind_max: None,
        ..claim.clone()
    };
    let keyed = LaneClaimRequest {
        kind_max: Some(0),
        ..keyed_lane_claim(claim)
    };
    [plain, keyed]
}

/// The lane for a claim that takes only the jobs that have been checked for a key.
pub(crate) fn keyed_lane_claim(claim: &LaneClaimRequest) -> LaneClaimRequest {
    LaneClaimRequest {
        lane: claim.lane.for_keys(),
        ..claim.clone()
    }
}

/// Sets a job's key from its payload, if the job takes one. Returns whether it set one.
fn set_key_from_payload(served: &ServedHandlers, job: &mut Job) -> bool {
    let Some(handler) = served.handler(&job.kind) else {
        return false;
    };
    if !job.takes_key_from_payload() {
        return false;
    }

    if let Some(pointer) = handler.fleet.key_from.as_deref()
        && let Some(key) = key_at_pointer(&job.payload, pointer)
    {
        ConcurrencyKey::Limit(&key).put(&mut job.meta);
        return true;
    }
    false
}

/// The job with the key of its payload, if that has one.
pub(crate) fn with_payload_key(
    served: &ServedHandlers,
    mut claimed: ClaimedJob,
) -> JobKeyAssignment {
    set_key_from_payload(served, &mut claimed.job);
    JobKeyAssignment {
        job: claimed,
        rate: None,
    }
}

/// Removes from `jobs` those that were claimed without regard to their key.
///
/// A client that predates keys enqueues a job with a key into the ordinary lane. And a job that had
/// no key may have one after an edit, or under a new manifest.
pub(crate) fn take_misplaced(
    served: &ServedHandlers,
    jobs: &mut Vec<ClaimedJob>,
) -> Vec<JobKeyAssignment> {
    let is_misplaced = |claimed: &mut ClaimedJob| {
        if claimed.lane.is_for_keys() {
            set_key_from_payload(served, &mut claimed.job)
        } else {
            claimed.job.key().is_some()
        }
    };

    jobs.extract_if(.., is_misplaced)
        .map(|job| JobKeyAssignment { job, rate: None })
        .collect()
}

/// Whether the job's ordering key would let it exceed the limits of the key in its payload. A job waits for only one key.
pub(crate) fn bypasses_key_limits(served: &ServedHandlers, job: &Job) -> bool {
    let Some(ConcurrencyKey::Ordering(ordering_key)) = job.key() else {
        return false;
    };
    let Some(handler) = served.handler(&job.kind) else {
        return false;
    };
    let pointer = handler.fleet.key_from.as_deref();
    let Some(limit_key) = pointer.and_then(|pointer| key_at_pointer(&job.payload, pointer)) else {
        return false;
    };

    // Jobs of one ordering key run one at a time, which satisfies any concurrency.
    limit_key != ordering_key || handler.fleet.limits.key.rate.is_some()
}

/// The value at a JSON pointer in the payload, as text, truncated if long. `None` if it is missing,
/// empty, `null`, an object or an array.
fn key_at_pointer(payload: &[u8], pointer: &str) -> Option<String> {
    let payload: Value = serde_json::from_slice(payload).ok()?;
    let text = match payload.pointer(pointer)? {
        Value::String(text) => text.replace(char::is_control, "?"),
        Value::Number(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => return None,
    };

    let key = capped(text, KEY_BYTES_MAX);
    (!key.is_empty()).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_scalar_at_the_json_pointer() {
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
                key_at_pointer(payload.as_bytes(), pointer).as_deref(),
                key,
                "{pointer}"
            );
        }

        assert_eq!(key_at_pointer(b"no JSON", "/a"), None);
        assert_eq!(
            key_at_pointer(format!(r#"{{"a":"{}"}}"#, "k".repeat(500)).as_bytes(), "/a")
                .map(|key| key.len()),
            Some(200)
        );
    }
}
