//! Commands on a whole store.

pub(crate) mod copy;
pub(crate) mod doctor;
pub(crate) mod shards;
