//! A job runs only its own statements, whatever the URL says of its pooler.

use std::fs;

use super::shop::result;
use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind::PgBouncer;

/// Each database of the settings has its own connections, and the pooler gives them all one session.
#[test]
fn two_connections_that_share_a_session_run_their_own_statements() {
    const ROUNDS: i64 = 5;
    const KINDS: [&str; 2] = ["credit", "debit"];

    let mut db = PgBouncer.prepare();
    db.set_pooler("default_pool_size = 1");
    db.start();
    db.create_receipts();
    let site = Site::on(db, "");

    let url = format!("{}?pgbouncer=false", site.db.url());
    let settings = KINDS.map(|kind| site.db.settings_with(kind, &url));
    fs::write(
        site.here.dir.path().join("hourhand.toml"),
        settings.join("\n"),
    )
    .unwrap();
    for kind in KINDS {
        site.db.sql(&format!("create table {kind} (cents integer)"));
        site.file(
            &format!("{kind}.toml"),
            format!("allow.sql.{kind} = 'write'"),
        );
        site.file(
            &format!("{kind}.sql"),
            format!("insert into {kind} values (:cents)"),
        );
    }

    let _runner = site.here.runner(&[]);
    for _ in 0..ROUNDS {
        result(&site.job("credit", r#"{"cents": 1}"#));
        result(&site.job("debit", r#"{"cents": -1}"#));
    }

    assert_eq!(site.db.number("select sum(cents) from credit"), ROUNDS);
    assert_eq!(site.db.number("select sum(cents) from debit"), -ROUNDS);
}
