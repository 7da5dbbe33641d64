//! The stores that a [`Client`](crate::client::Client) can enqueue to, and their answers.

pub use hourhand_store::{EnqueueDisposition, EnqueueReply, StoreError};

/// Redis: one server, the primary of some sentinels, or a cluster.
pub mod redis {
    pub use hourhand_redis::{ClusterStore, RedisOptions, RedisStore};
}

/// The embedded store.
pub mod sqlite {
    pub use hourhand_sqlite::{Durability, SqliteOptions, SqliteStore};
}
