//! The layout version, which defines the Redis keys that exist and what they hold.
//!
//! A program rejects data with a newer layout before it writes anything. It reads the version on
//! each new connection. A runner also sends its own version with each heartbeat
//! (lua/work/heartbeat.lua), so a running one detects a newer layout too. The heartbeat stores the
//! version if there is none.
//!
//! The earliest programs with layout 1 neither write nor read the version, and may run alongside
//! newer ones. So data that they cannot handle must be stored where they do not look, whatever the
//! version is.

use redis::Cmd;

use super::keys::RedisKeyNames;

/// The layout version of a namespace with shards. Without shards it is 1. Any change of keys or
/// values that the previous release would misread needs a higher version.
pub(crate) const SHARDED_LAYOUT: u64 = 2;
const UNSHARDED_LAYOUT: u64 = 1;

/// The highest layout that a store with these keys can work on.
pub(crate) fn max_supported(keys: &RedisKeyNames) -> u64 {
    if keys.shard().is_some() {
        SHARDED_LAYOUT
    } else {
        UNSHARDED_LAYOUT
    }
}

/// The field of the key `meta` that holds the layout version. Without it, the data has layout 1.
const LAYOUT_FIELD: &str = "layout";

/// The command that reads the layout version.
pub(crate) fn read_command(keys: &RedisKeyNames) -> Cmd {
    let mut cmd = redis::cmd("HGET");
    cmd.arg(keys.global("meta")).arg(LAYOUT_FIELD);
    cmd
}

/// The error message for data with a newer layout.
pub(crate) fn too_new_message(label: &str, version: &str) -> String {
    if version == SHARDED_LAYOUT.to_string() {
        return format!(
            "{label} holds a namespace with shards: expected the URL of its cluster (redis+cluster://), and in a Rust program \
             `ClusterStore` instead of `RedisStore`"
        );
    }
    format!(
        "{label} holds data of layout {version}, and this Hourhand knows layouts up to {SHARDED_LAYOUT}: use a newer Hourhand"
    )
}
