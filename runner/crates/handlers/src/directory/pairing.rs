//! Pairs a module with its manifest, so that both begin to serve at the same time. It does no IO and reads no clock.
//!
//! Deployments write one file after the other. When only one of the two has changed, the runner waits a while for the
//! other. The previous version keeps serving during that wait. It also does while a file is being written, fails to
//! load, or conflicts with the other.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::{Format, Module};

use super::problem::Problem;
use crate::files::scan::FileId;
use crate::versions::version::{LoadedVersion, ParsedManifest};

/// The state of a module file or a manifest file.
#[derive(Debug, Clone)]
pub(crate) enum FileState<T> {
    /// It is being written, read or compiled.
    Pending,
    Broken,
    /// The contents, and the fingerprint of their file; `None` if there is no file.
    Ready(T, Option<FileId>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ModuleAndManifestFingerprints {
    module: Option<FileId>,
    manifest: Option<FileId>,
}

/// The version formed by the module and the manifest of one entry.
#[derive(Debug, Default)]
pub(crate) struct Pairing {
    usable: Option<LoadedVersion>,
    last_usable: Option<(LoadedVersion, ModuleAndManifestFingerprints)>,
    /// The last pair of files that conflicted. `problem` has the reason.
    refused: Option<ModuleAndManifestFingerprints>,
    pub(crate) problem: Option<Problem>,
    /// The version that is waiting for its second file, and when the wait began. Writing the same contents again does not restart the wait.
    incomplete: Option<(LoadedVersion, Monotonic)>,
    is_waiting: bool,
}

impl Pairing {
    /// The version in the directory, if it may serve.
    pub(crate) fn usable(&self) -> Option<&LoadedVersion> {
        self.usable.as_ref()
    }

    /// Applies the state of both files, and builds the handlers of a new version. `timeout` is how
    /// long to wait for the second file. Returns true if there is a new problem.
    pub(crate) fn update(
        &mut self,
        module: FileState<Arc<Module>>,
        manifest: FileState<Option<Arc<ParsedManifest>>>,
        timeout: Duration,
        now: Monotonic,
        wall_ms: u64,
        build_handlers: impl FnOnce(&mut LoadedVersion) -> Result<(), String>,
    ) -> bool {
        self.usable = None;
        self.is_waiting = false;
        if matches!(module, FileState::Broken) || matches!(manifest, FileState::Broken) {
            self.incomplete = None;
        }

        let (
            FileState::Ready(module, module_fingerprint),
            FileState::Ready(manifest, manifest_fingerprint),
        ) = (module, manifest)
        else {
            return false;
        };
        let files = ModuleAndManifestFingerprints {
            module: module_fingerprint,
            manifest: manifest_fingerprint,
        };
        if self.refused == Some(files) {
            return false;
        }

        let mut version = LoadedVersion::new(module, manifest, wall_ms);
        if let Some((last, _)) = &self.last_usable
            && last.is(&version)
        {
            version = last.clone();
        } else if self.may_follow(&files, &version, timeout, now) {
            self.is_waiting = true;
            return false;
        } else {
            self.incomplete = None;
            if let Err(message) = build_handlers(&mut version) {
                self.refused = Some(files);
                return self.report(message, &version, wall_ms);
            }
        }

        self.last_usable = Some((version.clone(), files));
        self.usable = Some(version);
        self.incomplete = None;
        self.refused = None;
        self.problem = None;
        false
    }

    /// Records why the two files conflict. Returns whether the message is new.
    fn report(&mut self, message: String, version: &LoadedVersion, since_ms: u64) -> bool {
        let is_new = self
            .problem
            .as_ref()
            .is_none_or(|previous| previous.message != message);

        if is_new {
            // Without a manifest, the module causes the problem.
            let sha256 = version
                .manifest
                .is_none()
                .then(|| version.module.sha256().to_owned());
            self.problem = Some(Problem {
                sha256,
                message,
                since_ms,
            });
        }

        is_new
    }

    /// Whether to keep waiting for the second file after only one has changed. There is no wait if neither the old nor
    /// the new version has a manifest. A webhook waits like any manifest: its first part may be valid by itself.
    fn may_follow(
        &mut self,
        files: &ModuleAndManifestFingerprints,
        version: &LoadedVersion,
        timeout: Duration,
        now: Monotonic,
    ) -> bool {
        let Some((last, last_files)) = &self.last_usable else {
            return false;
        };

        let module_changed = files.module != last_files.module;
        let manifest_changed = files.manifest != last_files.manifest;
        let only_one_changed =
            version.module.format() == Format::Webhook || module_changed != manifest_changed;
        let uses_manifest = version.manifest.is_some() || last.manifest.is_some();
        if !only_one_changed || !uses_manifest {
            return false;
        }

        let waiting_since = match &self.incomplete {
            Some((incomplete, since)) if incomplete.is(version) => *since,
            _ => {
                self.incomplete = Some((version.clone(), now));
                now
            }
        };
        now.duration_since(waiting_since) < timeout
    }

    /// Clears the problem, so that the same files are paired again.
    pub(crate) fn try_again(&mut self) {
        self.refused = None;
        self.problem = None;
    }

    /// The time until the wait for the second file ends.
    pub(crate) fn next_check(&self, timeout: Duration, now: Monotonic) -> Option<Duration> {
        if !self.is_waiting {
            return None;
        }

        let (_, since) = self.incomplete.as_ref()?;
        Some((*since + timeout).saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use wasm_encoder::{
        CodeSection, CustomSection, ExportKind, ExportSection, Function, FunctionSection,
        MemorySection, MemoryType, TypeSection,
    };

    use super::super::manifest_file::parsed;
    use super::*;
    use hourhand_core::clock;
    use hourhand_sandbox::{Sandbox, SandboxConfig};

    const FOLLOW: Duration = Duration::from_secs(5);

    /// Two modules that do nothing, and differ in their hashes.
    static MODULES: LazyLock<[Arc<Module>; 2]> = LazyLock::new(|| {
        let sandbox = Sandbox::new(SandboxConfig {
            concurrency: 1,
            ..SandboxConfig::default()
        })
        .unwrap();
        ["one", "two"].map(|mark| Arc::new(sandbox.load("k", &program(mark)).unwrap()))
    });

    fn program(mark: &str) -> Vec<u8> {
        let mut module = wasm_encoder::Module::new();
        let mut types = TypeSection::new();
        types.ty().function([], []);
        let mut functions = FunctionSection::new();
        functions.function(0);

        let mut memories = MemorySection::new();
        let memory = MemoryType {
            minimum: 1,
            maximum: None,
            memory64: false,
            shared: false,
            page_size_log2: None,
        };
        memories.memory(memory);

        let mut exports = ExportSection::new();
        exports
            .export("memory", ExportKind::Memory, 0)
            .export("_start", ExportKind::Func, 0);

        let mut body = Function::new([]);
        body.instructions().end();
        let mut code = CodeSection::new();
        code.function(&body);
        let mark = CustomSection {
            name: mark.into(),
            data: [][..].into(),
        };

        module
            .section(&types)
            .section(&functions)
            .section(&memories)
            .section(&exports)
            .section(&code)
            .section(&mark);
        module.finish()
    }

    struct Names {
        pairing: Pairing,
        start: Monotonic,
        module: FileState<Arc<Module>>,
        manifest: FileState<Option<Arc<ParsedManifest>>>,
    }

    impl Names {
        fn new() -> Self {
            let mut fixture = Self {
                pairing: Pairing::default(),
                start: clock::monotonic(),
                module: FileState::Pending,
                manifest: FileState::Ready(None, None),
            };
            fixture.put_module(0);
            fixture
        }

        fn put_module(&mut self, n: usize) {
            self.module = FileState::Ready(
                Arc::clone(&MODULES[n]),
                Some(FileId::fake(n as u64 + 10, 1, 1)),
            );
        }

        fn put_manifest(&mut self, seconds: u64) {
            let written = parsed("k.toml", format!("timeout = '{seconds}s'")).unwrap();
            self.manifest = FileState::Ready(
                Some(Arc::new(written)),
                Some(FileId::fake(seconds + 100, 1, 1)),
            );
        }

        /// The module and the timeout that serve at `ms` milliseconds after the start.
        fn at(&mut self, ms: u64) -> Option<(usize, Option<u64>)> {
            let now = self.start + Duration::from_millis(ms);
            let build_handlers = |pair: &mut LoadedVersion| match pair
                .manifest
                .as_ref()
                .and_then(|m| m.manifest.timeout_ms)
            {
                Some(13_000) => Err("13 is no good".to_owned()),
                _ => Ok(()),
            };

            self.pairing.update(
                self.module.clone(),
                self.manifest.clone(),
                FOLLOW,
                now,
                ms,
                build_handlers,
            );

            let version = self.pairing.usable()?;
            let module = MODULES
                .iter()
                .position(|module| Arc::ptr_eq(module, &version.module))
                .unwrap();
            Some((
                module,
                version
                    .manifest
                    .as_ref()
                    .and_then(|written| written.manifest.timeout_ms),
            ))
        }
    }

    #[test]
    fn a_module_and_its_manifest_begin_together_in_either_order() {
        for module_first in [true, false] {
            let mut fixture = Names::new();
            fixture.put_manifest(1);
            assert_eq!(fixture.at(0), Some((0, Some(1_000))));
            if module_first {
                fixture.put_module(1)
            } else {
                fixture.put_manifest(2)
            }
            assert_eq!(
                (fixture.at(1_000), fixture.at(5_900)),
                (None, None),
                "the other may follow"
            );
            if module_first {
                fixture.put_manifest(2)
            } else {
                fixture.put_module(1)
            }
            assert_eq!(fixture.at(5_950), Some((1, Some(2_000))));
        }
    }

    #[test]
    fn one_that_is_written_anew_again_and_again_counts_too_and_another_one_waits_anew() {
        let mut fixture = Names::new();
        fixture.put_manifest(1);
        fixture.at(0);
        fixture.put_manifest(2);
        assert_eq!(fixture.at(1_000), None);
        let manifest = std::mem::replace(&mut fixture.manifest, FileState::Pending);
        assert_eq!(fixture.at(4_000), None);
        fixture.manifest = manifest;
        assert_eq!(fixture.at(6_000), Some((0, Some(2_000))));

        fixture.put_module(1);
        assert_eq!(fixture.at(7_000), None);
        fixture.module = FileState::Pending;
        assert_eq!(
            (
                fixture.at(60_000),
                fixture.pairing.next_check(FOLLOW, fixture.start)
            ),
            (None, None)
        );
        fixture.put_manifest(3);
        fixture.put_module(0);
        assert_eq!(fixture.at(61_000), None, "another change");
    }

    #[test]
    fn one_that_comes_alone_counts_after_a_moment() {
        let mut fixture = Names::new();
        assert_eq!(fixture.at(0), Some((0, None)));
        fixture.put_module(1);
        assert_eq!(
            fixture.at(100),
            Some((1, None)),
            "there is no manifest to wait for"
        );

        fixture.put_manifest(3);
        assert_eq!((fixture.at(1_000), fixture.at(5_999)), (None, None));
        assert_eq!(
            fixture
                .pairing
                .next_check(FOLLOW, fixture.start + Duration::from_secs(2)),
            Some(Duration::from_secs(4))
        );
        assert_eq!(fixture.at(6_000), Some((1, Some(3_000))));

        fixture.manifest = FileState::Ready(None, None);
        assert_eq!(
            (fixture.at(7_000), fixture.at(12_000)),
            (None, Some((1, None)))
        );
    }

    #[test]
    fn while_one_is_on_its_way_or_broken_or_they_disagree_nothing_of_it_serves() {
        let mut fixture = Names::new();
        fixture.at(0);
        fixture.put_manifest(2);
        fixture.module = FileState::Pending;
        assert_eq!(
            (fixture.at(1_000), fixture.at(60_000)),
            (None, None),
            "it takes a minute to compile"
        );
        fixture.module = FileState::Broken;
        assert_eq!(fixture.at(61_000), None);
        fixture.put_module(1);
        assert_eq!(fixture.at(62_000), Some((1, Some(2_000))));

        fixture.put_manifest(13);
        assert_eq!((fixture.at(70_000), fixture.at(75_000)), (None, None));
        let problem = fixture.pairing.problem.clone().unwrap();
        assert_eq!(
            (problem.message.as_str(), problem.since_ms),
            ("13 is no good", 75_000)
        );
        fixture.at(76_000);
        assert_eq!(fixture.pairing.problem, Some(problem));

        // Reverting to the last usable version takes effect at once.
        fixture.put_manifest(2);
        assert_eq!(
            (fixture.at(77_000), &fixture.pairing.problem),
            (Some((1, Some(2_000))), &None)
        );
    }
}
