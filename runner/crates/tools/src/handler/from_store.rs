//! `handler list`, `versions`, `rollback`, `pin` and `unpin` for runners that serve releases. They read the releases, and
//! each change is a new release for the whole fleet. The set of the last deploy takes the place of the directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::list;
use hourhand_commands::context::Context;
use hourhand_commands::local::{load, released};
use hourhand_commands::print::output::{note, plain};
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
use super::versions::{self, VersionOut};
use crate::deploy;

/// The word for a directory's counterpart in tables.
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
    let subject = Subject::find(context, kind).await?;
    let (module, current) = (subject.name.clone(), subject.current().number);
    let change = match command {
        Rollback { to: Some(name), .. } => Change::Pin {
            module,
            release: subject.named(name, false)?,
        },
        Pin {
            hash: Some(name), ..
        } => Change::Pin {
            module,
            release: subject.named(name, true)?,
        },
        Rollback { .. } => Change::ModuleRollback { module },
        Pin { .. } => Change::Pin {
            module,
            release: current,
        },
        Unpin { .. } if subject.current().pins.contains_key(&module) => Change::Unpin { module },
        Unpin { .. } => {
            note(&format!("{kind} was not pinned"));
            return Ok(Some(subject.answer(context, &subject).await));
        }
        _ => return Ok(Some(versions::show(context, subject.all(), PLACE))),
    };
    subject.check_serves(&change)?;
    let made = deploy::on_store(context, change).await?;
    note(&made.summary());
    made.warnings
        .iter()
        .for_each(|text| note(&plain(&format!("warning: {text}"))));
    let (canaries, sets) = list::read(&*context.store()?).await?;
    let after = Subject {
        releases: canaries.releases,
        sets,
        name: subject.name.clone(),
        kind,
    };
    Ok(Some(
        subject
            .answer(
                context,
                if after.releases.list.is_empty() {
                    &subject
                } else {
                    &after
                },
            )
            .await,
    ))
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
    // A runner's directory may need a quick rollback. Elsewhere, a slow store must not pass for one without releases.
    let within = if may_have_served {
        ANSWER_WITHIN
    } else {
        5 * ANSWER_WITHIN
    };
    let fleet = Fleet::try_ask(context, within).await.unwrap_or_default();
    let runners = fleet.runners(within).await;
    let has_release = fleet
        .canaries
        .is_some_and(|it| it.releases.current().is_some());
    let on_releases = runners
        .iter()
        .filter(|runner| runner.has_releases())
        .count();
    let doubt = match on_releases {
        0 if runners.is_empty() && has_release => "the store has releases, and no runner is live",
        0 => return Ok(false),
        some if some < runners.len() => "some runners serve releases, and others a directory",
        _ if has_flag(context, "handlers") => {
            "the runners serve releases, and --handlers names a directory"
        }
        _ => return Ok(true),
    };
    let choice = "choose with `--handlers-from store` or `--handlers-from directory`";
    let may_serve = runners.is_empty() || on_releases < runners.len();
    let is_meant = may_have_served || context.layers.find("handlers").is_some();
    let uses_directory = only_reads || may_serve && is_meant;
    if !uses_directory {
        return Err(ActionError::conflict(format!(
            "nothing was changed: {doubt}: {choice}"
        )));
    }
    note(&format!(
        "warning: this uses the directory, but {doubt}: {choice}"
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
    let ((dir, cache_dir), operator) = (
        hourhand_config::handlers(&context.layers, &context.machine)?,
        context.layers.operator(),
    );
    // A machine without a runner's settings lacks the runners' secrets and databases.
    let stands_in = !settings.is_from_store() || has_flag(context, "handlers_from");
    if stands_in {
        note(
            "note: these are the handlers of the current release, under the operator limits of this machine",
        );
    }
    let config = RegistryConfig {
        operator: Arc::new(Operator {
            stands_in,
            ..setup::operator_with_known_secrets(operator)
        }),
        ..RegistryConfig::new(dir)
    };
    let registry = Registry::of_releases(config, load::sandbox(cache_dir, operator, None)?);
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

fn pin_status(releases: &Releases, sets: &Sets, name: &str) -> Option<PinStatus> {
    let current = releases.current()?;
    let pin = current.pins.get(name)?;
    let first = releases
        .list
        .iter()
        .rev()
        .take_while(|release| release.pins.get(name) == Some(pin))
        .last()?;
    Some(PinStatus {
        wanted: pin.module(name, sets)?.file.hash.to_string(),
        since_ms: first.at_ms,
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

/// The module of a kind, with the releases. There is at least one.
struct Subject<'a> {
    kind: &'a Name,
    name: String,
    releases: Releases,
    sets: Sets,
}

/// A version of the module.
struct Known<'a> {
    module: Module,
    /// The release with which it last began to serve.
    since: Option<&'a Release>,
}

impl<'a> Subject<'a> {
    /// Finds the module that serves a kind, or else the one that served it last.
    async fn find(context: &Context, kind: &'a Name) -> Result<Self, ActionError> {
        let (canaries, sets) = list::read(&*context.store()?).await?;
        let releases = canaries.releases;
        let modules = |release: &Release| release.modules(&sets).unwrap_or_default();
        let mut all = releases.list.iter().rev().flat_map(modules);
        let name = all
            .find(|(_, module)| module.kinds.contains(kind))
            .map(|(name, _)| name);
        // Errors name a pin by its module, whose kinds may be lost.
        let is_pinned = |name: &String| {
            releases
                .current()
                .is_some_and(|it| it.pins.contains_key(name))
        };
        if let Some(name) = name.or(Some(kind.to_string()).filter(is_pinned)) {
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
        let kinds = Vec::from_iter(
            modules(current)
                .into_values()
                .flat_map(|it| it.kinds)
                .map(|it| it.to_string()),
        );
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

    fn at(&self, place: Option<&Place>) -> Option<VersionKey> {
        Some(place?.module(&self.name, &self.sets)?.version())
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
        let (mut all, mut before) = (Vec::<Known<'_>>::new(), None);
        for release in &self.releases.list {
            let served = self.served_in(release);
            if let Some(module) = served.clone().filter(|_| served != before) {
                all.retain(|known| known.module.version() != module.version());
                all.insert(
                    0,
                    Known {
                        module,
                        since: Some(release),
                    },
                );
            }
            before = served;
        }
        let deployed = deployed(self.current()).module(&self.name, &self.sets);
        if let Some(module) = deployed.filter(|it| {
            all.iter()
                .all(|known| known.module.version() != it.version())
        }) {
            all.insert(
                0,
                Known {
                    module,
                    since: None,
                },
            );
        }
        all
    }

    fn all(&self) -> Vec<VersionOut> {
        let before = self.releases.module_rollback_target(&self.name, &self.sets);
        let before = before
            .and_then(|release| self.served_in(release))
            .map(|module| module.version());
        let line = |Known { module, since }| {
            let version = module.version();
            let is = |other: Option<VersionKey>| other.as_ref() == Some(&version);
            VersionOut {
                sha256: version.sha256.clone(),
                manifest_sha256: version.manifest.hash().map(str::to_owned),
                loaded_at: since.map(|release| rfc3339(release.at_ms)),
                size_bytes: module.file.bytes,
                in_folder: is(self.deployed()),
                pinned: is(self.pinned()),
                promoted: is(self.at(self.current().promoted.get(&self.name))),
                serves: is(self.serving()),
                kept: true,
                served: since.is_some(),
                before: is(before.clone()),
                rolled_back: false,
            }
        };
        self.known().into_iter().map(line).collect()
    }

    /// The number of a release in which the version with this name served. See [`versions::matching`].
    fn named(&self, name: &str, hold: bool) -> Result<u64, ActionError> {
        let known = self.known();
        let all = Vec::from_iter(known.iter().map(|known| known.module.version()));
        let found = versions::matching(name, all.clone(), self.serving().as_ref(), hold)?;
        let mut served = known
            .iter()
            .filter(|it| found.contains(&it.module.version()))
            .filter_map(|it| it.since);
        served
            .next()
            .map(|release| release.number)
            .ok_or_else(|| match found.is_empty() {
                true => {
                    let all = Vec::from_iter(all.iter().map(VersionKey::full_name)).join(", ");
                    ActionError::not_found(format!(
                        "no release has a version {name} of {}; there are: {all}",
                        self.name
                    ))
                }
                false => ActionError::conflict(format!(
                    "version {name} has never served: `hourhand handler unpin {}` lets it serve",
                    self.kind
                )),
            })
    }

    /// Refuses to pin a version without the kind.
    fn check_serves(&self, change: &Change) -> Result<(), ActionError> {
        let from = match change {
            Change::Pin { release, .. } => {
                self.releases.list.iter().find(|it| it.number == *release)
            }
            Change::ModuleRollback { .. } => {
                self.releases.module_rollback_target(&self.name, &self.sets)
            }
            _ => None,
        };
        let Some(module) = from
            .and_then(|it| self.served_in(it))
            .filter(|it| !it.kinds.contains(self.kind))
        else {
            return Ok(());
        };
        let (name, kinds) = (
            module.version().full_name(),
            Vec::from_iter(module.kinds.iter().map(Name::as_str)),
        );
        Err(ActionError::conflict(format!(
            "version {name} does not serve {}, but {}",
            self.kind,
            kinds.join(", ")
        )))
    }

    /// Prints the pin as it is `after` the change, and names the runners with a directory that serve another version.
    async fn answer(&self, context: &mut Context, after: &Self) -> ExitCode {
        let (pin, was) = (after.pinned(), self.pinned());
        let unpinned = after.at(Some(&unpinned(after.current(), &after.name)));
        let serving = BTreeMap::from_iter(
            after
                .serving()
                .map(|it| (self.kind.clone(), it.full_name())),
        );
        let not_reached = Fleet::ask(context)
            .await
            .differing(&serving, std::time::Duration::ZERO)
            .await;
        not_reached
            .iter()
            .for_each(|line| note(&plain(&format!("warning: {line}"))));
        if context.out.json() {
            let module = after
                .served_in(after.current())
                .or_else(|| self.served_in(self.current()));
            context.out.value(&PinnedOut {
                kind: self.kind.as_str(),
                file: module.map_or(self.name.clone(), |module| {
                    module.format.file_name(&self.name)
                }),
                pin: pin.as_ref().map(|pin| pin.sha256.as_str()),
                manifest_sha256: pin.as_ref().and_then(|pin| pin.manifest.hash()),
                was: was.as_ref().map(|was| was.sha256.as_str()),
                folder_sha256: unpinned.as_ref().map(|version| version.sha256.as_str()),
                not_reached: &not_reached,
            });
        } else {
            let unpinned = unpinned.map_or("no module".to_owned(), |version| version.full_name());
            let state = pin.map_or("not pinned".to_owned(), |pin| {
                format!("pinned to {}", pin.full_name())
            });
            context.out.line(&format!(
                "{} is {state}; without a pin, {unpinned} serves",
                self.kind
            ));
        }
        ExitCode::Done
    }
}
