//! Follows the files with secrets, the URLs of databases and the store's login. A value that doesn't work replaces no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::{RunSettings, StoreSettings, StoreUrl, setup};
use hourhand_core::names::Name;
use hourhand_core::troubles::Trouble;
use hourhand_handlers::manifest::{Operator, OperatorSettings};
use hourhand_sandbox::grants::SecretText;
use hourhand_sql::outbox::Table;
use hourhand_sql::{Access, Databases, Settings, UrlSource};
use hourhand_util::file::is_open_for_writing;
use hourhand_util::secret_source::SecretSource;

use crate::outbox::Drainers;
use crate::shared::served::Served;

/// How often the files are read. Kubernetes replaces them without a signal.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The same while a value is new or rejected. At this rate, an idle runner uses a fifth more CPU time.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(1);
const NEW_PIPE: &str =
    "expected a regular file, got a pipe: a runner reads those only when it starts";

pub(crate) struct Rotation {
    served: Arc<Served>,
    drainers: Option<Drainers>,
    /// The settings with which the store was opened.
    store: StoreSettings,
    /// The last URL that the store has accepted.
    accepted: String,
    sources: Arc<Sources>,
    last_read: Option<Values>,
    /// Whether the last two looks found the same values.
    is_steady: bool,
    /// Why a value is not in use, by the key of its setting.
    faults: BTreeMap<String, String>,
}

/// The settings that name the values, as of the last SIGHUP.
struct Sources {
    store: StoreUrl,
    operator: OperatorSettings,
}

#[derive(Clone, PartialEq)]
struct Values {
    store: Result<StoreUrl, String>,
    /// Only those that differ from the values in use.
    secrets: Vec<(String, Result<SecretText, String>)>,
    databases: Vec<(Name, Result<Arc<Settings>, String>)>,
}

impl Sources {
    /// Blocking.
    fn read(&self, current: &Operator) -> Values {
        let secrets = self
            .operator
            .secrets
            .iter()
            .filter_map(|(name, (source, _))| {
                let old = current.secrets.get(name).and_then(Option::as_ref);
                Some((name.clone(), changed_secret(source, old).transpose()?))
            });
        let databases = self
            .operator
            .databases
            .iter()
            .filter_map(|(name, written)| {
                Some((
                    name.clone(),
                    changed_database(written, current.databases.get(name)).transpose()?,
                ))
            });
        Values {
            store: self.store.reread(),
            secrets: secrets.collect(),
            databases: databases.collect(),
        }
    }
}

/// A second read of a pipe finds nothing, or never returns.
fn is_pipe(source: &SecretSource) -> bool {
    matches!(source, SecretSource::File(path) if path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir()))
}

fn changed_secret(
    source: &SecretSource,
    old: Option<&SecretText>,
) -> Result<Option<SecretText>, String> {
    let new = if is_pipe(source) {
        old.ok_or(NEW_PIPE)?.clone()
    } else {
        SecretText(source.read()?)
    };
    match source {
        _ if Some(&new) == old => Ok(None),
        SecretSource::File(path) if is_open_for_writing(path) == Some(true) => {
            Err("its file is still open for writing".to_owned())
        }
        _ => Ok(Some(new)),
    }
}

fn changed_database(
    written: &Settings,
    old: Option<&Arc<Settings>>,
) -> Result<Option<Arc<Settings>>, String> {
    let new = match &written.url {
        UrlSource::Secret(source) if is_pipe(source) => Arc::new(Settings {
            url: old.ok_or(NEW_PIPE)?.url.clone(),
            ..written.clone()
        }),
        _ => written.resolved()?,
    };
    Ok(Some(new).filter(|new| Some(new) != old))
}

async fn check_outbox(database: &Arc<Settings>) -> Result<(), String> {
    let table = Table::new(Arc::clone(database));
    let checked = table.check().await;
    table.close().await;
    checked.map(drop).map_err(|error| error.to_string())
}

impl Rotation {
    pub(crate) fn new(
        settings: &RunSettings,
        served: Arc<Served>,
        drainers: Option<Drainers>,
    ) -> Self {
        let store = settings.store.clone();
        let sources = Arc::new(Sources {
            store: store.url.clone(),
            operator: settings.operator.clone(),
        });
        let accepted = store.url.expose().to_owned();
        Self {
            served,
            drainers,
            store,
            accepted,
            sources,
            last_read: None,
            is_steady: false,
            faults: BTreeMap::new(),
        }
    }

    /// Takes the settings of a SIGHUP. Returns whether the store is still the same one.
    ///
    /// # Errors
    /// When they lack a secret or a database of a handler that serves. Nothing changes then.
    pub(super) fn follow(&mut self, settings: &RunSettings) -> Result<bool, String> {
        let mut next = Arc::unwrap_or_clone(self.served.registry.operator());
        // The limits of the start still apply.
        let operator = OperatorSettings {
            limits: next.limits.clone(),
            ..settings.operator.clone()
        };
        operator.exposed_urls().next().map_or(Ok(()), Err)?;
        next.secrets
            .retain(|name, _| operator.secrets.contains_key(name));
        next.databases
            .retain(|name, _| operator.databases.contains_key(name));
        self.serve(next)?;
        let url = &settings.store.url;
        let is_same = self.store.url.redis.has_place_of(url.expose());
        let store = if is_same { url } else { &self.sources.store }.clone();
        self.sources = Arc::new(Sources { store, operator });
        Ok(is_same)
    }

    /// The time until the next look.
    pub(super) fn pause(&self) -> Duration {
        if self.is_steady && self.faults.is_empty() {
            LOOK_EVERY
        } else {
            LOOK_AGAIN_AFTER
        }
    }

    /// Reads all sources. A file may be half written, so their values count only if the last look found the same.
    pub(super) async fn look(&mut self) {
        let (sources, current) = (Arc::clone(&self.sources), self.served.registry.operator());
        let Ok(values) = tokio::task::spawn_blocking(move || sources.read(&current)).await else {
            return;
        };
        self.is_steady = self.last_read.replace(values.clone()).as_ref() == Some(&values);
        if self.is_steady {
            let outcomes = self.take(values).await;
            self.report(outcomes);
        }
    }

    /// Puts the values that work into use, all at once. Returns the outcome for each changed setting.
    async fn take(&mut self, values: Values) -> BTreeMap<String, Result<(), String>> {
        let mut next = Arc::unwrap_or_clone(self.served.registry.operator());
        let mut outcomes = BTreeMap::new();
        for (name, value) in values.secrets {
            let tried = value.map(|value| next.clone().with_secret(&name, value));
            let tried = tried.and_then(|with| {
                self.served
                    .registry
                    .objection_to(&with)
                    .map_or(Ok(with), Err)
            });
            outcomes.insert(format!("secrets.{name}"), tried.map(|with| next = with));
        }
        for (name, new) in values.databases {
            let tried = async { self.try_database(new?, next.databases.get(&name)).await }.await;
            outcomes.insert(
                format!("databases.{name}"),
                tried.map(|new| _ = next.databases.insert(name, new)),
            );
        }
        if let Err(why) = self.serve(next) {
            outcomes
                .values_mut()
                .filter(|it| it.is_ok())
                .for_each(|outcome| *outcome = Err(why.clone()));
        }
        // A Redis that restarts forgets a password that wasn't saved, and the next start of this runner would fail.
        let is_accepted = values
            .store
            .as_ref()
            .is_ok_and(|url| url.expose() == self.accepted);
        if !is_accepted || self.store.url.redis.has_fallen_back() {
            outcomes.insert(
                "store".to_owned(),
                async { self.try_store(values.store?).await }.await,
            );
        }
        outcomes
    }

    /// A changed URL must allow the access that the old one allows now.
    async fn try_database(
        &self,
        new: Arc<Settings>,
        old: Option<&Arc<Settings>>,
    ) -> Result<Arc<Settings>, String> {
        if let Some(old) = old.filter(|old| old.url != new.url) {
            let mut in_use = self.served.databases_in_use().into_iter();
            let works = in_use
                .find(|(old, access)| *old.name() == new.name && old.trouble(*access).is_none());
            let access = works.map_or(Access::Read, |(_, access)| access);
            // No job gets this connection: in MySQL, it would lack the rights that are granted after a failed try.
            let apart = Databases::default();
            let checked = apart.get(&new).check(access).await;
            apart.tidy();
            checked.map_err(|trouble| trouble.message)?;
            if new.outbox.is_some()
                && let Err(why) = check_outbox(&new).await
                && check_outbox(old).await.is_ok()
            {
                return Err(why);
            }
        }
        Ok(new)
    }

    /// New connections fall back to earlier logins, so only a store of its own shows whether this one works.
    async fn try_store(&mut self, url: StoreUrl) -> Result<(), String> {
        if !self.store.url.redis.has_place_of(url.expose()) {
            return Err(
                "expected only another user or password, got another store: that needs a restart"
                    .into(),
            );
        }
        let alone = StoreSettings {
            url: StoreUrl::new(url.expose())?,
            ..self.store.clone()
        };
        async { setup::open_again(&alone)?.lanes().await }
            .await
            .map_err(|error| error.to_string())?;
        self.store.url.redis.renew(url.expose());
        self.accepted = url.expose().to_owned();
        Ok(())
    }

    fn serve(&mut self, next: Operator) -> Result<(), String> {
        if next != *self.served.registry.operator() {
            self.served.registry.set_operator(next.clone())?;
            if let Some(drainers) = &mut self.drainers {
                drainers.follow(&next.databases);
            }
            self.served.retry_handlers();
        }
        Ok(())
    }

    fn report(&mut self, outcomes: BTreeMap<String, Result<(), String>>) {
        let before = std::mem::take(&mut self.faults);
        for (setting, outcome) in outcomes {
            let Err(why) = outcome else {
                tracing::info!(setting, "new value in use");
                continue;
            };
            if before.get(&setting) != Some(&why) {
                tracing::warn!(setting, why, "new value rejected: the old one stays in use");
            }
            self.faults.insert(setting, why);
        }
        for setting in before.keys().chain(self.faults.keys()) {
            Trouble::Secrets.set(setting, self.faults.get(setting));
        }
    }
}
