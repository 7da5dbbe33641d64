//! The network between runners, command lines and Redis at its worst. Replies that do not come make no job run twice.

use std::time::Duration;

use super::scene::{RECOVERY_DEADLINE, Scene, USUAL_LEASE};
use hourhand_harness::random::SeededRng;
use hourhand_harness::scenario::faults::{FaultPlan, full, sized};
use hourhand_harness::scenario::producers::ProducerWorkload;
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually_within;

fn scene() -> Scene {
    Scene::on(RedisServer::start())
}

/// As many jobs as are asked for while the faults go on.
fn work() -> ProducerWorkload {
    ProducerWorkload {
        pause_ms: sized(200..=600, 50..=300),
        ..ProducerWorkload::default()
    }
}

/// For faults that need much traffic.
fn much_work() -> ProducerWorkload {
    ProducerWorkload {
        max_jobs_per_file: 40,
        ..work()
    }
}

fn seconds(small: u64, large: u64) -> Duration {
    Duration::from_secs(sized(small, large))
}

#[test]
fn connections_that_are_reset_every_second_cost_nothing() {
    let balance = scene().under_load("resets", work(), |_, links, _, rng| {
        // Now and then nobody takes new ones for a while.
        let refused = |rng: &mut SeededRng| {
            if rng.percent(20) {
                rng.in_range(100..=700)
            } else {
                0
            }
        };
        FaultPlan::draw(rng, sized(8, 60), sized(500..=500, 1_000..=1_000), refused).run(|ms| {
            links.each(|link| link.refuse(ms > 0));
            links.each(Proxy::reset_all);
            std::thread::sleep(Duration::from_millis(ms));
            links.each(|link| link.refuse(false));
        });
    });
    assert_eq!(balance.reruns, 0);
}

#[test]
fn every_tenth_reply_that_is_lost_costs_nothing() {
    let balance = scene().under_load("lost replies", much_work(), |_, links, _, _| {
        links.each(|link| link.lose_every(10));
        std::thread::sleep(seconds(2, 40));
        let lost = || {
            (0..4)
                .map(|number| links.proxy(number).lost())
                .sum::<usize>()
        };
        let lost = eventually_within("more than 20 replies are lost", RECOVERY_DEADLINE, || {
            Some(lost()).filter(|n| *n > 20)
        });
        links.each(|link| link.lose_every(0));
        println!("{lost} replies lost");
    });
    assert_eq!(balance.reruns, 0);
}

#[test]
fn a_slow_network_is_only_slow() {
    let balance = scene().under_load("delays", work(), |_, links, _, _| {
        links.each(|link| link.delay(Duration::from_millis(50), Duration::from_millis(300)));
        std::thread::sleep(seconds(4, 40));
        links.each(|link| link.delay(Duration::ZERO, Duration::ZERO));
    });
    assert_eq!(balance.reruns, 0);
}

#[test]
fn a_narrow_network_is_only_slow() {
    let balance = scene().under_load("a narrow network", much_work(), |_, links, _, _| {
        links.each(|link| link.rate(48 << 10));
        std::thread::sleep(seconds(4, 40));
        links.each(|link| link.rate(0));
    });
    assert_eq!(balance.reruns, 0);
}

#[test]
fn runners_replace_half_open_connections() {
    let mut scene = scene();
    // One job at a time, and somebody who waits for each: so the next one shows whether its runner is back.
    scene.under_load("half-open connections", work(), |scene, links, _, _| {
        for round in 0..sized(1, 4) {
            std::thread::sleep(Duration::from_millis(500));
            // Both runners' connections are dead, and new ones work.
            for number in 0..2 {
                links.proxy(number).freeze();
                links.proxy(number).thaw_for_new_connections();
            }
            let id = format!("echo-{round}");
            let here = &scene.site.here;
            let frozen = hourhand_core::clock::monotonic();
            // Whoever runs it has left its dead connection.
            here.ok(&["enqueue", "echo", "null", "--id", &id]);
            here.install("echo", "echo");
            here.job_in_within(&id, "completed", RECOVERY_DEADLINE);
            assert!(!full() || frozen.elapsed() < Duration::from_secs(15));
            println!("noticed after {} ms", frozen.elapsed().as_millis());
        }
    });
}

#[test]
fn a_runner_behind_a_frozen_link_loses_its_jobs_to_the_other_and_comes_back() {
    let mut scene = scene();
    scene.arguments = USUAL_LEASE;
    let mut work = work();
    work.mix.duration_ms_max = 1_000;
    scene.under_load("a frozen link", work, |scene, links, fleet, _| {
        std::thread::sleep(Duration::from_secs(1));
        let before = hourhand_core::clock::wall_us();
        links.proxy(0).freeze();
        std::thread::sleep(seconds(7, 20));
        fleet.runner(0).logs("store unavailable");
        links.proxy(0).thaw_for_new_connections();
        fleet.runner(0).logs("store available again");
        // What it had in hand at that time may have been run by the other.
        scene.site.ledger.record_runner_fault(
            fleet.name(0),
            before,
            hourhand_core::clock::wall_us(),
        );
    });
}

#[test]
fn a_network_that_passes_one_way_only_costs_nothing() {
    let balance = scene().under_load("one way only", work(), |_, links, _, rng| {
        FaultPlan::draw(rng, sized(4, 30), 300..=900, |rng| {
            (rng.percent(50), rng.in_range(200..=2_000))
        })
        .run(|(to_server, ms)| {
            links.each(|link| link.hold(to_server, !to_server));
            std::thread::sleep(Duration::from_millis(ms));
            links.each(|link| link.hold(false, false));
        });
    });
    assert_eq!(balance.reruns, 0);
}
