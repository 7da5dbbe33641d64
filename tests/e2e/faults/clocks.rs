//! Clocks that are set while jobs run: the store's own, and those of the processes that work with it.

use std::time::Duration;

use hourhand_core::clock::wall_us;

use super::scene::RECOVERY_DEADLINE;
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::not_tried::not_tried;
use hourhand_harness::random::SeededRng;
use hourhand_harness::scenario::deployment::LedgerDeployment;
use hourhand_harness::scenario::faults::{FaultPlan, sized};
use hourhand_harness::scenario::fleet::RunnerFleet;
use hourhand_harness::scenario::ledger::{EnqueueOutcome, JobRequest};
use hourhand_harness::scenario::producers::{JobProducers, ProducerWorkload};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    the_wall_clocks_of_runners_and_command_lines_do_not_matter
}

/// Steps the clock of a Redis while jobs run and wait, and sets one that was behind right again.
fn step_of_the_store(offset_s: i64) {
    let Some(clock) = FakeClock::new() else {
        return;
    };
    let redis = RedisServer::start_with_env(clock.variables_without_allocator());
    let mut site = LedgerDeployment::new(&redis.url());

    let mut work = ProducerWorkload {
        pause_ms: sized(200..=600, 50..=250),
        ..ProducerWorkload::default()
    };
    // Some are due before the step, and some only after it.
    (work.mix.delay_ms_max, work.mix.duration_ms_max) = (sized(3_500, 6_000), sized(700, 1_500));
    let (rng, spans) = (
        site.rng.fork(),
        [
            site.rng.in_range(1_500..=3_000),
            site.rng.in_range(sized(4_500..=5_500, 6_500..=8_000)),
        ],
    );
    println!(
        "a step of {offset_s} s after {} ms, and the next after {} ms more",
        spans[0], spans[1]
    );
    let mut fleet = site.fleet(2, &["--concurrency", "64"]);
    if offset_s > 0 {
        // The scenario ends only if the runners start what the new clock calls due.
        let mut far = JobRequest::draw(&mut rng.clone(), "far".to_owned(), work.mix);
        (far.delay_ms, far.sent_us) = (offset_s as u64 * 1_000, wall_us());
        site.here.ok(&far
            .arguments()
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>());
        site.ledger.record_requests([JobRequest {
            answered_us: wall_us(),
            outcome: EnqueueOutcome::Acknowledged,
            ..far
        }]);
    }
    let producers = site.producers(work);
    producers.run_during(vec![(rng, site.here.store.clone())], || {
        // One that was set ahead stays so: what was enqueued since would wait for an hour.
        for (span, offset_s) in spans.into_iter().zip([offset_s, offset_s.max(0)]) {
            std::thread::sleep(Duration::from_millis(span));
            site.ledger
                .step_clock(offset_s * 1_000_000, || clock.set(offset_s));
        }
        std::thread::sleep(Duration::from_secs(1));
    });
    fleet.assert_alive();
    let balance = site.drain_and_audit(
        &format!("the store's clock {offset_s} s"),
        RECOVERY_DEADLINE,
    );
    assert_eq!(balance.reruns, 0, "no double run, no take-over: {balance}");
}

#[test]
fn a_store_whose_clock_is_set_back_by_half_a_minute_runs_nothing_twice() {
    step_of_the_store(-30);
}

#[test]
fn a_store_whose_clock_is_set_back_by_an_hour_runs_nothing_twice() {
    step_of_the_store(-3_600);
}

#[test]
fn a_store_whose_clock_is_set_ahead_by_an_hour_runs_nothing_twice() {
    step_of_the_store(3_600);
}

fn the_wall_clocks_of_runners_and_command_lines_do_not_matter(on: StoreKind) {
    // Each of two runners and the command lines has a clock of its own.
    let (Some(first), Some(second), Some(third)) =
        (FakeClock::new(), FakeClock::new(), FakeClock::new())
    else {
        return;
    };
    let clocks = [&first, &second, &third];
    let store = on.start();
    store.initialize();
    let mut site = LedgerDeployment::new(&store.url());
    site.ledger.uses_file_times = true;
    let mut work = ProducerWorkload {
        pause_ms: sized(200..=600, 50..=250),
        ..ProducerWorkload::default()
    };
    (work.mix.delay_ms_max, work.mix.duration_ms_max) = (sized(2_500, 4_000), sized(700, 1_500));
    // Within the minute for which an embedded store disbelieves a wall clock.
    let steps = FaultPlan::draw(&mut site.rng, sized(8, 40), 500..=1_200, |rng| {
        (
            rng.below(3) as usize,
            [-3_600, -30, -2, 0, 2, 30, 3_600][rng.below(7) as usize],
        )
    });
    let rng = site.rng.fork();
    let mut fleet = RunnerFleet::start(
        &site.here,
        &site.ledger,
        2,
        &["--concurrency", "64"],
        |number, command| {
            command.envs(clocks[number].variables());
        },
    );
    let producers: JobProducers<'_> = site.producers(work).with_env(third.variables());
    producers.run_during(vec![(rng, site.here.store.clone())], || {
        steps.run(|(number, offset_s)| clocks[number].set(offset_s));
    });
    for clock in clocks {
        clock.set(0);
    }
    fleet.assert_alive();
    let balance = site.drain_and_audit("the processes' clocks", RECOVERY_DEADLINE);
    assert_eq!(balance.reruns, 0, "{balance}");
}

/// The embedded store believes the wall clock only after a minute: too long for a test among many.
#[test]
fn a_wall_clock_that_was_set_right_counts_for_the_embedded_store_after_a_minute() {
    if !sized(false, true) {
        not_tried("it takes over a minute: make faults");
        return;
    }
    let Some(clock) = FakeClock::new() else {
        return;
    };
    let store = StoreKind::Sqlite.start();
    store.initialize();
    let site = LedgerDeployment::new(&store.url());
    let in_50_minutes = (jiff::Timestamp::now() + Duration::from_secs(3_000)).to_string();
    for (id, flag, due) in [
        ("absolute", "--at", in_50_minutes.as_str()),
        ("relative", "--delay", "50m"),
    ] {
        let work = serde_json::json!({"key": id}).to_string();
        site.here
            .ok(&["enqueue", "ledger", &work, "--id", id, flag, due]);
    }

    let mut fleet = RunnerFleet::start(&site.here, &site.ledger, 1, &[], |_, command| {
        command.envs(clock.variables());
    });
    let set_at_us = wall_us();
    clock.set(3_600);
    let producers = site
        .producers(ProducerWorkload {
            ..ProducerWorkload::default()
        })
        .with_env(clock.variables());
    producers.run_during(vec![(SeededRng::new(1), site.here.store.clone())], || {
        site.here
            .job_in_within("absolute", "completed", RECOVERY_DEADLINE);
    });

    let waited = Duration::from_micros(wall_us() - set_at_us);
    assert!(waited >= Duration::from_secs(59), "early: {waited:?}");
    assert_eq!(site.here.job("relative")["state"], "scheduled");
    fleet.assert_alive();
}
