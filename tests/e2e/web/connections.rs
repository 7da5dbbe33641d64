//! The HTTP server as client libraries, proxies and load balancers use it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const SOON: Duration = Duration::from_secs(90);

fn connect(api: &ApiClient, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&api.address).expect("the API is open");
    stream.set_read_timeout(Some(SOON)).expect("a timeout");
    stream.write_all(text.as_bytes()).expect("send it");
    stream
}

/// Begins an enqueue without `Content-Length`, and waits until the server reads its body.
fn begin_chunked(api: &ApiClient) -> TcpStream {
    let head = format!(
        "POST /v1/jobs HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\nContent-Type: application/json\r\n\
         Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n",
        api.token.as_deref().expect("a token")
    );
    let (mut stream, mut line) = (connect(api, &head), [0; 25]);
    stream.read_exact(&mut line).expect("an answer");
    assert_eq!(
        String::from_utf8_lossy(&line),
        "HTTP/1.1 100 Continue\r\n\r\n"
    );
    stream
}

fn chunk(text: &str) -> String {
    format!("{:x}\r\n{text}\r\n", text.len())
}

fn exchange(stream: &mut TcpStream, text: &str) -> u16 {
    stream.write_all(text.as_bytes()).expect("send it");
    ApiResponse::read(stream).status
}

#[test]
fn a_body_without_a_length_takes_the_memory_of_its_bytes() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let small = [r#"{"kind":"#, r#""a"}"#, ""].map(chunk).concat();
    let mut under_way: Vec<_> = (0..64).map(|_| begin_chunked(&api)).collect();
    // A body has a time limit, so none waits for the answer to another.
    under_way
        .iter_mut()
        .for_each(|stream| stream.write_all(small.as_bytes()).expect("send it"));
    under_way
        .iter_mut()
        .for_each(|stream| assert_eq!(ApiResponse::read(stream).status, 201));

    let mebibyte = chunk(&" ".repeat(1 << 20));
    assert_eq!(
        exchange(&mut begin_chunked(&api), &(mebibyte.repeat(4) + &small)),
        413
    );
    // 17 bodies of 4 MiB don't fit into 64 MiB.
    let mut large: Vec<_> = (0..17).map(|_| begin_chunked(&api)).collect();
    for stream in &mut large {
        // A refusal may close the connection.
        let _ = stream.write_all(mebibyte.repeat(4).as_bytes());
        stream.set_nonblocking(true).expect("an option");
    }
    let refused = eventually("one is refused", || {
        large.iter().position(|one| one.peek(&mut [0]).is_ok())
    });
    large[refused].set_nonblocking(false).expect("an option");
    let status = ApiResponse::read(&mut large[refused]).status;
    assert!(
        [503, 408].contains(&status),
        "{status}: no memory, or on a slow machine no time"
    );
    drop(large);
    eventually("their memory is free", || {
        (api.post("/v1/jobs", r#"{"kind":"a"}"#).status == 201).then_some(())
    });
}

#[test]
fn idle_connections_stay_open_until_a_new_one_needs_their_place() {
    const PROBE: &str = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &[]);
    allow_all_files();
    let is_closed = |stream: &mut TcpStream| stream.read(&mut [0]).is_ok_and(|read| read == 0);
    let mut oldest = connect(&api, "");
    assert_eq!(exchange(&mut oldest, PROBE), 200);
    if small_or_full(false, true) {
        assert!(is_closed(&mut connect(&api, "GET /hea")), "a head has 30 s");
        assert_eq!(
            exchange(&mut oldest, PROBE),
            200,
            "an idle connection has longer"
        );
    }
    let mut others = Vec::new();
    for n in 0..1_100 {
        others.push(connect(&api, ["", "GET /hea"][n % 2]));
        // The queue of the listener must not overflow.
        if n % 50 == 0 {
            assert_eq!(api.get("/healthz").status, 200);
        }
    }
    assert_eq!(api.post("/v1/jobs", r#"{"kind":"a"}"#).status, 201);
    assert!(is_closed(&mut oldest));
    assert_eq!(exchange(&mut others[1_098], PROBE), 200);
}

/// Lets this process open as many files as it may.
#[allow(unsafe_code, reason = "the standard library sets no limits")]
fn allow_all_files() {
    let mut limits = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: both calls get a valid struct.
    unsafe {
        assert_eq!(libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limits), 0);
        limits.rlim_cur = limits.rlim_cur.max(limits.rlim_max.min(8_192));
        assert_eq!(libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limits), 0);
    }
}

#[test]
fn the_cookie_is_secure_when_the_browser_came_by_https() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let token = format!("token={}", api.token.as_deref().expect("a token"));
    for (header, is_secure) in [
        (("X-Forwarded-Proto", "https"), true),
        (("X-Forwarded-Proto", "HTTPS, http"), true),
        (
            (
                "Forwarded",
                "for=192.0.2.7;Proto=\"https\", for=10.0.0.1;proto=http",
            ),
            true,
        ),
        (("X-Forwarded-Proto", "http, https"), false),
        (("Forwarded", "for=192.0.2.7;host=https"), false),
        (("Accept", "text/html"), false),
    ] {
        let link = api.post("/v1/sign-in", "").json()["path"]
            .as_str()
            .expect("a path")
            .to_owned();
        let headers = [
            header,
            ("Content-Type", "application/x-www-form-urlencoded"),
        ];
        for (method, path, body) in [
            ("GET", link.as_str(), None),
            ("POST", "/sign-in", Some(token.as_str())),
            ("POST", "/sign-out", None),
        ] {
            let head = api.send(method, path, &headers, body).head;
            let cookie = head
                .lines()
                .find(|line| line.starts_with("set-cookie: "))
                .expect("a cookie");
            assert_eq!(
                cookie.ends_with("; Secure"),
                is_secure,
                "{header:?}: {method} {path}"
            );
        }
    }
}
