//! The application's receiver of webhooks, which names each outcome in `Hourhand-Outcome`.

use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use parking_lot::Mutex;
use rusqlite::Connection;
use serde_json::{Value, json};

use crate::released::workflows::completed;

struct Receiver {
    database: Connection,
    has_snoozed: bool,
}

pub(super) fn start(database: Connection) -> MockHttpServer {
    let receiver = Mutex::new(Receiver {
        database,
        has_snoozed: false,
    });
    MockHttpServer::start(move |request| receiver.lock().reply(request))
}

impl Receiver {
    fn reply(&mut self, request: &ReceivedRequest) -> MockReply {
        let job: Value = serde_json::from_slice(&request.body).expect("JSON");
        let id = job["id"].as_str().expect("an id");
        let text = job["payload"].as_str().unwrap_or_default();
        let webhook_id = request.header("webhook-id").expect("a Webhook-Id");

        match job["kind"].as_str().expect("a kind") {
            "app.note" => {
                let given_id = id.split_once('~').map_or(id, |(given_id, _)| given_id);
                self.write(given_id, text, webhook_id);
                completed(&json!(text))
            }
            "app.label" => {
                let queue = job["queue"].as_str().expect("a queue");
                self.write(text, "label", webhook_id);
                completed(&json!(format!("label from {queue}")))
            }
            "app.credit" => {
                let is_first = self.is_first_time(webhook_id);
                if is_first {
                    self.write(id, text, webhook_id);
                }
                completed(&json!(is_first))
            }
            "app.answer" => self.answer(text, &job["attempt"]),
            "app.facts" => completed(&json!({
                "payload": job["payload"],
                "kind": job["kind"],
                "queue": job["queue"],
                "max_attempts": job["max_attempts"],
                "team": job["meta"]["team"],
                "trace": request.header("traceparent").map(|header| &header[3..35]),
            })),
            kind => panic!("the application has no kind {kind}"),
        }
    }

    /// Replies once with this outcome. The next request completes the job with the number of its attempt.
    fn answer(&mut self, outcome: &str, attempt: &Value) -> MockReply {
        let status = match outcome {
            "permanent" => 422,
            "retry" if attempt == 1 => 500,
            "snooze" if !self.has_snoozed => {
                self.has_snoozed = true;
                503
            }
            _ => return completed(attempt),
        };

        let headers = vec![
            ("Hourhand-Outcome", outcome.to_owned()),
            ("Retry-After", "1".to_owned()),
        ];
        MockReply::Plain(status, headers, Vec::new())
    }

    fn write(&self, job: &str, step: &str, key: &str) {
        let insert = "insert into writes (job, step, key, era) select ?, ?, ?, name from era";
        self.database
            .execute(insert, (job, step, key))
            .expect("a write");
    }

    fn is_first_time(&self, webhook_id: &str) -> bool {
        let insert = "insert or ignore into hourhand_received (id, received_ms) values (?, 0)";
        let inserted = self.database.execute(insert, [webhook_id]);
        inserted.expect("an insert") == 1
    }
}
