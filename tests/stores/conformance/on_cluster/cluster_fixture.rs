//! The fixture of a cluster of three nodes, with a namespace of up to three shards: one on each node.

use std::sync::Arc;

use hourhand_core::job::JobView;
use hourhand_redis::{ClusterStore, RedisOptions};
use hourhand_store::{IdMemory, Lane, SessionId};

use async_trait::async_trait;
use futures_util::future::join_all;
use parking_lot::Mutex;
use redis::Commands;

use crate::cluster::Cluster;
use crate::conformance::fixture::{Fixture, NAMESPACE, PATIENCE, name};
use crate::conformance::on_redis::redis_fixture::{RedisFixture, faults};

pub(crate) struct ClusterFixture<const SHARDS: usize> {
    pub(crate) cluster: Arc<Mutex<Cluster>>,
    /// For direct access to their data.
    pub(crate) shards: Vec<RedisFixture>,
    store: ClusterStore,
}

/// Another program on a cluster, which knows no map yet.
pub(crate) fn connect(
    cluster: &Mutex<Cluster>,
    namespace: &str,
    options: RedisOptions,
) -> ClusterStore {
    ClusterStore::connect(&cluster.lock().url(), &name(namespace), options).expect("a URL")
}

async fn with_shards(
    cluster: &Mutex<Cluster>,
    namespace: &str,
    shards: usize,
    id_memory: IdMemory,
) -> ClusterStore {
    let store = connect(
        cluster,
        namespace,
        RedisOptions {
            id_memory,
            script_edits: faults(),
            call_timeout: PATIENCE,
            connect_timeout: PATIENCE,
            ..RedisOptions::default()
        },
    );
    store.set_shards(shards).await.expect("shards");
    store
}

impl<const SHARDS: usize> ClusterFixture<SHARDS> {
    /// The first shard that has had jobs of this lane.
    fn shard_with(&self, lane: &Lane) -> &RedisFixture {
        let lane = format!("{}:{}", lane.queue, lane.kind);
        let has = |shard: &&RedisFixture| {
            shard
                .client()
                .sismember(shard.key("lanes"), &lane)
                .expect("a set")
        };
        self.shards.iter().find(has).unwrap_or(&self.shards[0])
    }
}

#[async_trait]
impl<const SHARDS: usize> Fixture for ClusterFixture<SHARDS> {
    type S = ClusterStore;

    async fn start() -> Self {
        let cluster = Arc::new(Mutex::new(Cluster::start()));
        let shards = (0..SHARDS)
            .map(|shard| RedisFixture::on_cluster(&cluster, shard))
            .collect();
        let store = with_shards(&cluster, NAMESPACE, SHARDS, IdMemory::default()).await;
        Self {
            cluster,
            shards,
            store,
        }
    }

    fn store(&self) -> &ClusterStore {
        &self.store
    }

    async fn open_with(&self, namespace: &str, id_memory: IdMemory) -> ClusterStore {
        with_shards(&self.cluster, namespace, SHARDS, id_memory).await
    }

    async fn lose_record(&self, job: &JobView) {
        self.shard_with(&Lane::from(&job.job))
            .lose_record(job)
            .await;
    }

    async fn misplace(&self, job: &JobView, lane: &Lane) {
        self.shard_with(&Lane::from(&job.job))
            .misplace(job, lane)
            .await;
    }

    async fn spoil_index(&self, lane: &Lane) {
        self.shard_with(lane).spoil_index(lane).await;
    }

    async fn foreign_data(&self) -> Vec<u8> {
        for shard in &self.shards {
            shard.foreign_data().await;
        }
        self.contents().await
    }

    async fn contents(&self) -> Vec<u8> {
        join_all(self.shards.iter().map(|shard| shard.contents()))
            .await
            .concat()
    }

    async fn audit(&self) -> Vec<String> {
        join_all(self.shards.iter().map(|shard| shard.audit()))
            .await
            .concat()
    }

    async fn backup(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        join_all(self.shards.iter().map(|shard| shard.backup()))
            .await
            .concat()
    }

    async fn go_back(&self, to: &[(Vec<u8>, Vec<u8>)]) {
        for shard in &self.shards {
            let its = to
                .iter()
                .filter(|(key, _)| String::from_utf8_lossy(key).contains(shard.tag()));
            shard.go_back(&its.cloned().collect::<Vec<_>>()).await;
        }
    }

    async fn lose_session(&self, session: &SessionId) {
        self.store.end_session(session).await.expect("removed");
    }
}
