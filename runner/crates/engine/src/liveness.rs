//! The runner's session, and its contact with the store.

pub(crate) mod contact;
pub(crate) mod heartbeat;
pub(crate) mod heartbeat_listener;
pub(crate) mod loss_recorder;
pub(crate) mod loss_recovery;
pub(crate) mod session;
pub(crate) mod store_handle;
pub(crate) mod store_health;
