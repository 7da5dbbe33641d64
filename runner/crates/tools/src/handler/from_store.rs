//! `handler list`, `versions`, `rollback`, `pin` and `unpin` for runners that serve releases. They read the releases, and
//! each change is a new release for the whole fleet. The set of the last deploy takes the place of the directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::list;
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::{load, released};
use hourhand_commands::print::output::print_note;
use hourhand_config::{DeploySettings, HandlerDirs, setup};
use hourhand_core::names::Name;
use hourhand_handlers::manifest::RuntimeOperatorSettings;
use hourhand_handlers::release::{
    HandlerSetsById, ModuleIndexEntry, ModuleSourceSetIds, Release, ReleaseChangeRequest,
    ReleaseHistory,
};
use hourhand_handlers::versions::version::HandlerVersionHashes;
use hourhand_handlers::{
    HandlerFileStatus, HandlerRegistry, HandlerRegistryConfig, HandlerVersionCache,
    HandlersSnapshot, VersionPinStatus,
};
use hourhand_util::units::rfc3339;

use super::HandlerCommand;
use super::fleet::{BestEffortFleetReader, STORE_TIMEOUT};
use super::module_versions::names::{AmbiguousVersionPolicy, match_version_name};
use super::pin::HandlerPinOut;
use super::versions::{self, HandlerVersionOut};
use crate::{deploy, print_warnings};

/// The word in tables for where new versions arrive, in place of "directory".
const ORIGIN_LABEL: &str = "deploy";

/// Runs a command on versions if the handlers come from the store. `None` for other commands, and for a directory.
pub(super) async fn run_on_releases(
    context: &mut CommandContext,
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
    if !settings.is_from_store() && !should_use_releases(context, only_reads).await? {
        return Ok(None);
    }
    let Some(kind) = kind else {
        return list_handlers(context, &settings).await.map(Some);
    };

    let history = ModuleReleaseHistory::find(context, kind).await?;
    let module = history.module_name.clone();
    let current = history.current_release();
    let change = match command {
        Rollback { to: Some(name), .. } => ReleaseChangeRequest::Pin {
            module,
            release: history.release_serving_version(name, AmbiguousVersionPolicy::Reject)?,
        },
        Pin {
            hash: Some(name), ..
        } => ReleaseChangeRequest::Pin {
            module,
            release: history
                .release_serving_version(name, AmbiguousVersionPolicy::PreferServing)?,
        },
        Rollback { .. } => ReleaseChangeRequest::ModuleRollback { module },
        Pin { .. } => ReleaseChangeRequest::Pin {
            module,
            release: current.number,
        },
        Unpin { .. } if current.pins.contains_key(&module) => {
            ReleaseChangeRequest::Unpin { module }
        }
        Unpin { .. } => {
            print_note(&format!("{kind} was not pinned"));
            return Ok(Some(history.print_pin_change(context, &history).await));
        }
        _ => {
            return Ok(Some(versions::print_versions(
                context,
                history.version_rows(),
                ORIGIN_LABEL,
            )));
        }
    };

    deploy_pin_change(context, &history, change).await.map(Some)
}

/// Makes a new release that pins, unpins or rolls back a module, and prints the resulting pin.
async fn deploy_pin_change(
    context: &mut CommandContext,
    before: &ModuleReleaseHistory<'_>,
    change: ReleaseChangeRequest,
) -> Result<ExitCode, ActionError> {
    before.check_serves_kind(&change)?;

    let outcome = deploy::apply_on_store(context, change).await?;
    print_note(&outcome.summary());
    print_warnings(&outcome.warnings);

    let (canaries, sets) = list::read_record_and_sets(&*context.open_store()?).await?;
    let reread = ModuleReleaseHistory {
        releases: canaries.releases,
        sets,
        module_name: before.module_name.clone(),
        kind: before.kind,
    };
    // A history needs a release, and the store may have lost all of them meanwhile.
    let after = if reread.releases.list.is_empty() {
        before
    } else {
        &reread
    };
    Ok(before.print_pin_change(context, after).await)
}

fn is_set_by_flag(context: &CommandContext, key: &'static str) -> bool {
    context
        .layers
        .find(key)
        .is_some_and(|found| found.origin.starts_with("--"))
}

/// Whether the fleet serves releases, although the settings of this machine name a directory.
///
/// # Errors
/// When a change may be meant for either.
async fn should_use_releases(
    context: &CommandContext,
    only_reads: bool,
) -> Result<bool, ActionError> {
    if is_set_by_flag(context, "handlers_from") {
        return Ok(false);
    }

    let HandlerDirs {
        handlers: dir,
        cache_dir,
    } = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
    let may_have_served = cache_dir.is_none_or(|cache| {
        HandlerVersionCache::for_directory(&cache, &dir)
            .dir()
            .exists()
    });
    // A runner's directory may need a quick rollback. Elsewhere the timeout is longer, so that a
    // slow store is not mistaken for one without releases.
    let timeout = if may_have_served {
        STORE_TIMEOUT
    } else {
        5 * STORE_TIMEOUT
    };
    let fleet = BestEffortFleetReader::connect(context, timeout)
        .await
        .unwrap_or_default();
    let runners = fleet.live_runners(timeout).await;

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
        _ if is_set_by_flag(context, "handlers") => {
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

    print_note(&format!(
        "warning: this uses the directory, but {ambiguity}: {advice}"
    ));
    Ok(false)
}

/// Loads the current release and lists its handlers.
async fn list_handlers(
    context: &mut CommandContext,
    settings: &DeploySettings,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let (canaries, sets) = list::read_record_and_sets(&*store).await?;
    let HandlerDirs {
        handlers: dir,
        cache_dir,
    } = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
    let operator = context.layers.operator();

    // A machine without a runner's settings lacks the runners' secrets and databases.
    let uses_placeholders = !settings.is_from_store() || is_set_by_flag(context, "handlers_from");
    if uses_placeholders {
        print_note(
            "note: these are the handlers of the current release, under the operator limits of this machine",
        );
    }

    let config = HandlerRegistryConfig {
        operator: Arc::new(RuntimeOperatorSettings {
            uses_placeholders,
            ..setup::operator_with_known_secrets(operator)
        }),
        ..HandlerRegistryConfig::new(dir)
    };
    let sandbox = load::single_job_sandbox(cache_dir, operator)?;
    let registry = HandlerRegistry::for_releases(config, sandbox);
    released::serve_release(&registry, &*store, settings, canaries.releases.current()).await?;

    let loaded = registry.snapshot();
    let mut files = loaded.files.clone();
    for file in files
        .iter_mut()
        .filter(|file| file.status != HandlerFileStatus::Candidate)
    {
        let name = file.file.file_stem().unwrap_or_default().to_string_lossy();
        file.pin = pin_status(&canaries.releases, &sets, &name);
    }
    let snapshot = HandlersSnapshot {
        kinds: loaded.kinds.clone(),
        files,
        ..HandlersSnapshot::default()
    };

    let fleet = BestEffortFleetReader::connect_or_offline(context).await;
    Ok(super::list::print_handlers(context, &fleet, &snapshot, ORIGIN_LABEL).await)
}

/// The pin of the module `name` in the current release, if it has one.
fn pin_status(
    releases: &ReleaseHistory,
    sets: &HandlerSetsById,
    name: &str,
) -> Option<VersionPinStatus> {
    let current = releases.current()?;
    let pin = current.pins.get(name)?;
    let first_with_pin = releases
        .list
        .iter()
        .rev()
        .take_while(|release| release.pins.get(name) == Some(pin))
        .last()?;

    Some(VersionPinStatus {
        hash_or_error: pin.module(name, sets)?.file.hash.to_string(),
        since_ms: first_with_pin.at_ms,
        directory_sha256: unpinned_location(current, name)
            .module(name, sets)
            .map(|module| module.file.hash.to_string()),
    })
}

/// The set of the last full deploy.
fn deployed_location(release: &Release) -> ModuleSourceSetIds {
    ModuleSourceSetIds {
        set: release.set.clone(),
        manifest_set: None,
    }
}

/// Where the version is that serves without a pin.
fn unpinned_location(release: &Release, name: &str) -> ModuleSourceSetIds {
    release
        .promoted
        .get(name)
        .cloned()
        .unwrap_or_else(|| deployed_location(release))
}

/// The module of a kind, with all releases. There is at least one release.
struct ModuleReleaseHistory<'a> {
    kind: &'a Name,
    module_name: String,
    releases: ReleaseHistory,
    sets: HandlerSetsById,
}

struct ReleasedModuleVersion<'a> {
    module: ModuleIndexEntry,
    /// The release with which this version last began to serve; `None` if it has never served.
    serving_since: Option<&'a Release>,
}

impl<'a> ModuleReleaseHistory<'a> {
    /// Finds the module that serves a kind, or else the one that served it last.
    async fn find(context: &CommandContext, kind: &'a Name) -> Result<Self, ActionError> {
        let (canaries, sets) = list::read_record_and_sets(&*context.open_store()?).await?;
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
        if let Some(module_name) = module_name {
            return Ok(Self {
                kind,
                module_name,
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

    fn current_release(&self) -> &Release {
        self.releases.current().expect("a subject has a release")
    }

    fn served_in(&self, release: &Release) -> Option<ModuleIndexEntry> {
        release
            .module_location(&self.module_name)
            .module(&self.module_name, &self.sets)
    }

    fn version_at(&self, location: Option<&ModuleSourceSetIds>) -> Option<HandlerVersionHashes> {
        Some(location?.module(&self.module_name, &self.sets)?.version())
    }

    fn pinned_version(&self) -> Option<HandlerVersionHashes> {
        self.version_at(self.current_release().pins.get(&self.module_name))
    }

    fn deployed_version(&self) -> Option<HandlerVersionHashes> {
        self.version_at(Some(&deployed_location(self.current_release())))
    }

    fn serving_version(&self) -> Option<HandlerVersionHashes> {
        self.served_in(self.current_release())
            .map(|module| module.version())
    }

    /// The versions of all releases, the last served first. A deployed one that a pin has kept from serving comes before them.
    fn known_versions(&self) -> Vec<ReleasedModuleVersion<'_>> {
        let mut versions: Vec<ReleasedModuleVersion<'_>> = Vec::new();
        let mut previously_served = None;
        for release in &self.releases.list {
            let served = self.served_in(release);
            if served != previously_served
                && let Some(module) = served.clone()
            {
                versions.retain(|known| known.module.version() != module.version());
                let newest = ReleasedModuleVersion {
                    module,
                    serving_since: Some(release),
                };
                versions.insert(0, newest);
            }
            previously_served = served;
        }

        if let Some(module) =
            deployed_location(self.current_release()).module(&self.module_name, &self.sets)
        {
            let has_served = versions
                .iter()
                .any(|known| known.module.version() == module.version());
            if !has_served {
                let held_back = ReleasedModuleVersion {
                    module,
                    serving_since: None,
                };
                versions.insert(0, held_back);
            }
        }
        versions
    }

    /// The rows that `handler versions` prints.
    fn version_rows(&self) -> Vec<HandlerVersionOut> {
        let rollback_release = self
            .releases
            .module_rollback_target(&self.module_name, &self.sets);
        let rollback_target = rollback_release
            .and_then(|release| self.served_in(release))
            .map(|module| module.version());

        let to_row = |ReleasedModuleVersion {
                          module,
                          serving_since,
                      }| {
            let version = module.version();
            let is_this = |other: Option<HandlerVersionHashes>| other.as_ref() == Some(&version);
            HandlerVersionOut {
                sha256: version.sha256.clone(),
                manifest_sha256: version.manifest.hash().map(str::to_owned),
                loaded_at: serving_since.map(|release| rfc3339(release.at_ms)),
                size_bytes: module.file.bytes,
                in_folder: is_this(self.deployed_version()),
                pinned: is_this(self.pinned_version()),
                promoted: is_this(
                    self.version_at(self.current_release().promoted.get(&self.module_name)),
                ),
                serves: is_this(self.serving_version()),
                kept: true,
                served: serving_since.is_some(),
                before: is_this(rollback_target.clone()),
                rolled_back: false,
            }
        };
        self.known_versions().into_iter().map(to_row).collect()
    }

    /// The number of a release in which the version with this name served. See [`match_version_name`].
    fn release_serving_version(
        &self,
        name: &str,
        if_ambiguous: AmbiguousVersionPolicy,
    ) -> Result<u64, ActionError> {
        let known = self.known_versions();
        let keys: Vec<_> = known.iter().map(|known| known.module.version()).collect();
        let matching = match_version_name(
            name,
            keys.clone(),
            self.serving_version().as_ref(),
            if_ambiguous,
        )?;
        if matching.is_empty() {
            let names: Vec<_> = keys.iter().map(HandlerVersionHashes::full_name).collect();
            return Err(ActionError::not_found(format!(
                "no release has a version {name} of {}; there are: {}",
                self.module_name,
                names.join(", ")
            )));
        }

        for version in &known {
            if matching.contains(&version.module.version())
                && let Some(release) = version.serving_since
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
    fn check_serves_kind(&self, change: &ReleaseChangeRequest) -> Result<(), ActionError> {
        let target_release = match change {
            ReleaseChangeRequest::Pin { release, .. } => self
                .releases
                .list
                .iter()
                .find(|listed| listed.number == *release),
            ReleaseChangeRequest::ModuleRollback { .. } => self
                .releases
                .module_rollback_target(&self.module_name, &self.sets),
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
    async fn print_pin_change(&self, context: &mut CommandContext, after: &Self) -> ExitCode {
        let pin = after.pinned_version();
        let previous_pin = self.pinned_version();
        let unpinned = after.version_at(Some(&unpinned_location(
            after.current_release(),
            &after.module_name,
        )));

        let mut serving = BTreeMap::new();
        if let Some(version) = after.serving_version() {
            serving.insert(self.kind.clone(), version.full_name());
        }
        let not_reached = BestEffortFleetReader::connect_or_offline(context)
            .await
            .describe_differing_runners(&serving, Duration::ZERO)
            .await;
        print_warnings(&not_reached);

        if context.out.is_json() {
            let module = after
                .served_in(after.current_release())
                .or_else(|| self.served_in(self.current_release()));
            let file = match module {
                Some(module) => module.format.file_name(&self.module_name),
                None => self.module_name.clone(),
            };
            context.out.json_line(&HandlerPinOut {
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
