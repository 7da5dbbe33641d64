//! The seeds of random tests. They are fixed, so that chance can't fail a test. Only long runs draw new ones.

use std::env;

use hourhand_core::clock::monotonic;

/// The variable that repeats a run.
pub const SEED_VARIABLE: &str = "HOURHAND_TEST_SEED";

const FIXED_SEED: u64 = 1;

/// Each soak and each long `make` target sets one of these variables.
const LONG_RUN_VARIABLES: [&str; 5] = [
    "HOURHAND_FUZZ_SECONDS",
    "HOURHAND_SOAK_SECONDS",
    "HOURHAND_TEST_FAULTS",
    "HOURHAND_TEST_FULL",
    "HOURHAND_TEST_SECONDS",
];

/// Prints and returns a test's seed: `HOURHAND_TEST_SEED`, else a new one in a long run, else the fixed one.
#[allow(clippy::print_stdout, reason = "a test's seed")]
pub fn seed() -> u64 {
    let is_long_run = LONG_RUN_VARIABLES
        .iter()
        .any(|name| env::var_os(name).is_some());
    let seed = seed_or(if is_long_run { new_seed() } else { FIXED_SEED });

    println!("{SEED_VARIABLE}={seed}");
    seed
}

/// `HOURHAND_TEST_SEED`, else this seed. For a test whose seed was chosen for the cases that it reaches.
pub fn seed_or(chosen: u64) -> u64 {
    numbers_in(SEED_VARIABLE).first().copied().unwrap_or(chosen)
}

/// The seeds in `HOURHAND_TEST_SEED`, else new ones for `HOURHAND_TEST_SECONDS`, else the fixed ones.
pub fn seeds_or(
    fixed: impl Iterator<Item = u64> + Send + 'static,
) -> Box<dyn Iterator<Item = u64> + Send> {
    let given = numbers_in(SEED_VARIABLE);
    if !given.is_empty() {
        return Box::new(given.into_iter());
    }
    let Some(&seconds) = numbers_in("HOURHAND_TEST_SECONDS").first() else {
        return Box::new(fixed);
    };

    let began = monotonic();
    let new = std::iter::repeat_with(new_seed);
    Box::new(new.take_while(move |_| began.elapsed().as_secs() < seconds))
}

/// It has 32 bits, so that it is easy to retype.
fn new_seed() -> u64 {
    getrandom::u32().expect("a random number").into()
}

fn numbers_in(variable: &str) -> Vec<u64> {
    let text = env::var(variable).unwrap_or_default();
    text.split_whitespace()
        .map(|word| word.parse().expect("a whole number"))
        .collect()
}
