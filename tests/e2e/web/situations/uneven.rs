//! The situations in which runners take different queues.

use super::scene::Scene;
use super::table::{Phase, table};
use super::views::{of_metrics, shows, wanted};
use super::{NO_ALERTS, all_show, of_phase, watch};
use hourhand_harness::api::runner_with_api;
use hourhand_harness::backing::{StoreKind, on_both_stores};

on_both_stores! {
    five_views_agree_on_runners_that_fare_differently
}

fn five_views_agree_on_runners_that_fare_differently(on: StoreKind) {
    let (table, scene) = (table(), Scene::new(on));
    let settings = |words: &'static str| Vec::from_iter(words.split(' ').chain(NO_ALERTS));
    let (_r1, api) = runner_with_api(&scene.here, &settings("--name r1 --queues east"));
    let _r2 = scene.elsewhere.runner(&settings("--name r2 --queues west"));
    let _r3 = scene
        .elsewhere
        .runner(&settings("--name r3 --queues close,thank --concurrency 1"));
    scene.take(of_phase(&table, Phase::Uneven).flat_map(|one| one.steps));
    let problems = wanted(of_phase(&table, Phase::Uneven));
    // While handlers load, jobs are late for another cause.
    shows("/metrics", &problems, || {
        of_metrics(&api.get("/metrics").text)
    });
    let (_watch, webhook) = watch(&scene.here);
    all_show(&scene.here, &api, &webhook, &problems);
}
