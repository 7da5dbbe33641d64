//! Alerts as events and in the list of open ones, and their way to each member of an Alertmanager cluster.

use serde_json::Value;

use super::dashboard::Browser;
use hourhand_harness::api::dashboard_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    an_alert_without_a_webhook_is_open_and_leaves_events
}

fn an_alert_without_a_webhook_is_open_and_leaves_events(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    here.ok(&["enqueue", "mail", "--id", "x"]);
    let (_dashboard, api) = dashboard_with_api(&here);
    let browser = Browser::sign_in(&api);
    let wait_for_open = |what, count| {
        let open = || browser.get("/events").text.matches("Urgent: ").count();
        eventually(what, || (open() == count).then_some(()));
    };
    let mut watch = here.watch(&["--alert-after", "1s"]);
    wait_for_open("it fires", 1);
    here.ok(&["job", "cancel", "x"]);
    wait_for_open("it ends", 0);
    eventually("both are events", || {
        let events = here.ok(&["events", "--only", "alert"]);
        (events.contains("fired: 1 job of queues mail") && events.contains("ended: ")).then_some(())
    });

    here.ok(&["enqueue", "mail", "--id", "y"]);
    wait_for_open("it fires again", 1);
    watch.kill();
    here.ok(&["job", "cancel", "y"]);
    wait_for_open("it ends without its reporter", 0);
}

#[test]
fn each_member_of_a_cluster_gets_every_post_although_another_is_down() {
    let store = StoreKind::Sqlite.start_with_free_space();
    let here = Hourhand::patient(&store.url(), &[]);
    let busy = MockHttpServer::start(|_| {
        MockReply::Plain(503, vec![("retry-after", "300".to_owned())], Vec::new())
    });
    let members = [(); 2].map(|()| MockHttpServer::start(|_| MockReply::status(200)));
    let urls = [&busy, &members[0], &members[1]]
        .map(|web| web.url("/api/v2/alerts"))
        .join(", ");
    let flags = ["--alert-webhook", &urls, "--alert-format", "alertmanager"];
    here.ok(&["enqueue", "mail", "--id", "x"]);
    let _watch = here.watch(&[&flags[..], &["--alert-after", "1s"]].concat());
    members.iter().for_each(|web| web.wait_for_requests(2));
    let error = "URL 1 of 3: it answered 503";
    here.ok(&["job", "cancel", "x"]);
    let ends =
        |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap()[0]["endsAt"].is_string();
    for web in &members {
        eventually("the end", || {
            web.requests().into_iter().find(|seen| ends(&seen.body))
        });
    }

    for (flags, code, error) in [
        (&flags[..], 1, error),
        (&flags[..2], 2, "expected one URL, got several"),
    ] {
        let test = here.run(&[&["alerts", "test"], flags].concat());
        assert!(
            test.status.code() == Some(code)
                && String::from_utf8_lossy(&test.stderr).contains(error),
            "{test:?}"
        );
    }
    for web in &members {
        assert!(
            web.requests()
                .iter()
                .any(|seen| String::from_utf8_lossy(&seen.body).contains("hourhand_test"))
        );
    }
}
