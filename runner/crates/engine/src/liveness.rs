//! The runner's session, and its contact with the store.

pub(crate) mod contact;
pub(crate) mod data_loss;
pub(crate) mod heartbeat;
pub(crate) mod rollback;
pub(crate) mod session;
pub(crate) mod store_health;
pub(crate) mod store_link;
