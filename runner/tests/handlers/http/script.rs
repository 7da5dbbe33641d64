//! A server that keeps its connections open, and both kinds of modules that send requests.

use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use hourhand_sandbox::grants::Grants;
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HandlerModule, JobLimits, JobLog, StopSignal,
};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::support::{Ran, grants, module, sandbox};
use hourhand_harness::servers::mock_http::{ReceivedRequest, read_request};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests::released_fetch;

pub(super) const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// The example `fetch` as the SDK builds it now, and as it was released.
pub(super) fn both() -> [HandlerModule; 2] {
    [
        module(),
        sandbox()
            .load("released", &released_fetch())
            .expect("loads"),
    ]
}

/// Runs one job of `fetch` with these requests.
pub(super) async fn run(module: &HandlerModule, grants: &Grants, asks: &Value) -> Ran {
    let job = GuestJob {
        kind: "fetch".to_owned(),
        payload: asks.to_string().into(),
        ..GuestJob::default()
    };
    let access = AttemptGrantsAndServices {
        grants: Arc::new(grants.clone()),
        ..AttemptGrantsAndServices::default()
    };
    let (limits, log) = (
        JobLimits {
            timeout_ms: 60_000,
            ..JobLimits::default()
        },
        Arc::new(JobLog::new(10_000)),
    );
    let report = sandbox()
        .run_with(
            module,
            job,
            &limits,
            access,
            StopSignal::new(),
            Arc::clone(&log),
        )
        .await;
    Ran {
        end: report.outcome,
        log: log.text(),
    }
}

#[derive(Default)]
struct Record {
    /// Each request, with the number of its connection.
    requests: Vec<(usize, ReceivedRequest)>,
    open: usize,
}

pub(super) struct Server {
    port: u16,
    record: Arc<Mutex<Record>>,
}

impl Server {
    /// `answer` gets each request with the number of earlier ones. It closes the connection by returning false.
    pub(super) fn start(
        answer: impl Fn(&ReceivedRequest, usize, &TcpStream) -> bool + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let server = Self {
            port: listener.local_addr().expect("its address").port(),
            record: Arc::default(),
        };
        let (record, answer) = (Arc::clone(&server.record), Arc::new(answer));
        thread::spawn(move || {
            for (number, stream) in listener.incoming().flatten().enumerate() {
                let (record, answer) = (Arc::clone(&record), Arc::clone(&answer));
                record.lock().open += 1;
                thread::spawn(move || {
                    while let Ok(Some(seen)) = read_request(&mut BufReader::new(&stream)) {
                        let earlier = {
                            let requests = &mut record.lock().requests;
                            requests.push((number, seen.clone()));
                            requests.len() - 1
                        };
                        if !answer(&seen, earlier, &stream) {
                            break;
                        }
                    }
                    drop(stream);
                    record.lock().open -= 1;
                });
            }
        });
        server
    }

    /// Answers the first request with these bytes, and all others with [`OK`].
    pub(super) fn first(bytes: impl Into<Vec<u8>>) -> Self {
        let first = bytes.into();
        Self::start(move |_, earlier, stream| {
            say(stream, if earlier == 0 { &first } else { OK.as_bytes() })
        })
    }

    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn grants(&self) -> Grants {
        grants(&[&self.url()], &["127.0.0.0/8"])
    }

    /// Runs a job with one request, which has these keys beside its URL. Returns what the handler got.
    pub(super) async fn ask(&self, module: &HandlerModule, mut ask: Value) -> Value {
        ask["url"] = json!(self.url());
        run(module, &self.grants(), &json!([ask])).await.got()[0].take()
    }

    /// The connection of each request.
    pub(super) fn connections(&self) -> Vec<usize> {
        self.record
            .lock()
            .requests
            .iter()
            .map(|(number, _)| *number)
            .collect()
    }

    pub(super) fn seen(&self, number: usize) -> ReceivedRequest {
        self.record.lock().requests[number].1.clone()
    }

    /// Waits until all its connections are closed, while the test's runtime goes on.
    pub(super) async fn left(&self) {
        let record = Arc::clone(&self.record);
        let is_left = move || (record.lock().open == 0).then_some(());
        let left = move || eventually("the end of all connections", is_left);
        tokio::task::spawn_blocking(left).await.expect("in time");
    }
}

/// Writes an answer; false if the client has gone.
pub(super) fn say(mut stream: &TcpStream, bytes: impl AsRef<[u8]>) -> bool {
    stream.write_all(bytes.as_ref()).is_ok()
}
