//! The Redis store as `hourhand::queue::redis` exports it, with the names that released
//! programs use.

#[doc(hidden)]
pub use self::{
    LuaScriptMutation as ScriptEdit, RawJobData as Raw, ShardStatus as ShardSeen,
    ShardingOverview as Sharding,
};
pub use crate::{
    ClusterStore, LuaScriptMutation, RedisOptions, RedisStore, SHARDS_MAX, ShardStatus,
    ShardingOverview, check_url, is_cluster, script_texts,
};
#[doc(hidden)]
pub use crate::{RawJobData, RedisUrl, read_view};
