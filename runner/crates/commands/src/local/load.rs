//! Loads modules like a runner, with their manifests: through a registry, from a temporary handlers directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::setup;
use hourhand_core::names::Name;
use hourhand_handlers::manifest::{OperatorSettings, RuntimeOperatorSettings};
use hourhand_handlers::{
    Handler, HandlerFileStatus, HandlerRegistry, HandlerRegistryConfig, HandlersSnapshot,
    is_webhook, manifest_beside, served_stem,
};
use hourhand_sandbox::{
    BACKGROUND_MEMORY_DIVISOR, HandlerFileFormat, Sandbox, SandboxConfig, is_development_build,
};
use hourhand_util::private_dir;
use tempfile::TempDir;

use super::TrialInputError;
use crate::context::CommandContext;
use crate::print::output::{escape_line, print_note};

/// A module and its manifest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ModuleAndManifestPaths {
    /// The module's file.
    pub module: PathBuf,
    /// The manifest's file.
    pub manifest: Option<PathBuf>,
    /// The name of both files in a handlers directory, without their extensions.
    pub name: String,
}

impl ModuleAndManifestPaths {
    /// A module that keeps the name of its file.
    pub fn new(module: PathBuf, manifest: Option<PathBuf>) -> Self {
        let name = module
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        Self {
            module,
            manifest,
            name,
        }
    }

    /// A module with the manifest of the same name in `dir`, if there is one. A candidate may use
    /// the stable version's.
    pub fn with_manifest_in(module: PathBuf, dir: &Path) -> Self {
        let stem = module.file_stem().unwrap_or_default().to_string_lossy();
        let manifests = [&stem, served_stem(&stem)].map(|stem| dir.join(format!("{stem}.toml")));
        // A dangling symlink is an error, not a missing manifest.
        let exists = |file: &PathBuf| file.symlink_metadata().is_ok_and(|file| !file.is_dir());
        Self::new(module, manifests.into_iter().find(exists))
    }

    /// The name of the module's file in a handlers directory.
    pub fn file_name(&self) -> String {
        let format = HandlerFileFormat::from_path(&self.module);
        format
            .unwrap_or(HandlerFileFormat::Wasm)
            .file_name(&self.name)
    }

    /// The path that the module would have next to its manifest, which is where a runner's checks look for that.
    pub fn path_next_to_manifest(&self) -> PathBuf {
        match &self.manifest {
            Some(manifest) if manifest.parent() != self.module.parent() => {
                manifest.with_file_name(self.file_name())
            }
            _ => self.module.clone(),
        }
    }
}

/// Handlers that were loaded for this command.
pub struct LoadedHandlers {
    /// The sandbox that runs them.
    pub sandbox: Arc<Sandbox>,
    snapshot: Arc<HandlersSnapshot>,
    _registry: HandlerRegistry,
    _dir: TempDir,
}

impl LoadedHandlers {
    /// Loads these modules, and prints the warnings that a runner would log.
    ///
    /// # Errors
    /// When one of them does not load, with the reason for each.
    pub async fn load(
        context: &CommandContext,
        artifacts: &[ModuleAndManifestPaths],
    ) -> Result<Self, ActionError> {
        let settings = without_unused_secrets(context.layers.operator(), artifacts);
        let operator = setup::operator_for_tests(&settings)?;
        let loaded = Self::load_with(context, operator, artifacts).await?;

        let warnings =
            BTreeSet::from_iter(loaded.snapshot.files.iter().flat_map(|file| &file.notes));
        for text in warnings {
            print_note(&escape_line(&format!("warning: {text}")));
        }
        Ok(loaded)
    }

    /// Loads a module for the replay of a journal. Secrets may be missing on this machine.
    ///
    /// # Errors
    /// When it does not load.
    pub(crate) async fn load_for_replay(
        context: &CommandContext,
        artifacts: &[ModuleAndManifestPaths],
    ) -> Result<Self, ActionError> {
        let mut operator = setup::operator_for_replays(context.layers.operator());
        if hourhand_config::DeploySettings::resolve(&context.layers)?.is_from_store() {
            operator = operator.for_releases();
        }
        Self::load_with(context, operator, artifacts).await
    }

    async fn load_with(
        context: &CommandContext,
        operator: RuntimeOperatorSettings,
        artifacts: &[ModuleAndManifestPaths],
    ) -> Result<Self, ActionError> {
        let cache_dir =
            hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.cache_dir;
        let dir = private_dir::temporary()
            .map_err(|e| ActionError::failed(format!("cannot create a directory: {e}")))?;

        let mut sources = BTreeMap::new();
        for artifact in artifacts {
            // A candidate that is named alone takes the place of its stable version.
            let stem = if artifacts.len() == 1 {
                served_stem(&artifact.name)
            } else {
                &artifact.name
            };
            let copy = copy_artifact(artifact, stem, dir.path())?;
            sources.insert(copy, &artifact.module);
        }

        let settings = context.layers.operator();
        // A replay sends nothing, and may lack the file with the proxy's password as it lacks other secrets.
        let proxy = if operator.uses_placeholders {
            None
        } else {
            hourhand_config::proxy::resolve(&context.layers)?
        };
        let config = HandlerRegistryConfig {
            operator: Arc::new(operator),
            ..HandlerRegistryConfig::new(dir.path().to_owned())
        };
        let has_mark = |artifact: &ModuleAndManifestPaths| {
            std::fs::read(&artifact.module).is_ok_and(|bytes| is_development_build(&bytes))
        };
        let sandbox_config = SandboxConfig {
            allows_development_builds: artifacts.iter().any(has_mark),
            proxy,
            ..single_job_config(cache_dir, settings)
        };
        let (registry, sandbox) = start_registry(config, sandbox_config).await?;

        let snapshot = registry.snapshot();
        let errors = load_errors(&snapshot, &sources);
        if !errors.is_empty() {
            // The path of the temporary directory means nothing to the user.
            let temp_prefix = format!("{}/", dir.path().display());
            return Err(ActionError::usage(
                errors.join("\n").replace(&temp_prefix, ""),
            ));
        }

        Ok(Self {
            sandbox,
            snapshot,
            _registry: registry,
            _dir: dir,
        })
    }

    /// All handlers.
    pub fn handlers(&self) -> impl Iterator<Item = &Arc<Handler>> {
        self.snapshot.handlers().map(|(_, handler)| handler)
    }

    /// The handler of a kind, or the only handler.
    ///
    /// # Errors
    /// When there is no handler for the kind, or several without a kind.
    pub fn handler(&self, kind: Option<&Name>) -> Result<Arc<Handler>, TrialInputError> {
        let handlers = &self.snapshot.kinds;
        let served_kinds = || {
            handlers
                .keys()
                .map(Name::as_str)
                .collect::<Vec<_>>()
                .join(", ")
        };

        let Some(kind) = kind else {
            let is_stored_kind =
                |handler: &&Arc<Handler>| self.snapshot.aliases.alias_of(&handler.kind).is_none();
            return match Vec::from_iter(self.handlers().filter(is_stored_kind))[..] {
                [only] => Ok(Arc::clone(only)),
                _ => Err(TrialInputError(format!(
                    "expected a kind, as there are several: {}",
                    served_kinds()
                ))),
            };
        };

        let handler = self
            .snapshot
            .handler(kind)
            .or_else(|| self.snapshot.handler_by_pattern(kind))
            .ok_or_else(|| {
                TrialInputError(format!(
                    "no handler serves {kind}: served kinds are {}",
                    served_kinds()
                ))
            })?;
        Ok(Arc::new(Handler {
            kind: kind.clone(),
            ..Handler::clone(handler)
        }))
    }
}

/// Drops the unreadable secrets that these handlers don't use, so that a build machine needs only those of its tests.
fn without_unused_secrets(
    settings: &OperatorSettings,
    artifacts: &[ModuleAndManifestPaths],
) -> OperatorSettings {
    let mut used = BTreeSet::new();
    for path in artifacts.iter().flat_map(|artifact| &artifact.manifest) {
        // Loading the handler reports an invalid manifest.
        let Ok(Some(manifest)) = manifest_beside(path) else {
            return settings.clone();
        };
        used.extend(manifest.secrets().map(|secret| secret.name.clone()));
    }

    let readable = setup::operator_with_known_secrets(settings).secrets;
    let mut settings = settings.clone();
    settings
        .secrets
        .retain(|name, _| used.contains(name) || matches!(readable.get(name), Some(Some(_))));
    settings
}

/// A message for each module that does not load. `sources` maps each temporary copy to the user's
/// file, which the message names.
fn load_errors(snapshot: &HandlersSnapshot, sources: &BTreeMap<PathBuf, &PathBuf>) -> Vec<String> {
    let mut errors = Vec::new();
    for file in &snapshot.files {
        if file.status != HandlerFileStatus::Broken {
            continue;
        }

        let copy = &file.file;
        let source = sources.get(copy).copied().unwrap_or(copy).display();
        let copy_prefix = format!("{}:", copy.file_name().unwrap_or_default().display());
        let error = file.error.as_deref().unwrap_or("it does not load");
        errors.push(match error.strip_prefix(&copy_prefix) {
            Some(rest) => format!("{source}:{rest}"),
            None => format!("{source}: {error}"),
        });
    }
    errors
}

/// Loads a handlers directory like a runner, and waits until all modules are loaded.
///
/// # Errors
/// When the sandbox cannot start, or the directory cannot be read.
pub async fn start_registry(
    config: HandlerRegistryConfig,
    sandbox_config: SandboxConfig,
) -> Result<(HandlerRegistry, Arc<Sandbox>), ActionError> {
    let sandbox = start_sandbox(sandbox_config)?;
    let registry = HandlerRegistry::start(config, Arc::clone(&sandbox));
    let registry = registry.map_err(|error| ActionError::failed(error.to_string()))?;
    registry.wait_for_startup().await;
    Ok((registry, sandbox))
}

/// A sandbox for one job at a time, which shares compiled code with the runners of this machine.
///
/// # Errors
/// When it cannot start.
pub fn single_job_sandbox(
    cache_dir: Option<PathBuf>,
    settings: &OperatorSettings,
) -> Result<Arc<Sandbox>, ActionError> {
    start_sandbox(single_job_config(cache_dir, settings))
}

fn start_sandbox(config: SandboxConfig) -> Result<Arc<Sandbox>, ActionError> {
    Sandbox::new(config).map_err(|error| ActionError::failed(error.to_string()))
}

/// The settings of a sandbox that runs one job at a time.
pub fn single_job_config(cache_dir: Option<PathBuf>, settings: &OperatorSettings) -> SandboxConfig {
    let memory_bytes_max = setup::memory_bytes_max(settings);
    // A replay may use only a fraction of the total memory, so the total must be a multiple of the limit for one job.
    let memory_bytes_total = SandboxConfig::default()
        .memory_bytes_total
        .max(BACKGROUND_MEMORY_DIVISOR * memory_bytes_max);

    SandboxConfig {
        concurrency: 1,
        memory_bytes_max,
        memory_bytes_total,
        cache_dir,
        ..SandboxConfig::default()
    }
}

/// Copies the module and its manifest into the directory. An old mtime makes the registry load them at once: it waits
/// before it loads a recent file, which may be incomplete. Returns the module's copy.
fn copy_artifact(
    artifact: &ModuleAndManifestPaths,
    stem: &str,
    dir: &Path,
) -> Result<PathBuf, ActionError> {
    let format = check_module(&artifact.module)?;
    let files = [
        (Some(&artifact.module), format.extension()),
        (artifact.manifest.as_ref(), "toml"),
    ];
    for (source, extension) in files {
        let Some(source) = source else { continue };
        let target = dir.join(format!("{stem}.{extension}"));
        let placed = fs::copy(source, &target).and_then(|_| {
            let file = File::options().write(true).open(&target)?;
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(86_400))
        });
        placed.map_err(|error| {
            ActionError::usage(format!("cannot read {}: {error}", source.display()))
        })?;
    }
    Ok(dir.join(format.file_name(stem)))
}

/// The format of a module file. Refuses files that a runner would ignore.
///
/// # Errors
/// When it is not a file, or has another name than a module.
pub fn check_module(file: &Path) -> Result<HandlerFileFormat, ActionError> {
    let shown = file.display();
    let metadata = fs::metadata(file)
        .map_err(|error| ActionError::usage(format!("cannot read {shown}: {error}")))?;
    if !metadata.is_file() {
        return Err(ActionError::usage(format!(
            "cannot read {shown}: not a file"
        )));
    }

    match HandlerFileFormat::from_path(file) {
        Some(format) if format != HandlerFileFormat::Webhook || is_webhook(file) => Ok(format),
        _ => Err(ActionError::usage(format!(
            "{shown}: runners load only *.wasm, *.sql and *.toml with [webhook], and no file whose name starts with a dot"
        ))),
    }
}
