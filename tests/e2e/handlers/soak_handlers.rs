//! A runner over a long time: short jobs, many of which trap or run out of time, and handlers that are replaced all
//! the while. What it keeps in memory stays what it was, and old code goes.
//!
//! The large run is `make soak-handlers`; the small one is a test like any other.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::time::{Duration, SystemTime};

use super::deploy_fleet::module;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::{eventually_within, poll};
use hourhand_test_guests as guests;

/// Long enough on the slowest machine; it only ends a run that hangs.
const LONG: Duration = Duration::from_secs(600);
/// The rounds of the small run, and the jobs of a round in the large one.
const ROUNDS: usize = 7;
const JOBS_A_ROUND: usize = 400;
/// How many more of a thing a runner may hold in the end than at the first look: it makes some only on demand.
const MORE: usize = 4;

/// What a process holds.
#[derive(Debug, Clone, Copy)]
struct Held {
    resident_kib: u64,
    /// Of that, what is no file's: the rest is mostly the binary's own.
    anonymous_kib: u64,
    code_mappings: usize,
    mappings: usize,
    threads: usize,
    files: usize,
    /// Those outside Tokio's pools and the store's pool of connections, which grow with the calls that overlap.
    own_threads: usize,
    own_files: usize,
}

impl Held {
    /// The least of some looks: the last guests' slots are given back a moment after their outcomes are known.
    fn at_rest(runner: &Runner) -> Self {
        let looks = (0..5).map(|_| {
            std::thread::sleep(Duration::from_millis(200));
            Self::by(runner)
        });
        looks.min_by_key(|held| held.resident_kib).expect("a look")
    }

    fn by(runner: &Runner) -> Self {
        let of = |what: &str| format!("/proc/{}/{what}", runner.child.id());
        let status = fs::read_to_string(of("status")).expect("a live runner");
        let number = |key: &str| -> u64 {
            let line = status
                .lines()
                .find(|line| line.starts_with(key))
                .expect("a line of the status");
            line.split_whitespace()
                .nth(1)
                .and_then(|n| n.parse().ok())
                .expect("a number")
        };
        let maps = fs::read_to_string(of("maps")).expect("a live runner");
        let entries = |dir: &str| {
            fs::read_dir(of(dir))
                .expect("a live runner")
                .flatten()
                .map(|entry| entry.path())
        };
        let threads = Vec::from_iter(
            entries("task").filter_map(|task| fs::read_to_string(task.join("comm")).ok()),
        );
        let files = Vec::from_iter(entries("fd").filter_map(|fd| fs::read_link(fd).ok()));
        let is_pooled = |name: &str| {
            ["io", "guest", "file-calls", "tokio-"]
                .iter()
                .any(|pool| name.starts_with(pool))
        };
        Self {
            resident_kib: number("VmRSS:"),
            anonymous_kib: number("RssAnon:"),
            code_mappings: maps.lines().filter(|line| line.contains(" r-xp ")).count(),
            mappings: maps.lines().count(),
            threads: threads.len(),
            files: files.len(),
            own_threads: threads.iter().filter(|name| !is_pooled(name)).count(),
            own_files: files
                .iter()
                .filter(|file| !file.to_string_lossy().contains("/hourhand.db"))
                .count(),
        }
    }

    /// Whether it has only the code of the versions that serve, and no thread or file for a job or a version that is gone.
    fn has_let_go(&self, first: &Self) -> bool {
        self.code_mappings <= first.code_mappings + MORE
            && self.own_threads <= first.own_threads + MORE
            && self.own_files <= first.own_files + MORE
    }
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resident_kib,
            anonymous_kib,
            code_mappings,
            mappings,
            threads,
            files,
            ..
        } = self;
        let mib = |kib: &u64| *kib as f64 / 1_024.0;
        let (resident, anonymous) = (mib(resident_kib), mib(anonymous_kib));
        write!(
            f,
            "{resident:.1} MiB resident ({anonymous:.1} anonymous), {code_mappings} mappings of code, {mappings} in all, {threads} threads, {files} files"
        )
    }
}

/// One round of jobs: of ten, two trap and one runs out of time, asleep or computing.
fn round(number: usize, jobs: usize) -> String {
    let mut lines = String::new();
    for n in 0..jobs {
        let (kind, timeout) = match n % 10 {
            0 => ("unreachable", "30s"),
            1 => ("out_of_bounds", "30s"),
            2 if n % 200 == 2 => ("spin", "20ms"),
            2 => ("sleep_forever", "20ms"),
            _ => ("echo", "30s"),
        };
        lines.push_str(&format!(
            "{{\"kind\":\"{kind}\",\"queue\":\"soak\",\"max_attempts\":1,\"timeout\":\"{timeout}\",\"payload\":[{number},{n}]}}\n"
        ));
    }
    lines
}

/// Puts another version of a handler into the directory, and waits until it is loaded.
fn replace(here: &Hourhand, runner: &Runner, name: &str, number: usize) {
    let mark = number.to_string();
    let module = if name == "echo" {
        module(&guests::echo(), &mark, 0)
    } else {
        marked(name, &mark, 0)
    };
    let staged = here.handlers().join(".staged");
    fs::write(&staged, &module).expect("write a version");
    // Old contents under a new name were moved in as a whole.
    fs::File::open(&staged)
        .and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH))
        .expect("its time");
    fs::rename(&staged, here.handlers().join(format!("{name}.wasm"))).expect("rename a version");
    let hash = &hourhand_handlers::sha256_of(&module)[..12];
    eventually_within("the version is loaded", LONG, || {
        runner.log().contains(hash).then_some(())
    });
}

/// The measurements, by how many jobs had run. The last look waits until `is_settled` accepts it beside the first.
fn soak(
    on: StoreKind,
    (rounds, jobs_a_round): (usize, usize),
    reloads: usize,
    is_settled: fn(&Held, &Held) -> bool,
) -> BTreeMap<usize, Held> {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "faults", "spin"]);
    let cache = here.dir.path().join("cache");
    let runner = here.runner(&[
        "--cache-dir",
        cache.to_str().expect("UTF-8"),
        "--dead-count",
        "1000",
    ]);
    let file = here.dir.path().join("round.ndjson");
    let mut held = BTreeMap::<usize, Held>::new();
    let mut replaced = 0;
    for number in 0..rounds {
        fs::write(&file, round(number, jobs_a_round)).expect("a round");
        here.ok(&["enqueue", "--ndjson", "round.ndjson"]);
        while replaced < reloads * (number + 1) / rounds {
            replace(
                &here,
                &runner,
                if replaced % 2 == 1 { "faults" } else { "echo" },
                replaced,
            );
            replaced += 1;
        }
        // Ten looks at it, each when nothing runs.
        if (number + 1) % rounds.div_ceil(10) == 0 || number + 1 == rounds {
            let ran = (number + 1) * jobs_a_round;
            here.counts_within("soak", "all have ended", LONG, |q| {
                q["completed_total"].as_u64().unwrap() + q["failed_total"].as_u64().unwrap()
                    == ran as u64
            });
            let first = held.values().next().filter(|_| number + 1 == rounds);
            let mut now = Held::by(&runner);
            let settled = poll(LONG, || {
                now = Held::at_rest(&runner);
                first
                    .is_none_or(|first| is_settled(&now, first))
                    .then_some(())
            });
            assert!(settled.is_some(), "at first {first:?}, and now {now:?}");
            println!("after {ran} jobs and {replaced} replacements: {now}");
            held.insert(ran, now);
        }
    }
    let counts = here.counts_within("soak", "they are there", LONG, |_| true);
    let ran = rounds * jobs_a_round;
    assert_eq!(counts["completed_total"], ran * 7 / 10, "{counts:#}");
    assert_eq!(counts["failed_total"], ran * 3 / 10, "{counts:#}");
    assert!(
        !runner.log().contains(" ERROR "),
        "something went wrong in the runner"
    );
    held
}

#[test]
fn replaced_handlers_and_failed_jobs_leave_nothing_behind() {
    // Each handler is replaced six times after the first look: more often than the bounds allow a leak.
    soak(
        StoreKind::Sqlite,
        (ROUNDS, 100),
        2 * ROUNDS,
        Held::has_let_go,
    );
}

#[test]
#[ignore = "takes minutes: make soak-handlers"]
fn two_hundred_thousand_jobs_and_five_hundred_replacements_leave_nothing_behind() {
    let number =
        |name: &str, or: usize| std::env::var(name).map_or(or, |n| n.parse().expect("a number"));
    let jobs = number("HOURHAND_SOAK_JOBS", 200_000);
    let reloads = number("HOURHAND_SOAK_RELOADS", 500);
    let on = if std::env::var_os("HOURHAND_SOAK_REDIS").is_some() {
        StoreKind::Redis
    } else {
        StoreKind::Sqlite
    };
    // Tokio ends a thread of its pools after ten idle seconds. A leaked thread stays.
    let held = soak(
        on,
        (jobs.div_ceil(JOBS_A_ROUND), JOBS_A_ROUND),
        reloads,
        |now, first| {
            now.has_let_go(first)
                && now.threads <= first.threads + MORE
                && now.files <= first.files + MORE
        },
    );
    let warm = held
        .range(jobs / 4..)
        .next()
        .expect("a look after a quarter")
        .1;
    let last = held.values().last().expect("a look");
    let grown = last.resident_kib as f64 / warm.resident_kib as f64 - 1.0;
    println!(
        "from a quarter of the jobs to the end, resident memory has changed by {:+.1} %",
        grown * 100.0
    );
    assert!(grown < 0.05, "{warm}; {last}");
}

/// A process that may have 8 GiB of address space cannot have a pool for 1,000 jobs: it says so, and runs them.
#[test]
fn insufficient_address_space_is_logged_and_no_job_fails() {
    use std::os::unix::process::CommandExt;
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let runner = here.runner_configured(&["--concurrency", "1000"], |command| {
        let limit = libc::rlimit {
            rlim_cur: 8 << 30,
            rlim_max: 8 << 30,
        };
        // SAFETY: setrlimit may be called between fork and exec, and reads `limit` only.
        #[allow(unsafe_code, reason = "the standard library sets no limits")]
        unsafe {
            command.pre_exec(
                move || match libc::setrlimit(libc::RLIMIT_AS, &raw const limit) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                },
            );
        }
    });
    eventually_within("the runner serves", LONG, || {
        runner.log().contains("the runner serves").then_some(())
    });
    assert!(
        runner.log().contains("not enough address space"),
        "{}",
        runner.log()
    );
    let mut lines = String::new();
    for n in 0..1_200 {
        lines.push_str(&format!(
            "{{\"kind\":\"echo\",\"payload\":{n},\"max_attempts\":1}}\n"
        ));
    }
    fs::write(here.dir.path().join("load.ndjson"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "load.ndjson"]);
    let counts = here.counts_within("echo", "all have ended", LONG, |q| {
        q["completed_total"].as_u64().unwrap() + q["failed_total"].as_u64().unwrap() == 1_200
    });
    assert_eq!(counts["completed_total"], 1_200, "{counts:#}");
}
