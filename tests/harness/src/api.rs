//! A client of a runner's HTTP API.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use super::hourhand::{Hourhand, Runner};
use super::test_store::open_store;
use super::waiting::{PATIENCE, eventually};

/// A runner's API, called with one token.
#[derive(Clone)]
pub struct ApiClient {
    pub address: String,
    pub token: Option<String>,
}

/// An HTTP response. `text` is its body.
#[derive(Debug)]
pub struct ApiResponse {
    pub status: u16,
    pub head: String,
    pub text: String,
}

impl ApiResponse {
    /// Reads the next response from a connection.
    pub fn read(stream: &mut TcpStream) -> Self {
        let text = String::from_utf8(read_response(stream)).expect("UTF-8");
        let (head, body) = text
            .split_once("\r\n\r\n")
            .unwrap_or_else(|| panic!("no answer: {text:?}"));
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok())
            .expect("a status");

        Self {
            status,
            head: head.to_owned(),
            text: body.to_owned(),
        }
    }

    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Starts a runner whose API has a free port.
pub fn runner_with_api(here: &Hourhand, args: &[&str]) -> (Runner, ApiClient) {
    let args = [args, &["--http", "127.0.0.1:0"]].concat();
    let runner = here.runner(&args);
    let api = api_of(&runner, here);
    (runner, api)
}

/// Starts `dashboard`, which has an API and no runner.
pub fn dashboard_with_api(here: &Hourhand) -> (Runner, ApiClient) {
    let dashboard = here.dashboard();
    let api = api_of_unready(&dashboard, here);
    (dashboard, api)
}

/// Waits until the runner serves. Returns its API, with the token of this machine's user.
#[track_caller]
pub fn api_of(runner: &Runner, here: &Hourhand) -> ApiClient {
    runner.logs("the runner serves");
    api_of_unready(runner, here)
}

/// Like [`api_of`], but returns as soon as the API is open. A runner may still be loading its handlers then.
pub fn api_of_unready(runner: &Runner, here: &Hourhand) -> ApiClient {
    let address = eventually("the API is open", || {
        let log = runner.log();
        let line = log
            .lines()
            .find(|line| line.contains("the HTTP API is open"))?;
        let rest = line.split("address=").nth(1)?;
        let address = rest.split_whitespace().next()?;
        Some(address.to_owned())
    });

    let token =
        std::fs::read_to_string(here.dir.path().join("state/api-token")).expect("the token's file");
    ApiClient {
        address,
        token: Some(token.trim().to_owned()),
    }
}

fn remove_kinds_of_token(here: &Hourhand, name: &str) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let store = open_store(&here.store);
        let mut tokens = store.tokens().await.expect("the tokens").into_iter();
        let mut token = tokens
            .find(|token| token.name.as_str() == name)
            .expect("the token");

        let mut record: Value = serde_json::from_str(&token.record).expect("JSON");
        record["with_kinds"]["kinds"] = Value::Array(Vec::new());
        token.record = record["with_kinds"].to_string();

        assert_eq!(store.revoke_token(&token.name).await, Ok(true));
        assert_eq!(store.add_token(&token).await, Ok(true));
    });
}

impl ApiClient {
    /// Creates a token with these rights, and returns a client that uses it. With queues and no kinds,
    /// the token is one that version 0.6 has stored, because no new one can be made.
    pub fn with_token(&self, here: &Hourhand, name: &str, rights: &[&str]) -> Self {
        let has_only_queues = rights.contains(&"--queues") && !rights.contains(&"--kinds");
        let mut args = [&["token", "add", name], rights].concat();
        if has_only_queues {
            args.extend(["--kinds", "any"]);
        }

        let token = here.ok(&args).trim().to_owned();
        if has_only_queues {
            remove_kinds_of_token(here, name);
        }
        Self {
            token: Some(token),
            ..self.clone()
        }
    }

    pub fn get(&self, path: &str) -> ApiResponse {
        self.send("GET", path, &[], None)
    }

    pub fn post(&self, path: &str, body: &str) -> ApiResponse {
        self.send(
            "POST",
            path,
            &[("Content-Type", "application/json")],
            Some(body),
        )
    }

    /// Sends a request. The given headers override the default ones.
    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&str>,
    ) -> ApiResponse {
        let bearer = self.token.as_ref().map(|token| format!("Bearer {token}"));
        let length = body.map(|body| body.len().to_string());
        let default_headers = [
            ("Host", Some(self.address.as_str())),
            ("Authorization", bearer.as_deref()),
            ("Content-Length", length.as_deref()),
        ];

        let mut head = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
        for (name, value) in default_headers {
            let is_overridden = headers.iter().any(|(other, _)| *other == name);
            if !is_overridden && let Some(value) = value {
                head += &format!("{name}: {value}\r\n");
            }
        }
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }

        let mut stream = TcpStream::connect(&self.address).expect("the API is open");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        stream
            .write_all(format!("{head}\r\n").as_bytes())
            .expect("send the head");

        // The write fails if the server rejects the request early and closes the connection.
        let _ = stream.write_all(body.unwrap_or_default().as_bytes());
        ApiResponse::read(&mut stream)
    }
}

/// Reads one response. It stops at `Content-Length`, because some servers leave the connection open.
fn read_response(stream: &mut TcpStream) -> Vec<u8> {
    let mut response = Vec::new();
    let mut buffer = [0; 65_536];
    let mut end = None;

    while end.is_none_or(|end| response.len() < end) {
        match stream.read(&mut buffer) {
            Ok(size @ 1..) => response.extend_from_slice(&buffer[..size]),
            // A pause of this process interrupts a read that has a timeout.
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            _ => break,
        }
        end = end.or_else(|| response_length(&response));
    }

    response
}

/// The total length of a response. `None` if its head is incomplete or has no `Content-Length`.
fn response_length(response: &[u8]) -> Option<usize> {
    let head_length = response.windows(4).position(|part| part == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&response[..head_length])
        .ok()?
        .to_lowercase();

    let header = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length:"))?;
    let body_length: usize = header.trim().parse().ok()?;
    Some(head_length + 4 + body_length)
}
