//! An application that was written for the third release: its database, and its receiver of webhooks and alerts.

use serde_json::{Value, json};

use super::{RestoredStore, THIRD, name_of};
use crate::hourhand::Hourhand;
use crate::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use crate::test_store::StoreKind;

/// The deployment that wrote the stores, on copies of one store and of the database.
pub struct ShopDeployment {
    pub here: Hourhand,
    pub stored: RestoredStore,
    pub application: MockHttpServer,
    /// The ids and keys that the release gave out.
    pub known: Value,
}

impl ShopDeployment {
    pub fn stored(on: StoreKind) -> Self {
        let stored = THIRD.store(on);
        let application = MockHttpServer::start(reply);
        let port = application.port().to_string();

        let here = Hourhand::new(&stored.store.url(), &[]);
        THIRD.copy("handlers", &here.handlers(), &[("@PORT@", &port)]);
        THIRD.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
        THIRD.restore_database(&here, on);

        Self {
            here,
            stored,
            application,
            known: THIRD.json(&format!("{}.known.json", name_of(on))),
        }
    }
}

/// The application's reply to a job or an alert.
pub fn reply(request: &ReceivedRequest) -> MockReply {
    let json = |status, body: Value| {
        let headers = vec![("Content-Type", "application/json".to_owned())];
        MockReply::Plain(status, headers, body.to_string().into())
    };

    if request.target.starts_with("/alerts") {
        // Every alert format treats this reply as a success.
        return json(202, json!({"code": 0, "errcode": 0}));
    }

    let job: Value = serde_json::from_slice(&request.body).expect("JSON");
    match job["id"].as_str() {
        Some("new-201") => MockReply::Plain(201, Vec::new(), "plain text".into()),
        Some("new-204") => MockReply::status(204),
        Some("new-422") => json(422, json!({"error": "no such order"})),
        Some("new-500") if job["attempt"] == 1 => json(500, json!({"error": "a bug"})),
        id => json(200, json!({"done": id})),
    }
}
