//! The dashboard behind a proxy that adds a prefix, and sends each request to another runner.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::time::Duration;

use hourhand_handlers::sha256_of;
use ring::hmac;
use serde_json::json;
use url::Url;

use super::dashboard::pages;
use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const SOON: Duration = Duration::from_secs(120);
const ROOT: &str = "https://localhost/ops/hourhand/";

/// A browser and the proxy that it talks to.
struct Proxied {
    runners: [ApiClient; 2],
    sent: Cell<usize>,
    cookie: RefCell<String>,
}

/// An answer, and the address that the browser shows with it.
struct Shown {
    url: Url,
    answer: ApiResponse,
}

fn header<'a>(answer: &'a ApiResponse, name: &str) -> Option<&'a str> {
    answer
        .head
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

impl Shown {
    /// What follows each `before` in the page, up to the end of its attribute.
    fn values(&self, before: &str) -> Vec<String> {
        let value = |rest: &str| {
            rest.split('"')
                .next()
                .unwrap_or_default()
                .replace("&amp;", "&")
        };
        self.answer.text.split(before).skip(1).map(value).collect()
    }

    /// Where an address in it leads. That must be below the prefix.
    #[track_caller]
    fn resolve(&self, address: &str) -> Url {
        let url = self.url.join(address).expect("an address");
        assert!(
            url.as_str().starts_with(ROOT),
            "{address} in {} leaves the prefix",
            self.url
        );
        url
    }

    fn addresses(&self) -> Vec<Url> {
        let all =
            [" href=\"", "src=\"", "action=\"", "data-live=\""].map(|before| self.values(before));
        all.concat()
            .iter()
            .map(|address| self.resolve(address))
            .collect()
    }
}

impl Proxied {
    fn get(&self, path: &str) -> Shown {
        self.send(
            format!("{ROOT}{}", &path[1..]).parse().expect("an address"),
            None,
        )
    }

    /// Follows redirects and refreshes, and keeps the cookie.
    fn send(&self, url: Url, form: Option<&str>) -> Shown {
        let (runner, cookie) = (
            &self.runners[self.sent.replace(self.sent.get() + 1) % 2],
            self.cookie.take(),
        );
        let headers = [
            ("Host", "localhost"),
            ("X-Forwarded-Proto", "https"),
            ("Accept", "text/html"),
            ("Cookie", &cookie),
            ("Content-Type", "application/x-www-form-urlencoded"),
        ];
        let path = url.as_str()[ROOT.len() - 1..]
            .split('#')
            .next()
            .expect("a path");
        let answer = runner.send(
            if form.is_some() { "POST" } else { "GET" },
            path,
            &headers,
            form,
        );
        let new = header(&answer, "set-cookie").map(|line| {
            // The browser takes the directory of the request as the cookie's path.
            assert!(
                path.starts_with("/sign-") && !line.contains("Path") && line.ends_with("Secure"),
                "{line}"
            );
            line.split(';').next().expect("a value").to_owned()
        });
        self.cookie.replace(new.unwrap_or(cookie));
        let shown = Shown { url, answer };
        shown.addresses();
        let next = header(&shown.answer, "location")
            .map(str::to_owned)
            .or(shown.values("\"0; url=").pop());
        match next {
            Some(next) => self.send(
                shown.resolve(&next),
                form.filter(|_| shown.answer.status == 307),
            ),
            None => shown,
        }
    }

    /// Pastes a token into the page that asks for one.
    fn sign_in(&self, page: &Shown, token: &str) -> Shown {
        self.send(
            page.resolve(&page.values("action=\"")[0]),
            Some(&format!("token={token}")),
        )
    }

    /// The statuses of a page at both runners.
    fn statuses(&self) -> [u16; 2] {
        [0; 2].map(|_| self.get("/jobs").answer.status)
    }
}

#[test]
fn the_dashboard_works_below_a_prefix_and_on_any_runner() {
    let store = StoreKind::Redis.start();
    let (here, there) = (
        Hourhand::patient(&store.url(), &["boom"]),
        Hourhand::patient(&store.url(), &["boom"]),
    );
    let [(_one, local), (_other, far)] =
        [&here, &there].map(|machine| runner_with_api(machine, &[]));
    let ada = local.with_token(&here, "ada", &["--role", "admin"]);
    let token = ada.token.as_deref().expect("a token");
    let runners = [&local, &far].map(|api| ApiClient {
        token: None,
        ..api.clone()
    });
    let site = Proxied {
        runners,
        sent: 0.into(),
        cookie: RefCell::default(),
    };
    let jobs = json!([
        {"kind": "boom", "queue": "own", "id": "own-1", "payload": {"msg": "no"}, "max_attempts": 1, "batch": "b"},
        {"kind": "boom", "queue": "own", "id": "own-2", "payload": {"msg": "no"}, "delay": "1h", "ordering_key": "k"},
    ]);
    assert_eq!(local.post("/v1/jobs", &jobs.to_string()).status, 200);
    here.ok(&["cron", "add", "boom", yearly()]);
    here.job_in("own-1", "dead");

    // A sign-in goes on to the page that was asked for, also after a wrong token, and to no other site.
    let asked = "/job?queue=own&id=own-1";
    let refused = site.sign_in(&site.get(asked), "hh_ada_0");
    assert_eq!(refused.answer.status, 401);
    let shown = site.sign_in(&refused, token);
    assert_eq!(
        (shown.answer.status, shown.url.as_str()),
        (200, &*format!("{ROOT}{}", &asked[1..]))
    );
    for to in [
        "//example.com",
        "https://example.com/",
        "/%5Cexample.com",
        "/../other",
        "/jobs/../../x",
        "/jobs?%0A",
    ] {
        let url = format!("{ROOT}sign-in?to={to}")
            .parse()
            .expect("an address");
        assert_eq!(
            site.send(url, Some(&format!("token={token}"))).url.as_str(),
            ROOT,
            "{to}"
        );
    }
    site.cookie.take();
    let download = site.get("/job/payload?queue=own&id=own-1");
    assert_eq!(
        site.sign_in(&download, token).answer.text,
        r#"{"msg":"no"}"#
    );

    // Every page, and every kind of page that they lead to. Error pages find their style sheet at any depth.
    let mut paths = pages();
    paths.extend(
        [
            "/job/payload?queue=own&id=none",
            "/no/such/page/",
            "/none",
            "/sign-in",
        ]
        .map(str::to_owned),
    );
    let mut known = BTreeSet::new();
    while let Some(path) = paths.pop() {
        let page = site.get(&path);
        assert!(
            page.answer.status < 500 && page.answer.status != 401,
            "{path}: {:?}",
            page.answer
        );
        for sheet in page.values("rel=\"stylesheet\" href=\"") {
            assert_eq!(
                page.resolve(&sheet).path(),
                "/ops/hourhand/assets/style.css",
                "{path}"
            );
        }
        for mut url in page
            .values(" href=\"")
            .iter()
            .map(|address| page.resolve(address))
        {
            url.set_fragment(None);
            let names = Vec::from_iter(url.query_pairs().map(|(name, _)| name.into_owned()));
            if known.len() < 100 && known.insert((url.path().to_owned(), names)) {
                paths.push(url.as_str()[ROOT.len() - 1..].to_owned());
            }
        }
    }
    assert!(
        header(
            &site.get("/assets/style.css?v=other").answer,
            "cache-control"
        ) == Some("no-store")
    );
    let mut stream = std::net::TcpStream::connect(&far.address).expect("the dashboard is open");
    stream.set_read_timeout(Some(SOON)).expect("a timeout");
    write!(
        stream,
        "GET /live HTTP/1.1\r\nHost: localhost\r\nCookie: {}\r\n\r\n",
        site.cookie.borrow()
    )
    .expect("ask");
    let mut head = [0; 1_000];
    stream.read_exact(&mut head).expect("a head and a message");
    assert!(String::from_utf8_lossy(&head).contains("x-accel-buffering: no"));
    drop(stream);

    // The form of one runner is sent to the other one.
    let press = |path: &str, fields: &str| {
        let page = site.get(path);
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        for name in ["form", "seen", "until", "last", "kind", "group"] {
            let values = page.values(&format!("type=\"hidden\" name=\"{name}\" value=\""));
            form.extend_pairs(values.iter().map(|value| (name, value)));
        }
        site.send(
            page.url.clone(),
            Some(&format!("{}&{fields}", form.finish())),
        )
    };
    assert_eq!(
        press("/", "action=pause&queue=own").url.as_str(),
        format!("{ROOT}#queue-own")
    );
    assert_eq!(here.json(&["queue", "show", "own"])["paused"], true);
    // Only one of them has the progress of a bulk action.
    let progress = press("/dead", "action=delete");
    assert!(
        progress.answer.text.contains("class=\"bulk\""),
        "{}: {:?}",
        progress.url,
        progress.answer
    );
    for _ in 0..2 {
        assert!(
            site.send(progress.url.clone(), None)
                .answer
                .text
                .contains("class=\"bulk\"")
        );
    }

    // The hash of the token, which is in the store, signs no cookie. Nor can a cookie be made to last longer.
    let cookie = site.cookie.take();
    let (text, signature) = cookie["hourhand=".len()..]
        .rsplit_once(':')
        .expect("a signature");
    let mark = sha256_of(token.rsplit('_').next().expect("a secret").as_bytes());
    assert!(
        text.ends_with(&mark) && !cookie.contains(&token[token.len() - 20..]),
        "{cookie}"
    );
    for forged in [
        format!("{text}:"),
        format!("{text}:{mark}"),
        format!("ada:9999999999000:{mark}:{signature}"),
    ] {
        site.cookie.replace(format!("hourhand={forged}"));
        assert_eq!(site.statuses(), [401; 2], "{forged}");
    }
    // A cookie of version 0.2 holds at its machine.
    let store_mark = ada.post("/v1/sign-in", "").json()["store"].take();
    let key = hmac::Key::new(
        hmac::HMAC_SHA256,
        local.token.as_deref().expect("a token").as_bytes(),
    );
    let old = hmac::sign(
        &key,
        format!("cookie:{}:{text}", store_mark.as_str().expect("a mark")).as_bytes(),
    );
    let old: String = old
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    site.cookie.replace(format!("hourhand={text}:{old}"));
    site.sent.set(0);
    assert_eq!(site.statuses(), [200, 401]);

    // A link works once, whichever runner gets it first.
    for first in [0, 1] {
        let path = ada.post("/v1/sign-in", "").json()["path"]
            .as_str()
            .expect("a path")
            .to_owned();
        site.cookie.take();
        site.sent.set(first);
        assert_eq!(site.get(&path).url.as_str(), ROOT);
        assert_eq!(site.statuses(), [200; 2]);
        assert_eq!([0; 2].map(|_| site.get(&path).answer.status), [410; 2]);
    }
    // A link of the token `local` stays with its runner, so the other one sends the browser on.
    let of_ada = site.cookie.take();
    site.sent.set(1);
    site.get(
        local.post("/v1/sign-in", "").json()["path"]
            .as_str()
            .expect("a path"),
    );
    assert!(site.cookie.replace(of_ada).starts_with("hourhand=local:"));
    assert_eq!(
        site.get("/sign-in?code=gone-0").answer.status,
        410,
        "no runner has made it"
    );
    here.ok(&["token", "revoke", "ada"]);
    eventually("the sign-in ends at both", || {
        (site.statuses() == [401; 2]).then_some(())
    });
    let copy = site.cookie.borrow().clone();
    let out = site.send(
        format!("{ROOT}sign-out").parse().expect("an address"),
        Some(""),
    );
    assert_eq!(
        (out.url.path(), &*site.cookie.take()),
        ("/ops/hourhand/sign-in", "hourhand=")
    );
    site.cookie.replace(copy);
    assert_eq!(site.statuses(), [401; 2]);
}
