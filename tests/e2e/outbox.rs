//! The outbox table, on real databases. This file has the set-up: a [`Shop`] with that table, and the application's side of it.

mod bad_rows;
mod cancels;
mod faults;
mod holds;
mod ids;
mod losses;
mod model;
mod operating;
mod order;
mod owners;
mod resends;
mod results;
mod rotation;
mod rules;
mod runners;
mod tables;
mod writers;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout};

use serde_json::{Value, json};

use crate::databases::shop::{PATIENCE, Shop, job};
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::Database;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::poll;

/// The setting, for [`Shop::configure`]. Kinds that begin with `order_` have no handler, so their jobs wait.
const OUTBOX: &str = "outbox = { kinds = ['write', 'autocommit', 'echo', 'order_*'] }";
/// The same, where a busy machine must not end a hold.
const HOLDING: &str = "outbox = { kinds = ['write', 'echo', 'order_*'], hold = '1h' }";

const WAITING: i64 = 0;
const SENT: i64 = 1;
const REFUSED: i64 = 2;

/// The columns `action` and `job`.
type Row = (&'static str, String);

fn enqueue(job: impl ToString) -> Row {
    ("enqueue", job.to_string())
}

fn cancel(id: &str) -> Row {
    ("cancel", json!({"id": id}).to_string())
}

fn reschedule(id: &str, delay: &str) -> Row {
    ("reschedule", json!({"id": id, "delay": delay}).to_string())
}

/// A job that waits for an hour.
fn order(id: &str) -> Value {
    json!({"kind": "order_close", "id": id, "delay": "1h"})
}

impl Shop {
    /// A shop with an empty outbox table, which its next runner drains.
    fn with_outbox(store: StoreKind, db: Database) -> Self {
        println!("database {:?}, store {store:?}", db.kind);
        let shop = Self::new(store, db);
        shop.db
            .sql(hourhand_sql::outbox::schema(shop.db.kind.dialect()));
        shop.configure(OUTBOX);
        shop
    }

    /// A runner without the setting `outbox`.
    fn plain_runner(&self) -> Runner {
        let settings = std::fs::read_to_string(self.here.dir.path().join("hourhand.toml")).unwrap();
        std::fs::write(
            self.here.dir.path().join("plain.toml"),
            settings.replace("\noutbox =", "\n#"),
        )
        .unwrap();
        self.here
            .runner(&["--lease", "5m", "--config", "plain.toml"])
    }

    /// A job of the kind `write` or `autocommit` that adds its id to `writes`.
    fn writing(&self, kind: &str, id: &str) -> Value {
        job(kind, id, &[self.write_as(id)])
    }

    fn literal(&self, text: &str) -> String {
        format!(
            "'{}'",
            text.replace('\'', "''")
                .replace('\\', self.pick(r"\", r"\\", r"\"))
        )
    }

    /// The SQL for the time so many seconds ago.
    fn ago(&self, seconds: u32) -> String {
        self.pick(
            format!("clock_timestamp() - interval '{seconds} seconds'"),
            format!("now(3) - interval {seconds} second"),
            format!("strftime('%Y-%m-%d %H:%M:%f', 'now', '-{seconds} seconds')"),
        )
    }

    /// The statement that inserts these rows.
    fn insertion(&self, rows: &[Row]) -> String {
        let values = rows
            .iter()
            .map(|(action, job)| format!("('{action}', {})", self.literal(job)));
        format!(
            "insert into hourhand_outbox (action, job) values {};",
            values.collect::<Vec<_>>().join(", ")
        )
    }

    /// Commits these rows together.
    fn insert(&self, rows: &[Row]) {
        self.db.sql(&self.insertion(rows));
    }

    fn rows_in(&self, state: i64) -> i64 {
        self.db.number(&format!(
            "select count(*) from hourhand_outbox where state = {state}"
        ))
    }

    /// Waits until no committed row waits.
    #[track_caller]
    fn drained(&self) {
        let done = poll(small_or_full(PATIENCE, PATIENCE * 5), || {
            (self.rows_in(WAITING) == 0).then_some(())
        });
        let first = "select seq, action, substr(job, 1, 200) from hourhand_outbox where state = 0 order by seq";
        assert!(
            done.is_some(),
            "rows still wait:\n{}",
            self.db.sql(&format!("{first} limit 5"))
        );
    }

    /// Commits these rows, and waits until a runner has taken them.
    #[track_caller]
    fn send(&self, rows: &[Row]) {
        self.insert(rows);
        self.drained();
    }

    /// The errors of the refused rows, by `seq`.
    fn refusals(&self) -> BTreeMap<i64, String> {
        let line_break = self.pick("chr(10)", "char(10)", "char(10)");
        let query = format!(
            "select seq, replace(error, {line_break}, ' ') from hourhand_outbox where state = {REFUSED}"
        );
        self.db
            .rows(&query)
            .into_iter()
            .map(|row| (row[0].parse().unwrap(), row[1].clone()))
            .collect()
    }

    /// A connection of the application. On a server, [`assert_no_writer_has_waited`](Self::assert_no_writer_has_waited) covers it.
    fn writer(&self) -> Writer {
        let mut client = self.db.spawn_client();
        let answers = BufReader::new(client.stdout.take().unwrap());
        let mut writer = Writer { client, answers };
        writer.run(self.pick(
            "set role none; set log_lock_waits = on; set deadlock_timeout = 1; set lock_timeout = '30s';",
            "set innodb_lock_wait_timeout = 0, lock_wait_timeout = 0;",
            "",
        ));
        writer
    }

    /// MariaDB fails a writer that would wait for a lock. PostgreSQL logs it, because writers that grow the table wait for each other.
    #[track_caller]
    fn assert_no_writer_has_waited(&self) {
        let log = self.db.log();
        let is_wait = |line: &&str| {
            line.contains("still waiting for") && !line.contains("extension of relation")
        };
        assert_eq!(log.lines().find(is_wait), None);
    }
}

/// The database's client program, which keeps its connection and its transaction between calls.
struct Writer {
    client: Child,
    answers: BufReader<ChildStdout>,
}

impl Writer {
    /// Runs statements that return no rows. False if one fails: the client has then printed the error, and ended.
    fn tries(&mut self, statements: &str) -> bool {
        let mut answer = String::new();
        writeln!(
            self.client.stdin.as_ref().unwrap(),
            "{statements}\nselect 'done';"
        )
        .is_ok()
            && self.answers.read_line(&mut answer).is_ok()
            && answer == "done\n"
    }

    #[track_caller]
    fn run(&mut self, statements: &str) {
        assert!(
            self.tries(statements),
            "the application's statements failed: {statements:.500}"
        );
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.client.kill();
        let _ = self.client.wait();
    }
}
