//! Random numbers that a seed repeats on every machine.

use hourhand_harness::seeds::seed;

/// An xorshift64* generator. The harness's generator draws other numbers, and mutants depend on the steps that the
/// fixed seeds draw with this one.
pub struct XorshiftRng(u64);

impl XorshiftRng {
    /// A generator for the test's seed.
    pub fn seeded() -> Self {
        Self::for_step(seed(), 0)
    }

    /// A generator for one step of a run. It doesn't depend on the draws of other steps, so a run can be repeated
    /// although the clock always differs.
    pub fn for_step(seed: u64, step: u64) -> Self {
        // splitmix64: similar seeds and steps give different numbers.
        let mut mixed = seed.wrapping_add(step.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        Self((mixed ^ (mixed >> 31)) | 1)
    }

    /// 0 to `limit - 1`.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) as usize % limit
    }

    /// True once in `times`.
    pub fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    /// A random item.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}
