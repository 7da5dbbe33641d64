//! `hourhand store copy` of a batch whose members have changed since the last copy.

use std::process::Output;

use serde_json::{Value, json};

use super::copying_again::{copy, stores};
use super::copying_rehearsals::try_copy;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};

on_both_stores! {
    different_members_that_end_in_each_store_are_a_conflict
    new_members_that_end_in_each_store_are_a_conflict
    a_retry_in_the_target_is_a_conflict_although_its_counts_are_as_before
    a_retry_in_the_source_arrives_although_its_counts_are_as_before
    a_new_batch_keeps_its_counts_although_the_given_up_one_had_the_same
    a_batch_stays_given_up_if_no_member_arrives
    the_same_member_may_end_in_both_stores
    the_same_member_may_end_in_both_stores_after_a_copy_has_cancelled_another
    a_conflict_about_one_member_leaves_the_counts_of_the_others
    a_member_that_is_replaced_in_the_target_is_no_conflict
}

/// Two stores after a copy of a batch with the waiting members `a`, `b` and `c`, and a cancelled one, `ended`.
struct CopiedBatch {
    source: Hourhand,
    target: Hourhand,
    _stores: [TestStore; 2],
}

impl CopiedBatch {
    fn start(on: StoreKind) -> Self {
        let stores = stores(on);
        let source = Hourhand::new(&stores[0].url(), &[]);
        let target = Hourhand::new(&stores[1].url(), &[]);

        source.enqueue_all(["a", "b", "c", "ended"].map(member));
        source.ok(&["job", "cancel", "ended"]);
        copy(&source, &target);

        Self {
            source,
            target,
            _stores: stores,
        }
    }

    fn try_copy(&self, flags: &[&str]) -> Output {
        try_copy(&self.source, &self.target, flags)
    }

    #[track_caller]
    fn assert_conflict(&self) {
        let output = self.try_copy(&[]);
        check(&output, 4, "batch import: both stores have changed it");
    }

    /// The number of all, open and cancelled members in the target after another copy.
    #[track_caller]
    fn counts_after_copy(&self) -> Value {
        copy(&self.source, &self.target);

        let batch = self.target.json(&["batch", "show", "import"]);
        json!([batch["jobs"], batch["open"], batch["cancelled"]])
    }
}

fn member(id: &str) -> Value {
    json!({"kind": "row", "id": id, "batch": "import", "on_conflict": "replace"})
}

/// Gives up the batch, and cancels these members.
fn give_up(here: &Hourhand, last_job: &str, members: &[&str]) {
    here.enqueue_all([json!({"kind": "row", "id": last_job, "after_batch": "import"})]);
    here.ok(&["job", "cancel", last_job]);

    for id in members {
        here.ok(&["job", "cancel", id]);
    }
}

fn different_members_that_end_in_each_store_are_a_conflict(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.target.ok(&["job", "cancel", "a"]);
    batch.source.ok(&["job", "cancel", "b"]);

    batch.assert_conflict();
}

fn new_members_that_end_in_each_store_are_a_conflict(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    for (here, id) in [(&batch.target, "x"), (&batch.source, "y")] {
        here.enqueue_all([member(id)]);
        here.ok(&["job", "cancel", id]);
    }

    batch.assert_conflict();
}

fn a_retry_in_the_target_is_a_conflict_although_its_counts_are_as_before(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.target.ok(&["job", "cancel", "a"]);
    batch.target.ok(&["job", "retry", "ended"]);
    batch.source.ok(&["job", "cancel", "a"]);

    batch.assert_conflict();
}

fn a_retry_in_the_source_arrives_although_its_counts_are_as_before(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.source.ok(&["job", "cancel", "a"]);
    batch.source.ok(&["job", "retry", "ended"]);
    batch.target.enqueue_all([member("new")]);

    assert_eq!(batch.counts_after_copy(), json!([5, 4, 1]));
}

fn the_same_member_may_end_in_both_stores(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.target.ok(&["job", "cancel", "a"]);
    batch.source.ok(&["job", "cancel", "a"]);

    assert_eq!(batch.counts_after_copy(), json!([4, 2, 2]));
}

fn a_member_that_is_replaced_in_the_target_is_no_conflict(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.target.enqueue_all([member("a")]);
    batch.source.ok(&["job", "cancel", "b"]);

    assert_eq!(batch.counts_after_copy(), json!([4, 2, 2]));
}

fn the_same_member_may_end_in_both_stores_after_a_copy_has_cancelled_another(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.source.ok(&["job", "delete", "a"]);
    assert_eq!(batch.counts_after_copy(), json!([4, 2, 2]));

    batch.target.ok(&["job", "cancel", "b"]);
    batch.source.ok(&["job", "cancel", "b"]);

    assert_eq!(batch.counts_after_copy(), json!([4, 1, 3]));
}

fn a_conflict_about_one_member_leaves_the_counts_of_the_others(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    batch.target.ok(&["job", "cancel", "a"]);
    batch.target.ok(&["job", "cancel", "b"]);
    batch
        .source
        .ok(&["job", "reschedule", "a", "--delay", "1h"]);

    let output = batch.try_copy(&["--prefer", "source"]);

    assert!(!text(&output.stderr).contains("batch import"), "{output:?}");
    assert_eq!(batch.target.job("a")["state"], "scheduled");
}

fn a_new_batch_keeps_its_counts_although_the_given_up_one_had_the_same(on: StoreKind) {
    let stores = stores(on);
    let source = Hourhand::new(&stores[0].url(), &[]);
    let target = Hourhand::new(&stores[1].url(), &[]);

    source.enqueue_all(["a", "b"].map(member));
    source.ok(&["job", "cancel", "a"]);

    target.enqueue_all([member("old")]);
    give_up(&target, "last", &["old"]);

    copy(&source, &target);

    let batch = target.json(&["batch", "show", "import"]);
    assert_eq!([&batch["open"], &batch["cancelled"]], [1, 1]);
}

fn a_batch_stays_given_up_if_no_member_arrives(on: StoreKind) {
    let batch = CopiedBatch::start(on);
    give_up(&batch.target, "last", &["a", "b", "c"]);
    batch.target.enqueue_all([member("x")]);
    give_up(&batch.target, "next-last", &["x"]);

    assert_eq!(batch.counts_after_copy(), json!([1, 0, 1]));
    assert_eq!(
        batch.target.json(&["batch", "show", "import"])["state"],
        "given_up"
    );
}
