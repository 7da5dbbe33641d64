//! Random deployments on two machines, each with files of its own: new versions, candidates that are promoted and aborted, rollbacks
//! and restarts. After each step, what `handler list` says is what the next job runs on, with that version's limits.

use std::fs;
use std::path::Path;

use serde_json::Value;

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::random::{SeededRng, run_or_soak};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

const NAMES: [&str; 2] = ["a", "b"];

on_both_stores! {
    random_rollouts_from_releases_match_the_model
}

on_one_store! {
    Redis:
        rollbacks_go_through_promotions_back_to_the_file
        random_rollouts_from_directories_match_the_model;
}

fn random_rollouts_from_directories_match_the_model(on: StoreKind) {
    run_or_soak(|seed, is_soak| happens(on, false, seed, is_soak));
}

fn random_rollouts_from_releases_match_the_model(on: StoreKind) {
    run_or_soak(|seed, is_soak| happens(on, true, seed, is_soak));
}

/// One of a few modules, with a manifest that no other version has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    module: u64,
    number: u64,
}

impl Version {
    fn bytes(self) -> Vec<u8> {
        marked("command", &format!("rollout {}", self.module), 0)
    }

    fn put(self, dir: &Path, stem: &str) {
        let n = self.number;
        let manifest =
            format!("concurrency = {n}\n[retry]\nattempts = {n}\n[allow.env]\nMARK = \"m{n}\"\n");
        for (extension, bytes) in [("toml", manifest.into_bytes()), ("wasm", self.bytes())] {
            fs::write(dir.join(".staged"), bytes).expect("written");
            fs::rename(dir.join(".staged"), dir.join(format!("{stem}.{extension}")))
                .expect("renamed");
        }
    }

    /// Its hash, and the number in its limits and in its variable.
    fn told(self) -> (String, u64) {
        (
            hourhand_handlers::sha256_of(&self.bytes())[..12].to_owned(),
            self.number,
        )
    }
}

struct Machine {
    runner: Option<Runner>,
    here: Hourhand,
    /// The module of the stable file in its directory.
    file: u64,
}

struct Fleet {
    machines: Vec<Machine>,
    from_store: bool,
    rng: SeededRng,
    numbers: u64,
    /// The version that serves without a pin.
    stable: Version,
    /// The last versions that have served and were not left. The last one serves.
    served: Vec<Version>,
    is_pinned: bool,
    /// The modules that were promoted since the last deploy. In a directory, they would not replace a later promotion.
    promoted: Vec<u64>,
    /// Whether the current release has a candidate.
    has_candidate: bool,
}

impl Fleet {
    fn first(&self) -> &Hourhand {
        &self.machines[0].here
    }

    /// The machines on which a command has to be given.
    fn each(&self) -> impl Iterator<Item = &Hourhand> {
        self.machines
            .iter()
            .take(if self.from_store { 1 } else { 2 })
            .map(|machine| &machine.here)
    }

    fn start(&mut self, place: usize) {
        let (machine, name) = (&mut self.machines[place], NAMES[place]);
        let runner = machine.here.spawn_logged(
            machine
                .here
                .command(&["run", "--queues", name, "--name", name]),
            |_| (),
        );
        eventually("the runner serves", || {
            runner.log().contains("the runner serves").then_some(())
        });
        machine.runner = Some(runner);
    }

    fn new_version(&mut self, not: &[u64]) -> Version {
        let taken = [
            self.stable.module,
            self.machines[0].file,
            self.machines[1].file,
        ];
        let free: Vec<u64> = (0..)
            .filter(|it| !taken.contains(it) && !not.contains(it))
            .take(2)
            .collect();
        self.numbers += 1;
        Version {
            module: free[self.rng.below(free.len() as u64) as usize],
            number: self.numbers,
        }
    }

    fn becomes_stable(&mut self, version: Version) {
        (self.stable, self.has_candidate) = (version, false);
        if !self.is_pinned {
            self.served.retain(|served| *served != version);
            self.served.push(version);
            // Machines keep only so many.
            self.served.drain(..self.served.len().saturating_sub(3));
        }
    }

    fn release(&self, version: Version, flags: &[&str]) {
        let dir = tempfile::tempdir().expect("a directory");
        version.put(dir.path(), "charge");
        self.first()
            .ok(&[&["deploy", dir.path().to_str().expect("a path")], flags].concat());
    }

    fn deploy(&mut self, version: Version) {
        if self.from_store {
            self.release(version, &[]);
        }
        for machine in self.machines.iter_mut().filter(|_| !self.from_store) {
            for file in ["charge.next.wasm", "charge.next.toml"] {
                let _ = fs::remove_file(machine.here.handlers().join(file));
            }
            version.put(&machine.here.handlers(), "charge");
            machine.file = version.module;
        }
        self.becomes_stable(version);
    }

    /// Begins the trial of a new version. It may differ in its manifest alone.
    fn offer(&mut self) -> Version {
        let mut version = self.new_version(&[]);
        if self.rng.percent(25) {
            version.module = self.stable.module;
        }
        match self.from_store {
            true => self.release(version, &["--candidate"]),
            false => self
                .each()
                .for_each(|here| version.put(&here.handlers(), "charge.next")),
        }
        let (hash, number) = version.told();
        // Only a job shows that a runner has this candidate, and no earlier one.
        eventually(&format!("{version:?} runs jobs as a candidate"), || {
            self.first()
                .run(&["handler", "canary", "charge", "--percent", "100"]);
            let runs =
                |place| matches!(self.ran_on(place), (on, mark, _) if on == hash && mark == number);
            (runs(0) && runs(1)).then_some(())
        });
        version
    }

    /// The answers of a command about the handler, on each machine that needs it.
    fn on_each(&self, verb: &str) -> Vec<Value> {
        self.each()
            .map(|here| here.json(&["handler", verb, "charge"]))
            .collect()
    }

    fn decide(&self, what: &str) {
        self.first().ok(&["handler", "canary", "charge", what]);
    }

    /// One thing that happens; what it was, and whether it takes effect only after a while.
    fn step(&mut self) -> (String, bool) {
        let place = self.rng.below(2) as usize;
        let done = match self.rng.below(12) {
            0..=1 => {
                let promoted = std::mem::take(&mut self.promoted);
                let version = self.new_version(&promoted);
                self.deploy(version);
                return (format!("{version:?} is deployed"), !self.from_store);
            }
            2..=3 if self.served.len() > 1 => return self.roll_back(),
            4 => {
                self.machines[place].runner.take().expect("a runner").stop();
                self.start(place);
                format!("{} restarts", NAMES[place])
            }
            _ if self.is_pinned => {
                let answers = self.on_each("unpin");
                self.is_pinned = false;
                self.becomes_stable(self.stable);
                return ("it is unpinned".to_owned(), has_not_reached_all(&answers));
            }
            5 => {
                let version = self.offer();
                self.decide("abort");
                self.has_candidate = true;
                format!("{version:?} is aborted")
            }
            6 if !self.from_store => {
                let version = self.offer();
                self.decide("promote");
                self.decide("abort");
                format!("{version:?} is promoted, and then aborted")
            }
            _ => self.promote(place),
        };
        (done, false)
    }

    fn promote(&mut self, place: usize) -> String {
        let version = self.offer();
        self.decide("promote");
        self.becomes_stable(version);
        self.promoted.push(version.module);
        let (machine, way) = (&mut self.machines[place], self.rng.below(3));
        let file = |name: &str| machine.here.handlers().join(name);
        if self.from_store || way == 0 {
            return format!("{version:?} is promoted");
        }
        for extension in ["toml", "wasm"] {
            let (next, stable) = (
                format!("charge.next.{extension}"),
                format!("charge.{extension}"),
            );
            match way {
                1 => fs::rename(file(&next), file(&stable)).expect("moved"),
                _ => fs::remove_file(file(&next)).expect("removed"),
            }
        }
        if way == 1 {
            machine.file = version.module;
        }
        format!(
            "{version:?} is promoted, and {} on {}",
            ["moved", "removed"][way as usize - 1],
            NAMES[place]
        )
    }

    fn roll_back(&mut self) -> (String, bool) {
        self.served.pop();
        let to = self.served[self.served.len() - 1];
        if self.from_store && !self.is_pinned && self.rng.percent(50) {
            // The first one only ends an aborted candidate.
            for _ in 0..=u8::from(std::mem::take(&mut self.has_candidate)) {
                self.first().ok(&["deploy", "rollback"]);
            }
            self.stable = to;
            return (format!("the fleet goes back to {to:?}"), false);
        }
        let answers = self.on_each("rollback");
        if !self.from_store {
            let told = answers[0]["not_reached"].to_string();
            assert!(
                told.contains("on runner b"),
                "the other machine is named: {told}"
            );
        }
        self.is_pinned = true;
        (format!("back to {to:?}"), has_not_reached_all(&answers))
    }

    /// The hash, the variable and the attempts of a new job on a machine.
    fn ran_on(&self, place: usize) -> (String, u64, u64) {
        let id = self
            .first()
            .ok(&["enqueue", "charge", "do variables", "--queue", NAMES[place]]);
        let job = self.first().job_in(id.trim(), "completed");
        let mark = job["result"]
            .as_str()
            .expect("a result")
            .lines()
            .find_map(|it| it.strip_prefix("MARK=m"));
        let mark = mark.and_then(|mark| mark.parse().ok()).expect("a mark");
        (
            job["handler"].as_str().expect("a hash").to_owned(),
            mark,
            job["max_attempts"].as_u64().expect("attempts"),
        )
    }

    fn check(&self, steps: &[String], takes_time: bool) {
        let (hash, number) = self.served[self.served.len() - 1].told();
        let expected = (hash.clone(), number, number);
        for (place, Machine { here, .. }) in self.machines.iter().enumerate() {
            let told = format!("{expected:?} on {} after {steps:#?}", NAMES[place]);
            if takes_time {
                eventually(&told, || (self.ran_on(place) == expected).then_some(()));
            }
            let list = here.json(&["handler", "list"]);
            let rows = list["items"].as_array().expect("items");
            let active: Vec<&Value> = rows
                .iter()
                .filter(|row| row["status"] == "active")
                .collect();
            let is_it = |row: &Value| {
                row["sha256"]
                    .as_str()
                    .is_some_and(|it| it.starts_with(&hash))
            };
            assert!(
                matches!(active[..], [row] if is_it(row) && row["limits"]["concurrency"] == number),
                "{told}: {list:#}"
            );
            assert_eq!(self.ran_on(place), expected, "{told}");
            let versions = here.json(&["handler", "versions", "charge"]);
            let serves = versions["items"]
                .as_array()
                .expect("items")
                .iter()
                .find(|row| row["serves"] == true);
            let manifests =
                serves.map(|row| [&row["manifest_sha256"], &active[0]["manifest_sha256"]]);
            assert!(
                serves.is_some_and(is_it) && manifests.is_some_and(|[a, b]| a == b),
                "{told}: {versions:#}"
            );
        }
    }
}

/// Whether the last command has given up waiting for a runner, and says so.
fn has_not_reached_all(answers: &[Value]) -> bool {
    answers[answers.len() - 1]["not_reached"]
        .as_array()
        .is_some_and(|lines| !lines.is_empty())
}

/// Two runners that serve the first version.
fn start_fleet(store: &TestStore, from_store: bool, seed: u64) -> Fleet {
    let machine = |_| {
        let here = Hourhand::patient(&store.url(), &[]);
        let settings = format!(
            "handlers_from = \"{}\"\n",
            if from_store { "store" } else { "directory" }
        );
        fs::write(here.dir.path().join("hourhand.toml"), settings).expect("settings");
        Machine {
            runner: None,
            here,
            file: 0,
        }
    };
    let (stable, machines) = (
        Version {
            module: 0,
            number: 1,
        },
        NAMES.map(machine).into(),
    );
    let rng = SeededRng::new(seed);
    let mut fleet = Fleet {
        machines,
        from_store,
        rng,
        numbers: 1,
        stable,
        served: Vec::new(),
        is_pinned: false,
        promoted: Vec::new(),
        has_candidate: false,
    };
    fleet.start(0);
    fleet.deploy(stable);
    fleet.start(1);
    fleet.check(&[], true);
    fleet
}

fn rollbacks_go_through_promotions_back_to_the_file(on: StoreKind) {
    let store = on.start();
    let mut fleet = start_fleet(&store, false, 1);
    for _ in 0..2 {
        let version = fleet.offer();
        fleet.decide("promote");
        fleet.becomes_stable(version);
        fleet.check(&[], true);
    }

    for _ in 0..2 {
        let (step, takes_time) = fleet.roll_back();
        fleet.check(&[step], takes_time);
    }
}

fn happens(on: StoreKind, from_store: bool, seed: u64, is_soak: bool) {
    let store = on.start();
    let mut fleet = start_fleet(&store, from_store, seed);
    let mut done = vec![format!("{:?} is deployed", fleet.stable)];
    for _ in 0..if is_soak { 25 } else { small_or_full(5, 25) } {
        let (step, takes_time) = fleet.step();
        println!("{step}");
        done.push(step);
        fleet.check(&done, takes_time);
    }
}
