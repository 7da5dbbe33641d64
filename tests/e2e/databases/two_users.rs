//! An application's SQLite database that a runner of another user opens.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;

use hourhand_harness::hourhand::Hourhand;

const GROUP: u32 = 33;
const RUNNER: u32 = 65_534;

/// A deployment with a database that its group may write.
fn shared() -> (Hourhand, PathBuf) {
    let here = Hourhand::new("sqlite://store.db", &[]);
    let (dir, file) = (here.dir.path(), here.dir.path().join("shop.db"));
    rusqlite::Connection::open(&file)
        .unwrap()
        .execute_batch("pragma journal_mode = wal")
        .unwrap();
    fs::write(
        dir.join("hourhand.toml"),
        "[databases.shop]\nurl = 'sqlite:shop.db'\nreceipts = false\n",
    )
    .unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o664)).unwrap();
    (here, file)
}

#[test]
fn the_doctor_asks_for_a_setgid_directory() {
    let (here, _) = shared();
    here.ok(&["enqueue", "any", "--delay", "1h"]);
    for (mode, warns) in [(0o755, false), (0o775, true), (0o2775, false)] {
        fs::set_permissions(here.dir.path(), Permissions::from_mode(mode)).unwrap();
        let report = format!("{:?}", here.run(&["doctor"]));
        assert_eq!(
            report.contains("can lock other users out"),
            warns,
            "{mode:o}: {report}"
        );
    }
}

#[test]
fn the_log_and_its_index_get_the_group_of_the_database() {
    let (here, file) = shared();
    // Only root can run a program as another user.
    if here.command(&["--version"]).uid(RUNNER).output().is_err() {
        return;
    }
    chown(here.dir.path(), Some(RUNNER), None).unwrap();
    chown(&file, None, Some(GROUP)).unwrap();
    fs::write(here.handlers().join("look.sql"), "select 1").unwrap();
    here.manifest("look", "[allow]\nsql = { shop = 'write' }");
    let runner = here.runner_configured(&["--cache-dir", "off"], |command| {
        // SAFETY: the calls may be made between fork and exec, and the pointer is to one group.
        unsafe {
            command.pre_exec(|| {
                match (
                    libc::setgroups(1, &GROUP),
                    libc::setgid(RUNNER),
                    libc::setuid(RUNNER),
                ) {
                    (0, 0, 0) => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            })
        };
    });
    runner.logs("the runner serves");
    here.ok(&["enqueue", "look", "--wait"]);
    for name in ["shop.db-wal", "shop.db-shm"] {
        let companion = here.dir.path().join(name).metadata().unwrap();
        assert_eq!(
            (companion.uid(), companion.gid()),
            (RUNNER, GROUP),
            "{name}"
        );
    }
}
