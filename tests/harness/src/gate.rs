//! Jobs that run until the test lets them end. The `logbook` handler writes their starts and ends to a file, so the counts don't
//! depend on the store.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use serde_json::json;

use super::hourhand::Hourhand;
use super::waiting::eventually;

/// The kind and the queue of these jobs.
pub const HELD: &str = "held";
/// The payload of a job that waits at the gate.
pub const WAITS: &str = "waits";

/// The gate of one deployment.
pub struct JobGate<'a> {
    here: &'a Hourhand,
    dir: PathBuf,
}

impl<'a> JobGate<'a> {
    /// Installs the handler. Call it before the runners start.
    pub fn new(here: &'a Hourhand) -> Self {
        let gate = Self::without_handler(here);
        gate.install();
        gate
    }

    /// Like [`new`](Self::new), but jobs start only after [`install`](Self::install).
    pub fn without_handler(here: &'a Hourhand) -> Self {
        let dir = here.dir.path().canonicalize().expect("a path").join("gate");
        fs::create_dir(&dir).expect("a directory");
        fs::write(dir.join("lines"), "").expect("an empty logbook");

        let settings = fs::File::options()
            .create(true)
            .append(true)
            .open(here.dir.path().join("hourhand.toml"));
        writeln!(
            settings.expect("settings"),
            "[ceiling]\ndirs = ['{}']",
            dir.display()
        )
        .expect("written");

        Self { here, dir }
    }

    pub fn install(&self) {
        let dirs = format!(
            "[{{ host = '{}', guest = '/logbook', writable = true }}]",
            self.dir.display()
        );
        self.here
            .manifest(HELD, &format!("timeout = '1h'\nallow.dirs = {dirs}\n"));
        self.here.install("logbook", HELD);
    }

    /// Enqueues a job with these flags. Returns its id.
    pub fn enqueue(&self, flags: &[&str]) -> String {
        let args = [&["enqueue", HELD, WAITS], flags].concat();
        self.here.ok(&args).trim().to_owned()
    }

    /// Enqueues this many jobs, and waits until all of them run.
    #[track_caller]
    pub fn hold(&self, jobs: usize) {
        let before = self.starts().len();
        let line = format!("{}\n", json!({"kind": HELD, "payload": WAITS}));
        fs::write(self.here.dir.path().join("held.ndjson"), line.repeat(jobs)).expect("a file");
        self.here.ok(&["enqueue", "--ndjson", "held.ndjson"]);

        self.started(before + jobs);
    }

    /// The job's id and the time of each start so far, in microseconds since 1970.
    pub fn starts(&self) -> Vec<(String, u64)> {
        let parts = |run: &String| {
            let (id, at_us) = run.rsplit_once('~').expect("an id and a time");
            (id.to_owned(), at_us.parse().expect("a time"))
        };
        self.runs("start").iter().map(parts).collect()
    }

    /// Waits for a total of `count` starts. Returns the ids of their jobs, in order.
    #[track_caller]
    pub fn started(&self, count: usize) -> Vec<String> {
        let starts = eventually(&format!("{count} held jobs start"), || {
            let starts = self.starts();
            (starts.len() >= count).then_some(starts)
        });

        starts.into_iter().map(|(id, _)| id).collect()
    }

    /// Waits until a total of `count` runs have ended.
    #[track_caller]
    pub fn ended(&self, count: usize) {
        eventually(&format!("{count} held jobs end"), || {
            (self.runs("end").len() >= count).then_some(())
        });
    }

    /// Lets all started runs end.
    pub fn open(&self) {
        self.open_for("");
    }

    /// Lets the started runs end whose job ids have this prefix.
    pub fn open_for(&self, id: &str) {
        for run in self.runs("start").iter().filter(|run| run.starts_with(id)) {
            fs::write(self.dir.join(run), "").expect("a file");
        }
    }

    /// Lets this many jobs end in this attempt. Each must complete once, after a crash in each earlier attempt.
    #[track_caller]
    pub fn all_complete(&self, jobs: usize, attempt: usize) {
        self.started(jobs * attempt);
        self.open();
        self.here
            .counts(HELD, "all complete", |queue| queue["completed"] == jobs);

        for job in self.here.all_jobs(&[]) {
            let history = job["history"].to_string();
            assert_eq!(job["attempt"], attempt, "{job:#}");
            assert_eq!(job["crashes"], attempt - 1, "{job:#}");
            assert_eq!(
                history.matches(r#""event":"completed""#).count(),
                1,
                "{job:#}"
            );
        }

        assert_eq!(self.starts().len(), jobs * attempt);
    }

    /// The names of the runs that have this event.
    fn runs(&self, event: &str) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join("lines")).expect("the logbook");
        let lines = text
            .split_inclusive('\n')
            .filter(|line| line.starts_with(event) && line.ends_with('\n'));
        lines
            .map(|line| line.split(' ').nth(1).expect("a run").to_owned())
            .collect()
    }
}
