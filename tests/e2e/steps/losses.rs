//! A steady stream of events and cancels from an outbox table, while the store loses its last writes again and again. The
//! rows that the workflows write are the judge.

use std::collections::BTreeMap;

use redis::Commands;
use serde_json::{Value, json};

use super::acceptance::with_database;
use super::{Sagas, event, saga};
use crate::databases::shop::with;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::servers::proxy::RequestAction;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::servers::sentinel::SentinelGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::{PATIENCE, eventually, poll};
use hourhand_store::run::StoredWorkflowRun;

on_both_stores! {
    events_arrive_once_in_order_and_cancels_hold_through_losses
    a_run_whose_steps_were_just_lost_takes_no_event_from_before_them
    after_a_loss_a_parked_workflow_still_drops_repeated_rows
    a_resent_cancel_that_had_found_no_job_ends_only_a_job_from_an_earlier_row
    a_resend_without_a_loss_ends_no_workflow_that_was_enqueued_directly
    an_earlier_row_for_another_queue_does_not_reopen_a_cancel
}

/// The workflows that get events.
const ACCOUNTS: usize = 4;
/// How many events of each account may be sent and not yet booked.
const BACKLOG_MAX: usize = 3;
/// The rounds of the stream between a backup and the loss of all that came after it.
const LOST_ROUNDS: usize = 5;

/// An application with two runners. Each round sends an event to each account, starts an endless loop, and cancels the
/// loop of the round before.
struct Stream {
    sagas: Sagas,
    db: Database,
    runners: Vec<Runner>,
    rounds: usize,
}

impl Stream {
    /// Starts the accounts. `url` names a store in place of that of `sagas`.
    fn begin(store: StoreKind, url: Option<String>) -> Self {
        let db = small_or_full(DatabaseKind::Sqlite, DatabaseKind::Postgres).start();
        db.sql("create table bookings (account text, event integer); create table turns (job text, turn text)");
        db.sql(hourhand_sql::outbox::schema(db.kind.dialect()));

        let mut sagas = Sagas::on(store.start_durable(), Some(&db));
        if let Some(url) = url {
            sagas.here.store = url;
        }
        let outbox = "outbox = { kinds = ['saga'], hold = '1h' }";
        sagas.here.settings(&format!("{}\n{outbox}", db.settings()));

        let runners = vec![sagas.here.runner(&[]), sagas.here.runner(&[])];
        let stream = Self {
            sagas,
            db,
            runners,
            rounds: 0,
        };

        // Each workflow books two events, and hands over.
        let book = json!({"step": "book", "sql": "insert into bookings values ('{id}', {event})"});
        let turn = json!([{"wait": "paid", "then": [book], "times": 2}]);
        let accounts = (0..ACCOUNTS).map(|number| ("enqueue", endless(&account_id(number), &turn)));
        stream.insert(accounts.collect());
        stream
    }

    fn insert(&self, rows: Vec<(&str, Value)>) {
        let to_values = |(action, job): (&str, Value)| {
            format!("('{action}', '{}')", job.to_string().replace('\'', "''"))
        };
        let values = Vec::from_iter(rows.into_iter().map(to_values));
        self.db.sql(&format!(
            "insert into hourhand_outbox (action, job) values {}",
            values.join(", ")
        ));
    }

    fn advance(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.wait_until_booked(self.rounds.saturating_sub(BACKLOG_MAX));
            let round = self.rounds;
            self.rounds += 1;

            let payment = |number| json!({"kind": "saga", "to": account_id(number), "event": "paid", "event_id": round.to_string(), "payload": round});
            let mut rows = Vec::from_iter((0..ACCOUNTS).map(|number| ("enqueue", payment(number))));

            let turn =
                json!([{"step": "turn", "sql": "insert into turns values ('{id}', '{key}')"}]);
            rows.push(("enqueue", endless(&loop_id(round), &turn)));
            rows.extend(round.checked_sub(1).map(cancel_loop));
            self.insert(rows);
        }
    }

    /// Plays the rounds that the store is about to lose. It returns when their rows are sent, and their events in flight.
    ///
    /// A test's store can be back so soon that a drainer's turn spans the loss without an error. So no turn is left open.
    fn advance_until_loss(&mut self) {
        self.advance(LOST_ROUNDS);
        wait_until_sent(&self.db);
    }

    /// The events that each account has booked, in the order of their rows.
    fn bookings(&self) -> BTreeMap<String, Vec<usize>> {
        let place = small_or_full("rowid", "xmin::text::bigint");
        let query = format!("select account, event from bookings order by {place}");

        let mut bookings: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for row in self.db.rows(&query) {
            let events = bookings.entry(row[0].clone()).or_default();
            events.push(row[1].parse().unwrap());
        }
        bookings
    }

    /// Waits until each account has booked `count` events. Fails at the first booking that is out of order.
    #[track_caller]
    fn wait_until_booked(&self, count: usize) {
        let booked = poll(PATIENCE, || {
            let bookings = self.bookings();
            for (account, events) in &bookings {
                assert_eq!(*events, Vec::from_iter(0..events.len()), "{account}");
            }

            let booked_by = |number| bookings.get(&account_id(number)).map_or(0, Vec::len);
            (0..ACCOUNTS)
                .all(|number| booked_by(number) >= count)
                .then_some(())
        });
        assert!(
            booked.is_some(),
            "expected {count} bookings each, got {:?}\n{}",
            self.bookings(),
            self.logs()
        );
    }

    /// The loops that have a waiting or running job.
    fn open_loops(&self) -> Vec<Value> {
        let mut open = self
            .sagas
            .here
            .all_jobs(&["--state", "scheduled,ready,blocked,running"]);
        open.retain(|job| job["id"].as_str().unwrap().starts_with("loop-"));
        open
    }

    fn finish_and_check(self) {
        self.insert(vec![cancel_loop(self.rounds - 1)]);
        self.wait_until_booked(self.rounds);

        // A list is no snapshot, so a loop that goes on may be missing in one.
        let turns = || self.db.number("select count(*) from turns");
        let ended = poll(PATIENCE, || {
            let before = turns();
            let is_idle = (0..3).all(|_| self.open_loops().is_empty());
            (is_idle && turns() == before).then_some(())
        });
        assert!(
            ended.is_some(),
            "loops go on: {:#}\n{}",
            json!(self.open_loops()),
            self.logs()
        );

        let repeated = self
            .db
            .rows("select job from turns group by job, turn having count(*) > 1");
        assert_eq!(repeated, Vec::<Vec<String>>::new());
        assert!(turns() > 0);

        let all_events = Vec::from_iter(0..self.rounds);
        let expected = (0..ACCOUNTS).map(|number| (account_id(number), all_events.clone()));
        assert_eq!(self.bookings(), BTreeMap::from_iter(expected));
        assert!(self.logs().contains("the store may have lost rows"));
    }

    fn logs(&self) -> String {
        self.runners.iter().map(Runner::log).collect()
    }
}

fn wait_until_sent(db: &Database) {
    let waiting_rows = "select count(*) from hourhand_outbox where state = 0";
    eventually("the rows are sent", || {
        (db.number(waiting_rows) == 0).then_some(())
    });
}

fn account_id(number: usize) -> String {
    format!("account-{number}")
}

fn loop_id(round: usize) -> String {
    format!("loop-{round}")
}

fn endless(id: &str, turn: &Value) -> Value {
    saga(id, json!([{"forever": turn}]))
}

fn cancel_loop(round: usize) -> (&'static str, Value) {
    ("cancel", json!({"kind": "saga", "id": loop_id(round)}))
}

fn events_arrive_once_in_order_and_cancels_hold_through_losses(store: StoreKind) {
    let mut stream = Stream::begin(store, None);
    stream.advance(BACKLOG_MAX + 1);

    for _ in 0..small_or_full(4, 30) {
        stream.advance(2);
        let backup = stream.sagas.store.backup();
        stream.advance_until_loss();
        stream.sagas.store.restore(&backup);
    }
    stream.finish_and_check();
}

#[test]
fn events_and_cancels_hold_when_a_shard_loses_data() {
    let mut cluster = Cluster::start();
    let mut stream = Stream::begin(StoreKind::Sqlite, Some(cluster.url()));
    stream.sagas.here.ok(&["shards", "set", "3"]);
    stream.sagas.here.ok(&["shards", "buckets", "saga", "3"]);
    stream.advance(BACKLOG_MAX + 3);

    let shard_0 = &mut cluster.nodes[2];
    shard_0.ask(&["SAVE"]);
    stream.advance_until_loss();
    shard_0.restart();

    stream.advance(2);
    stream.finish_and_check();
}

#[test]
fn events_and_cancels_hold_when_a_sentinel_promotes_a_stale_replica() {
    let mut watched = SentinelGroup::start(1);
    let mut stream = Stream::begin(StoreKind::Sqlite, Some(watched.url(None)));
    stream.advance(BACKLOG_MAX + 3);

    watched.detach_replica();
    stream.advance_until_loss();
    let old_primary = watched.servers[0].port();
    watched.servers[0].kill();
    watched.wait_for_new_primary(old_primary);

    stream.advance(2);
    stream.finish_and_check();
}

/// The runner has read its stored decision, and no call fails. So only the completion itself can notice the loss.
#[test]
fn an_event_that_is_lost_just_before_its_completion_is_delivered_again() {
    let server = RedisServer::start();
    let links = ProxyGroup::to(server.port(), 1);
    let proxy = links.proxy(0);
    let mut redis = server.client();

    let sagas = Sagas::on(TestStore::Redis(server), None);
    let _runner = sagas.here.runner(&["--store", &proxy.url()]);
    sagas.enqueue(&[saga("order", json!([{"sleep": "rest"}, {"wait": "paid"}]))]);
    sagas.parked("order", 1);

    let [bucket]: [String; 1] = redis.keys("*state:hourhand.steps").unwrap();
    let entries_before_event: Vec<(String, Vec<u8>)> = redis.hgetall(&bucket).unwrap();
    let [sizes]: [String; 1] = redis.keys("*:holdings").unwrap();
    let sizes_before_event: Vec<(String, String)> = redis.hgetall(&sizes).unwrap();

    // Without its separator, the word would also match the source of a script.
    proxy.filter_requests(|piece| {
        let request = String::from_utf8_lossy(piece);
        if request.contains("@@decision") && request.contains("\u{1f}completed") {
            RequestAction::Hold
        } else {
            RequestAction::Forward
        }
    });
    sagas.enqueue(&[event("order", "paid", 450)]);
    eventually("the completion is sent", || proxy.holds().then_some(()));

    let entries_with_event: usize = redis.hlen(&bucket).unwrap();
    assert!(entries_with_event > entries_before_event.len());
    () = redis.del(&bucket).unwrap();
    () = redis.hset_multiple(&bucket, &entries_before_event).unwrap();
    () = redis.hset_multiple(&sizes, &sizes_before_event).unwrap();
    proxy.filter_requests(|_| RequestAction::Forward);
    proxy.hold(false, false);

    assert_eq!(sagas.result("order@paid"), "delivered");
    sagas.here.ok(&["job", "wake", "order"]);
    assert_eq!(sagas.result("order")[1], 450);
}

/// The loss comes between an attempt's two reads: that of its steps, and that of its events.
fn a_run_whose_steps_were_just_lost_takes_no_event_from_before_them(store: StoreKind) {
    let mut sagas = Sagas::on(store.start_durable(), None);
    let mut runner = sagas.here.runner(&[]);
    let turn = json!([{"wait": "paid"}, {"wait": "shipped"}]);
    sagas.enqueue(&[with(endless("account", &turn), "delay", "1h")]);
    sagas.enqueue(&[event("account", "paid", 450)]);
    assert_eq!(sagas.result("account@paid"), "delivered");
    let backup = sagas.store.backup();

    // The first run reads the payment and hands over. The second one waits for another payment.
    sagas.here.ok(&["job", "retry", "account"]);
    sagas.parked("account", 2);
    sagas.enqueue(&[event("account", "shipped", 1)]);
    eventually("the second run waits", || {
        (sagas.steps("account").len() == 1).then_some(())
    });
    runner.stop();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut second_run = runtime.block_on(async {
        let store = sagas.store.open();
        let views = store.find(None, &"account".parse().unwrap()).await.unwrap();
        StoredWorkflowRun::of(&*store, &views[0].job).await.unwrap()
    });
    sagas.store.restore(&backup);
    runtime.block_on(async {
        let store = sagas.store.open();
        second_run.catch_up(&*store, 0).await.unwrap();
    });

    assert_eq!(second_run.steps[0].event(), None);
}

fn after_a_loss_a_parked_workflow_still_drops_repeated_rows(store: StoreKind) {
    let (mut sagas, db) = with_database(store);
    db.sql(hourhand_sql::outbox::schema(db.kind.dialect()));
    let outbox = "outbox = { kinds = ['saga'] }";
    sagas.here.settings(&format!("{}\n{outbox}", db.settings()));

    let workflow = with(
        saga("customer", json!([{"sleep": "month"}])),
        "id_until",
        "ended",
    );
    let insert_row = || {
        db.sql(&format!(
            "insert into hourhand_outbox (job) values ('{workflow}')"
        ))
    };
    let wait_for_results = || {
        wait_until_sent(&db);
        db.rows("select result from hourhand_outbox order by seq")
    };

    let mut runner = sagas.here.runner(&[]);
    insert_row();
    wait_for_results();
    sagas.parked("customer", 1);
    let backup = sagas.store.backup();
    insert_row();
    wait_for_results();
    runner.stop();
    sagas.store.restore(&backup);

    // The first of these rows shares a batch with the resent one.
    insert_row();
    let _runner = sagas.here.runner(&[]);
    wait_for_results();
    insert_row();
    assert_eq!(
        wait_for_results().concat(),
        ["created", "kept", "kept", "kept"]
    );
}

/// Workflows that sleep for ever, and an outbox table that may enqueue and cancel them.
struct Sleepers {
    sagas: Sagas,
    db: Database,
}

impl Sleepers {
    fn new(store: StoreKind) -> Self {
        let (sagas, db) = with_database(store);
        db.sql(hourhand_sql::outbox::schema(db.kind.dialect()));
        let outbox = "outbox = { kinds = ['saga'] }";
        sagas.here.settings(&format!("{}\n{outbox}", db.settings()));

        Self { sagas, db }
    }

    fn job(id: &str) -> Value {
        endless(id, &json!([{"sleep": "month"}]))
    }

    fn send(&self, action: &str, job: &Value) {
        self.db.sql(&format!(
            "insert into hourhand_outbox (action, job) values ('{action}', '{job}')"
        ));
        wait_until_sent(&self.db);
    }

    fn start(&self, id: &str) {
        self.send("enqueue", &Self::job(id));
        self.sagas.parked(id, 1);
    }

    fn cancel(&self, id: &str) {
        self.send("cancel", &json!({"kind": "saga", "id": id}));
    }

    fn hand_over(&self, id: &str) {
        let enqueued_at = || self.sagas.here.job(id)["enqueued_at"].clone();
        let first_run = enqueued_at();

        self.sagas.here.ok(&["job", "wake", id]);
        eventually("the workflow hands over", || {
            (enqueued_at() != first_run).then_some(())
        });
        self.sagas.parked(id, 1);
    }

    fn purge(&self) {
        self.sagas.here.ok(&["queue", "purge", "saga", "--yes"]);
    }

    /// Starts a runner, which sends all rows again.
    fn resend(&self) -> Runner {
        self.db.sql("update hourhand_outbox set state = 0");
        let runner = self.sagas.here.runner(&[]);
        wait_until_sent(&self.db);
        runner
    }

    fn cancel_results(&self) -> Vec<String> {
        let query = "select result from hourhand_outbox where action = 'cancel' order by seq";
        self.db.rows(query).concat()
    }
}

/// A purge stands for a shard that loses the jobs, and a backup for the runners that restore them after their cancels.
fn a_resent_cancel_that_had_found_no_job_ends_only_a_job_from_an_earlier_row(store: StoreKind) {
    let mut sleepers = Sleepers::new(store);
    let mut runner = sleepers.sagas.here.runner(&[]);

    sleepers.cancel("started-later");
    for id in ["started-later", "first-run", "second-run"] {
        sleepers.start(id);
    }
    sleepers.hand_over("started-later");
    sleepers.hand_over("second-run");
    let backup = sleepers.sagas.store.backup();

    sleepers.purge();
    sleepers.cancel("first-run");
    sleepers.cancel("second-run");
    assert_eq!(sleepers.cancel_results(), ["not_found"; 3]);

    // The backup lacks this row, which shows the loss to the next runner.
    sleepers.start("lost");
    runner.stop();
    sleepers.sagas.store.restore(&backup);
    let _runner = sleepers.resend();

    assert_eq!(
        sleepers.cancel_results(),
        ["not_found", "cancelled", "cancelled"]
    );
    let here = &sleepers.sagas.here;
    assert_eq!(here.job("started-later")["state"], "scheduled");
    here.job_in("first-run", "cancelled");
    here.job_in("second-run", "cancelled");
}

fn a_resend_without_a_loss_ends_no_workflow_that_was_enqueued_directly(store: StoreKind) {
    let sleepers = Sleepers::new(store);
    let mut runner = sleepers.sagas.here.runner(&[]);
    sleepers.start("account");
    sleepers.purge();
    sleepers.cancel("account");

    sleepers.sagas.enqueue(&[Sleepers::job("account")]);
    sleepers.sagas.parked("account", 1);
    sleepers.hand_over("account");
    runner.stop();
    let _runner = sleepers.resend();

    assert_eq!(sleepers.cancel_results(), ["not_found"]);
    assert_eq!(sleepers.sagas.here.job("account")["state"], "scheduled");
}

fn an_earlier_row_for_another_queue_does_not_reopen_a_cancel(store: StoreKind) {
    let sleepers = Sleepers::new(store);
    let here = &sleepers.sagas.here;
    let mut runner = here.runner(&[]);
    let elsewhere = with(Sleepers::job("account"), "queue", "other");
    sleepers.send("enqueue", &with(elsewhere, "delay", "1h"));
    sleepers.send("cancel", &json!({"queue": "saga", "id": "account"}));

    sleepers.sagas.enqueue(&[Sleepers::job("account")]);
    runner.stop();
    let _runner = sleepers.resend();

    assert_eq!(sleepers.cancel_results(), ["not_found"]);
    assert!(here.all_jobs(&["--state", "cancelled"]).is_empty());
}
