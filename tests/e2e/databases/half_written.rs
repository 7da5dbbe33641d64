//! A part of a `.sql` file can be valid SQL. It must never run.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;

use serde_json::json;

use super::shop::result;
use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::waiting::eventually;

/// The number of `CAP_LEASE`.
const MAY_LEASE: libc::c_ulong = 28;

#[test]
fn a_file_of_the_runners_user_loads_when_it_is_closed() {
    scenario(false);
}

/// Only root can give a file away.
#[test]
fn a_file_of_another_user_loads_when_it_is_closed() {
    // SAFETY: it has no arguments.
    scenario(unsafe { libc::geteuid() } == 0);
}

fn scenario(is_of_another_user: bool) {
    let site = Site::new(DatabaseKind::Sqlite);
    site.put("close", "select 1 as version");
    site.file("Upper.SQL", "select 1");
    let runner = site.here.runner_configured(&[], |command| {
        // SAFETY: the call takes numbers, and may be made between fork and exec.
        unsafe { command.pre_exec(|| Ok(_ = libc::prctl(libc::PR_CAPBSET_DROP, MAY_LEASE))) };
    });
    runner.logs("watching the handlers directory");
    runner.logs("the runner serves");
    runner.logs("write its extension in lower case");
    let path = site.here.handlers().join("close.sql");
    if is_of_another_user {
        chown(&path, Some(65_534), None).unwrap();
    }
    let mut file = File::create(&path).unwrap();
    file.write_all(b"update orders set state = 'closed'")
        .unwrap();
    runner.logs("close.sql: it is still being written");
    assert_eq!(
        result(&site.job("close", ""))["rows"],
        json!([{"version": 1}])
    );
    if !is_of_another_user {
        let deploy = site.here.run(&["deploy", "handlers"]);
        fs::remove_file(site.here.handlers().join("Upper.SQL")).unwrap();
        assert!(
            format!("{deploy:?}").contains("still open for writing"),
            "{deploy:?}"
        );
    }
    file.write_all(b" where id = 7;").unwrap();
    drop(file);
    eventually("the whole file runs", || {
        (result(&site.job("close", "")) == json!({"changed": 1})).then_some(())
    });
    assert_eq!(
        site.db.sql("select state from orders order by id"),
        "closed\npaid"
    );
}
