//! Requests through the operator's proxy, and the grant for all public hosts. All servers are on loopback; the other
//! addresses are those for documentation, and only the proxy reads them.

use std::sync::Arc;

use hourhand_sandbox::grants::Grants;
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HttpProxy, JobLimits, JobLog, ProxyBypassList, Sandbox,
    SandboxConfig, StopSignal,
};
use serde_json::json;

use super::support::{self, Ran, grants, name};
use hourhand_harness::servers::connect_proxy::ConnectProxy;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};

const LOOPBACK: &[&str] = &["127.0.0.0/8"];
const DOCUMENTATION: &[&str] = &["192.0.2.0/24", "2001:db8::/32"];

fn proxy(tunnel: &ConnectProxy, resolves: bool) -> HttpProxy {
    let mut proxy = HttpProxy::parse(&format!("http://{}", tunnel.address())).unwrap();
    proxy.resolves_names = resolves;
    proxy
}

/// Sends a GET to each URL, in a sandbox with this proxy.
async fn get(proxy: HttpProxy, grants: Grants, urls: &[&str]) -> Ran {
    let (proxy, resolver) = (Some(proxy), Some(support::resolver()));
    let sandbox = Sandbox::new(SandboxConfig {
        proxy,
        resolver,
        ..hourhand_test_guests::with_shared_cache(1)
    })
    .unwrap();
    let module = sandbox
        .load(
            "fetch",
            &std::fs::read(hourhand_harness::guests::guest("fetch")).unwrap(),
        )
        .unwrap();
    let asks: Vec<_> = urls.iter().map(|url| json!({"url": url})).collect();
    let job = GuestJob {
        kind: "fetch".to_owned(),
        payload: json!(asks).to_string().into(),
        ..GuestJob::default()
    };
    let (limits, access) = (
        JobLimits::default(),
        AttemptGrantsAndServices {
            grants: Arc::new(grants),
            ..AttemptGrantsAndServices::default()
        },
    );
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let end = sandbox
        .run_with(
            &module,
            job,
            &limits,
            access,
            StopSignal::new(),
            Arc::clone(&log),
        )
        .await
        .outcome;
    Ran {
        end,
        log: log.text(),
    }
}

/// The body of each response, or the kind of its error.
fn results(ran: &Ran) -> Vec<String> {
    let result = |got: &serde_json::Value| {
        got["error"]
            .as_str()
            .or(got["body"].as_str())
            .unwrap()
            .to_owned()
    };
    ran.got().as_array().unwrap().iter().map(result).collect()
}

fn server() -> MockHttpServer {
    MockHttpServer::start(|seen| MockReply::text(seen.header("host").unwrap_or_default()))
}

#[tokio::test]
async fn the_proxy_gets_the_checked_address_and_never_a_refused_one() {
    let server = server();
    let tunnel = ConnectProxy::to(server.port());
    name("a.checked.test", &[&["127.0.0.1", "192.0.2.7"]]);
    name("six.checked.test", &[&["2001:db8::7"]]);
    name("inner.checked.test", &[&["127.0.0.1"]]);
    let urls = ["a", "six", "inner", "unknown"].map(|host| format!("http://{host}.checked.test/"));
    let grants = grants(&["http://*.checked.test"], DOCUMENTATION);
    let ran = get(
        proxy(&tunnel, false),
        grants,
        &urls.each_ref().map(String::as_str),
    )
    .await;
    assert_eq!(
        results(&ran),
        ["a.checked.test", "six.checked.test", "Denied", "Connection"],
        "{}",
        ran.log
    );
    assert_eq!(tunnel.targets(), ["192.0.2.7:80", "[2001:db8::7]:80"]);
    assert!(ran.log.contains("set proxy_resolves"), "{}", ran.log);
}

#[tokio::test]
async fn a_proxy_that_resolves_gets_any_name_unless_the_runner_sees_a_refused_address() {
    let server = server();
    let tunnel = ConnectProxy::to(server.port());
    name("inner.resolves.test", &[&["127.0.0.1"]]);
    name("mixed.resolves.test", &[&["192.0.2.7", "127.0.0.1"]]);
    let urls = [
        "http://customer.test/",
        "http://customer.test:8080/",
        "http://inner.resolves.test/",
        "http://mixed.resolves.test/",
        "http://192.0.2.7/",
    ];
    let grants = grants(&["http://*", "http://mixed.resolves.test"], DOCUMENTATION);
    let ran = get(proxy(&tunnel, true), grants, &urls).await;
    assert_eq!(
        results(&ran),
        ["customer.test", "Denied", "Denied", "Denied", "Denied"],
        "{}",
        ran.log
    );
    assert_eq!(tunnel.targets(), ["customer.test:80"]);
}

#[tokio::test]
async fn loopback_and_the_names_of_no_proxy_bypass_the_proxy() {
    let server = server();
    let tunnel = ConnectProxy::to(server.port());
    name("local.test", &[&["127.0.0.1"]]);
    let local = format!("http://local.test:{}", server.port());
    let mut proxy = proxy(&tunnel, true);
    proxy.bypass = ProxyBypassList::parse("corp.test").unwrap();
    let urls = [
        &local,
        &server.url(""),
        "http://corp.test",
        "http://a.corp.test",
        "http://xcorp.test",
    ];
    let ran = get(proxy, grants(&urls, LOOPBACK), &urls).await;
    assert_eq!(
        results(&ran)[2..],
        ["Connection", "Connection", "xcorp.test"],
        "{}",
        ran.log
    );
    assert_eq!(
        (tunnel.targets(), server.requests().len()),
        (vec!["xcorp.test:80".to_owned()], 3)
    );
}

#[tokio::test]
async fn a_refusal_names_the_proxy_and_the_remedy_but_no_password() {
    let endless = format!("HTTP/1.1 200 OK\r\n{}", "X: y\r\n".repeat(3_000));
    for (answer, login, why) in [
        ("HTTP/1.1 407 Login\r\n\r\n", "", "requires a login (407)"),
        (
            "HTTP/1.0 407 Login\r\n\r\n",
            "me:hunter2@",
            "rejects the user and password (407)",
        ),
        (
            "HTTP/1.1 403 No\r\n\r\n<html>",
            "me:hunter2@",
            "forbids 192.0.2.7:80 (403): allow it there, or set",
        ),
        ("HTTP/1.1 502 Down\r\n\r\n", "", "answered 502"),
        (
            "SSH-2.0-OpenSSH_9\r\n",
            "",
            "doesn't answer like an HTTP proxy",
        ),
        ("", "", "closed the connection"),
        (
            &endless,
            "",
            "sent an answer whose head has more than 16384 bytes",
        ),
    ] {
        let tunnel = ConnectProxy::answering(answer);
        let proxy = HttpProxy::parse(&format!("http://{login}{}", tunnel.address())).unwrap();
        let ran = get(
            proxy,
            grants(&["http://192.0.2.7"], DOCUMENTATION),
            &["http://192.0.2.7"],
        )
        .await;
        assert_eq!(ran.error(), "Connection");
        assert!(
            ran.log
                .contains(&format!("the proxy http://{} {why}", tunnel.address())),
            "{}",
            ran.log
        );
        assert!(!ran.log.contains("hunter2"), "{}", ran.log);
    }
}

#[tokio::test]
async fn the_grant_for_all_hosts_reaches_no_private_network_that_the_operator_lists() {
    let server = server();
    name("star.test", &[&["127.0.0.1"]]);
    let (any, named) = (
        format!("http://*:{}", server.port()),
        format!("http://star.test:{}", server.port()),
    );
    let asks = json!([{"url": named}, {"url": server.url("")}]);
    let ran = support::run(&grants(&[&any], LOOPBACK), asks.clone()).await;
    assert_eq!(results(&ran), ["Denied", "Denied"]);
    assert!(
        ran.log
            .contains("a grant with http://* allows only public addresses"),
        "{}",
        ran.log
    );
    assert_eq!(server.connections(), 0);

    let mut both = grants(&[&any, &named], LOOPBACK);
    assert_eq!(
        results(&support::run(&both, asks.clone()).await),
        [&named[7..], "Denied"]
    );
    both.http.public_only = both.http.allow.clone();
    assert_eq!(
        results(&support::run(&both, asks).await),
        ["Denied", "Denied"]
    );
}
