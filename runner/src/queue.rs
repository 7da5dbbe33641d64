//! The stores: their contract, [`Store`], and its implementations for [`redis`] and [`sqlite`].

pub use hourhand_redis as redis;
pub use hourhand_sqlite as sqlite;
pub use hourhand_store::maintain::{copy, examination, finding};
pub use hourhand_store::records::{canaries, journals, minutes, schedules};
pub use hourhand_store::*;
