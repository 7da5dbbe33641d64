//! The files that users wrote for the third release: settings, manifests and test cases.

use serde_json::json;

use super::super::tables::BOOKINGS;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::released::answers::assert_answer;
use hourhand_harness::released::third::reply;
use hourhand_harness::released::{THIRD, VARIABLES, database, is_outbox_drained};
use hourhand_harness::servers::mock_http::MockHttpServer;
use hourhand_harness::waiting::eventually;

#[test]
fn settings_manifests_and_cases_with_every_key_mean_the_same() {
    let here = Hourhand::new("sqlite://jobs.db", &[]);
    let application = MockHttpServer::start(reply);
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
        || {
            let is_read = is_outbox_drained(&here);
            (is_read && here.json(&["cron", "list"])["items"][0].is_object()).then_some(())
        },
    );
    for id in ["booked", "notified", "reported"] {
        here.job_in(id, "completed");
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
        let alert = application.requests().pop().expect("an alert");
        assert_answer(format, &json!({"keys": keys}), &text(&alert.body));
    }
}
