//! Single rules for the jobs that share a core with endless loops.

use serde_json::{Value, json};

use hourhand_core::call_stack;
use hourhand_harness::api::api_of;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

use super::{RUST_ROUNDS, enqueue, wait_until_running};
use crate::web::dashboard::Browser;

const KIND: &str = "sql_steps";

on_one_store! {
    Redis:
        quick_jobs_pass_a_few_endless_loops_of_their_own_kind
        a_crowded_runner_cancels_a_job_and_stops_without_using_attempts
        a_waiting_job_names_the_shortage_of_cores;
    Sqlite:
        a_runner_without_free_slots_names_the_shortage_of_cores
        a_crowded_loop_times_out_and_shows_its_wait_for_a_core
        a_timeout_names_what_took_the_time;
}

fn quick_jobs_pass_a_few_endless_loops_of_their_own_kind(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.manifest(KIND, "timeout = '1h'");
    let _runner = here.runner_on_one_core(&[]);

    enqueue(&here, KIND, 3, &json!([{"do": "spin"}]));
    wait_until_running(&here, KIND, 3);
    enqueue(
        &here,
        KIND,
        40,
        &json!([{"do": "compute", "rounds": RUST_ROUNDS / 3}]),
    );

    here.counts(KIND, "the quick jobs complete", |queue| {
        queue["completed"] == 40
    });
}

/// By the weights, the jobs wait for a core nearly all the time.
fn a_crowded_runner_cancels_a_job_and_stops_without_using_attempts(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND, "spin"]);
    here.manifest(KIND, "timeout = '1h'");
    here.manifest("spin", "timeout = '1h'\nweight = 100");
    let mut runner = here.runner_on_one_core(&["--grace", "2s"]);

    let endless = json!({"steps": [{"do": "spin"}]}).to_string();
    for id in ["unwanted", "unfinished"] {
        here.ok(&["enqueue", KIND, &endless, "--id", id]);
        here.job_in(id, "running");
    }
    here.ok(&["enqueue", "spin", "--id", "loop"]);
    here.job_in("loop", "running");

    here.ok(&["job", "cancel", "unwanted"]);
    here.job_in("unwanted", "cancelled");

    assert_eq!(runner.stop().code(), Some(0));
    for id in ["loop", "unfinished"] {
        let job = here.job(id);
        assert_eq!(job["state"], "ready", "{job:#}");
        assert_eq!(job["attempt"], 0, "{job:#}");
    }
}

fn a_waiting_job_names_the_shortage_of_cores(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.manifest(KIND, "timeout = '1h'");
    let _runner = here.runner_on_one_core(&[]);

    enqueue(&here, KIND, 200, &json!([{"do": "spin"}]));
    here.ok(&["enqueue", KIND, "--id", "last"]);

    eventually("the job shows its cause", || {
        let shown = here.ok(&["job", "show", "last"]);
        shown
            .contains("kind sql_steps is short of cores")
            .then_some(())
    });
}

/// The jobs fill the slots before they begin to compute.
fn a_runner_without_free_slots_names_the_shortage_of_cores(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.manifest(KIND, "timeout = '1h'");

    let steps = json!([{"do": "sleep", "ms": 500}, {"do": "spin"}]);
    enqueue(&here, KIND, 10, &steps);
    here.ok(&["enqueue", KIND, "--id", "last"]);

    let runner = here.runner_on_one_core(&["--concurrency", "4"]);
    wait_until_running(&here, KIND, 4);

    runner.logs("all cores are busy with jobs that compute");
    eventually("the job shows its cause", || {
        let shown = here.ok(&["job", "show", "last"]);
        shown
            .contains("kind sql_steps is short of cores")
            .then_some(())
    });
}

fn a_crowded_loop_times_out_and_shows_its_wait_for_a_core(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &["spin"]);
    here.manifest("spin", "timeout = '1h'");
    let runner = here.runner_on_one_core(&["--http", "127.0.0.1:0"]);
    let api = api_of(&runner, &here);

    here.enqueue_all([
        json!({"kind": "spin"}),
        json!({"kind": "spin", "id": "crowded", "timeout": "500ms", "max_attempts": 1}),
    ]);
    let job = here.job_in("crowded", "dead");
    assert_eq!(job["error"]["reason"], "timeout", "{job:#}");
    for key in ["cpu_ms", "core_wait_ms"] {
        assert!(job[key].as_f64() > Some(0.0), "{job:#}");
    }

    let page = Browser::sign_in(&api).get("/job?queue=spin&id=crowded");
    for part in ["CPU ", " for a core"] {
        assert!(page.text.contains(part), "{}", page.text);
    }

    for name in ["cpu", "core_wait"] {
        let series = format!("hourhand_run_{name}_seconds_total{{kind=\"spin\"}} ");
        eventually(&format!("{series}counts the attempt"), || {
            let metrics = api.get("/metrics").text;
            let value = metrics
                .lines()
                .find_map(|line| line.strip_prefix(&series))?;
            let seconds: f64 = value.parse().expect("a number");

            (seconds > 0.0).then_some(())
        });
    }
}

fn a_timeout_names_what_took_the_time(store: StoreKind) {
    let silent_server = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", silent_server.local_addr().expect("an address"));
    let database = DatabaseKind::Postgres.start();

    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.settings(&(database.settings() + "\n[ceiling]\nprivate = ['127.0.0.0/8']\n"));
    here.manifest(
        KIND,
        &format!("timeout = '2s'\nallow.sql.shop = 'read'\nallow.http = ['{url}']"),
    );
    let _runner = here.runner_on_one_core(&[]);

    let cases = [
        ("computing", json!({"do": "spin"})),
        ("waiting", json!({"do": "sleep", "ms": 600_000})),
        ("waiting for a server", json!({"do": "get", "url": url})),
        (
            "waiting for a database",
            json!({"do": "sql", "text": "select 1 from pg_sleep(600)"}),
        ),
    ];
    let job_of = |(id, step): &(&str, Value)| json!({"kind": KIND, "id": id, "max_attempts": 1, "payload": {"steps": [step]}});
    here.enqueue_all(cases.iter().map(job_of));

    for (activity, _) in cases {
        let job = here.job_in(activity, "dead");
        assert_eq!(
            call_stack::strip(job["error"]["message"].as_str().expect("a message")),
            format!("timeout after 2000 ms, mostly {activity} (the handler's timeout)")
        );
    }
}
