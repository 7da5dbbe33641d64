//! A run with steps outlives its runner, and repeats no step.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::waiting::eventually;
use serde_json::json;

use crate::STORE;

#[test]
fn a_parked_run_continues_on_another_runner_with_its_event() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["saga"]);
    let warehouse = MockHttpServer::start(|_| MockReply::text("reserved"));
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8']\n");
    here.manifest(
        "saga",
        &format!("timeout = '10m'\nallow.http = ['{}']\n", warehouse.url("")),
    );
    let actions = json!([
        {"step": "reserve", "post": warehouse.url("/reserve")},
        {"wait": "paid"},
        {"step": "ship", "value": "shipped"},
    ]);

    let mut first_runner = here.runner(&[]);
    here.ok(&["enqueue", "saga", &actions.to_string(), "--id=order-7"]);
    eventually("the run waits for its event", || {
        let job = here.job("order-7");
        let has_reached_the_wait = job["steps"].to_string().contains("paid");
        (has_reached_the_wait && job["state"] == "scheduled").then_some(())
    });
    first_runner.kill();

    here.ok(&["send", "saga", "order-7", "paid", "990"]);
    let _second_runner = here.runner(&[]);
    let job = here.job_in("order-7", "completed");

    assert_eq!(job["result"], r#"["reserved",990,"shipped"]"#);
    assert_eq!(warehouse.requests().len(), 1);
}
