//! Tests when modules and manifests are loaded, and when startup waits for them, with a simulated clock.

use std::sync::Arc;

use hourhand_core::clock;
use hourhand_sandbox::ModuleLoadError;

use super::manifest_file::{self, ManifestFileTracker, ManifestReadOutcome};
use super::pairing::FileLoadState;
use super::problem::HandlerFileProblem;
use super::*;
use crate::files::loader::ModuleLoadOutcome;
use crate::files::path_state::{PathAccessError, PathState};

mod moving_kinds;

const WALL_MS: u64 = 1_000_000;

/// A directory with one entry.
struct DirectoryFixture {
    state: HandlersDirTracker,
    start: Monotonic,
    now_ms: u64,
    manifest: PathState,
}

impl DirectoryFixture {
    fn new() -> Self {
        Self {
            state: HandlersDirTracker::new(1_000, Duration::from_secs(5), true),
            start: clock::monotonic(),
            now_ms: 0,
            manifest: PathState::Missing,
        }
    }

    fn now(&self) -> Monotonic {
        self.start + Duration::from_millis(self.now_ms)
    }

    /// A scan at `now_ms` that sees the file with this length and modification time.
    fn scan(&mut self, now_ms: u64, len: u64, modified_ms: u64) -> Option<ModuleLoadRequest> {
        self.now_ms = now_ms;
        let scanned = ScannedFilesOfOneModule {
            path: PathBuf::from("k.wasm"),
            stem: "k".to_owned(),
            module: PathState::File(FileFingerprint::fake(1, len, modified_ms)),
            manifest: self.manifest.clone(),
            other_format: None,
            served_before_pin: Vec::new(),
            pin: None,
            rolled_back: None,
        };
        let mut requests = self
            .state
            .apply_scan(vec![scanned], self.now(), WALL_MS + now_ms);
        assert!(requests.len() <= 1);
        requests.pop()
    }

    fn scan_nothing(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        assert!(
            self.state
                .apply_scan(Vec::new(), self.now(), WALL_MS + now_ms)
                .is_empty()
        );
    }

    fn finish_load(&mut self, request: &ModuleLoadRequest, loaded: ModuleLoadOutcome) {
        let now = self.now();
        let wall_ms = WALL_MS + self.now_ms;
        self.entry()
            .apply_load_result(request, loaded, now, wall_ms);
    }

    fn fail_load(&mut self, request: &ModuleLoadRequest, sha256: &str, error: ModuleLoadError) {
        self.finish_load(
            request,
            ModuleLoadOutcome::Failed {
                sha256: sha256.to_owned(),
                error,
            },
        );
    }

    fn restore_nothing(&mut self) {
        let requests = self.state.restores_due(self.now());
        assert_eq!(requests.len(), 1);
        self.entry().apply_restore_result(&requests[0], Ok(None), 0);
    }

    fn problem(&self) -> Option<&HandlerFileProblem> {
        self.state.iter().next()?.1.module.problem(self.now())
    }

    fn entry(&mut self) -> &mut HandlerFilesTracker {
        self.state.get_mut(Path::new("k.wasm")).unwrap()
    }

    /// A scan that sees `manifest` beside an unchanged module. Returns whether the manifest is due to be read.
    fn scan_manifest(&mut self, now_ms: u64, manifest: &PathState) -> bool {
        self.manifest = manifest.clone();
        self.scan(now_ms, 10, 0);
        !self.state.manifests_due(self.now()).is_empty()
    }

    fn read_manifest(&mut self, manifest: &PathState, text: &str) {
        let PathState::File(fingerprint) = *manifest else {
            panic!("no file")
        };
        let read = match manifest_file::parse("k.toml", text.to_owned()) {
            Ok(manifest) => ManifestReadOutcome::Valid(Arc::new(manifest)),
            Err(problems) => ManifestReadOutcome::Invalid(problems.to_string()),
        };

        let now = self.now();
        let wall_ms = WALL_MS + self.now_ms;
        self.entry()
            .manifest
            .apply_read_result(fingerprint, read, now, wall_ms);
    }

    fn manifest(&self) -> &ManifestFileTracker {
        &self.state.iter().next().unwrap().1.manifest
    }

    /// The timeout in the current manifest; `None` while the manifest is pending or broken.
    fn timeout(&self) -> Option<Option<u64>> {
        match self.manifest().state(self.now()) {
            FileLoadState::Ready(parsed, _) => {
                Some(parsed.and_then(|parsed| parsed.manifest.timeout_ms))
            }
            _ => None,
        }
    }
}

fn file_state(inode: u64, len: u64, modified_ms: u64) -> PathState {
    PathState::File(FileFingerprint::fake(inode, len, modified_ms))
}

#[test]
fn manifest_applies_after_the_debounce_until_it_is_deleted() {
    let mut dir = DirectoryFixture::new();
    let first = file_state(2, 5, WALL_MS);
    assert!(!dir.scan_manifest(0, &first), "just written");
    assert!(dir.timeout().is_none() && !dir.state.is_startup_complete(dir.now()));
    assert!(dir.scan_manifest(250, &first));
    dir.read_manifest(&first, "timeout = '1s'");
    assert_eq!(dir.timeout(), Some(Some(1_000)));
    assert!(!dir.scan_manifest(3_000, &first), "known");

    // A file that was moved in is read at once.
    let second = file_state(3, 5, WALL_MS);
    assert!(dir.scan_manifest(4_000, &second));
    assert_eq!(dir.timeout(), None);
    dir.read_manifest(&second, "timeout = '2s'");
    assert_eq!(dir.timeout(), Some(Some(2_000)));

    // One scan without the file doesn't prove that it was deleted.
    dir.scan_manifest(6_000, &PathState::Missing);
    assert_eq!(dir.timeout(), None);
    assert!(dir.state.next_check(dir.now()).is_some());
    dir.scan_manifest(6_500, &PathState::Missing);
    assert_eq!(dir.timeout(), Some(None));
}

#[test]
fn unreadable_manifest_does_not_count_as_missing() {
    let mut dir = DirectoryFixture::new();
    let unreadable = PathState::Unreadable(PathAccessError::Io("Permission denied".to_owned()));
    dir.scan_manifest(0, &unreadable);
    assert!(dir.timeout().is_none() && dir.manifest().problem(dir.now()).is_none());
    assert!(!dir.state.is_startup_complete(dir.now()));

    dir.scan_manifest(2_000, &unreadable);
    let problem = dir.manifest().problem(dir.now()).expect("said").clone();
    assert_eq!(
        problem.message,
        "k.toml: cannot be accessed: Permission denied"
    );
    assert_eq!(dir.timeout(), None);

    let readable = file_state(2, 5, 0);
    assert!(dir.scan_manifest(3_000, &readable));
    dir.read_manifest(&readable, "timeout = '1s'");
    assert_eq!(
        (dir.timeout(), dir.manifest().problem(dir.now())),
        (Some(Some(1_000)), None)
    );
}

#[test]
fn invalid_manifest_is_reported_after_a_delay() {
    let mut dir = DirectoryFixture::new();
    let good = file_state(2, 5, 0);
    assert!(dir.scan_manifest(0, &good));
    dir.read_manifest(&good, "timeout = '1s'");

    let bad = file_state(2, 6, WALL_MS + 1_000);
    assert!(!dir.scan_manifest(1_000, &bad));
    assert!(dir.scan_manifest(1_300, &bad));
    dir.read_manifest(&bad, "timeout = ");
    assert!(
        dir.manifest().problem(dir.now()).is_none(),
        "its last bytes may still come"
    );
    assert!(!dir.scan_manifest(1_400, &bad), "not again and again");
    assert!(dir.scan_manifest(3_400, &bad));
    dir.read_manifest(&bad, "timeout = ");
    assert!(
        dir.manifest()
            .problem(dir.now())
            .unwrap()
            .message
            .starts_with("k.toml:1: ")
    );
    assert_eq!(dir.timeout(), None);
    assert!(!dir.scan_manifest(9_000, &bad), "said once");

    let repaired = file_state(2, 7, WALL_MS + 9_500);
    dir.scan_manifest(9_500, &repaired);
    assert!(dir.scan_manifest(9_800, &repaired));
    dir.read_manifest(&repaired, "timeout = '3s'");
    assert_eq!(
        (dir.timeout(), dir.manifest().problem(dir.now())),
        (Some(Some(3_000)), None)
    );
}

#[test]
fn invalid_manifest_with_a_future_mtime_is_reported() {
    let mut dir = DirectoryFixture::new();
    let future = file_state(2, 5, WALL_MS + 3_600_000);
    dir.scan_manifest(0, &future);
    assert!(dir.scan_manifest(300, &future));
    dir.read_manifest(&future, "timeout = ");
    assert!(dir.scan_manifest(2_400, &future));
    dir.read_manifest(&future, "timeout = ");
    assert!(dir.manifest().problem(dir.now()).is_some());
}

#[test]
fn invalid_manifest_that_keeps_changing_is_reported() {
    let mut dir = DirectoryFixture::new();
    for step in 0..130 {
        let manifest = file_state(2, 5, WALL_MS + step * 100);
        if dir.scan_manifest(step * 100, &manifest) {
            dir.read_manifest(&manifest, "timeout = ");
        }
    }
    assert!(dir.manifest().problem(dir.now()).is_some());
}

#[test]
fn a_manifest_touched_without_end_is_read_every_two_seconds() {
    let mut dir = DirectoryFixture::new();
    let mut reads = 0;
    for step in 0..600 {
        let manifest = file_state(2, 5, WALL_MS + step * 100);
        if dir.scan_manifest(step * 100, &manifest) {
            reads += 1;
            dir.read_manifest(&manifest, "timeout = '1s'");
            assert_eq!(dir.timeout(), Some(Some(1_000)), "it counts from then on");
        }
    }
    assert!((20..=30).contains(&reads), "{reads}");
}

fn refused() -> ModuleLoadError {
    ModuleLoadError::Refused("no".to_owned())
}

#[test]
fn module_is_loaded_once_after_the_debounce() {
    let mut dir = DirectoryFixture::new();
    assert!(dir.scan(0, 10, WALL_MS).is_none(), "just written");
    assert!(dir.scan(200, 20, WALL_MS + 200).is_none(), "still written");
    assert!(dir.scan(400, 20, WALL_MS + 200).is_none());
    let request = dir.scan(450, 20, WALL_MS + 200).expect("quiet for 250 ms");
    assert!(dir.scan(800, 20, WALL_MS + 200).is_none(), "under way");
    dir.finish_load(&request, ModuleLoadOutcome::KnownHash("aa".to_owned()));
    assert!(dir.scan(10_000, 20, WALL_MS + 200).is_none());
    assert_eq!(dir.state.next_check(dir.now()), None);
}

#[test]
fn a_file_that_was_moved_in_is_loaded_at_once() {
    let mut dir = DirectoryFixture::new();
    assert!(dir.scan(0, 10, WALL_MS - 2_000).is_some());
}

#[test]
fn a_failure_of_a_young_file_is_held_back_and_then_reported_once() {
    for (error, held_ms) in [
        (refused(), 2_000),
        (ModuleLoadError::Incomplete("half".to_owned()), 10_000),
    ] {
        let mut dir = DirectoryFixture::new();
        dir.scan(0, 10, WALL_MS);
        let request = dir.scan(250, 10, WALL_MS).unwrap();
        dir.fail_load(&request, "aa", error.clone());
        assert!(dir.problem().is_none());
        let check = dir.state.next_check(dir.now()).unwrap();
        assert!(check <= Duration::from_millis(2_000), "{check:?}");
        if let Some(again) = dir.scan(held_ms - 100, 10, WALL_MS) {
            assert_eq!(again.known_hashes, ["aa"]);
            dir.finish_load(&again, ModuleLoadOutcome::KnownHash("aa".to_owned()));
        }

        dir.scan(held_ms, 10, WALL_MS);
        let since = dir.problem().expect("reported").since_ms;
        if let Some(again) = dir.scan(held_ms + 2_000, 10, WALL_MS) {
            dir.finish_load(&again, ModuleLoadOutcome::KnownHash("aa".to_owned()));
        }

        // Rewriting the same contents doesn't count as a new failure.
        dir.scan(20_000, 10, WALL_MS + 20_000);
        let again = dir.scan(20_300, 10, WALL_MS + 20_000).unwrap();
        assert_eq!(again.known_hashes, ["aa"]);
        dir.fail_load(&again, "aa", error);
        assert_eq!(dir.problem().unwrap().since_ms, since);
    }
}

#[test]
fn a_copy_that_pauses_and_goes_on_is_not_reported() {
    let mut dir = DirectoryFixture::new();
    dir.scan(0, 10, WALL_MS);
    let half = dir.scan(300, 10, WALL_MS).unwrap();
    dir.fail_load(
        &half,
        "half",
        ModuleLoadError::Incomplete("half".to_owned()),
    );
    for step in 0..200 {
        let now = 2_000 + step * 100;
        assert!(
            dir.scan(now, 20 + step, WALL_MS + now).is_none(),
            "still growing at {now}"
        );
        assert!(dir.problem().is_none());
    }
    assert!(dir.scan(22_200, 219, WALL_MS + 21_900).is_some());
}

#[test]
fn a_file_touched_without_end_is_tried_every_two_seconds_and_not_more() {
    let mut dir = DirectoryFixture::new();
    let mut tried = Vec::new();
    for step in 0..600 {
        let now = step * 100;
        if let Some(request) = dir.scan(now, 10, WALL_MS + now) {
            tried.push(now);
            dir.finish_load(&request, ModuleLoadOutcome::KnownHash("aa".to_owned()));
        }
    }
    assert!((20..=30).contains(&tried.len()), "{tried:?}");
    assert!(
        tried.windows(2).all(|pair| pair[1] - pair[0] >= 2_000),
        "{tried:?}"
    );
}

#[test]
fn unreadable_module_is_retried_and_reported_once() {
    let mut dir = DirectoryFixture::new();
    let request = dir.scan(0, 10, 0).unwrap();
    dir.finish_load(
        &request,
        ModuleLoadOutcome::Unreadable("permission denied".to_owned()),
    );
    let since = dir.problem().unwrap().since_ms;
    assert!(dir.scan(1_000, 10, 0).is_none());
    let request = dir.scan(2_000, 10, 0).expect("tried again");
    dir.finish_load(
        &request,
        ModuleLoadOutcome::Unreadable("permission denied".to_owned()),
    );
    assert_eq!(dir.problem().unwrap().since_ms, since);
}

#[test]
fn compilation_without_resources_is_retried_with_backoff() {
    let mut dir = DirectoryFixture::new();
    let request = dir.scan(0, 10, 0).unwrap();
    dir.finish_load(
        &request,
        ModuleLoadOutcome::OutOfResources("cannot start".to_owned()),
    );
    assert_eq!(dir.problem().unwrap().message, "cannot start");
    assert!(dir.state.next_check(dir.now()).is_some());
    let request = dir.scan(2_000, 10, 0).expect("tried again");
    assert!(
        request.known_hashes.is_empty(),
        "{:?}",
        request.known_hashes
    );

    // Each try costs a compilation, so the pauses grow. A file that is written again is tried at once.
    let mut tries = vec![2];
    dir.finish_load(
        &request,
        ModuleLoadOutcome::OutOfResources("killed".to_owned()),
    );
    for second in 3..1_000 {
        if let Some(request) = dir.scan(second * 1_000, 10, 0) {
            tries.push(second);
            dir.finish_load(
                &request,
                ModuleLoadOutcome::OutOfResources("killed".to_owned()),
            );
        }
    }
    assert_eq!(tries, [2, 6, 14, 30, 62, 126, 254, 510, 766]);

    dir.scan(1_000_000, 10, WALL_MS + 1_000_000);
    assert!(dir.scan(1_000_300, 10, WALL_MS + 1_000_000).is_some());
}

#[test]
fn oversized_module_is_refused_unread_and_reported_once() {
    let mut dir = DirectoryFixture::new();
    let mut first = None;
    for step in 0..20 {
        assert!(
            dir.scan(step * 1_000, 2_000 + step, WALL_MS + step * 1_000)
                .is_none()
        );
        assert!(
            dir.scan(step * 1_000 + 300, 2_000 + step, WALL_MS + step * 1_000)
                .is_none()
        );
        let problem = dir.problem().expect("said").clone();
        assert_eq!(first.get_or_insert(problem.clone()), &problem);
    }
}

#[test]
fn a_file_is_forgotten_after_two_scans_without_it() {
    let mut dir = DirectoryFixture::new();
    let request = dir.scan(0, 10, 0).unwrap();
    dir.finish_load(&request, ModuleLoadOutcome::KnownHash("aa".to_owned()));
    dir.scan_nothing(2_000);
    assert_eq!(dir.state.iter().count(), 1);
    dir.scan(2_100, 10, 0);
    dir.scan_nothing(4_000);
    dir.scan_nothing(4_100);
    assert_eq!(
        dir.state.iter().count(),
        1,
        "two scans, but hardly any time"
    );
    dir.scan_nothing(4_500);
    assert_eq!(dir.state.iter().count(), 0);
}

#[test]
fn the_start_waits_for_the_load_thread_as_long_as_it_takes() {
    let mut dir = DirectoryFixture::new();
    let request = dir.scan(0, 10, 0).unwrap();
    for minute in 1..=60 {
        // The load stays queued, and the file is even rewritten meanwhile.
        dir.scan(minute * 60_000, 10 + minute, WALL_MS + minute * 60_000);
        assert!(
            !dir.state.is_startup_complete(dir.now()),
            "after {minute} minutes"
        );
    }

    dir.finish_load(&request, ModuleLoadOutcome::Changed);
    assert!(
        !dir.state.is_startup_complete(dir.now()),
        "it has changed once"
    );
    let request = dir.scan(3_601_000, 70, WALL_MS + 3_600_000).unwrap();
    dir.now_ms += 60_000;
    assert!(!dir.state.is_startup_complete(dir.now()));
    dir.finish_load(&request, ModuleLoadOutcome::KnownHash("aa".to_owned()));
    assert!(dir.state.is_startup_complete(dir.now()));
}

#[test]
fn the_start_gives_up_a_file_that_keeps_changing_for_ten_seconds() {
    let mut dir = DirectoryFixture::new();
    for step in 0..=100 {
        let now = step * 100;
        assert!(dir.scan(now, 10 + step, WALL_MS + now).is_none());
        assert!(!dir.state.is_startup_complete(dir.now()), "at {now} ms");
    }
    dir.scan(10_100, 200, WALL_MS + 10_100);
    assert!(dir.state.is_startup_complete(dir.now()));
}

#[test]
fn deleted_file_does_not_block_startup() {
    let mut dir = DirectoryFixture::new();
    dir.scan(0, 10, WALL_MS);
    dir.scan_nothing(100);
    assert!(!dir.state.is_startup_complete(dir.now()));
    dir.scan_nothing(700);
    assert!(dir.state.is_startup_complete(dir.now()));
}

#[test]
fn startup_completes_when_the_initial_files_have_a_load_result() {
    let mut dir = DirectoryFixture::new();
    let request = dir.scan(0, 10, 0).unwrap();
    assert!(!dir.state.is_startup_complete(dir.now()));
    dir.finish_load(&request, ModuleLoadOutcome::Changed);
    assert!(!dir.state.is_startup_complete(dir.now()));
    let request = dir.scan(2_000, 10, 0).unwrap();
    dir.fail_load(&request, "aa", refused());

    // Startup waits until it is known whether an earlier version can be restored.
    assert!(!dir.state.is_startup_complete(dir.now()));
    dir.restore_nothing();
    assert!(dir.state.is_startup_complete(dir.now()));

    // A recently written file settles only once its failure is reported, because a copy may just have paused.
    let mut dir = DirectoryFixture::new();
    dir.scan(0, 10, WALL_MS);
    let request = dir.scan(300, 10, WALL_MS).unwrap();
    dir.fail_load(&request, "aa", refused());
    dir.restore_nothing();
    assert!(!dir.state.is_startup_complete(dir.now()));
    dir.scan(2_300, 10, WALL_MS);
    assert!(dir.problem().is_some() && dir.state.is_startup_complete(dir.now()));

    // A start does not wait for files that come later.
    assert!(DirectoryFixture::new().state.is_startup_complete(dir.now()));
}

#[test]
fn a_deleted_module_stays_only_while_another_loads_its_kind() {
    for (manifest, stays) in [("kinds = ['old']", true), ("kinds = ['other']", false)] {
        let mut dir = DirectoryFixture::new();
        dir.manifest = file_state(2, 10, 0);
        let request = dir.scan(0, 10, 0).expect("a load");
        dir.read_manifest(&dir.manifest.clone(), manifest);

        let old = HandlerFilesTracker::new("old".to_owned(), dir.now());
        dir.state
            .by_stem
            .insert("old".to_owned(), ("old.wasm".into(), old));
        dir.scan(10_000, 10, 0);
        dir.scan(20_000, 10, 0);
        assert_eq!(dir.state.get("old").is_some(), stays, "{manifest}");

        dir.fail_load(&request, "a", refused());
        dir.scan(30_000, 10, 0);
        assert!(dir.state.get("old").is_none());
    }
}
