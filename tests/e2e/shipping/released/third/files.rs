//! The files that users wrote for the third release: settings, manifests, test cases, and the tables in their databases.

use std::fs;

use serde_json::{Value, json};

use super::super::fixtures::{SOON, THIRD, VARIABLES, assert_answer};
use super::shop::{column, database, reply};
use hourhand_harness::backing::SqliteFile;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::web::Web;
use hourhand_harness::waiting::eventually;

const BOOKINGS: &str = "create table bookings (job text not null, customer text not null);";

#[test]
fn settings_manifests_and_cases_with_every_key_mean_the_same() {
    let (here, application) = (Hourhand::new("sqlite://jobs.db", &[]), Web::start(reply));
    let directory = here.dir.path();
    let blanks = [
        ("@DIR@", directory.to_str().expect("a path")),
        ("@PORT@", &application.port().to_string()),
    ];
    THIRD.copy("files", directory, &blanks);
    // The settings refuse the queues of the last two rows.
    let rows = r#"create table customers (name text);
        insert into hourhand_outbox (job) values
            ('{"kind": "order_book", "id": "booked", "queue": "orders", "payload": {"id": "a", "customer": "ada"}}'),
            ('{"kind": "order_notify", "id": "notified", "queue": "orders"}'),
            ('{"kind": "order_book"}'), ('{"kind": "order_notify"}');"#;
    database(&here)
        .execute_batch(&[&THIRD.text("tables/sqlite.sql"), BOOKINGS, rows].concat())
        .expect("tables");

    here.ok(&["enqueue", "report", "--id", "reported"]);
    let mut runner = here.runner_with(&[], &VARIABLES);
    eventually(
        "the runner reads the outbox and stores the schedule",
        SOON,
        || {
            let is_read =
                column(&here, "select job from hourhand_outbox where state = 0").is_empty();
            (is_read && here.json(&["cron", "list"])["items"][0].is_object()).then_some(())
        },
    );
    for id in ["booked", "notified", "reported"] {
        here.job_in(id, "completed", SOON);
    }
    runner.stop();
    THIRD.assert_answers(&here, "files");

    let succeeds = |args: &[&str], variables: &[(&str, &str)]| {
        let output = here
            .command(args)
            .envs(VARIABLES)
            .envs(variables.iter().copied())
            .output()
            .expect("run");
        assert!(
            output.status.success(),
            "{args:?} with {variables:?}: {}",
            text(&output.stderr)
        );
    };
    succeeds(
        &["handler", "run", "handlers/report.sql"],
        &[("HOURHAND_TRIAL_DATABASES", "reports")],
    );
    for (format, keys) in THIRD
        .json("alert-formats.json")
        .as_object()
        .expect("formats")
    {
        let has_secret = !["slack", "teams", "google_chat", "wecom"].contains(&format.as_str());
        let secret = if has_secret {
            "a-secret-for-alerts"
        } else {
            ""
        };
        succeeds(
            &["alerts", "test"],
            &[
                ("HOURHAND_ALERT_FORMAT", format),
                ("HOURHAND_ALERT_SECRET", secret),
            ],
        );
        let alert = application.seen().pop().expect("an alert");
        assert_answer(format, &json!({"keys": keys}), &text(&alert.body));
    }
}

/// The tables of SQLite are in the other tests.
fn the_released_tables_take_a_row_and_a_receipt(kind: DatabaseKind, tables: &str) {
    let (store, mut shop) = (SqliteFile::new(), kind.prepare());
    shop.start();
    let job = json!({"kind": "book", "id": "one", "payload": {"customer": {"name": "ada"}}});
    shop.sql(&format!(
        "{}{BOOKINGS} insert into hourhand_outbox (job) values ('{job}');",
        THIRD.text(tables)
    ));
    let here = Hourhand::new(&store.url(), &[]);
    let settings = shop.settings() + "outbox.kinds = [\"book\"]\n";
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
    for file in ["handlers/book.sql", "handlers/book.toml"] {
        THIRD.copy(file, &here.dir.path().join(file), &[]);
    }

    let _runner = here.runner(&[]);
    eventually("the row is sent", SOON, || {
        (shop.number("select state from hourhand_outbox") == 1).then_some(())
    });
    let job = here.job_in("one", "completed", SOON);
    let result: Value =
        serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(result["rows"], json!([{"bookings": 1}]));
    assert_eq!(shop.number("select count(*) from hourhand_receipts"), 1);
}

#[test]
fn the_released_tables_work_on_postgres() {
    the_released_tables_take_a_row_and_a_receipt(DatabaseKind::Postgres, "tables/postgres.sql");
}

#[test]
fn the_released_tables_work_on_mariadb() {
    the_released_tables_take_a_row_and_a_receipt(DatabaseKind::MariaDb, "tables/mysql.sql");
}
