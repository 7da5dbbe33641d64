//! A Redis Cluster under load: our slot moves, its primary dies, the shards change, and the runners are replaced one after the other.

use hourhand_core::clock::wall_us;

use super::scene::RECOVERY_DEADLINE;
use hourhand_harness::scenario::audit::AuditSummary;
use hourhand_harness::scenario::deployment::LedgerDeployment;
use hourhand_harness::scenario::faults::{FaultPlan, sized};
use hourhand_harness::scenario::ledger::QUEUES;
use hourhand_harness::scenario::producers::ProducerWorkload;
use hourhand_harness::servers::cluster::Cluster;

const RUNNERS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Step {
    MoveSlot(usize),
    KillPrimary,
    ReplaceRunner(usize),
    KillRunner(usize),
    /// So many shards, and as many buckets for all queues but one.
    Spread(&'static str),
    /// The load goes on.
    Nothing,
}

fn under_load(what: &str, steps: &[Step]) -> AuditSummary {
    let mut cluster = Cluster::start();
    let mut site = LedgerDeployment::new(&cluster.url());
    let mut next = steps.iter().copied();
    let plan = FaultPlan::draw(
        &mut site.rng,
        steps.len() as u64 + 1,
        300..=sized(900, 4_000),
        |_| next.next().unwrap_or(Step::Nothing),
    );
    let rngs_and_urls = [(); 2].map(|()| (site.rng.fork(), cluster.url())).to_vec();
    let mut fleet = site.fleet(RUNNERS, &["--concurrency", "16"]);
    site.producers(ProducerWorkload {
        pause_ms: sized(200..=600, 30..=200),
        ..ProducerWorkload::default()
    })
    .run_during(rngs_and_urls, || {
        plan.run(|step| match step {
            Step::MoveSlot(to) => cluster.move_slot(to),
            Step::ReplaceRunner(number) => fleet.replace(number),
            Step::KillRunner(number) => fleet.kill(number),
            Step::Spread(number) => {
                site.here.ok(&["shards", "set", number]);
                QUEUES[1..]
                    .iter()
                    .for_each(|queue| _ = site.here.ok(&["shards", "buckets", queue, number]));
            }
            Step::KillPrimary => {
                site.note_ended();
                // The replica has all that was written before this moment. Later writes may be lost.
                let replicated = wall_us();
                cluster.kill_primary();
                site.ledger.record_data_loss(replicated, wall_us());
                cluster.wait_for_promotion();
            }
            Step::Nothing => {}
        });
    });
    fleet.assert_alive();
    let balance = site.drain_and_audit(what, RECOVERY_DEADLINE);
    assert!(balance.completed > 0, "nothing was tried: {balance}");
    balance
}

#[test]
fn a_slot_that_moves_and_a_primary_that_dies_lose_nothing_that_was_replicated() {
    under_load(
        "cluster",
        &[
            Step::MoveSlot(0),
            Step::MoveSlot(2),
            Step::KillPrimary,
            Step::MoveSlot(1),
        ],
    );
}

#[test]
fn runners_that_are_replaced_one_after_the_other_lose_and_double_nothing() {
    let steps: Vec<Step> = (0..sized(1, 4) * RUNNERS)
        .map(|n| Step::ReplaceRunner(n % RUNNERS))
        .collect();
    let balance = under_load("upgrade on a cluster", &steps);
    assert_eq!(
        (balance.reruns, balance.forgotten, balance.lost),
        (0, 0, 0),
        "{balance}"
    );
}

#[test]
fn shards_that_change_while_runners_are_replaced_lose_and_double_nothing() {
    let rounds = ["2", "4", "1", "3"].into_iter().enumerate();
    let steps: Vec<Step> = rounds
        .flat_map(|(n, shards)| [Step::Spread(shards), Step::ReplaceRunner(n % RUNNERS)])
        .collect();
    let balance = under_load("changes of shards", &steps);
    assert_eq!(
        (balance.reruns, balance.forgotten, balance.lost),
        (0, 0, 0),
        "{balance}"
    );
}

/// Shards 0 and 4 are on the node that dies.
#[test]
fn shards_lose_nothing_that_was_replicated_when_a_runner_and_a_primary_die() {
    use Step::{KillPrimary, KillRunner, MoveSlot, Spread};
    under_load(
        "shards",
        &[
            Spread("5"),
            MoveSlot(0),
            KillRunner(0),
            MoveSlot(2),
            KillPrimary,
            Spread("3"),
        ],
    );
}
