//! Processes that are killed, and processes that are stopped and go on.

use std::time::Duration;

use super::scene::{RECOVERY_DEADLINE, USUAL_LEASE};
use hourhand_harness::scenario::deployment::LedgerDeployment;
use hourhand_harness::scenario::faults::{FaultPlan, sized};
use hourhand_harness::scenario::producers::ProducerWorkload;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    runners_and_command_lines_that_are_killed_all_the_time_lose_nothing
    runners_that_stop_and_go_on_lose_nothing_and_their_late_outcomes_are_refused
}

const RUNNERS: usize = 4;

fn runners_and_command_lines_that_are_killed_all_the_time_lose_nothing(on: StoreKind) {
    let store = on.start();
    store.initialize();
    let mut site = LedgerDeployment::new(&store.url());
    let (rng, kills) = (&mut site.rng, sized(8, 200));
    let victims = FaultPlan::draw(rng, kills, 50..=500, |rng| {
        rng.below(RUNNERS as u64) as usize
    });
    let rngs_and_urls = [(); 2]
        .map(|()| (rng.fork(), site.here.store.clone()))
        .to_vec();
    let mut fleet = site.fleet(RUNNERS, &["--concurrency", "16"]);
    // So many that there is work for as long as somebody is killed.
    let work = ProducerWorkload {
        jobs: sized(400, 20_000),
        max_jobs_per_file: sized(60, 300),
        pause_ms: 50..=250,
        killed_percent: 25,
        ..ProducerWorkload::default()
    };
    let producers = site.producers(work);
    producers.run_during(rngs_and_urls, || victims.run(|number| fleet.kill(number)));
    println!(
        "{} runners and {} command lines killed",
        fleet.kills(),
        producers.killed()
    );
    fleet.assert_alive();
    let balance = site.drain_and_audit("kills", Duration::from_secs(sized(180, 600)));
    assert!(
        balance.completed > sized(0, balance.acknowledged / 2),
        "{balance}"
    );
}

fn runners_that_stop_and_go_on_lose_nothing_and_their_late_outcomes_are_refused(on: StoreKind) {
    let store = on.start();
    store.initialize();
    let mut site = LedgerDeployment::new(&store.url());
    // The first of the small size is longer than a lease.
    let mut first = Some(7_000);
    let rng = &mut site.rng;
    let stops = FaultPlan::draw(rng, sized(4, 30), 0..=sized(300, 1_000), |rng| {
        (
            rng.below(3) as usize,
            Duration::from_millis(
                first
                    .take()
                    .unwrap_or_else(|| rng.in_range(100..=sized(1_500, 8_000))),
            ),
        )
    });
    let producer_rng = rng.fork();
    let mut fleet = site.fleet(3, &[&["--concurrency", "16"], USUAL_LEASE].concat());
    let mut work = ProducerWorkload {
        pause_ms: sized(300..=900, 100..=400),
        ..ProducerWorkload::default()
    };
    work.mix.duration_ms_max = 1_500;
    let producers = site.producers(work);
    producers.run_during(vec![(producer_rng, site.here.store.clone())], || {
        stops.run(|(number, span)| fleet.pause(number, span));
    });
    fleet.assert_alive();
    let balance = site.drain_and_audit("stops", RECOVERY_DEADLINE);
    let refused: usize = (0..fleet.size())
        .map(|number| {
            fleet
                .runner(number)
                .log()
                .matches("outcomes rejected")
                .count()
        })
        .sum();
    println!("{refused} times late outcomes were refused");
    assert!(balance.completed > 0, "{balance}");
}
