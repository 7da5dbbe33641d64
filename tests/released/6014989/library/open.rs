//! What a program needs of `queue` to open a store.

use super::*;

structs! {
    #[derive(Debug, Clone)]
    struct RedisOptions {
        call_timeout: Duration, connect_timeout: Duration, names_within: Duration, wait_replicas: u32,
        id_memory: IdMemory, lease: Option<Duration>, is_second: bool, script_edits: Vec<ScriptEdit>,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct SqlEdit { find: String, replace: String }
    #[derive(Clone)]
    struct SqliteOptions {
        call_timeout: Duration, durability: Durability, id_memory: IdMemory, lease: Option<Duration>,
        clock: Arc<dyn HostClock>, sql_edits: Vec<SqlEdit>,
    }
    #[derive(Debug, Clone)]
    struct ScriptEdit { file: String, find: String, replace: String }
    #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
    struct Sharding { shards: usize, buckets: BTreeMap<Name, usize>, items: Vec<ShardSeen> }
    #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
    struct ShardSeen {
        shard: usize, slot: u16, node: String, waiting: u64, running: u64, outbox: u64, enqueued_total: u64,
    }
}

enums! {
    #[derive(Debug, Clone, PartialEq, Eq, Error)]
    enum StoreError {
        Invalid(String), Unreachable(String), Unreplicated(String), NotReady(String), Full(String),
        Refused(String),
    }
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    enum Durability { Full, Normal }
}

functions! {
    StoreError::text(&StoreError) -> &str;
    StoreError::is_unsure(&StoreError) -> bool;
    StoreError::is_locked_out(&StoreError) -> bool;
    StoreError::is_passing(&StoreError) -> bool;
    RedisStore::connect(&str, &Name, RedisOptions) -> Result<RedisStore, StoreError>;
    check_url(&str) -> Result<(), &'static str>;
    Durability::as_str(Durability) -> &'static str;
    SqliteStore::open(&Path, &Name, SqliteOptions) -> Result<SqliteStore, StoreError>;
    path_of(&str) -> Result<PathBuf, &'static str>;
    RedisStore::erase(&RedisStore).await -> Result<u64, StoreError>;
    RedisStore::forget_answers(&RedisStore).await -> Result<u64, StoreError>;
    RedisStore::is_at_rest(&RedisStore).await -> Result<bool, StoreError>;
    RedisStore::cpu_ms(&RedisStore).await -> Result<Option<f64>, StoreError>;
    ClusterStore::connect(&str, &Name, RedisOptions) -> Result<ClusterStore, StoreError>;
    ClusterStore::parts(&ClusterStore).await -> Result<Vec<Arc<dyn Store>>, StoreError>;
    ClusterStore::set_shards(&ClusterStore, usize).await -> Result<(), StoreError>;
    ClusterStore::set_buckets(&ClusterStore, &Name, usize).await -> Result<(), StoreError>;
    ClusterStore::sharding(&ClusterStore).await -> Result<Sharding, StoreError>;
    Store::describe(&dyn Store) -> String;
    Store::address(&dyn Store) -> String;
    Store::identity(&dyn Store).await -> Result<String, StoreError>;
    Store::alive_until(&dyn Store, Duration) -> Option<Monotonic>;
}

const _: &[usize] = &[SHARDS_MAX];

implement!(Store, Clone, Deref<Target = dyn Store>: RedisStore, ClusterStore, SqliteStore);
implement!(Default: RedisOptions, SqliteOptions);
implement!(FromStr: Durability);
