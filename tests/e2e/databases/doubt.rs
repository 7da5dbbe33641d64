//! A commit in doubt: the receipt decides before any cancel or dead letter.

use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

use super::shop::{Shop, job, with};

const STORES: [StoreKind; 2] = [StoreKind::Sqlite, StoreKind::Redis];

/// Enqueues a job that writes and has a follow-up job. It waits at a gate before its commit.
fn enqueue(shop: &Shop, id: &str, max_attempts: u32) {
    let steps = [
        shop.write(),
        shop.child(&format!("after-{id}")),
        shop.gates.step(id),
    ];
    shop.enqueue(&[with(job("write", id, &steps), "max_attempts", max_attempts)]);
}

/// Checks the state and the attempt of a job, and how often it and its follow-up job have written.
#[track_caller]
fn assert_end(shop: &Shop, id: &str, state: &str, writes: usize) {
    let ended = &shop.ended()[id];
    assert_eq!(
        (&ended["state"], &ended["attempt"]),
        (&state.into(), &1.into()),
        "{ended:#}"
    );
    assert_eq!(
        [shop.writes(id), shop.writes(&format!("after-{id}"))],
        [writes; 2]
    );
    assert_eq!(shop.gates.arrivals(id), 1);
}

#[test]
fn a_job_whose_commit_got_no_reply_completes_despite_a_cancel_or_its_last_attempt() {
    for store in STORES {
        let shop = Shop::new(store, DatabaseKind::Postgres.start());
        let links = ProxyGroup::to(shop.db.port(), 1);
        let proxy = links.proxy(0);
        shop.configure_at(proxy.port(), "connections = 1");
        let _runner = shop.runner();

        for (id, max_attempts) in [("cancelled", 5), ("last", 1)] {
            enqueue(&shop, id, max_attempts);
            shop.gates.wait_for(id, 1);
            proxy.refuse(true);
            proxy.lose_next_reply();
            shop.gates.open(id);
            eventually("the attempt ends", || {
                let shown = shop.here.ok(&["job", "show", id]);
                shown.contains("; it may have committed").then_some(())
            });

            if max_attempts > 1 {
                let answer = shop.here.json(&["job", "cancel", id]);
                assert_eq!(answer["items"][0]["result"], "asked", "{answer}");
            }
            proxy.refuse(false);
            assert_end(&shop, id, "completed", 1);
        }
    }
}

#[test]
fn a_lost_last_attempt_is_a_dead_letter_only_without_a_receipt() {
    for store in STORES {
        let mut shop = Shop::new(store, DatabaseKind::Sqlite.start());

        enqueue(&shop, "committed", 1);
        let runner = shop.runner();
        shop.gates.wait_for("committed", 1);
        shop.crash_after_commit(runner, "committed");

        let mut runner = shop.runner();
        assert_end(&shop, "committed", "completed", 1);

        enqueue(&shop, "open", 1);
        shop.gates.wait_for("open", 1);
        runner.kill();

        let _runner = shop.runner();
        assert_end(&shop, "open", "dead", 0);
        let error = &shop.here.job("open")["error"];
        assert_eq!(error["reason"], "lost");
        assert_eq!(error["message"], "its runner went away in its last attempt");
    }
}
