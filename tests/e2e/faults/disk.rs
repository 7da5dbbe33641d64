//! A disk that is full under an embedded store, or under Redis' append-only file.

use std::time::Duration;

use super::scene::RECOVERY_DEADLINE;
use hourhand_harness::disk::on_a_disk;
use hourhand_harness::scenario::deployment::LedgerDeployment;
use hourhand_harness::scenario::faults::{FaultPlan, sized};
use hourhand_harness::scenario::producers::ProducerWorkload;
use hourhand_harness::servers::redis_server::RedisServer;

/// Jobs that fill a disk.
fn work() -> ProducerWorkload {
    let mut work = ProducerWorkload {
        max_jobs_per_file: 40,
        pause_ms: sized(50..=200, 0..=30),
        killed_percent: 5,
        ..ProducerWorkload::default()
    };
    (
        work.mix.padding_bytes,
        work.mix.duration_ms_max,
        work.mix.delay_ms_max,
    ) = (8_000, 300, 1_000);
    work
}

#[test]
fn a_full_disk_under_the_embedded_store_loses_nothing_and_ends_nothing_falsely() {
    let test =
        "faults::disk::a_full_disk_under_the_embedded_store_loses_nothing_and_ends_nothing_falsely";
    on_a_disk(test, |disk| {
        let mut site = LedgerDeployment::new(&format!(
            "sqlite://{}",
            disk.path().join("hourhand.db").display()
        ));
        let rngs_and_urls = [(); 2]
            .map(|()| (site.rng.fork(), site.here.store.clone()))
            .to_vec();
        let plan = FaultPlan::draw(
            &mut site.rng,
            sized(1, 6),
            sized(500..=1_000, 3_000..=5_000),
            |rng| rng.in_range(1_000..=sized(1_500, 4_000)),
        );
        let mut fleet = site.fleet(2, &["--concurrency", "8"]);
        let producers = site.producers(work());
        // A part is somebody else's from the beginning, so that the rest is soon full.
        disk.take("ballast", 36 << 20);
        producers.run_during(rngs_and_urls, || {
            plan.run(|ms| {
                site.until_rejected(|| disk.fill_up("hog"));
                std::thread::sleep(Duration::from_millis(ms));
                disk.give_back("hog");
            });
        });
        disk.give_back("ballast");
        fleet.assert_alive();
        let balance = site.drain_and_audit("a full disk", RECOVERY_DEADLINE);
        assert!(balance.rejected > 0, "it was never full: {balance}");
        assert_eq!(balance.reruns, 0, "{balance}");
    });
}

#[test]
fn a_full_disk_under_the_append_only_file_is_waited_for() {
    let test = "faults::disk::a_full_disk_under_the_append_only_file_is_waited_for";
    on_a_disk(test, |disk| {
        let folder = disk.path().display().to_string();
        // With `always`, Redis ends itself when it cannot write.
        let redis = RedisServer::start_with(&[
            "--appendonly",
            "yes",
            "--appendfsync",
            "everysec",
            "--dir",
            &folder,
        ]);
        let mut site = LedgerDeployment::new(&redis.url());
        let rngs_and_urls = vec![(site.rng.fork(), site.here.store.clone())];
        let plan = FaultPlan::draw(&mut site.rng, sized(1, 6), 1_500..=2_500, |rng| {
            rng.in_range(2_000..=sized(2_500, 5_000))
        });
        let mut fleet = site.fleet(2, &["--concurrency", "8"]);
        let producers = site.producers(work());
        producers.run_during(rngs_and_urls, || {
            plan.run(|ms| {
                site.until_rejected(|| disk.fill_up("hog"));
                std::thread::sleep(Duration::from_millis(ms));
                disk.give_back("hog");
            });
            std::thread::sleep(Duration::from_secs(1));
        });
        fleet.assert_alive();
        let balance =
            site.drain_and_audit("a full disk under the append-only file", RECOVERY_DEADLINE);
        assert!(balance.rejected > 0, "it was never full: {balance}");
        assert_eq!(balance.reruns, 0, "{balance}");
    });
}
