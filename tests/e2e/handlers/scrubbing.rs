//! Secrets and the values of `record_without` on every way out of an attempt.

use std::fs;
use std::sync::Arc;

use hourhand_core::names::{JobId, Name};
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{JobRef, Store};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::canaries::with_candidates;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, TestStore, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        no_way_out_of_an_attempt_shows_a_secret_or_a_hidden_value;
    Sqlite:
        an_example_of_a_shadow_hides_values_and_goes_with_its_job_or_its_shadow;
}

const SECRET: &str = "S3CRET/0123456789+abcdefghijklmnopqrstuvwxyz";
const CARD: &str = "4111 1111 1111 1111";
/// A hidden value that only a server's response has.
const HOLDER: &str = "lovelace@example.test";
/// The beginning and the end of each, because a cut leaves only one.
const PIECES: [&str; 5] = ["S3CRET", "uvwxyz", "4111 11", " 1111 1111", "lovelace"];

#[track_caller]
fn assert_scrubbed(way: &str, text: &str, marks: &[&str]) {
    for piece in PIECES {
        assert!(!text.contains(piece), "{way} has {piece:?}: {text}");
    }
    for mark in marks {
        assert!(text.contains(mark), "{way} lacks {mark:?}: {text}");
    }
}

/// Reads what no command prints as it is stored.
pub(super) struct Stored(Arc<dyn Store>, Runtime);

impl Stored {
    pub(super) fn open(test_store: &TestStore) -> Self {
        let (runtime, namespace) = (Runtime::new().unwrap(), Name::new("hourhand").unwrap());
        let entered = runtime.enter();
        let store: Arc<dyn Store> = match test_store {
            TestStore::Redis(server) => Arc::new(
                RedisStore::connect(&server.url(), &namespace, RedisOptions::default()).unwrap(),
            ),
            TestStore::Sqlite(file) => Arc::new(
                SqliteStore::open(&file.path(), &namespace, SqliteOptions::default()).unwrap(),
            ),
        };
        drop(entered);
        Self(store, runtime)
    }

    pub(super) fn journal(&self, queue: &str, id: &str) -> String {
        let job = JobRef {
            queue: Name::new(queue).unwrap(),
            id: JobId::new(id).unwrap(),
        };
        let stored = eventually("a journal", || {
            self.1.block_on(self.0.journal(&job, None)).unwrap()
        });
        String::from_utf8(stored.journal.to_vec()).unwrap()
    }

    fn canaries(&self) -> String {
        self.1.block_on(self.0.canaries()).unwrap().record
    }
}

/// A server that rejects each request, and repeats its key.
fn rejecting_server() -> MockHttpServer {
    MockHttpServer::start(|seen| {
        let key = seen.header("x-key").unwrap_or_default();
        let body = match &*seen.target {
            "/alerts" => return MockReply::status(200),
            // The SDK cuts the text of an error at 200 bytes.
            "/long" => format!("{} {key}", "x".repeat(180)),
            "/holder" => json!({"card": {"holder": HOLDER}}).to_string(),
            _ => format!("bad key {key} for {CARD}"),
        };
        MockReply::Plain(401, Vec::new(), body.into_bytes())
    })
}

/// Handlers whose secret only the runner puts into a header.
fn deployment(store: &TestStore, web: &MockHttpServer) -> Hourhand {
    let here = Hourhand::patient(&store.url(), &["versioned", "reach", "command"]);
    let key = here.dir.path().join("key");
    let settings =
        format!("[ceiling]\nprivate = [\"127.0.0.0/8\"]\n[secrets]\nkey.file = {key:?}\n");
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    fs::write(key, SECRET).unwrap();
    for (name, record) in [
        ("versioned", "all"),
        ("reach", "all"),
        ("command", "all"),
        ("unrecorded", "off"),
    ] {
        let manifest = format!(
            "record = \"{record}\"\nrecord_without = [\"/card\"]\nlogs = \"16KiB\"\n[retry]\nattempts = 1\n[allow]\n\
             enqueue = [\"after\"]\nhttp = [\"{0}\"]\nsecrets.key = {{ to = \"{0}\", header = \"x-key\" }}\n",
            web.url("")
        );
        here.manifest(name, &manifest);
    }
    here
}

/// Jobs that fail, each with its id, kind and payload, and a part of its message.
fn failures(web: &MockHttpServer) -> Vec<(&'static str, &'static str, String, &'static str)> {
    let asks = |path: &str| json!({"url": web.url(path), "card": {"number": CARD}}).to_string();
    let says = |progress: String, message: String| {
        let steps = json!([
            {"do": "progress", "percent": 5, "message": progress}, {"do": "fail_for_good", "message": message}
        ]);
        json!({"steps": steps, "card": CARD}).to_string()
    };
    let (both, at_limit) = (format!("{SECRET} {CARD}"), |bytes: usize| {
        "x".repeat(bytes - 14) + SECRET + &"x".repeat(20)
    });
    // The first and the last 8 KiB of the log are kept.
    let flood = format!(
        "{0}{SECRET}{0}{SECRET}{1}\n{SECRET}",
        "x".repeat(8_188),
        "x".repeat(8_136)
    );
    vec![
        (
            "echoed",
            "versioned",
            asks("/"),
            "bad key (secret key) for (hidden)",
        ),
        ("cut-by-sdk", "versioned", asks("/long"), "x (secret key)"),
        (
            "in-response",
            "versioned",
            asks("/holder"),
            r#"{"holder":"(hidden)"}"#,
        ),
        (
            "said",
            "reach",
            says(both.clone(), both),
            "(secret key) (hidden)",
        ),
        (
            "cut-by-runner",
            "reach",
            says(at_limit(500), at_limit(4_096)),
            "... (cut)",
        ),
        (
            "panic",
            "command",
            format!("do panic {SECRET}"),
            "(secret key)",
        ),
        (
            "trap",
            "command",
            format!("do trap {SECRET}"),
            "(secret key)",
        ),
        (
            "flood",
            "command",
            format!("do exit 3 {flood}"),
            "exit code 3",
        ),
    ]
}

fn no_way_out_of_an_attempt_shows_a_secret_or_a_hidden_value(on: StoreKind) {
    let (web, store) = (rejecting_server(), on.start());
    let here = deployment(&store, &web);
    let runner = here.runner(&[
        "--log",
        "debug",
        "--alert-after",
        "1s",
        "--alert-webhook",
        &web.url("/alerts"),
    ]);
    let stored = Stored::open(&store);
    for (id, kind, payload, _) in failures(&web) {
        here.ok(&["enqueue", kind, &payload, "--id", id]);
    }
    for (id, kind, _, said) in failures(&web) {
        let mut job = here.job_in(id, "dead");
        assert!(
            job["error"]["message"].as_str().unwrap().contains(said),
            "{job}"
        );
        job["payload"].take();
        assert_scrubbed(&format!("the record of {id}"), &job.to_string(), &[]);
        let of_stderr = if kind == "command" {
            &["(secret key)"][..]
        } else {
            &[]
        };
        assert_scrubbed(
            &format!("the log of {id}"),
            &here.ok(&["job", "logs", id]),
            of_stderr,
        );
        assert_scrubbed(
            &format!("the journal of {id}"),
            &stored.journal(kind, id),
            &[],
        );
    }
    assert_eq!(
        here.job("said")["progress"]["message"],
        "(secret key) (hidden)"
    );
    assert_scrubbed(
        "a replay",
        &here.ok(&["job", "replay", "echoed"]),
        &["both did the same"],
    );

    // Programs read results and enqueued jobs, so only the journal has marks there.
    let child =
        json!({"do": "enqueue", "kind": "after", "id": format!("of-{HOLDER}"), "text": SECRET});
    let payload = json!({"steps": [child], "card": [HOLDER]}).to_string();
    here.ok(&["enqueue", "reach", &payload, "--id", "passes-on"]);
    assert!(
        here.job_in("passes-on", "completed")["result"]
            .to_string()
            .contains(HOLDER)
    );
    assert!(
        here.job(&format!("of-{HOLDER}"))["payload"]
            .to_string()
            .contains(SECRET)
    );
    assert_scrubbed(
        "a journal",
        &stored.journal("reach", "passes-on"),
        &["of-(hidden)"],
    );

    let alerts = eventually("an alert about dead letters", || {
        let calls = web
            .requests()
            .into_iter()
            .filter(|seen| seen.target == "/alerts");
        Some(
            calls
                .map(|seen| String::from_utf8(seen.body).unwrap())
                .collect::<String>(),
        )
        .filter(|all| all.contains("dead"))
    });
    assert_scrubbed("an alert", &alerts, &[]);
    assert_scrubbed(
        "the runner's log",
        &runner.log(),
        &["bad key (secret key) for (hidden)"],
    );
}

#[test]
fn local_runs_show_marks_without_a_journal_and_a_fixture_may_expect_the_value() {
    let (web, store) = (rejecting_server(), StoreKind::Sqlite.start());
    let here = deployment(&store, &web);
    let module = guest("versioned");
    for (path, said) in [
        ("/", "bad key (secret key) for (hidden)"),
        ("/holder", "(hidden)"),
    ] {
        let payload = json!({"url": web.url(path), "card": CARD}).to_string();
        let (module, manifest) = (module.to_str().unwrap(), "handlers/unrecorded.toml");
        let out = here.run(&[
            "handler",
            "run",
            module,
            "--manifest",
            manifest,
            "--payload",
            &payload,
        ]);
        assert_scrubbed(
            "handler run",
            &String::from_utf8_lossy(&[out.stdout, out.stderr].concat()),
            &[said],
        );
    }
    let url = web.url(&format!("/?to={HOLDER}"));
    let fixture = format!(
        "payload = {{ url = \"{url}\", card = \"{HOLDER}\" }}\n[[http]]\nrequest = {{ url = \"{url}\" }}\n\
         response = {{ status = 402, body = {{ card = \"{CARD}\" }} }}\n\
         [expect]\noutcome = \"dead\"\nrequests = [\"GET {url}\"]\nmessage = \"{CARD}\"\n"
    );
    fs::create_dir(here.handlers().join("fixtures")).unwrap();
    let case = here.handlers().join("fixtures/declined.toml");
    fs::write(&case, &fixture).unwrap();
    here.ok(&["handler", "test", "handlers/versioned.wasm"]);
    fs::write(
        &case,
        fixture
            .replace("GET ", "PUT ")
            .replace("message = \"", "message = \"no "),
    )
    .unwrap();
    let out = here.run(&["handler", "test", "handlers/versioned.wasm"]);
    assert_scrubbed(
        "handler test",
        &String::from_utf8_lossy(&out.stdout),
        &["?to=(hidden)", "status 402"],
    );
}

fn an_example_of_a_shadow_hides_values_and_goes_with_its_job_or_its_shadow(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    // `command` returns the payload, and `nap` fails with a message that quotes it.
    here.install("command", "nap");
    here.install("nap", "nap.next");
    here.manifest("nap", "record_without = [\"/ms\"]\n");
    let _runner = with_candidates(&here, here.runner(&[]));
    let stored = Stored::open(&store);
    here.ok(&["handler", "canary", "nap", "--shadow"]);
    let shown = || here.json(&["handler", "canary", "nap"])["shadow"].clone();
    let examples = || shown()["examples"].as_array().cloned().unwrap_or_default();
    let mut ids = (0..).map(|n| format!("job-{n}-"));
    eventually("the runner follows the decision", || {
        let id = ids.next()?;
        here.ok(&[
            "enqueue",
            "nap",
            &json!({"ms": CARD}).to_string(),
            "--id",
            &id,
        ]);
        (examples().len() > 1).then_some(())
    });
    // No later example may replace the ones that the test waits for.
    let last = json!("nap/last");
    here.ok(&[
        "enqueue",
        "nap",
        &json!({"ms": CARD}).to_string(),
        "--id",
        "last",
    ]);
    let has_last = |examples: Vec<Value>| examples.iter().any(|example| example["job"] == last);
    eventually("the last job has an example", || {
        has_last(examples()).then_some(())
    });
    assert_scrubbed(
        "the command",
        &here.ok(&["handler", "canary", "nap"]),
        &["string \"(hidden)\""],
    );
    assert_scrubbed("the store", &stored.canaries(), &["(hidden)", "nap/last"]);

    here.ok(&["job", "delete", "last", "--free-id"]);
    assert!(!has_last(examples()));
    // A new job with the same id doesn't keep the example.
    here.ok(&["enqueue", "nap", "{}", "--id", "last", "--delay", "1h"]);
    eventually("a runner removes it", || {
        (!stored.canaries().contains("nap/last")).then_some(())
    });
    assert!(!examples().is_empty(), "the others stay");

    here.ok(&["handler", "canary", "nap", "abort"]);
    assert!(
        !stored.canaries().contains("nap/job-"),
        "{}",
        stored.canaries()
    );
    assert!(shown()["different"].as_u64() > Some(2), "the counts stay");
}
