//! While a part is down, rows wait. Afterwards they go on, and none is refused or makes a second job.

use std::collections::BTreeMap;

use super::{OUTBOX, WAITING, cancel, enqueue, order};
use crate::databases::shop::{Shop, with};
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, PgBouncer, Postgres, Sqlite};
use hourhand_harness::servers::database::PASSWORD;
use hourhand_harness::servers::proxy::RequestAction;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually;

/// Causes a fault, and waits until the runner logs a line about the outbox table with this text.
#[track_caller]
fn logged(runner: &Runner, text: &str, fault: impl FnOnce()) {
    let from = runner.log().len();
    fault();
    let is_it = |line: &str| line.contains("outbox") && line.contains(text);
    eventually(text, || {
        runner.log()[from..].lines().any(is_it).then_some(())
    });
}

#[test]
fn rows_wait_for_the_table_its_rights_the_database_and_the_store() {
    for kind in small_or_full(vec![Postgres, MariaDb], vec![Postgres, MariaDb, Sqlite]) {
        let mut shop = Shop::with_outbox(StoreKind::Redis, kind.start());
        shop.configure("outbox = { kinds = ['autocommit'] }");
        // Nothing but the table prevents a second job of such a row.
        let insert = |shop: &Shop, id| {
            shop.insert(&[enqueue(with(
                shop.writing("autocommit", id),
                "id_until",
                "ended",
            ))])
        };
        let goes_on = |shop: &Shop, id| {
            shop.drained();
            shop.here.job_in(id, "completed");
        };
        if kind == MariaDb {
            // Unlike the rights on a database, those on a table change for open connections too.
            shop.db.admin(
                "revoke all on shop.* from shop;
                grant all on hourhand_outbox to shop;
                grant all on hourhand_receipts to shop;
                grant all on writes to shop;",
            );
        }
        insert(&shop, "no-table");
        shop.db.sql("alter table hourhand_outbox rename to away");
        let runner = shop.runner();
        eventually("a warning", || {
            runner.log().contains("hourhand_outbox").then_some(())
        });
        shop.enqueue(&[shop.writing("write", "other-jobs-run")]);
        shop.here.job_in("other-jobs-run", "completed");
        shop.db.sql("alter table away rename to hourhand_outbox");
        goes_on(&shop, "no-table");

        if kind != Sqlite {
            logged(&runner, "denied", || {
                shop.db.admin("revoke update on hourhand_outbox from shop");
                insert(&shop, "no-right");
            });
            assert_eq!(shop.rows_in(WAITING), 1);
            shop.db.admin("grant update on hourhand_outbox to shop");
            goes_on(&shop, "no-right");

            logged(&runner, "connect", || shop.db.stop());
            shop.db.start();
            insert(&shop, "restarted");
            goes_on(&shop, "restarted");
        }

        logged(&runner, "store", || {
            shop.store.begin_outage();
            insert(&shop, "no-store");
        });
        assert_eq!(shop.rows_in(WAITING), 1);
        shop.store.end_outage();
        goes_on(&shop, "no-store");

        let TestStore::Redis(server) = &shop.store else {
            unreachable!()
        };
        logged(&runner, "memory", || {
            server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
            insert(&shop, "full-store");
        });
        assert_eq!(shop.rows_in(WAITING), 1);
        server.ask(&["CONFIG", "SET", "maxmemory", "0"]);
        goes_on(&shop, "full-store");

        assert_eq!(shop.refusals(), BTreeMap::new());
        assert_eq!(shop.jobs().len(), shop.all_writes().len());
        assert!(!runner.log().contains(PASSWORD));
    }
}

#[test]
fn a_frozen_drainer_blocks_no_writer_and_is_replaced() {
    for kind in [PgBouncer, MariaDb, Sqlite] {
        let shop = Shop::with_outbox(StoreKind::Redis, kind.start());
        shop.configure(&format!("idle_timeout = '2s'\n{OUTBOX}"));
        let TestStore::Redis(server) = &shop.store else {
            unreachable!()
        };
        let links = ProxyGroup::to(server.port(), 1);
        let proxy = links.proxy(0);
        let has_mark = |piece: &[u8]| piece.windows(9).any(|bytes| bytes == b"stop-here");
        proxy.filter_requests(move |piece| {
            if has_mark(piece) {
                RequestAction::Hold
            } else {
                RequestAction::Forward
            }
        });
        let mut frozen = shop.here.runner(&["--store", &proxy.url()]);
        let version = |number: u32| {
            enqueue(with(
                with(order("b"), "payload", number),
                "on_conflict",
                "replace",
            ))
        };
        shop.insert(&[
            enqueue(with(order("a"), "payload", "stop-here")),
            cancel("b"),
            version(1),
        ]);
        eventually("the batch is on its way to the store", || {
            proxy.holds().then_some(())
        });
        frozen.signal(libc::SIGSTOP);

        let mut writer = shop.writer();
        writer.run(shop.pick("", "", ".timeout 0"));
        writer.run(&shop.insertion(&[cancel("a"), version(2)]));
        shop.assert_no_writer_has_waited();
        let _second = shop.runner();
        // A file has no server that could take the lock from a frozen process.
        if kind != Sqlite {
            // The frozen runner may have recorded the proxy's address as the owner.
            shop.here.ok(&["outbox", "take"]);
            shop.drained();
        }

        proxy.filter_requests(|_| RequestAction::Forward);
        proxy.hold(false, false);
        frozen.signal(libc::SIGCONT);
        frozen.stop();
        // The proxy is another address, so the table belongs to whichever runner has finished its batch first.
        shop.here.ok(&["outbox", "take"]);
        shop.drained();
        let jobs = shop.jobs();
        let found = [
            &jobs["a"]["state"],
            &jobs["b"]["state"],
            &jobs["b"]["payload"],
        ];
        assert_eq!(
            (jobs.len(), found.map(|text| text.as_str().unwrap())),
            (2, ["cancelled", "scheduled", "2"])
        );
        assert_eq!(shop.refusals(), BTreeMap::new());
    }
}
