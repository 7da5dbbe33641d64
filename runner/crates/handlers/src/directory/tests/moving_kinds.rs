//! Tests that a kind always has a handler while it moves between modules.

use hourhand_core::names::Name;

use super::*;
use crate::directory::pairing::tests::MODULES;
use crate::manifest::served_kinds;
use crate::publish::HandlersSnapshotInput;
use crate::versions::version::LoadedHandlerVersion;

struct InstalledFiles {
    module: PathState,
    manifest: PathState,
    manifest_text: String,
}

/// A directory whose modules load only when the test lets them. Each kind is one letter.
struct SeveralModulesFixture {
    tracker: HandlersDirTracker,
    now: Monotonic,
    last_inode: u64,
    files: BTreeMap<&'static str, InstalledFiles>,
    loads: BTreeMap<String, ModuleLoadRequest>,
}

impl SeveralModulesFixture {
    fn serving(modules: &[(&'static str, &str)]) -> Self {
        let mut dir = Self {
            tracker: HandlersDirTracker::new(1_000, Duration::from_secs(5), true),
            now: clock::monotonic(),
            last_inode: 0,
            files: BTreeMap::new(),
            loads: BTreeMap::new(),
        };

        dir.install(modules);
        for (stem, _) in modules {
            dir.finish_load(stem);
        }
        dir.choose();
        dir
    }

    fn new_file(&mut self) -> PathState {
        self.last_inode += 1;
        file_state(self.last_inode, 10, 0)
    }

    /// Moves a new module and a new manifest into the directory for each name.
    fn install(&mut self, modules: &[(&'static str, &str)]) {
        for (stem, kinds) in modules {
            let files = InstalledFiles {
                module: self.new_file(),
                manifest: self.new_file(),
                manifest_text: manifest_with(kinds),
            };
            self.files.insert(stem, files);
        }
        self.scan_after(1);
    }

    fn replace_manifest(&mut self, stem: &str, kinds: &str) {
        let manifest = self.new_file();
        let files = self.files.get_mut(stem).unwrap();
        files.manifest = manifest;
        files.manifest_text = manifest_with(kinds);
        self.scan_after(1);
    }

    fn scan_after(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);

        let mut scan = Vec::new();
        for (&stem, files) in &self.files {
            scan.push(ScannedFilesOfOneModule {
                path: format!("{stem}.wasm").into(),
                stem: stem.to_owned(),
                module: files.module.clone(),
                manifest: files.manifest.clone(),
                other_format: None,
                served_before_pin: Vec::new(),
                pin: None,
                rolled_back: None,
            });
        }
        for request in self.tracker.apply_scan(scan, self.now, WALL_MS) {
            self.loads.insert(request.stem.clone(), request);
        }

        for (path, fingerprint) in self.tracker.manifests_due(self.now) {
            let entry = self.tracker.get_mut(&path).unwrap();
            let text = self.files[entry.stem.as_str()].manifest_text.clone();
            let parsed = manifest_file::parse("k.toml", text).unwrap();
            let read = ManifestReadOutcome::Valid(Arc::new(parsed));
            entry
                .manifest
                .apply_read_result(fingerprint, read, self.now, WALL_MS);
        }
        self.choose();
    }

    fn begin_compiling(&mut self, stem: &str) {
        let request = &self.loads[stem];
        let entry = self.tracker.get_mut(&request.path).unwrap();
        entry.record_compiling(request, &[], self.now);
    }

    fn finish_load(&mut self, stem: &str) {
        self.end_load(stem, ModuleLoadOutcome::Loaded(Arc::clone(&MODULES[0])));
    }

    fn end_load(&mut self, stem: &str, outcome: ModuleLoadOutcome) {
        let request = self.loads.remove(stem).expect("a load");
        let entry = self.tracker.get_mut(&request.path).unwrap();
        entry.apply_load_result(&request, outcome, self.now, WALL_MS);
    }

    fn choose(&mut self) -> HandlersSnapshotInput {
        let set_kinds = |_: &Path, version: &mut LoadedHandlerVersion| {
            let manifest = version.manifest.as_ref().map(|parsed| &parsed.manifest);
            version.kinds = served_kinds("k", &[], manifest).unwrap().into();
            Ok(())
        };

        self.tracker
            .choose_versions(&set_kinds, None, self.now, WALL_MS, &mut Vec::new())
    }

    /// The name of the module that serves a kind.
    fn module_of(&mut self, kind: &str) -> Option<String> {
        let choice = self.choose();
        let index = choice
            .decision
            .serving_module_index(&Name::new(kind).unwrap())?;

        Some(file_check::stem_of(&choice.chosen[index].as_ref()?.path))
    }

    #[track_caller]
    fn assert_served_by(&mut self, kind: &str, stem: &str) {
        assert_eq!(self.module_of(kind).as_deref(), Some(stem));
    }
}

fn manifest_with(kinds: &str) -> String {
    let kinds: Vec<char> = kinds.chars().collect();
    format!("kinds = {kinds:?}")
}

#[test]
fn a_kind_stays_with_its_module_until_the_other_has_loaded() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "ax"), ("b", "b")]);
    dir.install(&[("a", "a"), ("b", "bx")]);
    dir.finish_load("a");
    dir.assert_served_by("x", "a");

    dir.begin_compiling("b");
    dir.scan_after(600);
    dir.assert_served_by("x", "a");

    dir.finish_load("b");
    dir.assert_served_by("x", "b");
}

#[test]
fn a_module_that_still_compiles_is_outgoing() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "ax"), ("b", "b")]);
    dir.install(&[("a", "a"), ("b", "bx")]);
    dir.begin_compiling("a");
    dir.finish_load("b");
    assert!(dir.choose().chosen[0].as_ref().unwrap().is_outgoing);

    dir.finish_load("a");
    assert!(!dir.choose().chosen[0].as_ref().unwrap().is_outgoing);
    dir.assert_served_by("x", "b");
}

#[test]
fn kinds_that_move_in_a_circle_move_at_once() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "x"), ("b", "y"), ("c", "z")]);
    dir.install(&[("a", "z"), ("b", "x"), ("c", "y")]);

    for stem in ["a", "b", "c"] {
        dir.assert_served_by("x", "a");
        dir.assert_served_by("y", "b");
        dir.assert_served_by("z", "c");
        dir.finish_load(stem);
    }

    dir.assert_served_by("x", "b");
    dir.assert_served_by("y", "c");
    dir.assert_served_by("z", "a");
}

#[test]
fn manifests_that_swap_kinds_each_wait_once_for_their_module() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "x"), ("b", "y")]);
    dir.replace_manifest("a", "y");
    dir.replace_manifest("b", "x");

    dir.scan_after(4);
    dir.assert_served_by("x", "a");

    dir.scan_after(1);
    dir.assert_served_by("x", "b");
    dir.assert_served_by("y", "a");
}

#[test]
fn a_deleted_module_stays_while_its_successor_is_held_back() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "x"), ("b", "y")]);
    dir.files.remove("a");
    dir.install(&[("b", "x"), ("c", "y")]);
    dir.finish_load("b");
    dir.assert_served_by("y", "b");

    dir.scan_after(60);
    dir.assert_served_by("x", "a");

    dir.finish_load("c");
    dir.assert_served_by("y", "c");
    dir.scan_after(1);
    dir.assert_served_by("x", "b");
}

#[test]
fn a_version_that_keeps_its_kinds_does_not_wait() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "a")]);
    dir.install(&[("a", "ax"), ("b", "b")]);
    dir.finish_load("a");

    dir.assert_served_by("x", "a");
}

#[test]
fn a_broken_module_and_a_candidate_hold_no_version_back() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "ax")]);
    // Like a module of the SDK, it declares its own kind, and not the one that will move.
    assert_eq!(MODULES[2].declared().len(), 1);
    dir.install(&[("b", "b")]);
    dir.end_load("b", ModuleLoadOutcome::Loaded(Arc::clone(&MODULES[2])));
    dir.assert_served_by("b", "b");

    dir.install(&[("a", "a"), ("b", "bx"), ("b.next", "bx")]);
    dir.finish_load("a");

    let failure = ModuleLoadOutcome::Failed {
        sha256: "aa".to_owned(),
        error: refused(),
    };
    dir.end_load("b", failure);
    assert_eq!(dir.module_of("x"), None);

    // Its jobs wait, and go to no webhook's pattern.
    assert_eq!(
        dir.choose().reserved_kinds,
        [Name::new("x").unwrap()].into()
    );
}

#[test]
fn a_file_that_keeps_growing_holds_a_version_back_for_ten_seconds() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "ax"), ("b", "b")]);
    dir.install(&[("a", "a")]);
    dir.finish_load("a");

    for second in 0..=10 {
        dir.files.get_mut("b").unwrap().module = file_state(99, 20 + second, WALL_MS);
        dir.scan_after(1);
        assert_eq!(dir.module_of("x").is_some(), second < 10, "at {second} s");
    }
}

#[test]
fn a_loading_module_reserves_its_new_kind_but_a_loading_candidate_does_not() {
    let mut dir = SeveralModulesFixture::serving(&[("b", "b"), ("b.next", "by")]);
    dir.install(&[("b", "bx"), ("b.next", "by")]);

    assert_eq!(
        dir.choose().reserved_kinds,
        [Name::new("x").unwrap()].into()
    );
}

#[test]
fn a_dropped_kind_is_reserved_while_a_file_with_unknown_kinds_is_broken() {
    let mut dir = SeveralModulesFixture::serving(&[("a", "ax")]);
    let x = Name::new("x").unwrap();
    dir.install(&[("a", "a"), ("b", "b")]);
    let manifest = dir.new_file();
    let files = dir.files.get_mut("b").unwrap();
    files.manifest = manifest;
    files.manifest_text = "timeout = '1s'".to_owned();
    dir.scan_after(1);

    dir.finish_load("a");
    let failure = ModuleLoadOutcome::Failed {
        sha256: "aa".to_owned(),
        error: refused(),
    };
    dir.end_load("b", failure);
    dir.scan_after(60);
    assert_eq!(dir.module_of("x"), None);
    assert!(dir.choose().reserved_kinds.contains(&x));

    dir.files.remove("b");
    dir.scan_after(60);
    dir.scan_after(60);
    assert!(!dir.choose().reserved_kinds.contains(&x));
}
