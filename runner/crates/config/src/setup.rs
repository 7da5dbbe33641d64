//! Builds what the settings describe, for runners and commands alike: the store, the spool, and the
//! operator's limits, secrets and databases.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use hourhand_client::{Spool, SpoolOptions};
use hourhand_handlers::manifest::{OperatorSettings, RuntimeOperatorSettings};
use hourhand_redis::{ClusterStore, RedisOptions, RedisStore};
pub use hourhand_redis::{MigrationStart, RecentRunner, RedisMigration};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
pub use hourhand_sqlite::{copy_if_older, is_older};
use hourhand_store::{Store, StoreError};
use hourhand_util::secret_source;

use crate::{SpoolSettings, StoreSettings, ValidationErrors};

/// Opens the configured store. Redis need not be available yet. The file of an embedded store is
/// created if it is missing.
///
/// # Errors
/// When the URL or the file cannot be used.
pub fn open_store(settings: &StoreSettings) -> Result<Arc<dyn Store>, StoreError> {
    open(settings, redis_options(settings))
}

/// Like [`open_store`], but accepts an empty Redis on which a new store would be refused.
///
/// # Errors
/// As [`open_store`].
pub fn open_store_even_if_empty(settings: &StoreSettings) -> Result<Arc<dyn Store>, StoreError> {
    let options = RedisOptions {
        skips_new_store_check: true,
        ..redis_options(settings)
    };
    open(settings, options)
}

/// Like [`open_store_even_if_empty`], but also accepts a Redis that needs a migration. Its jobs can't be read.
///
/// # Errors
/// As [`open_store`].
pub fn open_older_store(settings: &StoreSettings) -> Result<Arc<dyn Store>, StoreError> {
    let options = RedisOptions {
        skips_new_store_check: true,
        accepts_older_layout: true,
        ..redis_options(settings)
    };
    open(settings, options)
}

/// Copies the configured store, whose `file` needs a migration, and opens the copy. Runners may still work on the original.
///
/// # Errors
/// When the copy cannot be written or migrated.
pub fn open_migrated_copy(
    settings: &StoreSettings,
    file: &Path,
    copy: &Path,
) -> Result<Arc<dyn Store>, StoreError> {
    hourhand_sqlite::copy_without_runners(file, copy)?;
    Ok(Arc::new(SqliteStore::open(
        copy,
        &settings.namespace,
        SqliteOptions::default(),
    )?))
}

/// The migration of the configured store, which is in Redis.
///
/// # Errors
/// When the URL cannot be used.
pub fn open_redis_migration(settings: &StoreSettings) -> Result<RedisMigration, StoreError> {
    RedisMigration::new(
        &settings.url.redis,
        &settings.namespace,
        redis_options(settings),
    )
}

/// Opens the configured store a second time: on Redis, with connections of its own.
///
/// # Errors
/// As [`open_store`].
pub fn open_second_store(settings: &StoreSettings) -> Result<Arc<dyn Store>, StoreError> {
    let options = RedisOptions {
        is_second: true,
        ..redis_options(settings)
    };
    open(settings, options)
}

/// Opens the configured store as a Redis Cluster, for its cluster-only operations. `None` for any
/// other store.
///
/// # Errors
/// As [`open_store`].
pub fn open_cluster(settings: &StoreSettings) -> Result<Option<ClusterStore>, StoreError> {
    let url = &settings.url;
    if !url.is_cluster() {
        return Ok(None);
    }

    ClusterStore::connect_to(&url.redis, &settings.namespace, redis_options(settings)).map(Some)
}

fn redis_options(settings: &StoreSettings) -> RedisOptions {
    RedisOptions {
        wait_replicas: settings.wait_replicas,
        accept_lossy_redis: settings.accept_lossy_redis,
        id_memory: settings.id_memory,
        lease: settings.lease,
        ..RedisOptions::default()
    }
}

fn open(
    settings: &StoreSettings,
    redis_options: RedisOptions,
) -> Result<Arc<dyn Store>, StoreError> {
    let StoreSettings { url, namespace, .. } = settings;

    if let Some(file) = url.file() {
        let options = SqliteOptions {
            durability: settings.durability,
            id_memory: settings.id_memory,
            lease: settings.lease,
            ..SqliteOptions::default()
        };
        return Ok(Arc::new(SqliteStore::open(file, namespace, options)?));
    }

    if url.is_cluster() {
        let store = ClusterStore::connect_to(&url.redis, namespace, redis_options)?;
        return Ok(Arc::new(store));
    }

    let store = RedisStore::connect_to(&url.redis, namespace, redis_options)?;
    Ok(Arc::new(store))
}

/// The configured spool. Does no IO.
pub fn build_spool(settings: &SpoolSettings) -> Spool {
    let options = SpoolOptions {
        jobs: settings.jobs_max,
        bytes: settings.bytes_max,
        ..SpoolOptions::default()
    };
    Spool::new(&settings.dir, options)
}

/// The operator's settings, with the secrets read. Blocking.
///
/// # Errors
/// All secrets that cannot be read.
pub fn resolve_operator(
    settings: &OperatorSettings,
) -> Result<RuntimeOperatorSettings, ValidationErrors> {
    let operator = settings.resolve(env_variable, secret_source::read_file)?;
    Ok(operator.with_canonical_dirs(|dir| std::fs::canonicalize(dir)))
}

fn env_variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Like [`resolve_operator`], for a runner, which also needs the URL of each database.
///
/// # Errors
/// All secrets and URLs that cannot be read.
pub fn operator_for_runner(
    settings: &OperatorSettings,
) -> Result<RuntimeOperatorSettings, ValidationErrors> {
    let operator = resolve_operator(settings);
    let mut problems = operator.as_ref().err().cloned().unwrap_or_default();

    let mut databases = settings.databases.clone();
    for (name, database) in &mut databases {
        match database.with_resolved_url() {
            Ok(resolved) => *database = resolved,
            Err(reason) => problems.push(format!("databases.{name}.url: {reason}")),
        }
    }

    problems.into_result(())?;
    Ok(RuntimeOperatorSettings {
        databases,
        ..operator?
    })
}

/// Like [`resolve_operator`], for tests of handlers, which use none of the configured databases.
///
/// # Errors
/// All secrets that cannot be read.
pub fn operator_for_tests(
    settings: &OperatorSettings,
) -> Result<RuntimeOperatorSettings, ValidationErrors> {
    Ok(RuntimeOperatorSettings {
        is_offline: true,
        ..resolve_operator(settings)?
    })
}

/// Like [`resolve_operator`], for replays, which work without the secrets that this machine lacks.
pub fn operator_for_replays(settings: &OperatorSettings) -> RuntimeOperatorSettings {
    RuntimeOperatorSettings {
        uses_placeholders: true,
        ..operator_with_known_secrets(settings)
    }
}

/// Like [`resolve_operator`], but skips unreadable secrets. The others are read, so that a malformed one is
/// found.
pub fn operator_with_known_secrets(settings: &OperatorSettings) -> RuntimeOperatorSettings {
    // A named pipe would block.
    let read_regular_file = |path: &Path| {
        if path.is_file() {
            secret_source::read_file(path)
        } else {
            Err(std::io::ErrorKind::NotFound.into())
        }
    };

    let (operator, _) = settings.resolve_partially(env_variable, read_regular_file);
    operator.with_canonical_dirs(|dir| std::fs::canonicalize(dir))
}

/// Like [`resolve_operator`], but without secrets, for a command that runs no jobs.
pub fn operator_without_secrets(settings: &OperatorSettings) -> RuntimeOperatorSettings {
    let operator = RuntimeOperatorSettings {
        runs_no_jobs: true,
        ..settings.without_secrets(env_variable)
    };
    operator.with_canonical_dirs(|dir| std::fs::canonicalize(dir))
}

/// The maximum memory of a handler, in bytes, which sizes the sandbox's pool.
pub fn memory_bytes_max(operator: &OperatorSettings) -> u64 {
    operator
        .limits
        .memory_bytes
        .unwrap_or(hourhand_sandbox::JobLimits::default().memory_bytes)
}

/// Checks that there is a handlers directory, for a clear message before anything starts.
///
/// # Errors
/// When it is no directory that can be read.
pub fn check_handlers_dir(dir: &Path) -> anyhow::Result<()> {
    std::fs::read_dir(dir).map(drop).with_context(|| {
        format!(
            "cannot read the handlers directory {}: make it, or name another with --handlers. For handlers that \
             `hourhand deploy` has put into the store, set HOURHAND_HANDLERS_FROM=store",
            dir.display()
        )
    })
}
