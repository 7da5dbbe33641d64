//! Pairs a module with its manifest, so that both begin to serve at the same time. It does no IO and reads no clock.
//!
//! Deployments write one file after the other. When only one of the two has changed, the runner waits a while for the
//! other. The previous version keeps serving during that wait. It also does while a file is being written, fails to
//! load, or conflicts with the other.
//!
//! A version that drops a kind is also held back while other modules load, because the kind may be moving to one of them.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::{HandlerFileFormat, HandlerModule};

use super::problem::HandlerFileProblem;
use crate::files::path_state::FileFingerprint;
use crate::versions::version::{LoadedHandlerVersion, ParsedManifest};

/// The state of a module file or a manifest file.
#[derive(Debug, Clone)]
pub(crate) enum FileLoadState<T> {
    /// It is being written, read or compiled.
    Pending,
    Broken,
    /// The contents, and the fingerprint of their file; `None` if there is no file.
    Ready(T, Option<FileFingerprint>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ModuleAndManifestFingerprints {
    module: Option<FileFingerprint>,
    manifest: Option<FileFingerprint>,
}

/// The version formed by the module and the manifest of one entry.
#[derive(Debug, Default)]
pub(crate) struct ModuleManifestPairTracker {
    usable: Option<LoadedHandlerVersion>,
    last_usable: Option<(LoadedHandlerVersion, ModuleAndManifestFingerprints)>,
    /// The last pair of files that conflicted. `problem` has the reason.
    refused: Option<ModuleAndManifestFingerprints>,
    pub(crate) problem: Option<HandlerFileProblem>,
    /// The version that is waiting for its second file, and when the wait began. Writing the same contents again does not restart the wait.
    incomplete: Option<(LoadedHandlerVersion, Monotonic)>,
    pub(super) is_waiting: bool,
    /// The version that the last update has held back, because it drops a kind of `last_usable`.
    held_back: Option<(LoadedHandlerVersion, ModuleAndManifestFingerprints)>,
}

impl ModuleManifestPairTracker {
    /// The version in the directory, if it may serve.
    pub(crate) fn usable(&self) -> Option<&LoadedHandlerVersion> {
        self.usable.as_ref()
    }

    /// Applies the state of both files, and builds the handlers of a new version. `timeout` is how
    /// long to wait for the second file. Returns true if there is a new problem.
    pub(crate) fn update(
        &mut self,
        module: FileLoadState<Arc<HandlerModule>>,
        manifest: FileLoadState<Option<Arc<ParsedManifest>>>,
        timeout: Duration,
        now: Monotonic,
        wall_ms: u64,
        build_handlers: impl FnOnce(&mut LoadedHandlerVersion) -> Result<(), String>,
    ) -> bool {
        self.usable = None;
        self.is_waiting = false;
        self.held_back = None;
        if matches!(module, FileLoadState::Broken) || matches!(manifest, FileLoadState::Broken) {
            self.incomplete = None;
        }

        let (
            FileLoadState::Ready(module, module_fingerprint),
            FileLoadState::Ready(manifest, manifest_fingerprint),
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

        let mut version = LoadedHandlerVersion::new(module, manifest, wall_ms);
        if let Some((last, _)) = &self.last_usable
            && last.has_same_contents(&version)
        {
            version = last.clone();
        } else if self.waits_for_second_file(&files, &version, timeout, now) {
            self.is_waiting = true;
            return false;
        } else if let Err(message) = build_handlers(&mut version) {
            self.incomplete = None;
            self.refused = Some(files);
            return self.record_problem(message, &version, wall_ms);
        }

        self.refused = None;
        self.problem = None;
        if self.drops_kind(&version) {
            // `incomplete` stays, so that the wait for the second file doesn't begin again.
            self.held_back = Some((version, files));
        } else {
            self.accept(version, files);
        }
        false
    }

    fn drops_kind(&self, version: &LoadedHandlerVersion) -> bool {
        let Some((last, _)) = &self.last_usable else {
            return false;
        };

        last.kinds.iter().any(|kind| !version.kinds.contains(kind))
    }

    fn accept(&mut self, version: LoadedHandlerVersion, files: ModuleAndManifestFingerprints) {
        self.last_usable = Some((version.clone(), files));
        self.usable = Some(version);
        self.incomplete = None;
    }

    pub(super) fn is_held_back(&self) -> bool {
        self.held_back.is_some()
    }

    /// Makes a version usable even though it drops a kind.
    pub(super) fn accept_held_back(&mut self) {
        if let Some((version, files)) = self.held_back.take() {
            self.accept(version, files);
        }
    }

    /// Records why the two files conflict. Returns whether the message is new.
    fn record_problem(
        &mut self,
        message: String,
        version: &LoadedHandlerVersion,
        since_ms: u64,
    ) -> bool {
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
            self.problem = Some(HandlerFileProblem {
                sha256,
                message,
                since_ms,
            });
        }

        is_new
    }

    /// Whether to keep waiting for the second file after only one has changed. There is no wait if neither the old nor
    /// the new version has a manifest. A webhook waits like any manifest: its first part may be valid by itself.
    fn waits_for_second_file(
        &mut self,
        files: &ModuleAndManifestFingerprints,
        version: &LoadedHandlerVersion,
        timeout: Duration,
        now: Monotonic,
    ) -> bool {
        let Some((last, last_files)) = &self.last_usable else {
            return false;
        };

        let module_changed = files.module != last_files.module;
        let manifest_changed = files.manifest != last_files.manifest;
        let only_one_changed = version.module.format() == HandlerFileFormat::Webhook
            || module_changed != manifest_changed;
        let uses_manifest = version.manifest.is_some() || last.manifest.is_some();
        if !only_one_changed || !uses_manifest {
            return false;
        }

        let waiting_since = match &self.incomplete {
            Some((incomplete, since)) if incomplete.has_same_contents(version) => *since,
            _ => {
                self.incomplete = Some((version.clone(), now));
                now
            }
        };
        now.duration_since(waiting_since) < timeout
    }

    /// Clears the problem, so that the same files are paired again.
    pub(crate) fn retry_failed(&mut self) {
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
pub(super) mod tests {
    use std::sync::LazyLock;

    use wasm_encoder::{
        CodeSection, CustomSection, ExportKind, ExportSection, Function, FunctionSection,
        MemorySection, MemoryType, TypeSection,
    };

    use super::super::manifest_file::parse;
    use super::*;
    use hourhand_core::clock;
    use hourhand_sandbox::{Sandbox, SandboxConfig};

    const PAIRING_TIMEOUT: Duration = Duration::from_secs(5);

    /// Modules that do nothing, and differ in their hashes. The last one declares the kind `b`.
    pub(crate) static MODULES: LazyLock<[Arc<HandlerModule>; 3]> = LazyLock::new(|| {
        let sandbox = Sandbox::new(SandboxConfig {
            concurrency: 1,
            ..SandboxConfig::default()
        })
        .unwrap();
        let modules = [
            empty_module("one", ""),
            empty_module("two", ""),
            empty_module("hourhand.handlers", "{\"kind\":\"b\"}\n"),
        ];
        modules.map(|bytes| Arc::new(sandbox.load("k", &bytes).unwrap()))
    });

    fn empty_module(section_name: &str, section_text: &str) -> Vec<u8> {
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
            name: section_name.into(),
            data: section_text.as_bytes().into(),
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

    struct PairingFixture {
        pairing: ModuleManifestPairTracker,
        start: Monotonic,
        module: FileLoadState<Arc<HandlerModule>>,
        manifest: FileLoadState<Option<Arc<ParsedManifest>>>,
    }

    impl PairingFixture {
        fn new() -> Self {
            let mut fixture = Self {
                pairing: ModuleManifestPairTracker::default(),
                start: clock::monotonic(),
                module: FileLoadState::Pending,
                manifest: FileLoadState::Ready(None, None),
            };
            fixture.put_module(0);
            fixture
        }

        fn put_module(&mut self, n: usize) {
            self.module = FileLoadState::Ready(
                Arc::clone(&MODULES[n]),
                Some(FileFingerprint::fake(n as u64 + 10, 1, 1)),
            );
        }

        fn put_manifest(&mut self, seconds: u64) {
            let parsed = parse("k.toml", format!("timeout = '{seconds}s'")).unwrap();
            self.manifest = FileLoadState::Ready(
                Some(Arc::new(parsed)),
                Some(FileFingerprint::fake(seconds + 100, 1, 1)),
            );
        }

        /// The module and the timeout that serve at `ms` milliseconds after the start.
        fn serving_at(&mut self, ms: u64) -> Option<(usize, Option<u64>)> {
            let now = self.start + Duration::from_millis(ms);
            let build_handlers = |version: &mut LoadedHandlerVersion| match version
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
                PAIRING_TIMEOUT,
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
                    .and_then(|parsed| parsed.manifest.timeout_ms),
            ))
        }
    }

    #[test]
    fn a_module_and_its_manifest_begin_together_in_either_order() {
        for module_first in [true, false] {
            let mut fixture = PairingFixture::new();
            fixture.put_manifest(1);
            assert_eq!(fixture.serving_at(0), Some((0, Some(1_000))));
            if module_first {
                fixture.put_module(1)
            } else {
                fixture.put_manifest(2)
            }
            assert_eq!(
                (fixture.serving_at(1_000), fixture.serving_at(5_900)),
                (None, None),
                "the other may follow"
            );
            if module_first {
                fixture.put_manifest(2)
            } else {
                fixture.put_module(1)
            }
            assert_eq!(fixture.serving_at(5_950), Some((1, Some(2_000))));
        }
    }

    #[test]
    fn only_new_contents_restart_the_wait_for_the_second_file() {
        let mut fixture = PairingFixture::new();
        fixture.put_manifest(1);
        fixture.serving_at(0);
        fixture.put_manifest(2);
        assert_eq!(fixture.serving_at(1_000), None);
        let manifest = std::mem::replace(&mut fixture.manifest, FileLoadState::Pending);
        assert_eq!(fixture.serving_at(4_000), None);
        fixture.manifest = manifest;
        assert_eq!(fixture.serving_at(6_000), Some((0, Some(2_000))));

        fixture.put_module(1);
        assert_eq!(fixture.serving_at(7_000), None);
        fixture.module = FileLoadState::Pending;
        assert_eq!(
            (
                fixture.serving_at(60_000),
                fixture.pairing.next_check(PAIRING_TIMEOUT, fixture.start)
            ),
            (None, None)
        );
        fixture.put_manifest(3);
        fixture.put_module(0);
        assert_eq!(fixture.serving_at(61_000), None, "another change");
    }

    #[test]
    fn a_single_changed_file_serves_after_the_timeout() {
        let mut fixture = PairingFixture::new();
        assert_eq!(fixture.serving_at(0), Some((0, None)));
        fixture.put_module(1);
        assert_eq!(
            fixture.serving_at(100),
            Some((1, None)),
            "there is no manifest to wait for"
        );

        fixture.put_manifest(3);
        assert_eq!(
            (fixture.serving_at(1_000), fixture.serving_at(5_999)),
            (None, None)
        );
        assert_eq!(
            fixture
                .pairing
                .next_check(PAIRING_TIMEOUT, fixture.start + Duration::from_secs(2)),
            Some(Duration::from_secs(4))
        );
        assert_eq!(fixture.serving_at(6_000), Some((1, Some(3_000))));

        fixture.manifest = FileLoadState::Ready(None, None);
        assert_eq!(
            (fixture.serving_at(7_000), fixture.serving_at(12_000)),
            (None, Some((1, None)))
        );
    }

    #[test]
    fn pending_broken_or_conflicting_files_do_not_serve() {
        let mut fixture = PairingFixture::new();
        fixture.serving_at(0);
        fixture.put_manifest(2);
        fixture.module = FileLoadState::Pending;
        assert_eq!(
            (fixture.serving_at(1_000), fixture.serving_at(60_000)),
            (None, None),
            "it takes a minute to compile"
        );
        fixture.module = FileLoadState::Broken;
        assert_eq!(fixture.serving_at(61_000), None);
        fixture.put_module(1);
        assert_eq!(fixture.serving_at(62_000), Some((1, Some(2_000))));

        fixture.put_manifest(13);
        assert_eq!(
            (fixture.serving_at(70_000), fixture.serving_at(75_000)),
            (None, None)
        );
        let problem = fixture.pairing.problem.clone().unwrap();
        assert_eq!(
            (problem.message.as_str(), problem.since_ms),
            ("13 is no good", 75_000)
        );
        fixture.serving_at(76_000);
        assert_eq!(fixture.pairing.problem, Some(problem));

        // Reverting to the last usable version takes effect at once.
        fixture.put_manifest(2);
        assert_eq!(
            (fixture.serving_at(77_000), &fixture.pairing.problem),
            (Some((1, Some(2_000))), &None)
        );
    }
}
