//! Commands on a whole store.

pub mod copy;
pub mod doctor;
mod migrate;
pub mod shards;
