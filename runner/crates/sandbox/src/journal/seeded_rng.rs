//! A seeded random generator: each block is the SHA-256 of the seed, a name and a counter. The output is as
//! unpredictable as the seed, and the same in every version.

use std::convert::Infallible;

use rand_core::TryRng;
use sha2::{Digest, Sha256};

pub(crate) struct SeededRng {
    seed: [u8; 32],
    /// Distinguishes generators that share a seed.
    name: &'static str,
    counter: u64,
}

impl SeededRng {
    pub(crate) fn new(seed: [u8; 32], name: &'static str) -> Self {
        Self {
            seed,
            name,
            counter: 0,
        }
    }

    /// Fills `buffer` with random bytes.
    pub(crate) fn fill(&mut self, buffer: &mut [u8]) {
        for block in buffer.chunks_mut(32) {
            let hash = Sha256::new()
                .chain_update(self.seed)
                .chain_update(self.name)
                .chain_update(self.counter.to_le_bytes())
                .finalize();
            self.counter += 1;
            block.copy_from_slice(&hash[..block.len()]);
        }
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.fill(&mut bytes);
        bytes
    }
}

impl TryRng for SeededRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(u32::from_le_bytes(self.array()))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(u64::from_le_bytes(self.array()))
    }

    fn try_fill_bytes(&mut self, buffer: &mut [u8]) -> Result<(), Infallible> {
        self.fill(buffer);
        Ok(())
    }
}
