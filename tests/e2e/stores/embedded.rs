//! The file of the embedded store: who makes it, what is no store, and what happens when it is taken away.

use std::fs;
use std::path::Path;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::SqliteFile;

/// What stands in a folder, sorted.
fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("a folder");
    let mut names: Vec<String> = entries
        .map(|entry| {
            entry
                .expect("an entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    names.sort();
    names
}

#[test]
fn first_write_creates_the_store_and_logs_it() {
    for makes in [
        &["enqueue", "k"][..],
        &["queue", "pause", "q"],
        &["enqueue", "--ndjson", "jobs"],
    ] {
        let here = Hourhand::patient("", &[]);
        fs::write(here.dir.path().join("jobs"), "{\"kind\":\"k\"}\n").expect("a file");
        let file = here
            .dir
            .path()
            .canonicalize()
            .expect("a path")
            .join("hourhand.db");
        let said = format!("creating the store {}", file.display());
        let first = here.run(makes);
        check(&first, 0, &said);
        assert!(
            file.is_file(),
            "nobody named a store: it is in the working directory"
        );
        let second = here.run(makes);
        check(&second, 0, "");
        assert!(
            !text(&second.stderr).contains("creating"),
            "{}",
            text(&second.stderr)
        );
    }
    let here = Hourhand::patient("", &["echo"]);
    let runner = here.runner(&[]);
    let log = runner.log();
    assert!(
        log.contains("there is no store yet: making it") && log.contains("hourhand.db"),
        "{log}"
    );
    let file = here
        .dir
        .path()
        .canonicalize()
        .expect("a path")
        .join("hourhand.db");
    assert!(
        log.contains(&format!(
            "store=\"sqlite://{} (namespace hourhand, durability full)",
            file.display()
        )),
        "{log}"
    );
}

#[test]
fn a_command_that_looks_makes_no_store() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    for args in [
        &["stats"][..],
        &["job", "list"],
        &["job", "show", "x"],
        &["job", "cancel", "x"],
        &["queue", "list"],
        &["queue", "resume", "q"],
        &["queue", "purge", "q", "--yes"],
        &["dead", "retry", "--all"],
        &["runner", "list"],
    ] {
        let output = here.run(args);
        check(
            &output,
            5,
            &format!("{}: no such file", file.path().display()),
        );
        assert_eq!(text(&output.stdout), "", "{args:?}");
    }
    let wrong = [
        &["enqueue", "a b"][..],
        &["enqueue", "k", "--delay", "5"],
        &["enqueue", "--ndjson", "/nowhere"],
    ];
    for args in wrong {
        assert_eq!(here.run(args).status.code(), Some(2), "{args:?}");
    }
    assert!(!file.path().exists(), "wrong use leaves nothing behind");
}

#[test]
fn unusable_store_path_is_reported_with_a_fix() {
    let here = Hourhand::patient("", &["echo"]);
    let dir = here.dir.path().canonicalize().expect("a path");
    let at = |name: &str| dir.join(name).display().to_string();
    fs::create_dir(at("folder")).expect("a folder");
    fs::write(
        at("text.db"),
        "these are my notes, and no database at all\n".repeat(100),
    )
    .expect("a file");
    let other = rusqlite::Connection::open(at("other.db")).expect("a database");
    other
        .execute_batch("CREATE TABLE bills (amount)")
        .expect("a table");
    here.ok(&[
        "enqueue",
        "k",
        "--store",
        &format!("sqlite://{}", at("newer.db")),
    ]);
    let newer = rusqlite::Connection::open(at("newer.db")).expect("a database");
    newer
        .execute_batch("PRAGMA user_version = 99")
        .expect("a version");
    drop((other, newer));
    fs::write(at("old.db\r"), "").expect("a file");
    let before = names(&dir);
    for (path, code, part) in [
        // As early versions made it from a variable with a line end too many.
        (at("old.db"), 1, "old.db does not exist, but"),
        (
            at("folder"),
            2,
            "folder is a directory: expected the path of a file",
        ),
        (at("nowhere/hourhand.db"), 2, "there is no directory"),
        (
            at("text.db"),
            1,
            "text.db is not an SQLite database: name another file",
        ),
        (
            at("other.db"),
            1,
            "other.db is a database of another program",
        ),
        (
            at("newer.db"),
            1,
            "newer.db is of version 99, and this Hourhand knows versions up to",
        ),
        // Nobody may write there, not even root.
        (
            "/proc/hourhand.db".to_owned(),
            5,
            "this user needs read and write permission for the file and its directory",
        ),
    ] {
        let store = format!("sqlite://{path}");
        let output = here.run(&["enqueue", "k", "--store", &store]);
        check(&output, code, part);
        assert!(
            !text(&output.stderr).contains("may or may not"),
            "nothing was done: {output:?}"
        );
        if Path::new(&path).exists() {
            check(&here.run(&["stats", "--store", &store]), code, part);
        }
        if code != 5 {
            check(&here.run(&["run", "--store", &store]), code, part);
        }
    }
    assert_eq!(
        names(&dir),
        before,
        "nothing was made, and nothing left behind"
    );
}

#[test]
fn durability_is_of_the_embedded_store_alone() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &["echo"]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "full",
        "--durability",
        "full",
    ]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "normal",
        "--durability",
        "normal",
    ]);
    let runner = here.runner(&["--durability", "normal"]);
    assert!(
        runner.log().contains("durability normal"),
        "{}",
        runner.log()
    );
    for id in ["full", "normal"] {
        here.job_in(id, "completed");
    }
    let redis = format!("redis://:S3cr3t@127.0.0.1:{}", free_port());
    let output = here
        .command(&["stats", "--store", &redis])
        .env("HOURHAND_DURABILITY", "normal")
        .output();
    let output = output.expect("run the binary");
    check(
        &output,
        2,
        "HOURHAND_DURABILITY: only the embedded store (sqlite://path) has it, and the store is redis://",
    );
    assert!(
        !text(&output.stderr).contains("S3cr3t"),
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn lock_timeout_is_reported_and_writes_nothing() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    here.ok(&["enqueue", "k", "--id", "before"]);
    let lock = file.lock();
    let output = here.run(&["enqueue", "k", "--id", "during"]);
    check(
        &output,
        5,
        "another program has locked the file for too long",
    );
    assert_eq!(
        here.run(&["job", "show", "during"]).status.code(),
        Some(3),
        "nothing was done"
    );
    assert_eq!(
        here.job("before")["state"],
        "ready",
        "whoever looks need not wait"
    );
    drop(lock);
    here.ok(&["enqueue", "k", "--id", "during"]);
    assert_eq!(here.json(&["stats"])["queues"][0]["enqueued_total"], 2);
}

#[test]
fn runner_recreates_a_deleted_store_file_and_logs_it() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &["echo"]);
    let runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "1", "--id", "before", "--wait"]);
    let folder = file.path().parent().expect("a folder").to_owned();
    for name in names(&folder) {
        fs::remove_file(folder.join(name)).expect("removed");
    }
    here.ok(&["enqueue", "echo", "2", "--id", "after", "--wait"]);
    runner.logs("was replaced or deleted");
    assert_eq!(
        here.run(&["job", "show", "before"]).status.code(),
        Some(3),
        "it went with its file"
    );
    // Signals of the new file reach the runner too. Only the time tells them from its heartbeats.
    if small_or_full(true, false) {
        return;
    }
    let mut lateness: Vec<f64> = (0..5)
        .map(|n| {
            let id = format!("n{n}");
            here.ok(&["enqueue", "echo", "3", "--id", &id]);
            here.job_in(&id, "completed")["lateness_ms"]
                .as_f64()
                .expect("a number")
        })
        .collect();
    lateness.sort_by(f64::total_cmp);
    assert!(lateness[2] < 500.0, "nobody woke the runner: {lateness:?}");
}

#[test]
fn deleted_wal_and_shm_files_are_logged_and_lose_no_job() {
    // All at once, because each waits for a due time.
    std::thread::scope(|scope| {
        for suffixes in [&["-shm"][..], &["-wal"], &["-wal", "-shm"]] {
            scope.spawn(move || delete_beside_the_file(suffixes));
        }
    });
}

fn delete_beside_the_file(suffixes: &[&str]) {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &["echo"]);
    let runners = [here.runner(&["--durability", "normal"]), here.runner(&[])];
    here.ok(&["enqueue", "echo", "1", "--id", "before", "--wait"]);
    here.ok(&["enqueue", "echo", "1", "--id", "later", "--delay", "2s"]);
    for suffix in suffixes {
        fs::remove_file(format!("{}{suffix}", file.path().display())).expect("removed");
    }
    for n in 0..2 {
        let output = here.run(&["enqueue", "echo", "2", "--id", &format!("after{n}")]);
        assert_eq!(output.status.code(), Some(0), "{suffixes:?}: {output:?}");
    }
    for id in ["after0", "after1", "later", "before"] {
        here.job_in(id, "completed");
    }
    for runner in &runners {
        runner.logs("-shm was replaced or deleted while programs use the store");
    }
    check(&here.run(&["doctor"]), 0, "");
}
