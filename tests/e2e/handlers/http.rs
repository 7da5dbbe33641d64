//! HTTP requests of handlers on the real binary: whom TLS trusts, what the environment may not change, and what an outage stops.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

const QUICK_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

on_both_stores! {
    a_runner_that_is_out_of_touch_stops_its_jobs_calls
}

/// A deployment whose `fetch` may go to these origins, on the loopback address.
pub(crate) fn fetching(store: &str, origins: &[&str], more: &str) -> Hourhand {
    let here = Hourhand::patient(store, &["fetch"]);
    here.manifest(
        "fetch",
        &format!(
            "timeout = '10m'\n[retry]\nbase = '100ms'\nmax = '1s'\n\n[allow]\nhttp = {}\n{more}",
            json!(origins)
        ),
    );
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8', '::1/128']\n");
    here
}

/// What became of one request.
#[track_caller]
fn fetched(here: &Hourhand, id: &str, asks: &Value) -> Value {
    here.ok(&[
        "enqueue",
        "fetch",
        &asks.to_string(),
        "--id",
        id,
        "--max-attempts",
        "100",
        "--wait",
    ]);
    let job = here.job(id);
    serde_json::from_str(job["result"].as_str().unwrap()).unwrap()
}

pub(crate) fn openssl(dir: &Path, args: &str) {
    let output = Command::new("openssl")
        .args(args.split(' '))
        .current_dir(dir)
        .output()
        .expect("openssl is installed");
    assert!(
        output.status.success(),
        "openssl {args}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// An authority, and certificates of it for localhost and for another name.
fn certificates(dir: &Path) {
    openssl(
        dir,
        &format!(
            "req -x509 {QUICK_KEY} -nodes -keyout ca.key -out ca.pem -days 2 -subj /CN=authority"
        ),
    );
    for (name, key, subject) in [
        ("right", "-newkey rsa:2048", "DNS:localhost,IP:127.0.0.1"),
        ("wrong", QUICK_KEY, "DNS:other.example,IP:127.0.0.2"),
    ] {
        fs::write(dir.join("names"), format!("subjectAltName={subject}\n")).expect("a file");
        openssl(
            dir,
            &format!("req {key} -nodes -keyout {name}.key -out {name}.csr -subj /CN=localhost"),
        );
        openssl(
            dir,
            &format!(
                "x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out {name}.pem -days 2 -extfile names"
            ),
        );
    }
}

#[test]
fn a_server_must_prove_its_name_to_an_authority_of_this_machine() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let at = |name: &str| dir.path().join(name);
    let right = MockHttpServer::start_tls(&at("right.pem"), &at("right.key"), |seen| {
        MockReply::text(format!(
            "{} {}",
            seen.target,
            seen.header("host").unwrap_or_default()
        ))
    });
    let wrong = MockHttpServer::start_tls(&at("wrong.pem"), &at("wrong.key"), |_| {
        MockReply::text("trusted")
    });
    let plain = MockHttpServer::start(|_| MockReply::text("not TLS at all"));
    let origins: Vec<String> = [
        format!("https://localhost:{}", right.port()),
        format!("https://127.0.0.1:{}", right.port()),
        format!("https://localhost:{}", wrong.port()),
        format!("https://127.0.0.1:{}", wrong.port()),
        format!("https://127.0.0.1:{}", plain.port()),
    ]
    .to_vec();
    let allowed: Vec<&str> = origins.iter().map(String::as_str).collect();
    let store = StoreKind::Sqlite.start();
    let here = fetching(&store.url(), &allowed, "");
    let asks: Vec<Value> = origins
        .iter()
        .map(|origin| json!({"url": format!("{origin}/x")}))
        .collect();

    let runner = here.runner_with(
        &[],
        &[("SSL_CERT_FILE", &at("ca.pem").display().to_string())],
    );
    let got = fetched(&here, "trusting", &json!(asks));
    assert_eq!(got[0]["body"], format!("/x localhost:{}", right.port()));
    assert_eq!(got[1]["body"], format!("/x 127.0.0.1:{}", right.port()));
    for n in [2, 3, 4] {
        assert_eq!(got[n]["error"], "Connection", "{n}: {got:#}");
    }
    assert!(
        got[2]["text"].as_str().unwrap().contains("certificate"),
        "{got:#}"
    );
    let log = here.ok(&["job", "logs", "trusting"]);
    assert!(
        log.contains("TLS: ") && log.contains("not valid for name"),
        "{log}"
    );
    drop(runner);

    // An authority that nobody here trusts.
    openssl(
        dir.path(),
        &format!(
            "req -x509 {QUICK_KEY} -nodes -keyout x.key -out other.pem -days 2 -subj /CN=stranger"
        ),
    );
    let runner = here.runner_with(
        &[],
        &[("SSL_CERT_FILE", &at("other.pem").display().to_string())],
    );
    let got = fetched(&here, "wary", &json!([asks[0]]));
    assert_eq!(got[0]["error"], "Connection");
    drop(runner);
    assert!(
        wrong.requests().is_empty(),
        "no request was sent to whom nobody trusts"
    );
}

#[test]
fn proxies_of_the_environment_are_not_asked() {
    let proxy = MockHttpServer::start(|_| MockReply::text("the proxy"));
    let server = MockHttpServer::start(|_| MockReply::text("the server"));
    let store = StoreKind::Sqlite.start();
    let here = fetching(&store.url(), &[&server.url("")], "");
    let through = proxy.url("");
    let variables: Vec<(&str, &str)> = [
        "HTTP_PROXY",
        "http_proxy",
        "HTTPS_PROXY",
        "https_proxy",
        "ALL_PROXY",
        "all_proxy",
    ]
    .map(|name| (name, through.as_str()))
    .to_vec();
    let _runner = here.runner_with(&[], &variables);
    let got = fetched(&here, "direct", &json!([{"url": server.url("/")}]));
    assert_eq!(got[0]["body"], "the server");
    assert_eq!(proxy.connections(), 0);
}

/// The lease is that of the runner which has the job, and not of the one that looks on.
#[test]
fn a_job_goes_on_calling_while_its_runners_own_lease_lasts() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let (answer, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    let server = MockHttpServer::start(move |_| {
        // Until `answer` is dropped.
        let _ = held.lock().unwrap().recv();
        MockReply::text("ok")
    });
    let here = fetching(
        &redis.url(),
        &[&server.url("")],
        "[allow.http_limits]\ntimeout = '10m'\n",
    );
    let cut_off = here.runner(&["--lease", "10m", "--store", &proxy.url()]);
    let asks = json!([{"url": server.url("/slow")}, {"url": server.url("/next")}]).to_string();
    here.ok(&["enqueue", "fetch", &asks, "--id", "x"]);
    here.job_in("x", "running");
    let _other = here.runner(&["--lease", "1s", "--state-dir", "other"]);
    proxy.freeze();
    // Three times the lease of the other.
    std::thread::sleep(Duration::from_secs(3));
    drop(answer);
    server.wait_for_requests(2);
    assert_eq!(here.job("x")["state"], "running", "nobody has taken it");
    proxy.thaw_for_new_connections();
    let job = here.job_in("x", "completed");
    assert_eq!(
        (&job["attempt"], &job["crashes"]),
        (&1.into(), &0.into()),
        "{job:#}\n{}",
        cut_off.log()
    );
    let targets: Vec<String> = server
        .requests()
        .into_iter()
        .map(|seen| seen.target)
        .collect();
    assert_eq!(targets, ["/slow", "/next"], "each call is made once");
}

fn a_runner_that_is_out_of_touch_stops_its_jobs_calls(on: StoreKind) {
    let mut store = on.start_durable();
    let server = MockHttpServer::start(|seen| match seen.target.as_str() {
        "/wait" => MockReply::Stall(Vec::new()),
        _ => MockReply::text("ok"),
    });
    let here = fetching(
        &store.url(),
        &[&server.url("")],
        "[allow.http_limits]\ntimeout = '10m'\n",
    );
    // Long enough that only the outage ends it.
    let runner = here.runner(&["--lease", "15s"]);
    // The first request waits until it is cut off; the attempt then ends, and the next one finds a store again.
    let asks = json!([{"url": server.url("/wait"), "must": true}]).to_string();
    here.ok(&[
        "enqueue",
        "fetch",
        &asks,
        "--id",
        "cut",
        "--max-attempts",
        "1",
    ]);
    server.wait_for_requests(1);
    store.begin_outage();
    server.wait_until_disconnected();
    eventually("the runner says why", || {
        runner.log().contains("out of touch").then_some(())
    });
    store.end_outage();
    let job = here.job_in("cut", "dead");
    assert_eq!(job["error"]["reason"], "error", "{job:#}");
    assert!(
        job["error"]["message"]
            .as_str()
            .unwrap()
            .contains("out of reach"),
        "{job:#}"
    );
    // And once it is back, calls are made again, be it at a later attempt.
    let got = fetched(
        &here,
        "again",
        &json!([{"url": server.url("/"), "must": true}]),
    );
    assert_eq!(got[0]["body"], "ok");
}
