//! An application that was written for the third release: its database, and its receiver of webhooks and alerts.

use rusqlite::Connection;
use serde_json::{Value, json};

use super::super::fixtures::{SOON, Stored, THIRD, name_of};
use hourhand_harness::backing::StoreKind;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::web::{Reply, Seen, Web};

/// The deployment that wrote the stores, on copies of one store and of the database.
pub(super) struct Shop {
    pub(super) here: Hourhand,
    pub(super) stored: Stored,
    pub(super) application: Web,
    /// The ids and keys that the release gave out.
    pub(super) known: Value,
}

impl Shop {
    pub(super) fn stored(on: StoreKind) -> Self {
        let (stored, application) = (THIRD.store(on), Web::start(reply));
        let here = Hourhand::new(&stored.store.url(), &[]);
        THIRD.copy(
            "handlers",
            &here.handlers(),
            &[("@PORT@", &application.port().to_string())],
        );
        THIRD.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
        let dump = THIRD.text(&format!("{}.shop.sql", name_of(on)));
        database(&here).execute_batch(&dump).expect("the tables");
        Self {
            here,
            stored,
            application,
            known: THIRD.json(&format!("{}.known.json", name_of(on))),
        }
    }

    pub(super) fn column(&self, query: &str) -> Vec<String> {
        column(&self.here, query)
    }
}

/// Opens the database `shop` of a deployment.
pub(super) fn database(here: &Hourhand) -> Connection {
    let database = Connection::open(here.dir.path().join("shop.db")).expect("the database");
    database.busy_timeout(SOON).expect("a timeout");
    database
        .execute_batch("pragma journal_mode = wal")
        .expect("WAL mode");
    database
}

/// The texts that a query of the database `shop` returns.
pub(super) fn column(here: &Hourhand, query: &str) -> Vec<String> {
    let database = database(here);
    let mut statement = database.prepare(query).expect(query);
    statement
        .query_map([], |row| row.get(0))
        .expect(query)
        .map(|text| text.expect("a text"))
        .collect()
}

pub(super) fn reply(request: &Seen) -> Reply {
    let json = |status, body: Value| {
        Reply::Plain(
            status,
            vec![("Content-Type", "application/json".to_owned())],
            body.to_string().into(),
        )
    };
    if request.target.starts_with("/alerts") {
        // Each format of alerts takes this for a success.
        return json(202, json!({"code": 0, "errcode": 0}));
    }
    let job: Value = serde_json::from_slice(&request.body).expect("JSON");
    match job["id"].as_str() {
        Some("new-201") => Reply::Plain(201, Vec::new(), "plain text".into()),
        Some("new-204") => Reply::status(204),
        Some("new-422") => json(422, json!({"error": "no such order"})),
        Some("new-500") if job["attempt"] == 1 => json(500, json!({"error": "a bug"})),
        id => json(200, json!({"done": id})),
    }
}
