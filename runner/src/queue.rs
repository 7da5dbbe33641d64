//! The stores: their contract, [`Store`], and its implementations for [`redis`] and [`sqlite`].

pub use hourhand_redis as redis;
pub use hourhand_sqlite as sqlite;
pub use hourhand_store::*;
