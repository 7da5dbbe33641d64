//! The sign-in links of a token wait in the store, where any runner finds them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_store::records::own::{self, SignInLinkKey};
use serde_json::Value;
use tokio::runtime::Runtime;

use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_link_works_once_at_any_runner_without_a_redirect
    links_are_encrypted_limited_and_expire
}

fn any_link(api: &ApiClient) -> String {
    api.post("/v1/sign-in", "").json()["path"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// A runner keeps a link to itself while its store is slow, so this may ask again.
fn link(api: &ApiClient) -> String {
    eventually("a link is stored", || {
        Some(any_link(api)).filter(|path| path.contains("=store-"))
    })
}

fn open(api: &ApiClient, link: &str) -> ApiResponse {
    ApiClient {
        token: None,
        ..api.clone()
    }
    .get(link)
}

fn a_link_works_once_at_any_runner_without_a_redirect(on: StoreKind) {
    let store = on.start();
    let (here, there) = (
        Hourhand::patient(&store.url(), &[]),
        Hourhand::patient(&store.url(), &[]),
    );
    let (maker, local) = runner_with_api(&here, &[]);
    let path = link(&local.with_token(&here, "ada", &["--role", "read"]));
    drop(maker);

    let (_other, far) = runner_with_api(&there, &[]);
    eventually("the API has its store", || {
        (far.get("/v1/queues").status == 200).then_some(())
    });
    let mut answers = std::thread::scope(|scope| {
        [0; 4]
            .map(|_| scope.spawn(|| open(&far, &path)))
            .map(|browser| browser.join().expect("an answer"))
    });
    answers.sort_by_key(|answer| answer.status);
    assert_eq!(
        answers.each_ref().map(|answer| answer.status),
        [200, 410, 410, 410]
    );
    let cookie = answers[0]
        .head
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let headers = [
        ("Cookie", cookie.expect("a cookie")),
        ("Accept", "text/html"),
    ];
    assert_eq!(
        ApiClient { token: None, ..far }
            .send("GET", "/jobs", &headers, None)
            .status,
        200
    );
}

fn links_are_encrypted_limited_and_expire(on: StoreKind) {
    let test_store = on.start();
    let here = Hourhand::patient(&test_store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let [ada, bob] = ["ada", "bob"].map(|name| local.with_token(&here, name, &["--role", "read"]));
    let io = Runtime::new().expect("a runtime");
    let store = io.block_on(async { test_store.open() });
    let stored = || {
        io.block_on(own::read_all::<SignInLinkKey<'_>>(&*store))
            .expect("read")
    };

    let of_bob = link(&bob);
    std::thread::scope(|scope| (0..30).for_each(|_| drop(scope.spawn(|| link(&ada)))));
    assert_eq!(open(&local, &of_bob).status, 200);
    assert_eq!(stored().len(), 20);

    let newest = link(&ada);
    let secret = newest.rsplit('-').next().expect("a secret");
    for (key, value) in stored() {
        let mut record: Value = serde_json::from_slice(&value).expect("JSON");
        assert!(!format!("{key}{record}").contains(secret), "{key} {record}");
        let cookie = BASE64
            .decode(record["cookie"].as_str().expect("a text"))
            .expect("base64");
        assert!(String::from_utf8(cookie).is_err(), "{record}");
        record["until_ms"] = (record["until_ms"].as_u64().expect("a time") - 5 * 60_000).into();
        io.block_on(own::write(
            &*store,
            SignInLinkKey(&key),
            record.to_string().as_bytes(),
        ))
        .expect("written");
    }
    assert_eq!(open(&local, &newest).status, 410);
    link(&bob);
    assert_eq!(stored().len(), 1);
}

#[test]
fn an_operator_can_sign_in_while_the_store_is_full_or_away() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let ada = local.with_token(&here, "ada", &["--role", "read"]);
    let earlier = [link(&ada), link(&ada)];

    redis_admin::command(&redis, &["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(
        [&earlier[0], &any_link(&ada)].map(|path| open(&local, path).status),
        [200; 2]
    );

    drop(redis);
    let refused = open(&local, &earlier[1]);
    assert!(
        refused.status == 503 && refused.text.contains("make a new link"),
        "{refused:?}"
    );
    assert_eq!(open(&local, &any_link(&ada)).status, 200);
}

#[test]
fn links_have_a_rate_limit_that_wrong_tokens_do_not_use_up() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &["--http-rate", "1"]);
    let path = link(&local.with_token(&here, "ada", &["--role", "read"]));
    let wrong = ApiClient {
        token: Some("hh_local_0".to_owned()),
        ..local.clone()
    };
    eventually("wrong tokens are limited", || {
        (wrong.get("/v1/queues").status == 429).then_some(())
    });
    assert_eq!(open(&local, &path).status, 200);
    eventually("links are limited", || {
        (open(&local, &path).status == 429).then_some(())
    });
}
