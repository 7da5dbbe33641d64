//! Which worlds a random test plays.

use std::env;

use hourhand_core::clock::monotonic;

/// The seeds in `HOURHAND_TEST_SEED`, else new ones for `HOURHAND_TEST_SECONDS`, else the fixed ones.
pub fn seeds_or(
    fixed: impl Iterator<Item = u64> + Send + 'static,
) -> Box<dyn Iterator<Item = u64> + Send> {
    let numbers = |name| -> Vec<u64> {
        let text = env::var(name).unwrap_or_default();
        text.split_whitespace()
            .map(|word| word.parse().expect("a whole number"))
            .collect()
    };
    let given = numbers("HOURHAND_TEST_SEED");
    if !given.is_empty() {
        return Box::new(given.into_iter());
    }
    let Some(&seconds) = numbers("HOURHAND_TEST_SECONDS").first() else {
        return Box::new(fixed);
    };
    let began = monotonic();
    let new = std::iter::repeat_with(|| getrandom::u32().expect("a random number").into());
    Box::new(new.take_while(move |_| began.elapsed().as_secs() < seconds))
}
