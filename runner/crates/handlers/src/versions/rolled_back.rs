//! The versions of a module that `handler rollback` has replaced. Only a pin lets them serve, until
//! `handler unpin`.
//!
//! A rollback's pin lies in the handlers directory, where a deploy tool may delete it. So the command also writes this
//! list, as the JSON file `rolled-back` beside the kept versions. A runner treats a listed version like one that doesn't
//! load: the version that served last keeps serving.

use std::path::{Path, PathBuf};
use std::{fs, io};

use hourhand_util::private_dir;
use serde::{Deserialize, Serialize};

use super::pins;
use super::version::HandlerVersionHashes;
use crate::HandlerVersionCache;

const FILE: &str = "rolled-back";
/// The length of the list at which its oldest versions are dropped.
const LENGTH_MAX: usize = 100;

/// What follows from a damaged list, and how to replace it.
pub(crate) const DAMAGE_EFFECT: &str = "a rolled-back version may serve again. Check `hourhand handler versions KIND`, then run \
    `handler rollback KIND --to VERSION` or `handler unpin KIND`";

/// The rolled-back versions of one module name, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolledBackVersions {
    versions: Vec<HandlerVersionHashes>,
    /// The hashes of the modules that a rollback has replaced by another module, and not only by another manifest.
    ///
    /// The key `modules` of 0.6 only caused a warning, so such a module may be serving now.
    #[serde(default, rename = "bad_modules", skip_serializing_if = "Vec::is_empty")]
    modules: Vec<String>,
    /// The list's file, if it is damaged. The versions then come from the history, which has those that a runner saw replaced.
    #[serde(skip)]
    damaged_file: Option<PathBuf>,
}

impl RolledBackVersions {
    /// Whether no version was rolled back.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.damaged_file.is_none()
    }

    pub(crate) fn damaged_file(&self) -> Option<&Path> {
        self.damaged_file.as_deref()
    }

    fn contains_module(&self, sha256: &str) -> bool {
        self.modules.iter().any(|listed| listed == sha256)
    }

    /// Whether this version was rolled back, or its module with another manifest.
    pub fn contains(&self, version: &HandlerVersionHashes) -> bool {
        self.versions.contains(version) || self.contains_module(&version.sha256)
    }

    /// Records a rollback from the `replaced` versions to `target`.
    pub fn record_rollback(
        &mut self,
        replaced: &[HandlerVersionHashes],
        target: &HandlerVersionHashes,
    ) {
        for version in replaced {
            self.remove(version);
            self.versions.push(version.clone());
            if !self.contains_module(&version.sha256) {
                self.modules.push(version.sha256.clone());
            }
        }
        self.remove(target);

        let excess = self.versions.len().saturating_sub(LENGTH_MAX);
        self.versions.drain(..excess);

        let is_listed = |module: &String| {
            self.versions
                .iter()
                .any(|version| version.sha256 == *module)
        };
        self.modules
            .retain(|module| *module != target.sha256 && is_listed(module));
    }

    fn remove(&mut self, version: &HandlerVersionHashes) {
        self.versions.retain(|listed| listed != version);
    }
}

impl HandlerVersionCache {
    /// The rolled-back versions of a module.
    ///
    /// # Errors
    /// When its directory cannot be read, or other users may write it.
    pub fn rolled_back(&self, stem: &str) -> io::Result<RolledBackVersions> {
        let dir = self.dir().join(stem);
        // Each scan asks for each module, and the check of the directory costs several system calls.
        if !fs::exists(dir.join(FILE))? {
            return Ok(RolledBackVersions::default());
        }

        let path = private_dir::check(&dir)?.join(FILE);
        let stored = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
            Err(_) => None,
            Ok(bytes) => serde_json::from_slice(&bytes).ok(),
        };
        if let Some(stored) = stored {
            return Ok(stored);
        }

        let history = self.history(stem).unwrap_or_default();
        let replaced = history.served().iter().filter(|served| served.rolled_back);
        Ok(RolledBackVersions {
            versions: replaced.map(|served| served.version.clone()).collect(),
            modules: Vec::new(),
            damaged_file: Some(path),
        })
    }

    /// Replaces the rolled-back versions of a module. Only commands call this, so it also writes if `self` is read-only.
    ///
    /// # Errors
    /// When the list cannot be written.
    pub fn set_rolled_back(&self, stem: &str, rolled_back: &RolledBackVersions) -> io::Result<()> {
        let dir = self.dir().join(stem);
        if rolled_back.is_empty() {
            return pins::remove_if_exists(&dir.join(FILE)).map(drop);
        }

        let path = private_dir::create(&dir)?.join(FILE);
        let bytes = serde_json::to_vec(rolled_back)?;
        // Synced like the pin: a list that a power cut has emptied would let the bad version serve.
        private_dir::write_atomically(&path, &bytes, fs::File::sync_all)
    }
}

#[cfg(test)]
mod tests {
    use super::super::version::ManifestIdentity;
    use super::*;

    fn version(module: &str, manifest: Option<&str>) -> HandlerVersionHashes {
        HandlerVersionHashes {
            sha256: module.to_owned(),
            manifest: ManifestIdentity::from_text(manifest),
        }
    }

    #[test]
    fn the_target_of_a_later_rollback_may_serve_again() {
        let first = version("first", None);
        let second = version("second", None);
        let mut rolled_back = RolledBackVersions::default();
        rolled_back.record_rollback(std::slice::from_ref(&second), &first);
        rolled_back.record_rollback(&[first.clone(), second.clone()], &second);

        assert_eq!(rolled_back.versions, [first]);
    }

    #[test]
    fn the_stored_form_stays_readable() {
        let text = r#"{"versions":[{"sha256":"a","manifest":{"hash":"b"}},{"sha256":"a","manifest":"none"}]}"#;
        let rolled_back: RolledBackVersions = serde_json::from_str(text).unwrap();

        assert!(rolled_back.contains(&version("a", None)));
        assert_eq!(serde_json::to_string(&rolled_back).unwrap(), text);
    }

    #[test]
    fn a_rollback_of_only_the_manifest_does_not_blame_the_module() {
        let good = version("good", Some("a"));
        let mut rolled_back = RolledBackVersions::default();
        rolled_back.record_rollback(&[version("bad", None), version("good", Some("b"))], &good);

        assert!(rolled_back.contains(&version("bad", Some("c"))));
        assert!(!rolled_back.contains(&version("good", Some("c"))));
    }
}
