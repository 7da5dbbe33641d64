//! The files of releases in a store: their limit and removal, damage, who may touch them, and `store copy`.
//!
//! Most handlers are webhooks of some pieces each, so that little is compiled.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_handlers::release::{FileHash, files};
use hourhand_store::Store;
use serde_json::{Value, json};

use super::deploy_fleet::{module, store_runner, write_set};
use crate::commands::copying_again::{copy, stores};
use hourhand_harness::calendar::yearly_at;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

const BUCKET: &str = "hourhand.releases";

on_both_stores! {
    old_files_go_within_the_limit_and_damaged_ones_are_found_and_uploaded_again
    a_copy_brings_the_releases_with_their_files
}

/// A version of 150 kB: three pieces.
fn text(version: u32) -> String {
    let padding = format!("# {version:0>97}\n").repeat(1_500);
    format!(
        "{padding}[webhook]\nrequire_outcome = false\nurl = 'https://example.com/'\nsecret = 'hook'\n"
    )
}

fn hash(version: u32) -> FileHash {
    FileHash::from_contents(text(version).as_bytes())
}

fn deploy(here: &Hourhand, version: u32, limit: &str) -> std::process::Output {
    here.manifest("hook", &text(version));
    here.command(&["deploy", "handlers"])
        .env("HOURHAND_DEPLOY_BYTES", limit)
        .output()
        .expect("run the binary")
}

fn on_store<T>(store: &TestStore, work: impl AsyncFnOnce(&dyn Store, &Name) -> T) -> T {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async { work(&*store.open(), &Name::new(BUCKET).expect("a name")).await })
}

/// The versions of which the store has pieces. Each has all three.
fn stored(store: &TestStore) -> Vec<u32> {
    on_store(store, async |store, bucket| {
        let (mut keys, mut cursor) = (BTreeSet::new(), None);
        loop {
            let page = store.state_page(bucket, cursor).await.expect("a page");
            keys.extend(page.items.into_iter().map(|entry| entry.key));
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        let with_pieces = BTreeSet::from_iter(keys.iter().map(|key| &key[..64]));
        let catalog = files::read_catalog(store).await.expect("the catalog");
        assert!(
            catalog.keys().map(FileHash::as_str).eq(with_pieces),
            "the catalog has exactly these files"
        );
        let pieces = |version: &u32| {
            let hash = hash(*version);
            let count = keys
                .iter()
                .filter(|key| key.starts_with(hash.as_str()))
                .count();
            assert!(
                count == 0 || count == 3,
                "{count} pieces of version {version}"
            );
            count > 0
        };
        (1..=5).filter(pieces).collect()
    })
}

/// Replaces the second piece of a file, or deletes it.
fn damage(store: &TestStore, version: u32, piece: Option<&[u8]>) {
    let key = format!("{}/1", hash(version));
    on_store(store, async |store, bucket| match piece {
        Some(piece) => _ = store.set_state(bucket, &key, piece).await.expect("written"),
        None => assert_eq!(store.delete_state(bucket, &key).await, Ok(true)),
    });
}

fn numbers(here: &Hourhand) -> Value {
    here.json(&["deploy", "list"])["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| it["number"].clone())
        .collect()
}

/// The doctor's exit code, and its findings about releases.
fn findings(here: &Hourhand) -> (Option<i32>, Value) {
    let output = here.run(&["doctor", "--json"]);
    let said: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let found = said["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter(|item| item["check"] == "release");
    let names_the_file = |item: &Value| {
        item["message"]
            .as_str()
            .is_some_and(|text| text.ends_with(": hook.toml"))
    };
    (
        output.status.code(),
        found
            .map(|it| json!([it["severity"], it["place"], names_the_file(it)]))
            .collect(),
    )
}

fn old_files_go_within_the_limit_and_damaged_ones_are_found_and_uploaded_again(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    check(&deploy(&here, 1, "100KiB"), 2, "deploy_bytes is 100KiB");
    assert_eq!((stored(&store), numbers(&here)), (vec![], json!([])));
    // A file counts once, however many releases have it.
    for version in [1, 2, 1, 3, 4] {
        check(&deploy(&here, version, "500KiB"), 0, "");
    }
    assert_eq!(
        (stored(&store), numbers(&here)),
        (vec![1, 3, 4], json!([5, 4, 3]))
    );
    check(
        &deploy(&here, 5, "400KiB"),
        2,
        "together with release 4 and release 5",
    );
    assert_eq!(
        (stored(&store), numbers(&here)),
        (vec![1, 3, 4], json!([5, 4, 3]))
    );
    let used = here.json(&["doctor"])["server"]["releases_bytes"]
        .as_u64()
        .expect("a size");
    assert!((450_000..500 << 10).contains(&used), "{used}");

    damage(&store, 3, None);
    damage(&store, 4, Some(&[b'#'; 64 << 10]));
    assert_eq!(
        findings(&here),
        (
            Some(1),
            json!([["error", "release 5", true], ["warning", "release 4", true]])
        )
    );
    check(&here.run(&["deploy", "rollback"]), 3, "hook.toml");
    check(&deploy(&here, 4, "1MiB"), 0, "");
    assert_eq!(
        findings(&here),
        (Some(0), json!([["warning", "release 4", true]]))
    );
    check(&deploy(&here, 3, "1MiB"), 0, "");
    assert_eq!(
        (findings(&here), numbers(&here)),
        ((Some(0), json!([])), json!([6, 5, 4, 3]))
    );

    let piece = format!("{}/0", hash(3));
    for args in [
        &["list", BUCKET][..],
        &["get", BUCKET, &piece],
        &["set", BUCKET, &piece, "x"],
        &["delete", BUCKET, &piece],
        &["delete", "hourhand.releases.catalog", "--yes"],
    ] {
        check(
            &here.run(&[&["state"], args].concat()),
            2,
            "reserved for releases",
        );
    }
    assert_eq!(here.json(&["state", "list"])["items"], json!([]));

    // A part of a file that is whole, or that no deploy has asked for, is not written.
    let newer = on_store(&store, async |store, _| {
        assert_eq!(
            files::put_part(store, &hash(3), 0, text(5).as_bytes()).await,
            Ok(())
        );
        assert!(
            files::put_part(store, &hash(3), 1 << 18, b"x")
                .await
                .is_err()
        );
        assert!(
            files::put_part(store, &hash(5), 0, text(5).as_bytes())
                .await
                .is_err()
        );
        let stored = store.canaries().await.expect("the record");
        let newer = stored
            .record
            .replace("\"deploy\"", "\"of a newer version\"");
        store
            .change_canaries(stored.version, &newer)
            .await
            .expect("written")
            .expect("no other writer");
        newer
    });
    check(
        &deploy(&here, 5, "1MiB"),
        1,
        "cannot be read by this version",
    );
    assert_eq!(
        findings(&here),
        (Some(0), json!([["warning", "releases", false]]))
    );
    on_store(&store, async |store, _| {
        let stored = store.canaries().await.expect("the record");
        assert_eq!(stored.record, newer);
        let readable = newer.replace("\"of a newer version\"", "\"deploy\"");
        store
            .change_canaries(stored.version, &readable)
            .await
            .expect("written");
    });
    assert_eq!(
        (stored(&store), findings(&here).1),
        (vec![1, 3, 4], json!([]))
    );
}

fn a_copy_brings_the_releases_with_their_files(on: StoreKind) {
    let [from, to] = stores(on);
    let [a, b] = [&from, &to].map(|store| Hourhand::new(&store.url(), &[]));
    let copy_with = |flags: &[&str]| {
        a.run(
            &[
                &["store", "copy", "--from", &a.store, "--to", &b.store],
                flags,
            ]
            .concat(),
        )
    };
    let set = |here: &Hourhand| here.json(&["deploy", "list"])["items"][0]["set"].clone();
    for version in [1, 2] {
        check(&deploy(&a, version, "1MiB"), 0, "");
    }
    to.initialize();
    check(&copy_with(&["--dry-run"]), 0, "");
    // The list follows its files, or stays behind.
    damage(&from, 2, None);
    check(
        &copy_with(&[]),
        1,
        "release list: the source lacks files of its current release",
    );
    assert_eq!(numbers(&b), json!([]));
    check(&deploy(&a, 2, "1MiB"), 0, "");
    for is_new in [true, false] {
        let done: Value = serde_json::from_slice(&copy_with(&["--json"]).stdout).expect("JSON");
        assert_eq!(
            json!([done["releases"], done["state"], done["left_out"]]),
            json!([is_new, 0, []])
        );
        assert_eq!(
            (b.json(&["deploy", "list"]), stored(&to)),
            (a.json(&["deploy", "list"]), vec![1, 2])
        );
    }

    // A change in the target alone stays, and goes back with a copy in the other direction.
    b.ok(&["deploy", "rollback"]);
    copy(&a, &b);
    copy(&b, &a);
    assert_eq!(
        (numbers(&a), numbers(&b)),
        (json!([3, 2, 1]), json!([3, 2, 1]))
    );

    check(&deploy(&a, 3, "1MiB"), 0, "");
    check(&deploy(&b, 4, "1MiB"), 0, "");
    check(&copy_with(&[]), 4, "release list:");
    assert_eq!(stored(&to), [1, 2, 4]);
    let switched = |here: &Hourhand| here.json(&["deploy", "list"])["items"][0]["at"].to_string();
    let before = switched(&b);
    check(&copy_with(&["--prefer", "source"]), 1, "release list:");
    assert_eq!(set(&b), set(&a));
    assert!(
        switched(&b) > before,
        "or the runners of the target would write their releases back"
    );

    // A backup brings lost files, and leaves the list alone. The next change removes the files of the replaced list.
    let backup = to.opened_backup();
    b.ok(&["deploy", "rollback"]);
    damage(&to, 1, Some(b"damaged"));
    b.ok(&["store", "copy", "--from", &backup.url(), "--to", &b.store]);
    assert_eq!(
        (numbers(&b), stored(&to), findings(&b).1),
        (json!([5, 4, 3, 2, 1]), vec![1, 2, 3], json!([]))
    );

    from.wipe();
    a.ok(&["enqueue", "k", "--delay", "1h"]);
    copy(&a, &b);
    assert_eq!(
        numbers(&b),
        json!([5, 4, 3, 2, 1]),
        "a source without releases removes none"
    );
}

#[test]
fn a_restricted_user_deploys_to_shards_and_copies_from_them() {
    let (cluster, target) = (Cluster::start(), StoreKind::Sqlite.start());
    for node in &cluster.nodes {
        node.ask(&[
            "ACL",
            "SETUSER",
            "h",
            "on",
            ">pw",
            "~hourhand:*",
            "&hourhand:*",
            "+@all",
            "-@dangerous",
            "+info",
        ]);
    }
    let a = Hourhand::new(&cluster.url().replacen("://", "://h:pw@", 1), &[]);
    let b = Hourhand::new(&target.url(), &[]);
    a.ok(&["shards", "set", "3"]);
    for version in [1, 2, 3, 4] {
        check(&deploy(&a, version, "500KiB"), 0, "");
    }
    a.ok(&["deploy", "rollback"]);
    assert_eq!(findings(&a), (Some(0), json!([])));
    copy(&a, &b);
    assert_eq!(
        (numbers(&b), stored(&target)),
        (json!([5, 4, 3, 2]), vec![2, 3, 4])
    );
}

#[test]
fn an_upload_that_fills_redis_ends_at_once_and_frees_its_room() {
    let store = StoreKind::Redis.start();
    let (here, TestStore::Redis(redis)) = (Hourhand::new(&store.url(), &[]), &store) else {
        unreachable!()
    };
    check(&deploy(&here, 1, "1MiB"), 0, "");
    let info: String = redis::cmd("INFO")
        .arg("memory")
        .query(&mut redis.client())
        .expect("its memory");
    let used = info
        .lines()
        .find_map(|line| line.strip_prefix("used_memory:")?.parse::<u64>().ok());
    redis.ask(&[
        "CONFIG",
        "SET",
        "maxmemory",
        &(used.expect("a size") + (1 << 20)).to_string(),
    ]);
    (2..20).for_each(|version| here.manifest(&format!("hook{version}"), &text(version)));
    check(&deploy(&here, 1, "16MiB"), 1, "make room in the store");
    assert_eq!((stored(&store), numbers(&here)), (vec![1], json!([1])));
    here.ok(&["enqueue", "k", "--delay", "1h"]);

    // A rollback removes a schedule although the store refuses the jobs of another one.
    let table = |name: &str, cron: &str| format!("[{name}]\nkind = 'k'\ncron = '{cron}'\n");
    redis.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    for text in [
        table("kept", &yearly_at(3)),
        table("kept", &yearly_at(4)) + &table("flood", "@every 1s"),
    ] {
        let echo = module(&guests::echo(), "v1", 0);
        write_set(
            &here,
            "timed",
            &[("a.wasm", &echo), ("schedules.toml", text.as_bytes())],
        );
        here.ok(&["deploy", "timed", "--yes"]);
    }
    let _runner = store_runner(&here, "full");
    let has = |words: &str| here.ok(&["cron", "list"]).contains(words);
    eventually("the schedule is added", || has("flood").then_some(()));
    redis.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    here.ok(&["deploy", "rollback"]);
    eventually("the schedule is removed", || (!has("flood")).then_some(()));
    redis.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    eventually("the other one is changed", || {
        has(&yearly_at(3)).then_some(())
    });
}

#[test]
fn no_handler_gets_a_reserved_bucket() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &["nonce"]);
    for (bucket, is_granted) in [
        ("hourhand_own", true),
        (BUCKET, false),
        ("hourhand.outbox", false),
        ("hourhand.own", false),
    ] {
        here.manifest("nonce", &format!("[allow]\nstate = '{bucket}'\n"));
        let listed =
            here.json(&["handler", "list", "--handlers", "handlers"])["items"][0].to_string();
        let found = (
            listed.contains(&format!("\"bucket\":\"{bucket}\"")),
            listed.contains("is reserved, like all"),
        );
        assert_eq!(found, (is_granted, !is_granted), "{listed}");
    }
}
