//! Deployments as they happen: module and manifest in any order, slowly, by links, half, while runners restart, with pins and ways back. What
//! serves is told by jobs, on each of two runners of one directory, and compared with what files and pins alone say.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hourhand_core::clock::monotonic;
use hourhand_handlers::PAIRING_TIMEOUT;
use serde_json::Value;

use super::deploy_fleet;
use super::reload_files::{HeldCompilation, child_of};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::random::{SeededRng, run_or_soak};
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

/// A manifest allows this number of attempts plus its mark, so that a job shows which manifest it ran with.
const ATTEMPTS: u32 = 100;

/// Version `n` of a module. No other process has compiled it.
fn module(n: u32) -> Vec<u8> {
    deploy_fleet::module(
        &guests::echo(),
        &format!("version {n} of {}", std::process::id()),
        0,
    )
}

fn sha12(bytes: &[u8]) -> String {
    hourhand_handlers::sha256_of(bytes)[..12].to_owned()
}

fn world() -> (TestStore, Hourhand) {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    here.settings("");
    (store, here)
}

/// Puts bytes under a name, as a whole.
fn put(dir: &Path, name: &str, bytes: &[u8]) {
    let staged = dir.join(format!(".{name}.staged"));
    fs::write(&staged, bytes).expect("written");
    fs::rename(staged, dir.join(name)).expect("renamed");
}

fn manifest(mark: u32, kinds: &str) -> String {
    format!(
        "kinds = [{kinds}]\n[retry]\nattempts = {}\n",
        ATTEMPTS + mark
    )
}

/// The hash and the mark of the manifest that a job of the kind ran with, on the runner of this queue.
fn ran_on(here: &Hourhand, kind: &str, queue: &str) -> (String, Option<u32>) {
    let job = here.json(&["enqueue", kind, "--queue", queue]);
    let job = here.job_in(job["id"].as_str().expect("an id"), "completed");
    let mark = (job["max_attempts"].as_u64().expect("attempts") as u32).checked_sub(ATTEMPTS);
    (job["handler"].as_str().expect("a hash").to_owned(), mark)
}

#[track_caller]
fn runs_on(here: &Hourhand, kind: &str, hash: &str, mark: Option<u32>) {
    eventually("jobs run on the version", || {
        (ran_on(here, kind, "a") == (hash.to_owned(), mark)).then_some(())
    });
}

#[test]
fn a_folder_that_is_flipped_serves_old_code_with_the_old_manifest_until_the_new_code_is_compiled() {
    let (_store, here) = world();
    let (one, two) = (module(1), module(2));
    let release = |name: &str, code: &[u8], mark| {
        let dir = here.dir.path().join(name);
        fs::create_dir(&dir).unwrap();
        put(&dir, "charge.wasm", code);
        put(&dir, "charge.toml", manifest(mark, "'charge'").as_bytes());
        dir
    };
    fs::remove_dir(here.handlers()).unwrap();
    symlink(release("r1", &one, 1), here.handlers()).unwrap();
    // Compiled code of other tests is not this one's.
    let cache = here.dir.path().join("cache");
    let _runner = here.runner(&["--cache-dir", cache.to_str().unwrap(), "--queues", "a"]);
    runs_on(&here, "charge", &sha12(&one), Some(1));
    let compilation = HeldCompilation::of(&two, &cache);
    let next = here.dir.path().join("next");
    symlink(release("r2", &two, 2), &next).unwrap();
    fs::rename(next, here.handlers()).unwrap();
    let hold = compilation.reached();
    assert_eq!(ran_on(&here, "charge", "a"), (sha12(&one), Some(1)));
    // A manifest that has come alone would serve after this time.
    std::thread::sleep(PAIRING_TIMEOUT + Duration::from_secs(1));
    assert_eq!(ran_on(&here, "charge", "a"), (sha12(&one), Some(1)));
    drop(hold);
    runs_on(&here, "charge", &sha12(&two), Some(2));
}

fn stop(pid: u32, signal: i32) {
    // SAFETY: kill() has no memory effects; the process is the child of our own runner.
    #[allow(
        unsafe_code,
        reason = "the standard library sends no signals to others"
    )]
    let sent = unsafe { libc::kill(pid as i32, signal) };
    // It may just have ended.
    assert!(
        sent == 0 || std::io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH),
        "signal {signal}"
    );
}

#[test]
fn a_compilation_that_was_killed_is_begun_again() {
    let (_store, here) = world();
    let runner = here.runner_unready(&["--queues", "a"]);
    // Its compilation doesn't end by itself while the test looks for it.
    put(&here.handlers(), "charge.wasm", &guests::bomb());
    let compiling = || child_of(runner.child.id());
    let first = eventually("it is compiled", compiling);
    stop(first, libc::SIGKILL);
    eventually("that is said", || {
        runner
            .log()
            .contains("the compile process was killed")
            .then_some(())
    });
    let second = eventually("it is compiled again", || {
        compiling().filter(|pid| *pid != first)
    });
    let one = module(1);
    put(&here.handlers(), "charge.wasm", &one);
    stop(second, libc::SIGKILL);
    runs_on(&here, "charge", &sha12(&one), None);
}

#[test]
fn dangling_manifest_link_is_reported_and_not_treated_as_absent() {
    let (_store, here) = world();
    let one = module(1);
    symlink("/nowhere/charge.toml", here.handlers().join("charge.toml")).unwrap();
    symlink("/nowhere/refund.wasm", here.handlers().join("refund.wasm")).unwrap();
    put(&here.handlers(), "charge.wasm", &one);
    let runner = here.runner(&["--queues", "a"]);
    eventually("both are said", || {
        let log = runner.log();
        let said = |file: &str| {
            log.contains(&format!(
                "{file}: cannot be accessed: it is a link to a missing file"
            ))
        };
        (said("charge.toml") && said("refund.wasm")).then_some(())
    });
    let list = here.json(&["handler", "list"]);
    let broken: Vec<&Value> = list["items"].as_array().unwrap().iter().collect();
    assert!(
        broken.len() == 2 && broken.iter().all(|item| item["status"] == "broken"),
        "{list:#}"
    );
    fs::remove_file(here.handlers().join("charge.toml")).unwrap();
    runs_on(&here, "charge", &sha12(&one), None);
}

/// A module with its manifest: their numbers, and whether it serves `refund` too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pair {
    module: u32,
    manifest: Option<u32>,
    refund: bool,
}

impl Pair {
    fn text(&self) -> Option<String> {
        self.manifest.map(|mark| {
            manifest(
                mark,
                if self.refund {
                    "'charge', 'refund'"
                } else {
                    "'charge'"
                },
            )
        })
    }

    fn told(&self) -> (String, Option<u32>) {
        (sha12(&module(self.module)), self.manifest)
    }
}

/// What files and pins say, kept by the test's own rules.
#[derive(Debug, Default)]
struct Expected {
    /// What lies in the directory, if it can serve.
    folder: Option<Pair>,
    /// Something does.
    lies: bool,
    pin: Option<Pair>,
    /// What has served, each at its last deployment; newer ones go when somebody goes back.
    served: Vec<Pair>,
    gone: bool,
}

impl Expected {
    /// What serves now.
    fn serving(&mut self) -> Option<Pair> {
        let now = match (self.pin, self.folder) {
            (Some(pin), _) => {
                match self.served.iter().position(|served| *served == pin) {
                    Some(place) => self.served.truncate(place + 1),
                    None => self.served.push(pin),
                }
                Some(pin)
            }
            (None, Some(folder)) => {
                if self.served.last() != Some(&folder) {
                    self.served.retain(|served| *served != folder);
                    self.served.push(folder);
                }
                Some(folder)
            }
            (None, None) if self.lies && !self.gone => self.served.last().copied(),
            (None, None) => None,
        };
        self.gone = now.is_none();
        let beyond = self.served.len().saturating_sub(5);
        self.served.drain(..beyond);
        now
    }

    /// What going back leads to.
    fn before(&self) -> Option<Pair> {
        let newest_left = self.pin.is_some() || !self.gone && self.folder.is_some();
        self.served
            .iter()
            .rev()
            .nth(usize::from(newest_left))
            .copied()
    }
}

/// Two runners of one directory, each with a queue of its own.
struct Scene {
    here: Hourhand,
    runners: [Option<Runner>; 2],
    rng: SeededRng,
    expected: Expected,
    numbers: u32,
    /// A deployment took so long that its first file may have served alone. The earlier versions are unknown then.
    has_stalled: bool,
}

const QUEUES: [&str; 2] = ["a", "b"];

impl Scene {
    fn start(&mut self, place: usize) {
        self.runners[place] = Some(self.here.runner(&["--queues", QUEUES[place]]));
    }

    fn number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    fn new_pair(&mut self) -> Pair {
        let manifest = self.rng.percent(70).then(|| self.number());
        Pair {
            module: self.number(),
            manifest,
            refund: manifest.is_some() && self.rng.percent(40),
        }
    }

    /// Puts a pair into the directory, in one of the ways of the world.
    fn deploy(&mut self, pair: Pair) -> &'static str {
        let dir = self.here.handlers();
        let code = module(pair.module);
        let (wasm, toml) = (dir.join("charge.wasm"), dir.join("charge.toml"));
        // Where there was no manifest, a module waits for none: then it has to come first.
        let had_one = self
            .expected
            .folder
            .is_some_and(|before| before.manifest.is_some());
        let way = match self.rng.below(5) {
            1 if !had_one => 0,
            way => way,
        };
        let write_manifest = |how: &dyn Fn(&str)| match pair.text() {
            Some(text) => how(&text),
            None => drop(fs::remove_file(&toml)),
        };
        self.expected.folder = Some(pair);
        self.expected.lies = true;
        let began = monotonic();
        let how = match way {
            0 => {
                write_manifest(&|text| put(&dir, "charge.toml", text.as_bytes()));
                put(&dir, "charge.wasm", &code);
                "by renames, the manifest first"
            }
            1 => {
                put(&dir, "charge.wasm", &code);
                std::thread::sleep(Duration::from_millis(self.rng.in_range(0..=2_000)));
                write_manifest(&|text| put(&dir, "charge.toml", text.as_bytes()));
                "by renames, the module first"
            }
            2 => {
                write_manifest(&|text| put(&dir, "charge.toml", text.as_bytes()));
                // In place, so that a link is no place to write to.
                let _ = fs::remove_file(&wasm);
                let mut file = fs::File::create(&wasm).expect("a file");
                for piece in code.chunks(code.len() / 4 + 1) {
                    std::io::Write::write_all(&mut file, piece).expect("written");
                    std::thread::sleep(Duration::from_millis(self.rng.in_range(0..=400)));
                }
                "by a slow copy"
            }
            3 => {
                let release = self
                    .here
                    .dir
                    .path()
                    .join(format!("release-{}", pair.module));
                fs::create_dir(&release).expect("a folder");
                fs::write(release.join("charge.wasm"), &code).expect("written");
                let link = |name: &str| {
                    symlink(release.join(name), dir.join(".link")).expect("a link");
                    fs::rename(dir.join(".link"), dir.join(name)).expect("renamed");
                };
                write_manifest(&|text| {
                    fs::write(release.join("charge.toml"), text).expect("written");
                    link("charge.toml");
                });
                link("charge.wasm");
                "by links"
            }
            _ => {
                write_manifest(&|text| put(&dir, "charge.toml", text.as_bytes()));
                fs::write(dir.join(".old"), &code).expect("written");
                fs::File::open(dir.join(".old"))
                    .and_then(|file| {
                        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1_000))
                    })
                    .expect("an old date");
                fs::rename(dir.join(".old"), &wasm).expect("renamed");
                "with an old date"
            }
        };
        self.has_stalled |= began.elapsed() >= PAIRING_TIMEOUT - Duration::from_secs(1);
        how
    }

    /// One thing that happens; what it was.
    fn step(&mut self) -> String {
        let dir = self.here.handlers();
        match self.rng.below(16) {
            0..=3 => {
                let pair = self.new_pair();
                format!("{pair:?} is deployed {}", self.deploy(pair))
            }
            4 => {
                let Some(before) = self.expected.folder else {
                    return "nothing".to_owned();
                };
                let pair = Pair {
                    manifest: Some(self.number()),
                    ..before
                };
                put(
                    &dir,
                    "charge.toml",
                    pair.text().expect("a manifest").as_bytes(),
                );
                self.expected.folder = Some(pair);
                format!("another manifest: {pair:?}")
            }
            5 => {
                // Half a module, for good.
                let number = self.number();
                let code = module(number);
                put(&dir, "charge.wasm", &code[..code.len() / 2]);
                (self.expected.folder, self.expected.lies) = (None, true);
                "a truncated module".to_owned()
            }
            6 => {
                if !self.expected.lies {
                    return "nothing".to_owned();
                }
                put(
                    &dir,
                    "charge.toml",
                    format!("timeout = {}", self.number()).as_bytes(),
                );
                self.expected.folder = None;
                "a broken manifest".to_owned()
            }
            7 => {
                for name in ["charge.wasm", "charge.toml"] {
                    let _ = fs::remove_file(dir.join(name));
                }
                (self.expected.folder, self.expected.lies) = (None, false);
                "both are removed".to_owned()
            }
            8..=9 => {
                let place = self.rng.below(2) as usize;
                self.runners[place].as_mut().expect("a runner").kill();
                self.start(place);
                format!("runner {} restarts", QUEUES[place])
            }
            10..=11 if !self.has_stalled => self.roll_back(),
            12 => {
                if !self.expected.lies {
                    return "nothing".to_owned();
                }
                // As one that may not be read.
                symlink("/nowhere/charge.toml", dir.join(".link")).expect("a link");
                fs::rename(dir.join(".link"), dir.join("charge.toml")).expect("renamed");
                self.expected.folder = None;
                "a manifest that cannot be looked at".to_owned()
            }
            13 => {
                let pair = self.new_pair();
                let way = self.deploy(pair);
                let runners: Vec<u32> = self
                    .runners
                    .iter()
                    .flatten()
                    .map(|runner| runner.child.id())
                    .collect();
                let until = jiff::Timestamp::now() + Duration::from_millis(500);
                let mut killed = 0;
                while jiff::Timestamp::now() < until && killed < 2 {
                    for compiling in runners.iter().filter_map(|runner| child_of(*runner)) {
                        stop(compiling, libc::SIGKILL);
                        killed += 1;
                    }
                    std::thread::sleep(Duration::from_millis(5));
                }
                format!("{pair:?} is deployed {way}, and {killed} compilations are killed")
            }
            _ => {
                self.here.run(&["handler", "unpin", "charge"]);
                self.expected.pin = None;
                "it is unpinned".to_owned()
            }
        }
    }

    fn roll_back(&mut self) -> String {
        let now = self.expected.serving();
        let Some(to) = self.expected.before() else {
            let refused = self.here.run(&["handler", "rollback", "charge"]);
            assert_eq!(
                refused.status.code(),
                Some(3),
                "{}",
                String::from_utf8_lossy(&refused.stderr)
            );
            return "there is nothing to go back to".to_owned();
        };
        let output = self.here.run(&["handler", "rollback", "charge"]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        // `store.wasm` serves it meanwhile.
        if to.refund && !now.is_some_and(|now| now.refund) {
            assert_eq!(output.status.code(), Some(4), "{to:?}: {said}");
            assert!(said.contains("would take refund from store.wasm"), "{said}");
            return format!("going back to {to:?} would take a kind");
        }
        assert!(output.status.success(), "{to:?}: {said}");
        self.expected.pin = Some(to);
        format!("back to {to:?}")
    }

    /// Both runners do what files and pins say.
    fn check(&mut self, steps: &[String]) {
        let serving = self.expected.serving();
        let store = sha12(&module(0));
        for queue in QUEUES {
            let told = format!("{:?} on {queue} after {steps:#?}", serving);
            eventually(&told, || {
                let Some(pair) = serving else {
                    let runners = self.here.json(&["runner", "list"]);
                    let serves = runners["items"].as_array()?.iter().any(|runner| {
                        runner["kinds"]
                            .as_array()
                            .is_some_and(|kinds| kinds.contains(&"charge".into()))
                    });
                    return (!serves).then_some(());
                };
                let refund = if pair.refund {
                    pair.told()
                } else {
                    (store.clone(), Some(0))
                };
                let both = (
                    ran_on(&self.here, "charge", queue),
                    ran_on(&self.here, "refund", queue),
                );
                (both == (pair.told(), refund)).then_some(())
            });
        }
        if let Some(pair) = serving {
            let versions = self.here.json(&["handler", "versions", "charge"]);
            let first = versions["items"]
                .as_array()
                .expect("items")
                .iter()
                .any(|version| {
                    version["sha256"]
                        .as_str()
                        .is_some_and(|sha256| sha256.starts_with(&pair.told().0))
                });
            assert!(first, "{pair:?} is in no list: {versions:#}");
        }
    }
}

fn happens(seed: u64, steps: usize) {
    let (_store, here) = world();
    put(
        &here.handlers(),
        "store.toml",
        manifest(0, "'refund'").as_bytes(),
    );
    put(&here.handlers(), "store.wasm", &module(0));
    let mut scene = Scene {
        here,
        runners: [None, None],
        rng: SeededRng::new(seed),
        expected: Expected::default(),
        numbers: 0,
        has_stalled: false,
    };
    let first = scene.new_pair();
    let mut done = vec![format!("{first:?} is deployed {}", scene.deploy(first))];
    scene.start(0);
    scene.start(1);
    scene.check(&done);
    for _ in 0..steps {
        let step = scene.step();
        println!("{step}");
        done.push(step);
        scene.check(&done);
    }
}

/// `make soak-handlers` does it for as long as asked.
#[test]
fn runners_follow_files_and_pins_through_random_changes() {
    run_or_soak(|seed, is_soak| happens(seed, if is_soak { 16 } else { 8 }));
}
