//! Files of earlier versions: opening migrates them, and jobs continue.

use std::path::Path;
use std::time::Duration;

use hourhand_core::effects::{HandlerEffects, JobProgress, StateChange, StateEffects};
use hourhand_core::job::JobState;
use hourhand_core::outcome::Outcome;
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{
    ApiTokenStore, CountJobs, EnqueueDisposition, EnqueueJobs, FindJobs, HandlerStateStore,
    JobLogStore, KindMinuteCounts, LogWrite, MinuteCountStore, RepairStore, SessionId, SettleJobs,
    SettleReply, Settlement, StoredApiToken,
};
use rusqlite::Connection;

use crate::support::{assert_whole, close, store};
use conformance::fixture::{ManualRunner, id, job_ref, job_with_id, name, settlement, view};
use conformance::old_records;

/// The tables as version 1 made them, and what each later version added. None of these files changes once it was used.
const VERSION_1: &str = include_str!("../../../runner/crates/sqlite/src/migrations/schema_1.sql");
const LATER: [&str; 4] = [
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_2.sql"),
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_3.sql"),
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_4.sql"),
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_5.sql"),
];

const SCHEMAS_6_TO_9: &str = concat!(
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_6.sql"),
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_7.sql"),
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_8.sql"),
    include_str!("../../../runner/crates/sqlite/src/migrations/schema_9.sql"),
    "PRAGMA user_version = 9;",
);

/// The content of a file of version 1: one job that waits, one that was requeued and has a log, one that has ended.
const CONTENT: &str = "
    INSERT INTO namespaces (ns, name) VALUES (1, 'faults');
    INSERT INTO queues (queue, ns, name, enqueued, completed, failed) VALUES (1, 1, 'a', 3, 1, 1);
    INSERT INTO lanes VALUES (1, 1, 'a');
    UPDATE sequence SET last = 3;
    INSERT INTO jobs (record, lane, id, given, priority, enqueued_ms, due_ms, source, payload) VALUES
      (1, 1, 'waits', 1, 2, 1700000000000, 1700000000000, '', x'00ff'),
      (2, 1, 'retried', 1, 2, 1700000000000, 1700000000000, '', x''),
      (3, 1, 'done', 1, 2, 1700000000000, 1700000000000, '', x'');
    INSERT INTO ids (queue, id, record, ns) VALUES (1, 'waits', 1, 1), (1, 'retried', 2, 1), (1, 'done', 3, 1);
    INSERT INTO waiting VALUES (1, 2, 1700000000000, 1, 1, 0, 0), (1, 2, 1700000000001, 2, 2, 1, 0);
    INSERT INTO past (record, state, attempt, max_attempts, crashes, due_ms, place, events, history) VALUES
      (2, 'w', 1, 5, 0, 1700000000001, 2, 2,
       CAST(replace('29:R1|1000|500|1|r|h|completed||,19:E0|2000|requeued|||,', '|', char(31)) AS BLOB));
    INSERT INTO past (record, state, attempt, max_attempts, crashes, due_ms, place, session, token, queue, ended_ms, bytes,
      forget_ms, events, history) VALUES (3, 'c', 1, 5, 0, 1700000000000, 3, 's', 1, 1, 1700000000002, 200, 4102444800000, 0, x'');
    INSERT INTO kept VALUES (1, 'c', 1, 200);
    INSERT INTO logs VALUES (2, 1, 'the first attempt');
";

#[tokio::test]
async fn the_manual_names_this_version() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    store(&file)
        .enqueue(&[job_with_id("a", "a")])
        .await
        .expect("enqueued");
    let version: u32 = Connection::open(&file)
        .and_then(|client| client.query_row("PRAGMA user_version", [], |row| row.get(0)))
        .expect("a version");
    let (formats, backup) = (
        include_str!("../../../docs/reference/store-copy.md"),
        include_str!("../../../docs/operate/backup.md"),
    );
    assert!(formats.contains(&format!("| SQLite schema | {version} |")));
    assert!(backup.contains(&format!("`{version}` is the schema")));
    assert!(backup.contains(&format!("PRAGMA user_version = {version};")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_of_version_1_is_opened_and_goes_on() {
    open_and_go_on(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_of_version_4_is_opened_and_goes_on() {
    open_and_go_on(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_of_version_5_is_opened_and_goes_on() {
    open_and_go_on(5).await;
}

fn older_file(file: &Path, version: usize) -> Connection {
    let client = Connection::open(file).expect("opened");
    client
        .execute_batch(&format!(
            "PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL; {VERSION_1} {CONTENT} {} \
             PRAGMA application_id = 0x486f7572; PRAGMA user_version = {version};",
            LATER[..version - 1].concat()
        ))
        .expect("a file of an earlier version");
    client
}

#[tokio::test]
async fn a_file_is_not_migrated_under_an_older_runner() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let client = older_file(&file, 5);
    let heartbeat = r#"INSERT INTO sessions (ns, session, beat, beat_ms, runner, info)
        VALUES (1, 's', 1, unixepoch() * 1000, 'web-1', '{"lease_ms":3600000}')"#;
    client.execute_batch(heartbeat).expect("a session");

    let options = SqliteOptions {
        call_timeout: Duration::from_secs(2),
        ..SqliteOptions::default()
    };
    let refusal = match SqliteStore::open(&file, &name("faults"), options) {
        Ok(store) => store.counts().await.expect_err("a refusal"),
        Err(refusal) => refusal,
    };
    assert!(
        refusal
            .to_string()
            .contains("the runner web-1 still works on it"),
        "{refusal}"
    );

    client
        .execute_batch("UPDATE sessions SET beat_ms = beat_ms - 3600000")
        .expect("a lost runner");
    assert_eq!(
        view(&store(&file), &id("waits")).await.state,
        JobState::Ready
    );
}

#[tokio::test]
async fn the_records_of_early_versions_are_converted() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let client = older_file(&file, 5);
    client
        .execute_batch(SCHEMAS_6_TO_9)
        .expect("a file of version 9");

    let events = old_records::EVENT_KEYS.map(|key| (key, old_records::EVENT));
    for entry in events
        .into_iter()
        .chain([(old_records::INBOX_KEY, old_records::INBOX)])
    {
        let insert = "INSERT INTO state (ns, bucket, key, value, version) VALUES (1, 'hourhand.steps', ?1, CAST(?2 AS BLOB), 3)";
        client.execute(insert, entry).expect("an entry");
    }
    let count = "INSERT INTO buckets SELECT ns, bucket, count(*), sum(length(key) + length(value)) FROM state";
    client.execute_batch(count).expect("a bucket");
    for (statement, text) in [
        (
            "UPDATE jobs SET meta = ?1 WHERE id = 'waits'",
            old_records::META,
        ),
        (
            "INSERT INTO schedules VALUES (1, 'nightly', 3, NULL, ?1)",
            old_records::SCHEDULE,
        ),
        (
            "UPDATE namespaces SET canaries = ?1, canaries_version = 1",
            old_records::CANARIES,
        ),
    ] {
        client.execute(statement, [text]).expect("an old form");
    }

    old_records::assert_converted(&store(&file)).await;
}

#[tokio::test]
async fn only_a_last_job_that_has_started_is_freed_from_its_batch() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let client = older_file(&file, 5);
    client
        .execute_batch(SCHEMAS_6_TO_9)
        .expect("a file of version 9");
    client
        .execute_batch("INSERT INTO keyed VALUES (1, 'b1/night'), (2, 'b1/night')")
        .expect("two last jobs");

    let store = store(&file);
    for (job, expected) in [("waits", Some("night".to_owned())), ("retried", None)] {
        let awaited = store.awaited_batch(&job_ref("a", job)).await;
        assert_eq!(awaited, Ok(expected), "{job}");
    }
}

async fn open_and_go_on(version: usize) {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let client = older_file(&file, version);
    let store_now = store(&file);
    assert_eq!(
        store_now.doctor(false).await,
        Ok(vec![]),
        "before anything has made it a new one"
    );
    let kept = store_now
        .enqueue(&[job_with_id("a", "done")])
        .await
        .expect("taken");
    assert_eq!(kept[0].disposition, EnqueueDisposition::Kept);
    let version: u32 = client
        .query_row("PRAGMA user_version", [], |row| row.get(0))
        .expect("a version");
    assert_eq!(version, 12);
    let token = StoredApiToken {
        name: name("shop"),
        record: "{}".to_owned(),
    };
    assert_eq!(store_now.add_token(&token).await, Ok(true));
    assert_eq!(store_now.tokens().await, Ok(vec![token]));
    let minute = store_now.counts().await.expect("counts").now_ms / 60_000;
    let runs = [KindMinuteCounts {
        outcomes: [1; 7],
        ..KindMinuteCounts::new(minute, "a", "0123456789ab")
    }];
    assert_eq!(
        store_now
            .add_minute_counts(&SessionId("s".into()), 1, &runs)
            .await,
        Ok(())
    );
    assert_eq!(
        store_now.minute_counts_since(minute).await,
        Ok(runs.to_vec())
    );
    assert_eq!(
        view(&store_now, &id("waits")).await.job.payload,
        &b"\x00\xff"[..]
    );
    assert_eq!(
        store_now
            .logs(&job_ref("a", "retried"))
            .await
            .expect("logs")[0]
            .text,
        "the first attempt"
    );
    assert_eq!(
        view(&store_now, &id("done")).await.state,
        JobState::Completed
    );
    assert_eq!(
        view(&store_now, &id("retried")).await.job.completed_us(),
        1_500
    );
    drop(client);

    let mut hand = ManualRunner::new(&store_now, "s");
    let claimed = hand.claim(&["a"], 5).await;
    let got: Vec<&str> = claimed.iter().map(|c| c.job.id.as_str()).collect();
    assert_eq!(got, ["waits", "retried"]);
    let progress = Some(JobProgress {
        percent: 50,
        message: "half".to_owned(),
    });
    let lease = claimed[1].lease.clone();
    let write = LogWrite {
        lease,
        attempt: claimed[1].attempt,
        text: String::new(),
        progress,
    };
    assert_eq!(
        store_now.write_logs(&[write]).await,
        Ok(vec![SettleReply::Done])
    );
    assert_eq!(
        view(&store_now, &id("retried"))
            .await
            .progress
            .expect("progress")
            .percent,
        50
    );
    let state = StateEffects {
        reads: vec![("k".to_owned(), 0)],
        changes: vec![("k".to_owned(), StateChange::Add(1))],
        ..StateEffects::unbounded(name("b"))
    };
    let effects = HandlerEffects {
        children: vec![job_with_id("a", "child")],
        state: Some(state),
    };
    let committing = Settlement {
        effects: Some(Box::new(effects)),
        ..settlement(&claimed[0], Outcome::Completed { result: None })
    };
    assert_eq!(
        store_now.settle(&[committing]).await,
        Ok(vec![SettleReply::Done])
    );
    assert_eq!(view(&store_now, &id("child")).await.state, JobState::Ready);
    assert_eq!(store_now.doctor(false).await, Ok(vec![]));
    drop(hand);
    close(store_now, &file);
    let again = store(&file);
    let found = again
        .read_state(&name("b"), &["k".to_owned()])
        .await
        .expect("read");
    assert_eq!(found.values[0].as_ref().expect("an entry").value, &b"1"[..]);
    drop(again);
    assert_whole(&file);
}
