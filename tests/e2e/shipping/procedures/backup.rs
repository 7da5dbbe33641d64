//! The procedures of docs/operate/backup.md for stores without shards.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};

use serde_json::json;

use super::jobs::{LATER, assert_each_runs_once, contents, enqueue, fill};
use super::machine::Machine;
use super::manual::Manual;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};

/// Starts the runner on the embedded store, as the package sets it up.
pub(super) fn serve_file(machine: &Machine) -> Hourhand {
    machine.types("systemctl start hourhand");
    Hourhand::new(&machine.file_url(), &[])
}

/// Fails unless the embedded store belongs to the service, and its group may enqueue.
#[track_caller]
fn assert_file_is_shared(machine: &Machine) {
    let [directory, file] = ["", "hourhand.db"].map(|name| {
        machine
            .path("/var/lib/hourhand")
            .join(name)
            .metadata()
            .expect("a file")
    });
    assert_eq!(
        (file.uid(), file.gid(), file.mode() & 0o777),
        (directory.uid(), directory.gid(), 0o660)
    );
}

#[track_caller]
pub(super) fn assert_backups_are_private(machine: &Machine, count: usize) {
    let files = fs::read_dir(machine.path("/var/backups")).expect("a directory");
    let modes = files.map(|file| {
        file.and_then(|file| file.metadata())
            .expect("a file")
            .mode()
            & 0o777
    });
    assert_eq!(Vec::from_iter(modes), vec![0o600; count]);
}

pub(super) fn both_backups_of_a_file_restore_its_jobs(manual: &Manual) {
    let machine = Machine::new(manual);
    let store = serve_file(&machine);
    let before = fill(&store);
    machine.follows("Back up");
    assert_backups_are_private(&machine, 2);
    for choose_backup in [
        ":",
        "mv /var/backups/hourhand-*.db /var/backups/hourhand.db",
    ] {
        machine.types(choose_backup);
        enqueue(&store, "after", &["--delay", "1h"]);
        store.ok(&["job", "delete", LATER[0]]);
        machine.follows("Restore");
        assert_eq!(contents(&store), before);
        assert_file_is_shared(&machine);
    }
    assert_each_runs_once(&store, &[&machine], &[]);
}

pub(super) fn most_jobs_of_a_damaged_file_are_saved(manual: &Manual) {
    const MANY: usize = 200;
    let machine = Machine::new(manual);
    let store = serve_file(&machine);
    let before = fill(&store);
    let job = |n| json!({"kind": "bulk", "id": format!("bulk-{n}"), "delay": "1h", "payload": format!("<{n}>{}", "x".repeat(500))});
    machine.write(
        "/root/bulk.ndjson",
        &(0..MANY)
            .map(|n| format!("{}\n", job(n)))
            .collect::<String>(),
    );
    store.ok(&[
        "enqueue",
        "--ndjson",
        machine.path("/root/bulk.ndjson").to_str().expect("a path"),
    ]);

    // Overwrites the page that has the payload of a job in the middle.
    machine.types(
        "systemctl stop hourhand; sqlite3 /var/lib/hourhand/hourhand.db 'PRAGMA wal_checkpoint(TRUNCATE)'",
    );
    let page: usize = machine
        .types("sqlite3 /var/lib/hourhand/hourhand.db 'PRAGMA page_size'")
        .trim()
        .parse()
        .expect("a size");
    let path = machine.path("/var/lib/hourhand/hourhand.db");
    let at = fs::read(&path)
        .expect("a file")
        .windows(6)
        .position(|bytes| bytes == b"<100>x")
        .expect("a payload");
    let file = fs::File::options().write(true).open(path).expect("a file");
    file.write_all_at(&vec![0xAB; page], (at - at % page) as u64)
        .expect("damage");
    let found = text(&store.run(&["doctor"]).stdout);
    assert!(found.contains("integrity"), "{found}");

    machine.follows("Save jobs from a damaged file");
    assert_file_is_shared(&machine);
    let mut saved = contents(&store);
    saved
        .as_object_mut()
        .expect("jobs")
        .retain(|id, _| !id.starts_with("bulk-"));
    assert_eq!(saved, before);
    let bulk = store.all_jobs(&["--kind", "bulk"]).len();
    assert!(
        (MANY - page / 500..MANY).contains(&bulk),
        "only the jobs of one page are lost: {bulk} are left"
    );
    assert_each_runs_once(&store, &[&machine], &[]);
}

fn has_rewritten_file(persistence_info: &str) -> bool {
    persistence_info.matches(":0").count() == 2 && persistence_info.contains(":ok")
}

/// Follows the last two steps of a restore, which switch the append-only file on.
pub(super) fn finish_restore_of_redis(machine: &Machine) {
    machine.repeats("Restore Redis", 2, 1, has_rewritten_file);
    machine.follows_block("Restore Redis", 3);
    assert!(
        machine
            .read("/etc/redis/redis.conf")
            .contains("\nappendonly yes\n")
    );
}

pub(super) fn redis_is_restored_under_a_runner_and_keeps_the_jobs(manual: &Manual) {
    let machine = Machine::new(manual);
    let store = Hourhand::new(&machine.starts_redis(""), &[]);
    machine.starts_runner_on(&store.store);
    let before = fill(&store);
    machine.follows("Back up Redis");
    assert_backups_are_private(&machine, 1);
    enqueue(&store, "after", &["--delay", "1h"]);
    store.ok(&["job", "delete", LATER[0]]);

    machine.follows_block("Restore Redis", 0);
    machine.follows_block("Restore Redis", 1);
    finish_restore_of_redis(&machine);
    assert_eq!(contents(&store), before);
    // Now the jobs come from the append-only file.
    machine.types("systemctl restart redis-server");
    assert_eq!(contents(&store), before);
    assert_each_runs_once(&store, &[&machine], &[]);
}

pub(super) fn half_of_a_write_stays_lost_after_a_crash_of_redis(manual: &Manual) {
    let machine = Machine::new(manual);
    let store = Hourhand::new(&machine.starts_redis(""), &[]);
    enqueue(&store, "before", &["--delay", "1h"]);
    enqueue(&store, "torn", &["--delay", "1h"]);

    // This removes the last transaction's `EXEC`, and the end of the command before it.
    machine.types("systemctl stop redis-server");
    machine.prepare("truncate --size -20 var/lib/redis/appendonlydir/*.incr.aof");
    machine.types("systemctl start redis-server");

    enqueue(&store, "after", &["--delay", "1h"]);
    let without_torn_job = store.all_jobs(&[]);
    assert_eq!(without_torn_job.len(), 2);

    machine.repeats("After Redis has crashed", 0, 1, has_rewritten_file);
    machine.types("systemctl restart redis-server");

    assert_eq!(store.all_jobs(&[]), without_torn_job);

    // Without the rewrite, the torn job's id comes back, which only the doctor sees.
    store.ok(&["doctor"]);
}

pub(super) fn deleted_jobs_come_back_from_a_backup(manual: &Manual) {
    let machine = Machine::new(manual);
    let store = serve_file(&machine);
    fill(&store);
    enqueue(&store, "due", &["--queue", "held"]);
    machine.follows("Back up");
    enqueue(&store, "after", &["--delay", "1h"]);
    store.ok(&["job", "reschedule", LATER[2], "--delay", "2h"]);
    let mut before = contents(&store);

    // A backup serves for more than one mistake.
    store.ok(&["job", "delete", LATER[0]]);
    machine.follows("Bring back single jobs from a backup");
    assert_eq!(contents(&store), before);
    store.ok(&["job", "delete", LATER[1], "due"]);
    machine.follows("Bring back single jobs from a backup");
    before["due"][1] = json!("dead");
    assert_eq!(contents(&store), before);

    store.ok(&["dead", "retry", "due"]);
    store.ok(&["queue", "resume", "held"]);
    store.job_in("due", "completed");
    assert_each_runs_once(&store, &[&machine], &["due"]);
}

pub(super) fn jobs_move_from_a_file_to_redis(manual: &Manual) {
    let machine = Machine::new(manual);
    let file = serve_file(&machine);
    let redis = Hourhand::new(&machine.starts_redis(""), &[]);
    let before = fill(&file);
    let [(copy, _)] = manual.take("Move to another store", 0) else {
        panic!("expected one command")
    };
    check(&machine.tries(copy), 4, "runner");

    machine.types("systemctl stop hourhand");
    machine.follows("Move to another store");
    machine.starts_runner_on(&redis.store);
    assert_eq!(contents(&redis), before);
    assert_each_runs_once(&redis, &[&machine], &[]);
    assert_eq!(contents(&file), before, "the source keeps everything");
}
