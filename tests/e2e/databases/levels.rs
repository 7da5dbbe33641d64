//! The isolation level that a `.sql` file chooses.

use std::fs;

use serde_json::json;

use super::shop::{Shop, failure, job, result, sql};
use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, PgBouncer, Postgres};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const LEVELS: [&str; 4] = [
    "read uncommitted",
    "read committed",
    "repeatable read",
    "serializable",
];
const ARCHIVE: &str = "insert into archive select id from orders where state = 'paid';
    call wait_for_gate();
    delete from orders where state = 'paid'";
/// Returns once `max_connections` is 99. A table would not do: at REPEATABLE READ, a job sees no later row.
const WAIT_FOR_GATE: &str = "delimiter //
    create procedure wait_for_gate() begin
        do get_lock('waiting', 0);
        while @@global.max_connections <> 99 do do sleep(0.01); end while;
    end //";

#[test]
fn a_copy_on_mariadb_keeps_other_writers_out_as_in_its_client() {
    let site = Site::new(MariaDb);
    site.db.sql(&format!(
        "create table archive (id bigint);\n{WAIT_FOR_GATE}"
    ));
    site.put_with("locked", "write", ARCHIVE);
    let _runner = site.here.runner(&[]);

    let id = site.here.ok(&["enqueue", "locked"]);
    eventually("the job has copied", || {
        (site.db.number("select is_free_lock('waiting')") == 0).then_some(())
    });
    let payment = "set innodb_lock_wait_timeout = 1; update orders set state = 'paid' where id = 7";
    assert!(
        site.db
            .try_sql(payment)
            .unwrap_err()
            .contains("Lock wait timeout")
    );

    site.db.admin("set global max_connections = 99");
    let locked = site.ended(&id);
    assert_eq!(result(&locked), json!({"changed": 2}));
    assert_eq!(locked["warnings"], 0);
    assert_eq!(
        site.db
            .sql("select id from archive union all select id from orders"),
        "8\n7"
    );
}

#[test]
fn each_level_takes_effect_and_keeps_the_receipt() {
    for kind in [Postgres, PgBouncer, MariaDb] {
        let mut shop = Shop::new(StoreKind::Sqlite, kind.start());
        shop.configure("connections = 1");
        // MariaDB's variable shows the session's level, which may not be that of its transaction.
        let actual_level = shop.pick(
            "select current_setting('transaction_isolation') as level",
            "select lower(trx_isolation_level) as level from information_schema.innodb_trx \
             where trx_mysql_thread_id = connection_id()",
            "",
        );
        if kind == MariaDb {
            shop.db.admin("grant process on *.* to shop");
        }

        let mut jobs = Vec::new();
        for (index, level) in LEVELS.iter().enumerate() {
            let name = format!("level{index}");
            // InnoDB refreshes its table of transactions after 100 ms without a reader.
            let pause = shop.pick("", "do sleep(0.2);", "");
            let text = format!(
                "set transaction isolation level {level}; insert into writes values ('{name}', 1); {pause} {actual_level}"
            );
            let manifest = shop.here.handlers().join(format!("{name}.toml"));
            fs::write(
                manifest,
                "retention = { results = true }\n[allow]\nsql = { shop = 'write' }",
            )
            .unwrap();
            fs::write(shop.here.handlers().join(format!("{name}.sql")), text).unwrap();
            jobs.push(json!({"kind": name, "id": name}));
        }
        let late_choice = [
            sql("select 1"),
            sql("set session transaction isolation level serializable"),
        ];
        jobs.push(job("write", "late", &late_choice));
        shop.enqueue(&jobs);

        shop.run_and_forget();
        let _runner = shop.runner();
        let ended = shop.ended();

        for (index, level) in LEVELS.iter().enumerate() {
            let name = format!("level{index}");
            assert_eq!(
                result(&ended[&name])["rows"],
                json!([{"level": level}]),
                "{kind:?}"
            );
            assert_eq!(shop.writes(&name), 1, "{level} on {kind:?}");
        }
        assert!(failure(&ended["late"]).contains("in the first statement"));
    }
}
