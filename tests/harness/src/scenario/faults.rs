//! Seeded plans of timed faults, and the size of a fault scenario.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::random::SeededRng;

/// Whether fault scenarios run at full size, which `HOURHAND_TEST_FAULTS=full` selects.
pub fn full() -> bool {
    std::env::var("HOURHAND_TEST_FAULTS").is_ok_and(|size| size == "full")
}

/// Returns `small`, or `large` at full size.
pub fn sized<T>(small: T, large: T) -> T {
    if full() { large } else { small }
}

/// A sequence of faults, each with the pause that precedes it.
#[derive(Debug)]
pub struct FaultPlan<F>(Vec<(Duration, F)>);

impl<F: Debug> FaultPlan<F> {
    /// Draws `count` faults with their pauses, and prints the plan.
    #[allow(clippy::print_stdout, reason = "a test's plan")]
    pub fn draw(
        rng: &mut SeededRng,
        count: u64,
        pause_ms: RangeInclusive<u64>,
        mut fault: impl FnMut(&mut SeededRng) -> F,
    ) -> Self {
        let mut steps = Vec::new();
        for _ in 0..count {
            let pause = Duration::from_millis(rng.in_range(pause_ms.clone()));
            steps.push((pause, fault(rng)));
        }

        let shown: Vec<String> = steps
            .iter()
            .take(12)
            .map(|(pause, fault)| format!("{} ms {fault:?}", pause.as_millis()))
            .collect();
        println!(
            "plan of {count} faults: {}{}",
            shown.join(", "),
            if count > 12 { ", …" } else { "" }
        );

        Self(steps)
    }

    /// Injects each fault after its pause.
    pub fn run(self, mut inject: impl FnMut(F)) {
        for (pause, fault) in self.0 {
            std::thread::sleep(pause);
            inject(fault);
        }
    }
}
