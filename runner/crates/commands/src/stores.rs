//! Commands on a whole store.

pub mod copy;
pub mod doctor;
pub mod shards;
