//! Jobs wait for a database without using attempts, and `job show`, dashboard, doctor, metrics and alerts name it.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::web::dashboard::Browser;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::database::{DatabaseKind, PASSWORD};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::poll;

const LONG: Duration = Duration::from_secs(90);

on_both_stores! {
    jobs_wait_for_their_database_and_every_place_names_it
}

/// A runner, and the places that show why jobs wait.
struct Site<'a> {
    here: &'a Hourhand,
    runner: Runner,
    api: ApiClient,
}

/// Waits until a text has all these parts. It never has the password.
#[track_caller]
pub(crate) fn shows(parts: &[&str], text: impl Fn() -> String) {
    let mut last = String::new();
    let found = poll(LONG, || {
        last = text();
        assert!(!last.contains(PASSWORD), "{last}");
        parts.iter().all(|part| last.contains(part)).then_some(())
    });
    assert!(found.is_some(), "not all of {parts:#?} are in:\n{last}");
}

impl Site<'_> {
    /// Each job has a queue of its own, so that each has an alert of its own.
    fn enqueue(&self, kind: &str, id: &str, statement: &str) {
        let payload = json!({"steps": [{"do": "sql", "text": statement}]}).to_string();
        self.here
            .ok(&["enqueue", kind, &payload, "--id", id, "--queue", id]);
    }

    fn printed(&self, args: &[&str]) -> String {
        String::from_utf8(self.here.run(args).stdout).expect("UTF-8")
    }

    /// All places show that the job waits for `shop` in this state, with this cause.
    fn names_the_database(&self, id: &str, state: &str, cause: &str) {
        let (reason, wait) = (
            format!("{state}_database"),
            format!("database shop, which is {state} on one: "),
        );
        shows(&[&wait, cause], || self.printed(&["job", "show", id]));
        shows(&[&reason, &wait], || {
            self.here.job(id)["waits_for"].to_string()
        });
        shows(&[&reason, &wait], || {
            self.api.get(&format!("/v1/jobs/{id}")).text
        });
        shows(&[&format!("waits for {wait}"), cause], || {
            self.printed(&["doctor"])
        });
        let browser = Browser::sign_in(&self.api);
        shows(&[&format!("waits for {wait}"), cause], || {
            browser.get("/").text
        });
        let alert = format!("of queue {id}, overdue");
        let alerts = || {
            self.runner
                .log()
                .lines()
                .filter(|line| line.contains(&alert))
                .collect::<String>()
        };
        shows(&[&reason, &wait, cause], alerts);
        let up = format!(
            "hourhand_database_up{{database=\"shop\"}} {}\n",
            u8::from(state == "busy")
        );
        shows(&[&up], || self.api.get("/metrics").text);
        shows(&[], || self.runner.log());
        assert_eq!(self.here.job(id)["attempt"], 0);
        shows(&["200"], || self.api.get("/readyz").status.to_string());
    }

    #[track_caller]
    fn completes_at_its_first_attempt(&self, id: &str) {
        assert_eq!(self.here.job_in(id, "completed")["attempt"], 1);
    }
}

fn jobs_wait_for_their_database_and_every_place_names_it(on: StoreKind) {
    let (store, mut db) = (on.start(), DatabaseKind::Postgres.start());
    db.sql("create table marks (job text); create table gate (is_open boolean)");
    let here = Hourhand::patient(&store.url(), &["echo"]);
    fs::write(
        here.dir.path().join("hourhand.toml"),
        db.settings() + "connections = 1\n",
    )
    .expect("a file");
    for access in ["write", "read"] {
        here.manifest(
            access,
            &format!("timeout = '10m'\nallow.sql.shop = '{access}'"),
        );
        here.install("sql_steps", access);
    }
    let (runner, api) = runner_with_api(&here, &["--name", "one", "--alert-after", "1s"]);
    let site = Site {
        here: &here,
        runner,
        api,
    };
    let mark = |id: &str| site.enqueue("write", id, &format!("insert into marks values ('{id}')"));
    mark("first");
    site.completes_at_its_first_attempt("first");

    db.stop();
    mark("stopped");
    site.names_the_database("stopped", "unavailable", "cannot connect");
    here.ok(&["enqueue", "echo", "1", "--id", "no-database"]);
    site.completes_at_its_first_attempt("no-database");
    shows(&["database shop is unavailable: on one: "], || {
        site.printed(&["stats"])
    });
    shows(&["database shop is unavailable on one: "], || {
        site.printed(&["runner", "list"])
    });
    let listed = &here.json(&["runner", "list"])["items"][0];
    assert_eq!(
        (&listed["broken"], &listed["database_waits"][0]["kinds"]),
        (&json!([]), &json!(["read", "write"]))
    );
    // A tenant sees the reason, but not the cause, which names a server.
    let tenant = site
        .api
        .with_token(&here, "tenant", &["--role", "read", "--queues", "stopped"]);
    let seen = tenant.get("/v1/jobs/stopped").text + &Browser::sign_in(&tenant).get("/").text;
    assert!(
        seen.contains("unavailable_database") && seen.contains("a database is unavailable"),
        "{seen}"
    );
    assert!(!seen.contains("cannot connect"), "{seen}");
    db.start();
    site.completes_at_its_first_attempt("stopped");

    db.sql("drop table hourhand_receipts");
    mark("dropped");
    site.names_the_database(
        "dropped",
        "unavailable",
        "cannot use the table hourhand_receipts",
    );
    site.enqueue("read", "reader", "select 1");
    site.completes_at_its_first_attempt("reader");
    db.sql(&here.ok(&["database", "schema", "shop"]));
    site.completes_at_its_first_attempt("dropped");

    let until_open = "do $$ begin while not exists (select from gate) loop perform pg_sleep(0.1); end loop; end $$";
    site.enqueue("write", "slow", until_open);
    here.job_in("slow", "running");
    mark("behind");
    site.names_the_database("behind", "busy", "1 of 1 connections are in use");
    let pool = ["max", "open", "busy"]
        .map(|of| format!("hourhand_database_connections_{of}{{database=\"shop\"}} 1\n"));
    shows(&pool.each_ref().map(String::as_str), || {
        site.api.get("/metrics").text
    });
    db.sql("insert into gate values (true)");
    site.completes_at_its_first_attempt("behind");

    assert_eq!(
        db.sql("select job from marks order by job"),
        "behind\ndropped\nfirst\nstopped"
    );
    let waits =
        || -> Value { here.json(&["runner", "list"])["items"][0]["database_waits"].clone() };
    assert!(
        poll(LONG, || (waits() == json!([])).then_some(())).is_some(),
        "{}",
        waits()
    );
}
