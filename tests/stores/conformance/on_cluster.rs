//! The fixture of a Redis Cluster, and claims about shards.

pub(crate) mod cluster_fixture;
pub(crate) mod names;
pub(crate) mod shards;
pub(crate) mod shards_moving;
pub(crate) mod shards_random;
