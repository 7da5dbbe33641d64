//! One member of a workspace.

use std::path::{Path, PathBuf};

use hourhand_handlers::manifest;
use hourhand_util::text::decode_text;
use serde::Deserialize;
use serde_json::Value;

use super::{WasmTarget, manifests};
use crate::local::load::ModuleAndManifestPaths;

/// A member of a workspace.
#[derive(Debug, Deserialize)]
pub struct CargoPackage {
    pub(in crate::local) id: String,
    /// Its name.
    pub name: String,
    /// Its direct dependencies.
    pub dependencies: Vec<CargoDependency>,
    manifest_path: PathBuf,
    targets: Vec<CargoTarget>,
    metadata: Value,
}

/// A direct dependency of a member.
#[derive(Debug, Deserialize)]
pub struct CargoDependency {
    /// The name of its package.
    pub name: String,
    /// The directory of a path dependency.
    pub path: Option<PathBuf>,
    /// The source of any other, such as `git+URL?tag=v1`.
    pub source: Option<String>,
    /// `dev`, `build`, or `None` for a normal dependency.
    kind: Option<String>,
    /// The platforms that it is limited to.
    target: Option<String>,
    optional: bool,
    features: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct CargoTarget {
    name: String,
    kind: Vec<String>,
}

/// The table `[package.metadata.hourhand]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CrateSettings {
    manifests: Option<PathBuf>,
}

impl CargoPackage {
    /// Its directory, as an absolute path.
    pub fn dir(&self) -> &Path {
        self.manifest_path.parent().unwrap_or(&self.manifest_path)
    }

    /// Whether its build makes a module with the name of this file.
    pub fn builds(&self, module: &Path) -> bool {
        let mut names = self.target_names("cdylib").chain(self.target_names("bin"));
        names.any(|name| module.file_stem() == Some(name.as_ref()))
    }

    /// A module of this crate, once for each of its manifests.
    pub(in crate::local) fn with_manifests(
        &self,
        module: &Path,
    ) -> Result<Vec<ModuleAndManifestPaths>, String> {
        let settings =
            Option::<CrateSettings>::deserialize(&self.metadata["hourhand"]).map_err(|error| {
                format!(
                    "{}: [package.metadata.hourhand]: {error}",
                    self.manifest_path.display()
                )
            })?;

        let single = ModuleAndManifestPaths::with_manifest_in(module.to_owned(), self.dir());
        let Some(manifests_dir) = settings.and_then(|settings| settings.manifests) else {
            return Ok(vec![single]);
        };

        let manifests_dir = self.dir().join(manifests_dir);
        match single.manifest {
            Some(stray) => Err(format!(
                "{}: expected all manifests of this crate in {}: move it there",
                stray.display(),
                manifests_dir.display()
            )),
            None => manifests::pair_with_each(module, &manifests_dir),
        }
    }

    /// Reads its manifests, so that a mistake in one shows before a long build.
    pub(in crate::local) fn check_manifests(&self) -> Result<(), String> {
        let mut files = match self.metadata["hourhand"]["manifests"].as_str() {
            Some(dir) => manifests::list_manifests(&self.dir().join(dir)).unwrap_or_default(),
            None => Vec::new(),
        };
        let names = self.target_names("cdylib").chain(self.target_names("bin"));
        files.extend(names.map(|name| self.dir().join(format!("{name}.toml"))));

        for file in files {
            // The load reports a file that can't be read.
            if let Ok(Ok(text)) = std::fs::read(&file).map(|bytes| decode_text(&bytes)) {
                manifest::parse(&file.display().to_string(), &text)
                    .map_err(|errors| errors.to_string())?;
            }
        }
        Ok(())
    }

    pub(in crate::local) fn wasm_target(&self) -> WasmTarget {
        let has_driver = self.dependencies.iter().any(|dependency| {
            dependency.name == "hourhand-sdk"
                && dependency.kind.is_none()
                && dependency
                    .features
                    .iter()
                    .any(|feature| feature == "postgres")
        });

        if has_driver {
            WasmTarget::Preview2
        } else {
            WasmTarget::Preview1
        }
    }

    pub(super) fn is_marked(&self) -> bool {
        !self.metadata["hourhand"].is_null()
    }

    pub(super) fn is_handler(&self) -> bool {
        let uses_sdk = self
            .dependencies
            .iter()
            .any(|dependency| dependency.name == "hourhand-sdk");
        self.is_marked() || (uses_sdk && self.has_target("cdylib"))
    }

    /// Whether it is a program that can't be a handler.
    pub(super) fn is_application(&self) -> bool {
        self.has_target("bin")
            && self
                .dependencies
                .iter()
                .any(CargoDependency::is_only_for_applications)
    }

    pub(in crate::local) fn makes_module(&self) -> bool {
        self.has_target("cdylib") || self.has_target("bin")
    }

    /// The flags of `cargo build` that select its library, or else its programs.
    pub(in crate::local) fn build_flags(&self) -> Vec<String> {
        let mut flags = vec![format!("--package={}", self.id)];
        if self.has_target("cdylib") {
            flags.push("--lib".to_owned());
        } else {
            flags.extend(self.target_names("bin").map(|name| format!("--bin={name}")));
        }
        flags
    }

    pub(super) fn path_dependencies(&self) -> impl Iterator<Item = &Path> {
        let built = self
            .dependencies
            .iter()
            .filter(|dependency| dependency.kind.as_deref() != Some("dev"));
        built.filter_map(|dependency| dependency.path.as_deref())
    }

    fn has_target(&self, kind: &str) -> bool {
        self.target_names(kind).next().is_some()
    }

    fn target_names(&self, kind: &str) -> impl Iterator<Item = &str> {
        let targets = self
            .targets
            .iter()
            .filter(move |target| target.kind.iter().any(|own| own == kind));
        targets.map(|target| target.name.as_str())
    }
}

impl CargoDependency {
    fn is_only_for_applications(&self) -> bool {
        let is_always_built = self.kind.is_none() && self.target.is_none() && !self.optional;
        let has_threads = self
            .features
            .iter()
            .any(|feature| feature == "full" || feature == "rt-multi-thread");

        is_always_built && (self.name == "hourhand-jobs" || (self.name == "tokio" && has_threads))
    }
}
