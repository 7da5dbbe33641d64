//! The deployment history of one module name: the versions that have served, in order. `handler rollback` goes to the
//! previous one. No IO, no clock.
//!
//! Each version appears once, at its latest deployment. A rollback marks the newer versions as rolled back. They stay in
//! the list, but later rollbacks skip them.

use super::rolled_back::RolledBackVersions;
use super::version::{HandlerVersionHashes, ManifestIdentity, is_sha256};

/// The maximum number of versions in the list. Up to as many rolled-back versions are kept in addition.
const LENGTH_MAX: usize = crate::VERSIONS_KEPT;
/// The line in the history file that marks the module as removed from the handlers directory.
const REMOVED_MARKER: &str = "removed";
/// The only line while no version has served. It tells that file from one that a power cut has emptied.
const EMPTY_MARKER: &str = "none";
/// The last word in the line of a version that was rolled back.
const ROLLED_BACK_MARKER: &str = "left";

/// A version that has served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionHistoryEntry {
    /// The hashes that identify the version.
    pub version: HandlerVersionHashes,
    /// When it began to serve, in milliseconds since 1970.
    pub since_ms: u64,
    /// Whether a rollback has replaced it by an older one.
    pub rolled_back: bool,
}

impl VersionHistoryEntry {
    /// Parses a line of the history file; `None` if it is invalid.
    fn parse_line(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        let [sha256, manifest, since_ms, ref rest @ ..] = words[..] else {
            return None;
        };
        if !is_sha256(sha256) {
            return None;
        }

        let rolled_back = match rest {
            [] => false,
            [ROLLED_BACK_MARKER] => true,
            _ => return None,
        };
        let manifest = match manifest {
            "-" => ManifestIdentity::None,
            hash if is_sha256(hash) => ManifestIdentity::Hash(hash.to_owned()),
            _ => ManifestIdentity::Directory,
        };

        Some(Self {
            version: HandlerVersionHashes {
                sha256: sha256.to_owned(),
                manifest,
            },
            since_ms: since_ms.parse().ok()?,
            rolled_back,
        })
    }

    /// Its line in the history file: the hash of its module, the hash of its manifest (`-` for none,
    /// `?` if unknown), the time since when it served, and `left` if it was rolled back.
    fn to_line(&self) -> String {
        let manifest = match &self.version.manifest {
            ManifestIdentity::None => "-",
            ManifestIdentity::Hash(hash) => hash,
            ManifestIdentity::Directory => "?",
        };
        let marker = if self.rolled_back {
            format!(" {ROLLED_BACK_MARKER}")
        } else {
            String::new()
        };

        format!(
            "{} {manifest} {}{marker}\n",
            self.version.sha256, self.since_ms
        )
    }
}

/// The versions that have served, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModuleVersionHistory {
    served: Vec<VersionHistoryEntry>,
    is_removed: bool,
    /// Whether its file was empty, or had an invalid line.
    is_damaged: bool,
}

impl ModuleVersionHistory {
    /// Builds a history from versions of which only the order is known.
    pub(crate) fn from_versions(served: Vec<VersionHistoryEntry>) -> Self {
        Self {
            served,
            ..Self::default()
        }
    }

    /// Parses what [`to_text`](Self::to_text) wrote. Other lines are skipped.
    pub(crate) fn parse(text: &str) -> Self {
        let mut history = Self {
            is_damaged: text.is_empty(),
            ..Self::default()
        };
        for line in text.lines() {
            if line == REMOVED_MARKER {
                history.is_removed = true;
            } else if let Some(served) = VersionHistoryEntry::parse_line(line) {
                history.served.push(served);
            } else if line != EMPTY_MARKER {
                history.is_damaged = true;
            }
        }

        history
    }

    /// The contents of the history file: a line for each version, and one if the module was removed.
    pub(crate) fn to_text(&self) -> String {
        let mut text: String = self
            .served
            .iter()
            .map(VersionHistoryEntry::to_line)
            .collect();
        if self.is_removed {
            text += &format!("{REMOVED_MARKER}\n");
        }
        if text.is_empty() {
            text = format!("{EMPTY_MARKER}\n");
        }

        text
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// The versions that have served, the oldest first.
    pub fn served(&self) -> &[VersionHistoryEntry] {
        &self.served
    }

    /// The version that served last, even if its module was removed.
    pub fn newest(&self) -> Option<&VersionHistoryEntry> {
        self.served.iter().rfind(|served| !served.rolled_back)
    }

    /// The version that served last; `None` when its module was removed.
    pub fn newest_unless_removed(&self) -> Option<&VersionHistoryEntry> {
        if self.is_removed { None } else { self.newest() }
    }

    /// Records that a version from the handlers directory has begun to serve.
    pub(crate) fn record_deploy(&mut self, version: HandlerVersionHashes, since_ms: u64) {
        self.is_removed = false;
        if self
            .newest()
            .is_some_and(|newest| newest.version == version)
        {
            return;
        }

        // An entry with the same module and an unknown manifest counts as the same version.
        let is_same = |served: &VersionHistoryEntry| {
            served.version == version || served.version.is_partial_key_of(&version)
        };
        self.served.retain(|served| !is_same(served));
        self.served.push(VersionHistoryEntry {
            version,
            since_ms,
            rolled_back: false,
        });

        self.drop_oldest_over_limit(|served| served.rolled_back);
        self.drop_oldest_over_limit(|served| !served.rolled_back);
    }

    /// Keeps only the newest [`LENGTH_MAX`] versions of a group.
    fn drop_oldest_over_limit(&mut self, is_in_group: impl Fn(&VersionHistoryEntry) -> bool) {
        let count = self
            .served
            .iter()
            .filter(|served| is_in_group(served))
            .count();
        let mut excess = count.saturating_sub(LENGTH_MAX);

        self.served.retain(|served| {
            let is_dropped = excess > 0 && is_in_group(served);
            if is_dropped {
                excess -= 1;
            }
            !is_dropped
        });
    }

    /// Records that a pinned version has begun to serve, and marks newer versions as rolled back.
    pub(crate) fn record_pin(&mut self, version: HandlerVersionHashes, since_ms: u64) {
        let Some(index) = self.index_of(&version) else {
            return self.record_deploy(version, since_ms);
        };

        self.is_removed = false;
        let served = &mut self.served[index];
        served.rolled_back = false;
        if served.version.is_partial_key_of(&version) {
            served.version = version;
        }

        for newer in &mut self.served[index + 1..] {
            newer.rolled_back = true;
        }
    }

    /// Records that the promotion of a version was withdrawn, so that no rollback goes to it.
    pub(crate) fn record_withdrawal(&mut self, version: &HandlerVersionHashes) {
        for served in &mut self.served {
            if served.version == *version || version.is_partial_key_of(&served.version) {
                served.rolled_back = true;
            }
        }
    }

    /// Marks the versions of rollbacks that no runner has seen, because a deploy has deleted their pin first.
    pub(crate) fn apply_rollbacks(&mut self, rolled_back: &RolledBackVersions) {
        for served in &mut self.served {
            served.rolled_back |= rolled_back.contains(&served.version);
        }
    }

    /// The versions that a rollback to `target` marks as rolled back: those that have served since,
    /// and those that are `about_to_serve`.
    ///
    /// Their modules also count without a manifest, because a deploy into an emptied directory may copy the module first.
    pub fn versions_to_roll_back(
        &self,
        target: &HandlerVersionHashes,
        about_to_serve: &[&HandlerVersionHashes],
    ) -> Vec<HandlerVersionHashes> {
        let newer = match self.index_of(target) {
            Some(index) => &self.served[index + 1..],
            None => &[],
        };
        let newer = newer.iter().map(|served| &served.version);

        let mut rolled_back = Vec::new();
        for version in newer.chain(about_to_serve.iter().copied()) {
            rolled_back.push(version.clone());
            rolled_back.push(HandlerVersionHashes {
                sha256: version.sha256.clone(),
                manifest: ManifestIdentity::None,
            });
        }
        rolled_back
    }

    pub(crate) fn record_removal(&mut self) {
        self.is_removed = !self.served.is_empty();
    }

    /// The rollback target for `version`: the newest earlier version that was not rolled back.
    pub fn rollback_target(&self, version: &HandlerVersionHashes) -> Option<&VersionHistoryEntry> {
        self.served[..self.index_of(version)?]
            .iter()
            .rfind(|served| !served.rolled_back)
    }

    /// The rollback target for the version in the handlers directory, which may not have served yet.
    pub fn rollback_target_for_directory(
        &self,
        version: Option<&HandlerVersionHashes>,
    ) -> Option<&VersionHistoryEntry> {
        let newest = self.newest()?;
        match version {
            Some(version) if newest.version == *version && !self.is_removed => {
                self.rollback_target(version)
            }
            _ => Some(newest),
        }
    }

    /// The index of `version` in the list. Falls back to the module hash alone, because a pin may pair a module with another manifest.
    fn index_of(&self, version: &HandlerVersionHashes) -> Option<usize> {
        let exact = self
            .served
            .iter()
            .rposition(|served| served.version == *version);
        exact.or_else(|| {
            self.served
                .iter()
                .rposition(|served| served.version.sha256 == version.sha256)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(n: u8) -> HandlerVersionHashes {
        HandlerVersionHashes {
            sha256: format!("{n:064x}"),
            manifest: ManifestIdentity::None,
        }
    }

    fn deployed(versions: &[u8]) -> ModuleVersionHistory {
        let mut history = ModuleVersionHistory::default();
        for n in versions {
            history.record_deploy(version(*n), u64::from(*n));
        }
        history
    }

    fn number(served: Option<&VersionHistoryEntry>) -> Option<u8> {
        served.map(|served| u8::from_str_radix(&served.version.sha256[62..], 16).unwrap())
    }

    /// The whole list as numbers. Rolled-back versions have 100 added.
    fn all(history: &ModuleVersionHistory) -> Vec<u8> {
        history
            .served
            .iter()
            .map(|served| number(Some(served)).unwrap() + 100 * u8::from(served.rolled_back))
            .collect()
    }

    #[test]
    fn rollback_target_is_an_earlier_version_that_was_not_rolled_back() {
        let mut history = deployed(&[1, 2]);
        assert_eq!(
            number(history.rollback_target_for_directory(Some(&version(2)))),
            Some(1)
        );
        history.record_pin(version(1), 3);
        assert_eq!(
            number(history.rollback_target(&version(1))),
            None,
            "nothing served before, and 2 was rolled back"
        );

        // Versions copied in during the pin never served. So the version that serves after the pin directly follows 1.
        history.record_deploy(version(7), 7);
        assert_eq!(all(&history), [1, 102, 7]);
        assert_eq!(
            number(history.rollback_target_for_directory(Some(&version(7)))),
            Some(1)
        );

        // From a version that has not served, a rollback goes to the one that served last.
        assert_eq!(
            number(history.rollback_target_for_directory(Some(&version(8)))),
            Some(7)
        );
        assert_eq!(number(history.rollback_target_for_directory(None)), Some(7));
        assert_eq!(number(history.rollback_target(&version(8))), None);
    }

    #[test]
    fn a_version_that_was_rolled_back_and_is_pinned_again_has_its_old_place() {
        let mut history = deployed(&[1, 2, 3]);
        history.record_pin(version(2), 4);
        history.record_pin(version(1), 5);
        assert_eq!(all(&history), [1, 102, 103]);

        // Unpinned, then pinned to the middle version.
        history.record_deploy(version(3), 6);
        history.record_pin(version(2), 7);
        assert_eq!(
            (all(&history), number(history.rollback_target(&version(2)))),
            (vec![1, 2, 103], Some(1))
        );
    }

    #[test]
    fn an_old_version_that_is_deployed_again_is_the_newest() {
        let history = deployed(&[1, 2, 3, 1]);
        assert_eq!(
            number(history.rollback_target_for_directory(Some(&version(1)))),
            Some(3)
        );
        assert_eq!(number(history.rollback_target(&version(3))), Some(2));
        assert_eq!(number(history.rollback_target(&version(2))), None);
        assert_eq!(all(&deployed(&[1, 2, 3, 4, 5, 6, 7])), [3, 4, 5, 6, 7]);
    }

    #[test]
    fn another_manifest_makes_another_version() {
        let with = |manifest| HandlerVersionHashes {
            manifest,
            ..version(1)
        };
        let one = ManifestIdentity::Hash("a".repeat(64));
        let two = ManifestIdentity::Hash("b".repeat(64));

        let mut history = deployed(&[1]);
        history.record_deploy(with(one.clone()), 2);
        assert_eq!(
            history.rollback_target(&with(one.clone())).unwrap().version,
            version(1)
        );

        // Pinned by hand, with the manifest in the directory: no new deployment.
        history.record_deploy(version(2), 3);
        history.record_pin(with(two), 4);
        assert_eq!(
            (
                all(&history),
                number(history.rollback_target(&with(one.clone())))
            ),
            (vec![1, 1, 102], Some(1))
        );

        // Written by an older hourhand: only the module is known.
        let half = VersionHistoryEntry {
            version: with(ManifestIdentity::Directory),
            since_ms: 1,
            rolled_back: false,
        };
        let mut history = ModuleVersionHistory::from_versions(vec![half]);
        history.record_pin(with(one.clone()), 2);
        assert_eq!(history.served[0].version, with(one));
    }

    #[test]
    fn a_rollback_leaves_the_later_versions_and_their_modules_without_a_manifest() {
        let with = |n, manifest| HandlerVersionHashes {
            manifest: ManifestIdentity::from_text(Some(manifest)),
            ..version(n)
        };
        let mut history = deployed(&[1]);
        for served in [with(1, "good"), with(1, "bad"), with(2, "bad")] {
            history.record_deploy(served, 2);
        }

        assert_eq!(
            history.versions_to_roll_back(&with(1, "good"), &[&with(3, "new")]),
            [
                with(1, "bad"),
                version(1),
                with(2, "bad"),
                version(2),
                with(3, "new"),
                version(3)
            ]
        );
    }

    #[test]
    fn removed_module_has_no_last_version_until_it_is_deployed_again() {
        let mut history = deployed(&[1, 2, 3]);
        history.record_pin(version(2), 4);
        history.record_removal();
        assert_eq!(
            (
                number(history.newest_unless_removed()),
                number(history.rollback_target_for_directory(None))
            ),
            (None, Some(2))
        );
        assert_eq!(ModuleVersionHistory::parse(&history.to_text()), history);
        history.record_deploy(version(2), 9);
        assert_eq!(number(history.newest_unless_removed()), Some(2));
    }

    #[test]
    fn invalid_history_lines_are_skipped() {
        let damaged_and_empty = ModuleVersionHistory {
            is_damaged: true,
            ..ModuleVersionHistory::default()
        };
        assert_eq!(
            ModuleVersionHistory::parse("x\n1 2 3\nremoved 1\n\n"),
            damaged_and_empty
        );
    }
}
