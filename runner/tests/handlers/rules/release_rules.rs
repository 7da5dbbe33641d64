//! The rules of releases that need no store: what serves after each change, what a set may have, and signatures.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;

use hourhand_core::names::Name;
use hourhand_handlers::canary::{CanariesRecord, Canary, CanaryRamp, CanaryState};
use hourhand_handlers::release::{
    DeployPrivateKey, DeployPublicKey, FileHash, FileHashAndSize, HandlerSetIndex,
    HandlerSetUpload, HandlerSetsById, MODULES_MAX, ModuleIndexEntry, PendingRelease,
    RELEASES_KEPT, ReleaseAction, ReleaseChangeError, ReleaseChangeRequest, check_signature,
};
use hourhand_sandbox::HandlerFileFormat;
use serde_json::{Value, json};

use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Versions by module. A version is the size of its module, so that it can be read from an index.
type Versions = BTreeMap<&'static str, u64>;

/// What a release has, by the words of the manual.
#[derive(Debug, Clone, Default, PartialEq)]
struct Expected {
    deployed: Versions,
    pins: Versions,
    candidates: Versions,
}

impl Expected {
    fn serves(&self) -> Versions {
        self.deployed
            .iter()
            .chain(&self.pins)
            .map(|(name, version)| (*name, *version))
            .collect()
    }
}

/// A record, and every release that it has ever had, with whether a rollback has left it.
pub(super) struct World {
    pub(super) record: CanariesRecord,
    pub(super) sets: HandlerSetsById,
    pub(super) key: DeployPrivateKey,
    history: Vec<(Expected, bool)>,
    now_ms: u64,
}

impl World {
    pub(super) fn change_of(
        &mut self,
        versions: &Versions,
        is_candidate: bool,
    ) -> ReleaseChangeRequest {
        let module = |(name, version): (&&str, &u64)| {
            let file = FileHashAndSize::from_contents(name.repeat(*version as usize).as_bytes());
            let kinds = vec![Name::new(name).expect("a name")];
            (
                name.to_string(),
                ModuleIndexEntry {
                    format: HandlerFileFormat::Wasm,
                    file,
                    manifest: None,
                    kinds,
                    steps: Vec::new(),
                    schedules: Vec::new(),
                },
            )
        };
        let index = HandlerSetIndex::serialize_index(versions.iter().map(module).collect(), None);
        let id = FileHash::from_contents(index.as_bytes());
        self.sets.insert(
            id.clone(),
            HandlerSetIndex::parse(index.as_bytes()).expect("an index"),
        );
        let signature = Some(self.key.sign(&id));
        if is_candidate {
            ReleaseChangeRequest::Candidate { index, signature }
        } else {
            ReleaseChangeRequest::Deploy { index, signature }
        }
    }

    fn begin(&mut self, change: &ReleaseChangeRequest) -> Result<(), ReleaseChangeError> {
        self.now_ms += 1_000;
        let release = self
            .record
            .plan_release(change, self.now_ms, "test", &self.sets)?;
        let releases = &mut self.record.releases;
        let base = releases.current().map(|current| current.id);
        releases.pending = Some(PendingRelease {
            release,
            base,
            until_ms: 0,
            since_ms: 0,
            verified: 0,
            loading: true,
            dry_run: false,
        });
        Ok(())
    }

    pub(super) fn make(&mut self, change: &ReleaseChangeRequest) -> Result<(), ReleaseChangeError> {
        self.begin(change)?;
        self.record.switch_to_pending(&self.sets, self.now_ms, 0)
    }

    pub(super) fn promote(&mut self, name: &str) -> bool {
        self.now_ms += 1_000;
        let current = self.record.releases.current().expect("a release");
        let Some(candidate) = current.candidates.get(name).cloned() else {
            return false;
        };
        let canary = Canary::new(candidate.versions, CanaryRamp::fixed(0), self.now_ms, 1);
        self.record.begin(
            &candidate.kinds,
            canary.with_state(CanaryState::Promoted),
            "test",
        );
        self.record.release_promoted("canary", self.now_ms)
    }

    /// The kept release that a rollback goes to, judged by what `serves` sees of each.
    fn way_back<T: PartialEq>(&self, serves: impl Fn(&Expected) -> Option<T>) -> Option<Expected> {
        let kept = self
            .record
            .releases
            .list
            .iter()
            .map(|release| &self.history[release.number as usize - 1]);
        let kept = Vec::from_iter(kept);
        let is_last_of_its_like = |at: usize| {
            kept[at + 1..]
                .iter()
                .all(|it| serves(&it.0) != serves(&kept[at].0))
        };
        let fits =
            |at: &usize| !kept[*at].1 && serves(&kept[*at].0).is_some() && is_last_of_its_like(*at);
        (0..kept.len() - 1)
            .rev()
            .find(fits)
            .map(|at| kept[at].0.clone())
    }

    /// Makes a random change. Returns what it must lead to, and whether it is a rollback; `None` if it must be refused.
    fn step(&mut self, rng: &mut SeededRng) -> Option<(Expected, bool)> {
        let (mut next, name) = (
            self.history.last().expect("a release").0.clone(),
            NAMES[rng.below(3) as usize],
        );
        let (module, serves) = (name.to_owned(), next.serves());
        let list = &self.record.releases.list;
        let number = list[rng.below(list.len() as u64) as usize].number;
        let numbered = self.history[number as usize - 1].0.clone();
        let pin = |from: Option<Expected>| {
            let mut next = next.clone();
            next.pins.insert(name, *from?.serves().get(name)?);
            next.candidates.remove(name);
            Some(next)
        };
        // Pins stay as they are. What an ended pin held serves as if it were deployed.
        let pins = next.pins.clone();
        let back = |mut to: Expected| {
            to.deployed.extend(
                to.pins
                    .into_iter()
                    .filter(|(name, _)| !pins.contains_key(name)),
            );
            Expected {
                deployed: to.deployed,
                pins: pins.clone(),
                candidates: Versions::new(),
            }
        };
        let (change, expected) = match rng.below(10) {
            0 | 1 => {
                let all = NAMES.map(|name| (name, rng.in_range(1..=3)));
                let deployed: Versions = all
                    .into_iter()
                    .filter(|it| it.0 == name || rng.percent(80))
                    .collect();
                (
                    self.change_of(&deployed, false),
                    Some(back(Expected { deployed, ..next })),
                )
            }
            2 | 3 => {
                let (version, had) = (rng.in_range(1..=3), next.candidates.remove(name).is_some());
                let is_valid = match serves.get(name) {
                    Some(stable) if *stable == version => had,
                    Some(_) => {
                        next.candidates.insert(name, version).is_none()
                            && !next.pins.contains_key(name)
                    }
                    None => false,
                };
                (
                    self.change_of(&[(name, version)].into(), true),
                    is_valid.then_some(next),
                )
            }
            4 => {
                assert_eq!(self.promote(name), next.candidates.contains_key(name));
                next.deployed.insert(name, next.candidates.remove(name)?);
                return Some((next, false));
            }
            5 if !next.candidates.is_empty() => (
                ReleaseChangeRequest::Rollback { to: None },
                Some(back(next)),
            ),
            5 => (
                ReleaseChangeRequest::Rollback { to: None },
                self.way_back(|it| Some(back(it.clone()).serves()))
                    .map(back),
            ),
            6 => (
                ReleaseChangeRequest::Rollback { to: Some(number) },
                Some(back(numbered)),
            ),
            7 => (
                ReleaseChangeRequest::ModuleRollback { module },
                pin(self.way_back(|it| it.serves().get(name).copied())),
            ),
            8 => (
                ReleaseChangeRequest::Pin {
                    module,
                    release: number,
                },
                pin(Some(numbered)),
            ),
            _ => (
                ReleaseChangeRequest::Unpin { module },
                next.pins.remove(name).map(|_| next),
            ),
        };
        assert_eq!(self.make(&change).is_ok(), expected.is_some(), "{change:?}");
        Some((
            expected?,
            matches!(
                change,
                ReleaseChangeRequest::Rollback { .. } | ReleaseChangeRequest::ModuleRollback { .. }
            ),
        ))
    }

    pub(super) fn new() -> Self {
        let key = DeployPrivateKey::from_pem(&DeployPrivateKey::generate().expect("a key"))
            .expect("its PEM");
        let mut world = Self {
            record: CanariesRecord::default(),
            sets: HandlerSetsById::new(),
            key,
            history: Vec::new(),
            now_ms: 0,
        };
        let deployed = Versions::from(NAMES.map(|name| (name, 1)));
        assert!(matches!(
            world.make(&ReleaseChangeRequest::Rollback { to: None }),
            Err(ReleaseChangeError::NotFound(_))
        ));
        let change = world.change_of(&deployed, false);
        world.make(&change).expect("the first release");
        world.history.push((
            Expected {
                deployed,
                ..Expected::default()
            },
            false,
        ));
        world
    }
}

#[test]
fn random_release_changes_match_the_model() {
    let (mut rng, mut world) = (SeededRng::new(seed()), World::new());
    for step in 0..small_or_full(400, 50_000) {
        let before = world.record.releases.list.clone();
        let Some((expected, is_rollback)) = world.step(&mut rng) else {
            assert_eq!(
                world.record.releases.list, before,
                "a refused change changes nothing"
            );
            continue;
        };
        let (releases, sets) = (&world.record.releases, &world.sets);
        let current = releases.current().expect("a release");
        if current.number as usize == world.history.len() {
            assert_eq!(
                world.history.last().expect("a release").0,
                expected,
                "no new release"
            );
        } else {
            world.history.last_mut().expect("a release").1 = is_rollback;
            if let ReleaseAction::Rollback(target) = current.what {
                world.history[target as usize..]
                    .iter_mut()
                    .for_each(|(_, left)| *left = true);
            }
            world.history.push((expected.clone(), false));
        }
        let serves = current
            .modules(sets)
            .expect("its sets")
            .into_iter()
            .map(|(name, it)| (name, it.file.bytes));
        assert_eq!(
            json!(BTreeMap::from_iter(serves)),
            json!(expected.serves()),
            "step {step}"
        );
        let size = |name: &str| {
            current.candidates[name]
                .place
                .module(name, sets)
                .expect("a module")
                .file
                .bytes
        };
        let candidates =
            BTreeMap::from_iter(current.candidates.keys().map(|name| (name, size(name))));
        assert_eq!(json!(candidates), json!(expected.candidates), "step {step}");
        assert_eq!(current.number as usize, world.history.len());
        assert_eq!(releases.list.len(), world.history.len().min(RELEASES_KEPT));
        assert!(releases.list.is_sorted_by(|a, b| a.at_ms < b.at_ms) && releases.pending.is_none());
        assert!(
            current.signatures.keys().eq(current.sets()),
            "each set has its signature, and no other is kept"
        );
        assert!(
            !world
                .record
                .clone()
                .release_promoted("canary", world.now_ms),
            "step {step}: no old promotion counts"
        );
    }
    assert_eq!(
        CanariesRecord::parse(&world.record.to_json()),
        Ok(world.record)
    );
}

#[test]
fn the_way_back_outlasts_many_releases_and_a_promotion_meanwhile_stops_all_but_a_deploy() {
    let mut world = World::new();
    let second = world.change_of(&[("a", 2)].into(), false);
    world.make(&second).expect("a deploy");
    for version in 3..20 {
        let candidate = world.change_of(&[("a", version)].into(), true);
        world.make(&candidate).expect("a candidate");
    }
    let older = world.record.releases.clone();
    assert_eq!(
        older
            .rollback_target(&world.sets)
            .map(|release| release.number),
        Some(1)
    );

    world
        .begin(&ReleaseChangeRequest::Rollback { to: None })
        .expect("a rollback");
    assert!(world.promote("a"));
    let refused = world.record.switch_to_pending(&world.sets, world.now_ms, 0);
    assert!(
        matches!(&refused, Err(ReleaseChangeError::Conflict(why)) if why.contains("promotion of a")),
        "{refused:?}"
    );
    let candidate = world.change_of(&[("a", 3)].into(), true);
    world.make(&candidate).expect("a candidate");
    world.begin(&second).expect("a deploy");
    assert!(world.promote("a"));
    world
        .record
        .switch_to_pending(&world.sets, 0, 99)
        .expect("a switch, with a clock that has jumped back");

    let (mut known, mut lost) = (world.record.releases, older.clone());
    assert_eq!(known.current().map(|release| release.number), Some(100));
    assert!(
        !known.restore_if_newer(&older) && lost.restore_if_newer(&known),
        "the later switch wins"
    );
    assert_eq!(lost, known);
}

#[test]
fn a_candidate_without_a_manifest_keeps_that_of_the_stable_version() {
    let mut world = World::new();
    let (file, manifest) = (
        FileHashAndSize::from_contents(b"stable"),
        Some(FileHashAndSize::from_contents(b"manifest")),
    );
    let kinds = vec![Name::new("of_the_manifest").expect("a name")];
    let stable = ModuleIndexEntry {
        format: HandlerFileFormat::Wasm,
        file,
        manifest,
        kinds,
        steps: Vec::new(),
        schedules: Vec::new(),
    };
    let index = HandlerSetIndex::serialize_index([("a".to_owned(), stable.clone())].into(), None);
    world.sets.insert(
        FileHash::from_contents(index.as_bytes()),
        HandlerSetIndex::parse(index.as_bytes()).expect("an index"),
    );
    world
        .make(&ReleaseChangeRequest::Deploy {
            index,
            signature: None,
        })
        .expect("a deploy");
    let serving = |world: &World| {
        let current = world.record.releases.current().expect("a release");
        current.modules(&world.sets).expect("its sets")["a"].clone()
    };
    for version in [2, 3] {
        let candidate = world.change_of(&[("a", version)].into(), true);
        world.make(&candidate).expect("a candidate");
        assert!(world.promote("a"));
        let file = FileHashAndSize::from_contents("a".repeat(version as usize).as_bytes());
        assert_eq!(
            serving(&world),
            ModuleIndexEntry {
                file,
                ..stable.clone()
            }
        );
    }
}

#[test]
fn directory_yields_its_loadable_files_or_an_error_with_a_fix() {
    const WEBHOOK: &str =
        "[webhook]\nrequire_outcome = false\nurl = 'https://example.com/'\nsecret = 's'\n";
    let dir_with = |files: &[(&str, &str)]| {
        let dir = tempfile::tempdir().expect("a directory");
        files
            .iter()
            .for_each(|(name, text)| fs::write(dir.path().join(name), text).expect("a file"));
        dir
    };
    let dir = dir_with(&[
        ("a.wasm", "module"),
        ("a.toml", "\u{feff}timeout = '1s'\n"),
        ("b.sql", "SELECT 1"),
        ("b.toml", ""),
        ("hook.toml", WEBHOOK),
        ("schedules.toml", "# none\n"),
    ]);
    let plain = HandlerSetUpload::read(dir.path()).expect("a set");
    let contents = plain.contents();
    let modules = Vec::from_iter(
        contents
            .modules
            .iter()
            .map(|it| (it.file_name(), it.manifest.as_deref())),
    );
    let expected = [
        ("a.wasm", Some("timeout = '1s'\n")),
        ("b.sql", None),
        ("hook.toml", Some(WEBHOOK)),
    ];
    assert_eq!(
        modules,
        expected.map(|(file, manifest)| (file.to_owned(), manifest))
    );
    assert_eq!(
        (contents.schedules.as_deref(), plain.files.len()),
        (Some("# none\n"), 6)
    );
    fs::rename(dir.path().join("a.wasm"), dir.path().join(".a.wasm")).expect("a dot file");
    symlink(".a.wasm", dir.path().join("a.wasm")).expect("a link");
    fs::write(dir.path().join("README.md"), "text").expect("another file");
    fs::create_dir(dir.path().join("old.wasm")).expect("a directory");
    assert_eq!(
        HandlerSetUpload::read(dir.path()).expect("a set").id,
        plain.id
    );
    fs::remove_file(dir.path().join(".a.wasm")).expect("the link's target");
    let refused = HandlerSetUpload::read(dir.path())
        .expect_err("a broken link")
        .to_string();
    assert!(
        refused.contains("a.wasm: cannot read it: it is a link to a missing file"),
        "{refused}"
    );

    let large = "#".repeat(300_000);
    for (files, part) in [
        (&[][..], "expected 1 to 500 handlers"),
        (
            &[("schedules.toml", "# none")],
            "expected 1 to 500 handlers",
        ),
        (
            &[("a.wasm", "1"), ("a.next.wasm", "2")],
            "a.next.wasm: a set has no candidates: name it a.wasm",
        ),
        (
            &[("a.wasm", "1"), ("a.next.toml", "")],
            "a.next.toml: a set has no candidates",
        ),
        (
            &[("a.wasm", "1"), ("a.pin", "")],
            "a.pin: a set has no pins",
        ),
        (
            &[("a.wasm", "1"), ("b.toml", "timeout = '1s'")],
            "b.toml: expected a .wasm or .sql file",
        ),
        (
            &[("a.wasm", "1"), ("a.sql", "SELECT 1")],
            "a.sql: it is ignored, because a.wasm has the same name",
        ),
        (&[("a b.wasm", "1")], "rename the file"),
        (&[("schedules.wasm", "1")], "is reserved"),
        (
            &[("a.wasm", "1"), ("a.toml", &large)],
            "a.toml: expected at most 262144 bytes, got 300000",
        ),
    ] {
        let refused = HandlerSetUpload::read(dir_with(files).path())
            .expect_err(part)
            .to_string();
        assert!(
            refused.contains(part) && refused.lines().count() == 1,
            "{part:?} is missing in: {refused}"
        );
    }
}

#[test]
fn an_index_with_a_wrong_name_count_or_size_is_refused() {
    let file = |hash: &str, bytes: u64| json!({"hash": hash.repeat(64), "bytes": bytes});
    let module = |format: &str, file: Value| json!({"format": format, "file": file, "kinds": []});
    let index = |modules: Value| json!({"format": 1, "modules": modules});
    let (good, parse) = (module("wasm", file("a", 1)), |index: &Value| {
        HandlerSetIndex::parse(index.to_string().as_bytes())
    });
    assert!(parse(&index(json!({"a": good}))).is_ok());
    let many = Value::from_iter((0..=MODULES_MAX).map(|n| (format!("m{n}"), good.clone())));
    for (index, part) in [
        (index(json!({"../a": good})), "invalid name"),
        (index(json!({"a.next": good})), "no candidates"),
        (index(json!({})), "got 0"),
        (index(many), "got 501"),
        (
            index(json!({"a": module("wasm", file("/", 1))})),
            "expected a hash",
        ),
        (
            index(json!({"a": module("wasm", file("a", u64::MAX))})),
            "over the module limit",
        ),
        (
            index(json!({"a": module("sql", file("a", 1 << 20))})),
            "over the limit",
        ),
        (
            index(json!({"a": module("webhook", file("a", 1 << 20))})),
            "a.toml: expected at most",
        ),
        (
            index(json!({"a": module("native", file("a", 1))})),
            "cannot read the index",
        ),
        (
            index(json!({"a": good, "b": module("wasm", file("a", 2))})),
            "two sizes",
        ),
        (
            json!({"format": 1, "modules": {"a": good}, "schedules": file("b", 1 << 20)}),
            "schedules.toml: expected",
        ),
        (
            json!({"format": 2, "modules": {"a": good}}),
            "upgrade Hourhand",
        ),
        (
            json!({"format": 1, "modules": {"a": good}, "more": " ".repeat(1 << 20)}),
            "expected an index of at most",
        ),
    ] {
        let refused = parse(&index).expect_err(part);
        assert!(
            refused.to_string().contains(part),
            "{part:?} is missing in: {refused}"
        );
    }
}

#[test]
fn keys_are_those_of_openssl_and_a_signature_fits_one_set() {
    // The example of RFC 8410, section 10.
    let secret = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";
    let pem =
        |label: &str| format!("-----BEGIN {label}-----\r\n{secret}\r\n-----END {label}-----\r\n");
    let key = DeployPrivateKey::from_pem(&pem("PRIVATE KEY")).expect("a key");
    let public: DeployPublicKey = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE="
        .parse()
        .expect("a key");
    assert_eq!(key.public(), public);
    assert_eq!(public.to_string().parse(), Ok(public.clone()));
    assert!(
        DeployPrivateKey::from_pem(&pem("ENCRYPTED PRIVATE KEY"))
            .is_err_and(|why| !why.to_string().contains(secret))
    );
    assert!(
        secret
            .parse::<DeployPublicKey>()
            .is_err_and(|why| why.ends_with("got a private key"))
    );

    let other =
        DeployPrivateKey::from_pem(&DeployPrivateKey::generate().expect("a key")).expect("its PEM");
    let (set, other_set, keys) = (
        FileHash::from_contents(b"1"),
        FileHash::from_contents(b"2"),
        [other.public(), public],
    );
    assert_eq!(check_signature(&keys, &set, Some(&key.sign(&set))), Ok(()));
    assert_eq!(check_signature(&[], &set, None), Ok(()));
    assert!(
        check_signature(&keys, &set, None)
            .is_err_and(|why| why.to_string().contains("has no signature"))
    );
    assert!(check_signature(&keys, &set, Some(&key.sign(&other_set))).is_err());
    assert!(check_signature(&keys[1..], &set, Some(&other.sign(&set))).is_err());
}
