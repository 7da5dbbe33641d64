//! `handler list`, `versions`, `rollback`, `pin` and `unpin` for runners that serve releases. They read the releases, and
//! each change is a new release for the whole fleet. The set of the last deploy takes the place of the directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::list;
use hourhand_commands::context::Context;
use hourhand_commands::local::{load, released};
use hourhand_commands::print::output::note;
use hourhand_config::{DeploySettings, setup};
use hourhand_core::names::Name;
use hourhand_handlers::manifest::Operator;
use hourhand_handlers::release::{Change, Module, Place, Release, Releases, Sets};
use hourhand_handlers::versions::version::VersionKey;
use hourhand_handlers::{PinStatus, Registry, RegistryConfig, Snapshot, Status, Versions};
use hourhand_util::units::rfc3339;

use super::HandlerCommand;
use super::fleet::{ANSWER_WITHIN, Fleet};
use super::pin::PinnedOut;
use super::versions::{self, AmbiguousVersionPolicy, VersionOut};
use crate::{deploy, print_warnings};

/// The word in tables for where new versions arrive, in place of "directory".
const PLACE: &str = "deploy";

/// Runs a command on versions if the handlers come from the store. `None` for other commands, and for a directory.
pub(super) async fn run(
    context: &mut Context,
    command: &HandlerCommand,
) -> Result<Option<ExitCode>, ActionError> {
    use HandlerCommand::{List, Pin, Rollback, Unpin, Versions};
    let kind = match command {
        List => None,
        Versions { kind } | Rollback { kind, .. } | Pin { kind, .. } | Unpin { kind } => Some(kind),
        _ => return Ok(None),
    };

    let settings = DeploySettings::resolve(&context.layers)?;
    let only_reads = matches!(command, List | Versions { .. });
    if !settings.is_from_store() && !means_releases(context, only_reads).await? {
        return Ok(None);
    }
    let Some(kind) = kind else {
        return handlers(context, &settings).await.map(Some);
    };

    let history = Subject::find(context, kind).await?;
    let module = history.name.clone();
    let current = history.current();
    let change = match command {
        Rollback { to: Some(name), .. } => Change::Pin {
            module,
            release: history.named(name, AmbiguousVersionPolicy::Reject)?,
        },
        Pin {
            hash: Some(name), ..
        } => Change::Pin {
            module,
            release: history.named(name, AmbiguousVersionPolicy::PreferServing)?,
        },
        Rollback { .. } => Change::ModuleRollback { module },
        Pin { .. } => Change::Pin {
            module,
            release: current.number,
        },
        Unpin { .. } if current.pins.contains_key(&module) => Change::Unpin { module },
        Unpin { .. } => {
            note(&format!("{kind} was not pinned"));
            return Ok(Some(history.answer(context, &history).await));
        }
        _ => return Ok(Some(versions::show(context, history.all(), PLACE))),
    };

    deploy_pin_change(context, &history, change).await.map(Some)
}

/// Makes a new release that pins, unpins or rolls back a module, and prints the resulting pin.
async fn deploy_pin_change(
    context: &mut Context,
    before: &Subject<'_>,
    change: Change,
) -> Result<ExitCode, ActionError> {
    before.check_serves(&change)?;

    let outcome = deploy::on_store(context, change).await?;
    note(&outcome.summary());
    print_warnings(&outcome.warnings);

    let (canaries, sets) = list::read(&*context.store()?).await?;
    let reread = Subject {
        releases: canaries.releases,
        sets,
        name: before.name.clone(),
        kind: before.kind,
    };
    // A history needs a release, and the store may have lost all of them meanwhile.
    let after = if reread.releases.list.is_empty() {
        before
    } else {
        &reread
    };
    Ok(before.answer(context, after).await)
}

fn has_flag(context: &Context, key: &'static str) -> bool {
    context
        .layers
        .find(key)
        .is_some_and(|found| found.origin.starts_with("--"))
}

/// Whether the fleet serves releases, although the settings of this machine name a directory.
///
/// # Errors
/// When a change may be meant for either.
async fn means_releases(context: &Context, only_reads: bool) -> Result<bool, ActionError> {
    if has_flag(context, "handlers_from") {
        return Ok(false);
    }

    let (dir, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
    let may_have_served =
        cache_dir.is_none_or(|cache| Versions::of_folder(&cache, &dir).dir().exists());
    // A runner's directory may need a quick rollback. Elsewhere the timeout is longer, so that a
    // slow store is not mistaken for one without releases.
    let timeout = if may_have_served {
        ANSWER_WITHIN
    } else {
        5 * ANSWER_WITHIN
    };
    let fleet = Fleet::try_ask(context, timeout).await.unwrap_or_default();
    let runners = fleet.runners(timeout).await;

    let has_release = fleet
        .canaries
        .is_some_and(|canaries| canaries.releases.current().is_some());
    let runners_on_releases = runners
        .iter()
        .filter(|runner| runner.has_releases())
        .count();
    let ambiguity = match runners_on_releases {
        0 if runners.is_empty() && has_release => "the store has releases, and no runner is live",
        0 => return Ok(false),
        count if count < runners.len() => "some runners serve releases, and others a directory",
        _ if has_flag(context, "handlers") => {
            "the runners serve releases, and --handlers names a directory"
        }
        _ => return Ok(true),
    };

    let advice = "choose with `--handlers-from store` or `--handlers-from directory`";
    let directory_may_serve = runners.is_empty() || runners_on_releases < runners.len();
    let directory_is_plausible = may_have_served || context.layers.find("handlers").is_some();
    let uses_directory = only_reads || (directory_may_serve && directory_is_plausible);
    if !uses_directory {
        return Err(ActionError::conflict(format!(
            "nothing was changed: {ambiguity}: {advice}"
        )));
    }

    note(&format!(
        "warning: this uses the directory, but {ambiguity}: {advice}"
    ));
    Ok(false)
}

/// Loads the current release and lists its handlers.
async fn handlers(
    context: &mut Context,
    settings: &DeploySettings,
) -> Result<ExitCode, ActionError> {
    let store = context.store()?;
    let (canaries, sets) = list::read(&*store).await?;
    let (dir, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
    let operator = context.layers.operator();

    // A machine without a runner's settings lacks the runners' secrets and databases.
    let uses_stand_ins = !settings.is_from_store() || has_flag(context, "handlers_from");
    if uses_stand_ins {
        note(
            "note: these are the handlers of the current release, under the operator limits of this machine",
        );
    }

    let config = RegistryConfig {
        operator: Arc::new(Operator {
            stands_in: uses_stand_ins,
            ..setup::operator_with_known_secrets(operator)
        }),
        ..RegistryConfig::new(dir)
    };
    let sandbox = load::sandbox(cache_dir, operator, None)?;
    let registry = Registry::of_releases(config, sandbox);
    released::serve(&registry, &*store, settings, canaries.releases.current()).await?;

    let loaded = registry.snapshot();
    let mut files = loaded.files.clone();
    for file in files
        .iter_mut()
        .filter(|file| file.status != Status::Candidate)
    {
        let name = file.file.file_stem().unwrap_or_default().to_string_lossy();
        file.pin = pin_status(&canaries.releases, &sets, &name);
    }
    let snapshot = Snapshot {
        kinds: loaded.kinds.clone(),
        files,
        ..Snapshot::default()
    };

    let fleet = Fleet::ask(context).await;
    Ok(super::list::show(context, &fleet, &snapshot, PLACE).await)
}

/// The pin of the module `name` in the current release, if it has one.
fn pin_status(releases: &Releases, sets: &Sets, name: &str) -> Option<PinStatus> {
    let current = releases.current()?;
    let pin = current.pins.get(name)?;
    let first_with_pin = releases
        .list
        .iter()
        .rev()
        .take_while(|release| release.pins.get(name) == Some(pin))
        .last()?;

    Some(PinStatus {
        wanted: pin.module(name, sets)?.file.hash.to_string(),
        since_ms: first_with_pin.at_ms,
        folder_sha256: unpinned(current, name)
            .module(name, sets)
            .map(|module| module.file.hash.to_string()),
    })
}

/// The set of the last full deploy.
fn deployed(release: &Release) -> Place {
    Place {
        set: release.set.clone(),
        manifest_set: None,
    }
}

/// Where the version is that serves without a pin.
fn unpinned(release: &Release, name: &str) -> Place {
    release
        .promoted
        .get(name)
        .cloned()
        .unwrap_or_else(|| deployed(release))
}

/// The module of a kind, with all releases. There is at least one release.
struct Subject<'a> {
    kind: &'a Name,
    name: String,
    releases: Releases,
    sets: Sets,
}

struct Known<'a> {
    module: Module,
    /// The release with which this version last began to serve; `None` if it has never served.
    since: Option<&'a Release>,
}

impl<'a> Subject<'a> {
    /// Finds the module that serves a kind, or else the one that served it last.
    async fn find(context: &Context, kind: &'a Name) -> Result<Self, ActionError> {
        let (canaries, sets) = list::read(&*context.store()?).await?;
        let releases = canaries.releases;

        let modules = |release: &Release| release.modules(&sets).unwrap_or_default();
        let mut newest_first = releases.list.iter().rev().flat_map(modules);
        let last_serving = newest_first.find(|(_, module)| module.kinds.contains(kind));
        // Errors name a pin by its module, whose kinds may be lost. So `kind` may be a module's name.
        let names_pinned_module = releases
            .current()
            .is_some_and(|current| current.pins.contains_key(kind.as_str()));
        let module_name = match last_serving {
            Some((name, _)) => Some(name),
            None => names_pinned_module.then(|| kind.to_string()),
        };
        if let Some(name) = module_name {
            return Ok(Self {
                kind,
                name,
                releases,
                sets,
            });
        }

        let Some(current) = releases.current() else {
            return Err(ActionError::not_found(
                "there is no release yet: run `hourhand deploy DIR`",
            ));
        };
        let kinds: Vec<String> = modules(current)
            .into_values()
            .flat_map(|module| module.kinds)
            .map(|kind| kind.to_string())
            .collect();
        Err(ActionError::not_found(format!(
            "no release serves {kind}; served kinds: {}",
            kinds.join(", ")
        )))
    }

    fn current(&self) -> &Release {
        self.releases.current().expect("a subject has a release")
    }

    fn served_in(&self, release: &Release) -> Option<Module> {
        release.place(&self.name).module(&self.name, &self.sets)
    }

    fn at(&self, location: Option<&Place>) -> Option<VersionKey> {
        Some(location?.module(&self.name, &self.sets)?.version())
    }

    fn pinned(&self) -> Option<VersionKey> {
        self.at(self.current().pins.get(&self.name))
    }

    fn deployed(&self) -> Option<VersionKey> {
        self.at(Some(&deployed(self.current())))
    }

    fn serving(&self) -> Option<VersionKey> {
        self.served_in(self.current())
            .map(|module| module.version())
    }

    /// The versions of all releases, the last served first. A deployed one that a pin has kept from serving comes before them.
    fn known(&self) -> Vec<Known<'_>> {
        let mut versions: Vec<Known<'_>> = Vec::new();
        let mut previously_served = None;
        for release in &self.releases.list {
            let served = self.served_in(release);
            if served != previously_served
                && let Some(module) = served.clone()
            {
                versions.retain(|known| known.module.version() != module.version());
                let newest = Known {
                    module,
                    since: Some(release),
                };
                versions.insert(0, newest);
            }
            previously_served = served;
        }

        if let Some(module) = deployed(self.current()).module(&self.name, &self.sets) {
            let has_served = versions
                .iter()
                .any(|known| known.module.version() == module.version());
            if !has_served {
                let held_back = Known {
                    module,
                    since: None,
                };
                versions.insert(0, held_back);
            }
        }
        versions
    }

    /// The rows that `handler versions` prints.
    fn all(&self) -> Vec<VersionOut> {
        let rollback_release = self.releases.module_rollback_target(&self.name, &self.sets);
        let rollback_target = rollback_release
            .and_then(|release| self.served_in(release))
            .map(|module| module.version());

        let to_row = |Known { module, since }| {
            let version = module.version();
            let is_this = |other: Option<VersionKey>| other.as_ref() == Some(&version);
            VersionOut {
                sha256: version.sha256.clone(),
                manifest_sha256: version.manifest.hash().map(str::to_owned),
                loaded_at: since.map(|release| rfc3339(release.at_ms)),
                size_bytes: module.file.bytes,
                in_folder: is_this(self.deployed()),
                pinned: is_this(self.pinned()),
                promoted: is_this(self.at(self.current().promoted.get(&self.name))),
                serves: is_this(self.serving()),
                kept: true,
                served: since.is_some(),
                before: is_this(rollback_target.clone()),
                rolled_back: false,
            }
        };
        self.known().into_iter().map(to_row).collect()
    }

    /// The number of a release in which the version with this name served. See [`versions::matching`].
    fn named(&self, name: &str, if_ambiguous: AmbiguousVersionPolicy) -> Result<u64, ActionError> {
        let known = self.known();
        let keys: Vec<_> = known.iter().map(|known| known.module.version()).collect();
        let matching =
            versions::matching(name, keys.clone(), self.serving().as_ref(), if_ambiguous)?;
        if matching.is_empty() {
            let names: Vec<_> = keys.iter().map(VersionKey::full_name).collect();
            return Err(ActionError::not_found(format!(
                "no release has a version {name} of {}; there are: {}",
                self.name,
                names.join(", ")
            )));
        }

        for version in &known {
            if matching.contains(&version.module.version())
                && let Some(release) = version.since
            {
                return Ok(release.number);
            }
        }

        Err(ActionError::conflict(format!(
            "version {name} has never served: `hourhand handler unpin {}` lets it serve",
            self.kind
        )))
    }

    /// Refuses to pin a version without the kind.
    fn check_serves(&self, change: &Change) -> Result<(), ActionError> {
        let target_release = match change {
            Change::Pin { release, .. } => self
                .releases
                .list
                .iter()
                .find(|listed| listed.number == *release),
            Change::ModuleRollback { .. } => {
                self.releases.module_rollback_target(&self.name, &self.sets)
            }
            _ => None,
        };
        let Some(module) = target_release.and_then(|release| self.served_in(release)) else {
            return Ok(());
        };
        if module.kinds.contains(self.kind) {
            return Ok(());
        }

        let name = module.version().full_name();
        let kinds: Vec<_> = module.kinds.iter().map(Name::as_str).collect();
        Err(ActionError::conflict(format!(
            "version {name} does not serve {}, but {}",
            self.kind,
            kinds.join(", ")
        )))
    }

    /// Prints the pin as it is `after` the change, and names the runners with a directory that serve another version.
    async fn answer(&self, context: &mut Context, after: &Self) -> ExitCode {
        let pin = after.pinned();
        let previous_pin = self.pinned();
        let unpinned = after.at(Some(&unpinned(after.current(), &after.name)));

        let mut serving = BTreeMap::new();
        if let Some(version) = after.serving() {
            serving.insert(self.kind.clone(), version.full_name());
        }
        let not_reached = Fleet::ask(context)
            .await
            .differing(&serving, Duration::ZERO)
            .await;
        print_warnings(&not_reached);

        if context.out.json() {
            let module = after
                .served_in(after.current())
                .or_else(|| self.served_in(self.current()));
            let file = match module {
                Some(module) => module.format.file_name(&self.name),
                None => self.name.clone(),
            };
            context.out.value(&PinnedOut {
                kind: self.kind.as_str(),
                file,
                pin: pin.as_ref().map(|pin| pin.sha256.as_str()),
                manifest_sha256: pin.as_ref().and_then(|pin| pin.manifest.hash()),
                was: previous_pin.as_ref().map(|pin| pin.sha256.as_str()),
                folder_sha256: unpinned.as_ref().map(|version| version.sha256.as_str()),
                not_reached: &not_reached,
            });
        } else {
            let unpinned = unpinned.map_or("no module".to_owned(), |version| version.full_name());
            let state = match pin {
                Some(pin) => format!("pinned to {}", pin.full_name()),
                None => "not pinned".to_owned(),
            };
            context.out.line(&format!(
                "{} is {state}; without a pin, {unpinned} serves",
                self.kind
            ));
        }
        ExitCode::Done
    }
}
