//! Rotates secrets, the URLs of databases and the store's login when their files change. A new
//! value replaces the old one only if it works.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::{RunnerSettings, StoreSettings, StoreUrl, setup};
use hourhand_core::names::Name;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_handlers::manifest::{OperatorSettings, RuntimeOperatorSettings};
use hourhand_sandbox::grants::SecretText;
use hourhand_sql::outbox::OutboxTable;
use hourhand_sql::{DatabaseAccess, DatabaseRegistry, DatabaseSettings, UrlSource};
use hourhand_util::file::is_open_for_writing;
use hourhand_util::secret_source::SecretSource;

use crate::outbox::OutboxDrainerSet;
use crate::shared::served::ServedHandlers;

/// How often the files are read. Kubernetes replaces them without a signal.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while a value is new or rejected. At this rate, an idle runner uses a fifth more CPU time.
const FAST_POLL_INTERVAL: Duration = Duration::from_secs(1);
const NEW_PIPE_ERROR: &str =
    "expected a regular file, got a pipe: a runner reads those only when it starts";

pub(crate) struct CredentialRotator {
    served: Arc<ServedHandlers>,
    drainers: Option<OutboxDrainerSet>,
    /// The settings with which the store was opened.
    store: StoreSettings,
    /// The last URL that the store has accepted.
    accepted_store_url: String,
    sources: Arc<CredentialSources>,
    last_read: Option<RereadCredentials>,
    /// Whether the last two polls found the same values.
    is_steady: bool,
    /// Why a value is not in use, by the key of its setting.
    rejections: BTreeMap<String, String>,
}

/// The settings that name the values, as of the last SIGHUP.
struct CredentialSources {
    store: StoreUrl,
    operator: OperatorSettings,
}

#[derive(Clone, PartialEq)]
struct RereadCredentials {
    store: Result<StoreUrl, String>,
    /// Only those that differ from the values in use.
    secrets: Vec<(String, Result<SecretText, String>)>,
    databases: Vec<(Name, Result<Arc<DatabaseSettings>, String>)>,
}

impl CredentialSources {
    /// Reads each source, and keeps the values that differ from `current`. Blocking.
    fn read(&self, current: &RuntimeOperatorSettings) -> RereadCredentials {
        let store = self.store.reread().map_err(|error| error.to_string());

        let mut secrets = Vec::new();
        for (name, (source, _)) in &self.operator.secrets {
            let old = current.secrets.get(name).and_then(Option::as_ref);
            if let Some(new) = changed_secret(source, old).transpose() {
                secrets.push((name.clone(), new));
            }
        }

        let mut databases = Vec::new();
        for (name, configured) in &self.operator.databases {
            let old = current.databases.get(name);
            if let Some(new) = changed_database(configured, old).transpose() {
                databases.push((name.clone(), new));
            }
        }

        RereadCredentials {
            store,
            secrets,
            databases,
        }
    }
}

/// A second read of a pipe finds nothing, or never returns.
fn is_pipe(source: &SecretSource) -> bool {
    let SecretSource::File(path) = source else {
        return false;
    };
    path.metadata()
        .is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

fn changed_secret(
    source: &SecretSource,
    old: Option<&SecretText>,
) -> Result<Option<SecretText>, String> {
    let new = if is_pipe(source) {
        old.ok_or(NEW_PIPE_ERROR)?.clone()
    } else {
        SecretText(source.read().map_err(|error| error.to_string())?)
    };
    if Some(&new) == old {
        return Ok(None);
    }

    if let SecretSource::File(path) = source
        && is_open_for_writing(path) == Some(true)
    {
        return Err("its file is still open for writing".to_owned());
    }
    Ok(Some(new))
}

fn changed_database(
    configured: &DatabaseSettings,
    old: Option<&Arc<DatabaseSettings>>,
) -> Result<Option<Arc<DatabaseSettings>>, String> {
    let new = match &configured.url {
        UrlSource::Secret(source) if is_pipe(source) => Arc::new(DatabaseSettings {
            url: old.ok_or(NEW_PIPE_ERROR)?.url.clone(),
            ..configured.clone()
        }),
        _ => configured.with_resolved_url()?,
    };

    let has_changed = Some(&new) != old;
    Ok(has_changed.then_some(new))
}

async fn check_outbox(database: &Arc<DatabaseSettings>) -> Result<(), String> {
    let table = OutboxTable::new(Arc::clone(database));
    let checked = table.check().await;
    table.close().await;
    checked.map(drop).map_err(|error| error.to_string())
}

impl CredentialRotator {
    pub(crate) fn new(
        settings: &RunnerSettings,
        served: Arc<ServedHandlers>,
        drainers: Option<OutboxDrainerSet>,
    ) -> Self {
        let store = settings.store.clone();
        let sources = Arc::new(CredentialSources {
            store: store.url.clone(),
            operator: settings.operator.clone(),
        });
        let accepted_store_url = store.url.expose().to_owned();

        Self {
            served,
            drainers,
            store,
            accepted_store_url,
            sources,
            last_read: None,
            is_steady: false,
            rejections: BTreeMap::new(),
        }
    }

    /// Switches to the settings read at a SIGHUP. Returns whether they name the same store.
    ///
    /// # Errors
    /// When they lack a secret or a database of a handler that serves. Nothing changes then.
    pub(super) fn update_sources(&mut self, settings: &RunnerSettings) -> Result<bool, String> {
        let mut next = Arc::unwrap_or_clone(self.served.registry.operator());
        // The limits of the start still apply.
        let operator = OperatorSettings {
            limits: next.limits.clone(),
            ..settings.operator.clone()
        };
        if let Some(problem) = operator.exposed_url_problems().next() {
            return Err(problem);
        }

        next.secrets
            .retain(|name, _| operator.secrets.contains_key(name));
        next.databases
            .retain(|name, _| operator.databases.contains_key(name));
        self.set_operator_settings(next)?;

        let url = &settings.store.url;
        let is_same_store = self.store.url.redis.has_place_of(url.expose());
        let store = if is_same_store {
            url.clone()
        } else {
            self.sources.store.clone()
        };
        self.sources = Arc::new(CredentialSources { store, operator });
        Ok(is_same_store)
    }

    pub(super) fn poll_interval(&self) -> Duration {
        if self.is_steady && self.rejections.is_empty() {
            POLL_INTERVAL
        } else {
            FAST_POLL_INTERVAL
        }
    }

    /// Reads all sources. A file may be half written, so values apply only once two polls agree.
    pub(super) async fn poll_sources(&mut self) {
        let sources = Arc::clone(&self.sources);
        let current = self.served.registry.operator();
        let Ok(values) = tokio::task::spawn_blocking(move || sources.read(&current)).await else {
            return;
        };

        self.is_steady = self.last_read.as_ref() == Some(&values);
        self.last_read = Some(values.clone());
        if self.is_steady {
            let outcomes = self.apply_values(values).await;
            self.report_outcomes(outcomes);
        }
    }

    /// Puts the values that work into use, all at once. Returns the outcome for each changed setting.
    async fn apply_values(
        &mut self,
        values: RereadCredentials,
    ) -> BTreeMap<String, Result<(), String>> {
        let mut next = Arc::unwrap_or_clone(self.served.registry.operator());
        let mut outcomes = BTreeMap::new();
        for (name, secret) in values.secrets {
            let outcome = secret.and_then(|secret| self.rotate_secret(&mut next, &name, secret));
            outcomes.insert(format!("secrets.{name}"), outcome);
        }
        for (name, database) in values.databases {
            let outcome = match database {
                Ok(new) => self.rotate_database(&mut next, &name, new).await,
                Err(reason) => Err(reason),
            };
            outcomes.insert(format!("databases.{name}"), outcome);
        }

        if let Err(reason) = self.set_operator_settings(next) {
            for outcome in outcomes.values_mut().filter(|outcome| outcome.is_ok()) {
                *outcome = Err(reason.clone());
            }
        }

        // A Redis that restarts loses an unsaved password, and this runner's next start would fail.
        let is_accepted =
            matches!(&values.store, Ok(url) if url.expose() == self.accepted_store_url);
        if !is_accepted || self.store.url.redis.has_fallen_back() {
            let outcome = match values.store {
                Ok(url) => self.rotate_store_login(url).await,
                Err(reason) => Err(reason),
            };
            outcomes.insert("store".to_owned(), outcome);
        }
        outcomes
    }

    /// Puts a secret into `next`, unless the registry would reject the result.
    fn rotate_secret(
        &self,
        next: &mut RuntimeOperatorSettings,
        name: &str,
        secret: SecretText,
    ) -> Result<(), String> {
        let with_secret = next.clone().with_secret(name, secret);
        if let Some(reason) = self.served.registry.conflict_with_operator(&with_secret) {
            return Err(reason);
        }

        *next = with_secret;
        Ok(())
    }

    /// Puts a database into `next`, unless it has a new URL that doesn't work.
    async fn rotate_database(
        &self,
        next: &mut RuntimeOperatorSettings,
        name: &Name,
        new: Arc<DatabaseSettings>,
    ) -> Result<(), String> {
        if let Some(old) = next.databases.get(name)
            && old.url != new.url
        {
            self.check_new_url(&new, old).await?;
        }

        next.databases.insert(name.clone(), new);
        Ok(())
    }

    /// A changed URL must allow the access that the old one allows now.
    async fn check_new_url(
        &self,
        new: &Arc<DatabaseSettings>,
        old: &Arc<DatabaseSettings>,
    ) -> Result<(), String> {
        let mut in_use = self.served.databases_in_use().into_iter();
        let working = in_use.find(|(database, access)| {
            *database.name() == new.name && database.outage(*access).is_none()
        });
        let access = working.map_or(DatabaseAccess::Read, |(_, access)| access);

        // No job gets this connection: in MySQL, it would lack the rights that are granted after a
        // failed try.
        let separate_pools = DatabaseRegistry::default();
        let checked = separate_pools.get(new).check(access).await;
        separate_pools.close_unused();
        checked.map_err(|outage| outage.message)?;

        if new.outbox.is_some()
            && let Err(reason) = check_outbox(new).await
            && check_outbox(old).await.is_ok()
        {
            return Err(reason);
        }
        Ok(())
    }

    /// Tests a login, and switches to it. The store's new connections fall back to earlier logins,
    /// so the test needs a separate client.
    async fn rotate_store_login(&mut self, url: StoreUrl) -> Result<(), String> {
        if !self.store.url.redis.has_place_of(url.expose()) {
            return Err(
                "expected only another user or password, got another store: that needs a restart"
                    .into(),
            );
        }

        let settings = StoreSettings {
            url: StoreUrl::new(url.expose())?,
            ..self.store.clone()
        };
        let test_call = async { setup::open_second_store(&settings)?.lanes().await };
        test_call.await.map_err(|error| error.to_string())?;

        self.store.url.redis.renew(url.expose());
        self.accepted_store_url = url.expose().to_owned();
        Ok(())
    }

    fn set_operator_settings(&mut self, next: RuntimeOperatorSettings) -> Result<(), String> {
        if next != *self.served.registry.operator() {
            self.served.registry.set_operator(next.clone())?;
            if let Some(drainers) = &mut self.drainers {
                drainers.sync_with_settings(&next.databases);
            }
            self.served.retry_handlers();
        }
        Ok(())
    }

    fn report_outcomes(&mut self, outcomes: BTreeMap<String, Result<(), String>>) {
        let before = std::mem::take(&mut self.rejections);
        for (setting, outcome) in outcomes {
            let Err(reason) = outcome else {
                tracing::info!(setting, "new value in use");
                continue;
            };
            if before.get(&setting) != Some(&reason) {
                tracing::warn!(
                    setting,
                    why = reason,
                    "new value rejected: the old one stays in use"
                );
            }
            self.rejections.insert(setting, reason);
        }

        for setting in before.keys().chain(self.rejections.keys()) {
            RunnerProblemKind::Secrets.set(setting, self.rejections.get(setting));
        }
    }
}
