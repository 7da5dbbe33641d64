//! The examples in TypeScript and Python under `dev`: each charges an order of a database through Stripe's own client.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::{Value, json};

use super::dev::{BUILD, Session, edit};
use super::packages::{copy_files, prints};
use hourhand_harness::inputs::languages::link_packages;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::waiting::eventually_within;

const STRIPE: &str = "https://api.stripe.com";
const KEY: &str = "sk_test_made_up";
const CHARGE: &str = r#"order_charge {"order": 7, "card": "pm_card_visa"}"#;

#[test]
fn the_typescript_example_charges_an_order_and_a_change_needs_no_compilation() {
    charges("typescript", "handler.ts", ("npm test", "pass 3"), |line| {
        format!("handler.ts:{line})")
    });
}

#[test]
fn the_python_example_charges_an_order_and_a_change_needs_no_compilation() {
    charges(
        "python",
        "handlers.py",
        ("sh build.sh test", "3 passed"),
        |line| format!("handlers.py\", line {line},"),
    );
}

fn stripe(seen: &ReceivedRequest) -> MockReply {
    let (status, answer) = if String::from_utf8_lossy(&seen.body).contains("pm_declined") {
        (
            402,
            json!({"error": {"type": "card_error", "message": "Your card was declined."}}),
        )
    } else {
        (200, json!({"id": "pi_1", "object": "payment_intent"}))
    };
    MockReply::Plain(
        status,
        vec![("Content-Type", "application/json".to_owned())],
        answer.to_string().into(),
    )
}

/// `native` is the command of the example's own tests and its output. `frame` is a line of the source in a stack.
fn charges(language: &str, file: &str, native: (&str, &str), frame: fn(usize) -> String) {
    let (here, db, stripe) = (
        Session::folder(),
        DatabaseKind::Sqlite.start(),
        MockHttpServer::start(stripe),
    );
    let (root, example) = (
        Path::new(env!("CARGO_MANIFEST_DIR")).join(".."),
        format!("examples/{language}"),
    );
    let project = here.dir.path().join(&example);
    copy_files(&root.join(&example), &project);
    symlink(root.join(&example).join("vendor"), project.join("vendor")).expect("a link");
    link_packages(&project);
    prints(&project, native.0, native.1);

    let source = project.join(file);
    for file in [&source, &project.join("order_charge.toml")] {
        edit(file, STRIPE, stripe.url("").trim_end_matches('/'));
    }
    db.sql(&fs::read_to_string(project.join("orders.sql")).expect("a schema"));
    let key = db.file("stripe.key", KEY);
    let operator =
        format!("[secrets]\nstripe = {{ file = {key:?} }}\n[ceiling]\nprivate = ['127.0.0.0/8']\n");
    fs::write(
        here.dir.path().join("hourhand.toml"),
        db.settings() + &operator,
    )
    .expect("settings");
    let mut dev = Session::start(here, &["--log", "info", &example]);
    serves(&dev, 0);

    let paid = dev.result_of(CHARGE);
    assert_eq!(
        receipt(&paid),
        "<p>Thank you, Ada. You paid 12.50 EUR for order 7.</p>"
    );
    let request = &stripe.requests()[0];
    assert_eq!(
        (request.method.as_str(), request.target.as_str()),
        ("POST", "/v1/payment_intents")
    );
    assert_eq!(
        request.header("authorization"),
        Some(format!("Bearer {KEY}").as_str())
    );
    assert_eq!(request.header("idempotency-key").map(str::len), Some(32));
    assert!(String::from_utf8_lossy(&request.body).contains("amount=1250"));
    for (from, to, reason, words) in [
        (
            "pm_card_visa",
            "pm_declined",
            "permanent",
            "Your card was declined.",
        ),
        ("pm_card_visa", "4242", "decode", "card"),
        ("7", "8", "permanent", "there is no order 8"),
    ] {
        let ended = dev.result_of(&CHARGE.replace(from, to));
        assert_eq!(
            (&ended["outcome"], &ended["reason"]),
            (&json!("dead"), &json!(reason)),
            "{ended:#}"
        );
        assert!(
            ended["message"]
                .as_str()
                .expect("a message")
                .contains(words),
            "{ended:#}"
        );
    }
    assert_eq!(stripe.requests().len(), 2);

    let from = dev.events().len();
    edit(&source, "Thank you", "Merci");
    serves(&dev, from);
    assert!(receipt(&dev.result_of(CHARGE)).starts_with("<p>Merci, Ada."));

    db.sql("drop table orders");
    let failed = dev.result_of(CHARGE);
    assert_eq!(failed["outcome"], "retry", "{failed:#}");
    let code = fs::read_to_string(&source).expect("a source");
    let line = code
        .lines()
        .position(|line| line.contains("from orders"))
        .expect("a query")
        + 1;
    let log: String = dev
        .events()
        .iter()
        .filter_map(|event| event["line"].as_str())
        .collect();
    assert!(
        log.contains(&frame(line)),
        "{} is missing in:\n{log}",
        frame(line)
    );

    let said = dev.stop();
    let loads: Vec<&str> = said
        .lines()
        .filter(|line| line.contains("handler loaded"))
        .collect();
    assert!(
        loads.len() >= 2
            && loads[1..]
                .iter()
                .all(|line| line.contains("\"cached\":true")),
        "{said}"
    );
}

/// Waits for the module of the next build, but not for that of a failed one.
#[track_caller]
fn serves(dev: &Session, from: usize) {
    let ends = |event: &Value| event["event"] == "serving" || event["event"] == "not_built";
    let event = eventually_within("a new module", BUILD, || {
        dev.events().into_iter().skip(from).find(ends)
    });
    assert_eq!(event["event"], "serving", "{event}");
}

#[track_caller]
fn receipt(ended: &Value) -> String {
    assert_eq!(ended["outcome"], "completed", "{ended:#}");
    let result: Value =
        serde_json::from_str(ended["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(result["payment"], "pi_1");
    result["receipt"].as_str().expect("a receipt").to_owned()
}
