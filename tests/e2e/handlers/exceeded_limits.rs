//! A limit doesn't multiply requests in silence. The server's count of requests is the judge.

use serde_json::{Value, json};

use crate::databases::shop::{sql, with};
use crate::databases::site::Site;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

struct Mailing {
    job: Value,
    mails: usize,
}

/// Runs a job with three attempts that sends 150 mails. `keys` go to the top of its manifest.
fn send_mails(keys: &str, skips_errors: bool) -> Mailing {
    let server = MockHttpServer::start(|_| MockReply::text("sent"));
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["mailing"]);
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8']");
    let manifest = format!(
        "{keys}\ntimeout = '10m'\nretry = {{ attempts = 3, base = '10ms' }}\nallow.http = ['{}']",
        server.url("")
    );
    here.manifest("mailing", &manifest);
    let _runner = here.runner(&[]);

    let payload = json!({"url": server.url("/"), "recipients": 150, "skips_errors": skips_errors});
    here.ok(&["enqueue", "mailing", &payload.to_string(), "--id", "j"]);
    let job = eventually("the job ends", || {
        Some(here.job("j")).filter(|job| !job["finished_at"].is_null())
    });

    Mailing {
        job,
        mails: server.requests().len(),
    }
}

#[test]
fn by_default_a_loop_sends_all_its_requests_once() {
    let Mailing { job, mails } = send_mails("", false);
    assert_eq!((&job["state"], mails), (&json!("completed"), 150));
}

#[test]
fn with_on_limit_retry_each_attempt_goes_up_to_the_limit() {
    for skips_errors in [false, true] {
        let keys = "on_limit = 'retry'\nallow.http_limits.requests = 3";
        let Mailing { job, mails } = send_mails(keys, skips_errors);
        assert_eq!((&job["state"], mails), (&json!("dead"), 9));
    }
}

#[test]
fn the_first_failure_is_permanent_and_names_its_limit() {
    for (key, limit) in [("requests", "3"), ("sent", "'3B'"), ("received", "'3B'")] {
        let keys = format!("allow.http_limits.{key} = {limit}");
        let Mailing { job, mails } = send_mails(&keys, false);

        assert_eq!(
            (&job["state"], &job["attempt"]),
            (&json!("dead"), &json!(1)),
            "{job:#}"
        );
        assert!(mails <= 3, "{mails}");
        let message = job["error"]["message"].as_str().unwrap();
        assert!(
            message.contains("at most 3") && !message.contains("after:"),
            "{message}"
        );
        assert!(
            message.contains(&format!("`{key}` in [allow.http_limits]")),
            "{message}"
        );
    }
}

#[test]
fn a_job_that_swallows_the_error_fails_permanently() {
    let Mailing { job, mails } = send_mails("allow.http_limits.requests = 3", true);

    assert_eq!((&job["state"], mails), (&json!("dead"), 3));
    let message = job["error"]["message"].as_str().unwrap();
    assert!(message.contains("ignored an exceeded limit"), "{message}");
}

#[test]
fn the_rule_covers_follow_up_jobs_and_a_swallowed_limit_that_prevents_the_commit() {
    let site = Site::new(DatabaseKind::Sqlite);
    let manifest = "timeout = '10m'\nretry = { attempts = 2, base = '10ms' }\n\
        allow = { sql.shop = 'write', enqueue = { kinds = ['mail'], jobs = 1 } }";
    site.here.manifest("sql_steps", manifest);
    site.here.install("sql_steps", "sql_steps");
    let _runner = site.here.runner(&[]);

    let many_rows = sql(
        "with recursive n(i) as (select 1 union all select i + 1 from n where i < 20000) select i from n",
    );
    let swallowed = |statement| with(statement, "swallow", true);
    let mail = json!({"do": "enqueue", "kind": "mail"});

    for (steps, attempts) in [
        (json!([mail, mail]), 1),
        (json!([many_rows]), 1),
        (json!([swallowed(many_rows)]), 1),
        (json!([swallowed(sql("select * from nowhere"))]), 2),
    ] {
        let job = site.job("sql_steps", &json!({"steps": steps}).to_string());
        assert_eq!(
            (&job["state"], &job["attempt"]),
            (&json!("dead"), &json!(attempts)),
            "{job:#}"
        );
    }
}
