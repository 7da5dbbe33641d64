//! Async handlers in Rust, on a runner: `guest-examples/fixtures/awaits`.

use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::test_store::{StoreKind, TestStore};

struct Site {
    _runner: Runner,
    here: Hourhand,
    server: MockHttpServer,
    _store: TestStore,
}

impl Site {
    fn start(
        http_limits: &str,
        answers: impl Fn(&ReceivedRequest) -> MockReply + Send + Sync + 'static,
    ) -> Self {
        let server = MockHttpServer::start(answers);
        let store = StoreKind::Sqlite.start();
        let here = Hourhand::patient(&store.url(), &["awaits"]);

        here.settings("[ceiling]\nprivate = ['127.0.0.0/8']");
        let manifest = format!(
            "timeout = '10m'\nrecord = 'all'\nretry.attempts = 1\nallow.http = ['{}']\n\
             allow.http_limits = {{ timeout = '10m', {http_limits} }}",
            server.url("")
        );
        here.manifest("awaits", &manifest);

        Self {
            _runner: here.runner(&[]),
            here,
            server,
            _store: store,
        }
    }

    /// The kind is also the job's id.
    fn enqueue(&self, kind: &str) {
        let url = json!(self.server.url("")).to_string();
        self.here.ok(&["enqueue", kind, &url, "--id", kind]);
    }

    /// Runs a job to this state, and checks that its replay does the same.
    #[track_caller]
    fn run_and_replay(&self, kind: &str, state: &str) -> Value {
        self.enqueue(kind);
        let job = self.here.job_in(kind, state);

        let replay = self.here.ok(&["job", "replay", kind]);
        assert!(replay.contains("both did the same"), "{replay}");
        job
    }
}

fn echo_or_stall(seen: &ReceivedRequest) -> MockReply {
    if seen.target == "/stall" {
        return MockReply::Stall(Vec::new());
    }

    if seen.target == "/slow" {
        thread::sleep(Duration::from_secs(1));
    }

    let name = seen.header("x-name").unwrap_or("none").to_owned();
    MockReply::Plain(200, vec![("x-name", name)], seen.body.clone())
}

fn number_of(seen: &ReceivedRequest) -> MockReply {
    MockReply::text(&seen.target[1..])
}

fn error_of(job: &Value) -> &str {
    job["error"]["message"].as_str().unwrap()
}

#[test]
fn twenty_requests_are_open_at_once_and_their_replay_keeps_the_order_of_the_responses() {
    let all_open = Barrier::new(20);
    let site = Site::start("connections = 20", move |seen| {
        all_open.wait();

        // Later requests tend to be answered first.
        let number: u64 = seen.target[1..].parse().unwrap();
        thread::sleep(Duration::from_millis(1_000 - 40 * number));
        number_of(seen)
    });

    let job = site.run_and_replay("twenty", "completed");
    let mut numbers: Vec<u32> = serde_json::from_str(job["result"].as_str().unwrap()).unwrap();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..20));
    assert_eq!(site.server.requests().len(), 20);
}

#[test]
fn further_requests_wait_for_a_connection() {
    let open = AtomicUsize::new(0);
    let batch = Barrier::new(4);
    let site = Site::start("connections = 4", move |seen| {
        assert!(open.fetch_add(1, SeqCst) < 4);
        batch.wait();
        open.fetch_sub(1, SeqCst);
        number_of(seen)
    });

    site.run_and_replay("twenty", "completed");
}

#[test]
fn a_dropped_or_late_request_frees_its_connection_also_for_a_blocking_one() {
    let site = Site::start("connections = 1", echo_or_stall);

    site.run_and_replay("gives_up", "completed");
    site.run_and_replay("blocks", "completed");
}

#[test]
fn a_replay_keeps_the_order_of_a_timer_and_the_timeout_of_a_request() {
    let site = Site::start("connections = 2", echo_or_stall);
    site.run_and_replay("nested_timeouts", "completed");
}

#[test]
fn large_bodies_and_headers_pass_through_the_types_of_the_crate_http() {
    let site = Site::start("connections = 3", echo_or_stall);
    site.enqueue("echoes");
    site.here.job_in("echoes", "completed");

    for seen in site.server.requests() {
        assert_eq!(seen.header("x-name"), Some("Zoë 🍵"));
        assert_eq!(
            seen.header("content-length"),
            Some(&*seen.body.len().to_string())
        );
    }
}

#[test]
fn a_limit_a_missing_grant_and_a_future_that_nothing_wakes_name_their_cause() {
    let site = Site::start("requests = 5", number_of);

    let limited = site.run_and_replay("twenty", "dead");
    assert!(
        error_of(&limited).contains("at most 5 requests"),
        "{limited:#}"
    );

    let stuck = site.run_and_replay("stuck", "dead");
    assert!(error_of(&stuck).contains("nothing can wake"), "{stuck:#}");

    let other = MockHttpServer::start(number_of);
    let url = json!(other.url("")).to_string();
    site.here.ok(&["enqueue", "waits", &url, "--id", "other"]);
    let denied = site.here.job_in("other", "dead");
    assert_eq!(denied["error"]["reason"], "denied");
    assert_eq!(other.connections(), 0);
}

#[test]
fn a_cancel_ends_a_waiting_handler_and_its_request() {
    let site = Site::start("connections = 1", echo_or_stall);
    site.enqueue("waits");
    site.server.wait_for_requests(1);

    site.here.ok(&["job", "cancel", "waits"]);
    site.here.job_in("waits", "cancelled");
    site.server.wait_until_disconnected();
}
