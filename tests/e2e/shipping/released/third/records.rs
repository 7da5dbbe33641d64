//! The charts and the open alerts that runners of the third release have left in its stores.

use std::collections::BTreeMap;

use hourhand_store::records::own::{self, OpenAlertsKey};
use redis::Commands;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::web::dashboard::Browser;
use hourhand_harness::api::{ApiClient, api_of};
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::third::ShopDeployment;
use hourhand_harness::released::{THIRD, VARIABLES};
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    charts_show_the_stored_runs_and_an_open_alert_resolves
}

/// The release keeps charts in a ring of steps of ten minutes.
const STEPS: u64 = 7 * 24 * 6;

/// Charts last for a week, and open alerts belong to one URL. So this moves the stored step into the last day, and the alerts to
/// `url`, before today's binary opens the store. Keys and values keep the release's form, and their length.
fn bring_up_to_date(store: &TestStore, url: &str) {
    let now = hourhand_core::clock::wall_ms() / 600_000;
    let moved = |key: &str, value: &str| {
        if key.starts_with("alerts/") {
            let receiver = *Sha256::digest(format!("hourhand {url} "))
                .first_chunk()
                .expect("a hash");
            return (
                format!("alerts/{:08x}", u32::from_be_bytes(receiver)),
                value.to_owned(),
            );
        }
        // The key of a step is its place in the ring, and its value begins with its first minute.
        let step = (0..now - 18)
            .rfind(|step| (step % STEPS).to_string().len() == key.len())
            .expect("a step");
        let (_, counts) = value.split_once('\n').expect("a first line");
        (
            (step % STEPS).to_string(),
            format!("{}\n{counts}", step * 10),
        )
    };
    match store {
        TestStore::Sqlite(file) => {
            let store = file.client();
            let select =
                "select key, cast(value as text) from state where bucket = 'hourhand.charts'";
            let mut select = store.prepare(select).expect("a query");
            let entries = select
                .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))
                .expect("entries");
            for (key, value) in entries
                .collect::<Result<Vec<(String, String)>, _>>()
                .expect("texts")
            {
                let (new_key, value) = moved(&key, &value);
                let update = "update state set key = ?, value = ? where bucket = 'hourhand.charts' and key = ?";
                store
                    .execute(update, (new_key, value.as_bytes(), key))
                    .expect("an update");
            }
        }
        TestStore::Redis(server) => {
            let (mut store, bucket) = (server.client(), "hourhand:{0}:state:hourhand.charts");
            for (key, entry) in store
                .hgetall::<_, BTreeMap<String, String>>(bucket)
                .expect("entries")
            {
                let (version, value) = entry.split_once(' ').expect("a version");
                let (new_key, value) = moved(&key, value);
                let mut update = redis::pipe();
                update
                    .hdel(bucket, key)
                    .hset(bucket, new_key, format!("{version} {value}"));
                update.exec(&mut store).expect("an update");
            }

            // Redis is migrated already, so its alerts have left that bucket.
            let bucket = "hourhand:{0}:state:hourhand.alerts";
            let alerts: BTreeMap<String, String> = store.hgetall(bucket).expect("entries");
            for (key, entry) in alerts {
                let (new_key, _) = moved("alerts/", "");
                let mut update = redis::pipe();
                update
                    .hdel(bucket, key)
                    .hset(bucket, new_key.trim_start_matches("alerts/"), entry);
                update.exec(&mut store).expect("an update");
            }
        }
    }
}

/// The words of a page of the dashboard.
fn words_of(api: &ApiClient, path: &str) -> Vec<String> {
    let page = Browser::sign_in(api).get(path).text;
    let texts = page
        .split('<')
        .filter_map(|part| Some(part.split_once('>')?.1));
    texts
        .flat_map(|text| text.split(|c: char| !c.is_alphanumeric()))
        .map(str::to_owned)
        .collect()
}

fn charts_show_the_stored_runs_and_an_open_alert_resolves(on: StoreKind) {
    let shop = ShopDeployment::stored(on);
    let (here, url) = (&shop.here, shop.application.url("/alerts"));
    bring_up_to_date(&shop.stored.store, &url);
    // The problem ends before the runner starts, so only the store has its alert.
    here.ok(&["job", "delete", "unserved"]);
    here.ok(&["enqueue", "mistyped"]);
    let options = [
        "--http",
        "127.0.0.1:0",
        "--alert-webhook",
        &url,
        "--alert-after",
        "1s",
    ];
    let runner = here.runner_with(&options, &VARIABLES);

    let words = words_of(&api_of(&runner, here), "/charts?range=7d&kind=charted");
    assert!(
        words.iter().any(|word| word == "137"),
        "the charts lack the 137 stored runs: {words:?}"
    );

    let before = THIRD.json("alerts.json");
    for (status, key, value) in [
        ("resolved", "key", &shop.known["open_alert"]),
        ("firing", "queue", &"mistyped".into()),
    ] {
        let alert = eventually(&format!("a {status} alert with the {key} {value}"), || {
            let requests = shop.application.requests();
            let mut bodies = requests
                .iter()
                .filter_map(|seen| serde_json::from_slice::<Value>(&seen.body).ok());
            bodies.find(|body| body["status"] == status && body[key] == *value)
        });
        assert_holds(status, &before[status], &alert);
    }
    let (io, store) = (
        tokio::runtime::Runtime::new().expect("a runtime"),
        shop.stored.store.open(),
    );
    eventually("the new alert is stored as open", || {
        let (_, open) = io
            .block_on(own::read_all::<OpenAlertsKey<'_>>(&*store))
            .expect("records")
            .pop()?;
        String::from_utf8_lossy(&open)
            .contains("mistyped")
            .then_some(())
    });
}
