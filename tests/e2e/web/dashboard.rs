//! The dashboard without a browser: who may see and do what, and what keeps a page to itself.

use std::time::Duration;

use hourhand_core::job::NewJob;
use serde_json::json;

use super::api::whole_list;
use super::api_rights::child_of_salaries;
use hourhand_harness::api::{ApiClient, ApiResponse, dashboard_with_api, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::{eventually, poll};

const SOON: Duration = Duration::from_secs(120);

on_one_store! {
    Redis:
        a_reader_sees_no_button_and_changes_nothing
        text_of_others_stays_text_on_every_page;
    Sqlite:
        a_link_signs_one_browser_in_and_ends_with_its_token
        a_token_for_one_queue_sees_no_other_on_any_page
        jobs_are_changed_by_forms;
}

/// A browser that is signed in.
pub(crate) struct Browser {
    api: ApiClient,
    pub(super) cookie: String,
}

impl Browser {
    /// Signs in with the rights of this API's token.
    pub(crate) fn sign_in(api: &ApiClient) -> Self {
        let path = api.post("/v1/sign-in", "").json()["path"]
            .as_str()
            .expect("a path")
            .to_owned();
        let nobody = ApiClient {
            token: None,
            ..api.clone()
        };
        let answer = nobody.get(&path);
        assert_eq!(answer.status, 200, "{answer:?}");
        assert_eq!(nobody.get(&path).status, 410, "it works once");
        let line = answer
            .head
            .lines()
            .find_map(|line| line.strip_prefix("set-cookie: "))
            .expect("a cookie");
        assert!(
            line.contains("HttpOnly; SameSite=Strict") && !line.contains("Path="),
            "{line}"
        );
        Self {
            api: nobody,
            cookie: line.split(';').next().expect("a value").to_owned(),
        }
    }

    /// This browser at another runner, as a load balancer presents it.
    pub(super) fn at(&self, other: &ApiClient) -> Self {
        let port_of = |api: &ApiClient| api.address.rsplit(':').next().unwrap().to_owned();
        Self {
            cookie: self
                .cookie
                .replacen(&port_of(&self.api), &port_of(other), 1),
            api: ApiClient {
                token: None,
                ..other.clone()
            },
        }
    }

    pub(super) fn send(&self, method: &str, path: &str, body: Option<&str>) -> ApiResponse {
        let headers = [
            ("Cookie", self.cookie.as_str()),
            ("Accept", "text/html"),
            ("Content-Type", "application/x-www-form-urlencoded"),
            // What a browser sends with a form of a page that wants no referrer.
            ("Origin", "null"),
        ];
        let headers = if body.is_some() {
            &headers[..]
        } else {
            &headers[..2]
        };
        self.api.send(method, path, headers, body)
    }

    /// Loads a page. A search has a time limit, which a busy machine can reach, so this waits for a complete one.
    pub(crate) fn get(&self, path: &str) -> ApiResponse {
        let load = || self.send("GET", path, None);
        // Retries are rare among many jobs, so their search may always be cut short.
        let is_complete = |page: &ApiResponse| {
            path.starts_with("/retries") || !page.text.contains("Search further")
        };
        poll(SOON, || Some(load()).filter(is_complete)).unwrap_or_else(load)
    }

    /// Loads a page, and sends a form of it.
    pub(crate) fn submit(&self, path: &str, fields: &str) -> ApiResponse {
        // The list has the key of this browser even if the page has no form.
        self.submit_from(
            &(self.get(path).text + &self.get("/jobs").text),
            path,
            fields,
            &[],
        )
    }

    /// Sends a form of a page that was loaded earlier: `fields`, the hidden fields that say what the page showed, and the
    /// hidden fields with the names in `more`.
    pub(crate) fn submit_from(
        &self,
        page: &str,
        path: &str,
        fields: &str,
        more: &[&str],
    ) -> ApiResponse {
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        for name in ["form", "seen", "until", "last"].iter().chain(more) {
            for rest in page
                .split(&format!("type=\"hidden\" name=\"{name}\" value=\""))
                .skip(1)
            {
                let value = rest.split('"').next().unwrap_or_default();
                let entities = [
                    ("&lt;", "<"),
                    ("&gt;", ">"),
                    ("&quot;", "\""),
                    ("&amp;", "&"),
                ];
                form.append_pair(
                    name,
                    &entities
                        .iter()
                        .fold(value.to_owned(), |text, (from, to)| text.replace(from, to)),
                );
            }
        }
        let answer = self.send("POST", path, Some(&format!("{}&{fields}", form.finish())));

        // The result of some actions is on the next page.
        let mut lines = answer.head.lines();
        match lines.find_map(|line| line.strip_prefix("location: .")) {
            Some(next) if next.contains("done=") => self.get(next),
            _ => answer,
        }
    }
}

/// The paths of all pages, from their table, with a job in those that want one.
pub(super) fn pages() -> Vec<String> {
    let table = include_str!("../../../runner/crates/web/src/dashboard/visit.rs");
    let table = table
        .split("\npages! {")
        .nth(1)
        .and_then(|rest| rest.split("\n}").next())
        .expect("the table");
    let paths = table
        .lines()
        .filter_map(|line| line.trim().strip_prefix('"')?.split('"').next());
    let paths: Vec<String> = paths
        .map(|path| {
            if path.starts_with("/job") && path != "/jobs" {
                format!("{path}?queue=own&id=own-1")
            } else if path == "/key" {
                "/key?queue=own&key=%3Cscript%3E".to_owned()
            } else if path == "/batch" || path == "/runner" {
                format!("{path}?name=%3Cscript%3E")
            } else {
                path.to_owned()
            }
        })
        .collect();
    assert!(paths.len() >= 7, "{paths:?}");
    paths
}

/// The first part of the stream of a page that is open.
fn live(browser: &Browser) -> String {
    use std::io::{Read, Write};
    let mut stream =
        std::net::TcpStream::connect(&browser.api.address).expect("the dashboard is open");
    stream.set_read_timeout(Some(SOON)).expect("a timeout");
    let head = format!(
        "GET /live HTTP/1.1\r\nHost: {}\r\nCookie: {}\r\n\r\n",
        browser.api.address, browser.cookie
    );
    stream.write_all(head.as_bytes()).expect("send the request");
    let (mut text, mut part) = (Vec::new(), [0; 65_536]);
    while !text
        .windows(5)
        .any(|end| end == b"\n\n\r\n0" || end.starts_with(b"\n\n\r\n"))
    {
        let read = stream.read(&mut part).expect("the stream goes on");
        text.extend_from_slice(&part[..read]);
    }
    String::from_utf8(text).expect("UTF-8")
}

fn a_link_signs_one_browser_in_and_ends_with_its_token(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    here.ok(&["enqueue", "own", "--id", "own-1", "--delay", "1h"]);
    let nobody = ApiClient {
        token: None,
        ..local.clone()
    };
    for path in pages() {
        let answer = nobody.get(&path);
        assert_eq!(answer.status, 401, "{path}");
        // Its form keeps the address that was asked for.
        let text = answer.text.replacen("id%3Down-1", "", 1);
        assert!(
            text.contains("hourhand dashboard") && !text.contains("own-1"),
            "{path}: {answer:?}"
        );
    }
    assert_eq!(nobody.get("/live").status, 401);
    assert_eq!(nobody.get("/sign-in?code=1234").status, 410);

    let ada = local.with_token(&here, "ada", &["--role", "read"]);
    let browser = Browser::sign_in(&ada);
    let page = browser.get("/");
    assert_eq!(page.status, 200, "{page:?}");
    for header in [
        "content-security-policy: default-src 'none';",
        "referrer-policy: no-referrer",
        "nosniff",
        "no-store",
    ] {
        assert!(page.head.contains(header), "{header}: {}", page.head);
    }
    // A changed cookie is none.
    let forged = Browser {
        cookie: browser
            .cookie
            .replace(":ada:", ":local:")
            .replace("ada", "local"),
        api: browser.api.clone(),
    };
    assert_eq!(forged.get("/").status, 401);
    // Another site may lead here, and gets nothing from a request of its own.
    let from_elsewhere = |mode| {
        let headers = [
            ("Sec-Fetch-Site", "cross-site"),
            ("Sec-Fetch-Mode", mode),
            ("Accept", "text/html"),
        ];
        nobody.send("GET", "/jobs", &headers, None)
    };
    assert!(
        from_elsewhere("navigate")
            .text
            .contains("http-equiv=\"refresh\"")
    );
    assert_eq!(from_elsewhere("no-cors").status, 401);
    assert_eq!(
        nobody
            .send("GET", "/", &[("Host", "evil.example")], None)
            .status,
        421
    );

    here.ok(&["token", "revoke", "ada"]);
    eventually("the sign-in ends with the token", || {
        (browser.get("/").status == 401).then_some(())
    });

    // A token that is typed works too, and a wrong one says why not.
    let eve = local.with_token(&here, "eve", &["--role", "read"]);
    let typed = |token: &str| {
        let headers = [("Content-Type", "application/x-www-form-urlencoded")];
        nobody.send(
            "POST",
            "/sign-in",
            &headers,
            Some(&format!("token={token}")),
        )
    };
    let answer = typed(eve.token.as_deref().expect("a token"));
    assert!(
        answer.status == 200 && answer.head.contains("set-cookie: "),
        "{answer:?}"
    );
    assert_eq!(typed(&"x".repeat(5_000)).status, 400);
    let wrong = typed("hh_eve_0123");
    assert!(
        wrong.status == 401 && !wrong.head.contains("set-cookie"),
        "{wrong:?}"
    );
}

fn a_reader_sees_no_button_and_changes_nothing(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    here.ok(&[
        "enqueue",
        "own",
        "confidential",
        "--id",
        "own-1",
        "--delay",
        "1h",
    ]);
    let before = whole_list(&local, "/v1/jobs");
    let admin = Browser::sign_in(&local);
    let reader = Browser::sign_in(&local.with_token(&here, "reader", &["--role", "read"]));
    let forms =
        |browser: &Browser, path: &str| browser.get(path).text.matches("method=\"post\"").count();
    for path in pages() {
        let answer = reader.get(&path);
        assert!(!answer.text.contains("confidential"), "{path}");
        assert!(
            forms(&reader, &path) <= 2,
            "{path}: signing out, and the frame of the list"
        );
        assert!(!answer.text.contains("name=\"action\""), "{path}");
        for fields in [
            "action=pause&queue=own",
            "action=delete&job=own/own-1",
            "action=cancel",
        ] {
            let status = reader.submit(&path, fields).status;
            assert!([403, 405].contains(&status), "{path}: {status}");
        }
        // An administrator's browser, on a form that another site has made.
        let status = admin
            .send("POST", &path, Some("action=cancel&job=own/own-1&queue=own"))
            .status;
        assert!([403, 405].contains(&status), "{path}: {status}");
    }
    assert!(
        forms(&admin, "/") > 1
            && admin
                .get("/job?queue=own&id=own-1")
                .text
                .contains("confidential")
    );
    assert_eq!(whole_list(&local, "/v1/jobs"), before);
    let only_enqueue =
        Browser::sign_in(&local.with_token(&here, "both", &["--role", "enqueue,read"]));
    assert_eq!(only_enqueue.get("/").status, 200);
    assert_eq!(
        local
            .with_token(&here, "enqueue", &["--role", "enqueue"])
            .post("/v1/sign-in", "")
            .status,
        403
    );
}

fn a_token_for_one_queue_sees_no_other_on_any_page(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    for queue in ["own", "salaries"] {
        for (id, kind) in [("1", "work"), ("2", "unwrap_none")] {
            let job = child_of_salaries(kind, queue, &format!("{queue}-{id}"));
            store.enqueue(&[NewJob {
                max_attempts: Some(1),
                ..job
            }]);
        }
        here.job_in(&format!("{queue}-2"), "dead");
    }
    let own =
        Browser::sign_in(&local.with_token(&here, "own", &["--role", "admin", "--queues", "own"]));
    let mut seen = 0;
    for path in pages().iter().map(String::as_str).chain([
        "/jobs?q=e",
        "/jobs?state=dead",
        "/jobs?kind=work",
        "/job?queue=own&id=own-2",
    ]) {
        let answer = own.get(path);
        assert!(!answer.text.contains("salaries"), "{path}: {answer:?}");
        seen += usize::from(answer.text.contains("own-"));
    }
    assert!(seen >= 6, "{seen}");
    // What is hidden is not found either.
    assert!(!own.get("/jobs?q=salaries%2Fx").text.contains("own-"));
    eventually("the overview has its queue", || {
        let live = live(&own);
        assert!(!live.contains("salaries"), "{live}");
        live.contains("queue-own").then_some(())
    });
    for path in [
        "/jobs?queue=salaries",
        "/job?queue=salaries&id=salaries-1",
        "/job/payload?queue=salaries&id=salaries-1",
        "/dead?queue=salaries",
    ] {
        assert_eq!(own.get(path).status, 403, "{path}");
    }
    for (path, fields) in [
        ("/", "action=pause&queue=salaries"),
        ("/jobs", "action=delete&job=salaries/salaries-1"),
        ("/job?queue=salaries&id=salaries-1", "action=cancel"),
        (
            "/dead",
            "action=delete&kind=unwrap_none&queue=salaries&group=x",
        ),
    ] {
        assert_eq!(own.submit(path, fields).status, 403, "{path}");
    }
    // All dead letters are those of its queues.
    let group = here.json(&["dead", "list", "--by", "message"])["items"][0]["message"]
        .as_str()
        .expect("an error")
        .to_owned();
    let group = group
        .replace('%', "%25")
        .replace('&', "%26")
        .replace('#', "%23")
        .replace('+', "%2B");
    assert_eq!(
        own.submit(
            "/dead",
            &format!("action=delete&kind=unwrap_none&group={group}")
        )
        .status,
        303
    );
    eventually("its dead letter is deleted", || {
        (own.get("/jobs?state=dead").text.contains("No job matches")).then_some(())
    });
    assert_eq!(here.job("salaries-2")["state"], json!("dead"));
}

fn text_of_others_stays_text_on_every_page(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let hostile = "\"><script>alert(1)</script></pre></textarea><img src=x onerror=alert(1)>'&amp;";
    let ids = [hostile, "..", "a/../b?c#d&e=f%2F", "é😀\u{202e}x"];
    for id in ids {
        let job = json!({"kind": "echo", "queue": "own", "id": id, "payload": hostile, "meta": {hostile: hostile}});
        assert_eq!(local.post("/v1/jobs", &job.to_string()).status, 201);
        here.job_in(id, "completed");
    }
    let browser = Browser::sign_in(&local);
    let links: Vec<String> = browser
        .get("/jobs")
        .text
        .split("href=\"./job?")
        .skip(1)
        .filter_map(|rest| {
            Some(format!(
                "/job?{}",
                rest.split('"').next()?.replace("&amp;", "&")
            ))
        })
        .collect();
    assert_eq!(links.len(), ids.len());
    let paths = pages()
        .into_iter()
        .filter(|path| !path.starts_with("/job?") && !path.starts_with("/job/"));
    let search = format!("/jobs?q={}", "%22%3E%3Cscript%3E");
    for path in paths.chain(links.iter().cloned()).chain([search]) {
        let answer = browser.get(&path);
        assert_eq!(answer.status, 200, "{path}");
        for part in [
            "<script>",
            "<img src=x",
            "</pre></textarea>",
            "onerror=alert(1)>'",
        ] {
            assert!(!answer.text.contains(part), "{path}: {part}");
        }
    }
    for link in &links {
        let download = browser.get(&link.replace("/job?", "/job/payload?"));
        assert_eq!(download.text, json!(hostile).to_string(), "byte for byte");
        assert!(
            download
                .head
                .contains("content-type: application/octet-stream")
                && download
                    .head
                    .contains("attachment; filename=\"echo-payload.bin\"")
                && download.head.contains("nosniff"),
            "{}",
            download.head
        );
    }
}

fn jobs_are_changed_by_forms(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&local);
    for id in ["a", "b", "c", "d"] {
        here.ok(&[
            "enqueue", "echo", "old", "--id", id, "--delay", "1h", "--meta", "order=7",
        ]);
    }
    let said = browser
        .submit(
            "/jobs?q=order",
            "action=run-now&job=echo/a&job=echo/b&job=echo/none",
        )
        .text;
    assert!(
        said.contains("2 rescheduled, 1 skipped, because they are gone"),
        "{said}"
    );
    assert_eq!(here.job_in("a", "completed")["result"], json!("old"));
    assert_eq!(
        browser
            .submit("/job?queue=echo&id=c", "action=cancel")
            .status,
        200
    );
    let cancelled = here.job_in("c", "cancelled");
    assert!(
        cancelled["history"].to_string().contains("by http:local"),
        "{cancelled:#}"
    );

    // A waiting job keeps its id and its time, and a finished one runs again.
    let due = here.job("d")["due_at"].clone();
    assert_eq!(
        browser
            .submit("/job?queue=echo&id=d", "action=save&payload=x%0D%0Ay%2B")
            .status,
        303
    );
    let edited = here.job("d");
    assert_eq!(
        (&edited["payload"], &edited["due_at"], &edited["state"]),
        (&json!("x\ny+"), &due, &json!("scheduled"))
    );
    let (path, page) = (
        "/job?queue=echo&id=a",
        browser.get("/job?queue=echo&id=a").text,
    );
    let presses = [0; 2].map(|_| {
        browser
            .submit_from(&page, path, "action=edit&payload=new", &[])
            .status
    });
    assert_eq!(presses, [303, 303], "a second press runs it no second time");
    let again = here.job_in("a", "completed");
    assert_eq!(
        (&again["result"], &again["meta"]),
        (&json!("new"), &json!({"order": "7"}))
    );
    assert_eq!(here.all_jobs(&[]).len(), 4);

    assert_eq!(browser.submit("/", "action=pause&queue=echo").status, 303);
    assert_eq!(here.json(&["queue", "show", "echo"])["paused"], json!(true));
    assert_eq!(browser.submit("/", "action=resume&queue=echo").status, 303);
    assert_eq!(
        here.json(&["queue", "show", "echo"])["paused"],
        json!(false)
    );
    let deleted = browser.submit("/job?queue=echo&id=c", "action=delete");
    assert!(
        deleted.status == 200 && deleted.text.contains("c deleted"),
        "{deleted:?}"
    );
    assert!(here.all_jobs(&[]).iter().all(|job| job["id"] != json!("c")));
    assert_eq!(
        browser
            .submit("/job?queue=echo&id=c", "action=retry")
            .status,
        404
    );
    assert_eq!(
        browser
            .submit("/job?queue=echo&id=d", "action=retry")
            .status,
        200,
        "due now"
    );
}

/// The first line of a process on stderr. Ends the process.
fn first_line(mut process: std::process::Child) -> String {
    use std::io::{BufRead, BufReader};
    let mut line = String::new();
    BufReader::new(process.stderr.take().expect("a pipe"))
        .read_line(&mut line)
        .expect("a line");
    process
        .kill()
        .and_then(|()| process.wait())
        .expect("end it");
    line
}

#[test]
fn the_command_prints_a_link_on_a_terminal_only_and_serves_a_store_without_a_runner() {
    let store = StoreKind::Sqlite.start_with_free_space();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (mut runner, local) = runner_with_api(&here, &[]);
    here.ok(&["enqueue", "echo", "x", "--id", "a", "--wait"]);
    let address = format!("--http={}", local.address);
    let link = |text: &str| {
        let path = text
            .split(&format!("http://{}", local.address))
            .nth(1)?
            .split_whitespace()
            .next()?
            .to_owned();
        path.starts_with("/sign-in?code=").then_some(path)
    };
    let printed = here.on_terminal(&["dashboard", &address]);
    let path = link(&printed).unwrap_or_else(|| panic!("{printed}"));
    let nobody = ApiClient {
        token: None,
        ..local.clone()
    };
    assert_eq!(nobody.get(&path).status, 200);
    let elsewhere = here.run(&["dashboard", &address]);
    let said = String::from_utf8_lossy(&elsewhere.stderr).into_owned();
    assert!(
        said.contains(&local.address) && !said.contains("code="),
        "{said}"
    );
    assert!(!runner.log().contains("code="), "no link is in a log");
    // A copy of the store is another one.
    let copy = here.dir.path().join("copy.db");
    let file = store.url().trim_start_matches("sqlite://").to_owned();
    let made = std::process::Command::new("sqlite3")
        .args([&file, &format!("VACUUM INTO '{}'", copy.display())])
        .status();
    assert!(made.is_ok_and(|status| status.success()));
    let mut other = here.command(&[
        "dashboard",
        &address,
        "--store",
        &format!("sqlite://{}", copy.display()),
    ]);
    let other = other
        .stderr(std::process::Stdio::piped())
        .spawn()
        .expect("start it");
    let said = first_line(other);
    assert!(
        said.starts_with("no runner of this user serves ") && said.contains("copy.db"),
        "{said}"
    );
    runner.stop();

    let (mut alone, api) = dashboard_with_api(&here);
    let browser = Browser::sign_in(&api);
    assert!(
        browser.get("/").text.contains("No runner is live")
            || browser.get("/").text.contains("All on time")
    );
    assert!(browser.get("/jobs").text.contains("id=a\""));
    assert!(
        browser
            .submit("/job?queue=echo&id=a", "action=retry")
            .text
            .contains("ready")
    );
    assert_eq!(api.get("/v1/handlers").status, 404);
    assert!(api.get("/readyz").text.contains("runs no jobs"));
    assert_eq!(here.job("a")["state"], json!("ready"), "nothing runs it");
    assert!(alone.stop().success());
}
