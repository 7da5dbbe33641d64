//! The receiver of `examples/php`, with `display_errors` on: PHP then gives a crash the status 200.

use std::fs;
use std::process::Command;

use super::newcomer::WITHIN;
use super::pages::blocks;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::test_store::StoreKind;

const SECRET: &str = "whsec_YSBrZXkgdGhhdCBib3RoIHNpZGVzIGtub3c=";
const MORE_FUNCTIONS: &str = r"
    'app.throws' => fn () => throw new RuntimeException('no database'),
    'app.exits' => fn () => exit('gone'),
    'app.crashes' => fn () => str_repeat('x', 1 << 30),
    'app.warns' => fn () => [$undefined],
    'app.flushes' => fn () => flush(),
    'app.yields' => fn () => yield,
    'app.nan' => fn () => NAN,
]);";
/// The kind and payload of a job, its last state, and a part of its error or its whole result.
const CASES: [(&str, &str, &str, &str); 10] = [
    (
        "app.order_close",
        r#"{"id": 7}"#,
        "completed",
        r#"{"closed":7}"#,
    ),
    ("app.warns", "1", "completed", "[null]"),
    ("app.order_close", "{}", "dead", "expected an id"),
    ("app.throws", "1", "dead", "RuntimeException: no database"),
    ("app.exits", "1", "dead", "gone"),
    ("app.crashes", "1", "dead", "Allowed memory size"),
    ("app.flushes", "1", "dead", "flush() or"),
    ("app.yields", "{}", "dead", "has not run"),
    ("app.nan", "1", "completed", ""),
    ("app.unknown", "1", "dead", "no function for the kind"),
];

#[test]
fn only_a_function_that_returns_completes_its_job() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let write =
        |name: &str, text: &str| fs::write(here.dir.path().join(name), text).expect("a file");
    let script = blocks("examples/php/README.md", None)[0].text();
    write("jobs.php", &script.replace("\n]);", MORE_FUNCTIONS));
    write(
        "receiver.php",
        include_str!("../../../examples/php/receiver.php"),
    );
    write("hourhand.toml", "secrets.webhook = { env = 'SECRET' }");
    let php = here.spawn_logged(Command::new("php"), |php| {
        php.args([
            "-n",
            "-d",
            "display_errors=1",
            "-S",
            "127.0.0.1:0",
            "jobs.php",
        ])
        .current_dir(here.dir.path());
        php.env(
            "HOURHAND_WEBHOOK_SECRET",
            format!("whsec_dGhlIGtleSBvZiBsYXN0IHllYXI {SECRET}"),
        );
    });
    php.logs(") started");
    let log = php.log();
    let url = log
        .split(['(', ')'])
        .find(|part| part.starts_with("http"))
        .expect("its URL");
    let webhook = format!("[webhook]\nurl = '{url}'\nsecret = 'webhook'\nrequire_outcome = true");
    here.manifest(
        "app",
        &format!("kinds = ['app.*']\nretry = {{ attempts = 1 }}\n{webhook}"),
    );
    let ids = CASES.map(|(kind, payload, ..)| here.ok(&["enqueue", kind, payload]));
    let _runner = here.runner_with(&[], &[("SECRET", SECRET)]);
    for (id, (_, payload, state, words)) in ids.iter().zip(CASES) {
        let job = here.job_in_within(id.trim(), state, WITHIN);
        assert!(
            job["result"] == words || job["error"].to_string().contains(words),
            "{job}"
        );
        assert_eq!(
            job["error"]["reason"] == "permanent",
            payload == "{}",
            "{job}"
        );
    }
    for (timestamp, words) in [
        (hourhand_core::clock::wall_ms() / 1_000, "same secret401"),
        (1, "receiver401"),
    ] {
        let header = format!("Webhook-Timestamp: {timestamp}");
        let curl = Command::new("curl")
            .args(["-sw", "%{http_code}", "-d", "{}", "-H", &header, url])
            .output();
        let answer = text(&curl.expect("run curl").stdout);
        assert!(answer.ends_with(words), "{answer}");
    }
}
