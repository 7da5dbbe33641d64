//! A month of mixed use, with the clocks moved from day to day: a store stops growing, at the size that `hourhand plan` gives.

use std::collections::BTreeMap;
use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hourhand_core::names::{JobId, Name};
use hourhand_store::JobRef;
use redis::Commands;
use serde_json::{Value, json};

use crate::commands::planning::{need, used_bytes};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    the_store_stops_growing
}

/// The kinds that carry the load: without limits, with limits over all runners, and with a canary.
const KINDS: [&str; 3] = ["mail", "hook", "report"];
/// Bytes of a log. The payload has the log's text.
const LOG: usize = 600;
/// One job in so many uses up its attempts.
const DIES: usize = 30;
/// Every age of the settings has passed by this day.
const STEADY_DAY: u64 = 15;

/// A deployment whose time passes in steps.
struct Month {
    here: Hourhand,
    store: TestStore,
    clock: FakeClock,
    day: u64,
    /// Jobs of each kind in a step.
    jobs: usize,
}

impl Month {
    fn new(on: StoreKind) -> Option<Self> {
        let clock = FakeClock::new()?;
        let store = match on {
            StoreKind::Redis => TestStore::Redis(RedisServer::start_with_env(
                clock.variables_without_allocator(),
            )),
            StoreKind::Sqlite => on.start(),
        };
        store.initialize();
        let here = Hourhand::patient(&store.url(), &["promised"]);
        let settings = format!(
            "completed_bytes = '{}'\ndead_age = '10d'\nid_memory_age = '10d'\n",
            small_or_full("48KiB", "2MiB")
        );
        fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
        for kind in KINDS {
            here.install("command", kind);
            let fleet = "[fleet]\nconcurrency = 64\nrate = '5000/s'\nkey.concurrency = 2\nkey.rate = '500/s'\n";
            let fleet = if kind == "hook" { fleet } else { "" };
            here.manifest(
                kind,
                &format!("record = 'all'\n[retry]\nbase = '1ms'\n{fleet}"),
            );
        }
        here.manifest(
            "promised",
            "[allow]\nstate = true\nenqueue = ['promised.*']\n",
        );
        let candidate = marked("command", "next", 0);
        fs::write(here.handlers().join("report.next.wasm"), candidate).unwrap();
        Some(Self {
            here,
            store,
            clock,
            day: 0,
            jobs: small_or_full(DIES, 10 * DIES),
        })
    }

    fn ok(&self, args: &[&str]) {
        let output = self
            .here
            .command(args)
            .envs(self.clock.variables())
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    fn runner(&self) -> Runner {
        let variables = self.clock.variables();
        self.here.runner_with(
            &[],
            &variables
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .collect::<Vec<_>>(),
        )
    }

    /// A payload for the handler `command`, which logs `LOG` bytes and ends with an exit code.
    fn payload(code: u8) -> String {
        format!(
            "do exit {code} {}",
            "a line of its logs.\n".repeat(LOG / 20)
        )
    }

    /// The jobs of a step. All ids, keys and batches have new names.
    fn load(&self) -> Vec<Value> {
        let day = self.day;
        let mut jobs = Vec::new();
        for (kind, n) in KINDS
            .into_iter()
            .flat_map(|kind| (0..self.jobs).map(move |n| (kind, n)))
        {
            let payload = Self::payload(if n % DIES == 0 { 75 } else { 0 });
            let mut job = json!({"kind": kind, "id": format!("order-{day:07}-{n:06}"), "payload_base64": STANDARD.encode(payload)});
            let key = json!(format!("customer-{day}-{}", n / 10));
            match (kind, n % 5) {
                ("hook", 0..=2) => job["limit_key"] = key,
                (_, 0) => job["ordering_key"] = key,
                (_, 3) => job["batch"] = json!(format!("{kind}-{day}")),
                _ => {}
            }
            jobs.push(job);
        }
        // The batches of the other kinds never get a last job.
        jobs.push(json!({"kind": "mail", "after_batch": format!("mail-{day}")}));
        // These write state and progress, and enqueue a job for later.
        jobs.extend((1..4).map(|id| json!({"kind": "promised", "payload": {"id": id}})));
        for unwanted in ["cancelled", "deleted"] {
            jobs.push(json!({"kind": "mail", "id": format!("{unwanted}-{day}"), "delay": "1h"}));
        }
        jobs
    }

    /// Lets days pass, and does their work. Returns the runner, which is idle then. Another runner is killed if `kills`.
    fn step(&mut self, days: u64, kills: bool) -> Runner {
        let before = self.day;
        self.day += days;
        let day = self.day;
        self.clock.set(day as i64 * 86_400);
        if let TestStore::Sqlite(file) = &self.store {
            // The embedded store takes the time from the wall clock after a boot.
            file.client()
                .execute("UPDATE clock SET boot_id = 'an earlier one'", [])
                .unwrap();
        }
        if kills {
            self.runner().kill();
        }
        let runner = self.runner();
        if before > 0 {
            self.ok(&["handler", "canary", "report", "restart"]);
        }
        self.ok(&["handler", "canary", "report", "--percent", "20"]);
        let lines: String = self.load().iter().map(|job| format!("{job}\n")).collect();
        fs::write(self.here.dir.path().join("jobs.ndjson"), lines).unwrap();
        self.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
        self.ok(&["job", "cancel", &format!("cancelled-{day}")]);
        self.ok(&["job", "delete", &format!("deleted-{day}")]);
        self.ok(&[
            "cron",
            "add",
            &format!("hourly-{day}"),
            "@every 1h",
            "mail",
            "--queue",
            "scheduled",
        ]);
        self.ok(&["cron", "trigger", &format!("hourly-{day}")]);
        if before == 0 {
            self.ok(&[
                "cron",
                "add",
                "lasting",
                "@every 1h",
                "mail",
                "--queue",
                "scheduled",
            ]);
        } else {
            self.ok(&["cron", "remove", &format!("hourly-{before}")]);
        }
        eventually("all due jobs end, and one runner is left", || {
            let stats = self.here.json(&["stats"]);
            let is_idle = |queue: &Value| {
                let may_wait = !KINDS.iter().any(|kind| queue["queue"] == *kind);
                queue["ready"] == 0
                    && queue["running"] == 0
                    && (may_wait || queue["scheduled"] == 0)
            };
            (stats["queues"].as_array()?.iter().all(is_idle)
                && stats["runners"].as_array()?.len() == 1)
                .then_some(())
        });
        self.ok(&["handler", "canary", "report", "abort"]);
        runner
    }

    /// The rows of each table, or the entries of each key. Charts and events are left out: these few steps never reach their bounds.
    fn entries(&self) -> BTreeMap<String, u64> {
        let mut all = BTreeMap::new();
        match &self.store {
            TestStore::Sqlite(file) => {
                let client = file.client();
                let mut tables = client
                    .prepare("SELECT name FROM sqlite_master WHERE type = 'table'")
                    .unwrap();
                for table in tables
                    .query_map([], |row| row.get::<_, String>(0))
                    .unwrap()
                    .flatten()
                {
                    let only = if table == "state" {
                        "WHERE bucket NOT IN ('hourhand.charts', 'hourhand.events')"
                    } else {
                        ""
                    };
                    let rows = client.query_row(
                        &format!("SELECT count(*) FROM {table} {only}"),
                        [],
                        |row| row.get(0),
                    );
                    all.insert(table, rows.unwrap());
                }
            }
            TestStore::Redis(server) => {
                let mut client = server.client();
                for key in client.keys::<_, Vec<String>>("*").unwrap() {
                    let count = match &*client.key_type::<_, String>(&key).unwrap() {
                        _ if key.ends_with(":hourhand.charts")
                            || key.ends_with(":hourhand.events") =>
                        {
                            "EXISTS"
                        }
                        "hash" => "HLEN",
                        "zset" => "ZCARD",
                        "set" => "SCARD",
                        _ => "EXISTS",
                    };
                    // The replies for retries and the counts of each minute expire within hours.
                    if !(0..6 * 3_600).contains(&client.ttl::<_, i64>(&key).unwrap()) {
                        let entries: u64 = redis::cmd(count).arg(&key).query(&mut client).unwrap();
                        // The two lanes of a kind share its limits.
                        let name = if key.contains(":done:") {
                            format!("done:{}", &key[key.len() - 1..])
                        } else {
                            key
                        };
                        *all.entry(name).or_default() += entries;
                    }
                }
            }
        }
        all
    }

    /// What `hourhand plan` says of this load, with the size of a journal of the latest step.
    fn planned_bytes(&self) -> f64 {
        let id = JobId::new(&format!("order-{:07}-{:06}", self.day, self.jobs - 1)).unwrap();
        let job = JobRef {
            queue: Name::new("mail").unwrap(),
            id,
        };
        let journal = tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(async { self.store.open().journal(&job, None).await });
        let jobs = KINDS.len() * self.jobs;
        let load = format!(
            "plan --jobs-per-day {jobs} --dead-per-day {} --kinds {} --payload {} --log-bytes {LOG} --journal-bytes {}",
            jobs / DIES,
            KINDS.len(),
            Self::payload(0).len(),
            journal.unwrap().expect("a journal").journal.len()
        );
        let planned = self.here.json(&load.split(' ').collect::<Vec<_>>());
        println!("{load}: {:#}", planned["needs"]);
        need(&planned, "store_data_bytes")
    }
}

fn the_store_stops_growing(on: StoreKind) {
    let Some(mut month) = Month::new(on) else {
        return;
    };
    let (days, is_full) = (small_or_full(5, 1), small_or_full(false, true));
    let empty = used_bytes(&month.here);
    let mut steady = BTreeMap::new();
    while month.day + days < 30 {
        let mut runner = month.step(days, month.day % 15 == 5);
        if month.day == STEADY_DAY {
            steady = month.entries();
            // The embedded store keeps so many signals, which a small load reaches only later.
            steady.insert("wakes".to_owned(), 4_096);
        }
        assert!(runner.stop().success());
        if is_full {
            println!(
                "day {}: {} bytes",
                month.day,
                used_bytes(&month.here) - empty
            );
        }
    }
    let mut runner = month.step(days, false);
    // A leak of one entry in a step shows in a small table. Which jobs fit a limit in bytes varies a little.
    let grown = || {
        let mut all = month.entries();
        all.retain(|name, now| *now > steady.get(name).map_or(0, |then| then + then / 10) + 2);
        all
    };
    println!(
        "day {STEADY_DAY}: {steady:?}\nday {}: {:?}\ngrown so far: {:?}",
        month.day,
        month.entries(),
        grown()
    );
    eventually("the runner has pruned, and nothing has grown", || {
        grown().is_empty().then_some(())
    });
    assert!(runner.stop().success());
    if is_full {
        let used = used_bytes(&month.here) - empty;
        let planned = month.planned_bytes();
        println!(
            "day {}: {used} bytes, and {planned:.0} were planned",
            month.day
        );
        assert!(
            (used / planned - 1.0).abs() < 0.25,
            "{used} bytes, and {planned} were planned"
        );
    }
}
