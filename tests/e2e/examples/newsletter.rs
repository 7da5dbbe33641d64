//! `newsletter` with its own manifest, against a mail API that checks the key, drops repeats, fails once, and is busy once.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::paths;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::test_store::StoreKind;

const RECIPIENTS: usize = 150;

#[derive(Default)]
struct MailApi {
    mails_by_key: BTreeMap<String, Value>,
    requests_for_70: u32,
}

impl MailApi {
    fn answer(&mut self, seen: &ReceivedRequest) -> MockReply {
        let mail: Value = serde_json::from_slice(&seen.body).unwrap();
        if seen.header("authorization") != Some("Bearer made-up-key") {
            return MockReply::status(401);
        }
        if mail["to"] == "7@example.com" {
            return MockReply::status(422);
        }
        if mail["to"] == "70@example.com" {
            self.requests_for_70 += 1;
            match self.requests_for_70 {
                1 => return MockReply::status(503),
                2 => return MockReply::status(429),
                _ => {}
            }
        }

        let key = seen.header("idempotency-key").unwrap();
        self.mails_by_key.insert(key.to_owned(), mail);
        MockReply::status(200)
    }
}

#[test]
fn each_valid_recipient_gets_one_escaped_mail_despite_a_retry() {
    let api = Arc::new(Mutex::new(MailApi::default()));
    let server = MockHttpServer::start({
        let api = Arc::clone(&api);
        move |seen| api.lock().unwrap().answer(seen)
    });

    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["newsletter"]);
    here.settings("secrets.mail = { env = 'MAIL_KEY' }\nceiling.private = ['127.0.0.0/8']");
    let manifest_path = paths::repository().join("guest-examples/newsletter/newsletter.toml");
    let manifest = fs::read_to_string(manifest_path)
        .unwrap()
        .replace("https://mail.example", &server.url(""));
    here.manifest("newsletter", &format!("retry.base = '10ms'\n{manifest}"));
    let _runner = here.runner_with(&[], &[("MAIL_KEY", "made-up-key")]);

    let recipient =
        |number| json!({"address": format!("{number}@example.com"), "name": format!("<{number}>")});
    let recipients = Vec::from_iter((0..RECIPIENTS).map(recipient));
    let payload = json!({"subject": "Spring", "news": "Tea & cake", "recipients": recipients});
    here.ok(&[
        "enqueue",
        "newsletter",
        &payload.to_string(),
        "--id",
        "spring",
    ]);

    let job = here.job_in("spring", "completed");
    assert_eq!(
        (&job["result"], &job["attempt"]),
        (&json!("149"), &json!(2))
    );

    let mails = &api.lock().unwrap().mails_by_key;
    assert_eq!(mails.len(), RECIPIENTS - 1);
    let (_, seventieth) = mails.iter().find(|(key, _)| key.ends_with("/70")).unwrap();
    assert_eq!(
        *seventieth,
        json!({"to": "70@example.com", "subject": "Spring", "html": "<p>Hello &lt;70&gt;,</p>\n<p>Tea &amp; cake</p>"})
    );
}
