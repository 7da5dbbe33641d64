//! One world: a store, its runners and their logbook. It carries out commands, and waits until all is at rest.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use hourhand_core::clock::wall_us;
use serde_json::Value;

use super::book::{Book, Checked, ensure};
use super::job::{Job, KINDS, QUEUES, State};
use super::rules::Rules;
use super::ticks::{TICK, Ticks};
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::random::SeededRng;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::{PATIENCE, poll};

/// How long the test reads only the logbook before it asks the store for jobs that have ended without a run.
const GLANCE: Duration = Duration::from_millis(200);
/// More slots than any world fills.
const AMPLE: u64 = 100;

pub struct World {
    pub rng: SeededRng,
    pub book: Book,
    pub queues: &'static [&'static str],
    /// How many jobs were drawn.
    pub drawn: usize,
    /// The test lets each job end as soon as it has started.
    pub is_draining: bool,
    /// The second part of its course has begun.
    pub mixes_all: bool,
    /// Seed and store.
    title: String,
    /// All commands and all lines of the logbook, for a failure.
    diary: Vec<String>,
    logbook: PathBuf,
    read_bytes: usize,
    /// How often a manifest has changed.
    changes: usize,
    // Dropped in this order. The doctor looks at the store when `here` is.
    pub runners: Vec<Runner>,
    pub here: Hourhand,
    _store: TestStore,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let jobs = self.here.run(&["job", "list", "--limit", "1000"]).stdout;
            println!(
                "--- {} ---\n{}\n{}",
                self.title,
                self.diary.join("\n"),
                String::from_utf8_lossy(&jobs)
            );
        }
    }
}

impl World {
    pub fn draw(on: StoreKind, seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let (runners, slots) = (
            rng.in_range(1..=2),
            if rng.percent(25) {
                rng.in_range(2..=4)
            } else {
                AMPLE
            },
        );
        let mut rules: Vec<Rules> = (0..rng.in_range(1..=2))
            .map(|_| Rules::draw(&mut rng))
            .collect();
        if runners > 1 && slots < AMPLE {
            // The test doesn't follow which runner has a free slot, and which has room for the kind.
            rules.iter_mut().for_each(|rules| rules.each_runner = None);
        }
        let ticks = rng.percent(50).then(|| Ticks::draw(&mut rng));
        let (paused, jobs, starts) = (Vec::new(), Vec::new(), Vec::new());
        let book = Book {
            runners,
            slots,
            rules,
            paused,
            jobs,
            ticks,
            step: 0,
            starts,
            rested: (0, wall_us()),
        };
        let store = on.start();
        let here = Hourhand::new(&store.url(), &[]);
        let mut world = Self {
            queues: &QUEUES[..rng.in_range(1..=2) as usize],
            rng,
            book,
            drawn: 0,
            is_draining: false,
            mixes_all: false,
            title: format!("HOURHAND_TEST_SEED={seed} on {on:?}"),
            diary: vec![format!("{runners} runners with {slots} slots")],
            logbook: here
                .dir
                .path()
                .canonicalize()
                .expect("a path")
                .join("logbook"),
            read_bytes: 0,
            changes: 0,
            runners: Vec::new(),
            here,
            _store: store,
        };
        world.open();
        world
    }

    fn open(&mut self) {
        fs::create_dir(&self.logbook).expect("a directory");
        fs::write(self.logbook.join("lines"), "").expect("an empty logbook");
        let settings = format!("[ceiling]\ndirs = ['{}']\n", self.logbook.display());
        fs::write(self.here.dir.path().join("hourhand.toml"), settings).expect("settings");
        let tick = self.book.ticks.as_ref().map(|ticks| (TICK, ticks.rules));
        for (kind, rules) in KINDS.into_iter().zip(self.book.rules.clone()).chain(tick) {
            self.deploy(kind, &rules, 0);
        }
        let slots = self.book.slots.to_string();
        // No runner is taken for lost, however busy the machine is.
        let args = [
            "--lease",
            "10m",
            "--concurrency",
            &slots,
            "--alert-after",
            "off",
        ];
        self.runners = (0..self.book.runners)
            .map(|_| self.here.runner(&args))
            .collect();
        let log = self.runners[0].log();
        self.must(ensure(!log.contains("manifest rejected"), || log.clone()));
        if let Some(ticks) = &self.book.ticks {
            let (does, overlap) = if ticks.skips {
                ("tick waits", "skip")
            } else {
                (TICK, "allow")
            };
            self.ok(&[
                "cron",
                "add",
                TICK,
                "@every 1s",
                TICK,
                does,
                "--overlap",
                overlap,
            ]);
        }
    }

    /// Writes a manifest, and a module that differs by a custom section: a runner waits 5 s if only one of both changes.
    fn deploy(&mut self, kind: &str, rules: &Rules, version: usize) {
        self.diary
            .push(format!("{kind}.toml: {}", rules.text().replace('\n', "; ")));
        let manifest = format!(
            "{}timeout = '30m'\nretry = {{ base = '10ms', jitter = 0 }}\n\
             allow.dirs = [{{ host = '{}', guest = '/logbook', writable = true }}]\n",
            rules.text(),
            self.logbook.display()
        );
        let mut module = fs::read(guest("logbook")).expect("the module");
        module.extend([0, 2, 1, b'0' + version as u8]);
        let staged = self.here.dir.path().join("staged");
        for (ending, bytes) in [("toml", manifest.into_bytes()), ("wasm", module)] {
            fs::write(&staged, bytes).expect("a file");
            fs::rename(
                &staged,
                self.here.handlers().join(format!("{kind}.{ending}")),
            )
            .expect("its place");
        }
    }

    /// Gives a kind other rules, and waits until all runners have them.
    pub fn redeploy(&mut self, kind: usize, rules: Rules) {
        self.changes += 1;
        self.book.rules[kind] = rules;
        self.deploy(KINDS[kind], &rules, self.changes);
        self.until(|world| {
            let has_it = |runner: &Runner| {
                runner.log().matches("another version serves").count() >= world.changes
            };
            ensure(world.runners.iter().all(has_it), || {
                "the new manifest does not serve".to_owned()
            })
        });
    }

    pub fn note(&mut self, line: String) {
        self.diary.push(line);
    }

    pub fn run(&mut self, args: &[&str]) -> Output {
        let output = self.here.run(args);
        let (said, warned) = (
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr),
        );
        let answer: String = format!("{} {}", said.trim(), warned.trim())
            .chars()
            .take(200)
            .collect();
        self.diary.push(format!(
            "step {}: {}: {}",
            self.book.step,
            args.join(" "),
            answer.replace('\n', " ")
        ));
        output
    }

    /// Runs a command that must succeed; its stdout.
    pub fn ok(&mut self, args: &[&str]) -> String {
        let output = self.run(args);
        self.must(ensure(output.status.success(), || {
            format!("{}: {output:?}", args.join(" "))
        }));
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    #[track_caller]
    pub fn must(&self, checked: Checked) {
        if let Err(broken) = checked {
            panic!("{}, step {}: {broken}", self.title, self.book.step);
        }
    }

    /// Fails with the last complaint if `check` never passes.
    pub fn until(&mut self, mut check: impl FnMut(&mut Self) -> Checked) {
        let mut last = Ok(());
        poll(PATIENCE, || {
            last = check(self);
            last.as_ref().ok().copied()
        });
        self.must(last);
    }

    /// Lets the runs of these jobs end.
    pub fn let_end(&mut self, jobs: &[usize]) {
        for n in jobs {
            if let State::Running(run) = &mut self.book.jobs[*n].state
                && std::mem::take(&mut run.is_held)
            {
                self.diary
                    .push(format!("step {}: {} may end", self.book.step, run.name));
                fs::write(self.logbook.join(&run.name), "").expect("a file");
            }
        }
    }

    /// Lets the run of the schedule end.
    pub fn let_tick_end(&mut self) {
        for tick in self.book.ticks.iter_mut().flat_map(|ticks| &mut ticks.runs) {
            if std::mem::take(&mut tick.is_held) {
                self.diary
                    .push(format!("step {}: {} may end", self.book.step, tick.run));
                fs::write(self.logbook.join(&tick.run), "").expect("a file");
            }
        }
    }

    /// Reads and checks the new lines of the logbook.
    pub fn read(&mut self) {
        let text = fs::read_to_string(self.logbook.join("lines")).expect("the logbook");
        for line in text[self.read_bytes..]
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            self.read_bytes += line.len();
            self.diary.push(format!("    {}", line.trim_end()));
            let checked = self.book.read(line.trim_end());
            self.must(checked);
        }
        if self.is_draining {
            self.let_end(&(0..self.book.jobs.len()).collect::<Vec<_>>());
        }
    }

    /// Ends a step: waits until nothing more must happen.
    pub fn rest(&mut self) {
        self.rest_after(&self.book.next_in_lanes());
    }

    /// The same. No job may have passed those of `next` in their lanes.
    pub fn rest_after(&mut self, next: &[usize]) {
        self.book.note_unspared();
        let mut looked_us = 0;
        self.until(|world| {
            poll(GLANCE, || {
                world.read();
                world.book.is_at_rest().ok()
            });
            if !world.book.jobs.iter().any(Job::may_end_unseen) {
                world.book.is_at_rest()?;
            }
            looked_us = wall_us();
            world.look()
        });
        self.must(self.book.were_not_passed(next));
        self.book.rested = (self.book.starts.len(), looked_us);
        self.book.step += 1;
        self.book
            .jobs
            .iter_mut()
            .for_each(|job| job.may_be_gone = false);
        self.book.note_unspared();
    }

    /// Compares the store with the logbook.
    fn look(&mut self) -> Checked {
        let mut records = HashMap::new();
        for record in self
            .here
            .all_jobs(&[])
            .into_iter()
            .filter(|record| record["kind"] != TICK)
        {
            let payload = record["payload"]
                .as_str()
                .and_then(|text| serde_json::from_str::<Value>(text).ok());
            let name = payload
                .as_ref()
                .and_then(|payload| payload["name"].as_str());
            records.insert(
                name.or(record["id"].as_str()).expect("an id").to_owned(),
                record,
            );
        }
        self.read();
        for job in &mut self.book.jobs {
            let record = records.get(&job.name);
            job.listed_as = record
                .and_then(|record| record["id"].as_str())
                .map(str::to_owned);
            if record.is_some_and(|record| record["error"]["reason"] == "expired") {
                job.end_unseen();
            }
        }
        self.look_for_unlisted();
        self.book.is_at_rest()?;
        for job in &self.book.jobs {
            self.book
                .agrees_with(job, records.remove(&job.name).as_ref())?;
        }
        ensure(records.is_empty(), || {
            format!("the store has jobs that no step enqueued: {records:?}")
        })
    }

    /// Finds the jobs that retention has dropped without a run. A list alone can miss a job that moves.
    fn look_for_unlisted(&mut self) {
        for n in 0..self.book.jobs.len() {
            let job = &self.book.jobs[n];
            if job.may_end_unseen()
                && job.listed_as.is_none()
                && self
                    .here
                    .run(&["job", "show", &job.id, "--queue", job.queue])
                    .status
                    .code()
                    == Some(3)
            {
                self.read();
                self.book.jobs[n].end_unseen();
            }
        }
    }
}
