//! The number of the layout: which keys there are, and what they hold.
//!
//! A program that is older than the data refuses it before it writes. It reads the number on each new connection. A
//! runner also sends its own with each heartbeat (lua/heartbeat.lua), so a running one notices too. The heartbeat
//! writes the number if there is none.
//!
//! The first programs of layout 1 neither write nor read the number, and may run beside newer ones. So data that they
//! cannot handle must lie where they do not look, whatever the number is.

use redis::Cmd;

use super::errors::refusal;
use super::keys::Keys;
use super::login::Answer;
use crate::queue::StoreError;

/// The layout of a namespace with shards. Without them it has 1, so that earlier versions can work on it. Any change of
/// keys or values that the version before would misread needs a higher number.
pub(super) const WITH_SHARDS: u64 = 2;

/// The highest layout that a store with these keys can work on.
pub(super) fn known(keys: &Keys) -> u64 {
    if keys.shard().is_some() { WITH_SHARDS } else { 1 }
}

/// The field of the key `meta` with the number. Without it, the data has layout 1.
const FIELD: &str = "layout";

/// Asks for the number.
pub(super) fn question(keys: &Keys) -> Cmd {
    let mut ask = redis::cmd("HGET");
    ask.arg(keys.global("meta")).arg(FIELD);
    ask
}

/// Refuses data of a newer layout, by the answer to [`question`].
///
/// # Errors
/// [`StoreError::Refused`] with both numbers, or the server's answer if it is not ready.
pub(super) fn check(answer: &Answer, keys: &Keys, place: &str) -> Result<(), StoreError> {
    match answer {
        Ok(number) => match number.parse::<u64>() {
            Ok(layout) if layout > known(keys) => Err(StoreError::Refused(newer(place, number))),
            _ => Ok(()),
        },
        Err(reason) => match refusal(reason, place) {
            // A missing permission, or foreign data under our name. The calls will report it.
            StoreError::Refused(_) => Ok(()),
            error => Err(error),
        },
    }
}

/// The refusal of data of a newer layout.
pub(super) fn newer(place: &str, number: &str) -> String {
    if number == WITH_SHARDS.to_string() {
        return format!(
            "{place} holds a namespace with shards: expected the URL of its cluster (redis+cluster://), and in a Rust program \
             `ClusterStore` instead of `RedisStore`"
        );
    }
    format!(
        "{place} holds data of layout {number}, and this Hourhand knows layouts up to {WITH_SHARDS}: use a newer Hourhand"
    )
}
