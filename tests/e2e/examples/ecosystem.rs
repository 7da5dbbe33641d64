//! The handlers of `guest-examples/ecosystem`, with their own manifests. `make crates` also runs the ignored tests.

mod s3;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use serde_json::json;

use crate::databases::site::Site;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::paths;
use hourhand_harness::servers::database::DatabaseKind::Postgres;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

pub(crate) fn source(path: &str) -> String {
    let directory = paths::repository().join("guest-examples/ecosystem");
    fs::read_to_string(directory.join(path)).unwrap()
}

pub(crate) fn target_dir() -> PathBuf {
    paths::repository().join("target/ecosystem")
}

pub(crate) fn build_command(target: &str, package: &str) -> Command {
    let mut command = Command::new(paths::repository().join("scripts/build/ecosystem.sh"));
    command.args([target, "--package", package]);
    command
}

/// Builds a module, and copies it into the handlers directory.
pub(crate) fn install(here: &Hourhand, target: &str, name: &str, cargo_flags: &[&str]) {
    check(
        &build_command(target, name)
            .args(cargo_flags)
            .output()
            .unwrap(),
        0,
        "",
    );

    let profile = if cargo_flags.contains(&"--release") {
        "release"
    } else {
        "debug"
    };
    let file = format!("{name}.wasm");
    let built = target_dir().join(format!("{target}/{profile}/{file}"));
    fs::copy(built, here.handlers().join(&file)).unwrap();

    // This compiles it into the cache, which can take longer than a test waits for a runner.
    here.ok(&["handler", "list"]);

    let report = here.json(&["handler", "check", &format!("handlers/{file}")]);
    assert_eq!(report["warnings"], json!([]));
}

#[test]
fn object_store_downloads_and_uploads_with_valid_signatures() {
    let large = Vec::from_iter((0..300_000_u32).map(|index| (index % 251) as u8));
    let bucket = Arc::new(s3::Bucket::default());
    bucket.objects.lock().unwrap().extend([
        ("/reports/daily/1".to_owned(), large.clone()),
        ("/reports/daily/Zo%C3%AB%202".to_owned(), b"end".to_vec()),
    ]);
    let server = MockHttpServer::start({
        let bucket = Arc::clone(&bucket);
        move |seen| bucket.answer(seen)
    });

    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    install(&here, "wasm32-wasip1", "report_archive", &[]);
    here.settings("secrets = { s3_key_id.env = 'KEY_ID', s3_secret.env = 'SECRET' }\nceiling.private = ['127.0.0.0/8']");
    let manifest =
        source("report_archive/report_archive.toml").replace("https://s3.example", &server.url(""));
    here.manifest("report_archive", &manifest);

    let payload = json!({"parts": ["daily/1", "daily/Zoë 2"], "target": "month"}).to_string();
    let run = |secret, state| {
        let mut runner = here.runner_with(&[], &[("KEY_ID", s3::KEY_ID), ("SECRET", secret)]);
        let id = here.ok(&["enqueue", "report_archive", &payload, "--max-attempts", "1"]);
        let job = here.job_in(id.trim(), state);
        runner.stop();
        job
    };

    let refused = run("another-secret", "dead");
    assert!(
        refused["error"]["message"]
            .to_string()
            .contains("403 Forbidden"),
        "{refused:#}"
    );

    assert_eq!(run(s3::SECRET, "completed")["result"], "300003");
    assert!(bucket.objects.lock().unwrap()["/reports/month"] == [&large[..], b"end"].concat());
}

#[test]
#[ignore = "it compiles many crates: make crates"]
fn the_aws_sdk_signs_and_retries_a_message() {
    let answers = AtomicUsize::new(0);
    let server = MockHttpServer::start(move |_| match answers.fetch_add(1, SeqCst) {
        0 => MockReply::status(503),
        _ => MockReply::text(r#"{"MessageId": "m-1"}"#),
    });

    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    install(&here, "wasm32-wasip1", "order_event", &["--release"]);
    here.settings("secrets = { aws_key_id.env = 'KEY_ID', aws_secret.env = 'SECRET' }\nceiling.private = ['127.0.0.0/8']");
    let manifest = source("order_event/order_event.toml");
    here.manifest(
        "order_event",
        &manifest.replace("https://sqs.eu-central-1.amazonaws.com", &server.url("")),
    );

    let _runner = here.runner_with(&[], &[("KEY_ID", s3::KEY_ID), ("SECRET", s3::SECRET)]);
    here.ok(&["enqueue", "order_event", "7", "--id", "event"]);
    assert_eq!(here.job_in("event", "completed")["result"], "\"m-1\"");

    let requests = server.requests();
    assert_eq!(requests.len(), 2);
    assert!(
        requests[1]
            .header("authorization")
            .unwrap()
            .starts_with("AWS4-HMAC-SHA256 ")
    );
}

#[test]
#[ignore = "it compiles many crates: make crates"]
fn sea_orm_writes_one_invoice_although_the_store_loses_the_completion() {
    let db = Postgres.start();
    db.sql(&source("order_invoice/schema.sql"));
    db.sql("insert into orders values (7, 450, 'tea', null)");

    let mut store = StoreKind::Sqlite.start_durable();
    let here = Hourhand::patient(&store.url(), &[]);
    install(&here, "wasm32-wasip1", "order_invoice", &[]);
    here.settings(&db.settings());
    here.manifest("order_invoice", &source("order_invoice/order_invoice.toml"));
    here.ok(&["enqueue", "order_invoice", "7", "--id", "known"]);
    here.ok(&["enqueue", "order_invoice", "8", "--id", "unknown"]);
    let before_the_jobs = store.backup();

    for _ in 0..2 {
        store.restore(&before_the_jobs);
        let mut runner = here.runner(&[]);
        assert_eq!(here.job_in("known", "completed")["result"], "1");
        assert_eq!(
            here.job_in("unknown", "dead")["error"]["message"],
            "no such order"
        );
        runner.stop();
    }

    assert_eq!(
        db.rows("select order_id, cents from invoices"),
        [["7", "450"]]
    );
    assert_eq!(
        db.rows("select note from orders where invoiced_at <= now()"),
        [["tea"]]
    );
}

#[test]
#[ignore = "it compiles many crates: make crates"]
fn each_crate_that_the_manual_recommends_works_in_a_job() {
    let site = Site::new(Postgres);

    // Without optimisation, flate2 overflows the stack of a new project.
    install(&site.here, "wasm32-wasip1", "trials", &["--release"]);

    site.here.manifest(
        "trials",
        "timeout = '5m'\nretry.attempts = 1\nallow.sql.shop = 'write'",
    );
    let _runner = site.here.runner(&[]);

    let module = fs::read(site.here.handlers().join("trials.wasm")).unwrap();
    let mut handlers = hourhand_sandbox::read_handler_metadata(&module).unwrap();
    handlers.retain(|handler| handler.kind.as_str().starts_with("with_"));

    for handler in handlers {
        let job = site.job(handler.kind.as_str(), "null");
        assert_eq!(job["state"], "completed", "{job:#}");
    }

    let rolled_back = site.job("ignored_rollback", "null");
    assert!(
        rolled_back["error"]
            .to_string()
            .contains("a SeaORM transaction was rolled back"),
        "{rolled_back:#}"
    );
    assert_eq!(site.db.number("select count(*) from samples"), 1);
}

#[test]
#[ignore = "it compiles many crates: make crates"]
fn each_crate_that_the_manual_rules_out_does_not_build() {
    for (dependency, error) in [
        (
            "tokio = { version = '1', features = ['full'] }",
            "supported on wasm",
        ),
        (
            "reqwest = { version = '0.13', default-features = false }",
            "supported on wasm",
        ),
        (
            "sqlx = { version = '0.9', default-features = false, features = ['postgres', 'runtime-tokio'] }",
            "supported on wasm",
        ),
        ("lettre = '0.11'", "openssl"),
    ] {
        let project = tempfile::tempdir().unwrap();
        let manifest = format!(
            "package = {{ name = 'trial', edition = '2024' }}\nlib.path = 'lib.rs'\n[dependencies]\n{dependency}"
        );
        fs::write(project.path().join("Cargo.toml"), manifest).unwrap();
        fs::write(project.path().join("lib.rs"), "").unwrap();

        let mut cargo = Command::new("cargo");
        cargo.args([
            "check",
            "--quiet",
            "--keep-going",
            "--target",
            "wasm32-wasip1",
        ]);
        cargo.env("CARGO_TARGET_DIR", target_dir().join("ruled-out"));
        check(&cargo.current_dir(&project).output().unwrap(), 101, error);
    }
}
