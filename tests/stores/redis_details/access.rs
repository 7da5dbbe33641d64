//! Who may use a Redis: passwords, permissions and certificates.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::{DueTime, NewJob};
use hourhand_core::names::JobId;
use hourhand_core::outcome::Outcome;
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_store::{
    ApiTokenStore, ChangeJobs, ClaimJobs, CountJobs, EnqueueDisposition, EnqueueJobs, ExamineStore,
    FindJobs, JobChangeOutcome, JobRef, JournalStore, JournalWrite, KindMinuteCounts, ManageQueues,
    MinuteCountStore, PruneJobs, RepairStore, Retention, RetentionInForce, SessionId, SettleJobs,
    SettleReply, Settlement, Store, StoreError, StoredApiToken, WakeSignal, WakeSignalSource,
};

use crate::faults::{PATIENCE, claim_of, completed, connect, connect_with, job, name};
use conformance::fixture::{KEEP, completed as done, settlement};
use hourhand_harness::servers::redis_server::RedisServer;

/// The end of the advice for a missing permission.
const SAVE: &str = " # then CONFIG REWRITE or ACL SAVE";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_password_is_refused_and_never_shown() {
    let server = RedisServer::start_with_password("s3cret-right");
    let right = connect(&server.url());
    right
        .enqueue(&[job("a")])
        .await
        .expect("the right one works");
    assert!(!right.describe().contains("s3cret"), "{}", right.describe());
    let port = server.port();
    for url in [
        format!("redis://:s3cret-wrong@127.0.0.1:{port}/0"),
        format!("redis://someone:s3cret-wrong@127.0.0.1:{port}/0"),
        format!("redis://127.0.0.1:{port}/0"),
    ] {
        let store = connect(&url);
        match store.counts().await {
            Err(StoreError::Refused { message: text, .. }) => {
                assert!(
                    text.contains("password")
                        && text.contains("127.0.0.1")
                        && !text.contains("s3cret"),
                    "{text}"
                );
            }
            other => panic!("expected to be refused, got {other:?}"),
        }
        assert!(!store.describe().contains("s3cret"));
    }
    // Such a server quotes what it was asked.
    let renamed = RedisServer::start_with(&["--rename-command", "AUTH", ""]);
    match connect(&format!(
        "redis://someone:s3cret@127.0.0.1:{}/0",
        renamed.port()
    ))
    .counts()
    .await
    {
        Err(StoreError::Refused { message: text, .. }) => {
            assert!(
                text.contains("AUTH") && !text.contains("s3cret") && !text.contains("someone"),
                "{text}"
            );
        }
        other => panic!("expected to be refused, got {other:?}"),
    }
    for bad in [
        "redis://:s3cret@",
        "http://:s3cret@host",
        "redis://:s3cret@host:99999",
        "redis://:s3cret@h/x",
        "nonsense s3cret",
    ] {
        match RedisStore::connect(bad, &name("faults"), RedisOptions::default()) {
            Err(StoreError::Invalid(text)) => assert!(!text.contains("s3cret"), "{text}"),
            other => panic!(
                "{bad}: expected to be invalid, got {:?}",
                other.map(|s| s.describe())
            ),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_without_permission_is_refused() {
    let server = RedisServer::start();
    let _: () = redis::cmd("ACL")
        .arg(&[
            "SETUSER", "reader", "on", ">pw", "~*", "&*", "+@read", "+info",
        ])
        .query(&mut server.client())
        .expect("a user");
    let store = connect(&format!("redis://reader:pw@127.0.0.1:{}", server.port()));
    let refused = store.enqueue(&[job("a")]).await;
    assert!(
        matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains("NOPERM")),
        "{refused:?}"
    );
    // A user without permission to wait for replicas is refused too: a repeat does not help.
    for rule in ["-wait", "-expire"] {
        let _: () = redis::cmd("ACL")
            .arg(&[
                "SETUSER", "alone", "reset", "on", ">pw", "~*", "&*", "+@all", rule,
            ])
            .query(&mut server.client())
            .expect("a user");
        let options = RedisOptions {
            wait_replicas: Some(1),
            ..RedisOptions::default()
        };
        let store = connect_with(
            &format!("redis://alone:pw@127.0.0.1:{}", server.port()),
            options,
        );
        let refused = store.enqueue(&[job("a")]).await;
        assert!(
            matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains("NOPERM") && text.contains("has taken it")),
            "{rule}: {refused:?}"
        );
        let found = store.examine().await.expect("an examination").findings;
        let fix = format!("redis-cli ACL SETUSER <user> +{}{SAVE}", &rule[1..]);
        assert!(
            found.iter().any(|f| f.fix.as_ref() == Some(&fix)),
            "{rule}: {found:?}"
        );
        let found = connect(&format!("redis://alone:pw@127.0.0.1:{}", server.port()))
            .examine()
            .await;
        let found = found.expect("an examination").findings;
        assert!(
            found.iter().all(|f| f.check != "access"),
            "{rule} is only needed for replicas: {found:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_may_not_write_all_of_a_job_writes_nothing() {
    let server = RedisServer::start();
    for rule in ["-set", "-sadd", "-hset", "-hincrby", "-zadd"] {
        let _: () = redis::cmd("ACL")
            .arg(&[
                "SETUSER", "lacking", "reset", "on", ">pw", "~*", "&*", "+@all", rule,
            ])
            .query(&mut server.client())
            .expect("a user");
        let store = connect(&format!("redis://lacking:pw@127.0.0.1:{}", server.port()));
        let refused = store.enqueue(&[job("a")]).await;
        assert!(
            matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains("permission")),
            "{rule}: {refused:?}"
        );
        let keys: Vec<String> = redis::cmd("KEYS")
            .arg("*")
            .query(&mut server.client())
            .expect("keys");
        assert!(
            !keys
                .iter()
                .any(|key| key.ends_with(":seq") || key.ends_with(":jobs")),
            "{rule}: {keys:?}"
        );
        // Nor does a claim take half of it.
        let whole = connect(&server.url());
        whole.enqueue(&[job("a")]).await.expect("enqueued");
        if rule != "-set" && rule != "-sadd" {
            let refused = store.claim(&claim_of("a", "s", 1, 10)).await;
            assert!(
                matches!(&refused, Err(StoreError::Refused { .. })),
                "{rule}: {refused:?}"
            );
        }
        let claimed = whole
            .claim(&claim_of("a", "s", 1, 10))
            .await
            .expect("claimed")
            .jobs;
        assert_eq!(claimed.len(), 1, "{rule}");
        let _: () = redis::cmd("FLUSHALL")
            .query(&mut server.client())
            .expect("emptied");
    }
}

/// Those that docs/reference/protocol.md named for it.
const TO_ENQUEUE: &str = "+eval +evalsha +script|load +time +get +set +hget +hmget +hexists +hlen +hset +hdel +hincrby +sadd +scard \
                          +zadd +zrem +zcard +zrange +publish";

/// The first job takes lua/work/enqueue_plain.lua, the second one lua/enqueue.lua, because it was accepted earlier.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_permission_all_enqueues_into_a_known_queue_have_the_same_answer_and_none_fails_half_done()
 {
    let server = RedisServer::start();
    let mut refused = Vec::new();
    for missing in TO_ENQUEUE.split(' ').skip(3) {
        let _: () = redis::cmd("FLUSHALL")
            .query(&mut server.client())
            .expect("emptied");
        let whole = connect(&server.url());
        whole.enqueue(&[job("a")]).await.expect("enqueued");
        let _: () = redis::cmd("ACL")
            .arg(&[
                "SETUSER",
                "lacking",
                "reset",
                "on",
                ">pw",
                "~*",
                "&*",
                "+@all",
                &missing.replace('+', "-"),
            ])
            .query(&mut server.client())
            .expect("a user");
        let store = connect(&format!("redis://lacking:pw@127.0.0.1:{}", server.port()));
        let (mut older, mut answers) = (job("a"), Vec::new());
        older.age_ms = 1;
        for jobs in [vec![job("a")], vec![older], vec![job("a"), job("a")]] {
            answers.push(store.enqueue(&jobs).await.map(|taken| taken.len()));
        }
        let stored: usize = redis::cmd("HLEN")
            .arg("faults:{0}:jobs")
            .query(&mut server.client())
            .expect("jobs");
        assert_eq!(
            stored,
            1 + answers.iter().flatten().sum::<usize>(),
            "{missing}: {answers:?}"
        );
        assert!(
            answers
                .iter()
                .all(|answer| answer.is_ok() == answers[0].is_ok()),
            "{missing}: {answers:?}"
        );
        let mut named = [job("a")];
        named[0].id = "mine".parse().ok();
        let (first, repeat) = (store.enqueue(&named).await, store.enqueue(&named).await);
        assert_eq!(
            first.is_ok(),
            repeat.is_ok(),
            "{missing}: {first:?}, then {repeat:?}"
        );
        refused.extend(answers[0].is_err().then_some(missing));
    }
    assert!(
        ["+set", "+hdel", "+zrem", "+zrange"]
            .iter()
            .all(|needed| refused.contains(needed)),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_without_permission_for_gates_enqueues() {
    let server = RedisServer::start();
    let _: () = redis::cmd("ACL")
        .arg(&[
            "SETUSER",
            "enqueuer",
            "on",
            ">pw",
            "~faults:{0}:*",
            "&faults:{0}:wake",
        ])
        .arg(TO_ENQUEUE.split(' ').collect::<Vec<_>>())
        .query(&mut server.client())
        .expect("a user");
    let store = connect(&format!("redis://enqueuer:pw@127.0.0.1:{}", server.port()));
    let aliases = hourhand_store::records::aliases::read(&store).await;
    assert!(aliases.expect("each client reads them").is_empty());
    for _ in 0..3 {
        store.enqueue(&[job("a")]).await.expect("enqueued");
    }
    assert_eq!(
        connect(&server.url())
            .claim(&claim_of("a", "s", 1, 10))
            .await
            .expect("claimed")
            .jobs
            .len(),
        3
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_may_only_use_jobs_has_no_access_to_tokens_and_counts_of_runs() {
    let server = RedisServer::start();
    let _: () = redis::cmd("ACL")
        .arg(&[
            "SETUSER",
            "jobs",
            "on",
            ">pw",
            "~faults:{0}:*",
            "~faults:keyed:{0}:*",
            "&*",
            "+@all",
        ])
        .query(&mut server.client())
        .expect("a user");
    let store = connect(&format!("redis://jobs:pw@127.0.0.1:{}", server.port()));
    store.enqueue(&[job("a")]).await.expect("enqueued");
    let token = StoredApiToken {
        name: name("mine"),
        record: "{}".to_owned(),
    };
    for refused in [
        store.tokens().await.map(drop),
        store.add_token(&token).await.map(drop),
        store.revoke_token(&token.name).await.map(drop),
        store.minute_counts_since(0).await.map(drop),
        store
            .add_minute_counts(
                &SessionId("s".into()),
                1,
                &[KindMinuteCounts::new(1, "a", "")],
            )
            .await,
    ] {
        assert!(
            matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains("permission")),
            "{refused:?}"
        );
    }
    assert_eq!(store.doctor(false).await, Ok(vec![]), "jobs need neither");
    let found = store.examine().await.expect("an examination").findings;
    let fixes: Vec<&str> = found
        .iter()
        .filter(|f| f.check == "access")
        .filter_map(|f| f.fix.as_deref()?.strip_suffix(SAVE))
        .collect();
    assert_eq!(
        fixes,
        [
            "redis-cli ACL SETUSER <user> '~faults:tokens'",
            "redis-cli ACL SETUSER <user> '~faults:schedules:{0}:*'",
            "redis-cli ACL SETUSER <user> '~faults:minutes:{0}:*'",
            "redis-cli ACL SETUSER <user> '~faults:journals:{0}:*'"
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_without_journals_ends_and_removes_jobs_that_have_some() {
    let server = RedisServer::start();
    let _: () = redis::cmd("ACL")
        .arg(&[
            "SETUSER",
            "jobs",
            "on",
            ">pw",
            "~faults:{0}:*",
            "~faults:keyed:{0}:*",
            "&*",
            "+@all",
        ])
        .query(&mut server.client())
        .expect("a user");
    let (all, store) = (
        connect(&server.url()),
        connect(&format!("redis://jobs:pw@127.0.0.1:{}", server.port())),
    );
    store.enqueue(&[job("a")]).await.expect("enqueued");
    let claimed = store
        .claim(&claim_of("a", "s", 1, 1))
        .await
        .expect("claimed")
        .jobs
        .remove(0);
    let write = [JournalWrite {
        lease: claimed.lease.clone(),
        attempt: 1,
        journal: "given".into(),
    }];
    assert!(matches!(
        store.write_journals(&write).await,
        Err(StoreError::Refused { .. })
    ));
    assert_eq!(
        all.write_journals(&write).await,
        Ok(vec![SettleReply::Done])
    );
    let end = Settlement {
        retention: Retention {
            bytes: Some(1),
            ..KEEP
        },
        ..settlement(&claimed, done(b""))
    };
    assert_eq!(store.settle(&[end]).await, Ok(vec![SettleReply::Done]));
    assert_eq!(store.find(None, &claimed.job.id).await, Ok(vec![]));

    let has_journals = || {
        redis::cmd("EXISTS")
            .arg("faults:journals:{0}:all")
            .query(&mut server.client())
    };
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    assert_eq!(has_journals(), Ok(true));
    all.prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    assert_eq!(has_journals(), Ok(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_may_only_read_journals_works_with_jobs_and_reads_journals() {
    let server = RedisServer::start();
    let _: () = redis::cmd("ACL")
        .arg(&[
            "SETUSER",
            "jobs",
            "on",
            ">pw",
            "~faults:{0}:*",
            "~faults:keyed:{0}:*",
            "%R~faults:*",
            "&*",
            "+@all",
        ])
        .query(&mut server.client())
        .expect("a user");
    let (all, store) = (
        connect(&server.url()),
        connect(&format!("redis://jobs:pw@127.0.0.1:{}", server.port())),
    );
    store.enqueue(&[job("a")]).await.expect("enqueued");
    let claimed = store
        .claim(&claim_of("a", "s", 1, 1))
        .await
        .expect("claimed")
        .jobs
        .remove(0);
    let write = JournalWrite {
        lease: claimed.lease.clone(),
        attempt: 1,
        journal: "given".into(),
    };
    assert_eq!(
        all.write_journals(&[write]).await,
        Ok(vec![SettleReply::Done])
    );
    assert_eq!(
        store.settle(&[settlement(&claimed, done(b""))]).await,
        Ok(vec![SettleReply::Done])
    );
    let ended = JobRef {
        queue: name("a"),
        id: claimed.job.id,
    };
    assert_eq!(
        store
            .journal(&ended, None)
            .await
            .expect("read")
            .expect("a journal")
            .journal,
        "given"
    );
    store.counts().await.expect("counts");
    assert_eq!(
        store.delete(&[ended]).await,
        Ok(vec![JobChangeOutcome::Done])
    );
    store.purge_step(&name("a"), None).await.expect("purged");
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
}

/// The log of this thread, as text.
#[derive(Clone, Default)]
struct Logged(Arc<std::sync::Mutex<Vec<u8>>>);

impl std::io::Write for Logged {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0
            .lock()
            .expect("no writer panicked")
            .extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

// One thread, so that the subscriber logs where this test reads.
#[tokio::test(flavor = "current_thread")]
async fn a_user_without_the_channel_can_do_all_but_hear_signals() {
    let logged = Logged::default();
    let writer = logged.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let server = RedisServer::start();
    let acl = |rules: &[&str]| {
        let _: () = redis::cmd("ACL")
            .arg("SETUSER")
            .arg("hh")
            .arg(rules)
            .query(&mut server.client())
            .expect("a user");
    };
    acl(&["on", ">pw", "~*", "+@all"]);
    let store = connect(&format!("redis://hh:pw@127.0.0.1:{}", server.port()));
    let mut wakes = store.wakes();

    let with_id = |id: &str| NewJob {
        id: Some(JobId::new(id).expect("an id")),
        ..job("a")
    };
    let job_ref = |id: &str| JobRef {
        queue: name("a"),
        id: JobId::new(id).expect("an id"),
    };
    let keep = Retention {
        age_ms: None,
        count: None,
        bytes: None,
    };
    let enqueued = store
        .enqueue(&[with_id("x"), with_id("y")])
        .await
        .expect("what is taken is said to be");
    assert_eq!(enqueued[0].disposition, EnqueueDisposition::Created);
    let claimed = store
        .claim(&claim_of("a", "s", 1, 2))
        .await
        .expect("claimed")
        .jobs;
    let again = Outcome::Retry {
        reason: hourhand_core::outcome::FailureReason::Error,
        message: String::new(),
        delay_ms: 0,
    };
    let retried = Settlement {
        outcome: again,
        ..completed(&claimed[0])
    };
    assert_eq!(
        store.settle(&[retried]).await,
        Ok(vec![SettleReply::Done]),
        "a job that waits again"
    );
    assert_eq!(
        store.cancel(&[job_ref("y")], keep).await,
        Ok(vec![JobChangeOutcome::Asked]),
        "a recall"
    );
    assert_eq!(
        store.reschedule(&job_ref("x"), DueTime::NOW).await,
        Ok(JobChangeOutcome::Done)
    );
    store.pause(&name("a")).await.expect("paused");
    store
        .resume(&name("a"))
        .await
        .expect("resumed with a signal");
    let counts = store.counts().await.expect("counts");
    let a = &counts.queues[0];
    assert_eq!(
        (a.enqueued_total, a.ready, a.running, a.paused),
        (2, 1, 1, false)
    );

    let text =
        || String::from_utf8_lossy(&logged.0.lock().expect("no writer panicked")).into_owned();
    let until = monotonic() + PATIENCE;
    // Refused many times, logged once.
    let refusals = || {
        let stats: String = redis::cmd("INFO")
            .arg("errorstats")
            .query(&mut server.client())
            .expect("statistics");
        let counted = stats
            .lines()
            .find_map(|line| line.strip_prefix("errorstat_NOPERM:count="));
        counted
            .and_then(|count| count.trim().parse::<u32>().ok())
            .unwrap_or(0)
    };
    let before = refusals();
    while refusals() < before + 2 || !text().contains("WARN") {
        assert!(
            monotonic() < until,
            "the listener goes on trying: {}",
            text()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(text().matches("WARN").count(), 1, "{}", text());
    assert!(
        text().contains("&faults:*"),
        "it says what to grant: {}",
        text()
    );
    while let Ok(wake) = wakes.try_recv() {
        assert_eq!(
            wake,
            WakeSignal::Missed,
            "each try has the runner look by itself"
        );
    }
    acl(&["&faults:*"]);
    let heard = async {
        for number in 0.. {
            store
                .enqueue(&[job(&format!("heard{number}"))])
                .await
                .expect("taken");
            if matches!(wakes.recv().await, Some(WakeSignal::Due { .. })) {
                return;
            }
        }
    };
    tokio::time::timeout(PATIENCE, heard)
        .await
        .expect("it is heard now");
}

/// A certificate authority and a server's certificate, in the server's directory.
fn certificates(dir: &std::path::Path) {
    let openssl = |args: &[&str]| {
        let output = std::process::Command::new("openssl")
            .args(args)
            .current_dir(dir)
            .output()
            .expect("openssl is installed");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    };
    std::fs::write(dir.join("names"), "subjectAltName=DNS:localhost\n").expect("written");
    openssl(&[
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-keyout",
        "ca.key",
        "-out",
        "ca.pem",
        "-days",
        "2",
        "-subj",
        "/CN=tests",
    ]);
    openssl(&[
        "req",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-keyout",
        "key.pem",
        "-out",
        "request",
        "-subj",
        "/CN=localhost",
    ]);
    openssl(&[
        "x509",
        "-req",
        "-in",
        "request",
        "-CA",
        "ca.pem",
        "-CAkey",
        "ca.key",
        "-CAcreateserial",
        "-out",
        "cert.pem",
        "-days",
        "2",
        "-extfile",
        "names",
    ]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_checked() {
    let dir = tempfile::tempdir().expect("a folder");
    certificates(dir.path());
    let file = |name: &str| dir.path().join(name).display().to_string();
    let tls_port = hourhand_harness::servers::redis_server::free_port();
    let _server = RedisServer::start_with(&[
        "--tls-port",
        &tls_port.to_string(),
        "--tls-cert-file",
        &file("cert.pem"),
        "--tls-key-file",
        &file("key.pem"),
        "--tls-ca-cert-file",
        &file("ca.pem"),
        "--tls-auth-clients",
        "no",
    ]);
    let url = format!("rediss://localhost:{tls_port}/0");
    match connect(&url).counts().await {
        Err(StoreError::Refused { message: text, .. }) => {
            assert!(text.contains("certificate"), "{text}")
        }
        other => panic!("nobody vouches for it: expected to be refused, got {other:?}"),
    }
    // The trusted authorities come from the process's environment, so another process tries with ours.
    let program = std::env::current_exe().expect("this program");
    let child = std::process::Command::new(program)
        .args([
            "--exact",
            "access::child_with_a_trusted_authority",
            "--ignored",
        ])
        .env("SSL_CERT_FILE", file("ca.pem"))
        .env("HOURHAND_TEST_TLS_URL", &url)
        .output()
        .expect("it ran");
    let said = String::from_utf8_lossy(&child.stdout).into_owned();
    assert!(
        child.status.success() && said.contains("1 passed"),
        "{said}"
    );
}

#[tokio::test]
#[ignore = "a part of a_certificate_is_checked, which runs it with the authority in its environment"]
async fn child_with_a_trusted_authority() {
    let Ok(url) = std::env::var("HOURHAND_TEST_TLS_URL") else {
        return;
    };
    let store = connect(&url);
    store.enqueue(&[job("a")]).await.expect("taken over TLS");
    assert_eq!(store.counts().await.expect("counts").queues[0].ready, 1);
    assert!(store.describe().starts_with("rediss://localhost:"));
}
