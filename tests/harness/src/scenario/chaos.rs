//! Runners that are killed at random and started again, while work goes on.

use std::time::Duration;

use crate::hourhand::{Hourhand, Runner};
use crate::random::SeededRng;
use crate::seeds::seed;

/// Runners that each keep their state directory, so a restarted runner has the same identity.
pub struct ChaosFleet<'a> {
    here: &'a Hourhand,
    arguments: Vec<String>,
    runners: Vec<Runner>,
    rng: SeededRng,
}

impl<'a> ChaosFleet<'a> {
    /// Starts `count` runners with these arguments. Prints the seed, which `HOURHAND_TEST_SEED` sets.
    pub fn start(here: &'a Hourhand, count: usize, arguments: &[&str]) -> Self {
        let arguments = arguments
            .iter()
            .map(|argument| (*argument).to_owned())
            .collect();
        let mut fleet = Self {
            here,
            arguments,
            runners: Vec::new(),
            rng: SeededRng::new(seed()),
        };

        for number in 0..count {
            let runner = fleet.runner(number);
            fleet.runners.push(runner);
        }
        fleet
    }

    /// A random number in `0..end`.
    pub fn draw(&mut self, end: u64) -> u64 {
        self.rng.below(end)
    }

    /// Sends SIGKILL to a random runner after a random delay of up to `max_delay`, and restarts it.
    pub fn kill_one(&mut self, max_delay: Duration) {
        let delay_us = self.draw(max_delay.as_micros() as u64);
        std::thread::sleep(Duration::from_micros(delay_us));

        let number = self.draw(self.runners.len() as u64) as usize;
        self.runners[number].kill();
        self.runners[number] = self.runner(number);
        self.runners[number].logs("the runner serves");
    }

    fn runner(&self, number: usize) -> Runner {
        let state = format!("state-{number}");
        let mut arguments = vec!["--state-dir", &state];
        arguments.extend(self.arguments.iter().map(String::as_str));
        self.here.runner_unready(&arguments)
    }
}
