//! Reads what decides whether an upgrade step applies.

use std::sync::Arc;

use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::releases::list;
use hourhand_admin::operate::schedules;
use hourhand_config::{DeploySettings, StoreSettings, setup};
use hourhand_core::names::Name;
use hourhand_handlers::{
    HandlerRegistry, HandlerRegistryConfig, HandlerVersionCache, HandlersSnapshot,
};
use hourhand_sql::{
    DatabaseRegistry, DatabaseSettings, SqlDialect, SqlValue, TransactionAccessMode, local_times,
};
use hourhand_store::{DoctorFinding, Store};
use hourhand_web::api::access::tokens::TokenRecord;

use crate::context::CommandContext;
use crate::local::{load, released};

/// The settings, the handlers and the store of a runner.
pub(super) struct Installation {
    /// As the new version loads them.
    pub(super) handlers: Arc<HandlersSnapshot>,
    pub(super) serves_releases: bool,
    pub(super) has_default_grace: bool,
    pub(super) databases: Vec<InstalledDatabase>,
    /// The tokens that are bound to queues, but not to kinds.
    pub(super) tokens_without_kinds: Vec<Name>,
    /// The stored schedules whose weekday means other days in other schedulers.
    pub(super) ambiguous_schedules: Vec<Name>,
    /// The doctor's checks by which Redis can lose jobs, unless the settings accept that.
    pub(super) lossy_redis_checks: Vec<String>,
}

pub(super) struct InstalledDatabase {
    pub(super) settings: Arc<DatabaseSettings>,
    /// `None` if its URL can't be read.
    pub(super) dialect: Option<SqlDialect>,
    /// Whether it has no `time_zone`, and its server isn't known to be in UTC.
    pub(super) may_need_time_zone: bool,
}

impl Installation {
    pub(super) async fn read(
        context: &CommandContext,
        store: &dyn Store,
        findings: &[DoctorFinding],
    ) -> Result<Self, ActionError> {
        let deploy = DeploySettings::resolve(&context.layers)?;

        let mut databases = Vec::new();
        for settings in context.layers.operator().databases.values() {
            databases.push(read_database(settings).await);
        }

        let mut tokens_without_kinds = Vec::new();
        for token in store.tokens().await? {
            if let Some(TokenRecord { rights, .. }) = TokenRecord::parse(&token)
                && !rights.queues.is_empty()
                && rights.kinds.is_empty()
            {
                tokens_without_kinds.push(token.name);
            }
        }

        let mut ambiguous_schedules = Vec::new();
        for (name, record) in schedules::read_all(store).await?.schedules {
            if record.schedule.ambiguous_weekday().is_some() {
                ambiguous_schedules.push(name);
            }
        }

        let mut lossy_redis_checks = Vec::new();
        if !StoreSettings::resolve(&context.layers)?.accept_lossy_redis {
            let checks = findings.iter().map(|finding| finding.check);
            let lossy =
                checks.filter(|check| ["eviction", "persistence", "aof-replay"].contains(check));
            lossy_redis_checks.extend(lossy.map(str::to_owned));
            lossy_redis_checks.dedup();
        }

        Ok(Self {
            handlers: load_handlers(context, store, &deploy).await?,
            serves_releases: deploy.is_from_store(),
            has_default_grace: context.layers.find("grace").is_none(),
            databases,
            tokens_without_kinds,
            ambiguous_schedules,
            lossy_redis_checks,
        })
    }
}

async fn read_database(settings: &Arc<DatabaseSettings>) -> InstalledDatabase {
    let dialect = settings.read_url().ok().map(|url| url.dialect());
    let may_need_time_zone = settings.time_zone.is_none()
        && dialect != Some(SqlDialect::Sqlite)
        && !is_server_in_utc(settings, dialect).await;

    InstalledDatabase {
        settings: Arc::clone(settings),
        dialect,
        may_need_time_zone,
    }
}

async fn is_server_in_utc(settings: &Arc<DatabaseSettings>, dialect: Option<SqlDialect>) -> bool {
    let registry = DatabaseRegistry::default();
    let database = registry.get(settings);

    // Without `time_zone`, the runner refuses a MySQL server that isn't in UTC.
    let query = match dialect {
        Some(SqlDialect::Postgres) => "select current_setting('timezone')",
        _ => "select 'UTC'",
    };
    let answer = database
        .query(&registry, query, &[], TransactionAccessMode::ReadOnly)
        .await;
    drop(database);
    registry.close_unused();

    answer.is_ok_and(
        |rows| matches!(&rows.values[..], [SqlValue::Text(zone)] if local_times::names_utc(zone)),
    )
}

/// Compiles the handlers without the cache, which belongs to the runners of the earlier version.
async fn load_handlers(
    context: &CommandContext,
    store: &dyn Store,
    deploy: &DeploySettings,
) -> Result<Arc<HandlersSnapshot>, ActionError> {
    let dirs = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
    let operator = context.layers.operator();
    let mut config = HandlerRegistryConfig {
        operator: Arc::new(setup::operator_with_known_secrets(operator)),
        ..HandlerRegistryConfig::new(dirs.handlers.clone())
    };

    if deploy.is_from_store() {
        let (canaries, _) = list::read_record_and_sets(store).await?;
        let registry =
            HandlerRegistry::for_releases(config, load::single_job_sandbox(None, operator)?);
        released::serve_release(&registry, store, deploy, canaries.releases.current()).await?;
        return Ok(registry.snapshot());
    }

    if let Err(error) = dirs.handlers.read_dir() {
        let dir = dirs.handlers.display();
        return Err(ActionError::usage(format!(
            "cannot read the handlers directory {dir}: {error}"
        )));
    }

    config.versions = dirs
        .cache_dir
        .map(|cache| HandlerVersionCache::for_directory(&cache, &dirs.handlers).read_only());
    let (registry, _sandbox) =
        load::start_registry(config, load::single_job_config(None, operator)).await?;
    Ok(registry.snapshot())
}
