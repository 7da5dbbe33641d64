//! `examples/checkout`, driven over HTTP while it and the runners are killed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Mutex, RwLock};
use std::thread::{scope, sleep};
use std::time::Duration;

use serde_json::json;

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::languages::{build, python};
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

const PATIENCE: Duration = Duration::from_secs(120);
const TIMEOUT_MS: u64 = 300;
const CUSTOMERS: usize = 8;
const STOCK: i64 = 1_000_000;

/// Lets many kills fall between a commit and its answer. Advisory lock 1 is a gate for the commits that pay or close
/// an order, and lock 2 for the start of the step that closes it.
/// PostgreSQL looks for a runner's connection once a second, so without the setting it aborts a killed runner's commit by chance.
const SLOW_COMMITS: &str = "
    create function slow() returns trigger language plpgsql as $$ begin
        set local client_connection_check_interval = 0;
        perform pg_advisory_xact_lock_shared(1) where new.event in ('paid', 'closed');
        perform pg_sleep(0.04);
        return null;
    end $$;
    create constraint trigger slow after insert on events initially deferred for each row execute function slow();
    create function closing() returns trigger language plpgsql as $$ begin
        perform pg_advisory_xact_lock_shared(2) where current_query() like '%closed%';
        return null;
    end $$;
    create trigger closing before update on orders execute function closing()";

on_both_stores!(every_order_is_shipped_or_closed_once);

fn every_order_is_shipped_or_closed_once(store: StoreKind) {
    let mut rng = SeededRng::new(seed());
    let store = store.start();
    let shop = Shop::new(&store.url());
    a_failed_insert_into_the_outbox_changes_nothing(&shop);
    the_first_of_payment_and_timeout_wins(&shop, false);
    the_first_of_payment_and_timeout_wins(&shop, true);

    let mut runners = vec![shop.runner(), shop.runner()];
    for round in 0..small_or_full(6, 150) {
        scope(|threads| {
            for customer in 0..CUSTOMERS {
                let (shop, rng) = (&shop, rng.fork());
                threads.spawn(move || buys(shop, &format!("{round}-{customer}"), rng));
            }
            // While orders are placed, or while they are paid and closed.
            let moment = if rng.percent(30) {
                0..=120
            } else {
                TIMEOUT_MS..=TIMEOUT_MS + 200
            };
            sleep(Duration::from_millis(rng.in_range(moment)));
            let (kills_app, survivors) = [(true, 2), (true, 1), (true, 0), (false, 0)][round % 4];
            runners.rotate_left(rng.below(2) as usize);
            runners.truncate(survivors);
            if kills_app {
                let mut app = shop.app.write().unwrap();
                app.kill();
                *app = App::start(&shop.here, &shop.db);
            }
            runners.resize_with(2, || shop.runner());
        });
    }
    shop.check();
}

fn a_failed_insert_into_the_outbox_changes_nothing(shop: &Shop) {
    assert_eq!(shop.place("early", 1), Some(200));
    assert_eq!(
        (shop.place("greedy", STOCK + 1), shop.pay("early")),
        (Some(200), Some(503))
    );
    let (mut closing, mut runner) = (shop.gate(2), shop.runner());
    shop.waiting(1, 0);
    shop.db
        .sql("alter table hourhand_outbox add constraint broken check (state <> 0) not valid");
    assert_eq!(
        (shop.place("never", 1), shop.pay("early")),
        (Some(500), Some(500))
    );
    assert_eq!(
        shop.db
            .sql("select id, state from orders where id <> 'greedy'"),
        "early\tunpaid"
    );
    shop.db
        .sql("alter table hourhand_outbox drop constraint broken");

    // The wait has timed out, but the order is not closed yet. Repeats and rejected payments add no rows.
    assert_eq!(
        [shop.place("early", 1), shop.pay("early"), shop.pay("early")],
        [Some(200); 3]
    );
    closing.wait().unwrap();
    shop.check();
    assert_eq!(
        (shop.pay("greedy"), shop.pay("never")),
        (Some(409), Some(404))
    );
    assert_eq!(shop.db.number("select count(*) from hourhand_outbox"), 3);
    // The event races with the end of its run.
    let result = &shop.here.job("order-early@paid")["result"];
    assert!(
        result == r#""late""# || result == r#""too_late""#,
        "{result}"
    );
    runner.stop();
}

/// One order's timeout comes during the commit of its payment, and another's payment during the commit of its timeout.
fn the_first_of_payment_and_timeout_wins(shop: &Shop, kills_runner: bool) {
    let (paid, closed) = (
        format!("paid-{kills_runner}"),
        format!("closed-{kills_runner}"),
    );
    assert_eq!(
        [shop.place(&paid, 2), shop.place(&closed, 3)],
        [Some(200); 2]
    );
    scope(|threads| {
        let (mut gate, mut closing, mut runner) = (shop.gate(1), shop.gate(2), shop.runner());
        shop.waiting(2, 0);
        let in_time = threads.spawn(|| shop.pay(&paid));
        shop.waiting(3, 0);
        closing.wait().unwrap();
        shop.waiting(2, 1);
        let late = threads.spawn(|| shop.pay(&closed));
        shop.waiting(2, 2);
        if kills_runner {
            runner.kill();
            // Longer than the interval of that check.
            sleep(Duration::from_millis(1_100));
        }
        gate.wait().unwrap();
        assert_eq!(
            (in_time.join().unwrap(), late.join().unwrap()),
            (Some(200), Some(409))
        );
        if !kills_runner {
            shop.check();
            runner.stop();
        }
    });
}

/// A customer who pays at once, near the timeout, or never. Some repeat a request that got no answer.
fn buys(shop: &Shop, order: &str, mut rng: SeededRng) {
    let (tries, quantity) = (rng.in_range(1..=3), rng.in_range(1..=5) as i64);
    let near = rng.in_range(TIMEOUT_MS - 150..=TIMEOUT_MS);
    let pays_after = [None, Some(0), Some(near), Some(near)][rng.below(4) as usize];
    sleep(Duration::from_millis(rng.in_range(0..=80)));
    let Some(placed) = (0..tries).find_map(|_| shop.place(order, quantity)) else {
        return;
    };
    assert_eq!(placed, 200, "{order}");
    let Some(pause) = pays_after else { return };
    let state = format!("select state from orders where id = '{order}'");
    eventually("the stock is reserved", || {
        (shop.db.sql(&state) != "new").then_some(())
    });
    sleep(Duration::from_millis(pause));
    let paid = (0..tries).find_map(|_| shop.pay(order));
    assert!(matches!(paid, None | Some(200 | 409)), "{order}: {paid:?}");
}

fn example() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/checkout")
}

struct Shop {
    app: RwLock<App>,
    here: Hourhand,
    db: Database,
    /// For each order that was acknowledged, the statuses of its payments. `None` is a request without an answer.
    answers: Mutex<BTreeMap<String, Vec<Option<u16>>>>,
}

impl Shop {
    fn new(store: &str) -> Self {
        let here = Hourhand::new(store, &[]);
        fs::create_dir(here.dir.path().join("order")).unwrap();
        for file in ["hourhand.toml", "order/order.py", "handlers/order.toml"] {
            fs::copy(example().join(file), here.dir.path().join(file)).unwrap();
        }
        let module = build(&here.dir.path().join("order/order.py")).unwrap();
        fs::rename(module, here.dir.path().join("handlers/order.wasm")).unwrap();
        let mut db = DatabaseKind::Postgres.prepare();
        db.start();
        db.sql(&fs::read_to_string(example().join("schema.sql")).unwrap());
        db.sql(&format!(
            "delete from products; insert into products select generate_series(0, 3), {STOCK}"
        ));
        db.sql(SLOW_COMMITS);
        let tables = here
            .command(&["database", "schema", "shop"])
            .env("SHOP_URL", db.url())
            .output();
        db.sql(&String::from_utf8(tables.unwrap().stdout).unwrap());
        Self {
            app: App::start(&here, &db).into(),
            here,
            db,
            answers: Mutex::default(),
        }
    }

    /// If it is killed, the next runner takes its jobs at its start.
    fn runner(&self) -> Runner {
        self.here
            .runner_with(&["--lease", "5m"], &[("SHOP_URL", &self.db.url())])
    }

    /// Holds an advisory lock until `wait` closes the client's input.
    fn gate(&self, lock: u8) -> Child {
        let mut gate = self.db.spawn_client();
        writeln!(
            gate.stdin.as_ref().unwrap(),
            "select pg_advisory_lock({lock});"
        )
        .unwrap();
        BufReader::new(gate.stdout.as_mut().unwrap())
            .read_line(&mut String::new())
            .unwrap();
        gate
    }

    fn waiting(&self, at_gates: usize, for_rows: usize) {
        eventually("sessions wait", || {
            let locks = self
                .db
                .sql("select locktype from pg_locks where not granted");
            let count = |kind| locks.matches(kind).count();
            (count("advisory") == at_gates && count("transactionid") >= for_rows).then_some(())
        });
    }

    fn place(&self, order: &str, quantity: i64) -> Option<u16> {
        let body = json!({"product": (quantity % 4).to_string(), "quantity": quantity}).to_string();
        let status = self.request(&format!("PUT /orders/{order}"), &body);
        if status == Some(200) {
            self.answers
                .lock()
                .unwrap()
                .entry(order.to_owned())
                .or_default();
        }
        status
    }

    fn pay(&self, order: &str) -> Option<u16> {
        let status = self.request(&format!("POST /orders/{order}/payment"), "");
        self.answers
            .lock()
            .unwrap()
            .entry(order.to_owned())
            .and_modify(|seen| seen.push(status));
        status
    }

    /// The status, or `None` if the application was killed before it answered.
    fn request(&self, line: &str, body: &str) -> Option<u16> {
        // Under the lock: the port of a killed application may belong to another test.
        let mut stream = TcpStream::connect(&self.app.read().unwrap().address).ok()?;
        stream.set_read_timeout(Some(PATIENCE * 3)).unwrap();
        let request = format!(
            "{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.split(' ').nth(1)?.parse().ok()
    }

    /// Waits until all jobs have ended. Compares the orders with the answers, the events, the stock and the jobs.
    fn check(&self) {
        // A commit that a killed application has sent can still be on its way.
        let open = "select count(*) from pg_stat_activity where application_name = 'checkout'";
        eventually("the application is idle", || {
            (self.db.admin(open) == "0").then_some(())
        });
        let unsent = "select job, error from hourhand_outbox where state <> 1";
        eventually("all rows are sent", || {
            self.db.sql(unsent).is_empty().then_some(())
        });
        let orders = self.db.sql("select 'order-' || id from orders order by id");
        let ids: Vec<&str> = orders.lines().collect();
        let mut jobs = eventually("all jobs have ended", || {
            let jobs = self.here.all_jobs(&[]);
            // Three crashes in a row make a dead letter.
            for job in jobs.iter().filter(|job| job["state"] == "dead") {
                assert_eq!(job["error"]["reason"], "lost", "{job:#}");
                self.here
                    .ok(&["dead", "retry", job["id"].as_str().unwrap()]);
            }
            // A list is no snapshot: a job that changes its state meanwhile can be missing in it.
            let ended = jobs.iter().all(|job| job["state"] == "completed");
            (ended && jobs == self.here.all_jobs(&[])).then_some(jobs)
        });
        jobs.retain(|job| !job["id"].as_str().unwrap().contains('@'));
        jobs.sort_by_key(|job| job["id"].as_str().map(str::to_owned));
        assert_eq!(
            jobs.iter()
                .map(|job| job["id"].as_str().unwrap())
                .collect::<Vec<_>>(),
            ids
        );

        let mut answers = self.answers.lock().unwrap().clone();
        let unanswered = answers
            .values()
            .flatten()
            .filter(|status| status.is_none())
            .count();
        let refused = answers
            .values()
            .filter(|seen| seen.contains(&Some(409)))
            .count();
        let reclaimed = jobs
            .iter()
            .filter(|job| job["history"].to_string().contains("reclaimed"))
            .count();
        println!(
            "{} orders, {} acknowledged; {reclaimed} jobs reclaimed",
            ids.len(),
            answers.len()
        );
        println!("payments: {refused} refused, {unanswered} unanswered");
        let stories = self.db.rows(
            "select id, state, (select string_agg(event, ' ' order by event) from events where order_id = id)
            from orders",
        );
        for story in stories {
            let seen = answers.remove(&story[0]).unwrap_or_default();
            let (taken, refused) = (seen.contains(&Some(200)), seen.contains(&Some(409)));
            let is_right = match (story[1].as_str(), story[2].as_str()) {
                ("shipped", "paid placed reserved shipped") => {
                    !refused && (taken || seen.contains(&None))
                }
                ("closed", "closed placed reserved") | ("sold out", "placed sold out") => !taken,
                _ => false,
            };
            assert!(is_right, "{story:?} after the payments {seen:?}");
        }
        assert!(
            answers.is_empty(),
            "acknowledged orders are missing: {answers:?}"
        );
        let sold = self
            .db
            .number("select sum(quantity) from orders where state = 'shipped'");
        assert_eq!(
            self.db.number("select sum(stock) from products"),
            4 * STOCK - sold
        );
    }
}

/// The application's process. Killed when dropped.
struct App {
    child: Child,
    address: String,
    log: PathBuf,
}

impl App {
    fn start(here: &Hourhand, db: &Database) -> Self {
        let log = here.dir.path().join("app.log");
        let child = Command::new(python())
            .arg(example().join("app.py"))
            .arg("127.0.0.1:0")
            .env_clear()
            .env("PYTHONPATH", example().join("../../sdk/python"))
            .env("PGAPPNAME", "checkout")
            .env("SHOP_URL", db.url())
            .env("ORDER_TIMEOUT", format!("{TIMEOUT_MS}ms"))
            .stderr(File::create(&log).unwrap())
            .spawn();
        let mut app = Self {
            child: child.unwrap(),
            address: String::new(),
            log,
        };
        app.address = eventually("the application listens", || {
            assert_eq!(app.child.try_wait().unwrap(), None);
            let log = fs::read_to_string(&app.log).ok()?;
            Some(
                log.split_once("listening on ")?
                    .1
                    .split_once('\n')?
                    .0
                    .to_owned(),
            )
        });
        app
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            println!(
                "--- log of the application ---\n{}",
                fs::read_to_string(&self.log).unwrap_or_default()
            );
        }
    }
}
