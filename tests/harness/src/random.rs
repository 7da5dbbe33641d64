//! Seeded random numbers, so that a failed test can be repeated.

use std::ops::RangeInclusive;

use crate::seeds::seed;

/// Runs a random test once, or with new seeds for `HOURHAND_SOAK_SECONDS`. `test` gets its seed, and whether this is such a soak.
pub fn run_or_soak(mut test: impl FnMut(u64, bool)) {
    let seconds: Option<u64> = std::env::var("HOURHAND_SOAK_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok());
    let until = jiff::Timestamp::now() + std::time::Duration::from_secs(seconds.unwrap_or(0));

    let mut seeds = SeededRng::new(seed());
    loop {
        test(seeds.in_range(0..=u64::MAX - 1), seconds.is_some());
        if jiff::Timestamp::now() >= until {
            return;
        }
    }
}

/// The SplitMix64 generator. Fixed seeds of tests depend on its exact sequence.
#[derive(Debug, Clone, Default)]
pub struct SeededRng(u64);

impl SeededRng {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// An independent generator, seeded with this one's next number.
    pub fn fork(&mut self) -> Self {
        Self(self.next_u64())
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number in `0..end`. Panics if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// A number in the range, which must not cover all of `u64`.
    pub fn in_range(&mut self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.below(range.end() - range.start() + 1)
    }

    /// Returns true with a probability of `share` percent.
    pub fn percent(&mut self, share: u64) -> bool {
        self.below(100) < share
    }
}
