//! The store on a Redis Cluster, and its shards.

mod names;
mod shards;
mod shards_moving;
mod shards_random;

use conformance::fixture::Fixture;
use conformance::fixtures::cluster::ClusterFixture;

#[cfg(feature = "cluster")]
conformance::conformance!(one_shard, super::ClusterFixture<1>);
#[cfg(feature = "cluster")]
conformance::conformance!(three_shards, super::ClusterFixture<3>);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_step_agrees_on_a_cluster_whose_slot_moves_and_whose_primary_dies() {
    let fixture = ClusterFixture::start().await;
    conformance::model::run_on_a_changing_cluster(fixture).await;
}
