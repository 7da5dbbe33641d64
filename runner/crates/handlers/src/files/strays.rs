//! Files in the handlers directory that look like a part of a handler, but belong to none. No IO, no clock.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use crate::IgnoredFile;
use crate::schedule::SCHEDULES_FILE;

/// TOML files with another purpose. The last three exist if a project's directory is also the
/// handlers directory.
const NON_MANIFEST_FILES: [&str; 4] = [
    SCHEDULES_FILE,
    "hourhand.toml",
    "Cargo.toml",
    "pyproject.toml",
];

/// A manifest without a module; `None` if the file has another purpose.
pub(crate) fn unpaired_manifest(file: &Path) -> Option<IgnoredFile> {
    let stem = file.file_stem()?.to_string_lossy();
    let is_manifest =
        file.extension()? == "toml" && !NON_MANIFEST_FILES.iter().any(|name| file.ends_with(name));

    is_manifest.then(|| IgnoredFile {
        file: file.to_owned(),
        reason: format!(
            "there is no {stem}.wasm or {stem}.sql, and it has no table [webhook]: name it like its module, or remove it"
        ),
    })
}

/// A file such as `charge.WASM`.
pub(crate) fn upper_case_extension(file: &Path) -> IgnoredFile {
    IgnoredFile {
        file: file.to_owned(),
        reason: "write its extension in lower case".to_owned(),
    }
}

/// The stray files of the last scan, each with the time from which it is reported.
#[derive(Debug, Default)]
pub(crate) struct StrayFileTracker(BTreeMap<IgnoredFile, Monotonic>);

impl StrayFileTracker {
    /// Applies a scan. A new file is reported only after `grace`, because a deploy copies one file after the other.
    pub(crate) fn apply_scan(&mut self, files: Vec<IgnoredFile>, grace: Duration, now: Monotonic) {
        let previous = std::mem::take(&mut self.0);
        for file in files {
            let report_at = previous.get(&file).copied().unwrap_or(now + grace);
            self.0.insert(file, report_at);
        }
    }

    /// The files to report now.
    pub(crate) fn files_to_report(&self, now: Monotonic) -> Vec<IgnoredFile> {
        let due = self.0.iter().filter(|(_, due)| **due <= now);
        due.map(|(file, _)| file.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_manifests_are_unpaired() {
        let unpaired = |name| unpaired_manifest(&Path::new("handlers").join(name));

        assert!(unpaired("k.toml").unwrap().reason.contains("no k.wasm"));
        for name in ["schedules.toml", "hourhand.toml", "Cargo.toml", "k.wasm"] {
            assert_eq!(unpaired(name), None);
        }
    }

    #[test]
    fn a_file_is_reported_once_it_has_been_stray_for_the_whole_grace() {
        let start = hourhand_core::clock::monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);
        let grace = Duration::from_secs(5);
        let files = vec![upper_case_extension(Path::new("k.WASM"))];
        let mut strays = StrayFileTracker::default();

        strays.apply_scan(files.clone(), grace, at(0));
        strays.apply_scan(files.clone(), grace, at(4));
        assert_eq!(strays.files_to_report(at(4)), []);
        assert_eq!(strays.files_to_report(at(5)), files);

        strays.apply_scan(Vec::new(), grace, at(6));
        strays.apply_scan(files, grace, at(7));
        assert_eq!(strays.files_to_report(at(8)), []);
    }
}
