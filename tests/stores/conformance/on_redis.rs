//! The fixture of the Redis store, and claims about its inside.

pub(crate) mod mixed_versions;
pub(crate) mod redis_audit;
pub(crate) mod redis_corruption;
pub(crate) mod redis_enqueue_ways;
pub(crate) mod redis_fixture;
pub(crate) mod redis_heads;
pub(crate) mod redis_internals;
pub(crate) mod redis_short_ways;
