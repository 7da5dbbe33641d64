//! From settings to the parts that they name: the store, the spool, the operator's terms. For runners and
//! commands alike.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use hourhand_client::{Spool, SpoolOptions};
use hourhand_handlers::manifest::{Operator, OperatorSettings};
use hourhand_redis::{ClusterStore, RedisOptions, RedisStore};
pub use hourhand_sqlite::copy_if_older;
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{Store, StoreError};
use hourhand_util::secret_source;

use crate::{Problems, SpoolSettings, StoreSettings};

/// The store that the settings name. A Redis need not be there yet; the file of an embedded store is made
/// when it is missing.
///
/// # Errors
/// When the URL or the file cannot be used.
pub fn open_store(settings: &StoreSettings) -> Result<Arc<dyn Store>, StoreError> {
    open(settings, false)
}

/// The same store once more: on Redis, with connections of its own.
///
/// # Errors
/// As [`open_store`].
pub fn open_again(settings: &StoreSettings) -> Result<Arc<dyn Store>, StoreError> {
    open(settings, true)
}

/// The same store with what only a Redis Cluster has; `None` for any other store.
///
/// # Errors
/// As [`open_store`].
pub fn open_cluster(settings: &StoreSettings) -> Result<Option<ClusterStore>, StoreError> {
    let url = &settings.url;
    url.is_cluster()
        .then(|| ClusterStore::connect_to(&url.redis, &settings.namespace, redis_options(settings)))
        .transpose()
}

fn redis_options(settings: &StoreSettings) -> RedisOptions {
    RedisOptions {
        wait_replicas: settings.wait_replicas,
        id_memory: settings.id_memory,
        lease: settings.lease,
        ..RedisOptions::default()
    }
}

fn open(settings: &StoreSettings, is_second: bool) -> Result<Arc<dyn Store>, StoreError> {
    let (url, namespace) = (&settings.url, &settings.namespace);
    let Some(file) = url.file() else {
        let options = RedisOptions {
            is_second,
            ..redis_options(settings)
        };
        if url.is_cluster() {
            return Ok(Arc::new(ClusterStore::connect_to(
                &url.redis, namespace, options,
            )?));
        }
        return Ok(Arc::new(RedisStore::connect_to(
            &url.redis, namespace, options,
        )?));
    };
    let options = SqliteOptions {
        durability: settings.durability,
        id_memory: settings.id_memory,
        lease: settings.lease,
        ..SqliteOptions::default()
    };
    Ok(Arc::new(SqliteStore::open(file, namespace, options)?))
}

/// The spool that the settings name. Touches nothing.
pub fn spool(settings: &SpoolSettings) -> Spool {
    let options = SpoolOptions {
        jobs: settings.jobs,
        bytes: settings.bytes,
        ..SpoolOptions::default()
    };
    Spool::new(&settings.dir, options)
}

/// The operator's terms, with the secrets looked up. Blocking.
///
/// # Errors
/// All secrets that cannot be read.
pub fn operator(settings: &OperatorSettings) -> Result<Operator, Problems> {
    let variable = |name: &str| std::env::var(name).ok();
    Ok(settings
        .resolve(variable, secret_source::read_file)?
        .with_real_dirs(|dir| std::fs::canonicalize(dir)))
}

/// The same for a runner, which also needs the URL of each database.
///
/// # Errors
/// All secrets and URLs that cannot be read.
pub fn operator_for_runner(settings: &OperatorSettings) -> Result<Operator, Problems> {
    let operator = operator(settings);
    let mut problems = operator.as_ref().err().cloned().unwrap_or_default();
    let mut databases = settings.databases.clone();
    for (name, database) in &mut databases {
        match database.resolved() {
            Ok(resolved) => *database = resolved,
            Err(why) => problems.push(format!("databases.{name}.url: {why}")),
        }
    }
    Ok(Operator {
        databases,
        ..problems.or(operator)??
    })
}

/// The same for tests of handlers: they need no database of the settings.
///
/// # Errors
/// All secrets that cannot be read.
pub fn operator_for_tests(settings: &OperatorSettings) -> Result<Operator, Problems> {
    Ok(Operator {
        is_offline: true,
        ..operator(settings)?
    })
}

/// The same for replays: they need no secret that is missing here.
pub fn operator_for_replays(settings: &OperatorSettings) -> Operator {
    Operator {
        stands_in: true,
        ..operator_with_known_secrets(settings)
    }
}

/// The same with the secrets that can be read here, so that one of the wrong form is found.
pub fn operator_with_known_secrets(settings: &OperatorSettings) -> Operator {
    let variable = |name: &str| std::env::var(name).ok();
    // A named pipe would block.
    let file = |path: &Path| {
        if path.is_file() {
            secret_source::read_file(path)
        } else {
            Err(std::io::ErrorKind::NotFound.into())
        }
    };
    let (operator, _) = settings.resolve_some(variable, file);
    operator.with_real_dirs(|dir| std::fs::canonicalize(dir))
}

/// The same without secrets, for a command that runs no jobs.
pub fn operator_without_secrets(settings: &OperatorSettings) -> Operator {
    let variable = |name: &str| std::env::var(name).ok();
    settings
        .without_secrets(variable)
        .with_real_dirs(|dir| std::fs::canonicalize(dir))
}

/// The largest memory of a handler, in bytes, for which the sandbox's pool is made.
pub fn memory_bytes_max(operator: &OperatorSettings) -> u64 {
    operator
        .limits
        .memory_bytes
        .unwrap_or(hourhand_sandbox::Limits::default().memory_bytes)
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
