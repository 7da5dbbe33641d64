//! The settings of the proxy, on the real binary. The targets are addresses for documentation, which only the proxy reads.

use std::fs;

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::connect_proxy::ConnectProxy;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

#[test]
fn runners_trials_and_alerts_use_the_proxy_and_never_show_its_password() {
    let server = MockHttpServer::start(|_| MockReply::text("behind"));
    let tunnel = ConnectProxy::to(server.port());
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["fetch"]);
    here.manifest("fetch", "[allow]\nhttp = ['http://192.0.2.1']");
    let settings = format!(
        "proxy = 'http://me:hunter2%2F+@{}'\n[ceiling]\nprivate = ['192.0.2.1']",
        tunnel.address()
    );
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    let asks = json!([{"url": "http://192.0.2.1/", "must": true}]).to_string();

    let mut printed = here.ok(&["handler", "run", "handlers/fetch.wasm", "--payload", &asks]);
    assert!(printed.contains("behind"), "{printed}");
    let mut runner = here.runner(&["--log", "trace"]);
    here.ok(&["enqueue", "fetch", &asks, "--wait"]);
    runner.stop();
    here.ok(&["enqueue", "overdue"]);
    let watch = here.watch(&[
        "--alert-after",
        "1s",
        "--alert-webhook",
        "http://192.0.2.2/hook",
    ]);
    server.wait_for_requests(3);

    assert_eq!(
        tunnel.targets()[..3],
        ["192.0.2.1:80", "192.0.2.1:80", "192.0.2.2:80"]
    );
    // printf 'me:hunter2/+' | base64
    let login = "bWU6aHVudGVyMi8r";
    assert!(
        tunnel
            .heads()
            .iter()
            .all(|head| head.contains(&format!("Proxy-Authorization: Basic {login}\r\n")))
    );
    assert!(
        server
            .requests()
            .iter()
            .all(|seen| seen.header("proxy-authorization").is_none())
    );
    printed.extend([runner.log(), watch.log()]);
    assert!(
        !printed.contains("hunter2") && !printed.contains(login),
        "{printed}"
    );
}

#[test]
fn a_wrong_setting_of_the_proxy_stops_the_runner_without_showing_the_password() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    for (flag, value, why) in [
        (
            "--proxy",
            "me:hunter2@proxy.test:3128",
            "doesn't begin with http://",
        ),
        (
            "--proxy",
            "https://me:hunter2@proxy.test",
            "doesn't begin with http://",
        ),
        (
            "--proxy",
            "http://me:hunter2/x@proxy.test",
            "write # / ? as",
        ),
        (
            "--proxy",
            "http://me:1#hunter2@proxy.test",
            "write # / ? as",
        ),
        ("--no-proxy", "a.test,b.test:80", "without ports"),
        ("--proxy-resolves", "maybe", "expected on or off"),
    ] {
        let output = here.run(&["run", "--until-idle", flag, value]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains(why),
            "{value}: {error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
    }
}
