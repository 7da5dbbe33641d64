//! The Redis store. Every operation of [`Store`] is one Lua script (lua/), so it is atomic. The
//! Rust side builds the arguments and parses the replies.
//!
//! Only this module and those below it name a Redis key. `connection` holds the connection,
//! `scripts` the embedded scripts, `keys` the layout, `record` the parser of jobs.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_store::checks::random_text;
use hourhand_store::{IdRetention, Store, StoreError};

pub use self::connection::cluster_address::is_cluster;
use self::connection::loss_guard::JobLossGuard;
use self::connection::primary::{PrimaryFinder, with_keepalive};
use self::connection::replicas::ReplicaWaiter;
use self::connection::stream::ServerEndpoint;
use self::connection::url::ParsedRedisUrl;
#[doc(hidden)]
pub use self::connection::url::RedisUrl;
use self::connection::{ConnectionTarget, ResendPolicy, SharedConnection};
use self::format::keyed_lanes::KeyedLaneSet;
use self::format::keys::{RANDOM_TOKEN_LEN, RedisKeyNames, ServerMode};
#[doc(hidden)]
pub use self::format::record::{RawJobData, read_view};
use self::format::reply::into_text;
use self::format::scripts::LuaScripts;
pub use self::format::scripts::{LuaScriptMutation, script_texts};
#[doc(hidden)]
pub use self::maintain::migration::{MigrationStart, RecentRunner, RedisMigration};
use self::shards::ShardWritePreconditions;
pub use self::shards::{ClusterStore, SHARDS_MAX, ShardStatus, ShardingOverview};
use self::work::prune;

mod connection;
mod format;
mod maintain;
mod operate;
mod records;
mod shards;
mod work;

/// Settings of a [`RedisStore`].
#[derive(Debug, Clone)]
pub struct RedisOptions {
    /// Timeout of a call, connecting included.
    pub call_timeout: Duration,
    /// Timeout of one attempt to connect.
    pub connect_timeout: Duration,
    /// Time limit of the doctor's scan for Hourhand's keys, which also passes over the keys of
    /// other programs.
    #[doc(hidden)]
    pub names_within: Duration,
    /// An enqueue is acknowledged once this many replicas have it; 0 waits for none. With `None`,
    /// it waits for one while the primary has two or more.
    pub wait_replicas: Option<u32>,
    /// Whether a store may be created on a server that is set up to lose jobs, such as a cache.
    pub accept_lossy_redis: bool,
    /// Whether an empty namespace is no new store, because this machine has used it before, or
    /// because this program only examines it.
    #[doc(hidden)]
    pub skips_new_store_check: bool,
    /// Whether a store that needs a migration may be opened. Only the migration and the checks of the server work on it.
    #[doc(hidden)]
    pub accepts_older_layout: bool,
    /// How long the jobs that this program finishes keep their ids, and the total size limit of
    /// remembered ids, in bytes.
    #[doc(hidden)]
    pub id_memory: IdRetention,
    /// How long a runner may miss heartbeats before other runners reclaim its jobs. It is sent with
    /// each heartbeat. With `None`, they wait for a minute.
    #[doc(hidden)]
    pub lease: Option<Duration>,
    /// Whether this program has another store for the same jobs. That store logs failovers, so this
    /// one doesn't.
    #[doc(hidden)]
    pub is_second: bool,
    /// Faults to put into the scripts, for tests/mutants.
    #[doc(hidden)]
    pub script_edits: Vec<LuaScriptMutation>,
}

impl Default for RedisOptions {
    /// 5 s per call, 3 s to connect, and otherwise the defaults of the settings.
    fn default() -> Self {
        Self {
            call_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(3),
            names_within: Duration::from_secs(20),
            wait_replicas: None,
            accept_lossy_redis: false,
            skips_new_store_check: false,
            accepts_older_layout: false,
            id_memory: IdRetention::default(),
            lease: None,
            is_second: false,
            script_edits: Vec::new(),
        }
    }
}

/// The jobs of one namespace in Redis. Cheap to clone; all clones share one connection.
#[derive(Clone)]
pub struct RedisStore {
    connection: Arc<SharedConnection>,
    /// A second connection for heartbeats and the list of leases, so that they never queue behind
    /// large payloads.
    heartbeat_connection: Arc<SharedConnection>,
    /// The connection for enqueues that wait for replicas.
    replicas: Option<Arc<ReplicaWaiter>>,
    accepts_lossy_server: bool,
    keys: Arc<RedisKeyNames>,
    scripts: Arc<LuaScripts>,
    namespace: Name,
    /// Time limit of the doctor's scan of the whole database.
    key_scan_timeout: Duration,
    id_retention: IdRetention,
    lease_duration: Option<Duration>,
    keyed_lanes: Arc<KeyedLaneSet>,
    /// In a cluster: lets the scripts that create jobs check first that this is still the right
    /// shard.
    guard: Option<Arc<ShardWritePreconditions>>,
    /// In a shard that is the source of a copy: shard 0, which alone has the runners' reports.
    home_shard: Option<Arc<Self>>,
    /// Whether each claim publishes the next due times of its lanes to all runners.
    publishes_due_times: Arc<AtomicBool>,
    /// Progress of the current round of pruning.
    prune_round: Arc<tokio::sync::Mutex<prune::PruneRound>>,
    /// When the journals were last pruned.
    journals_pruned_at: Arc<parking_lot::Mutex<Option<Monotonic>>>,
}

/// Checks whether [`RedisStore::connect`] accepts this URL. Does not connect.
///
/// # Errors
/// The reason why the URL is invalid. The message quotes no part of the URL.
pub fn check_url(url: &str) -> Result<(), &'static str> {
    ParsedRedisUrl::parse(url).map(drop)
}

fn load_scripts(options: &RedisOptions) -> Result<LuaScripts, StoreError> {
    LuaScripts::load(&options.script_edits)
        .map_err(|error| StoreError::Invalid(format!("broken scripts: {error}")))
}

impl RedisStore {
    /// A store at `redis://` or `rediss://[user][:password@]host[:port][/database]`, or at the
    /// primary of some sentinels:
    /// `redis+sentinel://[user:password@]host[:port][,host[:port]…]/master-name[/database]`, or in
    /// a cluster: `redis+cluster://[user:password@]host[:port][,host[:port]…]`. It connects at its
    /// first use, and again after a failure, so Redis need not run yet. A namespace with shards
    /// needs a [`ClusterStore`].
    ///
    /// # Errors
    /// [`StoreError::Invalid`] when the URL is invalid. The message never has the password.
    pub fn connect(url: &str, namespace: &Name, options: RedisOptions) -> Result<Self, StoreError> {
        Self::connect_to(&RedisUrl::new(url, || None), namespace, options)
    }

    /// Like `connect`, with logins that can change.
    #[doc(hidden)]
    pub fn connect_to(
        url: &RedisUrl,
        namespace: &Name,
        options: RedisOptions,
    ) -> Result<Self, StoreError> {
        let scripts = Arc::new(load_scripts(&options)?);
        Self::open(url, namespace, &options, scripts, None)
    }

    /// Like `connect`, but can also open one `shard` of the namespace, which needs
    /// [guarded](LuaScripts::with_shard_guard) scripts.
    fn open(
        url: &RedisUrl,
        namespace: &Name,
        options: &RedisOptions,
        scripts: Arc<LuaScripts>,
        shard: Option<usize>,
    ) -> Result<Self, StoreError> {
        let hosts = ParsedRedisUrl::parse(&url.text)
            .map_err(|problem| StoreError::Invalid(format!("invalid Redis URL: {problem}")))?;

        let mut label = hosts.label().to_owned();
        if let Some(shard @ 1..) = shard {
            label = format!("{label} (shard {shard})");
        }

        let target = match hosts {
            ParsedRedisUrl::SingleHost(server) => {
                let endpoint = ServerEndpoint::new(with_keepalive(server.info), url);
                ConnectionTarget::Fixed(Arc::new(endpoint))
            }
            ParsedRedisUrl::MultiHost(hosts) => {
                let finder = PrimaryFinder::new(hosts, url, shard.unwrap_or(0));
                ConnectionTarget::Discovered(Arc::new(finder))
            }
        };

        let mode = if is_cluster(&url.text) {
            ServerMode::Cluster
        } else {
            ServerMode::Standalone
        };
        let mut keys = RedisKeyNames::new(namespace, mode, shard);
        keys.accepts_older_layout = options.accepts_older_layout;
        let keys = Arc::new(keys);
        let logs_failovers = !options.is_second;
        // Other shards are empty until they get jobs, so shard 0 decides.
        let may_be_empty = options.skips_new_store_check || !keys.is_home_shard();
        let connection = SharedConnection::new(
            target,
            label,
            Arc::clone(&keys),
            options.call_timeout,
            options.connect_timeout,
            logs_failovers,
            Arc::new(JobLossGuard::new(options.accept_lossy_redis, may_be_empty)),
        );

        Ok(Self {
            replicas: ReplicaWaiter::new(options.wait_replicas, &connection).map(Arc::new),
            accepts_lossy_server: options.accept_lossy_redis,
            heartbeat_connection: Arc::new(connection.second_connection()),
            connection: Arc::new(connection),
            keys,
            scripts,
            namespace: namespace.clone(),
            key_scan_timeout: options.names_within,
            id_retention: options.id_memory,
            lease_duration: options.lease,
            keyed_lanes: Arc::default(),
            guard: shard.map(|_| Arc::new(ShardWritePreconditions::permissive())),
            home_shard: None,
            publishes_due_times: Arc::default(),
            prune_round: Arc::default(),
            journals_pruned_at: Arc::default(),
        })
    }
}

#[async_trait]
impl Store for RedisStore {
    fn describe(&self) -> String {
        format!("{} (namespace {})", self.connection.label(), self.namespace)
    }

    fn address(&self) -> String {
        self.describe()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        let mut alive_until = self.connection.alive_until(silence);

        // Enqueues that wait for replicas have a connection of their own.
        if let Some(replicas) = &self.replicas {
            alive_until = alive_until.max(replicas.alive_until(silence));
        }
        Some(alive_until)
    }

    async fn identity(&self) -> Result<String, StoreError> {
        let args = [random_text(RANDOM_TOKEN_LEN)?];
        let keys = self.keys.job_keys();
        let reply = self
            .connection
            .run_script(&self.scripts.identity, keys, &args, ResendPolicy::Once)
            .await?;
        into_text(reply)
    }
}
