//! Random work on two stores, copies in both directions, and copies from backups, compared with a model of docs/reference/store-copy.md.
//!
//! The test reads each store after each step, so the model has only the rules of copies. It knows jobs by the serial numbers in their
//! payloads. A ledger checks the promise of exit code 0 without those rules.

mod contents;
mod copies;
mod expected;
mod ledger;
mod model;
mod order;
mod place;
mod restore;
mod rules;
mod work;
mod world;

use std::sync::Mutex;
use std::thread;

use self::rules::Hits;
use hourhand_harness::seeds::seeds_or;

/// The worlds of `make test-all`. Each rule decides something in them.
const SEEDS: [u64; 4] = [9, 11, 19, 21];
const WORLDS_AT_ONCE: usize = 2;

#[test]
fn copies_in_both_directions_and_from_backups_agree_with_the_model() {
    let (seeds, played) = (
        Mutex::new(seeds_or(SEEDS.into_iter())),
        Mutex::new((Vec::new(), Hits::default())),
    );
    let next = || seeds.lock().expect("the seeds").next();
    thread::scope(|scope| {
        for _ in 0..WORLDS_AT_ONCE {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let hits = world::play(seed);
                    let mut played = played.lock().expect("the results");
                    played.0.push(seed);
                    played.1.add_all(&hits);
                }
            });
        }
    });
    let (seeds, hits) = played.into_inner().expect("the results");
    println!("{} worlds\n{hits}", seeds.len());
    if SEEDS.iter().all(|seed| seeds.contains(seed)) {
        assert_eq!(
            hits.missing(),
            [],
            "rules that have decided nothing: choose other seeds"
        );
    }
}
