//! A runner neither polls nor grows while it is idle, cut off from its store, or flooded. `make cost`
//! runs these tests on a release build. Their bounds for time are wide: they only tell waiting from polling.

use std::fs;
use std::time::{Duration, Instant};

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::servers::redis_admin;
use hourhand_harness::size::number_from_env;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually_within;

/// How long each state is looked at, in seconds.
const SECONDS: &str = "HOURHAND_COST_SECONDS";
/// How many jobs flood the runner.
const JOBS: &str = "HOURHAND_COST_JOBS";
/// How many queues were used once.
const QUEUES: &str = "HOURHAND_COST_QUEUES";
/// Slots of the runner.
const SLOTS: u64 = 128;
/// Payloads of the flood, in bytes: one in ten is large.
const PAYLOADS: (usize, usize) = (150, 20_000);
/// What an idle runner may hold, and what a flood may add to it, in MiB.
const IDLE_MIB: f64 = 60.0;
const FLOOD_MIB: f64 = 64.0;
/// The part of a core that a runner may use while it only waits.
const WAITING_PERCENT: f64 = 5.0;

/// Makes two tests of each measurement, which only run when they are asked for.
macro_rules! measurements {
    ($($scenario:ident)+) => {
        mod on_redis {
            $(#[test]
            #[ignore = "takes minutes: make cost"]
            fn $scenario() {
                super::$scenario(hourhand_harness::test_store::StoreKind::Redis);
            })+
        }
        mod on_sqlite {
            $(#[test]
            #[ignore = "takes minutes: make cost"]
            fn $scenario() {
                super::$scenario(hourhand_harness::test_store::StoreKind::Sqlite);
            })+
        }
    };
}

measurements! { idle crowded refused flooded }

fn seconds() -> Duration {
    Duration::from_secs(number_from_env(SECONDS, 60))
}

/// Resident memory in MiB: now, and what of it is no file's.
fn resident(runner: &Runner) -> (f64, f64) {
    (runner.memory_mib("VmRSS:"), runner.memory_mib("RssAnon:"))
}

/// Looks for a while: part of a core in percent, most resident memory in MiB.
fn looked_at(what: &str, on: StoreKind, runner: &Runner, span: Duration) -> (f64, f64) {
    #[allow(clippy::disallowed_methods, reason = "a measurement's own clock")]
    let (began, before) = (Instant::now(), runner.cpu());
    let (mut most, mut anonymous) = resident(runner);
    while began.elapsed() < span {
        std::thread::sleep(Duration::from_millis(250));
        let (rss, anon) = resident(runner);
        (most, anonymous) = (most.max(rss), anonymous.max(anon));
    }
    let percent = (runner.cpu() - before).as_secs_f64() / began.elapsed().as_secs_f64() * 100.0;
    println!(
        "{on:?}, {what}: {percent:.2} % of a core, {most:.1} MiB ({anonymous:.1} of them no file's)"
    );
    (percent, most)
}

/// A runner that has settled down.
fn runner(here: &Hourhand, args: &[&str]) -> Runner {
    let runner = here.runner(args);
    std::thread::sleep(Duration::from_secs(3));
    runner
}

fn idle(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo", "nap", "webhook"]);
    let runner = runner(&here, &[]);
    let (percent, mib) = looked_at("idle", on, &runner, seconds());
    assert!(percent < WAITING_PERCENT, "a loop without a pause");
    if let TestStore::Redis(server) = &store {
        let calls =
            redis_admin::commands_during(server, seconds()) as f64 / seconds().as_secs_f64();
        println!("{on:?}, idle: {calls:.2} calls a second");
        // A heartbeat a second, a claim every four seconds, and the rarer looks for alerts and retention.
        assert!(calls < 2.0);
    }
    assert!(mib <= IDLE_MIB, "{mib:.1} MiB");
}

/// The same, beside many queues that were used once: what a job enqueued by another process waits for its start, and how long `stats` takes.
fn crowded(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let runner = runner(&here, &["--completed-age", "1d"]);
    let mut used = 0;
    for queues in [1, number_from_env(QUEUES, 100_000)] {
        let lines: String = (used..queues)
            .map(|n| format!("{{\"kind\":\"echo\",\"queue\":\"customer-{n}\",\"payload\":{n}}}\n"))
            .collect();
        fs::write(here.dir.path().join("queues.ndjson"), lines).expect("a file");
        here.ok(&["enqueue", "--ndjson", "queues.ndjson"]);
        used = queues;
        eventually_within("all complete", Duration::from_secs(600), || {
            let all = here.json(&["queue", "list"]);
            let all = all["items"].as_array().expect("queues");
            all.iter()
                .all(|queue| queue["completed"] == queue["enqueued_total"])
                .then_some(())
        });
        // Those at rest are taken out of the way.
        std::thread::sleep(Duration::from_secs(15 + queues / 5_000));
        let mut lateness: Vec<f64> = (0..21)
            .map(|n| {
                let id = format!("{queues}-{n}");
                here.ok(&["enqueue", "echo", "1", "--id", &id]);
                here.job_in(&id, "completed")["lateness_ms"]
                    .as_f64()
                    .expect("a number")
            })
            .collect();
        lateness.sort_by(f64::total_cmp);
        #[allow(clippy::disallowed_methods, reason = "a measurement's own clock")]
        let began = Instant::now();
        here.ok(&["stats"]);
        let stats = began.elapsed();
        println!(
            "{on:?}, {queues} queues: {:.2} ms late in the median, stats in {stats:?}",
            lateness[10]
        );
        // A runner that gets no wake-ups would take a second.
        assert!(lateness[10] < 500.0, "{lateness:?}");
        looked_at(
            &format!("idle beside {queues} queues"),
            on,
            &runner,
            seconds(),
        );
        if let TestStore::Redis(server) = &store {
            let calls =
                redis_admin::commands_during(server, seconds()) as f64 / seconds().as_secs_f64();
            println!("{on:?}, idle beside {queues} queues: {calls:.2} calls a second");
        }
    }
}

/// The server is gone, or the file is locked by somebody else.
fn refused(on: StoreKind) {
    let mut store = on.start_durable();
    let here = Hourhand::new(&store.url(), &["echo", "nap", "webhook"]);
    let runner = runner(&here, &[]);
    store.begin_outage();
    assert!(looked_at("the store is away", on, &runner, seconds()).0 < WAITING_PERCENT);
    say_lines(on, &runner);
    store.end_outage();
}

/// The server's machine is gone: connections stand, and nothing comes.
#[test]
#[ignore = "takes minutes: make cost"]
fn frozen() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let store = StoreKind::Redis.start();
    let TestStore::Redis(server) = &store else {
        unreachable!("it was asked for")
    };
    let proxy = runtime.block_on(Proxy::start(server.port()));
    let here = Hourhand::new(&store.url(), &["echo", "nap", "webhook"]);
    let runner = runner(&here, &["--store", &proxy.url()]);
    proxy.freeze();
    assert!(
        looked_at(
            "the store does not answer",
            StoreKind::Redis,
            &runner,
            seconds()
        )
        .0 < WAITING_PERCENT
    );
    say_lines(StoreKind::Redis, &runner);
}

/// An enqueue needs so few round trips of 300 ms that the spool's second is enough.
#[test]
#[ignore = "takes minutes: make cost"]
fn high_store_latency_does_not_send_jobs_to_the_spool() {
    let store = StoreKind::Redis.start();
    let TestStore::Redis(server) = &store else {
        unreachable!("it was asked for")
    };
    let links = ProxyGroup::to(server.port(), 1);
    links
        .proxy(0)
        .delay(Duration::from_millis(150), Duration::from_millis(150));
    let here = Hourhand::new(&store.url(), &["echo"]);
    for id in ["first", "second"] {
        let said = here.json(&[
            "enqueue",
            "echo",
            "1",
            "--spool",
            "--id",
            id,
            "--store",
            &links.url(0),
        ]);
        assert_eq!(said["state"], "ready", "{said:#}");
    }
}

fn say_lines(on: StoreKind, runner: &Runner) {
    let lines = runner
        .log()
        .lines()
        .filter(|line| line.contains("store unavailable"))
        .count();
    println!("{on:?}, cut off: {lines} lines in {:?}", seconds());
    assert!(
        lines as u64 <= seconds().as_secs() / 3 + 3,
        "at most one in three seconds"
    );
}

/// All slots are busy, once without and once with a flood that waits behind them; then it is worked off.
fn flooded(on: StoreKind) {
    let jobs = number_from_env(JOBS, 200_000);
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo", "nap"]);
    here.manifest("nap", &format!("concurrency = {SLOTS}"));
    let concurrency = SLOTS.to_string();
    let runner = runner(&here, &["--concurrency", &concurrency]);
    let (_, idle) = looked_at("idle", on, &runner, Duration::from_secs(2));
    let nap = "{\"kind\":\"nap\",\"timeout\":\"1h\",\"payload\":{\"ms\":3600000}}\n"
        .repeat(SLOTS as usize);
    fs::write(here.dir.path().join("naps.ndjson"), nap).expect("a file");
    here.ok(&["enqueue", "--ndjson", "naps.ndjson"]);
    here.counts("nap", "all slots are busy", |q| q["running"] == SLOTS);
    let (_, busy) = looked_at("128 guests", on, &runner, Duration::from_secs(5));
    let mut lines = String::new();
    for n in 0..jobs {
        let bytes = if n % 10 == 0 { PAYLOADS.1 } else { PAYLOADS.0 };
        lines.push_str(&format!(
            "{{\"kind\":\"echo\",\"payload\":\"{}\"}}\n",
            "x".repeat(bytes)
        ));
    }
    fs::write(here.dir.path().join("flood.ndjson"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "flood.ndjson"]);
    let (_, waiting) = looked_at(
        "128 guests, and a flood that waits",
        on,
        &runner,
        Duration::from_secs(10),
    );
    for job in here.all_jobs(&["--queue", "nap", "--state", "running"]) {
        here.ok(&["job", "cancel", job["id"].as_str().expect("an id")]);
    }
    let most = std::cell::Cell::new(0.0_f64);
    here.counts_within(
        "echo",
        "the flood is worked off",
        Duration::from_secs(1_800),
        |q| {
            most.set(most.get().max(resident(&runner).0));
            q["completed_total"] == jobs
        },
    );
    let most = most.get();
    println!("{on:?}, while the flood is worked off: {most:.1} MiB at most");
    println!(
        "{on:?}: idle {idle:.1}, guests +{:.1}, a flood that waits +{:.1}, and is worked off +{:.1}",
        busy - idle,
        waiting - busy,
        most - busy
    );
    assert!(
        waiting - busy <= FLOOD_MIB && most - busy <= FLOOD_MIB,
        "more than {FLOOD_MIB} MiB for a flood"
    );
}
