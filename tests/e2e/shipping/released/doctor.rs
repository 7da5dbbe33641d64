//! The doctor on a store of the last release.

use std::fs;
use std::path::Path;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{RestoredStore, SIXTH};
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::{StoreKind, TestStore};
use serde_json::Value;

use super::migration::{server, writes};

const OTHER_STEPS: &str = "steps 2, 4, 5, 10 to 13 and 16 to 25";

fn older_store(on: StoreKind) -> RestoredStore {
    match on {
        StoreKind::Redis => SIXTH.older_redis("redis.rdb", &[]),
        StoreKind::Sqlite => SIXTH.store(on),
    }
}

/// It changes with each write.
fn fingerprint(restored: &RestoredStore) -> Vec<u8> {
    match &restored.store {
        TestStore::Redis(_) => writes(server(restored)).into(),
        TestStore::Sqlite(file) => fs::read(file.path()).unwrap(),
    }
}

/// The exit code, and the place and the message of each upgrade step.
fn steps(here: &Hourhand, flags: &[&str]) -> (Option<i32>, Vec<String>) {
    let output = here.run(&[&["--json", "doctor"], flags].concat());
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));

    let findings = report["items"].as_array().unwrap().iter();
    let steps = findings
        .filter(|finding| finding["check"] == "upgrade")
        .map(|finding| {
            format!(
                "{}: {}",
                finding["place"].as_str().unwrap(),
                finding["message"].as_str().unwrap()
            )
        });
    (output.status.code(), steps.collect())
}

/// Each step is given by its beginning.
#[track_caller]
fn assert_steps(found: &[String], expected: &[&str]) {
    let is_expected = |(step, start): (&String, &&str)| step.starts_with(start);
    assert!(
        found.len() == expected.len() && found.iter().zip(expected).all(is_expected),
        "{found:#?}"
    );
}

#[test]
fn the_doctor_lists_the_steps_that_apply_and_changes_nothing() {
    for on in [StoreKind::Sqlite, StoreKind::Redis] {
        let restored = older_store(on);
        let here = Hourhand::new(&restored.store.url(), &[]);
        here.settings("[databases.shop]\nurl = 'sqlite:shop.db'\noutbox = { kinds = ['script'] }");
        SIXTH.restore_database(&here, on);

        SIXTH.copy(
            "handlers/order_payment.wasm",
            &here.handlers().join("order_payment.wasm"),
            &[],
        );
        here.manifest("order_payment", "retry.attempts = 1\nallow.sql.shop = 'autocommit'\nfleet.key = { concurrency = 1, from = '/id' }");
        fs::write(here.handlers().join("cut.sql"), "delete from writes").unwrap();
        here.manifest("cut", "allow.sql.shop = 'write'");

        let before = fingerprint(&restored);
        let (code, found) = steps(&here, &["--strict"]);
        let mut expected = vec![
            "step 1:",
            "step 3: order_payment:",
            "step 4: order_payment: mistakes with SQL",
            "step 4: order_payment: the earlier SDK",
            "step 7: shop:",
            "step 10: order_payment:",
            "step 12: handlers/cut.",
            "step 15:",
            OTHER_STEPS,
        ];
        if on == StoreKind::Redis {
            expected.insert(4, "step 6: persistence:");
        }
        assert_steps(&found, &expected);

        // A runner migrates the embedded store itself.
        assert_eq!(code, Some(i32::from(on == StoreKind::Redis)));
        assert!(fingerprint(&restored) == before);

        here.ok(&["store", "migrate"]);
        assert_eq!(steps(&here, &[]).1, [""; 0]);
    }
}

#[test]
fn the_doctor_asks_database_servers_for_their_time_zones() {
    let restored = older_store(StoreKind::Sqlite);
    let here = Hourhand::new(&restored.store.url(), &[]);
    let db = DatabaseKind::Postgres.start();
    here.settings(&format!(
        "grace = '10s'\n{}idle_timeout = '1m'",
        db.settings()
    ));

    db.admin("alter role all set timezone = 'UTC'");
    assert_steps(
        &steps(&here, &[]).1,
        &["step 1:", "step 14: shop:", OTHER_STEPS],
    );

    db.admin("alter role all set timezone = 'Asia/Tokyo'");
    assert_steps(
        &steps(&here, &[]).1,
        &["step 1:", "step 8: shop:", "step 14: shop:", OTHER_STEPS],
    );

    fs::remove_dir(here.handlers()).unwrap();
    let (_, unchecked) = steps(&here, &[]);
    assert_steps(
        &unchecked,
        &["all steps: they can't be checked: cannot read the handlers directory"],
    );
    here.ok(&["store", "migrate"]);
}

#[test]
fn the_doctor_reads_an_embedded_store_while_its_runner_works() {
    let restored = older_store(StoreKind::Sqlite);
    let here = Hourhand::new(&restored.store.url(), &[]);
    let file = rusqlite::Connection::open(restored.store.url().replace("sqlite://", "")).unwrap();

    let beat = "update sessions set beat_ms = unixepoch() * 1000, info = json_set(info, '$.lease_ms', 3600000)";
    assert!(file.execute(beat, []).unwrap() > 0);
    assert_eq!(steps(&here, &[]).0, Some(0));
    assert_eq!(here.run(&["store", "migrate"]).status.code(), Some(5));

    file.execute("update sessions set beat_ms = 1", []).unwrap();
    here.ok(&["store", "migrate"]);
}

#[test]
fn the_steps_of_the_doctor_have_the_numbers_of_the_changelog() {
    let changelog =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../CHANGELOG.md")).unwrap();
    let (_, version) = changelog.split_once("## 0.7.0").unwrap();
    let (steps, _) = version.split_once("### Changes").unwrap();

    for (number, subject) in [
        (1, "Stop all runners"),
        (3, "[fleet.key]"),
        (4, "new SDK"),
        (6, "`eviction`"),
        (7, "outbox table"),
        (8, "`time_zone`"),
        (9, "isolation level"),
        (10, "`attempts`"),
        (12, "handler files"),
        (14, "`idle_timeout`"),
        (15, "`grace`"),
        (17, "`--kinds`"),
        (20, "schedules"),
    ] {
        let step = steps
            .lines()
            .find(|line| line.starts_with(&format!("{number}. ")));
        assert!(
            step.is_some_and(|step| step.contains(subject)),
            "{number}: {step:?}"
        );
    }
    assert!(steps.contains("\n25. ") && !steps.contains("\n26. "));
}
