//! The benchmark's temporary resources: a directory, and namespaces on the configured Redis or files beside the embedded store.
//! All of them are deleted at the end.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::context::CommandContext;
use hourhand_commands::in_process_runner::InProcessRunner;
use hourhand_commands::print::output::print_note;
use hourhand_config::{RunnerSettings, StoreSettings, StoreUrl, setup};
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_engine::AttemptObserver;
use hourhand_handlers::manifest::OperatorSettings;
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_store::checks::random_text;
use hourhand_store::maintain::examination::{DiagnosticValue, DiagnosticValues};
use hourhand_store::{Store, StoreError};
use hourhand_util::private_dir::write_atomically;
use tempfile::TempDir;

use super::plan::{BenchmarkPlan, BenchmarkedHandler};

/// How long jobs may take to end once their runner stops.
const GRACE: Duration = Duration::from_secs(1);
/// How long the deletion of a namespace is retried while the store is unavailable.
const ERASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for the server to finish its background work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A generous estimate of a job's size in the store without its payload, in bytes.
const JOB_OVERHEAD_BYTES: u64 = 500;

/// The temporary resources of one run of the benchmark.
pub(super) struct BenchmarkWorkspace {
    settings: RunnerSettings,
    /// The prefix of the namespaces.
    namespace_prefix: String,
    temp_dir: TempDir,
    store_count: Cell<u32>,
    /// Redis namespaces that are not deleted yet.
    live_namespaces: RefCell<Vec<(Name, RedisStore)>>,
    /// The properties of the store at the start of the run.
    pub(super) store_facts: DiagnosticValues,
}

/// An isolated store for one measurement: a separate namespace or file.
pub(super) struct ScratchStore {
    pub(super) store: Arc<dyn Store>,
    pub(super) settings: StoreSettings,
    pub(super) dir: PathBuf,
    redis: Option<RedisStore>,
    runner_count: Cell<u32>,
}

impl BenchmarkWorkspace {
    /// Prints which namespaces or directory it will use, and checks that the store is available.
    pub(super) async fn new(
        context: &CommandContext,
        plan: &BenchmarkPlan,
    ) -> Result<Self, ActionError> {
        let mut settings = RunnerSettings::resolve(&context.layers, &context.machine)?;
        settings.name = format!("{} (bench)", context.machine.runner_name());
        settings.kinds = None;
        settings.queues = None;
        settings.grace = GRACE;
        // Jobs in the operator's spool must not be drained into a temporary namespace.
        settings.spool.should_drain = false;
        if plan.handler.is_built_in {
            settings.operator = OperatorSettings::default();
        }

        let namespace_prefix = format!(
            "{}-bench-{}-{}",
            settings.store.namespace,
            plan.seed,
            random_text(6)?
        );
        let temp_dir = create_temp_dir(&settings.store.url)?;

        let url = &settings.store.url;
        match url.file() {
            None => print_note(&format!(
                "works in namespaces {namespace_prefix}-* of {url}, which are deleted at the end"
            )),
            Some(_) => {
                print_note(&format!(
                    "works in {}, which is deleted at the end",
                    temp_dir.path().display()
                ));
            }
        }
        print_note(&format!("seed {}", plan.seed));

        let mut workspace = Self {
            settings,
            namespace_prefix,
            temp_dir,
            store_count: Cell::new(0),
            live_namespaces: RefCell::default(),
            store_facts: DiagnosticValues::default(),
        };
        match workspace.examine_store().await {
            Ok(facts) => workspace.store_facts = facts,
            Err(error) => return Err(workspace.clean_up().await.err().unwrap_or(error)),
        }
        Ok(workspace)
    }

    async fn examine_store(&self) -> Result<DiagnosticValues, ActionError> {
        let scratch = self.create_store()?;
        // Nothing was written to a store that does not answer, so there is nothing to clean up.
        if let Err(error) = scratch.store.counts().await {
            self.live_namespaces.take();
            return Err(error.into());
        }

        let facts = scratch.store.examine().await?.facts;
        self.delete_store(scratch).await?;
        Ok(facts)
    }

    /// Creates an empty store.
    pub(super) fn create_store(&self) -> Result<ScratchStore, ActionError> {
        let number = self.store_count.get() + 1;
        self.store_count.set(number);

        let dir = self.temp_dir.path().join(number.to_string());
        fs::create_dir(&dir)
            .map_err(|error| ActionError::failed(format!("cannot make a directory: {error}")))?;

        let namespace =
            Name::new(&format!("{}-{number}", self.namespace_prefix)).map_err(|error| {
                ActionError::usage(format!(
                    "namespace {}: it is too long to measure in: {error}",
                    self.namespace_prefix
                ))
            })?;
        let mut settings = StoreSettings {
            namespace,
            // The jobs of a benchmark are thrown away.
            accept_lossy_redis: true,
            ..self.settings.store.clone()
        };

        let redis = if settings.url.file().is_some() {
            let url = format!("sqlite://{}", dir.join("bench.db").display());
            settings.url = StoreUrl::new(&url).map_err(ActionError::failed)?;
            None
        } else {
            let options = RedisOptions {
                wait_replicas: settings.wait_replicas,
                accept_lossy_redis: settings.accept_lossy_redis,
                ..RedisOptions::default()
            };
            let redis = RedisStore::connect(settings.url.expose(), &settings.namespace, options)?;
            Some(redis)
        };

        let store = match &redis {
            Some(redis) => {
                self.live_namespaces
                    .borrow_mut()
                    .push((settings.namespace.clone(), redis.clone()));
                Arc::new(redis.clone())
            }
            None => setup::open_store(&settings)?,
        };

        Ok(ScratchStore {
            store,
            settings,
            dir,
            redis,
            runner_count: Cell::new(0),
        })
    }

    /// Deletes a scratch store. Its runners must have ended.
    pub(super) async fn delete_store(&self, scratch: ScratchStore) -> Result<(), ActionError> {
        let ScratchStore {
            store,
            settings,
            dir,
            redis,
            ..
        } = scratch;
        drop(store);

        if let Some(redis) = redis {
            erase_namespace(&settings.namespace, &redis).await?;
            self.live_namespaces
                .borrow_mut()
                .retain(|(name, _)| *name != settings.namespace);
        }

        fs::remove_dir_all(&dir).map_err(|error| {
            ActionError::failed(format!("cannot delete {}: {error}", dir.display()))
        })
    }

    /// Deletes all remaining namespaces and the directory. All runners must have ended.
    pub(super) async fn clean_up(self) -> Result<(), ActionError> {
        let mut errors = Vec::new();
        for (name, redis) in self.live_namespaces.take() {
            if let Err(error) = erase_namespace(&name, &redis).await {
                errors.push(error.message);
            }
        }

        let path = self.temp_dir.path().to_owned();
        // A store's thread that is still closing may create a file meanwhile.
        if let Err(error) = self.temp_dir.close().or_else(|_| fs::remove_dir_all(&path)) {
            errors.push(format!("cannot delete {}: {error}", path.display()));
        }

        if errors.is_empty() {
            Ok(())
        } else {
            Err(ActionError::failed(errors.join("\n")))
        }
    }

    /// Rejects a load that would take more than half of the store's free space, as other programs may use the store.
    pub(super) fn check_free_space(
        &self,
        jobs: usize,
        payload_bytes: usize,
    ) -> Result<(), ActionError> {
        let needed = jobs as u64 * (payload_bytes as u64 + JOB_OVERHEAD_BYTES);
        let free = first_numeric_fact(&self.store_facts, &["free_memory_bytes", "disk_free_bytes"]);

        match free {
            Some(free) if needed > free / 2 => Err(ActionError::usage(format!(
                "{jobs} jobs take about {} MiB, which is more than half of the {} MiB that the store has free: \
                 choose fewer jobs, or smaller payloads",
                needed >> 20,
                free >> 20
            ))),
            _ => Ok(()),
        }
    }

    /// Settings for a new runner on `scratch`, with its own directories. Installs `handler`, if
    /// given, in its handlers directory.
    pub(super) fn runner_settings(
        &self,
        scratch: &ScratchStore,
        handler: Option<&BenchmarkedHandler>,
    ) -> Result<RunnerSettings, ActionError> {
        let number = scratch.runner_count.get() + 1;
        scratch.runner_count.set(number);
        let dir = scratch.dir.join(format!("runner-{number}"));
        let mut settings = RunnerSettings {
            store: scratch.settings.clone(),
            state_dir: dir.join("state"),
            cache_dir: Some(dir.join("cache")),
            ..self.settings.clone()
        };
        settings.use_directory(dir.join("handlers"));

        fs::create_dir_all(&settings.handlers)
            .map_err(|error| ActionError::failed(format!("cannot make a directory: {error}")))?;
        if let Some(handler) = handler {
            install_handler(handler, &settings.handlers)?;
        }
        Ok(settings)
    }

    /// Starts a runner in this process, and waits until it serves the handler.
    pub(super) async fn start_runner(
        &self,
        scratch: &ScratchStore,
        handler: &BenchmarkedHandler,
        observer: Option<Arc<dyn AttemptObserver>>,
    ) -> Result<InProcessRunner, ActionError> {
        let settings = self.runner_settings(scratch, Some(handler))?;
        let mut runner =
            InProcessRunner::start("the measurement", settings, Some(&handler.kind), observer)?;
        match runner.wait_until_ready().await {
            Ok(_) => Ok(runner),
            // The runner's own error, if any, explains the failure. Otherwise the handler did not load.
            Err(error) => Err(runner.shut_down().await.err().unwrap_or(error)),
        }
    }

    /// Jobs that a runner runs at once.
    pub(super) fn concurrency(&self) -> u32 {
        self.settings.concurrency
    }

    /// The lease, in milliseconds: how long a runner may miss heartbeats before it counts as lost.
    pub(super) fn lease_ms(&self) -> u64 {
        self.settings.lease.as_millis() as u64
    }
}

impl ScratchStore {
    /// The memory or disk space that the store uses, in bytes.
    pub(super) async fn used_bytes(&self) -> Result<u64, ActionError> {
        if let Some(redis) = &self.redis {
            redis.forget_answers().await?;
        }

        let facts = self.store.examine().await?.facts;
        first_numeric_fact(&facts, &["used_memory_bytes", "used_bytes"]).ok_or_else(|| {
            ActionError::failed(
                "the store does not tell how much memory it uses (INFO is not allowed)",
            )
        })
    }

    /// The CPU time of the server's main thread, in milliseconds; 0 for an embedded store, which is a part of the processes that
    /// use it.
    pub(super) async fn cpu_ms(&self) -> Result<f64, ActionError> {
        let Some(redis) = &self.redis else {
            return Ok(0.0);
        };
        redis.cpu_ms().await?.ok_or_else(|| {
            ActionError::failed(
                "the store does not tell how much CPU time it uses (INFO is not allowed)",
            )
        })
    }

    /// Waits until the server is idle and the disk is synced, so that earlier writes don't affect the next measurement.
    pub(super) async fn wait_until_idle(&self) -> Result<(), ActionError> {
        let deadline = monotonic() + IDLE_TIMEOUT;
        if let Some(redis) = &self.redis {
            while !redis.is_at_rest().await? && monotonic() < deadline {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }

        // Best effort: without a `sync` program, disk writes may still be pending.
        let _ = tokio::task::spawn_blocking(|| std::process::Command::new("sync").status()).await;
        Ok(())
    }
}

/// The value of the first of `names` that the store reports as a number.
fn first_numeric_fact(facts: &DiagnosticValues, names: &[&str]) -> Option<u64> {
    names.iter().find_map(|name| match facts.get(name) {
        Some(DiagnosticValue::Number(number)) => Some(*number),
        _ => None,
    })
}

/// Installs a handler in a handlers directory. Each file appears atomically, by a rename.
pub(super) fn install_handler(handler: &BenchmarkedHandler, dir: &Path) -> Result<(), ActionError> {
    // The manifest first: a module is loaded with the manifest that is beside it at that moment.
    let files = [
        (handler.manifest.as_ref(), "toml"),
        (Some(&handler.module), "wasm"),
    ];

    for (content, extension) in files {
        let Some(content) = content else { continue };
        let target = dir.join(format!("{}.{extension}", handler.stem));
        write_atomically(&target, content, |_| Ok(())).map_err(|error| {
            ActionError::failed(format!("cannot write {}: {error}", target.display()))
        })?;
    }
    Ok(())
}

/// Creates the temporary directory. For an embedded store it is beside the store's file, so that the same disk is measured.
fn create_temp_dir(url: &StoreUrl) -> Result<TempDir, ActionError> {
    let mut builder = tempfile::Builder::new();
    let dir = match url.file() {
        None => builder.prefix("hourhand-bench-").tempdir(),
        Some(file) => std::path::absolute(file).and_then(|file| {
            builder
                .prefix(".hourhand-bench-")
                .tempdir_in(file.parent().unwrap_or(Path::new("/")))
        }),
    };

    dir.map_err(|error| {
        ActionError::failed(format!(
            "cannot make a directory for the measurement: {error}; --store names another store, in whose directory it is made"
        ))
    })
}

async fn erase_namespace(name: &Name, redis: &RedisStore) -> Result<(), ActionError> {
    let deadline = monotonic() + ERASE_TIMEOUT;
    loop {
        match redis.erase().await {
            Ok(_) => return Ok(()),
            Err(error) if error.is_passing() && monotonic() < deadline => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            Err(error) => return Err(undeleted_namespace_error(name, &error)),
        }
    }
}

fn undeleted_namespace_error(name: &Name, error: &StoreError) -> ActionError {
    ActionError::failed(format!(
        "namespace {name} could not be deleted: {error}; when the server is back: redis-cli --scan --pattern \
         '{name}:*' | xargs -r redis-cli unlink"
    ))
}
