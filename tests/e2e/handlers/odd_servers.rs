//! Requests to servers that are unusual, but that other clients can use or explain.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::{self, JoinHandle};

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};

/// More than the buffers of two sockets take.
const UPLOAD_BYTES: u64 = 12_000_000;
const LOOPBACK: &str = "[ceiling]\nprivate = ['127.0.0.0/8']";

fn site(settings: &str, handlers: &[&str]) -> Hourhand {
    let here = Hourhand::patient("sqlite://jobs.db", handlers);
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    here
}

/// Posts so many bytes from a handler. Returns the response, and the whole output.
fn post(here: &Hourhand, origin: &str, bytes: u64, flags: &[&str]) -> (Value, String) {
    here.manifest(
        "fetch",
        &format!("timeout = '2m'\n[allow]\nhttp = ['{origin}']"),
    );
    let payload = json!([{"method": "POST", "url": origin, "body_bytes": bytes}]).to_string();
    let ran = here.json(
        &[
            &[
                "handler",
                "run",
                "handlers/fetch.wasm",
                "--payload",
                &payload,
            ],
            flags,
        ]
        .concat(),
    );
    let responses: Value = serde_json::from_str(ran["result"].as_str().unwrap()).unwrap();
    (responses[0].clone(), ran.to_string())
}

/// Serves one connection. Returns its host and port.
fn serve<T: Send + 'static>(
    act: impl FnOnce(BufReader<TcpStream>) -> T + Send + 'static,
) -> (String, JoinHandle<T>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (
        listener.local_addr().unwrap().to_string(),
        thread::spawn(move || act(BufReader::new(listener.accept().unwrap().0))),
    )
}

fn answer_after_the_head(stream: &mut BufReader<TcpStream>, answer: &str) {
    stream
        .lines()
        .find(|line| line.as_ref().unwrap().is_empty());
    stream
        .get_mut()
        .write_all(format!("HTTP/1.1 {answer}").as_bytes())
        .unwrap();
}

#[test]
fn untidy_headers_do_not_hide_a_response() {
    let head = "HTTP/1.1 200\r\nPolicy: a;\r\n\t b;\n c\r\nSpaced : d\r\nno colon\r\nBad Name: e\r\nControl: \x01\r\n";
    let web = MockHttpServer::start(move |_| {
        MockReply::Raw(format!("{head}Content-Length: 2\r\n\r\nok").into_bytes())
    });
    let (got, all) = post(&site(LOOPBACK, &["fetch"]), &web.url(""), 1, &[]);
    assert_eq!(got["body"], "ok", "{all}");
    assert_eq!(
        got["headers"],
        json!([
            ["policy", "a; b; c"],
            ["spaced", "d"],
            ["content-length", "2"]
        ])
    );
}

#[test]
fn a_server_with_only_http_2_gets_a_remedy() {
    let here = site(LOOPBACK, &["fetch"]);
    // An empty SETTINGS frame, and the alert no_application_protocol.
    for (scheme, answer) in [
        ("http", &[0, 0, 0, 4, 0, 0, 0, 0, 0][..]),
        ("https", &[21, 3, 3, 0, 2, 2, 120]),
    ] {
        let (at, _server) = serve(move |mut stream| {
            stream.fill_buf().unwrap();
            stream.get_mut().write_all(answer).unwrap();
            stream
        });
        let (_, all) = post(&here, &format!("{scheme}://{at}"), 1, &[]);
        assert!(all.contains("turn on HTTP/1.1 there"), "{all}");
    }
    let web = MockHttpServer::start(|_| {
        MockReply::Raw("HTTP/1.1 200\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n".into())
    });
    let (_, all) = post(&here, &web.url(""), 1, &[]);
    assert!(
        all.contains("invalid content-length") && !all.contains("HTTP/2"),
        "{all}"
    );
}

#[test]
fn a_server_that_answers_2xx_early_gets_the_whole_upload() {
    let sites = [site(LOOPBACK, &["fetch"]), site(LOOPBACK, &[])];
    // This module uses wasi:http.
    fs::write(
        sites[1].handlers().join("fetch.wasm"),
        include_bytes!("../../released/6014989/fetch.wasm"),
    )
    .unwrap();
    let web = MockHttpServer::start(|_| {
        MockReply::Raw("HTTP/1.1 200\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".into())
    });
    for (here, bytes) in sites.iter().flat_map(|here| [(here, 0), (here, 1)]) {
        let (got, all) = post(here, &web.url(""), bytes, &[]);
        assert!(
            got["status"] == 200 && !all.contains("only a part"),
            "{bytes}: {all}"
        );
    }
    for (early, late) in [
        ("200 OK\r\nContent-Length: 0\r\n\r\n", ""),
        ("200 OK\r\nContent-Length: 2\r\n\r\n", "ok"),
        (
            "200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
            "",
        ),
        (
            "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
            "",
        ),
    ] {
        for here in &sites {
            let (at, server) = serve(move |mut stream| {
                answer_after_the_head(&mut stream, early);
                let bytes =
                    io::copy(&mut (&mut stream).take(UPLOAD_BYTES), &mut io::sink()).unwrap();
                stream.get_mut().write_all(late.as_bytes()).unwrap();
                bytes
            });
            let (got, all) = post(here, &format!("http://{at}"), UPLOAD_BYTES, &[]);
            assert!(
                got["status"] == 200 && !all.contains("only a part"),
                "{early}: {all}"
            );
            assert_eq!(server.join().unwrap(), UPLOAD_BYTES, "{early}");
        }
    }
}

#[test]
fn an_upload_that_the_server_leaves_unread_after_2xx_ends_with_a_warning() {
    let here = site(LOOPBACK, &["fetch"]);
    for stays in [false, true] {
        let (at, _server) = serve(move |mut stream| {
            answer_after_the_head(&mut stream, "204 No Content\r\n\r\n");
            stays.then_some(stream)
        });
        let (got, all) = post(&here, &format!("http://{at}"), UPLOAD_BYTES, &[]);
        assert!(
            got["status"] == 204 && all.contains("only a part of the body"),
            "{stays}: {all}"
        );
    }
}

#[test]
fn a_mock_answers_for_a_private_address_with_a_warning_if_a_runner_would_deny_it() {
    let web = MockHttpServer::start(|_| MockReply::status(500));
    for (settings, warns) in [("", true), (LOOPBACK, false)] {
        let here = site(settings, &["fetch"]);
        for origin in ["127.0.0.1", "localhost"].map(|host| format!("http://{host}:{}", web.port()))
        {
            let mock =
                format!("[[http]]\nrequest.url = '{origin}/'\nresponse.body_text = 'mocked'");
            fs::write(here.dir.path().join("mock.toml"), &mock).unwrap();
            let (got, all) = post(&here, &origin, 1, &["--http", "mock.toml"]);
            assert!(
                got["body"] == "mocked" && all.contains("is not public") == warns,
                "{all}"
            );
            let case =
                format!("payload = [{{ url = '{origin}' }}]\nexpect.outcome = 'completed'\n{mock}");
            fs::write(here.dir.path().join("case.toml"), case).unwrap();
            let ran = here.run(&[
                "handler",
                "test",
                "handlers/fetch.wasm",
                "--fixtures=.",
                "--only=case",
            ]);
            assert!(
                ran.status.success() && text(&ran.stderr).contains("is not public") == warns,
                "{ran:?}"
            );
        }
    }
    assert_eq!(web.connections(), 0);
}

#[test]
fn a_new_webhook_serves_when_it_is_whole_and_its_dead_letters_are_grouped_by_status() {
    let web = MockHttpServer::start(|seen| {
        MockReply::status(if text(&seen.body).contains("gone") {
            410
        } else {
            422
        })
    });
    let here = site(
        "[secrets]\nkey = { env = 'KEY' }\ntoken = { env = 'TOKEN' }",
        &[],
    );
    // Both secrets end with a line break.
    let runner = here.runner_with(
        &[],
        &[
            ("KEY", "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI\n"),
            ("TOKEN", "a-token\r\n"),
        ],
    );
    let ids = ["gone", "wrong"].map(|id| here.ok(&["enqueue", "hook", "--id", id]));
    let mut file = File::create(here.handlers().join("hook.toml")).unwrap();
    writeln!(
        file,
        "[webhook]\nrequire_outcome = false\nurl = '{}'\nsecret = 'key'",
        web.url("/")
    )
    .unwrap();
    runner.logs("it is still being written");
    writeln!(
        file,
        "[allow.secrets]\ntoken = {{ to = '{}', header = 'x-token' }}",
        web.url("")
    )
    .unwrap();
    drop(file);
    for id in ids {
        here.job_in(id.trim(), "dead");
    }
    assert!(
        web.requests()
            .iter()
            .all(|seen| seen.header("x-token") == Some("a-token"))
    );
    let groups = here.ok(&["dead", "list", "--by", "error"]);
    assert!(
        groups.contains("status 410") && groups.contains("status 422"),
        "{groups}"
    );
}
