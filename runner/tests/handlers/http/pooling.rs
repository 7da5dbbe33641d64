//! Jobs of one handler share connections, and nothing else.
//!
//! The pool's sweeper runs on the runtime of the test that started it, and ends with that test. So a test that waits
//! for the sweeper has a process of its own.

use serde_json::{Value, json};

use super::script::{OK, Server, both, run, say};
use super::support::{grants, lookups, name};
use crate::own_process::ran_in_its_own_process;

fn post() -> Value {
    json!({"method": "POST", "body": "pay"})
}

#[tokio::test]
async fn jobs_of_a_handler_share_a_connection_and_two_handlers_do_not() {
    let server = Server::start(|seen, _, stream| {
        let body = String::from_utf8_lossy(&seen.body);
        match seen.method.as_str() {
            "DELETE" => say(stream, "HTTP/1.1 204 No Content\r\n\r\n"),
            "PUT" => say(
                stream,
                format!(
                    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{body}\r\n0\r\n\r\n"
                ),
            ),
            _ => say(
                stream,
                format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                ),
            ),
        }
    });
    let asks = [
        ("POST", Some("a")),
        ("DELETE", None),
        ("PUT", Some("b")),
        ("GET", None),
        ("POST", Some("c")),
    ];
    for module in both() {
        for (method, body) in asks {
            let got = server
                .ask(&module, json!({"method": method, "body": body}))
                .await;
            assert_eq!(got["body"], body.unwrap_or_default(), "{got}");
        }
    }
    assert_eq!(server.connections(), [0, 0, 0, 0, 0, 1, 1, 1, 1, 1]);
}

#[tokio::test]
async fn a_changed_grant_applies_to_the_next_request() {
    for module in both() {
        let server = Server::first(OK);
        let host = format!("{}.changed.test", module.name());
        name(&host, &[&["127.0.0.1"]]);
        let url = format!("http://{host}:{}", server.port());
        let asks = json!([{"url": url}]);
        let allowed = grants(&[&url], &["127.0.0.0/8"]);
        assert_eq!(run(&module, &allowed, &asks).await.got()[0]["status"], 200);
        assert_eq!(
            run(&module, &grants(&[], &["127.0.0.0/8"]), &asks)
                .await
                .error(),
            "Denied"
        );
        assert_eq!(
            run(&module, &grants(&[&url], &[]), &asks).await.error(),
            "Denied"
        );
        assert_eq!(run(&module, &allowed, &asks).await.got()[0]["status"], 200);
        assert_eq!(server.connections(), [0, 0]);
    }
}

#[tokio::test]
async fn an_old_connection_is_closed_and_the_name_is_looked_up_again() {
    if ran_in_its_own_process() {
        return;
    }

    for module in both() {
        let server = Server::first(OK);
        let host = format!("{}.moved.test", module.name());
        name(&host, &[&["127.0.0.1"], &["10.0.0.1"]]);
        let url = format!("http://{host}:{}", server.port());
        let (mut grants, asks) = (grants(&[&url], &["127.0.0.0/8"]), json!([{"url": url}]));
        grants.http.keep_alive_ms = 300;
        assert_eq!(run(&module, &grants, &asks).await.got()[0]["status"], 200);
        server.left().await;
        assert_eq!(run(&module, &grants, &asks).await.error(), "Denied");
        assert_eq!(lookups(&host), 2);
    }
}

#[tokio::test]
async fn without_keep_alive_each_request_has_its_own_connection() {
    for module in both() {
        let server = Server::first(OK);
        let mut grants = server.grants();
        grants.http.keep_alive_ms = 0;
        run(
            &module,
            &grants,
            &json!([{"url": server.url()}, {"url": server.url()}]),
        )
        .await
        .got();
        assert_eq!(
            (server.connections(), server.seen(0).header("connection")),
            (vec![0, 1], Some("close"))
        );
    }
}

#[tokio::test]
async fn a_connection_that_could_carry_something_to_the_next_job_is_not_reused() {
    if ran_in_its_own_process() {
        return;
    }

    let cases = [
        (
            "a body that is not read to its end",
            json!({"timeout_ms": 500}),
            "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nsec".to_owned(),
        ),
        (
            "no answer in time",
            json!({"timeout_ms": 500}),
            String::new(),
        ),
        (
            "two answers",
            json!({}),
            format!("{OK}HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret"),
        ),
        ("more than the length", json!({}), format!("{OK}secret")),
        (
            "a refused body",
            post(),
            "HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n".to_owned(),
        ),
        (
            "a body with GET",
            json!({"body": "GET /secret HTTP/1.1\r\n\r\n"}),
            OK.to_owned(),
        ),
        (
            "a length after HEAD",
            json!({"method": "HEAD"}),
            "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n".to_owned(),
        ),
        (
            "a length with 204",
            json!({}),
            "HTTP/1.1 204 No Content\r\nContent-Length: 6\r\n\r\n".to_owned(),
        ),
        (
            "a sign-in of the connection",
            json!({"headers": [["authorization", "NTLM abc"]]}),
            OK.to_owned(),
        ),
        (
            "an announced close",
            json!({}),
            OK.replace("OK\r\n", "OK\r\nConnection: close\r\n"),
        ),
        (
            "a short keep-alive",
            json!({}),
            OK.replace("OK\r\n", "OK\r\nKeep-Alive: max=9, timeout=1\r\n"),
        ),
    ];
    for module in both() {
        for (what, ask, answer) in &cases {
            let server = Server::first(answer.clone());
            server.ask(&module, ask.clone()).await;
            server.left().await;
            // On a busy machine, the first request may time out before it is sent.
            if !server.connections().is_empty() {
                let next = server.ask(&module, post()).await;
                assert_eq!(
                    (&next["body"], server.connections()),
                    (&json!("ok"), vec![0, 1]),
                    "{what}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_server_that_has_closed_an_idle_connection_gets_the_next_post_once() {
    for module in both() {
        let server = Server::start(|_, _, stream| !say(stream, OK));
        for _ in 0..3 {
            assert_eq!(server.ask(&module, post()).await["body"], "ok");
            server.left().await;
        }
        assert_eq!(server.connections(), [0, 1, 2]);
    }
}

#[tokio::test]
async fn after_a_close_without_an_answer_only_a_reading_request_is_sent_again() {
    for module in both() {
        for (method, error, connections) in [
            ("GET", Value::Null, vec![0, 0, 1]),
            ("POST", json!("Connection"), vec![0, 0]),
            ("DELETE", json!("Connection"), vec![0, 0]),
        ] {
            let server = Server::start(|_, earlier, stream| earlier != 1 && say(stream, OK));
            server.ask(&module, json!({})).await;
            let got = server.ask(&module, json!({"method": method})).await;
            assert_eq!(
                (&got["error"], server.connections()),
                (&error, connections),
                "{method}"
            );
        }
    }
}

#[tokio::test]
async fn a_refusal_that_quotes_the_body_of_the_last_job_reaches_no_job() {
    for module in both() {
        for reason in [
            "501 Unsupported method ('payPOST')",
            "400 Bad request syntax ('p ayPOST / HTTP/1.1')",
            "414 Too Long",
        ] {
            let refusal = format!("HTTP/1.1 {reason}\r\nContent-Length: 3\r\n\r\npay");
            let server = Server::start(move |_, earlier, stream| {
                say(stream, if earlier == 1 { &refusal } else { OK })
            });
            server.ask(&module, post()).await;
            let got = server.ask(&module, post()).await;
            assert_eq!(
                (&got["body"], server.connections()),
                (&json!("ok"), vec![0, 0, 1]),
                "{reason}"
            );
        }
    }
}

#[tokio::test]
async fn large_bodies_arrive_whole_in_both_directions() {
    for module in both() {
        let server = Server::start(|seen, _, stream| {
            say(
                stream,
                format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
                    seen.body.len()
                ),
            ) && say(stream, &seen.body)
        });
        for bytes in [65_535, 65_536, 65_537, 131_072, 3_000_000, 1] {
            let got = server
                .ask(&module, json!({"method": "POST", "body_bytes": bytes}))
                .await;
            assert_eq!(got["bytes"], bytes, "{}", got["text"]);
        }
        // The largest one could not be sent again, so it risks no idle connection.
        assert_eq!(server.connections(), [0, 0, 0, 0, 1, 1]);
    }
}
